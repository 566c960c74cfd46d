//! Optional tests that run at the end of a simulation, after the faults are healed and the clients
//! have stopped. They use whatever membership, logs and stores the faults have left behind.

use crate::checks::{Machine, violated};
use crate::world::World;
use crate::world::coordination::worst_client::{put_keys, restricted_user};
use crate::world::faults::long_delays::LongDelay;
use crate::world::node::snapshots::snapshot_path;
use crate::world::node::{LOG_DIRECTORY, SimNode};
use crate::world::requests::{Pending, TIMEOUT, put};
use paxos_ssh_client::{Attach, Compare, KeyRange, Op, Relation, Target, Txn};
use paxos_ssh_core::paxos::record::Record;
use paxos_ssh_core::store::cost::LARGE_WORK;
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_core::store::request::{Request, Response};
use paxos_ssh_server::disk::Log;
use paxos_ssh_server::disk::log::writer::Step;
use paxos_ssh_server::node::state::events::CallResult;
use std::path::Path;
use std::time::Duration;

/// A unique value, used to locate the last entry in the log files.
const MARKER_VALUE: &str = "the last value";

/// Enough time for an entry to become durable, even by the slowest clock.
const DURABLE_WITHIN: Duration = Duration::from_secs(3);
/// The deadline for a node to find and replace a small damaged file.
const REPLACED_WITHIN: Duration = Duration::from_secs(30);

/// The number of consecutive power cuts, and the maximum number of records being written during
/// each.
const POWER_CUTS: usize = 4;
const INTERRUPTED_RECORDS_MAX: u64 = 200;

/// The number of keys per request in `ExpensiveUser`. Such a request fits in the smallest log
/// segment.
const KEYS_PER_REQUEST: usize = 64;

/// The number of expensive writes in `ExpensiveUser`, and how often each write compares all keys.
/// One write exceeds the work budget of an event loop iteration.
const EXPENSIVE_WRITES: usize = 8;
const COMPARES: usize = 5;

/// A test to run at the end of a simulation.
#[derive(Debug, Clone, Copy)]
pub enum FinalTest {
    /// Checks the promise in a copy of each log, and tests the recovery of one copy after power
    /// cuts and a bit flip.
    LogRecovery,
    /// Damages a file on an idle node. Without load the file is never rewritten, so the node's
    /// background scrub must find the damage.
    BitRot,
    /// A user puts thousands of keys under one lease, and sends expensive writes.
    ExpensiveUser,
    /// A copy of a write is delayed for longer than its request id is kept.
    LongDelay(LongDelay),
    /// Starts a second history, and brings the two together. If the cluster can grow enough, the
    /// second history comes from copies with the old members. This must be the last test.
    SecondHistory,
}

impl World {
    /// Runs the configured tests, unless a disk or store was damaged earlier, which could interfere
    /// with them.
    pub fn run_final_tests(&mut self) {
        if !self.is_intact() {
            return;
        }
        for test in self.params.final_tests.clone() {
            // Test a random learner of the newest configuration.
            let learners: Vec<Machine> = self.checks.members.newest().1.learners().collect();
            let learner = learners[self.random.below(learners.len() as u64) as usize];
            let has_store = self.nodes[&learner]
                .store()
                .is_some_and(|store| store.cluster_version() == self.params.version);
            match test {
                FinalTest::LogRecovery => {
                    self.nodes.keys().for_each(|machine| self.check_logged_promise(*machine));
                    self.check_log_recovery(learner);
                }
                FinalTest::SecondHistory => {
                    if !self.check_old_members() {
                        self.check_second_history();
                    }
                }
                // The other tests need a store at the target cluster version.
                _ if !has_store => {}
                FinalTest::BitRot => self.check_bit_rot_is_repaired(learner),
                FinalTest::LongDelay(delay) => self.check_long_delay(delay),
                FinalTest::ExpensiveUser => {
                    if self.check_large_lease(learner) {
                        self.check_cheap_write_overtakes(learner);
                    }
                }
            }
        }
    }

    /// Returns a copy of the machine, with its disk in the state that a power cut would leave.
    fn copy_of(&self, machine: Machine) -> SimNode {
        let node = &self.nodes[&machine];
        SimNode::new(node.id, node.generation, node.disk.backup(), &self.params)
    }

    /// Checks that the machine's highest durable promise would survive a power cut.
    fn check_logged_promise(&self, machine: Machine) {
        let recovered = self.copy_of(machine).open().map(|(_, _, recovered)| recovered.promised);
        let (durable, _) = self.checks.promises.highest(machine);
        if !recovered.as_ref().is_ok_and(|recovered| *recovered >= durable) {
            violated("promises", &format!("{machine} promised {durable}, recovers {recovered:?}"));
        }
    }

    /// Checks, on a copy of the machine, that its log opens after power cuts that interrupt writes,
    /// and that a bit flip never shortens it unnoticed.
    fn check_log_recovery(&mut self, machine: Machine) {
        let copy = self.copy_of(machine);
        let open = || {
            copy.open().unwrap_or_else(|error| {
                violated("durability", &format!("power cuts made the log unreadable: {error}"))
            })
        };
        for _ in 0..POWER_CUTS {
            let (mut log, mut writer, recovered) = open();
            let count = self.random.between(1, INTERRUPTED_RECORDS_MAX) as usize;
            log.append(vec![Record::Promised(recovered.promised); count]);
            // Stop the writer after its write and before its sync.
            while matches!(writer.step(), Ok(Step::SegmentFull | Step::Rotated)) {}
            copy.disk.cut_power();
        }
        // After a bit flip, the log must either fail to open or end at the same position.
        let end = open().2.end;
        let damage = copy.disk.flip_bit();
        if copy.open().is_ok_and(|(_, _, recovered)| recovered.end != end) {
            violated("durability", &format!("a log loses records unnoticed: {damage:?}"));
        }
    }

    /// Sends a request as the user `large`, who may write only under `large/`.
    fn send_as_large_user(&mut self, to: Machine, request: Request) -> Pending<CallResult> {
        let deadline = self.deadline_in(to, TIMEOUT);
        self.send_request_as(restricted_user("large"), to, request, None, deadline)
    }

    /// Checks that a lease with many keys can be renewed. Returns false if the cluster was too slow
    /// to complete the check.
    fn check_large_lease(&mut self, at: Machine) -> bool {
        let granted = self.send_as_large_user(at, Request::grant(3_600)).wait(self);
        let Ok(Ok(Response::Lease(lease))) = granted else { return false };
        let attach = Attach::Lease(lease.id);
        let batch = |number| put_keys(&format!("large/{number}/"), KEYS_PER_REQUEST, attach);
        // Attach more than `LARGE_WORK` keys, the amount of work above which a request is large.
        let batches = (0..=LARGE_WORK as usize / KEYS_PER_REQUEST).map(batch);
        for request in batches.chain([Request::RenewLease(lease.id)]) {
            match self.send_as_large_user(at, request).wait(self) {
                Ok(Ok(_)) => {}
                Ok(Err(refusal)) => violated("leases", &format!("a large lease got {refusal:?}")),
                Err(_) => return false,
            }
        }
        self.checks.coordination.borrow_mut().count("large leases", 1);
        true
    }

    /// Checks that one user's expensive writes do not all have to finish before another user's
    /// cheap write. Needs the keys from `check_large_lease`.
    fn check_cheap_write_overtakes(&mut self, at: Machine) {
        let compare = Compare {
            keys: KeyRange::prefix("large/"),
            relation: Relation::Greater,
            target: Target::Version(0),
        };
        let txn = Txn { compares: vec![compare; COMPARES], ..Txn::of(vec![Op::put("large/", "")]) };
        let expensive: Vec<_> = (0..EXPENSIVE_WRITES)
            .map(|_| self.send_as_large_user(at, Request::txn(txn.clone())))
            .collect();
        let is_written = self.write_at(at, put("plain", "")).is_ok();
        if is_written && expensive.iter().all(|write| matches!(write.take(), Some(Ok(Ok(_))))) {
            violated("cost", "a cheap write waited for all expensive writes of another user");
        }
    }

    /// Corrupts the snapshots or the newest log entry of an idle node. The node must notice, and
    /// write a snapshot that replaces the damaged file.
    fn check_bit_rot_is_repaired(&mut self, machine: Machine) {
        let applied_before = self.applied(machine);
        let outcome = self.write_at(machine, put("last", MARKER_VALUE));
        if !matches!(outcome, Ok(Outcome::Written { .. })) {
            return;
        }
        self.run_for(DURABLE_WITHIN);
        let newest_snapshot = |world: &World| world.status_at(machine)?.snapshots.slot;
        self.trace(&format!("a bit flips in a file of {machine}"));
        *self.stats.faults.entry("damage at rest").or_default() += 1;
        let is_snapshot_damaged = newest_snapshot(self).is_some() && self.random.per_mille(750);
        let damaged_slot = if is_snapshot_damaged {
            Some(self.damage_snapshots(machine).expect("a reported snapshot is durable"))
        } else {
            self.damage.record_damage(machine);
            let disk = &self.nodes[&machine].disk;
            disk.flip_bit_in(Path::new(LOG_DIRECTORY), MARKER_VALUE.as_bytes());
            applied_before
        };
        let snapshot_file = |world: &World| {
            let slot = damaged_slot.filter(|_| is_snapshot_damaged)?;
            world.nodes[&machine].disk.contents(&snapshot_path(slot))
        };
        let damaged_file = snapshot_file(self);
        // Any newer snapshot repairs the damage, even the retry of a snapshot that was already due.
        // A node that has applied nothing since its damaged snapshot rewrites that file instead.
        let is_repaired = |world: &World| {
            newest_snapshot(world) > damaged_slot
                || snapshot_file(world).is_some_and(|file| Some(file) != damaged_file)
        };
        let deadline = self.now() + REPLACED_WITHIN;
        while !is_repaired(self) {
            if self.now() > deadline {
                violated("snapshots", &format!("{machine} does not replace a damaged file"));
            }
            self.fast_forward_snapshot_worker(machine);
            self.run_for(Duration::from_secs(1));
        }
    }
}
