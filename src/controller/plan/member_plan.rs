//! Computes the steps that make a running cluster's membership match its inventory. This module
//! does no I/O.
//!
//! Nodes join one at a time and before any node leaves, so that fault tolerance does not drop
//! during the change. Every step is idempotent, so an interrupted deployment can be repeated. A
//! member missing from the inventory is removed only with `--remove`.

use super::blocker::Blocker;
use super::step::{Action, Step};
use crate::desired::{NodeSpec, Topology};
use crate::facts::found::{Facts, MemberOptions, NodeFacts};
use crate::facts::observe::faults::rolling_order;
use crate::facts::observe::membership::{MemberRoles, Membership};
use paxos_ssh_core::paxos::members::change::RoleSet;
use paxos_ssh_core::paxos::quorum::QuorumSystem;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::collections::BTreeSet;

/// Validates the `--remove` and `--replace` options.
pub fn check_options(topology: &Topology, facts: &Facts) -> Result<(), Failure> {
    let MemberOptions { remove, replace, is_resumed, .. } = &facts.options;
    let bad = |message: String, hint: &str| Err(Failure::new(Code::BadSettings, message, hint));
    let members = facts.members();
    let is_member =
        |name: &String| members.as_ref().is_some_and(|members| members.member(name).is_some());
    if let Some(name) = remove.iter().find(|name| topology.node(name).is_some()) {
        let hint = "take it out of the inventory first, because the inventory defines the members";
        return bad(format!("cannot remove {name}: it is still in the inventory"), hint);
    }
    // When resuming, accept unknown names: the interrupted run may have already removed those
    // nodes.
    let is_known = |name: &String| {
        let has_remains = facts.leaving.contains_key(name) || facts.unrevoked.contains_key(name);
        *is_resumed || is_member(name) || has_remains
    };
    let unknown = remove.iter().find(|name| !is_known(name));
    if let Some(name) = unknown.or_else(|| replace.iter().find(|name| !is_member(name))) {
        let names = members.iter().flat_map(|members| &members.members);
        let names: Vec<&str> = names.map(|member| member.name.as_str()).collect();
        let message = format!("{name} is not a member of cluster {}", topology.cluster);
        let hint = format!("the members are {}", names.join(", "));
        return Err(Failure::new(Code::NotFound, message, hint));
    }
    match replace.iter().find(|name| topology.node(name).is_none()) {
        Some(name) => {
            let hint = "put it back into the inventory, or remove it: --remove";
            bad(format!("cannot replace {name}: it is not in the inventory"), hint)
        }
        None => must_have_quorum_to_replace(facts),
    }
}

/// Refuses `--replace` if too few acceptors still have their logs to form a quorum. `--replace`
/// starts a node with an empty log, and then needs a quorum to make that node a voter again.
/// Without a quorum, the replacement could never finish, and the new log would hide the loss of the
/// original log.
///
/// As an exception, an acceptor that has lost its log is still counted while its process is
/// running, because it keeps voting until it is stopped. The `rehearsal` module checks separately
/// whether it is safe to stop that node.
fn must_have_quorum_to_replace(facts: &Facts) -> Result<(), Failure> {
    if facts.options.replace.is_empty() {
        return Ok(());
    }
    let Some(now) = facts.members() else { return Ok(()) };
    let is_gone = |name: &&str| {
        let found = facts.nodes.get(*name).filter(|found| found.unreachable.is_none());
        found.is_some_and(|found| found.running.is_none() && facts.has_lost_log(name, found))
    };
    let (gone, left): (Vec<&str>, Vec<&str>) =
        now.having("acceptor").into_iter().partition(is_gone);
    if left.len() >= now.phase1.max(now.phase2) {
        return Ok(());
    }
    let message = format!(
        "without the logs of {} there is no quorum that could admit a new voter; nothing was \
         changed",
        gone.join(", ")
    );
    let hint = ctl_hint!("continue with the survivors: {}", "recover");
    Err(Failure::new(Code::BadSettings, message, hint))
}

/// Returns a node that is waiting to join, if there is one: it is in the inventory, but is not yet
/// a member and cannot be deployed to. Removals are postponed until it has joined. Otherwise the
/// cluster would have fewer nodes than the inventory lists.
fn awaited<'a>(topology: &'a Topology, now: &Membership, usable: &[&str]) -> Option<&'a str> {
    let mut names = topology.nodes.iter().map(|node| node.name.as_str());
    names.find(|name| now.member(name).is_none() && !usable.contains(name))
}

/// Returns the membership steps in execution order. `usable` lists the nodes that can be deployed
/// to. Steps that add nodes or roles come first, then demotions, then removals. Faulty nodes are
/// demoted and removed before healthy ones. While a voter is missing, demotions of acceptors are
/// postponed.
pub(crate) fn member_steps(topology: &Topology, facts: &Facts, usable: &[&str]) -> Vec<Step> {
    let Some(now) = facts.members() else {
        return Vec::new();
    };
    // While a node is waiting to join, no member is removed. `departing` then has only the nodes
    // that are no longer members, but may still have to be stopped or revoked.
    let may_remove = awaited(topology, &now, usable).is_none();
    let departing = facts.options.remove.iter();
    let departing: Vec<&String> =
        departing.filter(|name| may_remove || now.member(name).is_none()).collect();
    let nodes = topology.nodes.iter().filter(|node| usable.contains(&node.name.as_str()));
    let nodes: Vec<&NodeSpec> = nodes.collect();
    let lacks_voter = waits_for_voter(topology, &now, usable).is_some();
    // Start with the address changes that need no restart. As long as the membership lists an
    // outdated address for a node, all other membership changes treat that node as unavailable.
    let restarts_to_move =
        |node: &&NodeSpec| facts.nodes.get(&node.name).is_some_and(NodeFacts::restarts_to_move);
    let (with_restart, without_restart): (Vec<&NodeSpec>, Vec<&NodeSpec>) =
        nodes.iter().copied().partition(restarts_to_move);
    let mut steps = moves(&without_restart, facts, &now);

    let mut demotions = Vec::new();
    if !lacks_voter {
        demotions = demotions_out_of_reach(topology, facts, &now);
    }
    for node in &nodes {
        let name = node.name.as_str();
        let wanted = node.role_set();
        let found = facts.nodes.get(name).cloned().unwrap_or_default();
        let is_replaced = facts.options.replace.contains(&node.name);
        let member = now.member(name);
        let mut step = |action| steps.push(Step::of(action, name));
        if member.is_none() {
            step(Action::AddMember);
        }
        let starts_empty = facts.needs_join(name, &found);
        if starts_empty {
            if is_elsewhere(node, &now) {
                step(Action::Move(node.address()));
            }
            step(Action::StartNew);
        }
        let has = member.map_or(RoleSet::default(), |member| member.role_set());
        let votes_again = is_replaced && has.acceptor;
        if votes_again {
            step(Action::Replace);
        }
        // The `SetRoles` step also waits until the node has caught up. A node that starts with an
        // empty log therefore gets this step even if its roles do not change.
        let must_catch_up = has == wanted && starts_empty && !votes_again;
        let gains_roles = has.with(wanted) != has;
        let keeps_vote = lacks_voter && has.acceptor && !wanted.acceptor;
        if must_catch_up || gains_roles {
            step(Action::SetRoles(wanted));
        } else if has != wanted && !keeps_vote {
            demotions.push(Step::of(Action::SetRoles(wanted), name));
        }
    }
    steps.extend(moves(&with_restart, facts, &now));
    let is_healthy = |step: &Step| !step.nodes.iter().any(|name| facts.faulty.contains(name));
    demotions.sort_by_key(is_healthy);
    steps.extend(demotions);
    let leaving = departing.iter().filter(|name| now.member(name).is_some());
    let mut removals = Vec::from_iter(leaving.map(|name| Step::of(Action::RemoveMember, name)));
    removals.sort_by_key(is_healthy);
    steps.extend(removals);
    // Remove all departing nodes from the membership before stopping any of them. Stopping a node
    // requires responses from a quorum of the current members. The departing nodes may be
    // unreachable, so that check could fail while they are still members.
    steps.extend(retirements(&departing, facts));
    with_quorums(steps, topology, &now)
}

/// Returns the steps that stop the removed nodes and revoke their keys. The revocations come last,
/// because the remaining members may still need entries from a removed node.
fn retirements(removed: &[&String], facts: &Facts) -> Vec<Step> {
    let mut steps = Vec::new();
    let purge = facts.options.purge;
    for name in removed {
        let found = facts.leaving.get(*name).and_then(|found| found.as_ref().ok());
        let is_due = found.is_some_and(|f| f.running.is_some() || (purge && f.directory));
        steps.extend(is_due.then(|| Step::of(Action::Retire { purge }, name)));
    }
    let unrevoked = removed.iter().filter(|name| facts.unrevoked.contains_key(**name));
    steps.extend(unrevoked.map(|name| Step::of(Action::RevokeKey, name)));
    steps
}

/// Returns a missing voter, if there is one. This is a node that the inventory lists as an
/// acceptor, but that currently has no vote and cannot be deployed to.
///
/// An operator or the autopilot (automatic voter replacement) has probably promoted another node as
/// a substitute. Following the inventory would demote the substitute, so no acceptor is demoted
/// while a voter is missing.
fn waits_for_voter<'a>(
    topology: &'a Topology,
    now: &Membership,
    usable: &[&str],
) -> Option<&'a str> {
    let acceptors = topology.nodes.iter().filter(|node| node.acceptor);
    let mut names = acceptors.map(|node| node.name.as_str());
    names.find(|name| !now.votes(name) && !usable.contains(name))
}

/// Returns the steps that remove roles from nodes whose hosts are unreachable. The other members
/// can commit such a change without the affected node.
fn demotions_out_of_reach(topology: &Topology, facts: &Facts, now: &Membership) -> Vec<Step> {
    let step = |node: &NodeSpec| {
        let is_lost = facts.nodes.get(&node.name).is_some_and(|n| n.unreachable.is_some());
        let has = now.member(&node.name)?.role_set();
        let wanted = node.role_set();
        let has_more = has != wanted && has.with(wanted) == has;
        (is_lost && has_more).then(|| Step::of(Action::SetRoles(wanted), &node.name))
    };
    topology.nodes.iter().filter_map(step).collect()
}

/// Returns the membership problems: acceptors with an outdated log that are not being replaced, or
/// an inventory that lists no current member.
pub(super) fn member_blockers(topology: &Topology, facts: &Facts) -> Vec<Blocker> {
    let members = facts.members().map_or_else(Vec::new, |now| now.members);
    let is_unlisted = |member: &MemberRoles| topology.node(&member.name).is_none();
    if !members.is_empty() && members.iter().all(is_unlisted) {
        let names = members.into_iter().map(|member| member.name);
        return vec![Blocker::OnlyNewNodes(names.collect())];
    }
    // Whether an acceptor without a vote has a log, and is not being replaced.
    let is_blocked = |name: &&String| {
        let found = facts.nodes.get(*name);
        topology.node(name).is_some_and(|node| node.acceptor)
            && found.is_some_and(|found| found.log)
            && !facts.options.replace.contains(name)
    };
    facts.outdated.iter().filter(is_blocked).cloned().map(Blocker::NoVote).collect()
}

/// Returns plan notes about waiting nodes, substitute voters, and members missing from the
/// inventory.
pub(super) fn notes_on_members(topology: &Topology, facts: &Facts, usable: &[&str]) -> Vec<String> {
    let Some(now) = facts.members() else { return Vec::new() };
    let awaited = awaited(topology, &now, usable);
    let absent = waits_for_voter(topology, &now, usable);
    let substitutes = topology.nodes.iter().filter(|node| !node.acceptor && now.votes(&node.name));
    let substitutes = substitutes.filter_map(|node| {
        Some(format!("{} remains a voter until {} can vote", node.name, absent?))
    });
    let left_out = now.members.iter().filter(|member| topology.node(&member.name).is_none());
    let note = |name: &String| {
        if !facts.options.remove.contains(name) {
            return Some(ctl_hint!(
                "{name} is not in the inventory any more; it stays a member, and is left alone; to \
                 remove it: {}",
                "deploy --remove {name}"
            ));
        }
        if let Some(awaited) = awaited {
            return Some(format!("{name} stays a member until {awaited} has joined"));
        }
        let why = match facts.leaving.get(name) {
            Some(Ok(_)) => return None,
            Some(Err(why)) => why.as_str(),
            None => "there is no record of how to reach its host",
        };
        Some(format!("{name} cannot be stopped from here ({why}): stop it on its host"))
    };
    let left_out = left_out.filter_map(|member| note(&member.name));
    facts.vote_waits.iter().cloned().chain(substitutes).chain(left_out).collect()
}

/// Returns the steps that change addresses, in the order of a rolling restart. As an exception,
/// outbound-only nodes (for example, behind NAT) come last.
///
/// The leader normally verifies a new address by connecting to it, which may be impossible for an
/// outbound-only node. The leader then checks the addresses of the other nodes instead, to see
/// whether the cluster stays available. Those addresses must therefore be updated first.
fn moves(nodes: &[&NodeSpec], facts: &Facts, now: &Membership) -> Vec<Step> {
    let moves = |node: &&&NodeSpec| is_moving(node, facts, now);
    let mut moving: Vec<&NodeSpec> = nodes.iter().filter(moves).copied().collect();
    moving.sort_by_key(|node| {
        (node.dials_out(), rolling_order(&node.name, &facts.faulty, facts.leader.as_deref()))
    });
    moving.iter().map(|node| Step::of(Action::Move(node.address()), &node.name)).collect()
}

/// Returns whether a member's address differs from the inventory.
fn is_elsewhere(node: &NodeSpec, now: &Membership) -> bool {
    now.member(&node.name).is_some_and(|member| member.address != node.address())
}

/// Returns whether a node changes its address while keeping its log.
pub(super) fn is_moving(node: &NodeSpec, facts: &Facts, now: &Membership) -> bool {
    let found = facts.nodes.get(&node.name).cloned().unwrap_or_default();
    is_elsewhere(node, now) && !facts.needs_join(&node.name, &found)
}

/// Adds the steps that change the quorum sizes. Majority quorums adjust automatically when the set
/// of acceptors changes, but custom sizes may become invalid. The plan therefore switches to
/// majority quorums before it changes the acceptors, and sets any custom sizes afterwards.
fn with_quorums(mut steps: Vec<Step>, topology: &Topology, now: &Membership) -> Vec<Step> {
    let acceptors = now.having("acceptor").into_iter().map(str::to_owned);
    let before: BTreeSet<String> = acceptors.collect();
    let mut after = before.clone();
    for (action, name) in steps.iter().flat_map(|s| s.nodes.iter().map(|name| (&s.action, name))) {
        match action {
            Action::SetRoles(roles) if roles.acceptor => _ = after.insert(name.clone()),
            Action::SetRoles(_) | Action::RemoveMember => _ = after.remove(name),
            _ => {}
        }
    }

    let majority =
        |acceptors: &BTreeSet<String>| (acceptors.len() / 2 + 1, acceptors.len() / 2 + 1);
    let mut sizes = (now.phase1, now.phase2);
    let set_quorums = |(phase1, phase2): (usize, usize)| {
        let size = |size: usize| u16::try_from(size).unwrap_or(u16::MAX);
        Step::from(Action::SetQuorums(size(phase1), size(phase2)))
    };
    if before != after {
        if sizes != majority(&before) {
            steps.insert(0, set_quorums(majority(&before)));
        }
        sizes = majority(&after);
    }
    let wanted = wanted_sizes(topology, after.len(), sizes);
    if wanted != sizes {
        steps.push(set_quorums(wanted));
    }
    steps
}

/// Returns the desired phase 1 and phase 2 quorum sizes for a cluster with this many `acceptors`.
///
/// These are normally the inventory's sizes. But the inventory may list a different number of
/// acceptors, for example because it omits a member. In that case the result is `otherwise`,
/// overridden by any size that the inventory sets explicitly. The overrides are ignored if they
/// would make the quorums invalid.
fn wanted_sizes(
    topology: &Topology,
    acceptors: usize,
    otherwise: (usize, usize),
) -> (usize, usize) {
    let quorums = topology.quorums;
    if quorums.acceptors() == acceptors {
        return (quorums.phase1(), quorums.phase2());
    }
    let size = |written: Option<u64>, otherwise: usize| {
        written.and_then(|size| u16::try_from(size).ok()).unwrap_or(otherwise as u16)
    };
    let phase1 = size(topology.sizes[0], otherwise.0);
    let phase2 = size(topology.sizes[1], otherwise.1);
    match QuorumSystem::flexible(acceptors as u16, phase1, phase2) {
        Ok(_) => (phase1.into(), phase2.into()),
        Err(_) => otherwise,
    }
}

#[cfg(test)]
mod tests {
    use super::super::planner::plan_nodes;
    use super::super::planner::tests::{at, running, settled, some_nodes, state, three_nodes};
    use super::*;
    use crate::facts::found::NodeFacts;
    use crate::host::HostState;

    fn steps(topology: &Topology, facts: &Facts) -> Vec<String> {
        let plan = plan_nodes(topology, facts);
        assert_eq!(plan.blockers, []);
        plan.steps.iter().map(ToString::to_string).collect()
    }

    /// Returns the facts for a cluster of five running nodes.
    fn five() -> Facts {
        settled(|f| {
            f.state = Some(state(&some_nodes(5, ""), &["n1", "n2", "n3", "n4", "n5"]));
            f.nodes.extend([("n4", 14), ("n5", 15)].map(|(n, pid)| (n.to_owned(), running(pid))));
        })
    }

    #[test]
    fn nodes_join_one_after_the_other() {
        let mut facts = settled(|f| {
            f.nodes.insert("n4".to_owned(), NodeFacts::default());
            f.nodes.insert("n5".to_owned(), NodeFacts::default());
        });
        let roles = "catch up and become learner, acceptor, proposer";
        let joins = |node: &str| {
            ["add as a member", "start with an empty log", roles].map(|s| format!("{node}: {s}"))
        };
        let found = steps(&some_nodes(5, ""), &facts);
        let (install, join) = found.split_at(found.len() - 6);
        assert_eq!(join, [joins("n4"), joins("n5")].concat());
        let installed = ["copy the binary to n4, n5", "issue the certificates of n4, n5"];
        assert_eq!(install[..2], installed);
        assert!(install.iter().all(|step| !step.contains("start")), "{install:?}");

        // The controller was killed after n4 became a learner, but before n4 created its log.
        let mut reported = facts.members().unwrap();
        reported.members.push(Membership::from(&some_nodes(4, "")).members.remove(3));
        reported.members[3].roles = vec!["learner".to_owned()];
        facts.reported = Some(reported);
        let found = steps(&some_nodes(4, ""), &facts);
        assert_eq!(found[found.len() - 2..], joins("n4")[1..]);
        // The controller was killed after it delivered the genesis file to n4, and before n4
        // created its log from that file. The plan must not change. In particular, the genesis file
        // must not make n4 look like one of the cluster's initial members.
        at(&mut facts, "n4").genesis_waiting = true;
        facts.version = Some(paxos_ssh_interface::wire::build::CLUSTER_VERSIONS.1);
        assert_eq!(steps(&some_nodes(4, ""), &facts), found);
        *at(&mut facts, "n4") = running(14);
        assert_eq!(steps(&some_nodes(4, ""), &facts), joins("n4")[2..]);
    }

    #[test]
    fn a_member_is_removed_only_if_it_is_named() {
        let mut facts = five();
        let made = plan_nodes(&three_nodes(), &facts);
        assert_eq!((made.steps.len(), made.blockers.len(), made.notes.len()), (0, 0, 2));
        assert!(made.notes[0].contains("--remove n4"), "{:?}", made.notes);
        facts.options.remove = vec!["n5".to_owned()];
        assert_eq!(steps(&three_nodes(), &facts), ["n5: remove from the cluster"]);
        let found = HostState { running: Some(15), directory: true, ..HostState::default() };
        facts.leaving = [("n5".to_owned(), Ok(found))].into();
        facts.options.purge = true;
        assert_eq!(
            steps(&three_nodes(), &facts),
            ["n5: remove from the cluster", "n5: stop and delete its data"]
        );
        assert!(check_options(&three_nodes(), &facts).is_ok());
        let refused = check_options(&some_nodes(5, ""), &facts).unwrap_err();
        assert!(refused.message.contains("it is still in the inventory"), "{refused:?}");
        facts.options.remove = vec!["n9".to_owned()];
        assert_eq!(check_options(&three_nodes(), &facts).unwrap_err().code, Code::NotFound);
        facts.options.is_resumed = true;
        assert!(check_options(&three_nodes(), &facts).is_ok(), "it was removed before");
    }

    #[test]
    fn all_leave_before_the_first_is_stopped_and_none_while_a_node_cannot_join() {
        let mut facts = five();
        let found = || Ok(HostState { running: Some(9), ..HostState::default() });
        facts.leaving = ["n4", "n5"].map(|node| (node.to_owned(), found())).into();
        facts.options.remove = vec!["n4".to_owned(), "n5".to_owned()];
        let expected = [
            "n4: remove from the cluster",
            "n5: remove from the cluster",
            "n4: stop, and keep its data",
            "n5: stop, and keep its data",
        ];
        assert_eq!(steps(&three_nodes(), &facts), expected);

        let mut topology = some_nodes(4, "");
        topology.nodes.remove(2);
        let why = "down".to_owned();
        let hint = "start it".to_owned();
        let n4 = || "n4".to_owned();
        let table = [
            (
                NodeFacts {
                    unreachable: Some((why.clone(), hint.clone())),
                    ..NodeFacts::default()
                },
                Blocker::OutOfReach { node: n4(), why, hint, formed: true },
            ),
            (
                NodeFacts { occupant: Some("n3".to_owned()), ..running(13) },
                Blocker::Occupied(n4(), "n3".to_owned()),
            ),
        ];
        for (found, blocker) in table {
            let facts = settled(|f| {
                f.nodes.insert(n4(), found);
                f.options.remove = vec!["n3".to_owned()];
            });
            let made = plan_nodes(&topology, &facts);
            assert_eq!((made.steps, made.blockers), (Vec::new(), vec![blocker]));
            assert_eq!(made.notes, ["n3 stays a member until n4 has joined"]);
        }
    }

    /// In this scenario, the autopilot has promoted n4 to replace n3.
    #[test]
    fn a_substitute_votes_until_the_acceptor_of_the_inventory_does() {
        let mut topology = some_nodes(4, "");
        (topology.nodes[3].proposer, topology.nodes[3].acceptor) = (None, false);
        let mut facts = five();
        let mut reported = Membership::from(&some_nodes(4, ""));
        reported.members[2].roles = vec!["learner".to_owned()];
        (reported.phase1, reported.phase2) = (2, 2);
        facts.reported = Some(reported);
        let found = steps(&topology, &facts);
        let roles = |node: &str, roles: &str| format!("{node}: catch up and become {roles}");
        let expected = [roles("n3", "learner, acceptor, proposer"), roles("n4", "learner")];
        assert_eq!(found, expected);
        at(&mut facts, "n3").unreachable = Some(("down".to_owned(), "start it".to_owned()));
        let made = plan_nodes(&topology, &facts);
        assert_eq!(
            (made.steps, made.notes),
            (vec![], vec!["n4 remains a voter until n3 can vote".into()])
        );
        at(&mut facts, "n4").unreachable = Some(("down".to_owned(), "start it".to_owned()));
        assert!(plan_nodes(&topology, &facts).steps.is_empty(), "its node may run all the same");
    }

    #[test]
    fn a_node_loses_its_vote_though_its_host_is_out_of_reach() {
        let mut topology = some_nodes(5, "");
        (topology.nodes[4].proposer, topology.nodes[4].acceptor) = (None, false);
        let mut facts = five();
        at(&mut facts, "n5").unreachable = Some(("down".to_owned(), "start it".to_owned()));
        let made = plan_nodes(&topology, &facts);
        let steps: Vec<String> = made.steps.iter().map(ToString::to_string).collect();
        assert_eq!(steps, ["n5: catch up and become learner"]);
        assert_eq!(made.blockers.len(), 1, "and its host is reported");
    }

    #[test]
    fn an_inventory_of_new_hosts_alone_is_refused_at_once() {
        let mut topology = some_nodes(5, "");
        topology.nodes.drain(..3);
        let members = ["n1", "n2", "n3"].map(str::to_owned).to_vec();
        let made = plan_nodes(&topology, &settled(|_| ()));
        let blocker = Blocker::OnlyNewNodes(members);
        assert_eq!((made.fatal_blocker(), made.steps.len()), (Some(&blocker), 0));
        assert!(blocker.hint().contains("--remove n1,n2,n3"), "{}", blocker.hint());
    }

    #[test]
    fn a_lost_log_is_replaced_on_request() {
        let facts = settled(|f| {
            *at(f, "n2") = NodeFacts::default();
            f.options.replace = vec!["n2".to_owned()];
        });
        let found = steps(&three_nodes(), &facts);
        let last = ["start with an empty log", "catch up, and rejoin as a new voter"];
        assert_eq!(found[found.len() - 2..], last.map(|step| format!("n2: {step}")));
        assert_eq!(found.iter().filter(|step| step.contains("start")).count(), 1, "{found:?}");

        // If the node is on a new host, its address must be updated before it can catch up.
        let mut reported = facts.members().unwrap();
        reported.members[1].address = "127.0.0.1:9".to_owned();
        let found = steps(&three_nodes(), &Facts { reported: Some(reported), ..facts });
        let last = ["move to 127.0.0.1:2", last[0], last[1]].map(|step| format!("n2: {step}"));
        assert_eq!(found[found.len() - 3..], last);
        assert!(found.contains(&"n2: install keys, certificates and settings".to_owned()));
    }

    #[test]
    fn roles_addresses_and_quorums_follow_the_inventory() {
        let facts = |change: &dyn Fn(&mut Membership)| {
            settled(|f| {
                let mut reported = Membership::from(&three_nodes());
                change(&mut reported);
                f.reported = Some(reported);
            })
        };
        let moved = facts(&|reported| {
            reported.members[0].address = "127.0.0.1:8".to_owned();
            reported.members[1].address = "127.0.0.1:9".to_owned();
        });
        let expected = ["n2: move to 127.0.0.1:2", "n1: move to 127.0.0.1:1"];
        assert_eq!(steps(&three_nodes(), &moved), expected, "the leader comes last");
        let moved = Facts { faulty: ["n1".to_owned()].into(), ..moved };
        assert_eq!(steps(&three_nodes(), &moved), [expected[1], expected[0]], "faulty nodes first");
        let demoted = facts(&|reported| {
            reported.members[1].roles.truncate(1);
            (reported.phase1, reported.phase2) = (2, 2);
        });
        let all = "n2: catch up and become learner, acceptor, proposer";
        assert_eq!(steps(&three_nodes(), &demoted), [all]);

        let mut wide = five();
        let sized = some_nodes(5, ", paxos_quorum_phase1: 4, paxos_quorum_phase2: 2");
        let set = |phase1, phase2| Step::from(Action::SetQuorums(phase1, phase2)).to_string();
        assert_eq!(steps(&sized, &wide), [set(4, 2)]);
        wide.state = Some(state(&sized, &["n1", "n2", "n3", "n4", "n5"]));
        assert_eq!(steps(&sized, &wide), [""; 0]);
        // Omitting acceptors from the inventory does not change the quorum sizes.
        assert_eq!(steps(&three_nodes(), &wide), [""; 0]);
        wide.options.remove = vec!["n5".to_owned()];
        let four = some_nodes(4, ", paxos_quorum_phase1: 3, paxos_quorum_phase2: 2");
        let expected = [set(3, 3), "n5: remove from the cluster".to_owned(), set(3, 2)];
        assert_eq!(steps(&four, &wide), expected);
    }
}
