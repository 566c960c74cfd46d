//! Reads the logs of sidecars through their hosts, for `paxos-ctl logs`.

use crate::facts::cluster::Cluster;
use crate::facts::sidecars::Sidecar;
use crate::host::interface::Host;
use crate::host::sidecar::call::{SidecarState, Task};
use crate::keys::ClusterKeys;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::sync::Arc;
use std::time::Duration;

/// How often a log that is being followed is read.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// How many lines each of those reads returns.
const WINDOW_LINES: usize = 1000;

/// The log of one sidecar.
#[derive(Clone)]
pub struct SidecarLog {
    pub sidecar: Sidecar,
    keys: Option<Arc<ClusterKeys>>,
    host: Arc<dyn Host>,
}

/// An event of a log that is being followed.
pub(super) enum Followed {
    Line(String),
    /// Some lines are missing, or will arrive late.
    Trouble(String),
}

/// Why a sidecar's log could not be read.
pub(super) struct ReadError {
    failure: Failure,
    /// Whether reading cannot succeed until the operator deploys or upgrades the sidecar.
    is_permanent: bool,
}

impl SidecarLog {
    pub fn of(cluster: &Cluster, sidecars: Vec<Sidecar>) -> Vec<SidecarLog> {
        let keys = cluster.open_keys().ok().flatten().map(Arc::new);
        let log = |sidecar| SidecarLog { sidecar, keys: keys.clone(), host: cluster.host.clone() };
        sidecars.into_iter().map(log).collect()
    }

    pub fn last_lines(&self, lines: usize) -> Result<Vec<String>, Failure> {
        self.read(lines).map_err(|error| error.failure)
    }

    fn execute(&self, task: Task) -> Result<SidecarState, Failure> {
        self.sidecar.execute_on(&*self.host, self.keys.as_deref(), task)
    }

    fn read(&self, lines: usize) -> Result<Vec<String>, ReadError> {
        let failure = match self.execute(Task::Log(lines)) {
            Ok(found) => return Ok(found.log),
            Err(failure) => failure,
        };
        let (reason, hint) = match self.execute(Task::Look(None)) {
            Ok(found) if found.settings.is_none() => {
                ("is not installed", ctl_hint!("install it: {}", "deploy"))
            }
            Ok(found) if !found.supports_log => {
                ("is too old to send its log", ctl_hint!("upgrade it: {}", "upgrade"))
            }
            _ => return Err(ReadError { failure, is_permanent: false }),
        };
        let message = format!("{} {reason}", self.sidecar.key_name());
        Err(ReadError { failure: Failure::new(Code::NotFound, message, hint), is_permanent: true })
    }

    /// Reads the end of the log for [`SidecarLog::follow`]. The first call logs in to the host.
    pub(super) fn read_window(&self, lines: usize) -> Result<Vec<String>, ReadError> {
        self.read(lines.max(WINDOW_LINES))
    }

    /// Passes the last `lines` lines to `send`, and then each new line, until `send` returns false
    /// or an error is permanent. `window` is the first result of [`SidecarLog::read_window`].
    #[expect(clippy::disallowed_methods, reason = "the agent only responds to requests")]
    pub(super) fn follow(
        &self,
        lines: usize,
        mut window: Result<Vec<String>, ReadError>,
        mut send: impl FnMut(Followed) -> bool,
    ) {
        let mut before: Option<Vec<String>> = None;
        let mut is_outage_reported = false;
        loop {
            let mut events = Vec::new();
            match window {
                Ok(now) => {
                    let shown = match &before {
                        Some(before) => overlap(before, &now),
                        None => now.len().saturating_sub(lines),
                    };
                    if before.is_some() && shown == 0 && now.len() >= WINDOW_LINES {
                        let name = self.sidecar.key_name();
                        events.push(Followed::Trouble(format!("{name}: lines were skipped")));
                    }
                    events.extend(now[shown..].iter().cloned().map(Followed::Line));
                    before = Some(now);
                    is_outage_reported = false;
                }
                Err(ReadError { failure, is_permanent: true }) => {
                    send(Followed::Trouble(format!("{}; {}", failure.message, failure.hint)));
                    return;
                }
                Err(ReadError { failure, .. }) if !is_outage_reported => {
                    events.push(Followed::Trouble(format!("{}; retrying", failure.message)));
                    is_outage_reported = true;
                }
                Err(_) => {}
            }
            if !events.into_iter().all(&mut send) {
                return;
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
