//! Wraps the acceptor's log, and holds back each *pledge* (a Paxos promise or vote) until its
//! record is durable.
//!
//! The wrapper also remembers which pledges the acceptor may have sent. If a peer has received any
//! other pledge from this acceptor, the log was *rolled back*: it has lost records, for example
//! because it was restored from a backup.

use super::own_votes::OwnVotes;
use crate::disk::{Log, LogDamage, Obstacle};
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_core::paxos::depths::Depth;
use paxos_ssh_core::paxos::effects::{Effects, LogRead, Note, PendingPledge};
use paxos_ssh_core::paxos::message::Pledge;
use paxos_ssh_core::paxos::record::{LogPosition, Record};
use paxos_ssh_core::paxos::rollback::{HighestPledge, Memory};
use std::collections::VecDeque;
use std::time::Duration;

/// The maximum number of pledges that wait for a sync. Further pledges are dropped, as if the
/// network had lost them.
///
/// Peers retry unanswered requests and each retry produces a new pledge, so a hung disk would
/// otherwise make the queue grow without bound. Normal operation stays far below the limit, even if
/// every peer has the maximum number of batches in flight.
const PLEDGES_WAITING_MAX: usize = 16 * 1024;

/// How long chosen entries may stay in the log without being synced. Normally the next pledge
/// triggers a sync, but an idle cluster makes no pledges. Without this timer, a membership change
/// that removes a node could hang, because it waits for the other nodes to sync their chosen
/// entries.
const LEARNED_SYNC_AFTER: Duration = Duration::from_secs(1);

/// How long chosen entries may stay unsynced before the disk is suspected of hanging. The limit is
/// generous, so that a disk that is merely slow does not make the node unready. A slow sync of
/// these entries is harmless, because no request waits for it.
const LEARNED_SYNC_MAX: Duration = Duration::from_secs(6);

/// Entries that are chosen, and whose records are not durable yet.
struct Learned {
    /// The slot of the last entry.
    slot: Slot,
    /// The log position after the entries' records.
    end: LogPosition,
    /// When the entries were found to be chosen.
    since: Duration,
    /// Whether a sync has been requested for them. It may not have completed yet.
    is_synced: bool,
}

/// The log, and the pledges that wait for it to be synced.
pub(crate) struct AcceptorLog<L> {
    log: L,
    durable: LogPosition,
    /// The position up to which a sync has been requested.
    synced_to: LogPosition,
    /// The pledges that wait for their records to become durable, oldest first.
    held: VecDeque<PendingPledge<Bytes>>,
    /// The pledges that this acceptor may have sent, for detecting a rollback.
    memory: Memory,
    own_votes: OwnVotes,
    /// All slots up to this one are chosen and durable in the log.
    durable_slot: Slot,
    learned: Option<Learned>,
}

fn is_overdue(learned: &Learned, now: Duration) -> bool {
    !learned.is_synced && now.saturating_sub(learned.since) >= LEARNED_SYNC_AFTER
}

impl<L: Log> AcceptorLog<L> {
    /// Wraps a log that ended at position `end` at startup. `memory` describes the pledges found in
    /// the log.
    pub(crate) fn new(mut log: L, end: LogPosition, memory: Memory) -> AcceptorLog<L> {
        log.expect_truncation();
        log.allow_sparse_segments();
        AcceptorLog {
            log,
            durable: end,
            synced_to: end,
            held: VecDeque::new(),
            memory,
            own_votes: OwnVotes::default(),
            durable_slot: Slot(0),
            learned: None,
        }
    }

    /// Returns whether the log is temporarily unable to accept more values.
    pub(crate) fn is_full(&self) -> bool {
        self.log.is_full()
    }

    /// Returns whether the disk has space for the next log file.
    pub(crate) fn has_space(&self) -> bool {
        self.log.has_room()
    }

    /// See [`Log::lacks_inodes`].
    pub(crate) fn lacks_inodes(&self) -> bool {
        self.log.lacks_inodes()
    }

    /// See [`Log::obstacle`].
    pub(crate) fn obstacle(&self) -> Option<Obstacle> {
        self.log.obstacle()
    }

    /// See [`Log::damage`].
    pub(crate) fn damage(&self) -> Option<LogDamage> {
        self.log.damage()
    }

    /// Appends the records in `effects`, and requests a sync if a pledge depends on them.
    pub(crate) fn write(&mut self, effects: &mut Effects<Bytes>) {
        let records = effects.take_records();
        for record in &records {
            // The node starts over as a new voter, so its earlier pledges do not count.
            if let Record::Voter(generation) = record {
                self.memory.reborn(*generation);
                self.own_votes.forget();
            }
        }
        if !records.is_empty() {
            self.log.append(records);
        }
        if effects.awaited() > self.synced_to {
            self.synced_to = effects.awaited();
            self.log.sync();
        }
    }

    /// Requests a sync of all records, even if no pledge is waiting.
    pub(crate) fn sync(&mut self) {
        self.log.sync();
    }

    /// Queues pledges until [`AcceptorLog::next_due`] releases them.
    pub(crate) fn hold(&mut self, pledges: Vec<PendingPledge<Bytes>>) {
        if pledges.is_empty() {
            return;
        }
        let space = PLEDGES_WAITING_MAX.saturating_sub(self.held.len());
        self.held.extend(pledges.into_iter().take(space));
    }

    /// Records that the log is durable up to `position`.
    pub(crate) fn persisted(&mut self, position: LogPosition) {
        self.durable = self.durable.max(position);
        if let Some(learned) = self.learned.take_if(|learned| learned.end <= self.durable) {
            self.durable_slot = learned.slot;
        }
    }

    /// Records that all slots up to `slot` are chosen and that their records end at `end`. Requests
    /// a sync if chosen entries have been unsynced for too long.
    pub(crate) fn learned(&mut self, slot: Slot, end: LogPosition, now: Duration) {
        match &mut self.learned {
            None if slot > self.durable_slot => {
                self.learned = Some(Learned { slot, end, since: now, is_synced: false });
                // The entries' records may already be durable.
                self.persisted(self.durable);
            }
            Some(learned) if is_overdue(learned, now) => {
                learned.is_synced = true;
                self.log.sync();
            }
            _ => {}
        }
    }

    /// Returns the log position of chosen entries whose sync is far too late, if there are any. On
    /// a node that does not vote, this is the only sign of a hung disk.
    pub(crate) fn late_sync(&self, now: Duration) -> Option<LogPosition> {
        let learned = self.learned.as_ref().filter(|learned| learned.is_synced)?;
        (now.saturating_sub(learned.since) >= LEARNED_SYNC_MAX).then_some(learned.end)
    }

    /// Returns the slot up to which all entries are chosen and durable.
    pub(crate) fn durable_slot(&self) -> Slot {
        self.durable_slot
    }

    /// Takes the next pledge whose record is durable. The caller must send it.
    pub(crate) fn next_due(&mut self) -> Option<PendingPledge<Bytes>> {
        let durable = self.durable;
        let held = self.held.pop_front_if(|held| {
            let is_vote = matches!(held.pledge, Pledge::Accepted { .. });
            held.after <= durable
                || planted!(SaidBeforeDurable)
                || (is_vote && planted!(VoteSaidBeforeDurable))
        })?;
        self.memory.pledged(&held.pledge);
        self.own_votes.pledged(&held.pledge);
        Some(held)
    }

    /// If `note` reports that this node has durably voted for its own proposal, records the vote.
    pub(crate) fn record_own_vote(&mut self, note: &Note) {
        if let Note::AcceptedItself { ballot, generation, first, last } = *note {
            self.own_votes.cast(Pledge::Accepted { ballot, generation, first, last });
        }
    }

    /// Returns this leader's latest vote for its own proposal, if it is time to report that vote.
    /// The caller must send the vote to the peers, so that they can later detect a rollback of this
    /// node's log.
    pub(crate) fn own_vote_due(&mut self, now: Duration) -> Option<Pledge<Bytes>> {
        let vote = self.own_votes.take_due(now)?;
        self.memory.pledged(&vote);
        Some(vote)
    }

    /// Returns whether the log is consistent with a pledge that a peer has seen from this acceptor.
    /// If not, the log was rolled back.
    pub(crate) fn is_consistent_with(&self, seen: HighestPledge) -> bool {
        self.memory.bears_out(seen)
    }

    /// See [`Memory::is_own`].
    pub(crate) fn is_own(&self, seen: HighestPledge) -> bool {
        self.memory.is_own(seen)
    }

    /// See [`Memory::has_pledged`].
    pub(crate) fn has_pledged(&self) -> bool {
        self.memory.has_pledged()
    }

    pub(crate) fn is_durable(&self, position: LogPosition) -> bool {
        position <= self.durable
    }

    /// Discards all unsent pledges, because they are based on a log that was rolled back.
    pub(crate) fn discard_pledges(&mut self) {
        self.held.clear();
        self.own_votes.forget();
    }

    /// Starts reading entries from disk for a lagging peer, because they have been evicted from
    /// memory. If the read fails or the log is too busy, nothing is sent and the peer tries another
    /// node.
    pub(crate) fn read_for_peer(&mut self, read: LogRead) {
        if planted!(NodeThreadReads) {
            drop(self.log.read(read.first, read.chosen, 1));
        }
        self.log.read_for_peer(read);
    }

    /// Returns the number of waiting pledges, and its limit.
    pub(crate) fn depth(&self) -> Depth {
        Depth::new("pledges waiting for the disk", self.held.len(), PLEDGES_WAITING_MAX)
    }
}
