//! Tests what `paxos-ctl` reports about hosts that have no node yet, both as a command and through
//! the library.

use crate::fixtures::commands::{ONE_NODE_INVENTORY, all_output};
use paxos_ssh_controller::desired::Topology;
use paxos_ssh_controller::desired::groups::Sources;
use paxos_ssh_controller::internal::check_locally;
use paxos_ssh_controller::tools::check::report::{Grade, Row};
use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use support::{free_port, poll_until};

/// Runs `paxos-ctl` with the inventory `i.yaml` in `folder`. Keys and state go there too.
fn ctl(folder: &Path, args: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_paxos-ctl"));
    command.args(args).arg(folder.join("i.yaml")).arg("--keys-dir").arg(folder.join("keys"));
    command.env("XDG_STATE_HOME", folder).stdin(Stdio::null()).output().unwrap()
}

#[test]
fn deploy_without_confirmation_only_shows_the_plan() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("i.yaml"), ONE_NODE_INVENTORY).unwrap();
    // Without `--yes` or a terminal, `deploy` exits with a usage error (64).
    let deploy = ctl(folder.path(), &["deploy", "-o", "json"]);
    let plan = String::from_utf8_lossy(&deploy.stderr);
    assert!(plan.contains("to do for cluster c:") && plan.contains("n1: start"), "{plan}");
    let json: serde_json::Value = serde_json::from_slice(&deploy.stdout).unwrap();
    assert_eq!((deploy.status.code(), &json["ok"]), (Some(64), &serde_json::json!(false)));
    // `status` itself succeeds, and reports that no node is available (69).
    let status = ctl(folder.path(), &["status", "-o", "json"]);
    let json: serde_json::Value = serde_json::from_slice(&status.stdout).unwrap();
    assert_eq!((status.status.code(), &json["ok"]), (Some(69), &serde_json::json!(true)));
}

#[test]
fn check_finds_an_occupied_port_and_leaves_no_files() {
    let folder = tempfile::tempdir().unwrap();
    let (port1, port2) = (free_port(), free_port());
    let text = format!(
        "all:\n  vars: {{paxos_cluster: c, ansible_connection: local}}\n  hosts:\n    \
         n1: {{paxos_id: 1, paxos_port: {port1}}}\n    n2: {{paxos_id: 2, paxos_port: {port2}}}\n"
    );
    let sources = Sources { file: "i.yaml".into(), text, ..Sources::default() };
    let inventory = Topology::from_sources(&sources, &folder.path().join("state")).unwrap();
    let (keys, program) = (folder.path().join("keys"), PathBuf::from("/bin/true"));
    // Returns the grade and the explanation of one check of one node.
    let result_of = |rows: &[Row], node: &str, check: &str| {
        let mut rows = rows.iter().filter(|row| row.node == node && row.check == check);
        rows.next().map(|row| (row.verdict, row.detail.clone()))
    };
    let mut steps = Vec::new();
    let mut record_step = |text: &str| {
        steps.push(text.to_owned());
        Ok(())
    };
    let report =
        check_locally(inventory.clone(), keys.clone(), program.clone(), &mut record_step).unwrap();
    assert_eq!(steps, ["inspect 2 hosts", "test the logins between 2 nodes"]);
    for node in ["n1", "n2"] {
        for check in ["reach", "program", "directory", "port", "cluster", "clock", "link"] {
            let result = result_of(&report.rows, node, check);
            let passed = result.as_ref().is_some_and(|(grade, _)| *grade == Grade::Pass);
            assert!(passed, "{node} {check}: {result:?}");
        }
    }

    // Occupy the port of n2. This is retried, because a child process that another test is starting
    // keeps a copy of the check's own listener until its `exec`.
    let bind = || TcpListener::bind(("127.0.0.1", port2)).ok();
    let occupied = poll_until("the port is free again", bind);
    let report = check_locally(inventory, keys, program, &mut |_text| Ok(())).unwrap();
    assert!(!report.ok);
    let (grade, detail) = result_of(&report.rows, "n2", "port").unwrap();
    assert_eq!(grade, Grade::Fail);
    assert!(detail.contains(&format!("127.0.0.1:{port2}")), "{detail}");
    assert_eq!(result_of(&report.rows, "n2", "link"), None, "the link to n2 was checked");
    assert_eq!(result_of(&report.rows, "n1", "link").map(|(grade, _)| grade), Some(Grade::Pass));
    drop(occupied);
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
}

#[test]
fn an_unreachable_host_is_not_reported_as_a_settings_error() {
    let folder = tempfile::tempdir().unwrap();
    let closed_port = free_port();
    let inventory = folder.path().join("i.yaml");
    let host = format!("{{paxos_id: 1, ansible_host: 127.0.0.1, ansible_port: {closed_port}}}");
    let text = format!("all:\n  vars: {{paxos_cluster: c}}\n  hosts:\n    n1: {host}\n");
    fs::write(&inventory, text).unwrap();
    for args in [&["plan"][..], &["deploy", "--yes"]] {
        let output = ctl(folder.path(), args);
        let message = all_output(&output);
        assert!(message.contains("the host of n1 is unreachable"), "{message}");
        assert_eq!(output.status.code(), Some(1), "{args:?}: {message}");
    }
}
