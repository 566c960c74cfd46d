//! A pod as a [`Host`]: the agent in the container does what concerns the node's files, and the
//! kubelet what concerns its process.
//!
//! A node there is process 1 of its container, and everything in the container ends with it, the
//! agent too. So a restart is a signal to process 1, and waiting until an agent answers beside
//! another process.

use super::connect_error::ConnectError;
use super::remote::RemoteHost;
use super::remote_process::{Destination, RemoteProcess};
use crate::controller::host::agent::lifecycle::STOP_LIMIT;
use crate::controller::host::agent::look::last_lines;
use crate::controller::host::error::HostError;
use crate::controller::host::examine::{Examined, Unexamined};
use crate::controller::host::interface::{Host, unexpected};
use crate::controller::host::pod::{PROGRAM, Pod, SETTINGS};
use crate::controller::host::protocol::{Answer, Call};
use crate::controller::host::wait::{STOP_GRACE, heed_stop, poll_until};
use crate::controller::host::watch::Watched;
use crate::controller::host::{Halt, Halted, HostState, NodePaths};
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

/// How long the kubelet may take to start a container again. After several ends in a row it waits
/// for five minutes.
const NEXT_LIMIT: Duration = Duration::from_secs(330);

/// Between two looks at a pod: each starts a `kubectl`.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// How long the last lines of a log may take to arrive.
const LOGS_LIMIT: Duration = Duration::from_secs(30);

/// More lines are not asked for: some megabytes, as much as is read of a log file.
const LOG_LINES_MAX: usize = 50_000;

/// How much of the end of those lines is kept, however long they are: as much as of a log file.
const LOG_BYTES_MAX: usize = 4 << 20;

/// A pod that runs a node.
pub struct PodHost {
    pod: Pod,
    /// The agent in the container.
    agent: RemoteHost,
}

impl Host for PodHost {
    fn call(&self, call: Call) -> Result<Answer, HostError> {
        match call {
            Call::Halt(paths, Halt::Gently) => self.replace(&paths).map(Answer::Halted),
            Call::Halt(paths, Halt::AtOnce) => {
                let reason =
                    "the kernel protects the first process of a container from that signal";
                let hint = self.pod.to_command("delete --force --grace-period=0 pod");
                Err(HostError::new(&paths, "end it", reason, hint))
            }
            Call::Start(paths) => self.next(&paths, "start it", None).map(Answer::Pid),
            Call::LogTail(paths, lines) => {
                let lines = self.log_tail(lines);
                let lines = lines.map_err(|error| error.on_host(&paths, "read its log"));
                lines.map(Answer::Lines)
            }
            call => self.agent.call(call),
        }
    }

    fn receive_executable(&self, paths: &NodePaths, source: &Path) -> Result<(), HostError> {
        self.agent.receive_executable(paths, source)
    }

    fn examine(&self, paths: &NodePaths, source: &Path) -> Result<Examined, Unexamined> {
        self.agent.examine(paths, source)
    }
}

impl PodHost {
    /// Does not connect until the first call.
    pub(crate) fn new(pod: Pod, watched: Watched) -> PodHost {
        PodHost { agent: RemoteHost::new(Destination::Pod(pod.clone()), watched), pod }
    }

    fn look(&self, paths: &NodePaths) -> Result<HostState, HostError> {
        let call = Call::Find { paths: paths.clone(), executable: None, files: Vec::new() };
        match self.agent.call(call)? {
            Answer::Found(found) => Ok(*found),
            answer => Err(unexpected(paths, "look at the pod", &answer)),
        }
    }

    /// Stops the node, and waits until the kubelet has started its successor.
    fn replace(&self, paths: &NodePaths) -> Result<Halted, HostError> {
        let before = self.look(paths)?;
        let Some(pid) = before.running.or(before.waiting) else { return Ok(Halted::WasNotRunning) };
        // The agent ends with the node, mostly before it has answered. Whether the node ended is
        // seen by the next one.
        if let Ok(Answer::Halted(Halted::StillRunning(pid))) =
            self.agent.call(Call::Halt(paths.clone(), Halt::Gently))
        {
            return Ok(Halted::StillRunning(pid));
        }
        self.next(paths, "restart it", before.began).map(|_next| Halted::Stopped(pid))
    }

    /// Waits until the container runs with another process than the one that began then, and gives
    /// its pid.
    fn next(&self, paths: &NodePaths, what: &str, old: Option<u64>) -> Result<u32, HostError> {
        let failed = |reason: &str| {
            let hint = format!("see why: {}", self.pod.to_command("describe pod"));
            HostError::new(paths, what, reason, hint)
        };
        let (mut last, mut unchanged_since) = (String::new(), None);
        let look = || -> Result<Option<u32>, HostError> {
            heed_stop(STOP_GRACE).map_err(|stopped| failed(&stopped.message))?;
            self.agent.try_again();
            let found = match self.look(paths) {
                Ok(found) => found,
                // The container is about to end, or to start.
                Err(error) => {
                    (last, unchanged_since) = (error.reason, None);
                    return Ok(None);
                }
            };
            last = match found.running.or(found.waiting) {
                Some(pid) if old.is_none() || found.began != old => return Ok(Some(pid)),
                Some(_) => "the same process still runs".to_owned(),
                None => format!("its container does not run {PROGRAM} node --config {SETTINGS}"),
            };
            // The connection may have broken before the signal was sent.
            if unchanged_since.get_or_insert_with(Instant::now).elapsed() > STOP_LIMIT {
                Err(failed(&last))
            } else {
                Ok(None)
            }
        };
        let next = poll_until(NEXT_LIMIT, LOOK_EVERY, look)?;
        next.ok_or_else(|| {
            failed(&format!("no node runs in the pod after {} s: {last}", NEXT_LIMIT.as_secs()))
        })
    }

    /// The last lines of the container's output, which the kubelet keeps.
    fn log_tail(&self, lines: usize) -> Result<Vec<String>, ConnectError> {
        let words = self.pod.logs(lines.min(LOG_LINES_MAX));
        let mut kubectl = RemoteProcess::at_pod(&self.pod, &words)?;
        let read = kubectl.output.read_tail(LOG_BYTES_MAX, Instant::now() + LOGS_LIMIT);
        let read = read.and_then(|text| last_lines(text, lines));
        let read = read.map_err(|error| kubectl.explain(&error))?;
        if kubectl.child.must_have_succeeded().is_ok() {
            Ok(read)
        } else {
            Err(kubectl.explain(&io::ErrorKind::UnexpectedEof.into()))
        }
    }
}
