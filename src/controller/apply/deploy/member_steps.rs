//! Carries out the steps that change the members of a running cluster.
//!
//! Each step first checks the current state, so an interrupted step can be repeated. A failed step
//! ends the deployment, and a later run continues from there. If a new node has failed to join, the
//! deployment does not remove any existing member.

use super::{Deployer, merge_failures, start};
use crate::apply::nodes::exclusive::ClusterLock;
use crate::apply::nodes::guard::Disruption;
use crate::apply::nodes::stop::stop_node;
use crate::apply::rotation::commands::{KeyManager, Signing};
use crate::desired::NodeSpec;
use crate::facts::cluster::{Cluster, StepCallback};
use crate::facts::found::NodeFacts;
use crate::facts::observe::membership::newest;
use crate::facts::placement::host_records::{forget_host, recorded_paths, state_if_owned};
use crate::host::found::FileState;
use crate::host::wait::in_parallel;
use crate::host::{NodePaths, names};
use crate::keys::KeysError;
use crate::keys::files::{make_directory, write_text};
use crate::keys::issued::Target;
use crate::plan::scale::set_voters;
use paxos_ssh_core::paxos::ballot::VoterGeneration;
use paxos_ssh_interface::command::show::report::MemberReport;
use paxos_ssh_interface::transport::pki::certify::public_line;
use paxos_ssh_interface::wire::error::{Code, Failure, REPORT_DEFECT};
use std::time::SystemTime;

/// The file in which a node's old public key is saved after the node has lost its disk. The file is
/// written only if the key cannot be revoked at once. The operator passes it to `keys revoke`
/// later.
const LOST_KEY: &str = "lost_key.pub";

impl Deployer<'_> {
    /// Removes `name` from the membership. Refuses to do so if a step has failed on any node.
    pub(super) fn remove_member(&mut self, name: &str) -> Result<(), Failure> {
        if let Some((node, Failure { code, message, hint, .. })) = self.failed.first_key_value() {
            let message =
                format!("{name} stays a member, because a step failed on {node}: {message}");
            return Err(Failure::new(*code, message, hint.clone()));
        }
        // Record the key now, for its later revocation. After the removal, the nodes no longer
        // report which key belongs to this name.
        if let Some(key) = self.facts.unrevoked.get(name) {
            self.issuer.record_node_key(name, key)?;
        }
        self.manager()?.remove(name)
    }

    /// Revokes the keys of nodes that lost their disks, because a lost disk holds the node's
    /// private key. A revocation must be signed with the cluster's root key. If that key is
    /// unavailable, prints the command for the operator to run later.
    pub(super) fn revoke_lost_keys(
        &mut self,
        nodes: &[&NodeSpec],
        on_step: StepCallback<'_>,
    ) -> Result<(), Failure> {
        for name in nodes.iter().map(|node| &node.name) {
            let is_lost = |found: &NodeFacts| {
                self.facts.needs_join(name, found) && found.keys == FileState::Absent
            };
            if !self.facts.nodes.get(name).is_some_and(is_lost)
                || self.issuer.keys().unrevoked_key(name).is_none()
            {
                continue;
            }
            if self.issuer.prepare(Signing::Bundle).is_ok() {
                let keys = Target::Node(name.clone());
                self.issuer.revoke(&keys, "lost with its log", SystemTime::now())?;
            } else {
                let kept = self.set_key_aside(name)?;
                let until = ctl_hint!("until: {}", "keys revoke {kept}");
                on_step(&format!("{name}: its lost key stays valid {until}"))?;
            }
        }
        Ok(())
    }

    /// Revokes the key of a node that has been removed, and delivers the revocation. Without the
    /// root key, prints the command for the operator to run later.
    pub(super) fn revoke_removed(
        &mut self,
        name: &str,
        on_step: StepCallback<'_>,
    ) -> Result<(), Failure> {
        self.manager()?.wait_until_durable()?;
        if self.issuer.prepare(Signing::Bundle).is_err() {
            let kept = self.set_key_aside(name)?;
            let until = ctl_hint!("until you run, with the root key: {}", "keys revoke {kept}");
            return on_step(&format!("warning: the key of {name} stays valid {until}"));
        }
        let keys = Target::Node(name.to_owned());
        self.issuer.revoke(&keys, "removed from the cluster", SystemTime::now())?;
        // The plan already reports the unreachable hosts. Their nodes get the bundle from the log.
        let mut reachable = Vec::from_iter(&self.cluster.topology.nodes);
        reachable.retain(|node| {
            self.facts.nodes.get(&node.name).is_some_and(|found| found.unreachable.is_none())
        });
        let manager = KeyManager::of(self.cluster);
        let keys = self.issuer.keys();
        let delivered = in_parallel(&reachable, |node| manager.deliver_to(keys, node, None, false));
        self.faults.extend(delivered.into_iter().filter_map(Result::err).map(Failure::from));
        self.publish_bundle(on_step)
    }

    /// Copies a node's public key to [`LOST_KEY`], and returns that path, quoted for a shell. A
    /// later revocation must not use the node's name, which a new member may have by then.
    fn set_key_aside(&self, name: &str) -> Result<String, Failure> {
        let keys = self.issuer.keys();
        let key = keys.unrevoked_key(name).ok_or_else(|| KeysError::NotIssued(name.to_owned()))?;
        let kept = keys.node_path(name, LOST_KEY);
        make_directory(&keys.node_path(name, ""))?;
        write_text(&kept, &public_line(&key))?;
        Ok(shell_words::quote(&kept.to_string_lossy()).into_owned())
    }

    /// Starts a joining node. A node without a log first gets a genesis file, which tells it to
    /// create an empty log for this cluster.
    pub(super) fn start_new(&mut self, node: &NodeSpec) -> Result<(), Failure> {
        let cluster = self.cluster;
        let paths = NodePaths::of(node);
        let found = cluster.inspect(node)?;
        if !found.log && !found.genesis {
            if found.running.is_some() {
                // The node is running although its log was deleted, so the process is still writing
                // to deleted files. Stop it first.
                self.manager()?.must_spare(&node.name, Disruption::Replace)?;
                stop_node(cluster, &paths)?;
            }
            let state = self.state.as_ref().ok_or_else(|| {
                let message = "cannot add a node before the cluster is created";
                Failure::new(Code::Internal, message, REPORT_DEFECT)
            })?;
            // Every vote carries a voter generation, which is the ID of the acceptor's log. Give
            // the new log a new random ID, so that the cluster cannot mistake it for the node's
            // previous log, whose votes are lost.
            let generation = node.acceptor.then(|| VoterGeneration(rand::random()));
            let text = state.genesis_text(generation, None)?;
            cluster.host.receive(&paths, names::GENESIS, 0o600, text.as_bytes())?;
        }
        start(cluster, node)
    }

    /// Stops a node that was removed from the cluster. First waits until a quorum of the remaining
    /// acceptors has stored every entry that has been chosen so far.
    ///
    /// With `purge`, also waits for the remaining learners to catch up, and then deletes the node's
    /// data.
    pub(super) fn retire(&mut self, name: &str, purge: bool) -> Result<(), Failure> {
        self.manager()?.wait_until_durable()?;
        if purge {
            self.manager()?.wait_until_stored(name)?;
        }
        let cluster = self.cluster;
        let Some(paths) = recorded_paths(cluster, name) else { return Ok(()) };
        // Check that the directory still belongs to the removed node, because this deployment may
        // have reused it for another node.
        let is_there = state_if_owned(cluster, &paths)?.is_some();
        if is_there {
            stop_node(cluster, &paths)?;
        }
        if is_there && purge {
            cluster.host.remove(&paths)?;
        }
        if purge {
            forget_host(cluster, name);
        }
        Ok(())
    }

    /// Saves the current membership in the state file. A later deployment uses this copy if it
    /// cannot query any running node.
    pub(super) fn remember_members(&mut self) -> Result<(), Failure> {
        let responses = self.manager()?.query_all();
        let (Some(status), Some(state)) = (newest(&responses), &mut self.state) else {
            return Ok(());
        };
        // Later commands connect to the saved addresses. So save the report only if each address is
        // either saved already, or confirmed by the inventory or by most nodes.
        let recorded = state.known().members;
        let is_credible = |member: &MemberReport| {
            recorded.iter().any(|it| it.name == member.name && it.address == member.address)
                || self.cluster.may_contact(&member.name, &member.address, &responses)
        };
        if status.members.iter().all(is_credible) && state.record_members(status.into()) {
            state.save(&self.cluster.keys_dir)?;
        }
        Ok(())
    }
}

/// Saves the desired number of voters in the state file and on the hosts.
pub fn save_voters(cluster: &Cluster, voters: usize) -> Result<(), Failure> {
    // Keeps another controller from writing the state at the same time.
    let _lock = cluster.open_or_make_keys()?;
    let mut state = cluster.deployed_state()?;
    set_voters(&mut state, &cluster.topology, voters);
    let _exclusive = ClusterLock::of_installed(cluster, "scale", false)?;
    state.save(&cluster.keys_dir)?;
    let errors = cluster.write_voters(state.voters).into_iter().map(Failure::from);
    merge_failures(errors.collect()).map_or(Ok(()), Err)
}
