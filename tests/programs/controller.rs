//! Tests what `paxos-ctl` reports about hosts that have no node yet, both as a command and through
//! the library.

use paxos_ssh::internal::controller::{Grade, Row, Sources, Topology, check_locally};
use std::fs;
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use support::{free_port, poll_until};

#[test]
fn the_plan_is_shown_before_confirmation_and_marked_as_a_plan() {
    let folder = tempfile::tempdir().unwrap();
    let inventory = folder.path().join("i.yaml");
    let text = "all:\n  vars: {paxos_cluster: c, ansible_connection: local}\n  hosts:\n    \
                n1: {paxos_id: 1, paxos_port: 1}\n";
    fs::write(&inventory, text).unwrap();
    let ctl = |words: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_paxos-ctl"));
        command.args(words).arg(&inventory).arg("--keys-dir").arg(folder.path().join("keys"));
        command.env("XDG_STATE_HOME", folder.path()).stdin(Stdio::null());
        command.output().unwrap()
    };
    let asked = ctl(&["deploy", "-o", "json"]);
    let told = String::from_utf8_lossy(&asked.stderr);
    assert!(told.contains("to do for cluster c:") && told.contains("n1: start"), "{told}");
    let json: serde_json::Value = serde_json::from_slice(&asked.stdout).unwrap();
    assert_eq!((asked.status.code(), &json["ok"]), (Some(64), &serde_json::json!(false)));
    let status = ctl(&["status", "-o", "json"]);
    let json: serde_json::Value = serde_json::from_slice(&status.stdout).unwrap();
    assert_eq!((status.status.code(), &json["ok"]), (Some(69), &serde_json::json!(true)));
}

/// Returns two ports that are currently free.
fn free_ports() -> [u16; 2] {
    [free_port(), free_port()]
}

#[test]
fn a_check_finds_a_port_that_is_taken_and_leaves_nothing_behind() {
    let folder = tempfile::tempdir().unwrap();
    let [first, second] = free_ports();
    let text = format!(
        "all:\n  vars: {{paxos_cluster: c, ansible_connection: local}}\n  hosts:\n    \
         n1: {{paxos_id: 1, paxos_port: {first}}}\n    n2: {{paxos_id: 2, paxos_port: {second}}}\n"
    );
    let sources = Sources { file: "i.yaml".into(), text, ..Sources::default() };
    let inventory = Topology::from_sources(&sources, &folder.path().join("state")).unwrap();
    let (keys, tool) = (folder.path().join("keys"), PathBuf::from("/bin/true"));
    let verdict = |rows: &[Row], node: &str, check: &str| {
        let mut rows = rows.iter().filter(|row| row.node == node && row.check == check);
        rows.next().map(|row| (row.verdict, row.detail.clone()))
    };
    let mut said = Vec::new();
    let mut say = |text: &str| {
        said.push(text.to_owned());
        Ok(())
    };
    let report = check_locally(inventory.clone(), keys.clone(), tool.clone(), &mut say).unwrap();
    assert_eq!(said, ["look at 2 hosts", "log in from each to each of 2 nodes"]);
    for node in ["n1", "n2"] {
        for check in ["reach", "program", "directory", "port", "cluster", "clock", "link"] {
            let verdict = verdict(&report.rows, node, check);
            let passed = verdict.as_ref().is_some_and(|(verdict, _)| *verdict == Grade::Pass);
            assert!(passed, "{node} {check}: {verdict:?}");
        }
    }
    // A child process that another test is starting keeps a copy of the socket until its `exec`.
    let bind = || TcpListener::bind(("127.0.0.1", second)).ok();
    let taken = poll_until("the test listener is gone", bind);
    let report = check_locally(inventory, keys, tool, &mut |_text| Ok(())).unwrap();
    assert!(!report.ok);
    let (grade, detail) = verdict(&report.rows, "n2", "port").unwrap();
    assert_eq!(grade, Grade::Fail);
    assert!(detail.contains(&format!("127.0.0.1:{second}")), "{detail}");
    assert_eq!(verdict(&report.rows, "n2", "link"), None, "nobody can be dialled there");
    assert_eq!(verdict(&report.rows, "n1", "link").map(|(grade, _)| grade), Some(Grade::Pass));
    drop(taken);
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
}

/// An unreachable host must not be reported as a configuration error.
#[test]
fn a_host_out_of_reach_is_no_fault_of_the_inventory() {
    let folder = tempfile::tempdir().unwrap();
    let [closed, _] = free_ports();
    let inventory = folder.path().join("i.yaml");
    let host = format!("{{paxos_id: 1, ansible_host: 127.0.0.1, ansible_port: {closed}}}");
    let text = format!("all:\n  vars: {{paxos_cluster: c}}\n  hosts:\n    n1: {host}\n");
    fs::write(&inventory, text).unwrap();
    for words in [&["plan"][..], &["deploy", "--yes"]] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_paxos-ctl"));
        command.args(words).arg(&inventory).arg("--keys-dir").arg(folder.path().join("keys"));
        let output = command.stdin(Stdio::null()).output().unwrap();
        let said = [output.stdout, output.stderr].concat();
        let said = String::from_utf8_lossy(&said);
        assert!(said.contains("the host of n1 is unreachable"), "{said}");
        assert_eq!(output.status.code(), Some(1), "{words:?}: {said}");
    }
}
