//! The controller's journal. Each *run* (one execution of a `paxos-ctl` command) gets a file with
//! one JSON line per event.
//!
//! A step is recorded durably before it starts. If the controller is killed, the journal therefore
//! shows which step it was executing.

use crate::host::unless_missing;
use crate::host::wait::was_cut_short;
use crate::keys::ignored;
use paxos_ssh_interface::command::show::redact::without_private_keys;
use paxos_ssh_interface::files::environment;
use paxos_ssh_interface::wire::build::Build;
use paxos_ssh_interface::wire::error::{Code, Failure};
use serde::{Deserialize, Serialize};
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

/// The subdirectory of the keys directory that holds the journals.
pub const RUNS: &str = "runs";

/// The number of journals to keep, which covers a year of daily deployments. The oldest are deleted
/// when a new run starts.
const RUNS_KEPT: usize = 400;

/// The length of a run ID, which is the start time in microsecond precision. A second run that
/// starts in the same microsecond fails to create its journal.
const ID_CHARS: usize = "20261128T221530.123456Z".len();

/// The outcome of a successful run.
const DONE: &str = "done";

/// The outcome of a run that exited with an error.
const FAILED: &str = "failed";

/// A line of a journal.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "event")]
pub enum Record {
    Begin {
        at: String,
        verb: String,
        /// Who started the run, as `user@host`.
        by: String,
        version: String,
        /// The arguments that `resume` needs.
        #[serde(default)]
        words: Vec<String>,
    },
    Step {
        at: String,
        what: String,
    },
    /// The most recent step has completed.
    Done {
        seconds: f64,
    },
    End {
        at: String,
        seconds: f64,
        /// The error message. For an interrupted run, it describes where the run stopped.
        error: Option<String>,
        /// Whether a signal stopped the run.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        interrupted: bool,
    },
}

/// The journal of the current run.
pub struct Journal {
    pub id: String,
    file: File,
    begun: Instant,
    /// When the current step started, if a step is in progress.
    step: Option<Instant>,
}

impl Journal {
    /// Starts a new journal in `keys_dir`, creating the directory if necessary. If the journal
    /// cannot be written, the run fails before it has changed anything.
    pub fn begin(keys_dir: &Path, verb: &str, args: &[String]) -> io::Result<Journal> {
        let directory = keys_dir.join(RUNS);
        DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
        // Make Git ignore the keys directory now, even if it has no keys yet. Otherwise, a run that
        // fails before it creates the keys would leave a journal that Git lists as untracked.
        ignored::hide(keys_dir).map_err(io::Error::other)?;
        let now = SystemTime::now();
        let id = id_of(now);
        let path = directory.join(format!("{id}.jsonl"));
        let file = OpenOptions::new().append(true).create_new(true).mode(0o600).open(path)?;
        delete_oldest(&directory)?;
        let mut journal = Journal { id, file, begun: Instant::now(), step: None };
        journal.write(&Record::Begin {
            at: time(now),
            verb: verb.to_owned(),
            by: user_at_host(),
            version: Build::own().version.clone(),
            words: args.iter().map(|word| without_private_keys(word).into_owned()).collect(),
        })?;
        Ok(journal)
    }

    /// Records that the previous step has completed and that the step `what` is starting.
    pub fn step(&mut self, what: &str) -> io::Result<()> {
        self.done()?;
        self.step = Some(Instant::now());
        let at = time(SystemTime::now());
        let what = without_private_keys(what).into_owned();
        self.write(&Record::Step { at, what })
    }

    /// Records the end of the run, and its failure if there was one.
    pub fn end(mut self, failure: Option<&Failure>) -> io::Result<()> {
        let interrupted = failure.is_some_and(|failure| failure.code == Code::Interrupted);
        if is_last_step_done(failure) {
            self.done()?;
        }
        let error = failure.map(|failure| without_private_keys(&failure.message).into_owned());
        let at = time(SystemTime::now());
        let seconds = self.begun.elapsed().as_secs_f64();
        self.write(&Record::End { at, seconds, error, interrupted })
    }

    fn done(&mut self) -> io::Result<()> {
        match self.step.take() {
            Some(begun) => self.write(&Record::Done { seconds: begun.elapsed().as_secs_f64() }),
            None => Ok(()),
        }
    }

    fn write(&mut self, line: &Record) -> io::Result<()> {
        let mut text = serde_json::to_vec(line).map_err(io::Error::other)?;
        text.push(b'\n');
        self.file.write_all(&text)?;
        self.file.sync_data()
    }
}

/// Returns whether a run that has ended with `failure` completed its last step. A signal such as
/// Ctrl-C lets the step finish, unless it aborts a wait.
pub fn is_last_step_done(failure: Option<&Failure>) -> bool {
    failure.is_none_or(|failure| failure.code == Code::Interrupted && !was_cut_short())
}

/// A summary of one run.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct Run {
    pub id: String,
    pub verb: String,
    pub by: String,
    /// The number of steps that were started.
    pub steps: usize,
    /// One of `done`, `failed`, `interrupted`, `unreadable`, or `cut short` (the journal has no end
    /// record).
    pub outcome: &'static str,
    pub seconds: Option<f64>,
    /// The arguments that `resume` needs.
    pub words: Vec<String>,
    /// The error message, or the step during which the controller was killed.
    pub detail: Option<String>,
}

/// Returns summaries of all stored runs, newest first.
pub fn runs(keys_dir: &Path) -> io::Result<Vec<Run>> {
    let directory = keys_dir.join(RUNS);
    let mut runs = Vec::new();
    for id in ids(&directory)?.into_iter().rev() {
        let lines = match lines(keys_dir, &id) {
            // The journal belongs to another user, for example after `sudo`. Continue with the
            // remaining journals.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                let detail = Some("this run belongs to another user".to_owned());
                runs.push(Run { outcome: "unreadable", detail, ..summary(id, &[]) });
                continue;
            }
            lines => lines?,
        };
        runs.push(summary(id, &lines));
    }
    Ok(runs)
}

impl Run {
    /// Creates the summary of an unfinished run.
    #[cfg(test)]
    pub(crate) fn in_test(verb: &str, words: &[&str]) -> Run {
        let words = words.iter().map(|word| (*word).to_owned()).collect();
        Run { verb: verb.to_owned(), words, ..summary("1".to_owned(), &[]) }
    }

    /// Returns whether the run completed successfully.
    pub fn is_done(&self) -> bool {
        self.outcome == DONE
    }

    /// Returns whether the run exited with an error, as opposed to being interrupted or killed.
    pub(crate) fn has_failed(&self) -> bool {
        self.outcome == FAILED
    }
}

/// Reads the records of one run. Skips lines that cannot be parsed, such as a truncated last line.
pub fn lines(keys_dir: &Path, id: &str) -> io::Result<Vec<Record>> {
    if !is_id(id) {
        return Err(io::ErrorKind::NotFound.into());
    }
    let text = fs::read_to_string(keys_dir.join(RUNS).join(format!("{id}.jsonl")))?;
    Ok(text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect())
}

/// Returns the completed steps, in order.
pub fn done_steps(lines: &[Record]) -> Vec<&str> {
    let mut done = Vec::new();
    let mut current = None;
    for line in lines {
        match line {
            Record::Step { what, .. } => current = Some(what.as_str()),
            Record::Done { .. } => done.extend(current.take()),
            Record::Begin { .. } | Record::End { .. } => {}
        }
    }
    done
}

fn summary(id: String, lines: &[Record]) -> Run {
    let unknown = || "?".to_owned();
    let mut run =
        Run { id, verb: unknown(), by: unknown(), outcome: "cut short", ..Run::default() };
    for line in lines {
        match line {
            Record::Begin { verb, by, words, .. } => {
                run.verb.clone_from(verb);
                run.by.clone_from(by);
                run.words.clone_from(words);
            }
            Record::Step { what, .. } => {
                run.steps += 1;
                run.detail = Some(what.clone());
            }
            Record::Done { .. } => run.detail = None,
            Record::End { seconds, error, interrupted, .. } => {
                run.seconds = Some(*seconds);
                run.outcome = match (error, interrupted) {
                    (_, true) => "interrupted",
                    (Some(_), false) => FAILED,
                    (None, false) => DONE,
                };
                run.detail.clone_from(error);
            }
        }
    }
    run
}

/// Returns the IDs of all runs, oldest first.
fn ids(directory: &Path) -> io::Result<Vec<String>> {
    let mut ids = Vec::new();
    for entry in unless_missing(fs::read_dir(directory))?.into_iter().flatten() {
        let name = PathBuf::from(entry?.file_name());
        let id = name.file_stem().and_then(|stem| stem.to_str()).unwrap_or_default();
        if name.extension().is_some_and(|extension| extension == "jsonl") && is_id(id) {
            ids.push(id.to_owned());
        }
    }
    ids.sort();
    Ok(ids)
}

fn delete_oldest(directory: &Path) -> io::Result<()> {
    let ids = ids(directory)?;
    for id in ids.iter().take(ids.len().saturating_sub(RUNS_KEPT)) {
        // Another controller may have deleted the file concurrently.
        unless_missing(fs::remove_file(directory.join(format!("{id}.jsonl"))))?;
    }
    Ok(())
}

/// Returns whether `text` is a well-formed run ID. Allowing only digits, `T`, `.` and `Z` prevents
/// path traversal.
fn is_id(text: &str) -> bool {
    text.len() == ID_CHARS
        && text.chars().all(|c| c.is_ascii_digit() || matches!(c, 'T' | '.' | 'Z'))
}

fn id_of(now: SystemTime) -> String {
    time(now).replace(['-', ':'], "")
}

fn time(at: SystemTime) -> String {
    humantime::format_rfc3339_micros(at).to_string()
}

/// Returns `user@host` for this process. Under `sudo`, it uses the name of the invoking user.
pub(crate) fn user_at_host() -> String {
    let user = environment::text("SUDO_USER").or_else(|| environment::text("USER"));
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    format!("{}@{host}", user.unwrap_or_else(|| "unknown".to_owned()))
}

/// Formats a duration for display, such as `1.5s`.
pub fn format_seconds(seconds: f64) -> String {
    format!("{:.1}s", Duration::try_from_secs_f64(seconds).unwrap_or_default().as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_journal_records_the_steps_and_outcome_of_a_run() {
        let folder = tempfile::tempdir().unwrap();
        let keys = folder.path().join("keys");
        assert!(runs(&keys).unwrap().is_empty());
        let mut done = Journal::begin(&keys, "deploy", &[]).unwrap();
        done.step("n1: start").unwrap();
        done.step("n2: start").unwrap();
        done.end(None).unwrap();
        let mut failed = Journal::begin(&keys, "restart", &[]).unwrap();
        failed.step("n1: restart").unwrap();
        failed.end(Some(&Failure::new(Code::Internal, "n1 is down", "start it"))).unwrap();
        let mut stopped = Journal::begin(&keys, "upgrade", &[]).unwrap();
        stopped.step("n1: restart").unwrap();
        let stopped_id = stopped.id.clone();
        let interrupted = Failure::new(Code::Interrupted, "stopped after n1", "resume");
        stopped.end(Some(&interrupted)).unwrap();
        let mut killed = Journal::begin(&keys, "deploy", &[]).unwrap();
        killed.step("n3: start").unwrap();
        let id = killed.id.clone();
        drop(killed);
        let path = keys.join(RUNS).join(format!("{id}.jsonl"));
        let mut file = OpenOptions::new().append(true).open(path).unwrap();
        file.write_all(b"{\"event\":\"do").unwrap();
        let runs = runs(&keys).unwrap();
        let summaries =
            runs.iter().map(|r| (r.verb.as_str(), r.steps, r.outcome, r.detail.as_deref()));
        assert_eq!(
            summaries.collect::<Vec<_>>(),
            [
                ("deploy", 1, "cut short", Some("n3: start")),
                ("upgrade", 1, "interrupted", Some("stopped after n1")),
                ("restart", 1, "failed", Some("n1 is down")),
                ("deploy", 2, "done", None),
            ]
        );
        let cut_short = lines(&keys, &id).unwrap();
        assert_eq!((cut_short.len(), done_steps(&cut_short).len()), (2, 0));
        let stopped = lines(&keys, &stopped_id).unwrap();
        assert_eq!(done_steps(&stopped), ["n1: restart"], "its last step was finished");
        for outside in ["../keys", "", "20261128T221530.123456Z/../../x"] {
            assert!(lines(&keys, outside).is_err(), "{outside}");
        }
    }

    #[test]
    fn old_journals_are_deleted() {
        let folder = tempfile::tempdir().unwrap();
        let directory = folder.path().join(RUNS);
        fs::create_dir(&directory).unwrap();
        let id = |n: usize| format!("20200101T000000.{n:06}Z");
        for n in 0..RUNS_KEPT + 5 {
            fs::write(directory.join(format!("{}.jsonl", id(n))), "").unwrap();
        }
        fs::write(directory.join("notes.txt"), "somebody's").unwrap();
        let journal = Journal::begin(folder.path(), "deploy", &[]).unwrap();
        let kept = ids(&directory).unwrap();
        assert_eq!(kept.len(), RUNS_KEPT);
        assert_eq!(kept.first(), Some(&id(6)));
        assert_eq!(kept.last(), Some(&journal.id));
        assert!(directory.join("notes.txt").exists());
    }
}
