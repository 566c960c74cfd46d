//! Reads a sidecar's log, from the journal or from its log file.

use super::paths::{LOG, SidecarPaths};
use super::service::systemd;
use crate::host::agent::inspect::{TAIL_BYTES_MAX, last_lines, tail_of_files};
use crate::host::reach::capture::capture;
use paxos_ssh_interface::command::words::logs::LOG_LINES_MAX;
use paxos_ssh_interface::transport::pki::no_follow::Confined;
use std::io;
use std::process::Command;
use std::time::Duration;

const JOURNAL_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the last `lines` lines of the sidecar's log.
pub(super) fn tail(paths: &SidecarPaths, lines: usize) -> io::Result<Vec<String>> {
    if systemd(paths).is_none() {
        return tail_of_files(
            |name| Confined::open_own(&paths.run_directory())?.file(name),
            LOG,
            lines,
        );
    }
    let mut journalctl = Command::new("journalctl");
    journalctl.args(["--quiet", "--no-pager", "--output=cat", "--unit", &paths.unit_name()]);
    journalctl.arg(format!("--lines={}", lines.min(LOG_LINES_MAX)));
    let text = capture(&mut journalctl, JOURNAL_TIMEOUT)
        .map_err(|error| io::Error::other(format!("journalctl {error}")))?;
    last_lines(&text[text.len().saturating_sub(TAIL_BYTES_MAX as usize)..], lines)
}
