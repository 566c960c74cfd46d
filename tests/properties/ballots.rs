//! Property tests of Paxos ballots: their order, and that no ballot is issued twice.
//!
//! A ballot is a pair of a proposal number and an incarnation, which identifies one run of the
//! proposer. The proposal number is `counter * 100 + proposer id`.

use crate::replica_harness::{ReplicaHarness, configuration};
use paxos_ssh_core::paxos::ballot::*;
use paxos_ssh_core::paxos::configuration::ConfigurationNumber;
use paxos_ssh_core::paxos::message::Statement;
use paxos_ssh_core::paxos::quorum::QuorumSystem;
use proptest::collection::vec;
use proptest::prelude::*;
use std::collections::BTreeSet;

/// The number of proposers.
const NODES: u64 = 4;

/// Generates numbers that are often equal, adjacent, or close to `u64::MAX`.
fn raw_number() -> impl Strategy<Value = u64> {
    prop_oneof![0..500u64, any::<u64>(), (0..500u64).prop_map(|below| u64::MAX - below)]
}

/// Generates an increase of the ballot counter, often close to the largest allowed jump.
fn counter_jump() -> impl Strategy<Value = u64> {
    prop_oneof![raw_number(), COUNTER_JUMP_MAX - 2..=COUNTER_JUMP_MAX + 2]
}

fn raw_ballot() -> impl Strategy<Value = (u64, u64)> {
    (raw_number(), raw_number())
}

fn ballot((number, incarnation): (u64, u64)) -> Ballot {
    Ballot { number: ProposalNumber::from_raw(number), incarnation: Incarnation(incarnation) }
}

/// One step of a generated test. Nodes are identified by their ids.
#[derive(Debug, Clone)]
enum Action {
    /// The node starts an election.
    Campaign(u64),
    /// `to` receives a `Prepare` with the latest ballot that `from` issued.
    Deliver { from: u64, to: u64 },
    /// `to` receives a `Prepare` with a made-up ballot of `from`.
    Inject { from: u64, to: u64, counter: u64 },
    /// The node restarts with an empty log.
    Restart(u64),
}

fn action() -> impl Strategy<Value = Action> {
    let node = || 1..=NODES;
    prop_oneof![
        3 => node().prop_map(Action::Campaign),
        3 => (node(), node()).prop_map(|(from, to)| Action::Deliver { from, to }),
        1 => (node(), node(), 0..1000u64)
            .prop_map(|(from, to, counter)| Action::Inject { from, to, counter }),
        1 => node().prop_map(Action::Restart),
    ]
}

fn prepare(ballot: Ballot) -> Statement<u64> {
    Statement::Prepare { ballot, configuration: ConfigurationNumber(1), first: Slot(1) }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn ballots_are_ordered_by_number_and_then_by_incarnation(
        a in raw_ballot(), b in raw_ballot(), c in raw_ballot(),
    ) {
        prop_assert_eq!(ballot(a).cmp(&ballot(b)), a.cmp(&b));
        prop_assert_eq!(ballot(a) == ballot(b), a == b);
        prop_assert!(ballot(a) >= Ballot::ZERO);
        if ballot(a) <= ballot(b) && ballot(b) <= ballot(c) {
            prop_assert!(ballot(a) <= ballot(c));
        }
    }

    #[test]
    fn the_next_number_is_the_smallest_higher_number_of_that_proposer(
        from in raw_number(), id in 0..100u64,
    ) {
        let number = ProposalNumber::from_raw(from);
        let candidates = (1..=100u64).filter_map(|step| from.checked_add(step));
        let expected = candidates.into_iter().find(|raw| raw % PROPOSERS_PER_COUNTER == id);
        let next = number.next_for(ProposerId::new(id).unwrap());
        prop_assert_eq!(next.map(ProposalNumber::value).ok(), expected);
        if let Ok(next) = next {
            prop_assert_eq!(u64::from(next.proposer().value()), id);
            prop_assert!(next.counter() - number.counter() <= 1);
        }
        let parts = (number.counter(), u64::from(number.proposer().value()));
        prop_assert_eq!(parts, (from / 100, from % 100));
    }

    #[test]
    fn a_ballot_whose_counter_jumps_too_far_is_implausible(
        seen in raw_ballot(), jump in counter_jump(),
    ) {
        let (seen_counter, bound) = (seen.0 / 100, COUNTER_JUMP_MAX);
        let counter = seen_counter.saturating_add(jump).min(u64::MAX / 100);
        let other = ballot((counter * 100, 0));
        prop_assert_eq!(other.is_plausible_after(ballot(seen)), counter - seen_counter <= bound);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    /// For any sequence of campaigns, messages and restarts with an empty log, each new ballot is
    /// unique and higher than every ballot that its replica has seen.
    #[test]
    fn no_ballot_is_issued_twice(actions in vec(action(), 1..60)) {
        let nodes: Vec<u64> = (1..=NODES).collect();
        let configuration = configuration(&nodes, &nodes, QuorumSystem::majority(4).unwrap());
        let mut incarnation = 0;
        let mut start = |id: u64| {
            incarnation += 1;
            ReplicaHarness::start(id, incarnation, &configuration)
        };
        let mut replicas: Vec<ReplicaHarness> = nodes.iter().map(|id| start(*id)).collect();
        let mut issued = BTreeSet::new();
        for action in actions {
            match action {
                Action::Campaign(id) => {
                    let replica = &mut replicas[id as usize - 1];
                    let seen = replica.ballot();
                    replica.campaign();
                    let new = replica.ballot();
                    prop_assert!(new > seen, "{:?} after {:?}", new, seen);
                    prop_assert_eq!(u64::from(new.number.proposer().value()), id);
                    prop_assert!(issued.insert(new), "{:?} is issued twice", new);
                    prop_assert_eq!(replica.prepared_ballots.last(), Some(&new));
                }
                Action::Deliver { from, to } => {
                    let latest = replicas[from as usize - 1].prepared_ballots.last();
                    let Some(&ballot) = latest else { continue };
                    replicas[to as usize - 1].receive(from, prepare(ballot));
                    prop_assert!(replicas[to as usize - 1].ballot() >= ballot);
                }
                Action::Inject { from, to, counter } => {
                    let ballot = ballot((counter * 100 + from, u64::MAX));
                    replicas[to as usize - 1].receive(from, prepare(ballot));
                    prop_assert!(replicas[to as usize - 1].ballot() >= ballot);
                }
                Action::Restart(id) => replicas[id as usize - 1] = start(id),
            }
        }
    }
}
