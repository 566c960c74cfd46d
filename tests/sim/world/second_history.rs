//! Rolls back an acceptor's disk in a way that no node can recognise, while the *witnesses* of its
//! lost votes are away. The other acceptors then start a second history, which no design can
//! prevent. When the witnesses return, the cluster must still serve only one history, and
//! the data of the other must be kept. Snapshots fall at random points of both histories.
//!
//! A witness must stop and report the difference. Only if the nodes keep too few checksums to
//! compare may it set its data aside and follow the majority instead.
//!
//! The usual checks assume a single history, so they are switched off for the rest of the
//! simulation.

use crate::checks::{Machine, violated};
use crate::world::requests::{Pending, TIMEOUT, put};
use crate::world::{Action, World};
use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_core::paxos::configuration::Member;
use paxos_ssh_core::store::Store;
use paxos_ssh_core::store::command::Condition;
use paxos_ssh_core::store::operation::Operation;
use paxos_ssh_server::disk::engine::MemoryEngine;
use paxos_ssh_server::disk::snapshots::reader::lacks_rows;
use paxos_ssh_server::node::rollback::comparison::Standing;
use paxos_ssh_server::node::state::events::{Event, Read};
use std::time::Duration;

/// The key that has a different value in each history.
const KEY: &str = "fork";
const FIRST_VALUE: &str = "the first history";
const SECOND_VALUE: &str = "the second history";

/// Each history gets up to one of these numbers of writes, so that either may be far longer.
const WRITES_MAX: [u64; 3] = [2, 8, 60];

/// The probability that a history has a snapshot in its course, and that it ends with one.
const SNAPSHOT_PER_MILLE: u64 = 500;

/// The probability that the majority restarts before the witnesses return. It then knows only what
/// its disks hold.
const RESTART_PER_MILLE: u64 = 300;

/// Enough time for the nodes to record durably what is chosen, even by the slowest clock.
const DURABLE_WITHIN: Duration = Duration::from_secs(2);

/// The witnesses return at random times within this range.
const RETURN_MICROS: (u64, u64) = (1_000, 200_000);

/// How often every node is asked for a linearizable read once the witnesses are returning.
const READ_INTERVAL: Duration = Duration::from_millis(20);

/// The deadline for every witness to stop. A paused witness that sees no new connection and no
/// leader finds out at its next periodic comparison, after ten seconds of its own clock.
const STOPPED_WITHIN: Duration = Duration::from_secs(20);

/// Enough time for a comparison over the slowest link.
const COMPARED_WITHIN: Duration = Duration::from_millis(500);

/// The two sides of a fork. The restored node takes part in both histories.
struct Sides {
    restored: Machine,
    /// The acceptors that miss the first history.
    laggards: Vec<Machine>,
    /// All other machines.
    witnesses: Vec<Machine>,
}

/// Two histories that share the slots up to `last_common`.
struct Fork {
    last_common: Slot,
    /// The witnesses that keep a log, and must therefore stop.
    stopping: Vec<Machine>,
    /// Whether two nodes may have no slot in common.
    may_have_gap: bool,
}

fn has_value(store: &Store<MemoryEngine>, value: &str) -> bool {
    store.view().get(KEY.as_bytes()).is_some_and(|item| item.value == value.as_bytes())
}

impl World {
    /// Creates two histories, and checks how the cluster reacts. Does nothing in a cluster whose
    /// quorums or roles do not allow that.
    pub fn check_second_history(&mut self) {
        let Some(sides) = self.draw_sides() else { return };
        self.checks.are_off = true;
        let Some(fork) = self.create_fork(&sides) else { return };
        *self.stats.faults.entry("second history").or_default() += 1;
        for witness in &sides.witnesses {
            let micros = self.random.between(RETURN_MICROS.0, RETURN_MICROS.1);
            self.bring_back(*witness, micros);
        }
        self.read_until_stopped(&fork);
        // A node that has just met the other history refuses requests until it has compared with
        // its own side, which takes a round trip.
        self.run_for(COMPARED_WITHIN);
        if self.write_at(sides.restored, put("after", "")).is_err() {
            violated("histories", &format!("the majority does not serve: {:?}", self.statuses()));
        }
        let store = self.nodes[&sides.restored].store();
        if !store.is_some_and(|store| has_value(store, SECOND_VALUE)) {
            violated("histories", "the majority has lost its acknowledged writes");
        }
        self.check_stopped_nodes(&fork);
        for witness in &fork.stopping {
            self.kill(*witness);
            self.nodes[witness].disk.process_exited();
            self.start(*witness);
        }
        self.run_for(DURABLE_WITHIN);
        self.read_until_stopped(&fork);
        self.check_stopped_nodes(&fork);
    }

    fn draw_sides(&mut self) -> Option<Sides> {
        let acceptors = self.shuffled_acceptors();
        let members = self.checks.members.newest().1;
        let quorums = members.quorums();
        let is_majority = |size: usize| 2 * size == acceptors.len() + 1;
        let has_all_roles = |it: &Member| it.roles.proposer.is_some() && it.roles.learner;
        let restored = acceptors[0];
        let is_suitable = acceptors.len() > 1
            && self.is_intact()
            && is_majority(quorums.phase1())
            && is_majority(quorums.phase2())
            && members.member(restored).is_some_and(has_all_roles);
        let laggards = acceptors[quorums.phase2()..].to_vec();
        let witnesses = self.peers_of(restored).into_iter().filter(|it| !laggards.contains(it));
        let witnesses = witnesses.collect();
        is_suitable.then_some(Sides { restored, witnesses, laggards })
    }

    /// Returns `None` if the cluster was too slow for one of the steps, or a node returned early.
    fn create_fork(&mut self, Sides { restored, laggards, witnesses }: &Sides) -> Option<Fork> {
        for laggard in laggards {
            self.kill(*laggard);
            self.nodes[laggard].disk.process_exited();
        }
        let last_common = self.applied(*restored)?;
        let backup = self.nodes[restored].disk.backup();
        self.write_history(*restored, FIRST_VALUE)?;
        self.run_for(DURABLE_WITHIN);
        let with_log = witnesses.iter().filter(|witness| self.has_log(**witness));
        let stopping: Vec<Machine> = with_log.copied().collect();
        for witness in witnesses {
            if self.random.per_mille(500) {
                self.pause(*witness);
                self.set_links_cut(*witness, true);
            } else {
                self.kill(*witness);
                self.nodes[witness].disk.process_exited();
            }
        }
        self.trace(&format!("the disk of {restored} is rolled back unnoticeably"));
        self.kill(*restored);
        self.nodes[restored].disk.swap(&backup);
        // Let the messages in flight arrive, or they would tell the laggards of the first history.
        self.run_for(DURABLE_WITHIN);
        // An earlier fault may have scheduled a restart, which brings a node back too soon.
        if self.machines().into_iter().any(|machine| self.is_awake(machine)) {
            return None;
        }
        for machine in laggards.iter().chain([restored]) {
            self.start(*machine);
        }
        self.write_history(*restored, SECOND_VALUE)?;
        self.run_for(DURABLE_WITHIN);
        if self.random.per_mille(RESTART_PER_MILLE) {
            for machine in laggards.iter().chain([restored]) {
                self.kill(*machine);
                self.nodes[machine].disk.process_exited();
                self.start(*machine);
            }
            self.read_at(*restored).ok()?;
        }
        let are_away = !witnesses.iter().any(|witness| self.is_awake(*witness));
        are_away.then_some(Fork {
            last_common,
            stopping,
            may_have_gap: self.params.has_few_checksums(),
        })
    }

    fn write_history(&mut self, at: Machine, value: &'static str) -> Option<()> {
        let writes_max = WRITES_MAX[self.random.below(WRITES_MAX.len() as u64) as usize];
        let writes = self.random.between(1, writes_max);
        let snapshot_at = self.random.below(writes);
        for number in 0..writes {
            if number == snapshot_at {
                self.maybe_cause_snapshot(at)?;
            }
            self.write_at(at, put(KEY, value)).ok()?;
        }
        self.maybe_cause_snapshot(at)
    }

    /// Sometimes writes a value that is large enough to make a snapshot due at its own slot. A
    /// value that would not fit in a log segment is cut, and only brings the snapshot nearer.
    pub fn maybe_cause_snapshot(&mut self, at: Machine) -> Option<()> {
        if self.random.per_mille(SNAPSHOT_PER_MILLE) {
            let store = self.nodes[&at].store()?;
            let bytes =
                (self.params.snapshot_after + store.bytes() + store.history().bytes_from(0))
                    .min(self.params.segment_bytes / 4);
            // The condition fails, so the value makes the log grow, but not the store.
            let value = vec![0; bytes as usize].into();
            let never = Condition::Revision(u64::MAX >> 1);
            self.write_at(at, Operation::put("filler".into(), value, never)).ok()?;
        }
        Some(())
    }

    fn set_links_cut(&mut self, machine: Machine, is_cut: bool) {
        for peer in self.peers_of(machine) {
            for link in [(machine, peer), (peer, machine)] {
                if is_cut { self.network.cut(link) } else { self.network.restore(link) }
            }
        }
    }

    fn bring_back(&mut self, witness: Machine, after_micros: u64) {
        if self.is_up(witness) {
            self.set_links_cut(witness, false);
            self.schedule(after_micros, Action::Resume(witness));
        } else {
            self.schedule(after_micros, Action::Restart(witness));
        }
    }

    /// Returns whether a witness has given up the first history. Across a gap, it may know of too
    /// few differing nodes to stop for good, or of none.
    fn has_stopped(&self, witness: Machine, fork: &Fork) -> bool {
        match self.nodes[&witness].driver.as_ref().map(|driver| driver.standing()) {
            Some(Standing::Stopped(_)) => true,
            Some(Standing::Undecided(_)) => fork.may_have_gap,
            _ => fork.may_have_gap && self.has_set_first_history_aside(witness),
        }
    }

    fn has_set_first_history_aside(&self, witness: Machine) -> bool {
        let value = FIRST_VALUE.as_bytes();
        let has_value = |file: &[u8]| file.windows(value.len()).any(|bytes| bytes == value);
        self.set_aside_store(witness).is_some_and(|file| lacks_rows(&file) || has_value(&file))
    }

    /// Reads at every node until all witnesses have stopped. No read may see the first history.
    fn read_until_stopped(&mut self, fork: &Fork) {
        let deadline = self.now() + STOPPED_WITHIN;
        let mut reads: Vec<(Machine, Pending<()>)> = Vec::new();
        while !fork.stopping.iter().all(|witness| self.has_stopped(*witness, fork)) {
            if self.now() > deadline {
                let message =
                    format!("a node goes on with the first history: {:?}", self.statuses());
                violated("histories", &message);
            }
            for machine in self.machines() {
                if self.nodes[&machine].store().is_some() {
                    let (read, reply) = Pending::new();
                    let deadline = self.deadline_in(machine, TIMEOUT);
                    self.deliver_event(machine, Event::Read(Read { deadline, reply }));
                    reads.push((machine, read));
                }
            }
            self.run_for(READ_INTERVAL);
            reads.retain(|(machine, read)| {
                let Some(result) = read.take() else { return true };
                let store = self.nodes[machine].store();
                if result.is_ok() && store.is_some_and(|store| !has_value(store, SECOND_VALUE)) {
                    violated("histories", &format!("a read at {machine} misses the last write"));
                }
                false
            });
        }
    }

    /// Checks that the witnesses serve nothing, keep the first history, and name the fork.
    fn check_stopped_nodes(&mut self, fork: &Fork) {
        for witness in &fork.stopping {
            if fork.may_have_gap && self.has_set_first_history_aside(*witness) {
                let is_served = self.read_at(*witness).is_ok();
                let store = self.nodes[witness].store().filter(|_| is_served);
                if store.is_some_and(|store| !has_value(store, SECOND_VALUE)) {
                    violated("histories", &format!("{witness} has mixed the histories"));
                }
                continue;
            }
            let is_served = self.read_at(*witness).is_ok();
            let driver = self.nodes[witness].driver.as_ref().expect("the node is running");
            if is_served || driver.views().load().is_some() {
                violated("histories", &format!("{witness} serves the first history"));
            }
            if driver.store().is_some_and(|store| !has_value(store, FIRST_VALUE)) {
                violated("histories", &format!("{witness} has lost the first history"));
            }
            if fork.may_have_gap {
                continue;
            }
            let Standing::Stopped(slot) = driver.standing() else {
                violated("histories", &format!("{witness} has resumed"));
            };
            if slot <= fork.last_common || slot > driver.applied() {
                violated("histories", &format!("{witness} names slot {slot} as the fork"));
            }
        }
    }
}
