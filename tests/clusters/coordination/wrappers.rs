//! Tests the *wrappers*, which are the commands that run another command.
//!
//! The expected behaviour comes from the table in `docs/reference/signals.md`. Every cell is tested,
//! so a new row, a new wording or a new wrapper fails until this file knows how to check it.

use super::{Running, is_running, one_node, sh, shell};
use crate::permit;
use paxos_ssh::client::blocking::Client;
use rustix::process::{Pid, Signal, getpgid, kill_process};
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};
use support::skip::skip;
use support::{Cluster, pause, poll_until};

const PAGE: &str = include_str!("../../../docs/reference/signals.md");
const REFERENCE: &str = include_str!("../../../docs/reference/cli.md");

const CONTAINER: &str = "unshare --pid --fork --mount-proc --kill-child";

/// Shell code that waits until the test removes the file `$0`, or the cluster's directory.
const WAIT: &str = "while [ -e $0 ]; do sleep 0.05; done";

/// How long `register` holds back a signal while it removes its key.
const SIGNAL_DELAY_MAX: Duration = Duration::from_millis(900);

/// One wrapper in one environment.
#[derive(Clone, Copy)]
struct Column<'a> {
    cluster: &'a Cluster,
    client: &'a Client,
    verb: &'a str,
    is_pid_1: bool,
}

/// A running wrapper.
struct Wrapper<'a> {
    column: Column<'a>,
    /// The first component of the wrapper's key, and the name of the file that [`WAIT`] polls.
    name: String,
    process: Running,
}

fn unique_name() -> String {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    format!("case{}", NEXT.fetch_add(1, Ordering::Relaxed))
}

fn parse_pid(text: &str) -> Pid {
    Pid::from_raw(text.trim().parse().unwrap()).unwrap()
}

impl<'a> Column<'a> {
    /// Starts the wrapper. `program` is the command line before the verb, and `rest` follows the
    /// operands.
    fn start(self, name: String, program: &str, rest: &str) -> Wrapper<'a> {
        let operands = match self.verb {
            "lock" => format!("{name} --ttl 10m"),
            "elect" => format!("{name} value --ttl 10m"),
            "register" => format!("{name}/key value --ttl 10m"),
            "watch" => {
                self.client.put(format!("{name}/key"), "value").unwrap();
                format!("{name}/key --limit 1")
            }
            verb => panic!("the test cannot start {verb}"),
        };
        fs::write(self.cluster.path(&name), "").unwrap();
        let (container, verb) = (if self.is_pid_1 { CONTAINER } else { "" }, self.verb);
        let line =
            format!("exec {container} env --default-signal {program} {verb} {operands} {rest}");
        let process = Running::start(shell(self.cluster, &line).process_group(0));
        Wrapper { column: self, name, process }
    }

    fn run_script(self, flags: &str, script: &str) -> Wrapper<'a> {
        let name = unique_name();
        let rest = format!("{flags} -- sh -c '{script}' {name}");
        self.start(name, "paxos", &rest)
    }

    /// Runs `setup` and [`WAIT`] as the command, and waits for the key. Also returns the command's
    /// PID, as seen in its own namespace.
    fn serve(self, flags: &str, setup: &str) -> (Wrapper<'a>, String) {
        let wrapper = self.run_script(flags, &format!("{setup}\necho $$; {WAIT}; exit 0"));
        let pid = wrapper.process.line();
        wrapper.until_keys(1);
        (wrapper, pid)
    }

    /// Starts a wrapper that cannot run its command: the lock is held, or the returned connection
    /// never responds.
    fn start_waiting(self, program: &str, flags: &str) -> (Wrapper<'a>, Option<UnixStream>) {
        let (name, rest) = (unique_name(), format!("{flags} --timeout 60s -- true"));
        if matches!(self.verb, "lock" | "elect") {
            sh(self.cluster, &format!("paxos lock {name} --lease $(paxos lease grant 1h)"))
                .expect(0);
            let wrapper = self.start(name, program, &rest);
            wrapper.until_keys(2);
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
    fn children_of(&self, parent: Pid) -> String {
        sh(self.column.cluster, &format!("pgrep -P {}", parent.as_raw_pid())).stdout()
    }

    fn pid(&self) -> Pid {
        let started = Pid::from_child(&self.process.process.0);
        if self.column.is_pid_1 { parse_pid(&self.children_of(started)) } else { started }
    }

    fn signal(&self, signal: Signal) {
        kill_process(self.pid(), signal).unwrap();
    }

    fn keys(&self) -> usize {
        let export = || self.column.client.export(format!("{}/", self.name)).ok();
        String::from_utf8(poll_until("the keys are read", export)).unwrap().lines().count()
    }

    fn until_keys(&self, count: usize) {
        let what = format!("{} has {count} keys", self.name);
        poll_until(&what, || (self.keys() == count).then_some(()));
    }

    /// Ends [`WAIT`], and returns the wrapper's exit code.
    fn finish(&mut self) -> Option<i32> {
        fs::remove_file(self.column.cluster.path(&self.name)).unwrap();
        self.process.exit()
    }
}

fn signal_during_command(column: Column<'_>, signal: Signal, cell: &str) {
    let (mut wrapper, _) = column.serve("", &format!("trap \"echo got\" {}", signal.as_raw()));
    let sent = Instant::now();
    wrapper.signal(signal);
    assert_eq!(wrapper.process.line(), "got");
    let (keys, exit) = match cell {
        "forwards it" => (1, 0),
        "removes the key, then forwards it" => (0, 0),
        "forwards it, and exits after the run" => (1, 128 + signal.as_raw()),
        _ => panic!("unknown behaviour"),
    };
    assert!(wrapper.keys() == keys || sent.elapsed() >= SIGNAL_DELAY_MAX);
    wrapper.until_keys(keys);
    assert_eq!(wrapper.finish(), Some(exit));
}

fn signal_without_command(column: Column<'_>, signal: Signal, cell: &str) {
    let variants: &[_] = match cell {
        "exits" => &[("", signal)],
        "ignores it" => &[("", Signal::TERM)],
        "exits, unless `--ignore-reload`" => &[("", signal), ("--ignore-reload", Signal::TERM)],
        _ => panic!("unknown behaviour"),
    };
    for &(flags, fatal) in variants {
        let (mut wrapper, connection) = column.start_waiting("paxos", flags);
        wrapper.signal(signal);
        if fatal != signal {
            pause();
            wrapper.signal(fatal);
        }
        assert_eq!(wrapper.process.exit(), Some(128 + fatal.as_raw()));
        assert!(connection.is_some() || wrapper.keys() == 1, "the waiter is still in the queue");
    }
}

fn suspended_command(column: Column<'_>) {
    let report = "until grep -q stopped /proc/$$/status; do sleep 0.05; done; echo suspended";
    let mut wrapper = column.run_script("", &format!("({report}) & kill -STOP $$"));
    assert_eq!(wrapper.process.line(), "suspended");
    wrapper.signal(Signal::TERM);
    assert_eq!(wrapper.process.exit(), Some(143));
}

/// The command executes `failure` in its first run, and succeeds in a second run.
fn failing_command(column: Column<'_>, failure: &str, exit: i32) {
    let mut wrapper = column.run_script("", &format!("rm $0 2>&- && {failure}; echo again"));
    assert_eq!(wrapper.process.exit(), Some(exit));
    match exit {
        0 => assert_eq!(wrapper.process.line(), "again"),
        _ => wrapper.until_keys(0),
    }
}

fn unrunnable_command(column: Column<'_>) {
    for (rest, exit) in [("-- ./missing", 127), ("-- /dev/null", 126)] {
        assert_eq!(column.start(unique_name(), "paxos", rest).process.exit(), Some(exit));
    }
}

fn process_group(column: Column<'_>, is_shared: bool) {
    let (mut wrapper, command) = column.serve("", "");
    let expected = if is_shared { wrapper.pid() } else { parse_pid(&command) };
    assert_eq!(getpgid(Some(parse_pid(&command))), Ok(expected));
    assert_eq!(wrapper.finish(), Some(0));
}

fn leftover_process(column: Column<'_>, survives: bool) {
    let mut wrapper = column.run_script("", &format!("({WAIT}) & echo $!"));
    let leftover = wrapper.process.line();
    assert_eq!((wrapper.process.exit(), is_running(&leftover)), (Some(0), survives));
    wrapper.finish();
}

fn killed_wrapper(column: Column<'_>, survives: bool) {
    let (mut wrapper, command) = column.serve("", "trap \"echo alive\" USR1");
    wrapper.signal(Signal::KILL);
    assert_eq!(wrapper.process.exit(), None);
    if survives {
        kill_process(parse_pid(&command), Signal::USR1).unwrap();
        assert_eq!(wrapper.process.line(), "alive");
        wrapper.finish();
    }
    poll_until("the command has exited", || (!is_running(&command)).then_some(()));
}

fn deleted_key(column: Column<'_>, cell: &str) {
    let (mut wrapper, _) = column.serve("", "");
    sh(column.cluster, &format!("paxos delete --prefix {}/", wrapper.name)).expect(0);
    match cell {
        "stops the command, and exits with 75" => {
            return assert_eq!(wrapper.process.exit(), Some(75));
        }
        "recreates the key" => wrapper.until_keys(1),
        "lets the run finish" => {}
        _ => panic!("unknown behaviour"),
    }
    assert_eq!(wrapper.finish(), Some(0));
}

fn orphans(column: Column<'_>) {
    // A process also inherits the children of the shell that it replaces.
    let program = r#"sh -c 'true & sleep 0.3 & exec paxos "$@"' -"#;
    let (waiting, _connection) = column.start_waiting(program, "");
    poll_until("no child is left", || waiting.children_of(waiting.pid()).is_empty().then_some(()));
    if column.is_pid_1 {
        // The orphans fail, and their status must not be mistaken for that of the command.
        let script = "for pid in $(for i in 1 2 3 4 5; do (sleep 0.1; exit 9) & echo $!; done)
            do while [ -e /proc/$pid ]; do sleep 0.05; done; done";
        assert_eq!(column.run_script("", script).process.exit(), Some(0));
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

fn check_cell(column: Column<'_>, row: &str, cell: &str) {
    const GROUP: &str = "the command's process group";
    const LEFTOVERS: &str = "the command leaves processes behind";
    const KILLED: &str = "`paxos` is killed";
    const FAILS: &str = "the command exits with an error";
    const DIES: &str = "a signal kills the command";
    match (row, cell) {
        _ if row.ends_with(" while the command runs") => {
            signals_in(row).into_iter().for_each(|it| signal_during_command(column, it, cell));
        }
        _ if row.ends_with(" while no command runs") => {
            signals_in(row).into_iter().for_each(|it| signal_without_command(column, it, cell));
        }
        ("SIGTERM while the command is suspended", "also resumes it") => suspended_command(column),
        (FAILS, "exits with the same code") => failing_command(column, "exit 7", 7),
        (FAILS, "runs it again") => failing_command(column, "exit 7", 0),
        (DIES, "exits with 128 + signal") => failing_command(column, "kill -9 $$", 137),
        (DIES, "runs it again") => failing_command(column, "kill -9 $$", 0),
        ("the command cannot be started", "exits with 126 or 127") => unrunnable_command(column),
        ("the key is deleted", _) => deleted_key(column, cell),
        ("`paxos` inherits orphans as PID 1", "reaps them") => orphans(column),
        // These checks need the command's PID outside the container. Moreover, the kernel kills all
        // processes of a container when the first one exits.
        (GROUP | LEFTOVERS | KILLED, _) if column.is_pid_1 => {}
        (GROUP, "a new group") => process_group(column, false),
        (GROUP, "the group of `paxos`") => process_group(column, true),
        (LEFTOVERS, "stops them after 5 s") => leftover_process(column, false),
        (LEFTOVERS, "leaves them running") => leftover_process(column, true),
        (KILLED, "the command is stopped") => killed_wrapper(column, false),
        (KILLED, "the command keeps running") => killed_wrapper(column, true),
        _ => panic!("unknown row or behaviour"),
    }
}

fn check_table(cluster: &Cluster, is_pid_1: bool) {
    let section = PAGE.split_once("## Commands that run a command\n").unwrap().1;
    let lines = section.split("\n## ").next().unwrap().lines();
    let lines = lines.filter_map(|line| line.strip_prefix("| ")?.strip_suffix(" |"));
    let table: Vec<Vec<&str>> = lines.map(|line| line.split(" | ").collect()).collect();
    let (header, rows) = table.split_first().unwrap();
    let forms = REFERENCE.split('`').filter(|form| form.ends_with("-- COMMAND..."));
    let verbs: BTreeSet<_> = forms.filter_map(|form| form.split(' ').nth(1)).collect();
    assert!(verbs.len() >= 4 && !rows.is_empty());
    std::thread::scope(|scope| {
        for verb in verbs {
            let at = header.iter().position(|title| title.contains(&format!("`{verb}`")));
            let at = at.unwrap_or_else(|| panic!("the table has no column for {verb}"));
            let check_column = move || {
                let client = &Client::open(cluster.ssh_config()).unwrap();
                for row in rows {
                    eprintln!("{verb}: {}: {}", row[0], row[at]);
                    check_cell(Column { cluster, client, verb, is_pid_1 }, row[0], row[at]);
                }
            };
            std::thread::Builder::new()
                .name(verb.into())
                .spawn_scoped(scope, check_column)
                .unwrap();
        }
    });
}

#[test]
fn every_wrapper_behaves_as_the_manual_says() {
    let _permit = permit::ordinary();
    check_table(&one_node(), false);
}

#[test]
fn every_wrapper_behaves_the_same_as_pid_1() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    if sh(&cluster, &format!("{CONTAINER} true")).code() != 0 {
        return skip("it needs root, for a pid namespace");
    }
    check_table(&cluster, true);
}

#[test]
fn a_draining_service_is_unregistered_until_the_drain_time_has_passed() {
    let _permit = permit::ordinary();
    let cluster = &one_node();
    let client = &Client::open(cluster.ssh_config()).unwrap();
    let column = Column { cluster, client, verb: "register", is_pid_1: false };
    let terminate = |flags| {
        let (wrapper, _) = column.serve(flags, "trap \"echo got\" TERM");
        let before = client.get(format!("{}/key", wrapper.name)).unwrap().revision;
        wrapper.signal(Signal::TERM);
        assert_eq!(wrapper.process.line(), "got");
        (wrapper, before)
    };
    let (kept, _) = terminate("--keep-until-exit");
    let (draining, _) = terminate("--check 'echo >>checks' --check-every 100ms");
    let (unhealthy, _) = terminate("--check 'mkdir once 2>&-' --check-every 1h --drain-time 1s");
    let checks = fs::read(cluster.path("checks")).unwrap();
    let (healthy, before) = terminate("--check true --drain-time 2s");
    poll_until("the key has been recreated", || {
        client.get(format!("{}/key", healthy.name)).ok().filter(|it| it.revision > before)
    });
    assert_eq!(fs::read(cluster.path("checks")).unwrap(), checks);
    for (mut wrapper, keys) in [(kept, 1), (draining, 0), (unhealthy, 0), (healthy, 1)] {
        assert_eq!((wrapper.keys(), wrapper.finish(), wrapper.keys()), (keys, Some(0), 0));
    }
    for wrong in ["--drain-time 0s", "--drain-time 1s --keep-until-exit"] {
        sh(cluster, &format!("paxos register k v {wrong} -- true")).expect(64);
    }

    // During an outage, the signal waits briefly, and the key is removed afterwards.
    let (mut wrapper, _) = column.serve("--timeout 60s", "trap \"echo got\" TERM");
    cluster.kill("node1");
    let sent = Instant::now();
    wrapper.signal(Signal::TERM);
    assert_eq!(wrapper.process.line(), "got");
    assert!(sent.elapsed() >= SIGNAL_DELAY_MAX);
    cluster.start_node("node1");
    wrapper.until_keys(0);
    assert_eq!(wrapper.finish(), Some(0));
}

#[test]
fn a_minimum_interval_spaces_out_runs_and_loses_no_change() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let client = Client::open(cluster.ssh_config()).unwrap();
    client.put("k", "first\n").unwrap();
    let started = Instant::now();
    let watches = [("1s", 0), ("1s", 1), ("1h", 0)].map(|(interval, exit)| {
        let line = format!("paxos watch k --min-interval {interval} -- sh -c 'cat; exit {exit}'");
        Running::sh(&cluster, &line)
    });
    watches.iter().for_each(|watch| assert_eq!(watch.line(), "first"));
    for value in 1..=200 {
        client.put("k", format!("{value}\n")).unwrap();
    }
    for watch in &watches[..2] {
        let mut runs = 1;
        while watch.line() != "200" {
            runs += 1;
        }
        assert!(runs <= started.elapsed().as_secs(), "the changes caused {runs} runs");
    }
    for mut watch in watches {
        watch.signal(Signal::TERM);
        assert_eq!(watch.exit(), Some(143));
    }
    sh(&cluster, "paxos watch k --min-interval 1s").expect(64);
}
