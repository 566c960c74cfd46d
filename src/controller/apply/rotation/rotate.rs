//! Replaces a CA without downtime, in three stages:
//!
//! 1. Learning: all nodes accept both CAs, and the old CA signs.
//! 2. Switched: the new CA signs, and all certificates are reissued.
//! 3. Dropping old: the nodes stop trusting the old CA, one at a time and the leader last.
//!
//! The trust bundle in the keys directory records the stage (see
//! [`ca_stages`](crate::controller::keys::ca_stages)), and each node reports which bundle it uses.
//! Anyone with the keys can therefore resume a rotation by repeating the current stage. A stage
//! begins only when the previous stage has reached every node that the operator has not excluded. A
//! rotation can be undone until the first node drops the old CA.
//!
//! [`steps`] builds the plan. Planning and execution share the `stage` function, so the journal and
//! `resume` show the planned steps.
//!
//! A node must never drop a CA that another node still needs, and two nodes must never be
//! disconnected at once. The checks in [`proof`](super::proof) ensure this.

use super::certified::Certified;
use super::commands::{KeyManager, Signing};
use super::delivery::{Delivered, Reached, not_all};
use super::sidecars;
use crate::controller::apply::nodes::NodeManager;
use crate::controller::apply::nodes::exclusive::Exclusive;
use crate::controller::apply::nodes::guard::sort_for_rolling;
use crate::controller::facts::cluster::Say;
use crate::controller::facts::observe::client::{ASK_LIMIT, leader};
use crate::controller::keys::ClusterKeys;
use crate::controller::keys::ca_stages::Phase;
use crate::controller::keys::issuer::Issuer;
use crate::controller::plan::step::{CaAction, Step};
use crate::transport::pki::bundle::CaRole;
use crate::wire::error::{Code, Failure};
use std::time::{Duration, Instant, SystemTime};

/// Timeout for the test read that confirms a quorum before a CA is dropped. Allows for a few
/// elections.
const QUORUM_LIMIT: Duration = Duration::from_secs(10);

/// The stage at which a rotation should stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Goal {
    /// All nodes accept the new CA.
    Learned,
    /// The new CA signs.
    Switched,
    /// All nodes have dropped the old CA.
    Done,
    /// All nodes have dropped the new CA.
    Undone,
}

impl Goal {
    fn is_reached(self, phase: Phase) -> bool {
        match self {
            Goal::Learned => matches!(phase, Phase::Learning | Phase::Switched),
            Goal::Switched => phase == Phase::Switched,
            Goal::Done | Goal::Undone => false,
        }
    }
}

/// A rotation that reached its goal.
#[derive(Debug, Clone)]
pub(crate) struct Rotated {
    pub(crate) role: CaRole,
    pub(crate) phase: Phase,
    /// People whose certificates were reissued. Their old certificates stop working once the old CA
    /// is dropped.
    pub(crate) people: Vec<String>,
    pub(crate) delivered: Vec<Delivered>,
}

/// Returns the steps of one stage and the next stage, which is `None` at the end. `nodes` is the
/// order in which nodes drop a CA.
fn stage(
    role: CaRole,
    phase: Phase,
    goal: Goal,
    epoch: u64,
    nodes: &[String],
) -> (Vec<Step<CaAction>>, Option<Phase>) {
    let (change, next) = match phase {
        Phase::Settled => return (vec![CaAction::Create(role).into()], Some(Phase::Learning)),
        Phase::Learning if goal == Goal::Undone => {
            return (vec![CaAction::Return(role).into()], Some(Phase::DroppingNew));
        }
        Phase::Switched if goal == Goal::Undone => {
            return (vec![CaAction::Return(role).into()], Some(Phase::Returning));
        }
        _ if goal.is_reached(phase) => (vec![], None),
        Phase::Learning => (vec![CaAction::Switch(role)], Some(Phase::Switched)),
        Phase::Switched => {
            (vec![CaAction::Prove, CaAction::Retire(role)], Some(Phase::DroppingOld))
        }
        Phase::Returning => {
            (vec![CaAction::Prove, CaAction::Retire(role)], Some(Phase::DroppingNew))
        }
        Phase::DroppingOld | Phase::DroppingNew => (vec![CaAction::Settle(role)], None),
    };
    let mut steps = vec![CaAction::Certify.into()];
    if phase.cuts(role) {
        steps.extend(nodes.iter().map(|node| Step::of(CaAction::Drop(role), node)));
    }
    steps.push(CaAction::Deliver(epoch).into());
    steps.extend(change.into_iter().map(Step::from));
    (steps, next)
}

/// Returns whether the unfinished rotation, given as the first argument, conflicts with the
/// request. If `role` is `Some`, the request is to rotate that CA. If it is `None`, the request is
/// to continue the unfinished rotation until `goal`.
fn is_refused((other, phase): (CaRole, Phase), role: Option<CaRole>, goal: Goal) -> bool {
    match role {
        Some(role) => phase != Phase::DroppingNew && (other != role || phase == Phase::Returning),
        None => phase == Phase::DroppingOld && goal == Goal::Undone,
    }
}

/// Returns all steps from one stage of a rotation to its goal.
fn steps(
    role: CaRole,
    phase: Phase,
    goal: Goal,
    mut epoch: u64,
    nodes: &[String],
) -> Vec<Step<CaAction>> {
    let (mut all, mut next) = (Vec::new(), Some(phase));
    while let Some(phase) = next {
        let (steps, after) = stage(role, phase, goal, epoch, nodes);
        all.extend(steps);
        // Each stage has a trust bundle of its own.
        (epoch, next) = (epoch.saturating_add(1), after);
    }
    all
}

impl KeyManager<'_> {
    /// Returns the remaining steps of any unfinished rotation, followed by the steps of a new
    /// rotation for `role`. Returns no steps if the command would be refused.
    pub(crate) fn plan_rotation(
        &self,
        role: Option<CaRole>,
        goal: Goal,
    ) -> Result<Vec<Step<CaAction>>, Failure> {
        let keys = self.cluster.existing_keys()?;
        let part = |role, phase| {
            let nodes = self.in_turn(&keys, phase);
            // Finding the leader needs an operator certificate. Without it, use the inventory
            // order.
            let nodes = nodes.unwrap_or_else(|_unasked| self.cluster.node_names());
            steps(role, phase, goal, keys.trust_bundle().epoch, &nodes)
        };
        let under_way = keys.rotating()?;
        if under_way.is_some_and(|under_way| is_refused(under_way, role, goal)) {
            return Ok(Vec::new());
        }
        let mut all = under_way.map_or_else(Vec::new, |(role, phase)| part(role, phase));
        if under_way.is_none_or(|(_, phase)| phase == Phase::DroppingNew) {
            all.extend(role.into_iter().flat_map(|role| part(role, Phase::Settled)));
        }
        Ok(all)
    }

    /// Starts or continues a rotation of the `role` CA, and stops at `goal`. If a stage fails on a
    /// node, [`KeyManager::resume`] can continue later.
    pub(crate) fn rotate(
        &self,
        role: CaRole,
        goal: Goal,
        say: Say<'_>,
    ) -> Result<Rotated, Failure> {
        let mut issuer = self.issuer()?;
        let under_way = issuer.keys().rotating()?;
        if let Some((other, phase)) = under_way
            && is_refused((other, phase), Some(role), goal)
        {
            let message = format!("the {other} CA is being replaced already");
            let hint = ctl_hint!("continue it: {}; or undo it: {}", "keys resume", "keys rollback");
            return Err(Failure::new(Code::BadSettings, message, hint));
        }
        issuer.prepare(Signing::NewCa(role))?;
        let _exclusive = Exclusive::of_all(self.cluster, "keys rotate")?;
        self.must_be_newest(issuer.keys())?;
        if let Some((dropped, Phase::DroppingNew)) = under_way {
            // First finish the earlier rollback, because some nodes may still accept its abandoned
            // CA.
            self.rotate_on(&mut issuer, dropped, Goal::Done, say)?;
        }
        self.rotate_on(&mut issuer, role, goal, say)
    }

    /// Returns to the old CA, unless a node may have dropped it already.
    pub(crate) fn roll_back(&self, say: Say<'_>) -> Result<Rotated, Failure> {
        let mut issuer = self.issuer()?;
        let under_way = issuer.keys().rotating()?;
        if under_way.is_some() {
            issuer.prepare(Signing::Bundle)?;
        }
        let _exclusive = Exclusive::of_all(self.cluster, "keys rollback")?;
        self.must_be_newest(issuer.keys())?;
        let Some((role, phase)) = under_way else {
            let message = "no CA is being replaced, so there is nothing to go back from";
            let hint = ctl_hint!("{} replaces one", "keys rotate --ca ROLE");
            return Err(Failure::new(Code::NotFound, message, hint));
        };
        if is_refused((role, phase), None, Goal::Undone) {
            let message = format!("nodes may already reject the old {role} CA");
            let hint = ctl_hint!("continue: {}; then rotate it again, if necessary", "keys resume");
            return Err(Failure::new(Code::BadSettings, message, hint));
        }
        self.rotate_on(&mut issuer, role, Goal::Undone, say)
    }

    /// Repeats the current stage of a rotation, and continues until `goal` is reached.
    pub(super) fn rotate_on(
        &self,
        issuer: &mut Issuer,
        role: CaRole,
        goal: Goal,
        say: Say<'_>,
    ) -> Result<Rotated, Failure> {
        let (mut people, mut delivered) = (Vec::new(), Vec::new());
        let mut certified = Certified::default();
        loop {
            let phase = issuer.keys().phase(role)?;
            let mut nodes = Vec::new();
            if phase.cuts(role) {
                // Querying the nodes needs the operator's certificate, which may have expired. If
                // renewal fails, the `Certify` step reports the error.
                let _unsigned = issuer.ensure_operator(SystemTime::now());
                nodes = self.in_turn(issuer.keys(), phase)?;
            }
            let epoch = issuer.keys().trust_bundle().epoch;
            let (steps, next) = stage(role, phase, goal, epoch, &nodes);
            for step in &steps {
                say(&step.to_string())?;
                match step.action {
                    CaAction::Create(_) => issuer.begin_rotation(role)?,
                    CaAction::Certify => {
                        certified = self.certify_outdated(issuer)?;
                        people.extend(certified.people.iter().cloned());
                        certified.may_drop(role, phase)?;
                    }
                    CaAction::Deliver(_) => {
                        let brought = self.bring(issuer.keys(), say);
                        delivered = brought.map_err(|failure| certified.beside(failure))?;
                        certified.must_be_all()?;
                        // Update the sidecars before the next stage. A failure must not block the
                        // nodes, so it is ignored here. The command retries and reports it at the
                        // end.
                        let _missed = sidecars::deliver(self.cluster, issuer, self.left_out, say)?;
                    }
                    CaAction::Switch(_) => issuer.switch(role)?,
                    CaAction::Return(_) => issuer.go_back(role)?,
                    CaAction::Prove => self.prove(issuer.keys(), &delivered)?,
                    CaAction::Retire(_) => issuer.drop_ca(role)?,
                    CaAction::Drop(_) => self.drop_at(issuer.keys(), &step.nodes)?,
                    CaAction::Settle(_) => issuer.settle(role)?,
                }
            }
            if next.is_none() {
                let phase = if goal.is_reached(phase) { phase } else { Phase::Settled };
                return Ok(Rotated { role, phase, people, delivered });
            }
        }
    }

    /// Checks that all running nodes can log in with the new certificates, and that the cluster
    /// serves a read. The cluster must work before the CA is dropped, so that we can notice if
    /// dropping it breaks something.
    fn prove(&self, keys: &ClusterKeys, delivered: &[Delivered]) -> Result<(), Failure> {
        let running = self.active(delivered);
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
        // Send a real read, because the leader that the nodes reported may be out of date.
        let node = running.iter().find(|node| leader.as_ref() == Some(&node.name));
        let node = node.unwrap_or(&running[0]);
        let command = format!("paxos list --limit 1 --timeout {}ms", QUORUM_LIMIT.as_millis());
        node_client.tell(node, &command, QUORUM_LIMIT).map_err(|why| {
            let why =
                format!("the cluster does not serve: a test read at {} failed: {why}", node.name);
            failure(Code::NoQuorum, why)
        })
    }

    /// Returns the nodes that have yet to drop the CA, faulty nodes first and the leader last.
    fn in_turn(&self, keys: &ClusterKeys, phase: Phase) -> Result<Vec<String>, Failure> {
        let mut nodes = self.nodes_not_left_out();
        let manager = NodeManager { cluster: self.cluster, client: self.strict_client(keys)? };
        let answers = manager.client.ask(&nodes, ASK_LIMIT);
        let leader = leader(&answers);
        if leader.is_none() && phase == Phase::DroppingNew {
            // The cluster is not serving, and no node depends on the abandoned CA, so all nodes can
            // drop it at once.
            return Ok(Vec::new());
        }
        let epoch = keys.trust_bundle().epoch;
        let has_dropped = |name: &str| {
            let status = answers.get(name).and_then(|answer| answer.as_ref().ok());
            let active = status.and_then(|status| status.bundle.as_ref());
            phase.drops_ca() && active.is_some_and(|bundle| bundle.epoch == epoch)
        };
        nodes.retain(|node| !has_dropped(&node.name));
        sort_for_rolling(&mut nodes, manager.ask_faults()?.as_ref());
        Ok(nodes.into_iter().map(|node| node.name.clone()).collect())
    }

    /// Delivers the bundle that removes a CA to each named node, and waits for the node to
    /// reconnect. The node keeps running and redials at once. Unlike a restart, this is therefore
    /// allowed even if the quorum depends on the node.
    fn drop_at(&self, keys: &ClusterKeys, names: &[String]) -> Result<(), Failure> {
        for node in self.cluster.named_nodes(names)? {
            // A node that does not confirm the bundle may have lost its connections. Abort, so that
            // no second node is affected.
            let reached = self.deliver_to(keys, node, None, false).map_err(|error| {
                not_all(keys.trust_bundle().epoch, vec![(error.to_string(), error.hint)])
            })?;
            if reached == Reached::Active {
                // Once the node confirms the bundle, it has closed the connections that used the
                // dropped CA. Only later messages prove that it has reconnected.
                let (since, nodes) = (Instant::now(), self.nodes_not_left_out());
                self.wait_connected(&self.strict_client(keys)?, node, &nodes, since)?;
            }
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
        let scene = TestCluster::new();
        let mut say = |step: &str| {
            if step.contains("peer CA sign") {
                scene.at("n3", |host| host.misses = 1);
            }
            Ok(())
        };
        let rotated = scene.manager().rotate(CaRole::Peer, Goal::Switched, &mut say);
        let failure = rotated.unwrap_err();
        assert!(failure.message.contains("n3: ") && !failure.message.contains("n2: "));
        let before = scene.each(|host| host.active.2);
        let (rotated, _) = scene.manager().resume(Goal::Switched, false, &mut silent).unwrap();
        assert_eq!(rotated.map(|rotated| rotated.phase), Some(Phase::Switched));
        let after = scene.each(|host| host.active.2);
        assert_eq!((&before[..2], before[2] != after[2]), (&after[..2], true));
    }

    #[test]
    fn a_rotation_takes_the_steps_of_its_plan() {
        let scene = TestCluster::new();
        // Simulated nodes accept no SSH logins, so stop them to skip the quorum check.
        scene.cluster.node_names().iter().for_each(|n| scene.at(n, |host| host.running = false));
        for (role, goal) in [
            (Some(CaRole::Peer), Goal::Learned),
            (None, Goal::Switched),
            (None, Goal::Done),
            (Some(CaRole::Root), Goal::Switched),
            (None, Goal::Undone),
        ] {
            let manager = scene.manager();
            let planned = manager.plan_rotation(role, goal).unwrap();
            let planned: Vec<String> = planned.iter().map(ToString::to_string).collect();
            let mut taken = Vec::new();
            let mut say = |step: &str| {
                taken.push(step.to_owned());
                Ok(())
            };
            match (role, goal) {
                (Some(role), _) => _ = manager.rotate(role, goal, &mut say).unwrap(),
                (None, Goal::Undone) => _ = manager.roll_back(&mut say).unwrap(),
                (None, _) => _ = manager.resume(goal, false, &mut say).unwrap(),
            }
            assert_eq!(taken, planned, "{goal:?}");
            assert!(planned.len() >= 3, "{planned:?}");
        }
        assert_eq!(scene.manager().plan_rotation(None, Goal::Done).unwrap(), []);
        scene.manager().rotate(CaRole::Peer, Goal::Learned, &mut silent).unwrap();
        let refused = scene.manager().plan_rotation(Some(CaRole::Host), Goal::Done).unwrap();
        assert_eq!(refused, [], "the peer CA is being replaced");
    }
}
