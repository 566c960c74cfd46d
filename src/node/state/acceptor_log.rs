//! The acceptor's log: how far it is durable, which pledges wait for that, and what the acceptor
//! may have pledged. No pledge leaves here before its record is durable.

use super::own_votes::OwnVotes;
use crate::disk::{Log, LogDamage};
use crate::paxos::ballot::Slot;
use crate::paxos::depths::Depth;
use crate::paxos::effects::{Effects, LogRead, Note, PendingPledge};
use crate::paxos::message::Pledge;
use crate::paxos::record::{LogPosition, Record};
use crate::paxos::rollback::{HighestPledge, Memory};
use bytes::Bytes;
use std::collections::VecDeque;
use std::time::Duration;

/// Pledges that wait for the disk. A peer that gets none repeats what it asked, and each repetition
/// is pledged anew, so a disk that hangs would gather them without end. Several times what all
/// batches of all peers in flight need; what comes then is lost, as on the network.
const PLEDGES_WAITING_MAX: usize = 16 * 1024;

/// How long entries that this node learned may wait for the sync of a pledge. A node that leaves
/// the cluster is stopped once the others durably hold the log, also while clients write nothing.
const LEARNED_SYNC_AFTER: Duration = Duration::from_secs(1);

/// Entries that are chosen, and whose records are not durable yet.
struct Learned {
    /// The last of them.
    slot: Slot,
    /// Where the log goes on after their records.
    end: LogPosition,
    since: Duration,
    is_synced: bool,
}

/// The log, and the pledges that wait for it.
pub(crate) struct AcceptorLog<L> {
    log: L,
    durable: LogPosition,
    /// Up to here the log was asked to become durable.
    synced_to: LogPosition,
    held: VecDeque<PendingPledge<Bytes>>,
    memory: Memory,
    own_votes: OwnVotes,
    /// The log durably holds everything up to here, all of it chosen.
    durable_slot: Slot,
    learned: Option<Learned>,
}

fn is_overdue(learned: &Learned, now: Duration) -> bool {
    !learned.is_synced && now.saturating_sub(learned.since) >= LEARNED_SYNC_AFTER
}

impl<L: Log> AcceptorLog<L> {
    /// A log that held so many records when the process began, and what the acceptor remembers.
    pub(crate) fn new(log: L, end: LogPosition, memory: Memory) -> AcceptorLog<L> {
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

    /// Whether it can take no more values for now.
    pub(crate) fn is_full(&self) -> bool {
        self.log.is_full()
    }

    /// Whether the disk has room for the next file of the log.
    pub(crate) fn has_room(&self) -> bool {
        self.log.has_room()
    }

    /// See [`Log::lacks_inodes`].
    pub(crate) fn lacks_inodes(&self) -> bool {
        self.log.lacks_inodes()
    }

    /// See [`Log::expect_truncation`].
    pub(crate) fn expect_truncation(&mut self) {
        self.log.expect_truncation();
    }

    /// See [`Log::allow_sparse_segments`].
    pub(crate) fn allow_sparse_segments(&mut self) {
        self.log.allow_sparse_segments();
    }

    /// See [`Log::damage`].
    pub(crate) fn damage(&self) -> Option<LogDamage> {
        self.log.damage()
    }

    /// Hands records over, and has those made durable for which a pledge waits.
    pub(crate) fn write(&mut self, effects: &mut Effects<Bytes>) {
        let records = effects.take_records();
        for record in &records {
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

    /// Has all records made durable now, though no pledge waits for them.
    pub(crate) fn sync(&mut self) {
        self.log.sync();
    }

    /// Takes pledges in; they come out of [`AcceptorLog::next_due`].
    pub(crate) fn hold(&mut self, pledges: Vec<PendingPledge<Bytes>>) {
        if pledges.is_empty() {
            return;
        }
        let room = PLEDGES_WAITING_MAX.saturating_sub(self.held.len());
        self.held.extend(pledges.into_iter().take(room));
    }

    /// The log is durable up to the position.
    pub(crate) fn persisted(&mut self, position: LogPosition) {
        self.durable = self.durable.max(position);
        if let Some(learned) = self.learned.take_if(|learned| learned.end <= self.durable) {
            self.durable_slot = learned.slot;
        }
    }

    /// Everything up to `slot` is chosen, and the log goes on at `end`.
    pub(crate) fn learned(&mut self, slot: Slot, end: LogPosition, now: Duration) {
        match &mut self.learned {
            None if slot > self.durable_slot => {
                self.learned = Some(Learned { slot, end, since: now, is_synced: false });
                self.persisted(self.durable);
            }
            Some(learned) if is_overdue(learned, now) => {
                learned.is_synced = true;
                self.log.sync();
            }
            _ => {}
        }
    }

    /// The log durably holds everything up to here, all of it chosen.
    pub(crate) fn durable_slot(&self) -> Slot {
        self.durable_slot
    }

    /// The next pledge whose record is durable; the caller sends it.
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

    /// Looks for a durable vote of the acceptor for its own node's proposals.
    pub(crate) fn note(&mut self, note: &Note) {
        if let Note::AcceptedItself { ballot, generation, first, last } = *note {
            self.own_votes.cast(Pledge::Accepted { ballot, generation, first, last });
        }
    }

    /// The vote of its own that peers are to see now; the caller sends it.
    pub(crate) fn own_vote_due(&mut self, now: Duration) -> Option<Pledge<Bytes>> {
        let vote = self.own_votes.take_due(now)?;
        self.memory.pledged(&vote);
        Some(vote)
    }

    /// Whether the acceptor may have pledged what a peer saw. If not, the log was rolled back.
    pub(crate) fn bears_out(&self, seen: HighestPledge) -> bool {
        self.memory.bears_out(seen)
    }

    /// Drops what waits for the disk: it comes from a memory with gaps.
    pub(crate) fn withhold(&mut self) {
        self.held.clear();
        self.own_votes.forget();
    }

    /// A peer lags, and memory no longer holds what it misses. What the log cannot read or has no
    /// time for is not sent, and the peer asks another node.
    pub(crate) fn read_for_peer(&mut self, read: LogRead) {
        if planted!(NodeThreadReads) {
            drop(self.log.read(read.first, read.chosen, 1));
        }
        self.log.read_for_peer(read);
    }

    /// How many pledges wait.
    pub(crate) fn depth(&self) -> Depth {
        Depth::new("pledges waiting for the disk", self.held.len(), PLEDGES_WAITING_MAX)
    }
}
