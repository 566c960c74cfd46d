//! Tests `paxos` and `paxos-ctl` as a user runs them: arguments, output, exit codes and hints.

mod first_use;
mod fixtures;
mod hints;
mod key_commands;
mod local_socket;
mod over_ssh;
mod usage;
