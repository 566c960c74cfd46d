//! Tests files with the JSON that `ansible-inventory --list` prints.

use paxos_ssh_controller::desired::Topology;
use serde_json::{Value, json};

fn load(listing: &str) -> Result<Topology, String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), listing).unwrap();
    Topology::load(file.path()).map_err(|error| error.to_string())
}

/// Returns a fleet with the nodes n2 and n1, which both have `variable`.
fn fleet(variable: &str, value: &Value) -> Value {
    let cluster = json!({"__ansible_unsafe": "c"});
    let node = |id: u64| json!({"paxos_cluster": cluster, "paxos_id": id, variable: value});
    json!({
        "_meta": {"hostvars": {"n1": node(1), "n2": node(2), "WWW": {"motd": "{{ x }}"}}},
        "all": {"children": ["ungrouped", "paxos", "web"]},
        "paxos": {"children": ["west", "east"]},
        "west": {"hosts": [{"__ansible_unsafe": "n2"}]},
        "east": {"hosts": ["n1"]},
        "web": {"hosts": ["WWW"]},
    })
}

#[test]
fn hosts_keep_their_order_groups_and_variables() {
    let topology = load(&fleet("paxos_http", &json!(false)).to_string()).unwrap();
    let names = Vec::from_iter(topology.nodes.iter().map(|node| node.name.as_str()));
    assert_eq!((topology.cluster.as_str(), names), ("c", vec!["n2", "n1"]));
    assert_eq!(Vec::from_iter(&topology.nodes[0].groups), ["paxos", "west"]);
    assert_eq!(topology.nodes[0].http.as_deref(), Some("off"));
}

#[test]
fn a_mistake_is_reported_once_with_its_host() {
    for (variable, value, expected) in [
        ("paxos_prot", json!(1), "(host n2): unknown variable paxos_prot"),
        ("paxos_port", json!("x"), "(host n2): paxos_port is \"x\""),
        ("ansible_user", json!("{{ me }}"), "(host n2): ansible_user is the template"),
        ("ansible_user", json!({"__ansible_vault": "x"}), "(host n2): ansible_user is encrypted"),
    ] {
        let error = load(&fleet(variable, &value).to_string()).unwrap_err();
        assert!(error.contains(expected) && error.lines().count() == 1, "{error}");
    }
}

#[test]
fn a_listing_that_is_cut_off_or_unresolved_is_refused() {
    let mut listing = fleet("paxos_port", &json!(7022));
    let text = listing.to_string();
    for end in 1..text.len() {
        assert!(load(&text[..end]).is_err(), "{}", &text[..end]);
    }
    listing["paxos"]["vars"] = json!({"paxos_accounts": {"*": "none"}});
    assert!(load(&listing.to_string()).unwrap_err().contains("variables of groups"));
}

#[test]
fn a_value_that_only_python_accepts_is_an_error_only_where_it_is_used() {
    let with = |variable: &str, value: &str| {
        load(&fleet(variable, &json!("VALUE")).to_string().replace("\"VALUE\"", value))
    };
    let huge = "9".repeat(400);
    for (value, expected) in [
        ("NaN", "not finite"),
        ("Infinity", "not finite"),
        ("-Infinity", "not finite"),
        (&huge, "not finite"),
        (r#""caf\udce9""#, "not valid UTF-8"),
    ] {
        with("release", value).unwrap();
        with("ansible_unused", &format!("{{\"a\": [{value}]}}")).unwrap();
        for variable in ["paxos_zone", "ansible_host"] {
            let error = with(variable, value).unwrap_err();
            assert!(error.contains(variable) && error.contains(expected), "{error}");
        }
    }
    with("nested", &format!("{}{}", "[".repeat(300), "]".repeat(300))).unwrap();
}

#[test]
fn a_masked_listing_is_refused() {
    let text = fleet("paxos_port", &json!(7022)).to_string();
    for secret in ["7022", "port", "west", "n1"] {
        let error = load(&text.replace(secret, "$REDACTED$")).unwrap_err();
        assert!(error.contains("--output"), "{secret}: {error}");
    }
    // The option --yaml prints a listing in the format of an inventory.
    for variable in ["paxos_data_dir: /srv/$REDACTED$", "paxos_quotas: {$REDACTED$/: 1MiB}"] {
        let text = format!("all: {{hosts: {{n1: {{paxos_id: 1, paxos_cluster: c, {variable}}}}}}}");
        let error = load(&text).unwrap_err();
        assert!(error.contains("--output"), "{variable}: {error}");
    }
}

#[test]
fn a_listing_may_be_larger_than_an_inventory() {
    let text = fleet("motd", &json!("x".repeat(5 << 20))).to_string();
    assert_eq!(load(&text).unwrap().nodes.len(), 2);
}

#[test]
fn a_file_above_both_limits_is_refused_by_its_size() {
    for start in ["all:\n", "[paxos]\n", "{\"_meta\": ", "{", "$ANSIBLE_VAULT;1.1;AES256\n"] {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), start).unwrap();
        file.as_file().set_len(300_000_000).unwrap();
        let error = Topology::load(file.path()).unwrap_err().to_string();
        assert!(error.contains("8388608 bytes") && error.contains("134217728"), "{start}: {error}");
    }
}
