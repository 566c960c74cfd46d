//! Makes `paxos-ctl status` report running nodes that disagree about who may use the cluster.

use super::overview::Overview;
use crate::facts::cluster::Cluster;
use crate::facts::observe::client::{QUERY_TIMEOUT, access_reports};
use crate::host::wait::in_parallel;
use crate::host::{NodePaths, Wanted, names};
use paxos_ssh_interface::command::show::access::AccessReport;
use std::collections::BTreeMap;

type Reports = BTreeMap<String, AccessReport>;

/// Groups the nodes by the digest that they report, for a message such as "n1, n2 against n3".
/// Returns `None` if all nodes agree.
fn groups(reports: &Reports, digest: fn(&AccessReport) -> &String) -> Option<String> {
    let mut groups: BTreeMap<&String, Vec<&str>> = BTreeMap::new();
    for (node, report) in reports {
        groups.entry(digest(report)).or_default().push(node);
    }
    let mut groups: Vec<String> = groups.into_values().map(|nodes| nodes.join(", ")).collect();
    groups.sort();
    (groups.len() > 1).then(|| groups.join(" against "))
}

/// Returns each disagreement, with the command that repairs it.
fn disagreements(reports: &Reports) -> Vec<(String, String)> {
    let refusing = reports.iter().find(|(_, report)| report.unmerged_bundle.is_some());
    let revocations = groups(reports, |it| &it.revocations_digest)
        .map(|groups| format!("the nodes have different revocations ({groups})"))
        .or(refusing.map(|(node, _)| format!("the log has a revocation that {node} lacks")));
    let logins = groups(reports, |it| &it.logins_digest).map(|groups| {
        format!("the nodes grant different permissions to plain keys or company CAs ({groups})")
    });
    let merge = ctl_hint!("give all nodes all revocations: {}", "keys resume");
    let deploy = ctl_hint!("give all nodes the inventory's permissions: {}", "deploy");
    revocations.map(|why| (why, merge)).into_iter().chain(logins.map(|why| (why, deploy))).collect()
}

/// Returns whether another `paxos-ctl` command is changing the cluster. It must hold the lock on
/// most reachable hosts, because a single compromised host could falsely report a lock.
fn is_being_changed(cluster: &Cluster) -> bool {
    let files = [names::LOCK_HELD.to_owned()];
    let held = in_parallel(&cluster.topology.nodes, |node| {
        let wanted = Wanted { executable: None, files: &files };
        let found = cluster.host.find(&NodePaths::of(node), &wanted);
        found.ok().map(|found| found.files.iter().any(Option::is_some))
    });
    let reached = || held.iter().flatten();
    reached().filter(|is_held| **is_held).count() * 2 > reached().count()
}

/// Marks `overview` as degraded if the nodes disagree. While a change is being delivered to the
/// nodes, a disagreement is expected, and is not reported.
pub(super) fn check(cluster: &Cluster, reports: &Reports, overview: &mut Overview) {
    if disagreements(reports).is_empty() || is_being_changed(cluster) {
        return;
    }
    // Ask again, because a delivery may have ended since the nodes responded.
    let Ok(client) = cluster.node_client() else { return };
    let mut contacts = cluster.contacts();
    contacts.retain(|contact| reports.contains_key(&contact.name));
    for (why, next) in disagreements(&access_reports(&client.query_all(&contacts, QUERY_TIMEOUT))) {
        if overview.health == "healthy" {
            overview.health = "degraded".to_owned();
        }
        for (text, separator, added) in
            [(&mut overview.why, "; ", why), (&mut overview.next, "\n", next)]
        {
            text.push_str(if text.is_empty() { "" } else { separator });
            text.push_str(&added);
        }
    }
}
