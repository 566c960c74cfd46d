//! The command-line interface, the migration from etcd, and the supervisor of `paxos lock`.
//!
//! One executable acts as either `paxos` or `paxos-ctl`, depending on the name that it is started
//! under.
//!
//! * [`paxos`] is the client, and also starts a node ([`daemon`]) or a [`sidecar`].
//! * [`ctl`] implements `paxos-ctl`, and `keys` contains its commands for credentials.
//! * `backups` reads and writes backup files, and `top` runs the live view. Both programs use them.
//! * `from_etcd` copies keys from and to etcd.
//! * `lock` runs a command while holding a lock, and stops it before the lease can expire.
//! * `hidden` dispatches internal subcommands, such as `survey`.
//! * `supervise` restarts a node or a sidecar on a host without a service manager.
//! * `manual` generates man pages and shell completions.
//! * [`output`] prints results and errors without disturbing the progress bars of `progress_view`.
//!
//! Both programs always exit with a documented [`exit`] status. They never use 255, which `ssh`
//! reserves for its own failures.

#![allow(missing_docs, reason = "items are `pub` here only to share them with the tests")]

#[macro_use]
extern crate paxos_ssh_interface;

mod backups;
mod command_groups;
pub mod ctl;
pub mod daemon;
pub mod exit;
mod from_etcd;
mod hidden;
mod keys;
mod lock;
mod manual;
pub mod output;
pub mod paxos;
mod process_group;
pub(crate) mod progress_view;
pub mod sidecar;
mod supervise;
mod survey;
mod top;

use std::ffi::OsString;
use std::path::Path;

/// Runs `paxos-ctl` if the executable's name starts with `paxos-ctl`, and `paxos` otherwise.
/// Returns the exit status.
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
    paxos_ssh_controller::ctrl_c::die_if_pressed();
    exit
}
