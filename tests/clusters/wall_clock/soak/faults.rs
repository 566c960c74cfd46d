//! Generates random faults from a seed.
//!
//! The test runs in rounds. Each [`Round`] has a network fault, a process or disk fault, or both.
//! Every fault is healed before the next round, so a lost quorum always returns. A seed determines
//! the faults, but not which node is the leader at the time.

use super::disks;
use std::time::Duration;
use support::random::Random;

/// The shortest and the longest time that a fault lasts, in milliseconds.
const DURATION_MIN_MS: u64 = 300;
const DURATION_MAX_MS: u64 = 4_000;

/// The longest time between the starts of the two faults of a round, in milliseconds.
const OFFSET_MAX_MS: u64 = 600;

/// Which node is the main victim of a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    Leader,
    AnyNode,
}

/// The kind of a fault. Unless stated otherwise, it affects one node, the main victim.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Killed,
    TwoKilled,
    AllKilled,
    /// The process is suspended with SIGSTOP.
    Frozen,
    DiskFull,
    /// The node's links to all peers are cut in both directions.
    Isolated,
    /// The node can send to its peers, but receives nothing.
    InboundCut,
    /// The node receives from its peers, but cannot send.
    OutboundCut,
    /// The cluster is split into a minority and a majority.
    Partitioned,
    /// The link between two nodes is cut.
    LinkCut,
    LinkCutOneWay,
    /// All links between nodes have added latency.
    AllSlow,
    SlowNode,
    /// All links, including those of clients, lose packets.
    Lossy,
    /// All connections of the node are reset.
    Reset,
}

/// The process and disk faults, with their relative weights.
const PROCESS_FAULTS: [(Kind, u64); 5] = [
    (Kind::Killed, 40),
    (Kind::TwoKilled, 15),
    (Kind::AllKilled, 8),
    (Kind::Frozen, 30),
    // Rare, because each one grows the logs by hundreds of megabytes.
    (Kind::DiskFull, 4),
];

/// The network faults, with their relative weights.
const NETWORK_FAULTS: [(Kind, u64); 10] = [
    (Kind::Isolated, 20),
    (Kind::InboundCut, 10),
    (Kind::OutboundCut, 10),
    (Kind::Partitioned, 12),
    (Kind::LinkCut, 10),
    (Kind::LinkCutOneWay, 10),
    (Kind::AllSlow, 8),
    (Kind::SlowNode, 8),
    (Kind::Lossy, 8),
    (Kind::Reset, 8),
];

impl Kind {
    /// Returns all kinds, in the order in which the report lists them.
    pub fn all() -> impl Iterator<Item = Kind> {
        PROCESS_FAULTS.into_iter().chain(NETWORK_FAULTS).map(|(kind, _)| kind)
    }

    /// Returns whether nodes may have to replay their logs after this fault.
    pub fn kills(self) -> bool {
        matches!(self, Kind::Killed | Kind::TwoKilled | Kind::AllKilled | Kind::DiskFull)
    }

    pub fn name(self) -> &'static str {
        match self {
            Kind::Killed => "killed",
            Kind::TwoKilled => "two killed",
            Kind::AllKilled => "all killed",
            Kind::Frozen => "frozen",
            Kind::DiskFull => "disk full",
            Kind::Isolated => "isolated",
            Kind::InboundCut => "inbound cut",
            Kind::OutboundCut => "outbound cut",
            Kind::Partitioned => "partitioned",
            Kind::LinkCut => "link cut",
            Kind::LinkCutOneWay => "link cut one way",
            Kind::AllSlow => "all slow",
            Kind::SlowNode => "one slow",
            Kind::Lossy => "lossy",
            Kind::Reset => "connections reset",
        }
    }
}

/// A generated fault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    pub kind: Kind,
    pub target: Target,
    /// The order in which nodes are picked as victims.
    order: Vec<usize>,
    pub duration: Duration,
    /// The time from the start of the round to the start of this fault.
    pub offset: Duration,
    /// The added latency, for faults that slow a link.
    pub delay: Duration,
}

/// The faults of one round, and the fault-free time that follows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Round {
    pub faults: Vec<Fault>,
    pub quiet: Duration,
}

fn random_millis(random: &mut Random, low: u64, high: u64) -> Duration {
    Duration::from_millis(random.between(low, high))
}

/// Generates one fault, whose kind is picked from `weights` in proportion to its weight.
fn random_fault(random: &mut Random, nodes: usize, weights: &[(Kind, u64)]) -> Fault {
    let mut remaining = random.below(weights.iter().map(|(_, weight)| weight).sum());
    let mut kind = weights[0].0;
    for (candidate, weight) in weights {
        kind = *candidate;
        if remaining < *weight {
            break;
        }
        remaining -= weight;
    }
    let target = if random.below(2) == 0 { Target::Leader } else { Target::AnyNode };
    // Shuffle the nodes (Fisher-Yates).
    let mut order: Vec<usize> = (0..nodes).collect();
    for index in (1..nodes).rev() {
        let other = usize::try_from(random.below(index as u64 + 1)).expect("an index fits");
        order.swap(index, other);
    }
    Fault {
        kind,
        target,
        order,
        duration: random_millis(random, DURATION_MIN_MS, DURATION_MAX_MS),
        offset: Duration::ZERO,
        delay: random_millis(random, 5, 150),
    }
}

/// Generates the next round for a cluster with this number of nodes.
pub fn random_round(random: &mut Random, nodes: usize, has_disks: bool) -> Round {
    // Without fillable disks, omit `DiskFull`, which is the last entry.
    let process_faults = &PROCESS_FAULTS[..PROCESS_FAULTS.len() - usize::from(!has_disks)];
    // 30 % of rounds have only a process fault, 30 % have both, and 40 % only a network fault.
    let roll = random.below(10);
    let mut faults = Vec::new();
    if roll < 6 {
        faults.push(random_fault(random, nodes, process_faults));
    }
    if roll >= 3 {
        faults.push(random_fault(random, nodes, &NETWORK_FAULTS));
    }
    // Filling a disk is slow and needs a working network, so no network fault is added.
    if faults.first().is_some_and(|fault: &Fault| fault.kind == Kind::DiskFull) {
        faults.truncate(1);
    }
    if faults.len() > 1 {
        let later = usize::try_from(random.below(2)).expect("an index fits in usize");
        faults[later].offset = random_millis(random, 0, OFFSET_MAX_MS);
    }
    let quiet = random_millis(random, 200, 2_000);
    Round { faults, quiet }
}

/// Generates a round with a single fault of this kind, for kinds that have not yet occurred.
pub fn round_of_kind(random: &mut Random, nodes: usize, kind: Kind) -> Round {
    let fault = random_fault(random, nodes, &[(kind, 1)]);
    Round { faults: vec![fault], quiet: random_millis(random, 200, 2_000) }
}

/// Orders the nodes for a fault, with the main victim first.
pub fn victim_order(fault: &Fault, leader: Option<usize>) -> Vec<usize> {
    let mut order = fault.order.clone();
    // Only some nodes have a file system that can be filled.
    let is_eligible = |node: &usize| fault.kind != Kind::DiskFull || *node < disks::FILLABLE_NODES;
    let leader = leader.filter(|node| fault.target == Target::Leader && is_eligible(node));
    let victim = leader
        .or_else(|| order.iter().copied().find(is_eligible))
        .expect("some nodes have a fillable disk");
    order.retain(|node| *node != victim);
    order.insert(0, victim);
    order
}

/// Returns the nodes that a fault of this kind kills, given the result of [`victim_order`].
pub fn victims(kind: Kind, order: &[usize]) -> &[usize] {
    match kind {
        Kind::TwoKilled => &order[..2],
        Kind::AllKilled => order,
        _ => &order[..1],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rounds(seed: u64, has_disks: bool) -> Vec<Round> {
        let mut random = Random::new(seed);
        (0..500).map(|_| random_round(&mut random, 5, has_disks)).collect()
    }

    fn faults(has_disks: bool) -> Vec<Fault> {
        rounds(7, has_disks).into_iter().flat_map(|round| round.faults).collect()
    }

    #[test]
    fn the_seed_determines_the_rounds() {
        assert_eq!(rounds(7, true), rounds(7, true));
        assert_ne!(rounds(7, true), rounds(8, true));
    }

    #[test]
    fn every_kind_is_generated_with_a_limited_duration() {
        let faults = faults(true);
        for kind in Kind::all() {
            assert!(faults.iter().any(|fault| fault.kind == kind), "{kind:?} is never generated");
        }
        let limit = Duration::from_millis(DURATION_MAX_MS);
        assert!(faults.iter().all(|fault| fault.duration <= limit));
    }

    #[test]
    fn no_disk_is_filled_without_fillable_disks() {
        assert!(faults(false).iter().all(|fault| fault.kind != Kind::DiskFull));
    }

    #[test]
    fn a_round_of_a_given_kind_has_only_that_fault() {
        let mut random = Random::new(7);
        for kind in Kind::all() {
            let round = round_of_kind(&mut random, 5, kind);
            assert_eq!(round.faults.iter().map(|fault| fault.kind).collect::<Vec<_>>(), [kind]);
        }
    }
}
