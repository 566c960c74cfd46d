//! Tests `paxos register KEY VALUE -- SERVICE`, which keeps a key present while a service runs and
//! passes its health check. `wrappers.rs` tests how it handles signals.

use super::{Background, one_node, sh};
use crate::{exit, permit};
use paxos_ssh_client::blocking::Client;
use rustix::process::Signal;
use std::fs;
use support::{Cluster, poll_until};

#[test]
fn a_service_is_registered_while_it_runs_and_is_healthy() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let client = Client::open(cluster.ssh_config()).unwrap();
    the_key_follows_the_health_check_and_yields_to_another_instance(&cluster, &client);
    the_key_is_removed_when_the_service_exits(&cluster);
    the_service_does_not_start_without_write_permission(&cluster);
    invalid_arguments_are_rejected(&cluster);
}

fn the_key_follows_the_health_check_and_yields_to_another_instance(
    cluster: &Cluster,
    client: &Client,
) {
    let wait_for_value = |value: &str| {
        poll_until(&format!("the key has the value {value:?}"), || {
            (sh(cluster, "paxos get k").stdout().trim() == value).then_some(())
        })
    };

    // The service starts even while the cluster is down.
    let register = "paxos register k first --check 'test -e ready' --check-every 100ms";
    cluster.kill("node1");
    let mut first = Background::sh(cluster, &format!("{register} -- sh -c 'echo runs; exec cat'"));
    assert_eq!(first.next_line(), "runs");
    cluster.start_node("node1");

    // The key exists exactly while the health check passes. It is recreated after it was deleted,
    // and after its lease was revoked.
    let revoke = r#"paxos lease revoke $(paxos export k | grep -oP '"lease":"\K\w+')"#;
    for (step, value) in [
        ("touch ready", "first"),
        ("paxos delete k", "first"),
        (revoke, "first"),
        ("rm ready", ""),
        ("touch ready", "first"),
    ] {
        sh(cluster, step).expect(0);
        wait_for_value(value);
    }

    // A second instance takes the key over. When that instance stops, the first recreates the key.
    let take_over = || client.register("k", "second", std::time::Duration::from_secs(600)).unwrap();
    drop(take_over());
    wait_for_value("first");
    // When the first instance stops, it does not delete the key of the second.
    let (second, taken) = (take_over(), client.get("k").unwrap());
    first.signal(Signal::TERM);
    assert_eq!(
        (first.wait_for_exit(), client.get("k").unwrap().revision),
        (Some(exit::TERMINATED), taken.revision)
    );
    drop(second);
}

fn the_key_is_removed_when_the_service_exits(cluster: &Cluster) {
    sh(cluster, "paxos register k v -- sh -c 'until paxos get k; do :; done; exit 7'").expect(7);
    sh(cluster, "paxos get k").expect(exit::REJECTED);
}

fn the_service_does_not_start_without_write_permission(cluster: &Cluster) {
    cluster.keys(&["issue", "app", "--role", "read"]).expect(0);
    fs::write(cluster.path("app"), cluster.ctl(&["ssh-config", "--person", "app"]).stdout).unwrap();
    assert_eq!(
        sh(cluster, "paxos -F app register k v -- echo runs").expect(exit::DENIED).stdout(),
        ""
    );
}

fn invalid_arguments_are_rejected(cluster: &Cluster) {
    for invalid in ["k v", "k v true", "k -- echo x", "k v --check '' -- true"] {
        sh(cluster, &format!("paxos register {invalid}")).expect(exit::USAGE);
    }
}
