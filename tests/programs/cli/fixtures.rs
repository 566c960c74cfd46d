//! A temporary home directory, in which tests run `paxos-ctl` as a new user would.

use crate::fixtures::commands::{exit_code, text};
use std::fs;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// Guards the ports of generated inventories. `paxos-ctl init` picks ports that are currently free,
/// so concurrent tests get the same ones. A test that runs nodes takes the write lock, because
/// another test's commands would mistake those nodes for their own and fail.
static PORTS: RwLock<()> = RwLock::new(());

/// Runs `paxos-ctl` with `home` as its home and working directory. `line` has the arguments, quoted
/// as for a shell. Inherited settings are set to empty strings, which count as unset.
pub fn ctl(home: &Path, line: &str) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_paxos-ctl"));
    for name in ["PAXOS_INVENTORY", "PAXOS_KEYS_DIR", "SSH_AUTH_SOCK", "XDG_STATE_HOME"] {
        command.env(name, "");
    }
    command.args(shell_words::split(line).unwrap()).current_dir(home).env("HOME", home);
    command.stdin(Stdio::null()).output().unwrap()
}

/// A home directory with the inventory `my.yaml`, which describes three local nodes in the cluster
/// `mine`. `Lock` is the guard of [`PORTS`].
pub struct Home<Lock> {
    folder: tempfile::TempDir,
    _ports: Lock,
}

/// Creates a home directory for a test that runs no nodes.
pub fn home_without_nodes() -> Home<RwLockReadGuard<'static, ()>> {
    Home::new(PORTS.read().unwrap_or_else(PoisonError::into_inner))
}

/// Creates a home directory for a test that deploys the nodes.
pub fn home_for_deployment() -> Home<RwLockWriteGuard<'static, ()>> {
    Home::new(PORTS.write().unwrap_or_else(PoisonError::into_inner))
}

impl<Lock> Home<Lock> {
    fn new(ports: Lock) -> Home<Lock> {
        let folder = tempfile::tempdir().unwrap();
        let init = ctl(folder.path(), "init --local --cluster mine");
        assert_eq!((exit_code(&init), text(&init.stderr)), (0, ""));
        fs::write(folder.path().join("my.yaml"), init.stdout).unwrap();
        Home { folder, _ports: ports }
    }

    pub fn path(&self) -> &Path {
        self.folder.path()
    }
}

/// Destroys the cluster of this home directory when dropped.
pub struct DestroyOnDrop<'a>(pub &'a Path);

impl Drop for DestroyOnDrop<'_> {
    fn drop(&mut self) {
        ctl(self.0, "destroy my.yaml --confirm mine");
    }
}
