//! Plans the steps that let nodes reach each other at new addresses. Nodes normally take their
//! peers' addresses from the membership in their logs, which does not list a new address yet. These
//! steps send them the inventory's addresses in a file.

use super::step::{Action, Plan, Step};
use crate::desired::Topology;
use crate::facts::found::Facts;
use std::collections::BTreeSet;

/// Adds the steps `SendAddresses` and `RestartToMove` where they are needed. They go before the
/// first step that needs connected nodes.
///
/// If a member moves, all nodes need the inventory's addresses. A node that accepts no inbound
/// connections always needs them, because it must itself connect to a new member.
///
/// `only` limits the plan to some nodes. If the membership changes, the addresses are sent
/// regardless of that limit.
pub(super) fn add_address_steps(
    topology: &Topology,
    facts: &Facts,
    only: Option<&BTreeSet<String>>,
    plan: &mut Plan,
) {
    let is_move = |step: &Step| matches!(step.action, Action::Move(_));
    let installs =
        |step: &Step| matches!(step.action, Action::Install { .. } | Action::GiveGenesis);
    let has_moves = plan.steps.iter().any(is_move);
    let changes_members = plan.steps.iter().any(|step| step.action.changes_members());

    let mut send = Step::from(Action::SendAddresses);
    let mut restart = Step::from(Action::RestartToMove);
    for node in &topology.nodes {
        let Some(found) = facts.nodes.get(&node.name) else { continue };
        let node_steps = || plan.steps.iter().filter(|step| step.nodes.contains(&node.name));
        let is_installed = (found.log || found.genesis_waiting) && found.occupant.is_none();
        if !is_installed && !node_steps().any(installs) {
            continue;
        }
        let is_selected = changes_members || only.is_none_or(|only| only.contains(&node.name));
        if is_selected && !found.has_addresses && (has_moves || node.dials_out()) {
            send.nodes.push(node.name.clone());
        }
        let must_restart = found.restarts_to_move() || found.needs_restart();
        if found.log && must_restart && node_steps().any(is_move) {
            restart.nodes.push(node.name.clone());
        }
    }

    let is_later = |step: &Step| step.action.needs_links() || step.of_sidecar().is_some();
    let at = plan.steps.iter().position(is_later).unwrap_or(plan.steps.len());
    plan.steps.splice(at..at, [send, restart].into_iter().filter(|step| !step.nodes.is_empty()));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::found::FileState;
    use crate::plan::planner::tests::{at, settled, three_nodes};

    #[test]
    fn before_a_move_the_addresses_go_to_the_installed_nodes_that_lack_them() {
        let facts = settled(|facts| {
            at(facts, "n1").has_addresses = true;
            at(facts, "n2").settings = FileState::Differs;
            at(facts, "n3").log = false;
        });
        let planned = |steps: &[Step]| {
            let mut plan = Plan { steps: steps.to_vec(), ..Plan::default() };
            add_address_steps(&three_nodes(), &facts, None, &mut plan);
            plan.steps
        };
        assert_eq!(planned(&[]), []);
        let certify = Step::of(Action::Certify, "n2");
        let moves = Step::of(Action::Move("h:1".to_owned()), "n2");
        let [send, restart] =
            [Action::SendAddresses, Action::RestartToMove].map(|action| Step::of(action, "n2"));
        assert_eq!(planned(&[certify.clone(), moves.clone()]), [certify, send, restart, moves]);
    }
}
