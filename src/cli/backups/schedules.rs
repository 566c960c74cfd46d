//! Lets one cluster have several backup schedules, for example daily and hourly.
//!
//! Each schedule consists of two systemd units: a service and a timer. The units of the first
//! schedule are named `paxos-backup-CLUSTER`. Each additional schedule appends its calendar
//! expression to that name, as in `paxos-backup-CLUSTER.hourly`.
//!
//! Two schedules must not share a folder. `--keep` deletes the oldest backups in the folder, so
//! each schedule would delete the other's backups.

use paxos_ssh_controller::apply::rotation::schedule::{UNIT_DIRECTORY, Unit, backup_units};
use paxos_ssh_controller::facts::cluster::Cluster;
use paxos_ssh_interface::wire::error::Failure;
use std::fs;
use std::path::{Path, PathBuf};

/// A schedule requested with `paxos-ctl backup --schedule`.
pub(crate) struct Schedule<'a> {
    /// The systemd calendar expression, such as `daily`.
    pub(crate) times: &'a str,
    /// The absolute path of the backup folder, with a trailing slash.
    pub(crate) folder: String,
    pub(crate) keep: Option<u64>,
    /// Decides what happens if the cluster's first schedule has a different calendar expression. If
    /// true, this schedule replaces the first one. If false, both are kept.
    pub(crate) replaces: bool,
}

impl Schedule<'_> {
    /// Returns the schedule's service and timer, and messages that tell the user about existing
    /// schedules.
    ///
    /// Existing units are looked up in `directory` and in systemd's unit directory. If the new
    /// schedule would conflict with them, it gets different unit names or its own subfolder.
    pub(crate) fn units(
        mut self,
        cluster: &Cluster,
        directory: Option<&Path>,
    ) -> Result<([Unit; 2], String), Failure> {
        let directories: Vec<&Path> =
            directory.into_iter().chain([Path::new(UNIT_DIRECTORY)]).collect();
        let [_, first] = self.named(cluster, "")?;
        let stem = first.name.trim_end_matches("timer");
        let existing_units = existing(&directories, stem);
        // The calendar expression of the first schedule, if it exists and differs from this one.
        let times = existing_units.iter().find(|unit| unit.name == first.name);
        let times =
            times.and_then(|unit| value(unit, "OnCalendar=")).filter(|it| *it != self.times);
        let word = slug(self.times);
        let mut notes = String::new();
        let suffix = match times {
            None => String::new(),
            Some(times) if self.replaces => {
                let warning = "in the same folder, the new --keep also deletes its backups";
                notes += &format!("this replaces the schedule \"{times}\"; {warning}\n");
                String::new()
            }
            Some(times) => {
                notes += &format!("keeping the existing schedule \"{times}\" as {}\n", first.name);
                format!(".{word}")
            }
        };
        let [service, _] = self.named(cluster, &suffix)?;
        let mut others = existing_units.iter().filter(|unit| unit.name != service.name);
        if others.any(|other| folder_of(other) == folder_of(&service)) {
            self.folder = format!("{}{word}/", self.folder);
            notes +=
                &format!("another schedule uses that folder, so this one uses {}\n", self.folder);
        }
        Ok((self.named(cluster, &suffix)?, notes))
    }

    /// Returns this schedule's service and timer, with `suffix` appended to their names.
    fn named(&self, cluster: &Cluster, suffix: &str) -> Result<[Unit; 2], Failure> {
        let keep = self.keep.map(|keep| format!("--keep={keep}"));
        let args: Vec<String> = keep.into_iter().chain([self.folder.clone()]).collect();
        backup_units(cluster, self.times, suffix, &args)
    }
}

/// Returns the units whose names start with `stem`. If a name occurs in several directories, the
/// first directory wins.
pub(crate) fn existing(directories: &[&Path], stem: &str) -> Vec<Unit> {
    let mut units: Vec<Unit> = Vec::new();
    for entry in directories.iter().flat_map(fs::read_dir).flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with(stem) && units.iter().all(|unit| unit.name != name) {
            units.extend(fs::read_to_string(entry.path()).map(|text| Unit { name, text }));
        }
    }
    units
}

pub(crate) fn value<'a>(unit: &'a Unit, key: &str) -> Option<&'a str> {
    unit.text.lines().find_map(|line| line.strip_prefix(key))
}

/// Returns the folder that `service` writes backups to. The folder may not exist yet, so symlinks
/// and `..` are resolved only in the leading path components that do exist.
fn folder_of(service: &Unit) -> Option<PathBuf> {
    let folder = PathBuf::from(shell_words::split(value(service, "ExecStart=")?).ok()?.pop()?);
    let real =
        |above: &Path| Some(above.canonicalize().ok()?.join(folder.strip_prefix(above).ok()?));
    folder.ancestors().find_map(real)
}

/// Converts a calendar expression into text that is safe in a unit or folder name. If the
/// conversion loses information, a checksum is appended to keep the name unique.
fn slug(times: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric();
    let parts: Vec<&str> = times.split(|c| !is_plain(c)).filter(|part| !part.is_empty()).collect();
    if parts.join(":") == times {
        return parts.join("-");
    }
    format!("{}-{:08x}", parts.join("-"), crc32c::crc32c(times.as_bytes()))
}
