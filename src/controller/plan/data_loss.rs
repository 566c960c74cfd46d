//! Refuses inventories with which the cluster would run, but lose data later.

use super::blocker::Blocker;
use crate::desired::{NodeSpec, Topology};
use crate::facts::found::{Facts, NodeFacts};
use crate::host::found::FileState;
use humantime::format_duration;
use paxos_ssh_interface::wire::error::{Code, Failure};
use paxos_ssh_server::config::{Environment, Loaded};

type Node<'a> = (&'a NodeSpec, &'a NodeFacts);

/// Returns the blockers for the `usable` nodes, which are those that the plan would deploy to.
pub(super) fn blockers(topology: &Topology, facts: &Facts, usable: &[&str]) -> Vec<Blocker> {
    let nodes = topology.nodes.iter().filter(|node| usable.contains(&node.name.as_str()));
    let nodes: Vec<Node<'_>> =
        nodes.filter_map(|node| Some((node, facts.nodes.get(&node.name)?))).collect();
    let in_memory = nodes.iter().copied().filter_map(log_in_memory);
    in_memory.chain(unequal_history(&nodes)).map(Blocker::Refused).collect()
}

fn log_in_memory((node, found): Node<'_>) -> Option<Failure> {
    if !found.would_log_in_memory || !node.needs_disk() {
        return None;
    }
    let name = &node.name;
    let path = node.data_dir.display();
    let message = format!("{path} on the host of {name} is in memory, so a reboot deletes its log");
    let hint = format!("give {name} a paxos_data_dir on a local disk");
    Some(Failure::new(Code::BadSettings, message, hint))
}

/// Refuses to install settings while the learners differ in `history_keep`. Each learner compacts
/// the history of the whole cluster, so the shortest value would apply.
fn unequal_history(nodes: &[Node<'_>]) -> Option<Failure> {
    let learners = || nodes.iter().filter(|(node, _)| node.learner);
    if learners().all(|(_, found)| found.settings == FileState::Same) {
        return None;
    }
    let periods = Vec::from_iter(learners().filter_map(|(node, found)| {
        let loaded = Loaded::parse(found.settings_text.as_bytes(), &Environment::default()).ok()?;
        Some((loaded.settings.history_keep, &node.name))
    }));
    let (shortest, first) = periods.iter().min()?;
    let (longest, second) = periods.iter().max()?;
    if shortest == longest {
        return None;
    }
    let message = format!(
        "history_keep is {} on {first} but {} on {second}, so {first} would discard the history \
         that {second} is to keep",
        format_duration(*shortest),
        format_duration(*longest)
    );
    let hint = "give all learners the same history_keep; a host that has its own paxos_settings \
                must repeat the settings of its group";
    Some(Failure::new(Code::BadSettings, message, hint))
}
