//! Checks commands in a session with a terminal, as with `ssh -t`.
//!
//! `ssh` puts the local terminal into raw mode, so the node itself must echo input, handle control
//! characters, and end its lines with CRLF.

use crate::exit::{INTERRUPTED, NOT_FOUND, USAGE};
use support::Cluster;
use support::terminal::TerminalProcess;

/// Starts `ssh ARGS…` on a pseudo-terminal.
fn ssh_on_terminal(cluster: &Cluster, args: &[&str]) -> TerminalProcess {
    let mut ssh = cluster.ssh_with(&cluster.ssh_config());
    ssh.args(args);
    TerminalProcess::start(ssh)
}

pub fn a_typed_value_is_echoed_and_stored(cluster: &Cluster) {
    let mut put = ssh_on_terminal(cluster, &["-t", "node1", "paxos put typed -"]);
    put.until_raw();
    put.press(b"one\r");
    put.until_shown("one\r\n");
    // Type "twi", Backspace, "o", Enter and Ctrl-D.
    put.press(b"twi\x7fo\r\x04");
    let (exit, screen, stderr) = put.finish();
    assert_eq!(exit, Some(0), "{screen}{stderr}");
    assert!(screen.contains("\r\nrevision "), "{screen:?}");
    let got = cluster.ssh("node2", "paxos get typed --raw").expect(0);
    assert_eq!(got.stdout(), "one\ntwo\n");
}

pub fn ctrl_c_cancels_a_command(cluster: &Cluster) {
    let mut put = ssh_on_terminal(cluster, &["-t", "node1", "paxos put stopped -"]);
    put.until_raw();
    put.press(b"one\r");
    put.until_shown("one\r\n");
    put.press(b"\x03");
    let (exit, screen, stderr) = put.finish();
    assert_eq!(exit, Some(INTERRUPTED), "{screen}{stderr}");
    assert!(screen.contains("^C\r\n"), "{screen:?}");
    cluster.ssh("node1", "paxos get stopped").expect(NOT_FOUND);
}

pub fn lines_end_in_crlf_only_on_a_terminal(cluster: &Cluster) {
    let assert_crlf = |text: &str| {
        let count = |end| text.matches(end).count();
        assert!(count("\n") > 1 && count("\n") == count("\r\n"), "{text:?}");
    };
    let (exit, screen, _) = ssh_on_terminal(cluster, &["-t", "node1", "paxos status"]).finish();
    assert_eq!(exit, Some(0));
    assert_crlf(&screen);
    // `ssh` also requests a terminal if it is given no command.
    let (exit, _, stderr) = ssh_on_terminal(cluster, &["node1"]).finish();
    assert_eq!(exit, Some(USAGE));
    assert!(stderr.contains("ssh NODE paxos status"), "{stderr}");
    assert!(!stderr.contains("PTY allocation"), "{stderr}");
    assert_crlf(&stderr);
    // Without a terminal, newlines are not translated to CRLF.
    let plain = cluster.ssh("node1", "paxos status").expect(0);
    assert!(!plain.stdout.contains(&b'\r'));
}
