//! Checks which keys a node accepts: only a key with a certificate from the cluster's own CA.

use crate::exit::SSH_FAILED;
use std::fs;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use support::{ChildGuard, Cluster, poll_until, run};

/// Returns the path of the operator's private key.
fn operator_key(cluster: &Cluster) -> PathBuf {
    let config = fs::read_to_string(cluster.ssh_config()).expect("ssh_config exists");
    let line = config.lines().find_map(|line| line.trim().strip_prefix("IdentityFile "));
    PathBuf::from(line.expect("ssh_config has an IdentityFile").trim_matches('"'))
}

/// Writes a copy of the generated `ssh_config` with its identity options replaced by `lines`.
fn config_with(cluster: &Cluster, name: &str, lines: &str) -> PathBuf {
    let config = fs::read_to_string(cluster.ssh_config()).expect("ssh_config exists");
    let options = ["IdentityFile", "CertificateFile", "IdentitiesOnly"];
    let is_identity = |line: &str| options.iter().any(|option| line.trim().starts_with(option));
    let mut text = String::new();
    for line in config.lines().filter(|line| !is_identity(line)) {
        text.push_str(&format!("{line}\n"));
        if line.starts_with("Host ") {
            text.push_str(lines);
        }
    }
    let path = cluster.path(name);
    fs::write(&path, text).expect("the directory is writable");
    path
}

/// Starts a private `ssh-agent` with these keys, and returns the process and its socket.
pub fn start_agent(cluster: &Cluster, name: &str, keys: &[&Path]) -> (ChildGuard, PathBuf) {
    let socket = cluster.path(name);
    let mut agent = Command::new("ssh-agent");
    agent.args(["-D", "-a"]).arg(&socket);
    agent.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let agent = ChildGuard(agent.spawn().expect("ssh-agent can be started"));
    poll_until("the agent listens", || UnixStream::connect(&socket).ok());
    for key in keys {
        run(Command::new("ssh-add").env("SSH_AUTH_SOCK", &socket).arg(key), b"").expect(0);
    }
    (agent, socket)
}

pub fn a_key_in_an_agent_is_accepted(cluster: &Cluster) {
    // `ssh-add` also loads the certificate next to the key.
    let (_agent, socket) = start_agent(cluster, "agent", &[&operator_key(cluster)]);
    let lines = format!("  IdentityAgent {}\n  IdentityFile none\n", socket.display());
    let config = config_with(cluster, "agent_config", &lines);
    let ssh = |args: &[&str]| run(cluster.ssh_with(&config).arg("node2").args(args), b"");
    ssh(&["paxos", "put", "agent", "v"]).expect(0);
    assert_eq!(ssh(&["paxos", "get", "agent"]).expect(0).stdout(), "v\n");
    // Remove the key from the agent, to prove that the logins above used it.
    run(Command::new("ssh-add").env("SSH_AUTH_SOCK", &socket).arg("-D"), b"").expect(0);
    ssh(&["paxos", "get", "agent"]).expect(SSH_FAILED);
}

#[track_caller]
fn keygen(args: &[&str], path: &Path) {
    run(Command::new("ssh-keygen").arg("-q").args(args).arg(path), b"").expect(0);
}

fn new_key(cluster: &Cluster, name: &str) -> PathBuf {
    let key = cluster.path(name);
    keygen(&["-t", "ed25519", "-N", "", "-f"], &key);
    key
}

/// Asserts that a login with this `ssh_config` is refused, and that its write has no effect.
#[track_caller]
fn assert_denied(cluster: &Cluster, config: &Path) {
    let before = cluster.ssh("node1", "paxos list --keys-only -o json").expect(0).json();
    let result = run(cluster.ssh_with(config).args(["node1", "paxos put denied v"]), b"");
    assert_eq!(result.code(), SSH_FAILED, "{}", result.output());
    assert!(result.output().contains("Permission denied (publickey)"), "{}", result.output());
    let after = cluster.ssh("node1", "paxos list --keys-only -o json").expect(0).json();
    assert_eq!(after["revision"], before["revision"]);
}

pub fn a_key_without_a_certificate_is_refused(cluster: &Cluster) {
    let key = new_key(cluster, "stranger");
    let lines = format!("  IdentitiesOnly yes\n  IdentityFile {}\n", key.display());
    assert_denied(cluster, &config_with(cluster, "stranger_config", &lines));
    // The operator's own key is also rejected without its certificate.
    let copy = cluster.path("bare");
    fs::copy(operator_key(cluster), &copy).expect("the key can be copied");
    let lines = format!("  IdentitiesOnly yes\n  IdentityFile {}\n", copy.display());
    assert_denied(cluster, &config_with(cluster, "bare_config", &lines));
}

pub fn a_certificate_of_another_ca_is_refused(cluster: &Cluster) {
    let ca = new_key(cluster, "foreign_authority");
    let key = new_key(cluster, "impostor");
    let ca = ca.display().to_string();
    let public = key.with_extension("pub");
    // Sign a certificate in the operator's name with the foreign CA.
    keygen(&["-s", &ca, "-I", "operator@probe/1", "-n", "operator"], &public);
    let (key, path) = (key.display(), cluster.path("impostor-cert.pub"));
    let lines = format!(
        "  IdentitiesOnly yes\n  IdentityFile {key}\n  CertificateFile {}\n",
        path.display()
    );
    assert_denied(cluster, &config_with(cluster, "impostor_config", &lines));
}
