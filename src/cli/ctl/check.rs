//! `paxos-ctl check`: runs the preflight checks on every host and prints the results as a table.

use super::progress::{RunProgress, StepEnd};
use super::reply::Reply;
use crate::exit;
use paxos_ssh_controller::facts::cluster::Cluster;
use paxos_ssh_controller::tools::check::preflight;
use paxos_ssh_interface::command::words::request::Format;
use paxos_ssh_interface::wire::error::{Code, Failure};
use serde_json::json;

/// Runs the checks. The exit status is 0 if no check failed, even if there are warnings.
pub(crate) fn check(cluster: &Cluster, format: Format) -> Result<Reply, Failure> {
    // Unlike the commands that change the cluster, `check` prints no JSON progress events, and a
    // signal stops it immediately.
    let mut progress = match format {
        Format::Table => Some(RunProgress::begin(format, None, cluster.node_names())),
        Format::Json => None,
    };
    let checked = preflight::check(cluster, &mut |step| {
        if let Some(progress) = &mut progress {
            progress.step(step);
        }
        Ok(())
    });
    if let Some(progress) = progress {
        progress.end(StepEnd::of(&checked));
    }
    let report = checked?;
    let exit = if report.ok { exit::DONE } else { Code::BadSettings.exit() };
    Ok(Reply { exit, text: report.to_text(), json: json!(report) })
}
