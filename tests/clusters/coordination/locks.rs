//! Tests how `paxos lock` runs and stops its command, and when it releases the lock.

use super::{Background, is_running, one_node, sh, wait_for_key_count};
use crate::{exit, permit};
use rustix::process::Signal;
use support::{Cluster, poll_until};

/// A command that ignores SIGTERM, starts a child that does too, and prints the child's PID.
const IGNORES_SIGTERM: &str = r#"sh -c 'trap "" TERM; sleep 600 & echo $!; wait'"#;

/// A fault that stops a `paxos lock` process, connected to node1, from renewing its lease.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Fault {
    Killed,
    Paused,
    /// The process runs, but its node is paused.
    CutOff,
}

impl Fault {
    pub fn inject(self, cluster: &Cluster, holder: &Background) {
        match self {
            Fault::Killed => holder.signal(Signal::KILL),
            Fault::Paused => holder.signal(Signal::STOP),
            Fault::CutOff => cluster.signal("node1", Signal::STOP),
        }
    }
}

/// Returns whether the output of `cat /proc/PID/stat` shows a missing process or a zombie.
pub fn has_exited(stat: &str) -> bool {
    stat.contains("No such") || stat.contains(") Z ")
}

#[test]
fn a_lock_runs_one_command_at_a_time() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    the_command_gets_its_streams_and_a_token_and_sets_the_exit_code(&cluster);
    waiters_queue_behind_the_holder(&cluster);
}

fn the_command_gets_its_streams_and_a_token_and_sets_the_exit_code(cluster: &Cluster) {
    let token = || {
        let result =
            sh(cluster, "echo in | paxos lock m -- sh -c 'cat; echo $PAXOS_LOCK_TOKEN; exit 7'");
        result.expect(7).stdout().strip_prefix("in\n").unwrap().trim().parse::<u64>().unwrap()
    };
    assert!(token() < token(), "each holder gets a higher fencing token");
    let message =
        sh(cluster, "paxos lock m -- no-such-program").expect(exit::COMMAND_NOT_FOUND).output();
    assert!(message.contains("no-such"), "{message}");
    sh(cluster, "paxos lock m -- sh -c 'kill -9 $$'").expect(exit::KILLED);
    let socket = cluster.directory("node2").join("paxos.sock");
    sh(cluster, &format!("paxos --socket {} lock m -- true", socket.display())).expect(0);
    // No key or lease is left behind, however the command has exited.
    assert_eq!(sh(cluster, "paxos list m/; paxos lease list").stdout(), "");
}

fn waiters_queue_behind_the_holder(cluster: &Cluster) {
    let script = r#"sh -c 'trap "exit 9" TERM; echo held; while :; do sleep 0.1; done'"#;
    let mut holder = Background::sh(cluster, &format!("paxos lock m -- {script}"));
    assert_eq!(holder.next_line(), "held");
    let refused =
        sh(cluster, "paxos lock m --wait 0s --json -- echo ran").expect(exit::NOT_ACQUIRED);
    assert_eq!(refused.json()["error"]["code"], "not_acquired");
    // A waiter that gets SIGTERM leaves the queue. `--timeout` does not limit its wait.
    let mut waiter = Background::sh(cluster, "paxos lock m --timeout 9s -- echo never 2>&1");
    assert!(waiter.next_line().contains("to limit the wait, use --wait"));
    wait_for_key_count(cluster, "m/", 2);
    waiter.signal(Signal::TERM);
    assert_eq!(waiter.wait_for_exit(), Some(exit::TERMINATED));
    wait_for_key_count(cluster, "m/", 1);
    // The holder forwards SIGTERM to its command, and the lock passes to the next waiter.
    let next = Background::sh(cluster, "paxos lock m -- echo next");
    holder.signal(Signal::TERM);
    assert_eq!((holder.wait_for_exit(), next.next_line().as_str()), (Some(9), "next"));
}

/// An allocator may disable huge pages for its whole process, and children inherit that setting.
#[test]
fn the_command_keeps_the_huge_page_setting_of_the_caller() {
    const SHOW: &str = "grep THP_enabled /proc/self/status";
    let _permit = permit::ordinary();
    let cluster = one_node();
    let direct = sh(&cluster, SHOW);
    assert_eq!(sh(&cluster, &format!("paxos lock m -- {SHOW}")).stdout(), direct.stdout());
}

#[test]
fn all_processes_of_a_failed_holder_exit_before_the_next_holder_starts() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    for fault in [Fault::Killed, Fault::Paused, Fault::CutOff] {
        let mut holder = Background::sh(
            &cluster,
            &format!("paxos --to node1 lock m --ttl 4s -- {IGNORES_SIGTERM}"),
        );
        let child = holder.next_line();
        // The next holder prints the state of the first holder's child.
        let inspect =
            format!("paxos --to node2 lock m -- sh -c 'cat /proc/{child}/stat 2>&1; true'");
        let mut next = Background::sh(&cluster, &inspect);
        wait_for_key_count(&cluster, "m/", 2);
        fault.inject(&cluster, &holder);
        let stat = next.next_line();
        assert!(has_exited(&stat), "{fault:?}: {stat}");
        assert_eq!(next.wait_for_exit(), Some(0));
        if fault != Fault::Killed {
            holder.signal(Signal::CONT);
            assert_eq!(holder.wait_for_exit(), Some(exit::LOCK_LOST), "{fault:?}");
        }
    }
}

#[test]
fn a_semaphore_limits_its_holders_and_stops_them_when_their_keys_are_deleted() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let start =
        || Background::sh(&cluster, "paxos lock s --holders 2 -- sh -c 'echo $$; exec sleep 600'");
    let mut holders = [start(), start()];
    let pids = holders.each_ref().map(Background::next_line);
    sh(&cluster, "paxos lock s --holders 2 --wait 200ms -- true").expect(exit::NOT_ACQUIRED);
    sh(&cluster, "paxos delete --prefix s/").expect(0);
    assert_eq!(holders.each_mut().map(Background::wait_for_exit), [Some(exit::LOCK_LOST); 2]);
    assert!(!pids.iter().any(|pid| is_running(pid)));
}

/// Over plain `ssh`, `paxos lock` prints the fencing token, and holds the lock until its input is
/// closed or the client stops responding.
#[test]
fn over_plain_ssh_a_lock_is_held_while_the_client_responds() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let hold = || {
        Background::start(
            cluster.ssh_with(&cluster.ssh_config()).args(["node1", "paxos lock m --ttl 3s"]),
        )
    };
    let mut first = hold();
    let token: u64 = first.next_line().parse().unwrap();
    let mut second = hold();
    // This wait is longer than the TTL, so the holder must renew its lease.
    sh(&cluster, "paxos lock m --wait 4s -- true").expect(exit::NOT_ACQUIRED);
    first.signal(Signal::STOP);
    assert!(second.next_line().parse::<u64>().unwrap() > token);
    first.signal(Signal::CONT);
    assert_eq!(first.wait_for_exit(), Some(exit::LOCK_LOST));
    second.close_stdin();
    assert_eq!(second.wait_for_exit(), Some(0));
    poll_until("the lock is released", || {
        sh(&cluster, "paxos list m/").stdout().is_empty().then_some(())
    });
}

/// A client abandons its wait at a paused node, and acquires the lock with the same lease at
/// another node. When the paused node resumes, it must not release the lock on behalf of the old
/// wait.
#[test]
fn an_abandoned_wait_does_not_take_the_lock_from_its_retry() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let [first, second] =
        [(); 2].map(|()| sh(&cluster, "paxos lease grant 1h").stdout().trim().to_owned());
    sh(&cluster, &format!("paxos lock m --lease {first}")).expect(0);
    let mut ssh = cluster.ssh_with(&cluster.ssh_config());
    let abandoned = Background::start(ssh.args(["node1", "paxos lock m --lease", &second]));
    wait_for_key_count(&cluster, "m/", 2);
    cluster.signal("node1", Signal::STOP);
    drop(abandoned);
    sh(&cluster, &format!("paxos --to node2 lease revoke {first}")).expect(0);
    sh(&cluster, &format!("paxos --to node2 lock m --lease {second}")).expect(0);
    cluster.signal("node1", Signal::CONT);
    cluster.wait_healthy();
    sh(&cluster, "paxos --to node1 lock m --wait 1s -- true").expect(exit::NOT_ACQUIRED);
}

#[test]
fn a_contender_waits_through_an_outage_unless_its_wait_is_limited() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    cluster.nodes[1..].iter().for_each(|node| cluster.kill(node));
    let unlimited = Background::sh(&cluster, "paxos --timeout 500ms lock m -- echo ran");
    sh(&cluster, "paxos --timeout 500ms lock m --wait 2s -- true").expect(exit::NO_QUORUM);
    cluster.start_node("node2");
    assert_eq!(unlimited.next_line(), "ran");
}

#[test]
fn a_command_gets_the_terminal_and_gives_it_back() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    // This script runs a shell script on a pseudo-terminal, and types three lines.
    let script = r#"
import os, pty, sys
pid, terminal = pty.fork()
if pid == 0:
    os.execvp("sh", ["sh", "-c", sys.argv[1]])
os.write(terminal, b"one\ntwo\nthree\n")
output = b""
while b"end" not in output:
    output += os.read(terminal, 999)
print(output.decode())
"#;
    std::fs::write(cluster.path("terminal.py"), script).unwrap();
    // The lines are read under a lock from standard input, under a lock from `/dev/tty`, and
    // finally by the calling shell.
    let reads = r#"paxos lock m -- sh -c "read a; echo got \$a"
        paxos lock m -- sh -c "read a </dev/tty; echo got \$a" </dev/null
        read a; echo got $a; echo end"#;
    let output = sh(&cluster, &format!("python3 terminal.py '{reads}'")).expect(0).stdout();
    assert!(output.contains("got one\r\ngot two\r\ngot three"), "{output}");
}
