//! Records each run (one invocation of a `paxos-ctl` command) in a journal file, and implements
//! `paxos-ctl audit`, which shows the journals.

use super::interrupt::RunGuard;
use super::progress::{RunProgress, StepEnd};
use super::reply::Reply;
use crate::{exit, output};
use paxos_ssh_controller::apply::runs::operation::Operation;
use paxos_ssh_controller::apply::runs::resume::how_to_go_on;
use paxos_ssh_controller::facts::cluster::{Cluster, StepCallback};
use paxos_ssh_controller::facts::journal;
use paxos_ssh_controller::facts::journal::Journal;
use paxos_ssh_controller::facts::placement::homes::restore_keys_owner;
use paxos_ssh_controller::facts::state::STATE;
use paxos_ssh_interface::command::show::escape::one_line;
use paxos_ssh_interface::command::show::report::table;
use paxos_ssh_interface::command::words::request::Format;
use paxos_ssh_interface::wire::error::{Code, Failure};
use serde_json::json;

/// Runs `work` so that `paxos-ctl resume` can continue it as `operation`.
pub(crate) fn resumable<T>(
    cluster: &Cluster,
    operation: &Operation,
    format: Format,
    work: impl FnOnce(StepCallback<'_>) -> Result<T, Failure>,
) -> Result<T, Failure> {
    journaled(cluster, operation.verb(), &operation.args(), format, work)
}

/// Runs `work`, reports its steps, and records them in a journal. After a signal such as Ctrl-C,
/// `work` stops before its next step.
pub(crate) fn journaled<T>(
    cluster: &Cluster,
    verb: &str,
    args: &[String],
    format: Format,
    work: impl FnOnce(StepCallback<'_>) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let unable = |error: std::io::Error| {
        let message =
            format!("cannot write the journal in {}: {error}", cluster.keys_dir.display());
        Failure::new(Code::Internal, message, "fix its permissions, or free some disk space")
    };
    let mut journal = Journal::begin(&cluster.keys_dir, verb, args).map_err(unable)?;
    // Failing to write the journal must not abort half-finished work. Remember the error, and
    // report it at the end.
    let mut write_error = None;
    let run = journal.id.clone();
    let resume_hint = how_to_go_on(verb, &run, &cluster.file);
    let on_step = |step: &str| {
        if let Err(error) = journal.step(step) {
            write_error = Some(error);
        }
    };
    let result = run_steps(cluster, format, Some(&run), resume_hint, on_step, work);
    if let Some(error) = journal.end(result.as_ref().err()).err().or(write_error) {
        output::stderr(
            format!("paxos-ctl: the journal of this run is incomplete: {error}\n").as_bytes(),
        );
    }
    restore_keys_owner(cluster);
    result
}

/// Runs a short operation, such as stopping a node, and records it in a journal. Journals are
/// stored in the cluster's keys directory. If that directory has no record of a deployment, the
/// operation runs without a journal.
///
/// If the journal cannot be written, only a warning is printed. A problem with a local file must
/// not prevent the operator from stopping a node.
pub(crate) fn try_journaled<T>(
    cluster: &Cluster,
    verb: &str,
    args: &[String],
    work: impl FnOnce() -> Result<T, Failure>,
) -> Result<T, Failure> {
    if !cluster.keys_dir.join(STATE).is_file() {
        return work();
    }
    let mut journal = Journal::begin(&cluster.keys_dir, verb, args);
    let named = if args.is_empty() { cluster.node_names().join(", ") } else { args.join(", ") };
    if let Ok(journal) = &mut journal {
        // If this write fails, `journal.end` fails too, and that error is reported below.
        let _ = journal.step(&format!("{verb} {named}"));
    }
    let result = work();
    if let Err(error) = journal.and_then(|journal| journal.end(result.as_ref().err())) {
        output::stderr(
            format!("paxos-ctl: cannot record this {verb} in the journal: {error}\n").as_bytes(),
        );
    }
    restore_keys_owner(cluster);
    result
}

/// Like [`journaled`], but writes no journal.
pub(crate) fn with_progress<T>(
    cluster: &Cluster,
    format: Format,
    resume_hint: String,
    work: impl FnOnce(StepCallback<'_>) -> Result<T, Failure>,
) -> Result<T, Failure> {
    run_steps(cluster, format, None, resume_hint, |_step| {}, work)
}

/// Runs `work` and reports its progress, calling `on_step` before each step. A signal stops the
/// work between two steps, and the error then includes `resume_hint`.
fn run_steps<T>(
    cluster: &Cluster,
    format: Format,
    run: Option<&str>,
    resume_hint: String,
    mut on_step: impl FnMut(&str),
    work: impl FnOnce(StepCallback<'_>) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let mut guard = RunGuard::begin(resume_hint);
    let mut progress = RunProgress::begin(format, run, cluster.node_names());
    let result = work(&mut |step| {
        guard.may_begin(step)?;
        on_step(step);
        progress.step(step);
        Ok(())
    });
    let result = result.map_err(|failure| guard.explain(failure));
    progress.end(StepEnd::of(&result));
    result
}

/// Lists all runs, or shows the journal of the run given in `runs`.
pub(crate) fn audit(cluster: &Cluster, runs: &[String]) -> Result<Reply, Failure> {
    let unable = |what: &str, error: &std::io::Error| {
        let message = format!("cannot read {what}: {error}");
        Failure::new(Code::NotFound, message, ctl_hint!("{} lists the recorded runs", "audit"))
    };
    match runs {
        [] => {
            let runs = journal::runs(&cluster.keys_dir);
            let runs = runs.map_err(|error| unable("the journals", &error))?;
            let rows = runs.iter().map(|run| {
                let took = run.seconds.map_or("-".to_owned(), journal::format_seconds);
                let detail = run.detail.clone().unwrap_or_default();
                let outcome = run.outcome.to_owned();
                [run.id.clone(), run.verb.clone(), run.by.clone(), took, outcome, detail]
            });
            let text = table(["RUN", "VERB", "BY", "TOOK", "OUTCOME", "DETAIL"], rows);
            Ok(Reply { exit: exit::DONE, text, json: json!({"ok": true, "runs": runs}) })
        }
        [id] => {
            let lines = journal::lines(&cluster.keys_dir, id);
            let lines = lines.map_err(|error| unable(&format!("run {id}"), &error))?;
            let text = lines.iter().map(format_record).collect();
            Ok(Reply { exit: exit::DONE, text, json: json!({"ok": true, "lines": lines}) })
        }
        [_, extra, ..] => {
            let message = format!("unexpected argument \"{extra}\"");
            Err(Failure::usage(message, "specify one run, or none to list all runs"))
        }
    }
}

/// Formats a journal record as a single line, escaping any control characters.
fn format_record(line: &journal::Record) -> String {
    let text = match line {
        journal::Record::Begin { at, verb, by, version, words } => {
            let words = words.iter().map(|word| format!(" {}", shell_words::quote(word)));
            format!("{at} {verb}{} by {by}, with version {version}", words.collect::<String>())
        }
        journal::Record::Step { at, what } => format!("{at} {what}"),
        journal::Record::Done { seconds } => {
            format!("  done in {}", journal::format_seconds(*seconds))
        }
        journal::Record::End { at, seconds, error, interrupted } => {
            let took = journal::format_seconds(*seconds);
            match error {
                None => format!("{at} done, in {took}"),
                Some(why) if *interrupted => format!("{at} interrupted after {took}: {why}"),
                Some(why) => format!("{at} failed after {took}: {why}"),
            }
        }
    };
    one_line(&text) + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_in_a_journal_are_escaped() {
        let begin = |words: &[&str]| {
            format_record(&journal::Record::Begin {
                at: "T".to_owned(),
                verb: "keys revoke".to_owned(),
                by: "ada@vm".to_owned(),
                version: "1".to_owned(),
                words: words.iter().map(|word| (*word).to_owned()).collect(),
            })
        };
        assert_eq!(begin(&[]), "T keys revoke by ada@vm, with version 1\n");
        let words = ["bob", "lost by me\nT done, in 1s\u{1b}[2J"];
        let line =
            "T keys revoke bob 'lost by me\\nT done, in 1s\\x1B[2J' by ada@vm, with version 1\n";
        assert_eq!(begin(&words), line);
        let failed = journal::Record::End {
            at: "T".to_owned(),
            seconds: 1.0,
            error: Some("no\nway".to_owned()),
            interrupted: false,
        };
        assert!(format_record(&failed).ends_with(": no\\nway\n"));
    }
}
