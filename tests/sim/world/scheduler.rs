//! The simulation clock and the event queue. Time jumps from one scheduled [`Action`] to the next.
//! Actions that are due at the same time run in the order in which they were scheduled.

use crate::checks::Machine;
use crate::world::faults::episodes::EpisodeStep;
use crate::world::faults::restores::Restore;
use crate::world::network::Link;
use crate::world::node::ProcessId;
use crate::world::{World, tcp};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_server::formats::peer::envelope::PeerMessage;
use paxos_ssh_server::node::state::events::Event;
use std::cmp::Reverse;
use std::time::Duration;

/// How long faults are injected, in simulated time.
const FAULT_PHASE: Duration = Duration::from_secs(8);

/// A scheduled simulation event. An action with a `ProcessId` is ignored if that process has
/// exited.
pub enum Action {
    /// A message from a peer arrives.
    Deliver { to: NodeId, from: NodeId, message: PeerMessage },
    /// A health report from a peer arrives.
    DeliverReport { link: Link, report: PeerMessage },
    /// An event of the TCP model.
    Tcp(tcp::Step),
    /// The log's writer thread makes progress.
    LogWriterStep(Machine, ProcessId),
    /// The log's reader thread makes progress.
    LogReaderStep(Machine, ProcessId),
    /// The snapshot thread makes progress.
    SnapshotWorkerStep(Machine, ProcessId),
    /// The periodic timer of a process fires.
    Tick(Machine, ProcessId),
    /// A process ends its current batch of events.
    EndBatch(Machine, ProcessId),
    /// A process finishes the work of an event loop iteration.
    EndIteration(Machine, ProcessId),
    /// A background thread finishes. The closure delivers its result.
    EndThread(Machine, ProcessId, Box<dyn FnOnce() + Send>),
    /// A machine that is down starts again.
    Restart(Machine),
    /// A paused process continues.
    Resume(Machine),
    /// One cut of a link ends.
    RestoreLink(Link),
    /// A stalled link delivers the messages that it has buffered.
    Unstall(Link),
    /// A slow link returns to its normal latency.
    RemoveExtraDelay(Link),
    /// A flapping link goes up or down.
    Flap { link: Link, toggles_left: u64, is_cut: bool },
    /// The link's first node connects to its second node, if that is running.
    LinkUp(Link),
    /// The node `at` notices that `peer` is down.
    ConnectionRefused { at: Machine, peer: Machine },
    /// A full disk has free space again.
    FreeDiskSpace(Machine),
    /// A machine loses power, and restarts after the duration.
    PowerCut { machine: Machine, duration_micros: u64 },
    /// A machine crashes, and restarts after the duration.
    Crash { machine: Machine, duration_micros: u64 },
    /// A machine's disk is wiped, just as the lagging node `laggard` reconnects.
    Wipe { machine: Machine, laggard: Machine, duration_micros: u64 },
    /// A machine is given an old copy of its data directory.
    Restore(Box<Restore>),
    /// The connection between two nodes breaks for the duration.
    BreakConnection { link: Link, duration_micros: u64 },
    /// A random fault is injected.
    Fault,
    /// A machine crashes while the nodes are raising the cluster version.
    CrashDuringRaise(Machine),
    /// A scripted fault sequence starts or continues.
    Episode(EpisodeStep),
    /// The operator checks whether to raise the cluster version or change the membership.
    OperatorStep,
    /// An operator requests a random membership change at this node.
    RequestChange(Machine),
    /// An operator adds or promotes a joining node.
    JoinStep,
    /// The key-value client with this id polls for its response, or sends a request.
    ClientStep(u64),
    /// The same for the client with this index among those for transactions, watches and leases.
    ActorStep(usize),
}

impl World {
    /// Returns the simulation time, which starts at zero and has no drift.
    pub fn now(&self) -> Duration {
        Duration::from_micros(self.now_micros)
    }

    pub fn now_micros(&self) -> u64 {
        self.now_micros
    }

    /// Schedules `action` to happen `micros` microseconds from now.
    pub fn schedule(&mut self, micros: u64, action: Action) {
        self.next_sequence += 1;
        let index = self.free_indexes.pop().unwrap_or_else(|| {
            self.actions.push(None);
            self.actions.len() - 1
        });
        self.actions[index] = Some(action);
        self.queue.push(Reverse((self.now_micros + micros, self.next_sequence, index)));
    }

    /// Runs the simulation until the time `until`, or until `done` returns true. Returns the last
    /// result of `done`.
    pub fn run(&mut self, until: Duration, mut done: impl FnMut(&mut World) -> bool) -> bool {
        let until = until.as_micros() as u64;
        while let Some(Reverse((due, sequence, index))) = self.queue.pop() {
            if due > until {
                self.queue.push(Reverse((due, sequence, index)));
                break;
            }
            self.now_micros = due;
            let action = self.actions[index].take().expect("every entry has an action");
            self.free_indexes.push(index);
            self.dispatch(action);
            self.stats.events += 1;
            if done(self) {
                return true;
            }
        }
        self.now_micros = until;
        done(self)
    }

    /// Runs the simulation for `duration`.
    pub fn run_for(&mut self, duration: Duration) {
        let end = self.now() + duration;
        self.run(end, |_| false);
    }

    /// Runs the fault phase of a random simulation.
    pub fn run_faults(&mut self) {
        self.run_for(FAULT_PHASE);
    }

    fn dispatch(&mut self, action: Action) {
        match action {
            Action::Deliver { to, from, message } => self.deliver_message(to, from, message),
            Action::DeliverReport { link, report } => self.deliver_report(link, report),
            Action::Tcp(step) => self.tcp_step(step),
            Action::LogWriterStep(machine, process_id) => self.step_log_writer(machine, process_id),
            Action::LogReaderStep(machine, process_id) => self.step_log_reader(machine, process_id),
            Action::SnapshotWorkerStep(machine, process_id) => {
                self.step_snapshot_worker(machine, process_id)
            }
            Action::Tick(machine, process_id) => self.tick(machine, process_id),
            Action::EndBatch(machine, process_id) => self.end_batch_of_process(machine, process_id),
            Action::EndIteration(machine, process_id) => self.end_iteration(machine, process_id),
            Action::EndThread(machine, process_id, deliver_result) => {
                self.end_thread(machine, process_id, deliver_result)
            }
            Action::Restart(machine) => {
                let may_start =
                    self.nodes.contains_key(&machine) && !self.damage.stays_down(machine);
                if may_start && !self.is_up(machine) {
                    self.trace(&format!("restart {machine}"));
                    self.start(machine);
                }
            }
            Action::Resume(machine) => self.resume(machine),
            Action::RestoreLink(link) => self.network.restore(link),
            Action::Unstall(link) => {
                let buffered = self.network.unstall(link);
                buffered.into_iter().for_each(|message| self.schedule_delivery(link, message, 100));
            }
            Action::RemoveExtraDelay(link) => self.network.remove_extra_delay(link),
            Action::Flap { link, toggles_left, is_cut } => self.flap(link, toggles_left, is_cut),
            Action::LinkUp((from, to)) => {
                if self.is_up(to) {
                    self.disconnected_links.remove(&(from, to));
                    self.deliver_event(from, Event::LinkUp(to));
                }
            }
            Action::ConnectionRefused { at, peer } => {
                if !self.is_up(peer) {
                    let error = "connection refused".to_owned();
                    self.deliver_event(at, Event::LinkDown { peer, refused: true, error });
                }
            }
            Action::FreeDiskSpace(machine) => self.free_disk_space(machine),
            Action::PowerCut { machine, duration_micros } => {
                self.cut_power(machine, duration_micros)
            }
            Action::Crash { machine, duration_micros } => {
                if self.faults_enabled {
                    self.crash_for(machine, duration_micros);
                }
            }
            Action::Wipe { machine, laggard, duration_micros } => {
                self.wipe_as_laggard_returns(machine, laggard, duration_micros);
            }
            Action::BreakConnection { link, duration_micros } => {
                if self.faults_enabled {
                    self.break_connection(link, duration_micros);
                }
            }
            Action::Restore(restore) => self.restore(*restore),
            Action::Fault => self.inject_random_fault(),
            Action::CrashDuringRaise(machine) => self.crash_during_raise(machine),
            Action::Episode(step) => self.step_episode(step),
            Action::OperatorStep => self.step_operator(),
            Action::RequestChange(machine) => self.request_concurrent_change(machine),
            Action::JoinStep => self.step_joining(),
            Action::ClientStep(id) => self.step_client(id),
            Action::ActorStep(index) => self.step_actor(index),
        }
    }
}
