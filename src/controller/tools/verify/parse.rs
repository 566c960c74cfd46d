//! Parses the output of the commands that `verify` runs on nodes.

use super::recorded::{Recording, read};
use super::verdict::{ElectionCount, NodeCommand};
use crate::facts::observe::client::NodeResponse;

/// The metric that counts the elections a node has started.
const ELECTIONS: &str = "paxos_elections_started_total";

/// Parses a status report. Ignores the exit code, which is 69 for a node without a quorum.
pub(super) fn status(output: &NodeCommand) -> NodeResponse {
    serde_json::from_str(&output.stdout).map_err(|_| output.words())
}

pub(super) fn recording(output: &NodeCommand) -> Recording {
    if output.done() { read(&output.stdout) } else { Err(output.words()) }
}

pub(super) fn elections(output: &NodeCommand) -> ElectionCount {
    let line =
        output.stdout.lines().find_map(|line| line.strip_prefix(ELECTIONS)?.trim().parse().ok());
    line.ok_or_else(|| {
        if output.done() { format!("its metrics lack {ELECTIONS}") } else { output.words() }
    })
}
