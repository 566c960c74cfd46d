//! A log that the first release wrote: the current program opens all of it and goes on from there.
//!
//! `first_release/log` is the only segment of the log of `node1`, a cluster of its own;
//! `first_release/list` is what that program answered to `paxos list -o json` at the end.

use crate::stored_node::{LOG, StoredNode, delete, put, with_pattern};
use bytes::Bytes;
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_core::store::range::Detail;
use paxos_ssh_core::store::request::{Request, Response, Scan};
use paxos_ssh_core::store::versions::SERVING_VERSION;
use paxos_ssh_interface::command::show::answer::{Page, Record};
use paxos_ssh_interface::command::words::verb::Format;
use paxos_ssh_interface::internal::wire::render_response;
use std::fs;

const SEGMENT: &[u8] = include_bytes!("first_release/log");
const LIST: &str = include_str!("first_release/list");

const CLUSTER: &str = "first";

/// The name of the segment's file.
const SEGMENT_NAME: &str = "00000000000000000001.log";

/// As `paxos list -o json` answers.
fn list(node: &StoredNode) -> String {
    let view = node.driver.store().expect("a learner").view();
    let found = view.list(b"", None, usize::MAX).into_iter();
    let items = found.map(|(key, found)| Record::new(key, found)).collect();
    let page = Page { revision: view.revision(), items, more: false };
    let request = Request::List(Scan::new(Bytes::new(), None, None, Detail::Values));
    let json = render_response(request, Response::Listed(page), Format::Json);
    String::from_utf8(json.to_vec()).unwrap()
}

#[test]
fn a_log_of_the_first_release_opens_whole_and_can_be_continued() {
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join(LOG);
    fs::create_dir(&log).unwrap();
    fs::write(log.join(SEGMENT_NAME), with_pattern(SEGMENT)).unwrap();
    let mut node = StoredNode::start(directory.path(), CLUSTER);
    assert_eq!(list(&node), LIST);
    let revision = node.driver.store().unwrap().revision();

    // Retries of what was asked then. They wait until the node has raised the cluster version.
    let known = [
        ("release-1", put("app/config", "v1"), Outcome::Written { revision: 1 }),
        ("remove-3", delete("app/node3"), Outcome::Deleted { revision: 15 }),
        ("nothing-1", delete("app/nothing"), Outcome::NotFound),
        ("count-6", put("counter", "6"), Outcome::Written { revision: 26 }),
        ("release-1", put("app/config", "v4"), Outcome::RequestIdReused),
    ];
    for (id, operation, outcome) in known {
        assert_eq!(node.write(Some(id), operation), outcome, "{id}");
    }
    assert_eq!(list(&node), LIST);
    assert_eq!(node.driver.store().unwrap().cluster_version(), SERVING_VERSION);
    let next = Outcome::Written { revision: revision + 1 };
    assert_eq!(node.write(Some("new-1"), put("app/config", "v4")), next);
    let (after, digest) = (list(&node), node.driver.store().unwrap().digest());

    drop(node);
    let node = StoredNode::start(directory.path(), CLUSTER);
    assert_eq!(list(&node), after);
    assert_eq!(node.driver.store().unwrap().digest(), digest);
}
