//! Applies generated faults to the cluster, and heals them.
//!
//! A process fault sends a signal, and also closes the proxy port of a killed node. A network fault
//! changes how the proxy forwards traffic. The nodes themselves contain no test hooks.

use super::disks::{self, Disks};
use super::faults::{Fault, Kind, Round, victim_order, victims};
use crate::proxy::{Proxy, Shape};
use rustix::process::Signal;
use std::time::Instant;
use support::{Cluster, pause, poll_until};

/// Sleeps until `end`.
pub fn sleep_until(end: Instant) {
    while Instant::now() < end {
        pause();
    }
}

/// The cluster and proxy that faults are applied to.
pub struct Injector<'a> {
    pub cluster: &'a Cluster,
    pub proxy: &'a Proxy,
}

/// An active fault.
struct ActiveFault<'a> {
    fault: &'a Fault,
    /// The nodes involved, with the main victim first.
    nodes: Vec<usize>,
    heal_at: Instant,
}

impl Injector<'_> {
    /// Applies and then heals one round of faults. Calls `report` at the start of each fault with
    /// its kind, whether it took effect, and a description.
    pub fn run_round(&self, round: &Round, mut report: impl FnMut(Kind, bool, String)) {
        let leader = self.leader();
        let mut planned: Vec<(&Fault, Vec<usize>)> =
            round.faults.iter().map(|fault| (fault, victim_order(fault, leader))).collect();
        planned.sort_by_key(|(fault, _)| fault.offset);
        let round_start = Instant::now();
        let mut active = Vec::new();
        for (fault, nodes) in planned {
            sleep_until(round_start + fault.offset);
            let victim = self.name(nodes[0]);
            let role = if leader == Some(nodes[0]) { " (leader)" } else { "" };
            let mut text = format!("{}: {victim}{role}, {:?}", fault.kind.name(), fault.duration);
            // Report the fault before applying it, because it takes effect immediately.
            if fault.kind != Kind::DiskFull {
                report(fault.kind, true, text);
                self.apply(fault, &nodes);
            } else {
                let through = self.name(nodes[1]);
                let reported_full =
                    Disks::fill(self.proxy.runtime(), self.cluster, victim, through);
                text.push_str(if reported_full { "" } else { ", but the node did not report it" });
                report(fault.kind, reported_full, text);
            }
            active.push(ActiveFault { fault, nodes, heal_at: Instant::now() + fault.duration });
        }
        active.sort_by_key(|fault| fault.heal_at);
        for ActiveFault { fault, nodes, heal_at } in active {
            sleep_until(heal_at);
            self.heal(fault, &nodes);
        }
    }

    fn name(&self, node: usize) -> &'static str {
        self.cluster.nodes[node]
    }

    /// Returns the node that currently reports being the leader, if any.
    fn leader(&self) -> Option<usize> {
        let is_leader = |node: &'static str| {
            self.cluster.status(node).is_some_and(|status| status["state"] == "leader")
        };
        self.cluster.nodes.iter().position(|node| is_leader(node))
    }

    /// Applies a fault. `nodes` is the result of [`victim_order`].
    fn apply(&self, fault: &Fault, nodes: &[usize]) {
        let cut = Shape { cut: true, ..Shape::default() };
        let victim = nodes[0];
        match fault.kind {
            Kind::Killed | Kind::TwoKilled | Kind::AllKilled => {
                for node in victims(fault.kind, nodes) {
                    self.cluster.signal(self.name(*node), Signal::KILL);
                }
                for node in victims(fault.kind, nodes) {
                    // Refuse connections immediately, as the kernel does for a dead process.
                    self.proxy.close_port(*node);
                }
            }
            Kind::Frozen => self.cluster.signal(self.name(victim), Signal::STOP),
            // `run_round` fills the disk itself, because it needs the result.
            Kind::DiskFull => {}
            Kind::Isolated => self.shape_links(victim, &nodes[1..], cut, cut),
            Kind::InboundCut => self.shape_links(victim, &nodes[1..], Shape::default(), cut),
            Kind::OutboundCut => self.shape_links(victim, &nodes[1..], cut, Shape::default()),
            Kind::Partitioned => {
                let (minority, majority) = nodes.split_at(nodes.len() / 2);
                minority.iter().for_each(|node| self.shape_links(*node, majority, cut, cut));
            }
            Kind::LinkCut => self.shape_links(victim, &nodes[1..2], cut, cut),
            Kind::LinkCutOneWay => self.shape_links(victim, &nodes[1..2], cut, Shape::default()),
            Kind::AllSlow | Kind::SlowNode => {
                let slow = Shape { delay: fault.delay, jitter: fault.delay, ..Shape::default() };
                let slow_nodes = if fault.kind == Kind::AllSlow { nodes.len() } else { 1 };
                for (index, node) in nodes[..slow_nodes].iter().enumerate() {
                    self.shape_links(*node, &nodes[index + 1..], slow, slow);
                }
            }
            Kind::Lossy => {
                // Most chunks pass, but at thousands of chunks per second some connections are
                // reset.
                let lossy = Shape { lost_per_mille: 20, reset_per_mille: 1, ..Shape::default() };
                for (index, node) in nodes.iter().enumerate() {
                    self.shape_links(*node, &nodes[index + 1..], lossy, lossy);
                    self.proxy.set_shape(self.proxy.client_index(), *node, lossy);
                    self.proxy.set_shape(*node, self.proxy.client_index(), lossy);
                }
            }
            Kind::Reset => {
                self.proxy.reset(victim);
            }
        }
    }

    /// Shapes the traffic from `node` to `others` (`outbound`), and in the opposite direction.
    fn shape_links(&self, node: usize, others: &[usize], outbound: Shape, inbound: Shape) {
        for other in others {
            self.proxy.set_shape(node, *other, outbound);
            self.proxy.set_shape(*other, node, inbound);
        }
    }

    fn heal(&self, fault: &Fault, nodes: &[usize]) {
        match fault.kind {
            Kind::Killed | Kind::TwoKilled | Kind::AllKilled => {
                for node in victims(fault.kind, nodes) {
                    self.cluster.wait_for_exit(self.name(*node));
                    self.proxy.open_port(*node);
                    self.cluster.start_node(self.name(*node));
                }
            }
            Kind::Frozen => self.cluster.signal(self.name(nodes[0]), Signal::CONT),
            Kind::DiskFull => {
                let node = self.name(nodes[0]);
                Disks::heal(self.cluster, node);
                poll_until("the node has free space again", || {
                    (!disks::is_full(self.cluster, node)).then_some(())
                });
            }
            _ => self.proxy.heal(),
        }
    }
}
