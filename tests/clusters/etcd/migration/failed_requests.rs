//! Cuts the connection to etcd at each request of a copy in turn, and compares the command's report
//! with what it has written. `coordination/failed_requests.rs` does that for the other recipes.

use super::fixture::Migration;
use crate::coordination::{sh, shell};
use crate::etcd::{block_on, put, with_timeout};
use crate::{exit, permit};
use support::{Cluster, CommandOutput, run};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// The number of keys that are copied. They need several requests.
const KEYS: usize = 300;

/// Runs `paxos ARGS ADDRESS`, where ADDRESS is a relay to etcd that forwards only `requests`
/// requests about the copied keys. Also returns whether the command has sent more than that.
async fn run_with_cut(migration: &Migration, args: &str, requests: usize) -> (CommandOutput, bool) {
    let relay = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let script = format!("paxos --timeout 10s {args} {}", relay.local_addr().unwrap());
    let mut command = shell(&migration.target, &script);
    let running = tokio::task::spawn_blocking(move || run(&mut command, b""));
    let (mut from_client, mut to_client) =
        with_timeout(relay.accept()).await.unwrap().0.into_split();
    drop(relay);
    let etcd = TcpStream::connect(&migration.etcd.address).await.unwrap();
    let (mut from_etcd, mut to_etcd) = etcd.into_split();
    let responses =
        tokio::spawn(async move { tokio::io::copy(&mut from_etcd, &mut to_client).await });

    let (mut buffer, mut seen) = (vec![0; 1 << 16], 0);
    while let Ok(length @ 1..) = from_client.read(&mut buffer).await {
        seen += usize::from(buffer[..length].windows(4).any(|bytes| bytes == b"few/"));
        if seen > requests {
            break;
        }
        to_etcd.write_all(&buffer[..length]).await.unwrap();
    }
    responses.abort();
    drop(from_client);
    (running.await.unwrap(), seen > requests)
}

/// Cuts `paxos ARGS`, which copies keys to `destination`, at each request.
async fn check_each_request(migration: &Migration, args: &str, destination: &Cluster) {
    let mut incomplete_runs = 0;
    for requests in 0.. {
        // An export needs an etcd that is empty, and has no history.
        let clear = "paxos put k v >/dev/null && paxos delete --prefix '' --all -o json";
        let revision = &sh(destination, clear).expect(0).events()[0]["revision"];
        sh(destination, &format!("paxos compact {revision}")).expect(0);

        let (result, was_cut) = run_with_cut(migration, args, requests).await;
        let report = result.output();
        let written = sh(destination, "paxos list few/ --keys-only").stdout().lines().count();
        if !was_cut {
            assert_eq!((result.code(), written), (0, KEYS), "{args}: {report}");
            break;
        }
        assert_ne!(result.code(), 0, "{args}, cut at {requests}: {report}");
        let is_incomplete =
            result.code() == exit::UNKNOWN_OUTCOME && !report.contains("nothing was");
        assert!(written == 0 || is_incomplete, "{args}, cut at {requests}, {written}: {report}");
        incomplete_runs += usize::from(is_incomplete);
    }
    assert!(incomplete_runs > 0, "{args} was never cut after its first write");
}

#[test]
fn a_copy_that_has_written_never_reports_that_nothing_was_changed() {
    let _permit = permit::ordinary();
    block_on(async {
        let migration = Migration::start().await;
        let etcd = migration.etcd.grpc().await;
        for number in 0..KEYS {
            put(&etcd, &format!("few/{number:03}"), "v").await;
        }
        check_each_request(&migration, "import few/ --add --from-etcd", &migration.target).await;
        // An export also needs an etcd whose revision is above the cluster's.
        sh(&migration.source, "seq -f 'put k %g' 100 | paxos batch").expect(0);
        check_each_request(&migration, "export few/ --to-etcd", &migration.source).await;
    });
}
