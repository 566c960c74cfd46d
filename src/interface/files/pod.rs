//! Detects whether this process runs in a Kubernetes pod.

/// The kubelet sets this environment variable in every container, even if the pod's spec disables
/// other service variables with `enableServiceLinks: false`.
const VARIABLE: &str = "KUBERNETES_SERVICE_HOST";

/// Returns whether this process runs in a pod.
pub fn is_in_pod() -> bool {
    super::environment::variable(VARIABLE).is_some()
}
