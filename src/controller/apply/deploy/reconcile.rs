//! The extra steps of `paxos-ctl k8s reconcile`, which runs a deployment without an operator
//! present.

use crate::apply::kubernetes::apply::why_not_running;
use crate::apply::kubernetes::workload::Workload;
use crate::apply::runs::operation::DeployOptions;
use crate::facts::cluster::Cluster;
use crate::facts::placement::host_records::recorded_nodes;
use crate::host::wait::poll_until;
use crate::plan::MemberOptions;
use paxos_ssh_interface::advice::rounded;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::time::Duration;

/// Timeout for the pods to start. Kubernetes may have to boot a machine and pull the image first.
const PODS_TIMEOUT: Duration = Duration::from_secs(600);

/// Interval for polling the pods. Each poll runs `kubectl`.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Waits until a command can be run in every pod, reporting progress through `on_step`.
pub fn wait_for_pods(cluster: &Cluster, on_step: &mut dyn FnMut(&str)) -> Result<(), Failure> {
    let mut waiting = Workload::of(&cluster.topology)?.nodes;
    let mut last = String::new();
    let poll = || -> Result<Option<()>, Failure> {
        while let Some(node) = waiting.last() {
            if let Some(why) = node.connection.pod().and_then(why_not_running) {
                let line = format!("waiting for pod {}: {why}", node.name);
                if line != last {
                    on_step(&line);
                    last = line;
                }
                return Ok(None);
            }
            waiting.pop();
        }
        Ok(Some(()))
    };
    let found = poll_until(PODS_TIMEOUT, POLL_INTERVAL, poll)?;
    found.ok_or_else(|| {
        let pod = waiting.last().and_then(|node| node.connection.pod());
        let hint = pod.map(|pod| pod.to_command("describe pod")).unwrap_or_default();
        let message = format!("timed out after {} {last}", rounded(PODS_TIMEOUT));
        Failure::new(Code::Busy, message, format!("see why: {hint}"))
    })
}

/// Returns the deployment options. With `prune`, members missing from the inventory are removed.
pub fn options(
    cluster: &Cluster,
    replace: &[String],
    prune: bool,
) -> Result<DeployOptions, Failure> {
    if prune && cluster.topology.origin.is_dynamic {
        let message =
            "--prune is refused for a dynamic inventory, which may omit a host by accident";
        let hint = ctl_hint!("name the members to remove: {}", "deploy --remove NODE");
        return Err(Failure::usage(message, hint));
    }
    let mut remove = Vec::new();
    if prune && let Some(state) = cluster.state()? {
        remove.extend(cluster.unlisted_members()?.into_iter().map(|(name, _)| name));
        // An interrupted run may have removed a member without revoking its key.
        if let Some(keys) = cluster.open_keys()? {
            let mut former = recorded_nodes(cluster);
            former.retain(|it| keys.is_trusted_as(it, &state.removed));
            remove.extend(former);
            let recorded = state.known().members.into_iter().map(|member| member.name);
            remove.extend(recorded.filter(|name| keys.unrevoked_key(name).is_some()));
        }
        remove.sort();
        remove.dedup();
        remove.retain(|name| cluster.topology.node(name).is_none());
    }
    Ok(DeployOptions {
        limit: None,
        members: MemberOptions { remove, replace: replace.to_vec(), ..MemberOptions::default() },
    })
}
