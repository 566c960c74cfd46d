//! Selects the log from which a cluster continues after losing its quorum. This is a pure function
//! of the surviving nodes' logs.
//!
//! The node with that log is the *source node*. It must already be a voter, or be made one by the
//! recovery. No survivor may have a longer prefix of chosen (committed) entries than the source
//! node. Otherwise the recovery could contradict entries that the survivor has already applied.
//!
//! Beyond that prefix, the votes (accepted entries) of all survivors are merged. A slot gets the
//! entry that is known to be chosen, or else the vote with the highest ballot.
//! [`paxos_ssh_core::paxos::members::unsafe_recovery`] applies the result.
//!
//! A survivor's votes and chosen entries must never be dropped silently, and possible data loss
//! must always be reported.

use super::roles::RoleGrants;
use crate::facts::state::ClusterState;
use crate::host::remains::{Remains, VOTES_BYTES_MAX};
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::{Ballot, ClusterId, NodeId, Slot};
use paxos_ssh_core::paxos::configuration::{Configuration, ConfigurationNumber, Member, Roles};
use paxos_ssh_core::paxos::members::unsafe_recovery::{UnsafeRecovery, is_known_chosen};
use paxos_ssh_core::paxos::message::{Payload, Vote};
use paxos_ssh_core::paxos::quorum::QuorumSystem;
use paxos_ssh_server::formats::log::recovery_file::{decode_vote, encode_vote};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::error::Error;

/// A planned recovery, with statistics for the operator. The recovery is called unsafe because it
/// may lose acknowledged writes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    /// The recovery to apply on the source node.
    pub recovery: UnsafeRecovery<Bytes>,
    /// Number of slots whose entry is adopted although no survivor knows it to be chosen.
    pub taken_over: u64,
    /// Number of gaps: slots for which no survivor has an entry.
    pub empty: u64,
    /// Whether the survivors are known to hold every acknowledged write.
    pub loses_nothing: bool,
}

/// Returns `state` with the newest membership found in `held`, the summaries of the nodes' logs.
/// The logs are more reliable than the controller's state file. If no summary has a membership,
/// `state` is returned unchanged.
pub fn as_logged(state: &ClusterState, held: &BTreeMap<String, Remains>) -> ClusterState {
    newest_logged(held).map_or_else(|| state.clone(), |newest| state.with_members(&newest))
}

/// Returns the newest configuration in any of the logs.
pub(super) fn newest_logged(held: &BTreeMap<String, Remains>) -> Option<Configuration> {
    let votes = held.values().filter_map(|remains| {
        let bytes = remains.members.as_ref()?;
        decode_vote(&Bytes::copy_from_slice(bytes)).ok()
    });
    votes.filter_map(|vote| configuration_in(&vote)).max_by_key(|known| known.number)
}

fn configuration_in(vote: &Vote<Bytes>) -> Option<Configuration> {
    match &vote.entry.payload {
        Payload::Configuration(configuration) => Some(configuration.clone()),
        _ => None,
    }
}

/// Returns the survivors' names, with the best source for a recovery first.
pub fn ranking(state: &ClusterState, survivors: &BTreeMap<String, Remains>) -> Vec<String> {
    let mut names: Vec<(&String, &Remains)> = survivors.iter().collect();
    names.sort_by_key(|(name, remains)| {
        Reverse((votes(state, name, remains), remains.chosen, remains.last))
    });
    names.into_iter().map(|(name, _)| name.clone()).collect()
}

/// Like [`ranking`], but puts the survivor with the longest chosen prefix first even if it is not a
/// voter. The recovery can make that survivor a voter.
pub(super) fn by_progress(
    state: &ClusterState,
    survivors: &BTreeMap<String, Remains>,
) -> Vec<String> {
    let mut names = ranking(state, survivors);
    names.sort_by_key(|name| Reverse(survivors[name].chosen));
    names
}

/// Returns whether a survivor can still vote: it is an acceptor, is not fenced, and still has its
/// original log.
pub fn votes(state: &ClusterState, name: &str, remains: &Remains) -> bool {
    let acceptor = state.acceptors().find(|founder| founder.name == name);
    // The voter generation (the ID of the log) that the membership expects.
    let expected = acceptor.and_then(|founder| founder.voter().ok().flatten());
    let is_ours = remains.cluster_id.as_ref() == Some(&state.cluster_id);
    is_ours
        && !remains.fenced
        && expected.is_some()
        && remains.generation == expected.map(|generation| generation.0)
}

/// Builds the recovery that continues from the log of `from`, removes the `lost` nodes, and gives
/// survivors the additional roles in `grants`. If that is impossible, the error explains why.
pub(crate) fn decide_with(
    state: &ClusterState,
    survivors: &BTreeMap<String, Remains>,
    from: &str,
    lost: &[String],
    grants: &RoleGrants,
) -> Result<Decision, String> {
    let base = source_log(state, survivors, from, grants)?;
    let best = best_votes(survivors)?;
    let last = survivors.values().map(|remains| remains.last).max().unwrap_or(0);

    // Votes that the source node already has need not be copied to it. But if the recovery makes
    // the source node a new voter, the node discards its own votes, so all votes must be copied.
    let base_votes = votes_of(base)?;
    let base_ballots: BTreeMap<Slot, Ballot> = if grants.is_new_voter {
        BTreeMap::new()
    } else {
        base_votes.map(|vote| (vote.slot, vote.ballot)).collect()
    };
    let beyond_prefix = || best.values().filter(|vote| vote.slot.0 > base.chosen);
    // Whether the source node has the chosen entry of a slot beyond its chosen prefix.
    let learned = |slot: u64| base.learned.contains(&slot);
    let is_chosen = |vote: &&Vote<Bytes>| learned(vote.slot.0) || is_known_chosen(vote);
    // A vote is carried (copied to the source node) unless that node already has the chosen entry,
    // or a vote with the same or a higher ballot.
    let is_carried = |vote: &&Vote<Bytes>| {
        base_ballots.get(&vote.slot).is_none_or(|ballot| *ballot < vote.ballot)
            && !learned(vote.slot.0)
    };
    let carried: Vec<Vote<Bytes>> = beyond_prefix().filter(is_carried).cloned().collect();
    let bytes: usize = carried.iter().map(|vote| encode_vote(vote).len()).sum();
    if bytes > VOTES_BYTES_MAX {
        return Err(format!(
            "the other survivors hold {bytes} bytes of votes that {from} lacks, and the limit is \
             {VOTES_BYTES_MAX}; choose another node with --from"
        ));
    }

    let has_entry = |slot: &u64| learned(*slot) || best.contains_key(&Slot(*slot));
    let open_slots = base.chosen.saturating_add(1)..=last;
    let cluster = u128::from_str_radix(&state.cluster_id, 16).map_err(|error| error.to_string())?;
    Ok(Decision {
        taken_over: beyond_prefix().filter(|vote| !is_chosen(vote)).count() as u64,
        empty: open_slots.filter(|slot| !has_entry(slot)).count() as u64,
        loses_nothing: loses_nothing(state, survivors),
        recovery: UnsafeRecovery {
            cluster: ClusterId(cluster),
            configuration: configuration(state, survivors, lost, &best, grants)
                .map_err(|error| error.to_string())?,
            last: Slot(last),
            votes: carried,
        },
    })
}

/// Returns the log summary of the source node `from`. Fails if the cluster cannot continue from
/// that log.
fn source_log<'a>(
    state: &ClusterState,
    survivors: &'a BTreeMap<String, Remains>,
    from: &str,
    grants: &RoleGrants,
) -> Result<&'a Remains, String> {
    let Some(base) = survivors.get(from) else {
        return Err(format!("{from} is not a survivor"));
    };
    let known = state.recoveries.iter().map(|recovery| recovery.configuration).max().unwrap_or(1);
    for (name, remains) in survivors {
        if remains.configuration > known {
            return Err(format!(
                "the log of {name} has configuration {}, but the local state.yaml has none after \
                 {known}, so state.yaml is an old copy",
                remains.configuration
            ));
        }
        match &remains.cluster_id {
            Some(found) if *found != state.cluster_id => {
                return Err(format!("the log of {name} belongs to another cluster, {found}"));
            }
            _ => {}
        }
    }

    if !votes(state, from, base) && grants.acceptor.is_none() {
        return Err(format!("{from} does not vote, or is fenced; choose an acceptor with --from"));
    }
    for (name, remains) in survivors {
        if remains.chosen > base.chosen {
            return Err(format!(
                "{name} has committed up to slot {}, but {from} only up to slot {}: continuing \
                 from {from} would undo what {name} has applied; use --from {}",
                remains.chosen,
                base.chosen,
                by_progress(state, survivors).first().map_or(name.as_str(), String::as_str)
            ));
        }
        if (name != from || grants.is_new_voter)
            && let Some(slot) = remains.left_out.iter().find(|slot| **slot > base.chosen)
        {
            return Err(format!(
                "{name} holds more votes than can be copied to {from}, including the vote for \
                 slot {slot}; use --from {name}"
            ));
        }
    }
    Ok(base)
}

fn votes_of(remains: &Remains) -> Result<impl Iterator<Item = Vote<Bytes>>, String> {
    let decoded: Result<Vec<_>, String> =
        remains.votes.iter().map(|bytes| decode_vote(&Bytes::copy_from_slice(bytes))).collect();
    Ok(decoded?.into_iter())
}

/// Returns, for each slot, the entry known to be chosen, or else the vote with the highest ballot.
fn best_votes(
    survivors: &BTreeMap<String, Remains>,
) -> Result<BTreeMap<Slot, Vote<Bytes>>, String> {
    let mut best: BTreeMap<Slot, Vote<Bytes>> = BTreeMap::new();
    for (name, remains) in survivors {
        let votes =
            votes_of(remains).map_err(|why| format!("cannot read the votes of {name}: {why}"))?;
        for vote in votes {
            if is_known_chosen(&vote) && planted!(LearnedNotCarried) {
                continue;
            }
            if best.get(&vote.slot).is_none_or(|other| other.ballot < vote.ballot) {
                best.insert(vote.slot, vote);
            }
        }
    }
    Ok(best)
}

/// Builds the new configuration. Survivors keep their roles, and gain the roles in `grants`. As an
/// exception, a survivor loses the acceptor role if it is fenced (barred from voting) or has lost
/// the log with which it voted.
fn configuration(
    state: &ClusterState,
    survivors: &BTreeMap<String, Remains>,
    lost: &[String],
    best: &BTreeMap<Slot, Vote<Bytes>>,
    grants: &RoleGrants,
) -> Result<Configuration, Box<dyn Error>> {
    let genesis = state.genesis()?;
    let mut members = BTreeMap::new();
    for founder in state.members().filter(|founder| !lost.contains(&founder.name)) {
        let id = NodeId(founder.id);
        let Some(formed) = genesis.configuration.member(id) else { continue };
        let remains = survivors.get(&founder.name);
        let may_vote = remains.is_some_and(|remains| votes(state, &founder.name, remains));
        let acceptor = if may_vote { formed.roles.acceptor } else { None };
        let roles = Roles { acceptor, ..formed.roles };
        let roles = grants.added_to(&founder.name, id, roles);
        members.insert(id, Member { roles, ..formed.clone() });
    }
    let acceptors = members.values().filter(|member| member.roles.acceptor.is_some()).count();
    let acceptors = u16::try_from(acceptors)?;
    let quorums = QuorumSystem::majority(acceptors)?;

    // The new configuration number must exceed every number used so far. The survivors' logs may
    // not show them all, because an earlier recovery attempt may have reached only a node that is
    // now lost. So include the attempts recorded in the state file.
    let known = survivors.values().map(|remains| remains.configuration);
    let known = known.chain(state.recoveries.iter().map(|recovery| recovery.configuration));
    // The recovered votes may contain configuration entries, so the new number must exceed their
    // numbers too.
    let in_votes = best.values().filter_map(configuration_in).map(|voted| voted.number.0);
    let known = known.chain(in_votes);
    let number = ConfigurationNumber(known.max().unwrap_or(0).saturating_add(1));
    Ok(Configuration::new(number, members, quorums)?)
}

/// Returns how many survivors can still vote.
fn voters_left(state: &ClusterState, survivors: &BTreeMap<String, Remains>) -> usize {
    survivors.iter().filter(|(name, remains)| votes(state, name, remains)).count()
}

/// Returns whether the survivors are guaranteed to hold every acknowledged write. Each such write
/// was accepted by a phase-2 quorum. If the lost voters are too few to form such a quorum, at least
/// one survivor has the write.
pub fn loses_nothing(state: &ClusterState, survivors: &BTreeMap<String, Remains>) -> bool {
    let gone = state.acceptors().count().saturating_sub(voters_left(state, survivors));
    let (_, phase2) = state.quorums();
    gone < usize::from(phase2)
}

/// Returns whether the surviving voters form a quorum for both phases.
pub fn is_quorum(state: &ClusterState, survivors: &BTreeMap<String, Remains>) -> bool {
    let (phase1, phase2) = state.quorums();
    voters_left(state, survivors) >= usize::from(phase1.max(phase2))
}

#[cfg(test)]
mod tests {
    use super::super::tests::{names as lost, open};
    use super::*;
    use crate::facts::state::RecoveryRecord;
    use crate::internal::decide;
    use crate::plan::planner::tests::three_nodes;
    use paxos_ssh_core::paxos::ballot::{Incarnation, ProposalNumber};
    use paxos_ssh_core::paxos::members::unsafe_recovery::known_chosen;
    use paxos_ssh_core::paxos::message::Entry;
    use std::sync::Arc;

    fn state() -> ClusterState {
        let mut last = 0;
        ClusterState::founded(&three_nodes(), ClusterId(7), || {
            last += 1;
            last
        })
    }

    fn vote(slot: u64, counter: u64, value: &'static [u8]) -> Vote<Bytes> {
        let number = ProposalNumber::from_raw(counter * 100 + 1);
        let payload = Payload::Command(Bytes::from_static(value));
        let entry = Arc::new(Entry { payload, ..Entry::noop() });
        Vote { slot: Slot(slot), ballot: Ballot { number, incarnation: Incarnation(1) }, entry }
    }

    /// Returns a log summary. `generation` identifies the log. `state()` expects generation 1 for
    /// `n1`, 2 for `n2`, and so on.
    fn remains(generation: u64, chosen: u64, votes: &[Vote<Bytes>]) -> Remains {
        let last = votes.iter().map(|vote| vote.slot.0).max().unwrap_or(chosen);
        Remains {
            cluster_id: Some(format!("{:032x}", 7)),
            generation: Some(generation),
            configuration: 1,
            chosen,
            last,
            votes: votes.iter().map(|vote| encode_vote(vote).into()).collect(),
            ..Remains::default()
        }
    }

    fn survivors(all: &[(&str, Remains)]) -> BTreeMap<String, Remains> {
        all.iter().map(|(name, remains)| ((*name).to_owned(), remains.clone())).collect()
    }

    #[test]
    fn of_each_slot_the_vote_of_the_highest_ballot_is_taken_over() {
        let n1 = remains(1, 4, &[vote(5, 2, b"five"), vote(6, 2, b"old")]);
        let n2 = remains(2, 3, &[vote(4, 2, b"known"), vote(6, 3, b"new"), vote(8, 2, b"far")]);
        let all = survivors(&[("n1", n1), ("n2", n2)]);
        assert_eq!(ranking(&state(), &all), ["n1", "n2"]);
        let decision = decide(&state(), &all, "n1", &lost(&["n3"])).unwrap();
        let recovery = &decision.recovery;
        assert_eq!((recovery.last, decision.taken_over, decision.empty), (Slot(8), 3, 1));
        assert_eq!(recovery.votes, [vote(6, 3, b"new"), vote(8, 2, b"far")]);
        assert_eq!(recovery.configuration.number, ConfigurationNumber(2));
        assert_eq!(recovery.configuration.acceptors().collect::<Vec<_>>(), [NodeId(1), NodeId(2)]);
        assert_eq!(recovery.configuration.quorums().phase1(), 2);
        let why = decide(&state(), &all, "n2", &lost(&["n3"])).unwrap_err();
        assert!(why.contains("n1 has committed up to slot 4, but n2 only up to slot 3"), "{why}");
    }

    #[test]
    fn what_a_survivor_knows_to_be_chosen_is_carried_whatever_was_voted() {
        let known = |slot, value| known_chosen(Slot(slot), vote(slot, 0, value).entry);
        let n1 = remains(1, 4, &[vote(5, 9, b"voted"), vote(6, 9, b"later")]);
        let votes = [known(4, b"applied"), known(5, b"chosen"), known(7, b"far"), known(8, b"own")];
        let n2 = Remains { learned: vec![4, 5, 7, 8], ..remains(2, 3, &votes) };
        let n1 = Remains { learned: vec![8], last: 8, ..n1 };
        let all = survivors(&[("n1", n1), ("n2", n2)]);
        let decision = decide(&state(), &all, "n1", &lost(&["n3"])).unwrap();
        assert_eq!(decision.recovery.votes, [known(5, b"chosen"), known(7, b"far")]);
        assert_eq!((decision.taken_over, decision.empty), (1, 0), "the other slots are known");
    }

    #[test]
    fn a_log_without_a_vote_is_not_counted_and_a_foreign_log_is_an_error() {
        let fenced = Remains { fenced: true, ..remains(2, 9, &[]) };
        let ahead = Remains { chosen: 10, last: 10, ..fenced.clone() };
        let furthest = survivors(&[("n1", remains(1, 9, &[])), ("n2", ahead)]);
        assert_eq!(ranking(&state(), &furthest), ["n1", "n2"], "it could not continue");
        let why = decide(&state(), &furthest, "n2", &lost(&["n3"])).unwrap_err();
        assert!(why.contains("n2 does not vote"), "{why}");
        let all = survivors(&[("n1", remains(1, 9, &[])), ("n2", fenced)]);
        assert_eq!(ranking(&state(), &all), ["n1", "n2"]);
        let decision = decide(&state(), &all, "n1", &lost(&["n3"])).unwrap();
        let configuration = decision.recovery.configuration;
        assert_eq!(configuration.acceptors().collect::<Vec<_>>(), [NodeId(1)]);
        assert!(configuration.member(NodeId(2)).is_some_and(|member| member.roles.learner));
        let other = Remains { cluster_id: Some("8".to_owned()), ..remains(2, 1, &[]) };
        let all = survivors(&[("n1", remains(1, 9, &[])), ("n2", other)]);
        assert!(decide(&state(), &all, "n1", &lost(&["n3"])).is_err());
        let later = Remains { configuration: 2, ..remains(1, 9, &[]) };
        let why = decide(&state(), &survivors(&[("n1", later)]), "n1", &lost(&["n2", "n3"]));
        assert!(why.unwrap_err().contains("an old copy"));
        let other_log = survivors(&[("n1", remains(5, 9, &[]))]);
        let why = decide(&state(), &other_log, "n1", &lost(&["n2", "n3"])).unwrap_err();
        assert!(why.contains("n1 does not vote"), "{why}");
        assert!(decide(&state(), &other_log, "n2", &lost(&["n3"])).is_err());
    }

    #[test]
    fn votes_that_cannot_be_carried_are_not_dropped() {
        let heavy = Remains { left_out: vec![9], last: 9, ..remains(2, 3, &[]) };
        let all = survivors(&[("n1", remains(1, 4, &[])), ("n2", heavy)]);
        let why = decide(&state(), &all, "n1", &lost(&["n3"])).unwrap_err();
        assert!(why.contains("the vote for slot 9; use --from n2"), "{why}");
        let known = survivors(&[("n1", remains(1, 9, &[])), ("n2", all["n2"].clone())]);
        assert!(decide(&state(), &known, "n1", &lost(&["n3"])).is_ok(), "it is chosen");
    }

    #[test]
    fn possible_loss_follows_from_the_number_of_surviving_voters() {
        let state = state();
        let [n1, n2, n3] = [1, 2, 3].map(|generation| remains(generation, 5, &[]));
        let fenced = Remains { fenced: true, ..n2.clone() };
        let all = survivors(&[("n1", n1.clone()), ("n2", n2.clone()), ("n3", n3)]);
        let two = survivors(&[("n1", n1.clone()), ("n2", n2)]);
        let one_and_a_half = survivors(&[("n1", n1.clone()), ("n2", fenced)]);
        let one = survivors(&[("n1", n1)]);
        for (left, enough) in [(all, true), (two, true), (one_and_a_half, false), (one, false)] {
            assert_eq!(is_quorum(&state, &left), enough, "{left:?}");
            assert_eq!(loses_nothing(&state, &left), enough, "{left:?}");
        }
    }

    #[test]
    fn after_a_recovery_its_own_voters_count() {
        let mut state = state();
        let all = survivors(&[("n1", remains(1, 5, &[])), ("n2", remains(2, 5, &[]))]);
        state.recoveries.push(RecoveryRecord { done: true, ..open().recoveries.remove(0) });
        assert!(is_quorum(&state, &all));
        let mut again = all.clone();
        again.remove("n2");
        assert!(!is_quorum(&state, &again));
        let decision = decide(&state, &again, "n1", &lost(&["n2"])).unwrap();
        assert_eq!(decision.recovery.configuration.number, ConfigurationNumber(3));
        assert!(decision.loses_nothing, "both had to accept");
    }
}
