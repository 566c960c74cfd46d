//! Builds a deployment plan. First collects the blockers (problems that exclude a node or stop the
//! deployment), then orders the steps for the remaining nodes.

use super::access::{self, Access};
use super::addresses::add_address_steps;
use super::blocker::{Blocker, blocker, merge_lost_log_blockers};
use super::first_raise::first_raise;
use super::limits;
use super::member_plan::{is_moving, member_blockers, member_steps, notes_on_members};
use super::scale::scaled;
use super::settings::changed_settings;
use super::sidecars::add_sidecars;
use super::step::{Action, Plan, Step};
use crate::desired::{Desired, NodeSpec, Topology};
use crate::facts::found::{Facts, NodeFacts};
use crate::facts::observe::faults::rolling_order;
use crate::facts::state::GenesisDelivery;
use crate::host::found::FileState;
use std::collections::{BTreeMap, BTreeSet};

/// Plans a whole deployment, including permissions and sidecars. `only` limits it to some hosts.
pub fn plan(desired: &Desired, facts: &Facts, only: Option<&BTreeSet<String>>) -> Plan {
    let mut faults = Vec::new();
    let mut access = BTreeMap::new();
    let lists = access::of_cluster(desired, facts, &mut faults);
    let mut skipped = Vec::from_iter(faults.drain(..).map(|fault| Blocker::Skipped(None, fault)));
    for (name, found) in &facts.nodes {
        let wanted = access::of_node(desired, (name, found), lists.clone(), &mut faults);
        access.extend(wanted.map(|wanted| (name.as_str(), wanted)));
        skipped.extend(faults.drain(..).map(|fault| Blocker::Skipped(Some(name.clone()), fault)));
    }

    let mut plan = with_access(&desired.topology, facts, &access);
    plan.blockers.extend(skipped);
    add_catch_up(facts, &mut plan);
    plan.notes.extend(limits::warnings(desired, facts));
    if plan.fatal_blocker().is_none() {
        add_sidecars(&desired.sidecars, facts, &mut plan);
    }
    plan.settings = changed_settings(&plan.steps, facts);
    let mut plan = plan.limited(only);
    if plan.fatal_blocker().is_none() {
        add_address_steps(&desired.topology, facts, only, &mut plan);
    }
    plan
}

/// Adds the notes, and any step or blocker, that result from updating the controller's trust bundle
/// with the bundles on the hosts. Another operator may have changed those bundles.
fn add_catch_up(facts: &Facts, plan: &mut Plan) {
    let Some(catch_up) = &facts.catch_up else { return };
    plan.notes.extend_from_slice(&catch_up.notes);
    if let Some(stuck) = &catch_up.stuck {
        plan.blockers.insert(0, Blocker::Refused(stuck.to_failure()));
        plan.steps.clear();
    } else if catch_up.keys.needs_merge && plan.fatal_blocker().is_none() {
        let merge = Action::Merge(catch_up.keys.trust_bundle().epoch);
        plan.insert_early(merge.into());
    }
}

/// Like `plan`, but leaves permissions, sidecars and the files of addresses unchanged.
pub fn plan_nodes(topology: &Topology, facts: &Facts) -> Plan {
    with_access(topology, facts, &BTreeMap::new())
}

/// If any node needs a new certificate, marks the key files of all nodes as outdated. Every node
/// stores the certificates of all its peers, so every node must receive the new certificate.
pub(crate) fn with_new_certificates(topology: &Topology, mut facts: Facts) -> Facts {
    let mut nodes = topology.nodes.iter().filter_map(|it| Some((it, facts.nodes.get(&it.name)?)));
    // Ignore nodes that have a blocker. The deployment skips them, so they get no new certificate.
    if nodes.any(|(node, found)| found.uncertified && blocker(node, found, &facts).is_none()) {
        let others = facts.nodes.values_mut().filter(|found| found.keys == FileState::Same);
        others.for_each(|found| found.keys = FileState::Differs);
    }
    facts
}

/// Plans the steps for the nodes. `access` has the new access lists, for each node whose lists
/// change.
fn with_access(topology: &Topology, facts: &Facts, access: &BTreeMap<&str, Access>) -> Plan {
    let facts = &with_new_certificates(topology, facts.clone());
    let topology = &*scaled(topology, facts);
    let mut plan = Plan { notes: topology.warnings.clone(), ..Plan::default() };

    let no_facts = NodeFacts::default();
    let mut usable = Vec::new();
    // The nodes that have a write-ahead log or are running.
    let mut with_log = Vec::new();
    let members = facts.members();
    plan.blockers.extend(facts.elsewhere.iter().cloned().map(Blocker::Elsewhere));
    for node in &topology.nodes {
        let found = facts.nodes.get(&node.name).unwrap_or(&no_facts);
        if found.log || found.running.is_some() {
            with_log.push(node.name.clone());
        }
        if facts.elsewhere.iter().any(|elsewhere| elsewhere.concerns(&node.name)) {
            continue;
        }
        match blocker(node, found, facts) {
            Some(blocker) => plan.blockers.push(blocker),
            None => usable.push(Usable {
                name: &node.name,
                found,
                starts_empty: facts.needs_join(&node.name, found),
                moves: members.as_ref().is_some_and(|now| is_moving(node, facts, now))
                    && found.restarts_to_move(),
            }),
        }
        plan.blockers.extend(host_blockers(node, found));
    }

    merge_lost_log_blockers(&mut plan.blockers, facts);
    match &facts.state {
        None if with_log.is_empty() => {}
        None => plan.blockers.push(Blocker::FormedElsewhere(with_log)),
        Some(_) if !facts.keys => plan.blockers.push(Blocker::KeysGone),
        Some(_) => plan.blockers.extend(member_blockers(topology, facts)),
    }
    let names: Vec<&str> = usable.iter().map(|node| node.name).collect();
    plan.blockers.extend(super::data_loss::blockers(topology, facts, &names));
    plan.notes.extend(notes_on_members(topology, facts, &names));
    let mut changes = member_steps(topology, facts, &names);

    if plan.fatal_blocker().is_none() {
        let raise = if plan.blockers.is_empty() { first_raise(facts) } else { None };
        plan.steps = steps(&usable, facts, access);
        // A raise needs all nodes of the inventory, so it normally follows the membership changes,
        // which let nodes join. If members only move, the raise comes first.
        let only_moves = changes.iter().all(|step| matches!(step.action, Action::Move(_)));
        if let Some(version) = raise {
            let position = if only_moves { 0 } else { changes.len() };
            changes.insert(position, Step::from(Action::Raise(version)));
        }
        plan.steps.extend(changes);
    }
    plan
}

/// A node without a blocker.
struct Usable<'a> {
    name: &'a str,
    found: &'a NodeFacts,
    /// Whether the node starts with an empty log. The steps that start such a node come from
    /// [`member_steps`].
    starts_empty: bool,
    /// Whether the node restarts at a new address. The `Move` step then installs its settings.
    moves: bool,
}

/// Returns the steps for the cluster and these nodes, in order.
fn steps(usable: &[Usable<'_>], facts: &Facts, access: &BTreeMap<&str, Access>) -> Vec<Step> {
    // These closures return the names of the nodes that satisfy a condition. `select` considers all
    // usable nodes. `established` leaves out the nodes that start empty or restart at a new
    // address, because the membership steps start them.
    let names = |is_wanted: &dyn Fn(&Usable<'_>) -> bool| -> Vec<String> {
        usable.iter().filter(|node| is_wanted(node)).map(|node| node.name.to_owned()).collect()
    };
    let select = |wanted: &dyn Fn(&str, &NodeFacts) -> bool| names(&|n| wanted(n.name, n.found));
    let established = |wanted: &dyn Fn(&str, &NodeFacts) -> bool| {
        names(&|node| !node.starts_empty && !node.moves && wanted(node.name, node.found))
    };
    // These build one step for the cluster, one step for several nodes, and one step per node.
    let once = |action: Action, is_due: bool| is_due.then(|| Step::from(action));
    let together =
        |action: Action, nodes: Vec<String>| (!nodes.is_empty()).then_some(Step { action, nodes });
    let each = |action: Action, nodes: Vec<String>| {
        nodes.into_iter().map(move |node| Step { action: action.clone(), nodes: vec![node] })
    };

    // Create the keys, and install the files.
    let mut steps = Vec::new();
    steps.extend(once(Action::CreateKeys, !facts.keys));
    let lacks_program = |_: &str, found: &NodeFacts| found.executable != FileState::Same;
    steps.extend(together(Action::SendProgram, select(&lacks_program)));
    let lacks_keys = |_: &str, found: &NodeFacts| found.keys != FileState::Same;
    steps.extend(together(Action::Certify, select(&lacks_keys)));
    steps.extend(once(Action::IssueOperator, !facts.operator));
    steps.extend(once(Action::Form, facts.state.is_none()));
    for Usable { name, found, moves, .. } in usable {
        let keys = found.keys != FileState::Same;
        let settings =
            (!moves && found.settings != FileState::Same).then(|| found.settings_text.clone());
        let is_due = keys || settings.is_some();
        steps.extend(is_due.then(|| Step::of(Action::Install { keys, settings }, name)));
    }
    // Consecutive nodes with the same change of access share one step.
    let changing = select(&|name, _| access.contains_key(name));
    for nodes in changing.chunk_by(|node, next| access[node.as_str()] == access[next.as_str()]) {
        let action = Action::SetAccess(access[nodes[0].as_str()].clone().into());
        steps.extend(together(action, nodes.to_vec()));
    }
    let is_new = |name: &str, found: &NodeFacts| {
        let founder = facts.state.as_ref().and_then(|state| state.node(name));
        founder.is_none_or(|founder| founder.genesis == GenesisDelivery::Pending) && !found.log
    };
    steps.extend(each(Action::GiveGenesis, established(&is_new)));

    // Make the nodes use the installed files.
    let stopped = established(&|_, found| found.running.is_none());
    let startable = established(&|_, found| found.running.is_none() && !found.is_waiting);
    steps.extend(each(Action::Start, startable));
    // A running node can reload its keys and most settings. A node that is restarted below needs no
    // reload step, because it loads everything at startup.
    steps.extend(each(
        Action::Reload,
        established(&|name, found| found.needs_reload(access.contains_key(name))),
    ));
    steps.extend(each(Action::ReloadSettings, established(&|_, found| found.needs_settings())));
    // Wait for the newly started nodes before restarting any other node.
    steps.extend(together(Action::Wait, stopped));
    let mut restarts = established(&|_, found| found.needs_restart());
    restarts.sort_by_key(|node| rolling_order(node, &facts.faulty, facts.leader.as_deref()));
    steps.extend(each(Action::Restart, restarts));
    steps
}

/// Returns a node's blockers for these problems: the binary is incompatible, or an address or port
/// is unavailable. The function `blocker` checks for the node's other problems.
fn host_blockers(node: &NodeSpec, facts: &NodeFacts) -> Vec<Blocker> {
    let name = || node.name.clone();
    let unfit = facts.incompatible.clone().map(|why| Blocker::Unfit(name(), why));
    let held = facts.held.iter().map(|holder| Blocker::PortHeld(name(), holder.clone()));
    let missing = facts.missing_addresses.iter().cloned();
    let missing = missing.map(|address| Blocker::NoAddress { node: name(), address });
    unfit.into_iter().chain(missing).chain(held).collect()
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::facts::placement::homes::{Elsewhere, Location};
    use crate::facts::state::ClusterState;
    use crate::host::found::PortHolder;
    use crate::plan::blocker::Attribute;
    use paxos_ssh_core::paxos::ballot::ClusterId;
    use paxos_ssh_interface::wire::build::Build;

    pub(crate) fn three_nodes() -> Topology {
        some_nodes(3, "")
    }

    /// Returns a topology of nodes n1, n2, … with the extra inventory variables `vars`.
    pub(crate) fn some_nodes(count: usize, vars: &str) -> Topology {
        let hosts = (1..=count).map(|n| format!("    n{n}: {{paxos_id: {n}, paxos_port: {n}}}\n"));
        let text = format!(
            "all:\n  vars: {{paxos_cluster: c, ansible_connection: local{vars}}}\n  hosts:\n{}",
            hosts.collect::<String>()
        );
        Topology::of(&text).expect("the inventory is valid")
    }

    pub(crate) fn state(topology: &Topology, given: &[&str]) -> ClusterState {
        let mut state = ClusterState::founded(topology, ClusterId(7), || 9);
        given.iter().for_each(|name| state.mark_given(name));
        state
    }

    pub(crate) fn running(pid: u32) -> NodeFacts {
        NodeFacts {
            log: true,
            running: Some(pid),
            executable: FileState::Same,
            settings: FileState::Same,
            keys: FileState::Same,
            ..NodeFacts::default()
        }
    }

    /// Returns the facts of a healthy three-node cluster, modified by `change`.
    pub(crate) fn settled(change: impl FnOnce(&mut Facts)) -> Facts {
        let nodes = [("n1", 11), ("n2", 12), ("n3", 13)];
        let mut facts = Facts {
            state: Some(state(&three_nodes(), &["n1", "n2", "n3"])),
            keys: true,
            operator: true,
            nodes: nodes.map(|(name, pid)| (name.to_owned(), running(pid))).into(),
            leader: Some("n1".to_owned()),
            ..Facts::default()
        };
        change(&mut facts);
        facts
    }

    pub(crate) fn at<'a>(facts: &'a mut Facts, node: &str) -> &'a mut NodeFacts {
        facts.nodes.get_mut(node).expect("the node is one of the three")
    }

    /// Returns the expected steps for starting a stopped node.
    fn start(node: &str) -> [Step; 2] {
        [Step::of(Action::Start, node), Step::of(Action::Wait, node)]
    }

    fn steps(facts: &Facts) -> Vec<String> {
        plan_nodes(&three_nodes(), facts).steps.iter().map(Step::to_string).collect()
    }

    #[test]
    fn a_blocker_of_one_node_does_not_stop_the_others() {
        type Change = fn(&mut NodeFacts);
        let n2 = || "n2".to_owned();
        let why = "down".to_owned();
        let hint = "start it".to_owned();
        let table: [(Change, Blocker); 3] = [
            (
                |n2| n2.unreachable = Some(("down".to_owned(), "start it".to_owned())),
                Blocker::OutOfReach { node: n2(), why, hint, formed: true },
            ),
            (|n2| (n2.revoked, n2.keys) = (true, FileState::Differs), Blocker::KeyRevoked(n2())),
            // A node that lost its log must not be initialized again.
            (|n2| *n2 = NodeFacts::default(), Blocker::LogLost(n2())),
        ];
        for (change, blocker) in table {
            let plan = plan_nodes(
                &three_nodes(),
                &settled(|facts| {
                    change(at(facts, "n2"));
                    at(facts, "n3").running = None;
                }),
            );
            assert_eq!((plan.fatal_blocker(), &plan.steps[..]), (None, &start("n3")[..]));
            assert_eq!(plan.blockers, [blocker]);
        }
    }

    #[test]
    fn a_program_that_is_too_old_stops_everything() {
        let unfit = settled(|facts| {
            let why = "runs clusters of version 1 to 1 (0.1.0), and the cluster is at version 2";
            at(facts, "n1").incompatible = Some(why.to_owned());
            at(facts, "n1").executable = FileState::Differs;
        });
        let plan = plan_nodes(&three_nodes(), &unfit);
        let fatal = plan.fatal_blocker().expect("it stops everything");
        assert!(fatal.to_string().contains("at version 2"), "{fatal}");
        assert!(fatal.hint().contains("newest copy of the keys"), "{}", fatal.hint());
        assert_eq!(plan.steps, []);
    }

    #[test]
    fn a_new_cluster_is_formed_before_any_node_gets_a_genesis_or_starts() {
        let each = |what: &str| ["n1", "n2", "n3"].map(|node| format!("{node}: {what}"));
        let mut expected = [
            "create the root key, the three CAs and the trust bundle",
            "copy the binary to n1, n2, n3",
            "issue the certificates of n1, n2, n3",
            "issue the certificate of the admin user \"operator\"",
            "create the cluster's ID and first list of members",
        ]
        .map(str::to_owned)
        .to_vec();
        expected.extend(each("install keys, certificates and settings"));
        expected.extend(each("install the cluster's ID and first list of members"));
        expected.extend(each("start"));
        expected.push("wait for n1, n2, n3 to reach a leader".to_owned());
        expected.push(Step::from(Action::Raise(Build::own().cluster_versions.1)).to_string());
        assert_eq!(steps(&Facts::default()), expected);
    }

    #[test]
    fn steps_follow_from_facts() {
        type Change = fn(&mut Facts);
        let raise = Step::from(Action::Raise(Build::own().cluster_versions.1)).to_string();
        let unfinished = [
            "n2: install the cluster's ID and first list of members",
            "n3: install the cluster's ID and first list of members",
            "n1: start",
            "n2: start",
            "n3: start",
            "wait for n1, n2, n3 to reach a leader",
            &raise,
        ];
        let table: Vec<(&str, Change, &[&str])> = vec![
            ("nothing", |_| (), &[]),
            (
                "after a reboot",
                |f| f.nodes.values_mut().for_each(|n| n.running = None),
                &["n1: start", "n2: start", "n3: start", "wait for n1, n2, n3 to reach a leader"],
            ),
            (
                "one stopped",
                |f| at(f, "n2").running = None,
                &["n2: start", "wait for n2 to reach a leader"],
            ),
            (
                "a new executable: the leader comes last",
                |f| f.nodes.values_mut().for_each(|n| n.executable = FileState::Differs),
                &[
                    "copy the binary to n1, n2, n3",
                    "n2: restart to use the new files",
                    "n3: restart to use the new files",
                    "n1: restart to use the new files",
                ],
            ),
            (
                "other settings of a stopped node",
                |f| {
                    at(f, "n3").settings = FileState::Differs;
                    at(f, "n3").running = None;
                },
                &["n3: install settings", "n3: start", "wait for n3 to reach a leader"],
            ),
            (
                "operator",
                |f| f.operator = false,
                &["issue the certificate of the admin user \"operator\""],
            ),
            (
                "other keys of nodes that run: no restart",
                |f| {
                    f.nodes.values_mut().for_each(|n| n.keys = FileState::Differs);
                    at(f, "n1").running = None;
                    at(f, "n2").settings = FileState::Differs;
                },
                &[
                    "issue the certificates of n1, n2, n3",
                    "n1: install keys and certificates",
                    "n2: install keys, certificates and settings",
                    "n3: install keys and certificates",
                    "n1: start",
                    "n3: reload keys and certificates",
                    "wait for n1 to reach a leader",
                    "n2: restart to use the new files",
                ],
            ),
            (
                "other settings that nodes reload: no restart, unless they need one anyway",
                |f| {
                    for node in f.nodes.values_mut() {
                        (node.settings, node.settings_reload) = (FileState::Differs, true);
                    }
                    at(f, "n1").running = None;
                    at(f, "n3").settings_outdated = true;
                },
                &[
                    "n1: install settings",
                    "n2: install settings",
                    "n3: install settings",
                    "n1: start",
                    "n2: reload settings",
                    "wait for n1 to reach a leader",
                    "n3: restart to use the new files",
                ],
            ),
            (
                "a node that was not told of the newest bundle on its host",
                |f| at(f, "n2").behind = true,
                &["n2: reload keys and certificates"],
            ),
            (
                "a controller that died before it handed out all",
                |f| {
                    f.state = Some(state(&three_nodes(), &["n1"]));
                    f.state.as_mut().unwrap().raise_to = Some(Build::own().cluster_versions.1);
                    f.nodes.values_mut().for_each(|n| {
                        n.running = None;
                        n.log = false;
                    });
                    at(f, "n1").genesis_waiting = true;
                },
                &unfinished,
            ),
        ];
        for (name, change, expected) in table {
            let facts = settled(change);
            assert_eq!(steps(&facts), expected, "{name}");
            assert_eq!(plan_nodes(&three_nodes(), &facts).blockers, [], "{name}");
        }
    }

    #[test]
    fn nothing_is_deployed_when_all_logs_are_lost() {
        for running in [None, Some(7)] {
            let facts = settled(|f| {
                let lost = NodeFacts { running, ..NodeFacts::default() };
                f.nodes.values_mut().for_each(|node| *node = lost.clone());
            });
            let plan = plan_nodes(&three_nodes(), &facts);
            assert_eq!((plan.steps.len(), plan.blockers.len()), (0, 1));
            let text = plan.blockers[0].to_string();
            let hint = plan.blockers[0].hint();
            assert_eq!(text, "the logs of all nodes are gone (n1, n2, n3)");
            assert!(!hint.contains("works without"), "{hint}");
            assert_eq!(hint.contains("in memory only"), running.is_some(), "{hint}");
        }
    }

    #[test]
    fn nodes_that_are_elsewhere_stop_everything_and_are_not_called_lost() {
        let nodes = ["n1", "n2", "n3"].map(str::to_owned).to_vec();
        let elsewhere = Elsewhere { nodes, place: Location::User("ana".to_owned()) };
        let facts = settled(|f| {
            f.nodes.values_mut().for_each(|node| *node = NodeFacts::default());
            f.elsewhere = vec![elsewhere.clone()];
        });
        let plan = plan_nodes(&three_nodes(), &facts);
        assert_eq!((plan.steps.len(), &*plan.blockers), (0, &[Blocker::Elsewhere(elsewhere)][..]));
    }

    #[test]
    fn a_global_blocker_leaves_no_steps() {
        fn holder() -> PortHolder {
            let process = Some((42, "nc".to_owned()));
            PortHolder { address: "127.0.0.1:2".to_owned(), process, node: None }
        }
        type Change = fn(&mut Facts);
        let table: Vec<(Change, Blocker, &str)> = vec![
            (
                |f| f.state = None,
                Blocker::FormedElsewhere(vec!["n1".into(), "n2".into(), "n3".into()]),
                "destroy",
            ),
            (|f| f.keys = false, Blocker::KeysGone, "your copy"),
            (
                |f| {
                    f.nodes.values_mut().for_each(|n| n.running = None);
                    at(f, "n2").held.push(holder());
                },
                Blocker::PortHeld("n2".into(), holder()),
                "stop nc (pid 42)",
            ),
            (
                |f| f.state.as_mut().unwrap().nodes[2].id = 9,
                Blocker::Changed("n3".into(), Attribute::Id),
                "cannot be changed",
            ),
        ];
        for (change, blocker, hint) in table {
            let plan = plan_nodes(&three_nodes(), &settled(change));
            assert_eq!(plan.steps, [], "{blocker}");
            assert_eq!(plan.fatal_blocker(), Some(&blocker));
            assert!(blocker.hint().contains(hint), "{}", blocker.hint());
        }
    }
}
