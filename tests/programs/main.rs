//! Tests that start processes: `paxos`, `paxos-ctl` and the stock OpenSSH tools. Whole clusters are
//! in `tests/clusters/`.

mod ansible;
mod application;
#[allow(dead_code, reason = "tests/library uses more of it")]
#[path = "../library/backend.rs"]
mod backend;
mod ca_keys;
mod call_backs;
mod cli;
mod controller;
mod disk_failure;
#[allow(dead_code, reason = "tests/library uses more of it")]
#[path = "../library/disk_fixture.rs"]
mod disk_fixture;
mod disowned;
mod examples;
mod gossip;
#[allow(dead_code, reason = "tests/clusters uses more of it")]
#[path = "../clusters/harness.rs"]
mod harness;
mod host;
mod keys;
mod notify;
mod openssh;
mod program;
mod renewal;
mod skip;
mod ssh;
mod ssh_config;
mod supervisor;
#[allow(dead_code, reason = "tests/clusters uses more of it")]
#[path = "../clusters/terminal.rs"]
mod terminal;
mod time_limits;
mod transport;
mod transport_fixture;
mod typed;
mod unit;
