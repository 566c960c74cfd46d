//! Unsafe recovery: restarts a cluster from its surviving nodes after a permanent loss of quorum.
//!
//! 1. Inspect the survivors and report what may be lost. This changes nothing.
//! 2. Stop all survivors, so that their logs stop changing.
//! 3. Record the lost nodes in the state file and revoke their keys, so that survivors reject them.
//! 4. Send a recovery file to one survivor, which applies it at startup.
//! 5. Start that survivor and then the others, which catch up from it as usual.
//!
//! Safety depends on the operator listing only nodes that are really lost. If those nodes return
//! and form their own quorum, the result is a split brain. There are two safeguards. A node cannot
//! be declared lost if its host is reachable and the node's log is still there. In addition, the
//! recovery writes a new `known_hosts` file that makes clients reject the lost nodes.
//!
//! Progress is recorded in the state file and on the host of the survivor from step 4. If a
//! recovery is interrupted, any operator with the cluster's keys can finish it by repeating the
//! command. The repeated command must continue from the same survivor's log.
//!
//! `inspect` inspects the survivors, [`survivors`] chooses the log to continue from, `roles`
//! assigns missing roles, and `decision` builds the recovery file.

mod decision;
mod inspect;
mod roles;
pub mod survivors;

use super::deploy::install_settings;
use super::deploy::moving::send_addresses;
use super::nodes::NodeManager;
use super::nodes::exclusive::ClusterLock;
use super::rotation::commands::{KeyManager, Signing};
use crate::desired::NodeSpec;
use crate::facts::cluster::{Cluster, StepCallback};
use crate::facts::observe::client::QUERY_TIMEOUT;
use crate::facts::observe::membership::Membership;
use crate::facts::settings_file::settings;
use crate::facts::state::{ClusterState, RecoveryRecord};
use crate::facts::trust::NEWEST_COPY;
use crate::host::remains::Remains;
use crate::host::wait::STOP_GRACE;
use crate::host::{NodePaths, Wanted, names};
use crate::keys::Issuer;
use crate::keys::issued::Target;
use decision::PreparedRecovery;
pub use inspect::inspect_survivors;
use paxos_ssh_interface::wire::build::is_too_old;
use paxos_ssh_interface::wire::error::{Code, Failure, REPORT_DEFECT};
use paxos_ssh_server::formats::log::recovery_file::{decode_recovery, encode_recovery};
use serde::Serialize;
use std::time::SystemTime;
use survivors::Decision;

/// The result of inspecting the survivors.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SurvivorReport {
    /// The surviving nodes, starting with those whose logs are the best basis for the recovery.
    pub survivors: Vec<Survivor>,
    /// Whether every acknowledged write is certain to be on some survivor. This is the case if the
    /// lost voters alone do not form a write quorum.
    pub loses_nothing: bool,
    /// The nodes to declare lost.
    pub lost: Vec<String>,
    /// Descriptions of the roles that survivors would gain.
    pub promoted: Vec<String>,
    /// Whether the cluster version is known to be too old to support a *revision jump*. In a
    /// revision jump, the recovery raises the store's revision, so that new writes do not reuse the
    /// revision numbers of lost writes.
    pub cannot_jump: bool,
}

/// A surviving node, as in the JSON of `paxos-ctl recover`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Survivor {
    pub name: String,
    /// Whether the node is running. The log of a running node is not read, so the other fields are
    /// then based on the node's status report.
    pub running: bool,
    /// Whether the node is a voter. A stopped node counts as a voter only if its log has not been
    /// wiped or replaced. For a running node, only its role is checked.
    pub votes: bool,
    /// All slots up to this slot are chosen. `None` if the node is running but unresponsive.
    pub chosen_slot: Option<u64>,
    /// The highest slot in the node's log. `None` if the node is running.
    pub last_slot: Option<u64>,
    /// Seconds since the log was last written. `None` if the node is running.
    pub written_seconds: Option<u64>,
}

/// The result of a completed recovery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovered {
    pub from: String,
    pub members: Vec<String>,
    pub configuration: u64,
    /// Whether the survivors are known to have held every acknowledged write.
    pub loses_nothing: bool,
    /// Lost nodes that could not be revoked, because their public keys are not in the keys
    /// directory.
    pub unrevoked: Vec<String>,
    /// The log changes made by this run. `None` if an earlier, interrupted run made them.
    pub carried: Option<RecoveredSlots>,
    /// Descriptions of the roles that this run gave to survivors.
    pub promoted: Vec<String>,
    /// The store's revision after the recovery has raised it past the revisions of any lost writes.
    /// `None` if the cluster version does not support this.
    pub revision: Option<u64>,
}

/// The changes that the recovery made to the selected survivor's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecoveredSlots {
    /// The last recovered slot.
    pub last: u64,
    /// The number of slots that the recovery filled from a survivor's vote, because no survivor
    /// knew which value had been chosen.
    pub taken_over: u64,
    /// Number of slots for which no survivor had a value.
    pub empty: u64,
}

/// An unsafe recovery in progress.
pub(crate) struct Recovery<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) lost: &'a [String],
    pub(crate) state: ClusterState,
    /// The revision to continue at, if the operator specified it.
    pub(crate) revision: Option<u64>,
}

/// Recovers the cluster from the log of the survivor `from`, and removes the `lost` nodes. This is
/// safe to repeat.
///
/// Fails in the same cases as [`inspect_survivors`]. Also fails if that survivor's log is
/// unsuitable, or if another survivor could not catch up.
pub fn recover(
    cluster: &Cluster,
    from: &str,
    lost: &[String],
    revision: Option<u64>,
    on_step: StepCallback<'_>,
) -> Result<Recovered, Failure> {
    let from = cluster.known_node(from)?;
    if lost.contains(&from.name) {
        let message = format!("{} is in --lost, so the cluster cannot continue from it", from.name);
        return Err(Failure::usage(message, "specify a survivor: --from NODE"));
    }
    let manager = KeyManager::of(cluster);
    let mut issuer = manager.open_issuer()?;
    // Fetch the hosts' trust bundles first. They may have revocations that this keys directory
    // lacks.
    manager.catch_up(&mut issuer)?;
    if manager.key_of(from).ok().flatten().is_some_and(|key| issuer.keys().is_revoked(&key)) {
        let message = format!(
            "the key of {} is revoked, so an earlier recovery may have given it up",
            from.name
        );
        let hint = format!("{NEWEST_COPY}, or specify another survivor with --from");
        return Err(Failure::new(Code::BadSettings, message, hint));
    }
    // Revoking the lost nodes needs the signing key. Unlock it before stopping the survivors, so
    // that they do not stay down because of a passphrase prompt or an unusable key.
    if lost.iter().any(|name| issuer.keys().unrevoked_key(name).is_some()) {
        issuer.prepare(Signing::Bundle)?;
    }
    issuer.merge()?;
    let _exclusive = ClusterLock::of_all(cluster, "recover")?;
    let mut recovery = Recovery { cluster, lost, state: cluster.deployed_state()?, revision };
    recovery.execute(from, &mut issuer, on_step)
}

/// Returns whether the last recovery has given up exactly the `lost` nodes and is complete, and the
/// cluster has a quorum.
pub fn has_completed(cluster: &Cluster, lost: &[String]) -> Result<bool, Failure> {
    let state = cluster.deployed_state()?;
    let is_done = state.recoveries.last().is_some_and(|last| last.done && last.lost == lost);
    Ok(is_done && NodeManager::of(cluster)?.wait_for_quorum())
}

/// Writes the clients' files again, which is the only work left once [`has_completed`] is true.
pub fn write_client_files(cluster: &Cluster) -> Result<(), Failure> {
    KeyManager::of(cluster).open_issuer()?.write_ssh_config(&cluster.ssh_targets())?;
    Ok(())
}

impl<'a> Recovery<'a> {
    /// Inspects the survivors again, and runs steps 2 to 5 of the module comment. The caller must
    /// hold the host locks.
    fn execute(
        &mut self,
        from: &'a NodeSpec,
        issuer: &mut Issuer,
        on_step: StepCallback<'_>,
    ) -> Result<Recovered, Failure> {
        let cluster = self.cluster;
        let lost = self.lost;
        let unfinished = unfinished_recovery(&mut self.state, &from.name, lost)?;
        let seen = self.inspect()?;
        self.must_help(&seen)?;

        // Step 2. The result is `None` if an earlier run has already delivered the recovery file.
        let decided = self.decision(unfinished.as_ref(), &seen, from, on_step)?;
        let from = decided.as_ref().map_or(from, |decided| decided.from);

        // Step 3: record the lost nodes, and revoke their keys.
        if let Some(PreparedRecovery { decision, .. }) = &decided {
            let names = if lost.is_empty() { "the lost votes".to_owned() } else { lost.join(", ") };
            on_step(&format!("give up the lost nodes: {names}"))?;
            record_recovery(&mut self.state, unfinished, &from.name, lost, decision);
            self.state.save(&cluster.keys_dir)?;
        }
        let unrevoked = self.revoke_lost(issuer, on_step)?;
        let mut lost_nodes = cluster.node_names();
        lost_nodes.retain(|name| self.state.lost(name).is_some());
        KeyManager::of(cluster).leaving_out(&lost_nodes)?.deliver(issuer.keys(), on_step)?;

        // Steps 4 and 5: send the recovery file, and start the survivors.
        if let Some(PreparedRecovery { decision, .. }) = &decided {
            let number = decision.recovery.configuration.number.0;
            on_step(&format!("{}: write configuration {number}", from.name))?;
            self.send_recovery(from, decision)?;
        }
        let revision = self.start_survivors(from, &seen.nodes, decided.as_ref(), on_step)?;

        for recovery in &mut self.state.recoveries {
            recovery.done = true;
        }
        self.state.save(&cluster.keys_dir)?;
        issuer.write_ssh_config(&cluster.ssh_targets())?;
        let last = self.state.recoveries.last();
        Ok(Recovered {
            from: from.name.clone(),
            members: self.state.known().members.into_iter().map(|node| node.name).collect(),
            configuration: last.map_or(1, |recovery| recovery.configuration),
            loses_nothing: last.is_none_or(|recovery| recovery.loses_nothing),
            unrevoked,
            revision,
            promoted: decided.iter().flat_map(|decided| decided.grants.described()).collect(),
            carried: decided.map(|PreparedRecovery { decision, last, .. }| RecoveredSlots {
                last,
                taken_over: decision.taken_over,
                empty: decision.empty,
            }),
        })
    }

    /// Reads a summary of a stopped node's log.
    fn survey(&self, node: &NodeSpec) -> Result<Remains, Failure> {
        Ok(self.cluster.host.survey(&NodePaths::of(node))?)
    }

    /// If the node `from` has a recovery file that it has not applied yet, returns the number of
    /// the membership configuration in that file.
    fn waiting_recovery(&self, from: &NodeSpec) -> Result<Option<u64>, Failure> {
        let files = [names::UNSAFE_RECOVERY.to_owned()];
        let wanted = Wanted { executable: None, files: &files };
        let found = self.cluster.host.find(&NodePaths::of(from), &wanted)?;
        let bytes = found.files.into_iter().flatten().next();
        let text = bytes.and_then(|bytes| String::from_utf8(bytes).ok());
        let recovery = text.and_then(|text| decode_recovery(&text).ok());
        Ok(recovery.map(|recovery| recovery.configuration.number.0))
    }

    /// Revokes the keys of the lost nodes. Returns the nodes whose key is not in the keys
    /// directory.
    fn revoke_lost(
        &self,
        issuer: &mut Issuer,
        on_step: StepCallback<'_>,
    ) -> Result<Vec<String>, Failure> {
        let mut unrevoked = Vec::new();
        for name in self.state.recoveries.iter().flat_map(|recovery| &recovery.lost) {
            if issuer.keys().node_keys(name)?.is_empty() {
                unrevoked.push(name.clone());
                continue;
            }
            let target = Target::Node(name.clone());
            if issuer.revoke(&target, "lost for ever", SystemTime::now())?.changed {
                on_step(&format!("revoke the key of {name}"))?;
            }
        }
        Ok(unrevoked)
    }

    fn send_recovery(&self, from: &NodeSpec, decision: &Decision) -> Result<(), Failure> {
        let text = encode_recovery(&decision.recovery).map_err(|error| {
            let hint = format!("no log was changed; {REPORT_DEFECT}");
            Failure::new(Code::Internal, error.to_string(), hint)
        })?;
        let host = &self.cluster.host;
        let paths = NodePaths::of(from);
        Ok(host.receive(&paths, names::UNSAFE_RECOVERY, 0o600, text.as_bytes())?)
    }

    /// Starts a survivor at its address from the inventory. If the cluster's membership lists a
    /// different address, the next deployment corrects the membership.
    fn start(&self, node: &NodeSpec) -> Result<(), Failure> {
        let cluster = self.cluster;
        let members = self.state.known().members;
        let moves = |node: &NodeSpec| {
            members.iter().any(|m| m.name == node.name && m.address != node.address())
        };
        if cluster.topology.nodes.iter().any(moves) {
            send_addresses(cluster, &[node]);
        }
        if moves(node) {
            install_settings(cluster, node, &settings(cluster, Some(&self.state), node)?)?;
        }
        self.replace_unsupported_binary(node)?;
        cluster.host.start(&NodePaths::of(node))?;
        Ok(())
    }

    /// Installs the binary that a deployment would install, if the node's binary is too old.
    fn replace_unsupported_binary(&self, node: &NodeSpec) -> Result<(), Failure> {
        let host = &self.cluster.host;
        let paths = NodePaths::of(node);
        // Compare with the running binary, because the desired one may be missing on this machine.
        let own = Wanted { executable: Some(&self.cluster.own_binary), files: &[] };
        let found = host.find(&paths, &own)?;
        if found.other_binary.is_some_and(|installed| is_too_old(&installed.version)) {
            let desired = self.cluster.executable(Some(&self.state), node);
            host.receive_executable(&paths, &desired)?;
        }
        Ok(())
    }

    /// Starts `from` and then the other survivors, which catch up from it. If the recovery raised
    /// the store's revision, returns the new revision.
    fn start_survivors(
        &self,
        from: &NodeSpec,
        survivors: &[&NodeSpec],
        decided: Option<&PreparedRecovery<'_>>,
        on_step: StepCallback<'_>,
    ) -> Result<Option<u64>, Failure> {
        let mut order = survivors.to_vec();
        order.sort_by_key(|node| node.name != from.name);
        let manager = NodeManager::of(self.cluster)?;
        for node in &order {
            if !self.cluster.is_running(node)? {
                on_step(&format!("{}: start", node.name))?;
                self.start(node)?;
            }
            manager.wait_responsive(&[node])?;
        }
        on_step("wait until the cluster serves requests")?;
        manager.wait_leader(&order, STOP_GRACE)?;
        let members = Membership::from(&self.state);
        for node in &order {
            let learner = members.member(&node.name).is_some_and(|member| member.has("learner"));
            manager.wait_caught_up(&NodeSpec { learner, ..(*node).clone() })?;
        }
        let responses = manager.client.query(&order, QUERY_TIMEOUT);

        // Check whether the revision has really jumped. A cluster at an old version ignores the
        // jump, and may have raised its version since. If an earlier run chose the revision, its
        // value is unknown here. A jump is then recognised by a revision above the last chosen
        // slot.
        let jumped = responses.values().flatten().filter_map(|status| {
            let least = decided.map_or(Some(status.chosen_slot + 1), |decided| decided.revision)?;
            status.revision.filter(|revision| *revision >= least)
        });
        let revision = jumped.max();

        // Verify that the new configuration contains only survivors.
        let reported = Membership::reported(&responses);
        let mut reported = reported.into_iter().flat_map(|reported| reported.members);
        match reported.find(|member| survivors.iter().all(|node| node.name != member.name)) {
            None => Ok(revision),
            Some(member) => {
                let message = format!("the survivors still count {} as a member", member.name);
                let hint = ctl_hint!("see {} and {}, and recover again", "status", "logs");
                Err(Failure::new(Code::Internal, message, hint))
            }
        }
    }
}

/// An unfinished recovery from an earlier run.
struct UnfinishedRecovery {
    recovery: RecoveryRecord,
    /// True if this run continues the recovery. False if a new recovery replaces it because another
    /// node has been lost.
    is_continued: bool,
}

/// Returns the unfinished recovery, if any. `from` must be the survivor from which that recovery
/// started, unless that survivor is now lost too. Recovering from two different survivors could
/// make their logs diverge.
fn unfinished_recovery(
    state: &mut ClusterState,
    from: &str,
    lost: &[String],
) -> Result<Option<UnfinishedRecovery>, Failure> {
    let Some(open) = state.recoveries.iter_mut().find(|recovery| !recovery.done) else {
        return Ok(None);
    };
    let recovery = open.clone();
    let has_new_losses = lost.iter().any(|name| !open.lost.contains(name));
    if open.from == from && !has_new_losses {
        return Ok(Some(UnfinishedRecovery { recovery, is_continued: true }));
    }
    if has_new_losses && (open.from == from || lost.contains(&open.from)) {
        // This change is saved later, together with the new recovery's record.
        open.done = true;
        return Ok(Some(UnfinishedRecovery { recovery, is_continued: false }));
    }

    let names = open.lost.join(",");
    let from = &open.from;
    let at = &open.at;
    let message =
        format!("a recovery from {from} without {names} started at {at} and is unfinished");
    let lost = if names.is_empty() { String::new() } else { format!(" --lost {names}") };
    let hint = ctl_hint!(
        "continue it: {}; if {from} is lost as well, add it to --lost",
        "recover --from {from}{lost} --confirm" + state.cluster
    );
    Err(Failure::new(Code::BadSettings, message, hint))
}

/// Records the lost nodes and the new configuration in `state`. An earlier attempt at the same
/// recovery may have been interrupted before it changed any node's log. In that case, the record of
/// that attempt is replaced.
fn record_recovery(
    state: &mut ClusterState,
    begun: Option<UnfinishedRecovery>,
    from: &str,
    lost: &[String],
    decision: &Decision,
) {
    let configuration = &decision.recovery.configuration;
    let size = |size: usize| u16::try_from(size).unwrap_or(u16::MAX);
    let voters = configuration.members().values().filter(|m| m.roles.acceptor.is_some());
    let mut recovery = RecoveryRecord {
        configuration: configuration.number.0,
        from: from.to_owned(),
        lost: lost.to_vec(),
        at: humantime::format_rfc3339_seconds(SystemTime::now()).to_string(),
        acceptors: voters.map(|member| member.name.clone()).collect(),
        phase1: size(configuration.quorums().phase1()),
        phase2: size(configuration.quorums().phase2()),
        loses_nothing: decision.loses_nothing,
        done: false,
    };
    if let Some(before) = begun {
        recovery.loses_nothing &= before.recovery.loses_nothing;
        if before.is_continued {
            recovery.lost = before.recovery.lost;
            state.recoveries.retain(|known| known.done);
        }
    }
    state.recoveries.push(recovery);
    state.record_members(configuration.into());
}

/// Builds the error for survivors' logs from which no recovery can be planned.
fn undecided(why: String) -> Failure {
    let preview = ctl_hint!("{} without --confirm shows what each survivor holds", "recover");
    let hint = ctl_hint!("{preview}; {} starts the stopped survivors unchanged", "deploy");
    Failure::new(Code::BadSettings, why, hint)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::planner::tests::{state, three_nodes};

    pub(super) fn names(names: &[&str]) -> Vec<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    /// Returns a state with an unfinished recovery from n1, in which n3 is lost.
    pub(super) fn open() -> ClusterState {
        let mut state = state(&three_nodes(), &[]);
        state.recoveries.push(RecoveryRecord {
            configuration: 2,
            from: "n1".to_owned(),
            lost: names(&["n3"]),
            at: "then".to_owned(),
            acceptors: names(&["n1", "n2"]),
            phase1: 2,
            phase2: 2,
            loses_nothing: true,
            done: false,
        });
        state
    }

    #[test]
    fn an_unfinished_recovery_continues_only_from_the_same_log() {
        let is_continued = |from: &str, lost: &[&str]| {
            let mut state = open();
            let begun = unfinished_recovery(&mut state, from, &names(lost));
            let done = state.recoveries[0].done;
            begun.map(|begun| (begun.map(|begun| begun.is_continued), done))
        };
        assert_eq!(is_continued("n1", &["n3"]).ok(), Some((Some(true), false)));
        // Another survivor has been lost in the meantime.
        assert_eq!(is_continued("n1", &["n3", "n2"]).ok(), Some((Some(false), true)));
        assert_eq!(is_continued("n1", &["n2"]).ok(), Some((Some(false), true)));
        // The source node n1 has been lost.
        assert_eq!(is_continued("n2", &["n1", "n3"]).ok(), Some((Some(false), true)));
        // Switching to n2 is refused while n1 still exists.
        let refused = is_continued("n2", &["n3"]).unwrap_err();
        assert!(refused.message.contains("from n1 without n3 started at then"), "{refused:?}");
        assert!(refused.hint.contains("--from n1 --lost n3 --confirm c"), "{refused:?}");
        let mut settled = open();
        settled.recoveries[0].done = true;
        assert!(
            unfinished_recovery(&mut settled, "n2", &names(&["n3"]))
                .is_ok_and(|begun| begun.is_none())
        );
    }
}
