//! Checks the Kubernetes manifests in `k8s/` against the rules in `kubernetes/rules.rs`, and
//! against the code.
//!
//! `scripts/manifests` adds external schema validators. It also renders the manifests with
//! kustomize and helm, and passes the results to one of these tests in the folder
//! `PAXOS_MANIFESTS`.

mod render;
mod rules;

use paxos_ssh_controller::desired::Topology;
use paxos_ssh_controller::desired::groups::Sources;
use paxos_ssh_server::config::{DEFINITIONS, Environment, Loaded};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use support::skip::skip;

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn parse_yaml(text: &str) -> Vec<Value> {
    serde_saphyr::from_multiple(text).expect("manifests are YAML")
}

/// Returns the YAML files in a folder, sorted by name.
fn yaml_files(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).expect("the folder exists");
    let mut files: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "yaml"));
    files.sort();
    files
}

/// Loads all Kubernetes objects in a folder, except the files that configure kustomize.
fn load_objects(folder: &str) -> Vec<Value> {
    let texts = yaml_files(&root().join(folder)).into_iter().map(|file| read(&file));
    let objects = texts.flat_map(|text| parse_yaml(&text));
    let is_for_kustomize =
        |object: &Value| rules::text(object, "/apiVersion").starts_with("kustomize.");
    objects.filter(|object| !is_for_kustomize(object)).collect()
}

/// Returns the violations of all rules.
fn check_rules(objects: &[Value]) -> Vec<String> {
    rules::RULES.iter().flat_map(|rule| rule(objects)).collect()
}

#[track_caller]
fn assert_follows_rules(name: &str, objects: &[Value]) {
    let findings = check_rules(objects);
    assert!(findings.is_empty(), "{name}:\n{}", findings.join("\n"));
    assert!(rules::pods(objects).next().is_some(), "{name} has no pods");
}

fn parse_inventory(text: &str) -> Topology {
    let sources = Sources { file: "i.yaml".into(), text: text.to_owned(), ..Sources::default() };
    Topology::from_sources(&sources, Path::new("/state")).expect("the inventory is valid")
}

/// Returns the objects sorted by kind and name, for comparison. Removes what may differ between
/// equivalent manifests: the namespace, the order of keys in the settings, and the Helm chart's
/// guard against rollbacks.
fn normalised(objects: &[Value]) -> Vec<(String, Value)> {
    let normalise = |object: &Value| {
        let mut object = object.clone();
        object["metadata"].as_object_mut().unwrap().remove("namespace");
        if let Some(file) = object.pointer_mut("/data/config.yaml") {
            *file = serde_saphyr::from_str(file.as_str().unwrap()).unwrap();
        }
        (format!("{} {}", object["kind"], object["metadata"]["name"]), object)
    };
    let is_guard = |object: &&Value| rules::text(object, "/metadata/name").contains("-guard");
    let mut objects: Vec<_> =
        objects.iter().filter(|object| !is_guard(object)).map(normalise).collect();
    objects.sort_by(|a, b| a.0.cmp(&b.0));
    objects
}

#[test]
fn the_base_and_the_examples_follow_the_rules() {
    let base = load_objects("k8s/base");
    assert_follows_rules("k8s/base", &base);
    assert_follows_rules("k8s/examples", &load_objects("k8s/examples"));
    let monitored = [base, load_objects("k8s/components/podmonitor")].concat();
    assert_follows_rules("k8s/components/podmonitor", &monitored);
}

#[test]
#[ignore = "run by scripts/manifests on what Kustomize and helm render"]
fn the_output_of_kustomize_and_helm_follows_the_rules_and_matches_the_base() {
    let Some(folder) = std::env::var_os("PAXOS_MANIFESTS").map(PathBuf::from) else {
        return skip("PAXOS_MANIFESTS is not set; run scripts/manifests");
    };
    let load = |name: &str| parse_yaml(&read(&folder.join(name)));
    for file in yaml_files(&folder) {
        assert_follows_rules(&file.display().to_string(), &parse_yaml(&read(&file)));
    }
    let base = normalised(&load("base.yaml"));
    assert_eq!(normalised(&load("chart.yaml")), base, "the chart's defaults render to the base");
    assert_eq!(normalised(&load("render.yaml")), base, "the example inventory renders to the base");
    let monitored = normalised(&load("overlay-prometheus-operator.yaml"));
    assert_eq!(
        normalised(&load("chart-podmonitor.yaml")),
        monitored,
        "the chart matches the overlay"
    );
}

/// Each row breaks the base manifests in one place. It gives the kind of the object, a JSON
/// pointer, the new value, and a part of the expected finding.
#[test]
fn the_rules_detect_each_kind_of_mistake() {
    let container = "/spec/template/spec/containers/0";
    let table = [
        ("StatefulSet", "/apiVersion", json!("apps/v1beta1"), "apps/v1beta1 StatefulSet is not"),
        ("StatefulSet", "/spec/podManagementPolicy", json!("Paralel"), "is \"Paralel\""),
        ("PodDisruptionBudget", "/spec/unhealthyPodEvictionPolicy", json!("Allow"), "\"Allow\""),
        ("Service", "/metadata/name", json!("Paxos"), "not a unique DNS label"),
        ("Service", "/metadata/name", json!("other"), "no Service \"paxos\""),
        ("Service", "/spec/selector", json!({"app": "paxos"}), "no pod has"),
        ("Service", "/spec/selector", json!({}), "a selector is empty"),
        ("StatefulSet", "/spec/selector/matchLabels", json!({"a": "b"}), "not match its own pods"),
        ("Service", "/spec/ports/0/targetPort", json!("sshd"), "no container has port"),
        ("NetworkPolicy", "/spec/ingress/0/ports/0/port", json!(7022), "no container has port"),
        (
            "StatefulSet",
            "/spec/template/metadata/annotations/prometheus.io~1port",
            json!("7022"),
            "port 7022 is scraped, not 7023",
        ),
        ("StatefulSet", "/spec/replicas", json!(5), "paxos-4"),
        ("StatefulSet", "/spec/template/spec/affinity", json!({}), "prefer separate machines"),
        (
            "StatefulSet",
            "/spec/template/spec/enableServiceLinks",
            json!(true),
            "enableServiceLinks",
        ),
        ("StatefulSet", "/spec/template/spec/securityContext/runAsUser", json!(0), "runAsUser"),
        ("ConfigMap", "/metadata/name", json!("settings"), "no ConfigMap \"paxos\""),
        ("ConfigMap", "/data/config.yaml", json!("members: []"), "[] are not"),
    ];
    let container_table = [
        (
            "/readinessProbe/httpGet/path",
            json!("/livez"),
            "readinessProbe does not request /readyz",
        ),
        ("/securityContext/capabilities/drop", json!(["NET_RAW"]), "capabilities/drop is not"),
        ("/volumeMounts/0/name", json!("conf"), "no volume \"conf\""),
        ("/volumeMounts/0/subPath", json!("config.yaml"), "is a subPath"),
        ("/ports/1/containerPort", json!(7022), "ports lack unique names"),
        ("/image", json!("paxos"), "no fixed image tag"),
    ];
    let container_table = container_table.into_iter().map(|(path, value, expected)| {
        ("StatefulSet", format!("{container}{path}"), value, expected)
    });
    let table = table
        .into_iter()
        .map(|(kind, path, value, expected)| (kind, path.to_owned(), value, expected));
    for (kind, path, value, expected) in table.chain(container_table) {
        let mut objects = load_objects("k8s/base");
        let is_target =
            |object: &&mut Value| object["kind"] == kind && object["metadata"]["name"] == "paxos";
        let object = objects.iter_mut().find(is_target).unwrap();
        let (parent, key) = path.rsplit_once('/').unwrap();
        let parent = object.pointer_mut(parent).unwrap_or_else(|| panic!("{kind} has no {path}"));
        parent[key.replace("~1", "/")] = value;
        let findings = check_rules(&objects);
        assert!(
            findings.iter().any(|finding| finding.contains(expected)),
            "{kind} {path}: {findings:#?}"
        );
    }
}

/// Breaks the RBAC rules of the certificate renewal example.
#[test]
fn the_rules_detect_each_kind_of_rbac_mistake() {
    for (kind, path, value, expected) in [
        ("Role", "/rules/0/resourceNames", json!([]), "not limited to named objects"),
        ("Role", "/rules/2/resources/0", json!("*"), "not limited to named objects"),
        ("Role", "/rules/1/verbs/0", json!("*"), "verbs is \"*\""),
        ("RoleBinding", "/roleRef/name", json!("admin"), "there is no Role \"admin\""),
        ("RoleBinding", "/subjects/0/name", json!("default"), "ServiceAccount \"default\""),
        (
            "CronJob",
            "/spec/jobTemplate/spec/template/spec/automountServiceAccountToken",
            json!(false),
            "automountServiceAccountToken is not true",
        ),
        (
            "CronJob",
            "/spec/jobTemplate/spec/template/spec/volumes/2/persistentVolumeClaim/claimName",
            json!("data"),
            "there is no PersistentVolumeClaim \"data\"",
        ),
    ] {
        let mut objects = parse_yaml(&read(&root().join("k8s/examples/renewal.yaml")));
        let object = objects.iter_mut().find(|object| object["kind"] == kind).unwrap();
        *object.pointer_mut(path).unwrap_or_else(|| panic!("{kind} has no {path}")) = value;
        let findings = check_rules(&objects);
        assert!(
            findings.iter().any(|finding| finding.contains(expected)),
            "{kind} {path}: {findings:#?}"
        );
    }
}

#[test]
fn the_renewal_example_embeds_the_example_inventory() {
    let objects = parse_yaml(&read(&root().join("k8s/examples/renewal.yaml")));
    let map = objects.iter().find(|object| object["kind"] == "ConfigMap").unwrap();
    let embedded = parse_inventory(rules::text(map, "/data/inventory.yaml"));
    let example = Topology::load(&root().join("inventory/kubernetes.yaml")).unwrap();
    assert_eq!((embedded.cluster, embedded.nodes), (example.cluster, example.nodes));
}

#[test]
fn images_and_the_chart_have_the_package_version() {
    let version = env!("CARGO_PKG_VERSION");
    for folder in ["k8s/base", "k8s/examples"] {
        let objects = load_objects(folder);
        let containers = rules::pods(&objects).flat_map(|(_, pod)| rules::containers(pod));
        let images = containers.map(|container| rules::text(container, "/image"));
        let own_images: Vec<&str> = images.filter(|image| image.starts_with("paxos")).collect();
        let (node, controller) = (format!("paxos:{version}"), format!("paxos-ctl:{version}"));
        let expected = if folder == "k8s/base" { vec![node] } else { vec![node, controller] };
        assert_eq!(own_images, expected, "{folder}");
    }
    let chart = &parse_yaml(&read(&root().join("k8s/chart/Chart.yaml")))[0];
    assert_eq!((&chart["version"], &chart["appVersion"]), (&json!(version), &json!(version)));
}

#[test]
fn the_schema_of_the_chart_lists_exactly_the_settings_of_a_node() {
    fn leaf_keys(schema: &Value, prefix: &str) -> Vec<String> {
        let Some(properties) = schema["properties"].as_object() else {
            return vec![prefix.trim_end_matches('.').to_owned()];
        };
        assert_eq!(schema["additionalProperties"], false, "{prefix}");
        properties
            .iter()
            .flat_map(|(key, inner)| leaf_keys(inner, &format!("{prefix}{key}.")))
            .collect()
    }
    let schema: Value =
        serde_json::from_str(&read(&root().join("k8s/chart/values.schema.json"))).unwrap();
    let mut in_schema = leaf_keys(&schema["properties"]["settings"], "");
    let mut defined: Vec<&str> = DEFINITIONS.iter().map(|definition| definition.key).collect();
    in_schema.sort();
    defined.sort_unstable();
    assert_eq!(in_schema, defined);
}

/// All pods share one settings file, and each identifies its node by its host name.
#[test]
fn every_pod_finds_itself_in_the_settings() {
    let base = load_objects("k8s/base");
    let map = base.iter().find(|object| object["kind"] == "ConfigMap").unwrap();
    let text = rules::text(map, "/data/config.yaml");
    for (host, id) in [("paxos-0", 1), ("paxos-1", 2), ("paxos-2", 3)] {
        let environment = Environment { host: Some(host.to_owned()), ..Environment::default() };
        let settings = Loaded::parse(text.as_bytes(), &environment).unwrap().settings;
        assert_eq!((settings.node.as_str(), settings.id), (host, id));
        assert_eq!((settings.peers.len(), settings.members.len()), (2, 3));
        assert_eq!(settings.http, Some("0.0.0.0:7023".parse().unwrap()));
        assert_eq!(settings.data_dir, Path::new("/var/lib/paxos"));
    }
}
