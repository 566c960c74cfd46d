//! Runs the live view of `paxos top` and `paxos-ctl top` on the local terminal. Each frame is drawn
//! from a report fetched from one node. If that node fails, the view fails over to the next node.

use super::output::{self, Written};
use super::paxos::signals::Signals;
use super::paxos::stdin::{self, Chunks};
use bytes::Bytes;
use paxos_ssh_client::endpoint::{AskError, ChannelEvent, NodeEndpoint, OpenEndpoint};
use paxos_ssh_client::first::{First, first};
use paxos_ssh_client::node_errors;
use paxos_ssh_controller::facts::cluster::Cluster;
use paxos_ssh_controller::facts::observe::client::Contact;
use paxos_ssh_interface::advice::rounded;
use paxos_ssh_interface::command::words::request::Format;
use paxos_ssh_interface::command::words::top::TopQuery;
use paxos_ssh_interface::files::environment;
use paxos_ssh_interface::wire::error::{Code, Failure};
use paxos_ssh_server::top::report::Report;
use paxos_ssh_server::top::{self, Input, Screen, Source};
use rustix::process::Signal;
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use std::io::{self, IsTerminal};
use std::time::Duration;
use tokio::sync::Mutex;

/// The timeout for connecting to a node.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);

/// The timeout for one node's report. It is more than twice as long as the node itself waits for
/// its peers and its store while building the report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);

/// The size limit for a report. It is large enough for a report with the maximum number of members
/// and rows.
const REPORT_BYTES_MAX: usize = 16 << 20;

/// The available nodes and the current connection.
struct Nodes {
    endpoints: Vec<NodeEndpoint>,
    /// The index of the current endpoint, and its connection if one is open.
    current: Mutex<(usize, Option<OpenEndpoint>)>,
    /// The total timeout for fetching a report, including failover.
    timeout: Duration,
}

impl Source for Nodes {
    async fn report(&self, query: &TopQuery) -> Result<Report, Failure> {
        let limits = self.endpoints.iter().map(|node| node.with_start_time(self.timeout));
        let limit = limits.max().unwrap_or(self.timeout);
        if let Ok(response) = tokio::time::timeout(limit, self.query_any(query)).await {
            return response;
        }
        let (index, open) = &mut *self.current.lock().await;
        // Start at the next node the next time.
        *index = (*index + 1) % self.endpoints.len().max(1);
        *open = None;
        Err(no_response(format!("no node responded within {}", rounded(limit))))
    }
}

impl Nodes {
    async fn query_any(&self, query: &TopQuery) -> Result<Report, Failure> {
        let (index, open) = &mut *self.current.lock().await;
        let mut last_failure = no_response("no node is known".to_owned());
        for _ in &self.endpoints {
            if open.is_none() {
                let (at, opened) = self.open_from(*index).await?;
                *index = at;
                *open = Some(opened);
            }
            let name = self.endpoints[*index].name();
            match report_of(&name, open, query).await {
                Ok(report) => return Ok(report),
                Err(failure) => last_failure = failure,
            }
            *index = (*index + 1) % self.endpoints.len();
            *open = None;
        }
        Err(last_failure)
    }

    /// Connects to the first reachable endpoint, starting at `index`. Also returns its index.
    async fn open_from(&self, index: usize) -> Result<(usize, OpenEndpoint), Failure> {
        let at = |offset: usize| (index + offset) % self.endpoints.len();
        let rotated = (0..self.endpoints.len()).map(|offset| &self.endpoints[at(offset)]);
        let dials: Vec<_> = rotated.map(|it| it.open(it.with_start_time(DIAL_TIMEOUT))).collect();
        let First { opened, closed } = Box::pin(first(dials)).await;
        opened.map(|(offset, open)| (at(offset), open)).ok_or_else(|| {
            let why: Vec<String> = closed
                .iter()
                .map(|(offset, error)| format!("{}: {error}", self.endpoints[at(*offset)].name()))
                .collect();
            if closed.iter().all(|(_, error)| matches!(error, AskError::Denied(_))) {
                let hint = ctl_hint!("\"{}\" explains why", "keys diagnose KEYFILE");
                return Failure::new(Code::Denied, node_errors::combine(&why), hint);
            }
            no_response(node_errors::combine(&why))
        })
    }
}

async fn report_of(
    name: &str,
    open: &mut Option<OpenEndpoint>,
    query: &TopQuery,
) -> Result<Report, Failure> {
    let result = tokio::time::timeout(REPORT_TIMEOUT, exec(open, query.to_line())).await;
    let response = result.unwrap_or_else(|_| Err("it did not respond in time".to_owned()));
    read(name, &response.map_err(|why| no_response(format!("{name}: {why}")))?)
}

fn no_response(why: String) -> Failure {
    Failure::new(
        Code::NoQuorum,
        why,
        ctl_hint!("\"{}\" shows whether the nodes are running", "status"),
    )
}

/// Runs a command on the node and returns its standard output. An SSH connection is reused, but a
/// local socket is closed after one command.
async fn exec(open: &mut Option<OpenEndpoint>, line: Vec<u8>) -> Result<Vec<u8>, String> {
    if let Some(OpenEndpoint::Node(connection)) = open {
        let mut channel = connection.exec(line).await.map_err(|error| error.to_string())?;
        return collect(async || channel.next().await).await;
    }
    let socket = open.take().ok_or("it is not connected")?;
    let mut stream = socket.ask(&line, REPORT_TIMEOUT).await.map_err(|error| error.to_string())?;
    collect(async || stream.output.next().await).await
}

async fn collect(mut next: impl AsyncFnMut() -> ChannelEvent) -> Result<Vec<u8>, String> {
    let mut response = Vec::new();
    while response.len() <= REPORT_BYTES_MAX {
        match next().await {
            ChannelEvent::Stdout(bytes) => response.extend_from_slice(&bytes),
            ChannelEvent::Stderr(_) => {}
            ChannelEvent::Exit(_) => return Ok(response),
            ChannelEvent::Closed(why) => return Err(why),
        }
    }
    Err("its response is too long".to_owned())
}

/// Parses a node's response, which is either a report or an error.
fn read(node: &str, response: &[u8]) -> Result<Report, Failure> {
    #[derive(serde::Deserialize)]
    struct Failed {
        error: Failure,
    }
    serde_json::from_slice(response).map_err(|error| match serde_json::from_slice(response) {
        Ok(Failed { error }) => error.received(),
        Err(_) => no_response(format!("{node} sent no report: {error}")),
    })
}

/// The local terminal, which stays in raw mode until this value is dropped.
struct Terminal {
    before: Termios,
    keys: Chunks,
    signals: Signals,
}

impl Terminal {
    fn open() -> Result<Terminal, Failure> {
        let signals = Signals::terminating()?.and(Signals::of(&[Signal::WINCH])?);
        let unusable = |error: rustix::io::Errno| {
            let hint = paxos_hint!("print one frame instead: {} | cat", "top");
            Failure::new(Code::Internal, format!("cannot use the terminal: {error}"), hint)
        };
        let before = tcgetattr(io::stdin()).map_err(unusable)?;
        let mut raw = before.clone();
        raw.make_raw();
        tcsetattr(io::stdin(), OptionalActions::Now, &raw).map_err(unusable)?;
        Ok(Terminal { before, keys: stdin::bytes(), signals })
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // Ignore a failure, because the terminal may have been closed.
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.before);
    }
}

impl Screen for Terminal {
    fn size(&self) -> (u32, u32) {
        tcgetwinsize(io::stdout()).map_or((0, 0), |size| (size.ws_col.into(), size.ws_row.into()))
    }

    async fn input(&mut self) -> Input {
        tokio::select! {
            signal = self.signals.next() => match signal {
                Signal::WINCH => Input::Resized,
                _ => Input::End(Ok(Code::Interrupted.exit())),
            },
            keys = self.keys.recv() => match keys {
                Some(Ok(keys)) => Input::Keys(keys),
                Some(Err(failure)) => Input::End(Err(failure)),
                None => Input::End(Ok(0)),
            },
        }
    }

    async fn write(&mut self, bytes: Bytes) -> bool {
        output::stdout(&bytes) == Written::Done
    }

    async fn draw<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        Some(work())
    }
}

/// Runs the view for `paxos-ctl top`, using the nodes in `names`, or all nodes if `names` is empty.
pub(super) fn of_cluster(
    cluster: &Cluster,
    names: &[String],
    query: TopQuery,
    format: Format,
) -> Result<u8, Failure> {
    let nodes = cluster.named_nodes(names)?;
    let client = cluster.node_client()?;
    let endpoints = nodes.into_iter().map(|node| client.endpoint(&Contact::of(node))).collect();
    client.run(run(endpoints, query, DIAL_TIMEOUT + REPORT_TIMEOUT, format))
}

/// Runs the live view, or prints one frame if the output is not interactive. Returns the exit
/// status.
pub(super) async fn run(
    endpoints: Vec<NodeEndpoint>,
    mut query: TopQuery,
    timeout: Duration,
    format: Format,
) -> Result<u8, Failure> {
    let nodes = Nodes { endpoints, current: Mutex::default(), timeout };
    let is_terminal = io::stdin().is_terminal() && io::stdout().is_terminal();
    let text = match format {
        Format::Json => top::json(&nodes, &query).await?,
        _ if is_terminal && top::can_show(&environment::text("TERM").unwrap_or_default()) => {
            query.no_color |= environment::variable("NO_COLOR").is_some();
            // Connect before entering raw mode, which disables Ctrl-C and breaks prompts from
            // `ssh`.
            nodes.report(&query).await?;
            return top::show(&nodes, query, &mut Terminal::open()?).await;
        }
        Format::Table => top::one_frame(&nodes, query).await?,
    };
    Ok(if output::stdout(text.as_bytes()) == Written::Failed { Code::Internal.exit() } else { 0 })
}
