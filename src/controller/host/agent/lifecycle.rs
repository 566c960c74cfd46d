//! Starts and removes a node on this host, and signals the node to reload its keys.

use super::command_link::CommandLink;
use super::disk::remove_scratch;
use super::install::check_not_noexec;
use super::local::context;
use super::ownership::{self, restore_owner};
use super::ports::SettingsOwner;
use super::service::{self, under_systemd, unit_context};
use crate::host::error::HostError;
use crate::host::remove::remove_known;
use crate::host::service::Service;
use crate::host::wait::poll_until;
use crate::host::{Layout, NodePaths, names, process, started, system, unit, unless_missing};
use paxos_ssh_interface::files::home_path;
use rustix::process::Signal;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

pub use paxos_ssh_server::daemon::STOP_LIMIT;

/// How long to wait for a starting node to install its SIGHUP handler, which is the first thing a
/// node does.
const HANGUP_TIMEOUT: Duration = Duration::from_secs(2);

/// The polling interval while waiting for the SIGHUP handler.
const HANGUP_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Starts the node and returns its pid.
pub(crate) fn start(paths: &NodePaths) -> Result<u32, HostError> {
    let node = Service::Node(paths);
    check_not_noexec(node, "start it")?;
    must_use_its_directory(paths)?;
    context(paths, "record its settings and keys", started::note(paths))?;
    if paths.layout == Layout::Own {
        restore_owner(&paths.directory, &names::ALL);
    }
    let Layout::System { cluster } = &paths.layout else {
        return service::start(node, None, ownership::runs_as(paths));
    };
    let account = context(paths, "start it", system::account_of(&paths.layout))?;
    if let (Some(account), None) = (account, under_systemd(node)) {
        // Create the directory for the socket that the host's Unix users connect to. Ignore a
        // failure (such as a read-only `/run`), because the node also works without the socket.
        let _ = system::open_to_accounts(cluster, account);
    }
    let drop_in = unit::drop_in(cluster, &paths.directory, &paths.listen);
    service::start(node, drop_in.as_deref(), account)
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

/// Sends SIGHUP so that the node reloads its keys. Returns the pid, or `None` if the node is not
/// running.
pub(crate) fn reload(paths: &NodePaths) -> Result<Option<u32>, HostError> {
    let identity = Service::Node(paths).identity();
    let Some(pid) = identity.find() else { return Ok(None) };
    // In a pod, the process starts before the node is deployed. Until then it has no keys to
    // reload, so treat it as not running.
    if started::awaits_deployment(paths) {
        return Ok(None);
    }
    // The result is `Some(true)` once the process has a SIGHUP handler, `Some(false)` if it has
    // exited, and `None` while it runs without a handler.
    let ready = || {
        let is_running = identity.is_process(pid);
        let has_handler = process::catches_hangup(pid);
        Ok::<_, !>((has_handler || !is_running).then_some(has_handler))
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
    let node = Service::Node(paths);
    service::remove_unit(node)?;
    service::kill(node)?;
    if let Ok(directory) = paths.open() {
        remove_scratch(&directory, Duration::ZERO);
    }
    let removed = remove_known(paths.open(), &names::ALL);
    let left = context(paths, format!("remove {}", paths.directory.display()), removed)?;

    let Layout::System { cluster } = &paths.layout else { return Ok(left) };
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
        if let Some((systemd, unit)) = under_systemd(node) {
            unit_context(node, &unit, "remove its systemd unit", systemd.remove_template())?;
        }
    }
    Ok(left)
}
