//! The clients for Rust and Python.

use super::{Running, shell, until_count};
use crate::permit;
use paxos_ssh::client::blocking::Client;
use paxos_ssh::client::{Attach, Compare, Error, KeyRange, LockOptions, Op, Txn, WatchOptions};
use rustix::process::Signal;
use std::process::Command;
use std::time::Duration;
use support::skip::skip;
use support::{Cluster, paxos_ctl};

#[test]
fn the_rust_client_watches_and_writes_once_while_its_node_dies() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let client = Client::open(cluster.ssh_config()).unwrap();
    let first = client.put("n", "0").unwrap();
    let watch = client.watch(KeyRange::key("n"), WatchOptions::default().initial()).unwrap();
    let add = || {
        loop {
            let read = client.get("n").unwrap();
            let next = read.text().unwrap().parse::<u64>().unwrap() + 1;
            let compares = vec![Compare::revision("n", read.revision)];
            let txn = Txn { compares, ..Txn::of(vec![Op::put("n", next.to_string())]) };
            if client.txn(txn).unwrap().succeeded {
                return;
            }
        }
    };
    std::thread::scope(|scope| {
        (0..4).for_each(|_| drop(scope.spawn(|| (0..50).for_each(|_| add()))));
        for (number, event) in watch.take(201).enumerate() {
            assert_eq!(event.unwrap().item.unwrap().value, number.to_string());
            if number == 60 {
                cluster.kill("node1");
            }
        }
    });
    assert_eq!(client.get("n").unwrap().value, "200");
    assert_eq!(client.get_at("n", first).unwrap().value, "0");
    let saved = client.export("n").unwrap();
    client.compact(client.delete_prefix("n").unwrap()).unwrap();
    assert!(matches!(client.get_at("n", first), Err(Error::Compacted(_))));
    assert_eq!((client.import(&saved), client.count("")), (Ok(1), Ok(1)));
}

#[test]
fn guards_of_the_rust_client_renew_and_say_when_they_are_lost() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let client = Client::open(cluster.ssh_config()).unwrap();
    let short = || LockOptions::default().ttl(Duration::from_secs(3));
    let lease = client.lease(Duration::from_secs(3)).unwrap();
    client.put_with("leased", "v", Attach::Lease(lease.id())).unwrap();
    let leader = client.elect("m", "me", short()).unwrap();
    assert_eq!(client.observe("m").next().unwrap().unwrap().create_revision, leader.token());
    let waited = client.lock("m", short().wait(Duration::from_secs(4)));
    assert!(matches!(waited, Err(Error::NotAcquired(_))), "{waited:?}");
    assert!(!leader.is_lost() && client.lease_info(lease.id()).unwrap().keys == ["leased"]);
    let fenced = Txn { compares: vec![leader.is_held()], ..Txn::default() };
    assert!(client.txn(fenced.clone()).unwrap().succeeded);
    drop((leader, lease));
    assert!(!client.txn(fenced).unwrap().succeeded && client.count("") == Ok(0));

    let lock = client.lock("m", short()).unwrap();
    cluster.nodes.iter().for_each(|node| cluster.signal(node, Signal::STOP));
    assert!(matches!(lock.lost(), Error::Lost(_)) && lock.is_lost());
    cluster.nodes.iter().for_each(|node| cluster.signal(node, Signal::CONT));
}

#[test]
fn the_python_client_has_every_verb() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let root = env!("CARGO_MANIFEST_DIR");
    let mut python = shell(&cluster, "exec python3 -Bu \"$0\"");
    python.arg(format!("{root}/tests/clusters/coordination/client.py"));
    let mut python = Running::start(python.env("PYTHONPATH", format!("{root}/examples")));
    cluster.kill(&python.line());
    drop(python.process.0.stdin.take());
    assert_eq!(python.exit(), Some(0));
    until_count(&cluster, "m/", 0);
}

#[test]
#[ignore = "long, so .ci/run runs it; see the_python_client_has_every_verb"]
fn the_tests_of_the_python_client_pass() {
    let ways: [&[&str]; 2] = [&["pytest"], &["python3", "-m", "pytest"]];
    let command = |way: &[&str]| {
        let mut command = Command::new(way[0]);
        command.args(&way[1..]).current_dir(env!("CARGO_MANIFEST_DIR"));
        command.env("PYTHONDONTWRITEBYTECODE", "1").env("PAXOS_CTL", paxos_ctl());
        command.env("PAXOS", env!("CARGO_BIN_EXE_paxos"));
        command
    };
    let works =
        |way: &&[&str]| command(way).arg("--version").output().is_ok_and(|it| it.status.success());
    let Some(way) = ways.into_iter().find(works) else {
        return skip("pytest is not installed (python3-pytest, or pip install pytest)");
    };
    let _permit = permit::ordinary();
    let ran = command(way).arg("--quiet").output().unwrap();
    let [out, err] = [ran.stdout, ran.stderr].map(|it| String::from_utf8_lossy(&it).into_owned());
    assert!(ran.status.success(), "{out}{err}");
}
