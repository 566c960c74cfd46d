//! Runs the commands of `docs/use/coordination.md` exactly as they are printed.

use super::{Running, sh, shell, until_count};
use crate::permit;
use rustix::process::{Pid, Signal, kill_process_group};
use std::fs;
use std::os::unix::process::CommandExt;
use support::{Cluster, poll_until};

const PAGE: &str = include_str!("../../../docs/use/coordination.md");

/// The code blocks under a heading.
pub(super) fn blocks<const N: usize>(heading: &str) -> [&'static str; N] {
    let section =
        PAGE.split_once(&format!("# {heading}\n")).unwrap().1.split("\n##").next().unwrap();
    let blocks = section.split("```").skip(1).step_by(2).map(|it| it.split_once('\n').unwrap().1);
    blocks.collect::<Vec<_>>().try_into().unwrap()
}

/// A script that runs forever. Dropping this value terminates the script's process group.
struct Script(Running);

impl Script {
    fn start(cluster: &Cluster, script: &str) -> Script {
        Script(Running::start(shell(cluster, script).process_group(0)))
    }
}

impl Drop for Script {
    fn drop(&mut self) {
        let _may_have_ended = kill_process_group(Pid::from_child(&self.0.process.0), Signal::TERM);
    }
}

fn program(cluster: &Cluster, name: &str, text: &str) {
    sh(cluster, &format!("printf '#!/bin/sh\\n%s\\n' '{text}' > {name}; chmod +x {name}"))
        .expect(0);
}

fn cron_and_standby(cluster: &Cluster) {
    let [cron] = blocks("One cron job on many hosts");
    program(cluster, "report", "echo ran");
    let ran = sh(cluster, &format!("for host in 1 2 3; do ({cron}) & done; wait; {cron}"));
    assert_eq!((ran.code(), ran.stdout().as_str(), &ran.stderr[..]), (0, "ran\n", &b""[..]));

    let [unit, observe] = blocks("An active and a standby service");
    let start = unit.lines().find_map(|line| line.strip_prefix("ExecStart=")).unwrap();
    let start = format!("exec {start}");
    program(cluster, "serve", "echo serves; exec sleep 600");
    let active = Script::start(cluster, &start.replace("%H", "host1"));
    assert_eq!(active.0.line(), "serves");
    let (standby, observer) =
        (Script::start(cluster, &start.replace("%H", "host2")), Script::start(cluster, observe));
    assert_eq!(observer.0.line(), "host1");
    until_count(cluster, "services/app/", 2);
    for reload in [Signal::HUP, Signal::USR2, Signal::TTIN] {
        standby.0.signal(reload);
    }
    drop(active);
    assert_eq!([standby.0.line(), observer.0.line()], ["serves", "host2"]);
    drop(standby);
    assert_eq!(observer.0.line(), "");
}

fn discovery_and_configuration(cluster: &Cluster) {
    let [register, follow] = blocks("Service discovery");
    program(cluster, "is-ready", "true");
    let (instance, balancer) = (Script::start(cluster, register), Script::start(cluster, follow));
    assert!(balancer.0.line().ends_with("\tservices/web/host1\t10.0.0.1:80"));
    drop(instance);
    let gone = balancer.0.line();
    assert!(gone.starts_with("delete\t") && gone.ends_with("host1"), "{gone}");

    let [rewrite] = blocks("Rewrite a file when its key changes");
    let _rewrites = Script::start(cluster, rewrite);
    for text in ["one", "two\nlines\n"] {
        sh(cluster, &format!("paxos put config/app '{text}'")).expect(0);
        let file = cluster.path("app.conf");
        poll_until("the file is new", || fs::read_to_string(&file).ok().filter(|it| it == text));
    }
}

#[test]
#[ignore = "long, so .ci/run runs it; see the tests of each recipe"]
fn the_recipes_work_as_typed() {
    let _permit = permit::ordinary();
    let cluster = &Cluster::start();
    cron_and_standby(cluster);
    discovery_and_configuration(cluster);

    let [fenced] = blocks("A fencing token");
    sh(cluster, fenced).expect(0);
    sh(cluster, "PAXOS_LOCK_TOKEN=1 ./append late").expect(1);
    assert_eq!(fs::read_to_string(cluster.path("ledger")).unwrap(), "paid\n");

    let [lines, json] = blocks("Transactions");
    sh(cluster, lines).expect(0);
    assert_eq!(sh(cluster, &format!("paxos txn '{json}'")).expect(3).stdout(), "owner\talice\n");
    sh(cluster, "paxos snapshot save > my.backup").expect(0);
    for script in blocks::<2>("Export and import") {
        assert!(sh(cluster, script).expect(0).stdout().starts_with("imported 1,"));
    }
}
