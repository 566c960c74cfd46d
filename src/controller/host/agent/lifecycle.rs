//! Starts, stops and removes a node on this host, and has it reload its keys.
//!
//! The host decides what supervises a node. A local node is a background process of the user who
//! runs the controller, and is not restarted. On a host over SSH it is a unit if the host has
//! [`systemd`] and we are root; otherwise it runs under our own small supervisor.

use super::background::Daemon;
use super::disk::forget_scratch;
use super::install::must_run;
use super::local::failed;
use super::ownership::{self, give_back};
use super::service::{self, Service};
use super::systemd::{self, Systemd};
use crate::controller::host::error::HostError;
use crate::controller::host::process::Identity;
use crate::controller::host::remove::remove_known;
use crate::controller::host::wait::poll_until;
use crate::controller::host::{
    Halt, Halted, Layout, NodePaths, names, process, started, system, unit, unless_missing,
};
use rustix::process::Signal;
use std::convert::Infallible;
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};

/// How long a node may take to hand its leadership over and end. A leadership transfer takes
/// milliseconds, the last fsync of a bad disk seconds.
pub const STOP_LIMIT: Duration = Duration::from_secs(20);

/// How long the kernel may take to end a process; one that hangs in a dead disk outlives even this.
const KILL_LIMIT: Duration = Duration::from_secs(10);

/// How long a node that is just starting may take until it handles SIGHUP: that is the first thing
/// it does.
const HANGUP_LIMIT: Duration = Duration::from_secs(2);

/// How often it is looked at.
const HANGUP_LOOK_EVERY: Duration = Duration::from_millis(10);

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
        // Not by the link: see the module `unit`.
        let (executable, directory, listen) = (&system::current()?, &self.directory, &self.listen);
        systemd.install(&systemd::Service { cluster, directory, listen, executable })
    }

    fn remove_unit(&self, systemd: &Systemd) -> io::Result<()> {
        cluster_of(self).map_or(Ok(()), |cluster| systemd.forget(cluster))
    }

    fn daemon(&self) -> io::Result<Daemon> {
        let account = system::account_of(&self.layout)?.or_else(|| ownership::runs_as(self));
        if let Some((cluster, account)) = cluster_of(self).zip(account) {
            // Without it the node still serves the cluster, as on a host whose /run is read-only.
            let _only_for_accounts = system::open_to_accounts(cluster, account);
        }
        Ok(Daemon {
            output: self.open()?.owned_by(account).append(names::OUTPUT)?,
            executable: match self.layout {
                Layout::Own | Layout::Image => self.executable(),
                // Not the link: a node changes its version when the operator restarts it, and not
                // when its supervisor does.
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

/// The cluster of a node in the system's directories.
fn cluster_of(paths: &NodePaths) -> Option<&str> {
    let Layout::System { cluster } = &paths.layout else { return None };
    Some(cluster)
}

/// Whether a node is a unit of this machine's systemd, or will be.
pub(crate) fn is_unit(paths: &NodePaths) -> bool {
    paths.unit().is_some()
}

/// Like [`failed`], with a hint at the unit if the node has one.
fn failed_unit<T>(paths: &NodePaths, what: &str, result: io::Result<T>) -> Result<T, HostError> {
    failed(paths, what, result).map_err(|error| {
        let Some((_, unit)) = paths.unit() else { return error };
        let hint = format!("on the host, see systemctl status {unit} and journalctl -u {unit}");
        HostError { hint, ..error }
    })
}

/// Starts the node, and gives its pid.
pub(crate) fn start(paths: &NodePaths) -> Result<u32, HostError> {
    must_run(paths, "start it")?;
    failed(paths, "note what it is started with", started::note(paths))?;
    if paths.layout == Layout::Own {
        give_back(&paths.directory, &names::ALL);
    }
    failed_unit(paths, "start it", service::start(paths))
}

/// Ends the node's process, and waits for that.
pub(crate) fn halt(paths: &NodePaths, how: Halt) -> Result<Halted, HostError> {
    let identity = paths.identity();
    let (found, signal, limit) = match how {
        Halt::Gently => (identity.find(), Signal::TERM, STOP_LIMIT),
        // Like a crash: what supervises the node starts it again.
        Halt::AtOnce => (identity.find_beneath(), Signal::KILL, KILL_LIMIT),
    };
    let told = how == Halt::Gently && failed_unit(paths, "stop it", service::begin_stop(paths))?;
    let Some(pid) = found else {
        return match paths.open() {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                failed(paths, "see whether it runs", Err(error))
            }
            _ => Ok(Halted::WasNotRunning),
        };
    };
    if !told {
        let what = format!("signal process {pid}");
        if let Some(user) = ownership::other_user(pid) {
            let reason = format!("it runs as user {user}, and this is {}", ownership::this_user());
            return Err(HostError::new(paths, what, reason, format!("run paxos-ctl as {user}")));
        }
        if !failed(paths, what, identity.signal(pid, signal))? {
            return Ok(Halted::WasNotRunning);
        }
    }
    let gone = identity.wait_gone(pid, limit);
    Ok(if gone { Halted::Stopped(pid) } else { Halted::StillRunning(pid) })
}

/// Signals the node to reload its keys. Returns its pid if it runs.
pub(crate) fn reload(paths: &NodePaths) -> Result<Option<u32>, HostError> {
    let identity = paths.identity();
    let Some(pid) = identity.find().filter(|_| !started::waits(paths)) else { return Ok(None) };
    let ready = || {
        let there = identity.is_process(pid);
        let caught = process::catches_hangup(pid);
        Ok::<_, Infallible>((caught || !there).then_some(caught))
    };
    match poll_until(HANGUP_LIMIT, HANGUP_LOOK_EVERY, ready) {
        Ok(Some(true)) => {
            let sent = identity.signal(pid, Signal::HUP);
            let sent = failed(paths, format!("signal process {pid}"), sent)?;
            failed(paths, "record its active keys", started::note_keys(paths))?;
            Ok(sent.then_some(pid))
        }
        Ok(Some(false)) => Ok(None),
        Ok(None) => {
            let reason = format!(
                "process {pid} is of a version that reads them at its start only, and would be \
                 ended by the signal"
            );
            let hint = ctl_hint!("`{}`", "restart" + paths.node);
            Err(HostError::new(paths, "reload its keys", reason, hint))
        }
        Err(never) => match never {},
    }
}

/// Ends the node and its supervisor, and removes the node's files. Gives what was left because it
/// is not a node's.
pub(crate) fn remove(paths: &NodePaths) -> Result<Vec<PathBuf>, HostError> {
    failed_unit(paths, "take its unit away", service::remove_unit(paths))?;
    failed(paths, "end what still runs of it", service::kill(paths, KILL_LIMIT))?;
    if let Ok(directory) = paths.open() {
        forget_scratch(&directory, Duration::ZERO);
    }
    let removed = remove_known(paths.open(), &names::ALL);
    let left = failed(paths, format!("remove {}", paths.directory.display()), removed)?;
    let Some(cluster) = cluster_of(paths) else { return Ok(left) };
    system::close_to_accounts(cluster);
    // The settings last: they are what says that the cluster is still there.
    for name in [names::STARTED, names::LOCK, names::SETTINGS] {
        let path = paths.path(name);
        let removed = unless_missing(fs::remove_file(&path));
        failed(paths, format!("remove {}", path.display()), removed)?;
    }
    let was_last = failed(paths, "remove what no cluster uses any more", system::remove_shared())?;
    if let Some((systemd, _)) = paths.unit().filter(|_| was_last) {
        failed_unit(paths, "take its unit away", systemd.remove_template())?;
    }
    Ok(left)
}
