//! Runs the same scripts under `flock` and under `paxos lock`, in bash and dash, with and without a
//! terminal. `docs/reference/signals.md` lists the differences.

use super::shell;
use crate::permit;
use std::process::Command;
use support::skip::skip;
use support::terminal::TerminalProcess;
use support::{Cluster, run};

/// A script and its expected output (on descriptor 3) under each tool. In the script, `$LOCK` and
/// `$OTHER` each wait for a different lock, and `$TRY` exits with 9 if the lock of `$LOCK` is held.
struct Case {
    script: &'static str,
    /// Keystrokes to send once the script has printed `begun`. They require a terminal.
    keys: &'static str,
    flock: &'static str,
    paxos: &'static str,
}

const fn same(script: &'static str, seen: &'static str) -> Case {
    Case { script, keys: "", flock: seen, paxos: seen }
}

/// Builds a case whose script is interrupted by Ctrl-C before its last step.
const fn stops(script: &'static str) -> Case {
    Case { keys: "\x03", ..same(script, "") }
}

/// Builds a case in which a parent process logs each signal, and its worker dies if signalled.
const fn signalled(script: &'static str, flock: &'static str, paxos: &'static str) -> Case {
    Case { script, keys: "", flock, paxos }
}

const SAME: &[Case] = &[
    same("$LOCK sh -c 'exit 7'; say $?", "7"),
    same("$LOCK sh -c 'kill -TERM $$'; say $?", "143"),
    same("$LOCK sh -c 'kill -INT $$'; say $?", "130"),
    same("$LOCK sh -c 'exit 130'; say $?", "130"),
    same("echo in | $LOCK cat >&3; $LOCK sh -c 'echo fd >&3; echo err >&2' 2>&3", "in fd err"),
    same("$LOCK printf '%s|' '' a,b --help -- >&3", "|a,b|--help|--|"),
    same("$LOCK yes | head -n 1 >&3", "y"),
    same("trap '' HUP; $LOCK sh -c 'kill -HUP $$; echo alive >&3'", "alive"),
    same("$LOCK sh -c '$TRY true; echo $?' >&3 2>&3; $TRY true; say $?", "9 0"),
    same("$LOCK $OTHER sh -c 'exit 5'; say $?", "5"),
    same("$LOCK sh -c '(sleep 0.5; echo child >&3) &'; $LOCK echo next >&3", "child next"),
    same("$LOCK bash -c 'seq 9999 | tee >(gzip >z) >/dev/null'; $LOCK gzip -t z; say $?", "0"),
    stops("$LOCK sh -c 'echo begun; exec sleep 600'; say next"),
    stops("$LOCK sh -c 'echo begun; exec sleep 600' | cat; say next"),
    stops("for n in 1 2; do $LOCK sh -c 'echo begun; exec sleep 600'; say $n; done"),
    stops("$LOCK sh -c 'trap exit INT; echo begun; while sleep 0.1; do :; done'; say next"),
    stops("$LOCK $OTHER sh -c 'echo begun; exec sleep 600'; say next"),
    stops("$LOCK bash -c '(sleep 1; echo begun) & $LOCK true; echo inner >&3'; say next"),
    stops(r#"$LOCK bash -c '$OTHER sh -c "echo begun; exec sleep 600"; echo inner >&3' | cat"#),
    Case { keys: "one\n", ..same("echo begun; $LOCK $OTHER head -n 1 | cat >&3", "one") },
    Case {
        keys: "one\n",
        ..same("echo begun; $LOCK timeout --foreground 600 head -n 1 | cat >&3", "one")
    },
    Case { keys: "one\n", ..same("echo begun; trap '' TTIN; say $($LOCK head -n 1)", "one") },
    Case {
        keys: "one\ntwo\n",
        ..same("echo begun; $LOCK head -n 1 >&3; read a; say $a", "one two")
    },
];

const DIFFERENT: &[Case] = &[
    // A child must not outlive the lock, and cannot inherit the lock as it inherits a descriptor.
    Case {
        paxos: "stopped",
        ..same("$LOCK sh -c 'sleep 600 >&- 2>&- & echo $! >pid'; fate", "runs")
    },
    // The command must not outlive the lock, so `paxos` forwards signals, and the command is
    // stopped if `paxos` is killed.
    Case { paxos: "143 stopped", ..same("sleeper; kill $!; wait $!; say $?; fate", "143 runs") },
    Case {
        paxos: "9 stopped",
        ..same("sleeper; kill -9 $!; wait $!; $TRY true; say $?; $WAIT; fate", "9 runs")
    },
    // A signal kills `flock`. `paxos` forwards the first signal to the command only, and the second
    // to the command's whole process group.
    signalled("serve $LOCK; send HUP", "129 worked", "HUP worked 0"),
    signalled("serve $LOCK; send USR1", "138 worked", "USR1 worked 0"),
    signalled("serve $LOCK; send TERM", "143 worked", "TERM worked 0"),
    signalled("serve $LOCK; send TERM; send TERM", "143 worked", "TERM TERM 0"),
    signalled("serve $ALL; send HUP", "129 worked", "HUP 0"),
    // In an orphaned group such as this, the kernel drops the signal unless it is caught.
    signalled(
        "serve $LOCK; kill -TTIN $!; [ \"$WAIT\" = true ] || heard 0",
        "worked 0",
        "TTIN worked 0",
    ),
    // The command has its own process group, so that all its processes can be stopped.
    Case {
        paxos: "other",
        ..same(
            r#"[ "$($LOCK sh -c "$GROUP")" = "$(sh -c "$GROUP")" ] && say own || say other"#,
            "own",
        )
    },
    // `paxos` exits with 127, like a shell, because its exit code 69 means "no quorum".
    Case { paxos: "127", ..same("$LOCK no-such-program; say $?", "69") },
];

const PRELUDE: &str = r#"
exec 3>seen
export GROUP='cut -d " " -f 5 /proc/$$/stat'
say() { echo "$@" >&3; }
sleeper() {
    $LOCK sh -c 'echo $$ >pid; exec sleep 600' >/dev/null 2>&1 &
    until [ -s pid ]; do sleep 0.1; done
}
serve() {
    "$@" bash -c 'for s in HUP USR1 TERM TTIN; do trap "echo $s >&3" $s; done
        sh -c "echo \$\$ >pid; until [ -e go ]; do sleep 0.1; done; echo worked >&3" &
        while kill -0 $!; do wait $!; done; exec 3>&-; touch over' >/dev/null 2>&1 &
    until [ -s pid ]; do sleep 0.1; done
    trap 'touch go; until [ -e over ]; do sleep 0.1; done; ended' EXIT
}
ended() { [ "$has_ended" ] || { wait $!; say $?; has_ended=yes; }; }
heard() { until [ "$(wc -l <seen)" -gt "$1" ]; do sleep 0.1; done; }
send() {
    [ "$has_ended" ] && return
    lines=$(wc -l <seen); kill -"$1" $!
    if [ "$WAIT" = true ]; then ended; else heard "$lines"; fi
}
fate() {
    if grep -qs '^[0-9]* ([^)]*) [^Z]' "/proc/$(cat pid)/stat"
    then say runs; kill "$(cat pid)"
    else say stopped
    fi
}
"#;

/// Runs the script in a session and a folder of its own.
fn seen(cluster: &Cluster, case: &Case, name: &str, is_flock: bool, way: (&str, bool)) -> String {
    let (interpreter, has_terminal) = way;
    let folder = cluster.path(name);
    std::fs::create_dir(&folder).unwrap();
    let start = format!(
        "exec env --default-signal setsid {} {interpreter} -c \"$SCRIPT\"",
        if has_terminal { "--ctty" } else { "" }
    );
    let mut command = shell(cluster, &start);
    command.current_dir(&folder).env("SCRIPT", format!("{PRELUDE}{}", case.script));
    let words = if is_flock {
        ["flock a", "flock b", "flock -n -E 9 a", "true", "flock a"].map(str::to_owned)
    } else {
        let ends = ["a --", "b --", "a --wait 0s -q -E 9 --", "a -- true", "a --signal-group --"];
        ends.map(|end| format!("paxos lock {name}-{end}"))
    };
    command.envs(["LOCK", "OTHER", "TRY", "WAIT", "ALL"].into_iter().zip(words));
    if has_terminal {
        let mut terminal = TerminalProcess::start(command);
        if !case.keys.is_empty() {
            terminal.until_shown("begun");
            terminal.press(case.keys.as_bytes());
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
fn paxos_lock_differs_from_flock_only_where_the_table_says() {
    let is_missing = |program: &&str| Command::new(program).arg("--version").output().is_err();
    if let Some(program) = ["bash", "dash", "flock", "setsid", "gzip"].into_iter().find(is_missing)
    {
        return skip(&format!("{program} is not installed"));
    }
    let _permit = permit::ordinary();
    let cluster = &Cluster::start();
    std::thread::scope(|scope| {
        for way in [("bash", true), ("bash", false), ("dash", true), ("dash", false)] {
            scope.spawn(move || {
                let cases = SAME.iter().chain(DIFFERENT).enumerate();
                for (number, case) in cases.filter(|(_, case)| way.1 || case.keys.is_empty()) {
                    let both = [true, false].map(|is_flock| {
                        let name = format!("{}-{}-{number}-{is_flock}", way.0, way.1);
                        seen(cluster, case, &name, is_flock, way)
                    });
                    assert_eq!(both, [case.flock, case.paxos], "{way:?}: {}", case.script);
                }
            });
        }
    });
}
