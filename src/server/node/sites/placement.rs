//! Decides when to transfer leadership to the node with the lowest request latency, or to the
//! preferred zone.
//!
//! The decision uses the *survey*, in which the nodes regularly report their round-trip times and
//! request counts. The resulting latencies are only estimates, so the new leader reviews the
//! transfer after a minute. If the measured latency has become clearly worse, leadership moves
//! back.

use super::latency::{RoundTrips, is_idle, mean_latency, relayed_nodes};
use super::latency_history::{COMPARED_PERIOD, combined};
use super::reasons::Reasons;
use super::survey::{SURVEY_INTERVAL, Survey, proposers};
use crate::config::leader::LeaderSettings;
use crate::formats::peer::condition::Condition;
use crate::formats::peer::sites::{Basis, Comparison, Reason};
use crate::node::health::faults::Evidence;
use crate::node::state::peers::Peers;
use crate::node::state::world::World;
use paxos_ssh_core::paxos::ballot::{NodeId, Slot};
use paxos_ssh_core::paxos::configuration::Configuration;
use std::collections::BTreeMap;
use std::time::Duration;

/// A transfer must reduce the mean latency by at least `current latency / GAIN_DIVISOR`.
const GAIN_DIVISOR: u32 = 3;

/// A transfer must save at least this much latency. Nodes at the same site differ by less, so
/// leadership does not move between them.
const GAIN_MIN: Duration = Duration::from_millis(5);

/// How long a node must remain the better choice before a transfer. This filters out bursts of load
/// and temporary route changes.
const GAIN_PERIOD: Duration = Duration::from_secs(60);

/// Latencies are estimated from the requests in a sliding window of this length. A transfer
/// requires the other node to be the better leader in every window throughout `GAIN_PERIOD`.
const WINDOW: Duration = Duration::from_secs(10);

/// The penalty that is added to a node's entry in `Placement::costs` if the node is outside the
/// preferred zone. It outweighs any latency.
const OTHER_ZONE_COST: u64 = 1 << 32;

/// The penalty for each node at a site that was recently tried as the leader's site and made
/// requests slower. It outweighs any latency, but is smaller than the zone penalty.
const AVOIDED_COST: u64 = OTHER_ZONE_COST / 2;

/// A node counts as caught up if it has all slots that were chosen this many survey intervals ago.
const CAUGHT_UP_SURVEYS: usize = 3;

/// The leader's evaluation of which node should lead.
#[derive(Default)]
pub(crate) struct Placement {
    pub(crate) settings: LeaderSettings,
    /// The zone of each node, by node name.
    pub(crate) zones: BTreeMap<String, String>,
    /// A score for each node that could take over as leader, where lower is better. The score is
    /// the estimated request latency in milliseconds, plus any penalties. The Paxos replica also
    /// uses these scores whenever it has to pick the next leader.
    pub(crate) costs: BTreeMap<NodeId, u64>,
    /// The nodes that would be a better leader than this node, and when each of them became better.
    better: BTreeMap<NodeId, Duration>,
    /// The previous leader, if the transfer to this node made latency worse and should be undone.
    returns_to: Option<NodeId>,
    evaluated_at: Duration,
    /// The highest chosen slot at each of the last evaluations, oldest first.
    chosen: [Slot; CAUGHT_UP_SURVEYS],
}

impl Placement {
    /// Returns whether a transfer to node `to` is still worthwhile.
    pub(crate) fn wants(&self, to: NodeId) -> bool {
        self.settings.moves && (self.better.contains_key(&to) || self.returns_to == Some(to))
    }

    /// Evaluates the placement, and returns the node to transfer leadership to, if any.
    pub(crate) fn tick(
        &mut self,
        survey: &Survey,
        reasons: &mut Reasons,
        evidence: &Evidence<'_, impl World, impl Peers>,
    ) -> Option<(NodeId, Reason)> {
        let node = evidence.node;
        let from = node.id();
        let now = node.now();
        if now < self.evaluated_at + SURVEY_INTERVAL {
            return None;
        }
        self.evaluated_at = now;
        self.costs.clear();
        self.returns_to = None;
        let was_better = std::mem::take(&mut self.better);
        let replica = node.replica().filter(|it| it.is_leading() && survey.is_active(now))?;

        // A candidate must have reached the slot that was chosen a few evaluations ago.
        let caught_up = std::mem::replace(&mut self.chosen[0], replica.status().chosen);
        self.chosen.rotate_left(1);
        let sites = &survey.sites;
        let governing = replica.governing();
        let loads = survey.loads(Duration::ZERO..WINDOW, now);
        let latency = |id| mean_latency(id, (&loads, RoundTrips::Quickest), sites, governing);
        let is_preferred = |id| self.zones.get(&node.name(id)) == Some(&self.settings.zone);
        let before = latency(from);

        let mut candidates = Vec::new();
        for to in proposers(governing).filter(|id| *id != from) {
            let is_fit = replica.position_of(to) >= Some(caught_up)
                && is_healthy(to, survey, evidence)
                && relayed_nodes(to, sites) <= relayed_nodes(from, sites);
            if !is_fit {
                continue;
            }
            let Some(after) = latency(to) else { continue };
            let cost =
                after.as_millis() as u64 + if is_preferred(to) { 0 } else { OTHER_ZONE_COST };
            let is_avoided = reasons.avoided(now).any(|avoided| shares_site(avoided, to, survey));
            self.costs.insert(to, cost + if is_avoided { AVOIDED_COST } else { 0 });

            let mut since = was_better.get(&to).copied().unwrap_or(now);
            // A move into the preferred zone needs no gain in latency. A move for lower latency
            // must neither enter nor leave that zone.
            let reason = match (is_preferred(from), is_preferred(to), before) {
                (false, true, _) => Reason::Zone { from },
                _ if is_avoided => continue,
                _ if is_idle(&loads) && slows_last_clients(from, to, survey, governing) => continue,
                (is_from_preferred, is_to_preferred, Some(before))
                    if is_from_preferred == is_to_preferred && is_worth_a_move(before, after) =>
                {
                    // After `GAIN_PERIOD`, confirm the gain with the 95th percentile of the
                    // round-trip times. If that fails, restart the period. With a retry at every
                    // evaluation, a node with a lossy link would eventually pass by chance.
                    if now >= since + GAIN_PERIOD && !tails_agree(from, to, survey, governing, now)
                    {
                        since = now;
                    }
                    Reason::Latency { from, before, after, basis: Basis::Estimated }
                }
                _ => continue,
            };
            self.better.insert(to, since);
            candidates.push((cost, since, to, reason));
        }

        // Move back only if the previous leader is still fit to lead, and leadership would not
        // leave the preferred zone.
        let move_back = review(survey, reasons, from).filter(|(to, _)| {
            self.costs.contains_key(to) && (is_preferred(*to) || !is_preferred(from))
        });
        self.returns_to = move_back.map(|(to, _)| to);
        if !self.settings.moves || replica.is_changing() {
            return None;
        }
        move_back.or_else(|| best_due(candidates, now))
    }
}

/// Returns the candidate with the lowest cost among those that have been better than this leader
/// for long enough. Each entry holds a candidate's cost, the time at which it became better, its
/// id, and the reason for a transfer.
fn best_due(
    mut candidates: Vec<(u64, Duration, NodeId, Reason)>,
    now: Duration,
) -> Option<(NodeId, Reason)> {
    // Every candidate except the best must wait 25% longer, which gives the best candidate time to
    // qualify first.
    let best = candidates.iter().map(|it| it.0).min()?;
    candidates.retain(|(cost, since, ..)| {
        now >= *since + GAIN_PERIOD + if *cost == best { Duration::ZERO } else { GAIN_PERIOD / 4 }
    });
    candidates.into_iter().min_by_key(|it| it.0).map(|(_, _, to, reason)| (to, reason))
}

/// Returns whether a transfer would increase the latency for the clients that were active most
/// recently. If so, an idle cluster keeps its leader, because those clients are likely to return.
/// The usual estimate ignores them: without requests, it assumes equal load on all nodes that store
/// data.
fn slows_last_clients(
    from: NodeId,
    to: NodeId,
    survey: &Survey,
    configuration: &Configuration,
) -> bool {
    let requests = (&survey.last_clients, RoundTrips::Quickest);
    let latency = |id| mean_latency(id, requests, &survey.sites, configuration);
    latency(from).zip(latency(to)).is_some_and(|(before, after)| after >= before + GAIN_MIN)
}

/// Repeats the estimate with the 95th percentile of the round-trip times. Returns whether the
/// transfer is still worthwhile in every window of the last minute.
fn tails_agree(
    from: NodeId,
    to: NodeId,
    survey: &Survey,
    configuration: &Configuration,
    now: Duration,
) -> bool {
    let ages = (0..).map(|index| WINDOW * index);
    ages.take_while(|age| *age < GAIN_PERIOD).all(|age| {
        let loads = survey.loads(age..age + WINDOW, now);
        let latency =
            |id| mean_latency(id, (&loads, RoundTrips::Tail), &survey.sites, configuration);
        latency(from).zip(latency(to)).is_some_and(|(before, after)| is_worth_a_move(before, after))
    })
}

/// Reviews the transfer that made this node, `me`, the leader. Does nothing unless the transfer
/// happened between one and two minutes ago.
///
/// `reasons` records the latency before and after the transfer, initially as estimates. The first
/// call in this period replaces both values with measurements. If the measurements show that
/// latency has become clearly worse, later calls return the previous leader, so that leadership
/// moves back.
fn review(survey: &Survey, reasons: &mut Reasons, me: NodeId) -> Option<(NodeId, Reason)> {
    let (Reason::Latency { from, before, after, basis }, age) = reasons.current()? else {
        return None;
    };
    if !(COMPARED_PERIOD..2 * COMPARED_PERIOD).contains(&age) {
        return None;
    }
    if basis == Basis::Estimated {
        let Comparison { before, after, .. } =
            combined(survey.sites.values().filter_map(|site| site.latest.comparison))?;
        reasons.revise(Reason::Latency { from, before, after, basis: Basis::Measured });
        return None;
    }
    let is_slower = after >= before + GAIN_MIN.max(before / GAIN_DIVISOR);
    let back = Reason::Latency { from: me, before: after, after: before, basis: Basis::MovedBack };
    (basis == Basis::Measured && is_slower).then_some((from, back))
}

/// Returns whether two nodes are so close to each other that they count as one site.
fn shares_site(one: NodeId, other: NodeId, survey: &Survey) -> bool {
    RoundTrips::Quickest.between(one, other, &survey.sites).is_some_and(|it| it < GAIN_MIN)
}

fn is_worth_a_move(before: Duration, after: Duration) -> bool {
    before.saturating_sub(after) >= GAIN_MIN.max(before / GAIN_DIVISOR)
}

/// Returns whether a peer is responsive, reports no fault, and can send and receive large messages.
fn is_healthy(
    id: NodeId,
    survey: &Survey,
    evidence: &Evidence<'_, impl World, impl Peers>,
) -> bool {
    let network = evidence.network;
    let now = evidence.node.now();
    // A report is faultless if it is empty apart from the fields that are cleared here.
    let is_faultless = |it: &Condition| {
        Condition {
            sync_millis: None,
            link_rate: None,
            // Ignore slow requests at the peer, because this leader may be their cause.
            slow_read_millis: None,
            slow_write_millis: None,
            unreachable_peers: Vec::new(),
            ..it.clone()
        } == Condition::default()
    };
    let mut conditions = network.peers.conditions(now).map(|(_, it)| it).chain([evidence.own]);
    network.responds(id, now)
        && evidence.node.replica().is_some_and(|it| it.followed_by().contains(&id))
        && survey.sites.get(&id).is_some_and(|site| !site.latest.has_slow_links)
        && network.peers.condition(id, now).is_none_or(is_faultless)
        && evidence.slow_sync(id).is_none()
        && conditions.all(|it| !it.stalled_lanes.contains(&id))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::formats::peer::sites::Distances;
    use paxos_ssh_core::paxos::ballot::{ProposerId, VoterGeneration};
    use paxos_ssh_core::paxos::configuration::{ConfigurationNumber, Member, Roles};
    use paxos_ssh_core::paxos::quorum::QuorumSystem;

    #[test]
    fn an_idle_leader_does_not_move_away_from_its_last_client() {
        let member = |id: u64| {
            let proposer = ProposerId::new(id).ok();
            let acceptor = Some(VoterGeneration(id));
            let roles = Roles { proposer, acceptor, learner: true };
            (NodeId(id), Member { name: format!("n{id}"), address: format!("h{id}:1"), roles })
        };
        let members = (1..=5).map(member).collect();
        let quorums = QuorumSystem::majority(5).unwrap();
        let configuration = Configuration::new(ConfigurationNumber(1), members, quorums).unwrap();
        // Node 1 leads, and is far from the others.
        let distance = |a: u64, b: u64| Duration::from_millis(if a.min(b) == 1 { 150 } else { 20 });
        for client in [None, Some(1), Some(2), Some(3)] {
            let mut survey = Survey::default();
            for second in 0..200 {
                for id in 1..=5 {
                    let round_trips = (1..=5).map(|to| (NodeId(to), distance(id, to))).collect();
                    let writes = u64::from(second < 10 && client == Some(id));
                    let distances = Distances { round_trips, writes, ..Distances::default() };
                    survey.add(NodeId(id), distances, false, Duration::from_secs(second));
                }
            }
            let stays = slows_last_clients(NodeId(1), NodeId(2), &survey, &configuration);
            assert_eq!(stays, client == Some(1), "{client:?}");
        }
    }
}
