//! Tests loading a node's settings from files and the environment, including the error messages.

use paxos_ssh_server::config::autopilot::{AutopilotMode, AutopilotSettings};
use paxos_ssh_server::config::{
    DEFINITIONS, Environment, Loaded, PeerHint, Settings, SettingsError, Source, definitions,
};
use std::path::Path;
use std::time::Duration;

/// A minimal valid file. It has five lines, so the first line that a test appends is line 6.
const REQUIRED: &str = "cluster: c\nnode: n1\nid: 1\nlisten: ['127.0.0.1:7101']\ndata_dir: /d\n";

/// A file that three nodes share, as the pods of a StatefulSet do.
const SHARED_FILE: &str = "\
cluster: c
listen: ['0.0.0.0:7022']
http: 0.0.0.0:7023
data_dir: /var/lib/paxos
members:
- {name: paxos-0, id: 1, address: 'paxos-0.paxos:7022'}
- {name: paxos-1, id: 2, address: 'paxos-1.paxos:7022'}
- {name: paxos-2, id: 3, address: 'paxos-2.paxos:7022'}
";

/// Builds an environment with this host name. The variable names get the prefix `PAXOS_CFG__`.
fn environment(variables: &[(&str, &str)], host: &str) -> Environment {
    let pair = |(name, value): &(&str, &str)| (format!("PAXOS_CFG__{name}"), value.to_string());
    let variables = variables.iter().map(pair).collect();
    Environment { variables, host: Some(host.to_owned()), ..Environment::default() }
}

/// Parses a settings file. Errors refer to the file as `f`, and each takes one line.
fn parse_in(text: &str, environment: &Environment) -> Result<Loaded, String> {
    Loaded::parse(text.as_bytes(), environment).map_err(|problems| {
        let shown = problems.iter().map(|problem| problem.within(Path::new("f")));
        shown.collect::<Vec<_>>().join("\n")
    })
}

fn parse(text: &str) -> Result<Settings, String> {
    parse_in(text, &environment(&[], "elsewhere")).map(|loaded| loaded.settings)
}

/// Returns the error for a file with the required settings followed by `extra`.
fn error_for(extra: &str) -> String {
    parse(&format!("{REQUIRED}{extra}")).expect_err(extra)
}

#[test]
fn a_file_from_the_first_release_loads() {
    let settings = parse(include_str!("first_release/config.yaml")).unwrap();
    assert_eq!((settings.cluster.as_str(), settings.node.as_str()), ("first", "node1"));
    assert_eq!((settings.id, &settings.listen[..]), (1, &["127.0.0.1:7101".to_owned()][..]));
    assert_eq!(settings.keys_dir, Path::new("/var/lib/paxos/first/keys"));
    let peer = |name: &str, id, address: &str| PeerHint {
        name: name.to_owned(),
        id,
        address: address.to_owned(),
    };
    let peers = [peer("node2", 2, "127.0.0.1:7102"), peer("node3", 3, "127.0.0.1:7103")];
    assert_eq!(settings.peers, peers);
    assert_eq!(settings.election_timeout.min, Duration::from_millis(300));
    assert_eq!(settings.election_timeout.max, Duration::from_secs(2));
    assert_eq!(settings.heartbeat_interval, Duration::from_millis(60));
    assert_eq!(settings.connections_max, 2048);
}

#[test]
fn each_node_finds_its_entry_in_a_shared_file_by_name() {
    let load = |variables: &[(&str, &str)], host: &str| {
        parse_in(SHARED_FILE, &environment(variables, host)).map(|loaded| loaded.settings)
    };
    for (variables, host, id) in [
        (&[][..], "paxos-1", 2),
        (&[], "paxos-2.paxos.default.svc.cluster.local", 3),
        (&[("NODE", "paxos-0")], "paxos-1", 1),
    ] {
        let settings = load(variables, host).unwrap();
        assert_eq!((settings.id, settings.node), (id, format!("paxos-{}", id - 1)));
        let peers: Vec<u64> = settings.peers.iter().map(|peer| peer.id).collect();
        assert_eq!(peers, [1, 2, 3].into_iter().filter(|peer| *peer != id).collect::<Vec<_>>());
    }
    let error = load(&[], "laptop").unwrap_err();
    assert!(error.contains("no member is called \"laptop\" (this host's name)"), "{error}");
    assert!(error.contains("the members are paxos-0, paxos-1, paxos-2"), "{error}");
    let other = load(&[("ID", "3")], "paxos-0").unwrap_err();
    assert!(other.contains("id is 3, but members has paxos-0 with id 1"), "{other}");
    for variable in ["ID", "NODE"] {
        let invalid = load(&[(variable, "?")], "paxos-0").unwrap_err();
        assert_eq!(invalid.lines().count(), 1, "the mistake is reported once: {invalid}");
    }
    let without_host = parse_in(SHARED_FILE, &Environment::default());
    assert!(
        without_host.is_ok(),
        "the file can be validated without a host name: {without_host:?}"
    );
}

#[test]
fn environment_variables_override_the_file() {
    let variables = [
        ("ELECTION_TIMEOUT__MIN", "1s"),
        ("SSH__DIAL_TIMEOUT", "2s"),
        ("LISTEN", "127.0.0.1:1, [::1]:1"),
        ("PEERS", "[{name: n2, id: 2, address: 'h:1'}]"),
        ("LOG_LEVEL", ""),
    ];
    let file = format!("{REQUIRED}ssh:\n  dial_timeout: 3s\nlog_level: warn\n");
    let loaded = parse_in(&file, &environment(&variables, "h")).unwrap();
    let settings = &loaded.settings;
    assert_eq!(settings.election_timeout.min, Duration::from_secs(1));
    assert_eq!(settings.ssh.dial_timeout, Duration::from_secs(2));
    assert_eq!((settings.listen.len(), settings.peers.len()), (2, 1));
    assert_eq!(settings.log_level, "warn", "an empty variable counts as not set");
    let source = |key| loaded.source(definitions::named(key).unwrap());
    assert_eq!(source("ssh.dial_timeout"), Source::Environment);
    assert_eq!(source("log_level"), Source::File);
    assert_eq!(source("connections_max"), Source::Default);
}

#[test]
fn an_unknown_variable_is_an_error_with_a_suggestion() {
    let error = parse_in(REQUIRED, &environment(&[("LOGLEVEL", "warn")], "h")).unwrap_err();
    assert_eq!(
        error,
        "the variable PAXOS_CFG__LOGLEVEL: unknown setting \"loglevel\"; did you mean \
         PAXOS_CFG__LOG_LEVEL?"
    );
}

#[test]
fn errors_give_the_line_and_suggest_a_correction() {
    for (extra, expected) in [
        ("lisen: []", "f:6: unknown setting \"lisen\"; did you mean listen?"),
        ("dial_timeout: 5s", "did you mean ssh.dial_timeout?"),
        ("Log-Level: info", "did you mean log_level?"),
        ("http: 7023", "http is \"7023\", but must be IP:PORT"),
        ("log_level: inof", "log_level is \"inof\": invalid log level \"inof\""),
        ("log_level: “info”", "typographic quotes"),
        ("log_level:", "f:6: log_level has no value"),
        ("connections_max: 2,048", "plain digits"),
        ("connections_max: 010", "plain digits"),
        ("connections_max: 0", "from 1 to 1000000"),
        ("connections_max: 5\nconnections_max: 6", "f:7: connections_max is already set on line 6"),
        ("election_timeout: 5s", "election_timeout is a section; put each of its settings"),
        ("election_timeout: {min: 250}", "without a unit; write 250s or 250ms"),
        ("election_timeout: {min: 1ms}", "from 100ms to 1h"),
        ("election_timeout: {min: 6s}", "f:6: election_timeout.min is 6s, above"),
        ("heartbeat_interval: 200ms", "above a third of election_timeout.min"),
        ("quorum: {phase1: 2}", "must be set together"),
        ("peers: [{name: n2, id: 2, adress: 'h:1'}]", "use address instead"),
        ("peers: [{name: n2, id: 2}]", "without address on line 6"),
        ("peers: {n2: 'h:1'}", "peers has a node with the unknown field \"n2\""),
        ("ssh:\n\tdial_timeout: 5s", "f:7: invalid YAML: tab"),
        ("keys_dir: ${HOME}/keys", "templates are not expanded here"),
        ("```", "unexpected character"),
    ] {
        let error = error_for(extra);
        assert!(error.contains(expected), "{extra}: {error}");
    }
    let all = error_for("lisen: []\nhttp: x\n");
    assert_eq!(all.lines().count(), 2, "{all}");
}

#[test]
fn missing_settings_and_files_of_another_kind_are_reported() {
    for (text, expected) in [
        ("", "f: the file is empty or incomplete"),
        ("# cluster: c\n", "the file is empty"),
        ("cluster: c\n", "f: listen is missing: expected a list of HOST:PORT"),
        ("cluster: c\nlisten: 'h:1'\ndata_dir: /d\n", "give it, or list all nodes under members"),
        ("- a\n", "f:1: the file is a list, but must contain lines of KEY: VALUE"),
        ("cluster=c", "with a space after the colon"),
        ("apiVersion: v1\nkind: ConfigMap\n", "this is a Kubernetes manifest"),
    ] {
        let error = parse(text).expect_err(text);
        assert!(error.contains(expected), "{text}: {error}");
    }
}

#[test]
fn a_value_may_be_written_in_several_forms() {
    let expected_settings = parse(&format!("{REQUIRED}ssh: {{send_queue: 64MiB}}\n")).unwrap();
    for text in [
        "ssh:\n  send_queue: '64 MiB'\n",
        "ssh.send_queue: 64Mi\n",
        "ssh:\n    send_queue: 67108864\nquorum:\n  # phase1: 2\n",
    ] {
        assert_eq!(parse(&format!("{REQUIRED}{text}")).as_ref(), Ok(&expected_settings), "{text}");
    }
    // Helm renders `1000000` as `1e+06`, and `off` as `false`.
    let helm = parse(&format!("{REQUIRED}connections_max: 1e+06\nhttp: false\n")).unwrap();
    assert_eq!((helm.connections_max, helm.http), (1_000_000, None));
    let with_apostrophe = parse(&REQUIRED.replace("/d", "/srv/l’archive")).unwrap();
    assert_eq!(with_apostrophe.data_dir, Path::new("/srv/l’archive"));
}

#[test]
fn the_default_http_address_is_on_loopback_and_avoids_the_ports_of_other_nodes() {
    for (listen, expected) in [
        ("['0.0.0.0:7022', '[::]:7022']", "127.0.0.1:7023"),
        ("['10.0.0.1:7022']", "127.0.0.1:7023"),
        // Nodes that listen only on loopback probably share a machine, so their HTTP port is 1000
        // away from their SSH port.
        ("['127.0.0.1:7024']", "127.0.0.1:8024"),
        ("['127.0.1.1:7024', '0.0.0.0:7024']", "127.0.0.1:7023"),
        ("['127.0.0.1:65000']", "127.0.0.1:64000"),
        // The default skips the SSH ports of the node and of its peers, which may share its host.
        ("['0.0.0.0:7023']", "127.0.0.1:7024"),
        ("['0.0.0.0:7022']\npeers: [{name: m, id: 2, address: 'h:7023'}]", "127.0.0.1:7024"),
        ("['127.0.0.1:7000']\npeers: [{name: m, id: 2, address: 'h:8000'}]", "127.0.0.1:8001"),
    ] {
        let text = format!("cluster: c\nnode: n\nid: 1\ndata_dir: /d\nlisten: {listen}\n");
        let address = parse(&text).unwrap().http;
        assert_eq!(address, Some(expected.parse().unwrap()), "{listen}");
    }
}

#[test]
fn the_error_for_an_unreadable_file_includes_its_path() {
    let error = Settings::load(Path::new("no/such/config.yaml")).unwrap_err();
    assert!(matches!(error, SettingsError::Read { .. }));
    assert!(error.to_string().contains("no/such/config.yaml"), "{error}");
}

/// The values that `paxos config show` prints are valid in a settings file, except for lists of
/// nodes.
#[test]
fn printed_values_are_valid_in_a_settings_file() {
    let mut settings = Settings::default();
    let mut text = REQUIRED.to_owned();
    for definition in DEFINITIONS {
        let value = definition.kind.show(&mut settings);
        let key = definition.key;
        if !REQUIRED.contains(&format!("{key}:")) && !value.is_empty() && !key.starts_with("quorum")
        {
            text.push_str(&format!("{key}: {value}\n"));
        }
    }
    let read = parse(&text).unwrap();
    assert_eq!((read.ssh, read.log_segment), (settings.ssh, settings.log_segment));
}

/// Returns the autopilot's settings for a file with the required settings followed by `extra`.
fn autopilot_for(extra: &str) -> Result<AutopilotSettings, String> {
    parse(&format!("{REQUIRED}{extra}\n")).map(|settings| settings.autopilot)
}

#[test]
fn the_autopilot_is_off_by_default() {
    let defaults = autopilot_for("").unwrap();
    assert_eq!(
        (defaults.mode, defaults.dead_after),
        (AutopilotMode::Off, Duration::from_secs(600))
    );
    assert!(defaults.zones.is_empty());
}

#[test]
fn the_autopilot_mode_may_be_a_word_or_a_boolean() {
    // Helm and YAML 1.1 turn `on` and `off` into booleans, so those are accepted too.
    for (text, mode) in [
        ("off", AutopilotMode::Off),
        ("false", AutopilotMode::Off),
        ("dry_run", AutopilotMode::DryRun),
        ("on", AutopilotMode::On),
        ("true", AutopilotMode::On),
    ] {
        assert_eq!(
            autopilot_for(&format!("autopilot: {{mode: {text}}}")).unwrap().mode,
            mode,
            "{text}"
        );
    }
}

#[test]
fn autopilot_zones_may_be_a_list_a_string_or_a_variable() {
    let zones = "autopilot:\n  dead_after: 2s\n  zones: [n1=north, n2 = far east]\n";
    let listed = autopilot_for(zones).unwrap();
    assert_eq!(listed.dead_after, Duration::from_secs(2));
    assert_eq!((&*listed.zones["n1"], &*listed.zones["n2"]), ("north", "far east"));
    let text =
        autopilot_for("autopilot.dead_after: 2s\nautopilot.zones: n1=north, n2=far east").unwrap();
    assert_eq!(text, listed, "one string may list all zones");
    let variables = environment(&[("AUTOPILOT__ZONES", "n1=north,n2=far east")], "h");
    let variable = parse_in(&format!("{REQUIRED}autopilot.dead_after: 2s\n"), &variables).unwrap();
    assert_eq!(variable.settings.autopilot, listed);
}

#[test]
fn invalid_autopilot_settings_are_rejected() {
    for (extra, expected) in [
        ("mode: maybe", "must be off, dry_run or on"),
        ("dead_after: 10", "without a unit"),
        ("dead_after: 100ms", "from 1s to 7days"),
        ("zones: [n1]", "must be a list of NODE=ZONE"),
        ("zones: {n1: north}", "must be a list of NODE=ZONE"),
        ("zones: [n1=, n2=b]", "must be a list of NODE=ZONE"),
        ("zones: [n1=a, n1=b]", "has n1 twice"),
    ] {
        let error = error_for(&format!("autopilot: {{{extra}}}"));
        assert!(error.contains(expected), "{extra}: {error}");
    }
}
