//! Tests the sidecars that `paxos-ctl` deploys for the inventory group `paxos_sidecars`. Here all
//! hosts are this machine. `scripts/testbed sidecars` runs them over SSH and under systemd.

mod certificates;
mod etcd_port;
pub mod fixture;
mod fleet;
mod lifecycle;
