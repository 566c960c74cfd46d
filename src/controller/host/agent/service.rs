//! Starts and stops a [`Service`] on this host.
//!
//! * On the controller's machine, the service is a background process of the current user and is
//!   not restarted.
//! * On a host reached over SSH, the service runs as a unit if the host has systemd and root
//!   installed it. Otherwise it runs under the supervisor built into the `paxos` binary.

use super::local::context;
use super::systemd::Systemd;
use super::{background, ownership};
use crate::host::error::HostError;
use crate::host::service::Service;
use crate::host::unit::Unit;
use crate::host::{Halt, Halted, system};
use paxos_ssh_interface::transport::pki::no_follow::Account;
use paxos_ssh_server::daemon::STOP_LIMIT;
use rustix::process::Signal;
use std::io;
use std::time::Duration;

/// How long to wait for a process to exit after SIGKILL. A process that is blocked on a failed disk
/// can take longer.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the host's systemd and the service's unit, if the service runs or will run as a unit.
pub(crate) fn under_systemd(service: Service<'_>) -> Option<(Systemd, Unit)> {
    Systemd::running().zip(service.unit())
}

/// Converts an error like [`context`], with a hint that suggests `systemctl` and `journalctl`.
pub(super) fn unit_context<T>(
    service: Service<'_>,
    Unit { name, .. }: &Unit,
    what: &str,
    result: io::Result<T>,
) -> Result<T, HostError> {
    let hint = format!("on the host, see systemctl status {name} and journalctl -u {name}");
    context(service, what, result).map_err(|error| HostError { hint, ..error })
}

/// Starts the service and returns its pid. Under systemd, `unit_text` is first written to
/// [`Unit::file`]. Otherwise the process runs as `account`, or as this user.
pub(crate) fn start(
    service: Service<'_>,
    unit_text: Option<&str>,
    account: Option<Account>,
) -> Result<u32, HostError> {
    // Resolve the symlink to the current version now, because a later deployment changes it. A
    // crash or a reboot must not upgrade a node before that deployment is ready to restart it.
    let executable = if service.has_versions() {
        context(service, "start it", system::current())?
    } else {
        service.executable()
    };
    let Some((systemd, unit)) = under_systemd(service) else {
        return context(service, "start it", background::spawn(service, &executable, account));
    };
    let started = systemd.start(&unit, unit_text, &executable, &service.identity());
    unit_context(service, &unit, "start it", started)
}

/// Stops or kills the service's process and waits for it to exit.
pub(crate) fn halt(service: Service<'_>, how: Halt) -> Result<Halted, HostError> {
    let identity = service.identity();
    let (running, signal, limit) = match how {
        Halt::Gently => (identity.find(), Signal::TERM, STOP_LIMIT),
        // Simulate a crash: kill only the service, so that its supervisor restarts it.
        Halt::AtOnce => (identity.find_beneath(), Signal::KILL, KILL_TIMEOUT),
    };

    // If systemd is stopping the service, this process need not send a signal itself. The unit and
    // the process are checked separately: a unit may be active without a process, and a process
    // that was started without systemd has no active unit.
    let is_stopping = match (how, under_systemd(service)) {
        (Halt::Gently, Some((systemd, unit)))
            if context(service, "stop it", systemd.is_ours(&unit))? =>
        {
            unit_context(service, &unit, "stop it", systemd.begin_stop(&unit.name))?
        }
        _ => false,
    };
    let Some(pid) = running else {
        return match service.open() {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                context(service, "check whether it is running", Err(error))
            }
            _ => Ok(Halted::WasNotRunning),
        };
    };

    if !is_stopping {
        let what = format!("signal process {pid}");
        if let Some(user) = ownership::other_user(pid) {
            let reason = format!("it runs as user {user}, but you are {}", ownership::this_user());
            return Err(HostError::new(service, what, reason, format!("run paxos-ctl as {user}")));
        }
        if !context(service, what, identity.signal(pid, signal))? {
            return Ok(Halted::WasNotRunning);
        }
    }
    let gone = identity.wait_gone(pid, limit);
    Ok(if gone { Halted::Stopped(pid) } else { Halted::StillRunning(pid) })
}

/// Kills the service's processes, including any supervisor that would restart them.
pub(crate) fn kill(service: Service<'_>) -> Result<(), HostError> {
    let killed = match service.identity().end_all(KILL_TIMEOUT) {
        Ok(false) => Err(io::ErrorKind::TimedOut.into()),
        result => result.map(drop),
    };
    context(service, "kill its remaining processes", killed)
}

/// Stops and removes the service's systemd unit, if it has one.
pub(crate) fn remove_unit(service: Service<'_>) -> Result<(), HostError> {
    let Some((systemd, unit)) = under_systemd(service) else { return Ok(()) };
    unit_context(service, &unit, "remove its systemd unit", systemd.remove(&unit))
}
