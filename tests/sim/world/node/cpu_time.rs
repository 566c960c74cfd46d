//! Simulates CPU time. An event loop iteration blocks the node in proportion to its work, which is
//! counted in rows visited or changed. Work on background threads completes later, while the node
//! keeps running.

use crate::checks::Machine;
use crate::world::node::ProcessId;
use crate::world::node::environment::Offloaded;
use crate::world::{Action, World};
use paxos_ssh_server::node::state::events::Event;
use paxos_ssh_server::node::state::world::AppliedSlot;

/// Shorter iterations do not block the node, because they are negligible compared with message
/// delays.
const BLOCKS_FROM_MICROS: u64 = 200;

/// The delay before a thread starts running.
const START_MICROS: u64 = 20;

/// While faults are injected, the probability that a background thread has to wait for a CPU, and
/// the range of waiting times.
const STARVED_PER_MILLE: u64 = 60;
const STARVED_MICROS: (u64, u64) = (10_000, 1_500_000);

/// The work of a log slot that changes no row, such as a no-op in which nothing expires.
const EMPTY_SLOT_WORK: u64 = 1;

impl World {
    /// Schedules the completion of the tasks that a process has passed to background threads.
    pub fn start_threads(&mut self, machine: Machine) {
        let node = self.nodes.get_mut(&machine).unwrap();
        let started = std::mem::take(&mut *node.offloaded.lock().unwrap());
        for offloaded in started {
            let node = self.nodes.get_mut(&machine).unwrap();
            let process_id = node.process_id;
            let (kind, work, deliver_result) = match offloaded {
                Offloaded::Slot(apply) => {
                    let AppliedSlot { work, deliver, .. } = apply();
                    // After the faults are healed, an empty slot completes at once, even on a
                    // CPU-starved node. Each membership change adds many such slots, and real nodes
                    // apply them without a background thread.
                    if work <= EMPTY_SLOT_WORK && !self.faults_enabled {
                        deliver();
                        continue;
                    }
                    ("large slots", work, deliver)
                }
                // The read is executed only at the end of its delay, so that it can be cancelled.
                // The delay assumes that it visits every key.
                Offloaded::Read(read) => {
                    ("large reads", node.store().map_or(0, |store| store.view().count()), read)
                }
            };
            node.running_threads += 1;
            self.checks.coordination.borrow_mut().count(kind, 1);
            let mut micros = START_MICROS + work * self.params.speed.background_nanos / 1_000;
            let has_faults = self.faults_enabled && self.params.fault_every_millis < u64::MAX;
            if has_faults && self.random.per_mille(STARVED_PER_MILLE) {
                micros += self.random.between(STARVED_MICROS.0, STARVED_MICROS.1);
            }
            micros += self
                .starved_until
                .get(&machine)
                .map_or(0, |until| until.saturating_sub(self.now_micros()));
            self.schedule(micros, Action::EndThread(machine, process_id, deliver_result));
        }
    }

    /// Delivers the result of a background thread, and wakes the event loop.
    pub fn end_thread(
        &mut self,
        machine: Machine,
        process_id: ProcessId,
        deliver_result: Box<dyn FnOnce()>,
    ) {
        let Some(node) = self.nodes.get_mut(&machine).filter(|node| node.process_id == process_id)
        else {
            return;
        };
        node.running_threads -= 1;
        deliver_result();
        self.deliver_event(machine, Event::Resume);
    }

    /// Marks the process as busy for the duration of its last event loop iteration, and schedules
    /// another iteration if it has more work.
    pub fn charge_cpu_time(&mut self, machine: Machine) {
        let Some(node) = self.nodes.get_mut(&machine) else { return };
        let Some(driver) = &mut node.driver else { return };
        // A *turn* is one iteration of the event loop, whose production code is the driver.
        let work = driver.turn_work();
        self.stats.turn_work_max = self.stats.turn_work_max.max(work);
        let micros = work * self.params.speed.event_loop_nanos / 1_000;
        if (micros >= BLOCKS_FROM_MICROS || driver.has_work()) && !node.is_busy {
            node.is_busy = true;
            let process_id = node.process_id;
            self.schedule(micros.max(START_MICROS), Action::EndIteration(machine, process_id));
        }
    }

    /// Ends the busy period, and delivers the events that arrived during it as one batch.
    pub fn end_iteration(&mut self, machine: Machine, process_id: ProcessId) {
        let Some(node) = self.nodes.get_mut(&machine).filter(|node| node.process_id == process_id)
        else {
            return;
        };
        node.is_busy = false;
        // The queued events must wait. `Event::Resume` joins them, and wakes the event loop once
        // the pause has ended.
        if node.paused {
            return self.deliver_event(machine, Event::Resume);
        }
        node.is_batch_open = true;
        let events = self.queued_events.remove(&machine).unwrap_or_default();
        for event in events.into_iter().chain([Event::Resume]) {
            self.deliver_event(machine, event);
        }
        self.end_batch_of_process(machine, process_id);
    }
}
