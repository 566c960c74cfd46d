//! The leader's queue of commands that are waiting to be proposed.
//!
//! The queue limits the number of commands, their total size and their waiting time. A command is
//! *late* if it cannot be chosen before its client's deadline. Late commands are dropped, so that
//! their slots go to clients that are still waiting.
//!
//! After dropping a late command, the queue is *overloaded* until it becomes empty. An overloaded
//! FIFO queue would serve every command just before its deadline, and any small extra delay would
//! make them all time out. So during overload, newer commands overtake any command that has waited
//! for a quarter of its *slack*. The slack is the command's timeout minus the expected time to
//! complete it.
//!
//! [Expensive commands](Value::goes_alone) are proposed one at a time, each after the previous one
//! has been applied. Other commands may go in between, so that a lease renewal does not wait for a
//! long series of expensive commands.

use crate::paxos::ballot::Slot;
use crate::paxos::depths::Depth;
use crate::paxos::effects::{Rejection, Token};
use crate::paxos::message::{RequestNumber, Value};
use crate::paxos::outbox::Outbox;
use std::collections::{BTreeSet, VecDeque};

/// The maximum number of queued commands. A further command is rejected, and is then retried by the
/// node that received it from the client.
const ENTRIES_MAX: usize = 16 * 1024;

/// The maximum total size of the queued commands.
const BYTES_MAX: usize = 32 << 20;

/// Additional capacity, in commands and in bytes, that is reserved for urgent commands.
const URGENT_ENTRIES_MAX: usize = 256;
const URGENT_BYTES_MAX: usize = 4 << 20;

/// The time to deliver a response to its client is estimated as `commit_ticks / RETURN_DIVISOR`,
/// where `commit_ticks` is the time that the last batch took to be chosen.
const RETURN_DIVISOR: u64 = 4;

/// During overload, a command is overtaken once it has waited for `1 / SLACK_DIVISOR` of its slack.
///
/// The commands that overtake it thus have most of their slack left. This is a safety margin,
/// because the node may overestimate how long a client will wait, for example if the node's clock
/// is slow. The margin allows for an estimate that is twice the real time.
const SLACK_DIVISOR: u64 = 4;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct QueuedCommand<V> {
    /// `None` if a peer forwarded the command.
    token: Option<Token>,
    command: V,
    is_expensive: bool,
    /// The arrival tick and the deadline tick, if the command has a deadline.
    ticks: Option<(u64, u64)>,
}

impl<V: Value> QueuedCommand<V> {
    fn deadline(&self) -> Option<u64> {
        self.ticks.map(|(_, deadline)| deadline)
    }

    /// Returns whether overload may change the command's position in the queue.
    fn is_ordinary(&self) -> bool {
        !self.is_expensive && !self.command.is_urgent()
    }
}

/// Whether a command keeps its position, is overtaken (`Overtaken`), or is dropped (`Late`).
#[derive(PartialEq, Eq)]
enum Timeliness {
    InTime,
    Overtaken,
    Late,
}

/// The queued commands, with urgent commands first.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct CommandQueue<V> {
    waiting: VecDeque<QueuedCommand<V>>,
    /// The commands that were overtaken during overload, ordered by deadline.
    overtaken: VecDeque<QueuedCommand<V>>,
    bytes: usize,
    /// The requests that are queued or in flight. Used to drop duplicates.
    held: BTreeSet<RequestNumber>,
    /// Ticks since the queue was made.
    now: u64,
    /// How many ticks passed between proposing the last chosen batch and learning that it was
    /// chosen.
    commit_ticks: u64,
    /// Set when a late command is dropped, unless that command is expensive. Cleared when the queue
    /// is empty or has nothing to propose.
    is_overloaded: bool,
    /// The slot of the last expensive command.
    last_expensive: Slot,
}

impl<V: Value> CommandQueue<V> {
    pub(crate) fn new() -> CommandQueue<V> {
        CommandQueue {
            waiting: VecDeque::new(),
            overtaken: VecDeque::new(),
            bytes: 0,
            held: BTreeSet::new(),
            now: 0,
            commit_ticks: 0,
            is_overloaded: false,
            last_expensive: Slot(0),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.waiting.len() + self.overtaken.len()
    }

    /// Returns whether the queue holds at least `commands` commands or `bytes` bytes.
    pub(super) fn holds(&self, (commands, bytes): (usize, usize)) -> bool {
        self.len() >= commands || self.bytes >= bytes
    }

    pub(crate) fn now(&self) -> u64 {
        self.now
    }

    pub(crate) fn tick(&mut self) {
        self.now += 1;
    }

    /// Adds a command. If the queue is full, a command from this node is rejected. A command that a
    /// peer forwarded (`token` is `None`) is dropped silently instead, and that peer retries it.
    ///
    /// Duplicates of queued or in-flight requests are ignored. Nodes resend requests after a
    /// timeout, and on a slow link the duplicates would displace new commands.
    pub(crate) fn push(&mut self, token: Option<Token>, mut command: V, out: &mut Outbox<'_, V>) {
        let goes_alone = command.goes_alone();
        let ticks = command.take_ticks_left().map(|left| (self.now, self.now.saturating_add(left)));
        let weight = command.weight();
        let is_urgent = command.is_urgent();
        let (extra_entries, extra_bytes) =
            if is_urgent { (URGENT_ENTRIES_MAX, URGENT_BYTES_MAX) } else { (0, 0) };
        if self.len() >= ENTRIES_MAX + extra_entries
            || self.bytes + weight > BYTES_MAX + extra_bytes
        {
            if let Some(token) = token {
                out.reject(token, Rejection::QueueFull);
            }
            return;
        }
        // A command that nodes keep proposing (see `Value::is_repeated`) has no deadline, so its
        // copies would never be dropped as late. They could keep the queue so long that all client
        // writes time out.
        if ticks.is_none() && command.is_repeated() && self.merge(&command) {
            return;
        }
        if !planted!(ForwardedTwiceAtOnce)
            && let Some(request) = command.request()
            && !self.held.insert(request)
        {
            return;
        }

        self.bytes += weight;
        // An overload ends when the queue has run empty.
        self.is_overloaded &= self.len() > 0;
        let waiting = QueuedCommand { token, command, is_expensive: goes_alone, ticks };
        if is_urgent {
            let first_ordinary =
                self.waiting.iter().take_while(|it| it.command.is_urgent()).count();
            self.waiting.insert(first_ordinary, waiting);
        } else {
            self.waiting.push_back(waiting);
        }
    }

    /// Merges a repeated command with a queued one, if either covers the other. The result keeps
    /// the queued command's place. Returns whether there was such a command.
    fn merge(&mut self, command: &V) -> bool {
        let mut queued = self.waiting.iter_mut().map(|it| &mut it.command);
        let is_similar =
            |it: &&mut V| it.is_repeated() && (it.covers(command) || command.covers(it));
        let Some(similar) = queued.find(is_similar) else { return false };
        if !similar.covers(command) {
            self.bytes = self.bytes - similar.weight() + command.weight();
            similar.clone_from(command);
        }
        true
    }

    /// Removes and returns the command to propose for `slot`. Drops late commands, and skips
    /// expensive commands until `applied` reaches the slot of the previous expensive command.
    pub(super) fn pop(&mut self, slot: Slot, applied: Slot, out: &mut Outbox<'_, V>) -> Option<V> {
        self.drop_late(out);
        let at =
            self.waiting.iter().position(|it| !it.is_expensive || applied >= self.last_expensive);
        // Of the overtaken commands, take the one with the latest deadline if others are waiting
        // too, and otherwise the one with the earliest deadline.
        let next = match at {
            Some(at) if self.may_overtake(&self.waiting[at]) => self.waiting.remove(at),
            Some(_) => self.overtaken.pop_back(),
            None => self.overtaken.pop_front(),
        };
        self.is_overloaded &= next.is_some();
        let QueuedCommand { command, is_expensive: goes_alone, .. } = next?;
        if goes_alone {
            self.last_expensive = slot;
        }
        self.bytes -= command.weight();
        Some(command)
    }

    /// Removes and returns the next command if it is urgent.
    pub(super) fn pop_urgent(&mut self, out: &mut Outbox<'_, V>) -> Option<V> {
        self.drop_late(out);
        let QueuedCommand { command, .. } =
            self.waiting.pop_front_if(|it| it.command.is_urgent())?;
        self.bytes -= command.weight();
        Some(command)
    }

    /// Returns whether `next` may be proposed before the commands in `overtaken`. Urgent and
    /// expensive commands always may.
    ///
    /// Any other command must have a deadline, and must have waited for no more than `wait_max`.
    /// `wait_max` is a quarter of the slack of the last command in `overtaken`. It deliberately
    /// does not depend on the timeout of `next`, or clients with long timeouts would starve all
    /// others.
    fn may_overtake(&self, next: &QueuedCommand<V>) -> bool {
        let Some(ticks) = self.overtaken.back().and_then(|it| it.ticks) else { return true };
        let wait_max = self.overtaken_after(ticks);
        !next.is_ordinary() || next.ticks.is_some_and(|(since, _)| self.now - since <= wait_max)
    }

    /// Returns the wait after which a command may be overtaken, given its arrival and deadline
    /// ticks.
    fn overtaken_after(&self, (arrival, deadline): (u64, u64)) -> u64 {
        (deadline - arrival).saturating_sub(self.time_needed()) / SLACK_DIVISOR
    }

    /// Returns the expected ticks from proposing a command until its client has the response.
    fn time_needed(&self) -> u64 {
        self.commit_ticks + self.commit_ticks / RETURN_DIVISOR
    }

    /// Classifies a command by its waiting time.
    ///
    /// A command that arrived in this tick always counts as in time. Otherwise one very slow batch
    /// could raise `time_needed` above every client's timeout. All later commands would be dropped
    /// as late, so there would never be another batch to lower `time_needed` again.
    fn timeliness(&self, waiting: &QueuedCommand<V>) -> Timeliness {
        if planted!(LateCommandsProposed) {
            return Timeliness::InTime;
        }
        let Some((arrival, deadline)) = waiting.ticks else { return Timeliness::InTime };
        if arrival >= self.now {
            return Timeliness::InTime;
        }
        let may_be_overtaken = self.is_overloaded && waiting.is_ordinary();
        if deadline < self.now + self.time_needed() {
            Timeliness::Late
        } else if may_be_overtaken && self.now - arrival > self.overtaken_after((arrival, deadline))
        {
            Timeliness::Overtaken
        } else {
            Timeliness::InTime
        }
    }

    /// Drops the late commands at the front of the queue, and moves overtaken commands to
    /// `overtaken`.
    pub(super) fn drop_late(&mut self, out: &mut Outbox<'_, V>) {
        let mut at = 0;
        while let Some(waiting) = self.waiting.get(at) {
            match self.timeliness(waiting) {
                // An expensive command may stay at the front for long, so look past it.
                Timeliness::InTime if waiting.is_expensive => at += 1,
                Timeliness::InTime => break,
                Timeliness::Overtaken => {
                    let overtaken = self.waiting.remove(at).expect("the index is valid");
                    let to =
                        self.overtaken.partition_point(|it| it.deadline() <= overtaken.deadline());
                    self.overtaken.insert(to, overtaken);
                }
                Timeliness::Late => {
                    let late = self.waiting.remove(at).expect("the index is valid");
                    self.refuse(late, out);
                }
            }
        }
        while self.overtaken.front().is_some_and(|it| self.timeliness(it) == Timeliness::Late)
            && let Some(late) = self.overtaken.pop_front()
        {
            self.refuse(late, out);
        }
    }

    fn refuse(&mut self, late: QueuedCommand<V>, out: &mut Outbox<'_, V>) {
        // A late expensive command does not indicate overload. It may only have been waiting for
        // earlier expensive commands, which are proposed one at a time.
        self.is_overloaded |= !late.is_expensive;
        self.bytes -= late.command.weight();
        self.release(&late.command);
        if let Some(token) = late.token {
            out.reject(token, Rejection::QueueFull);
        }
    }

    /// Records that the batch proposed at tick `proposed` has been chosen.
    pub(crate) fn chosen(&mut self, proposed: u64) {
        self.commit_ticks = self.now - proposed;
    }

    /// Stops treating copies of `command` as duplicates.
    pub(crate) fn release(&mut self, command: &V) {
        if let Some(request) = command.request() {
            self.held.remove(&request);
        }
    }

    /// Resets the state for a new ballot. Requests that were in flight may be proposed again.
    pub(crate) fn restart(&mut self) {
        let all = self.overtaken.iter().chain(&self.waiting);
        self.held = all.filter_map(|waiting| waiting.command.request()).collect();
        self.commit_ticks = 0;
        self.is_overloaded = false;
        self.last_expensive = Slot(0);
    }

    /// Drops all commands. Each is retried by the node that received it from the client.
    pub(crate) fn clear(&mut self, out: &mut Outbox<'_, V>) {
        self.bytes = 0;
        self.held.clear();
        for token in self
            .overtaken
            .drain(..)
            .chain(self.waiting.drain(..))
            .filter_map(|waiting| waiting.token)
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

    /// Characters serve as test commands. Capital letters are expensive, and `r`, `1` and `5` are
    /// urgent. `L` has a timeout of zero, and a digit has a timeout of that many ticks. `u`, `v`
    /// and `w` are repeated, and `w` covers `v`.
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

        fn is_repeated(&self) -> bool {
            matches!(self, 'u' | 'v' | 'w')
        }

        fn covers(&self, other: &char) -> bool {
            self == other || (*self, *other) == ('w', 'v')
        }

        fn take_ticks_left(&mut self) -> Option<u64> {
            (*self == 'L').then_some(0).or(self.to_digit(10).map(u64::from))
        }
    }

    #[test]
    fn a_command_that_goes_alone_waits_for_the_one_before_and_is_passed() {
        let loopback = &mut Loopback::default();
        let effects = &mut Effects::new(LogPosition(0));
        let out = &mut Outbox { me: NodeId(1), loopback, effects };
        let mut queue = CommandQueue::new();
        let mut log = String::new();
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

    /// Runs a script and returns the commands in the order proposed. A dot is a tick, a comma
    /// proposes one command, and any other character is an arriving command. At the end, the queue
    /// is drained.
    fn proposed(arrivals: &str) -> String {
        let loopback = &mut Loopback::default();
        let effects = &mut Effects::new(LogPosition(0));
        let out = &mut Outbox { me: NodeId(1), loopback, effects };
        let mut queue = CommandQueue::new();
        let mut log = String::new();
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
    fn only_one_copy_of_a_repeated_command_is_queued() {
        assert_eq!(proposed("uauvau"), "uava");
        assert_eq!(proposed("uu,uu"), "uu");
        assert_eq!(proposed("vawuv"), "wau");
    }

    #[test]
    fn a_longer_timeout_does_not_let_a_command_pass() {
        assert_eq!(proposed("1499.."), "499");
        assert_eq!(proposed("36a...."), "6a");
    }

    #[test]
    fn a_passed_command_is_dropped_in_time_behind_one_with_a_later_deadline() {
        let loopback = &mut Loopback::default();
        let effects = &mut Effects::new(LogPosition(0));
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
