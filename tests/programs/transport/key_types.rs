//! Tests logins with RSA and ML-DSA keys, and that weak or unknown types are refused.

use crate::fixtures::keys::SshAgent;
use crate::transport::fixtures::commands::print_and_exit;
use crate::transport::fixtures::pki::new_key;
use crate::transport::fixtures::ssh_client::{SshClient, write_key};
use paxos_ssh_interface::transport::client::credentials::load_identity;
use paxos_ssh_interface::transport::client::{ClientIdentity, DialError};
use paxos_ssh_interface::transport::settings::Settings;
use russh::client::{Config, Handle, Handler, connect_stream};
use russh::keys::agent::client::AgentClient;
use russh::keys::ssh_key::public::{KeyData, OpaquePublicKey};
use russh::keys::ssh_key::{Algorithm, AlgorithmName, HashAlg};
use russh::keys::{PrivateKey, PrivateKeyWithHashAlg, PublicKey, PublicKeyOrCertificate};
use std::process::Command;
use std::sync::Arc;
use tokio::net::TcpStream;

fn rsa_key(bits: u32) -> PrivateKey {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("key");
    let mut keygen = Command::new("ssh-keygen");
    keygen.args(["-q", "-N", "", "-t", "rsa", "-b", &bits.to_string(), "-f"]).arg(&file);
    assert!(keygen.status().unwrap().success());
    PrivateKey::from_openssh(std::fs::read(file).unwrap()).unwrap()
}

struct TrustAnyHost;

impl Handler for TrustAnyHost {
    type Error = russh::Error;

    async fn check_server_key(&mut self, _: &PublicKeyOrCertificate) -> Result<bool, russh::Error> {
        Ok(true)
    }
}

/// Connects with russh itself, which sends offers that our client would not.
async fn connect(ssh: &SshClient) -> Handle<TrustAnyHost> {
    let stream = TcpStream::connect(ssh.node.address).await.unwrap();
    connect_stream(Arc::new(Config::default()), stream, TrustAnyHost).await.unwrap()
}

/// Logs in with a valid certificate for `key`, and returns whether the node accepts it.
async fn log_in(
    ssh: &SshClient,
    handle: &mut Handle<TrustAnyHost>,
    key: &PrivateKey,
    hash: Option<HashAlg>,
) -> bool {
    let certificate = ssh.pki.user_certificate(key, "alice");
    let key = PrivateKeyWithHashAlg::new(Arc::new(key.clone()), hash);
    handle.authenticate_openssh_cert("paxos", key, certificate).await.unwrap().success()
}

#[tokio::test]
async fn an_rsa_key_works_with_ssh_with_our_client_and_through_an_agent() {
    let Some(ssh) = SshClient::start(Settings::default()).await else { return };
    let key = rsa_key(2048);
    ssh.write_identity(&key, Some(&ssh.pki.user_certificate(&key, "alice")));
    assert_eq!(ssh.run(&print_and_exit(5), b"").await.exit, Some(5));
    let from_file = load_identity(Some(&ssh.path("key")), None, None).unwrap();
    ssh.node.dial_as(&from_file).await.unwrap();
    let agent = SshAgent::with_key(&ssh.path("key"));
    let in_agent = load_identity(None, None, Some(&agent.socket)).unwrap();
    ssh.node.dial_as(&in_agent).await.unwrap();

    // The same, for a key that is listed and has no certificate.
    agent.add(&["-q", "-d"], &ssh.path("key"));
    ssh.write_identity(&key, None);
    agent.add(&["-q"], &ssh.path("key"));
    ssh.node.dial_as(&ssh.pki.list_key(key, "bob")).await.unwrap();
    ssh.node.dial_as(&in_agent).await.unwrap();
}

#[tokio::test]
async fn sha_1_and_short_rsa_keys_are_refused() {
    let Some(ssh) = SshClient::start(Settings::default()).await else { return };
    let (key, short) = (rsa_key(2048), rsa_key(1024));
    let mut handle = connect(&ssh).await;
    assert!(!log_in(&ssh, &mut handle, &key, None).await, "SHA-1");
    assert!(!log_in(&ssh, &mut handle, &short, Some(HashAlg::Sha512)).await, "1,024 bits");
    assert!(log_in(&ssh, &mut handle, &key, Some(HashAlg::Sha256)).await);

    ssh.pki.list_key(key.clone(), "bob");
    let mut handle = connect(&ssh).await;
    for (hash, is_accepted) in [(None, false), (Some(HashAlg::Sha256), true)] {
        let key = PrivateKeyWithHashAlg::new(Arc::new(key.clone()), hash);
        let login = handle.authenticate_publickey_direct("paxos", key).await.unwrap();
        assert_eq!(login.success(), is_accepted, "{hash:?}");
    }
}

#[tokio::test]
async fn our_client_does_not_offer_a_short_rsa_key() {
    let Some(ssh) = SshClient::start(Settings::default()).await else { return };
    let file = ssh.path("short");
    write_key(&file, &rsa_key(1024));
    let error = load_identity(Some(&file), None, None).err().unwrap().to_string();
    assert!(error.contains("1024 bits"), "{error}");
    let agent = SshAgent::with_key(&file);
    let in_agent = load_identity(None, None, Some(&agent.socket)).unwrap();
    let error = ssh.node.dial_as(&in_agent).await.err();
    assert!(matches!(error, Some(DialError::Agent { .. })), "{error:?}");
}

/// A node allows fewer attempts than this agent has RSA keys.
#[tokio::test]
async fn unknown_rsa_keys_in_an_agent_do_not_hide_an_ed25519_key() {
    let settings = Settings { auth_attempts_max: 1, ..Settings::default() };
    let Some(ssh) = SshClient::start(settings).await else { return };
    let key = new_key();
    for (name, key) in [("a", rsa_key(2048)), ("b", rsa_key(2048)), ("c", key.clone())] {
        write_key(&ssh.path(name), &key);
    }
    ssh.pki.list_key(key, "bob");
    let agent = SshAgent::with_key(&ssh.path("a"));
    agent.add(&["-q"], &ssh.path("b"));
    agent.add(&["-q"], &ssh.path("c"));
    let socket = agent.socket.clone();
    let identity = ClientIdentity::Agent { socket, key: None, certificate: None };
    ssh.node.dial_as(&identity).await.unwrap();
}

#[tokio::test]
async fn ml_dsa_keys_work_with_a_certificate_and_when_listed() {
    let Some(ssh) = SshClient::start(Settings::default()).await else { return };
    for algorithm in [Algorithm::MlDsa44Ed25519, Algorithm::MlDsa87P384] {
        let key = PrivateKey::random(&mut rand::rng(), algorithm).unwrap();
        ssh.write_identity(&key, Some(&ssh.pki.user_certificate(&key, "alice")));
        let from_file = load_identity(Some(&ssh.path("key")), None, None).unwrap();
        assert!(from_file.certificate().is_some());
        ssh.node.dial_as(&from_file).await.unwrap();
        ssh.node.dial_as(&ssh.pki.list_key(key, "bob")).await.unwrap();
    }
}

#[tokio::test]
async fn a_key_of_an_unknown_type_is_refused_before_it_signs_and_the_next_key_is_accepted() {
    let Some(ssh) = SshClient::start(Settings::default()).await else { return };
    let name = AlgorithmName::new("ssh-mldsa44-ed25519@openssh.com").unwrap();
    let key = KeyData::Other(OpaquePublicKey::new(vec![7; 1344], Algorithm::Other(name)));
    let mut handle = connect(&ssh).await;
    // This agent fails if it is asked for a signature.
    let mut agent = AgentClient::connect(tokio::io::empty());
    let login = handle.authenticate_publickey_with("paxos", PublicKey::from(key), None, &mut agent);
    assert!(!login.await.unwrap().success());
    assert!(log_in(&ssh, &mut handle, &new_key(), None).await);
}
