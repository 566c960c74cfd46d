//! Tests `history` and `undo`, over plain `ssh` and with the local `paxos` command.

use super::{Running, one_node, sh, shell, with_edge};
use crate::permit;
use paxos_ssh::client::blocking::Client;
use paxos_ssh::client::{Attach, HistoryOptions, KeyRange, Op, Txn};
use rustix::process::Signal;
use serde_json::json;
use support::random::Random;
use support::terminal::TerminalProcess;
use support::{Cluster, poll_until, run};

/// Writes `count` keys under `prefix`, each with a value of length `bytes`.
fn fill(cluster: &Cluster, prefix: &str, count: usize, bytes: usize) {
    let line = |key| format!("{{\"key\":\"{prefix}{key:06}\",\"value\":\"{key:0bytes$}\"}}\n");
    let lines: String = (0..count).map(line).collect();
    run(&mut shell(cluster, "paxos import"), lines.as_bytes()).expect(0);
}

#[track_caller]
fn revision(cluster: &Cluster, words: &str) -> u64 {
    sh(cluster, &format!("paxos {words} --json")).expect(0).json()["revision"].as_u64().unwrap()
}

/// Returns the rows of a table without the age column, with cells separated by `|`.
fn cells(table: &str) -> Vec<String> {
    let row = |line: &str| {
        let cells = line.split("  ").map(str::trim).filter(|cell| !cell.is_empty());
        cells.enumerate().filter(|(at, _)| *at != 1).map(|it| it.1).collect::<Vec<_>>().join("|")
    };
    table.lines().map(row).collect()
}

#[test]
fn history_names_who_changed_a_key_and_undo_brings_it_back() {
    let _permit = permit::ordinary();
    let cluster = with_edge();
    for node in ["node2", "edge"] {
        let ask = |words: &str| cluster.ssh(node, &format!("paxos {words}"));
        let first = revision(&cluster, &format!("put {node}/a 1"));
        sh(&cluster, &format!("paxos put {node}/b 2; paxos put other x")).expect(0);
        let gone = revision(&cluster, &format!("delete --prefix {node}/"));
        let table = cells(&ask(&format!("history --prefix {node}/ --since 1h")).expect(0).stdout());
        assert_eq!(
            table[..2],
            ["REVISION|USER|CHANGE|KEY", &format!("{first}|operator|put|{node}/a")]
        );
        assert_eq!(table[3], format!("{gone}|operator|delete|{node}/a (and 1 more)"));
        assert!(table.len() == 5 && table[4].starts_with("the history begins at revision 1, "));
        let lines = ask(&format!("history {node}/a --values --limit 1 --json")).expect(0).events();
        assert_eq!((&lines[0]["value"], &lines[1]["more"]), (&json!("1"), &json!(true)));
        assert!(
            ask("history other --user nobody").expect(0).stdout().starts_with("no changes; the")
        );

        let preview = "would restore 2 keys that operator deleted; repeat with --yes\n";
        assert_eq!(ask(&format!("undo {gone}")).expect(0).stdout(), preview);
        assert_eq!(revision(&cluster, "list --count"), gone, "a preview writes nothing");
        ask(&format!("put {node}/b newer")).expect(0);
        let conflict = ask(&format!("undo {gone} --yes")).expect(3).output();
        assert!(conflict.contains(&format!("in the meantime: \"{node}/b\"")), "{conflict}");
        let undone = ask(&format!("undo {gone} --yes --skip-changed --json")).expect(0).json();
        assert_eq!((&undone["restored"], &undone["skipped"]), (&json!(1), &json!(1)));
        assert_eq!(
            ask(&format!("list {node}/")).stdout(),
            format!("{node}/a\t1\n{node}/b\tnewer\n")
        );
        let again = ask(&format!("undo {gone} --prefix {node}/a --yes")).expect(0).stdout();
        assert_eq!(again, "nothing to do; 1 key as wanted already\n");
        ask(&format!("undo {} --yes", undone["revision"])).expect(0);
        ask(&format!("get {node}/a")).expect(3);
    }
}

#[test]
fn undo_refuses_what_it_cannot_do_and_writes_nothing() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let issued = cluster.keys(&["issue", "app", "--role", "write:app/,read:b/", "--json"]).json();
    let as_app = |words: &str| {
        sh(&cluster, &format!("paxos -F {} {words}", issued["ssh_config"].as_str().unwrap()))
    };
    let both = r#"txn '{"then":[{"op":"put","key":"app/a","value":"1"},
        {"op":"put","key":"secret","value":"2"}]}'"#;
    let both = revision(&cluster, both);
    assert!(as_app(&format!("undo {both}")).expect(77).output().contains("--prefix PREFIX"));
    as_app("history secret").expect(77);
    let own = as_app(&format!("undo {both} --prefix app/")).expect(0).stdout();
    assert_eq!(own, "would delete 1 key that operator created; repeat with --yes\n");
    fill(&cluster, "b/", 300, 1);
    // There are enough changes that the node reads them on another thread.
    let listed = as_app("history --prefix b/ --json").expect(0).events();
    assert_eq!((listed.len(), &listed[300]["first_revision"]), (301, &json!(1)));
    let newest = revision(&cluster, "put b/lock x --ttl 1h");
    as_app(&format!("undo --prefix b/ --to {both} --yes")).expect(77);
    let left = sh(&cluster, &format!("paxos undo {newest} --yes")).expect(0).stdout();
    assert_eq!(left, "nothing to do; 1 key with a lease left alone\n");
    sh(&cluster, &format!("paxos compact {newest}")).expect(0);
    let short = sh(&cluster, &format!("paxos undo {both} --prefix app/")).expect(3).output();
    assert!(short.contains("paxos export --from BACKUP app/ | paxos import"), "{short}");
    for (words, exit) in [
        ("undo 999999", 3),
        ("undo --prefix b/ --to 999999", 3),
        ("history b/lock --from-revision 1", 3),
        ("undo", 64),
        ("undo --to 1", 64),
        ("undo --prefix '' --to 1", 64),
        ("undo 1 --to 1 --prefix a", 64),
        ("delete k --dry-run", 64),
    ] {
        sh(&cluster, &format!("paxos {words}")).expect(exit);
    }
    assert_eq!(revision(&cluster, "list --count"), newest);
}

#[test]
fn an_undo_that_could_compact_its_own_source_saves_the_values_first() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let small = "  vars:\n    paxos_settings: {history_bytes_max: 1MiB}\n";
    cluster.edit_inventory(|text| text.replace("  vars:\n", small));
    cluster.deploy().expect(0);
    fill(&cluster, "large/", 2_000, 1_000);
    fill(&cluster, "k/", 3_000, 100);
    let dry = |prefix| sh(&cluster, &format!("paxos delete --prefix {prefix} --dry-run")).stdout();
    assert!(dry("large/").starts_with("would delete 2000; warning: "), "{}", dry("large/"));
    assert_eq!(dry("k/"), "would delete 3000; paxos undo could bring them back\n");
    let (before, gone) = (sh(&cluster, "paxos list k/").stdout(), revision(&cluster, "list") + 1);
    let (exit, screen, _) =
        TerminalProcess::start(shell(&cluster, "paxos delete --prefix k/ 2>&1")).finish();
    let advice = format!("to bring them back: paxos undo {gone} --prefix k/");
    assert!(exit == Some(0) && screen.contains(&advice), "{screen}");

    let undo = format!("paxos undo {gone} --yes");
    assert!(sh(&cluster, &undo).expect(64).output().contains("add --save FILE"));
    cluster.ssh("node1", &format!("{undo} --save saved")).expect(64);
    sh(&cluster, &format!("echo mine >taken; {undo} --save taken")).expect(64);
    assert_eq!(revision(&cluster, "list --count"), gone);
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
fn undo_to_a_revision_leaves_the_values_of_that_revision_but_for_leases() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let client = Client::open(cluster.ssh_config()).unwrap();
    let export = |words: &str| sh(&cluster, &format!("paxos export {words}")).expect(0).events();
    let mut revisions = vec![client.put("begin", "").unwrap()];
    for seed in 0..25 {
        let random = &mut Random::new(seed);
        revisions.extend((0..30).map(|_| write_at_random(&client, random)));
        let to = revisions[random.below(revisions.len() as u64) as usize];
        let (wanted, before, beside) =
            (export(&format!("p/ --revision {to}")), export("p/"), export("q/"));
        sh(&cluster, &format!("paxos undo --prefix p/ --to {to} --yes")).expect(0);
        let leased = wanted.iter().chain(&before).filter(|line| line["lease"].is_string());
        let leased: Vec<_> = leased.map(|line| &line["key"]).collect();
        let values = |lines: &[serde_json::Value], of_leased: bool| {
            let lines = lines.iter().filter(|line| leased.contains(&&line["key"]) == of_leased);
            lines.map(|it| json!([it["key"], it["value"], it["lease"]])).collect::<Vec<_>>()
        };
        let after = export("p/");
        assert_eq!(values(&after, false), values(&wanted, false), "seed {seed}");
        assert_eq!(values(&after, true), values(&before, true), "seed {seed}");
        assert_eq!(export("q/"), beside, "seed {seed}");
    }
}

#[test]
fn a_login_name_outlasts_a_restart_and_stays_text() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let socket = cluster.directory("node1").join("paxos.sock");
    let mut put = shell(&cluster, &format!("paxos --socket {} put \"$USER\" v", socket.display()));
    let odd = "a\n\x1b[2Jb";
    run(put.envs(["SUDO_USER", "LOGNAME", "USER"].map(|name| (name, odd))), b"").expect(0);
    let table = cluster.ssh("node1", "paxos history --prefix a").expect(0).stdout();
    assert!(table.lines().count() == 3 && table.contains("  local (a\\n\\"), "{table}");
    assert!(!table.contains('\x1b'));
    cluster.kill("node1");
    cluster.deploy().expect(0);
    let mut options = HistoryOptions::default();
    options.user = Some("local".to_owned());
    let client = Client::open(cluster.ssh_config()).unwrap();
    let found = client.history(KeyRange::prefix(""), options).unwrap();
    assert_eq!(found.changes[0].login.as_deref(), Some(odd));
}

#[test]
#[ignore = "slow, so .ci/run runs it; see the other tests of undo"]
fn many_keys_come_back_although_the_command_and_the_leader_are_killed() {
    const KEYS: usize = 100_000;
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    fill(&cluster, "k/", KEYS, 100);
    let listed = || sh(&cluster, "paxos list k/").expect(0).stdout;
    let (before, gone) = (listed(), revision(&cluster, "delete --prefix k/"));
    let client = Client::open(cluster.ssh_config()).unwrap();
    let beyond = |least: usize| {
        poll_until("more keys are back", || {
            Some(client.count("k/").ok()? as usize).filter(|count| *count > least)
        })
    };
    let undo = format!("paxos undo {gone} --yes --json");
    let mut first = Running::sh(&cluster, &undo);
    beyond(KEYS / 3);
    first.signal(Signal::KILL);
    assert_eq!(first.exit(), None, "it was killed before its end");
    let (leader, done) = (cluster.leader(), beyond(0));
    let mut second = Running::sh(&cluster, &undo);
    let at_the_kill = beyond(done + 1_000);
    cluster.kill(leader);
    println!("killed the command at {done} keys, the leader at {at_the_kill}: {}", second.line());
    assert!(at_the_kill < KEYS && second.exit() == Some(0));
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
        fill(&cluster, &prefix, 101, TRANSACTION_BYTES / 100 - spare);
        let deleted = revision(&cluster, &format!("delete --prefix {prefix}"));
        let undone = sh(&cluster, &format!("paxos undo {deleted} --yes --json")).expect(0).json();
        assert_eq!(undone["restored"], 101);
    }
}
