//! Tests that OpenSSH understands the `ssh_config` and `known_hosts` that the controller generates.
//!
//! An `Issuer` manages a keys directory, and writes these files into it. Its argument `nobody` is a
//! passphrase prompt that always fails.

use crate::fixtures::commands::ONE_NODE_INVENTORY;
use crate::fixtures::keys::local_target;
use crate::fixtures::wait::wait_for;
use crate::transport::fixtures::ssh_client::SshClient;
use paxos_ssh_client::ssh_config::SshConfig;
use paxos_ssh_controller::host::reach::login::Login;
use paxos_ssh_controller::keys::SshTarget;
use paxos_ssh_controller::keys::issuer::Issuer;
use paxos_ssh_controller::keys::signers::nobody;
use paxos_ssh_interface::transport::pki::certify;
use paxos_ssh_interface::transport::settings::Settings;
use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::SystemTime;
use support::{free_port, paxos_ctl, run};

/// Returns the settings that `ssh` would use for this host, one on each line.
fn resolved_settings(config: &Path, host: &str) -> String {
    let mut ssh = Command::new("ssh");
    let output = run(ssh.arg("-F").arg(config).args(["-G", host]), b"");
    output.expect(0).stdout()
}

#[track_caller]
fn assert_has_line(text: &str, expected: &str) {
    assert!(text.lines().any(|line| line == expected), "{expected} is not in {text}");
}

#[test]
fn ssh_understands_the_generated_files() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path().join("a b%h/keys/local");
    let issuer = Issuer::open_or_init(&directory, "local", nobody).unwrap();
    issuer.ensure_operator(SystemTime::now()).unwrap();
    let behind_bastion = SshTarget {
        proxy_command: Some(["ssh", "-W", "%h:%p", "bastion"].map(str::to_owned).into()),
        ..local_target("node2", 7022)
    };
    let config = issuer.write_ssh_config(&[local_target("node1", 7101), behind_bastion]).unwrap();
    assert!(config.is_absolute());
    let settings = resolved_settings(&config, "node1");
    for line in [
        "hostname 127.0.0.1",
        "port 7101",
        "hostkeyalias node1.local.paxos",
        "identitiesonly yes",
        "stricthostkeychecking true",
        "globalknownhostsfile none",
    ] {
        assert_has_line(&settings, line);
    }
    assert_has_line(&resolved_settings(&config, "node2"), "proxycommand ssh -W %h:%p bastion");
    let unrelated = resolved_settings(&config, "example.org");
    assert!(!unrelated.contains("keys/local"), "the settings apply to an unrelated host");

    // OpenSSH finds the signing host CA in `known_hosts` under the node's alias.
    let output = Command::new("ssh-keygen")
        .args(["-F", "node1.local.paxos", "-f"])
        .arg(directory.join("known_hosts"))
        .output()
        .unwrap();
    let entries = String::from_utf8_lossy(&output.stdout);
    let ca = certify::public_line(&issuer.keys().host_ca_keys()[0]);
    assert!(entries.contains(ca.trim()), "{entries}");
}

#[test]
fn ssh_offers_only_those_own_keys_whose_type_nodes_accept() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    Issuer::open_or_init(&path("keys"), "c", nobody).unwrap();
    fs::write(path("inventory.yaml"), ONE_NODE_INVENTORY).unwrap();
    let mut command = Command::new(paxos_ctl());
    command.args(["ssh-config", "inventory.yaml", "--keys-dir", "keys", "--own-key"]);
    let printed = run(command.current_dir(directory.path()), b"").expect(0);
    fs::write(path("config"), printed.stdout()).unwrap();
    let settings = resolved_settings(&path("config"), "n1");
    let line = settings.lines().find(|line| line.starts_with("pubkeyaccepted")).unwrap();
    let types: Vec<&str> = line.split([' ', ',']).skip(1).collect();
    // In particular, `ssh-rsa` is not offered, because it signs with SHA-1.
    let families = ["ed25519", "ecdsa-sha2-", "rsa-sha2-"];
    assert!(types.iter().all(|it| families.iter().any(|family| it.contains(family))), "{line}");
    for wanted in
        ["ssh-ed25519-cert-v01@openssh.com", "sk-ecdsa-sha2-nistp256@openssh.com", "rsa-sha2-512"]
    {
        assert!(types.contains(&wanted), "{line}");
    }
}

#[test]
fn ssh_and_paxos_understand_paths_with_special_characters() {
    let directory = tempfile::tempdir().unwrap();
    for name in ["100% done", "%h", "it's \"so\"", "back\\slash\\", "$HOME", "# a", "ü"] {
        let keys = directory.path().join(name);
        let issuer = Issuer::open_or_init(&keys, "local", nobody).unwrap();
        issuer.ensure_operator(SystemTime::now()).unwrap();
        let config = issuer.write_ssh_config(&[local_target("node1", 7101)]).unwrap();
        let settings = resolved_settings(&config, "node1");
        let known_hosts = format!("userknownhostsfile {}", keys.join("known_hosts").display());
        assert_has_line(&settings, &known_hosts);
        let node = SshConfig::load(&config).unwrap().node("node1", None);
        assert!(node.is_ok(), "{name}: {}", node.err().unwrap());

        let key = keys.join("ada's own");
        let written = issuer.write_ssh_config_of("ada", Some(&key), &[local_target("node1", 7101)]);
        let config = written.map(|(path, _note)| path);
        let config = config.unwrap();
        let settings = resolved_settings(&config, "node1");
        // Here ssh prints a path as it is written, before tokens are expanded.
        let line = format!("identityfile {}", key.display()).replace('%', "%%");
        assert_has_line(&settings, &line);
    }
}

#[test]
fn values_that_ssh_config_cannot_express_are_refused_before_deployment() {
    let directory = tempfile::tempdir().unwrap();
    for name in ["a\nHost *", "${HOME}", "\u{1b}[2J"] {
        let keys = directory.path().join(name);
        let error = Issuer::open_or_init(&keys, "local", nobody).unwrap_err();
        assert!(error.to_string().contains("move the keys to another folder"), "{error}");
        let error = SshTarget::check_all(&keys, &[]).unwrap_err().to_string();
        assert!(error.contains("move the keys to another folder"), "{error}");
    }
    let command = Some(vec!["ssh".to_owned(), "-o".to_owned(), "X=a\nHost *".to_owned()]);
    let bad = SshTarget { proxy_command: command, ..local_target("a", 1) };
    let error = SshTarget::check_all(directory.path(), &[bad]).unwrap_err().to_string();
    assert!(error.contains("change ansible_ssh_common_args"), "{error}");
    let bad = SshTarget { host: "a\nHost *".to_owned(), ..local_target("a", 1) };
    let error = SshTarget::check_all(directory.path(), &[bad]).unwrap_err().to_string();
    assert!(error.contains("change paxos_address"), "{error}");
}

#[tokio::test]
async fn the_host_alias_any_picks_a_node_that_responds() {
    let Some(ssh) = SshClient::start(Settings::default()).await else { return };
    let directory = ssh.path("100% any");
    let issuer = Issuer::open_or_init(&directory, "test", nobody).unwrap();
    let port = ssh.node.address.port();
    // Node `a` accepts connections but never responds, like a frozen process. Node `b` is down.
    let unresponsive = TcpListener::bind("127.0.0.1:0").unwrap();
    let closed_port = free_port();
    let unresponsive_port = unresponsive.local_addr().unwrap().port();
    let targets = [
        local_target("a", unresponsive_port),
        local_target("b", closed_port),
        local_target("c", port),
    ];
    let config = issuer.write_ssh_config(&targets).unwrap();
    let settings = resolved_settings(&config, "any");
    assert_has_line(&settings, &format!("port {port}"));
    for line in ["hostkeyalias c.test.paxos", "stricthostkeychecking true", "serveraliveinterval 5"]
    {
        assert_has_line(&settings, line);
    }
    // If no node responds, the alias selects the first node, so that `ssh` reports its error.
    let config = issuer.write_ssh_config(&targets[1..2]).unwrap();
    assert!(resolved_settings(&config, "any").contains(&format!("port {closed_port}\n")));
    // A node that is actually named `any` takes precedence over the alias.
    let config = issuer
        .write_ssh_config(&[local_target("any", closed_port), local_target("c", port)])
        .unwrap();
    assert!(resolved_settings(&config, "any").contains(&format!("port {closed_port}\n")));
}

#[tokio::test]
async fn ssh_times_out_on_an_unresponsive_node() {
    let directory = tempfile::tempdir().unwrap();
    let issuer = Issuer::open_or_init(directory.path(), "test", nobody).unwrap();
    let unresponsive = TcpListener::bind("127.0.0.1:0").unwrap();
    let node = local_target("a", unresponsive.local_addr().unwrap().port());
    let config = issuer.write_ssh_config(&[node]).unwrap();
    // Shorten the timeout to keep the test fast.
    let text = fs::read_to_string(&config).unwrap();
    assert!(text.contains("ConnectTimeout 10\n"), "{text}");
    fs::write(&config, text.replace("ConnectTimeout 10\n", "ConnectTimeout 1\n")).unwrap();
    let mut ssh = tokio::process::Command::new("ssh");
    ssh.arg("-F").arg(&config).args(["a", "paxos", "status"]).stdin(Stdio::null());
    let output = wait_for("ssh", ssh.output()).await.unwrap();
    assert_eq!(output.status.code(), Some(255));
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(error.contains("timed out"), "{error}");
}

/// In a bastion's `ansible_ssh_common_args`, `%h` and `%p` refer to the host's sshd, not to the
/// node.
#[tokio::test]
async fn the_proxy_command_of_a_bastion_gets_the_address_of_the_hosts_sshd() {
    let directory = tempfile::tempdir().unwrap();
    let recorded = directory.path().join("seen");
    // `ssh` kills a proxy command that closes its output, so use `tee` instead of a redirection.
    let gateway = format!("ProxyCommand=echo %h:%p | tee '{}'", recorded.display());
    let login = Login {
        host: "db1.invalid".to_owned(),
        port: Some(2222),
        user: None,
        key: None,
        arguments: vec!["-o".to_owned(), gateway],
        becomes_root: false,
    };
    let issuer = Issuer::open_or_init(directory.path(), "test", nobody).unwrap();
    let node = SshTarget { proxy_command: Some(login.proxy_command()), ..local_target("a", 7022) };
    let config = issuer.write_ssh_config(&[node]).unwrap();
    let mut ssh = tokio::process::Command::new("ssh");
    ssh.arg("-F").arg(&config).args(["a", "true"]).stdin(Stdio::null());
    let output = wait_for("ssh", ssh.output()).await.unwrap();
    assert_eq!(output.status.code(), Some(255));
    assert_eq!(fs::read_to_string(&recorded).unwrap_or_default(), "db1.invalid:2222\n");
}
