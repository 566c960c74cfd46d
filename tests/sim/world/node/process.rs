//! Starts, crashes, pauses and resumes the process of a machine.

use crate::checks::conduct::Input;
use crate::checks::{Machine, violated};
use crate::world::node::StartError;
use crate::world::{Action, World};
use paxos_ssh_core::paxos::rollback::wait::RollbackRisk;
use paxos_ssh_server::config::StoreLimit;
use paxos_ssh_server::node::state::events::Event;

/// The range of delays before a process starts again after a failed start or a disk error.
const START_RETRY_MICROS: (u64, u64) = (20_000, 400_000);

/// The range of delays until a started process is connected to a peer.
const REDIAL_MICROS: (u64, u64) = (1_000, 60_000);

impl World {
    /// Starts a process from its disk, and returns whether the start succeeded.
    pub fn start(&mut self, machine: Machine) -> bool {
        self.set_clocks(machine);
        self.queued_events.remove(&machine);
        let node = self.nodes.get_mut(&machine).unwrap();
        let recovered = match node.start(&mut self.random) {
            Ok(recovered) => recovered,
            Err(error) => {
                self.handle_failed_start(machine, &error);
                return false;
            }
        };
        let process_id = node.process_id;
        // Normally, the log must contain every record that was reported as durable.
        if self.checks.are_off {
            // Nothing is expected of the log.
        } else if self.damage.may_have_lost_records(machine) {
            let has_lost_records = self.checks.on_start_after_data_loss(machine, &recovered);
            if has_lost_records {
                *self.stats.faults.entry("lost durable records").or_default() += 1;
                let is_voter =
                    self.roles(machine).acceptor.is_some() && !self.damage.was_ever_wiped(machine);
                self.stats.silent_losses += u64::from(is_voter);
                // Discard the machine's backup. It may contain the records that were just lost, and
                // so would not be an earlier state of this log.
                self.backups.remove(&machine);
            }
            // Unless the disk still ignores syncs, the next start must recover all durable records.
            if !self.nodes[&machine].disk.is_ignoring_syncs() {
                self.damage.end_silent_loss(machine);
            }
        } else {
            self.checks.on_start(machine, &recovered);
        }
        self.conduct.on_start(machine);
        self.report_loaded_snapshot(machine);
        // The trace copies the new process's events from event number 0.
        self.recorder_positions.insert(machine, (process_id, 0));
        if let Some(bytes) = self.params.store_limit {
            self.deliver_event(machine, Event::StoreLimit(StoreLimit { bytes, is_default: false }));
        }
        if let Some(bytes) = self.params.coordination.history_limit {
            self.step_driver(machine, &Input::Other, |driver| driver.set_history_limit(bytes));
        }
        self.schedule_connections(machine);
        self.check_reported_promise(machine);
        let micros = self.tick_micros(machine);
        self.schedule(micros, Action::Tick(machine, process_id));
        true
    }

    /// Schedules the connections between a started process and its peers. Until then, their
    /// messages are dropped.
    fn schedule_connections(&mut self, machine: Machine) {
        for other in self.peers_of(machine) {
            let micros = self.random.between(REDIAL_MICROS.0, REDIAL_MICROS.1);
            for link in [(machine, other), (other, machine)] {
                self.disconnected_links.insert(link);
                self.schedule(micros, Action::LinkUp(link));
            }
        }
    }

    /// Handles a failed start. The start is retried after a transient error, while a machine with a
    /// damaged log stays down.
    fn handle_failed_start(&mut self, machine: Machine, error: &StartError) {
        self.trace(&format!("{machine} does not start: {error}"));
        if error.is_transient() {
            if !self.faults_enabled {
                violated("liveness", &format!("{machine} cannot start on a healthy disk: {error}"));
            }
            self.nodes[&machine].disk.process_exited();
            let micros = self.random.between(START_RETRY_MICROS.0, START_RETRY_MICROS.1);
            self.schedule(micros, Action::Restart(machine));
        } else if !self.damage.is_damaged(machine) {
            let message = format!("{machine} rejects a log that was not damaged: {error}");
            violated("durability", &message);
        } else {
            self.damage.record_rejected_log(machine);
        }
    }

    /// Kills a process or cuts its power, at random. Returns whether it was running.
    pub fn crash(&mut self, machine: Machine) -> bool {
        let is_power_cut = self.random.per_mille(500);
        if !self.kill(machine) {
            return false;
        }
        self.trace(&format!("{} {machine}", if is_power_cut { "power cut at" } else { "kill" }));
        let disk = &self.nodes[&machine].disk;
        if is_power_cut {
            disk.cut_power();
        } else {
            disk.process_exited();
        }
        if is_power_cut && self.params.recognises_boots {
            let doubts = &mut self.nodes.get_mut(&machine).unwrap().doubts;
            doubts.risk.get_or_insert(RollbackRisk::Boot);
        }
        true
    }

    /// Crashes a machine, and restarts it after `duration_micros`. Returns whether it was running.
    pub fn crash_for(&mut self, machine: Machine, duration_micros: u64) -> bool {
        if !self.crash(machine) {
            return false;
        }
        self.schedule(duration_micros, Action::Restart(machine));
        // Half of the peers notice the crash at once. The others only see silence.
        for at in self.peers_of(machine) {
            if self.random.per_mille(500) {
                self.schedule(2_000, Action::ConnectionRefused { at, peer: machine });
            }
        }
        true
    }

    /// Stops a process without affecting its disk. Returns whether it was running.
    pub fn kill(&mut self, machine: Machine) -> bool {
        self.queued_events.remove(&machine);
        let node = self.nodes.get_mut(&machine).unwrap();
        let was_running = node.driver.is_some();
        if node.running_threads > 0 {
            self.checks.coordination.borrow_mut().count("kills while other threads work", 1);
        }
        if was_running {
            node.kill();
        }
        was_running
    }

    /// Makes a process exit after a disk error, and schedules its restart.
    pub fn exit_after_disk_error(&mut self, machine: Machine) {
        self.kill(machine);
        self.nodes[&machine].disk.process_exited();
        let micros = self.random.between(START_RETRY_MICROS.0, START_RETRY_MICROS.1);
        self.schedule(micros, Action::Restart(machine));
    }

    /// Pauses a process until `resume` is called. Returns false if it was already paused or down.
    pub fn pause(&mut self, machine: Machine) -> bool {
        let is_awake = self.is_awake(machine);
        if is_awake {
            self.trace(&format!("pause {machine}"));
            self.nodes.get_mut(&machine).unwrap().paused = true;
        }
        is_awake
    }

    /// Resumes a paused process and delivers its queued events. A real process may read its
    /// connections in any order, so in half of the cases the client requests are delivered first.
    pub fn resume(&mut self, machine: Machine) {
        let Some(node) = self.nodes.get_mut(&machine) else { return };
        if !std::mem::take(&mut node.paused) {
            return;
        }
        self.trace(&format!("resume {machine}"));
        let mut events = self.queued_events.remove(&machine).unwrap_or_default();
        if self.random.per_mille(500) {
            let is_client_request = |event: &Event| {
                matches!(event, Event::Read(_) | Event::Write(_) | Event::Lookup(_))
            };
            events.sort_by_key(|event| !is_client_request(event));
        }
        for event in events {
            self.deliver_event(machine, event);
        }
        self.read_sockets(machine);
        self.schedule_disk_work(machine);
    }
}
