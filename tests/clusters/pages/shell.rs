//! A reader's shell, in a temporary directory that looks like a built clone of the repository.

use crate::stable_leader;
use rustix::process::{Pid, Signal, kill_process_group};
use std::fs;
use std::io::Write;
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use support::{COMMAND_TIMEOUT, ChildGuard, Cluster, free_port, paxos_ctl, poll_within};

pub struct Shell {
    bash: ChildGuard,
    /// Owns the directory, and kills the nodes in it when it is dropped.
    clone: Cluster,
    commands_run: usize,
}

impl Shell {
    pub fn open() -> Shell {
        let repository = Path::new(env!("CARGO_MANIFEST_DIR"));
        let clone = Cluster::undeployed(Vec::new());
        for folder in ["home", "inventory", "target/release"] {
            fs::create_dir_all(clone.path(folder)).unwrap();
        }
        symlink(paxos_ctl(), clone.path("target/release/paxos-ctl")).unwrap();
        symlink(env!("CARGO_BIN_EXE_paxos"), clone.path("target/release/paxos")).unwrap();
        symlink(repository.join("examples"), clone.path("examples")).unwrap();
        let [local, roles] = ["inventory/local.yaml", "inventory/local-roles.yaml"];
        let read = |name| with_free_ports(&fs::read_to_string(repository.join(name)).unwrap());
        fs::write(clone.path(local), read(local)).unwrap();
        // `verify` fails if other tests delay this cluster's leader until it is replaced.
        fs::write(clone.path(roles), stable_leader::inventory(&read(roles))).unwrap();
        let mut bash = Command::new("bash");
        bash.current_dir(clone.path("")).stdin(Stdio::piped()).process_group(0).env_clear();
        bash.env("PATH", std::env::var_os("PATH").unwrap()).env("HOME", clone.path("home"));
        bash.env("PYTHONDONTWRITEBYTECODE", "1");
        Shell { bash: ChildGuard(bash.spawn().unwrap()), clone, commands_run: 0 }
    }

    /// Returns the exit code of a command line, and its standard output and error together.
    /// Variables, background jobs and `$?` carry over to the next command.
    pub fn run(&mut self, command: &str) -> (i32, String) {
        self.commands_run += 1;
        let [output, exit] = ["output", "exit"].map(|name| format!("{name}{}", self.commands_run));
        let script = format!(
            "{{ {command}\n}} </dev/null >{output} 2>&1; code=$?; echo $code >{exit}; (exit $code)"
        );
        writeln!(self.bash.0.stdin.as_ref().unwrap(), "{script}").unwrap();
        let code = poll_within(COMMAND_TIMEOUT, &format!("`{command}` exits"), || {
            fs::read_to_string(self.clone.path(&exit)).ok()?.trim().parse().ok()
        });
        (code, fs::read_to_string(self.clone.path(&output)).unwrap())
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        let _may_have_exited = kill_process_group(Pid::from_child(&self.bash.0), Signal::KILL);
    }
}

/// The reader's own cluster may be using the inventory's ports while the tests run.
fn with_free_ports(inventory: &str) -> String {
    const PORT: &str = "paxos_port: ";
    let mut parts = inventory.split(PORT);
    let start = parts.next().unwrap().replace("  vars:\n", "  vars:\n    paxos_http: \"off\"\n");
    parts.fold(start, |text, part| {
        format!("{text}{PORT}{}{}", free_port(), part.trim_start_matches(char::is_numeric))
    })
}
