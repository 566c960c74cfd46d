//! Tests that start processes: `paxos`, `paxos-ctl` and the OpenSSH tools. Tests of whole clusters
//! are in `tests/clusters/`.

mod ansible;
mod cli;
mod client_libraries;
mod controller;
mod fixtures;
mod host;
mod node;
mod pki;
mod ssh_config;
mod transport;
mod unit;
