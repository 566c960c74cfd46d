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
const FREEZES_PER_MILLE: u64 = 750;

/// How many times an episode polls for a new leader before it gives up.
const LOOKS: u64 = 100;
const LOOK_MICROS: u64 = 20_000;

/// The ranges for how long the new leader runs before its last write, and for how long it is then
/// down.
const TERM_MICROS: (u64, u64) = (50_000, 400_000);
const DOWN_MICROS: (u64, u64) = (200_000, 900_000);

/// When the old leader returns, it can send immediately, but each incoming link takes up to this
/// long to recover.
const RECONNECT_MICROS: u64 = 200_000;

/// The ranges for the number of writes in a burst (`Crowd`), and for their timeout.
const CROWD: (u64, u64) = (60, 200);
const CROWD_MILLIS: (u64, u64) = (10, 300);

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
    Comeback,
    /// One node receives a burst of writes with a short timeout.
    Crowd,
    /// The background threads of one node get no CPU time, so its store falls behind its log.
    Starvation,
    /// The leader is partitioned and receives a burst of writes. It returns when the new leader
    /// crashes, so the next phase 1 finds votes from several ballots.
    Stranding,
    /// An operator takes a backup at each node.
    Backups,
    /// An operator starts promoting this node to voter, but never finishes.
    HalfPromotion(Machine),
}

/// What an episode does next.
pub enum Step {
    Begin(Episode),
    AwaitRival { old: Machine, looks: u64 },
    Exchange { old: Machine, new: Machine },
    AwaitSuccessor { old: Machine, looks: u64 },
    Write { old: Machine, new: Machine },
    AwaitAnswer { old: Machine, new: Machine, write: Pending<Outcome> },
}

impl World {
    pub(super) fn episode(&mut self, step: Step) {
        if !self.faulty {
            return;
        }
        match step {
            Step::Begin(Episode::Outage) => self.outage(),
            Step::Begin(Episode::Comeback) => self.freeze_leader(),
            Step::Begin(Episode::Crowd) => {
                let machine = self.any_machine();
                self.crowd(machine);
            }
            Step::Begin(Episode::Stranding) => self.strand_leader(),
            Step::AwaitRival { old, looks } => self.await_rival(old, looks),
            Step::Exchange { old, new } => {
                self.crash_successor(new);
                self.come_back(old);
            }
            Step::Begin(Episode::Starvation) => self.starve(),
            Step::Begin(Episode::Backups) => self.take_backups(),
            Step::Begin(Episode::HalfPromotion(machine)) => self.promote_halfway(machine),
            Step::AwaitSuccessor { old, looks: 0 } => self.come_back(old),
            Step::AwaitSuccessor { old, looks } => {
                if let Some(new) = self.newest_leader().filter(|new| *new != old) {
                    let term = self.random.between(TERM_MICROS.0, TERM_MICROS.1);
                    return self.after(term, Action::Episode(Step::Write { old, new }));
                }
                let next = Step::AwaitSuccessor { old, looks: looks - 1 };
                self.after(LOOK_MICROS, Action::Episode(next));
            }
            Step::Write { old, new } if !self.is_awake(new) => self.come_back(old),
            Step::Write { old, new } => {
                let write = self.send_write(new, put("last", ""), None, self.answers_within());
                self.episode(Step::AwaitAnswer { old, new, write });
            }
            Step::AwaitAnswer { old, new, write } if !write.is_over() => {
                // Poll at an interval shorter than most message delays.
                let micros = self.shape.delay_max_micros / 5;
                self.after(micros, Action::Episode(Step::AwaitAnswer { old, new, write }));
            }
            Step::AwaitAnswer { old, new, write } => {
                if let Some(Ok(Outcome::Written { revision })) = write.take() {
                    self.checks.acknowledged.changed(revision);
                }
                self.crash_successor(new);
                self.come_back(old);
            }
        }
    }

    /// Crashes the new leader and drops its messages in flight, so that its peers do not learn that
    /// its last write was chosen.
    fn crash_successor(&mut self, new: Machine) {
        let length = self.random.between(DOWN_MICROS.0, DOWN_MICROS.1);
        if !self.crash_for(new, length) {
            return;
        }
        for at in self.peers_of(new) {
            self.undialled.insert((new, at));
            self.after(0, Action::Evidence { at, about: new });
        }
        *self.stats.faults.entry("comeback").or_default() += 1;
    }

    fn peers_of(&self, machine: Machine) -> Vec<Machine> {
        self.nodes.keys().copied().filter(|peer| *peer != machine).collect()
    }

    fn cut_links(&mut self, old: Machine) {
        self.note(&format!("{old} is cut off"));
        for peer in self.peers_of(old) {
            self.network.cut((old, peer));
            self.network.cut((peer, old));
        }
    }

    fn strand_leader(&mut self) {
        let Some(old) = self.newest_leader() else { return };
        self.cut_links(old);
        self.crowd(old);
        self.await_rival(old, LOOKS);
    }

    fn await_rival(&mut self, old: Machine, looks: u64) {
        match self.newest_leader().filter(|new| *new != old) {
            Some(new) => {
                let term =
                    self.random.below(2 * self.shape.delay_max_micros + self.shape.sync_max_micros);
                self.after(term, Action::Episode(Step::Exchange { old, new }));
            }
            None if looks == 0 => self.come_back(old),
            None => {
                self.after(LOOK_MICROS, Action::Episode(Step::AwaitRival { old, looks: looks - 1 }))
            }
        }
    }

    fn crowd(&mut self, machine: Machine) {
        if !self.is_awake(machine) {
            return;
        }
        self.note(&format!("a crowd writes at {machine}"));
        let timeout = Duration::from_millis(self.random.between(CROWD_MILLIS.0, CROWD_MILLIS.1));
        for _ in 0..self.random.between(CROWD.0, CROWD.1) {
            self.send_write(machine, put("hot", ""), None, timeout);
        }
        *self.stats.faults.entry("crowd").or_default() += 1;
    }

    fn starve(&mut self) {
        let machine = self.any_machine();
        self.note(&format!("the threads of {machine} starve"));
        self.starved.insert(machine, self.micros() + STARVATION_MICROS);
        *self.stats.faults.entry("starved store").or_default() += 1;
    }

    fn take_backups(&mut self) {
        for machine in self.nodes.keys().copied().collect::<Vec<_>>() {
            let (backup, reply) = Pending::new();
            self.event(machine, Event::TakeSnapshot(TakeSnapshot { reply }));
            if let Some(Ok(Some(backup))) = backup.take() {
                self.checks.members.installed(machine, &backup.head.point);
            }
        }
    }

    fn promote_halfway(&mut self, machine: Machine) {
        let asker = self.any_machine();
        self.note(&format!("{machine} is told to become a voter"));
        self.event(machine, Event::Members(asker, MemberMessage::BecomeVoter));
    }

    fn outage(&mut self) {
        let length = self.random.between(OUTAGE_MICROS.0, OUTAGE_MICROS.1);
        let machines: Vec<Machine> = self.nodes.keys().copied().collect();
        let freezes = self.random.per_mille(FREEZES_PER_MILLE);
        for machine in machines {
            if freezes && self.freeze(machine) {
                self.after(length, Action::Resume(machine));
            } else {
                self.isolate(machine, length);
            }
        }
        *self.stats.faults.entry("outage").or_default() += 1;
    }

    fn freeze_leader(&mut self) {
        let Some(old) = self.newest_leader() else { return };
        if !self.freeze(old) {
            return;
        }
        self.cut_links(old);
        self.episode(Step::AwaitSuccessor { old, looks: LOOKS });
    }

    fn come_back(&mut self, old: Machine) {
        for peer in self.peers_of(old) {
            self.network.mend((old, peer));
            let micros = self.random.below(RECONNECT_MICROS);
            self.after(micros, Action::Mend((peer, old)));
        }
        self.resume(old);
    }
}
