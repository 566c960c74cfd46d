//! Merges the nodes' log lines or protocol events by time, for `paxos-ctl logs -f` and
//! `--protocol`.
//!
//! Each node streams JSON lines over SSH into a shared bounded queue. In follow mode, lines are
//! buffered briefly so that late arrivals can be sorted in, and lost connections are retried
//! indefinitely. The order is based on the nodes' wall clocks, and is used only for display.

use super::sidecar_logs::{self, SidecarLog};
use crate::desired::NodeSpec;
use crate::facts::cluster::Cluster;
use crate::facts::observe::client::{Contact, QUERY_TIMEOUT};
use crate::facts::placement::homes::must_be_here;
use crate::host::NodePaths;
use paxos_ssh_client::endpoint::{ChannelEvent, NodeEndpoint};
use paxos_ssh_interface::command::show::event::{Moment, ProtocolEvent};
use paxos_ssh_interface::command::words::logs::LOG_LINES_MAX;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

/// How long a line is buffered before it is printed, in case lines with earlier timestamps still
/// arrive from other nodes. This is longer than the interval at which a node checks its log for new
/// lines to send.
const REORDER_DELAY: Duration = Duration::from_millis(300);

/// How often the reorder buffer is checked for lines to print.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Capacity of the reorder buffer. Beyond it, the oldest lines are printed early.
const HELD_MAX: usize = 65_536;

/// Capacity of the shared queue. A full queue applies backpressure to the nodes.
const QUEUE_LINES: usize = 1024;

/// Delay before reconnecting to a node.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The longest line that is accepted from a node.
const LINE_BYTES_MAX: usize = 1 << 20;

/// What to show.
#[derive(Debug, Clone, Copy)]
pub struct LogRequest {
    /// How many of each node's last lines to show.
    pub lines: usize,
    /// Whether to show protocol events instead of log lines.
    pub protocol: bool,
    /// Whether to keep streaming new lines.
    pub follow: bool,
}

/// The content of one line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Body {
    Line(String),
    Event(Box<ProtocolEvent>),
}

/// A line of one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeLine {
    /// The timestamp, from the node's wall clock.
    pub at: Moment,
    pub node: String,
    pub body: Body,
}

/// An item of the output.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Shown {
    Line(NodeLine),
    /// A message that a node's log could not be read.
    ConnectError(String),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogsEnd {
    Done,
    /// The caller wanted no more lines.
    Unread,
    /// The user pressed Ctrl-C.
    Interrupted,
}

/// Returns the last lines of each node's log. Fails if a log is unreadable or all logs are empty.
pub fn last_lines(
    cluster: &Cluster,
    nodes: &[&NodeSpec],
    lines: usize,
) -> Result<Vec<(String, Vec<String>)>, Failure> {
    let read = |node: &&NodeSpec| {
        Ok((node.name.clone(), cluster.host.log_tail(&NodePaths::of(node), lines)?))
    };
    let logs = nodes.iter().map(read).collect::<Result<Vec<_>, Failure>>()?;
    if nodes.is_empty() || logs.iter().any(|(_, lines)| !lines.is_empty()) {
        return Ok(logs);
    }
    must_be_here(cluster, nodes)?;
    let names = logs.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>();
    let message = format!("there is no log yet for {}", names.join(", "));
    let hint = ctl_hint!("deploy the nodes first; {} shows what that would do", "plan");
    Err(Failure::new(Code::NotFound, message, hint))
}

/// Passes the lines of `nodes` to `show` in time order, until `show` returns false. In follow mode,
/// the lines of `sidecars` are merged in. Fails if no node's log can be read.
pub fn merged_logs(
    cluster: &Cluster,
    nodes: &[&NodeSpec],
    sidecars: &[SidecarLog],
    request: LogRequest,
    show: &mut dyn FnMut(Shown) -> bool,
) -> Result<LogsEnd, Failure> {
    let node_client = cluster.node_client()?;
    let (sender, queue) = mpsc::channel(QUEUE_LINES);
    let source = |node: &&NodeSpec| Source {
        endpoint: node_client.endpoint(&Contact::of(node)),
        node: node.name.clone(),
        request,
        queue: sender.clone(),
        seen: LastShown::default(),
        skip: Skip::Nothing,
        is_outage_reported: false,
    };
    let sources: Vec<Source> = nodes.iter().map(source).collect();
    if request.follow {
        sidecar_logs::follow_all(sidecars.to_vec(), request.lines, sender.clone());
    }
    drop(sender);
    let count = sources.len();
    node_client.run(async move {
        let reading = futures::future::join_all(sources.into_iter().map(Source::run));
        let mut reading = std::pin::pin!(reading);
        let mut showing = std::pin::pin!(merge(queue, request.follow, show));
        let mut interrupted = std::pin::pin!(tokio::signal::ctrl_c());
        crate::ctrl_c::listen();
        let mut failures = Vec::new();
        let mut is_read = false;
        loop {
            tokio::select! {
                read = &mut reading, if !is_read => {
                    is_read = true;
                    failures = read.into_iter().flatten().collect();
                }
                ended = &mut showing => {
                    let all_failed = is_read && count > 0 && failures.len() == count;
                    return if all_failed { Err(all_failed_error(&failures)) } else { Ok(ended) };
                }
                _ = &mut interrupted => return Ok(LogsEnd::Interrupted),
            }
        }
    })
}

fn all_failed_error(failures: &[String]) -> Failure {
    let message = format!("cannot query any node: {}", failures.join("; "));
    let hint = ctl_hint!("see {}; start the stopped nodes: {}", "status", "start");
    Failure::new(Code::NoQuorum, message, hint)
}

/// How much of a node's log has been shown.
#[derive(Debug, Clone, Default)]
struct LastShown {
    newest: Option<Moment>,
    /// The last line that had a timestamp.
    last: Option<Body>,
    /// The number of lines without a timestamp, such as panic output, that were shown after `last`.
    untimed: usize,
}

impl LastShown {
    fn record(&mut self, timestamp: Option<Moment>, body: &Body) {
        match timestamp {
            Some(_) => {
                self.last = Some(body.clone());
                self.untimed = 0;
            }
            None => self.untimed += 1,
        }
        self.newest = self.newest.max(timestamp);
    }

    /// Returns whether the line `body` is newer than every line shown so far. A protocol event is
    /// also newer if its sequence number is higher than that of the last event shown.
    fn is_older_than(&self, timestamp: Option<Moment>, body: &Body) -> bool {
        let by_number = match (&self.last, body) {
            (Some(Body::Event(last)), Body::Event(event)) => event.seq > last.seq,
            _ => false,
        };
        timestamp > self.newest || by_number
    }
}

/// Which lines to skip after a reconnect, when the node resends the end of its log. Lines that have
/// already been shown are skipped. Lines logged during the outage are kept, because they may
/// explain why the node crashed.
#[derive(Debug)]
enum Skip {
    /// Skip up to and including this position.
    Until(LastShown),
    /// Skip this many lines without a timestamp.
    Untimed(usize),
    Nothing,
}

impl Skip {
    /// Returns whether to skip a line. Skipping ends at the first new line.
    fn skips(&mut self, timestamp: Option<Moment>, body: &Body) -> bool {
        match self {
            Skip::Nothing => return false,
            Skip::Untimed(left) if timestamp.is_none() && *left > 0 => {
                *left -= 1;
                return true;
            }
            Skip::Untimed(_) => {}
            Skip::Until(seen) if seen.is_older_than(timestamp, body) => {}
            Skip::Until(seen) => {
                if seen.last.as_ref() == Some(body) {
                    *self = Skip::Untimed(seen.untimed);
                }
                return true;
            }
        }
        *self = Skip::Nothing;
        false
    }
}

/// Reads one node's log.
struct Source {
    endpoint: NodeEndpoint,
    node: String,
    request: LogRequest,
    queue: mpsc::Sender<Shown>,
    /// The position reached so far, used to drop duplicates after a reconnect.
    seen: LastShown,
    skip: Skip,
    /// Whether the current outage has already been reported.
    is_outage_reported: bool,
}

impl Source {
    /// Reads or follows the log. Returns the error message if that failed.
    async fn run(mut self) -> Option<String> {
        loop {
            let trouble = match self.read().await {
                Ok(()) if !self.request.follow => return None,
                Ok(()) => "it closed the connection".to_owned(),
                Err(reason) => reason,
            };
            let trouble = if self.request.follow {
                let what = format!("{}: the log stream was interrupted ({trouble})", self.node);
                ctl_hint!("{what}; retrying every second; see {}", "status")
            } else {
                format!("{}: {trouble}", self.node)
            };
            if !std::mem::replace(&mut self.is_outage_reported, true) {
                let _ = self.queue.send(Shown::ConnectError(trouble.clone())).await;
            }
            if !self.request.follow || self.queue.is_closed() {
                return Some(trouble);
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    fn command(&self) -> String {
        let LogRequest { lines, protocol, follow } = self.request;
        // After a reconnect, request as many past lines as possible, to include those that the node
        // logged while it was unreachable.
        let lines = if self.seen.last.is_some() { LOG_LINES_MAX } else { lines };
        let protocol = if protocol { " --protocol" } else { "" };
        let follow = if follow { " --follow" } else { "" };
        format!("paxos logs --lines {lines}{protocol}{follow} -o json --timeout 30s")
    }

    async fn read(&mut self) -> Result<(), String> {
        let limit = self.endpoint.with_start_time(QUERY_TIMEOUT);
        let stream = self.endpoint.ask(self.command().as_bytes(), limit).await;
        let stream = stream.map_err(|error| error.to_string())?;
        let mut input = stream.input;
        let mut output = stream.output;
        // If the connection is already closed, the read below reports it.
        let _ = input.end().await;
        let mut buffer = Vec::new();
        let mut stderr = Vec::new();
        self.skip = match self.seen.last {
            Some(_) => Skip::Until(self.seen.clone()),
            None => Skip::Nothing,
        };
        loop {
            match output.next().await {
                ChannelEvent::Stdout(bytes) => {
                    buffer.extend_from_slice(&bytes);
                    self.forward(&mut buffer).await?;
                }
                ChannelEvent::Stderr(bytes) if stderr.len() < LINE_BYTES_MAX => {
                    stderr.extend_from_slice(&bytes);
                }
                ChannelEvent::Stderr(_) => {}
                ChannelEvent::Exit(0) => return Ok(()),
                ChannelEvent::Exit(_) => {
                    let text = if buffer.is_empty() { &stderr } else { &buffer };
                    return Err(String::from_utf8_lossy(text).trim().to_owned());
                }
                ChannelEvent::Closed(reason) => return Err(reason),
            }
        }
    }

    /// Moves the complete lines in `buffer` to the queue, skipping duplicates.
    async fn forward(&mut self, buffer: &mut Vec<u8>) -> Result<(), String> {
        let Some(end) = buffer.iter().rposition(|&byte| byte == b'\n') else {
            return if buffer.len() > LINE_BYTES_MAX {
                Err(format!("it sent a line of more than {LINE_BYTES_MAX} bytes"))
            } else {
                Ok(())
            };
        };
        let lines: Vec<u8> = buffer.drain(..=end).collect();
        for line in lines.split(|&byte| byte == b'\n').filter(|line| !line.is_empty()) {
            let (timestamp, body) = parse_line(line)?;
            self.is_outage_reported = false;
            if self.skip.skips(timestamp, &body) {
                continue;
            }
            // A line without a timestamp inherits the previous timestamp.
            let at = timestamp.or(self.seen.newest).unwrap_or_default();
            self.seen.record(timestamp, &body);
            let line = NodeLine { at, node: self.node.clone(), body };
            if self.queue.send(Shown::Line(line)).await.is_err() {
                return Ok(());
            }
        }
        Ok(())
    }
}

/// Parses a JSON line from a node into an event or a log line, with its timestamp if present.
fn parse_line(line: &[u8]) -> Result<(Option<Moment>, Body), String> {
    if let Ok(event) = serde_json::from_slice::<ProtocolEvent>(line) {
        return Ok((Some(event.at), Body::Event(Box::new(event))));
    }
    let invalid = || {
        let invalid = String::from_utf8_lossy(&line[..line.len().min(300)]).into_owned();
        format!("its response is not a log: {invalid}")
    };
    let value: serde_json::Value = serde_json::from_slice(line).map_err(|_| invalid())?;
    if let Some(message) = value["error"]["message"].as_str() {
        return Err(message.to_owned());
    }
    let text = value["line"].as_str().ok_or_else(invalid)?;
    Ok((time_of(text), Body::Line(text.to_owned())))
}

/// Parses the leading timestamp of a text or JSON log line.
pub(super) fn time_of(line: &str) -> Option<Moment> {
    let line = line.strip_prefix("{\"timestamp\":\"").unwrap_or(line);
    let end = line.find([' ', '"']).unwrap_or(line.len());
    let time = humantime::parse_rfc3339(&line[..end]).ok()?;
    time.duration_since(std::time::UNIX_EPOCH).ok().map(Moment::since_epoch)
}

/// Holds lines briefly so that they can be printed in time order.
#[derive(Default)]
struct ReorderBuffer {
    /// The lines with their arrival times, ordered by timestamp and then by arrival number.
    lines: BTreeMap<(Moment, u64), (NodeLine, Instant)>,
    count: u64,
}

impl ReorderBuffer {
    fn add(&mut self, line: NodeLine, now: Instant) {
        self.count += 1;
        self.lines.insert((line.at, self.count), (line, now));
    }

    /// Removes and returns the lines that are ready to print: each line that has been buffered for
    /// `REORDER_DELAY`, and all lines with earlier timestamps.
    fn take_ready(&mut self, now: Instant) -> Vec<NodeLine> {
        let ready = self
            .lines
            .iter()
            .rev()
            .find(|(_, (_, came))| now.duration_since(*came) >= REORDER_DELAY);
        let mut last = ready.map(|(key, _)| *key);
        if let Some(surplus) = self.lines.len().checked_sub(HELD_MAX + 1) {
            last = last.max(self.lines.keys().nth(surplus).copied());
        }
        let Some((at, number)) = last else { return Vec::new() };
        let later = self.lines.split_off(&(at, number + 1));
        std::mem::replace(&mut self.lines, later).into_values().map(|(line, _)| line).collect()
    }
}

/// Passes the queued lines to `show` in time order. Unless `follow` is set, that happens only after
/// all nodes have finished.
async fn merge(
    mut queue: mpsc::Receiver<Shown>,
    follow: bool,
    show: &mut dyn FnMut(Shown) -> bool,
) -> LogsEnd {
    let mut held = ReorderBuffer::default();
    let mut ticker = tokio::time::interval(POLL_INTERVAL);
    loop {
        tokio::select! {
            next = queue.recv() => match next {
                Some(Shown::Line(line)) => held.add(line, Instant::now()),
                Some(trouble) => if !show(trouble) {
                    return LogsEnd::Unread;
                },
                None => {
                    let mut lines = held.lines.into_values();
                    let wants_more = lines.all(|(line, _)| show(Shown::Line(line)));
                    return if wants_more { LogsEnd::Done } else { LogsEnd::Unread };
                }
            },
            _ = ticker.tick(), if follow => {
                let mut ready = held.take_ready(Instant::now()).into_iter();
                if !ready.all(|line| show(Shown::Line(line))) {
                    return LogsEnd::Unread;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(at: u64) -> NodeLine {
        NodeLine { at: Moment(at), node: "n".to_owned(), body: Body::Line(at.to_string()) }
    }

    fn times(lines: Vec<NodeLine>) -> Vec<u64> {
        lines.into_iter().map(|line| line.at.0).collect()
    }

    #[test]
    fn held_lines_come_out_in_order() {
        let begun = Instant::now();
        let mut held = ReorderBuffer::default();
        held.add(line(30), begun);
        held.add(line(20), begun + REORDER_DELAY / 2);
        held.add(line(40), begun + REORDER_DELAY / 2);
        assert!(held.take_ready(begun + REORDER_DELAY / 2).is_empty());
        assert_eq!(times(held.take_ready(begun + REORDER_DELAY)), [20, 30]);
        assert_eq!(times(held.take_ready(begun + REORDER_DELAY * 2)), [40]);
        assert!(held.take_ready(begun + REORDER_DELAY * 2).is_empty());
    }

    #[test]
    fn more_lines_than_may_be_held_go_out_at_once() {
        let begun = Instant::now();
        let mut held = ReorderBuffer::default();
        (0..HELD_MAX as u64 + 2).for_each(|at| held.add(line(at), begun));
        assert_eq!(times(held.take_ready(begun)), [0, 1]);
        assert_eq!(held.lines.len(), HELD_MAX);
    }

    #[test]
    fn lines_of_logs_have_a_time() {
        let at = Some(Moment(1_795_568_523_123_456));
        assert_eq!(time_of("2026-11-25T01:02:03.123456Z  INFO x"), at);
        assert_eq!(time_of("{\"timestamp\":\"2026-11-25T01:02:03.123456Z\",\"x\":1}"), at);
        assert_eq!(time_of("thread panicked at"), None);
    }

    #[test]
    fn a_malformed_log_line_is_an_error() {
        let text = parse_line(b"{\"line\":\"panicked\"}").unwrap();
        assert_eq!(text, (None, Body::Line("panicked".to_owned())));
        let denied = b"{\"ok\":false,\"error\":{\"code\":\"denied\",\"message\":\"may not\"}}";
        assert_eq!(parse_line(denied), Err("may not".to_owned()));
        assert!(parse_line(b"hello").is_err());
    }

    /// Simulates a connection that delivers the lines `sent`, and returns the lines that are shown.
    fn shown(seen: &mut LastShown, sent: &[(Option<u64>, &str)]) -> Vec<String> {
        let mut skip = if seen.last.is_some() { Skip::Until(seen.clone()) } else { Skip::Nothing };
        let mut shown = Vec::new();
        for (own, text) in sent {
            let own = own.map(Moment);
            let body = Body::Line((*text).to_owned());
            if !skip.skips(own, &body) {
                seen.record(own, &body);
                shown.push((*text).to_owned());
            }
        }
        shown
    }

    #[test]
    fn the_last_lines_of_a_crashed_node_are_shown_once() {
        let mut seen = LastShown::default();
        let alive = [(Some(1), "one"), (Some(2), "two")];
        assert_eq!(shown(&mut seen, &alive), ["one", "two"]);
        let output = [(None, "panicked at"), (None, "note")];
        let dead = [alive, output].concat();
        assert_eq!(shown(&mut seen, &dead), ["panicked at", "note"]);
        let again = [&dead[..], &[(None, "more"), (Some(3), "three")]].concat();
        assert_eq!(shown(&mut seen, &again), ["more", "three"]);
        assert_eq!(shown(&mut seen, &again), [""; 0]);
        // The log was rotated, so the earlier lines are gone.
        assert_eq!(shown(&mut seen, &[(None, "lost"), (Some(4), "four")]), ["four"]);
    }
}
