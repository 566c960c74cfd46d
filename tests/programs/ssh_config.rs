//! The `ssh_config` that the controller writes, as the stock `ssh` reads it.

use paxos_ssh::client::ssh_config::{ConfigError, SshConfig};
use paxos_ssh::controller::keys::SshTarget;
use paxos_ssh::controller::keys::issuer::Issuer;
use paxos_ssh::controller::keys::signers::nobody;
use paxos_ssh::transport::pki::certify;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::path::Path;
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

    // OpenSSH finds the signing host CA in `known_hosts` under the node's alias.
    let output = Command::new("ssh-keygen")
        .args(["-F", "node1.local.paxos", "-f"])
        .arg(directory.join("known_hosts"))
        .output()
        .unwrap();
    let found = String::from_utf8_lossy(&output.stdout);
    let ca = certify::public_line(&maker.keys().host_ca_keys()[0]);
    assert!(found.contains(ca.trim()), "{found}");
}

/// Checks how `ssh` and `paxos -F` parse paths with special characters.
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

/// Generates a few blocks that a user might add to a generated `ssh_config`.
fn additions(random: &mut StdRng) -> String {
    const HOSTS: [&str; 7] = ["n1", "n2", "n1 n2", "n?", "*2", "n* !n1", "*"];
    const OPTIONS: [&str; 14] = [
        "Port 7",
        "port=8 # other",
        "HostName %h.invalid",
        "HostName \"::1\"",
        "ProxyJump gate",
        "ProxyJump me@gate:2 # ours",
        "ProxyJump=me@[::1]:2",
        "ProxyJump me@example.org@gate",
        "ProxyJump ssh://me%40example.org@gate:2",
        "ProxyJump a@b@[::1]:2,outer,gate:3",
        "ProxyJump None",
        "ProxyCommand none",
        "ProxyCommand nc %h %p",
        "Compression yes",
    ];
    let mut lines = Vec::new();
    for _ in 0..random.random_range(0..4) {
        if random.random_bool(0.7) {
            lines.push(format!("Host {}", HOSTS[random.random_range(0..HOSTS.len())]));
        }
        lines.push(OPTIONS[random.random_range(0..OPTIONS.len())].to_owned());
    }
    lines.join("\n")
}

/// Formats a proxy command as the `proxycommand` or `proxyjump` line of `ssh -G`.
fn way(words: &[String]) -> String {
    if words[0] != "ssh" {
        return format!("proxycommand {}", words.join(" "));
    }
    let flag = |flag: &str, before: &str, after: &str| {
        let pair = words.windows(2).find(|pair| pair[0] == flag);
        pair.map(|pair| format!("{before}{}{after}", pair[1])).unwrap_or_default()
    };
    let host = words.last().unwrap().replace("::1", "[::1]");
    format!("proxyjump {}{}{host}{}", flag("-J", "", ","), flag("-l", "", "@"), flag("-p", ":", ""))
}

/// Returns the host, port and proxy that `ssh` resolves for `name`, or `None` if it rejects the
/// file.
fn place_by_ssh(config: &Path, name: &str) -> Option<Vec<String>> {
    let output = Command::new("ssh").arg("-F").arg(config).args(["-G", name]).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let line = |start: &str| text.lines().find(|it| it.starts_with(start)).map(str::to_owned);
    let lines = ["hostname ", "port ", "proxyjump ", "proxycommand "].into_iter().filter_map(line);
    output.status.success().then(|| lines.collect())
}

#[test]
fn generated_files_are_read_as_ssh_reads_them_or_refused_by_line() {
    const FILES: u64 = 200;
    let directory = tempfile::tempdir().unwrap();
    let issuer = Issuer::open_or_init(&directory.path().join("keys"), "local", nobody).unwrap();
    issuer.ensure_operator(SystemTime::now()).unwrap();
    let path = issuer.write_ssh_config(&[target("n1", 7101), target("n2", 7102)]).unwrap();
    let printed = std::fs::read_to_string(&path).unwrap();
    let mut refused = 0;
    for seed in 0..FILES {
        let mut random = StdRng::seed_from_u64(seed);
        let text = [additions(&mut random), printed.clone(), additions(&mut random)].join("\n");
        std::fs::write(&path, &text).unwrap();
        let config = match SshConfig::load(&path) {
            Ok(config) => config,
            Err(ConfigError::Line { line, .. }) => {
                assert!(text.lines().nth(line - 1).unwrap().starts_with("ProxyJump"), "{text}");
                // `ssh` must agree that the bastion itself has a `ProxyJump`.
                let place = place_by_ssh(&path, "gate");
                assert!(place.is_none_or(|it| it.concat().contains("proxyjump")), "{text}");
                refused += 1;
                continue;
            }
            Err(error) => panic!("seed {seed}: {error}"),
        };
        assert_eq!(config.hosts.len(), 2, "seed {seed}:\n{text}");
        for name in ["n1", "n2"] {
            let found = config.node(name, None).unwrap().endpoint;
            let mut ours = vec![format!("hostname {}", found.host), format!("port {}", found.port)];
            ours.extend(found.by_way_of.as_deref().map(way));
            assert_eq!(Some(ours), place_by_ssh(&path, name), "seed {seed}, {name}:\n{text}");
        }
    }
    assert!((1..FILES / 2).contains(&refused), "{refused} files were refused");
}

#[test]
fn a_block_that_serves_as_a_jump_is_no_node() {
    let file = tempfile::NamedTempFile::new().unwrap();
    for way in ["ProxyJump a@b@gate:2", "ProxyJump gate,inner", "ProxyCommand ssh -W %h:%p me@gate"]
    {
        std::fs::write(&file, format!("Host gate\nHostKeyAlias gate\nHost n1\n{way}\n")).unwrap();
        let hosts = SshConfig::load(file.path()).unwrap().hosts;
        assert_eq!(
            hosts.iter().map(|host| host.name.as_str()).collect::<Vec<_>>(),
            ["n1"],
            "{way}"
        );
    }
}

#[test]
fn neither_a_generated_file_nor_a_keyword_of_ssh_causes_a_warning() {
    let directory = tempfile::tempdir().unwrap();
    let issuer = Issuer::open_or_init(&directory.path().join("keys"), "local", nobody).unwrap();
    issuer.ensure_operator(SystemTime::now()).unwrap();
    let far = SshTarget { proxy_command: Some(vec!["false".to_owned()]), ..target("n2", 7102) };
    let path = issuer.write_ssh_config(&[target("n1", 7101), far]).unwrap();
    let printed = std::fs::read_to_string(&path).unwrap();
    let all = Command::new("ssh").args(["-F", "/dev/null", "-G", "other"]).output().unwrap();
    let all = String::from_utf8(all.stdout).unwrap();
    std::fs::write(&path, format!("{printed}Host other\n{all}")).unwrap();
    let mut paxos = crate::program::paxos();
    let output = paxos.arg("-F").arg(&path).args(["--to", "n2", "status"]).output().unwrap();
    assert_eq!(output.status.code(), Some(69), "{output:?}");
    assert!(!String::from_utf8_lossy(&output.stderr).contains("warning"), "{output:?}");
}
