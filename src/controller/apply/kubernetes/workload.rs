//! Checks that an inventory's nodes can run as a single StatefulSet, and collects their shared
//! settings.

use crate::desired::tuning::Tuning;
use crate::desired::{NodeSpec, Topology};
use crate::host::pod::{CONTAINER, VOLUME, is_label};
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::net::SocketAddr;
use thiserror::Error;

/// Default address for health checks and metrics, as in `k8s/base`.
const HTTP: &str = "0.0.0.0:7023";

/// Maximum length of a StatefulSet name. Kubernetes builds a pod label by appending 11 characters
/// to the name, and a label value may have at most 63 characters.
const NAME_CHARS_MAX: usize = 52;

/// Why one StatefulSet cannot run the nodes of an inventory.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[expect(missing_docs, reason = "each error message explains its fields")]
pub enum Misfit {
    /// A host that is not a pod.
    #[error("host {0} is not a pod; set ansible_connection: kubernetes.core.kubectl")]
    NoPod(String),
    /// The host names do not follow StatefulSet pod numbering.
    #[error(
        "host {found} cannot be a pod of StatefulSet {name}: Kubernetes numbers the pods from 0; \
         name the hosts {name}-0 to {name}-{last}"
    )]
    Number {
        found: String,
        /// The StatefulSet name, derived from the first host's name.
        name: String,
        last: usize,
    },
    /// A name that a StatefulSet cannot have.
    #[error(
        "\"{0}\" is not a valid name for a StatefulSet and its Service; host names must start \
         with a letter, and have at most {NAME_CHARS_MAX} lower-case letters, digits and \"-\" \
         before the number"
    )]
    Name(String),
    /// An inventory variable differs from the value that the StatefulSet requires.
    #[error("{variable} of host {host} is \"{found}\", but must be {wanted}")]
    Value { variable: &'static str, host: String, found: String, wanted: String },
}

impl From<Misfit> for Failure {
    fn from(misfit: Misfit) -> Failure {
        let hint = "inventory/kubernetes.yaml is an example; see docs/start/kubernetes.md";
        Failure::new(Code::BadSettings, misfit.to_string(), hint)
    }
}

/// The nodes of an inventory as the pods of one StatefulSet.
pub(crate) struct Workload<'i> {
    pub(crate) topology: &'i Topology,
    /// The name of the StatefulSet. The cluster's other Kubernetes objects, such as its Service,
    /// use this name too.
    pub(crate) name: &'i str,
    /// If `None`, the objects go to kubectl's current namespace.
    pub(crate) namespace: Option<&'i str>,
    /// The nodes in the order of their pods.
    pub(crate) nodes: Vec<&'i NodeSpec>,
    /// The first node of the inventory. All other nodes must have the same port and settings.
    pub(crate) first: &'i NodeSpec,
    /// Where the nodes serve health and metrics.
    pub(crate) http: SocketAddr,
}

impl<'i> Workload<'i> {
    /// Checks that the inventory's nodes can be one StatefulSet.
    pub(crate) fn of(topology: &'i Topology) -> Result<Workload<'i>, Misfit> {
        let first = &topology.nodes[0];
        let pod = first.connection.pod().ok_or_else(|| Misfit::NoPod(first.name.clone()))?;
        let name = first.name.rsplit_once('-').map_or(first.name.as_str(), |(name, _)| name);
        let begins_with_letter = name.starts_with(|c: char| c.is_ascii_lowercase());
        if name.len() > NAME_CHARS_MAX || !is_label(name) || !begins_with_letter {
            return Err(Misfit::Name(name.to_owned()));
        }
        let nodes = in_order(&topology.nodes, name)?;
        let http = http_address(first)?;
        let namespace = pod.namespace.as_deref();
        let workload = Workload { topology, name, namespace, nodes, first, http };
        workload.nodes.iter().try_for_each(|node| workload.check(node))?;
        Ok(workload)
    }

    /// Checks that a node has the settings that all pods must share.
    fn check(&self, node: &NodeSpec) -> Result<(), Misfit> {
        let pod = node.connection.pod().ok_or_else(|| Misfit::NoPod(node.name.clone()))?;
        let namespace = pod.namespace.as_deref().unwrap_or_default();
        let data_dir = node.data_dir.display().to_string();
        let listen = node.listen.join(", ");
        let limit = |limit: Option<u64>| limit.map_or("not set".to_owned(), |n| n.to_string());
        let own_limit = limit(node.connections_max);
        let common_limit = limit(self.first.connections_max);
        let own_port = node.port.to_string();
        let common_port = self.first.port.to_string();
        let own_http = http_text(node);
        let common_http = self.http.to_string();
        let own_tuning = tuning_text(&node.tuning);
        let common_tuning = tuning_text(&self.first.tuning);
        let pod_host = format!("{}.{}", node.name, self.name);
        // The node's address must be `POD.SERVICE`. It may be followed by a DNS suffix, which
        // clients in other namespaces need in order to resolve it.
        let is_pod_host = node
            .host
            .strip_prefix(&pod_host)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('.'));

        // Each row has an inventory variable, its value, and the value that it must have.
        let wanted: [(&'static str, &str, &str); 10] = [
            ("ansible_kubectl_pod", &pod.name, &node.name),
            ("ansible_kubectl_container", &pod.container, CONTAINER),
            ("ansible_kubectl_namespace", namespace, self.namespace.unwrap_or_default()),
            ("paxos_data_dir", &data_dir, VOLUME),
            ("paxos_address", &node.host, if is_pod_host { &node.host } else { &pod_host }),
            ("paxos_port", &own_port, &common_port),
            ("paxos_listen", &listen, &self.first.listen.join(", ")),
            ("paxos_http", own_http, &common_http),
            ("paxos_connections_max", &own_limit, &common_limit),
            ("paxos_settings", &own_tuning, &common_tuning),
        ];
        let differing = wanted.into_iter().find(|(_, found, wanted)| found != wanted);
        match differing {
            None => Ok(()),
            Some((variable, found, wanted)) => Err(Misfit::Value {
                variable,
                host: node.name.clone(),
                found: found.to_owned(),
                wanted: wanted.to_owned(),
            }),
        }
    }
}

fn http_text(node: &NodeSpec) -> &str {
    node.http.as_deref().unwrap_or(HTTP)
}

/// Returns the node's address for health checks and metrics. It must be a wildcard address, because
/// probes use the pod IP, which is not known in advance.
fn http_address(node: &NodeSpec) -> Result<SocketAddr, Misfit> {
    let address: Option<SocketAddr> = http_text(node).parse().ok();
    let is_served =
        |at: &SocketAddr| at.ip().is_unspecified() && ![0, node.port].contains(&at.port());
    address.filter(is_served).ok_or_else(|| Misfit::Value {
        variable: "paxos_http",
        host: node.name.clone(),
        found: http_text(node).to_owned(),
        wanted: "0.0.0.0:PORT for the probes, with a port other than paxos_port".to_owned(),
    })
}

fn tuning_text(tuning: &Tuning) -> String {
    let settings: Vec<String> = tuning.iter().map(|(key, text)| format!("{key}: {text}")).collect();
    if settings.is_empty() { "not set".to_owned() } else { settings.join(", ") }
}

/// Returns the nodes sorted by pod ordinal. Fails unless they are numbered consecutively from 0.
fn in_order<'i>(nodes: &'i [NodeSpec], name: &str) -> Result<Vec<&'i NodeSpec>, Misfit> {
    let is_numbered =
        |node: &&NodeSpec| (0..nodes.len()).any(|number| node.name == format!("{name}-{number}"));
    if let Some(misnamed) = nodes.iter().find(|node| !is_numbered(node)) {
        let found = misnamed.name.clone();
        let name = name.to_owned();
        return Err(Misfit::Number { found, name, last: nodes.len() - 1 });
    }
    let mut nodes: Vec<&NodeSpec> = nodes.iter().collect();
    // The names share a prefix and have no leading zeros, so a longer name has a higher ordinal.
    nodes.sort_by_key(|node| (node.name.len(), &node.name));
    Ok(nodes)
}
