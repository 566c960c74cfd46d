//! Builds plans by hand, and checks them. Times are in milliseconds.

use super::checker::Violation;
use super::history::History;
use super::plan::{ClientHost, Direction, Fault, Kind, LEADER, Load, Plan, Site, Target, Topology};
use super::{describe, print_timeline, run_plan};
use crate::world::params::NEWEST_VERSION;
use paxos_ssh_core::paxos::ballot::NodeId;

/// The number of seeds with which a plan may try to bring about its situation.
const SEEDS_MAX: u64 = 20;

/// A plan that does not depend on the generator.
pub struct WrittenPlan {
    pub cluster: Topology,
    pub faults: Vec<Fault>,
    pub load: Load,
    /// The seed of the first run. A seed determines only the timing, and which packets are lost.
    pub first_seed: u64,
}

impl WrittenPlan {
    /// Runs the plan with one seed after another, until `has_situation` holds for a run.
    ///
    /// # Panics
    /// Panics if a run has a violation, or if the situation never occurs.
    #[track_caller]
    pub fn check(&self, has_situation: fn(&Plan, &History) -> bool) {
        for seed in self.first_seed..self.first_seed + SEEDS_MAX {
            let (plan, history) = self.run(seed, &[]);
            if has_situation(&plan, &history) {
                return;
            }
        }
        panic!("the plan does not bring about the situation that it tests: {}", self.plan());
    }

    /// Runs the plan once, and tolerates late recoveries and late reports of an outage.
    #[track_caller]
    pub fn check_except_for_delays(&self) {
        let tolerated = [Violation::NoResumption, Violation::Readiness];
        self.run(self.first_seed, &tolerated);
    }

    fn plan(&self) -> Plan {
        Plan {
            cluster: self.cluster.clone(),
            faults: self.faults.clone(),
            load: self.load.clone(),
            clients: ClientHost::undisturbed(LEADER),
        }
    }

    /// Returns the history of one run, and the plan with its faults aimed at the elected leader.
    #[track_caller]
    fn run(&self, seed: u64, tolerated: &[Violation]) -> (Plan, History) {
        let mut plan = self.plan();
        let (history, findings) = run_plan(seed, &mut plan);
        if !findings.violations.is_empty() {
            print_timeline(&plan, &history, &findings);
        }
        let passes = findings.violations.iter().all(|(kind, _)| tolerated.contains(kind));
        assert!(passes, "seed {seed}: {}", describe(&findings));
        (plan, history)
    }
}

impl Topology {
    /// Returns nodes with all roles in one site, with majority quorums and the newest version.
    pub fn of(acceptors: u64) -> Topology {
        let majority = acceptors / 2 + 1;
        Topology {
            acceptors,
            witnesses: 0,
            separate_proposers: 0,
            separate_learners: 0,
            phase1: majority,
            phase2: majority,
            sites: vec![Site::default(); acceptors as usize],
            version: NEWEST_VERSION,
        }
    }

    /// Returns nodes with one role each: the proposers, the learners, and three acceptors.
    pub fn separate_roles(proposers: u64, learners: u64) -> Topology {
        Topology {
            separate_proposers: proposers,
            separate_learners: learners,
            sites: vec![Site::default(); (proposers + learners + 3) as usize],
            ..Topology::of(3).with_witnesses(3)
        }
    }

    pub fn with_witnesses(self, witnesses: u64) -> Topology {
        Topology { witnesses, ..self }
    }

    pub fn with_quorums(self, phase1: u64, phase2: u64) -> Topology {
        Topology { phase1, phase2, ..self }
    }

    /// Assigns the nodes in turn to sites that have these shares of the round trip.
    pub fn in_sites(self, round_trip_shares: &[u64]) -> Topology {
        let site = |(id, &round_trip_share)| Site { id, round_trip_share };
        let sites = (0..).zip(round_trip_shares).map(site).cycle();
        Topology { sites: sites.take(self.size() as usize).collect(), ..self }
    }
}

impl Fault {
    /// Returns a constant fault that begins at this time, and affects both directions of a link.
    pub fn at(begins: u64, kind: Kind, target: Target) -> Fault {
        Fault { kind, target, direction: Direction::Both, begins, phases: None }
    }

    pub fn incoming(self) -> Fault {
        Fault { direction: Direction::Incoming, ..self }
    }

    pub fn outgoing(self) -> Fault {
        Fault { direction: Direction::Outgoing, ..self }
    }

    pub fn on_and_off(self, active: u64, inactive: u64) -> Fault {
        Fault { phases: Some((active, inactive)), ..self }
    }
}

impl Load {
    /// Returns a load with one writer at each of these nodes.
    pub fn at(nodes: &[u64], value_bytes: u64, interval: u64) -> Load {
        Load { writers: nodes.iter().copied().map(NodeId).collect(), value_bytes, interval }
    }
}
