//! Episodes: scripted sequences in which several nodes fail together or in a specific order, which
//! independent random faults rarely produce. They start at random times, in addition to the faults
//! of the parent module.

use crate::checks::Machine;
use crate::world::requests::{Pending, put};
use crate::world::{Action, World};
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_server::formats::peer::member_call::MemberMessage;
use paxos_ssh_server::node::state::events::{Event, TakeSnapshot};
use std::time::Duration;

/// The range of outage durations. An outage may use up at most two seconds of a lease's TTL, so it
/// must be longer than that to test the limit.
const OUTAGE_MICROS: (u64, u64) = (2_200_000, 4_500_000);

/// The share of outages that pause the nodes instead of partitioning them. A pause is the harder
/// test for leases: the leader stays, so the timestamp of its next entry includes the whole outage.
/// A new leader would usually continue from a timestamp before the outage.
const PAUSING_OUTAGE_PER_MILLE: u64 = 750;

/// How many times an episode polls for a new leader before it gives up.
const POLLS_MAX: u64 = 100;
const POLL_MICROS: u64 = 20_000;

/// The ranges for how long the new leader runs before its last write, and for how long it is then
/// down.
const TERM_MICROS: (u64, u64) = (50_000, 400_000);
const DOWN_MICROS: (u64, u64) = (200_000, 900_000);

/// When the old leader returns, it can send immediately, but each incoming link takes up to this
/// long to recover.
const RECONNECT_MICROS: u64 = 200_000;

/// The ranges for the number of writes in a burst (`WriteBurst`), and for their timeout.
const BURST_WRITES: (u64, u64) = (60, 200);
const BURST_TIMEOUT_MILLIS: (u64, u64) = (10, 300);

/// Long enough that a starved node must report that it is lagging.
const STARVATION_MICROS: u64 = 6_500_000;

/// A kind of episode.
#[derive(Debug, Clone, Copy)]
pub enum Episode {
    /// All nodes are paused or partitioned, while their clocks keep running.
    Outage,
    /// The leader is paused and partitioned. A new leader is elected, acknowledges a write and
    /// crashes. The old leader then returns with its old ballot, although the followers have
    /// promised a higher ballot.
    PausedLeaderReturns,
    /// One node receives a burst of writes with a short timeout.
    WriteBurst,
    /// The background threads of one node get no CPU time, so its store falls behind its log.
    CpuStarvation,
    /// The leader is partitioned and receives a burst of writes. It returns when the new leader
    /// crashes, so the next phase 1 finds votes from several ballots.
    IsolatedLeaderReturns,
    /// An acceptor's data directory is copied, and restored while the nodes that have its later
    /// votes are down.
    RestoredCopy,
    /// The data directories of several nodes are moved to other disks.
    MovedDirectories,
    /// An operator takes a backup at each node.
    Backups,
    /// An operator starts promoting this node to voter, but never finishes.
    UnfinishedPromotion(Machine),
}

/// What an episode does next. `old` is the leader that the episode has cut off, and `new` is the
/// leader that replaced it.
pub enum EpisodeStep {
    Begin(Episode),
    /// `IsolatedLeaderReturns`, step 1: wait for a new leader.
    AwaitLeaderAfterIsolation {
        old: Machine,
        polls_left: u64,
    },
    /// `IsolatedLeaderReturns`, step 2: crash the new leader, and reconnect the old leader.
    SwapLeaders {
        old: Machine,
        new: Machine,
    },
    /// `PausedLeaderReturns`, step 1: wait for a new leader.
    AwaitLeaderAfterPause {
        old: Machine,
        polls_left: u64,
    },
    /// `PausedLeaderReturns`, step 2: send a write to the new leader.
    Write {
        old: Machine,
        new: Machine,
    },
    /// `PausedLeaderReturns`, step 3: wait for the response, and then swap the leaders.
    AwaitResponse {
        old: Machine,
        new: Machine,
        write: Pending<Outcome>,
    },
}

impl World {
    pub fn step_episode(&mut self, step: EpisodeStep) {
        if !self.faults_enabled {
            return;
        }
        match step {
            EpisodeStep::Begin(episode) => self.begin_episode(episode),
            EpisodeStep::AwaitLeaderAfterIsolation { old, polls_left } => {
                self.await_leader_after_isolation(old, polls_left);
            }
            EpisodeStep::SwapLeaders { old, new } => {
                self.crash_new_leader(new);
                self.reconnect_old_leader(old);
            }
            EpisodeStep::AwaitLeaderAfterPause { old, polls_left } => {
                self.await_leader_after_pause(old, polls_left);
            }
            // The new leader is down or paused, so end the episode early.
            EpisodeStep::Write { old, new } if !self.is_awake(new) => {
                self.reconnect_old_leader(old)
            }
            EpisodeStep::Write { old, new } => {
                let write = self.send_write(new, put("last", ""), None, self.request_timeout());
                self.step_episode(EpisodeStep::AwaitResponse { old, new, write });
            }
            EpisodeStep::AwaitResponse { old, new, write } if !write.is_finished() => {
                // Poll at an interval shorter than most message delays.
                let micros = self.params.delay_max_micros / 5;
                self.continue_episode(micros, EpisodeStep::AwaitResponse { old, new, write });
            }
            EpisodeStep::AwaitResponse { old, new, write } => {
                if let Some(Ok(Outcome::Written { revision })) = write.take() {
                    // From here on, every read must see this write, even at the old leader.
                    self.checks.acknowledged.record_change(revision);
                }
                self.crash_new_leader(new);
                self.reconnect_old_leader(old);
            }
        }
    }

    fn begin_episode(&mut self, episode: Episode) {
        match episode {
            Episode::Outage => self.start_outage(),
            Episode::PausedLeaderReturns => self.pause_leader(),
            Episode::WriteBurst => {
                let machine = self.random_machine();
                self.send_write_burst(machine);
            }
            Episode::CpuStarvation => self.starve_random_machine(),
            Episode::IsolatedLeaderReturns => self.isolate_leader(),
            Episode::RestoredCopy => self.plan_restore(),
            Episode::MovedDirectories => self.move_directories(),
            Episode::Backups => self.take_backups(),
            Episode::UnfinishedPromotion(machine) => self.start_promotion(machine),
        }
    }

    fn continue_episode(&mut self, after_micros: u64, step: EpisodeStep) {
        self.schedule(after_micros, Action::Episode(step));
    }

    /// Crashes the new leader and drops its messages in flight, so that its peers do not learn that
    /// its last write was chosen.
    fn crash_new_leader(&mut self, new: Machine) {
        let duration_micros = self.random.between(DOWN_MICROS.0, DOWN_MICROS.1);
        if !self.crash_for(new, duration_micros) {
            return;
        }
        for at in self.peers_of(new) {
            self.disconnected_links.insert((new, at));
            self.schedule(0, Action::ConnectionRefused { at, peer: new });
        }
        *self.stats.faults.entry("returning leader").or_default() += 1;
    }

    /// Cuts all of the old leader's links, until `reconnect_old_leader` is called.
    fn cut_links(&mut self, old: Machine) {
        self.trace(&format!("{old} is cut off"));
        for peer in self.peers_of(old) {
            self.network.cut((old, peer));
            self.network.cut((peer, old));
        }
    }

    fn isolate_leader(&mut self) {
        let Some(old) = self.newest_leader() else { return };
        self.cut_links(old);
        self.send_write_burst(old);
        self.await_leader_after_isolation(old, POLLS_MAX);
    }

    fn await_leader_after_isolation(&mut self, old: Machine, polls_left: u64) {
        if let Some(new) = self.newest_leader().filter(|new| *new != old) {
            // Let the new leader run for at most about the time needed to choose one slot.
            let slot_micros = 2 * self.params.delay_max_micros + self.params.sync_max_micros;
            let micros = self.random.below(slot_micros);
            self.continue_episode(micros, EpisodeStep::SwapLeaders { old, new });
        } else if polls_left == 0 {
            self.reconnect_old_leader(old);
        } else {
            let next = EpisodeStep::AwaitLeaderAfterIsolation { old, polls_left: polls_left - 1 };
            self.continue_episode(POLL_MICROS, next);
        }
    }

    fn send_write_burst(&mut self, machine: Machine) {
        if !self.is_awake(machine) {
            return;
        }
        self.trace(&format!("a burst of writes arrives at {machine}"));
        let millis = self.random.between(BURST_TIMEOUT_MILLIS.0, BURST_TIMEOUT_MILLIS.1);
        let timeout = Duration::from_millis(millis);
        for _ in 0..self.random.between(BURST_WRITES.0, BURST_WRITES.1) {
            self.send_write(machine, put("hot", ""), None, timeout);
        }
        *self.stats.faults.entry("write burst").or_default() += 1;
    }

    fn starve_random_machine(&mut self) {
        let machine = self.random_machine();
        self.trace(&format!("the background threads of {machine} get no CPU time"));
        self.starved_until.insert(machine, self.now_micros() + STARVATION_MICROS);
        *self.stats.faults.entry("starved store").or_default() += 1;
    }

    /// Takes a backup at each node, and checks the configurations that the backup lists.
    fn take_backups(&mut self) {
        for machine in self.machines() {
            let (backup, reply) = Pending::new();
            self.deliver_event(machine, Event::TakeSnapshot(TakeSnapshot { reply }));
            if let Some(Ok(Some(backup))) = backup.take() {
                self.checks.members.check_installed_snapshot(machine, &backup.head.point);
            }
        }
    }

    /// Sends only the first message of a promotion, which tells the node to become a voter.
    fn start_promotion(&mut self, machine: Machine) {
        let sender = self.random_machine();
        self.trace(&format!("{machine} is told to become a voter"));
        self.deliver_event(machine, Event::Members(sender, MemberMessage::BecomeVoter));
    }

    fn start_outage(&mut self) {
        let duration_micros = self.random.between(OUTAGE_MICROS.0, OUTAGE_MICROS.1);
        let machines = self.machines();
        let pauses = self.random.per_mille(PAUSING_OUTAGE_PER_MILLE);
        for machine in machines {
            if pauses && self.pause(machine) {
                self.schedule(duration_micros, Action::Resume(machine));
            } else {
                self.isolate(machine, duration_micros);
            }
        }
        *self.stats.faults.entry("outage").or_default() += 1;
    }

    fn pause_leader(&mut self) {
        let Some(old) = self.newest_leader() else { return };
        if !self.pause(old) {
            return;
        }
        self.cut_links(old);
        self.step_episode(EpisodeStep::AwaitLeaderAfterPause { old, polls_left: POLLS_MAX });
    }

    fn await_leader_after_pause(&mut self, old: Machine, polls_left: u64) {
        if polls_left == 0 {
            self.reconnect_old_leader(old);
        } else if let Some(new) = self.newest_leader().filter(|new| *new != old) {
            let micros = self.random.between(TERM_MICROS.0, TERM_MICROS.1);
            self.continue_episode(micros, EpisodeStep::Write { old, new });
        } else {
            let next = EpisodeStep::AwaitLeaderAfterPause { old, polls_left: polls_left - 1 };
            self.continue_episode(POLL_MICROS, next);
        }
    }

    fn reconnect_old_leader(&mut self, old: Machine) {
        for peer in self.peers_of(old) {
            self.network.restore((old, peer));
            let micros = self.random.below(RECONNECT_MICROS);
            self.schedule(micros, Action::RestoreLink((peer, old)));
        }
        self.resume(old);
    }
}
