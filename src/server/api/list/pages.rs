//! Paging and printing of a list, for a node, a batch and a sidecar alike. Each of them reads the
//! pages and accounts for their memory in its own way.

use crate::api::command::CommandError;
use crate::api::{send_failure, send_stderr};
use crate::network::server::session::Output;
use bytes::Bytes;
use paxos_ssh_interface::command::show::answer::{
    LineId, Page, Record, write_record_with_lease, write_row,
};
use paxos_ssh_interface::command::show::escape::printable;
use paxos_ssh_interface::command::words::request::Format;
use paxos_ssh_interface::recipes::key_leases::KeyLeases;
use paxos_ssh_interface::wire::client_request::{At, Scan};

/// The hint for a list that has failed because its client read too slowly.
pub(crate) const SLOW_READER_HINT: &str =
    "list again and read the output without pausing, or in parts: --limit N --after KEY";

/// Returns the request for the keys of `scan` that follow `page`, at the same revision. Returns
/// `None` if no keys remain, or the page has reached the limit of `scan`.
pub(crate) fn rest_of(scan: &Scan, page: &Page) -> Option<Scan> {
    let limit = scan.limit.map(|limit| limit.saturating_sub(page.items.len() as u64));
    if !page.more || limit == Some(0) {
        return None;
    }
    // Copy the key, so that it does not keep the page's buffer alive.
    let after = Some(Bytes::copy_from_slice(&page.items.last()?.key));
    Some(Scan { after, limit, at: At::Revision(page.revision), ..scan.clone() })
}

/// Renders a list piece by piece, as the rows of a table or as one JSON object.
pub(crate) struct ListPrinter {
    format: Format,
    /// The ID of the line, if the list is a response of a batch.
    id: Option<LineId>,
    has_begun: bool,
    has_keys: bool,
}

impl ListPrinter {
    pub(crate) fn new(format: Format) -> ListPrinter {
        ListPrinter { format, id: None, has_begun: false, has_keys: false }
    }

    pub(crate) fn in_batch(id: &LineId) -> ListPrinter {
        ListPrinter { id: Some(id.clone()), ..ListPrinter::new(Format::Json) }
    }

    pub(crate) fn has_begun(&self) -> bool {
        self.has_begun
    }

    /// Continues a JSON list whose first keys have already been printed.
    pub(crate) fn continuing_json() -> ListPrinter {
        ListPrinter { format: Format::Json, id: None, has_begun: true, has_keys: true }
    }

    /// Returns whether the output shows each key's lease, which may take further requests.
    pub(crate) fn shows_leases(&self) -> bool {
        self.format == Format::Json
    }

    pub(crate) fn begin_page(&mut self, out: &mut Vec<u8>, revision: u64) {
        if self.format == Format::Json && !self.has_begun {
            let start = self.id.as_ref().map_or("{".to_owned(), LineId::json_start);
            out.extend(
                format!("{start}\"ok\":true,\"revision\":{revision},\"items\":[").as_bytes(),
            );
        }
        self.has_begun = true;
    }

    pub(crate) fn record(&mut self, out: &mut Vec<u8>, record: &Record, leases: &KeyLeases) {
        if self.format == Format::Table {
            write_row(out, record);
        } else {
            if self.has_keys {
                out.push(b',');
            }
            write_record_with_lease(out, record, leases.get(&record.key).copied());
        }
        self.has_keys = true;
    }

    /// Ends the list. `more` says that a limit has cut it off.
    pub(crate) fn end(&self, out: &mut Vec<u8>, more: bool) {
        if self.format == Format::Json {
            out.extend(format!("],\"more\":{more}}}\n").as_bytes());
        }
    }

    /// Returns the exit status of the `list` command for `scan`, given the result of printing it.
    pub(crate) async fn exit_status(
        &self,
        printed: Result<(), CommandError>,
        scan: &Scan,
        output: &Output,
    ) -> Result<u8, CommandError> {
        match printed {
            // Report the error on standard error even in JSON mode, because standard output holds
            // an incomplete list.
            Err(CommandError::Failed(failure, _)) if self.has_begun => {
                return Ok(send_failure(output, &failure, Format::Table).await?);
            }
            printed => printed?,
        }
        if !self.has_keys
            && let Some(note) = wildcard_note(scan, self.format)
        {
            send_stderr(output, note).await?;
        }
        Ok(0)
    }
}

/// Returns the note for a list that found no key, if its prefix looks like a wildcard pattern.
fn wildcard_note(scan: &Scan, format: Format) -> Option<Bytes> {
    let is_pattern = scan.prefix.contains(&b'*') || scan.prefix.contains(&b'?');
    if !is_pattern || scan.after.is_some() || format != Format::Table {
        return None;
    }
    let literal = scan.prefix.split(|byte| matches!(byte, b'*' | b'?')).next().unwrap_or_default();
    let note = format!(
        "paxos: no key starts with \"{}\"; a prefix has no wildcards, so list \"{}\" instead\n",
        printable(&scan.prefix),
        printable(literal)
    );
    Some(note.into())
}
