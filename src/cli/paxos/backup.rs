//! `paxos snapshot save FILE` and `paxos snapshot info FILE`: save and inspect backups without
//! `paxos-ctl`, using only a key and an ssh_config.

use super::relay::runtime;
use crate::backups::read::check;
use crate::backups::write::Destination;
use crate::output::{self, Written};
use paxos_ssh_client::endpoint::NodeEndpoint;
use paxos_ssh_controller::tools::backup::{confirm, copy_from_any};
use paxos_ssh_interface::command::words::request::{Consistency, Format};
use paxos_ssh_interface::command::words::verb::SaveTo;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::path::Path;

fn print(text: &str) -> u8 {
    if output::stdout(text.as_bytes()) == Written::Failed { Code::Internal.exit() } else { 0 }
}

pub(super) fn info(file: &Path, format: Format) -> Result<u8, Failure> {
    let checked = check(file)?;
    let mut json = checked.to_json();
    json["ok"] = true.into();
    Ok(print(&if format == Format::Json { format!("{json}\n") } else { checked.to_text() }))
}

pub(super) fn save(nodes: &[NodeEndpoint], to: &SaveTo, format: Format) -> Result<u8, Failure> {
    let runtime = runtime()?;
    let mut destination = Destination::open(&to.path, to.keep)?;
    let part = destination.part_name();
    let copying = copy_from_any(nodes, to.consistency, (&mut destination.part, &part));
    let source = runtime.block_on(copying)?;
    let saved = destination.finish(&nodes[source].name())?;
    if saved.is_stored && to.consistency == Consistency::Linearizable {
        // Tell the nodes that a backup was saved, so that they update their last-backup metric.
        runtime.block_on(confirm(nodes));
    }
    if saved.took_stdout {
        saved.report_to_stderr(format);
        return Ok(0);
    }
    Ok(print(&saved.rendered(format)))
}
