//! A summary of a stopped node's log, by which a recovery chooses among survivors.

use crate::paxos::ballot::Slot;
use crate::paxos::members::unsafe_recovery::known_chosen;
use crate::paxos::message::{Entry, Payload, Vote};
use crate::paxos::record::Recovered;
use crate::wire::log::recovery_file::encode_vote;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How many bytes of votes a survivor tells, and as many are carried to another: in base64 they fit
/// into a frame between controller and agent, with room for what is around them. What a log knows
/// to be chosen above its prefix is one answer to a node that caught up, 1 MiB at most.
pub const VOTES_BYTES_MAX: usize = 8 << 20;

/// What a stopped node's log holds.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Remains {
    /// The cluster that the log is of, 32 hexadecimal digits; none if it never began.
    pub cluster_id: Option<String>,
    /// Its voter generation.
    pub generation: Option<u64>,
    /// Whether that voter may vote no more.
    pub fenced: bool,
    /// The number of the newest configuration that it knows to be chosen.
    pub configuration: u64,
    /// That configuration, as a [`known_chosen`] vote whose slot is the first that the log holds.
    /// Older programs tell none, or slot 0.
    #[serde(default)]
    pub members: Option<ByteBuf>,
    /// Every slot up to here is chosen.
    pub chosen: u64,
    /// The last slot of which it holds anything.
    pub last: u64,
    /// Slots above `chosen` whose chosen entry it knows.
    pub learned: Vec<u64>,
    /// Its votes above `chosen`, as they stand in the log; of a slot in `learned` the chosen entry,
    /// as a [`known_chosen`] vote. Older programs tell no entry of such slots.
    pub votes: Vec<ByteBuf>,
    /// Slots whose votes are not among them, because all together are too many bytes.
    pub left_out: Vec<u64>,
    /// How long ago the log was last written to; none if the host does not say.
    pub idle: Option<Duration>,
}

impl Remains {
    /// Summarises a recovered log. The caller sets `idle`.
    pub fn of(recovered: &Recovered<Bytes>) -> Remains {
        let mut held: BTreeMap<Slot, Vote<Bytes>> = recovered.votes.clone();
        let learned = recovered.learned.iter();
        held.extend(learned.map(|(slot, entry)| (*slot, known_chosen(*slot, entry.clone()))));
        let last = held.keys().next_back().copied().unwrap_or_default().max(recovered.chosen);
        let (mut votes, mut left_out, mut room) = (Vec::new(), Vec::new(), VOTES_BYTES_MAX);
        for vote in held.values() {
            let bytes = encode_vote(vote);
            match room.checked_sub(bytes.len()) {
                Some(left) => {
                    room = left;
                    votes.push(ByteBuf::from(bytes));
                }
                None => left_out.push(vote.slot.0),
            }
        }
        Remains {
            cluster_id: recovered.genesis.as_ref().map(|genesis| genesis.cluster.to_string()),
            generation: recovered.generation.map(|generation| generation.0),
            fenced: recovered.fenced,
            configuration: recovered.members().map_or(0, |newest| newest.number.0),
            members: recovered.members().map(|newest| {
                let payload = Payload::Configuration(newest.clone());
                let entry = Arc::new(Entry { payload, ..Entry::noop() });
                ByteBuf::from(encode_vote(&known_chosen(recovered.truncation_point, entry)))
            }),
            chosen: recovered.chosen.0,
            last: last.0,
            learned: recovered.learned.keys().map(|slot| slot.0).collect(),
            votes,
            left_out,
            idle: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::ballot::{Ballot, Incarnation, ProposalNumber};
    use crate::wire::log::recovery_file::decode_vote;

    fn entry(bytes: Vec<u8>) -> Arc<Entry<Bytes>> {
        Arc::new(Entry { payload: Payload::Command(Bytes::from(bytes)), ..Entry::noop() })
    }

    fn vote(slot: u64, bytes: usize) -> (Slot, Vote<Bytes>) {
        let ballot = Ballot { number: ProposalNumber::from_raw(101), incarnation: Incarnation(1) };
        (Slot(slot), Vote { slot: Slot(slot), ballot, entry: entry(vec![1; bytes]) })
    }

    #[test]
    fn votes_above_the_chosen_prefix_are_reported_and_oversized_ones_listed() {
        let mut recovered = Recovered { chosen: Slot(3), ..Recovered::default() };
        assert_eq!((Remains::of(&recovered).chosen, Remains::of(&recovered).last), (3, 3));
        recovered.votes =
            [vote(4, 10), vote(6, VOTES_BYTES_MAX), vote(7, 20)].into_iter().collect();
        recovered.learned.insert(Slot(9), entry(vec![9]));
        let remains = Remains::of(&recovered);
        assert_eq!((remains.last, remains.learned.as_slice()), (9, &[9][..]));
        assert_eq!((remains.votes.len(), remains.left_out.as_slice()), (3, &[6][..]));
    }

    #[test]
    fn a_chosen_slot_reports_its_entry_instead_of_the_vote() {
        let mut recovered = Recovered { chosen: Slot(3), ..Recovered::default() };
        recovered.votes = [vote(4, 10), vote(5, 10)].into_iter().collect();
        recovered.learned.insert(Slot(5), entry(vec![5]));
        let votes = Remains::of(&recovered).votes;
        let told = votes.iter().map(|bytes| decode_vote(&Bytes::copy_from_slice(bytes)).unwrap());
        let (_, voted) = vote(4, 10);
        assert_eq!(told.collect::<Vec<_>>(), [voted, known_chosen(Slot(5), entry(vec![5]))]);
    }
}
