//! Decides from their journals which runs still have work left.
//!
//! An interrupted run stays unfinished until it is *superseded*, which means that a later run has
//! taken over its work. It is not superseded by a run that did unrelated work, or by a run that was
//! *refused* (failed before it changed anything).

use super::operation::{DeployOptions, KEYS, Operation};
use crate::facts::journal::Run;

/// Unfinished work according to the files in the keys directory, not counting the journals.
#[derive(Default)]
pub(super) struct Leftovers {
    /// Descriptions of the CAs and node keys that are being rotated.
    pub(super) rotations: Vec<String>,
    /// The members that are not in the inventory.
    pub(super) unlisted_members: Vec<String>,
}

/// Returns what a run set out to do. Returns `None` if the run cannot be resumed, or was refused
/// before it changed anything.
fn work_of(run: &Run) -> Option<Operation> {
    let work = match Operation::of(run).ok()? {
        // These also make the hosts match the inventory.
        Operation::Upgrade { .. } | Operation::Rollback { .. } | Operation::Restore { .. } => {
            Operation::Deploy(DeployOptions::resumed(&[]))
        }
        operation => operation,
    };
    // A run that failed within this number of steps counts as refused.
    let steps_before_refusal = match work {
        // An interrupted certificate renewal need not be resumed. The next renewal handles the
        // certificates that this one missed.
        Operation::Renew(_) => return None,
        // These commands still check preconditions in their first step, so a failure in that step
        // also counts as a refusal.
        Operation::Restart(_) | Operation::Raise(_) | Operation::Revoke { .. } => 1,
        // A rotation that was cancelled before its first step, for example at the prompt for a
        // passphrase, has left nothing to finish.
        _ if run.verb.starts_with(KEYS) && run.steps == 0 && !run.is_done() => return None,
        _ => 0,
    };
    let was_refused = run.has_failed() && run.steps <= steps_before_refusal;
    if was_refused { None } else { Some(work) }
}

/// Returns the runs that began, did not complete, and were not superseded. `runs` and the result
/// are sorted newest first.
pub(super) fn unfinished_runs(runs: &[Run], left: &Leftovers) -> Vec<Run> {
    let begun: Vec<_> = runs.iter().filter_map(|run| Some((run, work_of(run)?))).collect();
    // For each run, find the index of the run that first requested the same work. For a resumed
    // run, that is the original run. `begun` is sorted newest first, so a higher index means an
    // older request.
    let request_ages: Vec<_> =
        begun.iter().map(|(_, work)| begun.iter().rposition(|(_, first)| first == work)).collect();

    let mut unfinished = Vec::new();
    for (index, earlier) in begun.iter().enumerate() {
        let run: &Run = earlier.0;
        if run.is_done() {
            continue;
        }
        let is_superseded = begun[..index].iter().zip(&request_ages).any(|(later, age)| {
            let is_newer_request = *age < request_ages[index];
            supersedes(later, earlier, is_newer_request, left)
        });
        if !is_superseded {
            unfinished.push(run.clone());
        }
    }
    unfinished
}

/// Returns whether the later run has done the remaining work of the earlier run, or will do that
/// work when it is resumed.
///
/// `is_newer_request` is true if the work of `later` was first requested after the work of
/// `earlier`. For example, suppose that the operator runs A, then runs B, and then resumes A. The
/// resumed A is a later run than B, but not a newer request.
fn supersedes(
    (later, later_work): &(&Run, Operation),
    (earlier, earlier_work): &(&Run, Operation),
    is_newer_request: bool,
    left: &Leftovers,
) -> bool {
    use Operation::{Deploy, Recover, ResumeKeys, Revoke, RotateCa, RotateNode, UndoRotation};
    // A deployment leaves the hosts' binaries as they are.
    let changes_binary = |run: &Run| ["upgrade", "rollback"].contains(&run.verb.as_str());
    if changes_binary(earlier) && !changes_binary(later) {
        return false;
    }
    let deploys_all = matches!(later_work, Deploy(options) if options.limit.is_none());
    // A key operation changes the keys directory in its first step, and then delivers the change to
    // the hosts. If `earlier` got past its first step, only the delivery is left. Any later run
    // that delivered the keys to all hosts has then finished the work.
    let is_delivered = earlier.steps > 1
        && later.is_done()
        && (deploys_all || matches!(later_work, ResumeKeys(_) | Revoke { .. }));
    match (earlier_work, later_work) {
        _ if earlier_work == later_work => true,
        (Deploy(options), Deploy(later_options)) => {
            // A member that `earlier` was to remove is still a member, and `later` does not remove
            // it either.
            let is_still_to_remove = |name: &String| {
                left.unlisted_members.contains(name) && !later_options.members.remove.contains(name)
            };
            (deploys_all || options.limit == later_options.limit)
                && !options.members.remove.iter().any(is_still_to_remove)
        }
        (
            RotateCa { .. } | UndoRotation { .. } | ResumeKeys(_),
            RotateCa { .. } | UndoRotation { .. } | ResumeKeys(_),
        )
        | (RotateNode { .. }, ResumeKeys(_)) => true,
        (RotateNode { node, .. }, RotateNode { node: again, .. }) => node == again,
        (Revoke { target, .. }, Revoke { target: again, .. }) => {
            // For two revocations of the same target, `later` must also be the newer request. If it
            // only resumes an older request, it misses the certificates that were issued between
            // the two requests.
            (target == again && is_newer_request) || is_delivered
        }
        (Revoke { .. }, _) => is_delivered,
        _ if earlier.verb.starts_with(KEYS) => is_delivered && left.rotations.is_empty(),
        (_, Recover { .. }) => true,
        (Deploy(_), _) => false,
        // An operation on nodes, such as a restart, is superseded by a later run of the same
        // command. It is also superseded by a completed deployment of changes to all hosts, on the
        // assumption that the operator has abandoned the operation.
        _ => later.verb == earlier.verb || (deploys_all && later.is_done() && later.steps > 0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Commands that never complete each other's work.
    const COMMANDS: [(&str, &[&str]); 7] = [
        ("deploy", &["--limit n1"]),
        ("restart", &["n1"]),
        ("scale", &["3"]),
        ("keys rotate", &["peer", "4", "done"]),
        ("keys rotate", &["--node", "4", "n1"]),
        ("keys revoke", &["alice", "", "1"]),
        ("keys revoke", &["bob", "", "2"]),
    ];

    fn run((verb, args): (&str, &[&str]), outcome: &'static str, steps: usize) -> Run {
        Run { outcome, steps, ..Run::in_test(verb, args) }
    }

    #[test]
    fn a_refused_or_unrelated_run_never_hides_a_killed_run() {
        let left = Leftovers::default();
        for first in COMMANDS {
            let killed = run(first, "cut short", 1);
            for second in COMMANDS.into_iter().chain([("keys renew", &[][..])]) {
                let after = |later: Run| unfinished_runs(&[later, killed.clone()], &left);
                assert_eq!(after(run(second, "failed", 0)), std::slice::from_ref(&killed));
                for outcome in ["done", "failed", "interrupted"] {
                    let is_left = after(run(second, outcome, 3)).contains(&killed);
                    assert_eq!(is_left, first != second, "{first:?}, then {second:?} {outcome}");
                }
            }
        }
    }

    #[test]
    fn only_an_upgrade_or_a_rollback_completes_an_upgrade() {
        let upgrade = ("upgrade", &["0.8.0-ab", "/bin/paxos"][..]);
        for (later, is_left) in [(("deploy", &[][..]), true), (("rollback", &["0.7.0"]), false)] {
            let runs = [run(later, "done", 3), run(upgrade, "interrupted", 3)];
            assert_eq!(!unfinished_runs(&runs, &Leftovers::default()).is_empty(), is_left);
        }
    }

    #[test]
    fn a_deployment_completes_neither_a_rotation_nor_the_removal_of_a_member() {
        let left = Leftovers { rotations: vec!["CA".into()], unlisted_members: vec!["n4".into()] };
        for command in [COMMANDS[3], ("deploy", &["--remove n4"][..])] {
            let runs = [run(("deploy", &[]), "done", 3), run(command, "interrupted", 3)];
            assert_eq!(unfinished_runs(&runs, &left).len(), 1);
            assert!(unfinished_runs(&runs, &Leftovers::default()).is_empty());
        }
    }
}
