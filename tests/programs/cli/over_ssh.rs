//! Tests the `paxos` command over SSH: values of every kind, failover between nodes, and the choice
//! of keys. The SSH servers are real, but the node behind them is fake.
//!
//! The exit codes are 3 (not found), 69 (no node available, so not applied), 74 (unknown outcome),
//! 77 (denied), and 78 (invalid settings).

use crate::fixtures::commands::{exit_code, paxos, run_with_input, text};
use crate::fixtures::keys::SshAgent;
use crate::fixtures::ssh_nodes::SshNodes;
use paxos_ssh_interface::transport::pki::certify::{new_key, write_private_key};
use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use support::fake_node::Behaviour;
use support::{free_port, poll_until};

#[test]
fn commands_reach_the_node_and_report_its_errors() {
    let nodes = SshNodes::start();
    let put = nodes.run(&["--to", "node1", "put", "a key", "it's \"two\" $words"], b"");
    assert_eq!((exit_code(&put), text(&put.stdout), text(&put.stderr)), (0, "revision 1\n", ""));
    let get = nodes.run(&["--to=node2", "get", "a key"], b"");
    assert_eq!((exit_code(&get), text(&get.stdout)), (0, "it's \"two\" $words\n"));
    let get = nodes.run(&["get", "missing", "-o", "json"], b"");
    assert_eq!(exit_code(&get), 3);
    assert!(text(&get.stdout).starts_with("{\"ok\":false,\"error\":{\"code\":\"not_found\""));
    nodes.fake.set_behaviour(Behaviour::NoQuorum);
    assert_eq!(exit_code(&nodes.run(&["put", "k", "v"], b"")), 69);
    nodes.fake.set_behaviour(Behaviour::Unknown);
    assert_eq!(exit_code(&nodes.run(&["put", "k", "v"], b"")), 74);
}

#[test]
fn values_keep_every_byte() {
    let nodes = SshNodes::start();
    let long: Vec<u8> = (0..=255).cycle().take(1 << 20).collect();
    for value in [&long[..], b"", b"-", b"\xff\xfe", b"a\r\n"] {
        assert_eq!(exit_code(&nodes.run(&["put", "k", "-"], value)), 0);
        assert_eq!(nodes.fake.value(b"k").unwrap(), value);
        assert_eq!(nodes.run(&["get", "--raw", "k"], b"").stdout, value);
    }
    // This argument may not fit in one SSH packet, so `paxos` sends it through standard input.
    let argument = "w".repeat(100_000);
    assert_eq!(exit_code(&nodes.run(&["put", "k", &argument], b"")), 0);
    assert_eq!(nodes.fake.value(b"k").unwrap(), argument);
}

#[test]
fn a_batch_applies_every_request() {
    let nodes = SshNodes::start();
    let input: String = (0..20_000).map(|n| format!("put k{n} {n}\n")).collect();
    let output = nodes.run(&["batch", "--window", "64"], input.as_bytes());
    assert_eq!((exit_code(&output), text(&output.stderr)), (0, ""));
    assert_eq!(text(&output.stdout).lines().count(), 20_000);
    assert_eq!(nodes.fake.proposed(), 20_000);
}

#[test]
fn a_command_fails_over_when_a_node_is_unreachable() {
    let nodes = SshNodes::start();
    // Nothing listens on the port of node1.
    nodes.write_config(free_port(), nodes.addresses[1].port());
    let put = nodes.run(&["--to", "node1,node2", "put", "k", "v"], b"");
    assert_eq!((exit_code(&put), text(&put.stdout), text(&put.stderr)), (0, "revision 1\n", ""));
    assert_eq!(exit_code(&nodes.run(&["put", "k", "-"], b"again")), 0);
    assert_eq!(nodes.fake.value(b"k").unwrap(), "again");
    // A node that accepts the connection but never responds must not use up the whole timeout.
    let unresponsive = TcpListener::bind("127.0.0.1:0").unwrap();
    nodes.write_config(unresponsive.local_addr().unwrap().port(), nodes.addresses[1].port());
    assert_eq!(exit_code(&nodes.run(&["put", "k", "v", "--timeout", "4s"], b"")), 0);
    // If no node is reachable, the error lists the problem of each.
    nodes.write_config(free_port(), free_port());
    let put = nodes.run(&["put", "k", "v", "-o", "json"], b"");
    assert_eq!(exit_code(&put), 69);
    assert!(text(&put.stdout).contains("node1: ") && text(&put.stdout).contains("node2: "));
    assert_eq!(nodes.fake.proposed(), 3);
}

#[test]
fn a_write_without_permission_is_denied() {
    let nodes = SshNodes::start();
    nodes.write_user_key("bob", &["read:/app/"]);
    let put = nodes.run(&["put", "k", "v"], b"");
    assert_eq!(exit_code(&put), 77);
    assert!(text(&put.stderr).starts_with("paxos: bob may not write \"k\" (denied)"), "{put:?}");
}

#[test]
fn a_client_and_the_nodes_of_different_clusters_reject_each_other() {
    let (nodes, other_cluster) = (SshNodes::start(), SshNodes::start());
    other_cluster.write_config(nodes.addresses[0].port(), nodes.addresses[1].port());
    let untrusted = other_cluster.run(&["status"], b"");
    assert_eq!(exit_code(&untrusted), 69);
    assert!(text(&untrusted.stderr).contains("is not trusted"), "{untrusted:?}");

    // Once the client trusts the hosts, it is the nodes that reject the client's key.
    let known_hosts = nodes.directory.path().join("known_hosts");
    fs::copy(known_hosts, other_cluster.directory.path().join("known_hosts")).unwrap();
    let refused = other_cluster.run(&["status"], b"");
    assert_eq!(exit_code(&refused), 77);
    assert!(text(&refused.stderr).contains("no node accepts this key"), "{refused:?}");
}

/// The nodes accept only the key `id`. The key `other` is unknown to them, and `rsa` is too short.
#[test]
fn key_files_and_agents_are_both_tried_and_unusable_keys_are_skipped() {
    let nodes = SshNodes::start();
    let home = nodes.directory.path();
    let original = fs::read_to_string(nodes.config()).unwrap();
    let is_key_option = |line: &str| line.contains("Identit") || line.contains("Certific");
    let lines = original.lines().filter(|line| !is_key_option(line));
    let without_keys = lines.collect::<Vec<_>>().join("\n");
    write_private_key(&home.join("other"), &new_key("other").unwrap()).unwrap();
    let mut keygen = Command::new("ssh-keygen");
    keygen.args(["-q", "-N", "", "-t", "rsa", "-b", "1024", "-f"]).arg(home.join("rsa"));
    assert!(keygen.status().unwrap().success());
    let wrong_agent = SshAgent::with_key(&home.join("other"));
    let no_agent = home.join("gone");
    // Runs a write with this `SSH_AUTH_SOCK`, and with these options at the top of the
    // `ssh_config`.
    let expect_exit = |exit, agent: &Path, options: &str| {
        fs::write(nodes.config(), format!("{options}\n{without_keys}")).unwrap();
        let mut command = paxos();
        command.env("HOME", home).env("SSH_AUTH_SOCK", agent);
        command.env("PAXOS_SSH_CONFIG", nodes.config()).args(["put", "k", "v"]);
        let output = run_with_input(command, b"");
        assert_eq!(exit_code(&output), exit, "{options}: {output:?}");
    };
    expect_exit(77, &wrong_agent.socket, "");
    expect_exit(77, &no_agent, "");
    expect_exit(78, &no_agent, "IdentityFile ~/rsa");
    expect_exit(0, &no_agent, "IdentityFile ~/rsa\nIdentityFile ~/other\nIdentityFile ~/id");

    // The certificate, and then also the key, are in OpenSSH's default location.
    fs::create_dir(home.join(".ssh")).unwrap();
    fs::copy(home.join("id-cert.pub"), home.join(".ssh/id_ed25519-cert.pub")).unwrap();
    expect_exit(77, &wrong_agent.socket, "");
    let key = home.join(".ssh/id_ed25519");
    fs::copy(home.join("id"), &key).unwrap();
    expect_exit(0, &wrong_agent.socket, "");
    expect_exit(0, &no_agent, "");

    // The key is only in an agent, whose socket is `~/.ssh/agent`.
    let right_agent = SshAgent::with_key(&key);
    fs::remove_file(key).unwrap();
    expect_exit(0, &right_agent.socket, "");
    expect_exit(0, &no_agent, "IdentityAgent ~/.ssh/agent");
}

/// A proxy command stands in for the bastion. It prints an error of `ssh`, and appends one byte to
/// a file for each attempt. Only after a connection failure is the second node tried.
#[test]
fn a_login_that_a_bastion_rejects_is_reported_and_not_retried() {
    let nodes = SshNodes::start();
    let original = fs::read_to_string(nodes.config()).unwrap();
    let log = nodes.directory.path().join("logins");
    let refusal = "me@gate: Permission denied (publickey).";
    for (args, error, exit, attempts) in [
        (&["get", "k"][..], refusal, 77, 1),
        (&["lock", "k", "--", "true"][..], refusal, 77, 1),
        (&["get", "k"][..], "Host key verification failed.", 77, 1),
        (&["status"][..], "channel 0: open failed: connect failed", 69, 2),
    ] {
        let proxy = format!("ProxyCommand sh -c 'echo >>{}; echo \"{error}\" >&2'", log.display());
        fs::write(nodes.config(), format!("{proxy}\n{original}")).unwrap();
        fs::write(&log, "").unwrap();
        let output = nodes.run(args, b"");
        assert_eq!(exit_code(&output), exit, "{output:?}");
        assert!(text(&output.stderr).contains(error), "{output:?}");
        assert_eq!(fs::read(&log).unwrap().len(), attempts, "{args:?}");
    }
}

/// `paxos` must not kill a proxy command that is still logging in when `paxos` exits. Here the
/// proxy command of node1 stands for a slow login, which finishes only when the test creates the
/// file `go`.
#[test]
fn an_unused_login_finishes_after_the_command_has_exited() {
    let nodes = SshNodes::start();
    let original = fs::read_to_string(nodes.config()).unwrap();
    for (args, exit) in [
        (&["put", "k", "v", "--timeout", "60s"][..], 0),
        (&["--to", "node1", "get", "k", "--timeout", "1s"][..], 69),
    ] {
        let folder = tempfile::tempdir().unwrap();
        let login = "until [ -e go ]; do sleep 0.1; done; touch finished";
        let proxy = format!("ProxyCommand sh -c 'cd {}; {login}'", folder.path().display());
        fs::write(nodes.config(), format!("Host node1\n{proxy}\n{original}")).unwrap();
        let output = nodes.run(args, b"");
        assert_eq!(exit_code(&output), exit, "{output:?}");
        fs::write(folder.path().join("go"), "").unwrap();
        let finished = || folder.path().join("finished").exists().then_some(());
        poll_until("the login finishes", finished);
    }
}
