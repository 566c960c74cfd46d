//! `paxos-ctl k8s`: manifests for a cluster whose hosts are pods, and for applications that use it.

use super::reply::Reply;
use super::words::Whole;
use crate::cli::exit;
use crate::controller::cluster::Cluster;
use crate::controller::kubernetes::{manifests, secret, yaml};
use crate::wire::failure::{Code, Failure};
use clap::Subcommand;
use serde_json::{Value, json};

/// The subcommands of `paxos-ctl k8s`.
#[derive(Subcommand)]
pub(crate) enum K8sVerb {
    /// Prints the Kubernetes manifests of a cluster whose hosts are pods
    Render {
        #[command(flatten)]
        words: Whole,
        /// The image of the nodes [default: that of k8s/base]
        #[arg(long, value_name = "IMAGE")]
        image: Option<String>,
    },
    /// Prints a Secret with the key and certificate of an application, for its sidecar
    Secret {
        /// The name to which the certificate was issued
        #[arg(value_name = "APPLICATION")]
        application: String,
        #[command(flatten)]
        words: Whole,
        /// The name of the Secret
        #[arg(long, value_name = "NAME", default_value = "paxos-client")]
        name: String,
    },
}

impl K8sVerb {
    /// The words that may name the inventory.
    pub(crate) fn words(&self) -> &[String] {
        match self {
            K8sVerb::Render { words, .. } | K8sVerb::Secret { words, .. } => &words.words,
        }
    }
}

/// Prints manifests.
pub(super) fn k8s(cluster: &Cluster, verb: &K8sVerb) -> Result<Reply, Failure> {
    let inventory = &cluster.inventory;
    let objects = match verb {
        K8sVerb::Render { image, .. } => manifests(inventory, image.as_deref())?,
        K8sVerb::Secret { application, name, .. } => {
            vec![secret(&cluster.existing_keys()?, &inventory.nodes, application, name)?]
        }
    };
    let text = yaml(&objects).map_err(|error| {
        let message = format!("cannot write the manifests as YAML: {error}");
        Failure::new(Code::Internal, message, "use -o json, and report this")
    })?;
    Ok(Reply { exit: exit::DONE, text, json: list(objects) })
}

/// Wraps objects in a `List`, which is how `kubectl apply` accepts several in JSON.
fn list(objects: Vec<Value>) -> Value {
    json!({"apiVersion": "v1", "kind": "List", "items": objects})
}
