//! Sends the same random requests to a real etcd and to a sidecar, over gRPC and as JSON. All
//! responses, errors and events must be equal.
//!
//! `PAXOS_ETCD_SEED` and `PAXOS_ETCD_REQUESTS` set the seed and the number of requests.
//! `scripts/etcd-differential` runs a longer version.

mod comparison;
mod endpoint;
mod generator;

use crate::etcd::{Server, block_on, one_node};
use crate::{number_from_environment, permit};
use comparison::Comparison;
use endpoint::Endpoint;
use generator::Generator;
use std::process::Command;
use support::{Cluster, run};

/// User names and their permissions. Each user's password is the user name.
const USERS: [(&str, &str); 4] = [
    ("root", "write,compact"),
    ("alice", "write-prefix:a,read-prefix:b,read-prefix:z"),
    ("bob", "write:a/,write-prefix:b,write-prefix:c,read-prefix:z"),
    ("carol", "write:a/,read-prefix:z"),
];

/// Creates these users in etcd, each with a role of its own, and starts a sidecar that has the same
/// users.
fn start_sidecar_with_same_users(
    etcd: &Server,
    cluster: &Cluster,
    users: &[(&str, &str)],
) -> Server {
    if users.is_empty() {
        return Server::sidecar(cluster);
    }
    let etcdctl = |args: String| {
        let mut command = Command::new("etcdctl");
        run(command.args(["--endpoints", &etcd.address]).args(args.split(' ')), b"").expect(0);
    };
    let mut users_file = String::new();
    for (name, permissions) in users {
        etcdctl(format!("user add {name}:{name}"));
        etcdctl(format!("role add {name}"));
        etcdctl(format!("user grant-role {name} {name}"));
        for (kind, prefix) in permissions.split(',').filter_map(|entry| entry.split_once(':')) {
            let permission = if kind.starts_with("read") { "read" } else { "readwrite" };
            etcdctl(format!("role grant-permission {name} --prefix {permission} {prefix}"));
        }
        std::fs::write(cluster.path(name), name).unwrap();
        users_file += &format!("{name}: {{rights: \"{permissions}\", password_file: {name}}}\n");
    }
    etcdctl("auth enable".to_owned());
    std::fs::write(cluster.path("users"), users_file).unwrap();
    Server::sidecar_with(cluster, &["--etcd-users", cluster.path("users").to_str().unwrap()])
}

#[test]
fn answers_are_those_of_etcd() {
    compare_with_etcd(&[]);
}

#[test]
#[ignore = "long, so .ci/run runs it; see answers_are_those_of_etcd"]
fn users_get_the_refusals_of_etcd() {
    compare_with_etcd(&USERS);
}

fn compare_with_etcd(users: &[(&str, &str)]) {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let Some(etcd) = Server::etcd(&cluster, "http", &[]) else { return };
    let seed = number_from_environment("PAXOS_ETCD_SEED", 1);
    let requests = number_from_environment("PAXOS_ETCD_REQUESTS", 2000) as usize;
    block_on(async {
        let sidecar = start_sidecar_with_same_users(&etcd, &cluster, users);
        let (etcd, sidecar) =
            (Endpoint::new(etcd, users).await, Endpoint::new(sidecar, users).await);
        let generator = Generator::new(seed.into(), !users.is_empty());
        let mut comparison = Comparison::new(etcd, sidecar, generator);
        while comparison.requests < requests {
            Box::pin(comparison.run_round()).await;
        }
        println!(
            "seed {seed}: {} requests without a difference: {:#?}",
            comparison.requests, comparison.outcomes
        );
        // Guard against a generator that exercises too little.
        assert!(
            comparison.outcomes.len() > 20 && comparison.outcomes["events"] > 100,
            "the requests are too alike"
        );
        let denied = comparison
            .outcomes
            .keys()
            .filter(|outcome| outcome.ends_with("permission denied"))
            .count();
        assert!(users.is_empty() || denied >= 5, "too few kinds of requests were refused");
    });
}
