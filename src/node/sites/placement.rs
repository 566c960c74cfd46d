//! Decides when to transfer leadership to the node with the lowest request latency, or to the
//! preferred zone.

use super::latency::mean_latency;
use super::survey::{SURVEY_EVERY, Survey, proposers};
use crate::config::leader::LeaderSettings;
use crate::node::health::faults::Evidence;
use crate::node::state::peers::Peers;
use crate::node::state::world::World;
use crate::paxos::ballot::{NodeId, Slot};
use crate::wire::peer::condition::Condition;
use crate::wire::peer::sites::Reason;
use std::collections::BTreeMap;
use std::time::Duration;

/// A transfer must reduce the mean latency by at least `current latency / GAIN_PART`.
const GAIN_PART: u32 = 3;

/// A transfer must save at least this much latency, which rules out transfers within one site.
const GAIN_MIN: Duration = Duration::from_millis(5);

/// How long a node must remain the better choice before a transfer. This filters out bursts of load
/// and temporary route changes.
const GAIN_LASTS: Duration = Duration::from_secs(60);

/// The penalty for a node outside the preferred zone. It outweighs any latency.
const OTHER_ZONE_COST: u64 = 1 << 32;

/// A node counts as caught up if it has all slots that were chosen this many survey intervals ago.
const CAUGHT_UP_SURVEYS: usize = 3;

#[derive(Default)]
pub(crate) struct Placement {
    pub(crate) settings: LeaderSettings,
    /// The zone of each node, by node name.
    pub(crate) zones: BTreeMap<String, String>,
    /// The cost of each eligible node as leader: its latency in milliseconds, plus any zone
    /// penalty. The replica uses these costs whenever it picks a successor.
    pub(crate) costs: BTreeMap<NodeId, u64>,
    /// The nodes that would be a better leader than this node, and when each of them became better.
    better: BTreeMap<NodeId, Duration>,
    looked: Duration,
    /// The highest chosen slot at each of the last evaluations, oldest first.
    chosen: [Slot; CAUGHT_UP_SURVEYS],
}

impl Placement {
    /// Returns whether a transfer to node `to` is still worthwhile.
    pub(crate) fn wants(&self, to: NodeId) -> bool {
        self.settings.moves && self.better.contains_key(&to)
    }

    /// Evaluates the placement, and returns the node to transfer leadership to, if any.
    pub(crate) fn tick(
        &mut self,
        survey: &Survey,
        evidence: &Evidence<'_, impl World, impl Peers>,
    ) -> Option<(NodeId, Reason)> {
        let node = evidence.node;
        let (from, now) = (node.id(), node.now());
        if now < self.looked + SURVEY_EVERY {
            return None;
        }
        self.looked = now;
        self.costs.clear();
        let was_better = std::mem::take(&mut self.better);
        let replica = node.replica().filter(|it| it.is_leading() && survey.is_under_way(now))?;
        let caught_up = std::mem::replace(&mut self.chosen[0], replica.status().chosen);
        self.chosen.rotate_left(1);
        let latency = |id| mean_latency(id, &survey.sites, replica.governing());
        let is_preferred = |id| self.zones.get(&node.name(id)) == Some(&self.settings.zone);
        let (before, mut due) = (latency(from), Vec::new());
        for to in proposers(replica.governing()).filter(|id| *id != from) {
            let is_fit =
                replica.position_of(to) >= Some(caught_up) && is_sound(to, survey, evidence);
            let Some(after) = latency(to).filter(|_| is_fit) else { continue };
            let cost =
                after.as_millis() as u64 + if is_preferred(to) { 0 } else { OTHER_ZONE_COST };
            self.costs.insert(to, cost);
            let reason = match (is_preferred(from), is_preferred(to), before) {
                (false, true, _) => Reason::Zone { from },
                (here, there, Some(before)) if here == there && is_worth_a_move(before, after) => {
                    Reason::Latency { from, before, after }
                }
                _ => continue,
            };
            let since = was_better.get(&to).copied().unwrap_or(now);
            self.better.insert(to, since);
            due.push((cost, since, to, reason));
        }
        // Every candidate except the best must wait a quarter longer. Such a candidate therefore
        // wins only if the best candidate does not keep its advantage for `GAIN_LASTS`.
        let best = due.iter().map(|it| it.0).min()?;
        due.retain(|(cost, since, ..)| {
            now >= *since + GAIN_LASTS + if *cost == best { Duration::ZERO } else { GAIN_LASTS / 4 }
        });
        let (_, _, to, reason) = due.into_iter().min_by_key(|it| it.0)?;
        (self.settings.moves && !replica.is_changing()).then_some((to, reason))
    }
}

fn is_worth_a_move(before: Duration, after: Duration) -> bool {
    before.saturating_sub(after) >= GAIN_MIN.max(before / GAIN_PART)
}

/// Returns whether a peer is responsive, reports no fault, and can send and receive large messages.
fn is_sound(id: NodeId, survey: &Survey, evidence: &Evidence<'_, impl World, impl Peers>) -> bool {
    let (network, now) = (evidence.network, evidence.node.now());
    let is_faultless = |it: &Condition| {
        Condition {
            sync_millis: None,
            line_rate: None,
            unreachable_peers: Vec::new(),
            ..it.clone()
        } == Condition::default()
    };
    let mut all = network.outlook.conditions(now).map(|(_, it)| it).chain([evidence.own]);
    network.answers(id, now)
        && evidence.node.replica().is_some_and(|it| it.followed_by().contains(&id))
        && survey.sites.get(&id).is_some_and(|site| !site.has_slow_lines)
        && network.outlook.condition(id, now).is_none_or(is_faultless)
        && evidence.slow_sync(id).is_none()
        && all.all(|it| !it.stalled_lanes.contains(&id))
}
