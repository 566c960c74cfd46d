//! Tests what a node logs about a key that its SSH library cannot parse.

use crate::coordination::one_node;
use crate::permit;
use paxos_ssh_client::ssh_config::SshConfig;
use russh::client::{Config, Handler, connect_stream};
use russh::keys::agent::client::AgentClient;
use russh::keys::ssh_key::public::{KeyData, OpaquePublicKey};
use russh::keys::ssh_key::{Algorithm, AlgorithmName};
use russh::keys::{PublicKey, PublicKeyOrCertificate};
use std::fs;
use std::sync::Arc;
use support::poll_until;
use tokio::net::TcpStream;

struct TrustAnyHost;

impl Handler for TrustAnyHost {
    type Error = russh::Error;

    async fn check_server_key(&mut self, _: &PublicKeyOrCertificate) -> Result<bool, russh::Error> {
        Ok(true)
    }
}

#[test]
fn the_log_explains_a_key_that_cannot_be_parsed() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let node = SshConfig::load(&cluster.ssh_config()).unwrap().node("node1", None).unwrap();
    // russh cannot send an unknown type whose name has no domain, so send a malformed certificate.
    let name = AlgorithmName::new("ssh-ed25519-cert-v01@openssh.com").unwrap();
    let key = OpaquePublicKey::new(vec![7; 32], Algorithm::Other(name));
    let key = PublicKey::from(KeyData::Other(key));
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let stream = TcpStream::connect(("127.0.0.1", node.endpoint.port)).await.unwrap();
        let config = Arc::new(Config::default());
        let mut handle = connect_stream(config, stream, TrustAnyHost).await.unwrap();
        let mut signer = AgentClient::connect(tokio::io::empty());
        let login = handle.authenticate_publickey_with("paxos", key, None, &mut signer).await;
        assert!(!login.is_ok_and(|it| it.success()));
    });
    poll_until("the node logs the cause", || {
        let log = fs::read_to_string(cluster.directory("node1").join("paxos.log")).unwrap();
        log.contains("refused a key of an unknown type").then_some(())
    });
}
