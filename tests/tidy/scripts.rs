//! Checks that every file directly in `scripts/` prints its usage for `--help` and does nothing
//! else.
//!
//! A script that ignores `--help` must do no harm, so a copy runs in a temporary folder, without
//! the sources and with only the programs in [`HARMLESS`]. An attempt to run another program
//! creates a marker file, even if the script hides the error. Any new file counts as a side effect.

use super::Violation;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::sync_channel;
use std::time::{Duration, SystemTime};
use std::{env, fs, io};

/// The programs that a shell script may call to print its usage.
const HARMLESS: [&str; 3] = ["dirname", "realpath", "sed"];

/// Far more than printing takes, even on a busy machine.
const PATIENCE: Duration = Duration::from_secs(30);

/// Bash loads this before a script.
const BASH_GUARD: &str =
    r#"command_not_found_handle() { : >"$HOME/called-${1##*/}"; return 127; }"#;

/// Python loads this before a script.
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
pub fn find_python() -> Option<PathBuf> {
    let asked = Command::new("python3").args(["-c", "import sys; print(sys.executable)"]).output();
    let answer = asked.ok().filter(|answer| answer.status.success())?;
    Some(String::from_utf8_lossy(&answer.stdout).trim().into())
}

/// Runs each file directly in the folder `scripts`.
pub fn help(scripts: &Path, python: &Path) -> Vec<Violation> {
    let sandbox = Sandbox::new(scripts);
    let mut paths = list(scripts);
    paths.retain(|path, _| path.parent() == Some(scripts) && path.is_file());
    assert!(!paths.is_empty(), "{} has no scripts", scripts.display());
    let mut violations = Vec::new();
    for path in paths.keys() {
        let bytes = fs::read(path).unwrap();
        let name = path.file_name().unwrap().to_str().unwrap();
        let fault = if bytes.starts_with(b"#!/usr/bin/env bash\n") {
            let (bash, forms) = (find_program("bash"), ["--help", "-h", "run --help"]);
            forms.iter().find_map(|words| sandbox.fault(&bash, name, words))
        } else if bytes.starts_with(b"#!/usr/bin/env python3\n") {
            ["--help", "-h"].iter().find_map(|words| sandbox.fault(python, name, words))
        } else {
            Some("is no script for bash or python3; move it to a folder NAME.d".to_owned())
        };
        violations.extend(fault.map(|what| Violation {
            path: format!("scripts/{name}"),
            line: 1,
            what,
        }));
    }
    violations
}

/// A temporary folder with a copy of the scripts, and the only programs that they find.
struct Sandbox {
    root: tempfile::TempDir,
    tools: tempfile::TempDir,
}

impl Sandbox {
    fn new(scripts: &Path) -> Sandbox {
        let (root, tools) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        for path in list(scripts).keys().filter(|path| path.is_file()) {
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

    /// Runs the script with the arguments `words`, and describes any violation.
    fn fault(&self, interpreter: &Path, name: &str, words: &str) -> Option<String> {
        let (root, tools) = (self.root.path(), self.tools.path());
        let before = list(root);
        let mut command = Command::new(interpreter);
        // Run from `scripts/`, to catch a script that uses its relative path after changing
        // directory.
        command.current_dir(root.join("scripts")).arg(format!("./{name}")).args(words.split(' '));
        command.env_clear().envs([("HOME", root), ("TMPDIR", root)]);
        command.envs([("PATH", tools), ("PYTHONPATH", tools)]).env("PYTHONUTF8", "1");
        command.env("BASH_ENV", tools.join("guard.sh"));
        let answer = run(&mut command);
        let mut changed = list(root);
        changed.retain(|path, time| before.get(path) != Some(time));
        // Remove new marker files, because the next script may call the same program.
        changed
            .keys()
            .filter(|path| !before.contains_key(*path))
            .for_each(|path| _ = fs::remove_file(path));
        let effects: Vec<_> = changed.keys().filter_map(|path| path.file_name()).collect();
        let fault = match answer {
            _ if !effects.is_empty() => format!("has effects: {effects:?}"),
            Err(fault) => fault,
            Ok(usage) if usage.contains(name) => return None,
            Ok(_) => "prints no usage with the script's name".to_owned(),
        };
        Some(format!("`{words}` {fault}; use scripts/sourced.d/help.sh, or argparse, first of all"))
    }
}

/// The standard output of a command that succeeds in time, with nothing on standard error.
fn run(command: &mut Command) -> Result<String, String> {
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("the interpreter starts");
    let (stdout, stderr) = (child.stdout.take().unwrap(), child.stderr.take().unwrap());
    let (sender, receiver) = sync_channel(1);
    std::thread::spawn(move || {
        let texts = [io::read_to_string(stdout), io::read_to_string(stderr)];
        _ = sender.send(texts.map(Result::unwrap_or_default));
    });
    let texts = receiver.recv_timeout(PATIENCE).inspect_err(|_| _ = child.kill());
    let status = child.wait().expect("the script was started");
    let [usage, errors] = texts.map_err(|_| "does not end".to_owned())?;
    if status.success() && errors.is_empty() {
        return Ok(usage);
    }
    Err(format!("ends with {status}, and the error {:?}", errors.lines().next().unwrap_or("")))
}

fn find_program(name: &str) -> PathBuf {
    let folders = env::var_os("PATH").unwrap_or_default();
    let mut paths = env::split_paths(&folders).map(|folder| folder.join(name));
    paths.find(|path| path.is_file()).unwrap_or_else(|| panic!("{name} is not on the PATH"))
}

/// Each file and folder below a folder, and when it was last changed.
fn list(folder: &Path) -> BTreeMap<PathBuf, SystemTime> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(folder).unwrap().map(Result::unwrap) {
        let metadata = entry.metadata().unwrap();
        if metadata.is_dir() {
            found.extend(list(&entry.path()));
        }
        found.insert(entry.path(), metadata.modified().unwrap());
    }
    found
}
