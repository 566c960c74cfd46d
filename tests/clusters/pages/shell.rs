//! Provides the shell in which the commands of a page run. Its working directory is temporary, and
//! looks like a clone of the repository after a build.

use crate::stable_leader;
use rustix::process::{Pid, Signal, kill_process_group};
use std::fs;
use std::io::Write;
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use support::{COMMAND_TIMEOUT, ChildGuard, Cluster, free_port, paxos_ctl, poll_within};

/// A bash process that runs one command at a time, as if a reader typed them.
pub struct Shell {
    bash: ChildGuard,
    /// Owns the directory, and kills the nodes in it when it is dropped.
    workspace: Cluster,
    commands_run: usize,
}

impl Shell {
    /// Creates the directory with the binaries, examples and inventories, and starts bash in it.
    pub fn open() -> Shell {
        let repository = Path::new(env!("CARGO_MANIFEST_DIR"));
        let workspace = Cluster::undeployed(Vec::new());
        for folder in ["home", "inventory", "target/release"] {
            fs::create_dir_all(workspace.path(folder)).unwrap();
        }
        symlink(paxos_ctl(), workspace.path("target/release/paxos-ctl")).unwrap();
        symlink(env!("CARGO_BIN_EXE_paxos"), workspace.path("target/release/paxos")).unwrap();
        symlink(repository.join("examples"), workspace.path("examples")).unwrap();
        let [local, roles] = ["inventory/local.yaml", "inventory/local-roles.yaml"];
        let read = |name| with_free_ports(&fs::read_to_string(repository.join(name)).unwrap());
        fs::write(workspace.path(local), read(local)).unwrap();
        // `verify` fails if other tests delay this cluster's leader until it is replaced.
        fs::write(workspace.path(roles), stable_leader::inventory(&read(roles))).unwrap();
        let mut bash = Command::new("bash");
        bash.current_dir(workspace.path("")).stdin(Stdio::piped()).process_group(0).env_clear();
        bash.env("PATH", std::env::var_os("PATH").unwrap()).env("HOME", workspace.path("home"));
        bash.env("PYTHONDONTWRITEBYTECODE", "1");
        Shell { bash: ChildGuard(bash.spawn().unwrap()), workspace, commands_run: 0 }
    }

    /// Returns the exit code of a command line, and its standard output and error together.
    /// Variables, background jobs and `$?` carry over to the next command.
    pub fn run(&mut self, command: &str) -> (i32, String) {
        self.commands_run += 1;
        let [output_file, exit_file] =
            ["output", "exit"].map(|name| format!("{name}{}", self.commands_run));
        // The output and the exit code go to files. The final subshell restores `$?`.
        let script = format!(
            "{{ {command}\n}} </dev/null >{output_file} 2>&1; code=$?; \
             echo $code >{exit_file}; (exit $code)"
        );
        writeln!(self.bash.0.stdin.as_ref().unwrap(), "{script}").unwrap();
        let code = poll_within(COMMAND_TIMEOUT, &format!("`{command}` exits"), || {
            fs::read_to_string(self.workspace.path(&exit_file)).ok()?.trim().parse().ok()
        });
        (code, fs::read_to_string(self.workspace.path(&output_file)).unwrap())
    }

    pub fn has_program(&mut self, program: &str) -> bool {
        let (code, _) = self.run(&format!("type {program}"));
        code == 0
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        let _may_have_exited = kill_process_group(Pid::from_child(&self.bash.0), Signal::KILL);
    }
}

/// Gives each node of an inventory a free SSH port and turns off HTTP, because a developer's own
/// cluster may be using the original ports.
fn with_free_ports(inventory: &str) -> String {
    const PORT: &str = "paxos_port: ";
    let mut parts = inventory.split(PORT);
    let start = parts.next().unwrap().replace("  vars:\n", "  vars:\n    paxos_http: \"off\"\n");
    parts.fold(start, |text, part| {
        format!("{text}{PORT}{}{}", free_port(), part.trim_start_matches(char::is_numeric))
    })
}
