//! Decides which of the sidecars that an inventory omits are to be removed.
//!
//! A host can be missing from a dynamic inventory because it is rebooting, or because an API
//! returned a partial list. So its sidecar is removed only if the operator names it.

use super::cluster::Cluster;
use super::found::{Facts, MemberOptions};
use super::sidecars::Sidecar;
use crate::desired::sidecars::SIDECARS;
use paxos_ssh_interface::command::show::access::SIDECAR_PREFIX;
use paxos_ssh_interface::wire::error::Failure;

/// Takes the names of the form `sidecar@HOST` out of the list of `--remove`, and returns them.
pub(super) fn take_removals(options: &mut MemberOptions) -> Vec<String> {
    options.remove.extract_if(.., |name| name.starts_with(SIDECAR_PREFIX)).collect()
}

/// Fails if one of the sidecars to remove is still in the inventory. An unknown name is an error
/// too, except in a resumed run, which may already have removed that sidecar.
fn check_removals(cluster: &Cluster, names: &[String], facts: &Facts) -> Result<(), Failure> {
    for name in names {
        let keys = facts.catch_up.as_ref().map(|it| &it.keys);
        match Sidecar::with_access(cluster, keys)?
            .iter()
            .find(|sidecar| sidecar.key_name() == *name)
        {
            Some(Sidecar { wanted: Some(_), .. }) => {
                let message = format!("cannot remove {name}: it is still in the inventory");
                let hint = format!("take its host out of the group {SIDECARS} first");
                return Err(Failure::usage(message, hint));
            }
            None if !facts.options.is_resumed => {
                let message = format!("cannot remove {name}: there is no such sidecar");
                return Err(Failure::usage(message, ctl_hint!("list the sidecars: {}", "status")));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Hides from the planner each sidecar that a dynamic inventory omits, unless it is one of the
/// `removals`. Returns a note for each.
pub(super) fn spare(
    cluster: &Cluster,
    removals: &[String],
    facts: &mut Facts,
) -> Result<Vec<String>, Failure> {
    check_removals(cluster, removals, facts)?;
    if !cluster.topology.origin.is_dynamic {
        return Ok(Vec::new());
    }
    let is_spared =
        |sidecar: &Sidecar| sidecar.wanted.is_none() && !removals.contains(&sidecar.key_name());
    let spared =
        facts.sidecars.extract_if(.., |it| it.as_ref().is_ok_and(|it| is_spared(&it.sidecar)));
    let note = |name: String| {
        ctl_hint!(
            "{name} is not in the inventory, which is dynamic, so it is left alone; to remove it \
             and revoke its key: {}",
            "deploy --remove {name}"
        )
    };
    Ok(spared.flatten().map(|one| note(one.sidecar.key_name())).collect())
}
