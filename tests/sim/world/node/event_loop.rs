//! Runs a process's event loop, whose production code is called the *driver*.
//!
//! As in production, the driver handles events in batches. It gets each event in a separate step,
//! and finishes its work at the end of the batch, which the simulator delays by a random time.
//! After each step, the simulator checks the driver's output and passes it on to the network and
//! the disk.

use crate::checks::Machine;
use crate::checks::conduct::Input;
use crate::world::node::{ProcessId, SimDriver};
use crate::world::{Action, World};
use paxos_ssh_server::node::state::events::Event;
use paxos_ssh_server::node::state::world::TICK;
use std::sync::atomic::Ordering;

/// The most events queued for a paused or busy process. Further events are dropped, as with full
/// socket buffers.
const QUEUED_EVENTS_MAX: usize = 5_000;

impl World {
    /// Delivers an event to a process and handles its output. If the process is paused or busy, the
    /// event is queued.
    pub fn deliver_event(&mut self, machine: Machine, event: Event) {
        if !self.is_up(machine) {
            return;
        }
        let node = &self.nodes[&machine];
        if node.paused || node.is_busy {
            let queued_events = self.queued_events.entry(machine).or_default();
            // Events from the process's own threads do not pass through a socket, so none is
            // dropped.
            let is_internal =
                matches!(event, Event::Persisted(..) | Event::Snapshot(_) | Event::Resume);
            if queued_events.len() < QUEUED_EVENTS_MAX || is_internal {
                queued_events.push(event);
            }
            return;
        }
        self.step_driver(machine, &Input::of(&event), |driver| driver.step(event));
    }

    /// Passes one input to a running process by calling `apply`, and schedules the end of its
    /// batch. `input` describes the same input for the checks.
    pub fn step_driver(
        &mut self,
        machine: Machine,
        input: &Input,
        apply: impl FnOnce(&mut SimDriver),
    ) {
        self.set_clocks(machine);
        let node = self.nodes.get_mut(&machine).unwrap();
        let Some(driver) = &mut node.driver else { return };
        apply(driver);
        let process_id = node.process_id;
        let was_batch_open = std::mem::replace(&mut node.is_batch_open, true);
        let notes = driver.take_notes();
        self.check_step(machine, input, &notes);
        self.report_to_checks(machine, notes);
        self.collect_output(machine);
        // The end of an open batch is already scheduled.
        if was_batch_open {
            return;
        }
        let micros = match self.params.batch_max_micros {
            0 => 0,
            max_micros => self.random.below(max_micros),
        };
        if micros > 0 {
            self.schedule(micros, Action::EndBatch(machine, process_id));
        } else if let Some(node) = self.nodes.get_mut(&machine) {
            node.is_batch_open = false;
            self.end_batch(machine);
        }
    }

    /// Ends a process's batch of events. A paused process ends its batch after it resumes.
    pub fn end_batch(&mut self, machine: Machine) {
        if !self.is_awake(machine) {
            return;
        }
        self.set_clocks(machine);
        let node = self.nodes.get_mut(&machine).unwrap();
        let Some(driver) = &mut node.driver else { return };
        driver.finish();
        let notes = driver.take_notes();
        self.check_step(machine, &Input::EndOfIteration, &notes);
        self.report_to_checks(machine, notes);
        self.collect_output(machine);
        self.charge_cpu_time(machine);
    }

    /// Ends the open batch of a process, unless that process has exited.
    pub fn end_batch_of_process(&mut self, machine: Machine, process_id: ProcessId) {
        let node = self.nodes.get_mut(&machine).filter(|node| node.process_id == process_id);
        if let Some(node) = node {
            node.is_batch_open = false;
            self.end_batch(machine);
        }
    }

    /// Passes a process's outgoing messages to the network, and schedules its disk and background
    /// work.
    fn collect_output(&mut self, machine: Machine) {
        let sent = std::mem::take(&mut *self.nodes[&machine].outbox.lock().unwrap());
        self.schedule_disk_work(machine);
        self.start_threads(machine);
        self.send_reports(machine);
        self.send_messages(machine, sent);
    }

    /// Delivers a timer tick to a process, and schedules the next tick.
    pub fn tick(&mut self, machine: Machine, process_id: ProcessId) {
        if !self.is_up(machine) || self.nodes[&machine].process_id != process_id {
            return;
        }
        if self.nodes[&machine].disk.is_without_power() {
            // The process has not accessed its disk since the power cut, so stop it here.
            self.trace(&format!("{machine} has lost power"));
            return self.exit_after_disk_error(machine);
        }
        if self.is_awake(machine) {
            self.publish_lane_progress(machine);
            self.deliver_event(machine, Event::Tick);
            self.run_periodic_disk_work(machine);
        }
        let micros = self.tick_micros(machine);
        self.schedule(micros, Action::Tick(machine, process_id));
    }

    /// Returns the length of the machine's clock tick in simulation time, allowing for drift.
    pub fn tick_micros(&self, machine: Machine) -> u64 {
        TICK.as_micros() as u64 * 1_000 / self.clock_rates[&machine].max(1)
    }

    /// Updates a machine's clocks from the simulation time.
    pub fn set_clocks(&self, machine: Machine) {
        // The speed of the machine's clock, where 1000 means no drift.
        let rate = self.clock_rates.get(&machine).copied().unwrap_or(1_000);
        let state = &self.nodes[&machine].state;
        let running_micros = self.now_micros - state.stopped_micros.load(Ordering::Relaxed);
        state.monotonic_micros.store(running_micros * rate / 1_000, Ordering::Relaxed);
        state.simulation_micros.store(self.now_micros, Ordering::Relaxed);
        let offset = self.wall_offsets.get(&machine).copied().unwrap_or(0);
        state.wall_micros.store(self.now_micros + offset, Ordering::Relaxed);
    }
}
