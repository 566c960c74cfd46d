//! `paxos-ctl backup` saves a cluster's data to a file, and `paxos-ctl restore` forms a new cluster
//! from such a file.

use super::deploy::{Invocation, execute_plan, plan_with_repair, show_and_confirm};
use super::plan::{note_other_clusters, plan_reply};
use super::reply::Reply;
use crate::backups::read::{CheckedFile, check};
use crate::backups::schedules::Schedule;
use crate::backups::write::{Destination, is_folder};
use crate::keys::renew::print_or_install;
use crate::keys::revoke::revocation_text;
use crate::{exit, output};
use clap::Args;
use paxos_ssh_controller::apply::deploy::restore::{self, form_from, is_begun};
use paxos_ssh_controller::apply::deploy::revisions::next_revision;
use paxos_ssh_controller::apply::runs::operation::Operation;
use paxos_ssh_controller::facts::cluster::Cluster;
use paxos_ssh_controller::facts::found::Facts;
use paxos_ssh_controller::facts::gather::gather;
use paxos_ssh_controller::facts::state::{Backup, UNPACKED_BACKUP};
use paxos_ssh_controller::keys::inherited::{Inheritance, bundles_in_backup, bundles_in_folder};
use paxos_ssh_controller::keys::location::Places;
use paxos_ssh_controller::plan::planner::plan;
use paxos_ssh_controller::plan::step::{Action, Plan};
use paxos_ssh_controller::tools::backup::{confirm_at, save_to};
use paxos_ssh_interface::command::show::table::mebibytes;
use paxos_ssh_interface::command::words::request::{Consistency, Format};
use paxos_ssh_interface::wire::error::{Code, Failure};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Seek};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::slice;
use std::time::SystemTime;

/// The warning printed after a restore or recovery that may have lost writes.
pub(super) const LOCKS_UNKNOWN: &str =
    "the cluster has no record of locks acquired in lost writes: stop their holders\n";

// The positional arguments: the backup file and, optionally, the inventory. They are accepted in
// either order.
/// A backup's file, and the inventory unless it is given otherwise.
#[derive(Args)]
pub(crate) struct BackupFileArgs {
    /// The backup: a file, a pipe, or - for standard input or output; when saving, also a folder
    #[arg(value_name = "FILE")]
    first: String,
    /// The inventory
    #[arg(value_name = "INVENTORY")]
    second: Option<String>,
}

// The command-line arguments of `paxos-ctl backup`. `words` holds the positional ones.
/// The words of `backup`.
#[derive(Args)]
pub(crate) struct BackupArgs {
    #[command(flatten)]
    pub(crate) words: BackupFileArgs,
    /// Copies one node's data, which may lack the newest writes; works without a quorum
    #[arg(long)]
    local: bool,
    /// When saving to a folder, deletes all but the last N backups of this cluster
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    keep: Option<u64>,
    /// Prints a systemd service and timer for backups on this schedule, such as daily, hourly or
    /// 03:15
    #[arg(long, value_name = "TIMES", requires = "keep", conflicts_with = "local")]
    pub(crate) schedule: Option<String>,
    /// Writes the service and the timer into this directory, such as /etc/systemd/system
    #[arg(long, value_name = "DIR", requires = "schedule")]
    into: Option<PathBuf>,
    /// Replaces the cluster's first schedule; by default, different times add another schedule
    #[arg(long, requires = "schedule")]
    replace: bool,
}

// The command-line arguments of `paxos-ctl restore`. `words` holds the positional ones.
/// The words of `restore`.
#[derive(Args)]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    pub(crate) words: BackupFileArgs,
    /// The revision to continue at [default: microseconds since the start of 2026]
    #[arg(long, value_name = "N")]
    pub(crate) revision: Option<u64>,
    /// Checks the backup, shows the plan and changes nothing; exit 2 if it can be restored
    #[arg(long)]
    pub(crate) dry_run: bool,
}

impl BackupFileArgs {
    /// Returns whether the first argument is the inventory instead of the backup file. This happens
    /// if the user swapped the two arguments or omitted the backup file.
    fn inventory_is_first(&self) -> bool {
        let is_inventory = |word: &String| word.ends_with(".yaml") || word.ends_with(".yml");
        is_inventory(&self.first) && !self.second.as_ref().is_some_and(is_inventory)
    }

    pub(crate) fn file(&self) -> Result<&Path, Failure> {
        match (self.inventory_is_first(), &self.second) {
            (false, _) => Ok(Path::new(&self.first)),
            (true, Some(file)) => Ok(Path::new(file)),
            (true, None) => {
                let message =
                    format!("{} is an inventory, and no backup file was given", self.first);
                Err(Failure::usage(message, "put the backup file before the inventory"))
            }
        }
    }

    /// Returns the inventory argument, or an empty slice if it was omitted.
    pub(crate) fn inventory(&self) -> &[String] {
        if self.inventory_is_first() {
            slice::from_ref(&self.first)
        } else {
            self.second.as_slice()
        }
    }
}

/// Copies the data of the cluster to a file.
pub(crate) fn backup(
    cluster: &Cluster,
    args: &BackupArgs,
    format: Format,
) -> Result<Reply, Failure> {
    if let Some(times) = &args.schedule {
        return schedule(cluster, args, times);
    }
    let mut destination = Destination::open(args.words.file()?, args.keep)?;
    let consistency = if args.local { Consistency::Local } else { Consistency::Linearizable };
    let part = destination.part_name();
    let node = save_to(cluster, consistency, (&mut destination.part, &part));
    let node = node.map_err(|failure| match failure.code {
        Code::NoQuorum if !args.local => {
            let hint = ctl_hint!("see {}; to back up a single node's data, add --local", "status");
            failure.with_hint(hint)
        }
        _ => failure,
    })?;
    let saved = destination.finish(&node.name)?;
    if saved.is_stored && !args.local {
        // Tell the nodes that a backup was saved, so that they update their last-backup metric.
        confirm_at(cluster);
    }
    if saved.took_stdout {
        saved.report_to_stderr(format);
        return Ok(Reply { exit: exit::DONE, text: String::new(), json: Value::Null });
    }
    Ok(Reply { exit: exit::DONE, text: saved.text, json: saved.json })
}

/// Prints or installs the systemd units that take a backup on the schedule `times`.
fn schedule(cluster: &Cluster, args: &BackupArgs, times: &str) -> Result<Reply, Failure> {
    cluster.existing_keys()?;
    let folder = args.words.file()?;
    let absolute = if is_folder(folder) { std::path::absolute(folder).ok() } else { None };
    let folder = absolute.ok_or_else(|| {
        let message =
            format!("a schedule needs a folder, but {} is not a folder", folder.display());
        Failure::usage(message, "end the folder's name with /")
    })?;
    let nearest = folder.ancestors().find(|above| above.exists()).unwrap_or(&folder);
    if !nearest.is_dir() || rustix::fs::access(nearest, rustix::fs::Access::WRITE_OK).is_err() {
        let folder = shell_words::quote(&folder.to_string_lossy()).into_owned();
        let hint = format!("create it first: sudo install -d -m 700 -o \"$USER\" {folder}");
        return Err(Failure::usage(format!("backups cannot be written to {folder}"), hint));
    }
    if !is_calendar(times) {
        let hint =
            "use daily, hourly or a time such as 03:15; see systemd.time(7) for more formats";
        return Err(Failure::usage(format!("invalid schedule {times:?}"), hint));
    }
    let folder = format!("{}/", folder.display().to_string().trim_end_matches('/'));
    let schedule = Schedule { times, folder, keep: args.keep, replaces: args.replace };
    let into = args.into.as_deref();
    let (units, notes) = schedule.units(cluster, into)?;
    // Notes go to standard error, because the unit files may be printed to standard output.
    notes.lines().for_each(|note| output::stderr(format!("note: {note}\n").as_bytes()));
    print_or_install(units, into)
}

/// Returns whether `text` is a valid systemd `OnCalendar` expression. If systemd is not installed,
/// only checks for invalid characters.
fn is_calendar(text: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || " *,./:~_+-".contains(c);
    let analyzed = || {
        let mut command = std::process::Command::new("systemd-analyze");
        command.args(["calendar", "--", text]).output().map_or(true, |it| it.status.success())
    };
    !text.trim().is_empty() && text.chars().all(is_plain) && analyzed()
}

/// Creates a cluster from a backup. `typed` is the backup's path as the user typed it, and `given`
/// holds the other options of the command. A dry run only shows the plan.
pub(super) fn restore(
    cluster: &mut Cluster,
    typed: &Path,
    given: Invocation<'_>,
    is_dry_run: bool,
) -> Result<Reply, Failure> {
    let mut checked = check(typed)?;
    // `stored` is the store's revision in the backup.
    let Some(stored) = checked.report.revision else {
        let message =
            format!("{} has no data: it comes from a node that is not a learner", typed.display());
        let hint = ctl_hint!("use a file created by {}", "backup FILE");
        return Err(Failure::new(Code::BadSettings, message, hint));
    };

    let unpacked = cluster.keys_dir.join(UNPACKED_BACKUP);
    let file = match checked.copy {
        Some(_) => unpacked.clone(),
        None => fs::canonicalize(typed).unwrap_or_else(|_| typed.to_owned()),
    };
    let backup = Backup { file: file.clone(), holds: checked.restored.clone() };
    // This only selects the backup for the deployment below, so it is safe in a dry run.
    form_from(cluster, backup).map_err(|failure| {
        let message = format!("{}. The backup {} is valid", failure.message, typed.display());
        failure.with_message(message)
    })?;
    if !is_begun(cluster)? {
        // Only validate the revision here. The deployment computes it again.
        next_revision(given.revision, stored, SystemTime::now())?;
    }

    let (mut plan, facts) = plan_restore(cluster, given, is_dry_run)?;
    plan.notes.extend(memory_warning(&checked, restore::planned_limit(cluster)));
    inherit_revocations(cluster, given, &checked, &mut plan)?;
    let plan = &plan;
    let heading = format!(
        "a new cluster from {}: {} keys, revision {stored}, taken {}\n",
        typed.display(),
        checked.report.keys,
        checked.time().unwrap_or_else(|| "at an unknown time".to_owned())
    );
    if is_dry_run {
        let mut reply = plan_reply(plan, &cluster.topology.cluster);
        reply.text.insert_str(0, &heading);
        reply.json["restored"] = checked.to_json();
        return Ok(reply);
    }

    show_and_confirm(cluster, plan, given, &heading)?;
    if let Some(copy) = checked.copy.take() {
        keep(copy, &unpacked)?;
    }
    let operation = Operation::Restore { file, revision: given.revision };
    let mut reply = execute_plan(cluster, given, &operation, plan, &facts)?;
    // This file exists only if the backup was piped or compressed.
    let _ = fs::remove_file(unpacked);
    reply.json["restored"] = checked.to_json();
    let revision = cluster.state()?.and_then(|state| state.revision).unwrap_or(stored);
    reply.json["revision"] = json!(revision);
    let mut lines = format!("revisions continue at {revision}\n{LOCKS_UNKNOWN}");
    if let Some(warning) = memory_warning(&checked, restore::reported_limit(cluster)) {
        lines.push_str(&format!("warning: {warning}\n"));
        reply.json["warning"] = json!(warning);
    }
    reply.text.insert_str(0, &lines);
    Ok(reply)
}

/// Adds the step that revokes what the backup's cluster had revoked.
fn inherit_revocations(
    cluster: &Cluster,
    given: Invocation<'_>,
    backup: &CheckedFile,
    plan: &mut Plan,
) -> Result<(), Failure> {
    if plan.steps.iter().all(|step| step.action != Action::Form) {
        return Ok(());
    }
    // `chains` counts the unrelated root keys that have signed the backup's trust bundles.
    let (mut bundles, chains) = bundles_in_backup(backup.cluster, &backup.bundles);
    if chains > 1 {
        let warning = "warning: unrelated root keys have signed the backup's trust bundles, so a \
            compromised node may have forged some of its revocations";
        plan.notes.push(warning.to_owned());
    }

    // The old cluster's keys directory may still exist next to this one, and know more revocations.
    let Places { inside, above, .. } = Places::of(&cluster.file, &cluster.topology.cluster);
    for folder in BTreeSet::from([&cluster.keys_dir, &inside, &above].map(|it| it.parent()))
        .into_iter()
        .flatten()
    {
        bundles.extend(bundles_in_folder(backup.cluster, folder));
    }

    let revoked = Inheritance::of(&bundles, &cluster.keys_dir)?;
    let proof = "The backup is the only proof of what was revoked, unless the old keys directory \
        still exists. Later revocations are unknown, so repeat them";
    if !revoked.is_empty() {
        let certificates = revoked.certificates.iter().map(revocation_text);
        let lines: BTreeSet<String> = revoked.keys.iter().cloned().chain(certificates).collect();
        let listed: String = lines.iter().map(|line| format!("\n  {line}")).collect();
        let what = if revoked.certificates.is_empty() { "keys" } else { "certificates and keys" };
        plan.notes.push(format!("the {what} below stay revoked. {proof}.{listed}"));
        plan.insert_early(Action::InheritRevocations(revoked).into());
    } else if !given.desired.people.is_empty() || !given.desired.logins.user_cas.is_empty() {
        plan.notes.push(format!("no key was revoked before this backup. {proof}"));
    }
    Ok(())
}

/// Returns a warning if the backup's data would use more than 90% of the store's memory limit.
fn memory_warning(backup: &CheckedFile, limit: Option<u64>) -> Option<String> {
    let limit = limit.filter(|limit| backup.memory_bytes > limit - limit / 10)?;
    let when = if backup.memory_bytes < limit { "soon " } else { "" };
    Some(format!(
        "the data takes {} of memory and store_bytes_max is {}, so writes will {when}be refused; \
         raise store_bytes_max under paxos_settings",
        mebibytes(backup.memory_bytes),
        mebibytes(limit)
    ))
}

/// Saves `copy` to `path`, so that an interrupted restore can be resumed from that file. `copy` is
/// the temporary file into which a piped or compressed backup was unpacked.
fn keep(mut copy: File, path: &Path) -> Result<(), Failure> {
    let mut store = || -> io::Result<()> {
        let folder = path.parent().unwrap_or(path);
        DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
        let mut file = tempfile::NamedTempFile::new_in(folder)?;
        copy.rewind()?;
        io::copy(&mut copy, &mut file)?;
        file.as_file().sync_all()?;
        Ok(file.persist(path).map(drop)?)
    };
    store().map_err(|error| {
        let message = format!("cannot store the unpacked backup as {}: {error}", path.display());
        Failure::new(
            Code::Internal,
            message,
            "unpack it to a disk with enough space, and restore from there",
        )
    })
}

fn plan_restore(
    cluster: &Cluster,
    given: Invocation<'_>,
    is_dry_run: bool,
) -> Result<(Plan, Facts), Failure> {
    let make = || {
        let facts = gather(cluster, given.desired, Default::default(), None)?;
        let mut plan = plan(given.desired, &facts, None);
        note_other_clusters(cluster, &facts, &mut plan);
        Ok((plan, facts))
    };
    if is_dry_run {
        return make();
    }
    plan_with_repair(cluster, given, make).map(|(plan, facts, _)| (plan, facts))
}
