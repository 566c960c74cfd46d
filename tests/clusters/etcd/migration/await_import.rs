//! Tests sidecars with `--etcd-await-import`.
//!
//! Such a sidecar waits for etcd to release its port, and then fails all calls with "no leader"
//! until an import is complete, so that no client sees an empty store. It ignores *stale* imports:
//! those that completed while etcd still had the port, and so may lack the latest writes.

use super::fixture::{LEASE, Migration, assert_incomplete};
use crate::etcd::{Server, all_keys, block_on, wait_until};
use crate::permit;
use paxos_ssh_server::etcd::messages::{Done, Lease, RangeRequest};
use paxos_ssh_server::etcd::methods::Method;
use paxos_ssh_server::etcd::status::Status;
use support::{OccupiedPort, poll_until};
use tokio::net::TcpStream;

/// Sends a read, which succeeds only if the sidecar has started to serve.
async fn try_read(sidecar: &Server) -> Result<(), Status> {
    let request = RangeRequest { serializable: true, count_only: true, ..all_keys() };
    sidecar.grpc().await.call::<Done>(Method::Range, &request).await.map(drop)
}

#[test]
fn a_waiting_sidecar_takes_the_port_and_serves_only_after_a_complete_import() {
    let _permit = permit::ordinary();
    block_on(async {
        let migration = Migration::start().await;
        // A trial import no longer counts as an import once its keys are deleted.
        migration.import("").expect(0);
        migration.sh("paxos delete --prefix app/ && paxos delete first/k").expect(0);
        // One sidecar waits for etcd's port and any import. Another waits for an import of `app/`.
        let etcd_port = OccupiedPort::bind();
        let socket = migration.target.path("own.sock");
        let socket_flag = format!("--etcd-socket={}", socket.display());
        let flags = ["--etcd-await-import", "--etcd-auth=none", &socket_flag];
        let awaits_any = Server::sidecar_at(&migration.target, etcd_port.address(), &flags);
        poll_until("the sidecar has started", || socket.exists().then_some(()));
        let awaits_app = migration.start_sidecar("--etcd-await-import=app/");
        drop(etcd_port);
        wait_until("the sidecar has the port", async || {
            TcpStream::connect(&awaits_any.address).await.is_ok()
        })
        .await;

        // A write to the source makes this import fail, so the sidecars keep waiting.
        let change_source = || drop(migration.run_on_source("paxos put app/001 late"));
        assert_incomplete(
            migration.import_with_interference("app/", change_source).await,
            "incomplete",
        );
        migration.sh("paxos delete --prefix app/").expect(0);
        assert_eq!(try_read(&awaits_any).await, Err(Status::NO_LEADER));
        assert_eq!(awaits_any.gateway().await.post("/health", "").await.0, 503);

        // An import of another prefix is enough for the first sidecar, but not for the second.
        migration.import("first/").expect(0);
        let restarted = migration.start_sidecar("--etcd-await-import");
        for sidecar in [&awaits_any, &restarted] {
            wait_until("the sidecar serves", async || try_read(sidecar).await.is_ok()).await;
        }
        // The earlier imports left their lease behind, and `--add` refuses an ID that is in use.
        awaits_any.grpc().await.call::<Done>(Method::Revoke, &Lease { id: LEASE }).await.unwrap();
        assert_eq!(try_read(&awaits_app).await, Err(Status::NO_LEADER));
        migration.import("app/ --add").expect(0);
        wait_until("the sidecar serves", async || try_read(&awaits_app).await.is_ok()).await;
    });
}

#[test]
fn a_trial_import_from_the_port_of_the_sidecar_is_ignored_and_the_final_import_is_served() {
    let _permit = permit::ordinary();
    block_on(async {
        let mut migration = Migration::start().await;
        migration.import("first/").expect(0);
        // After the trial import, etcd moves to another port, and sidecars take over the old one.
        let address = migration.etcd.address.clone();
        migration.etcd = Server::sidecar(&migration.source);
        let start = || {
            Server::sidecar_at(
                &migration.target,
                address.clone(),
                &["--etcd-await-import", "--etcd-auth=none"],
            )
        };
        // This sidecar has never seen etcd listening on its port, as is the case after a restart.
        let first = start();
        let at_other_port = migration.start_sidecar("--etcd-await-import");
        wait_until("the sidecar at another port serves", async || {
            try_read(&at_other_port).await.is_ok()
        })
        .await;
        assert_eq!(first.gateway().await.post("/health", "").await.0, 503);

        // The final import reads from etcd's new port. It also counts for a sidecar that starts
        // later.
        migration.sh("paxos delete --prefix first/").expect(0);
        migration.import("first/").expect(0);
        wait_until("the sidecar serves", async || try_read(&first).await.is_ok()).await;
        let next = start();
        drop(first);
        wait_until("the sidecar has the port", async || TcpStream::connect(&address).await.is_ok())
            .await;
        wait_until("the next sidecar serves", async || try_read(&next).await.is_ok()).await;
    });
}

#[test]
fn a_stale_import_is_remembered_across_a_restart() {
    let _permit = permit::ordinary();
    block_on(async {
        let migration = Migration::start().await;
        migration.import("first/").expect(0);
        // The sidecar finds an import while etcd still has its port, and records it as stale.
        let etcd = OccupiedPort::bind();
        let address = etcd.address();
        let socket = format!("--etcd-socket={}", migration.target.path("own.sock").display());
        let flags = ["--etcd-await-import", "--etcd-auth=none", &socket];
        let start = || Server::sidecar_at(&migration.target, address.clone(), &flags);
        let first = start();
        let file = migration.target.path("state/.own.sock.stale-imports");
        let saved = || std::fs::read_to_string(&file).ok();
        poll_until("the sidecar has recorded the import", || {
            saved().filter(|text| text.contains("id="))
        });
        drop((first, etcd));
        let restarted = start();
        assert_eq!(try_read(&restarted).await, Err(Status::NO_LEADER));
        drop(restarted);

        migration.sh("paxos delete --prefix first/").expect(0);
        migration.import("first/").expect(0);
        let last = start();
        wait_until("the sidecar serves", async || try_read(&last).await.is_ok()).await;
    });
}
