//! Requests that wait for their outcome, at the node that took them in.
//!
//! This is where the promise "never 'not the leader'" is kept: a request stays here, is proposed
//! again whenever another leader appears or too much time passes, and leaves only with its outcome
//! or at its deadline. Proposing twice is harmless because a write keeps its session and sequence
//! number.
//!
//! A request that was never handed out by its deadline was certainly not applied; one that was may
//! have been. The two are told apart here and nowhere else.

use super::pools;
use super::table::{Table, Waits};
use super::write_window::{Demand, WriteWindow};
use crate::node::state::caller::Caller;
use crate::node::state::events::{Read, RequestError, Write};
use crate::node::state::world::TICK;
use crate::paxos::ballot::Slot;
use crate::paxos::depths::Depth;
use crate::paxos::effects::ConfirmedRead;
use crate::paxos::lanes::BULK_BYTES;
use crate::store::cost::LARGE_WORK;
use crate::store::sessions::REQUEST_ID_PROPOSED_MAX;
use crate::tenants::Resource;
use crate::tenants::pool::with_reserve;
use crate::tenants::turns::Turns;
use std::collections::BTreeMap;
use std::time::Duration;

/// Writes that may wait at one node, of all users together.
pub(crate) const WRITES_WAITING_MAX: usize = with_reserve(pools::WRITES_MAX);

/// Their bytes. Small ones have no part in the pool of bytes.
const WRITES_WAITING_BYTES_MAX: usize = with_reserve(pools::BYTES_MAX) + (8 << 20);

/// Reads that may wait at one node: those of its own clients, and as many of other nodes.
pub(super) const READS_WAITING_MAX: usize = 2 * with_reserve(pools::READS_MAX);

/// A write with a request id is proposed within this time after it arrived, or not at all, whatever
/// its deadline: the store remembers the id long enough for this.
const NAMED_WRITE_PROPOSED_WITHIN: Duration = Duration::from_nanos(REQUEST_ID_PROPOSED_MAX);

/// How often the time doubles after which a write that was handed out counts as lost.
const RETRY_DOUBLINGS_MAX: u32 = 2;

/// A line of 100 KB/s. A lane that was busy for longer has probably carried other writes too.
const DELIVERY_PER_BYTE_MAX: Duration = Duration::from_micros(10);

/// A write on its way.
pub(crate) struct WaitingWrite {
    pub(crate) write: Write,
    arrived: Duration,
    pub(super) demand: Demand,
    /// Since when it is in the window, or a new leader has it; none while it is held.
    entered: Option<Duration>,
    /// Its number in the node's session, once one is open.
    pub(crate) sequence: Option<u64>,
    /// How often it was handed to a leader and not given back.
    pub(super) handed_out: u32,
    /// When it was handed out last.
    pub(crate) tried: Option<Duration>,
    /// If it is large: a try, and how long the lane to the leader took for it.
    delivery: Option<(Duration, Duration)>,
    /// When it was handed out first, under whatever number.
    pub(super) first_tried: Option<Duration>,
    /// It was handed out while this node campaigned: its own proposer has it, and proposes it once
    /// it leads.
    pub(super) awaits_election: bool,
}

impl WaitingWrite {
    /// Whether it waits for room in the window.
    pub(super) fn is_held(&self) -> bool {
        self.entered.is_none()
    }

    pub(super) fn timeout(&self) -> Duration {
        self.write.deadline.saturating_sub(self.arrived)
    }

    /// See [`Requests::lost_writes`]. It is asked only while the lane to the leader is free.
    fn seems_lost(&mut self, patience: Duration, copies: u32, now: Duration) -> bool {
        let Some(tried) = self.tried.filter(|_| !self.awaits_election) else { return false };
        let doublings = self.handed_out.saturating_sub(1).min(RETRY_DOUBLINGS_MAX);
        let doublings = if planted!(ForwardedTwiceAtOnce) { 0 } else { doublings };
        let waited = now.saturating_sub(tried);
        self.delivery = self.delivery.filter(|(of, _)| *of == tried);
        // In its first tick, the lane may not have it yet.
        if self.demand.bytes >= BULK_BYTES && waited > TICK {
            let most = DELIVERY_PER_BYTE_MAX * self.demand.bytes as u32;
            self.delivery.get_or_insert((tried, waited.min(most)));
        }
        let passing_on = self.delivery.map_or(Duration::ZERO, |(_, took)| took * (1 + copies));
        waited >= passing_on.max(patience * (1 << doublings))
    }

    /// Whether half of its time is over.
    pub(crate) fn is_late(&self, now: Duration) -> bool {
        now.saturating_sub(self.arrived) > self.timeout() / 2
    }

    /// From when on it may not be proposed any more.
    pub(super) fn last_chance(&self) -> Duration {
        let named = self.write.request_id.as_ref().map(|_| NAMED_WRITE_PROPOSED_WITHIN);
        named.map_or(self.write.deadline, |within| self.write.deadline.min(self.arrived + within))
    }

    /// Whether it has waited for too long for a write with a request id.
    fn is_too_old(&self, now: Duration) -> bool {
        let age = now.saturating_sub(self.arrived);
        self.write.request_id.is_some() && age >= NAMED_WRITE_PROPOSED_WITHIN
    }

    /// Whether it may be handed to a leader.
    pub(super) fn may_leave(&self, now: Duration) -> bool {
        !self.is_held() && !self.is_too_old(now)
    }
}

impl Waits for WaitingWrite {
    const NAME: &'static str = "writes waiting";
    const WAITING_MAX: usize = WRITES_WAITING_MAX;

    /// Whether it is to be answered without an outcome: at its deadline, or as soon as it is
    /// certain that it will not be proposed.
    fn is_over(&self, now: Duration) -> bool {
        self.write.deadline <= now || (self.handed_out == 0 && self.is_too_old(now))
    }
}

/// Reads that share one question to the leader.
struct WaitingReads {
    reads: Vec<Read>,
    tried: Option<Duration>,
    /// Apply this far, then answer. The smallest of all answers, for each is enough.
    index: Option<Slot>,
}

/// A write that waits for room in the window.
struct QueuedWrite {
    token: u64,
    demand: Demand,
}

/// The reads and writes that wait.
#[derive(Default)]
pub(crate) struct Requests {
    /// Tokens travel, and answers may come late: those to an earlier life of this process must fit
    /// no question of this one.
    next_token: u64,
    pub(crate) writes: Table<WaitingWrite>,
    write_bytes: usize,
    growth: u64,
    window: WriteWindow,
    /// The writes that wait for room in the window; tokens rise with time.
    held: Turns<QueuedWrite>,
    by_sequence: BTreeMap<u64, u64>,
    /// Arrived since the last question was asked.
    new_reads: Vec<Read>,
    read_groups: BTreeMap<u64, WaitingReads>,
    reads: usize,
    pub(crate) arrived: Arrived,
}

/// How many requests came that need the leader, since these counts were taken last.
#[derive(Default)]
pub(crate) struct Arrived {
    pub(crate) writes: u64,
    pub(crate) reads: u64,
}

/// For a write that never left this node, or came back unproposed.
pub(crate) fn overloaded(caller: &Caller) -> RequestError {
    caller.activity().refused(Resource::Writes);
    let why = "the cluster is overloaded, and could not serve this write before its deadline; \
               nothing was applied: try again shortly, write less at once, or raise --timeout";
    RequestError::Busy(why.to_owned())
}

/// Whether the window applies. Operators must be able to revoke a key under overload.
fn is_limited(write: &Write) -> bool {
    write.operation.facts().is_some()
}

impl Requests {
    /// Nothing waits. Tokens count up from somewhere near `base`, which is drawn at random.
    pub(crate) fn new(base: u64) -> Requests {
        // Room to count up.
        Requests { next_token: base >> 1, ..Requests::default() }
    }

    fn token(&mut self) -> u64 {
        self.next_token += 1;
        self.next_token
    }

    /// Requests that wait.
    pub(crate) fn pending(&self) -> usize {
        self.writes.len() + self.reads
    }

    /// Memory that the writes which wait may add to the store.
    pub(crate) fn growth(&self) -> u64 {
        self.growth
    }

    /// How deep its queues are.
    pub(crate) fn depths(&self) -> [Depth; 3] {
        [
            self.writes.depth(),
            Depth::new("bytes of writes waiting", self.write_bytes, WRITES_WAITING_BYTES_MAX),
            Depth::new("reads waiting", self.reads, READS_WAITING_MAX),
        ]
    }

    /// Whether a write that arrives now would be held until it is too late.
    pub(super) fn would_be_late(&self, write: &Write, now: Duration) -> bool {
        let longest =
            self.held.first_of(write.caller.lane()).and_then(|held| self.writes.get(&held.token));
        let waited = longest.map(|held| now.saturating_sub(held.arrived));
        is_limited(write)
            && waited.is_some_and(|waited| now + waited + self.window.needed() > write.deadline)
    }

    /// Whether writes with work of their own are to wait for a compaction.
    pub(crate) fn wait_for_history(&mut self, waits: bool) {
        self.window.waits_for_history = waits;
    }

    /// Whether large writes are to wait for the end of a rest.
    pub(crate) fn rest(&mut self, rests: bool) {
        self.window.rests = rests;
    }

    /// Whether held writes need a read to begin, whose answer shows that a store has applied the
    /// writes that ran out of time.
    pub(crate) fn begin_clearing(&mut self) -> bool {
        !self.held.is_empty() && self.window.begin_clearing()
    }

    /// That read has ended.
    pub(crate) fn end_clearing(&mut self, is_answered: bool) {
        self.window.end_clearing(is_answered);
    }

    /// Takes a write in, or answers that there are too many. Gives its token if it may leave at
    /// once.
    pub(super) fn push_write(
        &mut self,
        write: Write,
        demand: Demand,
        now: Duration,
    ) -> Option<u64> {
        if self.writes.is_full() || self.write_bytes + demand.bytes > WRITES_WAITING_BYTES_MAX {
            (write.reply)(Err(RequestError::Busy(format!(
                "{} writes wait at this node already; nothing was applied, try again shortly",
                self.writes.len()
            ))));
            return None;
        }
        write.caller.activity().worked(demand.work);
        self.arrived.writes += 1;
        self.write_bytes += demand.bytes;
        self.growth += demand.growth;
        let token = self.token();
        let may_leave =
            (self.held.is_empty() && self.window.has_room_for(demand)) || !is_limited(&write);
        if may_leave {
            self.window.enter(demand);
        } else {
            self.held.push(write.caller.lane(), token, QueuedWrite { token, demand });
        }
        let waiting = WaitingWrite {
            write,
            arrived: now,
            demand,
            entered: may_leave.then_some(now),
            sequence: None,
            handed_out: 0,
            tried: None,
            delivery: None,
            first_tried: None,
            awaits_election: false,
        };
        self.writes.insert(token, waiting);
        may_leave.then_some(token)
    }

    /// The next held write that may leave now. Those with too little time left are refused.
    pub(super) fn next_held(&mut self, now: Duration) -> Option<u64> {
        while self.window.has_room() && !self.held.is_empty() {
            let QueuedWrite { token, demand } =
                self.held.pop_if(|held| self.window.has_room_for(held.demand))?;
            let waiting = self.writes.get_mut(&token).expect("a held write waits");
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

    /// Lets a write go that has its outcome or has run out of time; the caller answers it. How long
    /// a large one took says nothing about the next.
    pub(super) fn end_write(&mut self, token: u64, now: Duration) -> Option<WaitingWrite> {
        let waiting = self.writes.get(&token)?;
        if let Some(entered) =
            waiting.entered.filter(|_| waiting.handed_out > 0 && waiting.demand.work <= LARGE_WORK)
        {
            self.window.measure(
                waiting.demand.cost,
                now.saturating_sub(entered),
                waiting.timeout(),
            );
        }
        self.take_write(token)
    }

    /// Takes a read in, or answers that there are too many.
    pub(crate) fn push_read(&mut self, read: Read) {
        if self.reads >= READS_WAITING_MAX {
            (read.reply)(Err(RequestError::Busy(format!(
                "{} reads wait at this node already; try again shortly",
                self.reads
            ))));
            return;
        }
        self.reads += 1;
        self.arrived.reads += 1;
        self.new_reads.push(read);
    }

    /// Puts the reads that arrived since the last call under one question; answers its token.
    pub(super) fn group_reads(&mut self) -> Option<u64> {
        if self.new_reads.is_empty() {
            return None;
        }
        let token = self.token();
        let reads = std::mem::take(&mut self.new_reads);
        self.read_groups.insert(token, WaitingReads { reads, tried: None, index: None });
        Some(token)
    }

    /// Reads are about to be handed out, if they still wait.
    pub(super) fn try_reads(&mut self, token: u64, now: Duration) -> bool {
        let group = self.read_groups.get_mut(&token);
        group.map(|group| group.tried = Some(now)).is_some()
    }

    /// The leader confirmed reads up to this slot.
    pub(crate) fn confirmed(&mut self, read: ConfirmedRead) {
        if let Some(group) = self.read_groups.get_mut(&read.token.0) {
            group.index = Some(group.index.map_or(read.index, |index| index.min(read.index)));
        }
    }

    /// Notes the number under which a write goes.
    pub(crate) fn number(&mut self, token: u64, sequence: u64) {
        if let Some(waiting) = self.writes.get_mut(&token) {
            waiting.sequence = Some(sequence);
            self.by_sequence.insert(sequence, token);
        }
    }

    /// Whether any of the writes that wait was handed out.
    pub(super) fn is_any_handed_out(&self) -> bool {
        self.writes.values().any(|waiting| waiting.handed_out > 0)
    }

    /// Lets all writes go that were handed out under the present numbers; the caller answers them.
    /// What went under earlier ones only was certainly not executed: see [`Requests::unnumber`].
    pub(super) fn take_handed_out(&mut self) -> Vec<WaitingWrite> {
        let is_out = |waiting: &WaitingWrite| waiting.handed_out > 0 && waiting.sequence.is_some();
        let tokens = self.writes.tokens(is_out);
        tokens.into_iter().filter_map(|token| self.take_write(token)).collect()
    }

    /// Takes the numbers back. It is for the caller to know that nothing was executed under them,
    /// and nothing will be.
    pub(super) fn unnumber(&mut self) {
        self.by_sequence.clear();
        for (_, waiting) in self.writes.rows_mut() {
            waiting.sequence = None;
            waiting.tried = None;
        }
    }

    /// The numbers under which writes wait, in order.
    pub(crate) fn numbered(&self) -> impl Iterator<Item = u64> + '_ {
        self.by_sequence.keys().copied()
    }

    /// The write that goes under this number.
    pub(super) fn by_sequence(&self, sequence: u64) -> Option<u64> {
        self.by_sequence.get(&sequence).copied()
    }

    /// Lets a write go; the caller answers it.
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

    /// The log holds a copy of the write and refused it for now. Another copy may be on its way, so
    /// it was handed out all the same.
    pub(crate) fn refused(&mut self, token: u64) {
        if let Some(waiting) = self.writes.get_mut(&token) {
            waiting.tried = None;
        }
    }

    /// A request was not handed out after all: there was no leader to give it to, or no room.
    pub(super) fn returned(&mut self, token: u64) {
        if let Some(waiting) = self.writes.get_mut(&token) {
            waiting.handed_out = waiting.handed_out.saturating_sub(1);
            waiting.tried = None;
            waiting.awaits_election = false;
            if waiting.handed_out == 0 {
                waiting.first_tried = None;
            }
        } else if let Some(group) = self.read_groups.get_mut(&token) {
            group.tried = None;
        }
    }

    /// Answers the reads whose index is applied; says how many.
    pub(crate) fn serve_reads(&mut self, applied: Slot) -> usize {
        let before = self.reads;
        let ready = |group: &WaitingReads| {
            group.index.is_some_and(|index| index <= applied || planted!(ReadBeforeApplied))
        };
        let tokens: Vec<u64> =
            self.read_groups.iter().filter(|(_, g)| ready(g)).map(|(token, _)| *token).collect();
        for token in tokens {
            if let Some(group) = self.read_groups.remove(&token) {
                self.reads -= group.reads.len();
                for read in group.reads {
                    (read.reply)(Ok(()));
                }
            }
        }
        before - self.reads
    }

    /// Writes whose time is up.
    pub(super) fn overdue_writes(&mut self, now: Duration) -> Vec<WaitingWrite> {
        let tokens = self.writes.tokens(|waiting| waiting.is_over(now));
        let overdue: Vec<WaitingWrite> =
            tokens.into_iter().filter_map(|token| self.end_write(token, now)).collect();
        let on_their_way = overdue.iter().filter(|waiting| waiting.handed_out > 0);
        on_their_way.for_each(|waiting| self.window.abandon(waiting.demand));
        overdue
    }

    /// Lets all writes go; the caller answers them.
    pub(super) fn take_all_writes(&mut self) -> Vec<WaitingWrite> {
        let tokens: Vec<u64> = self.writes.keys().copied().collect();
        tokens.into_iter().filter_map(|token| self.take_write(token)).collect()
    }

    /// Reads whose time is up.
    pub(super) fn overdue_reads(&mut self, now: Duration) -> Vec<Read> {
        let mut late = Vec::new();
        let mut keep = |reads: &mut Vec<Read>| {
            for at in (0..reads.len()).rev() {
                if reads[at].deadline <= now {
                    late.push(reads.swap_remove(at));
                }
            }
        };
        keep(&mut self.new_reads);
        self.read_groups.values_mut().for_each(|group| keep(&mut group.reads));
        self.read_groups.retain(|_, group| !group.reads.is_empty());
        self.reads -= late.len();
        late
    }

    /// Writes that should be tried (again) `now`: those that are not handed out, and those handed
    /// out before `stale`.
    pub(super) fn due_writes(&self, stale: Duration, now: Duration) -> Vec<u64> {
        let is_due = |waiting: &WaitingWrite| {
            waiting.tried.is_none_or(|tried| tried <= stale)
                && !waiting.awaits_election
                && waiting.may_leave(now)
        };
        self.writes.tokens(is_due)
    }

    /// Writes that are not handed out, and those that seem to be lost: not answered for `patience`,
    /// which doubles with each time that a write was handed out. Without any, only the former.
    ///
    /// A large write whose lane was slow waits `copies` times as long again: the leader's line may
    /// be as thin, and carries it to each node.
    pub(super) fn lost_writes(
        &mut self,
        patience: Option<Duration>,
        copies: u32,
        now: Duration,
    ) -> Vec<u64> {
        let due = self.writes.rows_mut().filter_map(|(token, waiting)| {
            let is_lost = patience.is_some_and(|it| waiting.seems_lost(it, copies, now));
            ((waiting.tried.is_none() || is_lost) && waiting.may_leave(now)).then_some(*token)
        });
        due.collect()
    }

    /// Reads that should be asked (again), also those whose index is known. It may be a slot that
    /// the leader proposed and took with it: the next leader begins below, and an idle cluster
    /// never gets there.
    pub(super) fn due_reads(&self, stale: Duration) -> Vec<u64> {
        let is_due = |group: &WaitingReads| {
            group.tried.is_none_or(|tried| tried <= stale)
                && (group.index.is_none() || !planted!(LostReadWaits))
        };
        self.read_groups.iter().filter(|(_, g)| is_due(g)).map(|(token, _)| *token).collect()
    }

    /// There is a leader: from now on a write may get lost like any other. The time without a
    /// leader says nothing about the load.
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
        requests.group_reads().expect("a read waits")
    }

    #[test]
    fn a_read_that_waits_for_its_slot_is_asked_again() {
        let mut requests = Requests::new(0);
        let token = token_of_a_read(&mut requests);
        let group = requests.read_groups.get_mut(&token).expect("it waits");
        (group.tried, group.index) = (Some(Duration::from_secs(1)), Some(Slot(9)));
        assert_eq!(requests.serve_reads(Slot(8)), 0);
        assert!(requests.due_reads(Duration::from_millis(999)).is_empty());
        assert_eq!(requests.due_reads(Duration::from_secs(1)), [token]);
        assert_eq!(requests.serve_reads(Slot(9)), 1);
        assert!(requests.due_reads(Duration::from_secs(1)).is_empty());
    }

    /// Or the leader's answer to a question of a process that died would confirm a read of the
    /// process that came after it, with an index from before that read was asked.
    #[test]
    fn no_token_is_one_of_an_earlier_life() {
        let (mut first, mut second) = (Requests::new(1 << 40), Requests::new(1 << 50));
        let before: Vec<u64> = (0..100).map(|_| token_of_a_read(&mut first)).collect();
        assert!((0..100).all(|_| !before.contains(&token_of_a_read(&mut second))));
    }
}
