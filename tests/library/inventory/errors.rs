//! Tests the errors for invalid inventories. Each error must report its file and line.

use super::{load, load_desired, three_nodes};
use paxos_ssh_controller::desired::Topology;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::path::Path;

/// Returns the three-node inventory with an extra group variable, on line 5.
fn with_group_line(line: &str) -> String {
    three_nodes(&format!("    {line}\n"), [""; 3])
}

/// Returns the three-node inventory with an extra variable for host 1, 2 or 3.
fn with_host_line(host: usize, line: &str) -> String {
    let line = format!("      {line}\n");
    let mut hosts = [""; 3];
    hosts[host - 1] = &line;
    three_nodes("", hosts)
}

#[test]
fn each_mistake_is_reported_with_its_line() {
    let valid = || three_nodes("", [""; 3]);
    // Each row has a description, the inventory, the line of the error (0 for none), and a part of
    // its message.
    let table: Vec<(&str, String, u64, &str)> = vec![
        ("duplicate id", with_host_line(2, "paxos_id: 1"), 11, "both have paxos_id 1"),
        ("missing id", with_host_line(2, "# no id"), 9, "host node2 has no paxos_id"),
        ("id zero", with_host_line(1, "paxos_id: 0"), 8, "1 or higher"),
        ("id not a number", with_host_line(1, "paxos_id: one"), 8, "\"one\""),
        (
            "default proposer id above 99",
            with_host_line(3, "paxos_id: 100"),
            14,
            "proposer id 100 of host node3 is above 99; set paxos_proposer_id",
        ),
        (
            "proposer id above 99",
            with_host_line(2, "paxos_proposer_id: 100"),
            12,
            "proposer id 100",
        ),
        (
            "proposer id twice",
            with_host_line(2, "paxos_proposer_id: 1"),
            12,
            "both have proposer id 1",
        ),
        (
            "quorums that do not intersect",
            with_group_line("paxos_quorum_phase1: 2\n    paxos_quorum_phase2: 1"),
            6,
            "might not intersect",
        ),
        ("quorum too large", with_group_line("paxos_quorum_phase2: 4"), 5, "are invalid for"),
        (
            "quorums that differ",
            with_host_line(2, "paxos_quorum_phase1: 3"),
            12,
            "a different paxos_quorum_phase1",
        ),
        (
            "unknown variable",
            with_group_line("paxos_quorom_phase1: 2"),
            5,
            "did you mean paxos_quorum_phase1?",
        ),
        (
            "unknown variable without a similar name",
            with_group_line("paxos_zzzzzzzzzz: 2"),
            5,
            "unknown variable",
        ),
        (
            "unknown host variable",
            with_host_line(3, "paxos_prot: 1"),
            15,
            "unknown variable paxos_prot; did you mean paxos_port?",
        ),
        (
            "unknown group",
            valid() + "  children:\n    paxos_aceptors:\n      hosts: {node1: }\n",
            16,
            "did you mean paxos_acceptors?",
        ),
        (
            "one address twice",
            with_host_line(3, "paxos_port: 7101").replacen("      paxos_port: 7103\n", "", 1),
            14,
            "both have the address 127.0.0.1:7101",
        ),
        (
            "one directory twice",
            with_group_line("paxos_data_dir: /var/p"),
            5,
            "both use the directory /var/p",
        ),
        ("relative directory", with_host_line(1, "paxos_data_dir: p"), 9, "an absolute"),
        ("list as zone", with_host_line(3, "paxos_zone: [a]"), 15, "a single value"),
        ("no such zone", with_group_line("paxos_settings: {leader: {zone: x}}"), 5, "paxos_zone"),
        (
            "a zone that one node prefers",
            with_host_line(1, "paxos_settings: {leader: {zone: x}}\n      paxos_zone: x"),
            9,
            "the same for all",
        ),
        ("address with port", with_group_line("paxos_address: a:1"), 5, "set the port with"),
        ("template", with_group_line("paxos_address: '{{ x }}'"), 5, "templates are not supported"),
        ("listen", with_group_line("paxos_listen: [localhost]"), 5, "an IP address"),
        ("two clusters", with_host_line(3, "paxos_cluster: d"), 15, "one inventory per cluster"),
        ("cluster name", valid().replace("paxos_cluster: c", "paxos_cluster: C!"), 3, "C!"),
        ("node name", valid().replace("node2", "Node 2"), 9, "invalid node name"),
        ("no cluster", valid().replace("    paxos_cluster: c\n", ""), 5, "has no paxos_cluster"),
        (
            "no acceptor",
            valid()
                + "  children:\n    paxos_proposers: {hosts: {node1: }}\n    \
                   paxos_learners: {hosts: {node1: }}\n",
            0,
            "no host is an acceptor",
        ),
        (
            "no learner",
            valid()
                + "  children:\n    paxos_proposers: {hosts: {node1: }}\n    \
                   paxos_acceptors: {hosts: {node1: }}\n",
            0,
            "no host is a learner",
        ),
        (
            "no proposer",
            valid()
                + "  children:\n    paxos_learners: {hosts: {node1: }}\n    \
                   paxos_acceptors: {hosts: {node1: }}\n",
            0,
            "no host is a proposer",
        ),
        ("not YAML", "all: [\n".to_owned(), 1, "invalid YAML"),
        ("empty", String::new(), 0, "no host has paxos_cluster"),
        ("no group", "vars: {a: b}\nhosts: {a: {paxos_id: 1}}\n".to_owned(), 2, "under all:"),
        (
            "no cluster host",
            "all: {hosts: {a: {x: 1}}}\n".to_owned(),
            0,
            "no host has paxos_cluster",
        ),
    ];
    for (name, text, line, expected) in table {
        let error = load(&text).expect_err(name);
        let is_reported = error.problems.iter().any(|problem| {
            problem.line == line
                && problem.file == Path::new("inventory/i.yaml")
                && problem.to_string().contains(expected)
        });
        assert!(
            is_reported,
            "{name}: no problem on line {line} that says {expected:?}:\n{error}\n{text}"
        );
        let failure = Failure::from(error);
        assert_eq!((failure.code, failure.code.exit()), (Code::BadSettings, 78), "{name}");
        assert!(!failure.hint.is_empty());
    }
}

#[test]
fn all_mistakes_are_reported_at_once_in_file_order() {
    let text = three_nodes(
        "    paxos_prot: 1\n    paxos_quorum_phase2: 9\n",
        ["", "      paxos_id: 1\n", "      paxos_proposer_id: 500\n"],
    );
    let error = load(&text).unwrap_err();
    let lines: Vec<u64> = error.problems.iter().map(|problem| problem.line).collect();
    assert_eq!(lines, [5, 6, 13, 17], "{error}");
    let message = Failure::from(error).message;
    assert!(message.contains("4 reasons"), "{message}");
    assert!(message.contains("inventory/i.yaml:13: "), "{message}");
}

#[test]
fn an_error_in_a_variable_file_is_reported_with_that_file() {
    let folder = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| {
        let path = folder.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, text).unwrap();
        path
    };
    let file = write("i.yaml", "all:\n  hosts:\n    a:\n    b:\n      paxos_id: 2\n");
    write("group_vars/all.yml", "paxos_cluster: c\nansible_connection: local\n");
    let host_file = write("host_vars/a.yaml", "# about a\npaxos_id: 2\npaxos_port: 1\n");
    let error = Topology::load(&file).unwrap_err();
    assert!(error.to_string().contains("both have paxos_id 2"), "{error}");
    std::fs::write(&host_file, "paxos_id: 1\npaxos_port: none\n").unwrap();
    let error = Topology::load(&file).unwrap_err();
    assert_eq!((&error.problems[0].file, error.problems[0].line), (&host_file, 2), "{error}");
    std::fs::write(&host_file, "paxos_id: 1\npaxos_port: 99\n").unwrap();
    let inventory = Topology::load(&file).unwrap();
    assert_eq!(inventory.node("a").unwrap().address(), "127.0.0.1:99");
    let error = Topology::load(&folder.path().join("none.yaml")).unwrap_err();
    assert!(error.to_string().contains("cannot read"), "{error}");
}

const KEY: &str =
    "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4f";

#[test]
fn users_with_plain_keys_are_validated_and_must_be_the_same_for_all_hosts() {
    let people = format!(
        "    paxos_people:\n      backup: {{rights: \"read, write:/b/\", key: \"{KEY} at home\"}}\n"
    );
    let inventory = load_desired(&three_nodes(&people, [""; 3])).unwrap();
    let backup = &inventory.people[0];
    assert_eq!((&*backup.name, &*backup.rights), ("backup", "read, write:/b/"));
    assert_eq!(backup.key, format!("{KEY} at home"));
    assert_eq!(load_desired(&three_nodes("", [""; 3])).unwrap().people, []);

    let people_with = |entry: &str| format!("    paxos_people:\n      {entry}\n");
    // Each row has the variable, the line of the error, and a part of its message.
    let table = [
        (people_with("- bob"), 5, "paxos_people is a list, but must be a mapping"),
        (people_with("bob: read"), 6, "paxos_people: bob is a single value"),
        (people_with("bob: {rights: read}"), 6, "incomplete"),
        (
            people_with(&format!("bob: {{right: read, key: {KEY}}}")),
            6,
            "rights and key, and nothing else",
        ),
        (people_with(&format!("bob: {{rights: rule, key: {KEY}}}")), 6, "bob"),
        (people_with("bob: {rights: read, key: ssh-ed25519 AAAA}"), 6, "invalid public key"),
        (people_with(&format!("\"bo b\": {{rights: read, key: {KEY}}}")), 6, "invalid name"),
        (
            format!(
                "    paxos_people:\n      a: {{rights: read, key: {KEY}}}\n      b: {{rights: \
                 write, key: {KEY}}}\n"
            ),
            7,
            "the key of a",
        ),
    ];
    for (text, line, expected) in table {
        let error = load(&three_nodes(&text, [""; 3])).expect_err(expected);
        let is_reported = error
            .problems
            .iter()
            .any(|problem| problem.line == line && problem.to_string().contains(expected));
        assert!(is_reported, "{expected} on line {line}: {error}");
    }
    let own = format!("      paxos_people: {{a: {{rights: read, key: {KEY}}}}}\n");
    let error = load(&three_nodes("", ["", &own, ""])).expect_err("one host has another list");
    assert!(error.to_string().contains("a different paxos_people"), "{error}");
}

#[test]
fn a_duplicate_key_is_reported_with_its_line() {
    let error = load(&with_host_line(2, "paxos_port: 1")).expect_err("the port is set twice");
    let problem = &error.problems[0];
    assert_eq!(problem.line, 12, "{error}");
    assert!(problem.to_string().contains("duplicate key \"paxos_port\""), "{error}");
}

#[test]
fn the_settings_of_a_sidecar_are_validated() {
    let with = |settings: &str| {
        let sidecar = "paxos_sidecars:\n  hosts:\n    app:\n      paxos_sidecar_rights: read\n";
        load(&format!(
            "{}{sidecar}      paxos_sidecar_settings: {settings}\n",
            three_nodes("", [""; 3])
        ))
    };
    with("{connections_max: 8000, timeout: 10s}").unwrap();
    for (settings, expected) in [
        ("{connection_max: 1}", "did you mean connections_max?"),
        ("{requests_max: 0}", "use a whole number"),
        ("{http: off}", "use paxos_sidecar_http"),
        ("[timeout]", "expected a mapping"),
    ] {
        let error = with(settings).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn quotas_and_rate_limits_are_validated() {
    for (variables, expected) in [
        ("paxos_quotas: {a/: much}", "write a size"),
        ("paxos_quotas: 5MiB", "a mapping from prefixes"),
        ("paxos_quotas: {a: 1}\n    paxos_settings: {quotas: {b: 1}}", "use paxos_quotas"),
        ("paxos_limits: {ci: {writes_per_second: 0}}", "above 0"),
        ("paxos_limits: {ci: {writes: 1}}", "write writes_per_second"),
        ("paxos_limits: {'via:ci': {writes_per_second: 1}}", "via:CERTIFICATE/NAME"),
    ] {
        let error = load(&with_group_line(variables)).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

/// A node of release 0.7.0 would not start with such a key in its lists, so a rollback would fail.
#[test]
fn an_ml_dsa_key_cannot_be_listed_as_a_user_or_as_a_ca() {
    use russh::keys::{Algorithm, PrivateKey};
    for algorithm in [Algorithm::MlDsa44Ed25519, Algorithm::MlDsa87P384] {
        let key = PrivateKey::random(&mut rand::rng(), algorithm).unwrap();
        let key = key.public_key().to_openssh().unwrap();
        let user = format!("paxos_people: {{bob: {{rights: read, key: {key:?}}}}}");
        let ca = format!("paxos_user_cas: {{co: {{key: {key:?}, principals: {{dev: read}}}}}}");
        for (variable, expected) in [(user, "needs a certificate"), (ca, "ECDSA, or RSA")] {
            let text = with_group_line(&variable);
            let error = load(&text).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
