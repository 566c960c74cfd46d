//! `paxos-ctl recover`: lists the surviving nodes of a cluster that has permanently lost its
//! quorum, and restarts the cluster with only those nodes.

use super::audit::resumable;
use super::plan::CHANGES_PENDING;
use super::positional::InventoryArg;
use super::reply::Reply;
use crate::exit;
use clap::Args;
use paxos_ssh_controller::apply::recover::{
    self, Recovered, RecoveredSlots, Survivor, SurvivorReport, inspect_survivors,
};
use paxos_ssh_controller::apply::runs::operation::Operation;
use paxos_ssh_controller::facts::cluster::{Cluster, StepCallback};
use paxos_ssh_controller::host::unit;
use paxos_ssh_interface::advice::Command;
use paxos_ssh_interface::command::show::report::table;
use paxos_ssh_interface::command::words::request::Format;
use paxos_ssh_interface::wire::error::Failure;
use serde_json::json;
use std::path::Path;

// The command-line arguments of `paxos-ctl recover`. `words` holds the positional ones.
/// The words of `recover`.
#[derive(Args)]
pub(crate) struct RecoverArgs {
    #[command(flatten)]
    pub(crate) words: InventoryArg,
    /// The permanently lost nodes [default without --confirm: those whose hosts do not respond or
    /// have no log]
    #[arg(long, value_name = "NODE,…", value_delimiter = ',')]
    lost: Vec<String>,
    /// The survivor whose log the cluster continues from
    #[arg(long, value_name = "NODE")]
    from: Option<String>,
    /// The cluster's name, as a confirmation
    #[arg(long, value_name = "CLUSTER")]
    confirm: Option<String>,
    /// The revision to continue at [default: microseconds since the start of 2026]
    #[arg(long, value_name = "N")]
    revision: Option<u64>,
}

/// The warning that is printed if the cluster version is too old to skip revisions. A recovery
/// normally skips many revisions, so that new writes do not reuse the revisions of lost writes.
const CANNOT_JUMP: &str = "below cluster version 4, revisions cannot be skipped: the revisions of \
    lost writes will be reused, so a condition on an old revision may match a different value\n";

pub(crate) fn recover(
    cluster: &Cluster,
    file: &Path,
    args: &RecoverArgs,
    format: Format,
) -> Result<Reply, Failure> {
    let RecoverArgs { lost, from, confirm, revision, .. } = args;
    let name = &cluster.topology.cluster;
    let Some(confirm) = confirm else {
        return Ok(preview(cluster, file, *revision, &inspect_survivors(cluster, lost)?));
    };
    if confirm != name {
        let message = format!("the cluster is {name}, but {confirm} was confirmed");
        let hint = format!("to remove the lost nodes permanently, add --confirm {name}");
        return Err(Failure::usage(message, hint));
    }
    let Some(from) = from else {
        let message = "--from is missing";
        let hint = ctl_hint!(
            "{} without --confirm shows which node has the longest log; pass it as --from NODE",
            "recover"
        );
        return Err(Failure::usage(message, hint));
    };
    execute(cluster, from, lost, *revision, format)
}

pub(super) fn execute(
    cluster: &Cluster,
    from: &str,
    lost: &[String],
    revision: Option<u64>,
    format: Format,
) -> Result<Reply, Failure> {
    let operation = Operation::Recover { from: from.to_owned(), lost: lost.to_vec(), revision };
    let work = |on_step: StepCallback<'_>| recover::recover(cluster, from, lost, revision, on_step);
    let recovered = resumable(cluster, &operation, format, work)?;
    Ok(report(cluster, lost, &recovered))
}

/// Continues an interrupted recovery. If the recovery was complete and only the end of its run was
/// not recorded, this rewrites the client configuration and records that end.
pub(super) fn resume(
    cluster: &Cluster,
    from: &str,
    lost: &[String],
    revision: Option<u64>,
    format: Format,
) -> Result<Reply, Failure> {
    if !recover::has_completed(cluster, lost)? {
        return execute(cluster, from, lost, revision, format);
    }
    let operation = Operation::Recover { from: from.to_owned(), lost: lost.to_vec(), revision };
    let work = |_: StepCallback<'_>| recover::write_client_files(cluster);
    resumable(cluster, &operation, format, work)?;
    let text = "the recovery was already complete\n".to_owned();
    Ok(Reply { exit: exit::DONE, text, json: json!({"ok": true}) })
}

/// Builds the reply without `--confirm`: the survivors, and the command that would recover.
fn preview(cluster: &Cluster, file: &Path, revision: Option<u64>, found: &SurvivorReport) -> Reply {
    let name = &cluster.topology.cluster;
    let lost = found.lost.join(",");
    let row = |survivor: &Survivor| {
        let word = |yes: bool| if yes { "yes" } else { "no" }.to_owned();
        let number = |number: Option<u64>, unit: &str| {
            number.map_or("-".to_owned(), |number| format!("{number}{unit}"))
        };
        [
            survivor.name.clone(),
            word(survivor.running),
            word(survivor.votes),
            number(survivor.chosen_slot, ""),
            number(survivor.last_slot, ""),
            number(survivor.written_seconds, " s ago"),
        ]
    };
    let columns = ["SURVIVOR", "RUNS", "VOTES", "CHOSEN", "LAST", "WRITTEN"];
    let mut text = table(columns, found.survivors.iter().map(row));
    let best = found.survivors.first().map(|survivor| survivor.name.as_str()).unwrap_or_default();
    text.push_str(what_is_lost(found.loses_nothing));
    text.extend(found.promoted.iter().map(|role| format!("{role}\n")));
    text.push_str(if found.cannot_jump { CANNOT_JUMP } else { "" });
    let (purpose, lost_flag) = match lost.as_str() {
        "" => ("to continue with the remaining votes".to_owned(), String::new()),
        lost => (format!("to remove {lost} permanently"), format!(" --lost {lost}")),
    };
    let revision = revision.map(|number| format!(" --revision {number}")).unwrap_or_default();
    let file = shell_words::quote(&file.to_string_lossy()).into_owned();
    let args = format!("recover {file} --from {best}{lost_flag} --confirm {name}{revision}");
    let command = Command::CtlWithInventory(&args);
    text.push_str(&format!("nothing was changed\n{purpose}:\n  {command}\n"));
    let json = json!({
        "ok": true,
        "cluster": name,
        "survivors": found.survivors,
        "loses_nothing": found.loses_nothing,
        "from": best,
        "lost": found.lost,
        "promoted": found.promoted,
    });
    Reply { exit: CHANGES_PENDING, text, json }
}

fn what_is_lost(nothing: bool) -> &'static str {
    if nothing {
        "no acknowledged write is lost: the survivors' logs contain all of them\n"
    } else {
        "acknowledged writes may be lost: those that only the lost nodes had accepted, after the \
         survivors last heard from a leader\n"
    }
}

/// Builds the reply after a completed recovery.
fn report(cluster: &Cluster, lost: &[String], recovered: &Recovered) -> Reply {
    let name = &cluster.topology.cluster;
    let from = &recovered.from;
    let number = recovered.configuration;
    let members = recovered.members.join(", ");
    let mut text = format!(
        "cluster {name} continues from the log of {from}, configuration {number}: {members}\n"
    );
    if let Some(RecoveredSlots { last, taken_over, empty }) = recovered.carried {
        text.push_str(&format!(
            "log recovered up to slot {last}: {taken_over} entries from votes, {empty} empty \
             slots\n"
        ));
    }
    text.push_str(what_is_lost(recovered.loses_nothing));
    match recovered.revision {
        Some(revision) => text.push_str(&format!("revisions continue at {revision}\n")),
        None => text.push_str(CANNOT_JUMP),
    }
    if !recovered.loses_nothing {
        text.push_str(super::backup::LOCKS_UNKNOWN);
    }
    for role in &recovered.promoted {
        text.push_str(&format!("{role}; if the inventory has groups for roles, add it there\n"));
    }
    if !lost.is_empty() {
        text.push_str(&format!(
            "removed: {}. Remove them, paxos_quorum_phase1 and paxos_quorum_phase2 from the \
             inventory. If one of their hosts returns, stop its node first (systemctl disable \
             --now {} under systemd): its log is outdated\n",
            lost.join(", "),
            unit::name(name)
        ));
    }
    if !recovered.unrevoked.is_empty() {
        text.push_str(&format!(
            "not revoked, because their keys are not in the keys directory: {}\n",
            recovered.unrevoked.join(", ")
        ));
    }
    let json = json!({
        "ok": true,
        "cluster": name,
        "from": from,
        "configuration": number,
        "members": recovered.members,
        "lost": lost,
        "loses_nothing": recovered.loses_nothing,
        "unrevoked": recovered.unrevoked,
        "promoted": recovered.promoted,
        "revision": recovered.revision,
        "last_slot": recovered.carried.map(|carried| carried.last),
        "taken_over": recovered.carried.map(|carried| carried.taken_over),
        "empty": recovered.carried.map(|carried| carried.empty),
    });
    Reply { exit: exit::DONE, text, json }
}
