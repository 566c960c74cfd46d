//! What the chosen entries amount to on this node: a store, if it is a learner, and in any case how
//! far they reach, what time it is, and which trust bundle is the newest. Readers get the store and
//! the bundle from here without asking the node's thread.
//!
//! The first entries may be in a snapshot only: a node starts from the newest one that it has, and
//! one that lacks entries which no log holds any more goes on from a snapshot of a peer.
//!
//! A node that only votes or proposes takes entries in to know their configurations and their time,
//! and keeps no value of them in memory.

use super::backlog::{Backlog, LargeSlot, Prepared};
use super::cluster_clock::ClusterClock;
use super::rebuild_error::RebuildError;
use super::revision_slots::RevisionSlots;
use super::world::{SlotTask, World};
use crate::disk::Log;
use crate::disk::engine::MemoryEngine;
pub(crate) use crate::disk::engine::old_views::free_elsewhere;
use crate::disk::read_ahead::read_ahead;
use crate::disk::snapshots::{Loaded, Snapshot};
use crate::node::snapshots::schedule::{Due, DueSnapshots};
use crate::paxos::ballot::{ClusterTime, Slot};
use crate::paxos::configuration::Genesis;
use crate::paxos::message::{Entry, Payload};
use crate::paxos::replica::Replica;
use crate::store::Store;
use crate::store::engine::Engine;
use crate::store::machine::Contents;
use crate::store::operation::Operation;
use crate::store::order::{Order, Verdict};
use crate::store::outcome::Outcome;
use crate::store::prefixes::Prefixes;
use crate::store::upkeep::Upkeep;
use crate::store::versions::COORDINATION_VERSION;
use crate::transport::pki::succession::Published;
use crate::wire::build::Build;
use crate::wire::log::command::{decode_command, publishes_bundle, written_key};
use crate::wire::log::marks::{decode_renewal, decode_upkeep, split_mark};
use arc_swap::ArcSwapOption;
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// What clients read: immutable, shared without locks.
pub type StoreView = crate::store::View<<MemoryEngine as Engine>::Snapshot>;

/// A slot that was applied.
pub(crate) struct Executed {
    pub(crate) slot: Slot,
    pub(crate) entry: Arc<Entry<Bytes>>,
    /// What the entry holds, where there is a store to execute it.
    pub(crate) contents: Option<Box<Contents>>,
    /// That of its command, unless that is void.
    pub(crate) outcome: Option<Outcome>,
}

/// Bytes of log read at once while a store is rebuilt.
const LOG_READ_BYTES: usize = 1 << 20;

/// So many entries are read on one thread while they are applied on another. Fewer take a tenth of
/// a second.
const READ_AHEAD_FROM_ENTRIES: u64 = 32_768;

/// Entries whose rows are fetched together: about as many reads as a processor has under way.
const PREFETCHED_MAX: usize = 32;

/// A store that takes less memory lies in the processor's caches.
const PREFETCHED_FROM_BYTES: u64 = 8 << 20;

/// Judges the trust bundles that come by, in their order: what they claim as epoch, and their text.
pub type Judge = Box<dyn FnMut(u64, &[u8]) -> Option<Published> + Send>;

/// What the chosen entries are applied to when a node starts, and how.
pub(crate) struct Foundation {
    pub(crate) judge: Judge,
    /// The newest snapshot, if there is one.
    pub(crate) loaded: Option<Loaded>,
    /// A snapshot covers at least so many bytes of entries.
    pub(crate) snapshot_after: u64,
}

/// What the slots so far amount to, and those that come next.
pub(crate) struct Applied {
    pub(crate) backlog: Backlog,
    revision_slots: RevisionSlots,
    /// The first slot of the backlog, while another thread applies it.
    large: Option<LargeSlot>,
    /// The highest cluster version that an entry has reported since this process started.
    reported_version: u16,
    /// The highest one that a store has shown.
    shown_version: u16,
    store: Option<Store<MemoryEngine>>,
    slot: Slot,
    /// The highest stamp that counts.
    time: ClusterTime,
    clock: ClusterClock,
    order: Order,
    /// As far as this node knows; a node without a store learns only versions from 4 on.
    cluster_version: u16,
    judge: Judge,
    views: Arc<ArcSwapOption<StoreView>>,
    /// The published status does not tell of the store yet, so only its view shows that it exists.
    is_store_new: bool,
    bundles: watch::Sender<Option<Published>>,
    /// None on a node that was never given a genesis.
    snapshots: Option<DueSnapshots>,
    /// The batch of renewals in the last slot, unless that was void.
    renewed: Option<(u64, u64)>,
}

impl Applied {
    /// What the snapshot holds, or nothing yet.
    pub(crate) fn new(
        with_store: bool,
        genesis: Option<&Genesis>,
        foundation: Foundation,
    ) -> Applied {
        let Foundation { judge, loaded, snapshot_after } = foundation;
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
            order: Order::default(),
            cluster_version: 1,
            judge,
            views: Arc::default(),
            is_store_new: false,
            bundles: watch::Sender::new(None),
            snapshots: genesis.map(|genesis| DueSnapshots::new(genesis, snapshot_after)),
            renewed: None,
        };
        // A node that only came to keep a store has snapshots without rows.
        if let Some(loaded) = loaded.filter(|loaded| loaded.store.is_some() || !with_store) {
            applied.go_on_from(loaded, Duration::ZERO);
        }
        applied
    }

    /// A store beside this one that no reader sees: what the snapshot holds, or nothing yet.
    pub(crate) fn anew(&self, loaded: Option<Loaded>) -> Applied {
        // Trust bundles were judged when they came by first.
        let foundation =
            Foundation { judge: Box::new(|_, _| None), loaded: None, snapshot_after: 0 };
        let mut anew = Applied::new(true, None, foundation);
        anew.backlog.pacing = self.backlog.pacing;
        anew.snapshots = self.snapshots.as_ref().map(DueSnapshots::anew);
        if let Some(loaded) = loaded {
            anew.go_on_from(loaded, Duration::ZERO);
        }
        anew
    }

    /// From now on this node keeps the store that was built beside it.
    pub(crate) fn adopt(&mut self, built: Applied) {
        assert_eq!(built.slot, self.slot, "a store is taken into use when it has caught up");
        (self.store, self.snapshots) = (built.store, built.snapshots);
        (self.time, self.order) = (built.time, built.order);
        self.cluster_version = built.cluster_version;
        self.revision_slots = built.revision_slots;
        self.is_store_new = true;
        self.publish();
    }

    /// Takes the place of what was applied: the same as if all slots up to that of the snapshot
    /// had been applied here. On a node with a store the snapshot must have one.
    pub(crate) fn go_on_from(&mut self, Loaded { head, store, .. }: Loaded, now: Duration) {
        assert!(head.point.slot > self.slot, "a snapshot of slots that are applied");
        self.slot = head.point.slot;
        self.backlog.clear();
        self.large = None;
        if self.store.is_some() {
            let before = self.store.replace(store.expect("the snapshot of another store has rows"));
            if self.views.load().is_some() {
                // The view that readers have holds the old rows as well.
                free_elsewhere((before, self.views.swap(self.view().map(Arc::new))));
            }
        }
        // Each may be signed by a key that only the one before names.
        for (epoch, signed) in &head.bundles {
            self.judge_bundle(*epoch, signed);
        }
        self.time = head.time;
        self.clock.set(head.time, now);
        self.cluster_version = self.cluster_version.max(head.cluster_version);
        self.order = match &self.store {
            Some(store) => store.order(),
            None if self.has_marks() => Order::after_unseen(self.slot),
            None => Order::default(),
        };
        if let Some(snapshots) = &mut self.snapshots {
            snapshots.go_on_from(head);
        }
    }

    /// Takes in what the log holds up to `chosen`.
    pub(crate) fn rebuild<L: Log>(
        &mut self,
        log: &mut L,
        chosen: Slot,
        replica: &Replica<Bytes>,
        world: &impl World,
    ) -> Result<(), RebuildError> {
        let before = replica.truncation_point().previous();
        if self.slot < before {
            return Err(RebuildError::NoSnapshot { before, chosen });
        }
        let (mut next, has_store) = (self.slot.next(), self.store.is_some());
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
                    self.take_in(self.slot.next(), entry, contents, None);
                    if let Some(version) = self.too_new() {
                        let runs = Build::own().cluster_versions;
                        return Err(RebuildError::Version { version, runs });
                    }
                }
            }
            Ok(())
        })?;
        self.backlog.next_turn();
        self.clock = ClusterClock::new(self.time, world.steady());
        self.publish();
        Ok(())
    }

    /// These entries come next: has the processor fetch the rows that they write.
    fn prefetch<'a>(&self, entries: impl Iterator<Item = &'a Arc<Entry<Bytes>>>) {
        let store = self.store.as_ref().filter(|store| store.memory() >= PREFETCHED_FROM_BYTES);
        let Some(store) = store else { return };
        let keys = entries.filter_map(|entry| match &entry.payload {
            Payload::Command(command) => written_key(command),
            _ => None,
        });
        store.prefetch(&keys.collect::<Vec<_>>());
    }

    /// The version that the cluster is at, if this program does not know it yet. A log begins at
    /// the first, so older ones come by.
    fn too_new(&self) -> Option<u16> {
        Some(self.cluster_version).filter(|version| *version > Build::own().cluster_versions.1)
    }

    /// Whether a slot of the backlog could be applied now, or in the next turn.
    pub(crate) fn has_work(&self) -> bool {
        !self.backlog.is_empty() && self.large.as_ref().is_none_or(LargeSlot::is_done)
    }

    /// The slot that produced a recent revision.
    pub(crate) fn slot_of(&self, revision: u64) -> Option<Slot> {
        self.revision_slots.find(revision)
    }

    /// Whether another thread has a large slot.
    pub(crate) fn is_paused(&self) -> bool {
        self.large.is_some()
    }

    /// The next slot of the backlog, if it can be applied at once. A large one is handed to
    /// `offload`, and comes out of a later call.
    pub(crate) fn prepare(&mut self, offload: impl FnOnce(SlotTask)) -> Option<Prepared> {
        let entry = self.backlog.next()?;
        if self.large.is_none() {
            if self.slot.0.is_multiple_of(PREFETCHED_MAX as u64) {
                self.prefetch(self.backlog.entries().take(PREFETCHED_MAX));
            }
            let contents = Box::new(contents(entry, self.store.is_some()));
            let every = self.backlog.pacing.large_every;
            let is_large = |store: &&Store<_>| {
                every.is_some_and(|every| self.slot.next().0.is_multiple_of(every))
                    || store.is_large(entry.stamp, &contents)
            };
            let Some(store) =
                self.store.as_ref().filter(is_large).filter(|_| !planted!(LargeSlotBlocks))
            else {
                return Some(Prepared { contents, applied: None });
            };
            let (large, work) = LargeSlot::new(store, entry.stamp, contents);
            self.large = Some(large);
            offload(work);
        }
        self.large.take_if(|large| large.is_done())?.take()
    }

    /// Applies as much of the backlog as this turn may. No slot was stamped by this node.
    pub(crate) fn apply_backlog(&mut self, now: Duration, offload: impl Fn(SlotTask)) {
        while let Some(prepared) = self.prepare(&offload) {
            self.apply(prepared, Some(now));
        }
    }

    /// Takes in the slot that was prepared. `now` is what the node's steady clock shows, unless
    /// this node stamped the slot under its present ballot.
    ///
    /// # Panics
    /// When the cluster is raised to a version that this program does not know: what comes next in
    /// the log would be read wrongly, and a process that is started anew says what to do.
    pub(super) fn apply(&mut self, prepared: Prepared, now: Option<Duration>) -> Executed {
        let Prepared { contents, applied } = prepared;
        let (slot, entry) = self.backlog.pop().expect("a prepared slot is in the backlog");
        let (verdict, outcome) = self.take_in(slot, &entry, &contents, applied);
        if let Some(version) = self.too_new() {
            panic!("the cluster was raised to version {version}, which this program does not know");
        }
        if let Some(now) = now.filter(|_| entry.stamp != ClusterTime(0) && verdict != Verdict::Void)
        {
            self.clock.set(self.time, now);
        }
        let contents = self.store.is_some().then_some(contents);
        let command = contents.as_ref().and_then(|it| it.command.as_ref());
        let parts = command.and_then(|it| it.operation.request()).map_or(0, |it| it.part_count());
        self.backlog.count_work(parts);
        Executed { slot, entry, contents, outcome }
    }

    fn take_in(
        &mut self,
        slot: Slot,
        entry: &Entry<Bytes>,
        contents: &Contents,
        applied: Option<Box<(Store<MemoryEngine>, Option<Outcome>)>>,
    ) -> (Verdict, Option<Outcome>) {
        assert_eq!(slot, self.slot.next(), "slots are applied in order and without gaps");
        self.slot = slot;
        let verdict = self.order.judge(contents.mark, contents.upkeep);
        let command = contents.command.as_ref().filter(|_| verdict != Verdict::Void);
        let renewal = contents.renewal.as_ref().filter(|_| verdict == Verdict::Counts);
        self.renewed = renewal.map(|renewal| renewal.batch);
        let operation = command.map(|command| &command.operation);
        if let Some(Operation::PublishBundle { epoch, signed }) = operation {
            self.judge_bundle(*epoch, signed);
            if let Some(snapshots) = self.snapshots.as_mut().filter(|_| self.store.is_none()) {
                snapshots.published(*epoch, signed);
            }
        }
        let before = self.store.as_ref().map_or(0, Store::cluster_version);
        let old_revision = self.store.as_ref().map_or(0, Store::revision);
        let outcome = self.store.as_mut().and_then(|store| match applied {
            Some(applied) => {
                free_elsewhere(std::mem::replace(store, applied.0));
                applied.1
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

        if verdict == Verdict::Counts {
            self.time = self.time.max(entry.stamp);
        }
        let shown = match (&self.store, contents.upkeep) {
            (Some(store), _) => store.cluster_version(),
            (None, Some(Upkeep::Version(version))) => version,
            (None, _) => contents.mark.map_or(1, |_| COORDINATION_VERSION),
        };
        self.cluster_version = self.cluster_version.max(shown);
        if let Some(snapshots) = &mut self.snapshots {
            snapshots.reached(self.time, self.cluster_version);
            snapshots.applied(slot, entry, self.store.as_ref(), before);
        }
        (verdict, outcome)
    }

    fn judge_bundle(&mut self, epoch: u64, signed: &[u8]) {
        if let Some(believed) = (self.judge)(epoch, signed) {
            self.bundles.send_replace(Some(believed));
        }
    }

    /// The batch of renewals that the last slot executed.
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

    /// Up to where nodes without a store may drop entries.
    pub(crate) fn droppable(&self) -> Slot {
        self.snapshots.as_ref().map_or(Slot(0), DueSnapshots::droppable)
    }

    /// The slot of the last entry that asked all stores for a snapshot.
    pub(crate) fn compared_at(&self) -> Slot {
        self.snapshots.as_ref().map_or(Slot(0), DueSnapshots::compared_at)
    }

    /// Bytes of entries since the last snapshot.
    pub(crate) fn since_snapshot(&self) -> u64 {
        self.snapshots.as_ref().map_or(0, DueSnapshots::counted)
    }

    /// The snapshot that is to be written now.
    pub(crate) fn take_due_snapshot(&mut self) -> Option<Due> {
        self.snapshots.as_mut()?.take()
    }

    /// A snapshot of the store as it is now; none on a node that keeps none.
    pub(crate) fn snapshot(&self) -> Option<Snapshot> {
        self.snapshot_or_head().filter(|snapshot| snapshot.store.is_some())
    }

    /// The same, or its head on a node that keeps no store.
    pub(crate) fn snapshot_or_head(&self) -> Option<Snapshot> {
        Some(self.snapshots.as_ref()?.snapshot(self.slot, self.store.as_ref()))
    }

    /// The last slot taken in.
    pub(crate) fn slot(&self) -> Slot {
        self.slot
    }

    /// The cluster's version, as far as this node knows it.
    pub(crate) fn cluster_version(&self) -> u16 {
        self.cluster_version
    }

    /// A store has shown that the cluster is at this version. A client gets no entries that would.
    pub(crate) fn learn_version(&mut self, version: u16) {
        self.shown_version = self.shown_version.max(version);
    }

    /// The version whose writes all nodes can apply.
    pub(crate) fn writable_version(&self) -> u16 {
        self.cluster_version.max(self.shown_version)
    }

    /// Whether the log has told the nodes without a store of the cluster's version.
    pub(crate) fn is_version_reported(&self) -> bool {
        // A mark shows version 4.
        let reported = self.reported_version.max(COORDINATION_VERSION);
        self.order.latest().is_some() && self.cluster_version <= reported
    }

    /// Whether this node knows that the cluster is at version 4 or later.
    pub(crate) fn has_marks(&self) -> bool {
        self.cluster_version >= COORDINATION_VERSION
    }

    /// Replicated time when the node's steady clock shows `now`.
    pub(crate) fn time(&self, now: Duration) -> ClusterTime {
        self.clock.read(now)
    }

    /// The store, on a learner.
    pub(crate) fn store(&self) -> Option<&Store<MemoryEngine>> {
        self.store.as_ref()
    }

    /// From now on this node keeps no store.
    pub(crate) fn drop_store(&mut self) {
        let Some(store) = self.store.take() else { return };
        self.large = None;
        if let Some(snapshots) = &mut self.snapshots {
            snapshots.go_on_without(&store);
        }
        free_elsewhere((store, self.views.swap(None)));
    }

    /// The store as it is now.
    pub(crate) fn view(&self) -> Option<StoreView> {
        self.store.as_ref().map(Store::view)
    }

    /// Takes the view from readers until the next [`Applied::publish`]. While a view shares the
    /// tree, each write copies the nodes on its path.
    pub(crate) fn withdraw(&self) {
        if self.store.is_some() && !self.is_store_new {
            self.views.store(None);
        }
    }

    /// The published status tells of the store.
    pub(crate) fn announced(&mut self) {
        self.is_store_new = false;
    }

    /// Shows readers the store as it is now.
    pub(crate) fn publish(&self) {
        let shown = self.views.load().as_ref().map(|view| view.applied());
        if shown != self.store.as_ref().map(Store::applied) {
            self.views.store(self.view().map(Arc::new));
        }
    }

    /// The store as readers see it.
    pub(crate) fn views(&self) -> Arc<ArcSwapOption<StoreView>> {
        Arc::clone(&self.views)
    }

    /// The newest valid trust bundle.
    pub(crate) fn bundles(&self) -> watch::Receiver<Option<Published>> {
        self.bundles.subscribe()
    }
}

/// What the entry holds, as far as this node has a use for it.
fn contents(entry: &Entry<Bytes>, has_store: bool) -> Contents {
    let Payload::Command(bytes) = &entry.payload else { return Contents::default() };
    let (mark, inner) = split_mark(bytes);
    // A command that this version cannot read is one that no version could write: the codec of its
    // origin checked it. It changes nothing, on any node alike.
    let inner = bytes.slice_ref(inner);
    if (has_store || publishes_bundle(&inner))
        && let Ok(command) = decode_command(&inner)
    {
        return Contents { mark, command: Some(command), upkeep: None, renewal: None };
    }
    let renewal = has_store.then(|| decode_renewal(&inner)).flatten();
    Contents { mark, command: None, upkeep: decode_upkeep(&inner).ok(), renewal }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::command::SessionId;
    use crate::store::operation::Command;
    use crate::wire::log::command::encode_command;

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
    fn bundles_are_judged_in_their_order_whether_or_not_there_is_a_store() {
        for with_store in [true, false] {
            let (sender, judged) = std::sync::mpsc::sync_channel(8);
            let judge: Judge = Box::new(move |epoch, signed: &[u8]| {
                sender.try_send((epoch, signed.to_vec())).unwrap();
                None
            });
            let foundation = Foundation { judge, loaded: None, snapshot_after: 0 };
            let mut applied = Applied::new(with_store, None, foundation);
            for (slot, epoch) in (1..).zip([4, u64::MAX, 5]) {
                let signed = Bytes::from_static(b"signed");
                let publish = entry(Operation::PublishBundle { epoch, signed });
                applied.backlog.push(Slot(2 * slot - 1), Arc::new(publish));
                applied.backlog.push(Slot(2 * slot), Arc::new(entry(Operation::CloseSession)));
                applied.apply_backlog(Duration::ZERO, |apply| (apply().deliver)());
            }
            assert!(applied.bundles().borrow().is_none(), "none was believed");
            let epochs: Vec<u64> = judged.try_iter().map(|(epoch, _)| epoch).collect();
            assert_eq!(epochs, [4, u64::MAX, 5]);
        }
    }
}
