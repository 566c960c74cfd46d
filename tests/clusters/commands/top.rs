//! Tests `paxos top`, the full-screen live view of a cluster. It runs on a node through `ssh -t`,
//! or locally as `paxos top` or `paxos-ctl top`. Without a terminal, it prints a single frame.

use crate::coordination::sh;
use crate::{exit, permit};
use rustix::process::Signal;
use rustix::termios::LocalModes;
use serde_json::{Value, json};
use std::process::{Command, Stdio};
use support::terminal::TerminalProcess;
use support::{ChildGuard, Cluster, NODES, poll_until, run};

/// The escape sequence that leaves the alternate screen, and so restores the terminal.
const LEAVE_SCREEN: &str = "\x1b[?1049l";
/// The ends of the escape sequences that select these colours.
const RED: &str = ";31m";
const GREEN: &str = ";32m";

/// The keys that select the tabs.
const PROTOCOL_TAB: &[u8] = b"2";
const KEYS_TAB: &[u8] = b"3";
const LOCKS_TAB: &[u8] = b"4";
const CTRL_C: &[u8] = b"\x03";

/// Starts `ssh -t NODE paxos top`, with `no_color` as the value of `NO_COLOR`.
fn top_over_ssh(cluster: &Cluster, node: &str, no_color: &str) -> TerminalProcess {
    let mut ssh = cluster.ssh_with(&cluster.ssh_config());
    ssh.args(["-t", node, "paxos", "top"]).env("TERM", "xterm").env("NO_COLOR", no_color);
    TerminalProcess::start(ssh)
}

/// Returns the field `name` of each object in a JSON array.
fn column(rows: &Value, name: &str) -> Value {
    rows.as_array().unwrap().iter().map(|row| row[name].clone()).collect()
}

#[test]
fn the_view_over_ssh_is_live_and_restores_the_terminal() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    cluster.wait_healthy();
    let mut top = top_over_ssh(&cluster, "node1", "");
    top.until_shown("HEALTHY");
    top.press(KEYS_TAB);
    top.until_shown("0 keys");
    // This value would set the terminal's title if `top` did not escape it.
    cluster.ssh_input("node2", "paxos put motd -", b"\x1b]0;title\x07").expect(0);
    top.until_shown("\\x1B]0;title\\x07");
    top.press(PROTOCOL_TAB);
    top.until_shown("Accepted");
    top.press(b"q");
    let (exit_code, screen, _) = top.finish();
    assert_eq!(exit_code, Some(0));
    assert!(screen.contains(GREEN) && screen.ends_with(LEAVE_SCREEN), "{screen:?}");
    assert!(!screen.contains("\x1b]"), "{screen:?}");

    // With `NO_COLOR`, there are no colours. A node that shuts down also restores the terminal.
    let top = top_over_ssh(&cluster, "node1", "1");
    top.until_shown("HEALTHY");
    cluster.kill("node2");
    cluster.kill("node3");
    top.until_shown("NO QUORUM");
    cluster.signal("node1", Signal::TERM);
    let (_, screen, _) = top.finish();
    let (shown, after) = screen.rsplit_once(LEAVE_SCREEN).expect("the terminal is restored");
    assert!(!shown.contains(RED) && !shown.contains(GREEN), "{shown:?}");
    assert_eq!(after, "");
}

#[test]
fn the_local_view_fails_over_to_another_node() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let mut command = cluster.ctl_command(&["top"]);
    command.env("TERM", "xterm");
    let mut top = TerminalProcess::start(command);
    top.until_shown(" at node1");
    top.until_raw();
    cluster.kill("node1");
    top.until_shown(" at node2");
    top.until_shown("DEGRADED");
    top.press(CTRL_C);
    // After Ctrl-C, the terminal leaves raw mode.
    top.until_mode(LocalModes::ICANON, true);
    assert_eq!(top.finish().0, Some(0));

    // Without a terminal, `top` prints one plain frame, or fails if no node responds in time.
    let mut local = Command::new(env!("CARGO_BIN_EXE_paxos"));
    local.arg("--socket").arg(cluster.directory("node3").join("paxos.sock")).arg("top");
    let frame = run(&mut local, b"").expect(0).stdout();
    assert!(frame.contains("margin 0") && !frame.contains('\x1b'), "{frame}");
    cluster.signal("node3", Signal::STOP);
    let timed_out = run(local.args(["--timeout", "300ms"]), b"").expect(exit::NO_QUORUM).output();
    assert!(timed_out.contains("within 300ms"), "{timed_out}");
    cluster.kill("node2");
    cluster.kill("node3");
    cluster.ctl(&["top"]).expect(exit::NO_QUORUM);
}

#[test]
fn enter_shows_a_whole_value_and_who_holds_a_lock() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let value = format!("{}\nsecond line", "x".repeat(400));
    cluster.ssh_input("node1", "paxos put \"k $(é)\" -", value.as_bytes()).expect(0);
    let mut top = top_over_ssh(&cluster, "node1", "");
    top.until_shown("leader");
    top.press(KEYS_TAB);
    top.until_shown("1 key");
    top.press(b"\r");
    top.until_shown("second line");
    sh(&cluster, "paxos lock job --at-least 1h --note nightly -- true").expect(0);
    top.press(LOCKS_TAB);
    top.until_shown("1 lock");
    top.press(b"\r");
    top.until_shown("note");
    top.until_shown("nightly");
    // `--key` prints the same value without a terminal.
    let printed = cluster.ctl(&["top", "--key", "k $(é)"]).expect(0).stdout();
    assert!(printed.ends_with("\nsecond line\n"), "{printed}");
}

#[test]
fn revoking_a_viewer_restores_the_terminal_and_prints_the_reason() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let issued = cluster.keys(&["issue", "eve", "--role", "read", "-o", "json"]).expect(0);
    let config = issued.json()["ssh_config"].as_str().unwrap().to_owned();
    let mut ssh = cluster.ssh_with(config.as_ref());
    ssh.args(["-t", "node1", "paxos", "top"]);
    let mut local = Command::new(env!("CARGO_BIN_EXE_paxos"));
    local.args(["-F", &config, "top"]);
    let views = [ssh, local].map(|mut command| {
        command.env("TERM", "xterm");
        TerminalProcess::start(command)
    });
    views.iter().for_each(|view| view.until_shown("leader"));
    cluster.keys(&["revoke", "eve", "--yes"]).expect(0);
    for (view, reason) in views.into_iter().zip(["revoked", "may have been revoked"]) {
        let (exit_code, screen, stderr) = view.finish();
        let (_, after) = screen.rsplit_once(LEAVE_SCREEN).expect("the screen is restored");
        assert_eq!(exit_code, Some(exit::DENIED), "{after}{stderr}");
        assert!(format!("{after}{stderr}").contains(reason), "{after}{stderr}");
    }
}

#[test]
fn a_frame_shows_all_members_but_only_the_data_that_the_user_may_read() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let issued = cluster.keys(&["issue", "app", "--role", "read:app/", "-o", "json"]).expect(0);
    let config = issued.json()["ssh_config"].as_str().unwrap().to_owned();
    let as_app = |args: &str| run(cluster.ssh_with(config.as_ref()).args(["node1", args]), b"");
    cluster.ssh("node1", "paxos put app/a visible").expect(0);
    cluster.ssh("node1", "paxos put secret/b hidden").expect(0);
    let _contenders = ["app/job", "app/job", "secret/job"].map(|lock| {
        let mut ssh = cluster.ssh_with(&cluster.ssh_config());
        ssh.args(["node2", "paxos", "lock", lock]).stdin(Stdio::piped()).stdout(Stdio::null());
        ChildGuard(ssh.spawn().expect("ssh can be started"))
    });
    let report = poll_until("all contenders and both peers are shown", || {
        let report = cluster.ssh("node1", "paxos top --tab locks -o json").expect(0).json();
        // `place` is the position in the lock's queue, and 0 for the holder.
        let has_all_contenders =
            column(&report["locks"]["contenders"], "place") == json!([0, 1, 0]);
        (has_all_contenders && report["peers"].as_array()?.len() == NODES.len() - 1)
            .then_some(report)
    });
    assert!(report["peers"][0]["syncs"]["sum_seconds"].as_f64() > Some(0.0), "{report}");

    // The user `app` sees all members, but only the locks and keys under `app/`.
    let locks = as_app("paxos top --tab locks").expect(0).stdout();
    assert!(locks.contains("1 lock, 1 waiter") && !locks.contains("secret"), "{locks}");
    let keys = as_app("paxos top --tab keys").expect(0).stdout();
    assert!(keys.contains("visible") && !keys.contains("hidden"), "{keys}");
    let refused = as_app("paxos top secret/").expect(exit::DENIED);
    assert!(refused.output().contains("within app/"), "{}", refused.output());
    as_app("paxos top --tab protocol").expect(exit::DENIED);
    assert!(as_app("paxos top").expect(0).stdout().contains("node3"));
    a_lock_is_shown_although_its_lease_has_many_other_keys(&cluster);
    top_is_refused_in_a_batch(&cluster);
}

fn a_lock_is_shown_although_its_lease_has_many_other_keys(cluster: &Cluster) {
    let lease = cluster.ssh("node1", "paxos lease grant 600").expect(0).stdout().trim().to_owned();
    let puts: String = (0..20).map(|key| format!("put a{key} v --lease {lease}\n")).collect();
    let lines = format!("{puts}lock zz/job --lease {lease}\n");
    cluster.ssh_input("node1", "paxos batch", lines.as_bytes()).expect(0);
    let locks = cluster.ssh("node1", "paxos top --tab locks zz/").expect(0).stdout();
    assert!(locks.contains("1 lock, 0 waiters"), "{locks}");
}

fn top_is_refused_in_a_batch(cluster: &Cluster) {
    let batch = cluster.ssh_input("node1", "paxos batch", b"top\n").stdout();
    assert!(batch.contains("\"usage\""), "{batch}");
}
