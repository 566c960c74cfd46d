//! Starts and stops a service (a node or a sidecar) on this host.
//!
//! The service runs as a systemd unit if root installed it on a host with systemd. Otherwise it
//! runs as a background process.

use super::background::Daemon;
use super::lifecycle::STOP_LIMIT;
use super::systemd::Systemd;
use crate::host::process::Identity;
use rustix::process::Signal;
use std::io;
use std::time::Duration;

/// The operations that differ between a node and a sidecar.
pub(crate) trait Service {
    /// Returns the data that identifies the service's process.
    fn identity(&self) -> Identity;

    /// Returns the host's systemd and the unit's name, or `None` if the service does not run as a
    /// unit.
    fn unit(&self) -> Option<(Systemd, String)>;

    /// Writes the unit files and returns whether they changed.
    fn install_unit(&self, systemd: &Systemd) -> io::Result<bool>;

    /// Stops and disables the unit, and removes the unit files.
    fn remove_unit(&self, systemd: &Systemd) -> io::Result<()>;

    /// Prepares the command that starts the service without systemd.
    fn daemon(&self) -> io::Result<Daemon>;
}

/// Starts the service and returns its pid.
pub(crate) fn start(service: &impl Service) -> io::Result<u32> {
    match service.unit() {
        Some((systemd, name)) => {
            systemd.launch(&name, service.install_unit(&systemd)?, &service.identity())
        }
        None => service.daemon()?.spawn(),
    }
}

/// Requests that systemd stop the service's unit, without waiting. Returns whether the unit was
/// active.
///
/// The result does not show whether the service's process is running. An active unit may be waiting
/// to restart the process. Conversely, a process that was started without systemd can run while the
/// unit is inactive.
pub(crate) fn begin_stop(service: &impl Service) -> io::Result<bool> {
    service.unit().map_or(Ok(false), |(systemd, name)| systemd.begin_stop(&name))
}

/// Stops the service gracefully and waits for it to exit. Then kills any remaining processes,
/// including any supervisor process that would restart the service.
pub(crate) fn stop(service: &impl Service) -> io::Result<()> {
    if let Some((systemd, name)) = service.unit() {
        systemd.stop_unit(&name)?;
    }
    let identity = service.identity();
    if let Some(pid) = identity.find()
        && identity.signal(pid, Signal::TERM)?
    {
        identity.wait_gone(pid, STOP_LIMIT);
    }
    kill(service, STOP_LIMIT)
}

/// Kills the service's processes, including any supervisor that would restart them.
pub(crate) fn kill(service: &impl Service, limit: Duration) -> io::Result<()> {
    let is_gone = service.identity().end_all(limit)?;
    if is_gone { Ok(()) } else { Err(io::ErrorKind::TimedOut.into()) }
}

/// Removes the service's systemd unit, if it has one.
pub(crate) fn remove_unit(service: &impl Service) -> io::Result<()> {
    service.unit().map_or(Ok(()), |(systemd, _)| service.remove_unit(&systemd))
}
