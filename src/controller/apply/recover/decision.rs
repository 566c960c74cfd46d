//! Prepares a recovery from quorum loss: stops the surviving nodes, reads their logs, and builds
//! the recovery file that one survivor applies at startup.
//!
//! As many checks as possible run before any survivor is stopped.

use super::inspect::{Survivors, decide};
use super::roles::{LogExtent, RoleGrants, with_store};
use super::survivors::{Decision, as_logged, by_progress, newest_logged};
use super::{Recovery, UnfinishedRecovery};
use crate::apply::deploy::revisions::next_revision;
use crate::apply::nodes::NodeManager;
use crate::apply::nodes::stop::halt;
use crate::apply::rotation::commands::KeyManager;
use crate::desired::NodeSpec;
use crate::facts::cluster::StepCallback;
use crate::facts::observe::client::QUERY_TIMEOUT;
use crate::facts::state::{ClusterState, RecoveryRecord};
use crate::host::Halt;
use crate::host::remains::Remains;
use crate::host::wait::in_parallel;
use paxos_ssh_core::codec::marks::revision_jump;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::members::unsafe_recovery::known_chosen;
use paxos_ssh_core::paxos::message::{Entry, Payload};
use paxos_ssh_interface::command::show::report::StatusReport;
use paxos_ssh_interface::wire::build::{COORDINATION_VERSION, SNAPSHOTS_VERSION};
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::SystemTime;

/// The contents of the recovery file, and the survivor (`from`) that will apply it.
pub(super) struct PreparedRecovery<'a> {
    pub(super) from: &'a NodeSpec,
    pub(super) decision: Decision,
    pub(super) grants: RoleGrants,
    /// The last slot recovered from the survivors' logs.
    pub(super) last: u64,
    /// The revision to which the recovery tells the store to jump.
    pub(super) revision: Option<u64>,
}

/// The cluster version and revision of the surviving key-value store that is furthest ahead.
#[derive(Clone, Copy)]
struct StoreSummary {
    version: u16,
    revision: u64,
}

impl<'a> Recovery<'a> {
    /// Builds the contents of the recovery file. `from` is the survivor that is to apply the file.
    /// Returns `None` if an earlier run already delivered the file to that survivor, whether or not
    /// the survivor has applied it.
    pub(super) fn decision(
        &self,
        begun: Option<&UnfinishedRecovery>,
        seen: &Survivors<'a>,
        mut from: &'a NodeSpec,
        on_step: StepCallback<'_>,
    ) -> Result<Option<PreparedRecovery<'a>>, Failure> {
        // The unfinished recovery that this run continues, if any.
        let continued = begun.filter(|begun| begun.is_continued).map(|begun| &begun.recovery);
        // The configuration number in a recovery file that `from` has not applied yet.
        let pending_configuration = self.waiting_recovery(from)?;
        if continued.is_some_and(|record| pending_configuration == Some(record.configuration)) {
            // The recovery file is applied only at startup, so stop the node if it is running.
            halt(self.cluster, &[from], Halt::Gently)?;
            return Ok(None);
        }

        // Try the decision before any survivor is stopped, so that a hopeless recovery fails early.
        // The logs of running nodes are estimated from their status, so all of them must have
        // responded.
        let has_dry_run = seen.unresponsive.is_empty() && continued.is_none();
        if has_dry_run {
            decide(&seen.state, &seen.held, &seen.extents, &from.name, self.lost)?;
        }
        let stored = self.stored(seen, on_step)?;
        let revision = self.revision_to_continue_at(stored, seen)?;

        let held = self.stop_and_read(&seen.nodes, on_step)?;
        // If `from` has applied the recovery file of an earlier run, its log contains that file's
        // configuration or a later one.
        let is_applied = |record: &RecoveryRecord| {
            held.get(&from.name).is_some_and(|log| log.configuration >= record.configuration)
        };
        if continued.is_some_and(is_applied) {
            return Ok(None);
        }
        let state = as_logged(&self.state, &held);
        let extents =
            held.iter().map(|(name, log)| (name.clone(), LogExtent::of_log(log))).collect();
        let mut decided = decide(&state, &held, &extents, &from.name, self.lost);
        if decided.is_err() && has_dry_run && begun.is_none() {
            // The logs may have advanced since the operator chose `from`. Use the survivor that is
            // now furthest ahead.
            from = self.cluster.known_node(&by_progress(&state, &held)[0])?;
            decided = decide(&state, &held, &extents, &from.name, self.lost);
        }
        let (mut decision, grants) = decided?;
        if grants.is_new_voter {
            must_allow_new_voter(from, stored, seen)?;
        }

        let last = decision.recovery.last.0;
        list_removed(&mut decision, &state, &held, stored);
        // Append a chosen entry that makes the store jump to the new revision.
        if let Some(revision) = revision {
            let recovery = &mut decision.recovery;
            let entry =
                Entry { payload: Payload::Command(revision_jump(revision)), ..Entry::noop() };
            recovery.last = recovery.last.next();
            recovery.votes.push(known_chosen(recovery.last, Arc::new(entry)));
        }
        Ok(Some(PreparedRecovery { from, decision, grants, last, revision }))
    }

    /// Stops the survivors, and returns a summary of each one's log.
    fn stop_and_read(
        &self,
        nodes: &[&NodeSpec],
        on_step: StepCallback<'_>,
    ) -> Result<BTreeMap<String, Remains>, Failure> {
        let names: Vec<&str> = nodes.iter().map(|node| node.name.as_str()).collect();
        on_step(&format!("stop the survivors: {}", names.join(", ")))?;
        halt(self.cluster, nodes, Halt::Gently)?;
        on_step("read their logs")?;
        let read = nodes.iter().zip(in_parallel(nodes, |node| self.survey(node)));
        read.map(|(node, remains)| Ok((node.name.clone(), remains?))).collect()
    }

    /// Returns the cluster version and revision of the surviving store that is furthest ahead.
    ///
    /// Only a running node can report these values, so the node with that store is started if
    /// necessary. The exception is a node with a pending recovery file, because starting it would
    /// apply the file. The result is then `None`.
    fn stored(
        &self,
        seen: &Survivors<'a>,
        on_step: StepCallback<'_>,
    ) -> Result<Option<StoreSummary>, Failure> {
        let summary_of = |status: &StatusReport| {
            Some(StoreSummary { version: status.cluster_version?, revision: status.revision? })
        };
        let stores = with_store(&seen.state, &seen.extents);
        let best = stores.max_by_key(|(name, store)| (store.chosen, seen.running.contains(name)));
        let Some((name, _)) = best else { return Ok(None) };
        let node = self.cluster.known_node(name)?;
        if seen.running.contains(name) || self.waiting_recovery(node)?.is_some() {
            return Ok(seen
                .responses
                .get(name)
                .and_then(|response| summary_of(response.as_ref().ok()?)));
        }
        on_step(&format!("{name}: start, to read the revision of its store"))?;
        self.start(node)?;
        let manager = NodeManager::of(self.cluster)?;
        manager.wait_responsive(&[node])?;
        Ok(manager.client.query(&[node], QUERY_TIMEOUT).values().flatten().find_map(summary_of))
    }

    /// Returns the revision at which the store should continue after the recovery. The recovery
    /// appends a log entry that makes the store jump to this revision, so that the revisions of
    /// lost writes are not reused.
    ///
    /// Returns `None` if the cluster version is known to be too old to support the jump. If the
    /// version is unknown, the jump is attempted anyway, because an old cluster simply ignores the
    /// entry.
    fn revision_to_continue_at(
        &self,
        stored: Option<StoreSummary>,
        seen: &Survivors<'_>,
    ) -> Result<Option<u64>, Failure> {
        if let Some(StoreSummary { version, .. }) = stored
            && version < COORDINATION_VERSION
        {
            let message =
                format!("cluster version {version} cannot skip revisions; no log was changed");
            let hint = "recover without --revision";
            return self.revision.map_or(Ok(None), |_| Err(Failure::usage(message, hint)));
        }
        if self.revision.is_none() {
            KeyManager::of(self.cluster).must_agree_on_time()?;
        }
        // If no store survives, the last revision is unknown. Estimate it by assuming that every
        // chosen slot created a revision.
        let slots = || seen.extents.values().map(|extent| extent.chosen).max().unwrap_or(0);
        let last_revision = stored.map_or_else(slots, |store| store.revision);
        next_revision(self.revision, last_revision, SystemTime::now()).map(Some)
    }
}

/// Fails if the log is at a cluster version that does not allow `node` to become a voter. The
/// version cannot be raised first, because that needs a quorum.
fn must_allow_new_voter(
    node: &NodeSpec,
    stored: Option<StoreSummary>,
    seen: &Survivors<'_>,
) -> Result<(), Failure> {
    if stored.is_none_or(|stored| stored.version >= SNAPSHOTS_VERSION) {
        return Ok(());
    }
    let message = format!(
        "{} would have to become a new voter, but the cluster version is too old for that; no log \
         was changed",
        node.name
    );
    let stopped = Survivors { running: Vec::new(), ..seen.clone() };
    Err(Failure::new(Code::BadSettings, message, stopped.restore_hint()))
}

/// Fills in the new configuration's list of removed node IDs, if the cluster version supports that
/// list. The list gets the lost nodes and the nodes that were removed earlier.
fn list_removed(
    decision: &mut Decision,
    state: &ClusterState,
    held: &BTreeMap<String, Remains>,
    stored: Option<StoreSummary>,
) {
    let before = newest_logged(held).map(|newest| newest.removed().clone()).unwrap_or_default();
    if !before.is_empty() || stored.is_some_and(|stored| stored.version >= COORDINATION_VERSION) {
        // Passing all nodes is correct, because `with_removed` ignores those that are still
        // members.
        let removed = before.into_iter().chain(state.nodes.iter().map(|node| NodeId(node.id)));
        let recovery = &mut decision.recovery;
        recovery.configuration = recovery.configuration.clone().with_removed(removed);
    }
}
