//! `paxos-ctl k8s`: manifests for a cluster whose hosts are pods, and for applications that use it.

use super::deploy::{Invocation, confirm, deploy};
use super::positional::InventoryArg;
use super::reply::Reply;
use crate::keys::renew::renew_into;
use crate::{exit, output};
use clap::Subcommand;
use paxos_ssh_controller::apply::deploy::applications::{self, Application};
use paxos_ssh_controller::apply::deploy::merge_failures;
use paxos_ssh_controller::apply::deploy::reconcile::{options, wait_for_pods};
use paxos_ssh_controller::apply::kubernetes::installed::must_not_reset;
use paxos_ssh_controller::apply::kubernetes::{
    ApplicationSecret, manifests, resize, secret_for, yaml,
};
use paxos_ssh_controller::facts::cluster::Cluster;
use paxos_ssh_interface::wire::error::{Code, Failure, REPORT_DEFECT};
use serde_json::{Value, json};

/// The subcommands of `paxos-ctl k8s`.
#[derive(Subcommand)]
pub(crate) enum K8sVerb {
    /// Prints the Kubernetes manifests of a cluster whose hosts are pods
    Render {
        #[command(flatten)]
        words: InventoryArg,
        /// The nodes' container image [default: the image in k8s/base]
        #[arg(long, value_name = "IMAGE")]
        image: Option<String>,
        /// The memory of each pod, such as 4Gi [default: 512Mi]
        #[arg(long, value_name = "SIZE", value_parser = quantity)]
        memory: Option<String>,
        /// The size of each pod's volume, such as 100Gi [default: 10Gi]
        #[arg(long, value_name = "SIZE", value_parser = quantity)]
        storage: Option<String>,
    },
    /// Prints a Secret with the credentials of an application, for its sidecar
    Secret {
        /// The name to which the certificate was issued
        #[arg(value_name = "APPLICATION")]
        application: String,
        #[command(flatten)]
        words: InventoryArg,
        /// The name of the Secret
        #[arg(long, value_name = "NAME", default_value = "paxos-client")]
        name: String,
        /// Writes the Secret to Kubernetes instead of printing it; `kubectl apply` without
        /// --server-side would copy the private key into an annotation
        #[arg(long)]
        apply: bool,
        /// With --apply, the application's namespace [default: that of the pods]
        #[arg(long, short, value_name = "NAME", requires = "apply")]
        namespace: Option<String>,
    },
    /// Waits for the pods, deploys, and gives applications their Secrets
    ///
    /// The chart's Job runs this.
    Reconcile {
        #[command(flatten)]
        words: InventoryArg,
        /// Issues a certificate with these permissions to an application, and stores it in this
        /// Secret; may be repeated
        #[arg(long = "application", value_name = "NAME=SECRET=RIGHTS")]
        applications: Vec<Application>,
        /// Readmits these nodes, whose volumes were lost, with empty logs
        #[arg(long, value_name = "NODE,…", value_delimiter = ',')]
        replace: Vec<String>,
        /// Removes the members that are not in the inventory; with --application, also revokes the
        /// applications of earlier runs that are not listed
        #[arg(long, conflicts_with = "replace")]
        prune: bool,
        /// Continues even if the cluster cannot spare a node, which may cause an outage
        #[arg(long)]
        force: bool,
    },
}

/// Validates a Kubernetes size such as `4Gi`. Rejects `512m`, because Kubernetes reads `m` as
/// "milli", which gives 0.512 bytes.
fn quantity(text: &str) -> Result<String, String> {
    let number =
        ["Ki", "Mi", "Gi", "Ti", "M", "G", "T"].iter().find_map(|it| text.strip_suffix(it));
    let is_plain = |number: &&str| number.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    let number = number.filter(is_plain).and_then(|number| number.parse::<f64>().ok());
    let wanted = "expected a number followed by Mi, Gi or Ti, such as 4Gi";
    if number.is_some_and(|number| number > 0.0) {
        Ok(text.to_owned())
    } else {
        Err(wanted.to_owned())
    }
}

impl K8sVerb {
    /// Returns the positional arguments, which may contain the inventory path.
    pub(crate) fn positional(&self) -> &[String] {
        match self {
            K8sVerb::Render { words, .. }
            | K8sVerb::Secret { words, .. }
            | K8sVerb::Reconcile { words, .. } => &words.words,
        }
    }
}

pub(super) fn k8s(
    cluster: &Cluster,
    verb: &K8sVerb,
    given: Invocation<'_>,
) -> Result<Reply, Failure> {
    let inventory = &cluster.topology;
    let objects = match verb {
        K8sVerb::Render { image, memory, storage, .. } => {
            let mut objects = manifests(inventory, image.as_deref())?;
            resize(&mut objects, memory.as_deref(), storage.as_deref());
            must_not_reset(cluster, &objects, [image, memory, storage])?;
            objects
        }
        K8sVerb::Secret { application, name, apply: true, namespace, .. } => {
            let target = namespace.iter().map(|it| format!("{it}/")).collect::<String>() + name;
            let secret = format!("{application}={target}").parse::<ApplicationSecret>();
            let secret =
                secret.map_err(|why| Failure::usage(why, "correct --name or --namespace"))?;
            secret.put(&cluster.current_keys()?.0, &inventory.nodes)?;
            let text = format!("wrote Secret {target}\n");
            return Ok(Reply {
                exit: exit::DONE,
                text,
                json: json!({"ok": true, "secret": target}),
            });
        }
        K8sVerb::Secret { application, name, .. } => {
            output::make_stdout_private()?;
            let keys = cluster.current_keys()?.0;
            vec![secret_for(&keys, &inventory.nodes, application, name)?]
        }
        K8sVerb::Reconcile { applications, replace, prune, .. } => {
            return reconcile(cluster, applications, replace, *prune, given);
        }
    };
    let text = yaml(&objects).map_err(|error| {
        let message = format!("cannot write the manifests as YAML: {error}");
        Failure::new(Code::Internal, message, format!("use -o json, and {REPORT_DEFECT}"))
    })?;
    Ok(Reply { exit: exit::DONE, text, json: list(objects) })
}

/// Runs `k8s reconcile`: deploys the cluster, and then updates the applications' certificates and
/// Secrets.
fn reconcile(
    cluster: &Cluster,
    applications: &[Application],
    replace: &[String],
    prune: bool,
    given: Invocation<'_>,
) -> Result<Reply, Failure> {
    wait_for_pods(cluster, &mut |line| output::stderr(format!("{line}\n").as_bytes()))?;
    applications.iter().for_each(|it| output::warn(&it.permissions.warnings()));
    let removed = if prune { applications::removed(cluster, applications)? } else { Vec::new() };
    let changes = applications.iter().filter_map(|application| application.change(cluster));
    let removals = removed.iter().filter_map(|name| applications::change_of(cluster, name, None));
    for change in changes.chain(removals) {
        output::stderr(format!("{}\n", super::plan::change_text(&change)).as_bytes());
    }

    let mut reply = deploy(cluster, given, options(cluster, replace, prune)?)?;

    let confirm_revocation = |name: &str| {
        output::stderr(format!("the earlier certificates of {name} will be revoked\n").as_bytes());
        if given.yes { Ok(()) } else { confirm() }
    };
    let mut on_step = |step: &str| {
        output::stderr(format!("{step}\n").as_bytes());
        Ok(())
    };
    // An application that fails, for example without the root key, does not hold up the others.
    let mut failures = Vec::new();
    let mut secrets = Vec::new();
    for name in &removed {
        failures
            .extend(applications::revoke(cluster, name, &confirm_revocation, &mut on_step).err());
    }
    for application in applications {
        match application.ensure(cluster, &confirm_revocation) {
            Ok(()) => secrets.push(application.secret.clone()),
            Err(failure) => failures.push(failure),
        }
    }

    let renewed = renew_into(cluster, secrets, given.format);
    failures.extend(renewed.as_ref().err().cloned());
    let renewed = merge_failures(failures).map_or(renewed, Err)?;
    if renewed.exit != exit::DONE {
        return Ok(renewed);
    }
    reply.text = format!("cluster {} matches the inventory\n", cluster.topology.cluster);
    Ok(reply)
}

/// Wraps objects in a `List`, which `kubectl apply` needs to read several objects from one JSON
/// document.
fn list(objects: Vec<Value>) -> Value {
    json!({"apiVersion": "v1", "kind": "List", "items": objects})
}
