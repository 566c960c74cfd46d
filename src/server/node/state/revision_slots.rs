//! Remembers which slot of the log produced each recent revision, for `paxos trace --key`.
//!
//! Revisions and slots are counted separately, because many slots change no key. This index is not
//! replicated state: a node fills it while it applies slots, and snapshots do not contain it.

use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_core::store::request::Request;
use std::collections::VecDeque;

/// The maximum number of revisions in the index. A full index takes 512 KiB.
///
/// A larger index would rarely help. `paxos trace` shows the protocol events of the slot, and a
/// node usually discards those events before the slot leaves this index.
pub(crate) const TRACEABLE_WRITES_MAX: usize = 32_768;

/// The most recent slots that changed keys, oldest first, each with the resulting revision.
#[derive(Default)]
pub(super) struct RevisionSlots(VecDeque<(u64, Slot)>);

impl RevisionSlots {
    /// Records that applying `slot`, which holds `request`, advanced the store to `revision`.
    #[inline]
    pub(super) fn record(&mut self, revision: u64, slot: Slot, request: Option<&Request>) {
        // Keys imported from etcd keep their original revisions, which may collide with those of
        // earlier writes in this cluster. Clear the index, so that it cannot return a wrong slot.
        if matches!(request, Some(Request::Import(_))) {
            return self.0.clear();
        }
        if self.0.len() == TRACEABLE_WRITES_MAX {
            self.0.pop_front();
        }
        self.0.push_back((revision, slot));
    }

    /// Returns the slot that produced `revision`, or `None` if the revision is too old or came from
    /// a snapshot.
    pub(super) fn find(&self, revision: u64) -> Option<Slot> {
        self.0.iter().rfind(|(recorded, _)| *recorded == revision).map(|(_, slot)| *slot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recent_recorded_revisions_have_a_slot() {
        let mut index = RevisionSlots::default();
        let newest = TRACEABLE_WRITES_MAX as u64;
        for write in 0..=newest {
            index.record(2 * write, Slot(3 * write), None);
        }
        assert_eq!(index.find(0), None, "the oldest was dropped");
        assert_eq!(index.find(2), Some(Slot(3)));
        assert_eq!(index.find(3), None, "a neighbour's slot would be a wrong result");
        assert_eq!(index.find(2 * newest), Some(Slot(3 * newest)));
    }
}
