//! Tests `paxos export --to-etcd`, which copies the keys back to etcd to undo a migration. In the
//! fixture, etcd is the `source`, because the keys were imported from there.

use super::fixture::{KEYS, Migration, assert_refused};
use crate::etcd::{all_keys, block_on, put, range, wait_until};
use crate::permit;

#[test]
fn an_export_needs_an_empty_etcd_at_a_high_revision_and_lists_leased_keys() {
    let _permit = permit::ordinary();
    block_on(async {
        let migration = Migration::start().await;
        migration.import("").expect(0);
        let revision =
            migration.sh("paxos put app/001 new -o json").expect(0).json()["revision"].as_i64();
        let export =
            || migration.sh(&format!("paxos export -o json --to-etcd {}", migration.etcd.address));
        let endpoint = format!("etcdctl --endpoints {}", migration.etcd.address);
        // etcd must be empty, and its revision must have reached ours, so that revisions never
        // decrease for clients. Each error suggests a remedy.
        assert_refused(export(), &format!("{endpoint} del --prefix"));
        let clear_etcd = || drop(migration.run_on_source("paxos delete --prefix '' --all"));
        clear_etcd();
        assert_refused(export(), "--bump-revision");
        let etcd = migration.etcd.grpc().await;
        wait_until("etcd has passed our revision", async || {
            Some(put(&etcd, "k", "").await) > revision
        })
        .await;
        clear_etcd();
        // A watch must not be able to resume in etcd's unrelated history.
        let refusal = export().expect(3).output();
        assert_eq!(range(&etcd, all_keys()).await.count, 0);
        let (_, rest) = refusal.split_once(&format!("{endpoint} compact ")).expect(&refusal);
        migration.run_on_source(&format!("paxos compact {}", rest.split('`').next().unwrap()));

        // The export leaves out leased keys, and lists them.
        let report = export().expect(0).json();
        assert_eq!(report["left_out"], serde_json::json!([{"key": "app/000"}, {"key": "app/300"}]));
        let copy = range(&etcd, all_keys()).await;
        assert_eq!((copy.count, &copy.kvs[0].value[..]), (KEYS - 1, &b"new"[..]));
        assert!(copy.kvs.iter().all(|key| Some(key.mod_revision) > revision));

        // The export ends by comparing both stores. A write under the exported prefix during that
        // comparison makes it fail.
        for (write, exit_code) in [
            ("put other v", 0),
            ("put app/001 v", 74),
            ("put app/leased v --ttl 10m", 74),
            ("delete app/001", 74),
        ] {
            let newest = put(&etcd, "k", "").await;
            clear_etcd();
            migration.run_on_source(&format!("paxos compact {newest}"));
            let interfere = || drop(migration.sh(&format!("paxos {write}")).expect(0));
            let output = migration
                .run_with_interference("export app/ --to-etcd", b"app/501\0", 1, interfere)
                .await;
            assert_eq!(
                output.expect(exit_code).output().contains("stop the sidecars"),
                exit_code != 0,
                "{write}"
            );
        }
    });
}
