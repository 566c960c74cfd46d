//! Implements [`Host`] for a Kubernetes pod.
//!
//! The agent, a helper process started with `kubectl exec`, manages the node's files. The kubelet
//! manages the node's process.
//!
//! The node is pid 1 of its container, so the agent is killed when the node exits. To restart the
//! node, the controller signals pid 1 and then reconnects until it finds a new node process.

use super::connect_error::ConnectError;
use super::remote::RemoteHost;
use super::remote_process::{Destination, RemoteProcess};
use crate::host::agent::inspect::last_lines;
use crate::host::agent::lifecycle::STOP_LIMIT;
use crate::host::error::HostError;
use crate::host::examine::{Examined, Unexamined};
use crate::host::interface::{Host, unexpected};
use crate::host::pod::{PROGRAM, Pod, SETTINGS};
use crate::host::protocol::{Answer, Call};
use crate::host::service::Service;
use crate::host::wait::{STOP_GRACE, check_stop_signal, poll_until};
use crate::host::watch::Watched;
use crate::host::{Halt, Halted, HostState, NodePaths};
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

/// How long to wait for the kubelet to restart a container. This is slightly more than five
/// minutes, which is how long the kubelet delays the restart of a container that has exited
/// repeatedly.
const RESTART_TIMEOUT: Duration = Duration::from_secs(330);

/// The interval for polling a pod. It is fairly long because each poll may start `kubectl`.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The timeout for `kubectl logs`.
const LOGS_TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum number of log lines to request from `kubectl logs`. This many lines take a few
/// megabytes, which is similar to `LOG_BYTES_MAX`.
const LOG_LINES_MAX: usize = 50_000;

/// The number of bytes to keep from the end of the log output. The same limit applies when the
/// controller reads the log file of a node that is not in a pod.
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
            Call::Halt(paths, Halt::Gently) => self.restart(&paths).map(Answer::Halted),
            Call::Halt(paths, Halt::AtOnce) => {
                let reason =
                    "the kernel protects the first process of a container from that signal";
                let hint = self.pod.to_command("delete --force --grace-period=0 pod");
                Err(HostError::new(&paths, "kill it", reason, hint))
            }
            Call::Start(paths) => self.wait_for_node(&paths, "start it", None).map(Answer::Pid),
            Call::LogTail(paths, lines) => {
                let lines = self.log_tail(lines);
                let lines = lines.map_err(|error| error.on_host(&paths, "read its log"));
                lines.map(Answer::Lines)
            }
            call => self.agent.call(call),
        }
    }

    fn upload(&self, service: Service<'_>, source: &Path) -> Result<(), HostError> {
        self.agent.upload(service, source)
    }

    fn examine(&self, paths: &NodePaths, source: &Path) -> Result<Examined, Unexamined> {
        self.agent.examine(paths, source)
    }
}

impl PodHost {
    /// Creates the host. It does not connect until the first call.
    pub(crate) fn new(pod: Pod, watched: Watched) -> PodHost {
        PodHost { agent: RemoteHost::new(Destination::Pod(pod.clone()), watched, Vec::new()), pod }
    }

    fn inspect(&self, paths: &NodePaths) -> Result<HostState, HostError> {
        let call = Call::Find { paths: paths.clone(), executable: None, files: Vec::new() };
        match self.agent.call(call)? {
            Answer::Found(found) => Ok(*found),
            response => Err(unexpected(&paths.node, "inspect the pod", &response)),
        }
    }

    /// Stops the node, and waits until the kubelet has restarted it.
    fn restart(&self, paths: &NodePaths) -> Result<Halted, HostError> {
        let before = self.inspect(paths)?;
        let Some(pid) = before.running.or(before.waiting) else { return Ok(Halted::WasNotRunning) };
        // Ignore errors, because the agent is usually killed with the node before it can respond.
        // The wait below checks whether the node has really restarted.
        if let Ok(Answer::Halted(Halted::StillRunning(pid))) =
            self.agent.call(Call::Halt(paths.clone(), Halt::Gently))
        {
            return Ok(Halted::StillRunning(pid));
        }
        self.wait_for_node(paths, "restart it", before.began).map(|_next| Halted::Stopped(pid))
    }

    /// Waits until the container runs a new node process, and returns its pid. `old` is the start
    /// time of the previous process, if there was one. The pid cannot distinguish the two
    /// processes, because it is always 1.
    fn wait_for_node(
        &self,
        paths: &NodePaths,
        what: &str,
        old: Option<u64>,
    ) -> Result<u32, HostError> {
        let failed = |reason: &str| {
            let hint = format!("see why: {}", self.pod.to_command("describe pod"));
            HostError::new(paths, what, reason, hint)
        };
        // What the last poll found. The error message shows it if the wait times out.
        let mut last = String::new();
        // The time since which the container has been reachable without a new node.
        let mut unchanged_since = None;
        let poll = || -> Result<Option<u32>, HostError> {
            check_stop_signal(STOP_GRACE).map_err(|stopped| failed(&stopped.message))?;
            self.agent.try_again();
            let found = match self.inspect(paths) {
                Ok(found) => found,
                // The container is stopping or has not started yet.
                Err(error) => {
                    last = error.reason;
                    unchanged_since = None;
                    return Ok(None);
                }
            };
            last = match found.running.or(found.waiting) {
                Some(pid) if old.is_none() || found.began != old => return Ok(Some(pid)),
                Some(_) => "the old process is still running".to_owned(),
                None => format!("its container does not run {PROGRAM} node --config {SETTINGS}"),
            };
            // Give up if the container stays reachable but no new node process appears. For
            // example, the stop request may have been lost, so that the old node keeps running.
            if unchanged_since.get_or_insert_with(Instant::now).elapsed() > STOP_LIMIT {
                Err(failed(&last))
            } else {
                Ok(None)
            }
        };
        let next = poll_until(RESTART_TIMEOUT, POLL_INTERVAL, poll)?;
        next.ok_or_else(|| {
            failed(&format!(
                "no node is running in the pod after {}: {last}",
                paxos_ssh_interface::advice::rounded(RESTART_TIMEOUT)
            ))
        })
    }

    /// Returns the last lines of the container's output, using `kubectl logs`.
    fn log_tail(&self, lines: usize) -> Result<Vec<String>, ConnectError> {
        let args = self.pod.logs(lines.min(LOG_LINES_MAX));
        let mut kubectl = RemoteProcess::at_pod(&self.pod, &args)?;
        let read = kubectl.output.read_tail(LOG_BYTES_MAX, Instant::now() + LOGS_TIMEOUT);
        let read = read.and_then(|text| last_lines(text, lines));
        let read = read.map_err(|error| kubectl.explain(&error))?;
        if kubectl.child.must_have_succeeded().is_ok() {
            Ok(read)
        } else {
            Err(kubectl.explain(&io::ErrorKind::UnexpectedEof.into()))
        }
    }
}
