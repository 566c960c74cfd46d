//! The `ssh_config` that the controller writes, as the stock `ssh` reads it.

use paxos_ssh::client::ssh_config::SshConfig;
use paxos_ssh::controller::keys::SshTarget;
use paxos_ssh::controller::keys::issuer::Issuer;
use paxos_ssh::controller::keys::signers::nobody;
use paxos_ssh::transport::pki::certify;
use std::process::Command;
use std::time::SystemTime;

fn target(name: &str, port: u16) -> SshTarget {
    SshTarget { name: name.to_owned(), host: "127.0.0.1".to_owned(), port, proxy_command: None }
}

/// `ssh -G` prints the settings that the stock client would use.
#[test]
fn the_stock_client_understands_the_ssh_config() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path().join("a b%h/keys/local");
    let maker = Issuer::open_or_init(&directory, "local", nobody).unwrap();
    maker.ensure_operator(SystemTime::now()).unwrap();
    let far = SshTarget {
        proxy_command: Some(["ssh", "-W", "%h:%p", "bastion"].map(str::to_owned).into()),
        ..target("node2", 7022)
    };
    let config = maker.write_ssh_config(&[target("node1", 7101), far]).unwrap();
    assert!(config.is_absolute());
    let settings = |host: &str| {
        let output =
            Command::new("ssh").arg("-F").arg(&config).args(["-G", host]).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    };
    let found = settings("node1");
    for line in [
        "hostname 127.0.0.1",
        "port 7101",
        "hostkeyalias node1.local.paxos",
        "identitiesonly yes",
        "stricthostkeychecking true",
        "globalknownhostsfile none",
    ] {
        assert!(found.lines().any(|l| l == line), "{line} is not in {found}");
    }
    let far = settings("node2");
    assert!(far.lines().any(|l| l == "proxycommand ssh -W %h:%p bastion"), "{far}");
    let elsewhere = settings("example.org");
    assert!(!elsewhere.contains("keys/local"), "other hosts are left alone");

    // The CA in known_hosts is the one that signs: OpenSSH finds it for the alias.
    let output = Command::new("ssh-keygen")
        .args(["-F", "node1.local.paxos", "-f"])
        .arg(directory.join("known_hosts"))
        .output()
        .unwrap();
    let found = String::from_utf8_lossy(&output.stdout);
    let ca = certify::public_line(&maker.keys().host_ca_keys()[0]);
    assert!(found.contains(ca.trim()), "{found}");
}

/// What `ssh` and `paxos -F` make of a file that names paths of all kinds.
#[test]
fn both_clients_find_keys_at_any_path_that_can_be_written() {
    let directory = tempfile::tempdir().unwrap();
    for name in ["100% done", "%h", "it's \"so\"", "back\\slash\\", "$HOME", "# a", "ü"] {
        let keys = directory.path().join(name);
        let issuer = Issuer::open_or_init(&keys, "local", nobody).unwrap();
        issuer.ensure_operator(SystemTime::now()).unwrap();
        let config = issuer.write_ssh_config(&[target("node1", 7101)]).unwrap();
        let output = Command::new("ssh").arg("-F").arg(&config).args(["-G", "node1"]).output();
        let found = String::from_utf8(output.unwrap().stdout).unwrap();
        let known_hosts = format!("userknownhostsfile {}", keys.join("known_hosts").display());
        assert!(found.lines().any(|line| line == known_hosts), "{known_hosts} is not in {found}");
        let node = SshConfig::load(&config).unwrap().node("node1", None);
        assert!(node.is_ok(), "{name}: {}", node.err().unwrap());

        let key = keys.join("ada's own");
        let config = issuer.write_ssh_config_of("ada", Some(&key), &[target("node1", 7101)]);
        let config = config.unwrap();
        let output = Command::new("ssh").arg("-F").arg(&config).args(["-G", "node1"]).output();
        let found = String::from_utf8(output.unwrap().stdout).unwrap();
        // Here ssh prints a path as it is written, before tokens are expanded.
        let line = format!("identityfile {}", key.display()).replace('%', "%%");
        assert!(found.lines().any(|found| found == line), "{line} is not in {found}");
    }
}

#[test]
fn a_path_that_ssh_config_cannot_express_is_refused_before_deployment() {
    let directory = tempfile::tempdir().unwrap();
    for name in ["a\nHost *", "${HOME}", "\u{1b}[2J"] {
        let keys = directory.path().join(name);
        let error = Issuer::open_or_init(&keys, "local", nobody).unwrap_err();
        assert!(error.to_string().contains("move the keys to another folder"), "{error}");
        let error = SshTarget::check_all(&keys, &[]).unwrap_err().to_string();
        assert!(error.contains("move the keys to another folder"), "{error}");
    }
    let command = Some(vec!["ssh".to_owned(), "-o".to_owned(), "X=a\nHost *".to_owned()]);
    let bad = SshTarget { proxy_command: command, ..target("a", 1) };
    let error = SshTarget::check_all(directory.path(), &[bad]).unwrap_err().to_string();
    assert!(error.contains("change ansible_ssh_common_args"), "{error}");
    let bad = SshTarget { host: "a\nHost *".to_owned(), ..target("a", 1) };
    let error = SshTarget::check_all(directory.path(), &[bad]).unwrap_err().to_string();
    assert!(error.contains("change paxos_address"), "{error}");
}
