//! Tests `paxos history`, which lists past changes, and `paxos undo`, which reverts them. `undo
//! REVISION` reverts one write, and `undo --prefix P --to REVISION` returns a prefix to an earlier
//! state. Without `--yes`, `undo` only prints a preview.

use super::{Background, one_node, sh, shell, with_edge};
use crate::{exit, permit};
use paxos_ssh_client::blocking::Client;
use paxos_ssh_client::{Attach, HistoryOptions, KeyRange, Op, Txn};
use rustix::process::Signal;
use serde_json::json;
use support::random::Random;
use support::terminal::TerminalProcess;
use support::{Cluster, poll_until, run};

/// Writes `count` keys under `prefix`, each with a value of length `bytes`.
fn write_keys(cluster: &Cluster, prefix: &str, count: usize, bytes: usize) {
    let line = |key| format!("{{\"key\":\"{prefix}{key:06}\",\"value\":\"{key:0bytes$}\"}}\n");
    let lines: String = (0..count).map(line).collect();
    run(&mut shell(cluster, "paxos import"), lines.as_bytes()).expect(0);
}

/// Runs `paxos ARGS`, and returns the revision in its response.
#[track_caller]
fn revision_of(cluster: &Cluster, args: &str) -> u64 {
    sh(cluster, &format!("paxos {args} --json")).expect(0).json()["revision"].as_u64().unwrap()
}

/// Returns the rows of a table without the age column, with cells separated by `|`.
fn table_rows(table: &str) -> Vec<String> {
    let row = |line: &str| {
        let cells = line.split("  ").map(str::trim).filter(|cell| !cell.is_empty());
        let without_age = cells.enumerate().filter(|(column, _)| *column != 1);
        without_age.map(|(_, cell)| cell).collect::<Vec<_>>().join("|")
    };
    table.lines().map(row).collect()
}

#[test]
fn history_shows_who_deleted_a_key_and_undo_restores_it() {
    let _permit = permit::ordinary();
    let cluster = with_edge();
    // node2 stores data, and `edge` does not.
    for node in ["node2", "edge"] {
        let paxos = |args: &str| cluster.ssh(node, &format!("paxos {args}"));
        let first = revision_of(&cluster, &format!("put {node}/a 1"));
        sh(&cluster, &format!("paxos put {node}/b 2; paxos put other x")).expect(0);
        let deletion = revision_of(&cluster, &format!("delete --prefix {node}/"));
        let table =
            table_rows(&paxos(&format!("history --prefix {node}/ --since 1h")).expect(0).stdout());
        assert_eq!(
            table[..2],
            ["REVISION|USER|CHANGE|KEY", &format!("{first}|operator|put|{node}/a")]
        );
        assert_eq!(table[3], format!("{deletion}|operator|delete|{node}/a (and 1 more)"));
        assert!(table.len() == 5 && table[4].starts_with("the history begins at revision 1, "));
        let lines =
            paxos(&format!("history {node}/a --values --limit 1 --json")).expect(0).events();
        assert_eq!((&lines[0]["value"], &lines[1]["more"]), (&json!("1"), &json!(true)));
        assert!(
            paxos("history other --user nobody").expect(0).stdout().starts_with("no changes; the")
        );

        let preview = "would restore 2 keys that operator deleted; repeat with --yes\n";
        assert_eq!(paxos(&format!("undo {deletion}")).expect(0).stdout(), preview);
        assert_eq!(revision_of(&cluster, "list --count"), deletion, "a preview writes nothing");

        // A key that has changed since the deletion blocks the undo, unless it is skipped.
        paxos(&format!("put {node}/b newer")).expect(0);
        let conflict = paxos(&format!("undo {deletion} --yes")).expect(exit::REJECTED).output();
        assert!(conflict.contains(&format!("in the meantime: \"{node}/b\"")), "{conflict}");
        let undone =
            paxos(&format!("undo {deletion} --yes --skip-changed --json")).expect(0).json();
        assert_eq!((&undone["restored"], &undone["skipped"]), (&json!(1), &json!(1)));
        assert_eq!(
            paxos(&format!("list {node}/")).stdout(),
            format!("{node}/a\t1\n{node}/b\tnewer\n")
        );
        let again = paxos(&format!("undo {deletion} --prefix {node}/a --yes")).expect(0).stdout();
        assert_eq!(again, "nothing to do; 1 key as wanted already\n");
        // An undo can itself be undone.
        paxos(&format!("undo {} --yes", undone["revision"])).expect(0);
        paxos(&format!("get {node}/a")).expect(exit::REJECTED);
    }
}

#[test]
fn undo_refuses_what_it_cannot_do_and_writes_nothing() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let issued = cluster.keys(&["issue", "app", "--role", "write:app/,read:b/", "--json"]).json();
    let as_app = |args: &str| {
        sh(&cluster, &format!("paxos -F {} {args}", issued["ssh_config"].as_str().unwrap()))
    };
    // The user `app` may undo only the half of this transaction that is under `app/`.
    let txn = r#"txn '{"then":[{"op":"put","key":"app/a","value":"1"},
        {"op":"put","key":"secret","value":"2"}]}'"#;
    let txn_revision = revision_of(&cluster, txn);
    let message = as_app(&format!("undo {txn_revision}")).expect(exit::DENIED).output();
    assert!(message.contains("--prefix PREFIX"), "{message}");
    as_app("history secret").expect(exit::DENIED);
    let preview = as_app(&format!("undo {txn_revision} --prefix app/")).expect(0).stdout();
    assert_eq!(preview, "would delete 1 key that operator created; repeat with --yes\n");

    // Read permission allows `history`, but not `undo`.
    write_keys(&cluster, "b/", 300, 1);
    // There are enough changes that the node reads them on another thread.
    let listed = as_app("history --prefix b/ --json").expect(0).events();
    assert_eq!((listed.len(), &listed[300]["first_revision"]), (301, &json!(1)));
    let newest = revision_of(&cluster, "put b/lock x --ttl 1h");
    as_app(&format!("undo --prefix b/ --to {txn_revision} --yes")).expect(exit::DENIED);

    // Keys with a lease are never restored or deleted.
    let skipped = sh(&cluster, &format!("paxos undo {newest} --yes")).expect(0).stdout();
    assert_eq!(skipped, "nothing to do; 1 key with a lease left alone\n");

    // After a compaction, the error recommends a backup.
    sh(&cluster, &format!("paxos compact {newest}")).expect(0);
    let refusal = sh(&cluster, &format!("paxos undo {txn_revision} --prefix app/"))
        .expect(exit::REJECTED)
        .output();
    assert!(refusal.contains("paxos export --from BACKUP app/ | paxos import"), "{refusal}");
    for (args, exit_code) in [
        ("undo 999999", exit::REJECTED),
        ("undo --prefix b/ --to 999999", exit::REJECTED),
        ("history b/lock --from-revision 1", exit::REJECTED),
        ("undo", exit::USAGE),
        ("undo --to 1", exit::USAGE),
        ("undo --prefix '' --to 1", exit::USAGE),
        ("undo 1 --to 1 --prefix a", exit::USAGE),
        ("delete k --dry-run", exit::USAGE),
    ] {
        sh(&cluster, &format!("paxos {args}")).expect(exit_code);
    }
    assert_eq!(revision_of(&cluster, "list --count"), newest, "nothing was written");
}

/// The writes of a large undo can push the values that it still needs out of a small history. Such
/// an undo requires `--save FILE`, which first exports those values.
#[test]
fn an_undo_that_could_compact_its_own_source_saves_the_values_first() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let small_history = "  vars:\n    paxos_settings: {history_bytes_max: 1MiB}\n";
    cluster.edit_inventory(|text| text.replace("  vars:\n", small_history));
    cluster.deploy().expect(0);
    write_keys(&cluster, "large/", 2_000, 1_000);
    write_keys(&cluster, "k/", 3_000, 100);
    let dry_run =
        |prefix| sh(&cluster, &format!("paxos delete --prefix {prefix} --dry-run")).stdout();
    assert!(dry_run("large/").starts_with("would delete 2000; warning: "), "{}", dry_run("large/"));
    assert_eq!(dry_run("k/"), "would delete 3000; paxos undo could bring them back\n");
    // The next write, which is the deletion, gets the next revision.
    let (before, deletion) =
        (sh(&cluster, "paxos list k/").stdout(), revision_of(&cluster, "list") + 1);
    let (exit, screen, _) =
        TerminalProcess::start(shell(&cluster, "paxos delete --prefix k/ 2>&1")).finish();
    let advice = format!("to bring them back: paxos undo {deletion} --prefix k/");
    assert!(exit == Some(0) && screen.contains(&advice), "{screen}");

    let undo = format!("paxos undo {deletion} --yes");
    assert!(sh(&cluster, &undo).expect(exit::USAGE).output().contains("add --save FILE"));
    // `--save` is refused over plain `ssh`, and does not overwrite a file.
    cluster.ssh("node1", &format!("{undo} --save saved")).expect(exit::USAGE);
    sh(&cluster, &format!("echo mine >taken; {undo} --save taken")).expect(exit::USAGE);
    assert_eq!(revision_of(&cluster, "list --count"), deletion);
    sh(&cluster, &format!("{undo} --save saved")).expect(0);
    assert_eq!(sh(&cluster, "paxos list k/").stdout(), before);
    sh(&cluster, "paxos delete --prefix k/ && paxos import <saved").expect(0);
    assert_eq!(sh(&cluster, "paxos list k/").stdout(), before);
}

/// Makes a random put, delete, range delete or transaction on a few keys under `p/` and `q/`.
fn write_at_random(client: &Client, random: &mut Random) -> u64 {
    let key = format!("{}/{}", ["p", "p", "p", "q"][random.below(4) as usize], random.below(12));
    let value = random.below(3).to_string();
    let operations = match random.below(10) {
        0 => vec![Op::Delete { keys: KeyRange::prefix(&key[..3]), previous: false }],
        1 | 2 => vec![Op::delete(key)],
        3 => vec![Op::put_with(key, value, Attach::Ttl(3_600))],
        4 => vec![Op::put(format!("{key}/x"), &value), Op::put(key, value)],
        _ => vec![Op::put(key, value)],
    };
    client.txn(Txn::of(operations)).unwrap().revision
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of undo"]
fn undo_to_a_revision_restores_the_values_of_all_keys_without_a_lease() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let client = Client::open(cluster.ssh_config()).unwrap();
    let export = |args: &str| sh(&cluster, &format!("paxos export {args}")).expect(0).events();
    let mut revisions = vec![client.put("begin", "").unwrap()];
    for seed in 0..25 {
        let random = &mut Random::new(seed);
        revisions.extend((0..30).map(|_| write_at_random(&client, random)));
        // Return `p/` to a random earlier revision. `q/` must not change.
        let to = revisions[random.below(revisions.len() as u64) as usize];
        let (expected, before, unrelated) =
            (export(&format!("p/ --revision {to}")), export("p/"), export("q/"));
        sh(&cluster, &format!("paxos undo --prefix p/ --to {to} --yes")).expect(0);
        // A key that has a lease now, or had one at that revision, keeps its current state.
        let leased = expected.iter().chain(&before).filter(|line| line["lease"].is_string());
        let leased: Vec<_> = leased.map(|line| &line["key"]).collect();
        let values = |lines: &[serde_json::Value], of_leased: bool| {
            let lines = lines.iter().filter(|line| leased.contains(&&line["key"]) == of_leased);
            lines.map(|line| json!([line["key"], line["value"], line["lease"]])).collect::<Vec<_>>()
        };
        let after = export("p/");
        assert_eq!(values(&after, false), values(&expected, false), "seed {seed}");
        assert_eq!(values(&after, true), values(&before, true), "seed {seed}");
        assert_eq!(export("q/"), unrelated, "seed {seed}");
    }
}

/// The history records the Unix login name of a client on the node's local socket. The client
/// chooses that name, so control characters in it must be escaped.
#[test]
fn a_login_name_is_escaped_in_the_history_and_survives_a_restart() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let socket = cluster.directory("node1").join("paxos.sock");
    let mut put = shell(&cluster, &format!("paxos --socket {} put \"$USER\" v", socket.display()));
    let login = "a\n\x1b[2Jb";
    run(put.envs(["SUDO_USER", "LOGNAME", "USER"].map(|name| (name, login))), b"").expect(0);
    let table = cluster.ssh("node1", "paxos history --prefix a").expect(0).stdout();
    assert!(table.lines().count() == 3 && table.contains("  local (a\\n\\"), "{table}");
    assert!(!table.contains('\x1b'));
    cluster.kill("node1");
    cluster.deploy().expect(0);
    let mut options = HistoryOptions::default();
    options.user = Some("local".to_owned());
    let client = Client::open(cluster.ssh_config()).unwrap();
    let history = client.history(KeyRange::prefix(""), options).unwrap();
    assert_eq!(history.changes[0].login.as_deref(), Some(login));
}

#[test]
#[ignore = "slow, so .ci/run runs it; see the other tests of undo"]
fn a_large_undo_completes_although_the_command_and_the_leader_are_killed() {
    const KEYS: usize = 100_000;
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    write_keys(&cluster, "k/", KEYS, 100);
    let listed = || sh(&cluster, "paxos list k/").expect(0).stdout;
    let (before, deletion) = (listed(), revision_of(&cluster, "delete --prefix k/"));
    let client = Client::open(cluster.ssh_config()).unwrap();
    // Waits until more than `least` keys have been restored, and returns their number.
    let wait_for_more_than = |least: usize| {
        poll_until("more keys have been restored", || {
            Some(client.count("k/").ok()? as usize).filter(|count| *count > least)
        })
    };
    let undo = format!("paxos undo {deletion} --yes --json");
    let mut first = Background::sh(&cluster, &undo);
    wait_for_more_than(KEYS / 3);
    first.signal(Signal::KILL);
    assert_eq!(first.wait_for_exit(), None, "the first undo was killed before it finished");
    let (leader, restored) = (cluster.leader(), wait_for_more_than(0));
    let mut second = Background::sh(&cluster, &undo);
    let restored_at_kill = wait_for_more_than(restored + 1_000);
    cluster.kill(leader);
    println!(
        "killed the command at {restored} keys, the leader at {restored_at_kill}: {}",
        second.next_line()
    );
    assert!(restored_at_kill < KEYS && second.wait_for_exit() == Some(0));
    assert!(listed() == before, "the keys differ");
}

#[test]
fn undo_splits_its_work_into_transactions_that_fit() {
    const TRANSACTION_BYTES: usize = 1600 << 10;
    let _permit = permit::ordinary();
    let cluster = one_node();
    // A hundred values fill a transaction, leaving `spare` bytes per key.
    for spare in (0..=96).step_by(16) {
        let prefix = format!("{spare}/");
        write_keys(&cluster, &prefix, 101, TRANSACTION_BYTES / 100 - spare);
        let deleted = revision_of(&cluster, &format!("delete --prefix {prefix}"));
        let undone = sh(&cluster, &format!("paxos undo {deleted} --yes --json")).expect(0).json();
        assert_eq!(undone["restored"], 101);
    }
}
