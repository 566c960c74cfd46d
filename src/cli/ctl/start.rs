//! `paxos-ctl start`: starts stopped nodes with the binary and settings that are already installed.
//! Unlike `deploy`, it does not apply changes that were made to the inventory.

use super::audit::journaled;
use super::reply::Reply;
use crate::exit;
use paxos_ssh_controller::apply::deploy::apply;
use paxos_ssh_controller::facts::cluster::{Cluster, StepCallback};
use paxos_ssh_controller::facts::found::MemberOptions;
use paxos_ssh_controller::facts::gather::of_nodes;
use paxos_ssh_controller::plan::planner::plan_nodes;
use paxos_ssh_controller::plan::step::{Action, Step};
use paxos_ssh_interface::command::words::request::Format;
use paxos_ssh_interface::wire::error::{Code, Failure};
use serde_json::json;
use std::collections::BTreeSet;

/// Starts the nodes in `names`, or all nodes if `names` is empty. Skips nodes that are already
/// running.
pub(crate) fn start(cluster: &Cluster, names: &[String], format: Format) -> Result<Reply, Failure> {
    let nodes: BTreeSet<String> =
        cluster.named_nodes(names)?.into_iter().map(|node| node.name.clone()).collect();
    let facts = of_nodes(cluster, MemberOptions { ignores_binaries: true, ..Default::default() })?;
    // Plan a deployment of these nodes. Only its `Start` and `Wait` steps are kept below.
    let mut plan = plan_nodes(&cluster.topology, &facts).limited(Some(&nodes));
    let is_new = |step: &Step| matches!(step.action, Action::Form | Action::GiveGenesis);
    if plan.fatal_blocker().is_none() && plan.steps.iter().any(is_new) {
        let message = format!("cluster {} is not deployed yet", cluster.topology.cluster);
        let hint = ctl_hint!("deploy it first: {}", "deploy");
        return Err(Failure::new(Code::NotFound, message, hint));
    }
    let is_stopped = |name: &&String| facts.nodes.get(*name).is_some_and(|n| n.running.is_none());
    let moves = plan.steps.iter().filter(|step| matches!(step.action, Action::Move(_)));
    if let Some(node) = moves.flat_map(|step| &step.nodes).find(is_stopped) {
        let message = format!(
            "the address of {node} in the inventory differs from its address in the cluster"
        );
        let hint = ctl_hint!("to start it at the new address, run {}", "deploy");
        return Err(Failure::new(Code::BadSettings, message, hint));
    }
    plan.steps.retain(|step| matches!(step.action, Action::Start | Action::Wait));
    let started = plan.steps.iter().filter(|step| step.action == Action::Start);
    let started: Vec<String> = started.flat_map(|step| step.nodes.clone()).collect();
    // Call `apply` even if no node can be started, because it reports the plan's blockers as
    // errors.
    if !started.is_empty() || !plan.blockers.is_empty() {
        let work =
            |on_step: StepCallback<'_>| apply(cluster, "start", &plan, &facts, None, on_step);
        journaled(cluster, "start", names, format, work)?;
    }
    Ok(started_reply("started", &started))
}

/// Builds the reply that lists the started processes. `field` is "started" or "restarted", and is
/// used both in the text and as the JSON key.
pub(super) fn started_reply(field: &str, names: &[String]) -> Reply {
    let text = if names.is_empty() {
        "all of them are already running\n".to_owned()
    } else {
        format!("{field} {}\n", names.join(", "))
    };
    Reply { exit: exit::DONE, text, json: json!({"ok": true, field: names}) }
}
