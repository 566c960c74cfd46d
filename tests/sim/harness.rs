//! Runs the simulator under `cargo test`. Each scenario becomes a test that runs a fraction of its
//! seeds, or all of them if `PAXOS_TEST_ALL_SEEDS` is set, as it is in `.ci/run`.
//!
//! Each scenario runs in a child process, through the normal command line. This captures its
//! output, and keeps a deliberately enabled bug from affecting other tests.

use crate::catalog::{SCENARIOS, TESTS};
use libtest_mimic::{Arguments, Failed, Trial};
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};

pub fn run() -> ExitCode {
    let arguments = Arguments::from_args();
    let shows_output = arguments.nocapture;
    let child = |name, flags| Trial::test(name, move || run_child(flags, shows_output));
    let mut trials: Vec<Trial> = SCENARIOS
        .iter()
        .map(|scenario| child(scenario.name, ["--scenario", scenario.name]))
        .collect();
    if cfg!(feature = "planted") {
        trials.push(child("planted_bugs_are_found", ["--hunt", "all"]));
    }
    trials.extend(TESTS.iter().map(|test| {
        Trial::test(test.name, || {
            (test.run)();
            Ok(())
        })
    }));
    libtest_mimic::run(&arguments, trials).exit_code()
}

/// Runs this executable as `paxos-sim` with a flag and its value, and fails if it does.
fn run_child(flags: [&str; 2], shows_output: bool) -> Result<(), Failed> {
    let mut command = Command::new(std::env::current_exe()?);
    // Keep freed memory, because the next seed needs it again.
    command.env("MIMALLOC_PURGE_DELAY", "-1");
    if shows_output {
        command.stdout(Stdio::inherit()).stderr(Stdio::inherit());
    }
    if flags[0] == "--scenario" && std::env::var_os("PAXOS_TEST_ALL_SEEDS").is_none() {
        command.arg("--slice");
    }
    let output = command.args(flags).output()?;
    if output.status.success() {
        return Ok(());
    }
    let printed = [output.stdout, output.stderr].concat();
    Err(format!("{}{}", String::from_utf8_lossy(&printed), output.status).into())
}

/// Checks that no simulator file uses `#[test]`. Without the standard harness, the compiler
/// silently drops such functions.
pub fn no_test_is_hidden_behind_an_attribute() {
    let mut paths = vec![Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/sim")];
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            paths.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = std::fs::read_to_string(&path).unwrap();
            let is_hidden = text.lines().any(|line| line.trim() == "#[test]");
            assert!(!is_hidden, "a test in {} never runs; list it in catalog.rs", path.display());
        }
    }
}
