//! Tests how the `paxos` command interacts with other processes: Ctrl-C, pipes, leftover child
//! processes, containers and nested locks.

use super::locks::{Fault, has_exited};
use super::{Background, is_running, one_node, sh, shell, wait_for_key_count};
use crate::{exit, permit};
use rustix::process::Signal;
use support::skip::skip;
use support::terminal::TerminalProcess;
use support::{Cluster, paxos_ctl};

const CTRL_C: &[u8] = b"\x03";

/// A command that prints its PID and ignores SIGTERM.
const IGNORES_SIGTERM: &str = r#"sh -c 'trap "" TERM; echo $$; exec sleep 600'"#;

#[test]
fn ctrl_c_in_a_waiting_command_also_stops_the_calling_script() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let lease = sh(&cluster, "paxos lease grant 1h").expect(0).stdout().trim().to_owned();
    sh(&cluster, &format!("paxos put k shown; paxos elect e shown --lease {lease}")).expect(0);
    let ctl = cluster.ctl_command(&["logs", "--follow"]);
    let ctl: Vec<_> = ctl.get_args().map(|arg| arg.to_string_lossy()).collect();
    // Each command, with a text that it prints once it is waiting.
    let commands = [
        ("paxos watch k --initial".to_owned(), "shown"),
        ("paxos elect e --observe".to_owned(), "shown"),
        ("paxos lock m -o json".to_owned(), "token"),
        ("paxos logs --follow".to_owned(), "node1"),
        // Ctrl-C must not end the input too, or the batch could complete before the signal.
        ("mkfifo input; exec <>input; echo get k >&0; paxos batch".to_owned(), "shown"),
        (format!("{} {}", paxos_ctl().display(), ctl.join(" ")), "node1"),
    ];
    for (command_line, ready_text) in commands {
        // Run the command in a bash script that has its own controlling terminal.
        let start = r#"exec env --default-signal setsid --ctty bash -c "$SCRIPT; echo next step""#;
        let mut command = shell(&cluster, start);
        command.env("SCRIPT", &command_line).env("XDG_STATE_HOME", cluster.path("state"));
        let mut terminal = TerminalProcess::start(command);
        terminal.until_shown(ready_text);
        terminal.press(CTRL_C);
        let (exit, screen, output) = terminal.finish();
        // bash has no exit code, because SIGINT terminated it too.
        assert!(
            exit.is_none() && !screen.contains("next step"),
            "{command_line}: {screen}{output}"
        );
        let warns = output.contains("lines without a response may have run");
        assert_eq!(warns, command_line.ends_with("batch"), "{command_line}: {output}");
    }
    wait_for_key_count(&cluster, "m/", 0);

    // If another process sends SIGINT, `paxos` exits normally instead of terminating by that
    // signal.
    let start = "exec env --default-signal paxos lock m -- sh -c 'echo held; exec sleep 600'";
    let mut holder = Background::start(&mut shell(&cluster, start));
    holder.next_line();
    holder.signal(Signal::INT);
    assert_eq!(holder.wait_for_exit(), Some(exit::INTERRUPTED));
}

#[test]
fn a_suspended_command_under_a_lock_is_resumed() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    // Ctrl-Z stops only the child, because the process group leader traps the signal.
    let script = "trap : TSTP; sh -c 'echo begun; read line; echo got $line'; true";
    let start = r#"exec env --default-signal setsid --ctty paxos lock m -- sh -c "$SCRIPT""#;
    let mut command = shell(&cluster, start);
    command.env("SCRIPT", script);
    let mut terminal = TerminalProcess::start(command);
    terminal.until_shown("begun");
    // Press Ctrl-Z, and type a line. The child can read the line only if it has been resumed.
    terminal.press(b"\x1aone\n");
    terminal.until_shown("got one");
    assert_eq!(terminal.finish().0, Some(0));

    // SIGTERM also terminates a command that SIGSTOP has suspended.
    let mut holder = Background::sh(&cluster, "paxos lock m -- sh -c 'echo $$; exec sleep 600'");
    sh(&cluster, &format!("kill -STOP {}", holder.next_line())).expect(0);
    holder.signal(Signal::TERM);
    assert_eq!(holder.wait_for_exit(), Some(exit::TERMINATED));
}

#[test]
fn a_closed_pipe_stops_a_streaming_command_but_does_not_release_a_lock() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    sh(&cluster, "paxos put k v; paxos elect e me --lease $(paxos lease grant 1h)").expect(0);
    for command_line in ["watch k --initial", "elect e --observe", "logs --follow"] {
        let result =
            sh(&cluster, &format!("{{ paxos {command_line}; echo $? >status; }} | head -n 1"));
        assert_eq!(result.stdout().lines().count(), 1, "{command_line}");
        assert_eq!(sh(&cluster, "cat status").stdout(), "0\n", "{command_line}");
    }
    // The lock stays held after `head` has exited.
    let holder = Background::start(&mut shell(&cluster, "paxos lock m | head -n 1"));
    holder.next_line();
    sh(&cluster, "paxos lock m --wait 1s -- true").expect(exit::NOT_ACQUIRED);
}

#[test]
fn leftover_processes_get_a_grace_period_under_the_lock_and_are_then_stopped() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    // A leftover process that finishes in time still sees the lock's key, and causes no warning.
    let child = "(sleep 1; paxos list m/ --count) & exit 4";
    let result = sh(&cluster, &format!("paxos lock m -- sh -c '{child}'")).expect(4);
    assert_eq!((result.stdout().as_str(), &result.stderr[..]), ("1\n", &b""[..]));

    // A process that keeps running is reported and stopped. The grace period is longer than this
    // TTL.
    let result = sh(&cluster, "paxos lock m --ttl 4s -- sh -c 'sleep 600 & echo $!'").expect(0);
    let pid = result.stdout().trim().to_owned();
    assert!(result.output().contains(&format!("sleep (pid {pid})")), "{}", result.output());
    assert!(!is_running(&pid));

    // If the lock is lost during the grace period, only that loss is reported.
    let loses_lock = "(paxos delete --prefix m/; sleep 600) >/dev/null & exit 0";
    let lost = sh(&cluster, &format!("paxos lock m -- sh -c '{loses_lock}'"))
        .expect(exit::LOCK_LOST)
        .output();
    assert!(!lost.contains("left running"), "{lost}");
}

/// `--at-least 1h` keeps a lock held for an hour, even after its command has exited. That must also
/// work in a PID namespace, where the command leaves an orphan behind.
#[test]
fn in_a_container_orphans_are_reaped_and_the_minimum_hold_time_applies() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let container = "unshare --pid --fork --mount-proc";
    if sh(&cluster, &format!("{container} true")).code() != 0 {
        return skip("creating a PID namespace needs root");
    }
    // PID 1 is either `paxos` itself or `timeout`, which reaps only its own child.
    for (name, init) in [("first", ""), ("second", "timeout --foreground 600")] {
        let lock = format!("paxos lock {name} --at-least 1h -- sh -c 'sleep 0.1 & exit 0'");
        assert_eq!(sh(&cluster, &format!("{container} {init} {lock}")).expect(0).stderr, b"");
        let listed = sh(&cluster, "paxos lease list -o json").json();
        let leases = listed["leases"].as_array().unwrap();
        assert!(leases.iter().all(|lease| lease["ttl_seconds"].as_u64() > Some(3000)), "{listed}");
        sh(&cluster, &format!("paxos lock {name} --wait 0s -- true")).expect(exit::NOT_ACQUIRED);
    }
}

#[test]
#[ignore = "long, so .ci/run runs it; see the same test for a single lock in locks.rs"]
fn a_command_under_nested_locks_exits_before_the_outer_lock_is_handed_over() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let inner =
        ["paxos lock B --", "paxos lock B -- paxos lock C --", "timeout 600 paxos lock B --"];
    let faults = [Fault::Paused, Fault::Killed, Fault::CutOff];
    for (round, (inner, fault)) in inner.into_iter().zip(faults).enumerate() {
        let inner = inner.replace(" B ", &format!(" b{round} ")).replace(" C ", " c ");
        let inner = inner.replace("paxos", "paxos --to node2");
        let outer = r#"paxos --to node1 lock a --ttl 6s -- sh -c '"$@"; true' -"#;
        let mut holder =
            Background::sh(&cluster, &format!("{outer} {inner} {IGNORES_SIGTERM} 2>stderr"));
        let job = holder.next_line();
        // The next holder of the outer lock prints the state of the innermost command.
        let inspect = format!("paxos --to node2 lock a -- sh -c 'cat /proc/{job}/stat 2>&1; true'");
        let mut next = Background::sh(&cluster, &inspect);
        wait_for_key_count(&cluster, "a/", 2);
        fault.inject(&cluster, &holder);
        let stat = next.next_line();
        assert!(has_exited(&stat), "{fault:?}: {stat}");
        assert_eq!(next.wait_for_exit(), Some(0));
        if fault != Fault::Killed {
            holder.signal(Signal::CONT);
            assert_eq!(holder.wait_for_exit(), Some(exit::LOCK_LOST), "{fault:?}");
            let output = sh(&cluster, "cat stderr").stdout();
            assert!(!output.contains("survived SIGKILL"), "{fault:?}: {output}");
        }
    }
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of locks and processes"]
fn an_outer_lock_waits_for_an_inner_command_but_not_for_a_daemon() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    // The command of the outer lock starts an inner lock in the background, through `launcher`, and
    // exits. Returns the PID of the inner command, which ignores SIGTERM.
    let leave_inner_lock = |launcher: &str, name: &str| {
        let job = format!("echo \\$\\$ >{name}; trap \\\"\\\" TERM; exec sleep 600");
        let inner = format!("{launcher} paxos lock {name} -- sh -c \"{job}\" >/dev/null 2>&1 &");
        let script = format!("{inner} until [ -s {name} ]; do sleep 0.1; done; cat {name}");
        sh(&cluster, &format!("paxos lock a -- sh -c '{script}'"))
            .expect(0)
            .stdout()
            .trim()
            .to_owned()
    };
    assert!(!is_running(&leave_inner_lock("", "inner")));
    let daemon = leave_inner_lock("setsid", "daemon");
    assert!(is_running(&daemon));
    sh(&cluster, &format!("kill -9 {daemon}")).expect(0);
    wait_for_key_count(&cluster, "daemon/", 0);

    // The command outlasts the outer TTL, so the inner lock must learn of the outer renewals.
    sh(&cluster, "paxos lock a --ttl 4s -- paxos lock b -- sleep 6").expect(0);
}
