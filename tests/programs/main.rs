//! Tests that start processes: `paxos`, `paxos-ctl` and the stock OpenSSH tools. Whole clusters are
//! in `tests/clusters/`.

mod ansible;
mod application;
mod ca_keys;
mod call_backs;
mod cli;
mod controller;
mod disk_failure;
mod disowned;
mod examples;
mod gossip;
mod host;
mod keys;
mod notify;
mod openssh;
mod program;
mod renewal;
mod ssh;
mod ssh_config;
mod supervisor;
mod transport;
mod transport_fixture;
mod typed;
mod unit;
