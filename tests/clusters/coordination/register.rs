//! Tests `paxos register KEY VALUE -- SERVICE`, which keeps a key present while a service runs and
//! passes its health check. `wrappers.rs` tests how it handles signals.

use super::{Background, one_node, sh};
use crate::{exit, permit};
use paxos_ssh_client::HealthCheck;
use paxos_ssh_client::blocking::Client;
use rustix::process::Signal;
use std::fs;
use std::sync::{Mutex, mpsc};
use std::time::Duration;
use support::{Cluster, WAIT_TIMEOUT, poll_until};

#[test]
fn a_service_is_registered_while_it_runs_and_is_healthy() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let client = Client::open(cluster.ssh_config()).unwrap();
    the_key_follows_the_health_check_and_yields_to_another_instance(&cluster, &client);
    only_enough_failures_in_a_row_remove_the_key(&cluster, &client);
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
    let take_over = || client.register("k", "second", Duration::from_secs(600)).unwrap();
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

/// The results of consecutive health checks, each with whether the key must exist afterwards if
/// three failures are needed to remove it.
const CHECKS: [(bool, bool); 12] = [
    (false, false),
    (true, true),
    (false, true),
    (false, true),
    (true, true),
    (false, true),
    (false, true),
    (false, false),
    (false, false),
    (true, true),
    (false, true),
    (true, true),
];

fn only_enough_failures_in_a_row_remove_the_key(cluster: &Cluster, client: &Client) {
    // `start_check` returns when the next check has begun, and `end_check` gives it a result.
    let follow_checks = |key: &str, start_check: &dyn Fn(), end_check: &dyn Fn(bool)| {
        start_check();
        for (index, (passes, must_exist)) in CHECKS.into_iter().enumerate() {
            end_check(passes);
            start_check();
            poll_until(&format!("{key} exists after check {index}: {must_exist}"), || {
                (client.get(key).is_ok() == must_exist).then_some(())
            });
        }
        // The key was not removed in between, where the polls could have missed it.
        let history = sh(cluster, &format!("paxos history {key}")).expect(0).stdout();
        assert_eq!(history.matches("delete").count(), 1, "{history}");
    };

    let check = "touch started; until mv result taken 2>/dev/null; do sleep 0.01; done; sh taken";
    let register = "paxos register by-command v --check-every 100ms --check-failures 3";
    let mut command = Background::sh(cluster, &format!("{register} --check '{check}' -- cat"));
    let start_check =
        || poll_until("a check starts", || fs::remove_file(cluster.path("started")).ok());
    follow_checks("by-command", &start_check, &|passes| {
        sh(cluster, &format!("echo {passes} > new && mv new result")).expect(0);
    });
    command.signal(Signal::TERM);
    command.wait_for_exit();

    let (started_sender, started) = mpsc::channel();
    let (result, result_receiver) = mpsc::channel();
    let result_receiver = Mutex::new(result_receiver);
    let check = HealthCheck::blocking(move || {
        started_sender.send(()).is_ok()
            && result_receiver.lock().unwrap().recv_timeout(WAIT_TIMEOUT) == Ok(true)
    });
    let check = check.interval(Duration::from_millis(10)).failures(3);
    let _registration =
        client.register_with("by-library", "v", Duration::from_secs(60), check).unwrap();
    follow_checks("by-library", &|| started.recv_timeout(WAIT_TIMEOUT).unwrap(), &|passes| {
        result.send(passes).unwrap()
    });
    drop(result);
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
    for invalid in [
        "k v",
        "k v true",
        "k -- echo x",
        "k v --check '' -- true",
        "k v --check true --check-failures 0 -- true",
    ] {
        sh(cluster, &format!("paxos register {invalid}")).expect(exit::USAGE);
    }
}
