//! Tests the file `paxos.log`, to which a node writes its messages: rotation, rate limits and the
//! names of log targets.

use crate::fixtures::node_process::{NodeProcess, PAXOS};
use rustix::process::Signal;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use support::poll_until;

/// Opens connections that close without a login, to make the node write log lines.
fn fail_logins(address: SocketAddr, count: usize) {
    for _ in 0..count {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.write_all(b"SSH-2.0-test\r\n").unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        let _reset = stream.read_to_end(&mut Vec::new());
    }
}

#[test]
fn the_log_file_is_rotated_at_its_limit() {
    let mut node = NodeProcess::with_settings(
        "log_file_bytes_max: 64K\nlog_level: info,paxos_ssh::transport=debug",
    );
    let address = node.start(&[]);
    let rotated = |number: u32| node.directory.join(format!("paxos.log.{number}"));
    // Three rotated files are kept. Write until even the oldest has lost the startup message.
    poll_until("the first lines have been rotated out", || {
        fail_logins(address, 50);
        fs::read_to_string(rotated(3)).ok().filter(|oldest| !oldest.contains(" starts "))
    });
    assert!(!rotated(4).exists());
    // `paxos logs` reads the rotated files too, so it returns two to four times the limit.
    let lines = node.paxos("logs --lines 32768");
    assert!((128 << 10..=256 << 10).contains(&lines.len()), "{} bytes", lines.len());
}

/// Users' log filters and alerts name these targets, whichever crate holds the code.
#[test]
fn log_lines_keep_the_targets_of_earlier_releases() {
    let mut node = NodeProcess::with_settings("log_level: info,paxos_ssh::transport=debug");
    fail_logins(node.start(&[]), 1);
    let log = poll_until("the filter enables a debug line", || {
        let log = fs::read_to_string(node.log_file()).ok()?;
        log.contains("DEBUG paxos_ssh::transport::").then_some(log)
    });
    assert!(log.contains("INFO paxos_ssh::cli::daemon: "), "{log}");
    assert!(!log.contains("paxos_ssh_"), "a target has the name of a crate:\n{log}");
}

#[test]
fn a_flood_of_failed_logins_writes_few_lines() {
    let mut node = NodeProcess::with_settings("");
    fail_logins(node.start(&[]), 500);
    let lines = node.paxos("logs --lines 32768 --grep authentication").lines().count();
    assert!((1..250).contains(&lines), "{lines} lines");
}

#[test]
fn a_node_and_its_supervisor_follow_logrotate() {
    let mut node = NodeProcess::with_settings("");
    node.start(&[PAXOS, "become-supervisor"]);
    let wait_for_log = |part: &str| {
        poll_until(part, || {
            fs::read_to_string(node.log_file()).ok().filter(|log| log.contains(part))
        })
    };
    // Rotate with and without logrotate's `create` option.
    for creates in [true, false] {
        fs::rename(node.log_file(), node.directory.join("paxos.log-yesterday")).unwrap();
        if creates {
            File::options().append(true).create(true).open(node.log_file()).unwrap();
        }
        node.signal(Signal::HUP);
        wait_for_log("settings reloaded");
    }
    let stderr = fs::read_link(format!("/proc/{}/fd/2", node.pid())).unwrap();
    assert!(stderr.ends_with("paxos.log"), "a panic would go to {}", stderr.display());

    // After logrotate's `copytruncate`, the node must not write at its old offset, which would
    // leave a hole of zero bytes.
    fs::write(node.log_file(), "").unwrap();
    node.signal(Signal::HUP);
    assert!(!wait_for_log("settings reloaded").contains('\0'));

    // The supervisor's messages go to the new file too.
    node.signal(Signal::KILL);
    wait_for_log("restarting it in");
    node.wait_ready();
}
