//! Tests how the `paxos` command interacts with other processes: Ctrl-C, pipes, leftover child
//! processes, containers and nested locks.

use super::{Running, is_running, one_node, sh, shell, until_count};
use crate::permit;
use rustix::process::Signal;
use support::skip::skip;
use support::terminal::TerminalProcess;
use support::{Cluster, paxos_ctl};

/// Prints its pid, and ignores SIGTERM.
const STUBBORN: &str = r#"sh -c 'trap "" TERM; echo $$; exec sleep 600'"#;

#[test]
fn ctrl_c_stops_the_script_around_every_verb_that_waits() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let lease = sh(&cluster, "paxos lease grant 1h").expect(0).stdout().trim().to_owned();
    sh(&cluster, &format!("paxos put k shown; paxos elect e shown --lease {lease}")).expect(0);
    let ctl = cluster.ctl_command(&["logs", "--follow"]);
    let ctl: Vec<_> = ctl.get_args().map(|word| word.to_string_lossy()).collect();
    let verbs = [
        ("paxos watch k --initial".to_owned(), "shown"),
        ("paxos elect e --observe".to_owned(), "shown"),
        ("paxos lock m -o json".to_owned(), "token"),
        ("paxos logs --follow".to_owned(), "node1"),
        ("{ echo get k; sleep 600; } | paxos batch".to_owned(), "shown"),
        (format!("{} {}", paxos_ctl().display(), ctl.join(" ")), "node1"),
    ];
    for (verb, sign) in verbs {
        let start = r#"exec env --default-signal setsid --ctty bash -c "$SCRIPT; echo next step""#;
        let mut command = shell(&cluster, start);
        command.env("SCRIPT", &verb).env("XDG_STATE_HOME", cluster.path("state"));
        let mut terminal = TerminalProcess::start(command);
        terminal.until_shown(sign);
        terminal.press(b"\x03");
        let (exit, screen, said) = terminal.finish();
        assert!(exit.is_none() && !screen.contains("next step"), "{verb}: {screen}{said}");
    }
    until_count(&cluster, "m/", 0);

    let start = "exec env --default-signal paxos lock m -- sh -c 'echo held; exec sleep 600'";
    let mut holder = Running::start(&mut shell(&cluster, start));
    holder.line();
    holder.signal(Signal::INT);
    assert_eq!(holder.exit(), Some(130), "a signal from a process is no Ctrl-C");
}

#[test]
fn a_stopped_command_neither_keeps_the_lock_nor_outlasts_a_signal() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    // Ctrl-Z stops only the child, because the process group leader traps the signal.
    let leader = "trap : TSTP; sh -c 'echo begun; read line; echo got $line'; true";
    let start = r#"exec env --default-signal setsid --ctty paxos lock m -- sh -c "$SCRIPT""#;
    let mut command = shell(&cluster, start);
    command.env("SCRIPT", leader);
    let mut terminal = TerminalProcess::start(command);
    terminal.until_shown("begun");
    terminal.press(b"\x1aone\n");
    terminal.until_shown("got one");
    assert_eq!(terminal.finish().0, Some(0));

    let mut holder = Running::sh(&cluster, "paxos lock m -- sh -c 'echo $$; exec sleep 600'");
    sh(&cluster, &format!("kill -STOP {}", holder.line())).expect(0);
    holder.signal(Signal::TERM);
    assert_eq!(holder.exit(), Some(143));
}

#[test]
fn a_stream_ends_with_its_reader_and_a_lock_does_not() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    sh(&cluster, "paxos put k v; paxos elect e me --lease $(paxos lease grant 1h)").expect(0);
    for verb in ["watch k --initial", "elect e --observe", "logs --follow"] {
        let ran = sh(&cluster, &format!("{{ paxos {verb}; echo $? >status; }} | head -n 1"));
        assert_eq!(ran.stdout().lines().count(), 1, "{verb}");
        assert_eq!(sh(&cluster, "cat status").stdout(), "0\n", "{verb}");
    }
    let holder = Running::start(&mut shell(&cluster, "paxos lock m | head -n 1"));
    holder.line();
    sh(&cluster, "paxos lock m --wait 1s -- true").expect(3);
}

#[test]
fn what_a_command_leaves_gets_time_under_the_lock_and_is_then_named() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let child = "(sleep 1; paxos list m/ --count) & exit 4";
    let ran = sh(&cluster, &format!("paxos lock m -- sh -c '{child}'")).expect(4);
    assert_eq!((ran.stdout().as_str(), &ran.stderr[..]), ("1\n", &b""[..]));

    // The wait is longer than the TTL.
    let ran = sh(&cluster, "paxos lock m --ttl 4s -- sh -c 'sleep 600 & echo $!'").expect(0);
    let pid = ran.stdout().trim().to_owned();
    assert!(ran.output().contains(&format!("sleep (pid {pid})")), "{}", ran.output());
    assert!(!is_running(&pid));

    let loses = "(paxos delete --prefix m/; sleep 600) >/dev/null & exit 0";
    let lost = sh(&cluster, &format!("paxos lock m -- sh -c '{loses}'")).expect(75).output();
    assert!(!lost.contains("left running"), "{lost}");
}

#[test]
fn in_a_container_orphans_are_reaped_and_at_least_holds() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let container = "unshare --pid --fork --mount-proc";
    if sh(&cluster, &format!("{container} true")).code() != 0 {
        return skip("it needs root, for a pid namespace");
    }
    // `timeout` waits only for its own child.
    for (name, first) in [("first", ""), ("second", "timeout --foreground 600")] {
        let lock = format!("paxos lock {name} --at-least 1h -- sh -c 'sleep 0.1 & exit 0'");
        assert_eq!(sh(&cluster, &format!("{container} {first} {lock}")).expect(0).stderr, b"");
        let left = sh(&cluster, "paxos lease list -o json").json();
        let leases = left["leases"].as_array().unwrap();
        assert!(leases.iter().all(|it| it["ttl_seconds"].as_u64() > Some(3000)), "{left}");
        sh(&cluster, &format!("paxos lock {name} --wait 0s -- true")).expect(3);
    }
}

#[test]
#[ignore = "long, so .ci/run runs it; see the_group_is_gone_before_the_next_holder_starts"]
fn a_command_under_several_locks_is_gone_before_the_outermost_passes_on() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let inner =
        ["paxos lock B --", "paxos lock B -- paxos lock C --", "timeout 600 paxos lock B --"];
    let faults = ["paused", "killed", "cut off"];
    for (round, (inner, fault)) in inner.into_iter().zip(faults).enumerate() {
        let inner = inner.replace(" B ", &format!(" b{round} ")).replace(" C ", " c ");
        let inner = inner.replace("paxos", "paxos --to node2");
        let outer = r#"paxos --to node1 lock a --ttl 6s -- sh -c '"$@"; true' -"#;
        let mut holder = Running::sh(&cluster, &format!("{outer} {inner} {STUBBORN} 2>said"));
        let job = holder.line();
        let look = format!("paxos --to node2 lock a -- sh -c 'cat /proc/{job}/stat 2>&1; true'");
        let mut next = Running::sh(&cluster, &look);
        until_count(&cluster, "a/", 2);
        match fault {
            "paused" => holder.signal(Signal::STOP),
            "killed" => holder.signal(Signal::KILL),
            _ => cluster.signal("node1", Signal::STOP),
        }
        let seen = next.line();
        assert!(seen.contains("No such") || seen.contains(") Z "), "{fault}: {seen}");
        assert_eq!(next.exit(), Some(0));
        if fault != "killed" {
            holder.signal(Signal::CONT);
            assert_eq!(holder.exit(), Some(75), "{fault}");
            let said = sh(&cluster, "cat said").stdout();
            assert!(!said.contains("survived SIGKILL"), "{fault}: {said}");
        }
    }
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of locks and processes"]
fn an_outer_lock_waits_for_an_inner_command_but_not_for_a_daemon() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let leave = |start: &str, name: &str| {
        let job = format!("echo \\$\\$ >{name}; trap \\\"\\\" TERM; exec sleep 600");
        let inner = format!("{start} paxos lock {name} -- sh -c \"{job}\" >/dev/null 2>&1 &");
        let script = format!("{inner} until [ -s {name} ]; do sleep 0.1; done; cat {name}");
        sh(&cluster, &format!("paxos lock a -- sh -c '{script}'"))
            .expect(0)
            .stdout()
            .trim()
            .to_owned()
    };
    assert!(!is_running(&leave("", "inner")));
    let daemon = leave("setsid", "daemon");
    assert!(is_running(&daemon));
    sh(&cluster, &format!("kill -9 {daemon}")).expect(0);
    until_count(&cluster, "daemon/", 0);

    // The command outlasts the outer TTL, so the inner lock must learn of the outer renewals.
    sh(&cluster, "paxos lock a --ttl 4s -- paxos lock b -- sleep 6").expect(0);
}
