//! A test fixture for the `keys` commands: three simulated hosts with real keys.

#![cfg(test)]

use super::commands::KeyManager;
use super::delivery::Delivered;
use super::renewal::{Renewal, RenewalRequest};
use super::rotate::Goal;
use crate::facts::cluster::Cluster;
use crate::host::error::HostError;
use crate::host::interface::Host;
use crate::host::protocol::{Answer, Call};
use crate::host::service::Service;
use crate::host::{HostState, NodePaths, in_keys};
use crate::keys::ClusterKeys;
use crate::keys::issued::Target;
use crate::keys::signers::nobody;
use crate::keys::tests::{issuer, key_line};
use crate::plan::planner::tests::three_nodes;
use paxos_ssh_interface::command::show::report::{
    BundleReport, CertificateReport, CertificatesReport, JsonId, StatusReport,
};
use paxos_ssh_interface::internal::status::sample;
use paxos_ssh_interface::transport::pki::trust_bundle::Bundle;
use paxos_ssh_interface::transport::pki::{certify, identity};
use paxos_ssh_interface::wire::build::OLDEST_RELEASE;
use paxos_ssh_interface::wire::error::Failure;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::SystemTime;

/// What a simulated host holds.
#[derive(Clone, Default)]
pub(crate) struct TestHost {
    pub(crate) key: Option<String>,
    /// The new public key during a node key rotation.
    pub(crate) next: Option<String>,
    pub(crate) files: BTreeMap<String, Vec<u8>>,
    pub(super) running: bool,
    /// What the node loaded at its last reload: the epoch (version) of the trust bundle, the serial
    /// of the host certificate, and the serial of the peer certificate.
    pub(super) active: (u64, u64, u64),
    /// When its active host certificate expires, in seconds since 1970.
    expires_at: u64,
    pub(super) reloads: usize,
    /// Whether the host cannot be reached.
    pub(crate) offline: bool,
    /// How many upcoming `Find` calls will fail.
    pub(super) misses: usize,
}

#[derive(Default)]
struct TestHosts(Mutex<BTreeMap<String, TestHost>>);

impl TestHosts {
    fn at<T>(
        &self,
        paths: &NodePaths,
        act: impl FnOnce(&mut TestHost) -> T,
    ) -> Result<T, HostError> {
        let mut hosts = self.0.lock().unwrap();
        let host = hosts.get_mut(&paths.node).unwrap();
        if host.offline { Err(offline(paths)) } else { Ok(act(host)) }
    }
}

fn offline(paths: &NodePaths) -> HostError {
    HostError::new(paths, "look at the host", "it is away", "start it")
}

fn certificate_in(host: &TestHost, name: &str) -> Option<certify::Certificate> {
    let text = host.files.get(&in_keys(name)).cloned().unwrap_or_default();
    let text = String::from_utf8(text).unwrap();
    certify::Certificate::from_openssh(text.trim()).ok()
}

fn serial_in(host: &TestHost, name: &str) -> u64 {
    certificate_in(host, name).map_or(0, |certificate| certificate.serial())
}

/// Returns the node key in use. As on a real host, this is `next` if the host certificate was
/// issued for `next`, and `key` otherwise.
fn in_use(host: &TestHost) -> Option<String> {
    let certificate = certificate_in(host, identity::HOST_CERTIFICATE);
    let is_for = |line: &String| {
        let key = certify::PublicKey::from_openssh(line.trim()).unwrap();
        certificate.as_ref().is_some_and(|c| c.public_key() == key.key_data())
    };
    host.next.clone().filter(is_for).or(host.key.clone())
}

impl Host for TestHosts {
    fn call(&self, call: Call) -> Result<Answer, HostError> {
        match call {
            Call::Find { paths, files, .. } => {
                let missed = |host: &mut TestHost| {
                    let left = host.misses.checked_sub(1);
                    host.misses = left.unwrap_or_default();
                    left.is_some()
                };
                if self.at(&paths, missed)? {
                    return Err(offline(&paths));
                }
                let found = self.at(&paths, |host| HostState {
                    running: host.running.then_some(7),
                    node_key: in_use(host),
                    files: files.iter().map(|name| host.files.get(name).cloned()).collect(),
                    ..HostState::default()
                });
                Ok(Answer::Found(Box::new(found?)))
            }
            Call::NextNodeKey { paths, .. } => {
                self.at(&paths, |host| Answer::Line(host.next.get_or_insert_with(key_line).clone()))
            }
            Call::SettleNodeKey(paths) => self.at(&paths, |host| {
                host.key = host.next.take().or(host.key.take());
                Answer::Done
            }),
            Call::Receive { paths, name, bytes, .. } => self.at(&paths, |host| {
                host.files.insert(name, bytes);
                Answer::Done
            }),
            Call::Reload(paths) => self.at(&paths, |host| Answer::Signalled(reload(host))),
            Call::Status(paths) => {
                self.at(&paths, |host| Answer::Line(serde_json::to_string(&status(host)).unwrap()))
            }
            Call::LogTail(..) => Ok(Answer::Lines(Vec::new())),
            Call::Acquire(..) => Ok(Answer::Held(None)),
            Call::Renew(_) | Call::Release(_) => Ok(Answer::Done),
            call => unreachable!("{call:?} is not for keys"),
        }
    }

    fn upload(&self, _: Service<'_>, _: &Path) -> Result<(), HostError> {
        unreachable!("no executable is delivered")
    }
}

fn reload(host: &mut TestHost) -> Option<u32> {
    if !host.running {
        return None;
    }
    host.reloads += 1;
    let bundle = host.files.get(&in_keys(identity::BUNDLE)).cloned();
    let text = String::from_utf8(bundle.unwrap_or_default()).unwrap();
    let epoch = text.lines().find_map(|line| line.strip_prefix("epoch "));
    let own = serial_in(host, identity::HOST_CERTIFICATE);
    let peer = serial_in(host, identity::PEER_CERTIFICATE);
    host.active = (epoch.unwrap_or("0").parse().unwrap(), own, peer);
    let certificate = certificate_in(host, identity::HOST_CERTIFICATE);
    host.expires_at = certificate.map_or(0, |certificate| certificate.valid_before());
    Some(7)
}

fn status(host: &TestHost) -> StatusReport {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
    let remaining_seconds = host.expires_at.cast_signed() - now.cast_signed();
    let (epoch, host, peer) = host.active;
    let report = |serial| CertificateReport { serial: JsonId(serial), remaining_seconds };
    let bundle = BundleReport { epoch, revocations: 0, problem: None, in_log: None };
    StatusReport {
        bundle: Some(bundle),
        certificates: Some(CertificatesReport { host: report(host), peer: report(peer) }),
        version: OLDEST_RELEASE.to_owned(),
        ..sample()
    }
}

/// A cluster of three running nodes that have loaded their keys and the first trust bundle (epoch
/// 1).
pub(crate) struct TestCluster {
    pub(crate) folder: tempfile::TempDir,
    pub(crate) cluster: Cluster,
    hosts: std::sync::Arc<TestHosts>,
}

/// A step callback that prints nothing.
pub(crate) fn silent(_: &str) -> Result<(), Failure> {
    Ok(())
}

impl TestCluster {
    pub(crate) fn new() -> TestCluster {
        let folder = tempfile::tempdir().unwrap();
        let hosts = std::sync::Arc::new(TestHosts::default());
        let topology = three_nodes();
        let issuer = issuer(folder.path());
        issuer.ensure_operator(SystemTime::now()).unwrap();
        for node in &topology.nodes {
            let line = key_line();
            issuer.ensure_node(&node.name, node.id, &line, SystemTime::now()).unwrap();
            let host = TestHost { key: Some(line), running: true, ..TestHost::default() };
            hosts.0.lock().unwrap().insert(node.name.clone(), host);
        }
        drop(issuer);
        let keys_dir = folder.path().to_owned();
        let tool = PathBuf::from("/bin/true");
        let host = hosts.clone();
        let ask = nobody;
        let file = "i.yaml".into();
        let binary = None;
        let backup = None;

        let cluster = Cluster {
            topology,
            file,
            keys_dir,
            own_binary: tool,
            binary,
            backup,
            host,
            prompt: ask,
            plain_keys: Vec::new(),
            force: false,
        };
        let fixture = TestCluster { folder, cluster, hosts };
        fixture.resume().unwrap();
        fixture
    }

    pub(super) fn manager(&self) -> KeyManager<'_> {
        KeyManager::of(&self.cluster)
    }

    pub(crate) fn resume(&self) -> Result<Vec<Delivered>, Failure> {
        self.manager().resume(Goal::Done, false, &mut silent).map(|(_, delivered)| delivered)
    }

    pub(crate) fn revoke(&self, name: &str) -> Result<Vec<Delivered>, Failure> {
        let target = Target::Name(name.to_owned());
        self.manager().revoke(&target, "", false, &mut silent).map(|(_, delivered)| delivered)
    }

    pub(crate) fn renew(&self, names: &[&str]) -> Result<Renewal, Failure> {
        let nodes = names.iter().map(|name| (*name).to_owned()).collect();
        self.manager().renew(&RenewalRequest { nodes, ..Default::default() }, &mut silent)
    }

    pub(crate) fn keys(&self) -> ClusterKeys {
        ClusterKeys::open_existing(self.folder.path(), "c").unwrap()
    }

    pub(crate) fn at<T>(&self, node: &str, act: impl FnOnce(&mut TestHost) -> T) -> T {
        act(self.hosts.0.lock().unwrap().get_mut(node).unwrap())
    }

    pub(crate) fn each<T>(&self, read: impl Fn(&TestHost) -> T) -> [T; 3] {
        ["n1", "n2", "n3"].map(|node| self.at(node, |host| read(host)))
    }

    pub(super) fn epochs(&self) -> [u64; 3] {
        self.each(|host| host.active.0)
    }
}

pub(crate) fn file(name: &str) -> impl Fn(&TestHost) -> Vec<u8> {
    let name = in_keys(name);
    move |host| host.files[&name].clone()
}

pub(super) fn copy_of_keys(fixture: &TestCluster) -> tempfile::TempDir {
    let copy = tempfile::tempdir().unwrap();
    let mut command = std::process::Command::new("cp");
    command.arg("-a").arg(fixture.folder.path().join(".")).arg(copy.path());
    assert!(command.status().unwrap().success());
    copy
}

/// Makes the fixture use `other` as its keys directory, and leaves the previous one in `other`.
pub(super) fn switch_keys(fixture: &mut TestCluster, other: &mut tempfile::TempDir) {
    std::mem::swap(&mut fixture.folder, other);
    fixture.cluster.keys_dir = fixture.folder.path().to_owned();
}

/// Returns the bundle that all hosts have.
pub(super) fn installed(fixture: &TestCluster) -> Bundle {
    let [first, second, third] = fixture.each(file(identity::BUNDLE));
    assert!(first == second && second == third);
    Bundle::verify_self_signed(str::from_utf8(&first).unwrap()).unwrap()
}
