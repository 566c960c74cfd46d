//! The replicated state machine, which applies chosen log entries in slot order.

use super::bundles::{EarlyBundles, published};
use super::command::SessionId;
use super::cost::LARGE_WORK;
use super::engine::{Batch, Change, Engine, Space};
use super::events::Event;
use super::history::{CHUNKS_FREED_MAX, History, HistoryLoader, KeyChange};
use super::leases::holders::{self, LeaseAction};
use super::leases::scope::Requester;
use super::leases::shares::LeaseShares;
use super::leases::{self, LeaseInfo, LeaseTotals, Renewal};
use super::operation::Command;
use super::order::{EntryValidity, TermTracker};
use super::outcome::Outcome;
use super::outcome::code::OutcomeCode;
use super::prefixes::{self, PrefixTotals, Prefixes};
use super::range::LeaseId;
use super::request::Request;
use super::rows::{
    BUNDLE_KEY, HISTORY_LIMIT_KEY, IDS_DROPPED_KEY, IDS_TIMED_KEY, KEY_VALUE_BYTES, LEADERSHIP_KEY,
    META_KEY, Meta, Session, SessionCounts, decode_bundle, decode_leadership, decode_number,
    decode_outcome, decode_pair, encode_leadership, has_layout, nonce_key, number_key, pair,
    request_key, session_key, split_key_value,
};
use super::sessions::{self, ClientSequence, is_old_id};
use super::upkeep::{HistoryLimit, Upkeep, history_limit};
use super::versions::{BUNDLES_VERSION, HISTORY_VERSION, TIMED_IDS_VERSION};
use super::view::View;
use super::writer::{ChangedKey, HistoryEdits, Writer};
use crate::paxos::ballot::{ClusterTime, Slot};
use crate::paxos::proposer::mark::Mark;
use bytes::Bytes;
use std::ops::Bound;
use std::sync::Arc;

/// The tables (spaces) of sessions, request IDs and trust bundles. `begin_anew` clears them.
const PER_CLUSTER_SPACES: [Space; 7] = [
    Space::Sessions,
    Space::Outcomes,
    Space::Nonces,
    Space::Expiries,
    Space::Requests,
    Space::RequestAges,
    Space::Bundles,
];

/// The capacity of `changed_keys` that is retained between slots: enough for one transaction.
const CHANGED_KEYS_KEPT: usize = 128;

/// The minimum size of a row that stores an outcome: session ID, sequence number and `OutcomeCode`.
const OUTCOME_ROW_BYTES_MIN: u64 = 25;

/// The decoded contents of a log entry.
#[derive(Debug, Default)]
pub struct Contents {
    pub mark: Option<Mark>,
    pub command: Option<Command>,
    pub upkeep: Option<Upkeep>,
    pub renewal: Option<Renewal>,
    /// The client first sent the write at or after this time. See "Late writes" in `sessions`.
    pub sent_after: Option<ClusterTime>,
}

/// The replicated state, held in a storage engine.
#[derive(Debug)]
pub struct Store<E> {
    engine: E,
    meta: Meta,
    leases: LeaseTotals,
    history: History,
    order: TermTracker,
    early_bundles: EarlyBundles,
    /// A buffer for the keys that the current slot changes. It is empty between slots.
    changed_keys: Vec<ChangedKey>,
    history_limit: Option<HistoryLimit>,
    /// The total cost (see `cost`) of the slots applied since the store was loaded. Not replicated.
    work: u64,
    /// The bytes used under each prefix that has a quota. Not replicated.
    totals: PrefixTotals,
    sessions: SessionCounts,
    pub lease_shares: LeaseShares,
}

impl<E: Engine> Store<E> {
    /// Opens a store at the engine's current state, with an empty history.
    ///
    /// # Panics
    /// Panics if the engine holds invalid rows.
    pub fn new(engine: E) -> Store<E> {
        let row = engine.get(Space::Meta, &META_KEY);
        let meta = row.map_or_else(Meta::default, |row| Meta::decode(&row));
        assert_eq!(
            meta.applied,
            engine.applied(),
            "the engine and its data are at different slots"
        );
        let sessions = SessionCounts::of(&engine);
        let lease_shares = holders::shares(&engine);
        let order = TermTracker::of(engine.peek(Space::Meta, &LEADERSHIP_KEY, decode_leadership));
        let leases = LeaseTotals::of(&engine);
        let history = History::after(meta.revision);
        let history_limit = history_limit(&engine);
        Store {
            engine,
            meta,
            leases,
            history,
            order,
            early_bundles: EarlyBundles::default(),
            changed_keys: Vec::new(),
            history_limit,
            work: 0,
            totals: PrefixTotals::default(),
            sessions,
            lease_shares,
        }
    }

    /// Opens a store from the rows of a snapshot. Each row must have passed [`has_layout`].
    ///
    /// # Errors
    /// Fails if the metadata row is missing, invalid, or does not match the engine's slot.
    pub fn load(engine: E) -> Result<Store<E>, &'static str> {
        let row =
            engine.get(Space::Meta, &META_KEY).ok_or("the store's metadata row is missing")?;
        if !has_layout(Space::Meta, &META_KEY, &row) {
            return Err("the store's metadata row is invalid");
        }
        if Meta::decode(&row).applied != engine.applied() {
            return Err("the rows belong to a different slot");
        }
        Ok(Store::new(engine))
    }

    /// Returns the store with the history loaded from a snapshot.
    pub fn with_history(self, rows: HistoryLoader) -> Result<Store<E>, &'static str> {
        Ok(Store { history: rows.finish(&self.engine, self.meta.revision)?, ..self })
    }

    /// Replaces the engine with another at the same slot. Tests use this to corrupt rows.
    #[must_use]
    pub fn with_rows(self, engine: E) -> Store<E> {
        Store { history: self.history, ..Store::new(engine) }
    }

    /// Prepares the store for a new cluster with at least the given version. Keys and revisions are
    /// preserved. Sessions, outcomes, request IDs and trust bundles are deleted.
    #[must_use]
    pub fn begin_anew(self, cluster_version: u16) -> Store<E> {
        let Store { mut engine, mut meta, .. } = self;
        let mut changes = Vec::new();
        let mut change =
            |space: Space, key: Bytes, value| changes.push(Change { space, key, value });
        for space in PER_CLUSTER_SPACES {
            engine.range(space, Bound::Unbounded).for_each(|(key, _)| change(space, key, None));
        }
        meta.sessions = 0;
        meta.requests = 0;
        meta.cluster_version = meta.cluster_version.max(cluster_version);
        change(Space::Meta, BUNDLE_KEY, None);
        change(Space::Meta, LEADERSHIP_KEY, None);
        change(Space::Meta, HISTORY_LIMIT_KEY, None);
        change(Space::Meta, IDS_DROPPED_KEY, None);
        change(Space::Meta, IDS_TIMED_KEY, Some(number_key(meta.time.0)));
        change(Space::Meta, META_KEY, Some(Bytes::copy_from_slice(&meta.encode())));
        engine.commit(Batch { applied: meta.applied, changes });
        Store::new(engine)
    }

    /// Raises the store's revision to at least `revision`, and resets every lease to its full TTL.
    #[must_use]
    pub fn continue_at_revision(self, revision: u64) -> Store<E> {
        let Store { mut engine, mut meta, leases, mut early_bundles, mut changed_keys, .. } = self;
        meta.revision = meta.revision.max(revision);
        let state = (meta, leases, 0);
        let counts = (&mut SessionCounts::default(), &mut LeaseShares::default());
        let mut writer =
            Writer::new(&mut engine, state, &mut early_bundles, &mut changed_keys, counts);
        if meta.cluster_version >= HISTORY_VERSION {
            writer.restart_leases();
        }
        writer.finish_between_slots();
        Store::new(engine)
    }

    /// Returns the last applied slot, or 0 if no slot has been applied.
    pub fn applied(&self) -> Slot {
        self.meta.applied
    }

    /// Returns the current revision, which increases with every write that changes keys.
    pub fn revision(&self) -> u64 {
        self.meta.revision
    }

    /// Returns the cluster version.
    pub fn cluster_version(&self) -> u16 {
        self.meta.cluster_version
    }

    /// Returns the most recently published trust bundle and its epoch. Neither has been verified.
    pub fn bundle(&self) -> Option<(u64, Bytes)> {
        self.engine.get(Space::Meta, &BUNDLE_KEY).map(decode_bundle)
    }

    /// Returns up to [`BUNDLES_MAX`](super::bundles::BUNDLES_MAX) published trust bundles with
    /// their epochs, oldest first. They have not been verified.
    pub fn bundles(&self) -> Vec<(u64, Bytes)> {
        if self.meta.cluster_version < BUNDLES_VERSION {
            self.early_bundles.published()
        } else {
            published(&self.engine)
        }
    }

    /// Returns the total size of all rows. All nodes return the same value at the same slot.
    pub fn bytes(&self) -> u64 {
        self.engine.bytes()
    }

    /// Returns the memory used by all rows, in bytes.
    #[inline]
    pub fn memory(&self) -> u64 {
        self.engine.bytes() + self.engine.count() * E::ROW_OVERHEAD
    }

    /// Returns the number of stored request IDs, and their memory use in bytes.
    pub fn request_ids(&self) -> (u64, u64) {
        let spaces = [Space::Requests, Space::RequestAges];
        let memory = |space| self.engine.bytes_of(space) + self.meta.requests * E::ROW_OVERHEAD;
        (self.meta.requests, spaces.into_iter().map(memory).sum())
    }

    /// Returns the number of request IDs stored for a certificate, across all of its users.
    pub fn request_ids_of(&self, certificate: &str) -> u64 {
        // Each stored ID starts with the certificate's name and a newline.
        let [start, end] = [b'\n', b'\n' + 1].map(|end| [certificate.as_bytes(), &[end]].concat());
        self.engine.count_between(Space::Requests, &start, Some(&end))
    }

    pub fn is_short_of_sessions(&self) -> bool {
        sessions::is_short_of_sessions(&self.meta)
    }

    /// Returns whether this request ID would open a session beyond its client's session limit.
    pub fn denies_session(&self, id: &str) -> bool {
        ClientSequence::of(id, self.meta.cluster_version).is_some_and(|it| it.sequence == 0)
            && !sessions::may_open_session(&self.sessions, &self.meta, id)
    }

    /// Returns the combined size of a key and its value, and the key's create revision.
    pub fn size_and_create_revision(&self, key: &[u8]) -> Option<(u64, u64)> {
        self.engine.peek(Space::Keys, key, |row| {
            (prefixes::size(key, row), split_key_value(row).0.create_revision)
        })
    }

    /// Sets the prefixes whose sizes are tracked. Call this repeatedly, because each call counts
    /// only a limited number of the existing keys under a new prefix.
    pub fn count_prefixes(&mut self, prefixes: &Arc<Prefixes>) {
        self.totals.track(prefixes, &self.engine);
    }

    pub fn totals(&self) -> &PrefixTotals {
        &self.totals
    }

    /// Returns whether a write with this request ID needs no new row in the table of request IDs.
    /// This is the case if the ID is already stored, or is a sequence number in an open session.
    pub fn has_request_id(&self, id: &str) -> bool {
        let in_session = ClientSequence::of(id, self.meta.cluster_version);
        in_session.is_some_and(|numbers| numbers.sequence > 0)
            || self.engine.peek(Space::Requests, request_key(id), |_| ()).is_some()
    }

    /// Returns whether any request ID is past its guaranteed retention period at time `now`.
    pub fn has_old_request_ids(&self, now: ClusterTime) -> bool {
        let oldest = self.engine.range(Space::RequestAges, Bound::Unbounded).next();
        self.meta.cluster_version >= TIMED_IDS_VERSION
            && oldest.is_some_and(|(age, _)| is_old_id(&self.engine, &age, now))
    }

    /// Returns whether any session is open. If so, an idle cluster must keep writing log entries,
    /// because only entries advance the replicated time that makes sessions expire.
    pub fn has_sessions(&self) -> bool {
        self.meta.sessions > 0
    }

    pub fn history(&self) -> &History {
        &self.history
    }

    /// Returns the retained changes after `revision`, without previous values.
    pub fn changes_after(&self, revision: u64) -> impl Iterator<Item = Event> {
        let changes = self.history.from(self.history.index_of(revision + 1));
        changes.map(|change| Event::of(change, false))
    }

    /// Frees some of the memory of compacted history.
    pub fn free_history(&mut self) {
        self.history.free(CHUNKS_FREED_MAX);
    }

    pub fn leases(&self) -> LeaseTotals {
        self.leases
    }

    /// Returns a lease's information, without its keys and holder.
    pub fn lease(&self, id: LeaseId) -> Option<LeaseInfo> {
        leases::info(&self.engine, id, self.meta.time)
    }

    /// Returns the most common TTL, in seconds, in a sample of the leases without keys.
    pub fn ttl_of_empty_leases(&self) -> Option<u64> {
        leases::common_empty_ttl(&self.engine)
    }

    /// Returns whether the client may renew the lease, or `None` if the lease does not exist.
    pub fn may_renew(&self, id: LeaseId, client: &Requester) -> Option<bool> {
        leases::lease(&self.engine, id)
            .map(|_| holders::may_use(&self.engine, id, client, LeaseAction::Renew))
    }

    /// Returns the history's memory limit, if a log entry has set one.
    pub fn history_limit(&self) -> Option<HistoryLimit> {
        self.history_limit
    }

    /// Returns whether the history exceeds its limit, so that the next slot will compact it.
    pub fn is_history_over_limit(&self) -> bool {
        self.history_limit.is_some_and(|limit| self.history.memory_from(0) > limit.bytes)
    }

    /// Returns the history's memory use, including compacted changes that are not freed yet.
    pub fn history_memory(&self) -> u64 {
        self.history.memory_from(0) + self.history.garbage()
    }

    /// Returns the work of all slots applied since the store was loaded. See [`super::cost`].
    pub fn work(&self) -> u64 {
        self.work
    }

    /// Estimates the work of applying `request` now.
    pub fn work_of(&self, request: &Request) -> u64 {
        request.work(Some(&self.engine))
    }

    /// Cheaply estimates whether applying the next slot may need more than [`LARGE_WORK`].
    pub fn is_large(&self, stamp: ClusterTime, contents: &Contents) -> bool {
        let now = stamp.max(self.meta.time);
        let command = contents.command.as_ref();
        let mut work =
            command.and_then(|it| it.operation.request()).map_or(0, |it| self.work_of(it));
        if let Some(scope) = command.and_then(|it| it.requester.as_ref()?.scope.as_ref()) {
            work = work.saturating_mul(scope.spans().len() as u64);
        }
        if self.has_lease_due(now) {
            work += leases::work_due(&self.engine, self.leases.time(now));
        }
        if self.engine.peek_first(Space::Expiries, decode_pair).is_some_and(|(at, _)| at <= now.0) {
            work += self.meta.sessions + self.outcomes().0;
        }
        if matches!(contents.upkeep, Some(Upkeep::RevisionJump(_))) {
            work += self.leases.count;
        }
        work > LARGE_WORK
    }

    /// Returns upper bounds on the number of stored outcomes and on their memory use in bytes.
    pub fn outcomes(&self) -> (u64, u64) {
        let bytes = self.engine.bytes_of(Space::Outcomes);
        let count = bytes / OUTCOME_ROW_BYTES_MIN;
        (count, bytes + count * E::ROW_OVERHEAD)
    }

    /// Returns whether the store has a record of applying a write with this request ID.
    pub fn was_used(&self, scoped_id: &str) -> bool {
        sessions::was_used(&self.engine, scoped_id)
    }

    pub fn would_succeed(&self, request: &Request) -> bool {
        super::keys::would_succeed(&self.engine, request)
    }

    /// Returns whether the key exists and is attached to a lease.
    pub fn has_lease(&self, key: &[u8]) -> bool {
        leases::of_key(&self.engine, key).is_some()
    }

    /// Returns whether `key` is the only key of a lease that a put with a TTL created.
    pub fn has_own_lease(&self, key: &[u8]) -> bool {
        leases::ends_with_key(&self.engine, key)
    }

    /// Returns a copy-on-write clone, which can apply a slot while this store serves reads.
    pub fn fork(&self) -> Store<E>
    where
        E: Clone,
    {
        Store {
            engine: self.engine.clone(),
            history: self.history.clone(),
            early_bundles: self.early_bundles.clone(),
            changed_keys: Vec::new(),
            totals: self.totals.clone(),
            sessions: self.sessions.clone(),
            lease_shares: self.lease_shares.clone(),
            ..*self
        }
    }

    /// Returns whether an entry with this timestamp would expire a lease.
    pub fn has_lease_due(&self, stamp: ClusterTime) -> bool {
        self.leases.is_due(&self.engine, stamp)
    }

    /// Returns the tracker that records the highest leader term among the applied entries.
    pub fn order(&self) -> TermTracker {
        self.order
    }

    /// Returns the memory that a key with this value would use, in bytes.
    pub fn memory_of(key: &[u8], value: &[u8]) -> u64 {
        (key.len() + KEY_VALUE_BYTES + value.len()) as u64 + E::ROW_OVERHEAD
    }

    /// Returns how much the memory use would grow if `key` were set to `value`, or 0 if it would
    /// not grow.
    pub fn growth(&self, key: &[u8], value: &[u8]) -> u64 {
        let before = self.engine.peek(Space::Keys, key, <[u8]>::len);
        let before = before.map_or(0, |row| (key.len() + row) as u64 + E::ROW_OVERHEAD);
        Self::memory_of(key, value).saturating_sub(before)
    }

    /// Hints that these keys will be written soon.
    pub fn prefetch(&self, keys: &[&[u8]]) {
        self.engine.prefetch(Space::Keys, keys);
    }

    /// Returns the replicated time, which is the highest timestamp applied so far.
    pub fn time(&self) -> ClusterTime {
        self.meta.time
    }

    /// Returns the digest of all applied changes. All nodes return the same value at the same slot.
    pub fn digest(&self) -> u64 {
        self.meta.digest
    }

    /// Returns the session that `principal` opened with `nonce`, if it is still open.
    pub fn session_of(&self, principal: &str, nonce: u128) -> Option<SessionId> {
        let row = self.engine.get(Space::Nonces, &nonce_key(nonce, principal))?;
        Some(SessionId(decode_number(&row)))
    }

    /// Returns the outcome of a command in this principal's session, if it is still stored.
    pub fn kept_outcome(
        &self,
        principal: &str,
        id: SessionId,
        sequence: u64,
    ) -> Option<OutcomeCode> {
        self.engine
            .peek(Space::Sessions, &session_key(id), |row| Session::of(principal, row))??;
        self.engine.peek(Space::Outcomes, &pair(id.0, sequence), decode_outcome)
    }

    /// Returns an immutable view of the current state.
    pub fn view(&self) -> View<E::Snapshot> {
        View::new(self.engine.snapshot(), self.meta, self.history.clone())
    }

    /// Applies the next slot, and returns the outcome of its command. A slot without a command
    /// still advances time. If an earlier slot holds an entry from a newer leader, this entry is
    /// *void*: its command is skipped and has no outcome (see `order`).
    ///
    /// # Panics
    /// Panics if `slot` is not the next slot.
    pub fn apply_slot(
        &mut self,
        slot: Slot,
        stamp: ClusterTime,
        contents: &Contents,
    ) -> Option<Outcome> {
        let mark = contents.mark;
        let command = contents.command.as_ref();
        let upkeep = contents.upkeep;
        assert_eq!(slot, self.meta.applied.next(), "slots are applied in order and without gaps");

        // Compact before applying the slot, so that watches can still read this slot's changes.
        if !planted!(HistoryUnbounded)
            && let Some(limit) = self.history_limit
            && let Some(first) = self.history.first_within(limit.bytes)
        {
            self.history.compact(first, self.meta.revision);
        }

        let state = (self.meta, self.leases, self.history.oldest());
        let mut writer = Writer::new(
            &mut self.engine,
            state,
            &mut self.early_bundles,
            &mut self.changed_keys,
            (&mut self.sessions, &mut self.lease_shares),
        );
        writer.requester = command.and_then(|command| command.requester.as_ref());

        let term_before = self.order.latest();
        let is_valid = self.order.observe(mark, upkeep) == EntryValidity::Valid;
        if is_valid {
            writer.advance_time(stamp);
        }
        writer.begin(slot);
        match self.order.latest() {
            latest if latest == term_before => {}
            Some(latest) => writer.put(Space::Meta, &LEADERSHIP_KEY, &encode_leadership(latest)),
            None => writer.delete(Space::Meta, &LEADERSHIP_KEY),
        }
        if planted!(ElectionResetsLeases) && self.order.latest() != term_before {
            writer.restart_leases();
        }

        // Expire sessions before running the command, so that it fails if its session just expired.
        writer.expire_sessions();
        writer.expire_request_ids();
        // Apply a maintenance command even if its entry is void, because it is safe to apply late.
        if let Some(upkeep) = upkeep {
            writer.apply_upkeep(upkeep);
        }
        writer.expire_leases();
        if is_valid && let Some(renewal) = contents.renewal.as_ref() {
            writer.renew(&renewal.leases);
        }
        let result = match command {
            Some(command) if is_valid => Some(writer.run(slot, command, contents.sent_after)),
            _ => None,
        };

        self.work += 1 + writer.work();
        let (state, edits) = writer.finish();
        if let Some(Upkeep::HistoryLimit(_)) = upkeep {
            self.history_limit = history_limit(&self.engine);
        }
        let keeps_history = self.meta.cluster_version >= HISTORY_VERSION;
        (self.meta, self.leases) = state;
        if self.totals.has_any() {
            self.totals.add(&self.changed_keys);
        }
        if keeps_history {
            self.add_to_history(&edits, command.and_then(|it| it.requester.as_ref()));
        } else {
            self.changed_keys.clear();
            self.history.compact(u64::MAX, self.meta.revision);
        }
        if edits.has_gap || !keeps_history {
            self.history.invalidate_compacted();
        }
        self.changed_keys.shrink_to(CHANGED_KEYS_KEPT);
        result
    }

    fn add_to_history(&mut self, edits: &HistoryEdits, client: Option<&Requester>) {
        let Store { history, meta, changed_keys, .. } = self;
        // The keys of an expired lease were deleted in a revision of their own, and by no client.
        let mut expiries = &edits.expiry_revisions[..];
        for (index, (key, [before, after])) in changed_keys.drain(..).enumerate() {
            expiries = &expiries[expiries.partition_point(|(end, _)| *end <= index)..];
            let (revision, client) = match expiries.first() {
                Some((_, revision)) => (*revision, None),
                None => (meta.revision, client),
            };
            let (user, login) =
                client.map_or_else(Default::default, |it| (it.user.clone(), it.login.clone()));
            history.push(KeyChange { revision, time: meta.time, key, user, login, before, after });
        }
        if edits.keep_from > 0 {
            history.compact(edits.keep_from, meta.revision);
        }
    }
}
