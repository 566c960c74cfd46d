//! Tests Ansible's own variables. A variable that `paxos-ctl` uses is interpreted as Ansible would,
//! or rejected with its line number. Other variables are ignored.

use super::load;
use paxos_ssh::controller::host::connection::Connection;
use paxos_ssh::internal::controller::NodeSpec;
use std::path::Path;

/// A host n1 with these variables, each on a line of its own from line 6 on.
fn node(variables: &[&str]) -> Result<NodeSpec, String> {
    let lines = variables.iter().map(|line| format!("      {line}\n")).collect::<String>();
    let text = format!(
        "all:\n  vars: {{paxos_cluster: c}}\n  hosts:\n    n1:\n      paxos_id: 1\n{lines}"
    );
    load(&text).map(|inventory| inventory.nodes[0].clone()).map_err(|error| error.to_string())
}

#[test]
fn a_value_that_only_ansible_can_fill_in_is_refused_where_it_is_used() {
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
        for (value, part) in [
            ("'{{ x }}'", "templates are not supported"),
            ("'{% if x %}1{% endif %}'", "templates are not supported"),
            (VAULT, "is encrypted with ansible-vault"),
        ] {
            let error = node(&[&format!("{name}: {value}")]).expect_err(name);
            let expected = format!("i.yaml:6: {name} is ");
            assert!(error.contains(&expected) && error.contains(part), "{name}: {error}");
            assert!(!error.contains("3132"), "{name}: what is secret is not shown: {error}");
        }
    }
    for name in ["ansible_become_method", "ansible_become_user"] {
        let line = format!("{name}: '{{{{ x }}}}'");
        assert!(node(&[&line, "ansible_become: true"]).is_err(), "{name}");
        assert!(node(&[&line, "ansible_become: false"]).is_ok(), "{name}");
    }
}

#[test]
fn unused_templates_and_secrets_do_no_harm() {
    let node = node(&[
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
    let stronger = self::node(&["ansible_host: '{{ x }}'", "ansible_ssh_host: h1"]).unwrap();
    assert_eq!(stronger.connection.login().unwrap().host, "h1");
}

#[test]
fn connections_are_known_by_all_their_names_or_refused() {
    let of = |plugin: &str| {
        let node = node(&[&format!("ansible_connection: {plugin}")]);
        node.map(|node| node.connection)
    };
    for plugin in ["local", "Local", "ansible.builtin.local", "ansible.legacy.local"] {
        assert_eq!(of(plugin), Ok(Connection::Local), "{plugin}");
    }
    for plugin in
        ["ssh", "SSH", "ansible.builtin.ssh", "paramiko", "ansible.builtin.paramiko_ssh", "smart"]
    {
        assert!(of(plugin).unwrap().login().is_some(), "{plugin}");
    }
    for plugin in ["docker", "community.docker.docker", "winrm", "google.cloud.iap", "no"] {
        let error = of(plugin).expect_err(plugin);
        let expected =
            format!("i.yaml:6: ansible_connection is {plugin:?}, but must be local, ssh");
        assert!(error.contains(&expected), "{error}");
    }
}

/// If several aliases of an option are set, the last in Ansible's list wins, wherever it is set.
#[test]
fn older_names_count_everywhere() {
    let old = node(&[
        "ansible_ssh_host: 10.0.0.7",
        "ansible_host: other",
        "ansible_ssh_port: 2222",
        "ansible_port: 22",
        "ansible_ssh_user: ops",
        "ansible_user: other",
        "ansible_ssh_private_key_file: /k/ops",
        "ansible_private_key_file: /k/other",
    ]);
    let old = old.unwrap();
    assert_eq!(old.address(), "10.0.0.7:7022", "of the node, too");
    let login = old.connection.login().unwrap().clone();
    assert_eq!((login.host.as_str(), login.port), ("10.0.0.7", Some(2222)));
    assert_eq!((login.user.as_deref(), login.key), (Some("ops"), Some("/k/ops".into())));

    let empty = node(&["ansible_ssh_host: ", "ansible_host: h1", "ansible_ssh_user: ''"]).unwrap();
    assert_eq!((empty.host.as_str(), empty.connection.login().unwrap().user.clone()), ("h1", None));

    let paramiko = ["ansible_paramiko_host: p1", "ansible_host: h1"];
    assert_eq!(node(&paramiko).unwrap().host, "h1");
    let with = [&paramiko[..], &["ansible_connection: paramiko"]].concat();
    assert_eq!(node(&with).unwrap().host, "p1");
}

#[test]
fn numbers_and_text_are_read_as_ansible_reads_them() {
    let login = |line: &str| node(&[line]).unwrap().connection.login().unwrap().clone();
    assert_eq!(login("ansible_port: 022").port, Some(18), "YAML 1.1 reads it as octal");
    assert_eq!(login("ansible_port: '022'").port, Some(22));
    assert_eq!(login("ansible_user: 1000").user.as_deref(), Some("1000"));
    assert_eq!(login("ansible_user: '007'").user.as_deref(), Some("007"));
    assert!(login("ansible_become: 'Yes'").becomes_root);
    let error = node(&["ansible_user: no"]).unwrap_err();
    assert!(error.contains("write it in quotes"), "{error}");
}

#[test]
fn text_of_ours_stays_as_it_is_written() {
    for zone in ["1.10", "010", "1e3", "no", "2024-01-01", "0x10", "1_000"] {
        let node = node(&[&format!("paxos_zone: {zone}")]).unwrap();
        assert_eq!(node.zone.as_deref(), Some(zone));
    }
    for (port, number) in [("07022", 7022), ("0x1b6e", 7022), ("7022.0", 7022), ("'7022'", 7022)] {
        assert_eq!(node(&[&format!("paxos_port: {port}")]).unwrap().port, number, "{port}");
    }
}

/// For a remote host, `~` must be expanded on that host.
#[test]
fn a_home_directory_on_the_host_is_not_taken_from_this_machine() {
    let there = node(&["paxos_data_dir: ~/data"]).unwrap();
    assert_eq!(there.data_dir, Path::new("~/data"));
    let local = node(&["ansible_connection: local", "paxos_data_dir: ~/data"]).unwrap();
    assert!(local.data_dir.is_absolute() && local.data_dir.ends_with("data"));
}
