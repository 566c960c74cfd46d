//! Replaces a CA without downtime, in three stages:
//!
//! 1. `Learning`: all nodes accept both CAs, and the old CA still signs certificates.
//! 2. `Switched`: the new CA signs, and all certificates are reissued.
//! 3. `DroppingOld`: the nodes stop trusting the old CA. They do so one at a time, with the leader
//!    last.
//!
//! The trust bundle (the signed list of trusted CAs) in the keys directory records the stage; see
//! [`ca_stages`](crate::keys::ca_stages). Each node reports which bundle it uses.
//! Anyone with the keys can therefore resume a rotation by repeating the current stage.
//!
//! A stage begins only after all nodes have received the previous stage's bundle, apart from nodes
//! that the operator has excluded. A rotation can be undone until the first node drops the old CA.
//!
//! If the next stage would lock out [users](super::holders), the rotation pauses and lists them.
//! Only `keys resume` continues from there, so that repeating a command locks nobody out.
//!
//! A dry run and a real rotation both get their steps from the function `stage`, so they match.
//!
//! A node must never drop a CA that another node still needs, and two nodes must never be
//! disconnected at once. The checks in [`proof`](super::proof) ensure this. As an exception, all
//! nodes drop the new CA at once in the rollback of a cluster that has no leader (see
//! `drop_order`).

use super::ca_step::CaStep;
use super::certified::Certified;
use super::commands::{KeyManager, Signing};
use super::delivery::{Delivered, DeliveryState, incomplete_delivery};
use super::holders::Holders;
use super::sidecars::Renewing;
use crate::apply::nodes::NodeManager;
use crate::apply::nodes::exclusive::ClusterLock;
use crate::apply::nodes::guard::sort_for_rolling;
use crate::desired::NodeSpec;
use crate::facts::cluster::StepCallback;
use crate::facts::observe::client::{QUERY_TIMEOUT, leader};
use crate::keys::ClusterKeys;
use crate::keys::ca_stages::Phase;
use crate::keys::issuer::Issuer;
use paxos_ssh_interface::transport::pki::bundle::CaRole;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::time::{Duration, Instant, SystemTime};

/// Before a CA is dropped, a test read confirms that the cluster has a quorum. This is the timeout
/// for that read. It is long enough for a few elections.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(10);

/// The stage at which a rotation should stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Goal {
    /// All nodes accept the new CA.
    Learned,
    /// The new CA signs.
    Switched,
    /// All nodes have dropped the old CA.
    Done,
    /// The rotation is rolled back: all nodes have dropped the new CA.
    Undone,
}

impl Goal {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Goal::Learned => "learned",
            Goal::Switched => "switched",
            Goal::Done => "done",
            Goal::Undone => "undone",
        }
    }

    /// Parses a goal name. `undone` is not accepted, because only a rollback has that goal.
    pub fn named(name: &str) -> Option<Goal> {
        [Goal::Learned, Goal::Switched, Goal::Done].into_iter().find(|goal| goal.name() == name)
    }

    fn is_reached(self, phase: Phase) -> bool {
        match self {
            Goal::Learned => matches!(phase, Phase::Learning | Phase::Switched),
            Goal::Switched => phase == Phase::Switched,
            Goal::Done | Goal::Undone => false,
        }
    }
}

/// A rotation that has reached its goal, or has paused.
#[derive(Debug, Clone)]
pub struct Rotated {
    pub role: CaRole,
    pub phase: Phase,
    /// People whose certificates were reissued. Their old certificates stop working once the old CA
    /// is dropped.
    pub people: Vec<String>,
    pub delivered: Vec<Delivered>,
    /// The users who need new files before the rotation continues.
    pub holders: Holders,
    /// Whether the rotation has stopped short of its goal, because of `holders`.
    pub is_paused: bool,
    /// Whether the rotation was rolled back, so that only the old CA is left.
    pub is_undone: bool,
}

/// Returns the stage in which a rotation of the `role` CA pauses, and the goal that stops there.
/// This is the last stage in which users' old files still work. The next stage gives the nodes
/// certificates from the new host CA, or drops the old operator CA. Returns `None` for the CAs on
/// which users' files do not depend.
fn pause_of(role: CaRole) -> Option<(Phase, Goal)> {
    match role {
        CaRole::Host => Some((Phase::Learning, Goal::Learned)),
        CaRole::Operator => Some((Phase::Switched, Goal::Switched)),
        CaRole::Root | CaRole::Peer => None,
    }
}

/// Returns whether the stage after `phase` can lock users out. In a rollback, that is the stage
/// which drops the new operator CA. Users' files trust both host CAs until the rotation ends.
fn is_last_safe_stage(role: CaRole, phase: Phase, goal: Goal) -> bool {
    match phase {
        Phase::Returning => role == CaRole::Operator,
        _ => goal != Goal::Undone && pause_of(role).is_some_and(|(last, _)| last == phase),
    }
}

/// Returns the steps to execute in the stage `phase`. Also returns the stage that follows, or
/// `None` if `phase` is the last stage to run. `nodes` lists the nodes in the order in which they
/// drop a CA.
fn stage(
    role: CaRole,
    phase: Phase,
    goal: Goal,
    epoch: u64,
    nodes: &[String],
) -> (Vec<CaStep>, Option<Phase>) {
    let (change, next) = match phase {
        Phase::Settled => return (vec![CaStep::Create], Some(Phase::Learning)),
        Phase::Learning if goal == Goal::Undone => {
            return (vec![CaStep::Return], Some(Phase::DroppingNew));
        }
        Phase::Switched if goal == Goal::Undone => {
            return (vec![CaStep::Return], Some(Phase::Returning));
        }
        _ if goal.is_reached(phase) => (vec![], None),
        Phase::Learning => (vec![CaStep::Switch], Some(Phase::Switched)),
        Phase::Switched => (vec![CaStep::Prove, CaStep::Retire], Some(Phase::DroppingOld)),
        Phase::Returning => (vec![CaStep::Prove, CaStep::Retire], Some(Phase::DroppingNew)),
        Phase::DroppingOld | Phase::DroppingNew => (vec![CaStep::Settle], None),
    };
    // Every stage certifies and delivers first. Its last steps, `change`, start the next stage.
    let mut steps = vec![CaStep::Certify];
    if phase.closes_connections(role) {
        steps.extend(nodes.iter().map(|node| CaStep::Drop(node.clone())));
    }
    steps.push(CaStep::Deliver(epoch));
    steps.extend(change);
    (steps, next)
}

/// Returns whether a command must be refused because a rotation is unfinished. That rotation
/// replaces the CA `other`, and is in the stage `phase`.
///
/// If `role` is `Some`, the command is to rotate the CA with that role. If `role` is `None`, the
/// command is to continue the unfinished rotation until `goal`.
fn is_refused((other, phase): (CaRole, Phase), role: Option<CaRole>, goal: Goal) -> bool {
    match role {
        // A rotation of the same CA is continued, unless it is being undone. A rollback in its last
        // stage blocks nothing, because it is finished first.
        Some(role) => phase != Phase::DroppingNew && (other != role || phase == Phase::Returning),
        // It is too late for a rollback once the nodes are dropping the old CA.
        None => phase == Phase::DroppingOld && goal == Goal::Undone,
    }
}

pub(super) fn already_rotating(role: CaRole) -> Failure {
    let message = format!("a rotation of the {role} CA is already in progress");
    let hint = ctl_hint!("continue it: {}; or undo it: {}", "keys resume", "keys rollback");
    Failure::new(Code::BadSettings, message, hint)
}

/// Describes all steps from one stage of a rotation to its goal.
fn steps(role: CaRole, phase: Phase, goal: Goal, mut epoch: u64, nodes: &[String]) -> Vec<String> {
    let mut all = Vec::new();
    let mut next = Some(phase);
    while let Some(phase) = next {
        let (steps, after) = stage(role, phase, goal, epoch, nodes);
        all.extend(steps.iter().map(|step| step.describe(role, phase)));
        // Each stage issues a new trust bundle, so the epoch (the bundle's version) increases.
        epoch = epoch.saturating_add(1);
        next = after;
    }
    all
}

impl KeyManager<'_> {
    /// Returns the steps of a rotation up to `goal`, and the users who will need new files. Changes
    /// nothing.
    pub fn preview_rotation(
        &self,
        role: CaRole,
        goal: Goal,
    ) -> Result<(Vec<String>, Holders), Failure> {
        let (keys, _) = self.cluster.current_keys()?;
        let phase = match keys.rotating()? {
            Some(under_way) if is_refused(under_way, Some(role), goal) => {
                return Err(already_rotating(under_way.0));
            }
            Some((other, phase)) if other == role && phase != Phase::DroppingNew => phase,
            _ => Phase::Settled,
        };
        let nodes = self.drop_order(&keys, phase).unwrap_or_else(|_| self.cluster.node_names());
        let steps = steps(role, phase, goal, keys.trust_bundle().epoch, &nodes);
        let holders = pause_of(role).map(|_| self.holders(&keys, role)).transpose()?;
        Ok((steps, holders.unwrap_or_default()))
    }

    /// Starts or continues a rotation of the `role` CA, and stops at `goal`. If a stage fails on a
    /// node, [`KeyManager::resume`] can continue later.
    pub fn rotate(
        &self,
        role: CaRole,
        goal: Goal,
        on_step: StepCallback<'_>,
    ) -> Result<Rotated, Failure> {
        let (mut issuer, report) = self.issuer()?;
        report.must_own_rotation()?;
        let under_way = issuer.keys().rotating()?;
        if let Some((other, phase)) = under_way
            && is_refused((other, phase), Some(role), goal)
        {
            return Err(already_rotating(other));
        }
        issuer.prepare(Signing::NewCa(role))?;
        let _exclusive = ClusterLock::of_all(self.cluster, "keys rotate")?;
        issuer.merge()?;
        if let Some((dropped, Phase::DroppingNew)) = under_way {
            // An earlier rotation is being rolled back. Finish that rollback first, because some
            // nodes may still trust the CA that the earlier rotation created.
            self.continue_rotation(&mut issuer, dropped, Goal::Done, false, on_step)?;
        }
        self.continue_rotation(&mut issuer, role, goal, false, on_step)
    }

    /// Returns to the old CA, unless a node may have dropped it already.
    pub fn roll_back(&self, on_step: StepCallback<'_>) -> Result<Rotated, Failure> {
        let (mut issuer, report) = self.issuer()?;
        report.must_own_rotation()?;
        let under_way = issuer.keys().rotating()?;
        if under_way.is_some() {
            issuer.prepare(Signing::Bundle)?;
        }
        let _exclusive = ClusterLock::of_all(self.cluster, "keys rollback")?;
        let Some((role, phase)) = under_way else {
            let message = "no CA rotation is in progress, so there is nothing to roll back";
            let hint = ctl_hint!("{} starts a rotation", "keys rotate --ca ROLE");
            return Err(Failure::new(Code::NotFound, message, hint));
        };
        if is_refused((role, phase), None, Goal::Undone) {
            let message = format!("nodes may already reject the old {role} CA");
            let hint = ctl_hint!("continue: {}; then rotate it again, if necessary", "keys resume");
            return Err(Failure::new(Code::BadSettings, message, hint));
        }
        issuer.merge()?;
        self.continue_rotation(&mut issuer, role, Goal::Undone, false, on_step)
    }

    /// Repeats the current stage of a rotation, and continues until `goal` is reached. Pauses
    /// before it locks users out. Set `has_paused` if an earlier run has already listed those
    /// users, in which case the rotation does not pause again.
    pub(super) fn continue_rotation(
        &self,
        issuer: &mut Issuer,
        role: CaRole,
        goal: Goal,
        has_paused: bool,
        on_step: StepCallback<'_>,
    ) -> Result<Rotated, Failure> {
        let may_pause = !has_paused && !issuer.keys().is_rotating_all();
        let mut people = Vec::new();
        let mut delivered = Vec::new();
        let mut holders = Holders::default();
        let mut certified = Certified::default();
        loop {
            let phase = issuer.keys().phase(role)?;
            let mut nodes = Vec::new();
            if phase.closes_connections(role) {
                // `drop_order` logs in to the nodes with the operator's certificate, so renew the
                // certificate if it has expired. An error can be ignored here, because the
                // `Certify` step will report it.
                let _ = issuer.ensure_operator(SystemTime::now());
                nodes = self.drop_order(issuer.keys(), phase)?;
            }
            let epoch = issuer.keys().trust_bundle().epoch;
            let (steps, next) = stage(role, phase, goal, epoch, &nodes);
            self.must_list_all_members()?;

            for step in &steps {
                on_step(&step.describe(role, phase))?;
                match step {
                    CaStep::Create => issuer.begin_rotation(role)?,
                    CaStep::Certify => {
                        certified = self.certify_outdated(issuer)?;
                        people.extend(certified.people.iter().cloned());
                        certified.may_drop(role, phase)?;
                    }
                    CaStep::Deliver(_) => {
                        let result = self.deliver_quietly(issuer.keys(), on_step);
                        delivered =
                            result.map_err(|failure| certified.add_signing_error(failure))?;
                        certified.must_be_complete()?;
                        // A sidecar that is missed here is tried again at the end of the command.
                        let sidecars = self.update_sidecars(issuer, Renewing::Nothing, on_step)?;
                        if is_last_safe_stage(role, phase, goal) && may_pause {
                            holders = self.announce_holders(issuer, role, sidecars)?;
                        }
                        // Pause by skipping the steps that start the next stage.
                        if !holders.is_empty() {
                            break;
                        }
                    }
                    CaStep::Switch => issuer.switch(role)?,
                    CaStep::Return => issuer.revert_rotation(role)?,
                    CaStep::Prove => self.prove(issuer.keys(), &delivered)?,
                    CaStep::Retire => issuer.drop_ca(role)?,
                    CaStep::Drop(node) => {
                        self.drop_at(issuer.keys(), self.cluster.known_node(node)?)?
                    }
                    CaStep::Settle => issuer.settle(role)?,
                }
            }

            if next.is_none() || !holders.is_empty() {
                let is_paused = next.is_some();
                let is_unfinished = is_paused || goal.is_reached(phase);
                let is_undone = phase == Phase::DroppingNew;
                let phase = if is_unfinished { phase } else { Phase::Settled };
                return Ok(Rotated {
                    role,
                    phase,
                    people,
                    delivered,
                    holders,
                    is_paused,
                    is_undone,
                });
            }
        }
    }

    /// Checks that all running nodes can log in with the new certificates, and that the cluster
    /// serves a read. This runs before a CA is dropped. If the cluster were already down, an outage
    /// caused by dropping the CA would go unnoticed.
    fn prove(&self, keys: &ClusterKeys, delivered: &[Delivered]) -> Result<(), Failure> {
        let running = self.without_revoked(keys, self.active(delivered));
        if running.is_empty() {
            return Ok(());
        }
        let failure = |code, why| {
            let undo = ctl_hint!("or undo: {}", "keys rollback");
            let hint = ctl_hint!("correct it and continue: {}; {undo}", "keys resume");
            Failure::new(code, format!("{why}; the old CA stays trusted"), hint)
        };
        let node_client = self.strict_client(keys)?;
        let leader = self.prove_logins(&node_client, keys, &running, &running);
        let leader = leader.map_err(|why| failure(Code::Internal, why))?;
        // The nodes may still report a leader that has lost its quorum. Only a successful read
        // proves that the cluster works.
        let node = running.iter().find(|node| leader.as_ref() == Some(&node.name));
        let node = node.unwrap_or(&running[0]);
        let command = format!("paxos list --limit 1 --timeout {}ms", QUORUM_TIMEOUT.as_millis());
        node_client.run_command(node, &command, QUORUM_TIMEOUT).map_err(|why| {
            let why =
                format!("the cluster is unavailable: a test read at {} failed: {why}", node.name);
            failure(Code::NoQuorum, why)
        })
    }

    /// Removes the nodes whose key is revoked. They can never log in, and get a new key only after
    /// the rotation, so the rotation must not wait for them.
    fn without_revoked<'n>(
        &self,
        keys: &ClusterKeys,
        mut nodes: Vec<&'n NodeSpec>,
    ) -> Vec<&'n NodeSpec> {
        // Ask the hosts, because another copy of the keys directory may have replaced a node's key.
        if keys.revoked_nodes().is_ok_and(|revoked| !revoked.is_empty()) {
            nodes.retain(
                |node| !matches!(self.key_of(node), Ok(Some(key)) if keys.is_revoked(&key)),
            );
        }
        nodes
    }

    /// Returns the nodes that have yet to drop the CA, faulty nodes first and the leader last.
    fn drop_order(&self, keys: &ClusterKeys, phase: Phase) -> Result<Vec<String>, Failure> {
        let mut nodes = self.without_revoked(keys, self.nodes_not_left_out());
        let manager = NodeManager { cluster: self.cluster, client: self.strict_client(keys)? };
        let responses = manager.client.query(&nodes, QUERY_TIMEOUT);
        let leader = leader(&responses);
        if leader.is_none() && phase == Phase::DroppingNew {
            // As an exception, all nodes may drop the CA at once. This is a rollback, so no node
            // depends on the CA. Without a leader, there is also no service to interrupt. An empty
            // list skips the per-node steps, and the `Deliver` step then updates all nodes.
            return Ok(Vec::new());
        }
        let epoch = keys.trust_bundle().epoch;
        let has_dropped = |name: &str| {
            let status = responses.get(name).and_then(|response| response.as_ref().ok());
            let active = status.and_then(|status| status.bundle.as_ref());
            phase.drops_ca() && active.is_some_and(|bundle| bundle.epoch == epoch)
        };
        nodes.retain(|node| !has_dropped(&node.name));
        sort_for_rolling(&mut nodes, manager.query_faults()?.as_ref());
        Ok(nodes.into_iter().map(|node| node.name.clone()).collect())
    }

    /// Makes `node` drop a CA: delivers the new trust bundle, and waits until the node has
    /// reconnected to its peers.
    ///
    /// This is allowed even if the node is needed for a quorum, because the node keeps running and
    /// reconnects immediately.
    fn drop_at(&self, keys: &ClusterKeys, node: &NodeSpec) -> Result<(), Failure> {
        // If the node does not confirm that it uses the new bundle, it may have lost its peer
        // connections. Abort the rotation before a second node can be disconnected.
        let reached = self
            .deliver_to(keys, node, None, false)
            .map_err(|error| incomplete_delivery(keys, [error.into()]))?;
        if reached == DeliveryState::Active {
            // The node has activated the bundle, and has closed the connections that relied on the
            // dropped CA. Only peer messages that arrive from now on prove that it has reconnected.
            let since = Instant::now();
            let nodes = self.without_revoked(keys, self.nodes_not_left_out());
            self.wait_connected(&self.strict_client(keys)?, node, &nodes, since)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::test_cluster::{TestCluster, silent};
    use super::*;

    #[test]
    fn a_rotation_waits_for_a_node_that_missed_its_certificates() {
        let fixture = TestCluster::new();
        let mut on_step = |step: &str| {
            if step.contains("switch to the new peer CA") {
                fixture.at("n3", |host| host.misses = 1);
            }
            Ok(())
        };
        let rotated = fixture.manager().rotate(CaRole::Peer, Goal::Switched, &mut on_step);
        let failure = rotated.unwrap_err();
        assert!(failure.message.contains("n3: ") && !failure.message.contains("n2: "));
        let before = fixture.each(|host| host.active.2);
        let (rotated, _) = fixture.manager().resume(Goal::Switched, false, &mut silent).unwrap();
        assert_eq!(rotated.map(|rotated| rotated.phase), Some(Phase::Switched));
        let after = fixture.each(|host| host.active.2);
        assert_eq!((&before[..2], before[2] != after[2]), (&after[..2], true));
    }

    #[test]
    fn a_rotation_takes_the_steps_of_its_plan() {
        let fixture = TestCluster::new();
        // The quorum check logs in over SSH, which simulated nodes do not support. Mark all nodes
        // as stopped, so that the rotation skips the check.
        fixture
            .cluster
            .node_names()
            .iter()
            .for_each(|n| fixture.at(n, |host| host.running = false));
        let manager = fixture.manager();
        for role in [CaRole::Host, CaRole::Peer, CaRole::Operator, CaRole::Root] {
            let (planned, _) = manager.preview_rotation(role, Goal::Done).unwrap();
            let mut taken = Vec::new();
            let mut on_step = |step: &str| {
                assert!(!taken.contains(&step.to_owned()), "{step:?} is repeated");
                taken.push(step.to_owned());
                Ok(())
            };
            manager.rotate(role, Goal::Done, &mut on_step).unwrap();
            assert_eq!(taken, planned, "{role}");
            assert!(planned.len() >= 3, "{planned:?}");
        }
        manager.rotate(CaRole::Peer, Goal::Learned, &mut silent).unwrap();
        let refused = manager.preview_rotation(CaRole::Host, Goal::Done);
        assert!(refused.is_err(), "the peer CA is being replaced");
    }
}
