//! Runs child processes, and makes sure that none outlives its test.

use crate::wait::poll_within;
use std::fs;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

/// The timeout for a whole command. `paxos-ctl` allows a minute for each node that it restarts, and
/// it copies and hashes binaries while other tests compete for the CPUs.
pub const COMMAND_TIMEOUT: Duration = Duration::from_secs(180);

/// The result of a finished command.
#[derive(Debug)]
pub struct CommandOutput {
    /// The exit status.
    pub status: ExitStatus,
    /// Standard output.
    pub stdout: Vec<u8>,
    /// Standard error.
    pub stderr: Vec<u8>,
    /// How long the process ran.
    pub took: Duration,
}

impl CommandOutput {
    /// Returns the exit code, or -1 if a signal killed the process.
    pub fn code(&self) -> i32 {
        self.status.code().unwrap_or(-1)
    }

    /// Standard output as text.
    pub fn stdout(&self) -> String {
        String::from_utf8_lossy(&self.stdout).into_owned()
    }

    /// Standard output followed by standard error, as text.
    pub fn output(&self) -> String {
        format!("{}{}", self.stdout(), String::from_utf8_lossy(&self.stderr))
    }

    /// Panics unless the command exited with this code.
    #[track_caller]
    pub fn expect(self, code: i32) -> CommandOutput {
        assert_eq!(self.code(), code, "{}", self.output());
        self
    }

    /// Parses standard output as JSON. If the command printed progress events, returns the last
    /// line.
    #[track_caller]
    pub fn json(&self) -> serde_json::Value {
        if let Ok(value) = serde_json::from_slice(&self.stdout) {
            return value;
        }
        let mut events = self.events();
        let result = events
            .pop()
            .unwrap_or_else(|| panic!("the command printed nothing: {}", self.output()));
        let other_lines = events.iter().filter(|event| !event["event"].is_string());
        assert_eq!(other_lines.count(), 0, "expected only progress events: {}", self.output());
        result
    }

    /// Parses standard output as one JSON object per line.
    #[track_caller]
    pub fn events(&self) -> Vec<serde_json::Value> {
        let parse = |line: &str| match serde_json::from_str(line) {
            Ok(value) => value,
            Err(error) => panic!("invalid JSON ({error}): {}", self.output()),
        };
        self.stdout().lines().map(parse).collect()
    }
}

/// Runs a command to completion with this standard input. Kills it after [`COMMAND_TIMEOUT`].
#[track_caller]
pub fn run(command: &mut Command, input: &[u8]) -> CommandOutput {
    let started = Instant::now();
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = match command.spawn() {
        Ok(child) => ChildGuard(child),
        Err(error) => panic!("{command:?} cannot be started: {error}"),
    };
    let mut stdin = child.0.stdin.take().expect("the stream is piped");
    let mut stdout = child.0.stdout.take().expect("the stream is piped");
    let mut stderr = child.0.stderr.take().expect("the stream is piped");
    let input = input.to_vec();
    let writer = std::thread::spawn(move || stdin.write_all(&input));
    let stdout_reader = std::thread::spawn(move || {
        let mut bytes = Vec::new();
        stdout.read_to_end(&mut bytes).map(|_| bytes).expect("a pipe can be read")
    });
    let stderr_reader = std::thread::spawn(move || {
        let mut bytes = Vec::new();
        stderr.read_to_end(&mut bytes).map(|_| bytes).expect("a pipe can be read")
    });
    let status = poll_within(COMMAND_TIMEOUT, &format!("{command:?} exits"), || {
        child.0.try_wait().expect("a child can be waited for")
    });
    let took = started.elapsed();
    // The command may exit without reading all of its input.
    let _broken_pipe = writer.join().expect("writing does not panic");
    let stdout = stdout_reader.join().expect("reading does not panic");
    let stderr = stderr_reader.join().expect("reading does not panic");
    CommandOutput { status, stdout, stderr, took }
}

/// A child process that is killed when this value is dropped.
pub struct ChildGuard(pub Child);

impl ChildGuard {
    /// Waits until this `paxos-ctl` has begun a step, and panics if it exits first. Earlier steps
    /// may copy binaries, so the timeout is `COMMAND_TIMEOUT`.
    pub fn wait_for_step(&mut self, step: &str, mut has_begun: impl FnMut() -> bool) {
        poll_within(COMMAND_TIMEOUT, &format!("the controller begins \"{step}\""), || {
            match (self.0.try_wait().expect("the child can be waited for"), has_begun()) {
                (Some(status), false) => {
                    panic!("the controller exited before \"{step}\": {status}")
                }
                (_, has_begun) => has_begun.then_some(()),
            }
        });
    }
}

impl Drop for ChildGuard {
    fn drop(&mut self) {
        let _already_exited = self.0.kill();
        let _already_exited = self.0.wait();
    }
}

/// Returns a path in the directory of the programs that Cargo built with the running test. The test
/// program itself is below that directory, in `build/PACKAGE/HASH/out`.
fn build_path(name: &str) -> PathBuf {
    let test_program = std::env::current_exe().expect("the test program has a path");
    test_program.ancestors().nth(5).expect("the test is in a build directory").join(name)
}

/// Returns the path of a stripped `paxos-ctl`, or of the original if `strip` is missing. Debug
/// information makes up most of the binary, which is copied to every node. Set `PAXOS_TEST_CTL` to
/// test another build with the same clients.
pub fn paxos_ctl() -> &'static Path {
    static PROGRAM: OnceLock<PathBuf> = OnceLock::new();
    PROGRAM.get_or_init(|| {
        let other = std::env::var_os("PAXOS_TEST_CTL");
        let original = other.map_or_else(|| build_path("paxos-ctl"), PathBuf::from);
        let directory = &build_path("tests");
        fs::create_dir_all(directory).expect("the build directory is writable");
        let (copy, temporary) = (directory.join("paxos-ctl"), std::process::id().to_string());
        let mut strip = Command::new("strip");
        strip.current_dir(directory).args(["--strip-all", "-o", &temporary]).arg(&original);
        let is_stripped = strip.stderr(Stdio::null()).status().is_ok_and(|status| status.success());
        // Keep an identical copy, because another test program may be running it. A `paxos-ctl`
        // whose file has been replaced cannot install itself on a node.
        let stripped = directory.join(temporary);
        let install = || match fs::read(&stripped).ok() == fs::read(&copy).ok() {
            true => fs::remove_file(&stripped),
            false => fs::rename(&stripped, &copy),
        };
        match is_stripped && install().is_ok() {
            true => copy,
            false => original,
        }
    })
}
