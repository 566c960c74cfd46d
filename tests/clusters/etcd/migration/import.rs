//! Tests `paxos import --from-etcd` while either store is in use, and its dry run.
//!
//! `--add` imports a prefix into a store that already has other keys. The exit codes are 64 (wrong
//! usage) and 77 (permission denied).

use super::fixture::{KEYS, LEASE, Migration, assert_incomplete, assert_refused};
use crate::coordination::shell;
use crate::etcd::{
    GrpcStream, Server, all_changes, all_keys, block_on, grant, put, put_with_lease, range,
};
use crate::permit;
use paxos_ssh_server::etcd::messages::{Done, Lease, RangeRequest, WatchResponse};
use paxos_ssh_server::etcd::methods::Method;
use support::{free_port, poll_until, run};

#[test]
fn an_added_prefix_gets_higher_revisions_and_the_existing_history_is_kept() {
    let _permit = permit::ordinary();
    block_on(async {
        let migration = Migration::start().await;
        let sidecar = Server::sidecar(&migration.target);
        let target = sidecar.grpc().await;
        let before = put(&target, "own", "old").await;
        put(&target, "own", "new").await;
        let mut watch = GrpcStream::watch(&target, all_changes()).await;
        // `--add` needs a prefix, a store with keys needs `--add`, and lease IDs must not collide.
        // The refused imports change nothing.
        migration.import("--add").expect(64);
        assert_refused(migration.import("app/"), "--add");
        grant(&target, LEASE).await;
        for args in ["app/ --add --dry-run", "app/ --add"] {
            assert_refused(migration.import(args), "is already in use in this cluster");
        }
        target.call::<Done>(Method::Revoke, &Lease { id: LEASE }).await.unwrap();
        assert_eq!(range(&target, all_keys()).await.header.unwrap().revision, before + 1);

        let report = migration.import("app/ --add -o json").expect(0).json();
        assert_eq!([&report["imported"], &report["leases"]], [KEYS, 1]);
        assert!(report["note"].as_str().unwrap().contains("locks must be taken again"));
        // An open watch receives the added keys as events.
        let mut keys = Vec::new();
        while keys.len() < KEYS as usize {
            keys.extend(
                watch.next::<WatchResponse>().await.events.into_iter().flat_map(|event| event.kv),
            );
        }
        assert!(
            keys.iter().all(|key| Some(key.create_revision) > report["etcd_revision"].as_i64())
        );
        assert_eq!(keys.iter().filter(|key| key.lease == LEASE).count(), 2);
        // Old revisions stay readable, including those that the import skipped.
        for (revision, value) in [(before, "old"), (before + 100, "new")] {
            let past = range(&target, RangeRequest { revision, ..all_keys() }).await;
            assert_eq!((past.count, &past.kvs[0].value[..]), (1, value.as_bytes()));
        }
        assert_refused(migration.import("app/ --add"), "prefix must be empty");
    });
}

#[test]
fn a_failed_addition_deletes_only_its_own_unchanged_keys() {
    let _permit = permit::ordinary();
    block_on(async {
        let migration = Migration::start().await;
        // The first import fails because another client writes under its prefix, and the second
        // because the source changes.
        let write_to_target =
            || drop(migration.sh("paxos put app/001 mine && paxos put app/599 mine").expect(0));
        let output = migration.import_with_interference("app/ --add", write_to_target).await;
        assert_incomplete(output, "2 other keys are under the prefix");
        migration.sh("paxos delete app/001 && paxos delete app/599").expect(0);
        let change_source = || drop(migration.run_on_source("paxos delete app/002"));
        let output = migration.import_with_interference("app/ --add", change_source).await;
        assert_incomplete(output, "left no keys behind");
        assert_eq!(migration.import("app/ --add -o json").expect(0).json()["imported"], KEYS - 1);
    });
}

#[test]
fn a_compaction_of_the_source_does_not_stop_an_import() {
    let _permit = permit::ordinary();
    block_on(async {
        let migration = Migration::start().await;
        let compact = || {
            let written = migration.run_on_source("paxos put other v -o json").json();
            migration.run_on_source(&format!("paxos compact {}", written["revision"]));
        };
        let report =
            migration.import_with_interference("app/ -o json", compact).await.expect(0).json();
        assert_eq!(report["imported"], KEYS);
    });
}

#[test]
fn a_dry_run_detects_a_missing_permission_and_a_store_that_is_too_small() {
    let _permit = permit::ordinary();
    let migration = block_on(Migration::start());
    migration.target.keys(&["issue", "app", "--role", "write"]).expect(0);
    let text = migration.target.ctl(&["ssh-config", "--person", "app"]).expect(0).stdout;
    std::fs::write(migration.target.path("keys/app.config"), text).unwrap();
    let as_app = "PAXOS_SSH_CONFIG=keys/app.config paxos import --dry-run --from-etcd";
    let error = migration.sh(&format!("{as_app} {}", migration.etcd.address)).expect(77).output();
    assert!(error.contains("admin"), "{error}");

    let file = migration.target.directory("node1").join("config.yaml");
    let settings = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, format!("{settings}store_bytes_max: 1MiB\n")).unwrap();
    let limit = || migration.target.status("node1")?["store"]["bytes_max"].as_u64();
    poll_until("the limit is loaded", || limit().filter(|bytes| *bytes == 1 << 20));
    assert_eq!(migration.import("--dry-run -o json").json()["error"]["code"], "no_space");
    migration.import("first/ --dry-run").expect(0);
}

#[test]
fn the_contenders_of_an_added_lock_keep_their_order() {
    let _permit = permit::ordinary();
    block_on(async {
        let migration = Migration::start().await;
        let source = migration.etcd.grpc().await;
        // Each contender has a key that is named after its lease. The order of creation, which
        // decides who gets the lock, differs from the order of the keys.
        for id in [0x30, 0x10, 0x20] {
            grant(&source, id).await;
            put_with_lease(&source, &format!("lock/{id:x}"), id).await.unwrap();
        }
        migration.import("lock/ --add").expect(0);
        let sidecar = Server::sidecar(&migration.target);
        let keys = range(&sidecar.grpc().await, all_keys()).await.kvs;
        // `keys` is sorted by name, so `lock/30` is its last element.
        let [first, second, third] = [2, 0, 1].map(|index| keys[index].create_revision);
        assert!(first < second && second < third, "{keys:?}");
    });
}

/// During a migration, etcd restarts on another port, and the import may start before it is back.
#[test]
fn an_import_waits_for_the_new_port_of_etcd() {
    let _permit = permit::ordinary();
    let migration = block_on(Migration::start());
    let address = format!("127.0.0.1:{}", free_port());
    let script = format!("paxos import first/ --from-etcd {address} 2>stderr");
    let mut command = shell(&migration.target, &script);
    let import = std::thread::spawn(move || run(&mut command, b""));
    let stderr = || std::fs::read_to_string(migration.target.path("stderr")).ok();
    poll_until("the import waits", || stderr().filter(|text| text.contains("waiting")));
    let _moved = Server::sidecar_at(&migration.source, address, &["--etcd-auth=none"]);
    import.join().unwrap().expect(0);
}
