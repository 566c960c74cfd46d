//! Internal subcommands that `paxos-ctl` runs on a host to inspect the log of a stopped node. See
//! [`paxos_ssh_controller::host::agent::remains`].

use super::backups::folder::head_of;
use super::{exit, output};
use bytes::Bytes;
use paxos_ssh_controller::host::remains::Remains;
use paxos_ssh_core::codec::command::decode_command;
use paxos_ssh_core::codec::marks::decode_upkeep;
use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_core::paxos::message::{Payload, Vote};
use paxos_ssh_core::paxos::record::Record;
use paxos_ssh_core::store::operation::Operation;
use paxos_ssh_core::store::upkeep::Upkeep;
use paxos_ssh_interface::command::show::report::HISTORIES_RUNBOOK;
use paxos_ssh_interface::wire::agent_frame::write_frame;
use paxos_ssh_interface::wire::error::Code;
use paxos_ssh_server::config::Settings;
use paxos_ssh_server::disk::LogOwner;
use paxos_ssh_server::disk::log::{scan, survey};
use paxos_ssh_server::node::rollback::identity;
use paxos_ssh_server::node::start::restored::SNAPSHOTS;
use serde::Serialize;
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

type Outcome<T> = Result<T, Box<dyn std::error::Error>>;

/// Calls `read` on a node's data directory and prints the result. The only argument in `args` is
/// the path of the node's settings file.
pub(super) fn run<T: Serialize>(args: &[OsString], read: fn(&Path, &LogOwner) -> Outcome<T>) -> u8 {
    let report = || -> Outcome<()> {
        let [settings] = args else { return Err("expected SETTINGS".into()) };
        let settings = Settings::load(Path::new(settings))?;
        let owner = LogOwner { cluster_name: settings.cluster.clone(), node: settings.node_id() };
        Ok(write_frame(&mut std::io::stdout().lock(), &read(&settings.data_dir, &owner)?)?)
    };
    match report() {
        Ok(()) => exit::DONE,
        Err(error) => {
            output::stderr(format!("{error}\n").as_bytes());
            Code::Internal.exit()
        }
    }
}

/// Returns a summary of the log in the data directory `data`, for a recovery from quorum loss.
pub(super) fn remains(data: &Path, owner: &LogOwner) -> Outcome<Remains> {
    let directory = data.join("log");
    if identity::doubts(&directory)?.diverged_at.is_some() {
        let problem = "its history differs from the majority's, so export its data, and move its \
            log/ and store/ away";
        return Err(format!("{problem}: {HISTORIES_RUNBOOK}").into());
    }
    let recovered = survey(&directory, owner)?;
    Ok(Remains { idle: idle_time(&directory), ..Remains::of(&recovered) })
}

/// Returns the highest cluster version (the version of the cluster's data formats) recorded in the
/// log or the newest snapshot.
///
/// A log entry that raises the version is included even if this node has only accepted it, because
/// the other nodes may have committed it. The entries are decoded but not applied to a store,
/// because applying one of them may be what crashed the node.
pub(super) fn cluster_version(data: &Path, owner: &LogOwner) -> Outcome<u16> {
    let mut logged = None;
    let mut visit = |record: &Record<Bytes>| logged = logged.max(version_in(record));
    let recovered = scan(&data.join("log"), owner, &mut visit)?;
    if recovered.genesis.is_none() || recovered.fenced {
        return Err("its log is missing or an old copy".into());
    }
    let files = fs::read_dir(data.join(SNAPSHOTS)).into_iter().flatten().flatten();
    let is_snapshot = |path: &PathBuf| path.extension().is_some_and(|it| it == "snapshot");
    let first = match files.map(|file| file.path()).filter(is_snapshot).max() {
        Some(newest) => head_of(&newest).ok_or("its newest snapshot is damaged")?.cluster_version,
        // Without a snapshot, an untruncated log holds every change since cluster version 1.
        None if recovered.truncation_point <= Slot(1) => 1,
        None => return Err("its snapshot is missing".into()),
    };
    Ok(first.max(logged.unwrap_or_default()))
}

/// If `record` holds an entry that raises the cluster version, returns the new version.
fn version_in(record: &Record<Bytes>) -> Option<u16> {
    let (Record::Accepted(Vote { entry, .. }) | Record::Learned { entry, .. }) = record else {
        return None;
    };
    let Payload::Command(command) = &entry.payload else { return None };
    match (decode_upkeep(command), decode_command(command).map(|it| it.operation)) {
        (Ok(Upkeep::Version(to)), _) | (_, Ok(Operation::RaiseVersion { to })) => Some(to),
        _ => None,
    }
}

/// Returns the time since the most recent modification of any log file in the directory.
fn idle_time(directory: &Path) -> Option<Duration> {
    let entries = fs::read_dir(directory).ok()?.flatten();
    let entries = entries.filter(|entry| entry.path().extension().is_some_and(|it| it == "log"));
    let newest = entries.filter_map(|entry| entry.metadata().ok()?.modified().ok()).max()?;
    SystemTime::now().duration_since(newest).ok()
}
