//! Property tests of quorums: which sizes can be configured, and how the proposer and the learner
//! count promises and votes.
//!
//! The two phases of Paxos may have different quorum sizes, as long as every phase 1 quorum
//! (promises) intersects every phase 2 quorum (votes).

use crate::replica_harness::{ReplicaHarness, configuration, generation};
use paxos_ssh_core::paxos::ballot::*;
use paxos_ssh_core::paxos::message::Pledge;
use paxos_ssh_core::paxos::quorum::{QuorumError, QuorumSystem};
use proptest::collection::vec;
use proptest::prelude::*;
use std::cmp::Ordering;
use std::collections::BTreeSet;

/// The node under test. It is a proposer and a learner, but not an acceptor.
const PROPOSER: u64 = 1;

/// The largest number of acceptors in the exhaustive test. Each extra acceptor doubles the number
/// of subsets.
const ACCEPTORS_MAX: u16 = 6;

/// Returns the node ids of `count` acceptors.
fn acceptors(count: u16) -> Vec<u64> {
    (2..2 + u64::from(count)).collect()
}

/// Returns every valid quorum system for `count` acceptors.
fn quorum_systems(count: u16) -> impl Iterator<Item = QuorumSystem> {
    let sizes = (1..=count).flat_map(move |phase1| (1..=count).map(move |phase2| (phase1, phase2)));
    sizes.filter_map(move |(phase1, phase2)| QuorumSystem::flexible(count, phase1, phase2).ok())
}

/// Returns a proposer that has started an election.
fn candidate(system: QuorumSystem) -> ReplicaHarness {
    let acceptors = acceptors(system.acceptors() as u16);
    let mut replica =
        ReplicaHarness::start(PROPOSER, 7, &configuration(&[PROPOSER], &acceptors, system));
    replica.campaign();
    replica
}

fn promise(ballot: Ballot, generation: VoterGeneration) -> Pledge<u64> {
    let (first_unchosen, votes) = (Slot(1), Vec::new());
    Pledge::Promise { ballot, generation, first_unchosen, votes, part: 0, parts: 1 }
}

fn accepted(ballot: Ballot, generation: VoterGeneration) -> Pledge<u64> {
    Pledge::Accepted { ballot, generation, first: Slot(1), last: Slot(1) }
}

/// Returns the acceptors whose bit is set in `subset`.
fn members(acceptors: &[u64], subset: u32) -> impl Iterator<Item = u64> + '_ {
    let bits = acceptors.iter().enumerate();
    bits.filter(move |(bit, _)| subset >> bit & 1 == 1).map(|(_, id)| *id)
}

/// Returns whether promises from exactly this subset of acceptors elect the candidate.
fn elects(system: QuorumSystem, subset: u32) -> bool {
    let mut replica = candidate(system);
    let ballot = replica.ballot();
    for id in members(&acceptors(system.acceptors() as u16), subset) {
        replica.receive(id, promise(ballot, generation(id)));
    }
    replica.is_leader()
}

/// Returns whether votes from exactly this subset of acceptors choose the leader's first proposal.
fn chooses(system: QuorumSystem, subset: u32) -> bool {
    let acceptors = acceptors(system.acceptors() as u16);
    let mut replica = candidate(system);
    let ballot = replica.ballot();
    for id in &acceptors {
        replica.receive(*id, promise(ballot, generation(*id)));
    }
    assert!(replica.is_leader(), "the candidate leads after all acceptors promised");
    for id in members(&acceptors, subset) {
        replica.receive(id, accepted(ballot, generation(id)));
    }
    replica.chosen() >= Slot(1)
}

#[test]
fn every_subset_of_quorum_size_is_a_quorum_and_the_phases_intersect() {
    for count in 1..=ACCEPTORS_MAX {
        let subsets = 0u32..1 << count;
        for system in quorum_systems(count) {
            let subsets_where = |test: fn(QuorumSystem, u32) -> bool| -> Vec<u32> {
                subsets.clone().filter(|subset| test(system, *subset)).collect()
            };
            let (phase1_quorums, phase2_quorums) = (subsets_where(elects), subsets_where(chooses));
            for subset in subsets.clone() {
                let size = subset.count_ones() as usize;
                assert_eq!(
                    phase1_quorums.contains(&subset),
                    size >= system.phase1(),
                    "{system:?} {subset:b}"
                );
                assert_eq!(
                    phase2_quorums.contains(&subset),
                    size >= system.phase2(),
                    "{system:?} {subset:b}"
                );
                // Adding a node to a quorum leaves it a quorum.
                for larger in (0..count).map(|bit| subset | 1 << bit) {
                    assert!(!phase1_quorums.contains(&subset) || phase1_quorums.contains(&larger));
                    assert!(!phase2_quorums.contains(&subset) || phase2_quorums.contains(&larger));
                }
            }
            let disjoint = phase1_quorums
                .iter()
                .find(|first| phase2_quorums.iter().any(|second| *first & second == 0));
            assert_eq!(disjoint, None, "{system:?}: a phase-1 quorum misses a phase-2 quorum");
        }
    }
}

/// A generated promise or vote. One acceptor may send several.
#[derive(Debug, Clone)]
struct Response {
    /// An index into the acceptors. The response is skipped if there is no such acceptor.
    sender: usize,
    /// Whether the sender has the configured voter generation. An acceptor that lost its log has
    /// another generation, and must not be counted.
    is_current: bool,
    /// How the response's ballot compares with the candidate's.
    order: Ordering,
}

fn response() -> impl Strategy<Value = Response> {
    let order = prop_oneof![
        1 => Just(Ordering::Less),
        6 => Just(Ordering::Equal),
        1 => Just(Ordering::Greater),
    ];
    (0..9usize, prop::bool::weighted(0.8), order).prop_map(|(sender, is_current, order)| Response {
        sender,
        is_current,
        order,
    })
}

fn any_quorum_system() -> impl Strategy<Value = QuorumSystem> {
    (1u16..=7).prop_flat_map(|count| {
        let all: Vec<QuorumSystem> = quorum_systems(count).collect();
        prop::sample::select(all)
    })
}

/// Returns the previous, the same or the next ballot of the proposer that issued `own`.
fn nearby(own: Ballot, order: Ordering) -> Ballot {
    let number = match order {
        Ordering::Less => own.number.value() - PROPOSERS_PER_COUNTER,
        Ordering::Equal => own.number.value(),
        Ordering::Greater => own.number.value() + PROPOSERS_PER_COUNTER,
    };
    Ballot { number: ProposalNumber::from_raw(number), ..own }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    #[test]
    fn promises_count_only_with_the_current_generation_and_ballot(
        system in any_quorum_system(), responses in vec(response(), 0..30),
    ) {
        let acceptors = acceptors(system.acceptors() as u16);
        let mut replica = candidate(system);
        // Node 0 is not a member, so its promise must not count.
        replica.receive(0, promise(replica.ballot(), generation(0)));
        // Campaign a second time, so that lower ballots exist.
        replica.campaign();
        let own = replica.ballot();
        let mut promised = BTreeSet::new();
        for Response { sender, is_current, order } in responses {
            let Some(id) = acceptors.get(sender) else { continue };
            let voter = if is_current { generation(*id) } else { generation(*id + 1) };
            replica.receive(*id, promise(nearby(own, order), voter));
            if is_current && order == Ordering::Equal {
                promised.insert(*id);
            }
            prop_assert_eq!(replica.is_leader(), promised.len() >= system.phase1());
        }
    }

    #[test]
    fn votes_count_only_with_the_current_generation_and_one_ballot(
        system in any_quorum_system(), responses in vec(response(), 0..30),
    ) {
        let acceptors = acceptors(system.acceptors() as u16);
        let mut replica = candidate(system);
        replica.campaign();
        let own = replica.ballot();
        for id in &acceptors {
            replica.receive(*id, promise(own, generation(*id)));
        }
        prop_assert!(replica.is_leader());
        // Only the votes under the highest ballot seen count. If that ballot is above the node's
        // own, the node does not know the proposed value and cannot learn it.
        let (mut highest, mut voters, mut chosen) = (Ballot::ZERO, BTreeSet::new(), false);
        for Response { sender, is_current, order } in responses {
            let Some(id) = acceptors.get(sender) else { continue };
            let voter = if is_current { generation(*id) } else { generation(*id + 1) };
            let ballot = nearby(own, order);
            replica.receive(*id, accepted(ballot, voter));
            if is_current && ballot > highest {
                (highest, voters) = (ballot, BTreeSet::new());
            }
            if is_current && ballot == highest {
                voters.insert(*id);
            }
            chosen |= highest <= own && voters.len() >= system.phase2();
            prop_assert_eq!(replica.chosen() >= Slot(1), chosen);
        }
    }

    #[test]
    fn quorum_sizes_are_accepted_only_if_they_are_in_range_and_intersect(
        count in 0u16..20, size1 in 0u16..22, size2 in 0u16..22,
    ) {
        let is_in_range = |size| size >= 1 && size <= count;
        match QuorumSystem::flexible(count, size1, size2) {
            Ok(system) => {
                prop_assert!(is_in_range(size1) && is_in_range(size2) && size1 + size2 > count);
                prop_assert_eq!(system.phase1(), usize::from(size1));
                prop_assert_eq!(system.phase2(), usize::from(size2));
                prop_assert_eq!(system.campaign(), usize::from(size1.max(size2)));
                // A confirmation quorum is the smallest set that intersects every phase-1 quorum.
                prop_assert_eq!(system.confirmation() + system.phase1(), system.acceptors() + 1);
            }
            Err(QuorumError::NoAcceptors) => prop_assert_eq!(count, 0),
            Err(QuorumError::OutOfRange { .. }) => {
                prop_assert!(!is_in_range(size1) || !is_in_range(size2));
            }
            Err(QuorumError::Disjoint { .. }) => prop_assert!(size1 + size2 <= count),
        }
    }

    #[test]
    fn a_majority_is_the_smallest_size_at_which_any_two_quorums_intersect(
        count in 1u16..=u16::MAX,
    ) {
        let system = QuorumSystem::majority(count).unwrap();
        prop_assert_eq!(system.phase1(), system.phase2());
        prop_assert!(2 * system.phase1() > usize::from(count));
        prop_assert!(2 * (system.phase1() - 1) <= usize::from(count));
    }
}
