//! Tests Ansible's own variables. A variable that `paxos-ctl` uses is interpreted as Ansible would,
//! or rejected with its line number. Other variables are ignored.

use super::load;
use paxos_ssh_controller::desired::NodeSpec;
use paxos_ssh_controller::host::connection::Connection;
use std::path::Path;

/// Loads an inventory with one host, which has these variables. The first variable is on line 6.
fn load_node(variables: &[&str]) -> Result<NodeSpec, String> {
    let lines = variables.iter().map(|line| format!("      {line}\n")).collect::<String>();
    let text = format!(
        "all:\n  vars: {{paxos_cluster: c}}\n  hosts:\n    n1:\n      paxos_id: 1\n{lines}"
    );
    load(&text).map(|inventory| inventory.nodes[0].clone()).map_err(|error| error.to_string())
}

#[test]
fn templates_and_secrets_are_rejected_in_variables_that_are_used() {
    const VAULT: &str = "!vault \"$ANSIBLE_VAULT;1.1;AES256\\n3132\"";
    for name in [
        "ansible_host",
        "ansible_ssh_host",
        "ansible_port",
        "ansible_user",
        "ansible_connection",
        "ansible_become",
        "ansible_ssh_private_key_file",
        "ansible_ssh_args",
        "ansible_ssh_common_args",
        "ansible_ssh_extra_args",
        "paxos_address",
        "paxos_port",
        "paxos_listen",
        "paxos_zone",
    ] {
        for (value, expected_reason) in [
            ("'{{ x }}'", "templates are not supported"),
            ("'{% if x %}1{% endif %}'", "templates are not supported"),
            (VAULT, "is encrypted with ansible-vault"),
        ] {
            let error = load_node(&[&format!("{name}: {value}")]).expect_err(name);
            let expected = format!("i.yaml:6: {name} is ");
            assert!(
                error.contains(&expected) && error.contains(expected_reason),
                "{name}: {error}"
            );
            assert!(!error.contains("3132"), "{name}: the error reveals the secret: {error}");
        }
    }
    // These variables are used only if `ansible_become` is true.
    for name in ["ansible_become_method", "ansible_become_user"] {
        let line = format!("{name}: '{{{{ x }}}}'");
        assert!(load_node(&[&line, "ansible_become: true"]).is_err(), "{name}");
        assert!(load_node(&[&line, "ansible_become: false"]).is_ok(), "{name}");
    }
}

#[test]
fn templates_and_secrets_are_ignored_in_unused_variables() {
    let node = load_node(&[
        "ansible_connection: local",
        "paxos_address: 127.0.0.1",
        "ansible_host: '{{ x }}'",
        "ansible_port: '{{ x }}'",
        "ansible_user: !vault abc",
        "ansible_become_password: '{{ vault_password }}'",
        "ansible_password: !vault abc",
        "motd: '{{ x }}'",
    ]);
    assert_eq!(node.unwrap().connection, Connection::Local);
    let overridden = load_node(&["ansible_host: '{{ x }}'", "ansible_ssh_host: h1"]).unwrap();
    assert_eq!(overridden.connection.login().unwrap().host, "h1");
}

#[test]
fn aliases_of_connection_plugins_are_accepted_and_unsupported_plugins_are_rejected() {
    let connection_for = |plugin: &str| {
        let node = load_node(&[&format!("ansible_connection: {plugin}")]);
        node.map(|node| node.connection)
    };
    for plugin in ["local", "Local", "ansible.builtin.local", "ansible.legacy.local"] {
        assert_eq!(connection_for(plugin), Ok(Connection::Local), "{plugin}");
    }
    for plugin in
        ["ssh", "SSH", "ansible.builtin.ssh", "paramiko", "ansible.builtin.paramiko_ssh", "smart"]
    {
        assert!(connection_for(plugin).unwrap().login().is_some(), "{plugin}");
    }
    for plugin in ["docker", "community.docker.docker", "winrm", "google.cloud.iap", "no"] {
        let error = connection_for(plugin).expect_err(plugin);
        let expected =
            format!("i.yaml:6: ansible_connection is {plugin:?}, but must be local, ssh");
        assert!(error.contains(&expected), "{error}");
    }
}

/// If several aliases of an option are set, the last in Ansible's list wins, wherever it is set.
#[test]
fn the_aliases_of_a_variable_have_the_same_precedence_as_in_ansible() {
    let aliased = load_node(&[
        "ansible_ssh_host: 10.0.0.7",
        "ansible_host: other",
        "ansible_ssh_port: 2222",
        "ansible_port: 22",
        "ansible_ssh_user: ops",
        "ansible_user: other",
        "ansible_ssh_private_key_file: /k/ops",
        "ansible_private_key_file: /k/other",
    ]);
    let aliased = aliased.unwrap();
    assert_eq!(aliased.address(), "10.0.0.7:7022", "the address of the node uses the alias too");
    let login = aliased.connection.login().unwrap().clone();
    assert_eq!((login.host.as_str(), login.port), ("10.0.0.7", Some(2222)));
    assert_eq!((login.user.as_deref(), login.key), (Some("ops"), Some("/k/ops".into())));

    let empty =
        load_node(&["ansible_ssh_host: ", "ansible_host: h1", "ansible_ssh_user: ''"]).unwrap();
    assert_eq!((empty.host.as_str(), empty.connection.login().unwrap().user.clone()), ("h1", None));

    let paramiko = ["ansible_paramiko_host: p1", "ansible_host: h1"];
    assert_eq!(load_node(&paramiko).unwrap().host, "h1");
    let with_paramiko = [&paramiko[..], &["ansible_connection: paramiko"]].concat();
    assert_eq!(load_node(&with_paramiko).unwrap().host, "p1");
}

#[test]
fn numbers_and_text_are_read_as_ansible_reads_them() {
    let login = |line: &str| load_node(&[line]).unwrap().connection.login().unwrap().clone();
    assert_eq!(login("ansible_port: 022").port, Some(18), "YAML 1.1 reads it as octal");
    assert_eq!(login("ansible_port: '022'").port, Some(22));
    assert_eq!(login("ansible_user: 1000").user.as_deref(), Some("1000"));
    assert_eq!(login("ansible_user: '007'").user.as_deref(), Some("007"));
    assert!(login("ansible_become: 'Yes'").becomes_root);
    let error = load_node(&["ansible_user: no"]).unwrap_err();
    assert!(error.contains("write it in quotes"), "{error}");
}

#[test]
fn paxos_variables_keep_text_as_written_and_have_no_octal_numbers() {
    for zone in ["1.10", "010", "1e3", "no", "2024-01-01", "0x10", "1_000"] {
        let node = load_node(&[&format!("paxos_zone: {zone}")]).unwrap();
        assert_eq!(node.zone.as_deref(), Some(zone));
    }
    for (port, number) in [("07022", 7022), ("0x1b6e", 7022), ("7022.0", 7022), ("'7022'", 7022)] {
        assert_eq!(load_node(&[&format!("paxos_port: {port}")]).unwrap().port, number, "{port}");
    }
}

/// For a remote host, `~` must be expanded on that host.
#[test]
fn a_tilde_is_expanded_only_for_a_local_node() {
    let remote = load_node(&["paxos_data_dir: ~/data"]).unwrap();
    assert_eq!(remote.data_dir, Path::new("~/data"));
    let local = load_node(&["ansible_connection: local", "paxos_data_dir: ~/data"]).unwrap();
    assert!(local.data_dir.is_absolute() && local.data_dir.ends_with("data"));
}
