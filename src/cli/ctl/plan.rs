//! What `paxos-ctl plan` prints, and `deploy` before it begins.

use super::reply::Reply;
use crate::cli::exit;
use crate::controller::cluster::Cluster;
use crate::controller::deploy::operation::DeployOptions;
use crate::controller::plan::gather::facts_for;
use crate::controller::plan::member_plan::check_options;
use crate::controller::plan::{Blocker, Facts, Plan, plan};
use crate::wire::failure::Failure;
use serde_json::{Value, json};
use std::fmt::Display;

/// Exit status of a plan with changes in it.
pub(super) const CHANGES_PENDING: u8 = 2;

pub(super) fn plan_text(plan: &Plan, cluster: &str) -> String {
    let mut text = String::new();
    for note in &plan.notes {
        text.push_str(&format!("note: {note}\n"));
    }
    if !plan.is_empty() {
        text.push_str(&steps_text(&plan.steps, cluster));
    } else if plan.blockers.is_empty() {
        text.push_str(&format!("cluster {cluster} is as it should be; nothing to do\n"));
    }
    for blocker in &plan.blockers {
        text.push_str(&format!("cannot: {blocker}\n  next: {}\n", blocker.hint()));
    }
    text
}

/// The steps of a deployment, or those of a rotation.
pub(crate) fn steps_text(steps: &[impl Display], cluster: &str) -> String {
    let lines: String = steps.iter().map(|step| format!("  {step}\n")).collect();
    format!("to do for cluster {cluster}:\n{lines}")
}

pub(super) fn plan_json(plan: &Plan, cluster: &str) -> Value {
    let blocker = |o: &Blocker| json!({"message": o.to_string(), "hint": o.hint()});
    json!({
        "ok": true,
        "cluster": cluster,
        "changes": plan.steps.len(),
        "steps": plan.steps.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "obstacles": plan.blockers.iter().map(blocker).collect::<Vec<_>>(),
        "notes": plan.notes,
    })
}

fn plan_exit(plan: &Plan) -> u8 {
    // A mistake in the inventory takes precedence over a failure that may be temporary.
    match (plan.blockers.iter().map(|blocker| blocker.code().exit()).max(), plan.is_empty()) {
        (Some(exit), _) => exit,
        (None, false) => CHANGES_PENDING,
        (None, true) => exit::DONE,
    }
}

/// The plan that `plan` prints and `deploy` carries out, and what it was made of.
pub(super) fn make_plan(
    cluster: &Cluster,
    options: &DeployOptions,
) -> Result<(Plan, Facts), Failure> {
    let limit = options.limit.as_deref();
    let only = limit.map(|pattern| cluster.inventory.matching(pattern)).transpose()?;
    let facts = facts_for(cluster, options.members.clone())?;
    check_options(&cluster.inventory, &facts)?;
    Ok((plan(&cluster.inventory, &facts).limited(only.as_ref()), facts))
}

pub(super) fn show_plan(cluster: &Cluster, options: &DeployOptions) -> Result<Reply, Failure> {
    let (plan, _facts) = make_plan(cluster, options)?;
    let name = &cluster.inventory.cluster;
    Ok(Reply { exit: plan_exit(&plan), text: plan_text(&plan, name), json: plan_json(&plan, name) })
}
