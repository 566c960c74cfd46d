//! Compares `paxos lock` with `flock`. The same shell scripts run under both tools, in bash and
//! dash, with and without a terminal. `docs/reference/locks.md` lists the differences.
//!
//! A script logs what it observes to file descriptor 3. It can use the functions of [`PRELUDE`],
//! and these variables, which hold commands of the tool under test:
//!
//! - `$LOCK COMMAND` runs the command under a lock, and `$OTHER COMMAND` under a second lock.
//! - `$TRY COMMAND` is like `$LOCK`, but exits with 9 if the lock is held.
//! - `$ALL COMMAND` is like `$LOCK`, with the option `--signal-group` for `paxos`.
//! - `$WAIT` waits until `paxos` has released the lock. For `flock`, it is just `true`.

use super::shell;
use crate::permit;
use std::process::Command;
use support::skip::skip;
use support::terminal::TerminalProcess;
use support::{Cluster, run};

/// A script, and the log that it must produce under each tool, with lines joined by spaces.
struct Case {
    script: &'static str,
    /// Keystrokes to send once the script has printed `begun`. They require a terminal.
    keystrokes: &'static str,
    flock: &'static str,
    paxos: &'static str,
}

/// Builds a case in which both tools produce the same log.
const fn same(script: &'static str, log: &'static str) -> Case {
    Case { script, keystrokes: "", flock: log, paxos: log }
}

/// Builds a case in which Ctrl-C must stop the script before it logs anything.
const fn interrupted(script: &'static str) -> Case {
    Case { keystrokes: "\x03", ..same(script, "") }
}

/// Builds a case in which the two tools produce different logs.
const fn differs(script: &'static str, flock: &'static str, paxos: &'static str) -> Case {
    Case { script, keystrokes: "", flock, paxos }
}

/// Scripts that behave the same under both tools.
const SAME: &[Case] = &[
    // Exit codes.
    same("$LOCK sh -c 'exit 7'; log $?", "7"),
    same("$LOCK sh -c 'kill -TERM $$'; log $?", "143"),
    same("$LOCK sh -c 'kill -INT $$'; log $?", "130"),
    same("$LOCK sh -c 'exit 130'; log $?", "130"),
    // Streams, arguments and ignored signals.
    same("echo in | $LOCK cat >&3; $LOCK sh -c 'echo fd >&3; echo err >&2' 2>&3", "in fd err"),
    same("$LOCK printf '%s|' '' a,b --help -- >&3", "|a,b|--help|--|"),
    same("$LOCK yes | head -n 1 >&3", "y"),
    same("trap '' HUP; $LOCK sh -c 'kill -HUP $$; echo alive >&3'", "alive"),
    // Mutual exclusion, nested locks, and children that outlive the command.
    same("$LOCK sh -c '$TRY true; echo $?' >&3 2>&3; $TRY true; log $?", "9 0"),
    same("$LOCK $OTHER sh -c 'exit 5'; log $?", "5"),
    same("$LOCK sh -c '(sleep 0.5; echo child >&3) &'; $LOCK echo next >&3", "child next"),
    same("$LOCK bash -c 'seq 9999 | tee >(gzip >z) >/dev/null'; $LOCK gzip -t z; log $?", "0"),
    // Ctrl-C.
    interrupted("$LOCK sh -c 'echo begun; exec sleep 600'; log next"),
    interrupted("$LOCK sh -c 'echo begun; exec sleep 600' | cat; log next"),
    interrupted("for n in 1 2; do $LOCK sh -c 'echo begun; exec sleep 600'; log $n; done"),
    interrupted("$LOCK sh -c 'trap exit INT; echo begun; while sleep 0.1; do :; done'; log next"),
    interrupted("$LOCK $OTHER sh -c 'echo begun; exec sleep 600'; log next"),
    interrupted("$LOCK bash -c '(sleep 1; echo begun) & $LOCK true; echo inner >&3'; log next"),
    interrupted(
        r#"$LOCK bash -c '$OTHER sh -c "echo begun; exec sleep 600"; echo inner >&3' | cat"#,
    ),
    // Input from the terminal.
    Case { keystrokes: "one\n", ..same("echo begun; $LOCK $OTHER head -n 1 | cat >&3", "one") },
    Case {
        keystrokes: "one\n",
        ..same("echo begun; $LOCK timeout --foreground 600 head -n 1 | cat >&3", "one")
    },
    Case { keystrokes: "one\n", ..same("echo begun; trap '' TTIN; log $($LOCK head -n 1)", "one") },
    Case {
        keystrokes: "one\ntwo\n",
        ..same("echo begun; $LOCK head -n 1 >&3; read a; log $a", "one two")
    },
];

/// Scripts that show the documented differences.
const DIFFERENT: &[Case] = &[
    // A child must not outlive the lock, and cannot inherit the lock as it inherits a descriptor.
    differs("$LOCK sh -c 'sleep 600 >&- 2>&- & echo $! >pid'; log_state", "runs", "stopped"),
    // The command must not outlive the lock, so `paxos` forwards signals, and the command is
    // stopped if `paxos` is killed.
    differs("start_sleep; kill $!; wait $!; log $?; log_state", "143 runs", "143 stopped"),
    differs(
        "start_sleep; kill -9 $!; wait $!; $TRY true; log $?; $WAIT; log_state",
        "9 runs",
        "9 stopped",
    ),
    // A signal kills `flock`. `paxos` forwards the first signal to the command only, and the second
    // to the command's whole process group.
    differs("serve $LOCK; send HUP", "129 worked", "HUP worked 0"),
    differs("serve $LOCK; send USR1", "138 worked", "USR1 worked 0"),
    differs("serve $LOCK; send TERM", "143 worked", "TERM worked 0"),
    differs("serve $LOCK; send TERM; send TERM", "143 worked", "TERM TERM 0"),
    differs("serve $ALL; send HUP", "129 worked", "HUP 0"),
    // In an orphaned group such as this, the kernel drops the signal unless it is caught.
    differs(
        "serve $LOCK; kill -TTIN $!; [ \"$WAIT\" = true ] || wait_for_log 0",
        "worked 0",
        "TTIN worked 0",
    ),
    // The command has its own process group, so that all its processes can be stopped.
    differs(
        r#"[ "$($LOCK sh -c "$GROUP")" = "$(sh -c "$GROUP")" ] && log own || log other"#,
        "own",
        "other",
    ),
    // `paxos` exits with 127, like a shell, because its exit code 69 means "no quorum".
    differs("$LOCK no-such-program; log $?", "69", "127"),
];

/// The shell code that precedes every script.
const PRELUDE: &str = r#"
exec 3>seen
# Prints the ID of its own process group.
export GROUP='cut -d " " -f 5 /proc/$$/stat'
log() { echo "$@" >&3; }
# Starts a long sleep under the lock, in the background, and saves the sleep's PID.
start_sleep() {
    $LOCK sh -c 'echo $$ >pid; exec sleep 600' >/dev/null 2>&1 &
    until [ -s pid ]; do sleep 0.1; done
}
# Starts a service under the given lock command. The service logs each signal that it receives. Its
# worker process dies from a signal, and otherwise logs "worked" when the script exits.
serve() {
    "$@" bash -c 'for s in HUP USR1 TERM TTIN; do trap "echo $s >&3" $s; done
        sh -c "echo \$\$ >pid; until [ -e go ]; do sleep 0.1; done; echo worked >&3" &
        while kill -0 $!; do wait $!; done; exec 3>&-; touch over' >/dev/null 2>&1 &
    until [ -s pid ]; do sleep 0.1; done
    trap 'touch go; until [ -e over ]; do sleep 0.1; done; log_exit_code' EXIT
}
# Waits for the locking tool, and logs its exit code once.
log_exit_code() { [ "$has_exited" ] || { wait $!; log $?; has_exited=yes; }; }
# Waits until the log has more than $1 lines.
wait_for_log() { until [ "$(wc -l <seen)" -gt "$1" ]; do sleep 0.1; done; }
# Sends a signal to the locking tool. Waits until flock has died, or the service has logged it.
send() {
    [ "$has_exited" ] && return
    lines=$(wc -l <seen); kill -"$1" $!
    if [ "$WAIT" = true ]; then log_exit_code; else wait_for_log "$lines"; fi
}
# Logs whether the process with the saved PID is still running.
log_state() {
    if grep -qs '^[0-9]* ([^)]*) [^Z]' "/proc/$(cat pid)/stat"
    then log runs; kill "$(cat pid)"
    else log stopped
    fi
}
"#;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Tool {
    Flock,
    Paxos,
}

/// Where a script runs.
#[derive(Debug, Clone, Copy)]
struct Environment {
    interpreter: &'static str,
    has_terminal: bool,
}

/// Runs the script in a Unix session and a folder of its own, and returns its log.
fn run_case(
    cluster: &Cluster,
    case: &Case,
    name: &str,
    tool: Tool,
    environment: Environment,
) -> String {
    let Environment { interpreter, has_terminal } = environment;
    let folder = cluster.path(name);
    std::fs::create_dir(&folder).unwrap();
    let start = format!(
        "exec env --default-signal setsid {} {interpreter} -c \"$SCRIPT\"",
        if has_terminal { "--ctty" } else { "" }
    );
    let mut command = shell(cluster, &start);
    command.current_dir(&folder).env("SCRIPT", format!("{PRELUDE}{}", case.script));
    let commands = if tool == Tool::Flock {
        ["flock a", "flock b", "flock -n -E 9 a", "true", "flock a"].map(str::to_owned)
    } else {
        let suffixes =
            ["a --", "b --", "a --wait 0s -q -E 9 --", "a -- true", "a --signal-group --"];
        suffixes.map(|suffix| format!("paxos lock {name}-{suffix}"))
    };
    command.envs(["LOCK", "OTHER", "TRY", "WAIT", "ALL"].into_iter().zip(commands));
    if has_terminal {
        let mut terminal = TerminalProcess::start(command);
        if !case.keystrokes.is_empty() {
            terminal.until_shown("begun");
            terminal.press(case.keystrokes.as_bytes());
        }
        terminal.finish();
    } else {
        run(&mut command, b"");
    }
    let text = std::fs::read_to_string(folder.join("seen")).unwrap();
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
#[ignore = "long, so .ci/run runs it; see the tests of locks and processes"]
fn paxos_lock_differs_from_flock_only_as_documented() {
    let is_missing = |program: &&str| Command::new(program).arg("--version").output().is_err();
    if let Some(program) = ["bash", "dash", "flock", "setsid", "gzip"].into_iter().find(is_missing)
    {
        return skip(&format!("{program} is not installed"));
    }
    let _permit = permit::ordinary();
    let cluster = &Cluster::start();
    std::thread::scope(|scope| {
        for (interpreter, has_terminal) in
            [("bash", true), ("bash", false), ("dash", true), ("dash", false)]
        {
            let environment = Environment { interpreter, has_terminal };
            scope.spawn(move || {
                let cases = SAME.iter().chain(DIFFERENT).enumerate();
                for (number, case) in
                    cases.filter(|(_, case)| has_terminal || case.keystrokes.is_empty())
                {
                    let logs = [Tool::Flock, Tool::Paxos].map(|tool| {
                        let name = format!("{interpreter}-{has_terminal}-{number}-{tool:?}");
                        run_case(cluster, case, &name, tool, environment)
                    });
                    assert_eq!(logs, [case.flock, case.paxos], "{environment:?}: {}", case.script);
                }
            });
        }
    });
}
