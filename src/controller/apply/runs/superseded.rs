//! Decides which runs (invocations of `paxos-ctl`) still have work left. The decision is based on
//! the journal that each run writes.
//!
//! An interrupted run stays unfinished until it is *superseded*, which means that a later run has
//! taken over its work. It is not superseded by a run that did unrelated work, or by a run that was
//! *refused* (failed before it changed anything).

use super::operation::{DeployOptions, Operation};
use crate::apply::rotation::operation::{KeyOperation, PREFIX};
use crate::facts::journal::Run;

/// Unfinished work according to the files in the keys directory, not counting the journals.
#[derive(Default)]
pub(super) struct Leftovers {
    /// Descriptions of the CAs and node keys that are being rotated.
    pub(super) rotations: Vec<String>,
    /// The members that are not in the inventory.
    pub(super) unlisted_members: Vec<String>,
}

/// What a run set out to do.
#[derive(PartialEq)]
enum Work {
    /// Making the hosts match the inventory. Upgrades, rollbacks and restores do that too.
    Deployment(DeployOptions),
    Nodes(Operation),
    Keys(KeyOperation),
}

impl Work {
    /// Returns `None` if the run cannot be resumed, or was refused before it changed anything.
    fn of(run: &Run) -> Option<Work> {
        let work = if run.verb.starts_with(PREFIX) {
            // Recover the operation as it was originally requested. `completing` normally omits the
            // part that is already done, but omits nothing if it is given 0 as the current epoch
            // (version) of the trust bundle.
            Work::Keys(KeyOperation::completing(run, 0).ok()?)
        } else {
            match Operation::of(run).ok()? {
                Operation::Deploy(options) => Work::Deployment(options),
                Operation::Upgrade { .. }
                | Operation::Rollback { .. }
                | Operation::Restore { .. } => Work::Deployment(DeployOptions::resumed(&[])),
                operation => Work::Nodes(operation),
            }
        };
        let steps_before_refusal = match work {
            // An interrupted certificate renewal need not be resumed. The next renewal handles the
            // certificates that this one missed.
            Work::Keys(KeyOperation::Renew(_)) => return None,
            // These commands still check preconditions in their first step, so a failure in that
            // step also counts as a refusal.
            Work::Nodes(Operation::Restart(_) | Operation::Raise(_))
            | Work::Keys(KeyOperation::Revoke { .. }) => 1,
            // A rotation that was cancelled before its first step, for example at the prompt for a
            // passphrase, has left nothing to finish.
            Work::Keys(_) if run.steps == 0 && !run.is_done() => return None,
            _ => 0,
        };
        (!run.has_failed() || run.steps > steps_before_refusal).then_some(work)
    }
}

/// Returns the runs that began, did not complete, and were not superseded. `runs` and the result
/// are sorted newest first.
pub(super) fn unfinished_runs(runs: &[Run], left: &Leftovers) -> Vec<Run> {
    let begun: Vec<_> = runs.iter().filter_map(|run| Some((run, Work::of(run)?))).collect();
    // For each run, find the index of the run that first requested the same work. For a resumed
    // run, that is the original run. `begun` is sorted newest first, so a higher index means an
    // older request.
    let ages: Vec<_> =
        begun.iter().map(|(_, work)| begun.iter().rposition(|(_, first)| first == work)).collect();
    let unfinished = begun.iter().enumerate().filter(|(at, earlier)| {
        let mut later_runs = begun[..*at].iter().zip(&ages);
        !earlier.0.is_done()
            && !later_runs.any(|(later, age)| supersedes(later, earlier, *age < ages[*at], left))
    });
    unfinished.map(|(_, (run, _))| (*run).clone()).collect()
}

/// Returns whether the later run has done the remaining work of the earlier run, or will do that
/// work when it is resumed.
///
/// `is_newer_request` is true if the work of `later` was first requested after the work of
/// `earlier`. For example, suppose that the operator runs A, then runs B, and then resumes A. The
/// resumed A is a later run than B, but not a newer request.
fn supersedes(
    (later, later_work): &(&Run, Work),
    (earlier, earlier_work): &(&Run, Work),
    is_newer_request: bool,
    left: &Leftovers,
) -> bool {
    use KeyOperation::{Resume, Revoke, RollBack, RotateCa, RotateNode};
    let deploys_all = matches!(later_work, Work::Deployment(options) if options.limit.is_none());
    // A key operation changes the keys directory in its first step, and then delivers the change to
    // the hosts. If `earlier` got past its first step, only the delivery is left. Any later run
    // that delivered the keys to all hosts has then finished the work.
    let is_delivered = earlier.steps > 1
        && later.is_done()
        && (deploys_all || matches!(later_work, Work::Keys(Resume(_) | Revoke { .. })));
    match (earlier_work, later_work) {
        _ if earlier_work == later_work => true,
        (Work::Deployment(options), Work::Deployment(later_options)) => {
            // A member that `earlier` was to remove is still a member, and `later` does not remove
            // it either.
            let is_left = |name: &String| {
                left.unlisted_members.contains(name) && !later_options.members.remove.contains(name)
            };
            (deploys_all || options.limit == later_options.limit)
                && !options.members.remove.iter().any(is_left)
        }
        (Work::Deployment(_) | Work::Nodes(_), Work::Nodes(Operation::Recover { .. }))
        | (
            Work::Keys(RotateCa(..) | RollBack | Resume(_)),
            Work::Keys(RotateCa(..) | RollBack | Resume(_)),
        )
        | (Work::Keys(RotateNode(_)), Work::Keys(Resume(_))) => true,
        (Work::Deployment(_), _) => false,
        // An operation on nodes, such as a restart, is superseded by a later run of the same
        // command. It is also superseded by a completed deployment of changes to all hosts, on the
        // assumption that the operator has abandoned the operation.
        (Work::Nodes(_), _) => {
            later.verb == earlier.verb || (deploys_all && later.is_done() && later.steps > 0)
        }
        (Work::Keys(Revoke { target, .. }), Work::Keys(Revoke { target: again, .. })) => {
            // For two revocations of the same target, `later` must also be the newer request. If it
            // only resumes an older request, it misses the certificates that were issued between
            // the two requests.
            (target == again && is_newer_request) || is_delivered
        }
        (Work::Keys(Revoke { .. }), _) => is_delivered,
        (Work::Keys(_), _) => is_delivered && left.rotations.is_empty(),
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
        ("keys revoke", &["alice", ""]),
        ("keys revoke", &["bob", ""]),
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
    fn a_deployment_completes_neither_a_rotation_nor_the_removal_of_a_member() {
        let left = Leftovers { rotations: vec!["CA".into()], unlisted_members: vec!["n4".into()] };
        for command in [COMMANDS[3], ("deploy", &["--remove n4"][..])] {
            let runs = [run(("deploy", &[]), "done", 3), run(command, "interrupted", 3)];
            assert_eq!(unfinished_runs(&runs, &left).len(), 1);
            assert!(unfinished_runs(&runs, &Leftovers::default()).is_empty());
        }
    }
}
