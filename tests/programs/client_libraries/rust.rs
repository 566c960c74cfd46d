//! Tests the Rust client library: its errors, retried writes, connections and renewed keys.

use crate::client_libraries::fixtures::{read_only_config, start_single_node};
use crate::fixtures::ssh_nodes::SshNodes;
use bytes::Bytes;
use paxos_ssh_client::Error;
use paxos_ssh_client::blocking::Client;
use paxos_ssh_client::cluster::Cluster as RpcClient;
use paxos_ssh_client::internal::Submit;
use paxos_ssh_client::ssh_config::SshConfig;
use paxos_ssh_core::store::command::Condition;
use paxos_ssh_core::store::request::Response;
use paxos_ssh_interface::wire::client_request::ClientRequest;
use paxos_ssh_interface::wire::error::Code;
use rustix::process::Signal;
use std::fs;
use std::sync::Arc;
use std::time::{Duration, Instant};
use support::{Cluster, free_port, poll_until};

/// The checks share one node, because deploying it is slow.
#[test]
fn each_kind_of_failure_has_its_own_error() {
    let cluster = start_single_node();
    let client = Client::open(cluster.ssh_config()).unwrap();
    missing_keys_conflicts_and_invalid_requests_are_distinguished(&client);
    a_list_larger_than_one_response_is_complete(&client);
    a_read_only_or_revoked_user_is_denied(&cluster);
    an_unreachable_cluster_differs_from_bad_settings(&cluster, &client);
}

fn missing_keys_conflicts_and_invalid_requests_are_distinguished(client: &Client) {
    assert!(matches!(client.get("k"), Err(Error::NotFound(_))));
    assert!(matches!(client.get(""), Err(Error::Invalid(_))));
    // Revision 0 means that the key must not exist.
    let first = client.cas("k", 0, "1").unwrap();
    match client.cas("k", 0, "2") {
        Err(Error::ConditionFailed(failure)) => assert_eq!(failure.revision, Some(first)),
        other => panic!("{other:?}"),
    }
    assert!(client.cas("k", first, "2").unwrap() > first);
    client.delete("k").unwrap();
    assert!(matches!(client.delete("k"), Err(Error::NotFound(_))));
    assert!(matches!(client.put("k", vec![0_u8; 2 << 20]), Err(Error::Invalid(_))));
}

fn a_list_larger_than_one_response_is_complete(client: &Client) {
    let value = vec![b'v'; 1 << 20];
    for index in 0..6 {
        client.put(format!("long/{index}"), &value).unwrap();
    }
    let listed = client.list("long/").unwrap();
    assert!(listed.len() == 6 && listed.iter().all(|entry| entry.value == value));
}

fn a_read_only_or_revoked_user_is_denied(cluster: &Cluster) {
    let reader = Client::open(read_only_config(cluster)).unwrap();
    reader.list("").unwrap();
    assert!(matches!(reader.put("k", "v"), Err(Error::Denied(_))));
    cluster.keys(&["revoke", "reader"]).expect(0);
    let started = Instant::now();
    let refused = reader.with_timeout(Duration::from_secs(30)).get("long/1");
    assert!(matches!(refused, Err(Error::Denied(_))), "{refused:?}");
    assert!(started.elapsed() < Duration::from_secs(20), "the client kept retrying");
}

fn an_unreachable_cluster_differs_from_bad_settings(cluster: &Cluster, client: &Client) {
    cluster.kill("node1");
    let client = client.with_timeout(Duration::from_secs(1));
    // Read first. A write could be sent before the client notices that its connection has closed.
    assert!(matches!(client.get("k"), Err(Error::NoQuorum(_))));
    assert!(matches!(client.put("k", "v"), Err(Error::NoQuorum(_))));
    assert!(matches!(Client::open(cluster.path("none")), Err(Error::Settings(_))));
}

#[test]
fn dropping_a_client_closes_its_connection() {
    let cluster = start_single_node();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let client = paxos_ssh_client::Client::open(cluster.ssh_config()).unwrap();
    runtime.block_on(client.put("k", "v")).unwrap();
    assert!(runtime.metrics().num_alive_tasks() > 0, "no task holds the connection");
    runtime.block_on(async { drop(client) });
    poll_until("the connection's task ends", || {
        (runtime.metrics().num_alive_tasks() == 0).then_some(())
    });
}

#[test]
fn a_write_that_is_retried_with_its_request_id_is_applied_once() {
    let cluster = start_single_node();
    // Put a node that is down at the top of the `ssh_config`. Apart from `HostName` and `Port`, it
    // has the same options as the real node.
    let text = fs::read_to_string(cluster.ssh_config()).unwrap();
    let dead = format!("Host node0\n  HostName 127.0.0.1\n  Port {}\n", free_port());
    let options = text.lines().filter(|line| line.starts_with("  "));
    let options: String = options.skip(2).map(|line| format!("{line}\n")).collect();
    let config = cluster.path("two_nodes");
    fs::write(&config, format!("{dead}{options}\n{text}")).unwrap();

    let client = Client::open(&config).unwrap();
    let with_id = client.with_request_id("r1");
    let first = with_id.put("k", "1").unwrap();
    client.put("k", "2").unwrap();
    assert_eq!(with_id.put("k", "1").unwrap(), first);
    assert_eq!(client.get("k").unwrap().value, "2");
    assert!(matches!(with_id.put("k", "3"), Err(Error::Invalid(_))));

    // A write that times out returns its request ID, with which it can be retried safely.
    cluster.signal("node1", Signal::STOP);
    let timed_out = client.with_timeout(Duration::from_secs(1)).put("k", "4");
    cluster.signal("node1", Signal::CONT);
    let Err(Error::UnknownOutcome { request_id, .. }) = timed_out else { panic!("{timed_out:?}") };
    let retry = client.with_request_id(request_id);
    let applied = retry.put("k", "4").unwrap();
    assert_eq!(retry.put("k", "4").unwrap(), applied);
    assert_eq!(client.get("k").unwrap().revision, applied);
}

#[test]
fn concurrent_requests_can_share_one_client() {
    let nodes = SshNodes::start();
    let config = SshConfig::load(&nodes.config()).unwrap();
    let targets = ["node1", "node2"].map(|name| config.node(name, None).unwrap());
    nodes.runtime.block_on(async {
        let client = Arc::new(RpcClient::new(targets.to_vec()));
        let put = |n: u32| ClientRequest::put(format!("k{n}").into(), vec![b'v'; 256].into());
        let calls = (0..500).map(|n| {
            let client = Arc::clone(&client);
            tokio::spawn(async move { client.submit(put(n), Duration::from_secs(20)).await })
        });
        for call in calls.collect::<Vec<_>>() {
            assert!(matches!(call.await.unwrap(), Ok(Response::Written { .. })));
        }
        let conflicting = ClientRequest::put_if("k1".into(), Bytes::new(), Condition::Absent);
        let failure = client.submit(conflicting, Duration::from_secs(20)).await.unwrap_err();
        assert_eq!(failure.code, Code::ConditionFailed);
    });
}

#[test]
fn a_running_client_picks_up_a_renewed_key() {
    let (nodes, other_cluster) = (SshNodes::start(), SshNodes::start());
    // The client starts with a key of another cluster, which the nodes reject.
    for file in ["id", "id-cert.pub"] {
        let (from, to) = (other_cluster.directory.path(), nodes.directory.path());
        fs::copy(from.join(file), to.join(file)).unwrap();
    }
    let config = SshConfig::load(&nodes.config()).unwrap();
    let targets = ["node1", "node2"].map(|name| config.node(name, None).unwrap());
    nodes.runtime.block_on(async {
        let client = RpcClient::new(targets.to_vec());
        let put = || ClientRequest::put("k".into(), "v".into());
        let failure = client.submit(put(), Duration::from_secs(1)).await.unwrap_err();
        assert_eq!((failure.code, nodes.fake.proposed()), (Code::NoQuorum, 0), "{failure:?}");
        nodes.write_user_key("alice", &["admin"]);
        let written = client.submit(put(), Duration::from_secs(20)).await;
        assert!(matches!(written, Ok(Response::Written { .. })), "{written:?}");
    });
}
