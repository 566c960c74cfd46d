//! What is typed at a terminal: two programs in one executable, told apart by its name.
//!
//! Whatever happens, a program ends with one of the exit statuses of the contract, and never with
//! 255, which is ssh's own.

pub mod ctl;
pub mod daemon;
pub mod exit;
mod hidden;
mod keys;
pub mod output;
pub mod paxos;
pub mod sidecar;
mod survey;

use std::ffi::OsString;
use std::path::Path;

/// Runs the program whose name the process was started under: `paxos-ctl…` is the controller,
/// anything else is `paxos`. Answers the exit status.
pub fn main() -> u8 {
    let args: Vec<OsString> = std::env::args_os().collect();
    if let Some(exit) = hidden::run(&args) {
        return exit;
    }
    let is_controller = args.first().is_some_and(|name| {
        let name = Path::new(name).file_name().unwrap_or(name.as_os_str());
        name.to_string_lossy().starts_with("paxos-ctl")
    });
    if is_controller { ctl::run(args) } else { paxos::run(args) }
}
