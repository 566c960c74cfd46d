//! Refuses a deployment plan if the hosts have changed since the plan was computed.
//!
//! The hosts are not locked while an operator reviews a plan, so a colleague may change them in the
//! meantime, for example by removing a user. The plan's steps overwrite whole files, and would
//! silently undo that change. To prevent this, each *entry* (an access list, a certificate, the
//! settings or a node's membership) is read again and compared with what the planner saw:
//!
//! * All entries are compared as soon as the hosts are locked. The only step that may run before
//!   this comparison is the upload of binaries.
//! * Entries that grant access are compared a second time, just before a step overwrites them. This
//!   is needed because the locks can expire, for example while `paxos-ctl` is suspended.
//!
//! The entries are read from the hosts, so this also works if the colleague uses a separate copy of
//! the cluster's keys directory.

use super::{Deployer, stale_plan_error};
use crate::desired::NodeSpec;
use crate::facts::access::AccessLists;
use crate::facts::found::{Facts, NodeFacts};
use crate::facts::gather::of_nodes;
use crate::facts::sidecar_files::{SidecarFacts, is_revoked};
use crate::facts::sidecars::Sidecar;
use crate::host::sidecar::call::SidecarState;
use crate::host::sidecar::paths::CERTIFICATE;
use crate::host::wait::in_parallel;
use crate::plan::step::{Action, SidecarAction, Step};
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::collections::BTreeSet;

impl Deployer<'_> {
    /// Checks the nodes, the membership, and every sidecar that `steps` act on.
    pub(super) fn check_plan(&self, steps: &[Step]) -> Result<(), Failure> {
        let now = of_nodes(self.cluster, self.facts.options.clone())?;
        if let Some(catch_up) = &now.catch_up {
            // The hosts must not have a newer trust bundle than this run, and a conflict between
            // bundles (`stuck`) must not have appeared or disappeared.
            let is_same = catch_up.keys.trust_bundle() == self.issuer.keys().trust_bundle();
            let was_stuck = self.facts.catch_up.iter().any(|it| it.stuck.is_some());
            let is_stuck = catch_up.stuck.is_some();
            unchanged("the hosts", "trust bundle", &true, &is_same)?;
            unchanged("the hosts", "trust bundle", &was_stuck, &is_stuck)?;
        }
        for (name, planned) in &self.facts.nodes {
            compare_node(name, planned, now.nodes.get(name).ok_or_else(stale_plan_error)?)?;
        }
        compare_members(self.facts, &now, steps)?;
        self.check_sidecars(steps)
    }

    fn check_sidecars(&self, steps: &[Step]) -> Result<(), Failure> {
        let cluster = self.cluster;
        let keys = self.issuer.keys();
        let names: BTreeSet<&str> =
            steps.iter().filter_map(Step::of_sidecar).map(|(sidecar, _)| sidecar.name()).collect();
        let mut sidecars: Vec<&SidecarFacts> = self.facts.sidecars.iter().flatten().collect();
        sidecars.retain(|facts| names.contains(facts.sidecar.name()));
        let results = in_parallel(&sidecars, |facts| -> Result<(), Failure> {
            let host = format!("sidecar {}", facts.sidecar.name());
            let newest = facts.sidecar.certificate(keys)?;
            let revoked = newest.as_ref().is_some_and(|it| is_revoked(keys, it));
            unchanged(&host, "certificate", &facts.newest_certificate, &newest)?;
            unchanged(&host, "certificate", &facts.is_revoked, &revoked)?;
            let Ok(planned) = &facts.found else { return Ok(()) };
            // An unreachable sidecar must not block the deployment to other hosts. It is checked
            // later, by `check_sidecar_step`, before a step overwrites its entries.
            let Ok(now) = facts.sidecar.read_installed(cluster, keys) else {
                return Ok(());
            };
            compare_certificate(&host, planned, &now)?;
            compare_setup(&host, planned, &now)
        });
        results.into_iter().collect()
    }

    /// Checks a node's access lists, just before a step overwrites them.
    pub(super) fn check_lists(&self, node: &NodeSpec) -> Result<(), Failure> {
        let now = AccessLists::of(&self.cluster.inspect_trust(node)?);
        compare_lists(&node.name, &self.facts.nodes[&node.name].lists, &now)
    }

    /// Checks the sidecar's entries that `action` is about to overwrite.
    pub(super) fn check_sidecar_step(
        &self,
        sidecar: &Sidecar,
        action: &SidecarAction,
    ) -> Result<(), Failure> {
        let name = sidecar.name();
        let facts = self.facts.sidecars.iter().flatten().find(|one| one.sidecar.name() == name);
        let Some(SidecarFacts { found: Ok(planned), .. }) = facts else { return Ok(()) };
        let host = format!("sidecar {name}");
        let read = || sidecar.read_installed(self.cluster, self.issuer.keys());
        match action {
            SidecarAction::Certify(_) | SidecarAction::Install { .. } if !planned.lacks_program => {
                compare_certificate(&host, planned, &read()?)
            }
            // Compare only if the planner could read the sidecar's settings. Otherwise the plan
            // listed every user as new, so the operator has already approved the complete list of
            // users.
            SidecarAction::SetUsers(_) | SidecarAction::Start { .. }
                if planned.settings.is_some() =>
            {
                let mut expected = planned.clone();
                let now = read()?;
                let actions = || {
                    let all = self.plan.steps.iter().filter_map(Step::of_sidecar);
                    all.filter(|(target, _)| target.name() == name).map(|(_, action)| action)
                };
                // An earlier step of this plan may already have changed the users. So accept the
                // current list of users if one of the steps writes exactly that list.
                let written = SidecarAction::SetUsers(now.users.clone().unwrap_or_default());
                if actions().any(|action| *action == written) {
                    expected.users.clone_from(&now.users);
                }
                compare_setup(&host, &expected, &now)
            }
            _ => Ok(()),
        }
    }
}

/// Fails with a retryable error if an entry of `host` has changed since the plan was made.
fn unchanged<T: PartialEq>(host: &str, entry: &str, planned: &T, now: &T) -> Result<(), Failure> {
    if planned == now {
        return Ok(());
    }
    let message = format!("the {entry} of {host} changed since the plan was made");
    let hint = ctl_hint!(
        "another operator may have deployed; update your inventory and keys directory, review {}, \
         and repeat the command",
        "plan"
    );
    Err(Failure::new(Code::Busy, message, hint))
}

/// Fails if a node's access lists, keys or settings have changed. Ignores its binary, and files
/// that the node changes itself.
fn compare_node(name: &str, planned: &NodeFacts, now: &NodeFacts) -> Result<(), Failure> {
    if planned.unreachable.is_some() {
        return Ok(());
    }
    if let Some((why, hint)) = &now.unreachable {
        let message = format!("{name} became unreachable since the plan was made: {why}");
        // Accept an unreachable host if nothing was installed on it, because it has no entries to
        // compare. The steps that deploy to this host will report the connection error.
        let is_empty = planned.installed_settings.is_none() && !planned.log;
        return if is_empty {
            Ok(())
        } else {
            Err(Failure::new(Code::Busy, message, hint.clone()))
        };
    }
    compare_lists(name, &planned.lists, &now.lists)?;
    let keys = |node: &NodeFacts| (node.keys, node.revoked);
    unchanged(name, "keys or trust bundle", &keys(planned), &keys(now))?;
    unchanged(name, "settings", &planned.installed_settings, &now.installed_settings)
}

fn compare_lists(name: &str, planned: &AccessLists, now: &AccessLists) -> Result<(), Failure> {
    let AccessLists { people, accounts, user_cas } = planned;
    unchanged(name, "people", people, &now.people)?;
    unchanged(name, "accounts", accounts, &now.accounts)?;
    unchanged(name, "user CAs", user_cas, &now.user_cas)
}

/// Fails if the membership that the nodes report has changed. Skips the comparison if there is no
/// leader, because the reports may be outdated.
///
/// A difference is accepted if one of `steps` would make the same change anyway. For example, an
/// earlier `paxos-ctl` process may have been killed after it requested the change, and the request
/// may have taken effect only after this plan was made.
fn compare_members(planned: &Facts, now: &Facts, steps: &[Step]) -> Result<(), Failure> {
    let reported =
        |facts: &Facts| if facts.leader.is_some() { facts.reported.clone() } else { None };
    let Some((planned, now)) = reported(planned).zip(reported(now)) else { return Ok(()) };
    for name in planned.members.iter().chain(&now.members).map(|member| &member.name) {
        let member = now.member(name);
        let is_intended = |step: &Step| match &step.action {
            Action::AddMember | Action::RemoveMember => true,
            Action::Replace | Action::SetRoles(_) => member.is_some(),
            Action::Move(address) => member.is_some_and(|member| member.address == *address),
            _ => false,
        };
        if !steps.iter().any(|step| step.nodes.contains(name) && is_intended(step)) {
            unchanged(name, "membership", &planned.member(name), &member)?;
        }
    }
    Ok(())
}

/// Fails if a sidecar's installed certificate has changed.
fn compare_certificate(
    host: &str,
    planned: &SidecarState,
    now: &SidecarState,
) -> Result<(), Failure> {
    unchanged(host, "certificate", &planned.files.get(CERTIFICATE), &now.files.get(CERTIFICATE))
}

/// Fails if a sidecar's users, group, settings, or TLS or password files have changed.
fn compare_setup(host: &str, planned: &SidecarState, now: &SidecarState) -> Result<(), Failure> {
    unchanged(host, "users", &planned.users, &now.users)?;
    unchanged(host, "Unix group", &planned.group(), &now.group())?;
    unchanged(host, "settings", &planned.settings, &now.settings)?;
    match (&planned.sources, &now.sources) {
        (Some(planned), Some(now)) => unchanged(host, "TLS or password files", planned, now),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::facts::observe::membership::Membership;
    use crate::plan::planner::tests::{running, settled, three_nodes};

    #[test]
    fn a_change_to_any_entry_of_a_node_refuses_the_plan() {
        let edits: [fn(&mut NodeFacts); 5] = [
            |node| node.lists.people.push('x'),
            |node| node.lists.accounts.push('x'),
            |node| node.lists.user_cas.push('x'),
            |node| node.installed_settings = Some("x".to_owned()),
            |node| node.revoked = true,
        ];
        for edit in edits {
            let mut now = running(2);
            assert!(compare_node("n1", &running(1), &now).is_ok());
            edit(&mut now);
            assert_eq!(compare_node("n1", &running(1), &now).unwrap_err().code, Code::Busy);
        }
    }

    #[test]
    fn a_removed_member_refuses_every_plan_that_does_not_remove_it() {
        let planned = settled(|facts| facts.reported = Some(Membership::from(&three_nodes())));
        let mut now = planned.clone();
        now.reported.as_mut().unwrap().members.pop();
        for action in [Action::RemoveMember, Action::Replace, Action::Restart] {
            for node in ["n2", "n3"] {
                let result = compare_members(&planned, &now, &[Step::of(action.clone(), node)]);
                assert_eq!(result.is_ok(), action == Action::RemoveMember && node == "n3");
            }
        }
    }
}
