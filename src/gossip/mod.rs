//! Gossip: how the state of nodes without a vote becomes known everywhere, at next to no cost for
//! the leader.
//!
//! A cluster may have thousands of nodes that do not vote. Their health, addresses, versions and
//! applied slots are for people and for metrics. Nothing here is input to safety, to elections or
//! to data, and a node that is given no gossip works as well as any other.
//!
//! * [`record`]: a node's report about itself. A record never changes: a node whose state changes
//!   publishes another with a higher version, so what was prepared is what is sent.
//! * `table`: the newest record of each node, and when that node was last alive.
//! * `partners`: the few nodes that this node compares its table with.
//! * [`message`]: the three messages of an exchange.
//! * [`exchange`]: puts these together. Time comes in as rounds, randomness as a seed; messages
//!   come out.
//!
//! **An exchange** takes place in each [round](ROUND_SECONDS), with one partner. The node sends a
//! digest: one number for each of 32 buckets of its table. The partner answers with the versions in
//! those buckets that differ, and with the ages of some records in those that do not. Each then
//! sends the other the records that it lacks. So nodes with equal tables send the same few bytes,
//! however many nodes there are.
//!
//! **Failure detection.** Every record has an age: how long ago the node was last alive, as far as
//! any node knows. Ages travel with the records, and the lower one wins, so all nodes judge by
//! nearly the same number and the same [limits](record::Patience). No node claims that another one
//! is dead.
//!
//! **Bounds.** A node keeps records of members only, and a record has at most a few hundred bytes.
//! Messages, partners and rounds are bounded by constants, each with its reason.
//!
//! Records are not signed. A member that lies can hide the state of nodes without a vote, and
//! nothing else.

pub mod exchange;
pub mod message;
mod partners;
pub mod record;
mod table;

/// Time between two rounds. A change is known everywhere after some ten rounds, which is soon
/// enough for people, and half a message a second costs a node nothing that can be measured.
pub const ROUND_SECONDS: u64 = 2;
