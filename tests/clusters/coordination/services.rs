//! Tests client-side views of a prefix, commands that run when keys change, and service
//! registration.

use super::{Running, sh};
use crate::permit;
use paxos_ssh::client::blocking::Client;
use paxos_ssh::client::{Op, Txn};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rustix::process::Signal;
use std::fs;
use support::poll_until;
use support::{ALL_ROLES, Cluster, Quorums};

fn one_node() -> (Cluster, Client) {
    let cluster = Cluster::start_with(&[("node1", ALL_ROLES)], Quorums::Majority);
    let client = Client::open(cluster.ssh_config()).unwrap();
    (cluster, client)
}

/// Builds a transaction that sets `hundreds` × 100 keys to `value`.
fn set_all(hundreds: usize, value: &str) -> Txn {
    let puts = |part| (0..100).map(|key| Op::put(format!("c/{part}/{key}"), value)).collect();
    Txn::of((0..hundreds).map(|part| Op::Txn(Txn::of(puts(part)))).collect())
}

#[test]
fn a_view_shows_whole_revisions_and_says_when_it_is_loaded_and_cut_off() {
    let _permit = permit::ordinary();
    let (cluster, client) = one_node();
    let mut view = client.view("c/");
    assert!(!view.is_loaded());
    view.changed().unwrap();
    assert!(view.is_loaded() && view.items().is_empty());
    // This transaction produces more events than fit in one page.
    let revision = client.txn(set_all(25, &"x".repeat(500))).unwrap().revision;
    view.changed().unwrap();
    assert_eq!((view.items().len(), view.revision()), (2500, Some(revision)));

    cluster.kill("node1");
    view.changed().unwrap();
    assert!(view.is_cut_off() && view.items().len() == 2500);
    cluster.start_node("node1");
    sh(&cluster, "paxos delete --prefix c/1 --timeout 60s").expect(0);
    client.compact(client.put("other", "").unwrap()).unwrap();
    view.changed().unwrap();
    assert_eq!((view.is_cut_off(), view.items().len()), (false, 1400));
}

#[test]
fn a_view_whose_waits_are_cancelled_is_not_cut_off() {
    let _permit = permit::ordinary();
    let (cluster, _) = one_node();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let mut view = paxos_ssh::client::Client::open(cluster.ssh_config()).unwrap().view("c/");
        view.changed().await.unwrap();
        for _ in 0..10 {
            let tick = std::time::Duration::from_secs(1);
            assert!(tokio::time::timeout(tick, view.changed()).await.is_err());
        }
    });
}

#[test]
fn a_command_gets_the_newest_state_and_is_repeated_until_it_succeeds() {
    let _permit = permit::ordinary();
    let (cluster, client) = one_node();
    let script = r#"echo "${PAXOS_WATCH_ABSENT-0} [$(cat)]"
        until [ -s status ]; do sleep 0.1; done; read s <status; rm status; exit $s"#;
    let mut watch =
        Running::sh(&cluster, &format!("paxos watch k --absent --limit 3 -- sh -c '{script}'"));
    let plain = Running::sh(&cluster, "paxos watch k -- wc -c");
    let end_with = |status: &str| fs::write(cluster.path("status"), status).unwrap();
    assert_eq!(watch.line(), "1 []");
    client.put("k", "$(touch run)").unwrap();
    assert_eq!(plain.line(), "12");
    for status in ["0", "1"] {
        end_with(status);
        assert_eq!(watch.line(), "0 [$(touch run)]");
    }
    client.put("k", "").unwrap();
    end_with("0");
    assert_eq!(watch.line(), "0 []");
    end_with("0");
    assert_eq!(watch.exit(), Some(0));

    sh(&cluster, "paxos watch k -- no-such-program").expect(127);
    for wrong in ["k touch run", "-- k touch run", "k -- ''", "k --absent", "k --prev -- touch run"]
    {
        sh(&cluster, &format!("paxos watch {wrong}")).expect(64);
    }
    cluster.ssh("node1", "paxos watch k -- true").expect(64);
    assert!(!cluster.path("run").exists());
}

/// Set `PAXOS_TEST_ROUNDS` for a longer run.
#[test]
fn a_file_never_shows_part_of_a_transaction_and_ends_equal_to_the_store() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let client = Client::open(cluster.ssh_config()).unwrap();
    let start = || {
        Running::sh(
            &cluster,
            "paxos watch --prefix c/ -- sh -c 'cat >new$$; ln new$$ seen$$; mv new$$ file'",
        )
    };
    let (mut watch, mut random) = (start(), StdRng::seed_from_u64(1));
    let write = |round: u32| {
        poll_until("it is written", || client.txn(set_all(15, &round.to_string())).ok()).revision
    };
    for round in 0..crate::number_from_environment("PAXOS_TEST_ROUNDS", 12) {
        write(round);
        (0..random.random_range(0..8)).for_each(|_| support::pause());
        let lost = match round % 4 {
            0 => &cluster.nodes[..],
            1 => &cluster.nodes[random.random_range(0..3)..][..1],
            2 => {
                watch = start();
                continue;
            }
            _ => {
                watch.signal(Signal::STOP);
                let [.., last] = [1000, 2000, 3000].map(|more| write(round + more));
                client.compact(last).unwrap();
                watch.signal(Signal::CONT);
                continue;
            }
        };
        lost.iter().for_each(|node| cluster.kill(node));
        lost.iter().for_each(|node| cluster.start_node(node));
    }
    poll_until("the file equals the store", || {
        (fs::read(cluster.path("file")).ok()? == client.export("c/").ok()?).then_some(())
    });
    let values = r#"for f in seen*; do grep -o '"value":"[0-9]*' $f | uniq -c; done"#;
    let counts = sh(&cluster, values).stdout();
    assert!(
        counts.lines().count() > 1 && counts.lines().all(|it| it.trim().starts_with("1500 ")),
        "{counts}"
    );
}

#[test]
fn a_registration_follows_its_command_and_its_check_and_spares_a_successor() {
    let _permit = permit::ordinary();
    let (cluster, client) = one_node();
    let until = |value: &str| {
        poll_until(value, || (sh(&cluster, "paxos get k").stdout().trim() == value).then_some(()))
    };
    let words = "paxos register k first --check 'test -e ready' --check-every 100ms";
    cluster.kill("node1");
    let mut first = Running::sh(&cluster, &format!("{words} -- sh -c 'echo runs; exec cat'"));
    assert_eq!(first.line(), "runs");
    cluster.start_node("node1");
    let revoke = r#"paxos lease revoke $(paxos export k | grep -o '[0-9a-f]*"}' | tr -d '"}')"#;
    for (step, value) in [
        ("touch ready", "first"),
        ("paxos delete k", "first"),
        (revoke, "first"),
        ("rm ready", ""),
        ("touch ready", "first"),
    ] {
        sh(&cluster, step).expect(0);
        until(value);
    }
    let succeed = || client.register("k", "second", std::time::Duration::from_secs(600)).unwrap();
    drop(succeed());
    until("first");
    let (second, taken) = (succeed(), client.get("k").unwrap());
    first.signal(Signal::TERM);
    assert_eq!((first.exit(), client.get("k").unwrap().revision), (Some(143), taken.revision));
    drop(second);
    sh(&cluster, "paxos register k v -- sh -c 'until paxos get k; do :; done; exit 7'").expect(7);
    sh(&cluster, "paxos get k").expect(3);

    cluster.keys(&["issue", "app", "--role", "read"]).expect(0);
    fs::write(cluster.path("app"), cluster.ctl(&["ssh-config", "--person", "app"]).stdout).unwrap();
    assert_eq!(sh(&cluster, "paxos -F app register k v -- echo runs").expect(77).stdout(), "");
    for wrong in ["k v", "k v true", "k -- echo x", "k v --check '' -- true"] {
        sh(&cluster, &format!("paxos register {wrong}")).expect(64);
    }
}
