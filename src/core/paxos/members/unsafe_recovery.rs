//! Unsafe recovery: restarts a cluster from its surviving nodes after a permanent loss of quorum.
//!
//! No protocol can do this safely. An operator declares that the lost nodes will never return, and
//! this module appends the following to the log of one survivor:
//!
//! 1. A value for each slot above the chosen prefix. If a value is known to be chosen, it is used.
//!    Otherwise the survivors' vote with the highest ballot is used. A slot without any vote gets a
//!    no-op.
//! 2. A configuration that contains only the survivors.
//! 3. Enough no-ops for that configuration to take effect. A configuration takes effect a fixed
//!    number of slots after its own slot (α in "Paxos Made Simple").
//!
//! The normal protocol then resumes, and the other survivors fetch these entries through catch-up.
//!
//! Step 1 must also use chosen values that only another survivor knows. For example, that survivor
//! may have fetched a chosen value from a peer, and stopped before adding it to its chosen prefix.
//! The caller passes each such value as a [`known_chosen`] vote, whose ballot is higher than all
//! others.
//!
//! The procedure amounts to running Paxos phase 1 with only the surviving acceptors ("Paxos Made
//! Simple" §2.2, P2c). No write is lost if two conditions hold: the lost acceptors are too few to
//! form a phase-2 quorum, and all survivors kept their votes. At least one survivor then holds a
//! vote for each chosen value. If either condition fails, chosen values may be lost.
//!
//! Recovery must never be applied to two logs of one cluster, or while the lost nodes could still
//! choose values. This module cannot enforce these rules; [`recovery_records`] rejects only the
//! mistakes that are visible in the log. Repeating a recovery on the same log, for example after a
//! crash, gives the same result.

use crate::paxos::ballot::{
    Ballot, ClusterId, Incarnation, NodeId, ProposalNumber, Slot, VoterGeneration,
};
use crate::paxos::configuration::{Configuration, ConfigurationNumber};
use crate::paxos::message::{Entry, Payload, Value, Vote};
use crate::paxos::record::{Record, Recovered};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// An operator's instruction to recover from a permanent loss of quorum. The node reads it from the
/// *recovery file*.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnsafeRecovery<V> {
    /// The cluster to recover.
    pub cluster: ClusterId,
    /// The new configuration, which contains only the survivors.
    pub configuration: Configuration,
    /// The highest slot for which any survivor holds a vote or a value.
    pub last: Slot,
    /// The votes collected from the other survivors. Each replaces this node's vote for the same
    /// slot if it has a higher ballot. Values that are known to be chosen are also passed as votes
    /// (see `known_chosen`).
    pub votes: Vec<Vote<V>>,
}

/// Returns the highest possible ballot. No real vote can have this ballot, because nodes reject
/// messages with implausibly high ballots (see `dispatch`).
fn max_ballot() -> Ballot {
    Ballot { number: ProposalNumber::from_raw(u64::MAX), incarnation: Incarnation(u64::MAX) }
}

/// Represents a chosen value as a vote whose ballot is higher than that of every real vote.
///
/// Messages and the recovery file therefore need no separate field for chosen values. Older
/// releases handle such a vote correctly too, because they pick the vote with the highest ballot.
pub fn known_chosen<V>(slot: Slot, entry: Arc<Entry<V>>) -> Vote<V> {
    Vote { slot, ballot: max_ballot(), entry }
}

/// Returns whether `vote` was created by [`known_chosen`].
pub fn is_known_chosen<V>(vote: &Vote<V>) -> bool {
    vote.ballot == max_ballot()
}

/// The reason why a log cannot be used for the recovery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UnsafeRecoveryError {
    /// The log was never initialized.
    NoGenesis,
    /// The log belongs to another cluster.
    OtherCluster(ClusterId),
    /// The log's node is not a voter in the new configuration.
    NoVoter(NodeId, Option<VoterGeneration>),
    /// The log's acceptor is barred from voting, because the log has lost a promise or a vote.
    Fenced,
    /// The log holds slots that the recovery file does not cover.
    HoldsMore {
        /// A slot beyond `known` for which the log holds a vote or a value.
        holds: Slot,
        /// The last slot that the recovery file covers.
        known: Slot,
    },
    /// The new configuration's number is not higher than the newest number in the log.
    Outdated {
        /// The newest configuration number in the log.
        known: ConfigurationNumber,
        /// The configuration number in the recovery file.
        wanted: ConfigurationNumber,
    },
}

impl fmt::Display for UnsafeRecoveryError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            UnsafeRecoveryError::NoGenesis => {
                f.write_str("the log is empty because it was never initialized")
            }
            UnsafeRecoveryError::OtherCluster(found) => {
                write!(f, "the log belongs to cluster {found}")
            }
            UnsafeRecoveryError::NoVoter(id, Some(generation)) => write!(
                f,
                "node {} with voter generation {:016x} is not one of the surviving voters",
                id.0, generation.0
            ),
            UnsafeRecoveryError::NoVoter(id, None) => write!(f, "node {} was never a voter", id.0),
            UnsafeRecoveryError::Fenced => {
                f.write_str("the node is fenced, so its log is incomplete")
            }
            UnsafeRecoveryError::HoldsMore { holds, known } => write!(
                f,
                "the log reaches slot {holds}, but the recovery file only covers slots up to \
                 {known}"
            ),
            UnsafeRecoveryError::Outdated { known, wanted } => write!(
                f,
                "the log already has configuration {}, so configuration {} cannot follow it",
                known.0, wanted.0
            ),
        }
    }
}

impl std::error::Error for UnsafeRecoveryError {}

/// Returns the records to append to the log of node `me`. The list is empty if the recovery has
/// already been applied.
///
/// # Errors
/// Fails if this log cannot be used for the recovery.
pub fn recovery_records<V: Value>(
    recovered: &Recovered<V>,
    me: NodeId,
    recovery: &UnsafeRecovery<V>,
) -> Result<Vec<Record<V>>, UnsafeRecoveryError> {
    let genesis = recovered.genesis.as_ref().ok_or(UnsafeRecoveryError::NoGenesis)?;
    if genesis.cluster != recovery.cluster {
        return Err(UnsafeRecoveryError::OtherCluster(genesis.cluster));
    }
    if recovered.fenced {
        return Err(UnsafeRecoveryError::Fenced);
    }
    let listed_generation =
        recovered.generation.filter(|it| recovery.configuration.is_voter(me, *it));
    if listed_generation.is_none() {
        return Err(UnsafeRecoveryError::NoVoter(me, recovered.generation));
    }

    // The new configuration goes into slot `at`, and takes effect at slot `end`.
    let at = recovery.last.next();
    let end = Slot(at.0.saturating_add(u64::from(genesis.window)));
    let newest = recovered.members();
    if recovered.members_since() == Some(at) && newest == Some(&recovery.configuration) {
        return Ok(Vec::new());
    }
    let known = newest.map_or(genesis.configuration.number, |known| known.number);
    if recovery.configuration.number <= known {
        return Err(UnsafeRecoveryError::Outdated { known, wanted: recovery.configuration.number });
    }
    let holds = recovered.votes.keys().next_back().copied().unwrap_or(Slot(0));
    let holds = holds.max(recovered.chosen);
    if holds > recovery.last {
        return Err(UnsafeRecoveryError::HoldsMore { holds, known: recovery.last });
    }

    let records = entries_until(recovered, recovery, at, end);
    // The log may have entries after `recovery.last` only if an earlier, interrupted attempt at
    // this recovery wrote them. Such entries are identical to those in `records`.
    let is_ours = |slot: &Slot, entry: &Arc<Entry<V>>| {
        let ours = Record::Learned { slot: *slot, entry: Arc::clone(entry) };
        records.contains(&ours)
    };
    let unexpected = recovered.learned.range(at..).find(|(slot, entry)| !is_ours(slot, entry));
    match unexpected {
        Some((slot, _)) => {
            Err(UnsafeRecoveryError::HoldsMore { holds: *slot, known: recovery.last })
        }
        None => Ok(records),
    }
}

/// Builds the records for the slots up to `end`, with the new configuration in slot `at`.
fn entries_until<V: Value>(
    recovered: &Recovered<V>,
    recovery: &UnsafeRecovery<V>,
    at: Slot,
    end: Slot,
) -> Vec<Record<V>> {
    let carried: BTreeMap<Slot, &Vote<V>> =
        recovery.votes.iter().map(|vote| (vote.slot, vote)).collect();
    let mut records = Vec::new();
    let mut slot = recovered.chosen.next();
    while slot <= end {
        let entry = if slot == at {
            let payload = Payload::Configuration(recovery.configuration.clone());
            Arc::new(Entry { payload, ..Entry::noop() })
        } else if slot > at {
            Arc::new(Entry::noop())
        } else if let Some(entry) = recovered.learned.get(&slot) {
            Arc::clone(entry)
        } else {
            let votes = recovered.votes.get(&slot).into_iter().chain(carried.get(&slot).copied());
            let best = votes.max_by_key(|vote| vote.ballot);
            best.map_or_else(|| Arc::new(Entry::noop()), |vote| Arc::clone(&vote.entry))
        };
        records.push(Record::Learned { slot, entry });
        slot = slot.next();
    }
    records.push(Record::Chosen(end));
    records
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::ballot::ProposerId;
    use crate::paxos::configuration::{Genesis, Member, Roles};
    use crate::paxos::quorum::QuorumSystem;

    const WINDOW: u32 = 4;

    fn configuration(number: u64, ids: &[u64]) -> Configuration {
        let member = |id: &u64| {
            let roles = Roles {
                proposer: Some(ProposerId::new(*id).unwrap()),
                acceptor: Some(VoterGeneration(*id)),
                learner: true,
            };
            let name = format!("n{id}");
            let address = "127.0.0.1:1".to_owned();
            (NodeId(*id), Member { name, address, roles })
        };
        let members = ids.iter().map(member).collect();
        let quorums = QuorumSystem::majority(ids.len() as u16).unwrap();
        Configuration::new(ConfigurationNumber(number), members, quorums).unwrap()
    }

    fn vote(slot: u64, counter: u64, value: u64) -> Vote<u64> {
        let number = ProposalNumber::from_raw(counter * 100 + 1);
        let ballot = Ballot { number, incarnation: Incarnation(1) };
        Vote { slot: Slot(slot), ballot, entry: Arc::new(command(value)) }
    }

    fn command(value: u64) -> Entry<u64> {
        Entry { payload: Payload::Command(value), ..Entry::noop() }
    }

    /// Builds the log of node 1 in a three-node cluster. Slot 1 is chosen, slots 2 and 4 have
    /// votes, and slot 5 has a learned value.
    fn log() -> Recovered<u64> {
        let genesis = Genesis {
            cluster: ClusterId(7),
            configuration: configuration(1, &[1, 2, 3]),
            window: WINDOW,
        };
        let mut log = Recovered::default();
        let generation = Some(VoterGeneration(1));
        let records = [
            Record::Genesis { genesis, generation },
            Record::Accepted(vote(1, 1, 10)),
            Record::Chosen(Slot(1)),
            Record::Accepted(vote(2, 2, 20)),
            Record::Accepted(vote(4, 2, 40)),
            Record::Learned { slot: Slot(5), entry: Arc::new(command(50)) },
        ];
        records.into_iter().for_each(|record| log.replay(record).unwrap());
        log
    }

    fn recovery(last: u64) -> UnsafeRecovery<u64> {
        UnsafeRecovery {
            cluster: ClusterId(7),
            configuration: configuration(2, &[1]),
            last: Slot(last),
            votes: Vec::new(),
        }
    }

    fn values(records: &[Record<u64>]) -> Vec<Option<u64>> {
        let value = |record: &Record<u64>| match record {
            Record::Learned { entry, .. } => match entry.payload {
                Payload::Command(value) => Some(Some(value)),
                _ => Some(None),
            },
            _ => None,
        };
        records.iter().filter_map(value).collect()
    }

    #[test]
    fn what_survivors_hold_is_chosen_and_the_configuration_governs_what_comes_next() {
        let mut log = log();
        let newer = UnsafeRecovery {
            votes: vec![vote(3, 9, 30), vote(4, 1, 41), vote(2, 3, 21)],
            ..recovery(6)
        };
        let records = recovery_records(&log, NodeId(1), &newer).unwrap();
        let mut wanted = vec![Some(21), Some(30), Some(40), Some(50), None, None];
        wanted.extend([None; WINDOW as usize]);
        assert_eq!(values(&records), wanted);
        records.iter().for_each(|record| log.replay(record.clone()).unwrap());
        assert_eq!(log.chosen, Slot(7 + u64::from(WINDOW)));
        assert_eq!(log.members_since(), Some(Slot(7)));
        assert_eq!(log.members(), Some(&newer.configuration));
        assert_eq!(log.votes.len() + log.learned.len(), 0);
        assert_eq!(recovery_records(&log, NodeId(1), &newer), Ok(Vec::new()), "it is done");
        let again = UnsafeRecovery { last: log.chosen, ..newer.clone() };
        let stale = UnsafeRecoveryError::Outdated {
            known: ConfigurationNumber(2),
            wanted: ConfigurationNumber(2),
        };
        assert_eq!(recovery_records(&log, NodeId(1), &again), Err(stale));
    }

    #[test]
    fn what_another_survivor_knows_to_be_chosen_wins_over_every_vote() {
        let known = known_chosen(Slot(4), Arc::new(command(44)));
        let highest = vote(4, u64::MAX / 100 - 1, 45);
        assert!(is_known_chosen(&known) && !is_known_chosen(&highest));
        let mut log = log();
        log.votes.insert(Slot(4), highest);
        let newer = UnsafeRecovery { votes: vec![known], ..recovery(5) };
        let records = recovery_records(&log, NodeId(1), &newer).unwrap();
        assert_eq!(values(&records)[..4], [Some(20), None, Some(44), Some(50)]);
    }

    #[test]
    fn an_interrupted_recovery_gives_the_same_records() {
        let newer = UnsafeRecovery { votes: vec![vote(3, 9, 30)], ..recovery(5) };
        let whole = recovery_records(&log(), NodeId(1), &newer).unwrap();
        for cut in 0..whole.len() {
            let mut log = log();
            whole[..cut].iter().for_each(|record| log.replay(record.clone()).unwrap());
            assert_eq!(
                recovery_records(&log, NodeId(1), &newer).as_ref(),
                Ok(&whole),
                "cut at {cut}"
            );
        }
    }

    #[test]
    fn an_unsuitable_log_is_refused() {
        let refused = |log: &Recovered<u64>, me, recovery: &UnsafeRecovery<u64>| {
            recovery_records(log, NodeId(me), recovery).expect_err("it is refused")
        };
        assert_eq!(refused(&Recovered::default(), 1, &recovery(5)), UnsafeRecoveryError::NoGenesis);
        let other = UnsafeRecovery { cluster: ClusterId(8), ..recovery(5) };
        assert_eq!(refused(&log(), 1, &other), UnsafeRecoveryError::OtherCluster(ClusterId(7)));
        let no_voter = UnsafeRecoveryError::NoVoter(NodeId(2), Some(VoterGeneration(1)));
        assert_eq!(refused(&log(), 2, &recovery(5)), no_voter);
        let fenced = Recovered { fenced: true, ..log() };
        assert_eq!(refused(&fenced, 1, &recovery(5)), UnsafeRecoveryError::Fenced);
        let more = UnsafeRecoveryError::HoldsMore { holds: Slot(4), known: Slot(3) };
        assert_eq!(refused(&log(), 1, &recovery(3)), more);
        let learned = UnsafeRecoveryError::HoldsMore { holds: Slot(5), known: Slot(4) };
        assert_eq!(refused(&log(), 1, &recovery(4)), learned);
        let stale = UnsafeRecovery { configuration: configuration(1, &[1]), ..recovery(5) };
        assert!(matches!(refused(&log(), 1, &stale), UnsafeRecoveryError::Outdated { .. }));
    }
}
