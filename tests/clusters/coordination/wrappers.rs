//! Tests the *wrappers*: `paxos lock`, `elect`, `register` and `watch`, each of which runs a
//! command that the user supplies.
//!
//! The expected behaviour is read from the table in `docs/reference/locks.md`. It has a row for
//! each situation (such as "the key is deleted") and a column for each wrapper. [`check_cell`] maps
//! the text of a cell to a check, so a new row, wording or wrapper fails until it is added there.
//!
//! The last test covers the graceful shutdown of `register`, which that page also describes.

use super::{Background, is_running, one_node, sh, shell};
use crate::{exit, permit};
use paxos_ssh_client::blocking::Client;
use rustix::process::{Pid, Signal, getpgid, kill_process};
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};
use support::skip::skip;
use support::{Cluster, pause, poll_until};

const SIGNALS_PAGE: &str = include_str!("../../../docs/reference/locks.md");
const CLI_REFERENCE: &str = include_str!("../../../docs/reference/cli.md");

/// A command prefix that runs a program as PID 1 of a new PID namespace.
const CONTAINER: &str = "unshare --pid --fork --mount-proc --kill-child";

/// Shell code that waits until the test removes the file `$0`, or the cluster's directory.
const WAIT: &str = "while [ -e $0 ]; do sleep 0.05; done";

/// How long `register` holds back a signal while it removes its key.
const SIGNAL_DELAY_MAX: Duration = Duration::from_millis(900);

/// Starts wrappers for one subcommand, either as ordinary processes or as PID 1.
#[derive(Clone, Copy)]
struct Launcher<'a> {
    cluster: &'a Cluster,
    client: &'a Client,
    subcommand: &'a str,
    is_pid_1: bool,
}

/// A running wrapper.
struct Wrapper<'a> {
    launcher: Launcher<'a>,
    /// The first component of the wrapper's key, and the name of the file that [`WAIT`] polls.
    name: String,
    process: Background,
}

fn unique_name() -> String {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    format!("case{}", NEXT.fetch_add(1, Ordering::Relaxed))
}

fn parse_pid(text: &str) -> Pid {
    Pid::from_raw(text.trim().parse().unwrap()).unwrap()
}

impl<'a> Launcher<'a> {
    /// Starts `PROGRAM SUBCOMMAND OPERANDS REST`, with operands that suit the subcommand.
    fn start(self, name: String, program: &str, rest: &str) -> Wrapper<'a> {
        let operands = match self.subcommand {
            "lock" => format!("{name} --ttl 10m"),
            "elect" => format!("{name} value --ttl 10m"),
            "register" => format!("{name}/key value --ttl 10m"),
            "watch" => {
                self.client.put(format!("{name}/key"), "value").unwrap();
                format!("{name}/key --limit 1")
            }
            subcommand => panic!("the test cannot start {subcommand}"),
        };
        fs::write(self.cluster.path(&name), "").unwrap();
        let (container, subcommand) = (if self.is_pid_1 { CONTAINER } else { "" }, self.subcommand);
        let line = format!(
            "exec {container} env --default-signal {program} {subcommand} {operands} {rest}"
        );
        let process = Background::start(shell(self.cluster, &line).process_group(0));
        Wrapper { launcher: self, name, process }
    }

    /// Starts a wrapper whose command is the shell script `script`.
    fn run_script(self, flags: &str, script: &str) -> Wrapper<'a> {
        let name = unique_name();
        let rest = format!("{flags} -- sh -c '{script}' {name}");
        self.start(name, "paxos", &rest)
    }

    /// Starts a wrapper whose command runs `setup` and then [`WAIT`]. Waits until the wrapper's key
    /// exists. Also returns the command's PID, as seen in its own namespace.
    fn start_running(self, flags: &str, setup: &str) -> (Wrapper<'a>, String) {
        let wrapper = self.run_script(flags, &format!("{setup}\necho $$; {WAIT}; exit 0"));
        let pid = wrapper.process.next_line();
        wrapper.wait_for_key_count(1);
        (wrapper, pid)
    }

    /// Starts a wrapper that cannot run its command yet. `lock` and `elect` wait for a lock that is
    /// held. The others connect to a socket that never responds, whose connection is returned.
    fn start_waiting(self, program: &str, flags: &str) -> (Wrapper<'a>, Option<UnixStream>) {
        let (name, rest) = (unique_name(), format!("{flags} --timeout 60s -- true"));
        if matches!(self.subcommand, "lock" | "elect") {
            sh(self.cluster, &format!("paxos lock {name} --lease $(paxos lease grant 1h)"))
                .expect(0);
            let wrapper = self.start(name, program, &rest);
            wrapper.wait_for_key_count(2);
            return (wrapper, None);
        }
        let socket = format!("{name}.sock");
        let listener = UnixListener::bind(self.cluster.path(&socket)).unwrap();
        listener.set_nonblocking(true).unwrap();
        let wrapper = self.start(name, &format!("{program} --socket {socket}"), &rest);
        (wrapper, Some(poll_until("the wrapper connects", || listener.accept().ok()).0))
    }
}

impl Wrapper<'_> {
    /// Returns the PIDs of the children, one per line.
    fn children_of(&self, parent: Pid) -> String {
        sh(self.launcher.cluster, &format!("pgrep -P {}", parent.as_raw_pid())).stdout()
    }

    /// Returns the PID of `paxos`, which in a container is the child of `unshare`.
    fn pid(&self) -> Pid {
        let started = Pid::from_child(&self.process.process.0);
        if self.launcher.is_pid_1 { parse_pid(&self.children_of(started)) } else { started }
    }

    fn signal(&self, signal: Signal) {
        kill_process(self.pid(), signal).unwrap();
    }

    /// Counts the keys under the wrapper's name.
    fn key_count(&self) -> usize {
        let export = || self.launcher.client.export(format!("{}/", self.name)).ok();
        String::from_utf8(poll_until("the keys are read", export))
            .unwrap()
            .matches("{\"key")
            .count()
    }

    fn wait_for_key_count(&self, count: usize) {
        let what = format!("{} has {count} keys", self.name);
        poll_until(&what, || (self.key_count() == count).then_some(()));
    }

    /// Ends [`WAIT`], and returns the wrapper's exit code.
    fn finish(&mut self) -> Option<i32> {
        fs::remove_file(self.launcher.cluster.path(&self.name)).unwrap();
        self.process.wait_for_exit()
    }
}

/// Sends `signal` to a wrapper whose command is running. `cell` is the documented behaviour.
fn check_signal_during_command(launcher: Launcher<'_>, signal: Signal, cell: &str) {
    let (mut wrapper, _) =
        launcher.start_running("", &format!("trap \"echo got\" {}", signal.as_raw()));
    let sent = Instant::now();
    wrapper.signal(signal);
    assert_eq!(wrapper.process.next_line(), "got");
    let (expected_keys, exit_code) = match cell {
        "forwards it" => (1, 0),
        "removes the key, then forwards it" => (0, 0),
        "forwards it, and exits after the run" => (1, 128 + signal.as_raw()),
        _ => panic!("unknown behaviour"),
    };
    // The key must be removed before the signal is forwarded, unless the removal took too long.
    assert!(wrapper.key_count() == expected_keys || sent.elapsed() >= SIGNAL_DELAY_MAX);
    wrapper.wait_for_key_count(expected_keys);
    assert_eq!(wrapper.finish(), Some(exit_code));
}

/// Sends `signal` to a wrapper that has not started its command. If the wrapper should ignore the
/// signal, SIGTERM follows, and the exit code shows which of the two stopped the wrapper.
fn check_signal_without_command(launcher: Launcher<'_>, signal: Signal, cell: &str) {
    // Each variant has the wrapper's flags, and the signal that must make it exit.
    let variants: &[_] = match cell {
        "exits" => &[("", signal)],
        "ignores it" => &[("", Signal::TERM)],
        "exits, unless `--ignore-reload`" => &[("", signal), ("--ignore-reload", Signal::TERM)],
        _ => panic!("unknown behaviour"),
    };
    for &(flags, fatal) in variants {
        let (mut wrapper, connection) = launcher.start_waiting("paxos", flags);
        wrapper.signal(signal);
        if fatal != signal {
            pause();
            wrapper.signal(fatal);
        }
        assert_eq!(wrapper.process.wait_for_exit(), Some(128 + fatal.as_raw()));
        assert!(
            connection.is_some() || wrapper.key_count() == 1,
            "the waiter is still in the queue"
        );
    }
}

fn check_suspended_command(launcher: Launcher<'_>) {
    let report = "until grep -q stopped /proc/$$/status; do sleep 0.05; done; echo suspended";
    let mut wrapper = launcher.run_script("", &format!("({report}) & kill -STOP $$"));
    assert_eq!(wrapper.process.next_line(), "suspended");
    wrapper.signal(Signal::TERM);
    assert_eq!(wrapper.process.wait_for_exit(), Some(exit::TERMINATED));
}

/// The command executes `failure` in its first run, and succeeds in a second run. An `exit_code` of
/// 0 means that the wrapper must run the command again.
fn check_failing_command(launcher: Launcher<'_>, failure: &str, exit_code: i32) {
    let mut wrapper = launcher.run_script("", &format!("rm $0 2>&- && {failure}; echo again"));
    assert_eq!(wrapper.process.wait_for_exit(), Some(exit_code));
    match exit_code {
        0 => assert_eq!(wrapper.process.next_line(), "again"),
        _ => wrapper.wait_for_key_count(0),
    }
}

fn check_unrunnable_command(launcher: Launcher<'_>) {
    // As in a shell, 127 means "not found" and 126 means "not executable".
    for (rest, exit_code) in [("-- ./missing", 127), ("-- /dev/null", 126)] {
        assert_eq!(
            launcher.start(unique_name(), "paxos", rest).process.wait_for_exit(),
            Some(exit_code)
        );
    }
}

/// The process that leads the command's process group.
enum GroupLeader {
    Command,
    Wrapper,
}

fn check_process_group(launcher: Launcher<'_>, leader: GroupLeader) {
    let (mut wrapper, command) = launcher.start_running("", "");
    let expected = match leader {
        GroupLeader::Command => parse_pid(&command),
        GroupLeader::Wrapper => wrapper.pid(),
    };
    assert_eq!(getpgid(Some(parse_pid(&command))), Ok(expected));
    assert_eq!(wrapper.finish(), Some(0));
}

/// What must happen to a process when its wrapper exits.
#[derive(PartialEq)]
enum Outcome {
    Stopped,
    Survives,
}

fn check_leftover_process(launcher: Launcher<'_>, expected: Outcome) {
    let survives = expected == Outcome::Survives;
    let mut wrapper = launcher.run_script("", &format!("({WAIT}) & echo $!"));
    let leftover = wrapper.process.next_line();
    assert_eq!((wrapper.process.wait_for_exit(), is_running(&leftover)), (Some(0), survives));
    wrapper.finish();
}

fn check_killed_wrapper(launcher: Launcher<'_>, expected: Outcome) {
    let (mut wrapper, command) = launcher.start_running("", "trap \"echo alive\" USR1");
    wrapper.signal(Signal::KILL);
    assert_eq!(wrapper.process.wait_for_exit(), None);
    if expected == Outcome::Survives {
        kill_process(parse_pid(&command), Signal::USR1).unwrap();
        assert_eq!(wrapper.process.next_line(), "alive");
        wrapper.finish();
    }
    poll_until("the command has exited", || (!is_running(&command)).then_some(()));
}

fn check_deleted_key(launcher: Launcher<'_>, cell: &str) {
    let (mut wrapper, _) = launcher.start_running("", "");
    sh(launcher.cluster, &format!("paxos delete --prefix {}/", wrapper.name)).expect(0);
    match cell {
        "stops the command, and exits with 75" => {
            return assert_eq!(wrapper.process.wait_for_exit(), Some(exit::LOCK_LOST));
        }
        "recreates the key" => wrapper.wait_for_key_count(1),
        "lets the run finish" => {}
        _ => panic!("unknown behaviour"),
    }
    assert_eq!(wrapper.finish(), Some(0));
}

/// The wrapper must reap child processes that it did not start.
fn check_orphans(launcher: Launcher<'_>) {
    // A process also inherits the children of the shell that it replaces.
    let program = r#"sh -c 'true & sleep 0.3 & exec paxos "$@"' -"#;
    let (waiting, _connection) = launcher.start_waiting(program, "");
    poll_until("no child is left", || waiting.children_of(waiting.pid()).is_empty().then_some(()));
    if launcher.is_pid_1 {
        // The orphans fail, and their status must not be mistaken for that of the command.
        let script = "for pid in $(for i in 1 2 3 4 5; do (sleep 0.1; exit 9) & echo $!; done)
            do while [ -e /proc/$pid ]; do sleep 0.05; done; done";
        assert_eq!(launcher.run_script("", script).process.wait_for_exit(), Some(0));
    }
}

/// Returns the signals that `text` names.
fn signals_in(text: &str) -> Vec<Signal> {
    let names = text.split([' ', ',']).filter(|word| word.starts_with("SIG"));
    let numbers = names.map(|name| name.parse::<nix::sys::signal::Signal>().unwrap() as i32);
    let signals: Vec<_> = numbers.map(|number| Signal::from_named_raw(number).unwrap()).collect();
    assert!(!signals.is_empty());
    signals
}

/// Checks one cell of the table. `row` is the situation, and `cell` is the documented behaviour.
fn check_cell(launcher: Launcher<'_>, row: &str, cell: &str) {
    const GROUP: &str = "the command's process group";
    const LEFTOVERS: &str = "the command leaves processes behind";
    const KILLED: &str = "`paxos` is killed";
    const FAILS: &str = "the command exits with an error";
    const DIES: &str = "a signal kills the command";
    match (row, cell) {
        _ if row.ends_with(" while the command runs") => {
            signals_in(row)
                .into_iter()
                .for_each(|signal| check_signal_during_command(launcher, signal, cell));
        }
        _ if row.ends_with(" while no command runs") => {
            signals_in(row)
                .into_iter()
                .for_each(|signal| check_signal_without_command(launcher, signal, cell));
        }
        ("SIGTERM while the command is suspended", "also resumes it") => {
            check_suspended_command(launcher)
        }
        (FAILS, "exits with the same code") => check_failing_command(launcher, "exit 7", 7),
        (FAILS, "runs it again") => check_failing_command(launcher, "exit 7", 0),
        (DIES, "exits with 128 + signal") => {
            check_failing_command(launcher, "kill -9 $$", exit::KILLED)
        }
        (DIES, "runs it again") => check_failing_command(launcher, "kill -9 $$", 0),
        ("the command cannot be started", "exits with 126 or 127") => {
            check_unrunnable_command(launcher)
        }
        ("the key is deleted", _) => check_deleted_key(launcher, cell),
        ("`paxos` inherits orphans as PID 1", "reaps them") => check_orphans(launcher),
        // These checks need the command's PID outside the container. Moreover, the kernel kills all
        // processes of a container when the first one exits.
        (GROUP | LEFTOVERS | KILLED, _) if launcher.is_pid_1 => {}
        (GROUP, "a new group") => check_process_group(launcher, GroupLeader::Command),
        (GROUP, "the group of `paxos`") => check_process_group(launcher, GroupLeader::Wrapper),
        (LEFTOVERS, "stops them after 5 s") => check_leftover_process(launcher, Outcome::Stopped),
        (LEFTOVERS, "leaves them running") => check_leftover_process(launcher, Outcome::Survives),
        (KILLED, "the command is stopped") => check_killed_wrapper(launcher, Outcome::Stopped),
        (KILLED, "the command keeps running") => check_killed_wrapper(launcher, Outcome::Survives),
        _ => panic!("unknown row or behaviour"),
    }
}

/// Checks every cell of the table, with one thread for each wrapper.
fn check_table(cluster: &Cluster, is_pid_1: bool) {
    let section = SIGNALS_PAGE.split_once("## Commands that run a command\n").unwrap().1;
    let lines = section.split("\n## ").next().unwrap().lines();
    let lines = lines.filter_map(|line| line.strip_prefix("| ")?.strip_suffix(" |"));
    let table: Vec<Vec<&str>> = lines.map(|line| line.split(" | ").collect()).collect();
    let (header, rows) = table.split_first().unwrap();
    // The wrappers are the subcommands whose usage line in the reference ends with a command.
    let usages = CLI_REFERENCE.split('`').filter(|usage| usage.ends_with("-- COMMAND..."));
    let subcommands: BTreeSet<_> = usages.filter_map(|usage| usage.split(' ').nth(1)).collect();
    assert!(subcommands.len() >= 4 && !rows.is_empty());
    std::thread::scope(|scope| {
        for subcommand in subcommands {
            let column = header.iter().position(|title| title.contains(&format!("`{subcommand}`")));
            let column =
                column.unwrap_or_else(|| panic!("the table has no column for {subcommand}"));
            let check_column = move || {
                let client = &Client::open(cluster.ssh_config()).unwrap();
                for row in rows {
                    eprintln!("{subcommand}: {}: {}", row[0], row[column]);
                    check_cell(
                        Launcher { cluster, client, subcommand, is_pid_1 },
                        row[0],
                        row[column],
                    );
                }
            };
            std::thread::Builder::new()
                .name(subcommand.into())
                .spawn_scoped(scope, check_column)
                .unwrap();
        }
    });
}

#[test]
fn every_wrapper_behaves_as_documented() {
    let _permit = permit::ordinary();
    let is_pid_1 = false;
    check_table(&one_node(), is_pid_1);
}

#[test]
fn every_wrapper_behaves_the_same_as_pid_1() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    if sh(&cluster, &format!("{CONTAINER} true")).code() != 0 {
        return skip("creating a PID namespace needs root");
    }
    let is_pid_1 = true;
    check_table(&cluster, is_pid_1);
}

/// A service *drains* when it keeps running after SIGTERM. `register` removes its key and pauses
/// the health check, until `--drain-time` has passed.
#[test]
fn a_draining_service_is_unregistered_until_the_drain_time_has_passed() {
    let _permit = permit::ordinary();
    let cluster = &one_node();
    let client = &Client::open(cluster.ssh_config()).unwrap();
    let launcher = Launcher { cluster, client, subcommand: "register", is_pid_1: false };
    // Starts a service and sends it SIGTERM. Also returns the earlier revision of its key.
    let terminate = |flags| {
        let (wrapper, _) = launcher.start_running(flags, "trap \"echo got\" TERM");
        let before = client.get(format!("{}/key", wrapper.name)).unwrap().revision;
        wrapper.signal(Signal::TERM);
        assert_eq!(wrapper.process.next_line(), "got");
        (wrapper, before)
    };
    let (kept, _) = terminate("--keep-until-exit");
    let (draining, _) = terminate("--check 'echo >>checks' --check-every 100ms");
    // This health check passes only once, so the key is not recreated after the drain time.
    let (unhealthy, _) = terminate("--check 'mkdir once 2>&-' --check-every 1h --drain-time 1s");
    let checks = fs::read(cluster.path("checks")).unwrap();
    let (healthy, before) = terminate("--check true --drain-time 2s");
    poll_until("the key has been recreated", || {
        client.get(format!("{}/key", healthy.name)).ok().filter(|item| item.revision > before)
    });
    assert_eq!(fs::read(cluster.path("checks")).unwrap(), checks, "no check runs while draining");
    // Each service has this many keys while it runs, and none after it has exited.
    for (mut wrapper, keys) in [(kept, 1), (draining, 0), (unhealthy, 0), (healthy, 1)] {
        assert_eq!(
            (wrapper.key_count(), wrapper.finish(), wrapper.key_count()),
            (keys, Some(0), 0)
        );
    }
    for invalid in ["--drain-time 0s", "--drain-time 1s --keep-until-exit"] {
        sh(cluster, &format!("paxos register k v {invalid} -- true")).expect(exit::USAGE);
    }

    // During an outage, the signal is forwarded after a short delay, and the key is removed later.
    let (mut wrapper, _) = launcher.start_running("--timeout 60s", "trap \"echo got\" TERM");
    cluster.kill("node1");
    let sent = Instant::now();
    wrapper.signal(Signal::TERM);
    assert_eq!(wrapper.process.next_line(), "got");
    assert!(sent.elapsed() >= SIGNAL_DELAY_MAX);
    cluster.start_node("node1");
    wrapper.wait_for_key_count(0);
    assert_eq!(wrapper.finish(), Some(0));
}
