//! Chooses the run to resume, and determines what remains to be done.
//!
//! A repeated operation inspects the hosts and skips the work that is already complete. A rolling
//! restart is the exception. The hosts do not record whether the run has restarted them, so the
//! progress of a restart is read from the journal.

use super::operation::{DeployOptions, KEYS, Operation, RENEW, REPEAT_HINT, is_resumable};
use super::superseded::{Leftovers, unfinished_runs};
use crate::apply::deploy::restore::is_begun;
use crate::apply::deploy::upgrade::previous;
use crate::apply::nodes::restart_step;
use crate::apply::rotation::repair::REPAIR;
use crate::facts::cluster::Cluster;
use crate::facts::journal;
use crate::facts::journal::Run;
use crate::plan::step::Unfinished;
use paxos_ssh_interface::advice::Command;
use paxos_ssh_interface::command::show::escape::one_line;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::path::{Path, PathBuf};

/// Returns the operation that completes `run`. Fails if the run cannot be resumed.
///
/// A restart lists only the nodes that have not been restarted yet, so its list may be empty.
pub fn remaining(cluster: &Cluster, run: &Run) -> Result<Operation, Failure> {
    if run.verb == REPAIR {
        // A repair must be repeated, so that it shows its plan again. It must not be resumed with
        // `keys resume`, which would continue a paused rotation.
        let message = format!("{} cannot be resumed", describe(run));
        let hint = how_to_go_on(&run.verb, &run.id, &cluster.file);
        return Err(Failure::new(Code::BadSettings, message, hint));
    }
    Ok(match Operation::of(run)? {
        operation if run.verb.starts_with(KEYS) => {
            operation.continuation(run, cluster.existing_keys()?.trust_bundle().epoch)
        }
        // The file that the operator named may be gone, so prefer the stored copy.
        Operation::Upgrade { program, binary } => {
            let binary = stored_target(cluster, &program).unwrap_or(binary);
            Operation::Upgrade { program, binary }
        }
        Operation::Rollback { program, binary } => {
            let previous = previous(cluster)?.name();
            if program != previous {
                let message =
                    format!("run {} was a rollback to a version other than {previous}", run.id);
                let hint = ctl_hint!("the cluster has been upgraded since then; see {}", "audit");
                return Err(Failure::new(Code::BadSettings, message, hint));
            }
            Operation::Rollback { program, binary }
        }
        Operation::Restart(_) => Operation::Restart(left_to_restart(cluster, run)?),
        // Once the state file records the backup, an ordinary deployment completes a restore.
        Operation::Restore { .. } if is_begun(cluster)? => {
            Operation::Deploy(DeployOptions::resumed(&[]))
        }
        operation => operation,
    })
}

/// Returns a hint on how to continue an interrupted run of the command `verb`.
pub fn how_to_go_on(verb: &str, run: &str, inventory: &Path) -> String {
    let file = inventory.to_string_lossy();
    if verb == REPAIR {
        let args = format!("{REPAIR} -i {}", shell_words::quote(&file));
        format!("repeat it: {}", Command::CtlWithInventory(&args))
    } else if is_resumable(verb) {
        let args = format!("resume {run} -i {}", shell_words::quote(&file));
        format!("continue with: {}", Command::CtlWithInventory(&args))
    } else {
        REPEAT_HINT.to_owned()
    }
}

fn unreadable(what: &str, error: &std::io::Error) -> Failure {
    let hint = "fix the permissions of the keys directory";
    Failure::new(Code::Internal, format!("cannot read {what}: {error}"), hint)
}

/// Returns the newest run of a command that can be resumed. `runs` must be sorted newest first.
///
/// Certificate renewals may run on a schedule, so a renewal can be newer than the interrupted
/// deployment that the user wants to resume. The search therefore skips successful renewals. It
/// also skips a failed renewal if a later renewal has succeeded.
fn last_resumable(runs: impl IntoIterator<Item = Run>) -> Option<Run> {
    let mut is_renewed = false;
    runs.into_iter().find(|run| {
        let is_renewal = run.verb == RENEW;
        is_renewed |= is_renewal && run.is_done();
        is_resumable(&run.verb) && !(is_renewal && is_renewed)
    })
}

/// Finds the unfinished key rotations, and the members that the inventory does not list.
fn leftovers(cluster: &Cluster) -> Result<Leftovers, Failure> {
    let mut left = Leftovers::default();
    if let Some(keys) = cluster.open_keys()? {
        left.rotations.extend(keys.rotating()?.map(|(role, _)| format!("the {role} CA")));
        left.rotations.extend(keys.is_rotating_all().then(|| "all keys".to_owned()));
        for node in cluster.node_names() {
            left.rotations.extend(keys.replaced(&node)?.map(|_| format!("the key of {node}")));
        }
    }
    let members = cluster.state()?.into_iter().flat_map(|state| state.known().members);
    left.unlisted_members = members.map(|member| member.name).collect();
    left.unlisted_members.retain(|name| cluster.topology.node(name).is_none());
    Ok(left)
}

/// Returns the runs that still have work left. A run that was refused before it changed anything is
/// not included.
fn with_work_left(cluster: &Cluster, runs: &[Run], left: &Leftovers) -> Vec<Run> {
    let mut runs = unfinished_runs(runs, left);
    runs.retain(|run| match Operation::of(run) {
        Ok(Operation::Restart(_)) => !left_to_restart(cluster, run).is_ok_and(|it| it.is_empty()),
        _ => true,
    });
    runs
}

/// Identifies a run in a message.
pub fn describe(run: &Run) -> String {
    one_line(&format!("run {} ({} by {}, {})", run.id, run.verb, run.by, run.outcome))
}

/// Returns whether `run` executed a deployment plan. The remaining work of such a run appears as
/// steps in any new plan.
fn is_planned(run: &Run) -> bool {
    use Operation::{Deploy, Restore, Scale};
    matches!(Operation::of(run), Ok(Deploy(_) | Restore { .. } | Scale(_)))
}

/// Returns the unfinished work of earlier runs, to be reported together with a deployment plan. An
/// example is an interrupted key rotation, which the deployment will not complete.
pub fn unfinished_work(cluster: &Cluster) -> Unfinished {
    // Ignore errors, because an unreadable journal, key or state file must not block the deployment
    // at this point.
    let runs = journal::runs(&cluster.keys_dir).unwrap_or_default();
    let left = leftovers(cluster).unwrap_or_default();
    let mut unfinished = Unfinished::default();
    for what in &left.rotations {
        let note = ctl_hint!("the rotation of {what} is unfinished; finish it: {}", "keys resume");
        unfinished.notes.push(note);
    }
    for run in with_work_left(cluster, &runs, &left) {
        if is_planned(&run) {
            unfinished.has_deployment = true;
            continue;
        }
        unfinished.notes.push(unfinished_note(cluster, &run));
        // Count the run as an unfinished key operation, with one exception: a run that failed while
        // no rotation is in progress. Such a run only has keys left to deliver to some hosts, and
        // the deployment delivers them.
        unfinished.has_key_operation |=
            run.verb.starts_with(KEYS) && !(run.has_failed() && left.rotations.is_empty());
    }
    unfinished
}

/// Returns whether the current user started `run`, on any machine.
fn is_own(run: &Run) -> bool {
    let user = |by: &str| by.rsplit_once('@').map(|(user, _host)| user.to_owned());
    user(&run.by) == user(&journal::user_at_host())
}

/// Chooses the run for a `resume` without arguments. This is normally the newest run that has work
/// left.
///
/// If there is no such run, the last run is chosen if it failed. Scripts can thus use `resume` to
/// retry a command that was refused before it changed anything. Retrying another user's run
/// requires `resume RUN_ID`, so this function returns an error for such a run.
fn default_run(cluster: &Cluster, runs: Vec<Run>) -> Result<Option<Run>, Failure> {
    if let Some(newest) = with_work_left(cluster, &runs, &leftovers(cluster)?).into_iter().next() {
        return Ok(Some(newest));
    }
    match last_resumable(runs).filter(|run| !run.is_done()) {
        Some(run) if run.has_failed() && run.verb != RENEW && !is_own(&run) => {
            let message =
                format!("there is nothing to resume: {} belongs to another user", describe(&run));
            let next = how_to_go_on(&run.verb, &run.id, &cluster.file);
            Err(Failure::new(Code::NotFound, message, format!("to retry that command, {next}")))
        }
        run => Ok(run),
    }
}

fn unfinished_note(cluster: &Cluster, run: &Run) -> String {
    let next = how_to_go_on(&run.verb, &run.id, &cluster.file);
    format!("{} is unfinished; {next}", describe(run))
}

/// Returns a warning for each run other than `resumed` that still has work left.
pub fn other_unfinished(cluster: &Cluster, resumed: &Run) -> Vec<String> {
    let runs = journal::runs(&cluster.keys_dir).unwrap_or_default();
    let runs = with_work_left(cluster, &runs, &leftovers(cluster).unwrap_or_default());
    let others = runs.iter().filter(|run| run.id != resumed.id);
    others.map(|run| unfinished_note(cluster, run)).collect()
}

/// Returns the named run, or the default run if `names` is empty. Fails if the run is complete.
pub fn run_to_resume(cluster: &Cluster, names: &[String]) -> Result<Run, Failure> {
    let missing = |message: String| {
        Failure::new(Code::NotFound, message, ctl_hint!("{} lists the recorded runs", "audit"))
    };
    let runs = journal::runs(&cluster.keys_dir);
    let runs = runs.map_err(|error| unreadable("the journals", &error))?;
    let run = match names {
        [] => default_run(cluster, runs)?.ok_or_else(|| {
            missing("the last run is complete; there is nothing to resume".to_owned())
        })?,
        [name] => runs
            .into_iter()
            .find(|run| run.id == *name)
            .ok_or_else(|| missing(format!("there is no run {name}")))?,
        [_, extra, ..] => {
            let message = format!("unexpected argument \"{extra}\"");
            return Err(Failure::usage(message, "specify one run, or omit it to use the last run"));
        }
    };
    if run.is_done() {
        return Err(missing(format!("run {} has finished; there is nothing to resume", run.id)));
    }
    Ok(run)
}

/// Returns the nodes that an interrupted restart did not finish.
fn left_to_restart(cluster: &Cluster, run: &Run) -> Result<Vec<String>, Failure> {
    let lines = journal::lines(&cluster.keys_dir, &run.id);
    let lines =
        lines.map_err(|error| unreadable(&format!("the journal of run {}", run.id), &error))?;
    let done = journal::done_steps(&lines);
    let mut left = if run.words.is_empty() { cluster.node_names() } else { run.words.clone() };
    left.retain(|node| !done.contains(&restart_step(node).as_str()));
    Ok(left)
}

/// Returns the stored copy of the binary `name`, if the state file records it as the one that the
/// nodes should run.
fn stored_target(cluster: &Cluster, name: &str) -> Option<PathBuf> {
    let target = cluster.state().ok()??.program?;
    (target.name() == name).then(|| target.path(&cluster.keys_dir))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_daily_renewal_does_not_hide_a_deployment_that_was_cut_short() {
        let run =
            |&(verb, outcome): &(&str, &'static str)| Run { outcome, ..Run::in_test(verb, &[]) };
        let found = |runs: &[(&str, &'static str)]| {
            last_resumable(runs.iter().map(run)).map(|run| (run.verb, run.outcome))
        };
        let renewed = ("keys renew", "done");
        let missed = ("keys renew", "failed");
        let cut_short = ("deploy", "cut short");
        let deployed = ("deploy", "done");
        for (runs, expected) in [
            (&[renewed, missed, cut_short][..], Some(cut_short)),
            (&[missed, cut_short][..], Some(missed)),
            (&[renewed, deployed, cut_short][..], Some(deployed)),
            (&[("stop", "failed"), renewed][..], None),
        ] {
            let expected = expected.map(|(verb, outcome)| (verb.to_owned(), outcome));
            assert_eq!(found(runs), expected, "{runs:?}");
        }
    }
}
