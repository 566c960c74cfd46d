//! Commands that wait at the leader for a place in a batch.
//!
//! The queue is bounded in entries, in bytes and in time. A command whose client will have given up
//! before it is chosen is dropped unproposed: its slot goes to a client that still waits. From then
//! on until the queue is empty, a command that has waited for a quarter of its spare time is passed
//! by those that have waited less than that. Otherwise a lasting overload would serve each command
//! at its last moment, and a slow clock or a long way back would make every answer late.
//!
//! Of the commands that [go alone](Value::goes_alone), one at a time is proposed and not applied.
//! The others wait here and are passed, so that a renewal need not wait for all of them.

use crate::paxos::ballot::Slot;
use crate::paxos::depths::Depth;
use crate::paxos::effects::{Rejection, Token};
use crate::paxos::message::{RequestNumber, Value};
use crate::paxos::outbox::Outbox;
use std::collections::{BTreeSet, VecDeque};

/// Commands that may wait. Beyond that a command is refused, and the node that holds the request
/// tries again.
const ENTRIES_MAX: usize = 16 * 1024;

/// Bytes of commands that may wait, for the same reason.
const BYTES_MAX: usize = 32 << 20;

/// Places and bytes beyond these, for urgent commands.
const URGENT_ENTRIES_MAX: usize = 256;
const URGENT_BYTES_MAX: usize = 4 << 20;

/// A command needs the time that the last batch took, and one part in so many more for the way
/// back to its client.
const RETURN_PART: u64 = 4;

/// Under overload a command is passed after one part in so many of its spare time. Answers are
/// then in time even if this node takes the client's time for twice of what it is.
const PASSED_AFTER_PART: u64 = 4;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Waiting<V> {
    /// None if it came from a peer.
    token: Option<Token>,
    command: V,
    goes_alone: bool,
    /// The tick at which it came, and the one at which its client gives up, if it said so.
    ticks: Option<(u64, u64)>,
}

impl<V: Value> Waiting<V> {
    fn deadline(&self) -> Option<u64> {
        self.ticks.map(|(_, ends)| ends)
    }

    /// Whether overload may change its place in the queue.
    fn is_ordinary(&self) -> bool {
        !self.goes_alone && !self.command.is_urgent()
    }
}

/// What a command's wait so far means for it.
#[derive(PartialEq, Eq)]
enum Standing {
    InTime,
    Passed,
    Late,
}

/// The commands that wait, the urgent ones first.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct CommandQueue<V> {
    waiting: VecDeque<Waiting<V>>,
    /// Those that have waited long under overload, in the order of their deadlines.
    passed: VecDeque<Waiting<V>>,
    bytes: usize,
    /// The requests of the commands that wait, and of those proposed and not known chosen.
    held: BTreeSet<RequestNumber>,
    /// Ticks since the queue was made.
    now: u64,
    /// Ticks that the last batch took until it was chosen.
    choosing: u64,
    /// A late command was dropped since the queue was last empty, or left a slot unused.
    is_overloaded: bool,
    /// The slot of the last command that went alone.
    alone: Slot,
}

impl<V: Value> CommandQueue<V> {
    pub(crate) fn new() -> CommandQueue<V> {
        CommandQueue {
            waiting: VecDeque::new(),
            passed: VecDeque::new(),
            bytes: 0,
            held: BTreeSet::new(),
            now: 0,
            choosing: 0,
            is_overloaded: false,
            alone: Slot(0),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.waiting.len() + self.passed.len()
    }

    /// Whether so many commands wait, or so many bytes.
    pub(super) fn holds(&self, (commands, bytes): (usize, usize)) -> bool {
        self.len() >= commands || self.bytes >= bytes
    }

    pub(crate) fn now(&self) -> u64 {
        self.now
    }

    pub(crate) fn tick(&mut self) {
        self.now += 1;
    }

    /// A command from a peer has no token: without room it is dropped, and its origin asks again.
    /// A node that waits long sends its requests again, and on a slow link each would take the
    /// place of a new one: what is held already is not proposed twice.
    pub(crate) fn push(&mut self, token: Option<Token>, mut command: V, out: &mut Outbox<'_, V>) {
        let goes_alone = command.goes_alone();
        let ticks = command.take_ticks_left().map(|left| (self.now, self.now.saturating_add(left)));
        let weight = command.weight();
        let is_urgent = command.is_urgent();
        let (places, bytes) =
            if is_urgent { (URGENT_ENTRIES_MAX, URGENT_BYTES_MAX) } else { (0, 0) };
        if self.len() >= ENTRIES_MAX + places || self.bytes + weight > BYTES_MAX + bytes {
            if let Some(token) = token {
                out.reject(token, Rejection::QueueFull);
            }
            return;
        }
        let request = command.request().filter(|_| !planted!(ForwardedTwiceAtOnce));
        if request.is_some_and(|request| !self.held.insert(request)) {
            return;
        }
        self.bytes += weight;
        self.is_overloaded &= self.len() > 0;
        let waiting = Waiting { token, command, goes_alone, ticks };
        if is_urgent {
            let first_ordinary =
                self.waiting.iter().take_while(|it| it.command.is_urgent()).count();
            self.waiting.insert(first_ordinary, waiting);
        } else {
            self.waiting.push_back(waiting);
        }
    }

    /// The command for `slot`: the next one that can still be chosen in time, and may go while the
    /// leader has applied so far.
    pub(super) fn pop(&mut self, slot: Slot, applied: Slot, out: &mut Outbox<'_, V>) -> Option<V> {
        self.drop_late(out);
        let at = self.waiting.iter().position(|it| !it.goes_alone || applied >= self.alone);
        let next = match at {
            Some(at) if self.goes_before_passed(&self.waiting[at]) => self.waiting.remove(at),
            Some(_) => self.passed.pop_back(),
            None => self.passed.pop_front(),
        };
        self.is_overloaded &= next.is_some();
        let Waiting { command, goes_alone, .. } = next?;
        if goes_alone {
            self.alone = slot;
        }
        self.bytes -= command.weight();
        Some(command)
    }

    /// The next command, if it is urgent.
    pub(super) fn pop_urgent(&mut self, out: &mut Outbox<'_, V>) -> Option<V> {
        self.drop_late(out);
        let Waiting { command, .. } = self.waiting.pop_front_if(|it| it.command.is_urgent())?;
        self.bytes -= command.weight();
        Some(command)
    }

    /// Passing is to shorten the wait. A command that is in time only because of a longer timeout
    /// does not pass, or such clients would starve all others.
    fn goes_before_passed(&self, next: &Waiting<V>) -> bool {
        let Some(ticks) = self.passed.back().and_then(|it| it.ticks) else { return true };
        let wait_max = self.passed_after(ticks);
        !next.is_ordinary() || next.ticks.is_some_and(|(since, _)| self.now - since <= wait_max)
    }

    /// The wait after which a command may be passed, by the ticks of its arrival and its deadline.
    fn passed_after(&self, (came, ends): (u64, u64)) -> u64 {
        (ends - came).saturating_sub(self.time_needed()) / PASSED_AFTER_PART
    }

    /// Ticks from a proposal until its client has the answer.
    fn time_needed(&self) -> u64 {
        self.choosing + self.choosing / RETURN_PART
    }

    /// A command that has not had to wait is tried whatever the last batch took, or one slow batch
    /// would stop all writes.
    fn standing(&self, waiting: &Waiting<V>) -> Standing {
        let ticks = waiting.ticks.filter(|_| !planted!(LateCommandsProposed));
        let Some((came, ends)) = ticks.filter(|(came, _)| *came < self.now) else {
            return Standing::InTime;
        };
        let may_be_passed = self.is_overloaded && waiting.is_ordinary();
        if ends < self.now + self.time_needed() {
            Standing::Late
        } else if may_be_passed && self.now - came > self.passed_after((came, ends)) {
            Standing::Passed
        } else {
            Standing::InTime
        }
    }

    /// Drops the late commands at the front, and sets aside those that are to be passed.
    pub(super) fn drop_late(&mut self, out: &mut Outbox<'_, V>) {
        let mut at = 0;
        while let Some(waiting) = self.waiting.get(at) {
            match self.standing(waiting) {
                Standing::InTime if waiting.goes_alone => at += 1,
                Standing::InTime => break,
                Standing::Passed => {
                    let passed = self.waiting.remove(at).expect("it is there");
                    let to = self.passed.partition_point(|it| it.deadline() <= passed.deadline());
                    self.passed.insert(to, passed);
                }
                Standing::Late => {
                    let late = self.waiting.remove(at).expect("it is there");
                    self.refuse(late, out);
                }
            }
        }
        while self.passed.front().is_some_and(|it| self.standing(it) == Standing::Late)
            && let Some(late) = self.passed.pop_front()
        {
            self.refuse(late, out);
        }
    }

    fn refuse(&mut self, late: Waiting<V>, out: &mut Outbox<'_, V>) {
        // One that goes alone waits for its turn, not because of the load.
        self.is_overloaded |= !late.goes_alone;
        self.bytes -= late.command.weight();
        self.release(&late.command);
        if let Some(token) = late.token {
            out.reject(token, Rejection::QueueFull);
        }
    }

    /// A batch that was proposed at this tick is chosen.
    pub(crate) fn chosen(&mut self, proposed: u64) {
        self.choosing = self.now - proposed;
    }

    /// Another copy of this command may be proposed from now on.
    pub(crate) fn release(&mut self, command: &V) {
        if let Some(request) = command.request() {
            self.held.remove(&request);
        }
    }

    /// A new ballot begins: only the commands that wait are held from now on.
    pub(crate) fn restart(&mut self) {
        let all = self.passed.iter().chain(&self.waiting);
        self.held = all.filter_map(|waiting| waiting.command.request()).collect();
        (self.choosing, self.is_overloaded, self.alone) = (0, false, Slot(0));
    }

    /// Gives all commands up; the nodes that hold their requests propose them again.
    pub(crate) fn clear(&mut self, out: &mut Outbox<'_, V>) {
        self.bytes = 0;
        self.held.clear();
        for token in
            self.passed.drain(..).chain(self.waiting.drain(..)).filter_map(|waiting| waiting.token)
        {
            out.reject(token, Rejection::NoLeader);
        }
    }

    pub(crate) fn depths(&self) -> [Depth; 2] {
        [
            Depth::new("commands waiting", self.len(), ENTRIES_MAX + URGENT_ENTRIES_MAX),
            Depth::new("bytes of commands waiting", self.bytes, BYTES_MAX + URGENT_BYTES_MAX),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::ballot::NodeId;
    use crate::paxos::effects::Effects;
    use crate::paxos::outbox::Loopback;
    use crate::paxos::record::LogPosition;

    /// Capitals go alone; `r`, `1` and `5` are urgent. The client of `L` gives up at once, and that
    /// of a digit after so many ticks.
    impl Value for char {
        fn weight(&self) -> usize {
            1
        }

        fn is_urgent(&self) -> bool {
            matches!(self, 'r' | '1' | '5')
        }

        fn goes_alone(&self) -> bool {
            self.is_uppercase()
        }

        fn take_ticks_left(&mut self) -> Option<u64> {
            (*self == 'L').then_some(0).or(self.to_digit(10).map(u64::from))
        }
    }

    #[test]
    fn a_command_that_goes_alone_waits_for_the_one_before_and_is_passed() {
        let (loopback, effects) = (&mut Loopback::default(), &mut Effects::new(LogPosition(0)));
        let out = &mut Outbox { me: NodeId(1), loopback, effects };
        let (mut queue, mut log) = (CommandQueue::new(), String::new());
        for (arrivals, applied, proposed) in
            [("AaBLbC", 0, "Aab"), ("", 0, "Aab"), ("cr", 1, "AabrBc"), ("", 6, "AabrBcC")]
        {
            arrivals.chars().for_each(|command| queue.push(None, command, out));
            while let Some(next) = queue.pop(Slot(log.len() as u64 + 1), Slot(applied), out) {
                log.push(next);
            }
            assert_eq!(log, proposed);
            queue.tick();
        }
        assert_eq!(queue.len(), 0);
    }

    /// What is proposed if the commands arrive so, with a tick for each dot and a slot for each
    /// comma, and with slots for all at the end.
    fn proposed(arrivals: &str) -> String {
        let (loopback, effects) = (&mut Loopback::default(), &mut Effects::new(LogPosition(0)));
        let out = &mut Outbox { me: NodeId(1), loopback, effects };
        let (mut queue, mut log) = (CommandQueue::new(), String::new());
        for arrival in arrivals.chars() {
            match arrival {
                '.' => queue.tick(),
                ',' => log.extend(queue.pop(Slot(1), Slot(0), out)),
                command => queue.push(None, command, out),
            }
        }
        log.extend(std::iter::from_fn(|| queue.pop(Slot(1), Slot(0), out)));
        log
    }

    #[test]
    fn under_overload_a_command_is_passed_after_a_quarter_of_its_time_unless_it_is_urgent() {
        assert_eq!(proposed("47...8."), "478");
        assert_eq!(proposed("347...8."), "847");
        assert_eq!(proposed("715...8."), "587");
        assert_eq!(proposed("3....,47...8."), "478");
    }

    #[test]
    fn a_longer_timeout_does_not_let_a_command_pass() {
        assert_eq!(proposed("1499.."), "499");
        assert_eq!(proposed("36a...."), "6a");
    }

    #[test]
    fn a_passed_command_is_dropped_in_time_behind_one_with_a_later_deadline() {
        let (loopback, effects) = (&mut Loopback::default(), &mut Effects::new(LogPosition(0)));
        let out = &mut Outbox { me: NodeId(1), loopback, effects };
        let mut queue = CommandQueue::new();
        "074".chars().for_each(|command| queue.push(None, command, out));
        for left in [2, 2, 2, 2, 1, 1, 1, 0] {
            queue.tick();
            queue.drop_late(out);
            assert_eq!(queue.len(), left, "at tick {}", queue.now());
        }
    }
}
