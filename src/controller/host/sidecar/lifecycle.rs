//! Starts and stops a sidecar on this host, and sets up its account and access token.

use super::call::{Setup, SidecarState};
use super::copies::{self, Contents};
use super::paths::{ACCOUNT, LOG, SETTINGS, SidecarPaths, TOKEN};
use crate::host::agent::command_link::CommandLink;
use crate::host::agent::local::context;
use crate::host::agent::logind;
use crate::host::agent::service::{self, under_systemd};
use crate::host::error::HostError;
use crate::host::service::Service;
use crate::host::{Halt, system, unless_missing};
use paxos_ssh_interface::transport::pki::no_follow::{Account, Confined};
use rand::RngExt;
use std::os::unix::fs::{PermissionsExt, lchown};
use std::process::Command;
use std::{fs, io};

/// The free disk space required before a restart. It is more than a restart usually writes.
const FREE_BYTES_MIN: usize = 1 << 20;

fn group_name(setup: &Setup) -> &str {
    setup.group.as_deref().unwrap_or(ACCOUNT)
}

/// Returns the user and group that a system-wide sidecar runs as, creating the user if necessary.
/// `name` is the name of the group. Returns `None` for other installations.
fn account(paths: &SidecarPaths, name: &str) -> io::Result<Option<Account>> {
    if !paths.is_system_wide() {
        return Ok(None);
    }
    let user = system::make_account(ACCOUNT, "/nonexistent")?.user;
    let entry = Command::new("getent").args(["group", name]).output()?.stdout;
    let group = String::from_utf8_lossy(&entry).split(':').nth(2).and_then(|id| id.parse().ok());
    let message = format!("the host has no group {name} (set in paxos_sidecar_group)");
    Ok(Some(Account { user, group: group.ok_or_else(|| io::Error::other(message))? }))
}

/// Returns whether the sidecar's systemd unit matches `setup`, or no unit is needed.
pub(super) fn has_unit(paths: &SidecarPaths, setup: &Setup) -> io::Result<bool> {
    let Some((systemd, unit)) = under_systemd(paths.into()) else { return Ok(true) };
    Ok(systemd.unit_text(&unit)? == Some(paths.unit_text(group_name(setup))))
}

/// Stops the sidecar if it is running, and starts it again with a new `setup`, or with the files
/// that it already has.
pub(super) fn restart(paths: &SidecarPaths, setup: Option<&Setup>) -> Result<(), HostError> {
    let what = "start it";
    let installed = context(paths, what, read_settings(paths))?;
    let group = setup.map_or(installed.group().unwrap_or(ACCOUNT), group_name);
    // Validate everything first, so that a mistake does not take down a working sidecar.
    let account = context(paths, what, account(paths, group))?;
    let contents = context(paths, what, setup.map(|it| check_setup(paths, it)).transpose())?;
    let systemd = under_systemd(paths.into());
    let can_start = match &systemd {
        // This fails for a unit file that `paxos-ctl` did not write.
        Some((systemd, unit)) => systemd.unit_text(unit).map(drop),
        None => logind::check_can_outlive_session(account),
    };
    context(paths, what, can_start)?;

    stop_process(paths)?;
    if let (Some(account), None) = (account, systemd) {
        context(paths, what, make_run_directory(paths, account))?;
    }
    if let Some((setup, contents)) = setup.zip(contents) {
        context(paths, what, write_setup(paths, &installed, setup, &contents, account))?;
    }
    service::start(paths.into(), Some(&paths.unit_text(group)), account)?;
    if setup.is_some() {
        update_command(paths);
    }
    Ok(())
}

/// Checks that `setup` can be installed, and returns the contents of its source files.
fn check_setup(paths: &SidecarPaths, setup: &Setup) -> io::Result<Contents> {
    let contents = copies::read(paths, &setup.copies);
    if let Some(why) = contents.values().find_map(|content| content.as_ref().err()) {
        return Err(io::Error::other(why.clone()));
    }
    let directory = Confined::open_own(&paths.settings_directory())?;
    // Check for free disk space by writing a test file, because a stopped sidecar could not be
    // started again on a full disk. If a crash leaves this file behind, it is deleted when the
    // sidecar is uninstalled.
    let trial = format!(".{SETTINGS}.room");
    if Service::Sidecar(paths).pid().is_some() {
        directory.write(&trial, &vec![0; FREE_BYTES_MIN], 0o600)?;
        directory.remove(&trial)?;
    }
    Ok(contents)
}

/// Replaces the `installed` setup of a stopped sidecar.
fn write_setup(
    paths: &SidecarPaths,
    installed: &SidecarState,
    setup: &Setup,
    contents: &Contents,
    account: Option<Account>,
) -> io::Result<()> {
    let directory = Confined::open_own(&paths.settings_directory())?;
    // The sidecar's Unix group can read the access token. If the group changes, replace the token,
    // because members of the old group may have copied it.
    //
    // The settings must record the new group before that group gets read access. If this
    // function is interrupted, the next deployment can then still tell which group may know the
    // token.
    let makes_token =
        if directory.has(TOKEN)? { installed.changes_group(setup) } else { setup.needs_token };
    if makes_token {
        let token = hex::encode(rand::rng().random::<[u8; 32]>());
        directory.write(TOKEN, format!("{token}\n").as_bytes(), 0o600)?;
    }
    copies::replace(paths, setup, contents)?;
    directory.write(SETTINGS, setup.settings.as_bytes(), 0o644)?;
    if let Some(account) = account
        && directory.has(TOKEN)?
    {
        lchown(paths.file(TOKEN), None, Some(account.group))?;
        fs::set_permissions(paths.file(TOKEN), fs::Permissions::from_mode(0o640))?;
    }
    Ok(())
}

/// Creates the directory for the sockets of a system-wide sidecar, as systemd would.
fn make_run_directory(paths: &SidecarPaths, account: Account) -> io::Result<()> {
    let directory = paths.run_directory();
    system::make_public(&directory)?;
    lchown(&directory, Some(account.user), Some(account.group))?;
    fs::set_permissions(&directory, fs::Permissions::from_mode(0o750))
}

/// Updates the host's `paxos` command after a system-wide sidecar was installed or removed. Ignores
/// a failure, such as a read-only `/usr`, because the sidecar is useful without the command.
pub(super) fn update_command(paths: &SidecarPaths) {
    if paths.is_system_wide() {
        let _optional = CommandLink::of_host().update();
    }
}

/// Reads the sidecar's settings file. All other fields of the result have their default values.
pub(super) fn read_settings(paths: &SidecarPaths) -> io::Result<SidecarState> {
    let settings = unless_missing(fs::read_to_string(paths.file(SETTINGS)))?;
    Ok(SidecarState { settings, ..SidecarState::default() })
}

/// Stops the sidecar gracefully, and kills it if that takes too long.
pub(super) fn stop_process(paths: &SidecarPaths) -> Result<(), HostError> {
    // Wait for systemd, which may first have to stop the applications that depend on the sidecar.
    if let Some((systemd, unit)) = under_systemd(paths.into())
        && context(paths, "stop it", systemd.is_ours(&unit))?
    {
        match systemd.stop(&unit) {
            Err(error) if error.kind() == io::ErrorKind::TimedOut => {
                return service::kill(paths.into());
            }
            stopped => context(paths, "stop it", stopped)?,
        }
    }
    service::halt(paths.into(), Halt::Gently)?;
    service::kill(paths.into())
}

/// Stops the sidecar, and disables its systemd unit so that it stays stopped after a reboot.
///
/// This matters when the operator moves the data from this cluster to etcd. A sidecar that started
/// again by itself would serve outdated data to the etcd clients on its host.
pub(super) fn stop(paths: &SidecarPaths) -> Result<(), HostError> {
    let mut disabled = Ok(());
    if let Some((systemd, unit)) = under_systemd(paths.into())
        && context(paths, "stop it", systemd.is_ours(&unit))?
    {
        disabled = context(paths, "stop it", systemd.disable(&unit));
    }
    stop_process(paths).and(disabled)
}

/// Returns a hint that tells the operator how to read the sidecar's log.
pub(crate) fn log_hint(paths: &SidecarPaths) -> String {
    let command = match under_systemd(paths.into()) {
        Some((_, unit)) => format!("sudo journalctl -u {}", unit.name),
        None => {
            let sudo = if paths.is_system_wide() { "sudo " } else { "" };
            let log = paths.run_directory().join(LOG);
            format!("{sudo}tail {}", shell_words::quote(&log.to_string_lossy()))
        }
    };
    format!("read its log on {}: {command}", paths.name)
}
