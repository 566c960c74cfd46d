//! Tests that our own client follows `Include` as OpenSSH does.

use super::parsing::route_according_to_ssh;
use crate::fixtures::commands::{exit_code, paxos, text};
use crate::fixtures::ssh_nodes::SshNodes;
use paxos_ssh_client::ssh_config::SshConfig;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use support::run;

/// Writes a file with permissions that `ssh` accepts, whatever the umask is.
fn write(path: &Path, text: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o644)).unwrap();
}

/// The files of each level. A whole path sorts `d-1/a` before `d/a`, unlike a walk of the tree.
const FILES: [&str; 7] = ["a.conf", "b.conf", "B2", ".hidden", "x y", "d/a", "d-1/a"];

/// Generates the text of a file that may include the files in `folder`.
fn random_file(random: &mut StdRng, folder: Option<&Path>) -> String {
    const HOSTS: [&str; 6] = ["node1", "node2", "node?", "* !node1", "*", "other"];
    const PATTERNS: [&str; 14] = [
        "a.conf", "*", "*.conf", "?.conf", "[b-z]*", "[!a]*", ".h*", "*/a", "d*/*", "x y",
        "missing", "d", "[a", "*[]2]",
    ];
    let mut lines = Vec::new();
    for _ in 0..random.random_range(0..5) {
        let number = random.random_range(1..60_000);
        lines.push(match (random.random_range(0..6), folder) {
            (0, _) => format!("Host {}", HOSTS.choose(random).unwrap()),
            (1..=3, Some(folder)) => {
                let mut line = "Include".to_owned();
                for _ in 0..random.random_range(1..3) {
                    let pattern = folder.join(PATTERNS.choose(random).unwrap());
                    line.push_str(&format!(" \"{}\"", pattern.display()));
                }
                line
            }
            (1 | 4, _) => format!("Port {number}"),
            _ => format!("HostName h{number}.invalid"),
        });
    }
    lines.join("\n") + "\n"
}

#[test]
fn random_includes_are_read_as_ssh_reads_them() {
    let nodes = SshNodes::start();
    let original = fs::read_to_string(nodes.config()).unwrap();
    let [first, second] = ["first", "second"].map(|name| nodes.directory.path().join(name));
    for seed in 0..100 {
        let mut random = StdRng::seed_from_u64(seed);
        for name in FILES {
            write(&first.join(name), &random_file(&mut random, Some(&second)));
            write(&second.join(name), &random_file(&mut random, None));
        }
        write(&nodes.config(), &(random_file(&mut random, Some(&first)) + &original));
        let config = SshConfig::load(&nodes.config()).unwrap();
        assert_eq!(config.hosts.len(), 2, "seed {seed}");
        for name in ["node1", "node2"] {
            let endpoint = config.node(name, None).unwrap().endpoint;
            let ours =
                vec![format!("hostname {}", endpoint.host), format!("port {}", endpoint.port)];
            assert_eq!(Some(ours), route_according_to_ssh(&nodes.config(), name), "seed {seed}");
        }
    }
}

#[test]
fn a_relative_path_starts_in_the_home_directory() {
    let nodes = SshNodes::start();
    let home = nodes.directory.path().join("home");
    write(&home.join(".ssh/conf.d/cluster"), &fs::read_to_string(nodes.config()).unwrap());
    // A path is not relative to the including file.
    write(&nodes.directory.path().join("conf.d/cluster"), "Port 1\n");
    for (path, is_found) in [("conf.d/*", true), ("~/.ssh/conf.d/*", true), ("~/conf.d/*", false)] {
        write(&nodes.config(), &format!("Include {path}\n"));
        let mut ssh = Command::new("ssh");
        ssh.env("HOME", &home).arg("-F").arg(nodes.config()).args(["-G", "node1"]);
        assert_eq!(run(&mut ssh, b"").stdout().contains("node1.test.paxos"), is_found, "{path}");
        let mut paxos = paxos();
        paxos.env("HOME", &home).arg("-F").arg(nodes.config()).args(["put", "k", "v"]);
        let output = paxos.output().unwrap();
        assert_eq!(exit_code(&output), if is_found { 0 } else { 78 }, "{}", text(&output.stderr));
    }
}

#[test]
fn deep_nesting_and_a_writable_file_are_refused_as_by_ssh() {
    let directory = tempfile::tempdir().unwrap();
    let file = |level: usize| directory.path().join(level.to_string());
    for level in 0..17 {
        write(&file(level), &format!("Include {}\n", file(level + 1).display()));
    }
    write(&file(17), "Host a\n");
    let error = |level: usize| {
        let error = SshConfig::load(&file(level)).err().map(|error| error.to_string());
        assert_eq!(error.is_some(), route_according_to_ssh(&file(level), "a").is_none());
        error.unwrap_or_default()
    };
    assert_eq!(error(1), "");
    assert!(error(0).starts_with(&format!("{}:1: Include", file(16).display())), "{}", error(0));
    fs::set_permissions(file(17), fs::Permissions::from_mode(0o666)).unwrap();
    assert!(error(16).contains("not be writable by others"), "{}", error(16));

    // Without a limit on their number, billions of files would be read here.
    for level in 0..16 {
        write(&file(level), &format!("Include {}\n", file(level + 1).display()).repeat(4));
    }
    write(&file(16), "");
    let error = SshConfig::load(&file(0)).unwrap_err().to_string();
    assert!(error.contains("files are included"), "{error}");
}

#[test]
fn included_nodes_of_another_cluster_are_never_used() {
    let directory = tempfile::tempdir().unwrap();
    let [main, included] = ["main", "included"].map(|name| directory.path().join(name));
    write(&included, "Host b1\nHostKeyAlias b1.b.paxos\nHost a2\nHostKeyAlias a2.a.paxos\n");
    let include = format!("Include {}\n", included.display());
    write(&main, &format!("{include}Host a1\nHostKeyAlias a1.a.paxos\n"));
    let hosts = SshConfig::load(&main).unwrap().hosts;
    assert_eq!(Vec::from_iter(hosts.iter().map(|host| host.name.as_str())), ["a2", "a1"]);
    write(&main, &include);
    let error = SshConfig::load(&main).unwrap_err().to_string();
    assert!(error.contains("included:4: ") && error.contains("clusters b and a"), "{error}");
}
