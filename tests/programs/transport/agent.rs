//! Tests that the other keys in a user's ssh-agent do not hide the key for the cluster.

use crate::fixtures::keys::SshAgent;
use crate::transport::fixtures::node::TestNode;
use crate::transport::fixtures::pki::{TestPki, new_key};
use crate::transport::fixtures::ssh_client::write_key;
use paxos_ssh_interface::transport::client::ClientIdentity;
use paxos_ssh_interface::transport::settings::Settings;
use std::fs;
use std::path::PathBuf;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};

/// The message number of the agent's list of keys.
const IDENTITIES_ANSWER: u8 = 12;

fn field(bytes: &[u8]) -> Vec<u8> {
    [&u32::try_from(bytes.len()).unwrap().to_be_bytes(), bytes].concat()
}

async fn read_message(stream: &mut UnixStream) -> Option<Vec<u8>> {
    let mut message = vec![0; stream.read_u32().await.ok()? as usize];
    stream.read_exact(&mut message).await.unwrap();
    Some(message)
}

/// Relays one connection to the agent at `real`, and puts `entries` at the start of its list.
async fn add_to_list(listener: UnixListener, real: PathBuf, entries: Vec<Vec<u8>>) {
    let (mut client, _) = listener.accept().await.unwrap();
    let mut agent = UnixStream::connect(real).await.unwrap();
    while let Some(request) = read_message(&mut client).await {
        agent.write_all(&field(&request)).await.unwrap();
        let mut response = read_message(&mut agent).await.unwrap();
        if response[0] == IDENTITIES_ANSWER {
            // This is the last byte of the count.
            response[4] += u8::try_from(entries.len()).unwrap();
            response.splice(5..5, entries.concat());
        }
        client.write_all(&field(&response)).await.unwrap();
    }
}

#[tokio::test]
async fn keys_that_no_node_accepts_are_skipped() {
    let pki = TestPki::new();
    let node = TestNode::start(&pki, 1, Settings::default()).await;
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    let key = new_key();
    write_key(&path("id"), &key);
    fs::write(path("id-cert.pub"), pki.user_certificate(&key, "carol").to_openssh().unwrap())
        .unwrap();
    let agent = SshAgent::with_key(&path("id"));
    let of_type = |name: &str| [field(name.as_bytes()), field(&[7; 1344])].concat();
    let others: [(Vec<u8>, &[u8]); 5] = [
        (of_type("ssh-mldsa44-ed25519"), b""),
        (of_type("ssh-mldsa44-ed25519@openssh.com"), b""),
        (of_type("ssh-mldsa44-ed25519-cert-v01@openssh.com"), b""),
        (of_type("ssh-rsa"), b"Latin-1: \xe9"),
        (Vec::new(), b""),
    ];
    for (index, (key, comment)) in others.into_iter().enumerate() {
        // Offering all these copies would use up the attempts that a node allows.
        let entries = vec![[field(&key), field(comment)].concat(); 10];
        let socket = path(&format!("relay{index}"));
        let listener = UnixListener::bind(&socket).unwrap();
        tokio::spawn(add_to_list(listener, agent.socket.clone(), entries));
        let identity = ClientIdentity::Agent { socket, key: None, certificate: None };
        let error = node.dial_as(&identity).await.err();
        assert!(error.is_none(), "key {index}: {error:?}");
    }
}
