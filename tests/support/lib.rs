//! The fixtures that the test programs and benchmarks share.
//!
//! Most tests need only the items at the top level: they start a [`Cluster`], [`run`] commands, and
//! wait with [`poll_until`]. A fixture that only one test program uses belongs in that program.

mod cluster;
pub mod disk;
pub mod failover;
pub mod fake_node;
mod inventory;
pub mod old_log;
mod ports;
mod process;
pub mod random;
pub mod relay;
pub mod samples;
pub mod skip;
pub mod terminal;
pub mod time_limits;
mod wait;
pub mod workload;

pub use cluster::{CLUSTER, Cluster, NODES};
pub use inventory::{ALL_ROLES, Quorums, inventory};
pub use ports::{OccupiedPort, PortAllocator, free_port};
pub use process::{COMMAND_TIMEOUT, ChildGuard, CommandOutput, paxos_ctl, run};
pub use wait::{WAIT_TIMEOUT, despite_signals, pause, poll_until, poll_within};
