//! A learner without a store builds one while it runs: it was promoted, it dropped a large store
//! for that of a peer, or it discarded one that differed from those of a majority.
//!
//! Meanwhile it is a node without a store like any other: it votes, and serves its clients from the
//! store of a peer. The new store grows beside that. It begins empty if the log is whole, and else
//! with a snapshot: a peer's, or one from this node's earlier time as a learner. The rest comes
//! from its own log, which drops nothing meanwhile.
//! Once the store has reached the last applied slot, the node takes it into use.
//!
//! Nothing here is durable. After a crash the newest snapshot either has rows, and the node starts
//! with them, or has none, and all of this begins again.

use super::own::Newest;
use crate::disk::ReadBack;
use crate::disk::snapshots::Loaded;
use crate::node::state::applied::{Applied, free_elsewhere};
use crate::node::state::node::Node;
use crate::node::state::world::World;
use crate::paxos::ballot::Slot;
use crate::paxos::effects::LogRead;
use crate::paxos::message::Entry;
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;

/// A read of the log is repeated after this: the reader drops what it has no time for.
const READ_AGAIN: Duration = Duration::from_secs(1);

/// After so many reads in vain the entry counts as damaged, and a snapshot must include it.
const READS_MAX: u32 = 60;

/// Entries that are kept while the log is read: a tenth of a second of the busiest cluster. More
/// are read from the log.
const RECENT_MAX: usize = 16 * 1024;

/// How far it is.
pub(crate) enum StoreRebuild {
    /// The disk ends its work on earlier snapshots.
    Clearing,
    /// It waits for a peer's snapshot of this slot or a later one.
    Fetching(Slot),
    /// It applies the entries after that.
    Replaying(Box<Replay>),
}

/// A store that catches up with the node.
pub(crate) struct Replay {
    pub(crate) applied: Applied,
    /// The snapshot that it began with.
    pub(crate) base: Option<Newest>,
    /// What the node applied since the log was asked. Without these, a store would always be one
    /// read behind while clients write.
    recent: Vec<(Slot, Arc<Entry<Bytes>>)>,
    asked: Option<Duration>,
    unanswered: u32,
}

impl StoreRebuild {
    /// Begins with a snapshot, or with the first slot.
    pub(super) fn replaying(
        node: &Node<impl World>,
        from: Option<(Newest, Loaded)>,
    ) -> StoreRebuild {
        let base = from.as_ref().map(|(newest, _)| *newest);
        let applied = node.applied.anew(from.map(|(_, loaded)| loaded));
        let replay = Replay { applied, base, recent: Vec::new(), asked: None, unanswered: 0 };
        StoreRebuild::Replaying(Box::new(replay))
    }

    /// The last slot that the new store includes, once there is one.
    pub(crate) fn slot(&self) -> Option<Slot> {
        match self {
            StoreRebuild::Replaying(replay) => Some(replay.applied.slot()),
            StoreRebuild::Clearing | StoreRebuild::Fetching(_) => None,
        }
    }

    /// The node applied the next slot.
    pub(crate) fn applied(&mut self, slot: Slot, entry: &Arc<Entry<Bytes>>) {
        let StoreRebuild::Replaying(replay) = self else { return };
        let backlog = &mut replay.applied.backlog;
        if backlog.last() == Some(slot.previous()) && !backlog.is_full() {
            backlog.push(slot, Arc::clone(entry));
        } else if replay.recent.len() < RECENT_MAX {
            replay.recent.push((slot, Arc::clone(entry)));
        }
    }

    /// What is to be read from the log now. One piece at a time, so votes wait for no more.
    pub(crate) fn next_read(&mut self, node: &Node<impl World>) -> Option<LogRead> {
        let StoreRebuild::Replaying(replay) = self else { return None };
        let (now, first, chosen) = (node.now(), replay.applied.slot().next(), node.applied.slot());
        if first > chosen
            || !replay.applied.backlog.is_empty()
            || replay.asked.is_some_and(|asked| now < asked + READ_AGAIN)
        {
            return None;
        }
        if replay.unanswered == READS_MAX {
            free_elsewhere(std::mem::replace(self, StoreRebuild::Fetching(first)));
            return None;
        }
        replay.asked = Some(now);
        replay.unanswered += 1;
        replay.recent.clear();
        Some(LogRead { to: node.id(), first, chosen, pieces: 1 })
    }

    /// The log was read. Answers may come late and twice.
    pub(crate) fn read_back(&mut self, read: ReadBack) {
        let StoreRebuild::Replaying(replay) = self else { return };
        let Replay { applied, recent, asked, unanswered, .. } = &mut **replay;
        let read = (read.first.0..).map(Slot).zip(read.entries);
        for (slot, entry) in read.chain(recent.drain(..)) {
            if slot == applied.backlog.last().unwrap_or(applied.slot()).next() {
                applied.backlog.push(slot, entry);
                (*asked, *unanswered) = (None, 0);
            }
        }
    }

    /// Applies what was read, as far as one turn may.
    pub(crate) fn apply(&mut self, node: &Node<impl World>) {
        let StoreRebuild::Replaying(replay) = self else { return };
        replay.applied.backlog.next_turn();
        replay.applied.apply_backlog(node.now(), |apply| node.offload_slot(apply));
    }

    /// Whether the next turn has something to apply.
    pub(crate) fn has_work(&self) -> bool {
        matches!(self, StoreRebuild::Replaying(replay) if replay.applied.has_work())
    }
}
