//! Implements [`Host`](super::interface::Host) for remote machines, by sending calls to the agent
//! (a helper process that the controller starts on each machine).
//!
//! * [`host_pool`] routes each call to this machine, to a [`remote`] host over SSH, or to a
//!   [`pod_host`] through `kubectl`.
//! * `session` manages the connection to one host.
//! * `remote_process` runs the `ssh` or `kubectl` process for a connection.
//! * [`bootstrap`] uploads the `paxos` binary and starts it as the agent.

pub mod bootstrap;
pub(crate) mod capture;
pub mod child;
pub mod connect_error;
pub mod host_pool;
pub mod login;
pub(crate) mod pipe;
pub mod pod_host;
pub mod remote;
pub(crate) mod remote_process;
pub mod run;
pub(crate) mod session;
pub mod tunnel;
