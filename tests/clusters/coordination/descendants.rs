//! Tests that a lock covers the descendants of its command, wherever they have moved.

use super::{Background, is_running, one_node, sh, wait_for_key_count};
use crate::{exit, permit};
use rustix::process::Signal;
use std::fs;
use support::skip::skip;
use support::{Cluster, poll_until};

/// Steps that leave the command's process group. Each ignores SIGTERM, and inherits a `flock` on
/// the file `$1`, which is therefore free only when the step and all of its children have exited. A
/// step also exits when the test removes that file.
const JOB: &str = r#"
exec 9>"$1"; flock 9
step='trap "" TERM; echo begun; while [ -e $0 ]; do sleep 0.1; done'
timeout 600 sh -c "$step" "$1" &
setsid sh -c "$step" "$1" &
(setsid sh -c "$step" "$1" &)
# In each of $2 chains, a process starts its successor in a new session, and exits. If $1.fast
# exists, it does so in less time than it takes to read the process table.
hop='trap "" TERM; [ -e $1 ] || exit
    [ -e $1.fast ] || sleep 0.02
    setsid sh -c "$0" "$0" "$1" &'
for chain in $(seq "$2"); do sh -c "$hop" "$hop" "$1"; done
echo $PPID >"$1.guard"; echo begun
wait
"#;

/// A reason why a command must stop.
#[derive(Debug, Clone, Copy)]
enum Event {
    Terminated,
    Killed,
    Paused,
    GuardKilled,
    KeyDeleted,
}

fn check_all_descendants_stop(cluster: &Cluster, event: Event, verb: &str) {
    let name = format!("{event:?}");
    let value = if verb == "elect" { "me" } else { "" };
    // A paused holder does not renew its lease, so its guard has little time to catch the chains.
    let chains = if let Event::Paused = event { 6 } else { 1 };
    let line = format!("paxos {verb} {name} {value} --ttl 6s -- sh job {name} {chains}");
    let mut holder = Background::sh(cluster, &line);
    for _process in 0..4 {
        assert_eq!(holder.next_line(), "begun");
    }
    let check = format!("flock -n {name} true");
    // If its key is deleted, a holder cannot keep the next one from starting.
    if let Event::KeyDeleted = event {
        sh(cluster, &format!("paxos delete --prefix {name}/")).expect(0);
        assert_eq!(holder.wait_for_exit(), Some(exit::LOCK_LOST));
        sh(cluster, &check).expect(0);
        return;
    }
    let mut next = Background::sh(cluster, &format!("paxos lock {name} -- {check}"));
    wait_for_key_count(cluster, &format!("{name}/"), 2);
    match event {
        Event::Terminated => holder.signal(Signal::TERM),
        Event::Killed => holder.signal(Signal::KILL),
        Event::Paused => {
            holder.signal(Signal::STOP);
            fs::write(cluster.path(&format!("{name}.fast")), "").unwrap();
        }
        _ => _ = sh(cluster, &format!("kill -9 $(cat {name}.guard)")).expect(0),
    }
    assert_eq!(next.wait_for_exit(), Some(0), "{event:?}: a descendant has outlived the lock");
    holder.signal(Signal::CONT);
    let expected = match event {
        Event::Terminated => Some(exit::TERMINATED),
        Event::Killed => None,
        _ => Some(exit::LOCK_LOST),
    };
    assert_eq!(holder.wait_for_exit(), expected, "{event:?}");
}

#[test]
fn every_descendant_exits_before_the_next_holder_starts() {
    // The fast chains keep all CPUs busy.
    let _permit = permit::exclusive();
    let cluster = &one_node();
    fs::write(cluster.path("job"), JOB).unwrap();
    let events =
        [Event::Terminated, Event::Killed, Event::Paused, Event::GuardKilled, Event::KeyDeleted];
    std::thread::scope(|scope| {
        for (event, verb) in events.into_iter().zip(["lock", "elect"].into_iter().cycle()) {
            scope.spawn(move || check_all_descendants_stop(cluster, event, verb));
        }
    });
}

/// Runs a job that leaves a step and a daemon behind, and then ends with the command `end`.
fn check_leftovers(cluster: &Cluster, name: &str, end: &str, status: i32) {
    let job = r#"
        step='echo $$ >$0; while [ -e $0 ]; do sleep 0.1; done'
        timeout 600 sh -c "$step" $0.step >/dev/null 2>&1 &
        setsid sh -c "$step" $0.daemon >/dev/null 2>&1 &
        until [ -s $0.step ] && [ -s $0.daemon ]; do sleep 0.1; done"#;
    fs::write(cluster.path(name), format!("{job}; {end}")).unwrap();
    let output = sh(cluster, &format!("paxos lock {name} --quiet -- sh {name}"));
    let output = output.expect(status).output();
    for (process, is_spared) in [("step", false), ("daemon", status == 0)] {
        let pid = fs::read_to_string(cluster.path(&format!("{name}.{process}"))).unwrap();
        let is_named = output.contains(&format!("(pid {})", pid.trim()));
        assert_eq!(is_running(pid.trim()), is_spared, "the {process} after {end:?}");
        assert_eq!(is_named, !is_spared, "the {process} after {end:?}: {output}");
    }
    wait_for_key_count(cluster, &format!("{name}/"), 0);
}

#[test]
fn only_a_command_that_exits_with_zero_leaves_its_daemons_running() {
    let _permit = permit::ordinary();
    let cluster = &one_node();
    let ends = [
        ("exit 0", 0),
        ("exit 1", 1),
        ("kill -KILL $$", 137),
        ("kill -TERM $$", 143),
        ("exec timeout 0.1 sleep 600", 124),
    ];
    std::thread::scope(|scope| {
        for (end, status) in ends {
            scope.spawn(move || check_leftovers(cluster, &format!("job{status}"), end, status));
        }
    });
}

#[test]
fn descendants_are_found_in_a_pid_namespace_without_its_own_proc() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    if sh(&cluster, "unshare --pid --fork true").code() != 0 {
        return skip("creating a PID namespace needs root");
    }
    let job = "exec 9>held; flock 9; setsid sleep 600 & paxos delete --prefix m/; wait";
    fs::write(cluster.path("job"), job).unwrap();
    let script = "paxos lock m -- sh job; [ $? = 75 ] && flock -n held true";
    sh(&cluster, &format!("unshare --pid --fork --kill-child sh -c '{script}'")).expect(0);
}

#[test]
fn the_lock_is_renewed_while_a_descendant_cannot_be_signalled() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    // Without this capability, even root cannot signal the processes of another user.
    let restricted = "setpriv --bounding-set=-kill";
    let as_nobody = "setpriv --reuid=65534";
    if sh(&cluster, &format!("{restricted} {as_nobody} true")).code() != 0 {
        return skip("changing the user needs root and setpriv");
    }
    // The step exits at the end of its input.
    let job = format!("exec 9<&0; {as_nobody} setsid sh -c 'echo begun; exec cat' <&9 & wait");
    fs::write(cluster.path("job"), job).unwrap();
    let line = format!("{restricted} paxos lock m --ttl 4s --quiet -- sh job 2>stderr");
    let mut holder = Background::sh(&cluster, &line);
    assert_eq!(holder.next_line(), "begun");
    holder.signal(Signal::TERM);
    let has_reported = |text: &str| {
        let stderr = fs::read_to_string(cluster.path("stderr")).unwrap();
        stderr.contains(text).then_some(())
    };
    poll_until("the step is reported", || has_reported("this user may not signal"));
    poll_until("paxos tries to stop the step", || has_reported("stopping what it left"));
    // This wait is longer than the TTL.
    sh(&cluster, "paxos lock m --wait 6s -- true").expect(exit::NOT_ACQUIRED);
    holder.close_stdin();
    assert_eq!(holder.wait_for_exit(), Some(exit::TERMINATED));
    sh(&cluster, "paxos lock m --wait 0s -- true").expect(0);
}
