//! A summary of a stopped node's write-ahead log. Recovery from quorum loss compares these
//! summaries to choose among the surviving nodes.

use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_core::paxos::members::unsafe_recovery::known_chosen;
use paxos_ssh_core::paxos::message::{Entry, Payload, Vote};
use paxos_ssh_core::paxos::record::Recovered;
use paxos_ssh_server::formats::log::recovery_file::encode_vote;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The size limit for a list of votes that the controller fetches from a surviving node, or sends
/// to one. Even in base64, a list of this size fits in one message between the controller and a
/// host.
///
/// The list also contains the chosen entries above the node's chosen prefix (see `Remains::votes`).
/// These come from a single catch-up response, so they add at most 1 MiB.
pub const VOTES_BYTES_MAX: usize = 8 << 20;

/// A summary of a stopped node's write-ahead log.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Remains {
    /// The cluster ID, as 32 hexadecimal digits. `None` if the log was never initialised.
    pub cluster_id: Option<String>,
    /// The node's voter generation. A node that starts again with an empty log gets a new
    /// generation, so the number distinguishes this log from the node's earlier logs.
    pub generation: Option<u64>,
    /// Whether the node is fenced, which means that it is barred from voting.
    pub fenced: bool,
    /// The number of the newest membership configuration that the node knows to be chosen.
    pub configuration: u64,
    /// The newest chosen membership configuration, and the first slot that has not been truncated
    /// from the log.
    ///
    /// To reuse the encoding of votes, [`known_chosen`] packs the two into a vote, as its value and
    /// its slot. `None` if the log is empty.
    pub members: Option<ByteBuf>,
    /// The end of the chosen prefix: all slots up to and including this one are chosen.
    pub chosen: u64,
    /// The highest slot for which the log has a vote or a chosen entry.
    pub last: u64,
    /// The slots above `chosen` for which the node knows the chosen entry.
    pub learned: Vec<u64>,
    /// The node's encoded votes for the slots above `chosen`. For a slot in `learned`, the list
    /// holds the chosen entry instead, wrapped in a vote by [`known_chosen`].
    pub votes: Vec<ByteBuf>,
    /// The slots whose votes were omitted from `votes` because of the size limit.
    pub left_out: Vec<u64>,
    /// The time since the log was last written, if the host reports it.
    pub idle: Option<Duration>,
}

impl Remains {
    /// Summarises a recovered log. The caller sets `idle`.
    pub fn of(recovered: &Recovered<Bytes>) -> Remains {
        let mut held: BTreeMap<Slot, Vote<Bytes>> = recovered.votes.clone();
        let learned = recovered.learned.iter();
        held.extend(learned.map(|(slot, entry)| (*slot, known_chosen(*slot, entry.clone()))));
        let last = held.keys().next_back().copied().unwrap_or_default().max(recovered.chosen);
        let mut votes = Vec::new();
        let mut left_out = Vec::new();
        let mut space = VOTES_BYTES_MAX;
        for vote in held.values() {
            let bytes = encode_vote(vote);
            match space.checked_sub(bytes.len()) {
                Some(left) => {
                    space = left;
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
    use paxos_ssh_core::paxos::ballot::{Ballot, Incarnation, ProposalNumber};
    use paxos_ssh_server::formats::log::recovery_file::decode_vote;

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
        let reported =
            votes.iter().map(|bytes| decode_vote(&Bytes::copy_from_slice(bytes)).unwrap());
        let (_, voted) = vote(4, 10);
        assert_eq!(reported.collect::<Vec<_>>(), [voted, known_chosen(Slot(5), entry(vec![5]))]);
    }
}
