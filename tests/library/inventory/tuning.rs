//! Tests node settings in an inventory. They are validated as in a node's own file, and errors
//! report the line.

use super::{load, three};
use paxos_ssh::config::autopilot::AutopilotMode;
use paxos_ssh::config::{Environment, Loaded};
use paxos_ssh::internal::controller::{Tuning, settings_text};
use paxos_ssh::wire::error::{Code, Failure};

#[test]
fn settings_are_for_all_nodes_or_for_one() {
    let all = "    paxos_settings:
      election_timeout: {min: 500ms, max: 10s}
      connections_max: 1e+02
";
    let own = "      paxos_settings: {log_level: debug, ssh: {logins_max: 300}}\n";
    let nodes = load(&three(all, ["", own, "      paxos_settings:\n"])).unwrap().nodes;
    let tuning = |settings: &[(&'static str, &str)]| -> Tuning {
        settings.iter().map(|(key, text)| (*key, (*text).to_owned())).collect()
    };
    let common = tuning(&[("election_timeout.min", "500ms"), ("election_timeout.max", "10s")]);
    assert_eq!((&nodes[0].tuning, nodes[0].connections_max), (&common, Some(100)));
    // As with every variable, a host's value replaces the group's value.
    let other = tuning(&[("log_level", "debug"), ("ssh.logins_max", "300")]);
    assert_eq!((&nodes[1].tuning, nodes[1].connections_max), (&other, None));
    assert_eq!((&nodes[2].tuning, nodes[2].connections_max), (&Tuning::new(), None));
}

#[test]
fn each_mistake_is_reported_once_with_its_line() {
    let table = [
        ("election_timout: {min: 1s}", 6, "did you mean election_timeout."),
        ("log_levle: debug", 6, "unknown setting \"log_levle\"; did you mean log_level?"),
        ("log_level: debug\n      connections_max: many", 7, "connections_max is \"many\""),
        ("election_timeout: {min: 6s}", 6, "above election_timeout.max"),
        ("http: off", 6, "http cannot be set here; use paxos_http"),
        ("quorum.phase1: 2", 6, "use paxos_quorum_phase1 and"),
        ("members: []", 6, "use paxos_address of each host"),
        ("autopilot: {zones: [n1=a]}", 5, "autopilot.zones cannot be set here; use paxos_zone"),
        ("log_level: '{{ level }}'", 6, "templates are not supported"),
        ("log_level: !vault \"$ANSIBLE_VAULT;1.1;AES256\\n3132\"", 6, "is encrypted"),
        ("- log_level: debug", 5, "paxos_settings is a list, but must be a mapping"),
    ];
    for (settings, line, part) in table {
        let text = three(&format!("    paxos_settings:\n      {settings}\n"), ["", "", ""]);
        let error = load(&text).expect_err(settings);
        let found: Vec<u64> = error.problems.iter().map(|problem| problem.line).collect();
        assert_eq!(found, [line], "{settings}: {error}");
        assert!(error.to_string().contains(part), "{settings}: {error}");
        assert!(!error.to_string().contains("3132"), "what is secret is not shown: {error}");
        assert_eq!(Failure::from(error).code, Code::BadSettings);
    }
    let two = "    paxos_settings: {log_levle: debug, conections_max: 99}\n";
    let error = load(&three(two, ["", "", ""])).unwrap_err();
    assert_eq!(error.problems.len(), 2, "{error}");
}

#[test]
fn the_limit_of_connections_is_given_once() {
    let both = |own: u64| {
        let vars = format!(
            "    paxos_connections_max: {own}\n    paxos_settings: {{connections_max: 100}}\n"
        );
        load(&three(&vars, ["", "", ""]))
    };
    assert_eq!(both(100).unwrap().nodes[0].connections_max, Some(100));
    let error = both(99).unwrap_err().to_string();
    assert!(error.contains("i.yaml:5: paxos_connections_max is \"99\", but must be"), "{error}");
}

/// The first release supports neither the autopilot nor zones.
#[test]
fn only_nodes_with_an_autopilot_are_told_the_zones() {
    let zones = ["north", "a, b", "east"].map(|zone| format!("      paxos_zone: {zone}\n"));
    let hosts = [&*zones[0], &*zones[1], ""];
    let without = load(&three("", hosts)).unwrap();
    assert!(without.nodes.iter().all(|node| node.tuning.is_empty()));
    let mut inventory =
        load(&three("    paxos_settings: {autopilot: {mode: on}}\n", hosts)).unwrap();
    let (first, second) = (&inventory.nodes[0].name, &inventory.nodes[1].name);
    let expected = format!("{first}=north, {second}=a  b");
    assert!(inventory.nodes.iter().all(|node| node.tuning["autopilot.zones"] == expected));

    // A node can parse the zones, however long the line is.
    let many = (0..50).map(|n| format!("n{n}=zone {n}")).collect::<Vec<_>>().join(", ");
    inventory.nodes[0].tuning.insert("autopilot.zones", many);
    let text = settings_text(&inventory, None, &inventory.nodes[0]).unwrap();
    let settings = Loaded::parse(text.as_bytes(), &Environment::default()).unwrap().settings;
    let autopilot = settings.autopilot;
    assert_eq!((autopilot.mode, autopilot.zones.len()), (AutopilotMode::On, 50), "{text}");
    assert_eq!(autopilot.zones["n49"], "zone 49");
}
