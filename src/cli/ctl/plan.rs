//! Builds and formats the plan that `paxos-ctl plan` and `paxos-ctl deploy` print.

use super::reply::Reply;
use crate::exit;
use paxos_ssh_controller::apply::deploy::replaced::{
    available_upgrade, change_of_program, changes_any, kept_programs,
};
use paxos_ssh_controller::apply::runs::operation::DeployOptions;
use paxos_ssh_controller::apply::runs::resume::unfinished_work;
use paxos_ssh_controller::desired::{Desired, NodeSpec, state_directory};
use paxos_ssh_controller::facts::cluster::Cluster;
use paxos_ssh_controller::facts::found::Facts;
use paxos_ssh_controller::facts::gather::gather;
use paxos_ssh_controller::host::wait::in_parallel;
use paxos_ssh_controller::host::{Layout, NodePaths, Wanted, names};
use paxos_ssh_controller::plan::Blocker;
use paxos_ssh_controller::plan::access::Change;
use paxos_ssh_controller::plan::member_plan::check_options;
use paxos_ssh_controller::plan::planner::plan;
use paxos_ssh_controller::plan::rehearsal::rehearse;
use paxos_ssh_controller::plan::step::{Action, Plan, Step};
use paxos_ssh_interface::command::show::escape::visible;
use paxos_ssh_interface::wire::error::Failure;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

/// The exit status if the plan contains changes.
pub(crate) const CHANGES_PENDING: u8 = 2;

pub(super) const REPAIR: &str =
    "a binary is missing or damaged; a new plan will be made after it is repaired";

pub(super) fn plan_text(plan: &Plan, cluster: &str) -> String {
    let steps = Vec::from_iter(plan.steps.iter().map(|step| with_changes(plan, step)));
    text_with_steps(plan, &steps, cluster)
}

/// Formats a summary of a plan that is about to run. For most steps, the summary gives only a
/// count, because a progress line is printed when each step starts. Steps that change permissions
/// or settings are listed in full, because the progress lines do not show those changes.
pub(super) fn plan_summary(plan: &Plan, cluster: &str) -> String {
    let (plain, detailed): (Vec<&Step>, Vec<&Step>) = plan
        .steps
        .iter()
        .partition(|step| step.changes().is_empty() && plan.settings_changed_by(step).is_empty());
    let mut lines = Vec::from_iter(detailed.iter().map(|step| with_changes(plan, step)));
    if !plain.is_empty() {
        let other = if detailed.is_empty() { "" } else { "other " };
        let noun = if plain.len() == 1 { "step" } else { "steps" };
        let hosts: BTreeSet<String> = plain.iter().flat_map(|step| step.nodes.clone()).collect();
        let on = if hosts.is_empty() { "" } else { " on " };
        let hosts = Vec::from_iter(hosts).join(", ");
        lines.push(format!("{} {other}{noun}{on}{hosts}", plain.len()));
    }
    text_with_steps(plan, &lines, cluster)
}

/// Formats the plan's notes and blockers around the already formatted `steps`.
fn text_with_steps(plan: &Plan, steps: &[String], cluster: &str) -> String {
    let mut text = String::new();
    for note in &plan.notes {
        text.push_str(&format!("note: {note}\n"));
    }
    if !plan.is_empty() {
        text.push_str(&steps_text(steps, cluster));
    } else if plan.blockers.is_empty() && !plan.unfinished.notes.is_empty() {
        text.push_str(&format!("cluster {cluster} needs no deployment, but has unfinished work\n"));
    } else if plan.blockers.is_empty() {
        text.push_str(&format!("cluster {cluster} is up to date; nothing to do\n"));
    }
    for Failure { message, hint, .. } in plan.blockers.iter().map(Blocker::to_failure) {
        text.push_str(&format!("cannot: {message}\n  next: {hint}\n"));
    }
    text
}

/// Formats the steps of a deployment or key rotation.
pub(crate) fn steps_text(steps: &[impl Display], cluster: &str) -> String {
    let lines: String = steps.iter().map(|step| format!("  {step}\n")).collect();
    format!("to do for cluster {cluster}:\n{lines}")
}

pub(super) fn plan_json(plan: &Plan, cluster: &str) -> Value {
    let blocker = |one: &Blocker| json!({"message": one.to_string(), "hint": one.hint()});
    let steps = Vec::from_iter(plan.steps.iter().map(Step::to_string));
    json!({
        "ok": true,
        "cluster": cluster,
        "changes": steps.len(),
        "steps": steps,
        "access": plan.steps.iter().flat_map(changes_json).collect::<Vec<_>>(),
        "settings": settings_json(plan),
        "obstacles": plan.blockers.iter().map(blocker).collect::<Vec<_>>(),
        "notes": plan.notes,
    })
}

fn plan_exit(plan: &Plan) -> u8 {
    let is_settled = plan.is_empty() && !plan.unfinished.has_key_operation;
    // If several problems block the plan, use the highest exit status. An invalid inventory has a
    // higher status than a temporary failure, so the inventory error takes precedence.
    match (plan.blockers.iter().map(|it| it.failure_code().exit()).max(), is_settled) {
        (Some(exit), _) => exit,
        (None, false) => CHANGES_PENDING,
        (None, true) => exit::DONE,
    }
}

/// Gathers facts about the cluster's current state and plans the deployment. Returns the plan and
/// the facts.
pub(super) fn make_plan(
    cluster: &Cluster,
    desired: &Desired,
    options: &DeployOptions,
) -> Result<(Plan, Facts), Failure> {
    let limit = options.limit.as_deref();
    let matching = |pattern| cluster.topology.hosts_matching(&cluster.topology.sidecars, pattern);
    let only = limit.map(matching).transpose()?;
    let facts = gather(cluster, desired, options.members.clone(), only.as_ref())?;
    check_options(&cluster.topology, &facts)?;
    let mut plan = plan(desired, &facts, only.as_ref());
    // Simulate the steps, and block the plan if one of them would be refused.
    rehearse(&cluster.topology, &facts, cluster.force, &mut plan);
    note_program(cluster, &facts, &mut plan);
    let keys = facts.catch_up.as_ref().map(|it| &it.keys);
    plan.notes.extend(keys.and_then(|keys| keys.note_on_edited_config(&cluster.ssh_targets())));
    if facts.state.is_none() {
        note_new_cluster(cluster, &mut plan);
    }
    note_other_clusters(cluster, &facts, &mut plan);
    plan.notes.extend(plan.repair(&facts).map(|_| REPAIR.to_owned()));
    note_unfinished(cluster, &mut plan);
    Ok((plan, facts))
}

/// Adds the nodes' roles and the keys directory to a first plan, so that the operator can check how
/// the inventory was understood.
fn note_new_cluster(cluster: &Cluster, plan: &mut Plan) {
    let mut by_roles: BTreeMap<Vec<String>, Vec<&str>> = BTreeMap::new();
    for node in &cluster.topology.nodes {
        by_roles.entry(node.roles()).or_default().push(&node.name);
    }
    for (roles, nodes) in by_roles.iter().rev() {
        let roles = if roles.is_empty() { "client".to_owned() } else { roles.join(", ") };
        plan.notes.push(format!("roles of {}: {roles}", nodes.join(", ")));
    }
    plan.notes.push(format!("the keys directory is {}", cluster.keys_dir.display()));
}

/// Adds a note if the plan installs a node or a sidecar on a host where another cluster is already
/// installed. `paxos` commands on that host, as in cron jobs, then fail until they name a cluster.
pub(super) fn note_other_clusters(cluster: &Cluster, facts: &Facts, plan: &mut Plan) {
    let this_cluster = &cluster.topology.cluster;
    let is_new = |node: &&NodeSpec| {
        facts.nodes.get(&node.name).is_some_and(|it| !it.log && it.unreachable.is_none())
    };
    // `paxos` finds only system-wide nodes, and nodes in the user's default state directory.
    let is_searched = |node: &&NodeSpec| {
        matches!(node.layout, Layout::System { .. })
            || node.data_dir.starts_with(state_directory().join("paxos"))
    };
    let nodes = Vec::from_iter(cluster.topology.nodes.iter().filter(is_new).filter(is_searched));
    let files = [names::INSTALLED_CLUSTERS.to_owned()];
    let lists = in_parallel(&nodes, |node| {
        let wanted = Wanted { executable: None, files: &files };
        let list = cluster.host.find(&NodePaths::of(node), &wanted).ok()?.files.pop()??;
        String::from_utf8(list).ok()
    });

    // Each host, with the clusters that are installed on it.
    let mut hosts: Vec<(&str, BTreeSet<&str>)> = Vec::new();
    for (node, list) in nodes.iter().zip(&lists) {
        hosts.push((&node.name, list.iter().flat_map(|list| list.lines()).collect()));
    }
    for sidecar_facts in facts.sidecars.iter().flatten().filter(|it| it.sidecar.wanted.is_some()) {
        let Ok(found) = &sidecar_facts.found else { continue };
        if sidecar_facts.sidecar.paths.is_system_wide() {
            let installed = found.installed_clusters.iter().map(String::as_str);
            hosts.push((sidecar_facts.sidecar.name(), installed.collect()));
        }
    }

    // Each other cluster, with the hosts that it will share with this cluster.
    let mut neighbours: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    // If a host already has this cluster, nothing changes for its commands.
    for (host, installed) in hosts.into_iter().filter(|(_, it)| !it.contains(this_cluster.as_str()))
    {
        for other in installed {
            let affected = neighbours.entry(visible(other.as_bytes())).or_default();
            if !affected.contains(&host) {
                affected.push(host);
            }
        }
    }
    for (other, nodes) in neighbours {
        plan.notes.push(format!(
            "cluster {other} is also installed on the host of {}. From now on, the paxos command \
             there needs --cluster or PAXOS_CLUSTER, so first set PAXOS_CLUSTER={other} in that \
             cluster's cron jobs and services",
            nodes.join(", ")
        ));
    }
}

/// Adds a note to the plan for each operation that an earlier `paxos-ctl` command did not finish.
pub(super) fn note_unfinished(cluster: &Cluster, plan: &mut Plan) {
    plan.unfinished = unfinished_work(cluster);
    plan.notes.extend_from_slice(&plan.unfinished.notes);
}

/// If the plan replaces the binary on any node, adds a note about that change.
pub(super) fn note_program(cluster: &Cluster, facts: &Facts, plan: &mut Plan) {
    let mut sending = plan.steps.iter().filter(|step| step.action == Action::SendProgram);
    if sending.any(|step| changes_any(cluster, facts, &step.nodes)) {
        plan.notes.extend(change_of_program(cluster, facts));
    }
    plan.notes.extend(kept_programs(facts));
    plan.notes.extend(available_upgrade(cluster, facts));
}

pub(super) fn show_plan(
    cluster: &Cluster,
    desired: &Desired,
    options: &DeployOptions,
) -> Result<Reply, Failure> {
    let (plan, _facts) = make_plan(cluster, desired, options)?;
    Ok(plan_reply(&plan, &cluster.topology.cluster))
}

pub(super) fn plan_reply(plan: &Plan, cluster: &str) -> Reply {
    Reply { exit: plan_exit(plan), text: plan_text(plan, cluster), json: plan_json(plan, cluster) }
}

/// Formats a step, followed by one line for each permission and each setting that it changes.
fn with_changes(plan: &Plan, step: &Step) -> String {
    let settings = plan.settings_changed_by(step).iter();
    let settings = settings.map(|it| Change { who: format!("setting {}", it.who), ..it.clone() });
    let changes = step.changes().iter().cloned().chain(settings);
    changes.fold(step.to_string(), |text, it| format!("{text}\n    {}", change_text(&it)))
}

fn settings_json(plan: &Plan) -> Vec<Value> {
    let mut settings = Vec::new();
    for step in &plan.steps {
        settings.extend(plan.settings_changed_by(step).iter().map(|change| {
            json!({
                "hosts": step.nodes,
                "sidecar": step.of_sidecar().is_some(),
                "setting": change.who,
                "before": change.before,
                "after": change.after,
            })
        }));
    }
    settings
}

/// Formats a change to a permission or a setting. The text is escaped, because the names may come
/// from files on a remote host.
pub(super) fn change_text(Change { who, before, after }: &Change) -> String {
    let line = match (before, after) {
        (Some(before), Some(after)) => format!("~ {who}: {before} -> {after}"),
        (Some(before), None) => format!("- {who}: {before}"),
        (None, after) => format!("+ {who}: {}", after.as_deref().unwrap_or_default()),
    };
    visible(line.as_bytes())
}

fn changes_json(step: &Step) -> impl Iterator<Item = Value> {
    let hosts = &step.nodes;
    step.changes().iter().map(
        move |it| json!({"hosts": hosts, "who": it.who, "before": it.before, "after": it.after}),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_summary_lists_only_the_steps_with_details() {
        let steps =
            ["n1", "n2"].map(|node| Step { action: Action::Start, nodes: vec![node.to_owned()] });
        let mut plan = Plan { steps: steps.into(), ..Plan::default() };
        assert_eq!(plan_text(&plan, "c"), "to do for cluster c:\n  n1: start\n  n2: start\n");
        assert_eq!(plan_summary(&plan, "c"), "to do for cluster c:\n  2 steps on n1, n2\n");

        let change = Change { who: "a".into(), before: None, after: Some("1".into()) };
        plan.settings.insert("n1: start".to_owned(), vec![change]);
        plan.notes.push("x".to_owned());
        assert_eq!(
            plan_summary(&plan, "c"),
            "note: x\nto do for cluster c:\n  n1: start\n    + setting a: 1\n  1 other step on n2\n"
        );
    }
}
