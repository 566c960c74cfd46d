//! Rolls back an acceptor's disk in a way that no node can recognise, while the *witnesses* of its
//! lost votes are away. The other acceptors then start a second history, which no design can
//! prevent. When the witnesses return, the cluster must still serve only one history.
//!
//! The usual checks assume a single history, so they are switched off for the rest of the
//! simulation.

use crate::checks::{Machine, violated};
use crate::world::requests::{Pending, TIMEOUT, put};
use crate::world::{Action, World};
use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_core::paxos::configuration::Member;
use paxos_ssh_server::node::rollback::comparison::Standing;
use paxos_ssh_server::node::state::events::{Event, Read};
use std::time::Duration;

/// The key that has a different value in each history.
const KEY: &str = "fork";
const FIRST_VALUE: &str = "the first history";
const SECOND_VALUE: &str = "the second history";

/// Each history gets up to this many writes, so that either may be the longer one.
const WRITES_MAX: u64 = 8;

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
}

impl World {
    /// Creates two histories, and checks how the cluster reacts. Does nothing in a cluster whose
    /// quorums or roles do not allow that.
    pub fn check_second_history(&mut self) {
        let Some(sides) = self.draw_sides() else { return };
        self.checks.are_off = true;
        let Some(fork) = self.create_fork(&sides) else { return };
        // A snapshot after the fork may leave two nodes without a slot in common.
        let snapshot = |machine| self.status_at(machine)?.snapshots.slot;
        if self.machines().into_iter().any(|machine| snapshot(machine) > Some(fork.last_common)) {
            return;
        }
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
        self.check_stopped_nodes(&fork);
        for witness in &fork.stopping {
            self.kill(*witness);
            self.nodes[witness].disk.process_exited();
            self.start(*witness);
        }
        self.run_for(DURABLE_WITHIN);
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
        let snapshot = |machine| self.status_at(machine)?.snapshots.slot;
        if witnesses.iter().any(|witness| snapshot(*witness) > Some(last_common)) {
            return None;
        }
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
        let are_away = !witnesses.iter().any(|witness| self.is_awake(*witness));
        are_away.then_some(Fork { last_common, stopping })
    }

    fn write_history(&mut self, at: Machine, value: &'static str) -> Option<()> {
        for _ in 0..self.random.between(1, WRITES_MAX) {
            self.write_at(at, put(KEY, value)).ok()?;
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

    fn has_stopped(&self, machine: Machine) -> bool {
        let driver = self.nodes[&machine].driver.as_ref();
        driver.is_some_and(|driver| matches!(driver.standing(), Standing::Stopped(_)))
    }

    /// Reads at every node until all witnesses have stopped. No read may see the first history.
    fn read_until_stopped(&mut self, fork: &Fork) {
        let deadline = self.now() + STOPPED_WITHIN;
        let mut reads: Vec<(Machine, Pending<()>)> = Vec::new();
        while !fork.stopping.iter().all(|witness| self.has_stopped(*witness)) {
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
                let view = self.nodes[machine].store().map(|store| store.view());
                let value = view.and_then(|view| view.get(KEY.as_bytes())).map(|it| it.value);
                if result.is_ok() && value.as_deref() != Some(SECOND_VALUE.as_bytes()) {
                    violated("histories", &format!("a read at {machine} returns {value:?}"));
                }
                false
            });
        }
    }

    /// Checks that the witnesses serve nothing, keep the first history, and name the fork.
    fn check_stopped_nodes(&mut self, fork: &Fork) {
        for witness in &fork.stopping {
            let is_served = self.read_at(*witness).is_ok();
            let driver = self.nodes[witness].driver.as_ref().expect("the node is running");
            if is_served || driver.views().load().is_some() {
                violated("histories", &format!("{witness} serves the first history"));
            }
            let value = driver.store().map(|store| store.view().get(KEY.as_bytes()));
            if value.is_some_and(|it| it.is_none_or(|it| it.value != FIRST_VALUE.as_bytes())) {
                violated("histories", &format!("{witness} has lost the first history"));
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
