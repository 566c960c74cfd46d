//! The command line: two programs in one executable, selected by the name that it is started under.
//!
//! * [`paxos`] is the client, and starts a node ([`daemon`]) or a [`sidecar`].
//! * [`ctl`] is `paxos-ctl`; `keys` has its commands for credentials.
//! * `backups` reads and writes backup files, and `top` runs the live view, for both programs.
//!   `lock` runs a command under a lock.
//! * `hidden` has the commands that only the controller runs, such as `survey`. `manual` writes
//!   man pages and completions for packages.
//! * [`output`] writes to the terminal, above the live lines of `progress_view`.
//!
//! A program always ends with one of the documented [`exit`] statuses, and never with 255, which
//! `ssh` uses for its own failures.

mod backups;
mod command_groups;
pub mod ctl;
pub mod daemon;
pub mod exit;
mod hidden;
mod keys;
mod lock;
mod manual;
pub mod output;
pub mod paxos;
mod process_group;
pub(crate) mod progress_view;
pub mod sidecar;
mod survey;
mod top;

use std::ffi::OsString;
use std::path::Path;

/// Runs the program whose name the process was started under: `paxos-ctl…` is the controller,
/// anything else is `paxos`. Answers the exit status.
pub fn main() -> u8 {
    let args: Vec<OsString> = std::env::args_os().collect();
    if let Some(exit) = hidden::run(&args) {
        return exit;
    }
    if args.get(1).is_some_and(|word| word == manual::WRITE_MANUAL) {
        return manual::run(&args[2..], ctl::grammar());
    }
    let is_controller = args.first().is_some_and(|name| {
        let name = Path::new(name).file_name().unwrap_or(name.as_os_str());
        name.to_string_lossy().starts_with("paxos-ctl")
    });
    let exit = if is_controller { ctl::run(args) } else { paxos::run(args) };
    crate::ctrl_c::die_if_pressed();
    exit
}
