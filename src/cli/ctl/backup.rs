//! `paxos-ctl backup` and `paxos-ctl restore`: a cluster's data in a file, and a new cluster from
//! it.

use super::deploy::{Invocation, carry_out, show};
use super::plan::Plans;
use super::reply::Reply;
use crate::cli::exit;
use crate::cli::paxos::snapshot_file::{CheckedFile, check};
use crate::controller::backup::save;
use crate::controller::cluster::Cluster;
use crate::controller::deploy::operation::Operation;
use crate::controller::deploy::restore::{self, can_jump, form_from, is_begun};
use crate::controller::deploy::revisions::next_revision;
use crate::controller::plan::gather::facts;
use crate::controller::plan::plan;
use crate::controller::sidecars::plan::SidecarPlan;
use crate::controller::state::Backup;
use crate::disk::snapshots::backup::is_snapshot;
use crate::files::file_lock::FileLock;
use crate::wire::failure::{Code, Failure};
use crate::wire::words::request::Consistency;
use clap::Args;
use serde_json::json;
use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use std::{io, slice};

/// Said after writes were lost.
pub(super) const LOCKS_UNKNOWN: &str =
    "locks taken in lost writes are unknown: stop their holders\n";

/// Why a restored cluster continues at the revision of its backup.
const CANNOT_JUMP: &str = "the program in paxos_binary is too old to make revisions jump";

/// A backup's file, and the inventory unless it is given otherwise.
#[derive(Args)]
pub(crate) struct FileOf {
    /// The backup
    #[arg(value_name = "FILE")]
    first: String,
    /// The inventory
    #[arg(value_name = "INVENTORY")]
    second: Option<String>,
}

/// The words of `restore`.
#[derive(Args)]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    pub(crate) words: FileOf,
    /// The revision to continue at [default: the microseconds since 2026]
    #[arg(long, value_name = "N")]
    pub(crate) revision: Option<u64>,
}

impl FileOf {
    /// Whether the words come in the other order, or only the inventory was given.
    fn inventory_is_first(&self) -> bool {
        let is_inventory = |word: &String| word.ends_with(".yaml") || word.ends_with(".yml");
        is_inventory(&self.first) && !self.second.as_ref().is_some_and(is_inventory)
    }

    pub(crate) fn file(&self) -> Result<&Path, Failure> {
        match (self.inventory_is_first(), &self.second) {
            (false, _) => Ok(Path::new(&self.first)),
            (true, Some(file)) => Ok(Path::new(file)),
            (true, None) => {
                let message = format!("{} is an inventory, and no backup was named", self.first);
                Err(Failure::usage(message, "write the backup's file before the inventory"))
            }
        }
    }

    /// The word that names the inventory, if there is one.
    pub(crate) fn inventory(&self) -> &[String] {
        if self.inventory_is_first() {
            slice::from_ref(&self.first)
        } else {
            self.second.as_slice()
        }
    }
}

/// Copies the data of the cluster to a file.
pub(crate) fn backup(cluster: &Cluster, words: &FileOf, is_local: bool) -> Result<Reply, Failure> {
    let path = words.file()?;
    must_be_replaceable(path)?;
    let mut part = path.as_os_str().to_owned();
    part.push(".part");
    let part = PathBuf::from(part);
    let consistency = if is_local { Consistency::Local } else { Consistency::Linearizable };
    let at = SystemTime::now();
    must_be_replaceable(&part)?;
    let _lock = claim(&part)?;
    let saved = save(cluster, &part, consistency).and_then(|node| {
        let CheckedFile { report, .. } = check(&part)?;
        keep(&part, path).map_err(|error| {
            let message = format!("cannot name the backup {}: {error}", path.display());
            Failure::new(Code::Internal, message, "check the directory's owner and its disk")
        })?;
        Ok((node, report))
    });
    let (node, report) = saved.map_err(|failure| {
        // Best effort: the error that matters is the one before.
        let _left_behind = fs::remove_file(&part);
        match failure.code {
            Code::NoQuorum if !is_local => {
                let hint = "see paxos-ctl status; to save what one node has, add --local";
                Failure { hint: hint.to_owned(), ..failure }
            }
            _ => failure,
        }
    })?;
    let time = humantime::format_rfc3339_seconds(at).to_string();
    let text = format!(
        "{} has all keys of {} as {} held them at {time}\n{}",
        path.display(),
        cluster.inventory.cluster,
        node.name,
        report.to_text()
    );
    let mut json = json!(report);
    json["ok"] = json!(true);
    json["file"] = json!(path);
    json["node"] = json!(node.name);
    json["time"] = json!(time);
    Ok(Reply { exit: exit::DONE, text, json })
}

/// An older backup may be replaced, and nothing else: a word in the wrong place must not cost an
/// inventory.
fn must_be_replaceable(path: &Path) -> Result<(), Failure> {
    let is_empty = || fs::metadata(path).is_ok_and(|found| found.is_file() && found.len() == 0);
    let why = match is_snapshot(path) {
        Ok(true) => return Ok(()),
        Ok(false) if is_empty() => return Ok(()),
        Ok(false) => "it is there and is no backup".to_owned(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => error.to_string(),
    };
    let message = format!("{} cannot be replaced by a backup: {why}", path.display());
    Err(Failure::usage(message, "give a file that does not exist, or an older backup"))
}

/// Keeps other backups to the same file away until it is complete: a timer may start one before the
/// last has ended.
fn claim(part: &Path) -> Result<Option<FileLock>, Failure> {
    let mut options = OpenOptions::new();
    let file = options.write(true).create(true).truncate(false).mode(0o600).open(part);
    let file = file.map_err(|error| {
        let message = format!("cannot write {}: {error}", part.display());
        Failure::new(Code::Internal, message, "give a file in a directory that you may write to")
    })?;
    match FileLock::try_new(file) {
        Ok(None) => {
            let message = format!("another backup is being written to {}", part.display());
            Err(Failure::new(Code::Busy, message, "wait for its end, or give another file"))
        }
        // Not every file system can lock files.
        lock => Ok(lock.ok().flatten()),
    }
}

/// Gives a complete file its name, durably.
fn keep(part: &Path, path: &Path) -> io::Result<()> {
    fs::rename(part, path)?;
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(directory.unwrap_or(Path::new(".")))?.sync_all()
}

/// Forms a cluster from a backup.
pub(super) fn restore(
    cluster: &mut Cluster,
    file: &Path,
    given: Invocation<'_>,
) -> Result<Reply, Failure> {
    let CheckedFile { report, restored } = check(file)?;
    if report.revision.is_none() {
        let message =
            format!("{} has no keys: it comes from a node without a store", file.display());
        return Err(Failure::new(Code::BadSettings, message, "use a file of paxos-ctl backup"));
    }
    let file = fs::canonicalize(file).unwrap_or_else(|_| file.to_owned());
    form_from(cluster, Backup { file: file.clone(), holds: restored })?;
    let (jumps, stored) = (can_jump(cluster), report.revision.unwrap_or_default());
    if jumps && !is_begun(cluster)? {
        next_revision(given.revision, stored, SystemTime::now())?;
    } else if !jumps && given.revision.is_some() {
        return Err(Failure::usage(
            CANNOT_JUMP,
            "restore without --revision, or without paxos_binary",
        ));
    }
    let facts = facts(cluster)?;
    let (nodes, sidecars) = (plan(&cluster.inventory, &facts), SidecarPlan::of(cluster, None)?);
    let plan = Plans { nodes: &nodes, sidecars: &sidecars };
    let heading = format!(
        "a new cluster from {}: {} keys, revision {}\n",
        file.display(),
        report.keys,
        report.revision.unwrap_or_default()
    );
    show(cluster, plan, given, &heading)?;
    let operation = Operation::Restore { file, revision: given.revision };
    let mut reply = carry_out(cluster, given, &operation, plan, &facts)?;
    reply.json["restored"] = json!(report);
    let revision = restore::revision(cluster)?;
    reply.json["revision"] = json!(revision.unwrap_or(stored));
    let line = match revision {
        Some(revision) => format!("revisions continue at {revision}\n{LOCKS_UNKNOWN}"),
        None => format!("{CANNOT_JUMP}: those after the backup are given out again\n"),
    };
    reply.text.insert_str(0, &line);
    Ok(reply)
}
