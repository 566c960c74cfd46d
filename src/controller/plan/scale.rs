//! Chooses which nodes vote when `paxos-ctl scale` has limited the number of voters.
//!
//! By default every node votes, unless the inventory assigns roles through role groups such as
//! `paxos_acceptors`. With a limit, the extra nodes become learners, which store the data and can
//! replace a voter.
//!
//! The hosts and the state file record only the limit, and not the names of the voters. Each
//! deployment therefore selects the voters again. It keeps the current voters where possible,
//! including nodes that the cluster has promoted automatically.

use crate::desired::{NodeSpec, Topology};
use crate::facts::found::Facts;
use crate::facts::observe::membership::Membership;
use crate::facts::state::ClusterState;
use paxos_ssh_core::paxos::quorum::QuorumSystem;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::borrow::Cow;

/// Checks that the cluster can be scaled to this number of voters.
pub fn check_voters(topology: &Topology, facts: &Facts, voters: usize) -> Result<(), Failure> {
    let bad = |message: String, hint: &str| Err(Failure::new(Code::BadSettings, message, hint));
    let nodes = topology.nodes.len();
    if facts.state.is_none() {
        let message = format!("cluster {} was never deployed from here", topology.cluster);
        return bad(message, &ctl_hint!("deploy it first: {}", "deploy"));
    }
    if topology.has_role_groups() {
        let message = "the voters are defined by groups in the inventory";
        let hint = ctl_hint!("change paxos_acceptors and paxos_learners there, then: {}", "deploy");
        return bad(message.to_owned(), &hint);
    }
    if !(1..=nodes).contains(&voters) {
        let message = format!("cannot scale to {voters} voters: the inventory has {nodes} nodes");
        return bad(message, "add hosts to the inventory first, or use a smaller number");
    }
    Ok(())
}

/// Sets the voter limit in `state`. If `voters` is at least the number of nodes, the limit is
/// cleared, so that nodes added later also vote.
pub fn set_voters(state: &mut ClusterState, topology: &Topology, voters: usize) {
    state.voters = if voters < topology.nodes.len() { u16::try_from(voters).ok() } else { None };
}

/// Applies the voter limit to the topology. Returns it unchanged if there is no limit or the
/// inventory has role groups.
pub(crate) fn scaled<'i>(topology: &'i Topology, facts: &Facts) -> Cow<'i, Topology> {
    let voters = facts.voter_limit();
    let members = if topology.has_role_groups() { None } else { facts.members() };
    let (Some(voters), Some(now)) = (voters, members) else { return Cow::Borrowed(topology) };
    let voting = choose(topology, facts, &now, usize::from(voters));
    let mut scaled = topology.clone();
    for node in scaled.nodes.iter_mut().filter(|node| !voting.contains(&node.name)) {
        node.proposer = None;
        node.acceptor = false;
    }
    scaled.quorums = quorums(voting.len(), topology);
    let voters = voting.len();
    let nodes = topology.nodes.len();
    if voters < nodes {
        let note = ctl_hint!("{voters} of {nodes} nodes vote; to change that: {}", "scale {nodes}");
        scaled.warnings.push(note);
    }
    Cow::Owned(scaled)
}

/// Returns the inventory's quorum sizes if they are valid for this many voters, and majorities
/// otherwise.
fn quorums(voters: usize, topology: &Topology) -> QuorumSystem {
    let voters = u16::try_from(voters).unwrap_or(u16::MAX);
    let Ok(majority) = QuorumSystem::majority(voters) else { return topology.quorums };
    let size = |written: Option<u64>, usual: usize| {
        written.and_then(|size| u16::try_from(size).ok()).unwrap_or(usual as u16)
    };
    let [phase1, phase2] = topology.sizes;
    let phase1 = size(phase1, majority.phase1());
    let phase2 = size(phase2, majority.phase2());
    QuorumSystem::flexible(voters, phase1, phase2).unwrap_or(majority)
}

/// Selects the voters. When scaling down, only the current voters are candidates. When scaling up,
/// all current voters are kept, and the other nodes are candidates.
///
/// Healthy candidates are preferred. Among those, a node is preferred if its zone has the fewest
/// voters selected so far. If there is still a tie, the current leader wins.
///
/// A voter that has been deleted from the inventory still counts towards the limit `voters`, until
/// a deployment removes it from the cluster's membership.
fn choose(topology: &Topology, facts: &Facts, now: &Membership, voters: usize) -> Vec<String> {
    let acceptors = now.having("acceptor");
    let votes = |node: &&NodeSpec| acceptors.contains(&node.name.as_str());
    let is_unlisted = |name: &&&str| {
        topology.node(name).is_none() && !facts.options.remove.iter().any(|gone| gone == **name)
    };
    let unlisted = acceptors.iter().filter(is_unlisted).count();
    let wanted = voters.saturating_sub(unlisted).max(1);

    let (mut chosen, mut candidates): (Vec<&NodeSpec>, Vec<&NodeSpec>) =
        topology.nodes.iter().partition(votes);
    // When scaling down, choose again from among the current voters.
    if chosen.len() > wanted {
        candidates = std::mem::take(&mut chosen);
    }
    let is_down =
        |node: &NodeSpec| facts.nodes.get(&node.name).is_some_and(|found| found.running.is_none());
    while chosen.len() < wanted && !candidates.is_empty() {
        let rank = |node: &NodeSpec| {
            let voters_in_zone = chosen.iter().filter(|other| other.zone == node.zone).count();
            let is_faulty = facts.faulty.contains(&node.name);
            let is_follower = facts.leader.as_ref() != Some(&node.name);
            (is_down(node), is_faulty, voters_in_zone, is_follower)
        };
        let best = (0..candidates.len()).min_by_key(|at| rank(candidates[*at])).unwrap_or_default();
        chosen.push(candidates.remove(best));
    }
    chosen.into_iter().map(|node| node.name.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::super::planner::plan_nodes;
    use super::super::planner::tests::{running, settled, some_nodes, state};
    use super::*;
    use crate::facts::found::NodeFacts;

    const NAMES: [&str; 5] = ["n1", "n2", "n3", "n4", "n5"];

    /// Describes a cluster of five running nodes with n1 as the leader. `voting` lists the current
    /// voters, and `voters` is the desired number of voters.
    fn five(voting: &[&str], voters: usize) -> Facts {
        let topology = some_nodes(5, "");
        let mut reported = Membership::from(&topology);
        for member in reported.members.iter_mut().filter(|m| !voting.contains(&m.name.as_str())) {
            member.roles = vec!["learner".to_owned()];
        }
        (reported.phase1, reported.phase2) = (voting.len() / 2 + 1, voting.len() / 2 + 1);
        settled(|facts| {
            let mut state = state(&topology, &NAMES);
            set_voters(&mut state, &topology, voters);
            facts.state = Some(state);
            facts.nodes = NAMES.map(|name| (name.to_owned(), running(7))).into();
            facts.reported = Some(reported);
        })
    }

    /// Returns one string for each planned role change: "NAME votes" for a promotion to voter, or
    /// "NAME learns" for a demotion to learner.
    fn changes(topology: &Topology, facts: &Facts) -> Vec<String> {
        let steps = plan_nodes(topology, facts).steps;
        let step = |step: String| {
            let (node, does) = step.split_once(": ").unwrap();
            format!("{node} {}", if does.contains("acceptor") { "votes" } else { "learns" })
        };
        steps.iter().map(|s| step(s.to_string())).collect()
    }

    #[test]
    fn voters_come_and_go_and_a_later_deployment_agrees() {
        let topology = some_nodes(5, "");
        assert_eq!(changes(&topology, &five(&NAMES, 3)), ["n4 learns", "n5 learns"]);
        assert_eq!(changes(&topology, &five(&NAMES[..3], 3)), [""; 0]);
        let notes = plan_nodes(&topology, &five(&NAMES[..3], 3)).notes;
        assert!(notes[0].contains("3 of 5 nodes vote") && notes.len() == 1, "{notes:?}");
        // The autopilot (automatic voter replacement) has promoted n5 to replace n2.
        assert_eq!(changes(&topology, &five(&["n1", "n3", "n5"], 3)), [""; 0]);
        assert_eq!(changes(&topology, &five(&["n1", "n3", "n5"], 4)), ["n2 votes"]);
        let all = five(&NAMES[..3], 5);
        assert_eq!(all.state.as_ref().unwrap().voters, None, "as if it had never been set");
        assert_eq!(changes(&topology, &all), ["n4 votes", "n5 votes"]);
    }

    #[test]
    fn voters_are_those_that_run_and_are_spread_over_zones() {
        let mut topology = some_nodes(5, "");
        for (node, zone) in topology.nodes.iter_mut().zip(["a", "a", "b", "b", "c"]) {
            node.zone = Some(zone.to_owned());
        }
        assert_eq!(changes(&topology, &five(&NAMES, 3)), ["n2 learns", "n4 learns"]);
        assert_eq!(changes(&topology, &five(&["n1", "n2"], 3)), ["n3 votes"]);
        let mut facts = five(&NAMES, 3);
        let out_of_reach = Some(("down".to_owned(), "start it".to_owned()));
        let found = NodeFacts { unreachable: out_of_reach, ..NodeFacts::default() };
        facts.nodes.insert("n3".to_owned(), found);
        assert_eq!(changes(&topology, &facts), ["n3 learns", "n2 learns"]);
        facts.leader = Some("n2".to_owned());
        assert_eq!(changes(&topology, &facts), ["n3 learns", "n1 learns"]);
    }

    #[test]
    fn members_that_the_inventory_leaves_out_vote_until_they_are_removed() {
        let mut topology = some_nodes(5, "");
        topology.nodes.remove(0);
        let mut facts = five(&NAMES[..3], 3);
        assert_eq!(changes(&topology, &facts), [""; 0]);
        facts.options.remove = vec!["n1".to_owned()];
        let steps = plan_nodes(&topology, &facts).steps;
        let steps: Vec<String> = steps.iter().map(ToString::to_string).collect();
        assert!(steps[0].starts_with("n4: catch up and become learner, acceptor"), "{steps:?}");
        assert_eq!(steps[1..], ["n1: remove from the cluster"]);
    }

    #[test]
    fn an_impossible_number_of_voters_is_refused_with_a_hint() {
        let topology = some_nodes(5, "");
        let mut grouped = topology.clone();
        grouped.nodes[0].groups.insert("paxos_acceptors".to_owned());
        let formed = five(&NAMES, 5);
        assert!(check_voters(&topology, &formed, 3).is_ok());
        for (topology, facts, voters, hint) in [
            (&topology, &Facts::default(), 3, "deploy it first"),
            (&grouped, &formed, 3, "change paxos_acceptors"),
            (&topology, &formed, 0, "smaller number"),
            (&topology, &formed, 6, "add hosts"),
        ] {
            let failure = check_voters(topology, facts, voters).unwrap_err();
            assert!(failure.hint.contains(hint), "{failure:?}");
        }
        // Role groups that are added to the inventory later override the voter limit.
        let fewer = five(&NAMES, 3);
        assert_eq!(*scaled(&grouped, &fewer), grouped);
    }
}
