//! Tests how commands fail: interrupts, an unavailable node, missing permissions and usage errors.

use super::{
    EXIT_BUSY, EXIT_DENIED, EXIT_INTERRUPTED, EXIT_NO_QUORUM, EXIT_UNKNOWN_OUTCOME, EXIT_USAGE,
    admin, exec, failure, run, run_as, start_command, success, user, user_with_forced_command,
    wait_for_exit,
};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_interface::transport::pki::identity::Principal;
use paxos_ssh_server::network::server::session::ExecRequest;
use serde_json::json;
use support::fake_node::{Behaviour, FakeNode};

#[tokio::test]
async fn an_interrupt_cancels_a_pending_write() {
    let node = FakeNode::new();
    // The fake node blocks a write to the key `held` until it gets a permit.
    let (mut client, _server) = start_command(&node, "paxos put held v");
    while node.proposed() == 0 {
        tokio::task::yield_now().await;
    }
    client.interrupt();
    assert_eq!(wait_for_exit(&mut client).await, failure(EXIT_INTERRUPTED, ""));
}

#[tokio::test]
async fn each_node_failure_has_its_error_code_and_local_reads_still_work() {
    let node = FakeNode::new();
    node.set(b"k", b"v");
    for (behaviour, code, exit) in [
        (Behaviour::NoQuorum, "no_quorum", EXIT_NO_QUORUM),
        (Behaviour::Unknown, "unknown_outcome", EXIT_UNKNOWN_OUTCOME),
        (Behaviour::Busy, "busy", EXIT_BUSY),
    ] {
        node.set_behaviour(behaviour);
        for command in ["paxos put k v", "paxos get k", "paxos list", "paxos leader resign"] {
            let output = run(&node, &format!("{command} -o json")).await;
            assert_eq!((output.exit, output.error_code()), (exit, json!(code)), "{command}");
            assert_ne!(output.json()["error"]["hint"], json!(""));
        }
        assert_eq!(run(&node, "paxos get k --consistency local").await, success("v\n"));
        assert_eq!(run(&node, "paxos status -o json").await.exit, 0);
    }
}

/// A node that never responds must not keep a client waiting forever.
#[tokio::test]
async fn requests_to_an_unresponsive_node_time_out() {
    let node = FakeNode::new();
    node.set_behaviour(Behaviour::Silent);
    assert_eq!(run(&node, "paxos put k v --timeout 10ms").await.exit, EXIT_UNKNOWN_OUTCOME);
    assert_eq!(run(&node, "paxos get k --timeout 10ms").await.exit, EXIT_NO_QUORUM);
}

#[tokio::test]
async fn permissions_are_checked_before_anything_is_proposed() {
    let node = FakeNode::new();
    node.set(b"/app1/k", b"v");
    node.set(b"/app10/k", b"secret");
    // This user may read and write under `/app1/`, which does not include `/app10/`.
    let app = || user(&["write:/app1/"]);
    let run_by = async |principal, command| run_as(&node, principal, exec(command), b"").await;
    assert_eq!(run_by(app(), "paxos put /app1/k w").await.exit, 0);
    assert_eq!(run_by(app(), "paxos get /app1/k").await, success("w\n"));
    assert_eq!(run_by(app(), "paxos list /app1/").await, success("/app1/k\tw\n"));
    let before = node.proposed();
    for command in [
        "paxos put /app10/k w",
        "paxos get /app10/k",
        "paxos delete /app10/k",
        "paxos list",
        "paxos list /app1",
        "paxos logs",
        "paxos logs --protocol",
        "paxos logs -f",
        "paxos trace 8",
        "paxos leader resign",
        "paxos trust publish",
    ] {
        for principal in [app(), Principal::Node { id: NodeId(2) }] {
            let output = run_by(principal, command).await;
            assert_eq!(output.exit, EXIT_DENIED, "{command}: {output:?}");
            assert!(
                output.stderr.contains("(denied)") && output.stdout.is_empty(),
                "{command}: {output:?}"
            );
        }
    }
    assert_eq!(node.proposed(), before);
    assert_eq!(node.transfers(), []);
    // This user may read every key.
    let reader = || user(&["read"]);
    assert_eq!(run_by(reader(), "paxos get /app10/k").await, success("secret\n"));
    assert_eq!(run_by(reader(), "paxos put /app10/k w").await.exit, EXIT_DENIED);
    assert_eq!(run_by(reader(), "paxos status").await.exit, 0);
    // A caller on the local socket may write.
    assert_eq!(run_by(Principal::Local, "paxos put x y").await.exit, 0);
    assert_eq!(
        run_by(app(), "paxos put /x y").await.stderr,
        "paxos: alice may not write \"/x\" (denied)\n\
         hint: use a key with the write permission, or with write:PREFIX for a matching prefix\n"
    );
}

#[tokio::test]
async fn a_forced_command_replaces_any_request() {
    let node = FakeNode::new();
    node.set(b"k", b"v");
    for request in
        [exec("paxos put k w"), ExecRequest::Shell, ExecRequest::Subsystem("paxos-rpc-2".into())]
    {
        let user = user_with_forced_command(&["admin"], Some("paxos get k"));
        assert_eq!(run_as(&node, user, request, b"").await, success("v\n"));
    }
    assert_eq!(node.value(b"k").unwrap(), b"v"[..]);
}

#[tokio::test]
async fn a_shell_and_an_unknown_subsystem_are_usage_errors() {
    let node = FakeNode::new();
    let output = run_as(&node, admin(), ExecRequest::Shell, b"").await;
    assert_eq!(
        output,
        failure(
            EXIT_USAGE,
            "There is no shell here. Give a command: ssh NODE paxos status\n\
             All commands: ssh NODE paxos help\n"
        )
    );
    let output = run_as(&node, admin(), ExecRequest::Subsystem("sftp".into()), b"").await;
    assert_eq!(output.exit, EXIT_USAGE);
    assert!(output.stderr.starts_with("paxos: unknown subsystem \"sftp\" (usage)\n"));
}

#[tokio::test]
async fn an_unknown_command_is_a_usage_error_with_a_suggestion() {
    let node = FakeNode::new();
    let output = run(&node, "paxos sttaus").await;
    assert_eq!(
        output,
        failure(
            EXIT_USAGE,
            "paxos: unknown command \"sttaus\" (usage)\n\
             hint: did you mean status? \"paxos help\" lists the commands\n"
        )
    );
    let output = run(&node, "paxos -o json sttaus").await;
    assert_eq!((output.exit, output.error_code()), (EXIT_USAGE, json!("usage")));
}
