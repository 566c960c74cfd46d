//! Makes `paxos-ctl status` suggest a recovery when too many nodes are lost. `status` normally
//! suggests deploying again or replacing the lost nodes, but both need a quorum.

use super::overview::{Observed, Overview};
use crate::apply::recover::Recovery;
use crate::facts::cluster::Cluster;
use crate::facts::observe::membership::Membership;
use crate::facts::placement::locate::recorded_members;
use crate::host::HostState;

/// Overrides the advice in `overview` if the cluster must be recovered or restored from a backup.
pub(crate) fn advise(cluster: &Cluster, seen: &Observed, overview: &mut Overview) {
    let Ok(Some(state)) = cluster.state() else { return };
    let is_blocked = seen.blockers.iter().any(|blocker| blocker.stops_everything());
    if seen.failure.is_some() || is_blocked || !seen.elsewhere.is_empty() {
        return;
    }
    if state.recoveries.iter().any(|recovery| !recovery.done) {
        overview.next =
            ctl_hint!("a recovery is unfinished; see what remains to be done: {}", "recover");
        return;
    }

    // Sort the members: `wiped` have lost their data, `unreached` cannot be contacted at all, and
    // `all_run` is true if all the others respond and their hosts can be inspected.
    let mut wiped = Vec::new();
    let mut unreached = Vec::new();
    let mut all_run = true;
    let names: Vec<String> = recorded_members(cluster).into_iter().map(|m| m.name).collect();
    for name in names.iter().cloned() {
        let responds = seen.responses.get(&name).is_some_and(Result::is_ok);
        match seen.found.get(&name) {
            Some(Ok(HostState { running: None, log: false, genesis: false, .. })) => {
                wiped.push(name)
            }
            Some(Err(_)) if !responds => unreached.push(name),
            found => all_run &= responds && found.is_some_and(Result::is_ok),
        }
    }

    let members = Membership::reported(&seen.responses).unwrap_or_else(|| Membership::from(&state));
    if members.having("learner").iter().any(|learner| !names.iter().any(|name| name == *learner)) {
        // The cluster has a learner (a node that stores data) that is missing from our records,
        // perhaps because it was added manually. We have not inspected it, and it may hold all the
        // data, so do not suggest a recovery.
        return;
    }

    let mut needs_recovery = !can_do_without(&members, &wiped);
    // Inspecting the surviving nodes shows more precisely whether a recovery is needed. Do so only
    // if all of them are running. Inspecting a stopped node means reading its log, which is too
    // slow for `status`.
    if all_run && unreached.is_empty() && (!wiped.is_empty() || !seen.has_quorum()) {
        let recovery = Recovery { cluster, lost: &wiped, state, revision: None };
        let Ok(survivors) = recovery.inspect() else { return };
        if let Err(failure) = survivors.must_have_data() {
            overview.health = "no_quorum".to_owned();
            (overview.why, overview.next) = (failure.message, failure.hint);
            return;
        }
        needs_recovery = !survivors.are_enough();
    }

    let lost = [wiped, unreached].concat();
    let flag = if lost.is_empty() { String::new() } else { format!(" --lost {}", lost.join(",")) };
    if needs_recovery {
        overview.next = ctl_hint!(
            "too few logs remain to serve requests; see how to recover from them: {}",
            "recover{flag}"
        );
    } else if !can_do_without(&members, &lost) {
        let hint = ctl_hint!("\nif these hosts are lost for good: {}", "recover{flag}");
        overview.next.push_str(&hint);
    }
}

/// Returns whether the members other than `lost` include a quorum, a proposer and a learner.
fn can_do_without(members: &Membership, lost: &[String]) -> bool {
    let left =
        |role| members.having(role).iter().filter(|name| !lost.iter().any(|l| l == **name)).count();
    left("acceptor") >= members.phase1.max(members.phase2)
        && left("proposer") > 0
        && left("learner") > 0
}
