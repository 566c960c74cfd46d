//! The state that results from applying chosen entries: the last slot, the replicated time, the
//! newest trust bundle (the signed list of CAs and revocations) and, on a learner, the store. Other
//! threads read the store and the bundle without involving the node's event loop. A node without a
//! store keeps no values in memory.
//!
//! A node starts from its newest snapshot. If it later needs entries that every log has truncated,
//! it continues from a peer's snapshot.
//!
//! *Replicated time* is the cluster-wide clock by which leases expire. An entry's *stamp* is the
//! replicated time at which it was proposed, and its *mark* identifies the leader that proposed it.
//! An entry is *void* (has no effect) if an earlier slot holds an entry from a newer leader.

use super::backlog::{Backlog, LargeSlot, Prepared};
use super::cluster_clock::ClusterClock;
use super::entry_contents::contents;
use super::rebuild_error::RebuildError;
use super::revision_slots::RevisionSlots;
use super::world::{SlotTask, World};
use crate::disk::Log;
use crate::disk::engine::MemoryEngine;
pub(crate) use crate::disk::engine::old_views::drop_in_background;
use crate::disk::read_ahead::read_ahead;
use crate::disk::snapshots::{Loaded, Snapshot};
use crate::network::keyring::succession::Published;
use crate::node::snapshots::schedule::{Due, DueSnapshots};
use arc_swap::ArcSwapOption;
use bytes::Bytes;
use paxos_ssh_core::codec::command::written_key;
use paxos_ssh_core::paxos::ballot::{ClusterTime, Slot};
use paxos_ssh_core::paxos::configuration::Genesis;
use paxos_ssh_core::paxos::message::{Entry, Payload};
use paxos_ssh_core::paxos::replica::Replica;
use paxos_ssh_core::store::Store;
use paxos_ssh_core::store::engine::Engine;
use paxos_ssh_core::store::machine::Contents;
use paxos_ssh_core::store::operation::Operation;
use paxos_ssh_core::store::order::{EntryValidity, TermTracker};
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_core::store::prefixes::Prefixes;
use paxos_ssh_core::store::upkeep::Upkeep;
use paxos_ssh_core::store::versions::{COORDINATION_VERSION, SERVING_VERSION};
use paxos_ssh_interface::wire::build::Build;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// An immutable view of the store, which readers share without locks.
pub type StoreView = paxos_ssh_core::store::View<<MemoryEngine as Engine>::Snapshot>;

/// A slot that was applied.
pub(crate) struct Executed {
    pub(crate) slot: Slot,
    pub(crate) entry: Arc<Entry<Bytes>>,
    /// The decoded entry, or `None` on a node without a store.
    pub(crate) contents: Option<Box<Contents>>,
    /// The outcome of the entry's command, unless the entry is void.
    pub(crate) outcome: Option<Outcome>,
}

/// Bytes of log read at once while a store is rebuilt.
const LOG_READ_BYTES: usize = 1 << 20;

/// If a rebuild replays more entries than this, one thread reads the log while another applies the
/// entries. A shorter replay takes only a tenth of a second, so a second thread would gain little.
const READ_AHEAD_FROM_ENTRIES: u64 = 32_768;

/// The number of entries whose rows are prefetched into the CPU cache together. It is about the
/// number of memory reads that a CPU can have in flight.
const PREFETCHED_MAX: usize = 32;

/// Prefetching starts at this store size. A smaller store fits in the CPU caches.
const PREFETCHED_FROM_BYTES: u64 = 8 << 20;

/// Validates each trust bundle in log order, given its claimed epoch and its signed text.
pub type BundleValidator = Box<dyn FnMut(u64, &[u8]) -> Option<Published> + Send>;

/// The inputs from which `Applied` is built at startup.
pub(crate) struct StartState {
    pub(crate) validator: BundleValidator,
    /// The newest snapshot, if there is one.
    pub(crate) loaded: Option<Loaded>,
    /// The minimum number of entry bytes between two snapshots.
    pub(crate) snapshot_after: u64,
}

/// The applied state, and the backlog of chosen slots still to apply.
pub(crate) struct Applied {
    pub(crate) backlog: Backlog,
    revision_slots: RevisionSlots,
    /// The first slot of the backlog, while another thread applies it.
    large: Option<LargeSlot>,
    /// The highest cluster version announced by an `Upkeep::Version` entry since this process
    /// started.
    reported_version: u16,
    /// The highest cluster version that a node with a store has reported in a response to this
    /// node.
    shown_version: u16,
    store: Option<Store<MemoryEngine>>,
    slot: Slot,
    /// The highest stamp of any entry that was not void.
    time: ClusterTime,
    clock: ClusterClock,
    /// Follows the entries' marks, to determine which entries are void.
    order: TermTracker,
    /// The known cluster version. A node without a store can detect only versions 4 and later.
    cluster_version: u16,
    validator: BundleValidator,
    views: Arc<ArcSwapOption<StoreView>>,
    /// True after `adopt`, until the node's published status shows that the node has a store. In
    /// the meantime, `withdraw` must keep the view published, or readers would conclude that the
    /// node has no store.
    is_store_new: bool,
    /// Whether no view is published, because this node's chosen entries conflict with other nodes'.
    is_hidden: bool,
    bundles: watch::Sender<Option<Published>>,
    /// The snapshot schedule, or `None` if this node never joined a cluster.
    snapshots: Option<DueSnapshots>,
    /// If the last applied slot held a batch of lease renewals and was not void, the id of that
    /// batch.
    renewed: Option<(u64, u64)>,
}

impl Applied {
    /// Creates the state from the snapshot in `start`, or empty if there is no snapshot.
    pub(crate) fn new(with_store: bool, genesis: Option<&Genesis>, start: StartState) -> Applied {
        let StartState { validator, loaded, snapshot_after } = start;
        let mut applied = Applied {
            backlog: Backlog::default(),
            revision_slots: RevisionSlots::default(),
            large: None,
            reported_version: 0,
            shown_version: 0,
            store: with_store.then(|| Store::new(MemoryEngine::new())),
            slot: Slot(0),
            time: ClusterTime(0),
            clock: ClusterClock::new(ClusterTime(0), Duration::ZERO),
            order: TermTracker::default(),
            cluster_version: 1,
            validator,
            views: Arc::default(),
            is_store_new: false,
            is_hidden: false,
            bundles: watch::Sender::new(None),
            snapshots: genesis.map(|genesis| DueSnapshots::new(genesis, snapshot_after)),
            renewed: None,
        };
        // If this node needs a store, ignore a snapshot that contains no store. Such a snapshot was
        // taken before the node became a learner.
        if let Some(loaded) = loaded.filter(|loaded| loaded.store.is_some() || !with_store) {
            applied.resume_from(loaded, Duration::ZERO);
        }
        applied
    }

    /// Creates a second state, hidden from readers, in which to rebuild a store from `loaded`.
    pub(crate) fn for_rebuild(&self, loaded: Option<Loaded>) -> Applied {
        // `self` has already validated the trust bundles.
        let start =
            StartState { validator: Box::new(|_, _| None), loaded: None, snapshot_after: 0 };
        let mut rebuilt = Applied::new(true, None, start);
        rebuilt.backlog.pacing = self.backlog.pacing;
        rebuilt.snapshots = self.snapshots.as_ref().map(DueSnapshots::restarted);
        if let Some(loaded) = loaded {
            rebuilt.resume_from(loaded, Duration::ZERO);
        }
        rebuilt
    }

    /// Takes over the rebuilt store from `built`, and publishes it.
    pub(crate) fn adopt(&mut self, built: Applied) {
        assert_eq!(built.slot, self.slot, "a new store must catch up before it is used");
        self.store = built.store;
        self.snapshots = built.snapshots;
        self.time = built.time;
        self.order = built.order;
        self.cluster_version = built.cluster_version;
        self.revision_slots = built.revision_slots;
        self.is_store_new = true;
        self.publish();
    }

    /// Replaces the state with a snapshot, as if all slots up to the snapshot's had been applied.
    /// If this node has a store, the snapshot must contain a store too.
    pub(crate) fn resume_from(&mut self, Loaded { head, store, .. }: Loaded, now: Duration) {
        assert!(head.point.slot > self.slot, "the snapshot must be ahead of the applied slot");
        self.slot = head.point.slot;
        self.backlog.clear();
        self.large = None;
        if self.store.is_some() {
            let before = self.store.replace(store.expect("a learner's snapshot contains data"));
            if self.views.load().is_some() {
                // The published view also references the old rows. Replace the view, and free it on
                // another thread together with the old store.
                drop_in_background((before, self.views.swap(self.view().map(Arc::new))));
            }
        }
        // Validate in order: a bundle may be signed by a key that only its predecessor lists.
        for (epoch, signed) in &head.bundles {
            self.validate_bundle(*epoch, signed);
        }
        self.time = head.time;
        self.clock.set(head.time, now);
        self.cluster_version = self.cluster_version.max(head.cluster_version);
        self.order = match &self.store {
            Some(store) => store.order(),
            None if self.has_marks() => TermTracker::after_unseen(self.slot),
            None => TermTracker::default(),
        };
        if let Some(snapshots) = &mut self.snapshots {
            snapshots.resume_from(head);
        }
    }

    /// Replays the log up to slot `chosen`, and passes each entry to `visit`.
    pub(crate) fn rebuild<L: Log>(
        &mut self,
        log: &mut L,
        chosen: Slot,
        replica: &Replica<Bytes>,
        world: &impl World,
        mut visit: impl FnMut(&Entry<Bytes>),
    ) -> Result<(), RebuildError> {
        // The snapshot must reach the last slot that was truncated from the log.
        let before = replica.truncation_point().previous();
        if self.slot < before {
            return Err(RebuildError::NoSnapshot { before, chosen });
        }
        let mut next = self.slot.next();
        let has_store = self.store.is_some();
        let is_long = chosen.0.saturating_sub(self.slot.0) > READ_AHEAD_FROM_ENTRIES;
        let read = || {
            if next > chosen {
                return Ok(None);
            }
            let entries = log
                .read(next, chosen, LOG_READ_BYTES)
                .map_err(|error| RebuildError::unread(next, error))?;
            if entries.is_empty() {
                return Err(RebuildError::Log(format!("slot {next} is chosen but missing")));
            }
            next = Slot(next.0 + entries.len() as u64);
            let decoded = entries.into_iter().map(|entry| (contents(&entry, has_store), entry));
            Ok(Some(decoded.collect::<Vec<_>>()))
        };
        read_ahead(is_long, read, |entries| {
            for group in entries.chunks(PREFETCHED_MAX) {
                self.prefetch(group.iter().map(|(_, entry)| entry));
                for (contents, entry) in group {
                    visit(entry);
                    self.apply_entry(self.slot.next(), entry, contents, None);
                    if let Some(version) = self.too_new() {
                        let runs = Build::own().cluster_versions;
                        return Err(RebuildError::Version { version, runs });
                    }
                }
            }
            Ok(())
        })?;
        self.backlog.next_iteration();
        self.clock = ClusterClock::new(self.time, world.steady());
        self.publish();
        Ok(())
    }

    /// Prefetches into the CPU cache the rows that these upcoming entries write.
    fn prefetch<'a>(&self, entries: impl Iterator<Item = &'a Arc<Entry<Bytes>>>) {
        let store = self.store.as_ref().filter(|store| store.memory() >= PREFETCHED_FROM_BYTES);
        let Some(store) = store else { return };
        let keys = entries.filter_map(|entry| match &entry.payload {
            Payload::Command(command) => written_key(command),
            _ => None,
        });
        store.prefetch(&keys.collect::<Vec<_>>());
    }

    /// Returns the cluster version if it is too new for this binary. There is no check for versions
    /// that are too old, because every log starts at version 1.
    fn too_new(&self) -> Option<u16> {
        Some(self.cluster_version).filter(|version| *version > Build::own().cluster_versions.1)
    }

    /// Returns whether a slot of the backlog is ready to be applied.
    pub(crate) fn has_work(&self) -> bool {
        !self.backlog.is_empty() && self.large.as_ref().is_none_or(LargeSlot::is_done)
    }

    /// Returns the slot that produced a recent revision.
    pub(crate) fn slot_of(&self, revision: u64) -> Option<Slot> {
        self.revision_slots.find(revision)
    }

    /// Returns whether another thread is applying a large (expensive) slot.
    pub(crate) fn is_paused(&self) -> bool {
        self.large.is_some()
    }

    /// Decodes the next slot of the backlog, if it can be applied now. A large slot is passed to
    /// `offload` instead, and a later call returns the result.
    pub(crate) fn prepare(&mut self, offload: impl FnOnce(SlotTask)) -> Option<Prepared> {
        let entry = self.backlog.next()?;
        if self.large.is_none() {
            if self.slot.0.is_multiple_of(PREFETCHED_MAX as u64) {
                self.prefetch(self.backlog.entries().take(PREFETCHED_MAX));
            }
            let contents = Box::new(contents(entry, self.store.is_some()));
            let every = self.backlog.pacing.large_every;
            let is_large = |store: &Store<_>| {
                every.is_some_and(|every| self.slot.next().0.is_multiple_of(every))
                    || store.is_large(entry.stamp, &contents)
            };
            let store = match &self.store {
                Some(store) if is_large(store) && !planted!(LargeSlotBlocks) => store,
                _ => return Some(Prepared { contents, applied: None }),
            };
            let (large, work) = LargeSlot::new(store, entry.stamp, contents);
            self.large = Some(large);
            offload(work);
        }
        self.large.take_if(|large| large.is_done())?.take()
    }

    /// Applies slots until the work limit for one iteration of the event loop is reached. This
    /// node's estimate of replicated time is synchronized with the entries' stamps.
    pub(crate) fn apply_backlog(&mut self, now: Duration, offload: impl Fn(SlotTask)) {
        while let Some(prepared) = self.prepare(&offload) {
            self.apply(prepared, Some(now));
        }
    }

    /// Applies a prepared slot. `now` is a reading of the node's steady clock, which is used to
    /// synchronize replicated time with the entry's stamp. It is `None` if this node stamped the
    /// entry itself under its current ballot, in which case there is nothing to synchronize.
    ///
    /// # Panics
    /// Panics if the slot raises the cluster to a version that this binary does not support,
    /// because later entries would be misread. On restart, the node tells the operator what to do.
    pub(super) fn apply(&mut self, prepared: Prepared, now: Option<Duration>) -> Executed {
        let Prepared { contents, applied } = prepared;
        let (slot, entry) = self.backlog.pop().expect("a prepared slot is in the backlog");
        let (validity, outcome) = self.apply_entry(slot, &entry, &contents, applied);
        if let Some(version) = self.too_new() {
            panic!(
                "the cluster was raised to version {version}, which this binary does not support"
            );
        }
        if let Some(now) = now
            && entry.stamp != ClusterTime(0)
            && validity != EntryValidity::Void
        {
            self.clock.set(self.time, now);
        }
        let contents = self.store.is_some().then_some(contents);
        let command = contents.as_ref().and_then(|it| it.command.as_ref());
        let parts = command.and_then(|it| it.operation.request()).map_or(0, |it| it.part_count());
        self.backlog.count_work(parts);
        Executed { slot, entry, contents, outcome }
    }

    /// Applies one entry. For a large slot, `applied` holds the store to which another thread has
    /// already applied the entry, and the outcome.
    fn apply_entry(
        &mut self,
        slot: Slot,
        entry: &Entry<Bytes>,
        contents: &Contents,
        applied: Option<Box<(Store<MemoryEngine>, Option<Outcome>)>>,
    ) -> (EntryValidity, Option<Outcome>) {
        assert_eq!(slot, self.slot.next(), "slots are applied in order and without gaps");
        self.slot = slot;
        let validity = self.order.observe(contents.mark, contents.upkeep);
        let command =
            if validity == EntryValidity::Void { None } else { contents.command.as_ref() };
        let renewal =
            if validity == EntryValidity::Valid { contents.renewal.as_ref() } else { None };
        self.renewed = renewal.map(|renewal| renewal.batch);
        let operation = command.map(|command| &command.operation);
        if let Some(Operation::PublishBundle { epoch, signed }) = operation {
            self.validate_bundle(*epoch, signed);
            if self.store.is_none()
                && let Some(snapshots) = self.snapshots.as_mut()
            {
                snapshots.published(*epoch, signed);
            }
        }

        let old_version = self.store.as_ref().map_or(0, Store::cluster_version);
        let old_revision = self.store.as_ref().map_or(0, Store::revision);
        let outcome = self.store.as_mut().and_then(|store| match applied {
            Some(applied) => {
                let (fork, outcome) = *applied;
                drop_in_background(std::mem::replace(store, fork));
                outcome
            }
            None => {
                let work = store.work();
                let outcome = store.apply_slot(slot, entry.stamp, contents);
                self.backlog.count_work(store.work() - work);
                outcome
            }
        });
        let revision = self.store.as_ref().map_or(0, Store::revision);
        if revision != old_revision {
            self.revision_slots.record(revision, slot, operation.and_then(Operation::request));
        }
        if let Some(Upkeep::Version(version)) = contents.upkeep {
            self.reported_version = self.reported_version.max(version);
        }

        if validity == EntryValidity::Valid {
            self.time = self.time.max(entry.stamp);
        }
        // A node without a store infers the cluster version from the entries. Marks exist only from
        // `COORDINATION_VERSION` on.
        let version_seen = match (&self.store, contents.upkeep) {
            (Some(store), _) => store.cluster_version(),
            (None, Some(Upkeep::Version(version))) => version,
            (None, _) => contents.mark.map_or(1, |_| COORDINATION_VERSION),
        };
        self.cluster_version = self.cluster_version.max(version_seen);
        if let Some(snapshots) = &mut self.snapshots {
            snapshots.reached(self.time, self.cluster_version);
            snapshots.applied(slot, entry, self.store.as_ref(), old_version);
        }
        (validity, outcome)
    }

    fn validate_bundle(&mut self, epoch: u64, signed: &[u8]) {
        if let Some(valid) = (self.validator)(epoch, signed) {
            self.bundles.send_replace(Some(valid));
        }
    }

    /// Returns the id of the batch of lease renewals that the last slot executed.
    pub(crate) fn renewed(&self) -> Option<(u64, u64)> {
        self.renewed
    }

    /// See [`Store::count_prefixes`].
    pub(crate) fn count_prefixes(&mut self, prefixes: &Arc<Prefixes>) {
        self.store.iter_mut().for_each(|store| store.count_prefixes(prefixes));
    }

    /// Frees some of the memory of compacted history.
    pub(crate) fn free_history(&mut self) {
        if self.large.is_none()
            && self.store.as_ref().is_some_and(|store| store.history().has_garbage())
        {
            self.withdraw();
            self.store.iter_mut().for_each(Store::free_history);
            self.publish();
        }
    }

    /// Returns the slot up to which nodes without a store may truncate their logs.
    pub(crate) fn droppable(&self) -> Slot {
        self.snapshots.as_ref().map_or(Slot(0), DueSnapshots::droppable)
    }

    /// Returns the slot of the last entry that requested a snapshot from all stores.
    pub(crate) fn compared_at(&self) -> Slot {
        self.snapshots.as_ref().map_or(Slot(0), DueSnapshots::compared_at)
    }

    /// Returns the bytes of entries applied since the last snapshot.
    pub(crate) fn since_snapshot(&self) -> u64 {
        self.snapshots.as_ref().map_or(0, DueSnapshots::counted)
    }

    /// Removes and returns the snapshot that is due to be written, if any.
    pub(crate) fn take_due_snapshot(&mut self) -> Option<Due> {
        self.snapshots.as_mut()?.take()
    }

    /// Returns a snapshot of the current store, or `None` if this node has no store.
    pub(crate) fn snapshot(&self) -> Option<Snapshot> {
        self.snapshot_or_head().filter(|snapshot| snapshot.store.is_some())
    }

    /// Returns a snapshot of the current state. Without a store, it consists of the header only.
    pub(crate) fn snapshot_or_head(&self) -> Option<Snapshot> {
        Some(self.snapshots.as_ref()?.snapshot(self.slot, self.store.as_ref()))
    }

    /// Returns the last applied slot.
    pub(crate) fn slot(&self) -> Slot {
        self.slot
    }

    /// Returns the cluster version, as far as this node knows it.
    pub(crate) fn cluster_version(&self) -> u16 {
        self.cluster_version
    }

    /// Records a cluster version that a peer with a store has reported. A node that receives no log
    /// entries learns the version in this way.
    pub(crate) fn learn_version(&mut self, version: u16) {
        self.shown_version = self.shown_version.max(version);
    }

    /// Returns whether this node may serve writes and queries. A node with a store must have
    /// applied the entry that raised the cluster version to `SERVING_VERSION`, because it serves
    /// queries from that store.
    #[inline]
    pub(crate) fn is_raised(&self) -> bool {
        let version = match &self.store {
            Some(store) => store.cluster_version(),
            None => self.cluster_version.max(self.shown_version),
        };
        version >= SERVING_VERSION
    }

    /// Returns whether nodes without a store can tell the current cluster version from the log.
    pub(crate) fn is_version_reported(&self) -> bool {
        // An entry with a mark implies version 4, which introduced marks. Only later versions need
        // an `Upkeep::Version` entry to announce them.
        let reported = self.reported_version.max(COORDINATION_VERSION);
        self.order.latest().is_some() && self.cluster_version <= reported
    }

    /// Returns whether the cluster is known to be at version 4 or later, where entries have marks.
    pub(crate) fn has_marks(&self) -> bool {
        self.cluster_version >= COORDINATION_VERSION
    }

    /// Converts `now`, a reading of the node's steady clock, to replicated time.
    pub(crate) fn time(&self, now: Duration) -> ClusterTime {
        self.clock.read(now)
    }

    /// Returns the replicated time after the last applied slot. Unlike the estimate that `time`
    /// returns, this is never ahead of the time in the stores that are up to date.
    pub(crate) fn applied_time(&self) -> ClusterTime {
        self.time
    }

    pub(crate) fn store(&self) -> Option<&Store<MemoryEngine>> {
        self.store.as_ref()
    }

    /// Discards the store, and frees its memory on another thread.
    pub(crate) fn drop_store(&mut self) {
        let Some(store) = self.store.take() else { return };
        self.large = None;
        if let Some(snapshots) = &mut self.snapshots {
            snapshots.on_store_dropped(&store);
        }
        drop_in_background((store, self.views.swap(None)));
    }

    /// Returns a view of the current store.
    pub(crate) fn view(&self) -> Option<StoreView> {
        self.store.as_ref().map(Store::view)
    }

    /// Unpublishes the view until the next [`Applied::publish`], to speed up writes. The store is a
    /// copy-on-write tree, so while a view exists, a write must copy the tree nodes that it
    /// changes.
    pub(crate) fn withdraw(&self) {
        if self.store.is_some() && !self.is_store_new {
            self.views.store(None);
        }
    }

    /// Records that the node's published status now shows that the node has a store. See
    /// `is_store_new`.
    pub(crate) fn announced(&mut self) {
        self.is_store_new = false;
    }

    /// Hides the store from readers, who then have to ask the driver, or shows it again.
    pub(crate) fn set_hidden(&mut self, is_hidden: bool) {
        self.is_hidden = is_hidden;
        self.views.store(None);
        self.publish();
    }

    /// Publishes a view of the current store to readers.
    pub(crate) fn publish(&self) {
        if self.is_hidden {
            return;
        }
        let shown = self.views.load().as_ref().map(|view| view.applied());
        if shown != self.store.as_ref().map(Store::applied) {
            self.views.store(self.view().map(Arc::new));
        }
    }

    /// Returns the shared cell from which readers load the published view.
    pub(crate) fn views(&self) -> Arc<ArcSwapOption<StoreView>> {
        Arc::clone(&self.views)
    }

    /// Subscribes to the newest valid trust bundle.
    pub(crate) fn bundles(&self) -> watch::Receiver<Option<Published>> {
        self.bundles.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use paxos_ssh_core::codec::command::encode_command;
    use paxos_ssh_core::store::command::SessionId;
    use paxos_ssh_core::store::operation::Command;

    fn entry(operation: Operation) -> Entry<Bytes> {
        let command = Command {
            session: SessionId::NONE,
            sequence: 1,
            acknowledged_below: 0,
            principal: "operator".to_owned(),
            requester: None,
            request_id: None,
            operation,
        };
        Entry { payload: Payload::Command(encode_command(&command, None)), ..Entry::noop() }
    }

    #[test]
    fn bundles_are_validated_in_order_with_or_without_a_store() {
        for with_store in [true, false] {
            let (sender, validated) = std::sync::mpsc::sync_channel(8);
            let validator: BundleValidator = Box::new(move |epoch, signed: &[u8]| {
                sender.try_send((epoch, signed.to_vec())).unwrap();
                None
            });
            let start = StartState { validator, loaded: None, snapshot_after: 0 };
            let mut applied = Applied::new(with_store, None, start);
            for (slot, epoch) in (1..).zip([4, u64::MAX, 5]) {
                let signed = Bytes::from_static(b"signed");
                let publish = entry(Operation::PublishBundle { epoch, signed });
                applied.backlog.push(Slot(2 * slot - 1), Arc::new(publish));
                applied.backlog.push(Slot(2 * slot), Arc::new(entry(Operation::CloseSession)));
                applied.apply_backlog(Duration::ZERO, |apply| (apply().deliver)());
            }
            assert!(applied.bundles().borrow().is_none(), "no bundle was accepted");
            let epochs: Vec<u64> = validated.try_iter().map(|(epoch, _)| epoch).collect();
            assert_eq!(epochs, [4, u64::MAX, 5]);
        }
    }
}
