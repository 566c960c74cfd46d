//! Observes each step of a process, and passes what it appended, applied and reported to the checks
//! in `crate::checks` and to the trace.

use crate::checks::conduct::{Input, Observed};
use crate::checks::{Machine, violated};
use crate::world::World;
use paxos_ssh_core::paxos::configuration::Configuration;
use paxos_ssh_core::paxos::effects::Note;
use paxos_ssh_server::node::observe::recorder::Recalled;
use paxos_ssh_server::node::rollback::comparison::Standing;
use paxos_ssh_server::node::state::events::{Event, Recall};
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

/// The lengths of a process's internal queues are checked once in this many events.
const QUEUE_CHECK_EVERY: u64 = 16;

impl World {
    /// Adds a line to the trace that is printed when a seed fails.
    pub fn trace(&self, line: &str) {
        self.trace.add_line(self.now_micros, line);
    }

    /// Returns whether no disk and no store was ever damaged.
    pub fn is_intact(&self) -> bool {
        !self.damage.has_damage() && self.memory.corrupted.is_empty()
    }

    /// Checks that a process's latest step followed the protocol's rules.
    pub fn check_step(&mut self, machine: Machine, input: &Input, notes: &[Note]) {
        // Only some scenarios enable these checks, which are in `checks::conduct`.
        if !self.params.checks_each_step || self.checks.are_off {
            return;
        }
        let node = &self.nodes[&machine];
        if node.made_blocking_read.load(Ordering::Relaxed) {
            violated("conduct", &format!("{machine} reads its log on the event loop's thread"));
        }
        let observed = Observed {
            id: node.id,
            driver: node.driver.as_ref().expect("the process is running"),
            input,
            notes,
            records: &node.appended.lock().unwrap(),
            sent: &node.outbox.lock().unwrap(),
            is_intact: self.is_intact(),
            has_lanes: self.params.bytes_per_second.is_some(),
            turn_work_max: self.params.speed.turn_work_max,
        };
        self.conduct.check_step(machine, observed, &self.checks);
    }

    /// Reports a process's latest step to the checks: the records that it appended, the state of
    /// its store, and its `notes`, which are protocol events such as becoming the leader.
    pub fn report_to_checks(&mut self, machine: Machine, notes: Vec<Note>) {
        let node = &self.nodes[&machine];
        let process_id = node.process_id;
        self.checks.time.set_real_time(self.now_micros);
        let records = std::mem::take(&mut *node.appended.lock().unwrap());
        if self.checks.are_off {
            return;
        }
        if let Some(replica) = node.replica() {
            self.checks.queues.observe_adoption(machine, replica, &records);
        }
        if !records.is_empty() {
            if self.damage.is_wiped(machine) {
                violated("durability", &format!("{machine} writes to its log after a wipe"));
            }
            self.check_truncation(machine, &records);
            self.maybe_crash_during_raise(machine, &records);
            self.checks.on_appended(machine, records);
        }
        let Some(driver) = &self.nodes[&machine].driver else { return };
        if matches!(driver.standing(), Standing::Undecided(_) | Standing::Stopped(_)) {
            violated("histories", &format!("{machine} sees a second history, but there is none"));
        }
        if let Some(store) = driver.store() {
            self.checks.copies.record_applied(machine, store.applied());
            self.stats.history_bytes_max = self.stats.history_bytes_max.max(store.history_memory());
            self.checks.space.check_store(store);
            self.checks.digests.check_store(machine, store.applied(), store.digest());
            self.checks.time.check_store(machine, store.applied(), store.time());
            self.checks.coordination.borrow_mut().observe_store(store, self.now_micros);
        }
        if self.stats.events.is_multiple_of(QUEUE_CHECK_EVERY) {
            let chosen = driver.replica().map(|it| it.status().chosen).unwrap_or_default();
            let acceptors = self.checks.members.last_two().flat_map(Configuration::acceptors);
            let acceptors = acceptors.collect::<BTreeSet<_>>().len();
            for depth in driver.depths() {
                self.checks.queues.check_length(machine, depth, chosen, acceptors);
            }
        }
        for note in notes {
            self.checks.on_protocol_event(machine, process_id, &note);
            if self.params.has_concurrent_changes && matches!(note, Note::Leading(_)) {
                self.maybe_schedule_change(machine);
            }
            // In a clash, a proposer has seen a ballot from another process with its own id.
            self.clashes += u64::from(matches!(note, Note::ProposerClash(_)));
            // An acceptor is fenced, that is, barred from voting, when a peer remembers a promise
            // or vote that it has lost.
            if matches!(note, Note::Fenced { .. }) {
                if !self.damage.was_allowed_silent_loss(machine) {
                    violated("fence", &format!("{machine} lost no data, but reports {note:?}"));
                }
                self.stats.fenced += 1;
            }
            if self.trace.wants_steps() {
                self.trace(&format!("{machine} {note:?}"));
            }
        }
        self.check_reported_promise(machine);
        if self.trace.wants_node_events() {
            self.copy_recorded_events(machine);
        }
    }

    /// Passes the ballot that an acceptor claims to have promised to the checks.
    pub fn check_reported_promise(&mut self, machine: Machine) {
        let node = &self.nodes[&machine];
        // A machine that was wiped and reinitialized is not bound by its earlier promises.
        let is_voter =
            self.roles(machine).acceptor.is_some() && !self.damage.is_reinitialized(machine);
        if let Some(replica) = node.replica().filter(|_| is_voter) {
            let status = replica.status();
            if !status.fenced && !self.checks.are_off {
                self.checks.check_reported_promise(machine, status.promised);
            }
        }
    }

    /// Copies the new events from a node's event recorder into the trace.
    fn copy_recorded_events(&mut self, machine: Machine) {
        let micros = self.now_micros;
        let node = self.nodes.get_mut(&machine).unwrap();
        let (Some(driver), Some((process_id, since))) =
            (&mut node.driver, self.recorder_positions.get_mut(&machine))
        else {
            return;
        };
        assert_eq!(*process_id, node.process_id, "the position belongs to an earlier process");
        // `Recall` asks the node for a page of its events, and is answered immediately.
        loop {
            let recalled: Arc<Mutex<Recalled>> = Arc::default();
            let destination = Arc::clone(&recalled);
            let reply = Box::new(move |result| {
                if let Ok(result) = result {
                    *destination.lock().unwrap() = result;
                }
            });
            driver.step(Event::Recall(Recall { since: *since, reply }));
            let recalled = std::mem::take(&mut *recalled.lock().unwrap());
            if recalled.events.is_empty() {
                return;
            }
            *since = recalled.next();
            let name = machine.to_string();
            self.trace.add_node_events(micros, &name, &recalled.events, self.columns);
        }
    }
}
