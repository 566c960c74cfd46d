//! The formats of cluster version 7: a trust bundle that revokes a name, and certificates that
//! record the epoch of such a revocation.
//!
//! `cluster_version_7/` was written by the first `paxos-ctl` that supported this version, and must
//! never be written again. Bundles 2 and 3 both revoked `alice`. Her certificates were issued
//! before, between and after these revocations, by other copies of the keys directory.
//!
//! `stamps/` has the same files with the stamps that release 0.5.0 writes, which include a random
//! number. They were signed with `ssh-keygen`. There, `alice-between` also has the stamp of a
//! different bundle 3.
//!
//! The folder also has handwritten frames of pushed watch events, which belong to the same release.

use crate::client;
use paxos_ssh_client::KeyRange;
use paxos_ssh_client::internal::Submit;
use paxos_ssh_client::rpc::RpcClient;
use paxos_ssh_core::store::events::{Poll, Position};
use paxos_ssh_core::store::request::{Request, Response};
use paxos_ssh_interface::transport::client::ChannelEvent;
use paxos_ssh_interface::transport::pki::certify::{Certificate, PublicKey};
use paxos_ssh_interface::transport::pki::identity::{Refusal, Trust};
use paxos_ssh_interface::transport::pki::trust_bundle::Bundle;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};
use tokio::sync::mpsc;

pub(crate) fn sample(file: &str) -> String {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/library/cluster_version_7");
    std::fs::read_to_string(folder.join(file)).unwrap()
}

#[test]
fn a_revoked_name_covers_only_its_earlier_certificates() {
    check_revoked_name(".");
    check_revoked_name("stamps");
}

fn check_revoked_name(folder: &str) {
    let sample = |file: &str| sample(&format!("{folder}/{file}"));
    let root = PublicKey::from_openssh(sample("root.pub").trim()).unwrap();
    let bundle = Bundle::verify(&sample("bundle"), &root).unwrap();
    assert!(sample("bundle").starts_with(&bundle.signed_by(&[]).unwrap()), "the text changed");
    let trust = Trust::from_bundle(bundle, Vec::new());
    let cases =
        [("alice-before", true), ("alice-between", true), ("alice-after", false), ("bob", false)];
    for (name, is_revoked) in cases {
        let text = sample(&format!("{name}-cert.pub"));
        let certificate = Certificate::from_openssh(text.trim()).unwrap();
        let now = UNIX_EPOCH + Duration::from_secs(certificate.valid_after() + 1);
        let verdict = trust.accept_certificate(&certificate, Ipv4Addr::LOCALHOST.into(), now);
        let is_expected =
            matches!((&verdict, is_revoked), (Err(Refusal::Revoked(_)), true) | (Ok(_), false));
        assert!(is_expected, "{folder}/{name}: {verdict:?}");
    }
}

#[tokio::test]
async fn a_poll_with_credit_gets_several_pages() {
    let ((to, mut requests), (responses, from)) = (mpsc::channel(4), mpsc::channel(4));
    let client = RpcClient::start(client::To(to), client::From(from));
    let respond = |frames: &'static [u8]| responses.send(ChannelEvent::Stdout(frames.into()));
    let node = async {
        requests.recv().await.unwrap();
        respond(include_bytes!("cluster_version_7/greeting-and-page")).await.unwrap();
        let request = requests.recv().await.unwrap();
        assert_eq!(request[..], include_bytes!("cluster_version_7/poll-with-credit")[..]);
        respond(include_bytes!("cluster_version_7/pushed-pages")).await.unwrap();
    };
    let watch = async {
        for revision in 1..=3 {
            let (keys, from) = (KeyRange::prefix("k"), Position::at(revision));
            let poll = Poll { watcher: 9, keys, from, previous: false, wait_millis: 10_000 };
            let result = client.submit(Request::Watch(poll).into(), Duration::from_secs(60)).await;
            let Ok(Response::Events(page)) = result else { panic!("{result:?}") };
            assert!(page.events.iter().map(|event| event.revision).eq([revision]));
        }
    };
    tokio::join!(node, watch);
    assert!(requests.is_empty());
}
