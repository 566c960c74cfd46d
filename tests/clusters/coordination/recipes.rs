//! Runs the commands of `docs/use/coordination.md` exactly as they are printed, so that the
//! recipes on that page keep working. `haproxy.rs` runs the recipe for HAProxy.

use super::{Background, one_node, sh, shell, wait_for_key_count};
use crate::{exit, permit};
use rustix::process::{Pid, Signal, kill_process_group};
use std::fs;
use std::os::unix::process::CommandExt;
use support::skip::skip;
use support::{Cluster, poll_until};

const PAGE: &str = include_str!("../../../docs/use/coordination.md");

/// Returns the code blocks under a heading of the page. Panics unless there are exactly `N`.
pub(super) fn code_blocks<const N: usize>(heading: &str) -> [&'static str; N] {
    let section =
        PAGE.split_once(&format!("# {heading}\n")).unwrap().1.split("\n##").next().unwrap();
    let fenced = section.split("```").skip(1).step_by(2);
    // The first line of a block names its language.
    fenced.map(|block| block.split_once('\n').unwrap().1).collect::<Vec<_>>().try_into().unwrap()
}

/// A script that runs forever. Dropping this value terminates the script's process group.
struct Script(Background);

impl Script {
    fn start(cluster: &Cluster, script: &str) -> Script {
        Script(Background::start(shell(cluster, script).process_group(0)))
    }
}

impl Drop for Script {
    fn drop(&mut self) {
        let _may_have_exited = kill_process_group(Pid::from_child(&self.0.process.0), Signal::TERM);
    }
}

/// Creates the executable shell script `name`, which stands in for a program that a recipe runs.
fn create_program(cluster: &Cluster, name: &str, text: &str) {
    sh(cluster, &format!("printf '#!/bin/sh\\n%s\\n' '{text}' > {name}; chmod +x {name}"))
        .expect(0);
}

fn a_cron_job_runs_on_one_host(cluster: &Cluster) {
    let [cron] = code_blocks("One cron job on many hosts");
    // The lock must be free again well before cron's next minute.
    let hold = cron.split_once("--at-least ").and_then(|(_, rest)| rest.split_once("s "));
    assert!(hold.is_some_and(|(seconds, _)| seconds.parse::<u64>().unwrap() <= 45), "{cron}");
    create_program(cluster, "report", "echo ran");
    let result = sh(cluster, &format!("for host in 1 2 3; do ({cron}) & done; wait; {cron}"));
    assert_eq!(
        (result.code(), result.stdout().as_str(), &result.stderr[..]),
        (0, "ran\n", &b""[..])
    );
}

fn a_standby_takes_over_from_the_active_service(cluster: &Cluster) {
    // Run the systemd unit's command directly. `%H` is systemd's placeholder for the host name.
    let [unit, observe] = code_blocks("An active and a standby service");
    let start = unit.lines().find_map(|line| line.strip_prefix("ExecStart=")).unwrap();
    let start = format!("exec {start}");
    create_program(cluster, "serve", "echo serves; exec sleep 600");
    let active = Script::start(cluster, &start.replace("%H", "host1"));
    assert_eq!(active.0.next_line(), "serves");
    let (standby, observer) =
        (Script::start(cluster, &start.replace("%H", "host2")), Script::start(cluster, observe));
    assert_eq!(observer.0.next_line(), "host1");
    wait_for_key_count(cluster, "services/app/", 2);
    // The standby must survive the signals that make a service reload its configuration.
    for reload in [Signal::HUP, Signal::USR2, Signal::TTIN] {
        standby.0.signal(reload);
    }
    drop(active);
    assert_eq!([standby.0.next_line(), observer.0.next_line()], ["serves", "host2"]);
    drop(standby);
    assert_eq!(observer.0.next_line(), "");
}

fn a_service_is_discovered(cluster: &Cluster) {
    let [register, follow] = code_blocks("Service discovery");
    create_program(cluster, "is-ready", "true");
    let (instance, balancer) = (Script::start(cluster, register), Script::start(cluster, follow));
    assert!(balancer.0.next_line().ends_with("\tservices/web/host1\t10.0.0.1:80"));
    drop(instance);
    let event = balancer.0.next_line();
    assert!(event.starts_with("delete\t") && event.ends_with("host1"), "{event}");
}

fn an_instance_is_drained(cluster: &Cluster) {
    let [register] = code_blocks("Drain an instance");
    let _instance = Script::start(cluster, register);
    wait_for_key_count(cluster, "services/web/", 1);
    for (command, instances) in
        [("paxos put drain/web/host1 yes", 0), ("paxos delete drain/web/host1", 1)]
    {
        assert!(PAGE.contains(&format!("`{command}`")));
        sh(cluster, command).expect(0);
        wait_for_key_count(cluster, "services/web/", instances);
    }
}

fn a_prefix_follows_a_git_repository(cluster: &Cluster) {
    if sh(cluster, "git --version && jq -V").code() != 0 {
        return skip("the recipe needs git and jq");
    }
    let [publish] = code_blocks("Keep a prefix equal to a file");
    let create = "git init -q; mkdir config; printf 'a\\nb' > 'config/a b'; echo old > config/old";
    sh(cluster, &format!("{create}; git add config; {publish}")).expect(0);
    sh(cluster, &format!("git rm -qf config/old; {publish}")).expect(0);
    let keys = sh(cluster, "paxos list config/ --keys-only").expect(0).stdout();
    assert_eq!(keys, "config/a b\n");
    assert_eq!(sh(cluster, "paxos get 'config/a b'").stdout().trim(), "a\nb");
}

fn a_file_is_rewritten_when_its_key_changes(cluster: &Cluster) {
    let [rewrite] = code_blocks("Rewrite a file when its key changes");
    let _rewrites = Script::start(cluster, rewrite);
    for text in ["one", "two\nlines\n"] {
        sh(cluster, &format!("paxos put config/app '{text}'")).expect(0);
        let file = cluster.path("app.conf");
        poll_until("the file has the new value", || {
            fs::read_to_string(&file).ok().filter(|content| content == text)
        });
    }
}

#[test]
#[ignore = "long, so .ci/run runs it; see the tests of each recipe"]
fn the_recipes_work_as_typed() {
    let _permit = permit::ordinary();
    let cluster = &Cluster::start();
    a_cron_job_runs_on_one_host(cluster);
    a_standby_takes_over_from_the_active_service(cluster);
    a_service_is_discovered(cluster);
    an_instance_is_drained(cluster);
    a_file_is_rewritten_when_its_key_changes(cluster);
    a_stale_fencing_token_is_refused(cluster);
    a_transaction_works_as_text_and_as_json(cluster);
    keys_are_exported_and_imported(cluster);
    a_prefix_follows_a_git_repository(cluster);
}

fn a_stale_fencing_token_is_refused(cluster: &Cluster) {
    // The recipe creates the script `append`, and runs it under a lock to write to `ledger`.
    let [fenced, _] = code_blocks("A fencing token");
    sh(cluster, fenced).expect(0);
    sh(cluster, "PAXOS_LOCK_TOKEN=1 ./append late").expect(1);
    assert_eq!(fs::read_to_string(cluster.path("ledger")).unwrap(), "paid\n");
}

#[test]
fn the_fencing_condition_is_false_once_the_key_does_not_hold_the_lock() {
    let _permit = permit::ordinary();
    let cluster = &one_node();
    let [_, transaction] = code_blocks("A fencing token");
    fs::write(cluster.path("fenced"), transaction).unwrap();
    sh(cluster, "paxos lock held -- sh fenced").expect(0);
    // With its own lease, the script keeps running after the lock has passed on.
    for (index, change) in [
        "paxos put $PAXOS_LOCK_KEY page3",
        "paxos put $PAXOS_LOCK_KEY page3 --ttl 1h",
        "paxos delete $PAXOS_LOCK_KEY; paxos put $PAXOS_LOCK_KEY '' --lease $PAXOS_LOCK_LEASE",
    ]
    .into_iter()
    .enumerate()
    {
        let script = format!(
            "set -ae; PAXOS_LOCK_LEASE=a{index}; PAXOS_LOCK_KEY=job{index}/a{index}
            paxos lease grant 1h --id a{index}
            PAXOS_LOCK_TOKEN=$(paxos lock job{index} --lease a{index})
            sh fenced; {change}; ! sh fenced"
        );
        sh(cluster, &script).expect(0);
    }
}

fn a_transaction_works_as_text_and_as_json(cluster: &Cluster) {
    let [lines, json] = code_blocks("Transactions");
    sh(cluster, lines).expect(0);
    // The JSON form of the same transaction takes its `else` branch, because the first one
    // succeeded.
    assert_eq!(
        sh(cluster, &format!("paxos txn '{json}'")).expect(exit::REJECTED).stdout(),
        "owner\talice\n"
    );
}

fn keys_are_exported_and_imported(cluster: &Cluster) {
    sh(cluster, "paxos snapshot save > my.backup").expect(0);
    let [whole, _needs_jq, from_backup] = code_blocks("Export and import");
    for script in [whole, from_backup] {
        assert!(sh(cluster, script).expect(0).stdout().starts_with("imported 1,"));
    }
}
