//! Queries a cluster's nodes and performs rolling restarts. A node is restarted only after the
//! previous node has rejoined, and only if the cluster can keep serving without it.

pub mod exclusive;
pub mod guard;
pub(crate) mod restart_check;
pub mod stop;

use super::nodes::exclusive::ClusterLock;
use super::nodes::guard::{Disruption, sort_for_rolling};
use super::nodes::stop::stop_node;
use crate::desired::{Connection, NodeSpec};
use crate::facts::cluster::{Cluster, StepCallback};
use crate::facts::observe::client::{Contact, NodeClient, NodeResponse, QUERY_TIMEOUT, leader};
use crate::facts::observe::faults::{ClusterFaults, has_quorum};
use crate::facts::observe::membership::Membership;
use crate::facts::observe::starting::is_progress;
use crate::facts::old_releases::must_be_supported;
use crate::facts::placement::homes::must_be_here;
use crate::facts::placement::host_records::recorded_paths;
use crate::facts::trust::must_be_one_cluster;
use crate::host::wait::{STOP_GRACE, poll_unless_stopped, poll_while_advancing};
use crate::host::{Layout, NodePaths, names, unit};
use paxos_ssh_interface::command::show::report::{BOOT_WAIT_MAX, StatusReport, VoteWait};
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::collections::BTreeMap;
use std::time::Duration;

/// The timeout for a node's first response after startup. The node may have to read gigabytes of
/// its log before it can respond.
pub(crate) const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);

/// Timeout for electing a leader. Allows a few elections at the longest election timeout.
const LEADER_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a restarted node may show no progress while catching up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);

/// Interval for polling a node.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How many log lines to include in the error when a node exits unexpectedly.
const LOG_TAIL_LINES: usize = 10;

/// Returns the description of the step that restarts `node`. `paxos-ctl` prints this text, and
/// records it in its journal of operations.
pub(crate) fn restart_step(node: &str) -> String {
    format!("{node}: restart")
}

/// A cluster, together with a client for querying its nodes.
pub struct NodeManager<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) client: NodeClient,
}

/// Restarts the nodes one at a time, faulty nodes first and the leader last, and waits for each to
/// rejoin. Stops at the first failure.
pub fn rolling_restart(
    cluster: &Cluster,
    names: &[String],
    on_step: StepCallback<'_>,
) -> Result<Vec<String>, Failure> {
    let mut nodes = cluster.named_nodes(names)?;
    must_be_here(cluster, &nodes)?;
    let keys = cluster.existing_keys()?;
    let all = cluster.named_nodes(&[])?;
    // `strangers` has an error for each host that belongs to a different cluster. Those nodes are
    // skipped, and the first error is returned after the others have been restarted.
    let mut strangers = cluster.with_hosts(&all, |hosts| must_be_one_cluster(&keys, hosts))?;
    strangers.retain(|name, _| nodes.iter().any(|node| node.name == *name));
    nodes.retain(|node| !strangers.contains_key(&node.name));

    let _exclusive = ClusterLock::of_all(cluster, "restart")?;
    let manager = NodeManager::of(cluster)?;
    let faults = manager.query_faults()?;
    sort_for_rolling(&mut nodes, faults.as_ref());
    if let Some(first) = nodes.first()
        && let Err(failure) = manager.must_spare(&first.name, Disruption::Restart)
    {
        // Report the step even though the restart was refused, so that a script that reads the
        // output knows which node the error refers to.
        on_step(&restart_step(&first.name))?;
        return Err(failure);
    }
    // Before restarting any node, check that all of them can start again. `true` makes each node
    // also validate its settings file.
    nodes.iter().try_for_each(|node| manager.must_be_restartable(node, true))?;

    // During an outage, there may be no leader until all faulty nodes have been restarted. So do
    // not wait for a leader between their restarts.
    let blocking =
        faults.filter(|it| !it.may_serve()).map(|it| it.faulty_nodes()).unwrap_or_default();
    for (at, node) in nodes.iter().enumerate() {
        on_step(&restart_step(&node.name))?;
        if nodes.get(at + 1).is_some_and(|next| blocking.contains(&next.name)) {
            manager.must_spare(&node.name, Disruption::Restart)?;
            manager.stop_and_start(node)?;
            manager.wait_responsive(&[node])?;
        } else {
            manager.restart(node)?;
        }
    }
    let restarted = nodes.into_iter().map(|node| node.name.clone()).collect();
    strangers.into_values().next().map_or(Ok(restarted), Err)
}

/// Waits until the running nodes respond and have a leader. This wait is also the last step of a
/// deployment. `paxos-ctl resume` repeats it, because the deployment may have been interrupted
/// during that step.
pub fn wait_until_serving(cluster: &Cluster) -> Result<(), Failure> {
    let mut running = cluster.named_nodes(&[])?;
    // Skip a node if its host is unreachable. The deployment has already reported that error.
    running.retain(|node| cluster.is_running(node).unwrap_or(false));
    NodeManager::of(cluster)?.wait(&running)
}

impl<'a> NodeManager<'a> {
    /// Creates a manager that authenticates with the operator key from the keys directory.
    pub fn of(cluster: &'a Cluster) -> Result<NodeManager<'a>, Failure> {
        Ok(NodeManager { cluster, client: cluster.node_client()?.keeping_connections()? })
    }

    /// Returns the status of every node.
    pub(crate) fn query_all(&self) -> BTreeMap<String, NodeResponse> {
        self.client.query_all(&self.cluster.contacts(), QUERY_TIMEOUT)
    }

    /// Returns the node that leads now.
    pub fn find_leader(&self) -> Result<&'a NodeSpec, Failure> {
        let leader = leader(&self.query_all()).ok_or_else(|| {
            let hint = ctl_hint!("see {}, or specify the node", "status");
            Failure::new(Code::NoQuorum, "no node reports a leader", hint)
        })?;
        self.cluster.known_node(&leader)
    }

    /// Restarts a node and waits for it to rejoin. Fails without restarting the node if stopping it
    /// would make the cluster unavailable.
    pub(crate) fn restart(&self, node: &NodeSpec) -> Result<(), Failure> {
        let before = self.must_spare(&node.name, Disruption::Restart)?;
        self.stop_and_start(node)?;
        self.wait(&[node])?;
        self.wait_caught_up(node)?;
        self.recheck_links(&node.name, before.as_ref())
    }

    /// Stops and starts a node, after checking that it can start again. All restarts go through
    /// this function.
    pub(crate) fn stop_and_start(&self, node: &NodeSpec) -> Result<(), Failure> {
        self.must_be_restartable(node, false)?;
        let paths = NodePaths::of(node);
        stop_node(self.cluster, &paths)?;
        Ok(self.cluster.host.start(&paths).map(drop)?)
    }

    /// Asks a node to reload its settings file, and checks that it did.
    pub(crate) fn reload_settings(&self, node: &NodeSpec) -> Result<(), Failure> {
        self.client.run_command(node, "paxos config reload", QUERY_TIMEOUT).map_err(|why| {
            let message = format!("{} did not confirm its new settings: {why}", node.name);
            let hint =
                paxos_hint!("it may still load them; run \"{}\" on that node", "config show")
                    + &ctl_hint!(", or restart it: {}", "restart" + node.name);
            Failure::new(Code::UnknownOutcome, message, hint)
        })
    }

    /// Waits until a node has applied every slot chosen so far, so that the next node can be
    /// stopped safely. Returns at once for a node that stores no data.
    pub(crate) fn wait_caught_up(&self, node: &NodeSpec) -> Result<(), Failure> {
        if !node.learner {
            return Ok(());
        }
        let all_nodes = self.cluster.named_nodes(&[])?;
        let chosen = |status: &StatusReport| status.chosen_slot;
        let target =
            self.client.query(&all_nodes, QUERY_TIMEOUT).values().flatten().map(chosen).max();
        // There is no overall timeout, because transferring a large store takes minutes.
        let caught_up = poll_while_advancing(CATCH_UP_TIMEOUT, POLL_INTERVAL, || {
            let responses = self.client.query(&[node], QUERY_TIMEOUT);
            let status = responses.values().flatten().next();
            let applied = status.map(|status| status.applied_slot);
            let transfer = status.and_then(|status| status.snapshot_transfer.as_ref());
            let received = transfer.map(|transfer| transfer.received_bytes);
            if target.is_none() {
                // No node reported a chosen slot. Report the same progress on every poll, so that
                // the wait times out.
                return Some((None, None));
            }
            // Return `None` once the node has caught up, and otherwise its progress.
            (applied < target).then_some((applied, received))
        })?;
        let Err((applied, _)) = caught_up else { return Ok(()) };
        let message = format!(
            "{} has rejoined, but has not caught up with slot {}{}",
            node.name,
            target.unwrap_or(0),
            applied.map_or_else(String::new, |slot| format!(": it is at slot {slot}"))
        );
        let hint = ctl_hint!("wait until {} shows that it has caught up, then retry", "status");
        Err(Failure::new(Code::Busy, message, hint))
    }

    /// Returns the members and their faults, or `None` if the members are unknown. Uses the members
    /// that the nodes report, because the inventory may have been edited since the last deployment.
    pub(crate) fn query_faults(&self) -> Result<Option<ClusterFaults>, Failure> {
        let (membership, responses) = self.query_members()?;
        must_be_supported(responses.values().flatten())?;
        let may_run = |name: &str| {
            self.cluster
                .known_node(name)
                .and_then(|node| self.cluster.is_running(node))
                .unwrap_or(true)
        };
        Ok(membership.map(|members| ClusterFaults::reported(members, &responses, may_run)))
    }

    /// Returns the membership and each member's status. Members missing from the inventory are
    /// queried too.
    pub(crate) fn query_members(
        &self,
    ) -> Result<(Option<Membership>, BTreeMap<String, NodeResponse>), Failure> {
        let state = self.cluster.state()?;
        let mut contacts = self.cluster.contacts();
        for member in state.iter().flat_map(|state| state.known().members) {
            let Some(direct) = Contact::at(&member.name, &member.address) else { continue };
            let node = self.cluster.topology.node(&member.name);
            // If the member has been deleted from the inventory, also try to connect through an SSH
            // login on its host. Its port might not be directly reachable from this machine.
            if node.is_none()
                && let Some(paths) = recorded_paths(self.cluster, &member.name)
                && let Some(login) = paths.connection.login()
                && login.node_alias().is_none()
            {
                let proxy = Some(login.loopback_proxy_command(&paths.listen));
                contacts.push(Contact { proxy, ..direct.clone() });
            }
            // An outbound-only node accepts no direct connections.
            if !node.is_some_and(NodeSpec::dials_out) {
                contacts.push(direct);
            }
        }
        let mut responses = self.client.query_all(&contacts, QUERY_TIMEOUT);
        let membership =
            Membership::reported(&responses).or_else(|| state.as_ref().map(Into::into));

        // The responses may list members that this machine does not know yet. Query them too.
        let known = |name: &str| contacts.iter().any(|contact| contact.name == name);
        let members = membership.iter().flat_map(|membership| &membership.members);
        let unlisted = members.filter(|member| {
            !known(&member.name)
                && self.cluster.may_contact(&member.name, &member.address, &responses)
        });
        let unlisted: Vec<Contact> =
            unlisted.filter_map(|member| Contact::at(&member.name, &member.address)).collect();
        responses.extend(self.client.query_all(&unlisted, QUERY_TIMEOUT));
        Ok((membership, responses))
    }

    /// Waits until all of `nodes` respond and at least one knows a leader.
    pub(crate) fn wait(&self, nodes: &[&NodeSpec]) -> Result<(), Failure> {
        self.wait_with_grace(nodes, STOP_GRACE)
    }

    /// Like `wait`, but after a signal such as Ctrl-C, keeps waiting for at most `grace`.
    pub(crate) fn wait_with_grace(
        &self,
        nodes: &[&NodeSpec],
        grace: Duration,
    ) -> Result<(), Failure> {
        self.wait_responsive_with_grace(nodes, grace)?;
        if nodes.is_empty() { Ok(()) } else { self.wait_leader(nodes, grace) }
    }

    /// Waits until all of `nodes` respond. The timeout is extended while a node makes progress
    /// reading its log. If a node exits, the error includes its last output.
    pub(crate) fn wait_responsive(&self, nodes: &[&NodeSpec]) -> Result<(), Failure> {
        self.wait_responsive_with_grace(nodes, STOP_GRACE)
    }

    fn wait_responsive_with_grace(
        &self,
        nodes: &[&NodeSpec],
        grace: Duration,
    ) -> Result<(), Failure> {
        let mut waiting = nodes.to_vec();
        let mut last = None;
        // Consider a node dead only if its process is not found in two consecutive polls. One poll
        // can miss a live process, because processes are identified by their command line, which is
        // briefly empty during `exec`.
        let mut missing: Vec<&NodeSpec> = Vec::new();
        let mut progress = Vec::new();
        loop {
            let poll = || -> Result<Option<()>, Failure> {
                let responses = self.client.query(&waiting, QUERY_TIMEOUT);
                waiting.retain(|node| !responses.get(&node.name).is_some_and(Result::is_ok));
                let before = std::mem::take(&mut missing);
                for node in &waiting {
                    if !self.cluster.is_running(node)? {
                        missing.push(node);
                    }
                }
                if let Some(node) = missing.iter().find(|node| before.contains(node)) {
                    return Err(self.startup_failure(node));
                }
                last = waiting.first().map(|node| (*node, responses.get(&node.name).cloned()));
                Ok(waiting.is_empty().then_some(()))
            };
            if poll_unless_stopped(grace, STARTUP_TIMEOUT, POLL_INTERVAL, poll)?.is_some() {
                return Ok(());
            }

            // The wait has timed out. Repeat it if a node has logged new progress.
            let now: Vec<String> =
                waiting.iter().filter_map(|node| self.progress_of_start(node)).collect();
            if now.is_empty() || now == progress {
                break;
            }
            progress = now;
        }

        let Some((node, response)) = last else { return Ok(()) };
        let why = response.and_then(Result::err).unwrap_or_else(|| "unknown reason".to_owned());
        let message = format!(
            "{} is running but did not respond within {STARTUP_TIMEOUT:?}: {why}",
            node.name
        );
        let hint = format!(
            "if {} is the wrong address, correct paxos_address and deploy again; otherwise see its \
             log: {}",
            node.address(),
            log_location(node)
        );
        Err(Failure::new(Code::Internal, message, hint))
    }

    /// Returns the node's latest log line about startup progress.
    fn progress_of_start(&self, node: &NodeSpec) -> Option<String> {
        let lines = self.cluster.host.log_tail(&NodePaths::of(node), LOG_TAIL_LINES).ok()?;
        lines.into_iter().rfind(|line| is_progress(line))
    }

    /// Builds the error for a node that exited during startup, from the error it logged or else
    /// from its last output.
    fn startup_failure(&self, node: &NodeSpec) -> Failure {
        let paths = NodePaths::of(node);
        let tail = self.cluster.host.log_tail(&paths, LOG_TAIL_LINES).unwrap_or_default();
        let name = &node.name;
        let log = log_location(node);
        if let Some(logged) = Failure::from_text(&tail.join("\n")).map(Failure::received) {
            let message = format!("{name} exited during startup: {}", logged.message);
            return Failure::new(logged.code, message, format!("{} (log: {})", logged.hint, log));
        }
        let output = if tail.is_empty() {
            "it printed nothing".to_owned()
        } else {
            format!("its last output was:\n  {}", tail.join("\n  "))
        };
        let message = format!("{name} exited during startup; {output}");
        let hint = match &paths.layout {
            // Before a node has opened its log file, its messages go to systemd alone.
            Layout::System { cluster } if tail.is_empty() => format!(
                "if its host uses systemd, run this on the host: journalctl -u {}",
                unit::name(cluster)
            ),
            _ => format!("correct the cause and deploy again; its log is {log}"),
        };
        Failure::new(Code::Internal, message, hint)
    }

    /// Waits until one of `nodes` reports a leader and a quorum. After a signal such as Ctrl-C,
    /// waits at most `grace`.
    pub(crate) fn wait_leader(&self, nodes: &[&NodeSpec], grace: Duration) -> Result<(), Failure> {
        let mut responses = BTreeMap::new();
        let mut waited = Duration::ZERO;
        // After a boot of their hosts, nodes may wait for a missing peer before they vote.
        for limit in [LEADER_TIMEOUT, BOOT_WAIT_MAX] {
            let poll = || -> Result<Option<()>, Failure> {
                responses = self.client.query(nodes, QUERY_TIMEOUT);
                Ok(responses.values().flatten().any(has_quorum).then_some(()))
            };
            if poll_unless_stopped(grace, limit, POLL_INTERVAL, poll)?.is_some() {
                return Ok(());
            }
            waited += limit;
            if !responses.values().flatten().any(|status| status.vote_wait == Some(VoteWait::Boot))
            {
                break;
            }
        }

        let why = responses.iter().map(|(name, response)| match response {
            Ok(status) => format!("{name}: {}", status.why),
            Err(error) => format!("{name}: {error}"),
        });
        let why = why.collect::<Vec<_>>().join("\n  ");
        let message =
            format!("the nodes are running, but have no leader after {waited:?}:\n  {why}");
        let responds = |node: &NodeSpec| responses.get(&node.name).is_some_and(Result::is_ok);
        let hint = if self.cluster.topology.nodes.iter().all(responds) {
            ctl_hint!("test the links between them ({}), or see their logs ({})", "check", "logs")
        } else {
            ctl_hint!("start the nodes that are missing, or see their logs ({})", "logs")
        };
        Err(Failure::new(Code::NoQuorum, message, hint))
    }
}

/// Returns the path of a node's log, or the command that shows it, for use in hints.
fn log_location(node: &NodeSpec) -> String {
    match node.connection {
        Connection::Local => NodePaths::of(node).path(names::OUTPUT).display().to_string(),
        _ => ctl_hint!("{}", "logs" + node.name),
    }
}
