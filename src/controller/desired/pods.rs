//! Reads the inventory variables for a node that runs in a Kubernetes pod. They are the variables
//! of Ansible's `kubernetes.core.kubectl` connection plugin.
//!
//! The plugin also has variables that override the API server or the credentials. The controller
//! does not support those variables, and reports them as errors. If it ignored them, it might
//! connect to a different Kubernetes cluster than Ansible does.

use super::Checker;
use super::groups::Host;
use super::problem::Fault;
use super::values::FileLine;
use crate::host::pod::{CONTAINER, Pod, is_label, is_pod_name};
use paxos_ssh_interface::files::home_path;

const POD: &str = "ansible_kubectl_pod";
const NAMESPACE: &str = "ansible_kubectl_namespace";
const POD_CONTAINER: &str = "ansible_kubectl_container";
const CONTEXT: &str = "ansible_kubectl_context";
const KUBECONFIG: [&str; 2] = ["ansible_kubectl_kubeconfig", "ansible_kubectl_config"];

/// The plugin's variables that are supported.
pub(super) const USED_BY_KUBECTL: [&str; 6] =
    [POD, NAMESPACE, POD_CONTAINER, CONTEXT, KUBECONFIG[0], KUBECONFIG[1]];

/// The plugin's variables that are rejected. The operator must use a kubeconfig file instead.
const IN_KUBECONFIG: [&str; 17] = [
    "ansible_kubectl_extra_args",
    "ansible_kubectl_local_env_vars",
    "ansible_kubectl_host",
    "ansible_kubectl_server",
    "ansible_kubectl_username",
    "ansible_kubectl_user",
    "ansible_kubectl_password",
    "ansible_kubectl_token",
    "ansible_kubectl_api_key",
    "ansible_kubectl_cert_file",
    "ansible_kubectl_client_cert",
    "ansible_kubectl_key_file",
    "ansible_kubectl_client_key",
    "ansible_kubectl_ssl_ca_cert",
    "ansible_kubectl_ca_cert",
    "ansible_kubectl_verify_ssl",
    "ansible_kubectl_validate_certs",
];

const NAME_WANTED: &str = "a Kubernetes name: lower-case letters, digits and \"-\"";

impl Checker {
    /// Reads the pod settings of a host. `address` is the value of `ansible_host`, which Ansible
    /// uses as the default pod name.
    pub(super) fn pod(&mut self, host: &Host, address: Option<&(String, FileLine)>) -> Pod {
        for variable in IN_KUBECONFIG {
            if let Some(setting) = host.variables.get(variable) {
                let at = (setting.file.clone(), setting.line);
                self.problem(at, Fault::NotInKubeconfig { variable });
            }
        }
        let here = (self.file.clone(), host.line);
        let name = self.text_option(host, &[POD]).or_else(|| address.cloned());
        let (name, at) = name.unwrap_or_else(|| (host.name.clone(), here));
        if !is_pod_name(&name) {
            self.invalid(at, POD, name.clone(), NAME_WANTED);
        }
        let mut label = |variable: &'static str| {
            let (name, at) = self.text_option(host, &[variable])?;
            if !is_label(&name) {
                self.invalid(at, variable, name.clone(), NAME_WANTED);
            }
            Some(name)
        };
        let namespace = label(NAMESPACE);
        let container = label(POD_CONTAINER).unwrap_or_else(|| CONTAINER.to_owned());
        let context = self.text_option(host, &[CONTEXT]).map(|(context, _)| context);
        let kubeconfig = self.text_option(host, &KUBECONFIG);
        let kubeconfig = kubeconfig.map(|(path, _)| home_path::resolved(&path));
        let kubeconfig = kubeconfig.map(|path| path.to_string_lossy().into_owned());
        Pod { name, namespace, container, context, kubeconfig }
    }
}

#[cfg(test)]
mod tests {
    use crate::desired::{NodeSpec, Topology};
    use crate::host::Layout;

    fn node(variables: &str) -> Result<NodeSpec, String> {
        let text = format!(
            "all:\n  vars: {{paxos_cluster: c, ansible_connection: kubernetes.core.kubectl}}\n  \
             hosts:\n    paxos-0: {{paxos_id: 1{variables}}}\n"
        );
        Ok(Topology::of(&text)?.nodes.remove(0))
    }

    #[test]
    fn a_pod_is_laid_out_by_its_image() {
        let node = node("").unwrap();
        let pod = node.connection.pod().unwrap();
        assert_eq!((pod.name.as_str(), pod.container.as_str()), ("paxos-0", "paxos"));
        assert_eq!((&pod.namespace, &pod.context, &pod.kubeconfig), (&None, &None, &None));
        assert_eq!((node.layout, node.data_dir), (Layout::Image, "/var/lib/paxos".into()));
        assert_eq!((node.host.as_str(), node.port), ("paxos-0.paxos", 7022));
        assert_eq!(node.listen, ["0.0.0.0:7022", "[::]:7022"]);
    }

    #[test]
    fn the_names_of_the_plugin_mean_what_they_mean_to_it() {
        let all = ", ansible_kubectl_pod: db-3, ansible_kubectl_namespace: ns, \
                   ansible_kubectl_container: node, ansible_kubectl_context: '-x y', \
                   ansible_kubectl_kubeconfig: /k, ansible_kubectl_config: /l, \
                   paxos_address: db-3.db.ns.svc";
        let node = node(all).unwrap();
        let pod = node.connection.pod().unwrap();
        assert_eq!((pod.name.as_str(), pod.container.as_str()), ("db-3", "node"));
        assert_eq!(pod.namespace.as_deref(), Some("ns"));
        assert_eq!(pod.context.as_deref(), Some("-x y"));
        assert_eq!(pod.kubeconfig.as_deref(), Some("/l"));
        assert_eq!(node.host, "db-3.db.ns.svc");
        let by_host = self::node(", ansible_host: db-4").unwrap();
        assert_eq!(by_host.connection.pod().unwrap().name, "db-4");
    }

    #[test]
    fn what_would_reach_another_pod_is_refused_with_its_line() {
        for (variables, message) in [
            (", ansible_kubectl_pod: -n", "ansible_kubectl_pod is \"-n\""),
            (", ansible_kubectl_namespace: a/b", "ansible_kubectl_namespace is \"a/b\""),
            (", ansible_kubectl_container: A", "ansible_kubectl_container is \"A\""),
            (", ansible_kubectl_token: secret", "ansible_kubectl_token has no effect here"),
            (", ansible_kubectl_server: 'https://x'", "set ansible_kubectl_kubeconfig"),
            (", paxos_data_dir: ~/data", "an absolute path"),
        ] {
            let error = node(variables).unwrap_err();
            assert!(error.contains(message) && error.contains("i.yaml:4"), "{error}");
            assert!(!error.contains("secret"), "{error}");
        }
    }
}
