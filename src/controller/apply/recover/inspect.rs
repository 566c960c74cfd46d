//! The read-only first phase of recovery from quorum loss. It determines which nodes are lost and
//! which survive, and whether a recovery is needed and possible.

use super::roles::{LogExtent, RoleGrants, able_to_serve, is_learner, is_proposer, with_store};
use super::survivors::{
    Decision, as_logged, by_progress, decide_with, is_quorum, loses_nothing, votes,
};
use super::{Recovery, Survivor, SurvivorReport, undecided};
use crate::apply::nodes::NodeManager;
use crate::desired::NodeSpec;
use crate::facts::cluster::Cluster;
use crate::facts::observe::client::{NodeResponse, QUERY_TIMEOUT};
use crate::facts::observe::faults::has_quorum;
use crate::facts::observe::membership::newest;
use crate::facts::placement::homes::must_be_here;
use crate::facts::placement::locate::{found_elsewhere, listed};
use crate::facts::state::ClusterState;
use crate::host::HostState;
use crate::host::remains::Remains;
use crate::host::wait::in_parallel;
use crate::plan::blocker::from_backup_hint;
use paxos_ssh_core::paxos::ballot::VoterGeneration;
use paxos_ssh_interface::wire::build::COORDINATION_VERSION;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::collections::BTreeMap;

/// The state of the surviving nodes before the recovery changes anything.
#[derive(Clone)]
pub(crate) struct Survivors<'a> {
    pub(super) nodes: Vec<&'a NodeSpec>,
    pub(super) running: Vec<String>,
    /// The nodes that are running but do not respond.
    pub(super) unresponsive: Vec<String>,
    /// A summary of each survivor's log. A running node's log cannot be read, so its summary is
    /// estimated from its status report. The estimate assumes that the node's log has not been
    /// wiped or replaced since the node became a voter.
    pub(super) held: BTreeMap<String, Remains>,
    /// The range of slots in each survivor's log.
    pub(super) extents: BTreeMap<String, LogExtent>,
    /// The status of the running nodes.
    pub(super) responses: BTreeMap<String, NodeResponse>,
    /// The cluster state, updated with the membership from the survivors' logs or status reports.
    pub(super) state: ClusterState,
}

/// Inspects the survivors without changing anything.
///
/// `lost` lists the nodes that the operator has declared lost. If the list is empty, a node counts
/// as lost if its host is unreachable or has no log.
///
/// Fails in these cases:
///
/// * The keys directory has no cluster state.
/// * `lost` contains an unknown name.
/// * A node in `lost` is still running or still has its log.
/// * A node that is not lost is unreachable or has no log.
/// * A recovery is unnecessary or cannot help.
pub fn inspect_survivors(cluster: &Cluster, lost: &[String]) -> Result<SurvivorReport, Failure> {
    let state = cluster.deployed_state()?;
    let unfinished = state.recoveries.iter().find(|recovery| !recovery.done).cloned();
    let lost = match &unfinished {
        _ if !lost.is_empty() => lost.to_vec(),
        Some(record) => [record.lost.clone(), missing(cluster, &state)].concat(),
        None => missing(cluster, &state),
    };
    let recovery = Recovery { cluster, lost: &lost, state, revision: None };
    let seen = recovery.inspect()?;
    recovery.must_help(&seen)?;

    let state = &seen.state;
    let mut names = by_progress(state, &seen.held);
    let mut grants = RoleGrants::default();
    // An unfinished recovery must continue from the same survivor, so list that survivor first.
    if let Some(record) = &unfinished
        && names.contains(&record.from)
    {
        names.sort_by_key(|name| *name != record.from);
    } else if seen.unresponsive.is_empty() {
        // A recovery continues from the log of one survivor, but not every log is suitable. Sort
        // the suitable nodes first, because the command that is suggested to the operator uses the
        // first node in the list.
        let decide = |name: &String| decide(state, &seen.held, &seen.extents, name, &lost);
        names.sort_by_cached_key(|name| decide(name).is_err());
        grants = decide(&names[0])?.1;
    }

    let survivor = |name: String| {
        let remains = &seen.held[&name];
        let running = seen.running.contains(&name);
        Survivor {
            running,
            votes: votes(state, &name, remains),
            chosen_slot: (!seen.unresponsive.contains(&name)).then_some(seen.extents[&name].chosen),
            last_slot: (!running).then_some(remains.last),
            written_seconds: remains.idle.map(|idle| idle.as_secs()),
            name,
        }
    };
    let version =
        seen.responses.values().flatten().filter_map(|status| status.cluster_version).max();
    Ok(SurvivorReport {
        survivors: names.into_iter().map(survivor).collect(),
        loses_nothing: unfinished.is_none_or(|record| record.loses_nothing)
            && loses_nothing(state, &seen.held),
        promoted: grants.described(),
        cannot_jump: version.is_some_and(|version| version < COORDINATION_VERSION),
        lost,
    })
}

/// Plans a recovery that continues from the log of node `from`. Also returns the additional Paxos
/// roles that the survivors must be given.
pub(super) fn decide(
    state: &ClusterState,
    held: &BTreeMap<String, Remains>,
    extents: &BTreeMap<String, LogExtent>,
    from: &str,
    lost: &[String],
) -> Result<(Decision, RoleGrants), Failure> {
    let able = able_to_serve(state, extents);
    let grants = RoleGrants::needed(state, held, &able, from, VoterGeneration(rand::random()));
    let decision = decide_with(state, held, from, lost, &grants).map_err(undecided)?;
    Ok((decision, grants))
}

/// Returns the members whose host is unreachable, or has neither the node's process nor its log.
fn missing(cluster: &Cluster, state: &ClusterState) -> Vec<String> {
    let members = state.known().members;
    let nodes: Vec<&NodeSpec> =
        members.iter().filter_map(|m| cluster.topology.node(&m.name)).collect();
    let there =
        in_parallel(&nodes, |node| cluster.inspect(node).is_ok_and(|found| is_there(&found)));
    nodes.iter().zip(there).filter(|(_, there)| !there).map(|(node, _)| node.name.clone()).collect()
}

fn is_there(found: &HostState) -> bool {
    found.log || found.running.is_some()
}

impl Survivors<'_> {
    /// Returns whether the survivors include a quorum, a proposer, and a learner that can catch up.
    pub(crate) fn are_enough(&self) -> bool {
        let state = &self.state;
        is_quorum(state, &self.held)
            && self.held.keys().any(|name| is_proposer(state, name))
            && able_to_serve(state, &self.extents).iter().any(|name| is_learner(state, name))
    }

    /// Checks that at least one survivor has an up-to-date store, or can rebuild such a store from
    /// the logs.
    pub(crate) fn must_have_data(&self) -> Result<(), Failure> {
        if !self.unresponsive.is_empty() || !able_to_serve(&self.state, &self.extents).is_empty() {
            return Ok(());
        }
        let newest = self.extents.values().map(|extent| extent.chosen).max().unwrap_or(0);
        let best = with_store(&self.state, &self.extents).max_by_key(|(_, extent)| extent.chosen);
        let left = match best {
            Some((name, store)) => {
                format!("the store of {name} ends at slot {} of {newest}", store.chosen)
            }
            None => "no survivor has a store".to_owned(),
        };
        let message = format!(
            "the cluster cannot serve, and a recovery cannot help: {left}, and the logs no longer \
             hold the entries that are missing"
        );
        Err(Failure::new(Code::BadSettings, message, self.restore_hint()))
    }

    /// Returns a hint on rebuilding the cluster from a backup of the most advanced store.
    pub(super) fn restore_hint(&self) -> String {
        let best = with_store(&self.state, &self.extents).max_by_key(|(_, extent)| extent.chosen);
        let stopped = best.map(|(name, _)| name).filter(|name| !self.running.contains(name));
        let start = stopped.map(|name| {
            ctl_hint!("start {name}, even if it then finds no leader:\n  {}\n", "start {name}")
        });
        format!(
            "{}if a lost node may come back, wait for it; otherwise replace the lost hosts in the \
             inventory (destroy then lists them, and asks for a second confirmation), and {}",
            start.unwrap_or_default(),
            from_backup_hint(&self.state.cluster, best.is_some())
        )
    }
}

impl<'a> Recovery<'a> {
    /// Rejects a recovery that is unnecessary or cannot help. The check is skipped when resuming a
    /// recovery that was interrupted.
    pub(super) fn must_help(&self, seen: &Survivors<'_>) -> Result<(), Failure> {
        if self.state.recoveries.iter().any(|recovery| !recovery.done) {
            return Ok(());
        }
        seen.must_have_data()?;
        if !seen.are_enough() {
            return Ok(());
        }
        let refuse =
            |message: &str, hint: String| Err(Failure::new(Code::BadSettings, message, hint));
        let stopped = seen.held.keys().filter(|name| !seen.running.contains(name));
        let stopped: Vec<&str> = stopped.map(String::as_str).collect();
        if !stopped.is_empty() {
            let message = "the remaining nodes form a quorum and have the data; no recovery is \
                needed once they are all running";
            return refuse(message, ctl_hint!("start them: {}", "start" + stopped.join(" ")));
        }
        if !NodeManager::of(self.cluster)?.wait_for_quorum() {
            let message = "the remaining nodes form a quorum and have the data, but are not \
                serving requests; a recovery would not help them reach each other";
            return refuse(message, ctl_hint!("see why: {}", "status"));
        }
        let hint = ctl_hint!("to replace or remove the lost nodes, see {}", "status");
        refuse("the remaining nodes have a working quorum; no recovery is needed", hint)
    }

    /// Inspects the nodes that are not lost.
    pub(crate) fn inspect(&self) -> Result<Survivors<'a>, Failure> {
        let cluster = self.cluster;
        let state = &self.state;
        let members: Vec<String> = state.known().members.into_iter().map(|m| m.name).collect();
        let is_known = |name: &String| {
            members.contains(name) || state.node(name).is_some() || state.lost(name).is_some()
        };
        if let Some(name) = self.lost.iter().find(|name| !is_known(name)) {
            let message = format!("{name} is not a node of cluster {}", cluster.topology.cluster);
            let hint = format!("its nodes are {}", members.join(", "));
            return Err(Failure::new(Code::NotFound, message, hint));
        }
        must_be_here(cluster, &cluster.named_nodes(&[])?)?;
        self.must_be_gone()?;

        let (nodes, found) = self.survivors()?;
        let running = nodes.iter().zip(&found).filter(|(_, found)| found.running.is_some());
        let running: Vec<&NodeSpec> = running.map(|(node, _)| *node).collect();
        let mut contacts = cluster.contacts();
        contacts.retain(|contact| running.iter().any(|node| node.name == contact.name));
        let responses = cluster.node_client()?.query_all(&contacts, QUERY_TIMEOUT);

        let mut held = BTreeMap::new();
        let mut unresponsive = Vec::new();
        let stopped = nodes.iter().filter(|node| !running.iter().any(|runs| runs == *node));
        for node in stopped {
            held.insert(node.name.clone(), self.survey(node)?);
        }
        // So far, `held` has only the stopped nodes. Take the membership from their logs, or from
        // the status reports if all survivors are running.
        let known = if held.is_empty() { as_reported(state, &responses) } else { None };
        let known = known.unwrap_or_else(|| as_logged(state, &held));
        let of_log = |(name, log): (&String, &Remains)| (name.clone(), LogExtent::of_log(log));
        let mut extents: BTreeMap<String, LogExtent> = held.iter().map(of_log).collect();

        // Estimate the logs of the running nodes from their status reports.
        let statuses = || responses.values().flatten();
        let with_leader = statuses().filter(|status| status.leader.is_some());
        let chosen_with_leader = with_leader.map(|status| status.chosen_slot).max().unwrap_or(0);
        let serves = statuses().any(has_quorum);
        for node in &running {
            let report = responses.get(&node.name).and_then(|response| response.as_ref().ok());
            if report.is_none() {
                unresponsive.push(node.name.clone());
            }
            // Treat all nodes that have a leader as equally up to date, by giving each the highest
            // chosen slot among them. Their reports differ only because they were queried at
            // different times.
            let chosen = match report {
                Some(report) if report.leader.is_some() => chosen_with_leader,
                Some(report) => report.chosen_slot,
                None => 0,
            };
            // Count a node that has lost its vote as *fenced* (barred from voting) only if the
            // cluster has no working quorum. A node that is merely waiting to check its log with
            // its peers, after a reboot or a copy of its files, does not count as fenced.
            let is_voteless = statuses().any(|status| status.voteless.contains(&node.name));
            let is_waiting = report.is_some_and(|report| report.vote_wait.is_some());
            let fenced = !serves && is_voteless && !is_waiting;
            let remains = Remains { fenced, ..estimated_log(&known, &node.name, chosen) };
            extents.insert(
                node.name.clone(),
                report.map_or(LogExtent::of_log(&remains), LogExtent::of_status),
            );
            held.insert(node.name.clone(), remains);
        }
        let running = running.iter().map(|node| node.name.clone()).collect();
        Ok(Survivors { nodes, running, unresponsive, held, extents, responses, state: known })
    }

    fn survivors(&self) -> Result<(Vec<&'a NodeSpec>, Vec<HostState>), Failure> {
        let members = self.state.known().members.into_iter();
        let mut survivors = Vec::new();
        for member in members.filter(|member| !self.lost.contains(&member.name)) {
            survivors.push(self.cluster.topology.node(&member.name).ok_or_else(|| {
                let message = format!("{} is a member but not in the inventory", member.name);
                let hint = "put it back into the inventory, so that its host can be inspected";
                Failure::new(Code::BadSettings, message, hint)
            })?);
        }
        if survivors.is_empty() {
            let message = "no survivor is left";
            let hint = from_backup_hint(&self.state.cluster, false);
            return Err(Failure::new(Code::BadSettings, message, hint));
        }
        let inspected = in_parallel(&survivors, |node| self.cluster.inspect(node));
        let mut found = Vec::new();
        for (node, inspected) in survivors.iter().zip(inspected) {
            let inspected = inspected.map_err(|error| {
                let hint = format!("{}; or add {} to --lost", error.hint, error.node);
                Failure::from(error).with_hint(hint)
            })?;
            if !inspected.log {
                let name = &node.name;
                let message = format!("{name} has no log to continue from");
                let lost = [self.lost, std::slice::from_ref(&node.name)].concat().join(",");
                let hint = ctl_hint!("declare {name} lost: {}", "recover --lost {lost}");
                return Err(Failure::new(Code::BadSettings, message, hint));
            }
            found.push(inspected);
        }
        Ok((survivors, found))
    }

    /// Checks that the nodes declared lost are really gone. Fails if such a node's host is
    /// reachable and still has the log, because the node could then vote again. Skips nodes that
    /// the state file already records as lost.
    fn must_be_gone(&self) -> Result<(), Failure> {
        let mut named = Vec::new();
        for name in self.lost.iter().filter(|name| self.state.lost(name).is_none()) {
            named.push(self.cluster.topology.node(name).ok_or_else(|| {
                let message = format!(
                    "cannot check whether {name} is lost, because it is not in the inventory"
                );
                let hint = format!("put {name} back into the inventory until this is done");
                Failure::new(Code::BadSettings, message, hint)
            })?);
        }
        let found = in_parallel(&named, |node| self.cluster.inspect(node));
        let names: Vec<String> = named.iter().map(|node| node.name.clone()).collect();
        let strays = found_elsewhere(self.cluster, &names);
        if !strays.is_empty() {
            let message =
                format!("{}, not where the inventory says, and is not lost", listed(&strays));
            let hint = "use the inventory that the cluster was deployed with";
            return Err(Failure::new(Code::BadSettings, message, hint));
        }
        let mut inspected = named.iter().zip(found);
        let there = inspected.find(|(_, found)| found.as_ref().is_ok_and(is_there));
        let Some((node, _)) = there else { return Ok(()) };
        let message = format!("{} is not lost: its host is reachable and has its log", node.name);
        let remove = format!("stop it and remove {} on its host first", node.data_dir.display());
        let start = ctl_hint!("leave it out of --lost and start it: {}", "start");
        let hint = format!("{start}; to discard its log instead, {remove}");
        Err(Failure::new(Code::BadSettings, message, hint))
    }
}

/// Returns a copy of `state` with the membership that the nodes report, or `None` if no node
/// responded.
///
/// Status reports do not include voter generations (the IDs of the voters' logs), so the copy has
/// placeholders for them. This is harmless: generations are checked only for stopped nodes, and
/// this function is used only if all survivors are running.
fn as_reported(
    state: &ClusterState,
    responses: &BTreeMap<String, NodeResponse>,
) -> Option<ClusterState> {
    let mut reported = state.clone();
    reported.record_members(newest(responses)?.into());
    Some(reported.with_known_members())
}

/// Returns an estimated log summary for a running node, whose log cannot be read.
fn estimated_log(state: &ClusterState, name: &str, chosen: u64) -> Remains {
    let voter = state.node(name).and_then(|founder| founder.voter().ok().flatten());
    Remains {
        cluster_id: Some(state.cluster_id.clone()),
        generation: voter.map(|generation| generation.0),
        chosen,
        last: chosen,
        ..Remains::default()
    }
}
