//! `paxos snapshot save FILE` and `paxos snapshot info FILE`: save and inspect backups without
//! `paxos-ctl`, using only a key and an ssh_config.

use super::relay::runtime;
use crate::cli::backups::read::check;
use crate::cli::backups::write::Destination;
use crate::cli::output::{self, Written};
use crate::client::endpoint::NodeEndpoint;
use crate::tools::backup::{confirm, copy_from_any};
use crate::wire::error::{Code, Failure};
use crate::wire::words::request::{Consistency, Format};
use crate::wire::words::verb::SaveTo;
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
