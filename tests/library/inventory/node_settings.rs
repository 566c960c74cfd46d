//! Tests the variable `paxos_settings`, whose contents go into the settings file of a node. They
//! are validated as in that file, and errors report the line in the inventory. The API calls the
//! validated settings `tuning`.

use super::{load, three_nodes};
use paxos_ssh_controller::desired::tuning::Tuning;
use paxos_ssh_controller::facts::settings_file::settings_text;
use paxos_ssh_interface::wire::error::{Code, Failure};
use paxos_ssh_server::config::autopilot::AutopilotMode;
use paxos_ssh_server::config::{Environment, Loaded};

#[test]
fn the_settings_of_a_host_replace_those_of_its_group() {
    let group_vars = "    paxos_settings:
      election_timeout: {min: 500ms, max: 10s}
      connections_max: 1e+02
";
    let host_vars = "      paxos_settings: {log_level: debug, ssh: {logins_max: 300}}\n";
    let nodes =
        load(&three_nodes(group_vars, ["", host_vars, "      paxos_settings:\n"])).unwrap().nodes;
    let tuning = |settings: &[(&'static str, &str)]| -> Tuning {
        settings.iter().map(|(key, text)| (*key, (*text).to_owned())).collect()
    };
    let common = tuning(&[("election_timeout.min", "500ms"), ("election_timeout.max", "10s")]);
    assert_eq!((&nodes[0].tuning, nodes[0].connections_max), (&common, Some(100)));
    // As with every variable, a host's value replaces the group's value.
    let overridden = tuning(&[("log_level", "debug"), ("ssh.logins_max", "300")]);
    assert_eq!((&nodes[1].tuning, nodes[1].connections_max), (&overridden, None));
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
    for (settings, line, expected) in table {
        let text = three_nodes(&format!("    paxos_settings:\n      {settings}\n"), [""; 3]);
        let error = load(&text).expect_err(settings);
        let lines: Vec<u64> = error.problems.iter().map(|problem| problem.line).collect();
        assert_eq!(lines, [line], "{settings}: {error}");
        assert!(error.to_string().contains(expected), "{settings}: {error}");
        assert!(!error.to_string().contains("3132"), "the error reveals the secret: {error}");
        assert_eq!(Failure::from(error).code, Code::BadSettings);
    }
    let two_mistakes = "    paxos_settings: {log_levle: debug, conections_max: 99}\n";
    let error = load(&three_nodes(two_mistakes, [""; 3])).unwrap_err();
    assert_eq!(error.problems.len(), 2, "{error}");
}

#[test]
fn the_two_ways_to_set_the_connection_limit_must_agree() {
    let load_with_both = |limit: u64| {
        let vars = format!(
            "    paxos_connections_max: {limit}\n    paxos_settings: {{connections_max: 100}}\n"
        );
        load(&three_nodes(&vars, [""; 3]))
    };
    assert_eq!(load_with_both(100).unwrap().nodes[0].connections_max, Some(100));
    let error = load_with_both(99).unwrap_err().to_string();
    assert!(error.contains("i.yaml:5: paxos_connections_max is \"99\", but must be"), "{error}");
}

#[test]
fn the_zones_are_written_to_the_settings_only_if_the_autopilot_is_on() {
    let zones = ["north", "a, b", "east"].map(|zone| format!("      paxos_zone: {zone}\n"));
    let hosts = [&*zones[0], &*zones[1], ""];
    let without_autopilot = load(&three_nodes("", hosts)).unwrap();
    assert!(without_autopilot.nodes.iter().all(|node| node.tuning.is_empty()));
    let mut inventory =
        load(&three_nodes("    paxos_settings: {autopilot: {mode: on}}\n", hosts)).unwrap();
    let (first, second) = (&inventory.nodes[0].name, &inventory.nodes[1].name);
    // Commas separate the entries, so a comma within a zone name becomes a space.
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
