//! `paxos-ctl resume`: finds the remaining work of an interrupted or failed operation, and runs the
//! command that completes it.

use super::backup::restore;
use super::deploy::{Invocation, deploy, raise, rollback, upgrade};
use super::lifecycle::restart;
use super::recover;
use super::reply::Reply;
use super::scale::scale_to;
use crate::keys::KeysCommand;
use crate::{exit, output};
use paxos_ssh_controller::apply::nodes::wait_until_serving;
use paxos_ssh_controller::apply::rotation::rotate_all::Replacement;
use paxos_ssh_controller::apply::runs::operation::Operation;
use paxos_ssh_controller::apply::runs::resume::{
    describe, other_unfinished, remaining, run_to_resume,
};
use paxos_ssh_controller::facts::cluster::Cluster;
use paxos_ssh_interface::command::words::request::Format;
use paxos_ssh_interface::wire::error::Failure;
use serde_json::json;

/// Resumes a *run*, which is an earlier invocation of `paxos-ctl`. `runs` holds the run ID from the
/// command line. If `runs` is empty, the newest unfinished run is resumed. Afterwards, prints a
/// warning if other runs are still unfinished.
pub(super) fn resume(
    cluster: &mut Cluster,
    given: Invocation<'_>,
    runs: &[String],
) -> Result<Reply, Failure> {
    // `keys rotate --all` consists of several runs, and finds out by itself which of them are left.
    let rotate_all = |cluster: &Cluster, wanted| {
        KeysCommand { cluster, left_out: &[], format: given.format }
            .continue_rotating_all(given, &wanted)
    };
    if runs.is_empty()
        && let Some(wanted) = Replacement::unfinished(cluster)?
    {
        return rotate_all(cluster, wanted);
    }
    let run = run_to_resume(cluster, runs)?;
    let remaining = remaining(cluster, &run)?;
    if given.format == Format::Table {
        output::stderr(format!("resuming {}\n", describe(&run)).as_bytes());
    }
    let reply = complete(cluster, given, remaining)?;
    if let Some(wanted) = Replacement::unfinished(cluster)? {
        return rotate_all(cluster, wanted);
    }
    output::warn(&other_unfinished(cluster, &run));
    Ok(reply)
}

fn complete(
    cluster: &mut Cluster,
    given: Invocation<'_>,
    operation: Operation,
) -> Result<Reply, Failure> {
    let keys = KeysCommand { cluster, left_out: &[], format: given.format };
    // A deployment ends by waiting until the cluster serves requests. It may have been interrupted
    // during that wait, which a new plan does not repeat.
    let when_serving = |reply, cluster: &Cluster| wait_until_serving(cluster).map(|()| reply);
    match operation {
        Operation::Deploy(options) => when_serving(deploy(cluster, given, options)?, cluster),
        Operation::Upgrade { binary, .. } => {
            when_serving(upgrade(cluster, given, &binary)?, cluster)
        }
        Operation::Rollback { .. } => when_serving(rollback(cluster, given)?, cluster),
        Operation::Raise(version) => raise(cluster, given, version),
        Operation::Scale(voters) => scale_to(cluster, given, voters),
        // Every node has been restarted already. Do not call `restart`, which treats an empty list
        // as "all nodes".
        Operation::Restart(nodes) if nodes.is_empty() => {
            let text = "all nodes were already restarted\n".to_owned();
            Ok(Reply { exit: exit::DONE, text, json: json!({"ok": true, "restarted": []}) })
        }
        Operation::Restart(nodes) => restart(cluster, &nodes, given.format),
        Operation::Restore { file, revision } => {
            restore(cluster, &file, Invocation { revision, ..given }, false)
        }
        Operation::Recover { from, lost, revision } => {
            recover::resume(cluster, &from, &lost, revision, given.format)
        }
        Operation::RotateCa { role, goal, .. } => keys.rotate(role, goal),
        Operation::RotateNode { node, .. } => keys.rotate_node(&node),
        Operation::RenewAll(role) => keys.renew_all(role),
        Operation::UndoRotation { .. } => keys.roll_back(),
        Operation::ResumeKeys(goal) => keys.resume(goal, false),
        // If the trust bundle already contains the revocation, this only delivers the bundle.
        Operation::Revoke { target, reason, request } => {
            keys.revoke(&target, &reason, Some(request), false, &given.desired.people)
        }
        Operation::Renew(args) => keys.renew_again(&args),
    }
}
