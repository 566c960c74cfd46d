//! Provides a source of keys and an empty cluster to migrate them to.

use crate::coordination::{sh, shell};
use crate::etcd::{Server, grant, one_node, put, put_with_lease, with_timeout};
use support::{Cluster, CommandOutput, run};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// The number of keys under `app/` in the source. An import reads them in two pages.
pub const KEYS: i64 = 600;

/// With values of this size, an import writes each page in several parts.
const VALUE_BYTES: usize = 2000;

/// The ID of the source's only lease.
pub const LEASE: i64 = 1 << 40;

/// The start of an import's second page: the first page has 500 keys.
const SECOND_PAGE: &[u8] = b"app/499\0";

/// Two clusters of one node each.
pub struct Migration {
    /// The cluster that imports the keys.
    pub target: Cluster,
    /// A sidecar of `source` that stands in for etcd.
    pub etcd: Server,
    /// The cluster that stores the keys of `etcd`.
    pub source: Cluster,
}

impl Migration {
    /// Starts both clusters. The source gets the keys `first/k` and `app/000` to `app/599`, of
    /// which two are attached to [`LEASE`].
    pub async fn start() -> Migration {
        let (target, source) = (one_node(), one_node());
        let etcd = Server::sidecar(&source);
        let client = etcd.grpc().await;
        put(&client, "first/k", "v").await;
        for number in 0..KEYS {
            put(&client, &format!("app/{number:03}"), vec![7; VALUE_BYTES]).await;
        }
        grant(&client, LEASE).await;
        for key in ["app/000", "app/300"] {
            put_with_lease(&client, key, LEASE).await.unwrap();
        }
        Migration { target, etcd, source }
    }

    /// Runs a shell script in which `paxos` connects to the target.
    pub fn sh(&self, script: &str) -> CommandOutput {
        sh(&self.target, script)
    }

    /// Runs a command on the source's node, and expects it to succeed.
    pub fn run_on_source(&self, command: &str) -> CommandOutput {
        self.source.ssh("node1", command).expect(0)
    }

    /// Runs `paxos import ARGS` from the source to the target.
    pub fn import(&self, args: &str) -> CommandOutput {
        self.sh(&format!("paxos import {args} --from-etcd {}", self.etcd.address))
    }

    /// Like `import`, but calls `interfere` after the first page has been copied. That is at the
    /// second request for the next page, because an import first reads all keys to check them.
    pub async fn import_with_interference(
        &self,
        args: &str,
        interfere: impl Fn(),
    ) -> CommandOutput {
        let args = format!("import {args} --from-etcd");
        self.run_with_interference(&args, SECOND_PAGE, 2, interfere).await
    }

    /// Runs `paxos ARGS ADDRESS`, where ADDRESS is a TCP relay to the source. The relay calls
    /// `interfere` before it forwards the `nth` request that contains `key`, counting from 1.
    pub async fn run_with_interference(
        &self,
        args: &str,
        key: &[u8],
        nth: u32,
        interfere: impl Fn(),
    ) -> CommandOutput {
        let relay = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let script = format!("paxos {args} {}", relay.local_addr().unwrap());
        let mut command = shell(&self.target, &script);
        let running = tokio::task::spawn_blocking(move || run(&mut command, b""));
        let (mut from_client, mut to_client) =
            with_timeout(relay.accept()).await.unwrap().0.into_split();
        let (mut from_etcd, mut to_etcd) =
            TcpStream::connect(&self.etcd.address).await.unwrap().into_split();
        tokio::spawn(async move { tokio::io::copy(&mut from_etcd, &mut to_client).await });
        let (mut buffer, mut matches) = (vec![0; 1 << 16], 0);
        while let Ok(length @ 1..) = from_client.read(&mut buffer).await {
            if buffer[..length].windows(key.len()).any(|bytes| bytes == key) {
                matches += 1;
                if matches == nth {
                    interfere();
                }
            }
            to_etcd.write_all(&buffer[..length]).await.unwrap();
        }
        assert!(matches >= nth, "the command did not send the expected request");
        running.await.unwrap()
    }

    /// Starts a sidecar of the target on a free port, with one further flag.
    pub fn start_sidecar(&self, flag: &str) -> Server {
        Server::sidecar_with(&self.target, &["--etcd-auth=none", flag])
    }
}

/// Asserts that an import or export failed with exit code 3, which means that one of its conditions
/// does not hold, and that it printed `message`.
#[track_caller]
pub fn assert_refused(command: CommandOutput, message: &str) {
    let output = command.expect(3).output();
    assert!(output.contains(message), "{output}");
}

/// Asserts that an import failed after it had written, with exit code 74, and printed `message`.
#[track_caller]
pub fn assert_incomplete(command: CommandOutput, message: &str) {
    let output = command.expect(74).output();
    assert!(output.contains(message), "{output}");
}
