//! `paxos node --config FILE`: runs a node in the foreground.

use super::{exit, output};
use paxos_ssh_interface::command::words::request::Format;
use paxos_ssh_server::disk::files::{Kernel, Storage};
use std::path::Path;
use std::sync::Arc;

/// Runs a node and returns the exit status. A node normally fails to start if its keys or its
/// genesis file are missing. With `waits_for_keys`, it waits for them instead.
pub fn run(config: &Path, waits_for_keys: bool) -> u8 {
    run_on(config, waits_for_keys, Arc::new(Kernel))
}

/// Like [`run`], but accesses the log through `disk`, so that tests can inject disk faults.
pub fn run_on(config: &Path, waits_for_keys: bool, disk: Arc<dyn Storage>) -> u8 {
    match paxos_ssh_server::daemon::run(config, waits_for_keys, disk) {
        Ok(()) => exit::DONE,
        Err(failure) => output::print_failure(&failure, Format::Table),
    }
}
