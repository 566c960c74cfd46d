//! Generates the Kubernetes manifests for a cluster that runs in pods.
//!
//! The files in `k8s/base` serve as templates and are filled in from the inventory. `workload`
//! checks that a single StatefulSet can run all the nodes. `secret` builds an application's Secret,
//! and `apply` sends it to Kubernetes. `keys_secret` stores the controller's own keys in a Secret.
//! `installed` compares the manifests with the StatefulSet that is installed.

pub(crate) mod apply;
pub mod installed;
pub mod keys_secret;
pub mod secret;
pub mod workload;

use crate::desired::tuning::put;
use crate::desired::{NodeSpec, Topology};
use paxos_ssh_interface::files::yaml;
pub use secret::ApplicationSecret;
pub use secret::secret_for;
use serde_json::{Map, Value, json};
pub use workload::Misfit;
use workload::Workload;

/// The manifest templates, with one object per file.
const BASE: [&str; 6] = [
    include_str!("base/serviceaccount.yaml"),
    include_str!("base/configmap.yaml"),
    include_str!("base/service.yaml"),
    include_str!("base/networkpolicy.yaml"),
    include_str!("base/poddisruptionbudget.yaml"),
    include_str!("base/statefulset.yaml"),
];

/// The per-pod Services. The first Service in the file is used as the template.
const POD_SERVICES: &str = include_str!("base/pod-services.yaml");

/// The label that a StatefulSet puts on each of its pods. The label's value is the pod's name.
const POD_NAME: &str = "statefulset.kubernetes.io/pod-name";

/// The key of the settings file in the ConfigMap.
const SETTINGS: &str = "config.yaml";

/// Returns the Kubernetes objects for an inventory. `image` overrides the image in the templates.
///
/// # Errors
/// Fails if a single StatefulSet cannot run the inventory's nodes.
pub fn manifests(topology: &Topology, image: Option<&str>) -> Result<Vec<Value>, Misfit> {
    let workload = Workload::of(topology)?;
    let named = |mut object: Value, name: &str| {
        object["metadata"]["name"] = json!(name);
        if let Some(namespace) = workload.namespace {
            object["metadata"]["namespace"] = json!(namespace);
        }
        fill(&mut object, &workload, image);
        object
    };
    let pattern = parsed(POD_SERVICES.split("\n---\n").next().unwrap_or_default());
    let services = workload.nodes.iter().map(|node| {
        let mut service = named(pattern.clone(), &node.name);
        service["spec"]["selector"][POD_NAME] = json!(node.name);
        service
    });
    Ok(BASE.iter().map(|text| named(parsed(text), workload.name)).chain(services).collect())
}

/// Sets each pod's memory and volume size. The values are Kubernetes quantities such as `1Gi`.
pub fn resize(objects: &mut [Value], memory: Option<&str>, storage: Option<&str>) {
    let resources = "/spec/template/spec/containers/0/resources";
    let fields = [
        (format!("{resources}/requests/memory"), memory),
        (format!("{resources}/limits/memory"), memory),
        ("/spec/volumeClaimTemplates/0/spec/resources/requests/storage".to_owned(), storage),
    ];
    for object in objects {
        for (path, quantity) in &fields {
            if let (Some(field), Some(quantity)) = (object.pointer_mut(path), quantity) {
                *field = json!(quantity);
            }
        }
    }
}

/// Serializes the objects as multi-document YAML.
///
/// # Errors
/// Returns the serializer's error message.
pub fn yaml(objects: &[Value]) -> Result<String, String> {
    serde_saphyr::to_string_multiple(objects).map_err(|error| error.to_string())
}

fn parsed(text: &str) -> Value {
    yaml::deserialize(text).expect("the built-in base manifest is valid YAML")
}

/// Recursively replaces the template's values with the workload's values.
fn fill(value: &mut Value, workload: &Workload<'_>, image: Option<&str>) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| fill(item, workload, image)),
        Value::Object(fields) => {
            set_port_number(fields, workload);
            for (key, field) in fields.iter_mut() {
                match key.as_str() {
                    "app.kubernetes.io/instance" | "serviceName" | "serviceAccountName" => {
                        *field = json!(workload.name);
                    }
                    "configMap" => field["name"] = json!(workload.name),
                    "replicas" => *field = json!(workload.nodes.len()),
                    "minAvailable" => *field = json!(workload.nodes.len() - 1),
                    "prometheus.io/port" => *field = json!(workload.http.port().to_string()),
                    "image" => {
                        if let Some(image) = image {
                            *field = json!(image);
                        }
                    }
                    SETTINGS => *field = json!(settings(field, workload)),
                    _ => fill(field, workload, image),
                }
            }
        }
        _ => {}
    }
}

/// Sets the port number if `fields` defines the named port `ssh` or `http`. Only these definitions
/// need the number, because the rest of the manifests refer to ports by name.
fn set_port_number(fields: &mut Map<String, Value>, workload: &Workload<'_>) {
    let number = match fields.get("name").and_then(Value::as_str) {
        Some("ssh") => workload.first.port,
        Some("http") => workload.http.port(),
        _ => return,
    };
    for key in ["port", "containerPort"] {
        if let Some(port) = fields.get_mut(key) {
            *port = json!(number);
        }
    }
}

/// Returns the settings file for all pods.
fn settings(base: &Value, workload: &Workload<'_>) -> String {
    let mut settings = parsed(base.as_str().unwrap_or_default());
    let member =
        |node: &&NodeSpec| json!({"name": node.name, "id": node.id.0, "address": node.address()});
    settings["cluster"] = json!(workload.topology.cluster);
    settings["members"] = workload.nodes.iter().map(member).collect();
    settings["listen"] = json!(workload.first.listen);
    settings["http"] = json!(workload.http.to_string());
    let quorums = workload.topology.quorums;
    if workload.topology.sizes.iter().any(Option::is_some) {
        settings["quorum"] = json!({"phase1": quorums.phase1(), "phase2": quorums.phase2()});
    }
    if let Some(connections) = workload.first.connections_max {
        settings["connections_max"] = json!(connections);
    }
    put(&workload.first.tuning, &mut settings);
    serde_saphyr::to_string(&settings).expect("a tree of JSON can be written as YAML")
}
