//! Views of a prefix, commands that follow keys, and keys that follow commands.

use super::sh;
use crate::beside_others;
use crate::harness::{ALL_ROLES, Cluster, Quorums};
use paxos_ssh::client::blocking::Client;
use paxos_ssh::client::{Op, Txn};

fn one_node() -> (Cluster, Client) {
    let cluster = Cluster::found_with(&[("node1", ALL_ROLES)], Quorums::Majority);
    let client = Client::open(cluster.ssh_config()).unwrap();
    (cluster, client)
}

/// Gives so many hundred keys one value, in one revision.
fn set_all(hundreds: usize, value: &str) -> Txn {
    let puts = |part| (0..100).map(|key| Op::put(format!("c/{part}/{key}"), value)).collect();
    Txn::of((0..hundreds).map(|part| Op::Txn(Txn::of(puts(part)))).collect())
}

#[test]
fn a_view_shows_whole_revisions_and_says_when_it_is_loaded_and_cut_off() {
    let _machine = beside_others();
    let (cluster, client) = one_node();
    let mut view = client.view("c/");
    assert!(!view.is_loaded());
    view.changed().unwrap();
    assert!(view.is_loaded() && view.items().is_empty());
    // More events than a page has.
    let revision = client.txn(set_all(25, &"x".repeat(500))).unwrap().revision;
    view.changed().unwrap();
    assert_eq!((view.items().len(), view.revision()), (2500, Some(revision)));

    cluster.kill("node1");
    view.changed().unwrap();
    assert!(view.is_cut_off() && view.items().len() == 2500);
    cluster.start("node1");
    sh(&cluster, "paxos delete --prefix c/1 --timeout 60s").expect(0);
    client.compact(client.put("other", "").unwrap()).unwrap();
    view.changed().unwrap();
    assert_eq!((view.is_cut_off(), view.items().len()), (false, 1400));
}
