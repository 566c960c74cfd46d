//! Tests of the generator and the oracle. They are registered in `catalog.rs`.

use super::draw::LOAD_BYTES_MAX;
use super::oracle::{Oracle, Service, requires_service};
use super::plan::{Clients, Cluster, Direction, END, Fault, Kind, Load, Plan, Target};
use super::run::run;
use crate::world::params::NEWEST_VERSION;
use crate::world::tcp::links;
use paxos_ssh::paxos::ballot::NodeId;
use paxos_ssh::store::command::VALUE_BYTES_MAX;
use std::collections::{BTreeSet, HashSet};
use std::mem::discriminant;

pub const N1: NodeId = NodeId(1);
pub const N2: NodeId = NodeId(2);
pub const N3: NodeId = NodeId(3);
pub const BEGINS: u64 = 5_000;
pub const THROTTLED: Kind = Kind::LowBandwidth { bytes_per_second: 50_000, queue_millis: 100 };

fn plans() -> impl Iterator<Item = Plan> {
    (0..20_000).map(Plan::draw)
}

pub fn every_dimension_is_drawn() {
    let covers = |first: u64, last: u64, of: &dyn Fn(Plan) -> u64| {
        assert_eq!(plans().map(of).collect::<BTreeSet<_>>(), (first..=last).collect());
    };
    covers(1, 5, &|it| it.cluster.acceptors);
    covers(0, 4, &|it| it.cluster.witnesses);
    covers(0, 2, &|it| it.cluster.separate.0);
    covers(0, 2, &|it| it.cluster.separate.1);
    covers(1, 5, &|it| it.cluster.phase1);
    covers(1, 5, &|it| it.cluster.phase2);
    covers(1, NEWEST_VERSION.into(), &|it| it.cluster.version.into());
    covers(0, 4, &|Plan { cluster, .. }| {
        links(cluster.size()).map(|it| cluster.round_trip(it).div_ceil(100)).max().unwrap_or(0)
    });
    covers(0, 2, &|it| it.faults.len() as u64);
    covers(1, 7, &|it| it.clients.first_node.0);
    covers(0, 1, &|it| it.clients.fault.is_some().into());
    covers(0, 1, &|it| it.clients.sidecar_restart.is_some().into());
    covers(0, 5, &|it| it.clients.idle_watches.div_ceil(100));
    covers(1, 16, &|it| it.load.writers.len() as u64);
    covers(2, 6, &|it| it.load.value_bytes.ilog10().into());
    assert_eq!(plans().map(|it| it.load.value_bytes).max(), Some(VALUE_BYTES_MAX as u64));
    let variant = |it: Fault| {
        (it.kind.name(), discriminant(&it.target), it.direction as u8, it.phases.is_some())
    };
    let variants: HashSet<_> = plans().flat_map(|it| it.faults).map(variant).collect();
    // A deleted log is never intermittent and never affects all nodes. Restarts always repeat.
    assert_eq!(variants.len(), 9 * 3 * 3 * 2 + 2 * 3 + 3 * 3);
}

pub fn one_seed_is_one_plan_and_one_history() {
    assert!(plans().eq(plans()));
    assert_ne!(Plan::draw(1), Plan::draw(2));
    let mut lossy = plan(3, &[(Kind::RandomLoss { per_mille: 200 }, Target::All)]);
    assert_eq!(run(1, &mut lossy.clone()), run(1, &mut lossy));
}

pub fn most_plans_with_a_fault_require_service() {
    let with_faults = Vec::from_iter(plans().take(1_000).filter(|it| !it.faults.is_empty()));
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
pub fn plan(acceptors: u64, faults: &[(Kind, Target)]) -> Plan {
    let (quorum, sites) = (acceptors / 2 + 1, vec![(0, 0); acceptors as usize]);
    let (phase1, phase2, direction) = (quorum, quorum, Direction::Both);
    let fault = |&(kind, target)| Fault { kind, target, direction, begins: BEGINS, phases: None };
    Plan {
        cluster: Cluster {
            acceptors,
            witnesses: 0,
            separate: (0, 0),
            phase1,
            phase2,
            sites,
            version: NEWEST_VERSION,
        },
        faults: faults.iter().map(fault).collect(),
        load: Load { writers: vec![N1], value_bytes: 10_000, interval: 1_000 },
        clients: Clients::undisturbed(N1),
    }
}

pub fn the_margin_follows_from_quorums_roles_and_links() {
    let margin = |plan: &Plan| Oracle { plan, now: BEGINS }.margin();
    assert_eq!([1, 2, 3, 4, 5].map(|it| margin(&plan(it, &[]))), [0, 0, 1, 1, 2].map(Some));
    for (fault, expected) in [
        ((Kind::DeletedLog, Target::Node(N2)), Some(0)),
        ((Kind::HangingSyncs, Target::Pair(N2, N3)), None),
        ((Kind::Cut, Target::Pair(N2, N3)), Some(0)),
        ((THROTTLED, Target::All), Some(1)),
    ] {
        assert_eq!(margin(&plan(3, &[fault])), expected, "{fault:?}");
    }
    let mut five = plan(5, &[(Kind::Pause, Target::All)]);
    five.faults[0].phases = Some((1_000, 1_000));
    assert_eq!(margin(&five), Some(2));
    (five.cluster.phase1, five.cluster.phase2) = (4, 2);
    assert_eq!(margin(&five), Some(1));
    five.cluster.witnesses = 4;
    assert_eq!(margin(&five), Some(0));
}

pub fn service_is_required_only_where_a_quorum_certainly_works() {
    use Service::{NotRequired, Required, RequiredAfterFailover as Failover};
    let service =
        |plan: &Plan| [N1, N2, N3].map(|node| Oracle { plan, now: BEGINS }.service(node, Some(N1)));
    for (fault, expected) in [
        ((THROTTLED, Target::Node(N1)), [NotRequired, Failover, Failover]),
        ((THROTTLED, Target::Pair(N1, N2)), [Required, NotRequired, Required]),
        ((THROTTLED, Target::All), [NotRequired; 3]),
        ((Kind::Cut, Target::Pair(N1, N2)), [Required; 3]),
        ((Kind::Cut, Target::Node(N3)), [Required, Required, NotRequired]),
        ((Kind::Pause, Target::Pair(N2, N3)), [NotRequired; 3]),
        ((Kind::SlowSyncs { millis: 60 }, Target::All), [Required; 3]),
    ] {
        assert_eq!(service(&plan(3, &[fault])), expected, "{fault:?}");
    }
    let mut unanimous = plan(3, &[(Kind::Pause, Target::Node(N1))]);
    unanimous.cluster.phase1 = 3;
    assert_eq!(service(&unanimous), [NotRequired; 3]);
    // Node 1 only proposes, and nodes 2 and 3 only learn.
    for (target, expected) in [
        (Target::Node(N2), [Required, NotRequired, Required]),
        (Target::Pair(N2, N3), [NotRequired; 3]),
        (Target::Node(N1), [NotRequired; 3]),
    ] {
        let mut separate = plan(3, &[(Kind::Crash, target)]);
        let cluster = &mut separate.cluster;
        (cluster.witnesses, cluster.separate, cluster.sites) = (3, (1, 2), vec![(0, 0); 6]);
        assert_eq!(service(&separate), expected, "{target:?}");
    }
}
