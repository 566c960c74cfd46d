//! Chooses the cluster version of a new cluster. The cluster version determines which data formats
//! the nodes may write, and it can only be raised.

use crate::facts::found::Facts;
use paxos_ssh_interface::wire::build::Build;

/// Returns the version to which this deployment should raise the cluster, if any.
///
/// Every log begins at the oldest cluster version. The first deployment raises the cluster to
/// [`first_version`]. If that deployment is interrupted, the next one raises the version instead.
pub(crate) fn first_raise(facts: &Facts) -> Option<u16> {
    let newest = first_version(facts);
    let due = facts.state.as_ref().and_then(|state| state.raise_to);
    let wanted = due.unwrap_or(newest).min(newest);
    let is_raised = facts.version.is_some_and(|version| version >= wanted);
    (is_being_formed(facts) && !is_raised).then_some(wanted)
}

/// Returns the version of a new cluster: the newest that the binaries of all its nodes support.
pub(crate) fn first_version(facts: &Facts) -> u16 {
    facts.newest_version.unwrap_or(Build::own().cluster_versions.1)
}

/// Returns whether the first deployment is still incomplete: there is no state file yet, or it
/// records a pending raise. A cluster that has been upgraded never counts as being formed.
fn is_being_formed(facts: &Facts) -> bool {
    facts.state.as_ref().is_none_or(|state| state.program.is_none() && state.raise_to.is_some())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::found::FileState;
    use crate::plan::planner::plan_nodes;
    use crate::plan::planner::tests::{at, settled, state, three_nodes};
    use crate::plan::step::{Action, Plan};

    fn newest_version() -> u16 {
        Build::own().cluster_versions.1
    }

    fn raises(plan: &Plan) -> bool {
        plan.steps.iter().any(|step| matches!(step.action, Action::Raise(_)))
    }

    #[test]
    fn only_a_new_cluster_is_raised() {
        type Change = fn(&mut Facts);
        fn due(facts: &mut Facts) {
            facts.state.as_mut().unwrap().raise_to = Some(newest_version());
        }
        let unfinished: Change = |f| {
            f.state = Some(state(&three_nodes(), &["n1", "n2"]));
            at(f, "n3").running = None;
            at(f, "n3").log = false;
            due(f);
        };
        let table: Vec<(&str, Change, bool)> = vec![
            ("a first deployment", |f| *f = Facts::default(), true),
            ("a first deployment that was cut short", unfinished, true),
            ("a join that was cut short", |f| at(f, "n2").genesis_waiting = true, false),
            ("an existing cluster", |f| at(f, "n2").running = None, false),
            ("one that was cut short before the raise", |f| due(f), true),
            (
                "one that was cut short after the raise",
                |f| {
                    due(f);
                    f.version = Some(newest_version());
                },
                false,
            ),
        ];
        for (name, change, raised) in table {
            let facts = settled(change);
            assert_eq!(raises(&plan_nodes(&three_nodes(), &facts)), raised, "{name}");
        }
        let begun = settled(|f| {
            due(f);
            at(f, "n1").executable = FileState::Differs;
        });
        assert!(raises(&plan_nodes(&three_nodes(), &begun)), "interrupted with another binary");
        let older_binary = Facts { newest_version: Some(7), ..Facts::default() };
        assert_eq!(first_raise(&older_binary), Some(7));
        let only = |nodes: &[&str]| nodes.iter().map(|node| (*node).to_owned()).collect();
        let limited = |nodes: &[&str]| {
            plan_nodes(&three_nodes(), &settled(unfinished)).limited(Some(&only(nodes)))
        };
        assert!(!raises(&limited(&["n1", "n2"])), "n3 was left out");
        assert!(raises(&limited(&["n3"])), "nothing is left to do for the others");
    }
}
