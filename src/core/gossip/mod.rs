//! Gossip spreads the status of non-voting nodes through the cluster, with almost no load on the
//! leader.
//!
//! A cluster may have thousands of non-voting nodes. Their health, addresses, versions and applied
//! slots are used only for status output and metrics. Gossip never affects safety, elections or
//! data, and a node that receives no gossip works normally.
//!
//! * [`record`]: a node's report about itself. Records are immutable, so a record cannot change
//!   while it waits to be sent. When its status changes, a node publishes a new version.
//! * `table`: the newest record of each node, and when that node was last alive.
//! * `partners`: selects the few nodes with which this node compares its table.
//! * [`message`]: the three messages of an exchange.
//! * [`exchange`]: the state machine that combines these parts. The caller supplies a random seed,
//!   advances time in rounds, and sends the resulting messages.
//!
//! **Failure detection.** The *age* of a node's record is the time since that node was last seen
//! alive by any node. Ages are gossiped with the records, and each node keeps the lowest age that
//! it hears for a record. Each node decides for itself who is dead, by comparing the ages with
//! [timeouts](record::FailureTimeouts), and never announces its decision. The nodes still reach
//! nearly the same result, because they use the same timeouts and nearly the same ages.
//!
//! **Exchanges.** The records in a table are divided into 32 buckets. In each
//! [round](ROUND_SECONDS), a node sends one partner a digest, which has one hash per bucket. For
//! the buckets whose hashes differ, the partner responds with the version of each record. For the
//! other buckets, it sends only the ages of some records. Each node then sends the records that the
//! other lacks. Nodes with identical tables therefore exchange only a few bytes, regardless of the
//! cluster's size.
//!
//! **Limits.** A node stores only the records of members, and a record takes at most a few hundred
//! bytes. Constants limit the message size, the number of partners and the rate of exchanges.
//!
//! Records are not signed. A malicious member can hide the true status of non-voting nodes, but can
//! do no other harm through gossip.

pub mod exchange;
pub mod message;
mod partners;
pub mod record;
mod table;

/// The interval between gossip rounds. A change reaches all nodes in about ten rounds, which is
/// fast enough for operators. One message every two seconds adds no measurable load.
pub const ROUND_SECONDS: u64 = 2;
