//! Tests how our own client reads an `ssh_config` to which a user has added options. It must either
//! agree with OpenSSH, or report the option that it cannot follow.

use crate::fixtures::commands::{exit_code, paxos, text};
use crate::fixtures::keys::local_target;
use crate::fixtures::ssh_nodes::SshNodes;
use paxos_ssh_client::ssh_config::{ConfigError, SshConfig};
use paxos_ssh_controller::keys::SshTarget;
use paxos_ssh_controller::keys::issuer::Issuer;
use paxos_ssh_controller::keys::signers::nobody;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::SystemTime;

/// Generates a few blocks that a user might add to a generated `ssh_config`.
fn random_additions(random: &mut StdRng) -> String {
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
fn format_proxy(args: &[String]) -> String {
    if args[0] != "ssh" {
        return format!("proxycommand {}", args.join(" "));
    }
    // Returns the value of a flag between `before` and `after`, or "" if the flag is absent.
    let value = |flag: &str, before: &str, after: &str| {
        let pair = args.windows(2).find(|pair| pair[0] == flag);
        pair.map(|pair| format!("{before}{}{after}", pair[1])).unwrap_or_default()
    };
    let host = args.last().unwrap().replace("::1", "[::1]");
    format!(
        "proxyjump {}{}{host}{}",
        value("-J", "", ","),
        value("-l", "", "@"),
        value("-p", ":", "")
    )
}

/// Returns the host, port and proxy that `ssh` resolves for `name`, or `None` if it rejects the
/// file.
pub fn route_according_to_ssh(config: &Path, name: &str) -> Option<Vec<String>> {
    let output = Command::new("ssh").arg("-F").arg(config).args(["-G", name]).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let find = |start: &str| text.lines().find(|line| line.starts_with(start)).map(str::to_owned);
    let lines = ["hostname ", "port ", "proxyjump ", "proxycommand "].into_iter().filter_map(find);
    output.status.success().then(|| lines.collect())
}

/// Returns whether releases of OpenSSH may disagree about this file. In older ones, `ProxyJump
/// none` also hides a later `ProxyCommand`.
fn depends_on_the_release_of_ssh(config: &str) -> bool {
    config.split_once("ProxyJump None").is_some_and(|(_, rest)| rest.contains("ProxyCommand nc"))
}

#[test]
fn a_proxy_command_applies_after_proxy_jump_none_as_in_current_openssh() {
    let directory = tempfile::tempdir().unwrap();
    let issuer = Issuer::open_or_init(&directory.path().join("keys"), "local", nobody).unwrap();
    issuer.ensure_operator(SystemTime::now()).unwrap();
    let path = issuer.write_ssh_config(&[local_target("n1", 7101)]).unwrap();
    let generated = fs::read_to_string(&path).unwrap();
    let text = format!("Host n1\nProxyJump None\nProxyCommand nc %h %p\n{generated}");
    assert!(depends_on_the_release_of_ssh(&text));
    fs::write(&path, text).unwrap();
    let endpoint = SshConfig::load(&path).unwrap().node("n1", None).unwrap().endpoint;
    let proxy = endpoint.by_way_of.as_deref().map(format_proxy);
    assert_eq!(proxy.as_deref(), Some("proxycommand nc %h %p"));
}

#[test]
fn random_additions_are_read_as_ssh_reads_them_or_refused_with_their_line_number() {
    const FILES: u64 = 200;
    let directory = tempfile::tempdir().unwrap();
    let issuer = Issuer::open_or_init(&directory.path().join("keys"), "local", nobody).unwrap();
    issuer.ensure_operator(SystemTime::now()).unwrap();
    let path =
        issuer.write_ssh_config(&[local_target("n1", 7101), local_target("n2", 7102)]).unwrap();
    let generated = fs::read_to_string(&path).unwrap();
    let mut refused = 0;
    for seed in 0..FILES {
        let mut random = StdRng::seed_from_u64(seed);
        let text =
            [random_additions(&mut random), generated.clone(), random_additions(&mut random)]
                .join("\n");
        if depends_on_the_release_of_ssh(&text) {
            continue;
        }
        fs::write(&path, &text).unwrap();
        let config = match SshConfig::load(&path) {
            Ok(config) => config,
            Err(ConfigError::Line { line, .. }) => {
                assert!(text.lines().nth(line - 1).unwrap().starts_with("ProxyJump"), "{text}");
                // The only reason to refuse a file is that a `ProxyJump` also applies to the
                // bastion `gate` itself. `ssh` must agree that it does.
                let route = route_according_to_ssh(&path, "gate");
                assert!(route.is_none_or(|route| route.concat().contains("proxyjump")), "{text}");
                refused += 1;
                continue;
            }
            Err(error) => panic!("seed {seed}: {error}"),
        };
        assert_eq!(config.hosts.len(), 2, "seed {seed}:\n{text}");
        for name in ["n1", "n2"] {
            let endpoint = config.node(name, None).unwrap().endpoint;
            let mut ours =
                vec![format!("hostname {}", endpoint.host), format!("port {}", endpoint.port)];
            ours.extend(endpoint.by_way_of.as_deref().map(format_proxy));
            assert_eq!(
                Some(ours),
                route_according_to_ssh(&path, name),
                "seed {seed}, {name}:\n{text}"
            );
        }
    }
    assert!((1..FILES / 2).contains(&refused), "{refused} files were refused");
}

#[test]
fn a_host_that_is_used_as_a_bastion_is_not_listed_as_a_node() {
    let file = tempfile::NamedTempFile::new().unwrap();
    for proxy in
        ["ProxyJump a@b@gate:2", "ProxyJump gate,inner", "ProxyCommand ssh -W %h:%p me@gate"]
    {
        fs::write(&file, format!("Host gate\nHostKeyAlias gate\nHost n1\n{proxy}\n")).unwrap();
        let hosts = SshConfig::load(file.path()).unwrap().hosts;
        assert_eq!(
            hosts.iter().map(|host| host.name.as_str()).collect::<Vec<_>>(),
            ["n1"],
            "{proxy}"
        );
    }
}

#[test]
fn neither_the_generated_options_nor_any_keyword_of_ssh_causes_a_warning() {
    let directory = tempfile::tempdir().unwrap();
    let issuer = Issuer::open_or_init(&directory.path().join("keys"), "local", nobody).unwrap();
    issuer.ensure_operator(SystemTime::now()).unwrap();
    let behind_proxy =
        SshTarget { proxy_command: Some(vec!["false".to_owned()]), ..local_target("n2", 7102) };
    let path = issuer.write_ssh_config(&[local_target("n1", 7101), behind_proxy]).unwrap();
    let generated = fs::read_to_string(&path).unwrap();
    // `ssh -G` prints every keyword that OpenSSH knows.
    let all_keywords =
        Command::new("ssh").args(["-F", "/dev/null", "-G", "other"]).output().unwrap();
    let all_keywords = String::from_utf8(all_keywords.stdout).unwrap();
    fs::write(&path, format!("{generated}Host other\n{all_keywords}")).unwrap();
    // The node is unreachable (69), but the whole file has been parsed by then.
    let output = paxos().arg("-F").arg(&path).args(["--to", "n2", "status"]).output().unwrap();
    assert_eq!(output.status.code(), Some(69), "{output:?}");
    assert!(!String::from_utf8_lossy(&output.stderr).contains("warning"), "{output:?}");
}

#[test]
fn unsupported_options_are_ignored_or_reported_by_name() {
    let nodes = SshNodes::start();
    let original = fs::read_to_string(nodes.config()).unwrap();
    let folder = nodes.directory.path().display();
    let incomplete = format!("Host node3\nUserKnownHostsFile {folder}/known_hosts");
    // Each case has the added lines, the exit code of a write, and a part of its standard error.
    for (added, exit, message) in [
        ("", 0, ""),
        ("Host git.invalid\nUser git\nPort ssh\nBindAddress ::1\nProxyUseFdpass yes", 0, ""),
        ("Host web.invalid\nHostKeyAlias web\nRevokedHostKeys /missing", 0, ""),
        ("Host *\nCompression yes\nUseKeychain yes\nAddressFamily any", 0, ""),
        ("Host *\nRevokedHostKeys none\nProxyUseFdpass yes", 0, ""),
        ("Host *\nIgnoreUnknown Other,Corp*\nCorpToken 1", 0, ""),
        ("Host *\nProxyJmup gate", 0, "ProxyJmup is ignored; did you mean ProxyJump?"),
        ("Host *\nBindAddress ::1", 0, "BindAddress is ignored"),
        ("Host node2\nknownhostscommand=true", 0, "KnownHostsCommand is ignored"),
        (incomplete.as_str(), 0, "Host node3 is ignored"),
        ("Host *\nProxyCommand false\nProxyUseFdpass yes", 78, "has ProxyUseFdpass"),
    ] {
        for file in [format!("{added}\n{original}"), format!("{original}\n{added}")] {
            fs::write(nodes.config(), file).unwrap();
            let output = nodes.run(&["put", "k", "v"], b"");
            let stderr = text(&output.stderr);
            assert_eq!(exit_code(&output), exit, "{added}: {stderr}");
            assert!(stderr.contains(message), "{added}: {stderr}");
            let warnings = usize::from(exit == 0 && !message.is_empty());
            assert_eq!(stderr.matches("warning: ").count(), warnings, "{added}: {stderr}");
        }
    }
}
