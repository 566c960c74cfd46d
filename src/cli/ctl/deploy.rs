//! `paxos-ctl deploy`, `upgrade` and `rollback`. Each shows the plan, asks for confirmation,
//! carries the plan out, and suggests what to type next.

use super::audit::{journaled, resumable, with_progress};
use super::plan::{REPAIR, make_plan, plan_json, plan_summary, plan_text};
use super::reply::Reply;
use crate::{exit, output};
use paxos_ssh_controller::apply::deploy::apply;
use paxos_ssh_controller::apply::deploy::raise::{raise_version, version};
use paxos_ssh_controller::apply::deploy::upgrade::ProgramChange;
use paxos_ssh_controller::apply::runs::operation::{DeployOptions, Operation};
use paxos_ssh_controller::desired::Desired;
use paxos_ssh_controller::facts::cluster::{Cluster, StepCallback};
use paxos_ssh_controller::facts::found::Facts;
use paxos_ssh_controller::host::reach::connect_error::NO_CLIENT;
use paxos_ssh_controller::plan::step::{Action, Plan};
use paxos_ssh_controller::tools::check::preflight::failed_links;
use paxos_ssh_controller::tools::status;
use paxos_ssh_interface::advice::with_invocation;
use paxos_ssh_interface::command::words::request::Format;
use paxos_ssh_interface::files::environment;
use paxos_ssh_interface::wire::error::{Code, Failure};
use serde_json::json;
use std::io::{BufRead, IsTerminal};
use std::path::Path;

/// The inventory and options passed to a command that changes the cluster.
#[derive(Clone, Copy)]
pub(crate) struct Invocation<'a> {
    /// The desired state, read from the inventory when the command started.
    pub(crate) desired: &'a Desired,
    /// The inventory's path.
    pub(crate) file: &'a Path,
    /// Do not ask for confirmation.
    pub(crate) yes: bool,
    /// The output format.
    pub(crate) format: Format,
    /// The revision at which a restored cluster continues, if `--revision` was given.
    pub(crate) revision: Option<u64>,
}

pub(crate) fn deploy(
    cluster: &Cluster,
    given: Invocation<'_>,
    options: DeployOptions,
) -> Result<Reply, Failure> {
    let (plan, facts, is_repaired) =
        plan_with_repair(cluster, given, || make_plan(cluster, given.desired, &options))?;
    show_and_confirm(cluster, &plan, given, "")?;
    let mut reply = execute_plan(cluster, given, &Operation::Deploy(options), &plan, &facts)?;
    reply.json["changed"] = json!(is_repaired || !plan.is_empty());
    Ok(reply)
}

/// Calls `make` to build a plan. If a host's binary is missing or damaged, this function first asks
/// for confirmation, [repairs](Plan::repair) the binary, and builds the plan again. The returned
/// flag is true if a repair was attempted.
pub(super) fn plan_with_repair(
    cluster: &Cluster,
    given: Invocation<'_>,
    make: impl Fn() -> Result<(Plan, Facts), Failure>,
) -> Result<(Plan, Facts, bool), Failure> {
    let (plan, facts) = make()?;
    let Some(step) = plan.repair(&facts) else { return Ok((plan, facts, false)) };
    let repair = Plan { steps: vec![step], notes: vec![REPAIR.into()], ..Plan::default() };
    show_and_confirm(cluster, &repair, given, "")?;
    let work =
        |progress: StepCallback<'_>| apply(cluster, "repair", &repair, &facts, None, progress);
    match journaled(cluster, "repair", &[], given.format, work) {
        Err(failure) if matches!(failure.code, Code::Interrupted | Code::Busy) => Err(failure),
        // Ignore any other failure of the repair, and plan again. The new plan retries the repair,
        // and skips the affected node if necessary.
        _ => make().map(|(plan, facts)| (plan, facts, true)),
    }
}

/// Installs a new binary, one node at a time.
pub(super) fn upgrade(
    cluster: &mut Cluster,
    given: Invocation<'_>,
    binary: &Path,
) -> Result<Reply, Failure> {
    let change = ProgramChange::upgrade(cluster, binary)?;
    change_program(cluster, given, change)
}

/// Reinstalls the previous binary, or completes an interrupted rollback.
pub(super) fn rollback(cluster: &mut Cluster, given: Invocation<'_>) -> Result<Reply, Failure> {
    let change = ProgramChange::rollback(cluster)?;
    change_program(cluster, given, change)
}

fn change_program(
    cluster: &mut Cluster,
    given: Invocation<'_>,
    mut change: ProgramChange,
) -> Result<Reply, Failure> {
    // Plan as if the new binary were already selected. `commit` selects it after confirmation.
    cluster.binary = Some(change.binary.clone());
    let make = || make_plan(cluster, given.desired, &DeployOptions::default());
    let (mut plan, mut facts, _) = plan_with_repair(cluster, given, make)?;
    cluster.binary = None;
    // Do not raise the cluster version as part of this plan. A higher version enables formats that
    // the previous binary may not support, which would rule out a rollback.
    plan.steps.retain(|step| !matches!(step.action, Action::Raise(_)));
    change.fetch_replaced(cluster, &facts)?;
    let operation = change.operation();
    let program = change.program.name();
    let mut heading = format!("{} to {program}\n", operation.verb());
    if let Some(why) = change.why_irreversible() {
        heading.push_str(&format!("rollback to the old binary will not be possible: {why}\n"));
    }
    let plan = &plan;
    show_and_confirm(cluster, plan, given, &heading)?;
    change.commit(cluster, &mut facts)?;
    let mut reply = execute_plan(cluster, given, &operation, plan, &facts)?;
    reply.json["program"] = json!(program);
    Ok(reply)
}

/// Raises the cluster version, which determines the data formats that nodes may write. The target
/// is `to`, or the next version if `to` is `None`.
pub(super) fn raise(
    cluster: &Cluster,
    given: Invocation<'_>,
    to: Option<u16>,
) -> Result<Reply, Failure> {
    let version = match to {
        Some(version) => version,
        None => match version(cluster)? {
            // `true` means that no node supports a newer version.
            (version, true) => {
                let text = format!(
                    "the cluster is at version {version}, the newest that its nodes support; \
                     nothing to do\n"
                );
                let json = json!({"ok": true, "cluster_version": version});
                return Ok(Reply { exit: exit::DONE, text, json });
            }
            (version, false) => version.saturating_add(1),
        },
    };
    if !given.yes {
        let warning = format!(
            "binaries that do not support cluster version {version} will no longer run in this \
             cluster, and rollback to them will not be possible\n"
        );
        output::stderr(warning.as_bytes());
        confirm()?;
    }
    // An interrupted command is resumed from its journal, so record the exact target version there.
    // If the journal said "the next version", resuming could raise the version twice.
    let operation = Operation::Raise(Some(version));
    resumable(cluster, &operation, given.format, |on_step| {
        on_step(&format!("raise the cluster version to {version}"))?;
        raise_version(cluster, version)
    })?;
    let text = format!("the cluster is at version {version}; rollback is no longer possible\n");
    Ok(Reply { exit: exit::DONE, text, json: json!({"ok": true, "cluster_version": version}) })
}

/// Shows a plan and asks for confirmation, unless the plan is empty or `--yes` was given.
pub(super) fn show_and_confirm(
    cluster: &Cluster,
    plan: &Plan,
    given: Invocation<'_>,
    heading: &str,
) -> Result<(), Failure> {
    if let Some(blocker) = plan.fatal_blocker() {
        return Err(blocker.to_failure());
    }
    // An unattended run shows only a summary. Its progress lines list every step anyway, so the
    // steps would otherwise appear twice in its output.
    let is_unattended = given.yes && !std::io::stdout().is_terminal();
    let render = if is_unattended { plan_summary } else { plan_text };
    let shown = format!("{heading}{}", render(plan, &cluster.topology.cluster));
    let prompts = !plan.is_empty() && !given.yes;
    match given.format {
        Format::Table => _ = output::stdout(shown.as_bytes()),
        // The user must see the plan to confirm it, but standard output is reserved for JSON.
        Format::Json if prompts => output::stderr(shown.as_bytes()),
        Format::Json => {}
    }
    if prompts { confirm() } else { Ok(()) }
}

pub(super) fn execute_plan(
    cluster: &Cluster,
    given: Invocation<'_>,
    operation: &Operation,
    plan: &Plan,
    facts: &Facts,
) -> Result<Reply, Failure> {
    let verb = operation.verb();
    let apply =
        |progress: StepCallback<'_>| apply(cluster, verb, plan, facts, given.revision, progress);
    // The journal records operations so that an interrupted one can be resumed. An empty plan needs
    // no journal entry, with one exception: after an interrupted deployment, the new entry marks
    // that deployment as finished.
    let ssh_config = if plan.is_empty() && !plan.unfinished.has_deployment {
        with_progress(cluster, given.format, "deploy again".to_owned(), apply)?
    } else {
        resumable(cluster, operation, given.format, apply)?
    };

    let name = &cluster.topology.cluster;
    let awaits_import = status::sidecars::any_awaits_import(cluster, facts);
    let next = suggested_commands(cluster, given.file, &ssh_config, awaits_import);
    let changed = !plan.is_empty();
    let mut text = String::new();
    if changed {
        text.push_str(&format!("cluster {name} is running\n"));
    }
    // There was no state file only if this run has created the cluster.
    let warnings = if facts.state.is_none() { link_warnings(cluster) } else { Vec::new() };
    if facts.state.is_none() && given.format == Format::Table {
        // The deployment has succeeded, so if the status query fails, just omit the table.
        text.extend(
            status::gather(cluster).map(|status| format!("\n{}", status.overview.to_table())),
        );
    }
    text.extend(warnings.iter().map(|warning| format!("\nwarning: {warning}\n")));
    if !has_ssh() {
        text.push_str(&format!("\nssh is missing: {NO_CLIENT}\n"));
    }
    text.push_str(&format!("\ntry next:\n  {}\n", next.join("\n  ")));
    let mut json = plan_json(plan, name);
    json["changed"] = json!(changed);
    json["ssh_config"] = json!(ssh_config);
    json["next"] = json!(next);
    if !warnings.is_empty() {
        json["warnings"] = json!(warnings);
    }
    Ok(Reply { exit: exit::DONE, text, json })
}

/// Tests the connections between the nodes as `paxos-ctl check` does, and returns a warning for
/// each problem. A new cluster with broken connections may still elect a leader and appear healthy,
/// but it tolerates fewer failures than its operator expects.
fn link_warnings(cluster: &Cluster) -> Vec<String> {
    let rows = match failed_links(cluster) {
        Ok(rows) => rows,
        Err(Failure { message, .. }) => {
            return vec![ctl_hint!("the links were not tested: {message}; run {}", "check")];
        }
    };
    let warnings = rows.into_iter().map(|row| {
        let node = row.node;
        let detail = row.detail;
        let remedy = row.remedy.unwrap_or_default();
        ctl_hint!("{node}: {detail}\n  {remedy}\n  then test again: {}", "check")
    });
    warnings.collect()
}

fn has_ssh() -> bool {
    let path = environment::variable("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|folder| folder.join("ssh").is_file())
}

/// Returns the commands to suggest after a deployment. They use absolute paths, so they work in any
/// directory.
fn suggested_commands(
    cluster: &Cluster,
    file: &Path,
    ssh_config: &Path,
    awaits_import: bool,
) -> Vec<String> {
    let quote = |path: &Path| shell_words::quote(&path.to_string_lossy()).into_owned();
    let ssh = format!("ssh -F {}", quote(ssh_config));
    let nodes: Vec<&str> = cluster.topology.nodes.iter().map(|node| node.name.as_str()).collect();
    let (Some(first), Some(last)) = (nodes.first(), nodes.last()) else { return Vec::new() };
    let file = std::fs::canonicalize(file).unwrap_or_else(|_| file.to_owned());
    let tool = quote(&cluster.own_binary);
    let keys = with_invocation(|invocation| invocation.keys_flag.clone());
    let mut lines = vec![format!("{ssh} {first} paxos status")];
    // A pending import from etcd needs an empty store, so do not suggest a write in that case.
    if !awaits_import {
        lines.push(format!("{ssh} {first} paxos put greeting hello"));
        lines.push(format!("{ssh} {last} paxos get greeting"));
    }
    lines.push(format!("{tool} status {}{keys}", quote(&file)));
    lines
}

/// Asks for confirmation on the terminal.
pub(crate) fn confirm() -> Result<(), Failure> {
    if !std::io::stdin().is_terminal() {
        let message = "cannot ask for confirmation without a terminal; nothing was changed";
        return Err(Failure::usage(
            message,
            "review the plan, then run the command again with --yes",
        ));
    }
    output::stderr(b"do this? [y/N] ");
    let mut answer = String::new();
    // This read has no timeout, because it waits for a person.
    let read = std::io::stdin().lock().read_line(&mut answer);
    match answer.trim() {
        "y" | "Y" | "yes" if read.is_ok() => Ok(()),
        _ => Err(Failure::new(
            Code::Interrupted,
            "not confirmed; nothing was changed",
            "run the command again and answer y, or pass --yes",
        )),
    }
}
