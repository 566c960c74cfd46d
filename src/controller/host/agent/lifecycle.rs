//! Starts, stops and removes a node on this host, and signals the node to reload its keys.
//!
//! How a node is supervised depends on its host:
//!
//! * On the controller's machine, the node is a background process of the current user and is not
//!   restarted.
//! * On a host reached over SSH, the node runs as a unit if the host has [`systemd`] and this
//!   process is root. Otherwise it runs under the supervisor built into the `paxos` binary.

use super::background::Daemon;
use super::command_link::CommandLink;
use super::disk::remove_scratch;
use super::install::check_not_noexec;
use super::local::context;
use super::logind::KilledAtLogout;
use super::ownership::{self, restore_owner};
use super::ports::SettingsOwner;
use super::service::{self, Service};
use super::systemd::{self, Systemd};
use crate::host::error::HostError;
use crate::host::process::Identity;
use crate::host::remove::remove_known;
use crate::host::wait::poll_until;
use crate::host::{
    Halt, Halted, Layout, NodePaths, names, process, started, system, unit, unless_missing,
};
use paxos_ssh_interface::files::home_path;
use rustix::process::Signal;
use std::convert::Infallible;
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};

pub use paxos_ssh_server::daemon::STOP_LIMIT;

/// How long to wait for a process to exit after SIGKILL. A process that is blocked on a failed disk
/// can take longer.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

/// How long to wait for a starting node to install its SIGHUP handler, which is the first thing a
/// node does.
const HANGUP_TIMEOUT: Duration = Duration::from_secs(2);

/// The polling interval while waiting for the SIGHUP handler.
const HANGUP_POLL_INTERVAL: Duration = Duration::from_millis(10);

impl Service for NodePaths {
    fn identity(&self) -> Identity {
        NodePaths::identity(self)
    }

    fn unit(&self) -> Option<(Systemd, String)> {
        let name = unit::name(cluster_of(self).filter(|_| self.supervised)?);
        Some((Systemd::running()?, name))
    }

    fn install_unit(&self, systemd: &Systemd) -> io::Result<bool> {
        let Some(cluster) = cluster_of(self) else { return Ok(false) };
        // Give the unit the binary's real path, and not the symlink to the current version, which a
        // later deployment changes. If the unit used that symlink, a crash or a reboot could
        // upgrade the node before the deployment is ready to restart it.
        let executable = &system::current()?;
        let directory = &self.directory;
        let listen = &self.listen;
        systemd.install(&systemd::Service { cluster, directory, listen, executable })
    }

    fn remove_unit(&self, systemd: &Systemd) -> io::Result<()> {
        cluster_of(self).map_or(Ok(()), |cluster| systemd.forget(cluster))
    }

    fn daemon(&self) -> io::Result<Daemon> {
        let account = system::account_of(&self.layout)?.or_else(|| ownership::runs_as(self));
        if let Some((cluster, account)) = cluster_of(self).zip(account) {
            // Create the directory for the socket that the host's Unix users connect to. Ignore a
            // failure (such as a read-only `/run`), because the node also works without the socket.
            let _only_for_accounts = system::open_to_accounts(cluster, account);
        }
        Ok(Daemon {
            output: self.open()?.owned_by(account).append(names::OUTPUT)?,
            executable: match self.layout {
                Layout::Own | Layout::Image => self.executable(),
                // Resolve the symlink to the current version now, so that the supervisor always
                // restarts the same binary. A node should change version only when the operator
                // restarts it.
                Layout::System { .. } => system::current()?,
            },
            arguments: vec!["node".into(), "--config".into(), self.path(names::SETTINGS).into()],
            is_supervised: self.supervised,
            pid_file: self.path(names::PID),
            directory: self.directory.clone(),
            account,
        })
    }
}

/// Returns the node's cluster name if the node is installed system-wide, and `None` otherwise.
fn cluster_of(paths: &NodePaths) -> Option<&str> {
    let Layout::System { cluster } = &paths.layout else { return None };
    Some(cluster)
}

/// Returns whether the node runs, or will run, as a systemd unit.
pub(crate) fn is_unit(paths: &NodePaths) -> bool {
    paths.unit().is_some()
}

/// Converts an error like [`context`]. If the node has a systemd unit, the hint suggests
/// `systemctl` and `journalctl`.
fn unit_context<T>(paths: &NodePaths, what: &str, result: io::Result<T>) -> Result<T, HostError> {
    context(paths, what, result).map_err(|error| {
        let Some((_, unit)) = paths.unit() else { return error };
        let hint = format!("on the host, see systemctl status {unit} and journalctl -u {unit}");
        HostError { hint, ..error }
    })
}

/// Starts the node and returns its pid.
pub(crate) fn start(paths: &NodePaths) -> Result<u32, HostError> {
    check_not_noexec(paths, "start it")?;
    must_use_its_directory(paths)?;
    context(paths, "record its settings and keys", started::note(paths))?;
    if paths.layout == Layout::Own {
        restore_owner(&paths.directory, &names::ALL);
    }
    let started = service::start(paths);
    let hint = started.as_ref().err().and_then(KilledAtLogout::hint_for);
    let started = unit_context(paths, "start it", started);
    started.map_err(|error| HostError { hint: hint.unwrap_or(error.hint), ..error })
}

/// Fails if the installed settings give another data directory, as they do after the directory was
/// moved. The node would start from its previous location.
fn must_use_its_directory(paths: &NodePaths) -> Result<(), HostError> {
    let settings = paths.read(names::SETTINGS).ok().flatten();
    let written = SettingsOwner::of(settings.as_deref()).and_then(|owner| owner.data_dir);
    let Some(written) = written else { return Ok(()) };
    let real = |path: PathBuf| fs::canonicalize(&path).unwrap_or(path);
    if real(home_path::resolved(&written.to_string_lossy())) == real(paths.directory.clone()) {
        return Ok(());
    }
    let reason = format!("its settings still give the data directory {}", written.display());
    let hint = ctl_hint!("install the new settings and start it: {}", "deploy");
    Err(HostError::new(paths, "start it", reason, hint))
}

/// Stops or kills the node's process and waits for it to exit.
pub(crate) fn halt(paths: &NodePaths, how: Halt) -> Result<Halted, HostError> {
    let identity = paths.identity();
    let (found, signal, limit) = match how {
        Halt::Gently => (identity.find(), Signal::TERM, STOP_LIMIT),
        // Simulate a crash: kill only the node, so that its supervisor restarts it.
        Halt::AtOnce => (identity.find_beneath(), Signal::KILL, KILL_TIMEOUT),
    };
    // If systemd is stopping the node, this process need not send a signal itself.
    let is_stopping =
        how == Halt::Gently && unit_context(paths, "stop it", service::begin_stop(paths))?;
    let Some(pid) = found else {
        return match paths.open() {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                context(paths, "check whether it is running", Err(error))
            }
            _ => Ok(Halted::WasNotRunning),
        };
    };
    if !is_stopping {
        let what = format!("signal process {pid}");
        if let Some(user) = ownership::other_user(pid) {
            let reason = format!("it runs as user {user}, but you are {}", ownership::this_user());
            return Err(HostError::new(paths, what, reason, format!("run paxos-ctl as {user}")));
        }
        if !context(paths, what, identity.signal(pid, signal))? {
            return Ok(Halted::WasNotRunning);
        }
    }
    let gone = identity.wait_gone(pid, limit);
    Ok(if gone { Halted::Stopped(pid) } else { Halted::StillRunning(pid) })
}

/// Sends SIGHUP so that the node reloads its keys. Returns the pid, or `None` if the node is not
/// running.
pub(crate) fn reload(paths: &NodePaths) -> Result<Option<u32>, HostError> {
    let identity = paths.identity();
    let Some(pid) = identity.find().filter(|_| !started::awaits_deployment(paths)) else {
        return Ok(None);
    };
    // The result is `Some(true)` once the process has a SIGHUP handler, `Some(false)` if it has
    // exited, and `None` while it runs without a handler.
    let ready = || {
        let there = identity.is_process(pid);
        let caught = process::catches_hangup(pid);
        Ok::<_, Infallible>((caught || !there).then_some(caught))
    };
    match poll_until(HANGUP_TIMEOUT, HANGUP_POLL_INTERVAL, ready) {
        Ok(Some(true)) => {
            let sent = identity.signal(pid, Signal::HUP);
            let sent = context(paths, format!("signal process {pid}"), sent)?;
            context(paths, "record its active keys", started::note_keys(paths))?;
            Ok(sent.then_some(pid))
        }
        Ok(Some(false)) => Ok(None),
        Ok(None) => {
            let reason = format!(
                "process {pid} runs a version that reads keys only at startup, so the reload \
                 signal would kill it"
            );
            let hint = ctl_hint!("`{}`", "restart" + paths.node);
            Err(HostError::new(paths, "reload its keys", reason, hint))
        }
        Err(never) => match never {},
    }
}

/// Stops the node and its supervisor, and removes the node's files. Returns the paths that were
/// kept because they do not belong to the node.
pub(crate) fn remove(paths: &NodePaths) -> Result<Vec<PathBuf>, HostError> {
    unit_context(paths, "remove its systemd unit", service::remove_unit(paths))?;
    context(paths, "kill its remaining processes", service::kill(paths, KILL_TIMEOUT))?;
    if let Ok(directory) = paths.open() {
        remove_scratch(&directory, Duration::ZERO);
    }
    let removed = remove_known(paths.open(), &names::ALL);
    let left = context(paths, format!("remove {}", paths.directory.display()), removed)?;
    let Some(cluster) = cluster_of(paths) else { return Ok(left) };
    system::close_to_accounts(cluster);
    // Remove the settings file last, because its presence marks the cluster as installed on this
    // host.
    for name in [names::STARTED, names::LOCK, names::SETTINGS] {
        let path = paths.path(name);
        let removed = unless_missing(fs::remove_file(&path));
        context(paths, format!("remove {}", path.display()), removed)?;
    }
    let was_last = context(paths, "remove unused shared files", system::remove_shared())?;
    if was_last {
        context(paths, "remove the paxos command", CommandLink::of_host().update())?;
    }
    if let Some((systemd, _)) = paths.unit().filter(|_| was_last) {
        unit_context(paths, "remove its systemd unit", systemd.remove_template())?;
    }
    Ok(left)
}
