//! Builds the Secret that an application's sidecar uses to connect. It holds the application's key
//! and certificate, and an SSH configuration for reaching the nodes from inside Kubernetes.

use super::apply::apply;
use super::keys_secret::secret_of;
use crate::desired::NodeSpec;
use crate::host::pod::{is_label, is_pod_name};
use crate::keys::{ClusterKeys, ConfigFiles, SshTarget};
use paxos_ssh_interface::transport::pki::certify::certificate_line;
use paxos_ssh_interface::wire::error::{Code, Failure};
use serde_json::{Map, Value, json};
use std::fmt;
use std::path::Path;
use std::str::FromStr;

/// Where containers mount the Secret.
pub const FOLDER: &str = "/etc/paxos-client";

/// Builds the Secret `name` with the credentials of `application`.
///
/// # Errors
/// Fails if the application's certificate or private key is not in the keys directory, or is
/// revoked. Also fails if `application` contains a character that is not allowed in the file names
/// of a Secret.
pub fn secret_for(
    keys: &ClusterKeys,
    nodes: &[NodeSpec],
    application: &str,
    name: &str,
) -> Result<Value, Failure> {
    if application.contains(['@', '+']) {
        let message = format!("{application:?} is not a valid file name in a Secret");
        let hint = "issue a certificate to a name without \"@\" and \"+\", and use that";
        return Err(Failure::usage(message, hint));
    }
    if !keys.has_person(application)? {
        let message =
            format!("no certificate for {application:?} found in {}", keys.directory().display());
        let hint = ctl_hint!("issue one: {}", "keys issue {application} --role write --valid 90d");
        return Err(Failure::new(Code::NotFound, message, hint));
    }
    let certificate = keys.deliverable_certificate(application)?;
    let key = keys.private_key_text(application, &certificate.public_key().clone().into())?;
    let key = key.ok_or_else(|| {
        let directory = keys.directory().display();
        let message = format!("{directory} lacks the private key of {application}'s certificate");
        let hint = ctl_hint!(
            "copy people/{application} from the keys directory that generated it; or run {}, and \
             issue the name again",
            "keys revoke {application}"
        );
        Failure::new(Code::BadSettings, message, hint)
    })?;
    let there = ConfigFiles::in_folder(Path::new(FOLDER), application);
    let targets: Vec<SshTarget> = nodes.iter().map(target).collect();
    let mut files = Map::new();
    files.insert(file_name(&there.known_hosts), json!(keys.known_hosts()?));
    files.insert(file_name(&there.key), json!(key));
    files.insert(file_name(&there.certificate), json!(certificate_line(&certificate)));
    let config = keys.ssh_config(&targets, application, &there)?;
    files.insert(file_name(&there.config), json!(config));
    Ok(json!({
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": name, "labels": {"app.kubernetes.io/name": "paxos"}},
        "type": "Opaque",
        "stringData": files,
    }))
}

/// Which Secret holds the key and certificate of an application.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApplicationSecret {
    /// The name to which the certificate was issued.
    pub application: String,
    /// The namespace of the Secret. Defaults to the namespace of the cluster's pods.
    pub namespace: Option<String>,
    /// The name of the Secret.
    pub name: String,
}

impl ApplicationSecret {
    /// Writes the newest key and certificate to this Secret. Sidecars load them as soon as the
    /// kubelet has replaced the files.
    pub fn put(&self, keys: &ClusterKeys, nodes: &[NodeSpec]) -> Result<(), Failure> {
        let object = secret_for(keys, nodes, &self.application, &self.name)?;
        let pod = nodes.first().and_then(|node| node.connection.pod());
        // The keys directory may itself be stored in a Secret. Never overwrite that Secret.
        let holds_cas = |(namespace, name): (Option<String>, String)| {
            name == self.name && (self.namespace.is_none() || self.namespace == namespace)
        };
        if secret_of(keys.directory()).is_some_and(holds_cas) {
            let message = format!("Secret {} holds the CAs; it was not changed", self.name);
            return Err(Failure::usage(message, "give the application's Secret another name"));
        }
        apply(&object, pod, self.namespace.as_deref()).map(drop).map_err(|why| {
            let name = &self.name;
            let of_pods = pod.and_then(|pod| pod.namespace.as_deref());
            let (path, option) = match self.namespace.as_deref().or(of_pods) {
                Some(namespace) => (format!("{namespace}/{name}"), format!(" -n {namespace}")),
                None => (name.clone(), String::new()),
            };
            let message = format!("cannot change Secret {path}: {why}");
            let hint =
                format!("check your permissions: kubectl auth can-i patch secret/{name}{option}");
            Failure::new(Code::Internal, message, hint)
        })
    }
}

/// Parses `APPLICATION=[NAMESPACE/]SECRET`.
impl FromStr for ApplicationSecret {
    type Err = String;

    fn from_str(text: &str) -> Result<ApplicationSecret, String> {
        let (application, location) = text
            .split_once('=')
            .ok_or("expected APPLICATION=SECRET or APPLICATION=NAMESPACE/SECRET")?;
        let (namespace, name) = match location.split_once('/') {
            Some((namespace, name)) => (Some(namespace.to_owned()), name.to_owned()),
            None => (None, location.to_owned()),
        };
        if !is_pod_name(&name) || !namespace.as_deref().is_none_or(is_label) {
            return Err(format!("invalid Kubernetes Secret name {location:?}"));
        }
        Ok(ApplicationSecret { application: application.to_owned(), namespace, name })
    }
}

impl fmt::Display for ApplicationSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let namespace = self.namespace.as_ref().map(|name| format!("{name}/")).unwrap_or_default();
        write!(f, "{}={namespace}{}", self.application, self.name)
    }
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// Returns the SSH target for a direct connection to a node. A pod's host name is qualified with
/// its namespace, so that it resolves from other namespaces.
fn target(node: &NodeSpec) -> SshTarget {
    let namespace = node.connection.pod().and_then(|pod| pod.namespace.as_deref());
    let host = match namespace {
        // A name with one dot is taken to be `POD.SERVICE`, which lacks the namespace.
        Some(namespace) if node.host.matches('.').count() == 1 => {
            format!("{}.{namespace}", node.host)
        }
        _ => node.host.clone(),
    };
    SshTarget { name: node.name.clone(), host, port: node.port, proxy_command: None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_named_with_its_application() {
        for text in ["app=paxos-client", "app=shop/paxos-client"] {
            let secret: ApplicationSecret = text.parse().unwrap();
            assert_eq!(secret.to_string(), text);
            assert_eq!((&*secret.application, &*secret.name), ("app", "paxos-client"));
        }
        for text in ["", "app", "app=", "app=/x", "app=shop/", "app=a/b/c", "app=-n", "app=Shop/x"]
        {
            assert!(text.parse::<ApplicationSecret>().is_err(), "{text}");
        }
    }
}
