//! Executes a deployment plan step by step. Every step is idempotent, and every wait has a
//! deadline.
//!
//! If `paxos-ctl` dies at any point, the next run can continue, because files are written
//! atomically and in a fixed order. To create a cluster, `paxos-ctl` first saves its local state
//! file. Next, it sends each node a genesis file, from which the node creates its log. It records
//! that delivery in the state file, and only then starts the node.
//!
//! * `preconditions` refuses a plan if another operator has changed the cluster since it was made.
//! * `member_steps` changes the membership, using `member_requests`. `moving` changes addresses.
//! * `upgrade` changes the binary, `replaced` saves the old binary, and `raise` raises the cluster
//!   version.
//! * [`restore`] creates a cluster from a backup, and `revisions` picks its first revision.
//! * `sidecars` deploys the sidecars, and `reconcile` and `applications` support the Helm chart.
//! * `sidecar_control` stops and starts sidecars without deploying anything.
//! * [`destroy`] deletes the cluster, after the safety checks in `destroy_check`.

pub mod applications;
pub mod destroy;
pub(crate) mod destroy_check;
mod member_requests;
pub mod member_steps;
pub(crate) mod moving;
mod preconditions;
pub mod raise;
pub mod reconcile;
pub mod replaced;
pub mod restore;
pub mod revisions;
pub mod sidecar_control;
pub(crate) mod sidecars;
pub mod upgrade;

use super::nodes::NodeManager;
use super::nodes::exclusive::ClusterLock;
use super::rotation::commands::KeyManager;
use super::rotation::delivery::{Delivered, DeliveryState};
use crate::desired::NodeSpec;
use crate::facts::access::look_up;
use crate::facts::cluster::{Cluster, StepCallback};
use crate::facts::found::Facts;
use crate::facts::placement::homes::record_directories;
use crate::facts::placement::host_records::record_hosts;
use crate::facts::sidecar_files::certificates_found;
use crate::facts::sidecars::Sidecar;
use crate::facts::state::ClusterState;
use crate::host::wait::in_parallel;
use crate::host::{NodePaths, names};
use crate::keys::{Issuer, KeyFile};
use crate::plan::Blocker;
use crate::plan::access::{Access, resolve_accounts};
use crate::plan::first_raise::first_version;
use crate::plan::step::{Action, Plan, SidecarAction, Step};
use paxos_ssh_core::paxos::members::change::MemberChange;
use paxos_ssh_interface::transport::pki::{identity, logins};
use paxos_ssh_interface::wire::error::{Code, Failure, REPORT_DEFECT};
use rand::RngExt;
use restore::send_backup;
use revisions::next_revision;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

/// A deployment under way.
pub struct Deployer<'a> {
    pub(crate) cluster: &'a Cluster,
    plan: &'a Plan,
    /// The observed state of the hosts, from which the plan was computed.
    pub(crate) facts: &'a Facts,
    pub(crate) issuer: Issuer,
    pub(crate) state: Option<ClusterState>,
    /// Queries the nodes. Created on first use, because it needs the operator's certificate, which
    /// an earlier step may issue.
    manager: Option<NodeManager<'a>>,
    /// Nodes for which a step failed, with the error. Later steps skip these nodes.
    pub(crate) failed: BTreeMap<String, Failure>,
    /// Failures that are reported at the end and do not affect other steps.
    faults: Vec<Failure>,
    /// Nodes that were restarted at their new addresses.
    pub(crate) moved: BTreeSet<String>,
    /// The sidecars by name, with the changes that earlier steps have made to their records.
    sidecars: BTreeMap<String, Sidecar>,
    /// The revision at which a restored cluster should continue, if the operator specified it.
    revision: Option<u64>,
}

/// Executes the plan and returns the path of the generated ssh_config. The hosts are locked
/// meanwhile, and each lock records `what`, the name of the running command. `revision` optionally
/// sets the first revision of a cluster restored from a backup.
///
/// Fails without changing anything if another controller has locked the hosts, or has changed them
/// since the facts were gathered. A failed step aborts the run if later steps depend on it. Other
/// failures are reported at the end.
pub fn apply(
    cluster: &Cluster,
    what: &str,
    plan: &Plan,
    facts: &Facts,
    revision: Option<u64>,
    on_step: StepCallback<'_>,
) -> Result<PathBuf, Failure> {
    if let Some(blocker) = plan.fatal_blocker() {
        return Err(blocker.to_failure());
    }

    let mut steps = plan.steps.as_slice();
    if let Some(step) = plan.steps.first()
        && step.action == Action::CreateKeys
    {
        on_step(&step.to_string())?;
        steps = &steps[1..];
    }
    // All other steps need the keys, so create them if necessary and lock them for the whole run.
    let mut issuer = cluster.open_or_make_keys()?;
    let mut has_unrecorded = false;
    if facts.catch_up.as_ref().is_some_and(|it| it.stuck.is_none()) {
        let report = KeyManager::of(cluster).catch_up(&mut issuer)?;
        let sidecars = facts.sidecars.iter().flatten().map(|it| &it.found);
        issuer.merge_certificates(certificates_found(sidecars))?;
        has_unrecorded = report.records.lack_any_of(issuer.keys())?;
    }
    let signs = |step: &Step| {
        matches!(step.action, Action::Certify | Action::IssueOperator)
            || matches!(step.of_sidecar(), Some((_, SidecarAction::Certify(_))))
    };
    if steps.iter().any(signs) {
        KeyManager::of(cluster).must_agree_on_time()?;
    }
    // Ask for passphrases now, so that the hosts do not stay locked while the operator types.
    issuer.prepare_to_deploy(cluster, plan)?;

    let exclusive = if plan.steps.iter().any(changes_nodes) {
        Some(ClusterLock::of_all(cluster, what)?)
    } else if !plan.steps.is_empty() || has_unrecorded {
        // Lock the nodes' hosts anyway, because sidecars have no locks of their own.
        Some(ClusterLock::of_installed(cluster, what, false)?)
    } else {
        None
    };
    let state = cluster.state()?;
    if state != facts.state {
        return Err(stale_plan_error());
    }

    let mut deployer = Deployer {
        cluster,
        plan,
        facts,
        issuer,
        state,
        manager: None,
        failed: BTreeMap::new(),
        faults: Vec::new(),
        moved: BTreeSet::new(),
        sidecars: BTreeMap::new(),
        revision,
    };
    let result = deployer.execute(steps, exclusive.as_ref(), on_step);
    // Even if the run was aborted, also report the nodes that failed earlier.
    let fatal = result.as_ref().err().cloned();
    let blockers = plan.blockers.iter().map(Blocker::to_failure);
    let failures = fatal.into_iter().chain(blockers).chain(deployer.failed.into_values());
    merge_failures(failures.chain(deployer.faults).collect()).map_or(result, Err)
}

/// Returns whether a step changes the nodes, and therefore needs the locks of all hosts. The other
/// steps may withdraw a sidecar's access, so they must work even if a full disk prevents locking a
/// host.
fn changes_nodes(step: &Step) -> bool {
    step.of_sidecar().is_none() && step.action != Action::SendAddresses
}

/// Splits `steps` before the first step that satisfies `is_first`.
fn split_before(steps: &[Step], is_first: impl Fn(&Step) -> bool) -> (&[Step], &[Step]) {
    steps.split_at(steps.iter().position(is_first).unwrap_or(steps.len()))
}

fn stale_plan_error() -> Failure {
    let message = "another paxos-ctl changed the cluster since the plan was made";
    Failure::new(Code::Busy, message, "review the new plan, and deploy again")
}

/// Merges several failures into a single failure that has the code of the first.
pub fn merge_failures(failures: Vec<Failure>) -> Option<Failure> {
    let code = failures.first()?.code;
    let join =
        |part: fn(&Failure) -> &str| failures.iter().map(part).collect::<Vec<_>>().join("\n");
    Some(Failure::new(code, join(|failure| &failure.message), join(|failure| &failure.hint)))
}

impl<'a> Deployer<'a> {
    /// Executes `steps` in this order: uploads, installations, the steps that need connected nodes,
    /// and sidecars. After the uploads, checks that the plan is still current. Returns the path of
    /// the generated ssh_config.
    fn execute(
        &mut self,
        steps: &[Step],
        exclusive: Option<&ClusterLock>,
        on_step: StepCallback<'_>,
    ) -> Result<PathBuf, Failure> {
        let (uploads, rest) = split_before(steps, |step| step.action != Action::SendProgram);
        let (node_steps, sidecar_steps) = split_before(rest, |step| step.of_sidecar().is_some());
        self.execute_steps(uploads, on_step)?;

        let remaining = Vec::from_iter(node_steps.iter().filter_map(|it| self.without_failed(it)));
        if remaining.iter().any(changes_nodes)
            && let Some(exclusive) = exclusive
        {
            // Now that the `paxos` binary has been sent, lock the new hosts too. A host cannot be
            // locked without that binary.
            exclusive.extend()?;
        }
        if !remaining.is_empty() || !sidecar_steps.is_empty() {
            self.check_plan(steps)?;
        }

        let (installations, later) = split_before(node_steps, |step| step.action.needs_links());
        self.execute_steps(installations, on_step)?;
        if !later.is_empty() {
            // Record the locations before nodes start, in case this run does not finish.
            record_directories(self.cluster);
            record_hosts(self.cluster);
            self.execute_steps(later, on_step)?;
        }
        self.record_version(self.facts.version)?;
        if self.facts.reported.is_some() {
            self.remember_members()?;
        }

        // Publish the trust bundle if it was merged with the hosts' bundle, or if a new cluster
        // starts with revocations. Detect the second case from the bundle, and not from an
        // `InheritRevocations` step. A resumed restore has no such step if the interrupted run has
        // already added the revocations to the bundle.
        let is_restored = self.state.as_ref().is_some_and(|state| state.backup.is_some());
        let is_new = is_restored || self.facts.state.is_none();
        let has_revocations = !self.issuer.keys().trust_bundle().revocations.is_empty();
        let merges = steps.iter().any(|it| matches!(it.action, Action::Merge(_)));
        let has_inherited = is_new && has_revocations;
        if has_inherited && let Ok(manager) = self.manager() {
            // A resumed run has no step that waits for the nodes which are already starting.
            manager.wait_for_quorum();
        }
        if merges || has_inherited {
            self.publish_bundle(on_step)?;
        }

        record_directories(self.cluster);
        record_hosts(self.cluster);
        let ssh_config = self.issuer.write_ssh_config(&self.cluster.ssh_targets())?;
        if exclusive.is_some() {
            KeyManager::of(self.cluster).record_on_hosts(self.issuer.keys(), on_step)?;
        }
        // A new host must learn the number of voters. The file is only a fallback on any one host.
        if let Some(limit) = self.facts.voters_on_hosts.or(self.facts.voter_limit().map(Some)) {
            self.cluster.write_voters(limit);
        }
        self.record_sidecars()?;
        self.deploy_sidecars(sidecar_steps, on_step)?;
        Ok(ssh_config)
    }

    /// Returns the step without the nodes that have failed, or `None` if the step must be skipped.
    fn without_failed(&self, step: &Step) -> Option<Step> {
        // A failed node still gets the addresses, because it may be running and must then find the
        // other members.
        let needs_addresses = |name: &&String| {
            step.action == Action::SendAddresses
                && self.facts.nodes.get(*name).is_some_and(|it| it.log || it.genesis_waiting)
        };
        step.without(&Vec::from_iter(self.failed.keys().filter(|name| !needs_addresses(name))))
    }

    fn execute_steps(&mut self, steps: &[Step], on_step: StepCallback<'_>) -> Result<(), Failure> {
        for step in steps {
            let Some(step) = self.without_failed(step) else { continue };
            on_step(&step.to_string())?;
            for (node, outcome) in step.nodes.iter().zip(self.execute_step(&step, on_step)?) {
                let Err(failure) = outcome else { continue };
                let given_up = format!("{node}: given up: {}", failure.message);
                self.failed.insert(node.clone(), failure);
                on_step(&given_up)?;
            }
            if step.action.changes_members() {
                self.remember_members()?;
            }
        }
        Ok(())
    }

    /// Executes a step. For some kinds of step, the deployment can continue without the nodes on
    /// which the step fails. The result then has one outcome for each node. For the other kinds, it
    /// is empty.
    ///
    /// An `Err` from a node's step stops the whole deployment. For example, after a failed restart,
    /// the next node must not be stopped. `deploy_sidecars` handles the errors of sidecars.
    #[deny(clippy::wildcard_enum_match_arm, reason = "every kind of step must be executed")]
    fn execute_step(
        &mut self,
        step: &Step,
        on_step: StepCallback<'_>,
    ) -> Result<Vec<Result<(), Failure>>, Failure> {
        let cluster = self.cluster;
        // The steps that remove a node use `names`, because that node is not in the inventory.
        let mut names = step.nodes.iter();
        let nodes = Vec::from_iter(names.clone().filter_map(|name| cluster.topology.node(name)));
        let mut each = nodes.iter();
        let mut outcomes = Vec::new();
        match &step.action {
            // `apply` has created the keys by opening them.
            Action::CreateKeys => {}
            Action::SendProgram => {
                let facts = self.facts;
                outcomes = in_parallel(&nodes, |node| {
                    let source = facts.executable(cluster, node);
                    Ok(cluster.host.receive_executable(&NodePaths::of(node), &source)?)
                });
            }
            Action::Merge(_) => self.issuer.merge()?,
            Action::InheritRevocations(revoked) => self.issuer.take_over(revoked)?,
            Action::Certify => {
                self.revoke_lost_keys(&nodes, on_step)?;
                outcomes = self.certify(&nodes)?;
                KeyManager::of(cluster).record_on_hosts(self.issuer.keys(), on_step)?;
            }
            Action::IssueOperator => _ = self.issuer.ensure_operator(SystemTime::now())?,
            Action::Form => self.form()?,
            Action::Install { settings, .. } => {
                outcomes.extend(each.map(|node| self.install(node, settings.as_deref())));
            }
            Action::SetAccess(access) => outcomes.extend(each.map(|node| self.grant(node, access))),
            Action::GiveGenesis => outcomes.extend(each.map(|node| self.send_genesis(node))),
            Action::SendAddresses => self.update_addresses(&nodes),
            Action::RestartToMove => self.restart_before_moves(&nodes)?,
            Action::Start => outcomes.extend(each.map(|node| start(cluster, node))),
            Action::Reload => outcomes.extend(each.map(|node| {
                KeyManager::of(cluster).deliver_to(self.issuer.keys(), node, None, true)?;
                Ok(())
            })),
            Action::ReloadSettings => {
                let manager = self.manager()?;
                outcomes.extend(each.map(|node| manager.reload_settings(node)));
            }
            Action::Wait => self.wait(&nodes)?,
            // Moving these nodes to their new addresses has already restarted them.
            Action::Restart if step.nodes.iter().all(|node| self.moved.contains(node)) => {}
            Action::Restart => each.try_for_each(|node| self.manager()?.restart(node))?,
            Action::Raise(version) => self.raise_version(*version)?,
            Action::AddMember => each.try_for_each(|node| self.manager()?.add(node))?,
            Action::StartNew => each.try_for_each(|node| self.start_new(node))?,
            Action::SetRoles(roles) => {
                each.try_for_each(|node| self.manager()?.set_roles(node, *roles))?;
            }
            Action::Replace => each.try_for_each(|node| self.manager()?.replace(node))?,
            Action::Move(_) => each.try_for_each(|node| self.move_member(node))?,
            &Action::SetQuorums(phase1, phase2) => {
                self.manager()?.change(MemberChange::Quorums { phase1, phase2 })?;
            }
            Action::RemoveMember => names.try_for_each(|name| self.remove_member(name))?,
            Action::Retire { purge } => names.try_for_each(|name| self.retire(name, *purge))?,
            Action::RevokeKey => names.try_for_each(|name| self.revoke_removed(name, on_step))?,
            Action::Sidecar(sidecar, action, _) => self.change_sidecar(sidecar, action, on_step)?,
        }
        Ok(outcomes)
    }

    fn raise_version(&mut self, version: u16) -> Result<(), Failure> {
        let nodes = self.cluster.named_nodes(&[])?;
        let manager = self.manager()?;
        // All members must respond for the version to be raised. So wait for every node, and not
        // only for those that this run started.
        manager.wait(&nodes)?;
        manager.raise_up_to(version)?;
        self.record_version(Some(version))
    }

    /// Writes the new trust bundle to the log, for unreachable nodes and for later backups.
    fn publish_bundle(&self, on_step: StepCallback<'_>) -> Result<(), Failure> {
        let has_bundle = |name: &String| {
            !self.failed.contains_key(name)
                && self.facts.nodes.get(name).is_some_and(|found| found.unreachable.is_none())
        };
        let nodes = self.cluster.node_names().into_iter().filter(has_bundle);
        let delivered = nodes.map(|node| Delivered { node, reached: DeliveryState::Active });
        KeyManager::of(self.cluster).publish(
            self.issuer.keys(),
            &Vec::from_iter(delivered),
            on_step,
        )
    }

    /// Waits for the nodes to serve. Waiting changes nothing, so a signal interrupts it
    /// immediately.
    fn wait(&mut self, nodes: &[&NodeSpec]) -> Result<(), Failure> {
        match self.manager()?.wait_with_grace(nodes, Duration::ZERO) {
            // The failure may be due to clock skew, which makes nodes reject certificates. If so,
            // report the skew instead. The earlier clock check in `apply` covered only the nodes
            // that were already running.
            Err(failure) if failure.code != Code::Interrupted => {
                KeyManager::of(self.cluster).must_agree_on_time().and(Err(failure))
            }
            waited => waited,
        }
    }

    pub(crate) fn manager(&mut self) -> Result<&NodeManager<'a>, Failure> {
        let manager = self.manager.take().map_or_else(|| NodeManager::of(self.cluster), Ok)?;
        Ok(self.manager.insert(manager))
    }

    /// Creates each node's key on its host, and certifies it. This must happen before any
    /// credentials are installed, because each node gets the peer certificates of all nodes.
    fn certify(&self, nodes: &[&NodeSpec]) -> Result<Vec<Result<(), Failure>>, Failure> {
        let host = &self.cluster.host;
        let now = SystemTime::now();
        let mut certified = KeyManager::of(self.cluster).certify_nodes(
            nodes,
            |node| host.ensure_node_key(&NodePaths::of(node), &node.name).map(Some),
            |node, line| self.issuer.ensure_node(&node.name, node.id, line, now),
        )?;
        if let Some(failure) = certified.unsigned.take() {
            return Err(failure);
        }
        // A node fails if its key could not be read from its host.
        let outcome = |node: &&NodeSpec| {
            let at = certified.unread.iter().position(|error| error.node == node.name);
            at.map_or(Ok(()), |at| Err(Failure::from(certified.unread.swap_remove(at))))
        };
        Ok(nodes.iter().map(outcome).collect())
    }

    /// Saves the state file of a new cluster, from which the nodes' genesis files are generated.
    fn form(&mut self) -> Result<(), Failure> {
        let id = self.issuer.keys().cluster_id();
        let mut random = rand::rng();
        let mut state = ClusterState::founded(&self.cluster.topology, id, || random.random());
        state.raise_to = Some(first_version(self.facts));
        state.backup.clone_from(&self.cluster.backup);
        if state.backup.is_some() {
            state.revision = Some(next_revision(self.revision, 0, SystemTime::now())?);
        }
        // Check that a valid genesis can be built before the state is saved.
        state.genesis()?;
        state.save(&self.cluster.keys_dir)?;
        self.state = Some(state);
        Ok(())
    }

    /// Clears the pending version raise (`raise_to`) in the state file, if the cluster's current
    /// `version` has reached that target. The target is recorded when a cluster is created.
    fn record_version(&mut self, version: Option<u16>) -> Result<(), Failure> {
        if let Some(state) = &mut self.state
            && state.clear_reached_raise(version)
        {
            state.save(&self.cluster.keys_dir)?;
        }
        Ok(())
    }

    /// Writes a node's credentials. Also writes its settings file, if `settings` is given.
    fn install(&self, node: &NodeSpec, settings: Option<&str>) -> Result<(), Failure> {
        self.check_lists(node)?;
        let found = self.cluster.inspect_trust(node)?;
        let mut files = self.issuer.keys().credentials_for(&node.name, &found)?;
        // Write the node's list of authorised people back unchanged, to ensure that the file
        // exists.
        let text = self.facts.nodes[&node.name].lists.people.clone();
        files.push(KeyFile { name: identity::PEOPLE, mode: 0o644, text });
        KeyManager::of(self.cluster).install(node, &files)?;
        settings.map_or(Ok(()), |text| install_settings(self.cluster, node, text))
    }

    /// Installs a node's access lists (people, accounts and user CAs). No other step changes them.
    fn grant(&mut self, node: &NodeSpec, access: &Access) -> Result<(), Failure> {
        self.check_lists(node)?;
        let mut lists = access.lists.clone();
        // Some accounts are given by name, so look up their numeric IDs on the node's host.
        if access.has_names {
            let named = Vec::from_iter(lists.accounts().map(|(who, _)| who));
            let numbers = look_up(&*self.cluster.host, &NodePaths::of(node), &named, &[])?;
            let text = numbers.map(|it| {
                resolve_accounts(&lists, &Default::default(), &node.name, &it, &mut self.faults)
            });
            lists.accounts = text.unwrap_or_default();
        }
        let files = [
            (identity::PEOPLE, lists.people),
            (logins::ACCOUNTS, lists.accounts),
            (logins::USER_CAS, lists.user_cas),
        ];
        let files = files.map(|(name, text)| KeyFile { name, mode: 0o644, text });
        KeyManager::of(self.cluster).install(node, &files)
    }

    /// Sends a node of a new cluster its genesis file, preceded by the backup in a restore.
    fn send_genesis(&mut self, node: &NodeSpec) -> Result<(), Failure> {
        let Some(state) = &mut self.state else {
            let message = "cannot send a genesis file before the cluster is created";
            return Err(Failure::new(Code::Internal, message, REPORT_DEFECT));
        };
        send_backup(self.cluster, state, node)?;
        let text = state.genesis_file(&node.name)?;
        let paths = NodePaths::of(node);
        self.cluster.host.receive(&paths, names::GENESIS, 0o600, text.as_bytes())?;
        state.mark_given(&node.name);
        Ok(state.save(&self.cluster.keys_dir)?)
    }
}

pub(crate) fn install_settings(
    cluster: &Cluster,
    node: &NodeSpec,
    text: &str,
) -> Result<(), Failure> {
    Ok(cluster.host.receive(&NodePaths::of(node), names::SETTINGS, 0o600, text.as_bytes())?)
}

/// Starts a node, unless it was started since the facts were gathered.
pub(crate) fn start(cluster: &Cluster, node: &NodeSpec) -> Result<(), Failure> {
    if !cluster.is_running(node)? {
        cluster.host.start(&NodePaths::of(node))?;
    }
    Ok(())
}
