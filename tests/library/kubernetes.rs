//! Tests the manifests in `k8s/` and the output of `paxos-ctl k8s render`. `scripts/manifests` runs
//! external validators. It also runs these rules on the output of kustomize and helm, which it
//! passes as files in the folder `PAXOS_MANIFESTS`.

mod rules;

use paxos_ssh::config::{DEFINITIONS, Environment, Loaded};
use paxos_ssh::controller::keys::issuer::Issuer;
use paxos_ssh::controller::keys::signers::nobody;
use paxos_ssh::internal::controller::{Sources, Topology, manifests, secret_for, yaml};
use paxos_ssh::transport::pki::certify::PersonGrant;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use support::skip::skip;

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn parsed(text: &str) -> Vec<Value> {
    serde_saphyr::from_multiple(text).expect("manifests are YAML")
}

/// Returns the YAML files in a folder, sorted by name.
fn files(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).expect("the folder is there");
    let mut files: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "yaml"));
    files.sort();
    files
}

/// The objects of a folder that are applied together.
fn objects(folder: &str) -> Vec<Value> {
    let texts = files(&root().join(folder)).into_iter().map(|file| read(&file));
    let objects = texts.flat_map(|text| parsed(&text));
    let is_for_kustomize =
        |object: &Value| rules::text(object, "/apiVersion").starts_with("kustomize.");
    objects.filter(|object| !is_for_kustomize(object)).collect()
}

fn findings(objects: &[Value]) -> Vec<String> {
    rules::RULES.iter().flat_map(|rule| rule(objects)).collect()
}

#[track_caller]
fn demand_none(name: &str, objects: &[Value]) {
    let findings = findings(objects);
    assert!(findings.is_empty(), "{name}:\n{}", findings.join("\n"));
    assert!(rules::pods(objects).next().is_some(), "{name} has no pods");
}

fn inventory(text: &str) -> Topology {
    let sources = Sources { file: "i.yaml".into(), text: text.to_owned(), ..Sources::default() };
    Topology::from_sources(&sources, Path::new("/state")).expect("the inventory is right")
}

/// Objects by kind and name, without what may differ between equal manifests: the namespace, the
/// order of keys in the settings, and the chart's guard against rollbacks.
fn comparable(objects: &[Value]) -> Vec<(String, Value)> {
    let plain = |object: &Value| {
        let mut object = object.clone();
        object["metadata"].as_object_mut().unwrap().remove("namespace");
        if let Some(file) = object.pointer_mut("/data/config.yaml") {
            *file = serde_saphyr::from_str(file.as_str().unwrap()).unwrap();
        }
        (format!("{} {}", object["kind"], object["metadata"]["name"]), object)
    };
    let is_guard = |object: &&Value| rules::text(object, "/metadata/name").contains("-guard");
    let mut objects: Vec<_> = objects.iter().filter(|it| !is_guard(it)).map(plain).collect();
    objects.sort_by(|a, b| a.0.cmp(&b.0));
    objects
}

#[test]
fn the_base_and_the_examples_hold_what_schemas_miss() {
    let base = objects("k8s/base");
    demand_none("k8s/base", &base);
    demand_none("k8s/examples", &objects("k8s/examples"));
    let monitored = [base, objects("k8s/components/podmonitor")].concat();
    demand_none("k8s/components/podmonitor", &monitored);
}

#[test]
#[ignore = "run by scripts/manifests on what Kustomize and helm render"]
fn what_kustomize_and_helm_make_holds_it_too() {
    let Some(folder) = std::env::var_os("PAXOS_MANIFESTS").map(PathBuf::from) else {
        return skip("PAXOS_MANIFESTS is not set; run scripts/manifests");
    };
    let of = |name: &str| parsed(&read(&folder.join(name)));
    for file in files(&folder) {
        demand_none(&file.display().to_string(), &parsed(&read(&file)));
    }
    let base = comparable(&of("base.yaml"));
    assert_eq!(comparable(&of("chart.yaml")), base, "the chart's default values give the base");
    assert_eq!(comparable(&of("render.yaml")), base, "and so does the example inventory");
    let monitored = comparable(&of("overlay-prometheus-operator.yaml"));
    assert_eq!(comparable(&of("chart-podmonitor.yaml")), monitored, "with a PodMonitor too");
}

/// Each row breaks the base manifests, and gives a substring of the expected finding.
#[test]
fn each_fault_is_found() {
    let container = "/spec/template/spec/containers/0";
    let table = [
        ("StatefulSet", "/apiVersion", json!("apps/v1beta1"), "apps/v1beta1 StatefulSet is none"),
        ("StatefulSet", "/spec/podManagementPolicy", json!("Paralel"), "is \"Paralel\""),
        ("PodDisruptionBudget", "/spec/unhealthyPodEvictionPolicy", json!("Allow"), "\"Allow\""),
        ("Service", "/metadata/name", json!("Paxos"), "no DNS label"),
        ("Service", "/metadata/name", json!("other"), "no Service \"paxos\""),
        ("Service", "/spec/selector", json!({"app": "paxos"}), "no pod has"),
        ("Service", "/spec/selector", json!({}), "a selector is empty"),
        ("StatefulSet", "/spec/selector/matchLabels", json!({"a": "b"}), "not select its own pods"),
        ("Service", "/spec/ports/0/targetPort", json!("sshd"), "no container has port"),
        ("NetworkPolicy", "/spec/ingress/0/ports/0/port", json!(7022), "no container has port"),
        (
            "StatefulSet",
            "/spec/template/metadata/annotations/prometheus.io~1port",
            json!("7022"),
            "port 7022 is scraped, not 7023",
        ),
        ("StatefulSet", "/spec/replicas", json!(5), "paxos-4"),
        ("StatefulSet", "/spec/template/spec/enableServiceLinks", json!(true), "enableServiceLi"),
        ("StatefulSet", "/spec/template/spec/securityContext/runAsUser", json!(0), "runAsUser"),
        ("ConfigMap", "/metadata/name", json!("settings"), "no ConfigMap \"paxos\""),
        ("ConfigMap", "/data/config.yaml", json!("members: []"), "[] are not"),
    ];
    let of_container = [
        ("/readinessProbe/httpGet/path", json!("/livez"), "readinessProbe does not ask /readyz"),
        ("/securityContext/capabilities/drop", json!(["NET_RAW"]), "capabilities/drop is not"),
        ("/volumeMounts/0/name", json!("conf"), "no volume \"conf\""),
        ("/volumeMounts/0/subPath", json!("config.yaml"), "is a subPath"),
        ("/ports/1/containerPort", json!(7022), "ports without a name of their own"),
        ("/image", json!("paxos"), "no tag of the image"),
    ];
    let of_container = of_container.into_iter().map(|(path, value, finding)| {
        ("StatefulSet", format!("{container}{path}"), value, finding)
    });
    let table =
        table.into_iter().map(|(kind, path, v, finding)| (kind, path.to_owned(), v, finding));
    for (kind, path, value, finding) in table.chain(of_container) {
        let mut objects = objects("k8s/base");
        let is_it =
            |object: &&mut Value| object["kind"] == kind && object["metadata"]["name"] == "paxos";
        let object = objects.iter_mut().find(is_it).unwrap();
        let (parent, key) = path.rsplit_once('/').unwrap();
        let parent = object.pointer_mut(parent).unwrap_or_else(|| panic!("{kind} has no {path}"));
        parent[key.replace("~1", "/")] = value;
        let findings = findings(&objects);
        assert!(findings.iter().any(|f| f.contains(finding)), "{kind} {path}: {findings:#?}");
    }
}

/// Breaks the RBAC rules of the certificate renewal example.
#[test]
fn each_fault_in_rights_is_found() {
    for (kind, path, value, finding) in [
        ("Role", "/rules/0/resourceNames", json!([]), "for more than named objects"),
        ("Role", "/rules/2/resources/0", json!("*"), "for more than named objects"),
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
        let mut objects = parsed(&read(&root().join("k8s/examples/renewal.yaml")));
        let object = objects.iter_mut().find(|object| object["kind"] == kind).unwrap();
        *object.pointer_mut(path).unwrap_or_else(|| panic!("{kind} has no {path}")) = value;
        let findings = findings(&objects);
        assert!(findings.iter().any(|f| f.contains(finding)), "{kind} {path}: {findings:#?}");
    }
}

#[test]
fn the_renewal_works_on_the_example_inventory() {
    let objects = parsed(&read(&root().join("k8s/examples/renewal.yaml")));
    let map = objects.iter().find(|object| object["kind"] == "ConfigMap").unwrap();
    let own = inventory(rules::text(map, "/data/inventory.yaml"));
    let example = Topology::load(&root().join("inventory/kubernetes.yaml")).unwrap();
    assert_eq!((own.cluster, own.nodes), (example.cluster, example.nodes));
}

/// Kubernetes reads YAML 1.1, in which these names would be booleans or numbers.
#[test]
fn rendered_names_stay_text_in_yaml_1_1() {
    use paxos_ssh::internal::controller::{manifests, yaml};
    for (name, namespace) in [("no", "on"), ("y", "1e3"), ("off", "010"), ("null", "n")] {
        let text = format!(
            "all:\n  vars:\n    paxos_cluster: '{name}'\n    \
             ansible_kubectl_namespace: '{namespace}'\n    \
             ansible_connection: kubernetes.core.kubectl\n    paxos_address: {name}-0.{name}\n    \
             paxos_settings: {{log_level: off}}\n  hosts:\n    {name}-0: {{paxos_id: 1}}\n"
        );
        let rendered = yaml(&manifests(&inventory(&text), None).unwrap()).unwrap();
        assert!(rendered.contains(&format!("serviceName: \"{name}\"")), "{rendered}");
        for word in [name, namespace] {
            assert!(!rendered.contains(&format!(": {word}\n")), "{word}: {rendered}");
        }
    }
}

#[test]
fn versions_are_those_of_the_program() {
    let version = env!("CARGO_PKG_VERSION");
    for folder in ["k8s/base", "k8s/examples"] {
        let objects = objects(folder);
        let pods = rules::pods(&objects).flat_map(|(_, pod)| rules::containers(pod));
        let images = pods.map(|container| rules::text(container, "/image"));
        let own: Vec<&str> = images.filter(|image| image.starts_with("paxos")).collect();
        let (node, controller) = (format!("paxos:{version}"), format!("paxos-ctl:{version}"));
        let expected = if folder == "k8s/base" { vec![node] } else { vec![node, controller] };
        assert_eq!(own, expected, "{folder}");
    }
    let chart = &parsed(&read(&root().join("k8s/chart/Chart.yaml")))[0];
    assert_eq!((&chart["version"], &chart["appVersion"]), (&json!(version), &json!(version)));
}

#[test]
fn the_chart_knows_exactly_the_settings_of_a_node() {
    fn keys(schema: &Value, prefix: &str) -> Vec<String> {
        let Some(properties) = schema["properties"].as_object() else {
            return vec![prefix.trim_end_matches('.').to_owned()];
        };
        assert_eq!(schema["additionalProperties"], false, "{prefix}");
        properties.iter().flat_map(|(key, inner)| keys(inner, &format!("{prefix}{key}."))).collect()
    }
    let schema: Value =
        serde_json::from_str(&read(&root().join("k8s/chart/values.schema.json"))).unwrap();
    let mut known = keys(&schema["properties"]["settings"], "");
    let mut defined: Vec<&str> = DEFINITIONS.iter().map(|definition| definition.key).collect();
    known.sort();
    defined.sort_unstable();
    assert_eq!(known, defined);
}

#[test]
fn the_example_inventory_gives_the_base() {
    let inventory = Topology::load(&root().join("inventory/kubernetes.yaml")).unwrap();
    let objects = manifests(&inventory, None).unwrap();
    assert_eq!(comparable(&objects), comparable(&self::objects("k8s/base")));
    assert!(objects.iter().all(|object| object["metadata"]["namespace"] == "paxos"));
    assert_eq!(parsed(&yaml(&objects).unwrap()), objects, "the text says the same");
}

#[test]
fn an_inventory_decides_names_numbers_and_ports() {
    let mut text = String::from(
        "all:\n  vars:\n    paxos_cluster: 'no'\n    paxos_port: 2222\n    \
         paxos_http: 0.0.0.0:2223\n    \
         paxos_settings: {election_timeout: {min: 500ms}}\n    \
         ansible_connection: kubernetes.core.kubectl\n  hosts:\n",
    );
    for n in 0..11 {
        let id = 50 - n;
        text.push_str(&format!("    db-{n}: {{paxos_id: {id}, paxos_address: db-{n}.db.prod}}\n"));
    }
    let objects = manifests(&inventory(&text), Some("r/paxos:2")).unwrap();
    demand_none("the manifests", &objects);
    let of = |kind: &str| objects.iter().find(|object| object["kind"] == kind).unwrap();
    let set = of("StatefulSet");
    assert_eq!((&set["spec"]["replicas"], &set["metadata"]["name"]), (&json!(11), &json!("db")));
    assert_eq!(set["spec"]["template"]["spec"]["containers"][0]["image"], "r/paxos:2");
    assert!(set["metadata"]["namespace"].is_null());
    assert_eq!(of("Service")["spec"]["ports"][0]["port"], 2222);
    let settings = &rules::settings_files(&objects)[0];
    assert_eq!(settings["cluster"], "no", "a text stays one");
    assert_eq!(settings["http"], "0.0.0.0:2223", "and the rules compare it with the ports");
    let last = json!({"name": "db-10", "id": 40, "address": "db-10.db.prod:2222"});
    assert_eq!(settings["members"][10], last);
    assert_eq!(settings["election_timeout"], json!({"min": "500ms"}));
}

#[test]
fn an_inventory_that_does_not_fit_is_refused() {
    let vars = "paxos_cluster: c, ansible_connection: kubernetes.core.kubectl";
    let table = [
        ("a-0: {paxos_id: 1, ansible_connection: ssh}", "host a-0 is not a pod"),
        ("a-1: {paxos_id: 1}", "name the hosts a-0 to a-0"),
        ("a-0: {paxos_id: 1}\n    b-1: {paxos_id: 2}", "name the hosts a-0 to a-1"),
        ("a-0: {paxos_id: 1}\n    a-01: {paxos_id: 2}", "host a-01 cannot be a pod"),
        ("node: {paxos_id: 1}", "name the hosts node-0 to node-0"),
        ("a.b-0: {paxos_id: 1}", "\"a.b\" is not a valid name for a StatefulSet"),
        ("1a-0: {paxos_id: 1}", "host names must start with a letter"),
        ("a-0: {paxos_id: 1, paxos_address: db}", "paxos_address of host a-0 is \"db\""),
        ("a-0: {paxos_id: 1, ansible_kubectl_container: x}", "must be paxos"),
        ("a-0: {paxos_id: 1, paxos_http: 9000}", "is \"127.0.0.1:9000\", but must be 0.0.0.0:"),
        ("a-0: {paxos_id: 1, paxos_port: 7023}", "with a port other than paxos_port"),
        (
            "a-0: {paxos_id: 1}\n    a-1: {paxos_id: 2, paxos_port: 1}",
            "paxos_port of host a-1 is \"1\", but must be 7022",
        ),
        (
            "a-0: {paxos_id: 1}\n    a-1: {paxos_id: 2, paxos_settings: {log_level: warn}}",
            "paxos_settings of host a-1 is \"log_level: warn\", but must be not set",
        ),
    ];
    for (hosts, message) in table {
        let text = format!("all:\n  vars: {{{vars}}}\n  hosts:\n    {hosts}\n");
        let error = manifests(&inventory(&text), None).unwrap_err().to_string();
        assert!(error.contains(message), "{hosts}: {error}");
    }
}

#[test]
fn a_secret_has_what_an_application_in_a_pod_needs() {
    let folder = tempfile::tempdir().unwrap();
    let issuer = Issuer::open_or_init(&folder.path().join("keys"), "kubernetes", nobody).unwrap();
    let nodes = Topology::load(&root().join("inventory/kubernetes.yaml")).unwrap().nodes;
    let missing = secret_for(issuer.keys(), &nodes, "shop", "paxos-client").unwrap_err();
    assert!(missing.hint.contains("keys issue shop"), "{missing:?}");
    let unnamed = secret_for(issuer.keys(), &nodes, "me@shop", "paxos-client").unwrap_err();
    assert!(unnamed.message.contains("is not a valid file name"), "{unnamed:?}");
    let grant = PersonGrant {
        name: "shop".to_owned(),
        rights: "write:/shop/".parse().unwrap(),
        source_addresses: None,
        force_command: None,
    };
    issuer.issue(&grant, Duration::from_secs(3600), None, SystemTime::now()).unwrap();
    issuer.write_ssh_config(&[]).unwrap();
    let secret = secret_for(issuer.keys(), &nodes, "shop", "paxos-client").unwrap();
    let files = secret["stringData"].as_object().unwrap();
    let names: Vec<&String> = files.keys().collect();
    assert_eq!(names, ["known_hosts", "shop", "shop-cert.pub", "ssh_config"]);
    let key = std::fs::read_to_string(folder.path().join("keys/people/shop")).unwrap();
    assert_eq!(files["shop"], key);
    let config = files["ssh_config"].as_str().unwrap();
    for line in ["HostName paxos-2.paxos.paxos", "IdentityFile \"/etc/paxos-client/shop\""] {
        assert!(config.contains(line), "{line}: {config}");
    }
    assert!(!config.contains("kubectl"), "pods have none: {config}");
}

/// All pods share one settings file, and each identifies its node by its host name.
#[test]
fn every_pod_finds_itself_in_the_settings() {
    let base = objects("k8s/base");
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
