//! Tests `import --prune` against a model, with random trees, concurrent writers and a killed
//! leader. `commands/pipes.rs` cuts its input, and `failed_requests.rs` fails its requests.

use super::{one_node, sh};
use crate::{exit, permit};
use paxos_ssh_client::blocking::Client;
use paxos_ssh_client::{Attach, HistoryOptions, KeyRange};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use support::{Cluster, WAIT_TIMEOUT, poll_until};

const PREFIX: &str = "app/";

/// Keys that sort next to the prefix, or share its first bytes.
const NEIGHBOURS: [&str; 5] = ["ap", "app", "app.", "app0", "app1/a"];

type Tree = BTreeMap<String, String>;

/// Draws up to `size` keys. Two trees share many keys, and about half of their values.
fn draw_tree(random: &mut StdRng, size: usize) -> Tree {
    let mut tree = Tree::new();
    for _ in 0..random.random_range(1..=size) {
        let folder = ["", "a/", "a/b/", "é "].choose(random).unwrap();
        let key = format!("{PREFIX}{folder}{}", random.random_range(0..size.div_ceil(4)));
        tree.insert(key, (*["", "two\nlines"].choose(random).unwrap()).to_owned());
    }
    tree
}

fn save(cluster: &Cluster, file: &str, tree: &Tree) {
    let lines =
        tree.iter().map(|(key, value)| format!("{}\n", json!({"key": key, "value": value})));
    std::fs::write(cluster.path(file), String::from_iter(lines) + r#"{"export":"end"}"#).unwrap();
}

fn stored(client: &Client, prefix: &str) -> Tree {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    client.list(prefix).unwrap().iter().map(|it| (text(&it.key), text(&it.value))).collect()
}

fn connect(cluster: &Cluster) -> Client {
    let client = Client::open(cluster.ssh_config()).unwrap().with_timeout(WAIT_TIMEOUT / 2);
    NEIGHBOURS.iter().for_each(|key| _ = client.put(key, "neighbour").unwrap());
    client
}

fn assert_neighbours_are_intact(client: &Client) {
    NEIGHBOURS.iter().for_each(|key| assert_eq!(client.get(key).unwrap().value, "neighbour"));
}

/// Returns the lines that a dry run must print for the change from `old` to `new`.
fn differences(old: &Tree, new: &Tree) -> BTreeSet<(String, String)> {
    let kind = |key| match (old.get(key), new.get(key)) {
        (None, _) => Some("add"),
        (_, None) => Some("delete"),
        (old, new) => (old != new).then_some("change"),
    };
    let keys = old.keys().chain(new.keys());
    keys.filter_map(|key| Some((kind(key)?.to_owned(), key.clone()))).collect()
}

#[test]
fn the_prefix_equals_each_tree_and_only_the_differences_are_written() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let client = connect(&cluster);
    let lease = client.lease(Duration::from_hours(1)).unwrap();
    // The trees may have the first of these keys, and never have the second.
    let leased = Tree::from(["app/0", "app/service"].map(|key| (key.into(), "leased".into())));
    for (key, value) in &leased {
        client.put_with(key, value, Attach::Lease(lease.id())).unwrap();
    }

    let random = &mut StdRng::seed_from_u64(1);
    let mut transactions = BTreeSet::new();
    for round in 0..24 {
        let tree = draw_tree(random, [4, 40, 600][round % 3]);
        save(&cluster, "input", &tree);
        let before = stored(&client, PREFIX);
        let wanted = Tree::from_iter(tree.into_iter().chain(leased.clone()));
        let expected = differences(&before, &wanted);
        let paxos = ["paxos", "ssh -F ssh_config node1 paxos"][round % 2];
        let import = |flags: &str| {
            sh(&cluster, &format!("cat input | {paxos} import --prune {PREFIX} {flags}")).expect(0)
        };

        let revision = client.put("revision", "").unwrap();
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let preview = import("--dry-run --json").json();
        let listed = preview["changes"].as_array().unwrap().iter();
        assert_eq!(expected, listed.map(|it| (text(&it["type"]), text(&it["key"]))).collect());
        assert_eq!(stored(&client, PREFIX), before);

        let output = import("").stdout();
        assert_eq!(stored(&client, PREFIX), wanted, "round {round}");
        assert_eq!(import("").stdout().split(';').next(), Some("nothing to do"));
        let history = client.history(KeyRange::prefix(""), HistoryOptions::default()).unwrap();
        let written = Vec::from_iter(history.changes.iter().filter(|it| it.revision > revision));
        let revisions = BTreeSet::from_iter(written.iter().map(|change| change.revision)).len();
        assert_eq!((written.len(), revisions), (expected.len(), expected.len().div_ceil(128)));
        assert_eq!(output.contains("not atomic"), revisions > 1, "{output}");
        transactions.insert(revisions.min(2));
    }
    assert!(transactions.is_superset(&[1, 2].into()));
    assert_neighbours_are_intact(&client);
}

#[test]
fn input_that_could_delete_keys_by_accident_is_refused() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let client = connect(&cluster);
    client.put("app/k", "v").unwrap();
    let before = stored(&client, "");
    sh(&cluster, r#"echo '{"key":"app/new","value":"v"}' > plain"#).expect(0);
    for (script, cause) in [
        ("paxos import --prune app/ < /dev/null", "is empty"),
        (": > empty; PAXOS_WATCH_REVISION=1 paxos import --prune app/ < empty", "no keys"),
        ("paxos export none/ | paxos import --prune app/", "no keys"),
        ("paxos export app | paxos import --prune app/", "does not start with"),
        ("cat plain | paxos import --prune app/", "cut off"),
        ("ssh -F ssh_config node1 paxos import --prune app/ < plain", "cut off"),
        ("cp plain temporary; (rm temporary; paxos import --prune app/) < temporary", "cut off"),
        ("(paxos export app/; cat plain) | paxos import --prune app/", "cut off"),
        ("paxos export app/ | head -n 2 > cut; paxos import --prune app/ < cut", "lacks its end"),
        ("paxos import --prune '' < plain", "--all"),
        ("paxos import --prune < plain", "requires a prefix"),
    ] {
        let output = sh(&cluster, script).expect(exit::USAGE).output();
        assert!(output.contains(cause) && stored(&client, "") == before, "{script}: {output}");
    }
    sh(&cluster, "paxos import --prune app/ < plain").expect(0);
    assert_eq!(Vec::from_iter(stored(&client, PREFIX).into_keys()), ["app/new"]);
}

#[test]
fn concurrent_writers_and_a_killed_leader_lose_no_leased_key_and_no_neighbour() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let client = connect(&cluster);
    let lease = client.lease(Duration::from_hours(1)).unwrap();
    let random = &mut StdRng::seed_from_u64(2);
    let is_done = AtomicBool::new(false);
    let import = || sh(&cluster, &format!("paxos import --prune {PREFIX} --timeout 20s < input"));

    let (tree, leased) = std::thread::scope(|scope| {
        // Each key is permanent for a moment, in which an import may decide to delete it.
        let writer = scope.spawn(|| {
            let mut leased = Tree::new();
            while !is_done.load(Relaxed) && leased.len() < 5_000 {
                let key = format!("{PREFIX}service/{}", leased.len());
                client.put(&key, "permanent").unwrap();
                client.put_with(&key, "leased", Attach::Lease(lease.id())).unwrap();
                leased.insert(key, "leased".to_owned());
            }
            leased
        });
        let mut tree = Tree::new();
        for round in 0..12 {
            tree = draw_tree(random, [40, 2_000][round % 2]);
            save(&cluster, "input", &tree);
            let before = stored(&client, "app/a/");
            let running = scope.spawn(import);
            if round == 5 {
                poll_until("the import has begun", || {
                    (stored(&client, "app/a/") != before).then_some(())
                });
                cluster.ctl(&["kill", "--leader"]).expect(0);
            }
            running.join().unwrap().expect(0);
            let mut found = stored(&client, PREFIX);
            found.retain(|key, _| !key.starts_with("app/service/"));
            assert_eq!(found, tree, "round {round}");
        }
        is_done.store(true, Relaxed);
        (tree, writer.join().unwrap())
    });
    assert!(!leased.is_empty());
    assert_eq!(stored(&client, PREFIX), Tree::from_iter(tree.into_iter().chain(leased)));
    assert_neighbours_are_intact(&client);
}
