//! Starts and stops the process of a sidecar on this host: under systemd where root installs and
//! systemd runs, otherwise in the background like a node.

use super::call::{SUPERVISED_SIDECAR, Setup};
use super::place::{ACCOUNT, LOG, PID, Place, SETTINGS, TOKEN};
use crate::controller::agent::background::{SUPERVISE, spawn_daemon};
use crate::controller::agent::lifecycle::STOP_LIMIT;
use crate::controller::agent::systemd::Systemd;
use crate::controller::host::executable::hex;
use crate::controller::host::{system, unless_missing};
use crate::transport::pki::no_follow::{Account, Confined};
use rand::RngExt;
use rustix::process::Signal;
use std::ffi::OsString;
use std::os::unix::fs::{PermissionsExt, lchown};
use std::process::Command;
use std::{fs, io};

fn systemd(place: &Place) -> Option<Systemd> {
    Systemd::running().filter(|_| place.is_system_wide())
}

fn group_name(setup: &Setup) -> &str {
    setup.group.as_deref().unwrap_or(ACCOUNT)
}

/// The user and the group that the sidecar runs as, where root installs it.
fn account(place: &Place, setup: &Setup) -> io::Result<Option<Account>> {
    if !place.is_system_wide() {
        return Ok(None);
    }
    let (user, name) = (system::make_account(ACCOUNT, "/nonexistent")?.user, group_name(setup));
    let entry = Command::new("getent").args(["group", name]).output()?.stdout;
    let group = String::from_utf8_lossy(&entry).split(':').nth(2).and_then(|id| id.parse().ok());
    let message = format!("the host has no group {name}, which paxos_sidecar_group names");
    Ok(Some(Account { user, group: group.ok_or_else(|| io::Error::other(message))? }))
}

/// Whether the settings, the token and the unit are those of this setup. They are written only
/// while the sidecar is stopped, so a running one uses them.
pub(in crate::controller) fn has_setup(place: &Place, setup: &Setup) -> io::Result<bool> {
    let has_unit = match systemd(place) {
        Some(systemd) => {
            systemd.unit_text(&place.unit_name())? == Some(place.unit(group_name(setup)))
        }
        None => true,
    };
    let settings = unless_missing(fs::read_to_string(place.file(SETTINGS)))?;
    Ok(has_unit
        && settings.as_ref() == Some(&setup.settings)
        && (!setup.needs_token || place.file(TOKEN).try_exists()?))
}

/// Starts the sidecar with this setup, and first stops it if it runs.
pub(in crate::controller) fn restart(place: &Place, setup: &Setup) -> io::Result<()> {
    // Before the stop: a wrong group must not end a sidecar that works.
    let account = account(place, setup)?;
    stop(place)?;
    let directory = Confined::open_own(&place.settings_directory())?;
    if setup.needs_token && !directory.has(TOKEN)? {
        let token = hex(&rand::rng().random::<[u8; 32]>());
        directory.write(TOKEN, format!("{token}\n").as_bytes(), 0o600)?;
    }
    if let Some(account) = account
        && directory.has(TOKEN)?
    {
        lchown(place.file(TOKEN), None, Some(account.group))?;
        fs::set_permissions(place.file(TOKEN), fs::Permissions::from_mode(0o640))?;
    }
    directory.write(SETTINGS, setup.settings.as_bytes(), 0o644)?;
    match systemd(place) {
        Some(systemd) => {
            let text = place.unit(group_name(setup));
            systemd.start_unit(&place.unit_name(), &text, &place.identity()).map(drop)
        }
        None => start_in_background(place, account),
    }
}

fn start_in_background(place: &Place, account: Option<Account>) -> io::Result<()> {
    let (directory, program) = (place.run_directory(), place.program());
    if let Some(account) = account {
        system::make_public(&directory)?;
        lchown(&directory, Some(account.user), Some(account.group))?;
        fs::set_permissions(&directory, fs::Permissions::from_mode(0o750))?;
    }
    let folder = Confined::open_own(&directory)?.owned_by(account);
    let mut words: Vec<OsString> = vec![program.clone().into()];
    if place.supervised {
        words.extend([SUPERVISE.into(), program.clone().into(), SUPERVISED_SIDECAR.into()]);
    } else {
        words.extend(["sidecar".into(), "--config".into()]);
    }
    words.push(place.file(SETTINGS).into());
    let (pid_file, output) = (directory.join(PID), folder.append(LOG)?);
    spawn_daemon(&program, &pid_file, &words, &directory, output, account).map(drop)
}

/// Ends the sidecar and its supervisor.
fn stop(place: &Place) -> io::Result<()> {
    let identity = place.identity();
    if let Some(systemd) = systemd(place) {
        systemd.stop_unit(&place.unit_name())?;
    }
    if let Some(pid) = identity.find()
        && identity.signal(pid, Signal::TERM)?
    {
        identity.wait_gone(pid, STOP_LIMIT);
    }
    if identity.end_all(STOP_LIMIT)? { Ok(()) } else { Err(io::ErrorKind::TimedOut.into()) }
}

/// Ends the sidecar for good.
pub(in crate::controller) fn remove(place: &Place) -> io::Result<()> {
    if let Some(systemd) = systemd(place) {
        systemd.remove_unit(&place.unit_name())?;
    }
    stop(place)
}

/// The hint that leads to the sidecar's output.
pub(in crate::controller) fn log_hint(place: &Place) -> String {
    let command = match systemd(place) {
        Some(_) => format!("sudo journalctl -u {}", place.unit_name()),
        None => {
            let sudo = if place.is_system_wide() { "sudo " } else { "" };
            let log = place.run_directory().join(LOG);
            format!("{sudo}tail {}", shell_words::quote(&log.to_string_lossy()))
        }
    };
    format!("read its log on {}: {command}", place.name)
}
