//! Revokes and renews keys with `paxos-ctl` on a running cluster, and checks the effect with the
//! standard `ssh` client. Neither operation may restart a node.

use crate::permit;
use paxos_ssh::paxos::ballot::NodeId;
use paxos_ssh::transport::pki::certify::{
    self, Certificate, PersonGrant, PublicKey, Validity, certificate_line,
};
use paxos_ssh::transport::pki::identity::{HOST_CERTIFICATE, MEMBERS, PEER_CERTIFICATE};
use rustix::process::Signal;
use serde_json::Value;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, ChildStdout, Command, Stdio};
use std::time::{Duration, SystemTime};
use support::{CLUSTER, ChildGuard, Cluster, NODES, paxos_ctl, poll_until, run};

/// How soon a revoked client must be disconnected after a node activates the new trust bundle.
pub const CUT_MAX: Duration = Duration::from_secs(1);

const HOUR: Duration = Duration::from_secs(3600);

/// A batch that runs until its input ends, through a stock ssh with an operator's key.
pub struct Batch {
    child: ChildGuard,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

pub fn ssh_as(cluster: &Cluster, person: &str) -> Command {
    let people = cluster.path("keys").join("people");
    let text = fs::read_to_string(cluster.ssh_config()).expect("it was written");
    let config = cluster.path(&format!("ssh_config.{person}"));
    let operator = people.join("operator").display().to_string();
    let theirs = people.join(person).display().to_string();
    fs::write(&config, text.replace(&operator, &theirs)).expect("the directory is writable");
    cluster.ssh_with(&config)
}

impl Batch {
    pub fn start(cluster: &Cluster, person: &str, node: &str) -> Batch {
        let mut command = ssh_as(cluster, person);
        command.arg(node).args(["paxos", "batch"]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("ssh starts");
        let input = child.stdin.take().expect("it was piped");
        let output = BufReader::new(child.stdout.take().expect("it was piped"));
        let mut batch = Batch { child: ChildGuard(child), input, output };
        batch.goes_on();
        batch
    }

    #[track_caller]
    pub fn goes_on(&mut self) {
        self.input.write_all(b"put /k v\n").expect("it reads");
        let mut line = String::new();
        self.output.read_line(&mut line).expect("it answers");
        assert!(line.contains("\"ok\":true"), "{line:?}");
    }

    /// Waits until the node closes the connection, and returns the exit code of `ssh`.
    #[track_caller]
    pub fn ended(&mut self) -> i32 {
        let status = poll_until("the batch ends", || self.child.0.try_wait().expect("a child"));
        let mut rest = String::new();
        self.output.read_to_string(&mut rest).expect("a pipe can be read");
        assert_eq!(rest, "", "nothing is answered any more");
        status.code().unwrap_or(-1)
    }
}

pub fn pids(cluster: &Cluster) -> Vec<Option<u32>> {
    cluster.nodes.iter().map(|node| cluster.pid(node)).collect()
}

/// Returns the epoch of each node's active trust bundle.
pub fn epochs(cluster: &Cluster) -> Vec<Value> {
    let epoch = |node: &&str| cluster.status(node).map(|status| status["bundle"]["epoch"].clone());
    cluster.nodes.iter().map(|node| epoch(node).unwrap_or_default()).collect()
}

#[test]
fn revocations_are_exact_with_two_copies_of_the_keys_directory() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let (keys, copy) = (cluster.path("keys"), cluster.path("keys-copy"));
    run(Command::new("cp").arg("-a").arg(&keys).arg(&copy), b"").expect(0);
    let issue = |directory: &Path, name: &str, role: &str| {
        let mut command = Command::new(paxos_ctl());
        command.env("XDG_STATE_HOME", cluster.path("state"));
        command.args(["keys", "issue", name, "--role", role, "-o", "json", "-i"]);
        run(command.arg(cluster.path("inventory.yaml")).arg("--keys-dir").arg(directory), b"")
    };
    let logs_in = |directory: &Path, name: &str| {
        let config = directory.join(format!("people/{name}.ssh_config"));
        run(cluster.ssh_with(&config).args(["node1", "paxos", "version"]), b"").code() == 0
    };
    issue(&keys, "alice", "write").expect(0);
    issue(&copy, "carol", "write").expect(0);
    issue(&copy, "alice", "write").expect(0);
    cluster.keys(&["revoke", "alice"]).expect(0);
    assert!(!logs_in(&copy, "alice") && logs_in(&copy, "carol"));
    // The copy catches up, so its new certificate for a revoked name works.
    issue(&copy, "alice", "read").expect(0);
    assert!(logs_in(&copy, "alice"));
    assert!(cluster.keys(&["revoke", "carol"]).expect(3).output().contains("revoke person:carol"));
    cluster.keys(&["revoke", "person:carol"]).expect(0);
    assert!(!logs_in(&copy, "carol"));

    let wider = issue(&keys, "alice", "write").expect(0).json();
    let key_id = wider["key_id"].as_str().expect("a string");
    let warned = issue(&keys, "alice", "read").expect(0).output();
    assert!(warned.contains(&format!("keys revoke {key_id} ")), "{warned}");
    cluster.keys(&["revoke", key_id]).expect(0);
    assert!(logs_in(&keys, "alice"));
}

/// Returns whether the node accepts a certificate of `name` from the keys directory `directory`.
fn is_accepted(cluster: &Cluster, directory: &str, name: &str) -> bool {
    let config = cluster.path(directory).join(format!("people/{name}.ssh_config"));
    run(cluster.ssh_with(&config).args(["node1", "paxos", "version"]), b"").code() == 0
}

#[test]
fn an_undelivered_revocation_does_not_exempt_a_certificate_from_a_later_one() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    cluster.keys(&["revoke", "person:alice"]).expect(0);
    let (copy, elsewhere) = (cluster.path("keys-copy"), cluster.path("elsewhere.yaml"));
    run(Command::new("cp").arg("-a").arg(cluster.path("keys")).arg(&copy), b"").expect(0);
    let in_copy = |inventory: &Path, words: &[&str]| {
        let mut command = Command::new(paxos_ctl());
        command.env("XDG_STATE_HOME", cluster.path("state")).args(words);
        run(command.arg("-i").arg(inventory).arg("--keys-dir").arg(&copy), b"")
    };
    // With this inventory and no record of the members, the bundles reach none of the nodes.
    let host = "n9: {paxos_id: 9, paxos_port: 1, ansible_connection: local}";
    let text = format!("all:\n  vars: {{paxos_cluster: {CLUSTER}}}\n  hosts:\n    {host}\n");
    fs::write(&elsewhere, text).unwrap();
    fs::remove_file(copy.join("state.yaml")).unwrap();
    in_copy(&elsewhere, &["keys", "revoke", "person:alice"]).expect(0);
    in_copy(&elsewhere, &["keys", "revoke", "person:alice"]).expect(0);
    let inventory = cluster.path("inventory.yaml");
    in_copy(&inventory, &["keys", "issue", "alice", "--role", "read"]).expect(0);
    assert_eq!(epochs(&cluster), [2, 2, 2]);
    assert!(is_accepted(&cluster, "keys-copy", "alice"));
    // This bundle has a lower epoch than the copy's, whose next command must merge the two.
    cluster.keys(&["revoke", "person:alice"]).expect(0);
    let merged = in_copy(&inventory, &["keys", "revoke", "person:bob"]).expect(0).output();
    assert!(merged.contains("two copies have revoked alice"), "{merged}");
    assert!(!is_accepted(&cluster, "keys-copy", "alice"));
    cluster.keys(&["issue", "alice", "--role", "read"]).expect(0);
    assert!(is_accepted(&cluster, "keys", "alice"));
}

/// Makes the newest run look as if it had been killed in its first step. Returns the run's name.
fn cut_short(cluster: &Cluster) -> String {
    truncate_journal(cluster, 2)
}

/// Keeps only the first `lines` of the newest run's journal. Returns the run's name.
fn truncate_journal(cluster: &Cluster, lines: usize) -> String {
    let journals = fs::read_dir(cluster.path("keys/runs")).unwrap();
    let path = journals.map(|entry| entry.unwrap().path()).max().unwrap();
    let text = fs::read_to_string(&path).unwrap();
    fs::write(&path, text.split_inclusive('\n').take(lines).collect::<String>()).unwrap();
    path.file_stem().unwrap().to_str().unwrap().to_owned()
}

#[test]
fn a_resumed_revocation_spares_a_later_certificate_and_a_repeated_one_does_not() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    cluster.keys(&["revoke", "person:alice"]).expect(0);
    for _ in 0..2 {
        cut_short(&cluster);
        cluster.keys(&["issue", "alice", "--role", "read"]).expect(0);
        cluster.ctl(&["resume", "--yes"]).expect(0);
        assert!(is_accepted(&cluster, "keys", "alice"));
        assert_eq!(epochs(&cluster), [2, 2, 2]);
    }
    cluster.keys(&["revoke", "alice"]).expect(0);
    assert!(!is_accepted(&cluster, "keys", "alice"));
}

#[test]
fn a_resumed_revocation_does_not_hide_a_later_one_of_the_same_name() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    cluster.keys(&["revoke", "person:alice"]).expect(0);
    let first = cut_short(&cluster);
    cluster.keys(&["issue", "alice", "--role", "read"]).expect(0);
    // Without the root key, the second run ends before it signs.
    let (root, offline) = (cluster.path("keys/root"), cluster.path("offline"));
    fs::rename(&root, &offline).unwrap();
    cluster.keys(&["revoke", "person:alice"]).expect(78);
    fs::rename(&offline, &root).unwrap();
    let second = truncate_journal(&cluster, 1);

    let said = cluster.ctl(&["resume", &first, "--yes"]).expect(0).output();
    assert!(said.contains(&format!("warning: run {second}")), "{said}");
    cluster.ctl(&["resume", "--yes"]).expect(0);
    assert!(!is_accepted(&cluster, "keys", "alice"));
    cluster.ctl(&["resume", "--yes"]).expect(3);
}

#[test]
fn resume_takes_the_newest_unfinished_run_and_no_refused_command_of_another_user() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let [older, newer] = ["person:alice", "person:bob"].map(|name| {
        cluster.keys(&["revoke", name]).expect(0);
        cut_short(&cluster)
    });
    let resume = || cluster.ctl(&["resume", "--yes"]);
    let said = resume().expect(0).output();
    assert!(said.contains(&format!("resuming run {newer}")), "{said}");
    assert!(said.contains(&format!("warning: run {older}")), "{said}");
    assert!(resume().expect(0).output().contains(&format!("resuming run {older}")));

    let mut refused = cluster.ctl_command(&["restart", "node1"]);
    let lock = cluster.directory("node1").join("controller.lock");
    fs::write(&lock, r#"{"who":"bob@elsewhere: upgrade","run":"0","token":1}"#).unwrap();
    run(refused.env("SUDO_USER", "colleague"), b"").expect(75);
    fs::write(&lock, "").unwrap();
    assert!(resume().expect(3).output().contains("colleague"));
}

#[test]
fn an_old_bundle_is_refused_while_a_node_runs_and_after() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let bundle = |node: &str| cluster.directory(node).join("keys/bundle");
    let old = fs::read(bundle("node1")).expect("it is there");
    cluster.keys(&["issue", "alice", "--role", "read"]).expect(0);
    // A node that is down during the revocation loads the new bundle when it starts.
    cluster.kill("node3");
    let told = cluster.keys(&["revoke", "alice", "-o", "json"]).expect(0).json();
    assert_eq!(told["nodes"][2]["reached"], "at_its_start", "{told}");
    cluster.start_node("node3");
    poll_until("node3 goes by it", || {
        cluster.status("node3").filter(|status| status["bundle"]["epoch"] == 2)
    });

    fs::write(bundle("node1"), &old).expect("the directory is writable");
    cluster.signal("node1", Signal::HUP);
    let refused = |status: &Value| {
        let problem = status["bundle"]["problem"].as_str().unwrap_or_default();
        problem.contains("epoch 1") && status["bundle"]["epoch"] == 2
    };
    poll_until("node1 says so", || cluster.status("node1").filter(refused));
    cluster.kill("node1");
    cluster.start_node("node1");
    poll_until("node1 says so again", || cluster.status("node1").filter(refused));
    let metrics = cluster.ssh("node1", "paxos metrics").expect(0).stdout();
    for line in ["paxos_trust_bundle_epoch 2", "paxos_trust_reloads_refused_total 1"] {
        assert!(metrics.lines().any(|shown| shown == line), "{line} is not in\n{metrics}");
    }
    assert_eq!(cluster.ctl(&["plan"]).code(), 2, "the host holds an older bundle");
    let before = pids(&cluster);
    cluster.keys(&["resume"]).expect(0);
    let status = cluster.status("node1").expect("it answers");
    assert_eq!((&status["bundle"]["problem"], pids(&cluster)), (&Value::Null, before));
    // `paxos-ctl` did not start this node, so it notifies the node once, without a restart.
    let before = pids(&cluster);
    cluster.deploy().expect(0);
    assert_eq!(pids(&cluster), before);
    cluster.ctl(&["plan"]).expect(0);
}

#[test]
fn certificates_are_renewed_while_nodes_run() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let before = pids(&cluster);
    let mut batch = Batch::start(&cluster, "operator", "node2");
    let serial = |node: &str| {
        let status = cluster.status(node).expect("it answers");
        status["certificates"]["host"]["serial"].clone()
    };
    let (first, second) = (serial("node1"), serial("node2"));
    let told = cluster.keys(&["renew", "node2", "--over-host-ssh", "-o", "json"]);
    let told = told.expect(0).json();
    assert_eq!(told["renewed"], serde_json::json!(["node2"]));
    assert_eq!(serial("node1"), first);
    assert_ne!(serial("node2"), second);
    batch.goes_on();
    assert_eq!(pids(&cluster), before, "nobody was restarted");
    assert!(fs::remove_file(cluster.path("keys/nodes/node1/host-cert.pub")).is_ok());
    let plan = cluster.ctl(&["plan"]).expect(2).stdout();
    assert!(plan.contains("load the") && !plan.contains("restart"), "{plan}");
    cluster.deploy().expect(0);
    assert_ne!(serial("node1"), first);
    assert_eq!(pids(&cluster), before, "nobody was restarted");
    cluster.wait_healthy();
}

/// Replaces the certificates of the operator and the nodes with ones that expired an hour ago, both
/// on the hosts and in the keys directory.
fn expire(cluster: &Cluster) {
    let directory = cluster.path("keys");
    let key = |name: &str| certify::load_private_key(&directory.join(name)).expect("it is there");
    let now = SystemTime::now();
    let validity = Validity { after: now - 3 * HOUR, before: now - HOUR };
    let public = |path: PathBuf| {
        let line = fs::read_to_string(path).expect("it is there");
        PublicKey::from_openssh(line.trim()).expect("it is a key")
    };
    let (host, peer, people) =
        (key("host-authority"), key("peer-authority"), key("operator-authority"));
    let mut members = String::new();
    for (at, node) in cluster.nodes.iter().enumerate() {
        let id = NodeId(at as u64 + 1);
        let subject = public(directory.join("nodes").join(node).join("node_key.pub"));
        let host = certify::host_certificate(&host, &subject, node, CLUSTER, 90, validity);
        let peer = certify::peer_certificate(&peer, &subject, id, CLUSTER, 91, validity);
        let line = |made: Result<Certificate, _>| certificate_line(&made.expect("it is signed"));
        let files = [(HOST_CERTIFICATE, line(host)), (PEER_CERTIFICATE, line(peer))];
        members.push_str(&files[1].1);
        for (name, text) in files {
            let here = directory.join("nodes").join(node).join(name);
            fs::write(here, &text).expect("the directory is writable");
            let there = cluster.directory(node).join("keys").join(name);
            fs::write(there, &text).expect("the directory is writable");
        }
    }
    for node in &cluster.nodes {
        let there = cluster.directory(node).join("keys").join(MEMBERS);
        fs::write(there, &members).expect("the directory is writable");
    }
    let grant = PersonGrant {
        name: "operator".to_owned(),
        rights: "admin".parse().expect("it is a right"),
        source_addresses: None,
        force_command: None,
    };
    let subject = public(directory.join("people/operator.pub"));
    let made = certify::person_certificate(&people, &subject, &grant, CLUSTER, 92, validity);
    let text = certificate_line(&made.expect("it is signed"));
    fs::write(directory.join("people/operator-cert.pub"), text).expect("it is writable");
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of revocation"]
fn with_everything_expired_and_no_quorum_certificates_are_renewed_all_the_same() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    NODES.iter().for_each(|node| cluster.kill(node));
    expire(&cluster);
    cluster.start_node("node2");
    poll_until("node2 begins", || {
        cluster.directory("node2").join("paxos.sock").exists().then_some(())
    });
    assert!(cluster.status("node2").is_none(), "nobody gets in over ssh");
    let pid = cluster.pid("node2");
    let told = cluster.keys(&["renew", "--over-host-ssh", "-o", "json"]).expect(0).json();
    assert_eq!(told["renewed"], serde_json::json!(NODES));
    let reached = |node: usize| told["nodes"][node]["reached"].clone();
    assert_eq!([reached(0), reached(1), reached(2)], ["at_its_start", "active", "at_its_start"]);
    let status = cluster.status("node2").expect("the operator's certificate was renewed, too");
    assert_eq!((&status["health"], cluster.pid("node2")), (&"no_quorum".into(), pid));
    cluster.start_node("node1");
    cluster.start_node("node3");
    cluster.wait_healthy();
    for node in NODES {
        let metrics = cluster.ssh(node, "paxos metrics").expect(0).stdout();
        let remaining = metrics.lines().find_map(|line| {
            line.strip_prefix("paxos_trust_peer_certificate_remaining_seconds ")?.parse().ok()
        });
        assert!(remaining.is_some_and(|left: i64| left > 30 * 24 * 3600), "{metrics}");
    }
}

/// Replaces the inventory's list of plain public keys (`paxos_people`).
fn list_people(cluster: &Cluster, people: &str) {
    let path = cluster.path("inventory.yaml");
    let text = fs::read_to_string(&path).expect("it was written");
    let others = text.lines().filter(|line| !line.contains("paxos_people"));
    let lines = others.flat_map(|line| match line.contains("paxos_cluster") {
        true => vec![line.to_owned(), format!("    paxos_people: {{{people}}}")],
        false => vec![line.to_owned()],
    });
    fs::write(&path, lines.map(|line| line + "\n").collect::<String>()).expect("it is writable");
}

#[test]
#[ignore = "long, so .ci/run runs it; see the tests of access lists"]
fn plain_keys_of_the_inventory_are_let_in_and_out_again_without_a_restart() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let before = pids(&cluster);
    let key = cluster.path("backup");
    let mut keygen = Command::new("ssh-keygen");
    run(keygen.args(["-q", "-t", "ed25519", "-N", "", "-C", "backup", "-f"]).arg(&key), b"")
        .expect(0);
    let line = fs::read_to_string(key.with_extension("pub")).expect("it was made");
    // Log in with the plain key, without a certificate.
    let config = cluster.path("ssh_config.plain");
    let text = fs::read_to_string(cluster.ssh_config()).expect("it was written");
    let people = cluster.path("keys/people/operator").display().to_string();
    let text = text.lines().filter(|line| !line.trim_start().starts_with("CertificateFile"));
    let text = text.map(|line| line.replace(&people, &key.display().to_string()) + "\n");
    fs::write(&config, text.collect::<String>()).expect("it is writable");
    let ask = |words: &[&str]| run(cluster.ssh_with(&config).arg("node2").args(words), b"");
    ask(&["paxos", "health"]).expect(255);
    let list = |rights: &str| {
        let key = line.trim();
        list_people(&cluster, &format!("backup: {{rights: \"{rights}\", key: \"{key}\"}}"));
        cluster.ctl(&["plan"]).expect(2);
        cluster.deploy().expect(0);
        cluster.ctl(&["plan"]).expect(0);
    };
    list("write:/app1/");
    ask(&["paxos", "put", "/app1/k", "v"]).expect(0);
    ask(&["paxos", "put", "/app10/k", "v"]).expect(77);
    list("read");
    ask(&["paxos", "put", "/app1/k", "v"]).expect(77);
    assert_eq!(ask(&["paxos", "get", "/app1/k"]).expect(0).stdout(), "v\n");
    // Keys that are delivered for another reason leave the list as it is.
    cluster.keys(&["issue", "alice", "--role", "write"]).expect(0);
    cluster.keys(&["revoke", "alice"]).expect(0);
    ask(&["paxos", "health"]).expect(0);
    cluster.keys(&["revoke", &key.with_extension("pub").display().to_string()]).expect(0);
    ask(&["paxos", "health"]).expect(255);
    assert_eq!(pids(&cluster), before, "nobody was restarted");
}

#[test]
fn a_revocation_reaches_the_nodes_though_something_else_is_not_signed() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    cluster.keys(&["issue", "eve", "--role", "read"]).expect(0);
    // The controller has no usable certificate, and the CA that could sign one is unavailable.
    fs::remove_file(cluster.path("keys/people/operator-cert.pub")).unwrap();
    let ca = cluster.path("keys/operator-authority");
    fs::rename(&ca, cluster.path("aside")).unwrap();
    let said = cluster.keys(&["revoke", "eve"]).expect(78).output();
    assert!(said.contains("not everything was signed") && said.contains("keys resume"), "{said}");
    assert!(said.contains("trust bundle 2"), "{said}");
    for node in NODES {
        let bundle = fs::read_to_string(cluster.directory(node).join("keys/bundle")).unwrap();
        assert!(bundle.contains("epoch 2") && bundle.contains("revoke"), "{node}: {bundle}");
    }
    fs::rename(cluster.path("aside"), &ca).unwrap();
    cluster.keys(&["resume"]).expect(0);
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of revocation"]
fn a_signed_bundle_is_delivered_even_if_the_rotation_cannot_advance() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    cluster.keys(&["issue", "eve", "--role", "read"]).expect(0);
    cluster.keys(&["rotate", "--authority", "host", "--until", "learned"]).expect(0);
    let epoch = |node: &str| {
        let text = fs::read_to_string(cluster.directory(node).join("keys/bundle")).unwrap();
        text.lines().find_map(|line| line.strip_prefix("epoch ")).unwrap().to_owned()
    };
    // Files cannot be installed on node3's host, so delivering the revocation there fails.
    let folder = cluster.directory("node3").join("keys");
    let aside = cluster.path("aside");
    fs::rename(&folder, &aside).unwrap();
    fs::write(&folder, "").unwrap();
    cluster.keys(&["revoke", "eve"]).expect(1);
    fs::remove_file(&folder).unwrap();
    fs::rename(&aside, &folder).unwrap();
    assert_ne!(epoch("node3"), epoch("node1"));
    let root = cluster.path("keys/root");
    fs::rename(&root, cluster.path("root-aside")).unwrap();
    let said = cluster.keys(&["resume"]).expect(78).output();
    assert!(said.contains("the root key"), "{said}");
    assert_eq!(epoch("node3"), epoch("node1"));
    fs::rename(cluster.path("root-aside"), &root).unwrap();
    cluster.keys(&["resume"]).expect(0);
}
