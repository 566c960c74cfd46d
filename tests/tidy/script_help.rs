//! Checks that every file directly in `scripts/`, except the index, is a script that prints its
//! usage for `--help` and does nothing else.
//!
//! A script that ignores `--help` must do no harm, so a copy runs in a temporary folder, without
//! the sources and with only the programs in [`HARMLESS`]. An attempt to run another program
//! creates a marker file, even if the script hides the error. Any new file counts as a side effect.

use crate::{SCRIPT_INDEX, Violation, assert_no_violations};
use std::collections::BTreeMap;
use std::env;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::sync_channel;
use std::time::{Duration, SystemTime};
use support::skip::skip;

/// The programs that a shell script may call to print its usage.
const HARMLESS: [&str; 3] = ["dirname", "realpath", "sed"];

/// Far longer than printing the usage takes, even on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Bash loads this before a script. It creates a marker file when a program is not found.
const BASH_GUARD: &str =
    r#"command_not_found_handle() { : >"$HOME/called-${1##*/}"; return 127; }"#;

/// Python loads this before a script. It creates a marker file and exits when the script opens a
/// socket or starts a process.
const PYTHON_GUARD: &str = r#"
import os, sys
def guard(event, _arguments):
    if event.startswith(("socket.", "subprocess.", "os.exec", "os.fork", "os.system")):
        open(os.environ["HOME"] + "/called-" + event, "w").close()
        os._exit(127)
sys.addaudithook(guard)
"#;

/// Returns the real Python interpreter, because `python3` may be a wrapper that needs the
/// environment.
fn find_python() -> Option<PathBuf> {
    let result = Command::new("python3").args(["-c", "import sys; print(sys.executable)"]).output();
    let output = result.ok().filter(|output| output.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).trim().into())
}

/// Checks each file directly in the folder `scripts`, except the index.
fn help_violations(scripts: &Path, python: &Path) -> Vec<Violation> {
    let sandbox = Sandbox::new(scripts);
    let mut paths = modification_times(scripts);
    paths.retain(|path, _| path.parent() == Some(scripts) && path.is_file());
    paths.retain(|path, _| path.file_name() != Path::new(SCRIPT_INDEX).file_name());
    assert!(!paths.is_empty(), "{} has no scripts", scripts.display());
    let mut violations = Vec::new();
    for path in paths.keys() {
        let bytes = fs::read(path).unwrap();
        let name = path.file_name().unwrap().to_str().unwrap();
        let problem = if bytes.starts_with(b"#!/usr/bin/env bash\n") {
            let (bash, variants) = (find_program("bash"), ["--help", "-h", "run --help"]);
            variants.iter().find_map(|args| sandbox.check_help(&bash, name, args))
        } else if bytes.starts_with(b"#!/usr/bin/env python3\n") {
            ["--help", "-h"].iter().find_map(|args| sandbox.check_help(python, name, args))
        } else {
            Some("is not a bash or python3 script; move it to a folder NAME.d".to_owned())
        };
        violations.extend(problem.map(|message| Violation {
            path: format!("scripts/{name}"),
            line: 1,
            message,
        }));
    }
    violations
}

/// A copy of the scripts in `root`, and in `tools` the only programs that they can find.
struct Sandbox {
    root: tempfile::TempDir,
    tools: tempfile::TempDir,
}

impl Sandbox {
    fn new(scripts: &Path) -> Sandbox {
        let (root, tools) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        for path in modification_times(scripts).keys().filter(|path| path.is_file()) {
            let copy = root.path().join("scripts").join(path.strip_prefix(scripts).unwrap());
            fs::create_dir_all(copy.parent().unwrap()).unwrap();
            fs::copy(path, copy).unwrap();
        }
        for name in HARMLESS {
            std::os::unix::fs::symlink(find_program(name), tools.path().join(name)).unwrap();
        }
        fs::write(tools.path().join("guard.sh"), BASH_GUARD).unwrap();
        fs::write(tools.path().join("sitecustomize.py"), PYTHON_GUARD).unwrap();
        Sandbox { root, tools }
    }

    /// Runs the script with the arguments `args`, and describes any violation.
    fn check_help(&self, interpreter: &Path, name: &str, args: &str) -> Option<String> {
        let (root, tools) = (self.root.path(), self.tools.path());
        let before = modification_times(root);
        let mut command = Command::new(interpreter);
        // Run from `scripts/`, to catch a script that uses its relative path after changing
        // directory.
        command.current_dir(root.join("scripts")).arg(format!("./{name}")).args(args.split(' '));
        command.env_clear().envs([("HOME", root), ("TMPDIR", root)]);
        command.envs([("PATH", tools), ("PYTHONPATH", tools)]).env("PYTHONUTF8", "1");
        command.env("BASH_ENV", tools.join("guard.sh"));
        let output = run(&mut command);
        let mut changed = modification_times(root);
        changed.retain(|path, time| before.get(path) != Some(time));
        // Remove new marker files, because the next script may call the same program.
        changed
            .keys()
            .filter(|path| !before.contains_key(*path))
            .for_each(|path| _ = fs::remove_file(path));
        let effects: Vec<_> = changed.keys().filter_map(|path| path.file_name()).collect();
        let problem = match output {
            _ if !effects.is_empty() => format!("has side effects: {effects:?}"),
            Err(problem) => problem,
            Ok(usage) if usage.contains(name) => return None,
            Ok(_) => "prints no usage with the script's name".to_owned(),
        };
        let advice = "start the script with scripts/sourced.d/help.sh or argparse";
        Some(format!("`{args}` {problem}; {advice}"))
    }
}

/// Returns the standard output of a command. It is an error if the command fails, times out, or
/// writes to standard error.
fn run(command: &mut Command) -> Result<String, String> {
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("the interpreter starts");
    let (stdout, stderr) = (child.stdout.take().unwrap(), child.stderr.take().unwrap());
    let (sender, receiver) = sync_channel(1);
    std::thread::spawn(move || {
        let texts = [io::read_to_string(stdout), io::read_to_string(stderr)];
        _ = sender.send(texts.map(Result::unwrap_or_default));
    });
    let texts = receiver.recv_timeout(TIMEOUT).inspect_err(|_| _ = child.kill());
    let status = child.wait().expect("the script was started");
    let [usage, errors] = texts.map_err(|_| "does not exit".to_owned())?;
    if status.success() && errors.is_empty() {
        return Ok(usage);
    }
    Err(format!("exits with {status}, and the error {:?}", errors.lines().next().unwrap_or("")))
}

fn find_program(name: &str) -> PathBuf {
    let folders = env::var_os("PATH").unwrap_or_default();
    let mut paths = env::split_paths(&folders).map(|folder| folder.join(name));
    paths.find(|path| path.is_file()).unwrap_or_else(|| panic!("{name} is not on the PATH"))
}

/// Returns the modification time of each file and folder below `folder`.
fn modification_times(folder: &Path) -> BTreeMap<PathBuf, SystemTime> {
    let mut times = BTreeMap::new();
    for entry in fs::read_dir(folder).unwrap().map(Result::unwrap) {
        let metadata = entry.metadata().unwrap();
        if metadata.is_dir() {
            times.extend(modification_times(&entry.path()));
        }
        times.insert(entry.path(), metadata.modified().unwrap());
    }
    times
}

#[test]
fn every_script_prints_its_usage_and_does_nothing_else() {
    let Some(python) = find_python() else { return skip("the test needs python3") };
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts");
    assert_no_violations(&help_violations(&folder, &python));
}

#[test]
fn a_script_that_mishandles_help_is_detected() {
    let Some(python) = find_python() else { return skip("the test needs python3") };
    // Each case has the script's interpreter and text, and a part of the expected message.
    for (interpreter, text, expected) in [
        ("bash", "echo $0", None),
        ("bash", "cargo build 2>/dev/null; echo $0", Some("called-cargo")),
        ("bash", "echo >../result; echo $0", Some("result")),
        ("bash", "echo $0; exit 64", Some("64")),
        ("bash", "echo $0 >&2", Some("the error")),
        ("bash", "echo done", Some("no usage")),
        ("bash", "[ $1 != run ] || ssh; echo $0", Some("`run --help`")),
        ("python3", "print(__file__)", None),
        ("python3", "import os; os.system('true'); print(__file__)", Some("called-os")),
        ("perl", "", Some("is not a bash or python3 script")),
    ] {
        let folder = tempfile::tempdir().unwrap();
        let script = format!("#!/usr/bin/env {interpreter}\n{text}\n");
        fs::write(folder.path().join("new-script"), script).unwrap();
        let message =
            help_violations(folder.path(), &python).pop().map(|violation| violation.message);
        let is_expected = match (&message, expected) {
            (Some(message), Some(expected)) => message.contains(expected),
            (message, expected) => message.is_none() && expected.is_none(),
        };
        assert!(is_expected, "{text}: {message:?}");
    }
}

#[test]
fn the_index_is_the_only_file_that_need_not_be_a_script() {
    let folder = tempfile::tempdir().unwrap();
    for name in ["README.md", "NOTES.md"] {
        fs::write(folder.path().join(name), "# Text\n").unwrap();
    }
    let violations = help_violations(folder.path(), Path::new("python3"));
    let paths: Vec<&str> = violations.iter().map(|violation| violation.path.as_str()).collect();
    assert_eq!(paths, ["scripts/NOTES.md"]);
}
