//! Simulates a deployment plan to find the first step that the cluster would refuse. Such a
//! deployment can then fail early, before it has stopped a node or installed a file.
//!
//! The simulation is optimistic: it assumes that a node is up unless the node is known to be down.
//! This is safe because each step is checked again when it is executed.

use super::blocker::Blocker;
use super::step::{Action, Plan, Step};
use crate::desired::{NodeSpec, Topology};
use crate::facts::found::Facts;
use crate::facts::members::hint_to_list;
use crate::facts::observe::membership::{MemberRoles, Membership};
use paxos_ssh_core::paxos::members::change::{ChangeError, MemberChange, RoleSet};
use paxos_ssh_core::paxos::members::margin::{Availability, Estimate, Impairment};
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::collections::BTreeSet;

/// Blocks the plan if any step would be refused. Adds a note if clients will need a new ssh_config.
/// With `force`, `Restart` steps are not checked, and the inventory may lack members.
pub fn rehearse(topology: &Topology, facts: &Facts, force: bool, plan: &mut Plan) {
    let may_be_refused =
        |step: &Step| step.action == Action::Restart || step.action.changes_members();
    if !plan.steps.iter().any(may_be_refused) {
        return;
    }
    let Some(members) = facts.members() else { return };
    // The state file lists the members that were removed last. That list applies only if the
    // membership has not changed since it was saved.
    let last_removed = facts.state.iter().filter(|state| Membership::from(*state) == members);
    let last_removed = last_removed.flat_map(|state| state.last_removed.clone()).collect();
    let leader = facts.leader.clone();
    let voteless = facts.voteless.iter().cloned().collect();
    let mut model =
        SimulatedCluster { down: down(facts, plan), voteless, members, leader, last_removed };

    let mut checked = plan.steps.iter().filter(|step| !force || step.action != Action::Restart);
    let unlisted = if force { None } else { unlisted(topology, facts, &model.members, plan) };
    let refusal = unlisted
        .or_else(|| unresolved(topology, facts, plan))
        .or_else(|| checked.try_for_each(|step| model.apply(topology, step)).err());

    let is_address_gone =
        |step: &Step| matches!(step.action, Action::RemoveMember | Action::Move(_));
    if let Some(failure) = refusal {
        plan.steps.clear();
        plan.blockers.insert(0, Blocker::Refused(failure));
    } else if plan.steps.iter().any(is_address_gone) {
        plan.notes.push(ctl_hint!(
            "clients need a new ssh_config ({}): running sidecars and Rust clients discover the \
             members automatically, but read the file at startup",
            "ssh-config"
        ));
    }
}

/// Returns the members that are known to be down, except those that the plan will start.
fn down(facts: &Facts, plan: &Plan) -> BTreeSet<String> {
    let is_started = |name: &String| {
        let starts = |step: &&Step| matches!(step.action, Action::Start | Action::Wait);
        plan.steps.iter().filter(starts).any(|step| step.nodes.contains(name))
    };
    let is_down = |name: &String| match facts.nodes.get(name) {
        Some(found) if found.unreachable.is_none() => found.running.is_none() && !is_started(name),
        // The host was not inspected, so rely on the leader's report.
        _ => facts.down.contains(name),
    };
    let members = facts.members().into_iter().flat_map(|now| now.members);
    members.map(|member| member.name).filter(is_down).collect()
}

/// Returns an error if the plan changes the membership while a member is neither in the inventory
/// nor being removed. The inventory is then probably outdated, and so are the planned changes.
fn unlisted(
    topology: &Topology,
    facts: &Facts,
    members: &Membership,
    plan: &Plan,
) -> Option<Failure> {
    let mut names: Vec<&str> = members.members.iter().map(|it| it.name.as_str()).collect();
    names.retain(|name| {
        topology.node(name).is_none() && facts.options.remove.iter().all(|it| it != name)
    });
    let changes_members = |step: &Step| {
        step.action.changes_members() && !matches!(step.action, Action::Retire { .. })
    };
    if names.is_empty() || !plan.steps.iter().any(changes_members) {
        return None;
    }
    let message = format!(
        "cannot change the members while the inventory lacks {}; nothing was changed",
        names.join(", ")
    );
    names.extend(facts.options.remove.iter().map(String::as_str));
    Some(Failure::new(Code::BadSettings, message, hint_to_list(&names.join(","))))
}

/// Returns an error if the controller cannot resolve the host name of a new or moving member.
fn unresolved(topology: &Topology, facts: &Facts, plan: &Plan) -> Option<Failure> {
    let is_new = |step: &&Step| matches!(step.action, Action::AddMember | Action::Move(_));
    let names = plan.steps.iter().filter(is_new).flat_map(|step| &step.nodes);
    names.filter_map(|name| topology.node(name)).find_map(|node| {
        let error = facts.nodes.get(&node.name)?.unresolved.as_ref();
        let message = format!("{} cannot use the address {}: {}", node.name, node.host, error?);
        Some(Failure::new(
            Code::BadSettings,
            message,
            "correct paxos_address, or fix name resolution",
        ))
    })
}

/// The simulated cluster state between two steps.
struct SimulatedCluster {
    members: Membership,
    /// The current leader. Becomes `None` when a step restarts that node, because the next leader
    /// cannot be predicted.
    leader: Option<String>,
    down: BTreeSet<String>,
    /// The acceptors that are running, but cannot vote at present.
    voteless: BTreeSet<String>,
    /// The members that the latest membership change removed. The cluster allows their names to be
    /// reused only after one more change.
    last_removed: Vec<String>,
}

impl SimulatedCluster {
    /// Simulates one step, and fails if the cluster would refuse it.
    fn apply(&mut self, topology: &Topology, step: &Step) -> Result<(), Failure> {
        let name = step.nodes.first().cloned().unwrap_or_default();
        match &step.action {
            Action::Restart => return self.check_restart(&name, step),
            Action::StartNew => {
                // This step starts the node with an empty log. If the node is an acceptor, it
                // counts as down until the `Replace` step readmits it as a voter.
                if !self.members.votes(&name) {
                    self.down.remove(&name);
                } else if !self.down.contains(&name) {
                    self.stop_to_replace(&name, step)?;
                }
                return Ok(());
            }
            Action::AddMember => {
                self.may_add(topology.node(&name))?;
                let address = String::new();
                let roles = Vec::new();
                self.members.members.push(MemberRoles { name, address, roles });
            }
            Action::Move(address) => {
                let change = MemberChange::Address { name, address: address.clone() };
                change.check().map_err(|error| invalid(&error))?;
            }
            Action::Replace => {
                self.down.remove(&name);
                self.voteless.remove(&name);
            }
            Action::SetRoles(roles) => self.members.set_roles(&name, *roles),
            Action::RemoveMember => self.members.set_roles(&name, RoleSet::default()),
            Action::SetQuorums(phase1, phase2) => {
                self.members.phase1 = (*phase1).into();
                self.members.phase2 = (*phase2).into();
            }
            _ => return Ok(()),
        }
        // This step counts as a membership change, so names that were removed before the plan may
        // now be reused.
        self.last_removed.clear();
        self.must_serve(step)
    }

    fn may_add(&self, node: Option<&NodeSpec>) -> Result<(), Failure> {
        let Some(node @ NodeSpec { name, id, .. }) = node else { return Ok(()) };
        let change = MemberChange::Add { name: name.clone(), id: *id, address: node.address() };
        change.check().map_err(|error| invalid(&error))?;
        if self.last_removed.contains(name) {
            let message = format!("the most recently removed member was also called {name}");
            return Err(Failure::new(Code::BadSettings, message, "give the new node another name"));
        }
        Ok(())
    }

    fn availability(&self) -> Availability<'_> {
        let down = self.down.iter().map(|name| (name.as_str(), Impairment::Unavailable));
        Availability { impairments: down.collect(), ..self.members.availability() }
    }

    /// Simulates stopping an acceptor that has lost its log but is still running. Afterwards it can
    /// vote again only if a quorum of the other acceptors readmits it. Without that quorum the
    /// outage would be permanent, so `--force` does not override this check.
    fn stop_to_replace(&mut self, name: &str, step: &Step) -> Result<(), Failure> {
        let acceptors = self.members.having("acceptor");
        let can_vote = |it: &str| !self.down.contains(it) && !self.voteless.contains(it);
        let others = acceptors.iter().filter(|it| **it != name && can_vote(it));
        let needed = self.availability().election_quorum();
        if others.count() >= needed {
            self.down.insert(name.to_owned());
            return Ok(());
        }
        let why = format!("once {name} stops, no quorum is left to admit it as a new voter");
        let mut failure = self.refusal(step, &why);
        if acceptors.len() == 1 {
            failure.hint = ctl_hint!("keep {name} running, and save its data: {}", "backup FILE");
        } else if acceptors.len() == needed {
            let roles = self.members.member(name).map(MemberRoles::role_set).unwrap_or_default();
            let kept_roles = RoleSet { acceptor: false, ..roles };
            failure.hint = paxos_hint!(
                "keep {name} running, run `{}`, and repeat this command",
                "members demote {name} --to {kept_roles}"
            );
        }
        Err(failure)
    }

    fn check_restart(&mut self, name: &str, step: &Step) -> Result<(), Failure> {
        // Take the current leader into account. Restarting a follower causes no election, so the
        // remaining nodes only need to form a phase-2 (write) quorum.
        let cluster = Availability { leader: self.leader.as_deref(), ..self.availability() };
        if cluster.can_spare(name) {
            self.leader.take_if(|leader| leader.as_str() == name);
            return Ok(());
        }
        let mut failure = self.refusal(step, &format!("the cluster cannot serve without {name}"));
        failure.hint.push_str("; to accept the outage, add --force");
        Err(failure)
    }

    /// Checks that the running members can still elect a leader and serve after `step`.
    fn must_serve(&self, step: &Step) -> Result<(), Failure> {
        let cluster = self.availability();
        if cluster.serves(Estimate::Cautious) {
            return Ok(());
        }
        let [acceptors, proposers, learners] = ["acceptor", "proposer", "learner"].map(|role| {
            let having = self.members.having(role);
            let up = having.iter().filter(|name| !self.down.contains(**name)).count();
            format!("{up} of {} {role}s", having.len())
        });
        let why = format!(
            "{acceptors} would run, with {proposers} and {learners}, but the cluster needs a \
             quorum of {}, a proposer and a learner",
            cluster.election_quorum()
        );
        Err(self.refusal(step, &why))
    }

    fn refusal(&self, step: &Step, why: &str) -> Failure {
        let message = format!("the step \"{step}\" would be refused: {why}; nothing was changed");
        let down: Vec<&str> = self.down.iter().map(String::as_str).collect();
        let hint = match down[..] {
            [] => "keep at least one node with each role in the inventory".to_owned(),
            _ => format!("bring {} back first; ", down.join(", ")) + &ctl_hint!("see {}", "status"),
        };
        Failure::new(Code::NoQuorum, message, hint)
    }
}

fn invalid(error: &ChangeError) -> Failure {
    let (message, hint) = error.describe();
    Failure::new(Code::BadSettings, message, hint)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::planner::tests::some_nodes;

    fn refusal(down: &[&str], steps: &[(Action, &str)]) -> Option<String> {
        let topology = some_nodes(4, "");
        let mut members = Membership { phase1: 2, phase2: 2, ..Membership::from(&topology) };
        members.members.pop();
        let down = down.iter().map(|name| (*name).to_owned()).collect();
        let mut model = SimulatedCluster {
            members,
            leader: None,
            down,
            voteless: BTreeSet::new(),
            last_removed: Vec::new(),
        };
        let mut steps = steps.iter().map(|(action, node)| Step::of(action.clone(), node));
        steps.try_for_each(|step| model.apply(&topology, &step)).err().map(|it| it.message)
    }

    #[test]
    fn steps_that_would_cost_the_quorum_are_found() {
        let join = [
            (Action::AddMember, "n4"),
            (Action::StartNew, "n4"),
            (Action::SetRoles(RoleSet::ALL), "n4"),
        ];
        assert_eq!(refusal(&[], &[(Action::Restart, "n1")]), None);
        assert!(refusal(&["n3"], &[(Action::Restart, "n1")]).unwrap().contains("without n1"));
        assert_eq!(refusal(&["n3"], &[(Action::RemoveMember, "n3")]), None);
        assert!(refusal(&["n3"], &[(Action::RemoveMember, "n2")]).unwrap().contains("1 of 2"));
        assert_eq!(refusal(&["n3"], &join), None);
        assert!(refusal(&["n2", "n3"], &join).unwrap().contains("1 of 3"));
        let lost = [(Action::StartNew, "n3"), (Action::Replace, "n3"), (Action::Restart, "n1")];
        assert_eq!(refusal(&["n3"], &lost), None);
        let address = Action::Move("é:1".to_owned());
        assert!(refusal(&[], &[(address, "n1")]).unwrap().contains("invalid address"));
    }

    /// Simulates one step in a cluster whose leader is n1. `down` is the number of nodes that are
    /// down, counted from the end of the node list.
    fn take(topology: &Topology, down: usize, action: Action, node: &str) -> Result<(), Failure> {
        let down = topology.nodes.iter().rev().take(down).map(|it| it.name.clone()).collect();
        let members = Membership::from(topology);
        let leader = Some("n1".to_owned());
        let mut model = SimulatedCluster {
            members,
            leader,
            down,
            voteless: BTreeSet::new(),
            last_removed: Vec::new(),
        };
        model.apply(topology, &Step::of(action, node))
    }

    #[test]
    fn restarting_a_follower_needs_only_a_phase_2_quorum() {
        let topology = some_nodes(5, ", paxos_quorum_phase1: 4, paxos_quorum_phase2: 2");
        for down in 0..=3 {
            assert_eq!(take(&topology, down, Action::Restart, "n2").is_ok(), down < 3);
            assert_eq!(take(&topology, down, Action::Restart, "n1").is_ok(), down == 0);
        }
    }

    #[test]
    fn a_running_acceptor_is_replaced_only_if_the_others_are_a_quorum() {
        for topology in (1..=5).map(|nodes| some_nodes(nodes, "")) {
            let nodes = topology.nodes.len();
            for down in 0..nodes {
                let taken = take(&topology, down, Action::StartNew, "n1");
                assert_eq!(taken.is_ok(), nodes - down - 1 > nodes / 2, "{down} of {nodes} down");
            }
        }
    }

    #[test]
    fn an_acceptor_without_a_vote_cannot_readmit_another() {
        let topology = some_nodes(3, "");
        let members = Membership::from(&topology);
        let voteless = ["n3".to_owned()].into();
        let (leader, down, last_removed) = Default::default();
        let mut model = SimulatedCluster { members, leader, down, voteless, last_removed };
        let mut take = |action, node| model.apply(&topology, &Step::of(action, node));
        assert!(take(Action::StartNew, "n2").is_err());
        take(Action::StartNew, "n3").unwrap();
        take(Action::Replace, "n3").unwrap();
        take(Action::StartNew, "n2").unwrap();
    }
}
