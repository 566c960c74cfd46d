//! Keeps `k8s render` from resetting the image, memory or storage of a cluster that is installed.

use super::apply::get_object;
use super::workload::Workload;
use crate::facts::cluster::Cluster;
use paxos_ssh_interface::wire::error::Failure;
use serde_json::Value;

/// The options of `k8s render`, each with the field of the StatefulSet that it sets.
const OPTIONS: [(&str, &str); 3] = [
    ("--image", "/spec/template/spec/containers/0/image"),
    ("--memory", "/spec/template/spec/containers/0/resources/limits/memory"),
    ("--storage", "/spec/volumeClaimTemplates/0/spec/resources/requests/storage"),
];

/// Fails if the `rendered` manifests would reset a value of the installed StatefulSet to its
/// default, because an option was omitted. `given` holds the image, the memory and the storage from
/// the command line.
///
/// The installed values are not simply kept, because they may come from a Kustomize overlay. Such
/// values do not belong in the rendered manifests, which are the base that the overlay modifies.
pub fn must_not_reset(
    cluster: &Cluster,
    rendered: &[Value],
    given: [&Option<String>; 3],
) -> Result<(), Failure> {
    let workload = Workload::of(&cluster.topology)?;
    let Some(pod) = workload.first.connection.pod() else { return Ok(()) };
    if given.iter().all(|value| value.is_some()) || cluster.state()?.is_none() {
        return Ok(());
    }
    // Rendering must also work on a machine that has no access to Kubernetes.
    let Ok(Some(installed)) = get_object(&format!("statefulset/{}", workload.name), pod) else {
        return Ok(());
    };
    let mut missing = Vec::new();
    for ((option, field), given) in OPTIONS.into_iter().zip(given) {
        let default = rendered.iter().find_map(|object| object.pointer(field)?.as_str());
        if let Some(value) = installed.pointer(field).and_then(Value::as_str)
            && given.is_none()
            && default != Some(value)
        {
            missing.extend([option, value]);
        }
    }
    if missing.is_empty() {
        return Ok(());
    }
    let message =
        format!("the manifests would reset StatefulSet {} to the default options", workload.name);
    let hint = format!("to keep the installed values, add: {}", shell_words::join(missing));
    Err(Failure::usage(message, hint))
}
