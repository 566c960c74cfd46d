//! Pure functions for recovery from quorum loss. They decide which surviving nodes can obtain an
//! up-to-date store. If all nodes with a certain role were lost, they also choose the survivor that
//! takes over this role.
//!
//! A node may become the only learner only if it can obtain all the log entries needed to build its
//! store. Otherwise the cluster would elect a leader, but could never serve requests.

use super::survivors::votes;
use crate::facts::state::ClusterState;
use crate::host::remains::Remains;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::{NodeId, PROPOSERS_PER_COUNTER, ProposerId, VoterGeneration};
use paxos_ssh_core::paxos::configuration::Roles;
use paxos_ssh_interface::command::show::report::StatusReport;
use paxos_ssh_server::formats::log::recovery_file::decode_vote;
use std::collections::BTreeMap;

/// The range of log entries that a survivor has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LogExtent {
    /// The first slot in the log, or 0 if the log is empty.
    first: u64,
    /// The last slot that the node knows to be chosen.
    pub(super) chosen: u64,
    /// Whether the node has a store. Only meaningful for learners.
    has_store: bool,
}

impl LogExtent {
    /// Returns the extent from `remains`, the summary of the log on a node's disk.
    pub(super) fn of_log(remains: &Remains) -> LogExtent {
        // `members` is encoded as a vote, whose slot is the first slot of the log.
        let vote =
            remains.members.as_ref().map(|bytes| decode_vote(&Bytes::copy_from_slice(bytes)));
        let first = vote.and_then(Result::ok).map_or(0, |vote| vote.slot.0);
        LogExtent { first, chosen: remains.chosen, has_store: true }
    }

    /// Returns the extent that a running node reports.
    pub(super) fn of_status(status: &StatusReport) -> LogExtent {
        let first = status.log_first_slot;
        let chosen = status.chosen_slot;
        LogExtent { first, chosen, has_store: status.revision.is_some() }
    }
}

pub(super) fn is_learner(state: &ClusterState, name: &str) -> bool {
    state.node(name).is_some_and(|node| node.learner)
}

pub(super) fn is_proposer(state: &ClusterState, name: &str) -> bool {
    state.node(name).is_some_and(|node| node.proposer.is_some())
}

/// Returns the survivors that have a store, even if that store is out of date.
pub(super) fn with_store<'a>(
    state: &ClusterState,
    extents: &'a BTreeMap<String, LogExtent>,
) -> impl Iterator<Item = (&'a String, &'a LogExtent)> {
    extents.iter().filter(|(name, extent)| extent.has_store && is_learner(state, name))
}

/// Returns the survivors that can obtain an up-to-date store. Such a survivor meets two conditions:
///
/// * It has a store, or it has an untruncated log from which to build a store.
/// * It can fetch every chosen entry that it lacks from the logs of the other survivors.
pub(super) fn able_to_serve(
    state: &ClusterState,
    extents: &BTreeMap<String, LogExtent>,
) -> Vec<String> {
    let mut logs: Vec<LogExtent> = extents.values().copied().collect();
    logs.sort_by_key(|log| log.first);
    let newest = logs.iter().map(|log| log.chosen).max().unwrap_or(0);
    // Starting at the slot `chosen`, follow the logs for as long as they leave no gap.
    let catches_up = |chosen: u64| {
        let extend = |reached: u64, log: &LogExtent| {
            if log.first <= reached.saturating_add(1) { reached.max(log.chosen) } else { reached }
        };
        logs.iter().fold(chosen, extend) >= newest
    };
    let is_able = |(name, extent): &(&String, &LogExtent)| {
        let learns = is_learner(state, name);
        let votes = state.node(name).is_some_and(|node| node.generation.is_some());
        // A member without roles receives no proposals, so its log is never complete.
        let has_whole_log = extent.first <= 1 && (learns || votes || is_proposer(state, name));
        ((learns && extent.has_store) || has_whole_log) && catches_up(extent.chosen)
    };
    extents.iter().filter(is_able).map(|(name, _)| name.clone()).collect()
}

/// The extra roles that a recovery gives to survivors.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct RoleGrants {
    /// The name and voter generation of the survivor that must become an acceptor, if any. This
    /// survivor is always the one whose log the recovery is based on. A *voter generation* is a
    /// random ID of an acceptor's log, and is included in its votes.
    pub(super) acceptor: Option<(String, VoterGeneration)>,
    /// Whether the voter generation in `acceptor` is new, and not yet recorded in the node's log.
    pub(super) is_new_voter: bool,
    proposer: Option<String>,
    learner: Option<String>,
}

impl RoleGrants {
    /// Computes the roles that must be granted so that the cluster can continue from the log of the
    /// node `from`. `able` is the result of [`able_to_serve`], and `fresh` is an unused voter
    /// generation.
    pub(super) fn needed(
        state: &ClusterState,
        held: &BTreeMap<String, Remains>,
        able: &[String],
        from: &str,
        fresh: VoterGeneration,
    ) -> RoleGrants {
        let mut grants = RoleGrants::default();
        let Some(base) = held.get(from) else { return grants };
        // `from` must become an acceptor if it has more chosen entries than every surviving voter.
        let is_up_to_date_voter =
            |(name, log): (&String, &Remains)| votes(state, name, log) && log.chosen >= base.chosen;
        if !held.iter().any(is_up_to_date_voter) {
            // A fenced node is barred from voting with its log, so it needs a new generation.
            let existing = if base.fenced { None } else { base.generation.map(VoterGeneration) };
            grants.acceptor = Some((from.to_owned(), existing.unwrap_or(fresh)));
            grants.is_new_voter = existing.is_none();
        }
        if !held.keys().any(|name| is_proposer(state, name)) {
            grants.proposer = Some(from.to_owned());
        }
        if !able.iter().any(|name| is_learner(state, name)) {
            grants.learner = able.iter().find(|name| *name == from).or(able.first()).cloned();
        }
        grants
    }

    /// Returns `roles` plus the roles granted to this survivor.
    pub(super) fn added_to(&self, name: &str, id: NodeId, mut roles: Roles) -> Roles {
        if let Some((_, generation)) = self.acceptor.as_ref().filter(|(node, _)| node == name) {
            roles.acceptor = Some(*generation);
        }
        if self.proposer.as_deref() == Some(name) {
            // This node will be the only proposer, so its proposer ID cannot collide with another.
            roles.proposer = ProposerId::new(id.0 % PROPOSERS_PER_COUNTER).ok();
        }
        roles.learner |= self.learner.as_deref() == Some(name);
        roles
    }

    /// Returns a description of each granted role.
    pub(super) fn described(&self) -> Vec<String> {
        let acceptor = self.acceptor.as_ref().map(|(name, _)| name);
        let roles = [
            (acceptor, "an acceptor"),
            (self.proposer.as_ref(), "a proposer"),
            (self.learner.as_ref(), "a learner"),
        ];
        roles
            .into_iter()
            .filter_map(|(name, role)| Some(format!("{} becomes {role}", name?)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::planner::tests::{state, three_nodes};

    /// Calls `able_to_serve` for a cluster in which n1 and n2 are learners, and n3 is a witness (a
    /// voter without a store).
    fn able(logs: &[(&str, u64, u64)]) -> Vec<String> {
        let mut state = state(&three_nodes(), &[]);
        state.nodes[2].learner = false;
        let extent = |&(name, first, chosen): &(&str, u64, u64)| {
            (name.to_owned(), LogExtent { first, chosen, has_store: true })
        };
        able_to_serve(&state, &logs.iter().map(extent).collect())
    }

    #[test]
    fn a_store_counts_only_if_the_logs_hold_all_entries_after_it() {
        assert_eq!(able(&[("n2", 5, 99), ("n3", 100, 200)]), ["n2"]);
        assert_eq!(able(&[("n2", 1, 98), ("n3", 100, 200)]), [""; 0]);
        assert_eq!(able(&[("n1", 50, 120), ("n2", 5, 60), ("n3", 100, 200)]), ["n1", "n2"]);
    }

    #[test]
    fn a_witness_builds_a_store_only_from_a_whole_log() {
        assert_eq!(able(&[("n3", 1, 200)]), ["n3"]);
        assert_eq!(able(&[("n3", 2, 200)]), [""; 0]);
    }
}
