//! The pending reads and writes of this node's clients.
//!
//! A client never gets a "not the leader" error. Instead, its request stays here until it completes
//! or its deadline passes, and is resubmitted when the leader changes or a response is overdue.
//! Resubmitting is safe because a write keeps its session and sequence number.
//!
//! A write is *held* until it fits into the write window, which limits the writes in flight. It is
//! then *submitted* to the leader. A write that times out without ever being submitted was
//! definitely not applied, whereas a submitted write may have been applied. Only this module tracks
//! that difference.

use super::latencies::{Latencies, RequestStats};
use super::pools;
use super::table::{Expiring, Table};
use super::write_window::{Demand, WriteWindow};
use crate::node::state::caller::Caller;
use crate::node::state::events::{Read, RequestError, Write};
use crate::node::state::world::TICK;
use crate::tenants::Resource;
use crate::tenants::fair_queue::FairQueue;
use crate::tenants::pool::with_reserve;
use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_core::paxos::depths::Depth;
use paxos_ssh_core::paxos::effects::ConfirmedRead;
use paxos_ssh_core::paxos::lanes::BULK_BYTES;
use paxos_ssh_core::store::cost::LARGE_WORK;
use paxos_ssh_core::store::sessions::REQUEST_ID_PROPOSED_MAX;
use std::collections::BTreeMap;
use std::time::Duration;

/// The maximum number of pending writes on one node, over all users.
pub(crate) const WRITES_WAITING_MAX: usize = with_reserve(pools::WRITES_MAX);

/// The maximum total size of pending writes. Small writes are exempt from `pools::BYTES_MAX`, so
/// this allows an extra 8 MiB for them.
const WRITES_WAITING_BYTES_MAX: usize = with_reserve(pools::BYTES_MAX) + (8 << 20);

/// The maximum number of pending reads. It is twice the limit for local clients, to leave room for
/// the reads that other nodes forward.
pub(crate) const READS_WAITING_MAX: usize = 2 * with_reserve(pools::READS_MAX);

/// A write with a request id must be proposed within this time of its arrival, even if its deadline
/// is later. After that, the store might have forgotten the id, and would miss a duplicate.
const ID_WRITE_AGE_MAX: Duration = Duration::from_nanos(REQUEST_ID_PROPOSED_MAX);

/// How many times the retry interval of a write may double.
const RETRY_DOUBLINGS_MAX: u32 = 2;

/// Caps the measured time for sending a large write to the leader, at 10 µs per byte (100 KB/s).
/// The measurement can be too high, because it includes the time for other writes on the same
/// connection.
const DELIVERY_PER_BYTE_MAX: Duration = Duration::from_micros(10);

/// The key that a node without a store reads as its health probe. The key need not exist.
pub(crate) const PROBE_KEY: &[u8] = b"\0probe";

/// A pending write.
pub(crate) struct WaitingWrite {
    pub(crate) write: Write,
    arrived: Duration,
    pub(super) demand: Demand,
    /// When the write entered the write window, or `None` while it is held. After an election, this
    /// is set to the time of the election.
    entered: Option<Duration>,
    /// The write's sequence number, once a session is open.
    pub(crate) sequence: Option<u64>,
    /// How many times the write was submitted, not counting attempts that were rejected.
    pub(super) attempts: u32,
    /// When the write was last submitted.
    pub(crate) tried: Option<Duration>,
    /// For a large write: when it was last submitted, and how long it then took to reach the
    /// leader.
    delivery: Option<(Duration, Duration)>,
    /// When the write was first submitted, under any sequence number.
    pub(super) first_tried: Option<Duration>,
    /// Whether the write was submitted while this node was campaigning. The local proposer then
    /// holds it, and proposes it after winning.
    pub(super) awaits_election: bool,
}

impl WaitingWrite {
    /// Returns whether the write is waiting for capacity in the window.
    pub(super) fn is_held(&self) -> bool {
        self.entered.is_none()
    }

    pub(super) fn timeout(&self) -> Duration {
        self.write.deadline.saturating_sub(self.arrived)
    }

    /// See [`Requests::lost_writes`]. Called only while no messages to the leader are queued.
    fn seems_lost(&mut self, timeout: Duration, copies: u32, now: Duration) -> bool {
        if self.awaits_election {
            return false;
        }
        let Some(tried) = self.tried else { return false };
        let doublings = self.attempts.saturating_sub(1).min(RETRY_DOUBLINGS_MAX);
        let doublings = if planted!(ForwardedTwiceAtOnce) { 0 } else { doublings };
        let waited = now.saturating_sub(tried);
        self.delivery = self.delivery.filter(|(submitted, _)| *submitted == tried);
        // The send queue is empty, so record a large write as delivered. Wait one tick before doing
        // so, because a write that was just submitted may not have entered the queue yet.
        if self.demand.bytes >= BULK_BYTES && waited > TICK {
            let delivery_max = DELIVERY_PER_BYTE_MAX * self.demand.bytes as u32;
            self.delivery.get_or_insert((tried, waited.min(delivery_max)));
        }
        let replication_time =
            self.delivery.map_or(Duration::ZERO, |(_, took)| took * (1 + copies));
        waited >= replication_time.max(timeout * (1 << doublings))
    }

    /// Returns whether more than half of the write's timeout has passed.
    pub(crate) fn is_late(&self, now: Duration) -> bool {
        now.saturating_sub(self.arrived) > self.timeout() / 2
    }

    /// Returns the latest time at which the write may be proposed.
    pub(super) fn propose_by(&self) -> Duration {
        if self.write.request_id.is_some() {
            self.write.deadline.min(self.arrived + ID_WRITE_AGE_MAX)
        } else {
            self.write.deadline
        }
    }

    /// Returns whether the write has a request id and is older than `ID_WRITE_AGE_MAX`.
    fn is_too_old(&self, now: Duration) -> bool {
        let age = now.saturating_sub(self.arrived);
        self.write.request_id.is_some() && age >= ID_WRITE_AGE_MAX
    }

    /// Returns whether the write may be submitted.
    pub(super) fn may_submit(&self, now: Duration) -> bool {
        !self.is_held() && !self.is_too_old(now)
    }
}

impl Expiring for WaitingWrite {
    const NAME: &'static str = "writes waiting";
    const WAITING_MAX: usize = WRITES_WAITING_MAX;

    /// Returns whether the write should fail now: its deadline has passed, or it can never be
    /// proposed.
    fn is_expired(&self, now: Duration) -> bool {
        self.write.deadline <= now || (self.attempts == 0 && self.is_too_old(now))
    }
}

/// A group of reads that share one read-index request.
struct WaitingReads {
    reads: Vec<Read>,
    /// Whether the group is a health probe. Probes are excluded from request limits and metrics.
    is_probe: bool,
    first_tried: Option<Duration>,
    tried: Option<Duration>,
    /// The read index: the slot that must be applied before the reads are served. If retries return
    /// several indexes, each is valid, so the smallest is kept.
    index: Option<Slot>,
}

/// A write that is waiting for capacity in the window.
struct QueuedWrite {
    token: u64,
    demand: Demand,
}

/// The pending reads and writes.
#[derive(Default)]
pub(crate) struct Requests {
    /// The counter for *tokens*, which identify requests. It starts at a random value, so that a
    /// late response to a request from before a restart matches no new request.
    next_token: u64,
    pub(crate) writes: Table<WaitingWrite>,
    write_bytes: usize,
    growth: u64,
    window: WriteWindow,
    /// The writes that are waiting for capacity in the window. Their tokens give the order of
    /// arrival.
    held: FairQueue<QueuedWrite>,
    /// Maps each sequence number to the token of its write.
    by_sequence: BTreeMap<u64, u64>,
    /// The reads that have arrived since the last read-index request.
    new_reads: Vec<Read>,
    read_groups: BTreeMap<u64, WaitingReads>,
    reads: usize,
    /// The number of reads that have been queued since the node started.
    pub(crate) reads_total: u64,
    /// Statistics for choosing the best leader. The site survey takes and resets them.
    pub(crate) arrived: RequestStats,
    pub(crate) latencies: Latencies,
}

/// Builds the overload error for a write that was never submitted, or whose submission was
/// rejected.
pub(crate) fn overloaded(caller: &Caller) -> RequestError {
    caller.activity().refused(Resource::Writes);
    let why = "the write timed out because the cluster is overloaded; nothing was applied: write \
        less at once, or raise --timeout";
    RequestError::Busy(why.to_owned())
}

/// Returns whether the window applies to this write. Administrative operations bypass it, because
/// an operator must be able to revoke an SSH key during an overload.
fn is_limited(write: &Write) -> bool {
    write.operation.properties().is_some()
}

impl Requests {
    /// Creates empty queues. The first token is derived from `base`, which must be random.
    pub(crate) fn new(base: u64) -> Requests {
        // Halve the base so that the counter cannot overflow.
        Requests { next_token: base >> 1, ..Requests::default() }
    }

    fn token(&mut self) -> u64 {
        self.next_token += 1;
        self.next_token
    }

    /// Returns the number of pending requests.
    pub(crate) fn pending(&self) -> usize {
        self.writes.len() + self.reads
    }

    /// Returns the most memory that the pending writes can add to the store.
    pub(crate) fn growth(&self) -> u64 {
        self.growth
    }

    /// Returns the size and the limit of each queue.
    pub(crate) fn depths(&self) -> [Depth; 3] {
        [
            self.writes.depth(),
            Depth::new("bytes of writes waiting", self.write_bytes, WRITES_WAITING_BYTES_MAX),
            Depth::new("reads waiting", self.reads, READS_WAITING_MAX),
        ]
    }

    /// Returns whether a write arriving now would probably be held too long to meet its deadline.
    pub(super) fn would_be_late(&self, write: &Write, now: Duration) -> bool {
        let oldest_held =
            self.held.first_of(write.caller.lane()).and_then(|held| self.writes.get(&held.token));
        let waited = oldest_held.map(|held| now.saturating_sub(held.arrived));
        is_limited(write)
            && waited.is_some_and(|waited| now + waited + self.window.needed() > write.deadline)
    }

    /// Sets whether expensive writes must wait, because the store has just applied another
    /// expensive write.
    pub(crate) fn set_cooldown(&mut self, in_cooldown: bool) {
        self.window.in_cooldown = in_cooldown;
    }

    /// Returns whether to start a linearizable read in order to free capacity in the write window.
    ///
    /// A write that timed out still occupies the window, because it may be waiting in the log to be
    /// applied. Once a later linearizable read completes, a store has applied that backlog, and the
    /// write can leave the window.
    pub(crate) fn begin_clearing(&mut self) -> bool {
        !self.held.is_empty() && self.window.begin_clearing()
    }

    /// Records the end of the read that `begin_clearing` requested.
    pub(crate) fn end_clearing(&mut self, has_response: bool) {
        self.window.end_clearing(has_response);
    }

    /// Fails with `busy` if the queue has no capacity for another write.
    pub(super) fn check_capacity(&self, demand: Demand) -> Result<(), RequestError> {
        if self.writes.is_full() || self.write_bytes + demand.bytes > WRITES_WAITING_BYTES_MAX {
            return Err(RequestError::Busy(format!(
                "{} writes are already queued on this node; nothing was applied, try again shortly",
                self.writes.len()
            )));
        }
        Ok(())
    }

    /// Queues a write. Returns its token if it may be submitted immediately.
    pub(super) fn push_write(
        &mut self,
        write: Write,
        demand: Demand,
        now: Duration,
    ) -> Option<u64> {
        write.caller.activity().worked(demand.work);
        self.arrived.writes += 1;
        self.write_bytes += demand.bytes;
        self.growth += demand.growth;
        let token = self.token();
        let may_submit = (self.held.is_empty() && self.window.fits(demand)) || !is_limited(&write);
        if may_submit {
            self.window.enter(demand);
        } else {
            self.held.push(write.caller.lane(), token, QueuedWrite { token, demand });
        }
        let waiting = WaitingWrite {
            write,
            arrived: now,
            demand,
            entered: may_submit.then_some(now),
            sequence: None,
            attempts: 0,
            tried: None,
            delivery: None,
            first_tried: None,
            awaits_election: false,
        };
        self.writes.insert(token, waiting);
        may_submit.then_some(token)
    }

    /// Returns the next held write that may be submitted. Refuses held writes that are too close to
    /// their deadline.
    pub(super) fn next_held(&mut self, now: Duration) -> Option<u64> {
        while self.window.has_capacity() && !self.held.is_empty() {
            let QueuedWrite { token, demand } =
                self.held.pop_if(|held| self.window.fits(held.demand))?;
            let waiting = self.writes.get_mut(&token).expect("a queued write is in the table");
            if now + self.window.needed() <= waiting.write.deadline {
                waiting.entered = Some(now);
                self.window.enter(demand);
                return Some(token);
            }
            if let Some(late) = self.take_write(token) {
                (late.write.reply)(Err(overloaded(&late.write.caller)));
            }
        }
        None
    }

    /// Removes a write that has completed or timed out. The caller must reply to the client.
    ///
    /// If the write was submitted, its latency is recorded for deciding which node should lead. The
    /// latency is also used to resize the write window, except for a very expensive write, whose
    /// latency would be misleading.
    pub(super) fn end_write(&mut self, token: u64, now: Duration) -> Option<WaitingWrite> {
        let waiting = self.writes.get(&token)?;
        if waiting.attempts > 0
            && let Some(entered) = waiting.entered
        {
            let took = now.saturating_sub(entered);
            if waiting.demand.work > LARGE_WORK {
                self.arrived.expensive_write_times.add(took);
            } else {
                self.arrived.write_times.add(took);
                self.window.measure(waiting.demand.cost, took, waiting.timeout());
                self.latencies.write = self.latencies.write.max(Some(took));
            }
        }
        self.take_write(token)
    }

    /// Queues a read, or replies with `busy` if the queue is full.
    pub(crate) fn push_read(&mut self, read: Read) {
        if self.reads >= READS_WAITING_MAX {
            (read.reply)(Err(RequestError::Busy(format!(
                "{} reads are already queued on this node; try again shortly",
                self.reads
            ))));
            return;
        }
        self.reads += 1;
        self.reads_total += 1;
        self.arrived.reads += 1;
        self.new_reads.push(read);
    }

    /// Queues a health probe of this node or of a peer. It is submitted on the next tick.
    pub(crate) fn push_probe(&mut self, read: Read) {
        if self.read_groups.len() >= READS_WAITING_MAX {
            return self.push_read(read);
        }
        self.add_group(vec![read], true);
    }

    /// Returns whether the oldest pending probe has no read index yet.
    pub(crate) fn is_probe_unconfirmed(&self) -> bool {
        self.read_groups.values().find(|group| group.is_probe).is_some_and(|it| it.index.is_none())
    }

    fn add_group(&mut self, reads: Vec<Read>, is_probe: bool) -> u64 {
        let token = self.token();
        let group = WaitingReads { reads, is_probe, first_tried: None, tried: None, index: None };
        self.read_groups.insert(token, group);
        token
    }

    /// Returns how long the oldest pending write has been in the write window.
    pub(crate) fn oldest_write_waited(&self, now: Duration) -> Duration {
        let oldest = self.writes.values().next().filter(|waiting| waiting.attempts > 0);
        now.saturating_sub(oldest.and_then(|waiting| waiting.entered).unwrap_or(now))
    }

    /// Groups the reads that have arrived since the last call, and returns the group's token.
    pub(super) fn group_reads(&mut self) -> Option<u64> {
        if self.new_reads.is_empty() {
            return None;
        }
        let reads = std::mem::take(&mut self.new_reads);
        Some(self.add_group(reads, false))
    }

    /// Marks a group of reads as submitted. Returns false if the group is no longer pending.
    pub(super) fn try_reads(&mut self, token: u64, now: Duration) -> bool {
        let Some(group) = self.read_groups.get_mut(&token) else { return false };
        group.tried = Some(now);
        group.first_tried.get_or_insert(now);
        true
    }

    /// Records the read index that the leader returned for a group of reads.
    pub(crate) fn confirmed(&mut self, read: ConfirmedRead) {
        if let Some(group) = self.read_groups.get_mut(&read.token.0) {
            group.index = Some(group.index.map_or(read.index, |index| index.min(read.index)));
        }
    }

    /// Assigns a sequence number to a write.
    pub(crate) fn set_sequence(&mut self, token: u64, sequence: u64) {
        if let Some(waiting) = self.writes.get_mut(&token) {
            waiting.sequence = Some(sequence);
            self.by_sequence.insert(sequence, token);
        }
    }

    /// Returns whether any pending write has been submitted.
    pub(super) fn has_submitted(&self) -> bool {
        self.writes.values().any(|waiting| waiting.attempts > 0)
    }

    /// Removes all writes that were submitted under the current session. The caller must reply to
    /// them. A write that was submitted only under an earlier session stays pending, because it is
    /// known not to have been executed (see [`Requests::clear_sequences`]).
    pub(super) fn take_submitted(&mut self) -> Vec<WaitingWrite> {
        let is_submitted =
            |waiting: &WaitingWrite| waiting.attempts > 0 && waiting.sequence.is_some();
        let tokens = self.writes.tokens(is_submitted);
        tokens.into_iter().filter_map(|token| self.take_write(token)).collect()
    }

    /// Clears all sequence numbers. The caller must ensure that no pending write was, or will be,
    /// executed under its old number.
    pub(super) fn clear_sequences(&mut self) {
        self.by_sequence.clear();
        for (_, waiting) in self.writes.rows_mut() {
            waiting.sequence = None;
            waiting.tried = None;
        }
    }

    /// Returns the sequence numbers of the pending writes, in ascending order.
    pub(crate) fn numbered(&self) -> impl Iterator<Item = u64> + '_ {
        self.by_sequence.keys().copied()
    }

    /// Returns the token of the write with this sequence number.
    pub(super) fn by_sequence(&self, sequence: u64) -> Option<u64> {
        self.by_sequence.get(&sequence).copied()
    }

    /// Removes a write. The caller must reply to it.
    pub(super) fn take_write(&mut self, token: u64) -> Option<WaitingWrite> {
        let waiting = self.writes.remove(&token)?;
        self.write_bytes -= waiting.demand.bytes;
        self.growth -= waiting.demand.growth;
        match waiting.entered {
            Some(_) => self.window.leave(waiting.demand),
            None => _ = self.held.remove(waiting.write.caller.lane(), token),
        }
        if let Some(sequence) = waiting.sequence {
            self.by_sequence.remove(&sequence);
        }
        Some(waiting)
    }

    /// Schedules a retry of a write that reached the log but was not executed. The write still
    /// counts as submitted, because another copy may be in flight.
    pub(crate) fn refused(&mut self, token: u64) {
        if let Some(waiting) = self.writes.get_mut(&token) {
            waiting.tried = None;
        }
    }

    /// Undoes a submission that was rejected because there was no leader or its queue was full.
    pub(super) fn returned(&mut self, token: u64) {
        if let Some(waiting) = self.writes.get_mut(&token) {
            waiting.attempts = waiting.attempts.saturating_sub(1);
            waiting.tried = None;
            waiting.awaits_election = false;
            if waiting.attempts == 0 {
                waiting.first_tried = None;
            }
        } else if let Some(group) = self.read_groups.get_mut(&token) {
            group.tried = None;
        }
    }

    /// Completes the reads whose read index has been applied, and returns their number.
    pub(crate) fn serve_reads(&mut self, applied: Slot, now: Duration) -> usize {
        let before = self.reads;
        let ready = |group: &WaitingReads| {
            group.index.is_some_and(|index| index <= applied || planted!(ReadBeforeApplied))
        };
        for (_, group) in self.read_groups.extract_if(.., |_, group| ready(group)) {
            if !group.is_probe {
                self.reads -= group.reads.len();
                self.latencies.has_served_client_read = true;
                self.arrived.read_times.add(now.saturating_sub(group.first_tried.unwrap_or(now)));
            }
            self.latencies.has_served_read = true;
            group.reads.into_iter().for_each(|read| (read.reply)(Ok(())));
        }
        before - self.reads
    }

    /// Removes and returns the writes that have timed out.
    pub(super) fn overdue_writes(&mut self, now: Duration) -> Vec<WaitingWrite> {
        let tokens = self.writes.tokens(|waiting| waiting.is_expired(now));
        let overdue: Vec<WaitingWrite> =
            tokens.into_iter().filter_map(|token| self.end_write(token, now)).collect();
        for waiting in overdue.iter().filter(|waiting| waiting.attempts > 0) {
            self.window.abandon(waiting.demand);
            let in_window = now.saturating_sub(waiting.entered.unwrap_or(now));
            let waited = Some(waiting.timeout().min(in_window * 2));
            self.latencies.write_timeout = self.latencies.write_timeout.max(waited);
        }
        overdue
    }

    /// Removes all writes. The caller must reply to them.
    pub(super) fn take_all_writes(&mut self) -> Vec<WaitingWrite> {
        let tokens: Vec<u64> = self.writes.keys().copied().collect();
        tokens.into_iter().filter_map(|token| self.take_write(token)).collect()
    }

    /// Removes and returns the reads that have timed out.
    pub(super) fn overdue_reads(&mut self, now: Duration) -> Vec<Read> {
        let is_late = |read: &mut Read| read.deadline <= now;
        let mut late = Vec::new();
        let mut probes = Vec::new();
        late.extend(self.new_reads.extract_if(.., is_late));
        for group in self.read_groups.values_mut() {
            if !group.is_probe && group.reads.iter_mut().any(is_late) {
                let waited = now.saturating_sub(group.first_tried.unwrap_or(now));
                self.latencies.read_timeout = self.latencies.read_timeout.max(waited);
            }
            let list = if group.is_probe { &mut probes } else { &mut late };
            list.extend(group.reads.extract_if(.., is_late));
        }
        self.read_groups.retain(|_, group| !group.reads.is_empty());
        self.reads -= late.len();
        self.latencies.has_read_timeout |= !late.is_empty();
        late.append(&mut probes);
        late
    }

    /// Returns the writes to submit now: those not in flight, and those last submitted no later
    /// than the time `stale`.
    pub(super) fn due_writes(&self, stale: Duration, now: Duration) -> Vec<u64> {
        let is_due = |waiting: &WaitingWrite| {
            waiting.tried.is_none_or(|tried| tried <= stale)
                && !waiting.awaits_election
                && waiting.may_submit(now)
        };
        self.writes.tokens(is_due)
    }

    /// Returns the writes that are not in flight or appear to be lost. A write appears lost if it
    /// has had no result for the duration `timeout`, which doubles with each attempt. If `timeout`
    /// is `None`, no write appears lost.
    ///
    /// A large write may get more time. If sending it to the leader took `t`, each of the leader's
    /// transfers to `copies` nodes may take `t` as well. The write is therefore not considered lost
    /// before `t * (1 + copies)` has passed.
    pub(super) fn lost_writes(
        &mut self,
        timeout: Option<Duration>,
        copies: u32,
        now: Duration,
    ) -> Vec<u64> {
        let due = self.writes.rows_mut().filter_map(|(token, waiting)| {
            let is_lost = timeout.is_some_and(|it| waiting.seems_lost(it, copies, now));
            ((waiting.tried.is_none() || is_lost) && waiting.may_submit(now)).then_some(*token)
        });
        due.collect()
    }

    /// Returns the groups of reads to submit or retry.
    ///
    /// A group is retried even if it already has a read index. The index may be a slot whose
    /// proposal was lost when its leader failed. In an idle cluster, no new write would fill that
    /// slot, so the reads would wait until they timed out.
    pub(super) fn due_reads(&self, stale: Duration) -> Vec<u64> {
        let is_due = |group: &WaitingReads| {
            group.tried.is_none_or(|tried| tried <= stale)
                && (group.index.is_none() || !planted!(LostReadWaits))
        };
        self.read_groups.iter().filter(|(_, g)| is_due(g)).map(|(token, _)| *token).collect()
    }

    /// Records that a leader was elected. Writes that waited for the election may now be retried.
    /// Also restarts the latency measurements, so that the wait is not mistaken for overload.
    pub(crate) fn elected(&mut self, now: Duration) {
        self.window.forget_latency();
        for (_, waiting) in self.writes.rows_mut() {
            waiting.awaits_election = false;
            waiting.entered = waiting.entered.map(|_| now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token_of_a_read(requests: &mut Requests) -> u64 {
        requests.push_read(Read { deadline: Duration::ZERO, reply: Box::new(|_| ()) });
        requests.group_reads().expect("a read is queued")
    }

    #[test]
    fn a_read_that_waits_for_its_slot_is_retried() {
        let mut requests = Requests::new(0);
        let token = token_of_a_read(&mut requests);
        let group = requests.read_groups.get_mut(&token).expect("the group exists");
        (group.tried, group.index) = (Some(Duration::from_secs(1)), Some(Slot(9)));
        assert_eq!(requests.serve_reads(Slot(8), Duration::ZERO), 0);
        assert!(requests.due_reads(Duration::from_millis(999)).is_empty());
        assert_eq!(requests.due_reads(Duration::from_secs(1)), [token]);
        assert_eq!(requests.serve_reads(Slot(9), Duration::ZERO), 1);
        assert!(requests.due_reads(Duration::from_secs(1)).is_empty());
    }

    /// If tokens were reused after a restart, a late response to the old process could give a new
    /// read a stale read index.
    #[test]
    fn tokens_are_not_reused_after_a_restart() {
        let mut first = Requests::new(1 << 40);
        let mut second = Requests::new(1 << 50);
        let before: Vec<u64> = (0..100).map(|_| token_of_a_read(&mut first)).collect();
        assert!((0..100).all(|_| !before.contains(&token_of_a_read(&mut second))));
    }
}
