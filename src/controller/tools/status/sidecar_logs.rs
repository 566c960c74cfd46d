//! Reads the logs of sidecars through their hosts, for `paxos-ctl logs`.

use super::logs::{Body, NodeLine, Shown, time_of};
use crate::facts::cluster::Cluster;
use crate::facts::sidecars::Sidecar;
use crate::host::interface::Host;
use crate::host::sidecar::call::{SidecarState, Task};
use crate::host::wait::in_parallel;
use crate::keys::ClusterKeys;
use paxos_ssh_interface::command::show::event::Moment;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::Sender;

/// How often a log that is being followed is read.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// How many lines are requested from the end of a followed log on each read. More are requested if
/// the user asked for more.
const WINDOW_LINES: usize = 1000;

/// The log of one sidecar.
#[derive(Clone)]
pub struct SidecarLog {
    pub sidecar: Sidecar,
    keys: Option<Arc<ClusterKeys>>,
    host: Arc<dyn Host>,
}

/// Follows the logs in the background, and logs in to only a few hosts at a time. The threads are
/// never joined, so that Ctrl-C ends the command even while a thread is waiting for an unresponsive
/// host.
pub(super) fn follow_all(logs: Vec<SidecarLog>, lines: usize, queue: Sender<Shown>) {
    let start = move |log: &SidecarLog| {
        // The first read logs in to the host.
        let window = log.read_window(lines);
        let log = log.clone();
        let queue = queue.clone();
        std::thread::spawn(move || log.follow(lines, window, &queue));
    };
    std::thread::spawn(move || in_parallel(&logs, start));
}

impl SidecarLog {
    pub fn of(cluster: &Cluster, sidecars: Vec<Sidecar>) -> Vec<SidecarLog> {
        let keys = cluster.open_keys().ok().flatten().map(Arc::new);
        let log = |sidecar| SidecarLog { sidecar, keys: keys.clone(), host: cluster.host.clone() };
        sidecars.into_iter().map(log).collect()
    }

    fn execute(&self, task: Task) -> Result<SidecarState, Failure> {
        self.sidecar.execute_on(&*self.host, self.keys.as_deref(), task)
    }

    /// Returns the end of the log. Fails with [`Code::NotFound`] if reading cannot succeed until
    /// the operator deploys the sidecar.
    pub fn last_lines(&self, lines: usize) -> Result<Vec<String>, Failure> {
        let failure = match self.execute(Task::Log(lines)) {
            Ok(found) => return Ok(found.log),
            Err(failure) => failure,
        };
        if !self.execute(Task::Look(None)).is_ok_and(|found| found.settings.is_none()) {
            return Err(failure);
        }
        let message = format!("{} is not installed", self.sidecar.key_name());
        Err(Failure::new(Code::NotFound, message, ctl_hint!("install it: {}", "deploy")))
    }

    fn read_window(&self, lines: usize) -> Result<Vec<String>, Failure> {
        self.last_lines(lines.max(WINDOW_LINES))
    }

    /// Sends the last `lines` lines to `queue`, and then each new line, until the queue is closed
    /// or an error is permanent. `window` is the first result of [`SidecarLog::read_window`].
    #[expect(clippy::disallowed_methods, reason = "the agent only responds to requests")]
    fn follow(
        &self,
        lines: usize,
        mut window: Result<Vec<String>, Failure>,
        queue: &Sender<Shown>,
    ) {
        let node = self.sidecar.key_name();
        let send = |shown| _ = queue.blocking_send(shown);
        let mut at = Moment::default();
        let mut before: Option<Vec<String>> = None;
        let mut is_outage_reported = false;
        while !queue.is_closed() {
            match window {
                Ok(now) => {
                    let shown = match &before {
                        Some(before) => overlap(before, &now),
                        None => now.len().saturating_sub(lines),
                    };
                    if before.is_some() && shown == 0 && now.len() >= WINDOW_LINES {
                        send(Shown::ConnectError(format!("{node}: lines were skipped")));
                    }
                    for text in &now[shown..] {
                        // A line without a timestamp inherits the previous timestamp.
                        at = time_of(text).unwrap_or(at);
                        let body = Body::Line(text.clone());
                        send(Shown::Line(NodeLine { at, node: node.clone(), body }));
                    }
                    before = Some(now);
                    is_outage_reported = false;
                }
                Err(failure) if failure.code == Code::NotFound => {
                    send(Shown::ConnectError(format!("{}; {}", failure.message, failure.hint)));
                    return;
                }
                Err(failure) if !is_outage_reported => {
                    send(Shown::ConnectError(format!("{}; retrying", failure.message)));
                    is_outage_reported = true;
                }
                Err(_) => {}
            }
            std::thread::sleep(POLL_INTERVAL);
            window = self.read_window(lines);
        }
    }
}

/// Returns how many lines at the start of `now` repeat the end of `before`.
fn overlap(before: &[String], now: &[String]) -> usize {
    let repeats = |count: &usize| now.starts_with(&before[before.len() - count..]);
    (1..=before.len()).rev().find(repeats).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_lines_after_the_previous_read_are_new() {
        let lines = |text: &str| Vec::from_iter(text.chars().map(String::from));
        for (before, now, shown) in
            [("", "ab", 0), ("ab", "ab", 2), ("ab", "abb", 2), ("abc", "cde", 1), ("ab", "x", 0)]
        {
            assert_eq!(overlap(&lines(before), &lines(now)), shown, "{before} {now}");
        }
    }
}
