//! Tests the coordination commands, both with the local `paxos` command and over plain `ssh`, on
//! nodes that store data and on nodes that do not.

use super::{Running, one_node, sh, until_count, with_edge};
use crate::permit;
use serde_json::json;
use support::{Cluster, CommandOutput, run};

#[track_caller]
fn refused(ran: CommandOutput, exit: i32, code: &str) {
    assert_eq!(ran.expect(exit).json()["error"]["code"], code);
}

fn history_and_transactions(cluster: &Cluster, node: &str) {
    let ask = |words: &str| cluster.ssh(node, &format!("paxos {words}"));
    let revision =
        |words: &str| ask(&format!("{words} -o json")).expect(0).json()["revision"].clone();
    let old = revision("put a/1 old");
    ask("put a/1 new").expect(0);
    ask("put a/2 two").expect(0);
    assert_eq!(ask(&format!("get a/1 --revision {old}")).stdout(), "old\n");
    assert_eq!(ask(&format!("list a/ --revision {old}")).stdout(), "a/1\told\n");
    assert_eq!(ask("list a/ --count").stdout(), "2\n");
    refused(ask("get a/1 --revision 999999 --json"), 3, "future_revision");

    let lines = b"if value a/1 = new\nthen put a/1 newer\nthen list a/\nelse get a/1\n";
    let txn = |flags: &str| cluster.ssh_input(node, &format!("paxos txn {flags}"), lines);
    let first = txn(&format!("--request-id {node}")).expect(0).stdout();
    assert!(first.ends_with("\na/1\tnewer\na/2\ttwo\n"), "{first}");
    assert_eq!(txn("--timeout 5").expect(3).stdout(), "a/1\tnewer\n");
    assert_eq!(txn(&format!("--request-id {node}")).expect(0).stdout(), first, "it applies once");
    let many = "then get k\n".repeat(129);
    refused(cluster.ssh_input(node, "paxos txn --json", many.as_bytes()), 64, "too_large");
    refused(
        cluster.ssh_input(node, "paxos txn --json", b"then put k 1\nthen delete k"),
        64,
        "usage",
    );

    refused(ask("delete --prefix --json"), 64, "usage");
    let deleted = ask("delete --prefix a/ --json").expect(0).json();
    assert_eq!(deleted["deleted"], 2);
    let at = &deleted["revision"];
    ask(&format!("compact {at}")).expect(0);
    refused(ask(&format!("get a/1 --revision {old} --json")), 3, "compacted");
    refused(ask(&format!("watch a/1 --from-revision {old} --json")), 3, "compacted");
    let kept = ask(&format!("watch --prefix a/ --from-revision {at} --prev --limit 2")).expect(0);
    assert_eq!(kept.stdout(), format!("delete\t{at}\ta/1\t\tnewer\ndelete\t{at}\ta/2\t\ttwo\n"));
}

fn leases(cluster: &Cluster, node: &str) {
    let ask = |words: &str| cluster.ssh(node, &format!("paxos {words}"));
    let id = ask("lease grant 1h").expect(0).stdout().trim().to_owned();
    ask(&format!("put l/1 v --lease {id}")).expect(0);
    assert_eq!(ask(&format!("lease renew {id} --json")).expect(0).json()["ttl_seconds"], 3600);
    assert_eq!(ask(&format!("lease show {id} --json")).json()["keys"], json!([{"key": "l/1"}]));
    assert!(ask("lease list").stdout().contains(&id));
    let batch = format!("lock m --lease {id}\nlist m/ --count\nwatch k\nlease revoke {id}\n");
    let answers = cluster.ssh_input(node, "paxos batch", batch.as_bytes()).expect(0).events();
    assert_eq!(
        answers.iter().map(|it| it["ok"] == true).collect::<Vec<_>>(),
        [true, true, false, true]
    );
    assert!(answers[0]["token"].is_u64() && answers[1]["count"] == 1, "{answers:?}");
    for words in ["get l/1", "lease renew ID", "lease revoke ID", "put l/2 v --lease ID"] {
        refused(ask(&format!("{} --json", words.replace("ID", &id))), 3, "not_found");
    }
    let idle = ask("lease grant 2h").expect(0).stdout().trim().to_owned();
    ask("put kept v --ttl 2h").expect(0);
    assert!(ask("lease prune 2h").expect(0).stdout().starts_with("would revoke 1 lease of 7200s"));
    ask(&format!("lease show {idle}")).expect(0);
    assert_eq!(ask("lease prune 2h --yes --json").expect(0).json()["count"], 1);
    ask(&format!("lease show {idle}")).expect(3);
    ask("delete kept").expect(0);
    ask("put l/3 v --ttl 2s").expect(0);
    until_count(cluster, "l/", 0);
}

#[test]
#[ignore = "long, so .ci/run runs it; see the tests of each command"]
fn nodes_with_and_without_a_store_serve_every_verb() {
    let _permit = permit::ordinary();
    let cluster = with_edge();
    for node in ["node2", "edge"] {
        history_and_transactions(&cluster, node);
        leases(&cluster, node);
        let large = vec![0xFF; 3 << 19];
        cluster.ssh_input(node, "paxos put large -", &large).expect(0);
        assert!(cluster.ssh(node, "paxos get large --raw").stdout == large);
        cluster.ssh_input(node, "paxos put large -", &[&large[..], b"x"].concat()).expect(64);
        refused(cluster.ssh(node, "paxos lock m --json -- true"), 64, "usage");
    }
    let numbered = |words: &str, numbers: &str| {
        let id = format!("session-{:032x}-{numbers}", 7);
        cluster.ssh("node1", &format!("paxos {words} --request-id {id}"))
    };
    numbered("put s opens", "0-0").expect(0);
    assert_eq!(numbered("put s 1", "1-1").expect(0).stdout(), numbered("put s 1", "1-1").stdout());
    numbered("put s another", "1-1").expect(64);
    let shown = &cluster.status("node1").unwrap()["coordination"];
    assert!(shown["history_bytes"].as_u64() > Some(0) && shown["leases_expired"] == 2, "{shown}");
}

#[test]
fn a_lease_is_open_to_its_holder_and_not_to_a_user_of_another_prefix() {
    let _permit = permit::ordinary();
    let cluster = with_edge();
    for user in ["app", "db"] {
        cluster.keys(&["issue", user, "--role", &format!("write:{user}/")]).expect(0);
    }
    for node in ["node2", "edge"] {
        let ask = |user: &str, words: &str| {
            let config = cluster.path(&format!("keys/people/{user}.ssh_config"));
            run(cluster.ssh_with(&config).args([node, "paxos", words, "--json"]), b"")
        };
        let granted = ask("app", "lease grant 1h").expect(0).json();
        let id = granted["lease"].as_str().unwrap();
        for _empty_and_then_with_a_key in 0..2 {
            for words in ["put db/k v --lease ID", "lease renew ID", "lease revoke ID"] {
                refused(ask("db", &words.replace("ID", id)), 77, "denied");
            }
            ask("app", &format!("lease renew {id}")).expect(0);
            ask("app", &format!("put app/k v --lease {id}")).expect(0);
        }
        refused(ask("app", "lease prune 1h --yes"), 77, "denied");
        ask("app", &format!("lease revoke {id}")).expect(0);
    }
}

#[test]
fn a_watch_goes_on_at_another_node_without_a_gap() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    sh(&cluster, "paxos put w/0 first").expect(0);
    let watch = Running::sh(&cluster, "paxos --to node1,node2 watch --prefix w/ --initial");
    assert_eq!(watch.line(), "put\t1\tw/0\tfirst");
    for number in 1..=20 {
        if number == 10 {
            cluster.kill("node1");
        }
        sh(&cluster, &format!("paxos --to node3 put w/{number} v --request-id {number}")).expect(0);
    }
    for number in 1..=20 {
        assert_eq!(watch.line(), format!("put\t{}\tw/{number}\tv", number + 1));
    }
}

#[test]
fn a_prefix_comes_back_from_an_export_and_from_a_backup() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let puts: String = (0..1500).map(|key| format!("put e/{key} {key}\n")).collect();
    let puts = [puts.as_bytes(), b"put e/\xFF '\x01\xFE'\nput e/leased v --ttl 1h\nput other v\n"];
    cluster.ssh_input("node1", "paxos batch --window 64", &puts.concat()).expect(0);
    let listed = || sh(&cluster, "paxos list e/ | grep -v leased").stdout();
    let before = listed();
    sh(&cluster, "paxos export e/ > saved && paxos snapshot save > backup").expect(0);
    for source in ["cat saved", "paxos export e/ --from backup"] {
        sh(&cluster, "paxos delete --prefix e/").expect(0);
        sh(&cluster, &format!("({source}; echo '{{') | paxos import")).expect(64);
        until_count(&cluster, "e/", 0);
        let imported = sh(&cluster, &format!("{source} | paxos import --json")).expect(0).json();
        assert_eq!((&imported["imported"], &imported["skipped"]), (&json!(1501), &json!(1)));
        assert_eq!(listed(), before);
    }
}

#[test]
fn each_verb_needs_the_right_to_all_that_it_may_touch() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let issued =
        cluster.keys(&["issue", "app", "--role", "write:app/", "-o", "json"]).expect(0).json();
    let config = std::path::PathBuf::from(issued["ssh_config"].as_str().unwrap());
    let as_app = |words: &str| {
        let mut command = cluster.ssh_with(&config);
        command.args(["node1", "paxos", "--json", words]);
        command
    };
    let foreign = sh(&cluster, "paxos lease grant 1h").stdout().trim().to_owned();
    sh(&cluster, &format!("paxos put secret v --lease {foreign}")).expect(0);
    for (words, input) in [
        ("txn", "if absent secret\nthen put app/a 1"),
        ("txn", "then put app/a 1\nelse put secret 1"),
        (
            "txn",
            r#"{"then": [{"op": "txn", "else": [{"op": "get", "key": "app/", "before": "z"}]}]}"#,
        ),
        ("import", "{\"key\":\"app/a\",\"value\":\"\"}\n{\"key\":\"z\",\"value\":\"\"}"),
        ("delete --prefix ap", ""),
        ("list --count", ""),
        ("get secret --revision 1", ""),
        ("watch --prefix app", ""),
        ("export", ""),
        ("compact 1", ""),
        ("lock other", ""),
        ("elect other --observe", ""),
        (&format!("lease renew {foreign}"), ""),
        (&format!("lease revoke {foreign}"), ""),
        (&format!("put app/a 1 --lease {foreign}"), ""),
    ] {
        refused(run(&mut as_app(words), input.as_bytes()), 77, "denied");
    }
    let shown = run(&mut as_app(&format!("lease show {foreign}")), b"").expect(0).json();
    assert_eq!(shown["keys"], json!([]));
    assert_eq!(sh(&cluster, "paxos list --json").json()["revision"], 1, "nothing was changed");
    run(&mut as_app("lock app/m"), b"").expect(0);

    let local = format!("paxos -F {} watch --prefix app/ --progress", config.display());
    let mut watches =
        [Running::sh(&cluster, &local), Running::start(&mut as_app("watch app/a --progress"))];
    watches.iter().for_each(|watch| assert!(watch.line().contains("progress")));
    cluster.keys(&["revoke", "app"]).expect(0);
    assert_eq!(watches.each_mut().map(Running::exit), [Some(77), Some(255)]);
}
