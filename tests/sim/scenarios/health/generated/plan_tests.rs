//! Tests the plan generator and the oracle, and provides the fixed plan that the tests of the
//! checker use. A *plan* is the cluster, the faults and the load of one run. The *oracle* computes
//! from a plan which nodes must serve requests.

use super::generator::LOAD_BYTES_MAX;
use super::oracle::{Oracle, Service, requires_service};
use super::plan::{ClientHost, END, Fault, Kind, Load, Plan, Site, Target, Topology};
use super::run::run;
use crate::world::params::NEWEST_VERSION;
use crate::world::tcp::links;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::store::command::VALUE_BYTES_MAX;
use paxos_ssh_core::store::versions::SERVING_VERSION;
use std::collections::{BTreeSet, HashSet};
use std::mem::discriminant;

pub const N1: NodeId = NodeId(1);
pub const N2: NodeId = NodeId(2);
pub const N3: NodeId = NodeId(3);
/// The time, in milliseconds, at which the faults of `fixed_plan` begin.
pub const FAULT_BEGINS: u64 = 5_000;
pub const THROTTLED: Kind = Kind::LowBandwidth { bytes_per_second: 50_000, queue_millis: 100 };

fn plans() -> impl Iterator<Item = Plan> {
    (0..20_000).map(Plan::draw)
}

pub fn every_dimension_is_drawn() {
    // Asserts that the plans have exactly the values from `first` to `last`.
    let assert_covers = |first: u64, last: u64, value_of: &dyn Fn(Plan) -> u64| {
        assert_eq!(plans().map(value_of).collect::<BTreeSet<_>>(), (first..=last).collect());
    };
    assert_covers(1, 5, &|plan| plan.cluster.acceptors);
    assert_covers(0, 4, &|plan| plan.cluster.witnesses);
    assert_covers(0, 2, &|plan| plan.cluster.separate_proposers);
    assert_covers(0, 2, &|plan| plan.cluster.separate_learners);
    assert_covers(1, 5, &|plan| plan.cluster.phase1);
    assert_covers(1, 5, &|plan| plan.cluster.phase2);
    assert_covers(SERVING_VERSION.into(), NEWEST_VERSION.into(), &|plan| {
        plan.cluster.version.into()
    });
    assert_covers(0, 4, &|Plan { cluster, .. }| {
        links(cluster.size()).map(|link| cluster.round_trip(link).div_ceil(100)).max().unwrap_or(0)
    });
    assert_covers(0, 2, &|plan| plan.faults.len() as u64);
    assert_covers(1, 7, &|plan| plan.clients.first_node.0);
    assert_covers(0, 1, &|plan| plan.clients.fault.is_some().into());
    assert_covers(0, 1, &|plan| plan.clients.sidecar_restart.is_some().into());
    assert_covers(0, 5, &|plan| plan.clients.idle_watches.div_ceil(100));
    assert_covers(1, 16, &|plan| plan.load.writers.len() as u64);
    assert_covers(2, 6, &|plan| plan.load.value_bytes.ilog10().into());
    assert_eq!(plans().map(|plan| plan.load.value_bytes).max(), Some(VALUE_BYTES_MAX as u64));
    let variant = |fault: Fault| {
        (
            fault.kind.name(),
            discriminant(&fault.target),
            fault.direction as u8,
            fault.phases.is_some(),
        )
    };
    let variants: HashSet<_> = plans().flat_map(|plan| plan.faults).map(variant).collect();
    // Nine kinds have 3 targets, 3 directions, and are constant or intermittent. A deleted log is
    // never intermittent and never affects all nodes. Restarts are always intermittent.
    assert_eq!(variants.len(), 9 * 3 * 3 * 2 + 2 * 3 + 3 * 3);
}

pub fn one_seed_is_one_plan_and_one_history() {
    assert!(plans().eq(plans()));
    assert_ne!(Plan::draw(1), Plan::draw(2));
    let mut lossy = fixed_plan(3, &[(Kind::RandomLoss { per_mille: 200 }, Target::All)]);
    assert_eq!(run(1, &mut lossy.clone()), run(1, &mut lossy));
}

pub fn most_plans_with_a_fault_require_service() {
    let with_faults = Vec::from_iter(plans().take(1_000).filter(|plan| !plan.faults.is_empty()));
    let without_service = with_faults.iter().filter(|plan| !requires_service(plan)).count();
    let percent = 100 * without_service / with_faults.len();
    assert!((10..=24).contains(&percent), "{percent} %");
}

pub fn damage_and_load_stay_within_their_limits() {
    for plan in plans() {
        assert!(Oracle { plan: &plan, now: END }.margin().is_some(), "{plan}");
        assert!(plan.cluster.phase1 + plan.cluster.phase2 > plan.cluster.acceptors, "{plan}");
        let writes = END.div_ceil(plan.load.interval) * plan.load.writers.len() as u64;
        assert!(writes * plan.load.value_bytes <= LOAD_BYTES_MAX, "{plan}");
    }
}

/// Returns a plan with one site, majority quorums and constant faults.
pub fn fixed_plan(acceptors: u64, faults: &[(Kind, Target)]) -> Plan {
    let fault = |&(kind, target)| Fault::at(FAULT_BEGINS, kind, target);
    Plan {
        cluster: Topology::of(acceptors),
        faults: faults.iter().map(fault).collect(),
        load: Load { writers: vec![N1], value_bytes: 10_000, interval: 1_000 },
        clients: ClientHost::undisturbed(N1),
    }
}

/// The margin is the number of further nodes that the cluster can lose and still elect a leader. It
/// is `None` if the cluster cannot elect one now.
pub fn the_margin_follows_from_quorums_roles_and_links() {
    let margin = |plan: &Plan| Oracle { plan, now: FAULT_BEGINS }.margin();
    assert_eq!(
        [1, 2, 3, 4, 5].map(|acceptors| margin(&fixed_plan(acceptors, &[]))),
        [0, 0, 1, 1, 2].map(Some)
    );
    for (fault, expected) in [
        ((Kind::DeletedLog, Target::Node(N2)), Some(0)),
        ((Kind::HangingSyncs, Target::Pair(N2, N3)), None),
        ((Kind::Cut, Target::Pair(N2, N3)), Some(0)),
        ((THROTTLED, Target::All), Some(1)),
    ] {
        assert_eq!(margin(&fixed_plan(3, &[fault])), expected, "{fault:?}");
    }
    // An intermittent fault does not lower the margin, but a larger quorum or a single store does.
    let mut five = fixed_plan(5, &[(Kind::Pause, Target::All)]);
    five.faults[0].phases = Some((1_000, 1_000));
    assert_eq!(margin(&five), Some(2));
    (five.cluster.phase1, five.cluster.phase2) = (4, 2);
    assert_eq!(margin(&five), Some(1));
    five.cluster.witnesses = 4;
    assert_eq!(margin(&five), Some(0));
}

pub fn service_is_required_only_where_a_quorum_certainly_works() {
    use Service::{NotRequired, Required, RequiredAfterFailover as Failover};
    // Returns what is required of nodes 1 to 3 while node 1 leads.
    let service = |plan: &Plan| {
        [N1, N2, N3].map(|node| Oracle { plan, now: FAULT_BEGINS }.service(node, Some(N1)))
    };
    for (fault, expected) in [
        ((THROTTLED, Target::Node(N1)), [NotRequired, Failover, Failover]),
        ((THROTTLED, Target::Pair(N1, N2)), [Required, NotRequired, Required]),
        ((THROTTLED, Target::All), [NotRequired; 3]),
        ((Kind::Cut, Target::Pair(N1, N2)), [Required; 3]),
        ((Kind::Cut, Target::Node(N3)), [Required, Required, NotRequired]),
        ((Kind::Pause, Target::Pair(N2, N3)), [NotRequired; 3]),
        ((Kind::SlowSyncs { millis: 60 }, Target::All), [Required; 3]),
    ] {
        assert_eq!(service(&fixed_plan(3, &[fault])), expected, "{fault:?}");
    }
    // If an election needs all three nodes, no node can replace the paused leader.
    let mut unanimous = fixed_plan(3, &[(Kind::Pause, Target::Node(N1))]);
    unanimous.cluster.phase1 = 3;
    assert_eq!(service(&unanimous), [NotRequired; 3]);
    // Node 1 only proposes, and nodes 2 and 3 only learn.
    for (target, expected) in [
        (Target::Node(N2), [Required, NotRequired, Required]),
        (Target::Pair(N2, N3), [NotRequired; 3]),
        (Target::Node(N1), [NotRequired; 3]),
    ] {
        let mut separate = fixed_plan(3, &[(Kind::Crash, target)]);
        let cluster = &mut separate.cluster;
        (cluster.separate_proposers, cluster.separate_learners) = (1, 2);
        (cluster.witnesses, cluster.sites) = (3, vec![Site::default(); 6]);
        assert_eq!(service(&separate), expected, "{target:?}");
    }
}
