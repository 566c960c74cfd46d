//! Sidecars that wait for an import, and imports into a store that is in use. The sidecar of a
//! second cluster stands in for etcd.

use super::services::one_node;
use super::{Server, Stream, all_changes, all_keys, block_on, put, range, until};
use crate::coordination::shell;
use crate::permit;
use paxos_ssh::internal::etcd::client::Client;
use paxos_ssh::internal::etcd::messages::{
    Done, GrantRequest, Lease, PutRequest, RangeRequest, Renewed, WatchResponse,
};
use paxos_ssh::internal::etcd::methods::Method;
use paxos_ssh::internal::etcd::status::Status;
use support::{Cluster, CommandOutput, OccupiedPort, poll_until, run};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// The keys exceed one page of the import, and their values split a page into several parts.
const KEYS: i64 = 600;
const VALUE_BYTES: usize = 2000;

const LEASE: i64 = 1 << 40;

struct Move {
    cluster: Cluster,
    source: Server,
    old: Cluster,
}

async fn grant(client: &Client) {
    client.call::<Renewed>(Method::Grant, &GrantRequest { ttl: 600, id: LEASE }).await.unwrap();
}

async fn read(sidecar: &Server) -> Result<(), Status> {
    let stale = RangeRequest { serializable: true, count_only: true, ..all_keys() };
    sidecar.grpc().await.call::<Done>(Method::Range, &stale).await.map(drop)
}

impl Move {
    async fn new() -> Move {
        let (cluster, old) = (one_node(), one_node());
        let source = Server::sidecar(&old);
        let client = source.grpc().await;
        put(&client, "first/k", "v").await;
        for number in 0..KEYS {
            put(&client, &format!("app/{number:03}"), vec![7; VALUE_BYTES]).await;
        }
        grant(&client).await;
        for key in ["app/000", "app/300"] {
            let leased = PutRequest { key: key.into(), lease: LEASE, ..Default::default() };
            client.call::<Done>(Method::Put, &leased).await.unwrap();
        }
        Move { cluster, source, old }
    }

    fn sh(&self, script: &str) -> CommandOutput {
        run(&mut shell(&self.cluster, script), b"")
    }

    fn import(&self, words: &str) -> CommandOutput {
        self.sh(&format!("paxos import {words} --from-etcd {}", self.source.address))
    }

    /// Calls `meanwhile` when the import has copied a page and asks for the next.
    async fn import_around(&self, words: &str, meanwhile: impl Fn()) -> CommandOutput {
        self.around(&format!("import {words} --from-etcd"), b"app/499\0", 2, meanwhile).await
    }

    /// Runs `paxos WORDS ETCD`, and calls `meanwhile` before its `nth` read of the page at `start`.
    async fn around(
        &self,
        words: &str,
        start: &[u8],
        nth: u32,
        meanwhile: impl Fn(),
    ) -> CommandOutput {
        let relay = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let script = format!("paxos {words} {}", relay.local_addr().unwrap());
        let mut command = shell(&self.cluster, &script);
        let import = tokio::task::spawn_blocking(move || run(&mut command, b""));
        let (mut requests, mut back) =
            super::with_timeout(relay.accept()).await.unwrap().0.into_split();
        let (mut answers, mut forth) =
            TcpStream::connect(&self.source.address).await.unwrap().into_split();
        tokio::spawn(async move { tokio::io::copy(&mut answers, &mut back).await });
        let (mut buffer, mut second_pages) = (vec![0; 1 << 16], 0);
        while let Ok(length @ 1..) = requests.read(&mut buffer).await {
            if buffer[..length].windows(start.len()).any(|bytes| bytes == start) {
                second_pages += 1;
                (second_pages == nth).then(&meanwhile);
            }
            forth.write_all(&buffer[..length]).await.unwrap();
        }
        assert!(second_pages >= nth);
        import.await.unwrap()
    }

    fn waiting(&self, flag: &str) -> Server {
        Server::sidecar_with(&self.cluster, &["--etcd-auth=none", flag])
    }
}

#[test]
fn a_waiting_sidecar_takes_the_port_and_serves_only_after_a_complete_import() {
    let _permit = permit::ordinary();
    block_on(async {
        let it = Move::new().await;
        // A trial import no longer counts as an import once its keys are deleted.
        it.import("").expect(0);
        it.sh("paxos delete --prefix app/ && paxos delete first/k").expect(0);
        let taken = OccupiedPort::bind();
        let socket = it.cluster.path("own.sock");
        let own = format!("--etcd-socket={}", socket.display());
        let flags = ["--etcd-await-import", "--etcd-auth=none", &own];
        let any = Server::sidecar_at(&it.cluster, taken.address(), &flags);
        poll_until("it runs", || socket.exists().then_some(()));
        let second = it.waiting("--etcd-await-import=app/");
        drop(taken);
        until("it has the port", async || TcpStream::connect(&any.address).await.is_ok()).await;

        let change = || drop(it.old.ssh("node1", "paxos put app/001 late").expect(0));
        assert!(it.import_around("app/", change).await.expect(3).output().contains("incomplete"));
        it.sh("paxos delete --prefix app/").expect(0);
        assert_eq!(read(&any).await, Err(Status::NO_LEADER));
        assert_eq!(any.gateway().await.post("/health", "").await.0, 503);

        it.import("first/").expect(0);
        let restarted = it.waiting("--etcd-await-import");
        for sidecar in [&any, &restarted] {
            until("it serves", async || read(sidecar).await.is_ok()).await;
        }
        any.grpc().await.call::<Done>(Method::Revoke, &Lease { id: LEASE }).await.unwrap();
        assert_eq!(read(&second).await, Err(Status::NO_LEADER));
        it.import("app/ --add").expect(0);
        until("it serves", async || read(&second).await.is_ok()).await;
    });
}

#[test]
fn a_further_prefix_gets_higher_revisions_and_the_history_stays() {
    let _permit = permit::ordinary();
    block_on(async {
        let it = Move::new().await;
        let sidecar = Server::sidecar(&it.cluster);
        let ours = sidecar.grpc().await;
        let before = put(&ours, "own", "old").await;
        put(&ours, "own", "new").await;
        let mut watch = Stream::watch(&ours, all_changes()).await;
        it.import("--add").expect(64);
        assert!(it.import("app/").expect(3).output().contains("--add"));
        grant(&ours).await;
        for words in ["app/ --add --dry-run", "app/ --add"] {
            assert!(
                it.import(words).expect(3).output().contains("is already in use in this cluster")
            );
        }
        ours.call::<Done>(Method::Revoke, &Lease { id: LEASE }).await.unwrap();
        assert_eq!(range(&ours, all_keys()).await.header.unwrap().revision, before + 1);

        let done = it.import("app/ --add -o json").expect(0).json();
        assert_eq!([&done["imported"], &done["leases"]], [KEYS, 1]);
        assert!(done["note"].as_str().unwrap().contains("locks must be taken again"));
        let mut keys = Vec::new();
        while keys.len() < KEYS as usize {
            keys.extend(
                watch.next::<WatchResponse>().await.events.into_iter().flat_map(|it| it.kv),
            );
        }
        assert!(keys.iter().all(|key| Some(key.create_revision) > done["etcd_revision"].as_i64()));
        assert_eq!(keys.iter().filter(|key| key.lease == LEASE).count(), 2);
        for (revision, value) in [(before, "old"), (before + 100, "new")] {
            let past = range(&ours, RangeRequest { revision, ..all_keys() }).await;
            assert_eq!((past.count, &past.kvs[0].value[..]), (1, value.as_bytes()));
        }
        assert!(it.import("app/ --add").expect(3).output().contains("prefix must be empty"));
    });
}

#[test]
fn a_failed_addition_deletes_only_its_own_unchanged_keys() {
    let _permit = permit::ordinary();
    block_on(async {
        let it = Move::new().await;
        let intrude = || drop(it.sh("paxos put app/001 mine && paxos put app/599 mine").expect(0));
        let said = it.import_around("app/ --add", intrude).await.expect(3).output();
        assert!(said.contains("2 other keys are under the prefix"), "{said}");
        it.sh("paxos delete app/001 && paxos delete app/599").expect(0);
        let change = || drop(it.old.ssh("node1", "paxos delete app/002").expect(0));
        let said = it.import_around("app/ --add", change).await.expect(3).output();
        assert!(said.contains("left no keys behind"), "{said}");
        assert_eq!(it.import("app/ --add -o json").expect(0).json()["imported"], KEYS - 1);
    });
}

#[test]
fn a_compaction_of_the_source_does_not_stop_an_import() {
    let _permit = permit::ordinary();
    block_on(async {
        let it = Move::new().await;
        let compact = || {
            let written = it.old.ssh("node1", "paxos put other v -o json").expect(0).json();
            it.old.ssh("node1", &format!("paxos compact {}", written["revision"])).expect(0);
        };
        let done = it.import_around("app/ -o json", compact).await.expect(0).json();
        assert_eq!(done["imported"], KEYS);
    });
}

#[test]
fn a_dry_run_finds_a_missing_right_and_a_store_that_is_too_small() {
    let _permit = permit::ordinary();
    let it = block_on(Move::new());
    it.cluster.keys(&["issue", "app", "--role", "write"]).expect(0);
    let text = it.cluster.ctl(&["ssh-config", "--person", "app"]).expect(0).stdout;
    std::fs::write(it.cluster.path("keys/app.config"), text).unwrap();
    let as_app = "PAXOS_SSH_CONFIG=keys/app.config paxos import --dry-run --from-etcd";
    assert!(
        it.sh(&format!("{as_app} {}", it.source.address)).expect(77).output().contains("admin")
    );

    let file = it.cluster.directory("node1").join("config.yaml");
    let settings = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, format!("{settings}store_bytes_max: 1MiB\n")).unwrap();
    let limit = || it.cluster.status("node1")?["store"]["bytes_max"].as_u64();
    poll_until("the limit is loaded", || limit().filter(|bytes| *bytes == 1 << 20));
    assert_eq!(it.import("--dry-run -o json").json()["error"]["code"], "no_space");
    it.import("first/ --dry-run").expect(0);
}

#[test]
fn the_contenders_of_an_added_lock_keep_their_order() {
    let _permit = permit::ordinary();
    block_on(async {
        let it = Move::new().await;
        let theirs = it.source.grpc().await;
        for id in [0x30, 0x10, 0x20] {
            theirs.call::<Renewed>(Method::Grant, &GrantRequest { ttl: 600, id }).await.unwrap();
            let key = format!("lock/{id:x}").into();
            let contender = PutRequest { key, lease: id, ..Default::default() };
            theirs.call::<Done>(Method::Put, &contender).await.unwrap();
        }
        it.import("lock/ --add").expect(0);
        let sidecar = Server::sidecar(&it.cluster);
        let keys = range(&sidecar.grpc().await, all_keys()).await.kvs;
        let [first, second, third] = [2, 0, 1].map(|at| keys[at].create_revision);
        assert!(first < second && second < third, "{keys:?}");
    });
}

#[test]
fn a_forgotten_rehearsal_is_never_served_and_the_real_import_always() {
    let _permit = permit::ordinary();
    block_on(async {
        let mut it = Move::new().await;
        it.import("first/").expect(0);
        let address = it.source.address.clone();
        it.source = Server::sidecar(&it.old);
        let start = || {
            Server::sidecar_at(
                &it.cluster,
                address.clone(),
                &["--etcd-await-import", "--etcd-auth=none"],
            )
        };
        // This sidecar has never seen etcd listening on its port, as is the case after a restart.
        let first = start();
        let beside = it.waiting("--etcd-await-import");
        until("one at another port serves", async || read(&beside).await.is_ok()).await;
        assert_eq!(first.gateway().await.post("/health", "").await.0, 503);

        it.sh("paxos delete --prefix first/").expect(0);
        it.import("first/").expect(0);
        until("it serves", async || read(&first).await.is_ok()).await;
        let next = start();
        drop(first);
        until("it has the port", async || TcpStream::connect(&address).await.is_ok()).await;
        until("the next one serves", async || read(&next).await.is_ok()).await;
    });
}

#[test]
fn the_import_of_an_earlier_migration_is_not_served_even_after_a_restart() {
    let _permit = permit::ordinary();
    block_on(async {
        let it = Move::new().await;
        it.import("first/").expect(0);
        let etcd = OccupiedPort::bind();
        let address = etcd.address();
        let socket = format!("--etcd-socket={}", it.cluster.path("own.sock").display());
        let flags = ["--etcd-await-import", "--etcd-auth=none", &socket];
        let start = || Server::sidecar_at(&it.cluster, address.clone(), &flags);
        let first = start();
        let file = it.cluster.path("state/.own.sock.stale-imports");
        let saved = || std::fs::read_to_string(&file).ok();
        poll_until("it has seen the import", || saved().filter(|text| text.contains("id=")));
        drop((first, etcd));
        let restarted = start();
        assert_eq!(read(&restarted).await, Err(Status::NO_LEADER));
        drop(restarted);

        it.sh("paxos delete --prefix first/").expect(0);
        it.import("first/").expect(0);
        let last = start();
        until("it serves", async || read(&last).await.is_ok()).await;
    });
}

#[test]
fn an_export_needs_an_empty_etcd_at_a_high_revision_and_lists_leased_keys() {
    let _permit = permit::ordinary();
    block_on(async {
        let it = Move::new().await;
        it.import("").expect(0);
        let revision = it.sh("paxos put app/001 new -o json").expect(0).json()["revision"].as_i64();
        let export = || it.sh(&format!("paxos export -o json --to-etcd {}", it.source.address));
        let endpoint = format!("etcdctl --endpoints {}", it.source.address);
        assert!(export().expect(3).output().contains(&format!("{endpoint} del --prefix")));
        let empty = || drop(it.old.ssh("node1", "paxos delete --prefix '' --all").expect(0));
        empty();
        assert!(export().expect(3).output().contains("--bump-revision"));
        let theirs = it.source.grpc().await;
        until("it has caught up", async || Some(put(&theirs, "k", "").await) >= revision).await;
        empty();

        let done = export().expect(0);
        assert!(done.output().contains(&format!("{endpoint} compact ")), "{}", done.output());
        let done = done.json();
        assert_eq!(done["left_out"], serde_json::json!([{"key": "app/000"}, {"key": "app/300"}]));
        let copy = range(&theirs, all_keys()).await;
        assert_eq!((copy.count, &copy.kvs[0].value[..]), (KEYS - 1, &b"new"[..]));
        assert!(copy.kvs.iter().all(|key| Some(key.mod_revision) > revision));

        // These writes happen during the final comparison.
        for (write, exit) in [
            ("put other v", 0),
            ("put app/001 v", 3),
            ("put app/leased v --ttl 10m", 3),
            ("delete app/001", 3),
        ] {
            empty();
            let meanwhile = || drop(it.sh(&format!("paxos {write}")).expect(0));
            let ran = it.around("export app/ --to-etcd", b"app/501\0", 1, meanwhile).await;
            assert_eq!(
                ran.expect(exit).output().contains("stop the sidecars"),
                exit != 0,
                "{write}"
            );
        }
    });
}

#[test]
fn an_import_waits_for_the_new_port_of_etcd() {
    let _permit = permit::ordinary();
    let it = block_on(Move::new());
    let address = format!("127.0.0.1:{}", super::free_port());
    let script = format!("paxos import first/ --from-etcd {address} 2>said");
    let mut command = shell(&it.cluster, &script);
    let import = std::thread::spawn(move || run(&mut command, b""));
    let said = || std::fs::read_to_string(it.cluster.path("said")).ok();
    poll_until("it waits", || said().filter(|text| text.contains("waiting")));
    let _moved = Server::sidecar_at(&it.old, address, &["--etcd-auth=none"]);
    import.join().unwrap().expect(0);
}

#[test]
fn a_plan_calls_a_plain_port_what_it_is_and_refuses_a_careless_one() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let nodes = std::fs::read_to_string(cluster.path("inventory.yaml")).unwrap();
    for (variables, expected) in [
        ("", "list the networks"),
        ("@trust_network: [0.0.0.0/1, 128.0.0.0/1]", "not covering all addresses"),
        ("@port: 2379", "unset when paxos_sidecar_etcd_listen is set"),
        ("@cert: /c, @key: /k", "has an https:// URL"),
        ("@client_cert_auth: maybe", "true or false"),
        ("@auth: none, paxos_sidecar_users: {}", "must authenticate"),
        ("@trust_network: [10.0.0.0/24]", "unencrypted port http://0.0.0.0:2379"),
        ("@trust_network: 10.0.0.0/24, @auth: none", "open to 10.0.0.0/24, without a password"),
    ] {
        let own = format!("@listen: ['http://0.0.0.0:2379'], {variables}");
        let own = own.replace('@', "paxos_sidecar_etcd_");
        let host = format!("{{ansible_connection: local, paxos_sidecar_rights: read, {own}}}");
        let inventory = format!("{nodes}\npaxos_sidecars: {{hosts: {{db: {host}}}}}\n");
        std::fs::write(cluster.path("inventory.yaml"), inventory).unwrap();
        let said = cluster.ctl(&["plan"]).output();
        assert!(said.contains(expected), "{variables}: {said}");
    }
}
