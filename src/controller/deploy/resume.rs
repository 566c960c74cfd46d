//! Which run to go on with.
//!
//! A journal says what a run was to do; how far it came is asked of the hosts. So to go on is to do
//! the same again, and what is done already is found done. A restart is found nowhere but in the
//! journal, so there it is looked for.

use super::journal::{self, Run};
use crate::controller::cluster::Cluster;
use crate::controller::nodes::restart_step;
use crate::wire::failure::{Code, Failure};
use std::path::Path;

/// Verbs whose runs are gone on with; those of `keys` are as well.
const RESUMED: [&str; 8] =
    ["deploy", "scale", "restore", "upgrade", "rollback", "restart", "raise", "recover"];

/// What a schedule runs every day.
const RENEWAL: &str = "keys renew";

/// Whether a run of this verb can be gone on with. Of the others there is only a note.
fn is_resumed(verb: &str) -> bool {
    RESUMED.contains(&verb) || verb.starts_with("keys ")
}

/// How to go on with a run of this verb, in words.
pub fn how_to_go_on(verb: &str, run: &str, inventory: &Path) -> String {
    let file = inventory.to_string_lossy();
    if is_resumed(verb) {
        format!("continue with: paxos-ctl resume {run} -i {}", shell_words::quote(&file))
    } else {
        "give the same command again".to_owned()
    }
}

fn unreadable(what: &str, error: &std::io::Error) -> Failure {
    let hint = "mend the permissions of the keys' directory";
    Failure::new(Code::Internal, format!("cannot read {what}: {error}"), hint)
}

/// The last of these runs that can be gone on with; the newest comes first. A renewal that is done
/// continued no run but earlier renewals, so it does not hide a deployment that was cut short.
fn last(runs: impl IntoIterator<Item = Run>) -> Option<Run> {
    let mut is_renewed = false;
    runs.into_iter().find(|run| {
        let is_renewal = run.verb == RENEWAL;
        is_renewed |= is_renewal && run.is_done();
        is_resumed(&run.verb) && !(is_renewal && is_renewed)
    })
}

/// The run of this name, or the last one that did not come to its end.
pub fn unfinished(cluster: &Cluster, names: &[String]) -> Result<Run, Failure> {
    let missing = |message: String| {
        Failure::new(Code::NotFound, message, "paxos-ctl audit lists the runs that are kept")
    };
    let runs = journal::runs(&cluster.keys_dir);
    let mut runs = runs.map_err(|error| unreadable("the journals", &error))?.into_iter();
    let run = match names {
        // One that was done since may have gone on with it.
        [] => last(runs).filter(|run| !run.is_done()).ok_or_else(|| {
            missing("the last run is complete; there is nothing to resume".to_owned())
        })?,
        [name] => runs
            .find(|run| run.id == *name)
            .ok_or_else(|| missing(format!("there is no run {name}")))?,
        [_, extra, ..] => {
            let message = format!("\"{extra}\" is one word too many");
            return Err(Failure::usage(message, "name one run, or none for the last"));
        }
    };
    if run.is_done() {
        return Err(missing(format!("run {} came to its end; nothing is left of it", run.id)));
    }
    Ok(run)
}

/// The nodes that a restart did not come to, or not to its end.
pub fn left_to_restart(cluster: &Cluster, run: &Run) -> Result<Vec<String>, Failure> {
    let lines = journal::lines(&cluster.keys_dir, &run.id);
    let lines =
        lines.map_err(|error| unreadable(&format!("the journal of run {}", run.id), &error))?;
    let done = journal::done_steps(&lines);
    let mut left = if run.words.is_empty() { cluster.node_names() } else { run.words.clone() };
    left.retain(|node| !done.contains(&restart_step(node).as_str()));
    Ok(left)
}

/// Whether the cluster is to run the program of this run already.
pub fn is_chosen(cluster: &Cluster, run: &Run) -> bool {
    let chosen = cluster.state().ok().flatten().and_then(|state| state.program);
    chosen.is_some_and(|program| Some(&program.name()) == run.words.first())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_daily_renewal_does_not_hide_a_deployment_that_was_cut_short() {
        let run = |(verb, outcome): &(&str, &'static str)| Run {
            id: String::new(),
            verb: (*verb).to_owned(),
            by: String::new(),
            steps: 1,
            outcome,
            seconds: None,
            words: Vec::new(),
            detail: None,
        };
        let found = |runs: &[(&str, &'static str)]| {
            last(runs.iter().map(run)).map(|run| (run.verb, run.outcome))
        };
        let (renewed, missed) = (("keys renew", "done"), ("keys renew", "failed"));
        let (cut_short, deployed) = (("deploy", "cut short"), ("deploy", "done"));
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
