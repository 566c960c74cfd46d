//! The event trace of a simulation. It can record everything, to compare two runs byte by byte, or
//! only a readable list of the last events, to explain a failure. Tracing is normally off for
//! speed, and a failing seed is rerun with tracing on.

use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_interface::command::show::event::{Columns, Moment};
use paxos_ssh_server::node::observe::recorder::Recorded;
use paxos_ssh_server::node::observe::story;
use std::collections::VecDeque;
use std::fmt::Write as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The number of most recent lines that a readable trace keeps.
const RECENT_LINES_MAX: usize = 400;

/// Set by `--notes`.
pub static PRINTS_NOTES: AtomicBool = AtomicBool::new(false);

/// The contents of a trace: all lines, or only the most recent lines.
enum Buffer {
    Full(String),
    Recent(VecDeque<String>),
}

/// A handle to a trace. Clones share the trace, so it survives a panic of the simulation.
#[derive(Clone, Default)]
pub struct Trace(Option<Arc<Mutex<Buffer>>>);

impl Trace {
    /// Keeps nothing.
    pub fn off() -> Trace {
        Trace(None)
    }

    /// Keeps every delivery, sync, decision and fault.
    pub fn full() -> Trace {
        Trace(Some(Arc::new(Mutex::new(Buffer::Full(String::new())))))
    }

    /// Keeps the most recent node events and injected faults, in chronological order.
    pub fn recent_events() -> Trace {
        Trace(Some(Arc::new(Mutex::new(Buffer::Recent(VecDeque::new())))))
    }

    /// Returns whether the simulator should copy the nodes' recorded events into this trace after
    /// each step.
    pub fn wants_node_events(&self) -> bool {
        self.0.as_ref().is_some_and(|buffer| matches!(*buffer.lock().unwrap(), Buffer::Recent(_)))
    }

    /// Returns whether every step is kept.
    pub fn wants_steps(&self) -> bool {
        self.0.as_ref().is_some_and(|buffer| matches!(*buffer.lock().unwrap(), Buffer::Full(_)))
    }

    /// Records an action of the simulator, such as a fault. With `--notes`, also prints it to
    /// standard error.
    pub fn add_line(&self, micros: u64, line: &str) {
        if PRINTS_NOTES.load(Ordering::Relaxed) {
            eprintln!("{micros:>9} {line}");
        }
        let Some(buffer) = &self.0 else { return };
        match &mut *buffer.lock().unwrap() {
            Buffer::Full(text) => {
                let _ = writeln!(text, "{micros:>9} {line}");
            }
            Buffer::Recent(lines) => {
                let time = Moment::since_epoch(Duration::from_micros(micros)).time_of_day();
                push_recent(lines, format!("{time} ---- {line}\n"));
            }
        }
    }

    /// Adds a node's recorded events to a readable trace.
    pub fn add_node_events(
        &self,
        micros: u64,
        machine: &str,
        recorded: &[Recorded],
        columns: Columns,
    ) {
        let Some(buffer) = &self.0 else { return };
        if let Buffer::Recent(lines) = &mut *buffer.lock().unwrap() {
            for recorded in recorded {
                // The event number is 0, because the readable format does not show it.
                let name = |id: NodeId| id.to_string();
                let mut event = story::to_event((0, recorded), machine, name);
                event.at = Moment::since_epoch(Duration::from_micros(micros));
                push_recent(lines, event.to_line(columns));
            }
        }
    }

    /// Returns the contents of the trace.
    pub fn text(&self) -> String {
        let Some(buffer) = &self.0 else { return String::new() };
        match &*buffer.lock().unwrap_or_else(std::sync::PoisonError::into_inner) {
            Buffer::Full(text) => text.clone(),
            Buffer::Recent(lines) => lines.iter().map(String::as_str).collect(),
        }
    }
}

fn push_recent(lines: &mut VecDeque<String>, line: String) {
    if lines.len() >= RECENT_LINES_MAX {
        lines.pop_front();
    }
    lines.push_back(line);
}
