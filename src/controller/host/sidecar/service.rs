//! Runs a sidecar as a service on this host, and sets up its account, access token and systemd
//! unit.

use super::call::{SUPERVISED_SIDECAR, Setup, SidecarState};
use super::copies;
use super::paths::{ACCOUNT, LOG, PID, SETTINGS, SidecarPaths, TOKEN};
use crate::host::agent::background::Daemon;
use crate::host::agent::command_link::CommandLink;
use crate::host::agent::logind;
use crate::host::agent::service::{self, Service};
use crate::host::agent::systemd::Systemd;
use crate::host::process::Identity;
use crate::host::{system, unless_missing};
use paxos_ssh_interface::transport::pki::no_follow::{Account, Confined};
use rand::RngExt;
use std::os::unix::fs::{PermissionsExt, lchown};
use std::process::Command;
use std::{fs, io};

/// The free disk space required before a restart. It is more than a restart usually writes.
const FREE_BYTES_MIN: usize = 1 << 20;

pub(super) fn systemd(paths: &SidecarPaths) -> Option<Systemd> {
    Systemd::running().filter(|_| paths.is_system_wide())
}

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
    let Some(systemd) = systemd(paths) else { return Ok(true) };
    Ok(systemd.unit_text(&paths.unit_name())? == Some(paths.unit(group_name(setup))))
}

/// Stops the sidecar if it is running, and starts it with `setup`.
pub(crate) fn restart(paths: &SidecarPaths, setup: &Setup) -> io::Result<()> {
    // Validate the group and the source files first, so that a mistake does not take down a working
    // sidecar.
    let account = account(paths, group_name(setup))?;
    let contents = copies::read(paths, &setup.copies);
    if let Some(why) = contents.values().find_map(|content| content.as_ref().err()) {
        return Err(io::Error::other(why.clone()));
    }
    let sidecar = Sidecar { paths, group: group_name(setup), account };
    let directory = Confined::open_own(&paths.settings_directory())?;
    // Check for free disk space by writing a test file, because a stopped sidecar could not be
    // started again on a full disk. If a crash leaves this file behind, it is deleted when the
    // sidecar is uninstalled.
    let trial = format!(".{SETTINGS}.room");
    if paths.identity().find().is_some() {
        directory.write(&trial, &vec![0; FREE_BYTES_MIN], 0o600)?;
        directory.remove(&trial)?;
    }
    let changes_group = read_settings(paths)?.changes_group(setup);
    stop_for_restart(&sidecar)?;
    // The sidecar's Unix group can read the access token. If the group changes, replace the token,
    // because members of the old group may have copied it.
    //
    // The settings must record the new group before that group gets read access. If this
    // function is interrupted, the next deployment can then still tell which group may know the
    // token.
    let makes_token = if directory.has(TOKEN)? { changes_group } else { setup.needs_token };
    if makes_token {
        let token = hex::encode(rand::rng().random::<[u8; 32]>());
        directory.write(TOKEN, format!("{token}\n").as_bytes(), 0o600)?;
    }
    copies::replace(paths, setup, &contents)?;
    directory.write(SETTINGS, setup.settings.as_bytes(), 0o644)?;
    if let Some(account) = account
        && directory.has(TOKEN)?
    {
        lchown(paths.file(TOKEN), None, Some(account.group))?;
        fs::set_permissions(paths.file(TOKEN), fs::Permissions::from_mode(0o640))?;
    }
    service::start(&sidecar)?;
    update_command(paths);
    Ok(())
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

/// Stops the sidecar if it is running, and starts it with the files that it already has.
pub(super) fn restart_as_installed(paths: &SidecarPaths, group: Option<&str>) -> io::Result<()> {
    let group = group.unwrap_or(ACCOUNT);
    let sidecar = Sidecar { paths, group, account: account(paths, group)? };
    stop_for_restart(&sidecar)?;
    service::start(&sidecar).map(drop)
}

/// Stops the sidecar, unless logind would prevent it from being started again.
fn stop_for_restart(sidecar: &Sidecar<'_>) -> io::Result<()> {
    if sidecar.unit().is_none() {
        logind::check_can_outlive_session(sidecar.account)?;
    }
    service::stop(sidecar)
}

/// Stops the sidecar, also across a reboot. Its clients may since have moved to etcd, and a sidecar
/// that returned by itself would serve them outdated data.
pub(super) fn stop(paths: &SidecarPaths) -> io::Result<()> {
    let disabled = systemd(paths).map_or(Ok(()), |it| it.disable_unit(&paths.unit_name()));
    // The group and the account matter only for starting the sidecar.
    service::stop(&Sidecar { paths, group: ACCOUNT, account: None }).and(disabled)
}

/// Removes the sidecar's systemd unit and stops the sidecar.
pub(crate) fn remove(paths: &SidecarPaths) -> io::Result<()> {
    let sidecar = Sidecar { paths, group: ACCOUNT, account: None };
    service::remove_unit(&sidecar)?;
    service::stop(&sidecar)
}

struct Sidecar<'a> {
    pub paths: &'a SidecarPaths,
    group: &'a str,
    account: Option<Account>,
}

impl Service for Sidecar<'_> {
    fn identity(&self) -> Identity {
        self.paths.identity()
    }

    fn unit(&self) -> Option<(Systemd, String)> {
        Some((systemd(self.paths)?, self.paths.unit_name()))
    }

    fn install_unit(&self, systemd: &Systemd) -> io::Result<bool> {
        systemd.install_unit(&self.paths.unit_name(), &self.paths.unit(self.group))
    }

    fn remove_unit(&self, systemd: &Systemd) -> io::Result<()> {
        systemd.remove_unit(&self.paths.unit_name())
    }

    fn daemon(&self) -> io::Result<Daemon> {
        let Sidecar { paths, account, .. } = *self;
        let directory = paths.run_directory();
        if let Some(account) = account {
            system::make_public(&directory)?;
            lchown(&directory, Some(account.user), Some(account.group))?;
            fs::set_permissions(&directory, fs::Permissions::from_mode(0o750))?;
        }
        let verb =
            if paths.supervised { &[SUPERVISED_SIDECAR][..] } else { &["sidecar", "--config"] };
        Ok(Daemon {
            executable: paths.program(),
            arguments: verb.iter().map(Into::into).chain([paths.file(SETTINGS).into()]).collect(),
            is_supervised: paths.supervised,
            pid_file: directory.join(PID),
            output: Confined::open_own(&directory)?.owned_by(account).append(LOG)?,
            directory,
            account,
        })
    }
}

/// Returns a hint that tells the operator how to read the sidecar's log.
pub(crate) fn log_hint(paths: &SidecarPaths) -> String {
    let command = match systemd(paths) {
        Some(_) => format!("sudo journalctl -u {}", paths.unit_name()),
        None => {
            let sudo = if paths.is_system_wide() { "sudo " } else { "" };
            let log = paths.run_directory().join(LOG);
            format!("{sudo}tail {}", shell_words::quote(&log.to_string_lossy()))
        }
    };
    format!("read its log on {}: {command}", paths.name)
}
