//! Tests what `paxos-ctl k8s` generates: the manifests for an inventory, and the Secret with which
//! an application in a pod connects to the cluster.

use super::{
    assert_follows_rules, load_objects, normalised, parse_inventory, parse_yaml, root, rules,
};
use paxos_ssh_controller::apply::kubernetes::{manifests, secret_for, yaml};
use paxos_ssh_controller::desired::Topology;
use paxos_ssh_controller::keys::issuer::Issuer;
use paxos_ssh_controller::keys::signers::nobody as no_passphrase_prompt;
use paxos_ssh_interface::transport::pki::certify::PersonGrant;
use serde_json::json;
use std::time::{Duration, SystemTime};

#[test]
fn the_example_inventory_renders_to_the_base_manifests() {
    let inventory = Topology::load(&root().join("inventory/kubernetes.yaml")).unwrap();
    let objects = manifests(&inventory, None).unwrap();
    assert_eq!(normalised(&objects), normalised(&load_objects("k8s/base")));
    assert!(objects.iter().all(|object| object["metadata"]["namespace"] == "paxos"));
    assert_eq!(parse_yaml(&yaml(&objects).unwrap()), objects, "the YAML round-trips");
}

#[test]
fn the_inventory_determines_names_replicas_and_ports() {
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
    let objects = manifests(&parse_inventory(&text), Some("r/paxos:2")).unwrap();
    assert_follows_rules("the manifests", &objects);
    let of_kind = |kind: &str| objects.iter().find(|object| object["kind"] == kind).unwrap();
    let stateful_set = of_kind("StatefulSet");
    assert_eq!(
        (&stateful_set["spec"]["replicas"], &stateful_set["metadata"]["name"]),
        (&json!(11), &json!("db"))
    );
    assert_eq!(stateful_set["spec"]["template"]["spec"]["containers"][0]["image"], "r/paxos:2");
    assert!(stateful_set["metadata"]["namespace"].is_null());
    assert_eq!(of_kind("Service")["spec"]["ports"][0]["port"], 2222);
    let settings = &rules::settings_files(&objects)[0];
    assert_eq!(settings["cluster"], "no", "the name stays a string");
    assert_eq!(settings["http"], "0.0.0.0:2223", "the HTTP address is passed on");
    let last = json!({"name": "db-10", "id": 40, "address": "db-10.db.prod:2222"});
    assert_eq!(settings["members"][10], last);
    assert_eq!(settings["election_timeout"], json!({"min": "500ms"}));
}

#[test]
fn an_inventory_that_does_not_describe_a_stateful_set_is_rejected() {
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
        let error = manifests(&parse_inventory(&text), None).unwrap_err().to_string();
        assert!(error.contains(message), "{hosts}: {error}");
    }
}

#[test]
fn a_client_secret_holds_the_key_the_certificate_and_the_ssh_config() {
    let folder = tempfile::tempdir().unwrap();
    let issuer =
        Issuer::open_or_init(&folder.path().join("keys"), "kubernetes", no_passphrase_prompt)
            .unwrap();
    let nodes = Topology::load(&root().join("inventory/kubernetes.yaml")).unwrap().nodes;
    // There is no Secret until a key has been issued for the user.
    let missing = secret_for(issuer.keys(), &nodes, "shop", "paxos-client").unwrap_err();
    assert!(missing.hint.contains("keys issue shop"), "{missing:?}");
    let invalid_name = secret_for(issuer.keys(), &nodes, "me@shop", "paxos-client").unwrap_err();
    assert!(invalid_name.message.contains("is not a valid file name"), "{invalid_name:?}");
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
    assert!(!config.contains("kubectl"), "the config must not need kubectl: {config}");
}

/// Kubernetes reads YAML 1.1, in which these names would be booleans or numbers.
#[test]
fn rendered_names_stay_strings_in_yaml_1_1() {
    for (name, namespace) in [("no", "on"), ("y", "1e3"), ("off", "010"), ("null", "n")] {
        let text = format!(
            "all:\n  vars:\n    paxos_cluster: '{name}'\n    \
             ansible_kubectl_namespace: '{namespace}'\n    \
             ansible_connection: kubernetes.core.kubectl\n    paxos_address: {name}-0.{name}\n    \
             paxos_settings: {{log_level: off}}\n  hosts:\n    {name}-0: {{paxos_id: 1}}\n"
        );
        let rendered = yaml(&manifests(&parse_inventory(&text), None).unwrap()).unwrap();
        assert!(rendered.contains(&format!("serviceName: \"{name}\"")), "{rendered}");
        for word in [name, namespace] {
            assert!(!rendered.contains(&format!(": {word}\n")), "{word}: {rendered}");
        }
    }
}
