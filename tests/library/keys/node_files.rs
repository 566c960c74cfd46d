//! A fixture that writes the key files of one node: its certificates, the cluster's root public
//! key, and the trust bundle, a signed list of CAs and revocations.

use paxos_ssh_core::paxos::ballot::{ClusterId, NodeId};
use paxos_ssh_interface::transport::pki::bundle::{Ca, CaRole, CaStage};
use paxos_ssh_interface::transport::pki::certify::{PrivateKey, Validity};
use paxos_ssh_interface::transport::pki::no_follow::Confined;
use paxos_ssh_interface::transport::pki::trust_bundle::{Bundle, Revocation};
use paxos_ssh_interface::transport::pki::{certify, identity, node_key};
use paxos_ssh_server::network::keyring::{KEPT, Keyring};
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

pub(super) const HOUR: Duration = Duration::from_secs(3600);

/// A node's keys directory and data directory, and the private keys that sign the files in them.
pub(crate) struct NodeFiles {
    pub(super) root: PrivateKey,
    pub(super) host: PrivateKey,
    peer: PrivateKey,
    folder: tempfile::TempDir,
}

impl NodeFiles {
    /// Writes certificates with the serial numbers 10 and 11, and a bundle of epoch 1.
    pub(crate) fn new() -> NodeFiles {
        let key = || certify::new_key("").unwrap();
        let folder = tempfile::tempdir().unwrap();
        let node = NodeFiles { root: key(), host: key(), peer: key(), folder };
        fs::create_dir(node.keys_dir()).unwrap();
        node.write_certificates(10);
        let root = certify::public_line(node.root.public_key());
        fs::write(node.key_file(identity::ROOT), root).unwrap();
        node.write_bundle(&node.bundle(1, &[]));
        node
    }

    pub(super) fn keys_dir(&self) -> PathBuf {
        self.folder.path().join("keys")
    }

    pub(super) fn key_file(&self, name: &str) -> PathBuf {
        self.keys_dir().join(name)
    }

    /// The file in the data directory in which the node saves its active bundle.
    pub(super) fn saved_bundle_path(&self) -> PathBuf {
        self.folder.path().join(KEPT)
    }

    /// Writes host and peer certificates with the serial numbers `serial` and `serial + 1`.
    pub(super) fn write_certificates(&self, serial: u64) {
        let subject =
            node_key::ensure(&Confined::open(&self.keys_dir()).unwrap(), "node1").unwrap();
        let validity = Validity::starting(SystemTime::now(), HOUR);
        let (host, peer) = (&self.host, &self.peer);
        let host =
            certify::host_certificate(host, &subject, "node1", "local", serial, validity).unwrap();
        let peer =
            certify::peer_certificate(peer, &subject, NodeId(1), "local", serial + 1, validity)
                .unwrap();
        let write = |name: &str, text: String| fs::write(self.key_file(name), text).unwrap();
        write(identity::HOST_CERTIFICATE, certify::certificate_line(&host));
        write(identity::PEER_CERTIFICATE, certify::certificate_line(&peer));
    }

    /// Builds an unsigned bundle that revokes the operator certificates with these serial numbers.
    pub(super) fn bundle(&self, epoch: u64, revoked: &[u64]) -> Bundle {
        let current = |role, key: &PrivateKey| Ca {
            role,
            stage: CaStage::Current,
            key: key.public_key().clone(),
        };
        Bundle {
            epoch,
            cluster: "local".to_owned(),
            cluster_id: ClusterId(7),
            ca_keys: vec![current(CaRole::Host, &self.host), current(CaRole::Peer, &self.peer)],
            revocations: revoked
                .iter()
                .map(|serial| Revocation::Serial(CaRole::Operator, *serial))
                .collect(),
        }
    }

    /// Like [`NodeFiles::bundle`], but the bundle lists these root keys and is signed by them.
    pub(super) fn bundle_with_roots(&self, epoch: u64, roots: &[(&PrivateKey, CaStage)]) -> String {
        let mut bundle = self.bundle(epoch, &[]);
        for (root, stage) in roots {
            let (role, key) = (CaRole::Root, root.public_key().clone());
            bundle.ca_keys.push(Ca { role, stage: *stage, key });
        }
        let signatures = roots.iter().map(|(root, _)| bundle.signature(*root).unwrap());
        bundle.signed_by(&signatures.collect::<Vec<_>>()).unwrap()
    }

    /// Writes a root public key and a bundle to the node's keys directory.
    pub(super) fn write_root_and_bundle(&self, root: &PrivateKey, bundle: &str) {
        fs::write(self.key_file(identity::ROOT), certify::public_line(root.public_key())).unwrap();
        fs::write(self.key_file(identity::BUNDLE), bundle).unwrap();
    }

    /// Signs a bundle with the original root key, and writes it to the keys directory.
    pub(super) fn write_bundle(&self, bundle: &Bundle) {
        fs::write(self.key_file(identity::BUNDLE), bundle.sign(&self.root).unwrap()).unwrap();
    }

    /// Loads the keys, as a starting node does.
    pub(crate) fn open_keyring(&self) -> Keyring {
        Keyring::open(&self.keys_dir(), self.folder.path()).unwrap()
    }
}
