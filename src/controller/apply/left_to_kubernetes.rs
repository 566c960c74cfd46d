//! Rejects commands that do not apply to nodes in pods, and suggests what to run instead.
//!
//! For such nodes, Kubernetes installs the binary, starts and stops containers, and removes
//! volumes.

use super::deploy::destroy_check::check_destroy_target;
use super::kubernetes::keys_secret::secret_of;
use crate::facts::cluster::Cluster;
use crate::host::pod::Pod;
use paxos_ssh_interface::wire::error::{Code, Failure};

/// A task that `paxos-ctl` does not perform on pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnsupportedTask {
    Stop,
    Kill,
    /// An upgrade or a rollback.
    Upgrade,
    Recover,
    Destroy,
    FollowLogs,
}

/// Rejects `task` if any of the named nodes runs in a pod. An empty list means all nodes.
pub fn reject_for_pods(
    cluster: &Cluster,
    names: &[String],
    task: UnsupportedTask,
) -> Result<(), Failure> {
    let nodes = cluster.named_nodes(names)?;
    let pod = nodes.iter().find_map(|node| Some((node.name.as_str(), node.connection.pod()?)));
    let Some((node, pod)) = pod else { return Ok(()) };
    let mut failure = refusal(node, pod, task);
    if task == UnsupportedTask::Destroy {
        let pods = nodes.iter().filter_map(|node| node.connection.pod());
        let claims: Vec<String> = pods.map(|pod| format!("data-{}", pod.name)).collect();
        let volumes = pod.command(&format!("delete pvc {}", claims.join(" ")));
        let keys = cluster.keys_dir.display();
        // Advise deleting the credentials only if this inventory describes their cluster.
        let keys = match check_destroy_target(cluster, "") {
            Ok(_) => {
                let secret = secret_of(&cluster.keys_dir).map(|(_, name)| name);
                let secret = secret.map(|name| pod.command(&format!("delete secret {name}")));
                let secret = secret.map(|command| format!(", and {command}")).unwrap_or_default();
                format!(
                    "then the credentials, which destroys the cluster permanently: {keys}{secret}"
                )
            }
            Err(error) if error.code == Code::BadSettings => return Err(error),
            Err(error) => format!("keep the credentials in {keys}, because {}", error.message),
        };
        failure.hint = format!("{}; then their volumes: {volumes}; {keys}", failure.hint);
    }
    Err(failure)
}

fn refusal(node: &str, pod: &Pod, task: UnsupportedTask) -> Failure {
    let in_pod = |what: &str| format!("{node} runs in a pod: {what}; nothing was changed");
    let (message, hint) = match task {
        UnsupportedTask::Stop => (
            in_pod("Kubernetes restarts it whenever it exits"),
            format!("to stop all pods: {}", pod.of_set("scale", " --replicas=0"))
                + &ctl_hint!("; to restart one: {}", "restart {node}"),
        ),
        UnsupportedTask::Kill => (
            in_pod("the first process of a container cannot be killed from inside"),
            format!("kill the pod: {}", pod.to_command("delete --force --grace-period=0 pod")),
        ),
        UnsupportedTask::Upgrade => (
            in_pod("its binary is part of the image"),
            ctl_hint!(
                "change the image in your manifests and apply them, or: helm upgrade --set \
                 image.tag=VERSION; once all pods have it: {}",
                "upgrade --raise"
            ),
        ),
        UnsupportedTask::Recover => (
            in_pod(
                "its log cannot be read while its container runs, or from outside the container",
            ),
            ctl_hint!(
                "save a survivor's data: {}; then restore it into new pods, as \
                 docs/run/kubernetes-operations.md describes",
                "backup rescued.snapshot --local"
            ),
        ),
        UnsupportedTask::FollowLogs => {
            let logs = pod.to_command(&format!("logs --follow --container {}", pod.container));
            let events = ctl_hint!("protocol events: {}", "logs --follow --protocol");
            (
                in_pod("the kubelet collects its output"),
                format!("follow it there: {logs}; {events}"),
            )
        }
        UnsupportedTask::Destroy => (
            in_pod("Kubernetes removes its containers and volumes"),
            format!("delete the pods: {}", pod.of_set("delete", "")),
        ),
    };
    Failure::usage(message, hint)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::pod::tests::pod;

    #[test]
    fn each_refusal_names_the_command_that_does_it() {
        for (task, command) in [
            (
                UnsupportedTask::Stop,
                "kubectl --namespace demo scale statefulset/paxos --replicas=0",
            ),
            (
                UnsupportedTask::Kill,
                "kubectl --namespace demo delete --force --grace-period=0 pod paxos-0",
            ),
            (UnsupportedTask::Upgrade, "change the image in your manifests"),
            (UnsupportedTask::Recover, "backup rescued.snapshot --local"),
            (
                UnsupportedTask::FollowLogs,
                "kubectl --namespace demo logs --follow --container paxos paxos-0",
            ),
            (UnsupportedTask::Destroy, "kubectl --namespace demo delete statefulset/paxos"),
        ] {
            let failure = refusal("n1", &pod(), task);
            assert!(failure.message.starts_with("n1 runs in a pod: "), "{}", failure.message);
            assert!(failure.hint.contains(command), "{task:?}: {}", failure.hint);
        }
    }
}
