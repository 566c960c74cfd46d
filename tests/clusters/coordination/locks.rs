//! Tests how `paxos lock` runs and stops its command, and when it releases the lock.

use super::{Running, is_running, one_node, sh, until_count};
use crate::permit;
use rustix::process::Signal;
use support::{Cluster, poll_until};

/// Prints the pid of a child that ignores SIGTERM, and waits for it.
const STUBBORN: &str = r#"sh -c 'trap "" TERM; sleep 600 & echo $!; wait'"#;

#[test]
fn the_command_has_its_streams_its_status_and_a_rising_token() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let token = || {
        let ran =
            sh(&cluster, "echo in | paxos lock m -- sh -c 'cat; echo $PAXOS_LOCK_TOKEN; exit 7'");
        ran.expect(7).stdout().strip_prefix("in\n").unwrap().trim().parse::<u64>().unwrap()
    };
    assert!(token() < token());
    assert!(
        sh(&cluster, "paxos lock m -- no-such-program").expect(127).output().contains("no-such")
    );
    sh(&cluster, "paxos lock m -- sh -c 'kill -9 $$'").expect(137);
    let socket = cluster.directory("node2").join("paxos.sock");
    sh(&cluster, &format!("paxos --socket {} lock m -- true", socket.display())).expect(0);
    assert_eq!(sh(&cluster, "paxos list m/; paxos lease list").stdout(), "");

    let script = r#"sh -c 'trap "exit 9" TERM; echo held; while :; do sleep 0.1; done'"#;
    let mut holder = Running::sh(&cluster, &format!("paxos lock m -- {script}"));
    assert_eq!(holder.line(), "held");
    let tried = sh(&cluster, "paxos lock m --wait 0s --json -- echo ran").expect(3);
    assert_eq!(tried.json()["error"]["code"], "not_acquired");
    let mut leaving = Running::sh(&cluster, "paxos lock m --timeout 9s -- echo never 2>&1");
    assert!(leaving.line().contains("to limit the wait, use --wait"));
    until_count(&cluster, "m/", 2);
    leaving.signal(Signal::TERM);
    assert_eq!(leaving.exit(), Some(143));
    until_count(&cluster, "m/", 1);
    let next = Running::sh(&cluster, "paxos lock m -- echo next");
    holder.signal(Signal::TERM);
    assert_eq!((holder.exit(), next.line().as_str()), (Some(9), "next"));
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
fn the_group_is_gone_before_the_next_holder_starts() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    for fault in ["killed", "paused", "cut off"] {
        let mut holder =
            Running::sh(&cluster, &format!("paxos --to node1 lock m --ttl 4s -- {STUBBORN}"));
        let child = holder.line();
        let look = format!("paxos --to node2 lock m -- sh -c 'cat /proc/{child}/stat 2>&1; true'");
        let mut next = Running::sh(&cluster, &look);
        until_count(&cluster, "m/", 2);
        match fault {
            "killed" => holder.signal(Signal::KILL),
            "paused" => holder.signal(Signal::STOP),
            _ => cluster.signal("node1", Signal::STOP),
        }
        let seen = next.line();
        assert!(seen.contains("No such") || seen.contains(") Z "), "{fault}: {seen}");
        assert_eq!(next.exit(), Some(0));
        if fault != "killed" {
            holder.signal(Signal::CONT);
            assert_eq!(holder.exit(), Some(75), "{fault}");
        }
    }
}

#[test]
fn a_holder_stops_when_its_key_is_removed_and_a_semaphore_counts() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let start =
        || Running::sh(&cluster, "paxos lock s --holders 2 -- sh -c 'echo $$; exec sleep 600'");
    let mut holders = [start(), start()];
    let commands = holders.each_ref().map(Running::line);
    sh(&cluster, "paxos lock s --holders 2 --wait 200ms -- true").expect(3);
    sh(&cluster, "paxos delete --prefix s/").expect(0);
    assert_eq!(holders.each_mut().map(Running::exit), [Some(75); 2]);
    assert!(!commands.iter().any(|pid| is_running(pid)));
}

#[test]
fn over_plain_ssh_a_lock_lasts_while_the_client_answers() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let hold = || {
        Running::start(
            cluster.ssh_with(&cluster.ssh_config()).args(["node1", "paxos lock m --ttl 3s"]),
        )
    };
    let mut first = hold();
    let token: u64 = first.line().parse().unwrap();
    let mut second = hold();
    // This wait is longer than the TTL, so the holder must renew its lease.
    sh(&cluster, "paxos lock m --wait 4s -- true").expect(3);
    first.signal(Signal::STOP);
    assert!(second.line().parse::<u64>().unwrap() > token);
    first.signal(Signal::CONT);
    assert_eq!(first.exit(), Some(75));
    drop(second.process.0.stdin.take());
    assert_eq!(second.exit(), Some(0));
    poll_until("it is released", || {
        sh(&cluster, "paxos list m/").stdout().is_empty().then_some(())
    });
}

#[test]
fn an_abandoned_wait_does_not_take_the_lock_from_its_retry() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let [first, second] =
        [(); 2].map(|()| sh(&cluster, "paxos lease grant 1h").stdout().trim().to_owned());
    sh(&cluster, &format!("paxos lock m --lease {first}")).expect(0);
    let mut ssh = cluster.ssh_with(&cluster.ssh_config());
    let abandoned = Running::start(ssh.args(["node1", "paxos lock m --lease", &second]));
    until_count(&cluster, "m/", 2);
    cluster.signal("node1", Signal::STOP);
    drop(abandoned);
    sh(&cluster, &format!("paxos --to node2 lease revoke {first}")).expect(0);
    sh(&cluster, &format!("paxos --to node2 lock m --lease {second}")).expect(0);
    cluster.signal("node1", Signal::CONT);
    cluster.wait_healthy();
    sh(&cluster, "paxos --to node1 lock m --wait 1s -- true").expect(3);
}

#[test]
fn a_contender_waits_through_an_outage_unless_it_is_told_not_to() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    cluster.nodes[1..].iter().for_each(|node| cluster.kill(node));
    let patient = Running::sh(&cluster, "paxos --timeout 500ms lock m -- echo ran");
    sh(&cluster, "paxos --timeout 500ms lock m --wait 2s -- true").expect(69);
    cluster.start_node("node2");
    assert_eq!(patient.line(), "ran");
}

#[test]
fn a_command_gets_the_terminal_and_gives_it_back() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let script = r#"
import os, pty, sys
pid, terminal = pty.fork()
if pid == 0:
    os.execvp("sh", ["sh", "-c", sys.argv[1]])
os.write(terminal, b"one\ntwo\nthree\n")
said = b""
while b"end" not in said:
    said += os.read(terminal, 999)
print(said.decode())
"#;
    std::fs::write(cluster.path("terminal.py"), script).unwrap();
    let typed = r#"paxos lock m -- sh -c "read a; echo got \$a"
        paxos lock m -- sh -c "read a </dev/tty; echo got \$a" </dev/null
        read a; echo got $a; echo end"#;
    let said = sh(&cluster, &format!("python3 terminal.py '{typed}'")).expect(0).stdout();
    assert!(said.contains("got one\r\ngot two\r\ngot three"), "{said}");
}
