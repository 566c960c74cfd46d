//! `paxos-ctl logs`: prints the last lines of the log of each node and sidecar. With `--follow` or
//! `--protocol`, the output is merged into one stream.
//!
//! With `--follow` the output never ends, so `-o json` prints one object per line.

use super::reply::Reply;
use crate::{exit, output};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use paxos_ssh_controller::apply::deploy::sidecar_control::take_named;
use paxos_ssh_controller::apply::left_to_kubernetes::{UnsupportedTask, reject_for_pods};
use paxos_ssh_controller::desired::NodeSpec;
use paxos_ssh_controller::facts::cluster::Cluster;
use paxos_ssh_controller::facts::sidecars::Sidecar;
use paxos_ssh_controller::host::wait::in_parallel;
use paxos_ssh_controller::tools::status::logs::{
    Body, LogRequest, LogsEnd, NodeLine, Shown, last_lines, merged_logs,
};
use paxos_ssh_controller::tools::status::sidecar_logs::SidecarLog;
use paxos_ssh_interface::command::show::event::Columns;
use paxos_ssh_interface::command::words::logs::{LOG_LINES_MAX, LogQuery};
use paxos_ssh_interface::command::words::request::Format;
use paxos_ssh_interface::wire::error::{Code, Failure};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The default number of lines to show from each node's log.
const LOG_LINES: usize = 50;

#[derive(Args)]
pub(crate) struct LogArgs {
    /// The number of lines to show from each node
    #[arg(short = 'n', long, default_value_t = LOG_LINES,
          value_parser = clap::builder::RangedU64ValueParser::<usize>::new()
              .range(1..=LOG_LINES_MAX as u64))]
    lines: usize,
    /// Shows protocol events from all nodes, in chronological order
    #[arg(long)]
    protocol: bool,
    /// Shows only lines that contain this text, ignoring case
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    grep: Option<String>,
    /// Follows new lines until Ctrl-C
    #[arg(short, long)]
    follow: bool,
    /// Shows only the log of this node, or of sidecar@HOST; may be repeated
    #[arg(long, value_name = "NAME")]
    pub(crate) node: Vec<String>,
}

/// The logs to show.
struct Selection<'a> {
    nodes: Vec<&'a NodeSpec>,
    sidecars: Vec<SidecarLog>,
    /// Whether the user named them.
    is_explicit: bool,
}

impl<'a> Selection<'a> {
    /// Selects the nodes and sidecars in `names`, or all of them if there are no names.
    fn of(cluster: &'a Cluster, names: &[String], protocol: bool) -> Result<Self, Failure> {
        if names.is_empty() {
            let sidecars = if protocol { Vec::new() } else { Sidecar::all(cluster)? };
            let sidecars = SidecarLog::of(cluster, sidecars);
            return Ok(Selection {
                nodes: cluster.named_nodes(&[])?,
                sidecars,
                is_explicit: false,
            });
        }
        let mut names = names.to_vec();
        let sidecars = SidecarLog::of(cluster, take_named(cluster, &mut names)?);
        if protocol && !sidecars.is_empty() {
            return Err(Failure::usage("a sidecar has no protocol events", "omit --protocol"));
        }
        let nodes = names.iter().map(|name| cluster.known_node(name)).collect::<Result<_, _>>()?;
        Ok(Selection { nodes, sidecars, is_explicit: true })
    }
}

pub(crate) fn logs(
    cluster: &Cluster,
    names: &[String],
    args: &LogArgs,
    format: Format,
) -> Result<Reply, Failure> {
    let LogArgs { lines, protocol, grep, follow, .. } = args;
    let query = LogQuery {
        lines: *lines,
        protocol: *protocol,
        follow: *follow,
        grep: grep.clone(),
        node: None,
    };
    let selected = Selection::of(cluster, names, query.protocol)?;
    if query.follow && !query.protocol && !selected.nodes.is_empty() {
        let names = Vec::from_iter(selected.nodes.iter().map(|node| node.name.clone()));
        reject_for_pods(cluster, &names, UnsupportedTask::FollowLogs)?;
    }
    match (query.follow, query.protocol) {
        (true, _) => followed(cluster, &selected, &query, format),
        (false, true) => events(cluster, &selected, &query, format),
        (false, false) => files(cluster, &selected, &query),
    }
}

/// Returns the last lines of each log. As in `status`, an unreachable sidecar does not fail the
/// command, unless it was named.
fn files(cluster: &Cluster, selected: &Selection<'_>, query: &LogQuery) -> Result<Reply, Failure> {
    // With `--grep`, read the whole log, because a match may be older than the last `query.lines`
    // lines.
    let lines_to_read = if query.grep.is_some() { usize::MAX } else { query.lines };
    let mut nodes = last_lines(cluster, &selected.nodes, lines_to_read)?;
    let mut sidecars = Vec::new();
    let mut unreachable = Vec::new();
    let results = in_parallel(&selected.sidecars, |log| log.last_lines(lines_to_read));
    for (log, result) in selected.sidecars.iter().zip(results) {
        match result {
            Ok(lines) => sidecars.push((log.sidecar.key_name(), lines)),
            Err(failure) if selected.is_explicit => return Err(failure),
            Err(Failure { message, hint, .. }) => {
                output::stderr(format!("paxos-ctl: {message}; {hint}\n").as_bytes());
                unreachable.push(message);
            }
        }
    }

    let is_single_log = nodes.len() + sidecars.len() == 1;
    let mut text = String::new();
    for (name, lines) in nodes.iter_mut().chain(&mut sidecars) {
        lines.retain(|line| query.wants(line));
        lines.drain(..lines.len().saturating_sub(query.lines));
        if !is_single_log {
            text.push_str(&format!("==> {name} <==\n"));
        }
        lines.iter().for_each(|line| text.push_str(&format!("{line}\n")));
    }
    let [nodes, sidecars] = [nodes, sidecars].map(|logs| {
        Value::from_iter(logs.iter().map(|(name, lines)| json!({"name": name, "lines": lines})))
    });
    let json =
        json!({"ok": true, "nodes": nodes, "sidecars": sidecars, "unreachable": unreachable});
    Ok(Reply { exit: exit::DONE, text, json })
}

/// The output format and column widths for log lines.
struct LineStyle {
    format: Format,
    columns: Columns,
    node_width: usize,
}

impl LineStyle {
    fn new(cluster: &Cluster, sidecars: &[SidecarLog], format: Format) -> LineStyle {
        let names = || cluster.topology.nodes.iter().map(|node| node.name.as_str());
        let sidecars = sidecars.iter().map(|log| log.sidecar.key_name().len());
        let node_width = names().map(str::len).chain(sidecars).max().unwrap_or(0);
        LineStyle { format, columns: Columns::for_names(names()), node_width }
    }

    /// Formats a log line, including the trailing newline.
    fn line(&self, line: &NodeLine) -> String {
        let node = &line.node;
        let width = self.node_width;
        match (&line.body, self.format) {
            (Body::Event(event), Format::Table) => event.to_line(self.columns),
            (Body::Event(event), Format::Json) => event.to_json(),
            (Body::Line(text), Format::Table) => format!("{node:width$}  {text}\n"),
            (Body::Line(text), Format::Json) => {
                format!("{}\n", json!({"node": node, "line": text}))
            }
        }
    }
}

/// Prints the lines of all nodes as they arrive.
fn followed(
    cluster: &Cluster,
    selected: &Selection<'_>,
    query: &LogQuery,
    format: Format,
) -> Result<Reply, Failure> {
    let style = LineStyle::new(cluster, &selected.sidecars, format);
    let mut failed = false;
    // Returns false to stop following, once standard output accepts no more lines.
    let mut show = |shown: Shown| match shown {
        Shown::ConnectError(text) => {
            output::stderr(format!("paxos-ctl: {text}\n").as_bytes());
            true
        }
        Shown::Line(line) => {
            let text = style.line(&line);
            let written = if query.wants(&text) {
                output::stdout(text.as_bytes())
            } else {
                output::Written::Done
            };
            failed |= written == output::Written::Failed;
            written == output::Written::Done
        }
    };
    let ended = merged_logs(
        cluster,
        &selected.nodes,
        &selected.sidecars,
        request(query, query.lines),
        &mut show,
    )?;
    let exit = match ended {
        LogsEnd::Interrupted => Code::Interrupted.exit(),
        LogsEnd::Unread if failed => Code::Internal.exit(),
        LogsEnd::Unread | LogsEnd::Done => exit::DONE,
    };
    Ok(Reply { exit, text: String::new(), json: Value::Null })
}

/// Returns the most recent protocol events of all nodes, in time order.
fn events(
    cluster: &Cluster,
    selected: &Selection<'_>,
    query: &LogQuery,
    format: Format,
) -> Result<Reply, Failure> {
    let style = LineStyle::new(cluster, &selected.sidecars, format);
    let mut lines = Vec::new();
    let mut errors = Vec::new();
    let mut show = |shown: Shown| {
        match shown {
            Shown::Line(line) if query.wants(&style.line(&line)) => lines.push(line),
            Shown::Line(_) => {}
            Shown::ConnectError(text) => errors.push(text),
        }
        true
    };
    let lines_to_read = if query.grep.is_some() { LOG_LINES_MAX } else { query.lines };
    let ended =
        merged_logs(cluster, &selected.nodes, &[], request(query, lines_to_read), &mut show)?;
    if ended == LogsEnd::Interrupted {
        let message = "the output of some nodes is incomplete";
        return Err(Failure::new(Code::Interrupted, message, "try again"));
    }

    // Keep only the last `query.lines` lines of each node.
    let mut remaining_by_node: BTreeMap<String, usize> = BTreeMap::new();
    for line in &lines {
        *remaining_by_node.entry(line.node.clone()).or_default() += 1;
    }
    lines.retain(|line| {
        let remaining = remaining_by_node.entry(line.node.clone()).or_default();
        *remaining = remaining.saturating_sub(1);
        *remaining < query.lines
    });

    for error in &errors {
        output::stderr(format!("paxos-ctl: {error}\n").as_bytes());
    }
    let text = lines.iter().map(|line| style.line(line)).collect();
    let event = |line: &NodeLine| match &line.body {
        Body::Event(event) => Some(json!(event)),
        Body::Line(_) => None,
    };
    let events: Vec<Value> = lines.iter().filter_map(event).collect();
    let json = json!({"ok": true, "events": events, "unreachable": errors});
    Ok(Reply { exit: exit::DONE, text, json })
}

fn request(query: &LogQuery, lines: usize) -> LogRequest {
    LogRequest { lines, protocol: query.protocol, follow: query.follow }
}
