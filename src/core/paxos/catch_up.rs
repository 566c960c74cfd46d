//! Catch-up: a node that is missing chosen slots fetches them from a peer.
//!
//! The node first queries the peer that reported the highest chosen slot, and keeps using that peer
//! while it responds quickly enough. After a timeout, the node tries the next peer with a doubled
//! timeout. It does so even if the first peer still sends heartbeats, because that peer may be
//! unable to read old entries from its disk.
//!
//! One request yields several chunks (`FetchedChunk`), each in its own message. With one request
//! per chunk, the link would be idle for a round trip after every chunk. The number of chunks is
//! limited because the peer reads them all from disk at once.
//!
//! Three rules avoid fetching entries that are already in transit:
//!
//! * Under load, the notification that a slot is chosen often arrives before the slot's value. The
//!   node therefore fetches only after its *chosen prefix* (the chosen entries that it has without
//!   a gap) has stopped growing for the length of a request timeout.
//! * On a slow link, entries may be queued for seconds. The node therefore keeps waiting while it
//!   receives data from the peer that should send them. If proposals for later slots arrive
//!   instead, they have *overtaken* the missing entries, and the node concludes that the missing
//!   entries were lost.
//! * After a failover, the new leader's proposals are queued ahead of its response to a request for
//!   older entries. The node has those proposals by the time the response arrives, so the response
//!   includes only the slots below the leader's first proposal.
//!
//! The first rule has an exception. The leader sends no proposals to a node that is far behind, and
//! resumes them only after it has learned that the node caught up. The slots just after a response
//! are therefore often not in transit, so the node waits only a heartbeat interval for them. With a
//! longer wait, it could be far behind again, and would never rejoin the stream of proposals.

use super::ballot::{NodeId, Slot};
use super::configuration::ConfigurationNumber;
use super::effects::{Effects, LogRead, Offence};
use super::lanes::BULK_BYTES;
use super::learner::Tail;
use super::message::{Entry, Statement, Value};
use super::proposer::BATCHES_IN_FLIGHT_MAX;
use super::replica::Replica;
use super::timing::Timing;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The maximum number of times that the timeout doubles as successive peers fail to respond.
const DOUBLINGS_MAX: u32 = 3;

/// The maximum number of chunks, of about 1 MiB each, in a response.
///
/// One chunk would be too few. With a round trip of 80 ms it gives only 12 MiB/s, and the node
/// would never catch up with a leader that writes faster. Four chunks are still few enough to read
/// from disk within a heartbeat interval, even with a cold cache.
const CHUNKS_MAX: u32 = 4;

/// A fetch response is considered lost once this many large batches of newer proposals have arrived
/// while the node waits for it.
///
/// The first few batches prove nothing, because the leader may have sent them before it received
/// the fetch request. Any further batch was sent after the response. Large messages arrive in
/// order, so the response should have arrived by then.
const OVERTAKEN_MAX: usize = 2 * BATCHES_IN_FLIGHT_MAX;

/// The state of a node's catch-up.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub(super) struct CatchUp {
    /// Ticks until the next fetch request.
    pub(super) left: u32,
    /// The first slot that the active fetch is waiting for, or 0 if no fetch is active. It advances
    /// as chunks arrive.
    pub(super) requested: Slot,
    /// The slot at which the last request started. Unlike `requested`, it does not advance.
    since: Slot,
    /// The peer to which the last request was sent. `fetch` treats another request for slot
    /// `requested` as a retry and moves on to the next peer, unless this field is cleared first.
    from: Option<NodeId>,
    /// The number of peers that have been tried for slot `requested`.
    sources: usize,
    /// Whether the response's final chunk has arrived. Earlier chunks may still be in transit.
    ended: bool,
    /// The first slot after the entries that the last useful response supplied.
    after_response: Slot,
    /// The end of the chosen prefix at the last tick.
    known: Slot,
    /// Ticks since the last request was sent or the last chunk arrived.
    age: u32,
    /// The part of `age` during which the response did not seem to be in transit. Only this time
    /// counts towards the timeout.
    silent: u32,
    /// Like `silent`, but not reset when a request is retried. It is reset only when a chunk
    /// arrives, or when a new request follows a complete response.
    quiet: u32,
    /// The longest silence before a recent chunk, in ticks. The fetch timeout grows with this
    /// value. Ticks during which data was arriving do not count. Otherwise, after one slow
    /// transfer, the node would wait just as long for a response that has been lost.
    chunk_ticks: u32,
    /// The peers that have been slow during the current catch-up, each with the number of ticks
    /// that it takes to deliver a chunk.
    slow_sources: BTreeMap<NodeId, u32>,
    /// Whether the node has been fully caught up at some time since its last fetch request. If so,
    /// the entries that it lacks now are recent, and the leader may still be sending them.
    was_up_to_date: bool,
    /// Evidence that the missing entries were lost, as `(slot, count)`. `count` large batches for
    /// slots above `slot` have arrived, although they should have come after the missing entries.
    overtaken: (Slot, usize),
    /// The last peer that reported having truncated the requested entries, and the first slot that
    /// its log still holds.
    pub(super) truncated: Option<(NodeId, Slot)>,
}

/// The node switches peers when the silence is this many times as long as before recent chunks.
const CHUNK_TIMEOUT_FACTOR: u32 = 2;

/// The upper limit on `CatchUp::chunk_ticks`, as a multiple of the request timeout. The wait for a
/// chunk grows with `chunk_ticks`, so without a limit the node could wait very long for a peer that
/// has died.
const CHUNK_TIMEOUTS_MAX: u32 = 16;

/// When a chunk arrives sooner than `CatchUp::chunk_ticks` predicts, that estimate shrinks by at
/// most the fraction `1 / CHUNK_TICKS_DECAY`.
const CHUNK_TICKS_DECAY: u32 = 8;

/// How many times as fast as the current, slow peer another peer must be for the node to switch to
/// it. This requirement does not apply to a peer whose speed has not been measured yet.
const SPEEDUP_MIN: u32 = 4;

/// A chunk of chosen entries in a peer's response.
pub(super) struct FetchedChunk<V> {
    pub(super) first: Slot,
    pub(super) entries: Vec<Arc<Entry<V>>>,
    /// The end of the sender's chosen prefix.
    pub(super) chosen: Slot,
    /// Whether another chunk follows without a further request.
    pub(super) more: bool,
    /// The first slot that the sender's log holds.
    pub(super) truncation_point: Slot,
}

impl<V> FetchedChunk<V> {
    /// Returns the slot after the last entry, or `None` if the chunk is malformed.
    fn end(&self) -> Option<Slot> {
        let end = self.first.0.checked_add(self.entries.len() as u64)?;
        // A response must not contain entries beyond the sender's chosen prefix. An empty response
        // is exempt, because a peer sends one if it is further behind than this node.
        let is_beyond = || !self.entries.is_empty() && end - 1 > self.chosen.0;
        (self.first.0 != 0 && !is_beyond()).then_some(Slot(end))
    }
}

impl<V: Value> Replica<V> {
    /// Advances the timers, and sends a fetch request if the node is behind and has waited enough.
    pub(super) fn tick_catch_up(&mut self, effects: &mut Effects<V>) {
        if self.is_client() && !self.is_outdated() {
            // A member without a Paxos role needs the log only to learn new configurations.
            self.catch_up.age = 0;
            return;
        }
        self.catch_up.age = self.catch_up.age.saturating_add(1);
        let is_in_transit = self.is_in_transit();
        for ticks in [&mut self.catch_up.silent, &mut self.catch_up.quiet] {
            *ticks = ticks.saturating_add(u32::from(!is_in_transit));
        }
        let chosen_before = std::mem::replace(&mut self.catch_up.known, self.learner.chosen());
        let has_advanced = self.learner.chosen() > chosen_before;
        let source = if planted!(NeverCatchesUp) { None } else { self.learner.behind() };
        let Some(source) = source else {
            // No peer has reported a chosen slot that this node lacks.
            if self.learner.chosen() >= self.catch_up.requested {
                self.catch_up.requested = Slot(0);
            }
            self.catch_up.left = self.fetch_timeout();
            self.catch_up.overtaken = (self.learner.chosen().next(), 0);
            self.catch_up.was_up_to_date = true;
            self.catch_up.slow_sources.clear();
            return;
        };
        if has_advanced {
            self.catch_up.overtaken = (self.catch_up.overtaken.0.max(self.learner.chosen()), 0);
        }
        if has_advanced || self.is_in_transit() {
            self.catch_up.left = self.fetch_timeout();
            return;
        }
        // The timeouts may have become shorter since the request was sent.
        self.catch_up.left = self.catch_up.left.min(self.fetch_timeout());
        let is_gone = |from: NodeId| self.unreachable.contains(&from);
        if self.catch_up.requested.0 != 0 && self.catch_up.from.is_some_and(is_gone) {
            // The peer is unreachable, so retry now. Also subtract it from the number of peers
            // tried, because that number is compared with the number of reachable peers below.
            self.catch_up.left = 0;
            self.catch_up.sources = self.catch_up.sources.saturating_sub(1);
        }
        if self.catch_up.left > 0 {
            self.catch_up.left -= 1;
            return;
        }
        // Members without a role stagger their first requests, and avoid fetching from the leader
        // (see `source_for_client` below), because hundreds of them may be behind at once.
        if self.catch_up.requested.0 == 0 && self.delays_fetch(self.catch_up.age) {
            return;
        }
        let first = self.learner.chosen().next();
        if self.catch_up.requested == first && self.catch_up.sources >= self.log_peers().count() {
            // Every peer has been tried, and none supplied the slot. Discard the report that the
            // slot is chosen. If the report was true, a peer will repeat it.
            self.learner.forget_report();
            self.catch_up.requested = Slot(0);
            self.catch_up.left = self.fetch_timeout();
            return;
        }
        // The report may come from this node's own vote, if that vote completed a quorum.
        let source = if source == self.id { self.default_source() } else { Some(source) };
        if let Some(source) = source {
            self.fetch(self.source_for_client(source), first, effects);
        }
    }

    /// Returns the leader if it is a reachable peer, and otherwise any reachable peer with a log.
    fn default_source(&self) -> Option<NodeId> {
        let leader = self.election.leader().map(|(leader, _)| leader);
        self.log_peers().find(|peer| Some(*peer) == leader).or_else(|| self.log_peers().next())
    }

    /// Returns whether the first missing slot is probably in transit or queued at its sender.
    fn is_in_transit(&self) -> bool {
        let CatchUp { requested, from, ended, was_up_to_date, overtaken: (_, batches), .. } =
            self.catch_up;
        let is_arriving = if requested.0 == 0 {
            was_up_to_date && batches == 0 && self.are_proposals_arriving()
        } else {
            !ended && batches < OVERTAKEN_MAX && from.is_some_and(|it| self.lanes.is_arriving(it))
        };
        is_arriving && !planted!(AsksWhileBytesArrive)
    }

    /// Returns whether the leader may have sent the first missing slot only to other nodes. That is
    /// the case if the slot directly follows a response, and no large message is arriving.
    fn may_have_been_skipped(&self) -> bool {
        self.catch_up.after_response == self.learner.chosen().next()
            && !self.is_client()
            && !self.are_proposals_arriving()
    }

    /// Returns whether a large message is arriving from the leader or from this node's relay.
    fn are_proposals_arriving(&self) -> bool {
        let leader = self.election.leader().map(|(leader, _)| leader);
        [leader, self.relay()].into_iter().flatten().any(|peer| self.lanes.is_arriving(peer))
    }

    /// Counts a proposed batch if it is large and has overtaken the missing entries.
    pub(super) fn record_overtaking(&mut self, first: Slot, entries: &[Arc<Entry<V>>]) {
        let (after, batches) = &mut self.catch_up.overtaken;
        if first > *after
            && self.learner.behind().is_some()
            && entries.iter().map(|entry| entry.weight()).sum::<usize>() >= BULK_BYTES
        {
            *batches += 1;
        }
    }

    /// Records the end of a peer's chosen prefix, and the number of its newest configuration.
    ///
    /// A node usually learns from heartbeats that it is behind. But it rejects heartbeats from
    /// unknown members, such as a peer that was added by a configuration that this node has missed.
    /// This function covers that case.
    pub fn on_peer_progress(&mut self, by: NodeId, chosen: Slot, newest: ConfigurationNumber) {
        self.learner.on_report(by, chosen);
        self.newest_reported = self.newest_reported.max(newest);
    }

    /// Returns whether this node has all slots below `first_unchosen`, or can fetch them from
    /// `peer`.
    ///
    /// A candidate ignores the peer's promise otherwise, which is as safe as losing the message.
    /// The promise would make it wait for those slots, although a quorum of other acceptors may be
    /// able to recover them from their votes.
    pub(super) fn can_catch_up_with(&self, peer: NodeId, first_unchosen: Slot) -> bool {
        first_unchosen <= self.learner.chosen().next() || !self.is_cut_off_from(peer)
    }

    /// Returns whether a peer has reported a configuration that this node does not know.
    pub fn is_outdated(&self) -> bool {
        self.newest_reported > self.configurations.newest().number
    }

    /// Fetches the entries after an installed snapshot from the peer that sent the snapshot. Only
    /// that peer is sure to have kept them. Other peers may have truncated them during the
    /// transfer, which would force another snapshot transfer.
    pub fn fetch_after_snapshot(&mut self, source: NodeId, effects: &mut Effects<V>) {
        if self.learner.behind().is_some() && (!self.is_client() || self.is_outdated()) {
            // This is not a retry, so `fetch` must not skip to another peer.
            self.catch_up.from = None;
            self.fetch(source, self.learner.chosen().next(), effects);
        }
    }

    /// Requests the chosen entries starting at `first` from `source`. If the same request has
    /// already gone unanswered, it is sent to the next peer instead. The previous peer may be down,
    /// or unable to read the entries from disk even though it reports the highest chosen slot.
    pub(super) fn fetch(&mut self, source: NodeId, first: Slot, effects: &mut Effects<V>) {
        let failed = if self.catch_up.requested == first { self.catch_up.from } else { None };
        let next = failed.and_then(|failed| {
            let after = self.log_peers().find(|id| *id > failed);
            after.or_else(|| self.log_peers().next())
        });
        let source = next.unwrap_or(source);
        let sources = match failed {
            Some(_) => self.catch_up.sources + 1,
            // Count `source` among the peers tried only if it holds a log. A member without a Paxos
            // role does not.
            None => usize::from(self.log_peers().any(|id| id == source)),
        };
        self.catch_up = CatchUp {
            left: 0,
            requested: first,
            since: first,
            from: Some(source),
            sources,
            ended: false,
            known: self.learner.chosen(),
            age: 0,
            silent: 0,
            was_up_to_date: false,
            overtaken: (self.learner.newest_chosen(), 0),
            slow_sources: std::mem::take(&mut self.catch_up.slow_sources),
            quiet: if self.catch_up.ended { 0 } else { self.catch_up.quiet },
            ..self.catch_up
        };
        self.catch_up.left = self.fetch_timeout();
        effects.send(source, Statement::Fetch { first });
    }

    /// Returns the ticks to wait before sending a fetch request.
    ///
    /// The wait is longer before a retry than before the first request. On a slow link, a large
    /// chunk can take longer than the normal request timeout. An early retry would produce a second
    /// response, which would take half of the bandwidth from the first.
    fn fetch_timeout(&self) -> u32 {
        let CatchUp { requested, sources, chunk_ticks, .. } = self.catch_up;
        let Timing { request, heartbeat, .. } = self.election.timing();
        if requested.0 == 0 {
            return if self.may_have_been_skipped() { heartbeat.min(request) } else { request };
        }
        // Double the timeout for each peer tried. The peers may only seem unresponsive because this
        // node's own link is slow.
        let doublings = u32::try_from(sources).unwrap_or(u32::MAX).clamp(1, DOUBLINGS_MAX + 1) - 1;
        let chunk_ticks = if planted!(FetchedTwiceAtOnce) { 0 } else { chunk_ticks };
        request.saturating_mul(1 << doublings).max(chunk_ticks.saturating_mul(CHUNK_TIMEOUT_FACTOR))
    }

    /// Responds to a peer's request for the chosen entries from slot `first` on.
    pub(super) fn on_fetch(
        &mut self,
        from: NodeId,
        mut first: Slot,
        effects: &mut Effects<V>,
    ) -> Result<(), Offence> {
        if first.0 == 0 {
            return Err(Offence::Malformed);
        }
        let chosen = self.learner.chosen();
        let truncation_point = self.truncation_point;
        if first < truncation_point {
            let entries = Vec::new();
            let more = false;
            let truncated = Statement::Fetched { first, entries, chosen, truncation_point, more };
            self.outbox(effects).send(from, truncated);
            return Ok(());
        }
        // Members without a role get one chunk at a time. Hundreds of them may fetch after a
        // membership change, and every queued response uses memory on this node.
        let takes_part = self.configurations.participants().contains(&from);
        let chunks = if takes_part { CHUNKS_MAX } else { 1 };
        // A leader has sent the slots from `leading.start` on as proposals, so it omits them.
        let last = match self.proposer.as_mut().and_then(|it| it.leading_mut()) {
            Some(leading) if takes_part && first < leading.start => leading.start.previous(),
            _ => chosen,
        };
        for chunks_after in (0..chunks).rev() {
            let Tail::Entries(entries) = self.learner.tail(first, last) else {
                effects.read_log(LogRead {
                    to: from,
                    first,
                    chosen: last,
                    pieces: chunks_after + 1,
                });
                break;
            };
            let next = Slot(first.0.saturating_add(entries.len() as u64));
            let more = chunks_after > 0 && !entries.is_empty() && next <= last;
            let fetched = Statement::Fetched { first, entries, chosen, truncation_point, more };
            self.outbox(effects).send(from, fetched);
            if !more {
                break;
            }
            first = next;
        }
        Ok(())
    }

    /// Stores a chunk of chosen entries, and requests more if the response is complete.
    pub(super) fn on_fetched(
        &mut self,
        from: NodeId,
        chunk: FetchedChunk<V>,
        effects: &mut Effects<V>,
    ) -> Result<(), Offence> {
        let end = chunk.end().ok_or(Offence::Malformed)?;
        let FetchedChunk { first, entries, chosen, more, truncation_point } = chunk;
        self.learner.on_report(from, chosen);
        if self.learner.chosen().next() < truncation_point {
            if self.catch_up.from == Some(from) && self.return_to_slow_source(from, effects) {
                return Ok(());
            }
            self.catch_up.truncated = Some((from, truncation_point));
        }
        let missing_before = self.learner.first_missing();
        self.learner.on_fetched(first, &entries, self.configurations.window());
        if more && first > self.learner.first_missing() && self.relay() == Some(from) {
            // This chunk comes from the relay, the peer through which this node reaches the leader.
            // The relay sent it without a request, and there is a gap before it, so it has
            // overtaken the missing entries. Unlike a batch of proposals, a chunk counts even if it
            // is small, because chunks of all sizes arrive in order.
            let (after, batches) = &mut self.catch_up.overtaken;
            *batches += usize::from(first > *after);
            return Ok(());
        }
        // Late entries from a previously tried peer are stored, but must not trigger a new request,
        // which would fetch duplicates over a saturated link. Only the last peer asked is awaited.
        let CatchUp { requested, since, ended, .. } = self.catch_up;
        let is_awaited = self.catch_up.from == Some(from) && (requested.0 != 0 || !ended);
        let is_response = is_awaited && !entries.is_empty();
        let missing = self.learner.first_missing();
        if is_response && first < since {
            self.on_stale_chunk(missing);
            return Ok(());
        }
        let took = self.catch_up.age;
        if is_response {
            // Reactivate the fetch if `requested` was reset to 0 before the response ended.
            self.catch_up.requested = requested.max(since);
            self.record_chunk(self.catch_up.silent);
            if missing > missing_before && end == missing {
                self.catch_up.after_response = missing;
            }
        }
        self.catch_up.ended |= !more && (is_response || planted!(FetchedTwiceAtOnce));
        if missing > chosen && is_response {
            // The peer has no more entries.
            self.catch_up.requested = Slot(0);
        }
        if self.catch_up.requested.0 == 0 || missing > chosen {
            return Ok(());
        }
        if self.catch_up.ended && missing > self.catch_up.since {
            // The response is complete and made progress, so the next request is not a retry.
            self.catch_up.from = None;
            let source = self.fastest_source(from, took);
            self.fetch(source, missing, effects);
        } else if missing > self.catch_up.requested {
            // More chunks of this response are on their way. Wait for them without sending a new
            // request, and restart the timeout.
            self.catch_up.requested = missing;
            self.catch_up.sources = 1;
            self.catch_up.left = self.fetch_timeout();
        }
        Ok(())
    }

    /// Selects the peer for the next request. `last` is the peer that has just responded, and
    /// `chunk_ticks` is the number of ticks that its final chunk took.
    ///
    /// Call this only after a complete response. After a switch in the middle of a response, both
    /// peers would send the same entries.
    fn fastest_source(&mut self, last: NodeId, chunk_ticks: u32) -> NodeId {
        if chunk_ticks < self.stalled_after() / 2 {
            return last;
        }
        self.catch_up.slow_sources.insert(last, chunk_ticks);
        let measured = &self.catch_up.slow_sources;
        let is_faster =
            |id: &NodeId| measured.get(id).is_none_or(|it| *it <= chunk_ticks / SPEEDUP_MIN);
        let next = self.log_peers().find(is_faster).unwrap_or(last);
        // Mark the new peer as slow until it is measured. If it never responds, the mark keeps it
        // from being selected again.
        self.catch_up.slow_sources.entry(next).or_insert(chunk_ticks);
        next
    }

    /// Switches back to a slow peer, because the supposedly faster peer `tried` has already
    /// truncated the missing entries. The slow peer may still have them, which avoids a snapshot
    /// transfer. Returns whether a request was sent.
    fn return_to_slow_source(&mut self, tried: NodeId, effects: &mut Effects<V>) -> bool {
        let sources = &mut self.catch_up.slow_sources;
        let Some(chunk_ticks) = sources.get_mut(&tried) else { return false };
        // `u32::MAX` marks a peer that cannot supply the entries.
        *chunk_ticks = u32::MAX;
        let usable = sources.iter().filter(|(_, chunk_ticks)| **chunk_ticks < u32::MAX);
        let Some((source, _)) = usable.min_by_key(|(_, chunk_ticks)| **chunk_ticks) else {
            return false;
        };
        let source = *source;
        self.catch_up.from = None;
        self.fetch(source, self.learner.chosen().next(), effects);
        true
    }

    /// Handles a late chunk that responds to an earlier request to the same peer.
    ///
    /// The response to the latest request is queued behind this chunk, so the node keeps waiting. A
    /// new request would only add duplicates to a saturated link, and would rely on this chunk's
    /// outdated information about the peer's log.
    fn on_stale_chunk(&mut self, missing: Slot) {
        self.record_chunk(self.catch_up.quiet);
        self.catch_up.requested = self.catch_up.requested.max(missing);
        self.catch_up.sources = 1;
        self.catch_up.left = self.fetch_timeout();
    }

    /// Updates the timers and the speed estimate for a chunk that followed `ticks` of silence.
    fn record_chunk(&mut self, ticks: u32) {
        let longest = self.election.timing().request.saturating_mul(CHUNK_TIMEOUTS_MAX);
        let CatchUp { age, silent, quiet, chunk_ticks, .. } = &mut self.catch_up;
        (*age, *silent, *quiet) = (0, 0, 0);
        *chunk_ticks =
            ticks.min(longest).max(*chunk_ticks - chunk_ticks.div_ceil(CHUNK_TICKS_DECAY));
    }

    /// Returns the reachable peers that hold a log, ordered by ID.
    pub(super) fn log_peers(&self) -> impl Iterator<Item = NodeId> {
        let holders = self.configurations.participants().iter().copied();
        holders.filter(|id| *id != self.id && !self.unreachable.contains(id))
    }
}

impl CatchUp {
    /// Resets the backoff when a link comes up, because the outage that kept peers from responding
    /// has ended.
    pub(super) fn linked(&mut self) {
        self.sources = self.sources.min(1);
    }
}
