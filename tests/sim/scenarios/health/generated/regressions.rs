//! Plans that once revealed a defect. They are written out, so that no change of the generator
//! affects them. Each is checked together with the *situation* that it must bring about.

use super::checker::{OUTAGE, REPORTED_WITHIN};
use super::history::{History, Operation, Outcome, Request, Sample};
use super::plan::Kind::{
    Cut, Delay, HangingSyncs, LossBySize, LowBandwidth, RandomLoss, SlowSyncs,
};
use super::plan::Target::{All, Node, Pair};
use super::plan::{END, Fault, LEADER, Load, Plan, Topology};
use super::plan_tests::{N2, N3};
use super::written_plan::WrittenPlan;
use paxos_ssh_core::paxos::ballot::NodeId;

const N4: NodeId = NodeId(4);
const N5: NodeId = NodeId(5);
const N6: NodeId = NodeId(6);

/// A node judges its health mainly by *probes*, its own test reads and writes. In these plans the
/// probes can suggest that it serves while its clients' requests fail. The node must still report
/// the outage.
pub fn borderline_outages_are_reported() {
    // The clients' reads take just over the timeout.
    WrittenPlan {
        cluster: Topology::of(3).with_witnesses(1),
        faults: vec![
            Fault::at(5_400, Delay { millis: 473 }, Node(LEADER)).incoming(),
            Fault::at(7_700, Delay { millis: 1_699 }, All).incoming(),
        ],
        load: Load::at(&[2, 1, 1, 1, 2, 1, 2, 1, 2, 1, 1], 569, 600),
        first_seed: 30_195,
    }
    .check(has_outage);
    // A probe completes late, while large values are still crossing slow links. That probe must
    // not count as a recovery.
    WrittenPlan {
        cluster: Topology::of(4).in_sites(&[40, 34, 38, 41]),
        faults: vec![
            Fault::at(
                2_200,
                LowBandwidth { bytes_per_second: 29_614, queue_millis: 295 },
                Node(LEADER),
            )
            .on_and_off(300, 100),
            Fault::at(2_300, LowBandwidth { bytes_per_second: 14_361, queue_millis: 50 }, All)
                .incoming(),
        ],
        load: Load::at(&[2, 2, 4, 3, 4, 3, 4, 2, 4], 921, 500),
        first_seed: 30_302,
    }
    .check(has_outage);
    // A node may stay ready if the leader reports that load explains a delay. Here that report
    // arrives many seconds late, and must not make an unready node ready again.
    WrittenPlan {
        cluster: Topology::of(4).in_sites(&[49, 38, 48]),
        faults: vec![
            Fault::at(4_400, LowBandwidth { bytes_per_second: 12_527, queue_millis: 193 }, All)
                .outgoing(),
            Fault::at(3_500, RandomLoss { per_mille: 444 }, All).incoming().on_and_off(4_700, 400),
        ],
        load: Load::at(&[4, 4, 4, 4, 1, 1, 3, 3, 4, 2, 1, 3], 3_336, 700),
        first_seed: 50_510,
    }
    .check(has_outage);
    leader_that_loses_a_third_of_its_packets(50_845).check(has_outage);
    // Large packets are lost between distant sites, where timeouts are long.
    WrittenPlan {
        cluster: Topology::of(2).in_sites(&[116, 104]),
        faults: vec![
            Fault::at(
                2_600,
                LowBandwidth { bytes_per_second: 18_878, queue_millis: 30 },
                Pair(N2, LEADER),
            )
            .incoming(),
            Fault::at(2_300, LossBySize { bytes_max: 865 }, Node(LEADER)),
        ],
        load: Load::at(&[2, 2, 2, 2, 1, 2, 1, 1, 1], 284, 500),
        first_seed: 60_999,
    }
    .check(has_outage);
}

/// The leader's replication barely moves.
fn leader_that_loses_a_third_of_its_packets(first_seed: u64) -> WrittenPlan {
    WrittenPlan {
        cluster: Topology::of(2).with_witnesses(1).in_sites(&[1, 2]),
        faults: vec![
            Fault::at(4_000, RandomLoss { per_mille: 355 }, Node(LEADER)).outgoing(),
            Fault::at(4_800, LowBandwidth { bytes_per_second: 188_673, queue_millis: 186 }, All)
                .incoming(),
        ],
        load: Load::at(&[1, 1, 1], 145_856, 2_400),
        first_seed,
    }
}

/// Clients' writes time out while the leader keeps changing, or shortly after they were sent.
pub fn outages_are_reported_after_timeouts_of_writes() {
    // Each leader fails at once, so the node must remember the timeouts across leader changes.
    WrittenPlan {
        cluster: Topology::of(3).with_quorums(1, 3),
        faults: vec![Fault::at(6_100, LossBySize { bytes_max: 1_077 }, All).on_and_off(2_700, 300)],
        load: Load::at(&[1, 1], 1_781, 500),
        first_seed: 30_515,
    }
    .check(has_outage);
    // A write times out soon after it was sent, which must not count as a success.
    WrittenPlan {
        cluster: Topology::of(5),
        faults: vec![
            Fault::at(2_500, RandomLoss { per_mille: 440 }, Pair(LEADER, N4))
                .incoming()
                .on_and_off(500, 200),
            Fault::at(9_200, LowBandwidth { bytes_per_second: 52_566, queue_millis: 75 }, All),
        ],
        load: Load::at(&[2, 2, 1, 5, 2, 4, 1, 3, 2, 4, 2, 5, 5], 9_138, 700),
        first_seed: 50_237,
    }
    .check(has_outage);
}

/// A node misses a log entry just before it begins to reach the leader through another node (a
/// relay). The node must fetch that entry.
pub fn a_relayed_node_fetches_what_it_missed() {
    WrittenPlan {
        cluster: Topology::of(3).in_sites(&[2, 1, 1]),
        faults: vec![Fault::at(7_400, LossBySize { bytes_max: 669 }, Pair(N2, LEADER)).incoming()],
        load: Load::at(&[2, 3, 1], 11_238, 800),
        first_seed: 30_810,
    }
    .check(a_follower_misses_an_entry);
    WrittenPlan {
        cluster: Topology::of(3).in_sites(&[1, 1]),
        faults: vec![Fault::at(9_600, Cut, Pair(N3, LEADER)).outgoing()],
        load: Load::at(&[1, 2, 1, 1, 1], 53_581, 900),
        first_seed: 30_881,
    }
    .check(a_follower_misses_an_entry);
}

/// The leader's disk hangs, and it cannot get enough other votes.
pub fn a_leader_without_a_disk_and_a_link_steps_down() {
    // Its link to one of two followers is cut.
    WrittenPlan {
        cluster: Topology::of(3),
        faults: vec![
            Fault::at(8_300, Cut, Pair(LEADER, N2)).outgoing(),
            Fault::at(9_700, HangingSyncs, Node(LEADER)),
        ],
        load: Load::at(&[2, 1, 3, 1, 1, 3], 153_137, 2_700),
        first_seed: 31_281,
    }
    .check(the_leader_is_replaced);
    // It can send to the other proposer, but receives no large packets from it.
    WrittenPlan {
        cluster: Topology::of(5).with_witnesses(3).in_sites(&[8, 8]),
        faults: vec![
            Fault::at(3_800, LossBySize { bytes_max: 991 }, Node(LEADER)).incoming(),
            Fault::at(8_500, HangingSyncs, Node(LEADER)),
        ],
        load: Load::at(&[1, 1, 2, 2, 1, 1, 1, 2, 2, 2, 2, 2], 1_689, 700),
        first_seed: 97_804_262_000_365,
    }
    .check(the_leader_is_replaced);
}

/// Large packets to the leader are lost. A write blocks the lane from the only other proposer, so
/// the leader never learns that this proposer has better links.
pub fn a_leader_that_hears_no_successor_steps_down() {
    WrittenPlan {
        cluster: Topology::separate_roles(2, 2),
        faults: vec![
            Fault::at(2_800, Delay { millis: 1_878 }, Pair(N5, N6)).outgoing(),
            Fault::at(4_600, LossBySize { bytes_max: 711 }, Node(LEADER)).incoming(),
        ],
        load: Load::at(&[3, 4, 4, 4, 3, 4, 4, 3, 3, 3, 4], 525, 600),
        first_seed: 4_707,
    }
    .check(the_leader_is_replaced);
    WrittenPlan {
        cluster: Topology::separate_roles(2, 2).in_sites(&[9, 9, 5]),
        faults: vec![Fault::at(6_000, LossBySize { bytes_max: 676 }, Node(LEADER)).incoming()],
        load: Load::at(&[4, 3, 4, 3, 4, 3, 4, 3, 4, 4, 3, 3, 4, 3, 3], 10_314, 2_600),
        first_seed: 12_408,
    }
    .check(the_leader_is_replaced);
    WrittenPlan {
        cluster: Topology::separate_roles(2, 1).with_quorums(1, 3).in_sites(&[8, 10, 10]),
        faults: vec![Fault::at(3_000, LossBySize { bytes_max: 929 }, Node(LEADER)).incoming()],
        load: Load::at(&[3, 3, 3], 911, 300),
        first_seed: 13_110,
    }
    .check(the_leader_is_replaced);
    WrittenPlan {
        cluster: Topology::separate_roles(2, 1),
        faults: vec![
            Fault::at(3_300, LossBySize { bytes_max: 758 }, Node(LEADER)).incoming(),
            Fault::at(5_500, RandomLoss { per_mille: 12 }, Node(N5)).incoming(),
        ],
        load: Load::at(&[3, 3, 3, 3, 3], 1_082, 500),
        first_seed: 38_982,
    }
    .check(the_leader_is_replaced);
    WrittenPlan {
        cluster: Topology::separate_roles(2, 2).with_quorums(3, 2),
        faults: vec![Fault::at(3_500, LossBySize { bytes_max: 798 }, Node(LEADER)).incoming()],
        load: Load::at(&[4, 3, 4, 4], 647, 200),
        first_seed: 267_935_906_000_022,
    }
    .check(the_leader_is_replaced);
}

/// Large packets to and from the leader are lost. Only that leader knows that its last slot is
/// chosen, so its successor must recover the slot from the other acceptors.
pub fn a_candidate_does_not_wait_for_slots_that_it_cannot_fetch() {
    WrittenPlan {
        cluster: Topology::of(3).in_sites(&[94, 110]),
        faults: vec![
            Fault::at(4_800, RandomLoss { per_mille: 18 }, Node(LEADER)).on_and_off(600, 200),
            Fault::at(5_600, LossBySize { bytes_max: 1_225 }, Node(LEADER)),
        ],
        load: Load::at(&[3, 3], 292, 200),
        first_seed: 133_326_252_000_206,
    }
    .check(only_the_old_leader_knows_its_last_slot);
}

/// The leader's links are so slow that it loses its quorum.
pub fn a_congested_leader_is_not_elected_again() {
    WrittenPlan {
        cluster: Topology::separate_roles(2, 1),
        faults: vec![
            Fault::at(3_500, RandomLoss { per_mille: 71 }, Node(LEADER)).incoming(),
            Fault::at(
                8_900,
                LowBandwidth { bytes_per_second: 14_154, queue_millis: 247 },
                Node(LEADER),
            ),
        ],
        load: Load::at(&[3, 3, 3, 3, 3, 3, 3, 3, 3, 3, 3, 3], 2_514, 2_400),
        first_seed: 19,
    }
    .check(the_leader_is_replaced);
    WrittenPlan {
        cluster: Topology::separate_roles(2, 2).with_quorums(1, 3),
        faults: vec![
            Fault::at(
                6_600,
                LowBandwidth { bytes_per_second: 37_281, queue_millis: 262 },
                Node(LEADER),
            )
            .outgoing(),
        ],
        load: Load::at(&[4, 4, 3, 3, 3, 3, 4, 3, 3, 3, 3, 4], 3_627, 700),
        first_seed: 97_804_262_000_119,
    }
    .check(the_leader_is_replaced);
}

/// A follower loses 40 % of its packets. Its fetch is slow, and the response is lost when the
/// connection breaks.
pub fn a_follower_catches_up_soon_after_packet_loss_ends() {
    WrittenPlan {
        cluster: Topology::of(5).in_sites(&[49, 39, 74, 53]),
        faults: vec![Fault::at(9_100, RandomLoss { per_mille: 392 }, Node(N4))],
        load: Load::at(&[2, 4, 2, 5, 1, 3, 1, 1, 4], 20_447, 1_700),
        first_seed: 97_804_262_000_369,
    }
    .check(a_follower_lags_when_the_faults_end);
}

/// The disk of a node hangs although that node casts no votes.
pub fn a_hung_disk_is_reported_without_a_vote() {
    WrittenPlan {
        cluster: Topology::separate_roles(2, 2),
        faults: vec![Fault::at(7_200, HangingSyncs, Node(N3))],
        load: Load::at(&[4, 4], 146_421, 600),
        first_seed: 820_177,
    }
    .check(only_disks_without_a_vote_hang);
    WrittenPlan {
        cluster: Topology::separate_roles(1, 2).in_sites(&[11, 8]),
        faults: vec![Fault::at(4_100, HangingSyncs, Node(N3))],
        load: Load::at(&[2, 2, 2, 3], 17_097, 2_000),
        first_seed: 820_308,
    }
    .check(only_disks_without_a_vote_hang);
    WrittenPlan {
        cluster: Topology::separate_roles(2, 2),
        faults: vec![
            Fault::at(2_100, HangingSyncs, Pair(N3, LEADER)),
            Fault::at(8_900, SlowSyncs { millis: 4_595 }, Pair(N6, N3)),
        ],
        load: Load::at(&[3, 4, 3, 4, 4], 24_991, 800),
        first_seed: 97_804_262_000_019,
    }
    .check(only_disks_without_a_vote_hang);
}

/// The known limitations list these plans, in which service may resume late or an outage may be
/// reported late. All other rules apply to them.
///
/// The other known limitations have no written plan. Slow recoveries occur with the seeds 46544
/// and 12470 of `generated_faults`, and 9136 and 9148 of `scripts/nemesis --generated`. With seed
/// 243294934006295 of `generated_faults`, an overloaded leader starves one client.
pub fn slow_recoveries_break_no_other_rule() {
    // The leader's disk is intermittently slow, and one follower cannot reach the leader.
    WrittenPlan {
        cluster: Topology::of(3).with_witnesses(1).in_sites(&[10, 10]),
        faults: vec![
            Fault::at(6_700, Cut, Pair(N2, LEADER)).outgoing(),
            Fault::at(8_000, SlowSyncs { millis: 1_594 }, Node(LEADER)).on_and_off(4_000, 200),
        ],
        load: Load::at(&[2, 1, 2, 2, 2, 2, 2], 994_657, 17_500),
        first_seed: 50_032,
    }
    .check_except_for_delays();
    // The link between two of four nodes is cut, and a third node loses packets.
    WrittenPlan {
        cluster: Topology::of(4).in_sites(&[10, 11, 8, 9]),
        faults: vec![
            Fault::at(6_700, Cut, Pair(LEADER, N4)),
            Fault::at(5_500, RandomLoss { per_mille: 179 }, Node(N2)),
        ],
        load: Load::at(&[2, 1, 3, 4, 4, 2, 4, 1, 2, 3, 4, 3, 3], 217_618, 11_700),
        first_seed: 60_295,
    }
    .check_except_for_delays();
    // The leader's links are lossy, but large values still get through.
    WrittenPlan {
        cluster: Topology::of(5).with_quorums(2, 4).in_sites(&[2, 2, 2]),
        faults: vec![
            Fault::at(9_400, RandomLoss { per_mille: 119 }, Node(N5)).incoming(),
            Fault::at(9_900, RandomLoss { per_mille: 211 }, Pair(LEADER, N3)),
        ],
        load: Load::at(&[3], 1_009_102, 5_900),
        first_seed: 70_487,
    }
    .check_except_for_delays();
    // The only link of the quorum stays silent for a while after heavy loss has ended.
    leader_that_loses_a_third_of_its_packets(50_844).check_except_for_delays();
    // Large packets to a distant leader are lost, but it still gets the votes of one follower.
    WrittenPlan {
        cluster: Topology::of(3).in_sites(&[93, 139, 158]),
        faults: vec![Fault::at(7_500, LossBySize { bytes_max: 814 }, Node(LEADER)).incoming()],
        load: Load::at(&[1, 3, 3], 38_315, 500),
        first_seed: 176_191_644_000_158,
    }
    .check_except_for_delays();
}

/// Returns whether some node serves no reads or no writes for so long that it must report that.
fn has_outage(plan: &Plan, history: &History) -> bool {
    let limits = [(Operation::Read, OUTAGE), (Operation::Write, REPORTED_WITHIN)];
    plan.cluster.nodes().any(|node| {
        limits.into_iter().any(|(operation, limit)| {
            let is_served = |request: &Request| {
                request.operation == operation && request.outcome == Outcome::Succeeded
            };
            history.gaps(node, is_served).iter().any(|(began, ended)| ended - began >= limit)
        })
    })
}

/// Returns the last sample before another node leads, if that happens before the faults end.
fn last_sample_before_failover(history: &History) -> Option<&Sample> {
    let samples = history.between(0, END);
    let is_successor =
        |sample: &Sample| sample.leader.is_some_and(|leader| Some(leader) != samples[0].leader);
    samples.iter().position(is_successor).map(|index| &samples[index - 1])
}

fn the_leader_is_replaced(_: &Plan, history: &History) -> bool {
    last_sample_before_failover(history).is_some()
}

fn chosen(sample: &Sample, node: NodeId) -> Option<u64> {
    sample.report(node).map(|report| report.chosen)
}

fn only_the_old_leader_knows_its_last_slot(plan: &Plan, history: &History) -> bool {
    let Some(old_leader) = history.samples[0].leader else { return false };
    let Some(failover) = last_sample_before_failover(history) else { return false };
    // The second before the failover, in which the successor campaigns.
    history.window(failover.at, 1_000).iter().any(|sample| {
        let mut others = plan.cluster.nodes().filter(|node| *node != old_leader);
        others.all(|other| chosen(sample, other) < chosen(sample, old_leader))
    })
}

/// Returns whether some node lacks a slot at the time `at` that the leader had `lag` earlier.
fn lags(plan: &Plan, history: &History, at: u64, lag: u64) -> bool {
    let [earlier, .., now] = history.window(at, lag) else { return false };
    let Some(leader) = earlier.leader else { return false };
    plan.cluster.nodes().any(|node| chosen(now, node) < chosen(earlier, leader))
}

fn a_follower_misses_an_entry(plan: &Plan, history: &History) -> bool {
    let during_fault = history.between(plan.faults[0].begins, END);
    !the_leader_is_replaced(plan, history)
        && during_fault.iter().any(|sample| lags(plan, history, sample.at, 200))
}

fn a_follower_lags_when_the_faults_end(plan: &Plan, history: &History) -> bool {
    lags(plan, history, END, 5_000)
}

/// Returns whether disks hang, and none of them belongs to a voter.
fn only_disks_without_a_vote_hang(plan: &Plan, _: &History) -> bool {
    let hangs = |node| plan.node_conditions(node, END - 1).syncs_hang_until.is_some();
    plan.cluster.nodes().any(hangs) && !plan.cluster.voters().any(hangs)
}
