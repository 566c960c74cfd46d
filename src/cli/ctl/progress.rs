//! Reports the progress of a run, which is a `paxos-ctl` operation that consists of steps.
//!
//! * On a terminal, a [live display](crate::progress_view) shows the work in progress. Each
//!   finished step is printed above the display, with its duration.
//! * Without a terminal, one line is printed at the start of each step.
//! * With `-o json`, one event is printed per line: at the start and end of each step, and
//!   periodically while a binary is uploaded. The last line is the result or the error.
//!
//! The state is global, because all threads share one standard output and one terminal. Only one
//! run is reported at a time. Printing is synchronous, so the run pauses if its output goes to a
//! pipe that is full.

use crate::output;
use crate::progress_view::{self, LiveDisplay};
use paxos_ssh_controller::facts::journal::{format_seconds, is_last_step_done};
use paxos_ssh_controller::host::watch::Watch;
use paxos_ssh_interface::command::words::request::Format;
use paxos_ssh_interface::wire::error::Failure;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// The minimum interval between two progress events for one upload. It is short enough to drive a
/// progress bar.
const UPLOAD_EVENT_INTERVAL: Duration = Duration::from_millis(250);

/// The run whose progress is currently being reported.
static RUN: Mutex<Option<ShownRun>> = Mutex::new(None);

/// Whether JSON progress events have been printed.
static EVENTS: AtomicBool = AtomicBool::new(false);

fn run() -> MutexGuard<'static, Option<ShownRun>> {
    RUN.lock().expect("no holder of this lock panics")
}

/// How the current step ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum StepEnd {
    /// The step succeeded.
    Done,
    /// The step failed.
    Failed,
}

impl StepEnd {
    /// Derives the outcome of the last step from the run's result.
    pub(crate) fn of<T>(result: &Result<T, Failure>) -> StepEnd {
        if is_last_step_done(result.as_ref().err()) { StepEnd::Done } else { StepEnd::Failed }
    }
}

/// A handle for reporting the steps of a run. Dropping it stops the reporting.
pub(crate) struct RunProgress;

impl RunProgress {
    /// Starts reporting a run. `id` is the run's journal ID, and `nodes` lists the cluster's node
    /// names.
    pub(crate) fn begin(format: Format, id: Option<&str>, nodes: Vec<String>) -> RunProgress {
        let mode = match format {
            Format::Json => {
                EVENTS.store(true, Ordering::Relaxed);
                OutputMode::Events
            }
            Format::Table if progress_view::is_wanted() => {
                OutputMode::Live(Box::new(LiveDisplay::on_terminal(&nodes)))
            }
            Format::Table => OutputMode::Lines,
        };
        let id = id.map(str::to_owned);
        *run() = Some(ShownRun { id, nodes, mode, step: None, reported: BTreeMap::new() });
        RunProgress
    }

    /// Marks the previous step as done and starts a new step.
    pub(crate) fn step(&mut self, what: &str) {
        if let Some(run) = run().as_mut() {
            run.end(StepEnd::Done);
            run.begin(what);
        }
    }

    /// Ends the run and its current step.
    pub(crate) fn end(self, ended: StepEnd) {
        if let Some(run) = run().as_mut() {
            run.end(ended);
        }
    }
}

impl Drop for RunProgress {
    fn drop(&mut self) {
        *run() = None;
    }
}

/// Prints an `interrupted` event if the output format is JSON.
pub(crate) fn interrupted(signal: &str) {
    if let Some(ShownRun { mode: OutputMode::Events, id, .. }) = run().as_ref() {
        event(&json!({"event": "interrupted", "run": id, "signal": signal}));
    }
}

/// Adds `"event": "done"` to the final JSON result if progress events preceded it.
pub(crate) fn final_result(mut final_result: Value) -> Value {
    if EVENTS.load(Ordering::Relaxed) {
        final_result["event"] = json!("done");
    }
    final_result
}

fn event(event: &Value) {
    // Continue the run even if the reader has closed the pipe.
    let _unread = output::stdout(format!("{event}\n").as_bytes());
}

enum OutputMode {
    Lines,
    Events,
    Live(Box<LiveDisplay>),
}

struct OpenStep {
    node: Option<String>,
    what: String,
    begun: Instant,
}

struct ShownRun {
    id: Option<String>,
    nodes: Vec<String>,
    mode: OutputMode,
    step: Option<OpenStep>,
    /// When the progress of each node's upload was last reported.
    reported: BTreeMap<String, Instant>,
}

impl ShownRun {
    /// Splits a step of the form `NODE: ACTION` into the node name and the action. Other steps have
    /// no node.
    fn split<'a>(&self, step: &'a str) -> (Option<&'a str>, &'a str) {
        match step.split_once(": ") {
            Some((node, what)) if self.nodes.iter().any(|known| known == node) => {
                (Some(node), what)
            }
            _ => (None, step),
        }
    }

    fn begin(&mut self, step: &str) {
        let (node, what) = self.split(step);
        let begun = Instant::now();
        match &mut self.mode {
            OutputMode::Lines => _ = output::stdout(format!("- {step}\n").as_bytes()),
            OutputMode::Events => event(&step_event(self.id.as_deref(), node, what, "begun")),
            OutputMode::Live(display) => display.step(node, what),
        }
        self.step = Some(OpenStep { node: node.map(str::to_owned), what: what.to_owned(), begun });
        self.reported.clear();
    }

    fn end(&mut self, ended: StepEnd) {
        let Some(OpenStep { node, what, begun }) = self.step.take() else { return };
        let seconds = begun.elapsed().as_secs_f64();
        match &mut self.mode {
            OutputMode::Lines => {}
            OutputMode::Events => {
                let state = match ended {
                    StepEnd::Done => "done",
                    StepEnd::Failed => "failed",
                };
                let mut reported = step_event(self.id.as_deref(), node.as_deref(), &what, state);
                reported["seconds"] = json!(seconds);
                event(&reported);
            }
            OutputMode::Live(display) => {
                display.clear();
                let node = node.map_or(String::new(), |node| format!("{node}: "));
                let failed = if ended == StepEnd::Failed { "failed after " } else { "" };
                let line = format!("- {node}{what} ({failed}{})\n", format_seconds(seconds));
                let _unread = output::stdout(line.as_bytes());
            }
        }
    }

    fn sent(&mut self, node: &str, sent: u64, total: u64) {
        match &mut self.mode {
            OutputMode::Lines => {}
            OutputMode::Live(display) => display.sent(node, sent, total),
            OutputMode::Events => {
                let last = self.reported.get(node);
                if sent < total && last.is_some_and(|last| last.elapsed() < UPLOAD_EVENT_INTERVAL) {
                    return;
                }
                self.reported.insert(node.to_owned(), Instant::now());
                event(&json!({"event": "bytes", "host": node, "sent": sent, "total": total}));
            }
        }
    }
}

fn step_event(run: Option<&str>, node: Option<&str>, what: &str, state: &str) -> Value {
    json!({"event": "step", "run": run, "host": node, "step": what, "state": state})
}

/// Forwards the activity on each host to the progress report.
pub(crate) struct HostProgress;

impl Watch for HostProgress {
    fn begins(&self, node: &str, what: &str) {
        if let Some(ShownRun { mode: OutputMode::Live(display), .. }) = run().as_mut() {
            display.begins(node, what);
        }
    }

    fn ends(&self, node: &str) {
        if let Some(ShownRun { mode: OutputMode::Live(display), .. }) = run().as_mut() {
            display.ends(node);
        }
    }

    fn sent(&self, node: &str, sent: u64, total: u64) {
        if let Some(run) = run().as_mut() {
            run.sent(node, sent, total);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_with_and_without_a_node_are_distinguished() {
        let nodes = ["n1", "n2"].map(str::to_owned).into();
        let mode = OutputMode::Lines;
        let reported = BTreeMap::new();
        let run = ShownRun { id: None, nodes, mode, step: None, reported };
        assert_eq!(run.split("n2: install executable: x"), (Some("n2"), "install executable: x"));
        for step in ["left out: n1: cannot log in", "n3: start", "copy the binary to n1", ""] {
            assert_eq!(run.split(step), (None, step));
        }
    }
}
