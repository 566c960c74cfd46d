//! Controller tests that use files and fake hosts, without starting any process. Tests with
//! processes are in `tests/programs/controller.rs`, and tests with whole clusters are in
//! `tests/clusters/`.

use crate::apply::deploy::destroy::destroy_and_report;
use crate::apply::nodes::{NodeManager, rolling_restart};
use crate::desired::Topology;
use crate::desired::groups::Sources;
use crate::facts::cluster::Cluster;
use crate::facts::found::{Facts, MemberOptions, NodeFacts};
use crate::facts::gather::of_nodes;
use crate::facts::state::ClusterState;
use crate::host::agent::local::LocalHost;
use crate::host::error::HostError;
use crate::host::interface::Host;
use crate::host::protocol::{Answer, Call};
use crate::host::service::Service;
use crate::host::{Halted, HostState, NodePaths};
use crate::keys::issuer::Issuer;
use crate::keys::signers::nobody;
use crate::plan::FileState;
use crate::plan::planner::{plan_nodes, with_new_certificates};
use crate::tools::status::gather;
use crate::tools::status::overview::Overview;
use paxos_ssh_core::paxos::ballot::ClusterId;
use paxos_ssh_interface::transport::pki::bundle::CaRole;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

/// Returns a one-node cluster that has never been deployed. All of its files are under `folder`.
fn cluster(folder: &Path, name: &str) -> Cluster {
    let text = format!(
        "all:\n  vars: {{paxos_cluster: {name}, ansible_connection: local}}\n  hosts:\n    \
         n1: {{paxos_id: 1, paxos_port: 1}}\n"
    );
    let sources = Sources { file: "i.yaml".into(), text, ..Sources::default() };
    Cluster {
        topology: Topology::from_sources(&sources, &folder.join("state")).unwrap(),
        file: "i.yaml".into(),
        keys_dir: folder.join("keys"),
        own_binary: PathBuf::from("/bin/true"),
        binary: None,
        backup: None,
        plain_keys: Vec::new(),
        force: false,
        host: Arc::new(LocalHost::default()),
        prompt: nobody,
    }
}

/// A fake host that reports a fixed pid (`running`) and log tail (`log_text`) for every node.
struct FakeHost {
    running: Option<u32>,
    log_text: &'static str,
}

impl Host for FakeHost {
    fn call(&self, call: Call) -> Result<Answer, HostError> {
        Ok(match call {
            Call::Find { files, .. } => Answer::Found(Box::new(HostState {
                running: self.running,
                files: vec![None; files.len()],
                ..HostState::default()
            })),
            Call::Start(_) => Answer::Pid(7),
            Call::Halt(..) => Answer::Halted(Halted::WasNotRunning),
            Call::Reload(_) => Answer::Signalled(self.running),
            Call::LogTail(..) => Answer::Lines(self.log_text.lines().map(str::to_owned).collect()),
            Call::Acquire(..) => Answer::Held(None),
            Call::Renew(_) | Call::Release(_) => Answer::Done,
            Call::Remove(_) => Answer::Left(Vec::new()),
            call => unreachable!("nothing is installed or checked here: {call:?}"),
        })
    }

    fn upload(&self, _: Service<'_>, _: &Path) -> Result<(), HostError> {
        unreachable!("nothing is installed here")
    }
}

/// Like [`cluster`], with an operator key and a fake host.
fn with_fake_host(folder: &Path, host: FakeHost) -> Cluster {
    let cluster = Cluster { host: Arc::new(host), ..cluster(folder, "c") };
    let issuer = Issuer::open_or_init(&cluster.keys_dir, "c", nobody).unwrap();
    issuer.ensure_operator(SystemTime::now()).unwrap();
    cluster
}

/// Destroys the cluster and returns the files that were not deleted.
fn destroy(cluster: &Cluster, confirm: &str) -> Result<Vec<PathBuf>, Failure> {
    Ok(destroy_and_report(cluster, confirm, &mut |_| Ok(()))?.files)
}

fn status(cluster: &Cluster) -> Result<Overview, Failure> {
    Ok(gather(cluster)?.overview)
}

fn facts(cluster: &Cluster) -> Result<Facts, Failure> {
    Ok(with_new_certificates(&cluster.topology, of_nodes(cluster, MemberOptions::default())?))
}

fn everything_in(directory: &Path) -> Vec<String> {
    let mut names: Vec<String> = fs::read_dir(directory)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().to_string_lossy().into_owned())
        .collect();
    names.sort();
    names
}

#[test]
fn destroy_leaves_a_directory_alone_that_is_not_the_cluster_s() {
    for name in ["root", "root.pub", "bundle", "state.yaml", "people"] {
        let folder = tempfile::tempdir().unwrap();
        let cluster = cluster(folder.path(), "fakec");
        fs::create_dir_all(cluster.keys_dir.join("precious")).unwrap();
        fs::write(cluster.keys_dir.join("precious/file"), "hi").unwrap();
        fs::write(cluster.keys_dir.join(name), "mine").unwrap();
        let data = folder.path().join("state/paxos/fakec/n1");
        fs::create_dir_all(data.join("log")).unwrap();
        let failure = destroy(&cluster, "fakec").unwrap_err();
        assert_eq!(failure.code, Code::BadSettings, "{name}: {}", failure.message);
        assert!(failure.hint.contains("--keys-dir"), "{}", failure.hint);
        assert_eq!(fs::read_to_string(cluster.keys_dir.join("precious/file")).unwrap(), "hi");
        assert_eq!(fs::read_to_string(cluster.keys_dir.join(name)).unwrap(), "mine");
        assert!(data.join("log").exists(), "nothing was removed");
    }
}

#[test]
fn destroy_refuses_the_keys_of_another_cluster() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = cluster(folder.path(), "one");
    drop(Issuer::open_or_init(&cluster.keys_dir, "two", nobody).unwrap());
    // `destroy` must refuse to delete the keys of cluster "two", even though the state file in the
    // same directory belongs to cluster "one".
    let state = ClusterState::founded(&cluster.topology, ClusterId(1), || 1);
    state.save(&cluster.keys_dir).unwrap();
    let before = everything_in(&cluster.keys_dir);
    let failure = destroy(&cluster, "one").unwrap_err();
    assert!(failure.message.contains("two"), "{}", failure.message);
    assert_eq!(everything_in(&cluster.keys_dir), before);
}

#[test]
fn destroy_removes_what_was_made_and_tells_what_it_left() {
    // If `forged` is true, the trust bundle is replaced with an invalid file.
    for forged in [false, true] {
        let folder = tempfile::tempdir().unwrap();
        let cluster = cluster(folder.path(), "c");
        let mut issuer = Issuer::open_or_init(&cluster.keys_dir, "c", nobody).unwrap();
        issuer.ensure_operator(SystemTime::now()).unwrap();
        issuer.begin_rotation(CaRole::Host).unwrap();
        issuer.write_ssh_config(&cluster.ssh_targets()).unwrap();
        drop(issuer);
        let state = ClusterState::founded(&cluster.topology, ClusterId(1), || 1);
        state.save(&cluster.keys_dir).unwrap();
        if forged {
            fs::write(cluster.keys_dir.join("bundle"), "no bundle").unwrap();
        }
        let thesis = cluster.keys_dir.join("thesis");
        let link = cluster.keys_dir.join("nodes/link");
        fs::create_dir(&thesis).unwrap();
        fs::write(thesis.join("chapter"), "1").unwrap();
        std::os::unix::fs::symlink(&thesis, &link).unwrap();
        let left = destroy(&cluster, "c").unwrap();
        assert_eq!(left, std::slice::from_ref(&thesis), "forged: {forged}");
        assert_eq!(everything_in(&cluster.keys_dir), ["thesis"]);
        assert_eq!(everything_in(&thesis), ["chapter"], "a link is not followed");
        let again = destroy(&cluster, "c").unwrap();
        assert_eq!(again, std::slice::from_ref(&thesis), "twice is fine");
        fs::remove_dir_all(&thesis).unwrap();
        assert!(destroy(&cluster, "c").unwrap().is_empty());
        assert!(!cluster.keys_dir.exists());
    }
}

#[test]
fn a_node_that_ends_at_once_passes_its_own_failure_on() {
    let table = [
        (
            "INFO x\nERROR it is damaged\npaxos: it is damaged (corrupt)\nhint: keep it\n",
            Code::Corrupt,
            "n1 exited during startup: it is damaged",
            "keep it (log: ",
        ),
        (
            "paxos: no key\n in there (bad_settings)\nhint: deploy again\n",
            Code::BadSettings,
            "n1 exited during startup: no key\n in there",
            "deploy again (log: ",
        ),
        (
            "thread panicked\n",
            Code::Internal,
            "n1 exited during startup; its last output was:\n  thread panicked",
            "correct the cause and deploy again; its log is ",
        ),
    ];
    for (log_text, code, message, hint) in table {
        let folder = tempfile::tempdir().unwrap();
        let cluster = with_fake_host(folder.path(), FakeHost { running: None, log_text });
        let node = cluster.topology.node("n1").unwrap();
        let failure = NodeManager::of(&cluster).unwrap().wait_responsive(&[node]).unwrap_err();
        assert_eq!((failure.code, &*failure.message), (code, message));
        assert!(failure.hint.starts_with(hint), "{}", failure.hint);
    }
}

#[test]
fn nodes_that_cannot_be_asked_are_not_said_to_lack_a_quorum() {
    for running in [Some(77), None] {
        let folder = tempfile::tempdir().unwrap();
        let cluster = with_fake_host(folder.path(), FakeHost { running, log_text: "" });
        let overview = status(&cluster).unwrap();
        assert_eq!(overview.exit(), 69, "it was asked, or it is known not to run");
        let key = cluster.keys_dir.join("people/operator");
        fs::set_permissions(&key, fs::Permissions::from_mode(0o644)).unwrap();
        let before = status(&cluster);
        fs::remove_dir_all(&cluster.keys_dir).unwrap();
        for status in [before, status(&cluster)] {
            match running {
                Some(_) => assert_eq!(status.unwrap_err().code, Code::BadSettings),
                None => assert_eq!(status.unwrap().exit(), 69),
            }
        }
    }
}

#[test]
fn a_restart_is_refused_while_no_node_reports_the_members() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = with_fake_host(folder.path(), FakeHost { running: Some(7), log_text: "" });
    let failure = rolling_restart(&cluster, &[], &mut |_| Ok(())).unwrap_err();
    assert_eq!(failure.code, Code::NoQuorum);
    assert!(failure.message.contains("was not restarted"), "{}", failure.message);
    // The state file, which lists two members, takes precedence over the inventory, which lists
    // only n1.
    let mut state = ClusterState::founded(&cluster.topology, ClusterId(1), || 1);
    let mut second = state.nodes[0].clone();
    (second.name, second.id, second.proposer) = ("n2".to_owned(), 2, Some(2));
    second.address = "127.0.0.1:2".to_owned();
    state.nodes.push(second);
    let text = serde_saphyr::to_string(&state).unwrap();
    let text = text.replace("phase1: 1", "phase1: 2").replace("phase2: 1", "phase2: 2");
    fs::write(cluster.keys_dir.join("state.yaml"), text).unwrap();
    let failure = rolling_restart(&cluster, &[], &mut |_| Ok(())).unwrap_err();
    assert!(failure.message.contains("n2 has not confirmed"), "{}", failure.message);
}

#[test]
fn a_signing_key_that_others_can_read_is_refused_by_a_plan() {
    for name in ["root", "host-authority", "peer-authority", "operator-authority"] {
        let folder = tempfile::tempdir().unwrap();
        let cluster = with_fake_host(folder.path(), FakeHost { running: None, log_text: "" });
        facts(&cluster).unwrap();
        let path = cluster.keys_dir.join(name);
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
        let failure = facts(&cluster).unwrap_err();
        assert_eq!(failure.code, Code::BadSettings, "{name}");
        assert!(failure.message.contains(name), "{}", failure.message);
        assert!(failure.hint.contains("chmod 600"), "{}", failure.hint);
        fs::remove_file(&path).unwrap();
        facts(&cluster).expect("a key that was moved away is not a risk");
    }
}

#[test]
fn a_lost_key_changes_all_nodes_but_a_lost_log_only_its_own() {
    let folder = tempfile::tempdir().unwrap();
    let text = "all:\n  vars: {paxos_cluster: c, ansible_connection: local}\n  hosts:\n    \
                n1: {paxos_id: 1, paxos_port: 1}\n    n2: {paxos_id: 2, paxos_port: 2}\n";
    let sources = Sources { file: "i.yaml".into(), text: text.to_owned(), ..Sources::default() };
    let topology = Topology::from_sources(&sources, folder.path()).unwrap();
    let cluster = Cluster { topology, ..cluster(folder.path(), "c") };
    let issuer = Issuer::open_or_init(&cluster.keys_dir, "c", nobody).unwrap();
    for node in &cluster.topology.nodes {
        let line = cluster.host.ensure_node_key(&NodePaths::of(node), &node.name).unwrap();
        issuer.ensure_node(&node.name, node.id, &line, SystemTime::now()).unwrap();
    }
    for node in &cluster.topology.nodes {
        for file in issuer.keys().credentials(&node.name).unwrap() {
            let name = format!("keys/{}", file.name);
            let text = file.text.as_bytes();
            cluster.host.receive(&NodePaths::of(node), &name, file.mode, text).unwrap();
        }
        cluster.host.receive(&NodePaths::of(node), "keys/people", 0o644, b"").unwrap();
        cluster.host.receive(&NodePaths::of(node), "log/1", 0o600, b"x").unwrap();
    }
    let mut state = ClusterState::founded(&cluster.topology, ClusterId(1), || 1);
    state.mark_given("n1");
    state.mark_given("n2");
    state.save(&cluster.keys_dir).unwrap();
    let keys = || {
        let facts = facts(&cluster).unwrap();
        ["n1", "n2"].map(|name| facts.nodes[name].keys)
    };
    assert_eq!(keys(), [FileState::Same, FileState::Same]);
    let second = NodePaths::of(&cluster.topology.nodes[1]).directory;
    fs::remove_file(second.join("keys/node_key")).unwrap();
    // n2 needs a new certificate, of which n1 must get a copy.
    assert_eq!(keys(), [FileState::Differs, FileState::Absent]);
    fs::remove_dir_all(&second).unwrap();
    // Without its log, n2 is left out of the deployment, so n1 is unaffected.
    assert_eq!(keys(), [FileState::Same, FileState::Absent]);
}

#[test]
fn a_cluster_is_not_formed_while_a_founder_is_unreachable() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../inventory/three-hosts.yaml");
    let inventory = Topology::load(&file).unwrap();
    assert!(plan_nodes(&inventory, &Facts::default()).fatal_blocker().is_none());
    let out_of_reach = Some(("it is down".to_owned(), "start it".to_owned()));
    let facts = NodeFacts { unreachable: out_of_reach, ..NodeFacts::default() };
    let facts = Facts { nodes: [("node2".to_owned(), facts)].into(), ..Facts::default() };
    let plan = plan_nodes(&inventory, &facts);
    assert!(plan.steps.is_empty(), "a cluster is not formed without its founders");
    let fatal = plan.fatal_blocker().expect("a host is missing");
    assert_eq!(fatal.node(), Some("node2"));
    assert!(fatal.to_string().ends_with("is unreachable: it is down"), "{fatal}");
    assert_eq!(fatal.hint(), "start it");
}
