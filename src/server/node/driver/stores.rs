//! Methods of the driver (the node's event loop) that replace the store, either with a peer's
//! snapshot or with a rebuilt store.

use super::Driver;
use crate::disk::Log;
use crate::disk::snapshots::Loaded;
use crate::formats::peer::store_call::StoreCall;
use crate::node::rollback::history::History;
use crate::node::snapshots::Newest;
use crate::node::state::applied::drop_in_background;
use crate::node::state::peers::Peers;
use crate::node::state::world::World;
use paxos_ssh_core::paxos::ballot::NodeId;

impl<L: Log, P: Peers, W: World> Driver<L, P, W> {
    /// Installs a snapshot that was downloaded from a peer and saved to disk, unless this node has
    /// caught up in the meantime.
    ///
    /// This node skips the slots that the snapshot covers. Some of its pending writes may have been
    /// executed in those slots, so this method looks up their outcomes in the new store. The lookup
    /// must complete before any later slot is applied.
    pub(super) fn install(&mut self, loaded: Loaded) {
        if self.histories.has_stopped() || self.snapshots.rejects(&loaded, &self.node) {
            return drop_in_background(loaded);
        }
        let source = self.snapshots.progress().map(|progress| progress.from);
        let file_bytes = self.snapshots.loaded();
        // A node without a store keeps only the snapshot's header.
        let bytes = if loaded.store.is_some() { file_bytes } else { None };
        let newest = Newest::of(&loaded.head, bytes);
        if self.snapshots.rebuild().is_none() {
            return self.resume_from(newest, loaded, source);
        }
        // During a rebuild, the Paxos state skips ahead using the header alone, and the rows go to
        // the rebuild.
        let head = Loaded { head: loaded.head.clone(), store: None, digest: 0 };
        self.resume_from(newest, head, source);
        self.snapshots.rebuild_from(newest, loaded, &mut self.node);
    }

    /// Makes the node continue from the snapshot. `source` is the peer that sent it.
    fn resume_from(&mut self, newest: Newest, loaded: Loaded, source: Option<NodeId>) {
        let Some((replica, effects)) = self.node.protocol() else { return };
        if !replica.install(loaded.head.point.clone(), effects) {
            return drop_in_background(loaded);
        }
        if let Some(source) = source {
            replica.fetch_after_snapshot(source, effects);
        }
        self.snapshots.installed(newest, effects.end());
        self.recorder.skipped(newest.slot);
        let kept = self.node.history.kept;
        self.node.history = History::of_snapshot(newest.slot, &loaded.head.entry_checksums);
        self.node.history.kept = kept;
        self.histories.installed(&self.node, &mut self.network);
        let digest = loaded.digest;
        self.node.applied.resume_from(loaded, self.node.steady());
        if self.store().is_some() {
            self.snapshots.compare(newest.slot, digest, &mut self.node);
        }
        self.skipped_slots();
    }

    /// Continues building the store on a learner that does not have one yet.
    pub(super) fn build_store(&mut self) {
        let Some(rebuild) = self.snapshots.rebuild() else { return };
        rebuild.apply(&self.node);
        // The node reads its own log in the background, in the same way as for a lagging peer.
        if let Some(read) = rebuild.next_read(&self.node) {
            self.log.read_for_peer(read);
        }
        if self.snapshots.finish_rebuild(&mut self.node) {
            self.skipped_slots();
        }
    }

    /// Updates admission control and pending writes after the store has been replaced. The new
    /// store includes the effects of slots whose outcomes this node never saw.
    fn skipped_slots(&mut self) {
        self.admission.loaded(&self.node);
        // Some of this node's pending writes may have been executed in the skipped slots. Look up
        // their outcomes, which the store records under this node's session.
        //
        // The exception is a session that is newer than the store, so that the store does not
        // contain it yet. This happens if this node got its session ID from a peer that is further
        // ahead. The ID is the number of the slot that opened the session, so such an ID is above
        // the applied slot.
        let is_later = matches!(
            self.proposals.outcomes_request(),
            StoreCall::AskOutcomes { session, .. } if session.0 > self.applied().0
        );
        if !is_later {
            self.proposals.installed(&mut self.node);
        }
        self.proposals.respond(&self.node.applied);
    }
}
