//! Episodes: scripted sequences in which several nodes fail together or in a specific order, which
//! independent random faults rarely produce. They start at random times, in addition to the faults
//! in `faults.rs`.

use crate::checks::Machine;
use crate::world::requests::{Pending, put};
use crate::world::{Action, World};
use paxos_ssh::internal::node::{Event, TakeSnapshot};
use paxos_ssh::store::outcome::Outcome;
use paxos_ssh::wire::peer::member_call::MemberMessage;
use std::time::Duration;

/// The range of outage durations. It exceeds two seconds, the most that an outage may deduct from a
/// lease's TTL.
const OUTAGE_MICROS: (u64, u64) = (2_200_000, 4_500_000);

/// The share of outages that pause the nodes instead of partitioning them. After a pause, the
/// leader stays, and its next entry's timestamp jumps forward. A new leader would usually continue
/// from a timestamp before the outage.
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
    /// An operator takes a backup at each node.
    Backups,
    /// An operator starts promoting this node to voter, but never finishes.
    UnfinishedPromotion(Machine),
}

/// What an episode does next.
pub enum EpisodeStep {
    Begin(Episode),
    AwaitLeaderAfterIsolation { old_leader: Machine, polls_left: u64 },
    SwapLeaders { old_leader: Machine, new_leader: Machine },
    AwaitLeaderAfterPause { old_leader: Machine, polls_left: u64 },
    Write { old_leader: Machine, new_leader: Machine },
    AwaitResponse { old_leader: Machine, new_leader: Machine, write: Pending<Outcome> },
}

impl World {
    pub(super) fn step_episode(&mut self, step: EpisodeStep) {
        if !self.faults_enabled {
            return;
        }
        match step {
            EpisodeStep::Begin(Episode::Outage) => self.start_outage(),
            EpisodeStep::Begin(Episode::PausedLeaderReturns) => self.pause_leader(),
            EpisodeStep::Begin(Episode::WriteBurst) => {
                let machine = self.random_machine();
                self.send_write_burst(machine);
            }
            EpisodeStep::Begin(Episode::IsolatedLeaderReturns) => self.isolate_leader(),
            EpisodeStep::AwaitLeaderAfterIsolation { old_leader, polls_left } => {
                self.await_leader_after_isolation(old_leader, polls_left)
            }
            EpisodeStep::SwapLeaders { old_leader, new_leader } => {
                self.crash_new_leader(new_leader);
                self.reconnect_old_leader(old_leader);
            }
            EpisodeStep::Begin(Episode::CpuStarvation) => self.starve_random_machine(),
            EpisodeStep::Begin(Episode::Backups) => self.take_backups(),
            EpisodeStep::Begin(Episode::UnfinishedPromotion(machine)) => {
                self.start_promotion(machine)
            }
            EpisodeStep::AwaitLeaderAfterPause { old_leader, polls_left: 0 } => {
                self.reconnect_old_leader(old_leader)
            }
            EpisodeStep::AwaitLeaderAfterPause { old_leader, polls_left } => {
                if let Some(new_leader) =
                    self.newest_leader().filter(|new_leader| *new_leader != old_leader)
                {
                    let lead_micros = self.random.between(TERM_MICROS.0, TERM_MICROS.1);
                    return self.schedule(
                        lead_micros,
                        Action::Episode(EpisodeStep::Write { old_leader, new_leader }),
                    );
                }
                let next =
                    EpisodeStep::AwaitLeaderAfterPause { old_leader, polls_left: polls_left - 1 };
                self.schedule(POLL_MICROS, Action::Episode(next));
            }
            EpisodeStep::Write { old_leader, new_leader } if !self.is_awake(new_leader) => {
                self.reconnect_old_leader(old_leader)
            }
            EpisodeStep::Write { old_leader, new_leader } => {
                let write =
                    self.send_write(new_leader, put("last", ""), None, self.request_timeout());
                self.step_episode(EpisodeStep::AwaitResponse { old_leader, new_leader, write });
            }
            EpisodeStep::AwaitResponse { old_leader, new_leader, write } if !write.is_over() => {
                // Poll at an interval shorter than most message delays.
                let micros = self.params.delay_max_micros / 5;
                self.schedule(
                    micros,
                    Action::Episode(EpisodeStep::AwaitResponse { old_leader, new_leader, write }),
                );
            }
            EpisodeStep::AwaitResponse { old_leader, new_leader, write } => {
                if let Some(Ok(Outcome::Written { revision })) = write.take() {
                    self.checks.acknowledged.changed(revision);
                }
                self.crash_new_leader(new_leader);
                self.reconnect_old_leader(old_leader);
            }
        }
    }

    /// Crashes the new leader and drops its messages in flight, so that its peers do not learn that
    /// its last write was chosen.
    fn crash_new_leader(&mut self, new_leader: Machine) {
        let duration_micros = self.random.between(DOWN_MICROS.0, DOWN_MICROS.1);
        if !self.crash_for(new_leader, duration_micros) {
            return;
        }
        for at in self.peers_of(new_leader) {
            self.disconnected_links.insert((new_leader, at));
            self.schedule(0, Action::ConnectionRefused { at, peer: new_leader });
        }
        *self.stats.faults.entry("comeback").or_default() += 1;
    }

    fn peers_of(&self, machine: Machine) -> Vec<Machine> {
        self.nodes.keys().copied().filter(|peer| *peer != machine).collect()
    }

    fn cut_links(&mut self, old_leader: Machine) {
        self.trace(&format!("{old_leader} is cut off"));
        for peer in self.peers_of(old_leader) {
            self.network.cut((old_leader, peer));
            self.network.cut((peer, old_leader));
        }
    }

    fn isolate_leader(&mut self) {
        let Some(old_leader) = self.newest_leader() else { return };
        self.cut_links(old_leader);
        self.send_write_burst(old_leader);
        self.await_leader_after_isolation(old_leader, POLLS_MAX);
    }

    fn await_leader_after_isolation(&mut self, old_leader: Machine, polls_left: u64) {
        match self.newest_leader().filter(|new_leader| *new_leader != old_leader) {
            Some(new_leader) => {
                let lead_micros = self
                    .random
                    .below(2 * self.params.delay_max_micros + self.params.sync_max_micros);
                self.schedule(
                    lead_micros,
                    Action::Episode(EpisodeStep::SwapLeaders { old_leader, new_leader }),
                );
            }
            None if polls_left == 0 => self.reconnect_old_leader(old_leader),
            None => self.schedule(
                POLL_MICROS,
                Action::Episode(EpisodeStep::AwaitLeaderAfterIsolation {
                    old_leader,
                    polls_left: polls_left - 1,
                }),
            ),
        }
    }

    fn send_write_burst(&mut self, machine: Machine) {
        if !self.is_awake(machine) {
            return;
        }
        self.trace(&format!("a crowd writes at {machine}"));
        let timeout = Duration::from_millis(
            self.random.between(BURST_TIMEOUT_MILLIS.0, BURST_TIMEOUT_MILLIS.1),
        );
        for _ in 0..self.random.between(BURST_WRITES.0, BURST_WRITES.1) {
            self.send_write(machine, put("hot", ""), None, timeout);
        }
        *self.stats.faults.entry("crowd").or_default() += 1;
    }

    fn starve_random_machine(&mut self) {
        let machine = self.random_machine();
        self.trace(&format!("the threads of {machine} starve"));
        self.starved_until.insert(machine, self.now_micros() + STARVATION_MICROS);
        *self.stats.faults.entry("starved store").or_default() += 1;
    }

    fn take_backups(&mut self) {
        for machine in self.nodes.keys().copied().collect::<Vec<_>>() {
            let (backup, reply) = Pending::new();
            self.deliver_event(machine, Event::TakeSnapshot(TakeSnapshot { reply }));
            if let Some(Ok(Some(backup))) = backup.take() {
                self.checks.members.installed(machine, &backup.head.point);
            }
        }
    }

    fn start_promotion(&mut self, machine: Machine) {
        let sender = self.random_machine();
        self.trace(&format!("{machine} is told to become a voter"));
        self.deliver_event(machine, Event::Members(sender, MemberMessage::BecomeVoter));
    }

    fn start_outage(&mut self) {
        let duration_micros = self.random.between(OUTAGE_MICROS.0, OUTAGE_MICROS.1);
        let machines: Vec<Machine> = self.nodes.keys().copied().collect();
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
        let Some(old_leader) = self.newest_leader() else { return };
        if !self.pause(old_leader) {
            return;
        }
        self.cut_links(old_leader);
        self.step_episode(EpisodeStep::AwaitLeaderAfterPause { old_leader, polls_left: POLLS_MAX });
    }

    fn reconnect_old_leader(&mut self, old_leader: Machine) {
        for peer in self.peers_of(old_leader) {
            self.network.restore((old_leader, peer));
            let micros = self.random.below(RECONNECT_MICROS);
            self.schedule(micros, Action::RestoreLink((peer, old_leader)));
        }
        self.resume(old_leader);
    }
}
