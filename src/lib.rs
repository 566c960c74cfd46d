//! A Multi-Paxos coordination service whose only transport is SSH.
//!
//! Programs that use a cluster need only [`client`]. The other modules are shown with the feature
//! `internal-docs`.
//!
//! The rest of this page is their map. It says in which order to read the modules, which of them
//! may import which, and what you will not find where. The protocol itself is explained in
//! `docs/internals/protocol.md`, and why things are as they are in `docs/decisions/`.
//!
//! # Reading order
//!
//! 1. [`paxos`]: the protocol. Begin with `ballot`, `quorum` and `message`, then the three roles
//!    (`acceptor`, `proposer`, `learner`), `election`, and last `replica`, which puts them
//!    together. `effects` says what the protocol wants done, and in which order.
//! 2. [`gossip`]: how the state of nodes without a vote becomes known to all. It decides nothing.
//! 3. [`store`]: the requests of clients, and the replicated state machine: keys with revisions,
//!    and the sessions that make a retried command apply once.
//! 4. [`wire`]: bytes to types and back: frames, messages, records, commands, and the words in
//!    which clients ask.
//! 5. [`disk`]: the log that makes promises durable, its recovery, snapshots that take the place of
//!    its beginning, and doubles that lose and tear what was not synced.
//! 6. [`transport`]: SSH: identities and certificates, the server that listens, the links that
//!    dial.
//! 7. [`config`]: what an operator can set, and where each value comes from.
//! 8. [`node`]: the driver. It feeds events to the protocol and carries out what comes back. One
//!    thread owns all state.
//! 9. [`api`]: what a client of a node reaches: `ssh node paxos get k`, batches, the local socket,
//!    and health and metrics over HTTP.
//! 10. [`client`]: the client that dials nodes and tries again.
//! 11. [`sidecar`]: a process beside an application, which connects it to the cluster.
//! 12. [`controller`]: from an inventory to running nodes: keys, plan, steps.
//! 13. [`cli`]: words on a command line, output, exit codes. Both executables are one call into it.
//!
//! [`planted`] holds the mistakes that the simulator must find; it is empty in every program.
//! [`telemetry`] (logging and metrics) is used from [`disk`] upwards, and [`files`] reads what
//! people write. [`recipes`] has what takes several requests, such as watches and locks, for
//! [`api`] and [`client`] alike. [`etcd`] has the messages of etcd's API, which the sidecar
//! serves. [`top`] is the live view, in a node and in the local programs. [`ctrl_c`] ends a
//! program as a shell expects, and [`names`] looks up hosts. [`advice`] is for hints, and for the
//! commands in them. `released` keeps the paths, types and functions of released versions. Only
//! `client::Error`, which is released itself, depends on it. [`tenants`] shares the pools of a node
//! or a sidecar among its users. [`internal`] re-exports private items for tests, benchmarks and
//! fuzzers, and carries no promise.
//!
//! # Arrows
//!
//! A module imports those that it points to, directly or along the way, and no others. The table in
//! `tests/tidy.rs` is the rule; this is its picture.
//!
//! ```text
//!                    cli
//!          ┌──────────┴───────────┐
//!          ▼                      ▼
//!       sidecar ─────────┐    controller
//!          │             ▼        │
//!          ▼           client ◀───┤
//!         api            │        │
//!          │             │        │
//!          ▼             │        │
//!         node           │        │
//!        ┌─┴────────┐    │        │
//!        ▼          ▼    ▼        │
//!       disk      transport ◀─────┘
//!        └────┬─────┘
//!             ▼
//!            wire
//!          ┌──┴────┐
//!          ▼       ▼
//!        store   gossip
//!          └──┬────┘
//!             ▼
//!           paxos
//!
//!       beside them   imports        imported by
//!       config        wire           node, api, controller
//!       recipes       wire, etcd     api, client, sidecar
//!       top           wire           api
//!       tenants       wire           transport, node, api, sidecar
//!       etcd          names          recipes, sidecar
//!       names         nothing        etcd, transport, controller
//!       telemetry     nothing        disk, transport, config and above
//!       files         nothing        all
//!       advice        nothing        all
//!       ctrl_c        nothing        controller, cli
//! ```
//!
//! `docs/internals/architecture.md` follows a write through these modules, and says how to add a
//! verb.
//!
//! # What is absent
//!
//! * Nothing under [`paxos`], [`gossip`] or [`store`] knows what time it is, draws a random number,
//!   touches a file or a socket, starts a thread, waits, or walks a hashed map. The same input
//!   gives the same output, in production, in simulation and in a model checker.
//! * No role of the protocol calls another. They share messages, and nothing else.
//! * No promise and no vote can be sent before its record is durable: such a message is a
//!   [`paxos::message::Pledge`], and there is no way to put one among the messages that leave at
//!   once.
//! * No quorum system exists whose quorums may miss each other, and no configuration without a
//!   proposer and a learner: the types cannot be built.
//! * No file, flag or gossip decides which nodes vote. The log does.
//! * No vote counts because of a node's name alone: it counts in the voter generation that the
//!   configuration names, so a node that lost its disk cannot vote twice.
//! * No assertion is off in release, and none is about what a peer sent: that is data, and is
//!   refused, counted and reported.
//! * No message and no record of the log is encoded outside [`wire`], or without a version number.
//!   Rows are laid out by [`store`], and the files around records and rows by [`disk`].
//! * Nothing but [`transport`] knows that the network is SSH, and nothing above it asks for keys,
//!   certificates or addresses to identify a client or a peer.
//! * No safety rests on the transport. It may drop, repeat and reorder.
//! * No answer to a client is "I am not the leader": a request waits or is passed on until its
//!   deadline.
//! * No queue is without a bound, and no retry without a limit or a deadline. The exceptions are a
//!   watch, a waiter for a lock and the renewals of a lease: they last until their client ends
//!   them.
//! * No failed sync is tried again. The process ends, and the log is read again.
//! * No wall clock decides anything about data, except the first revision after a restore or a
//!   recovery. Replicated time is carried by entries.
//! * There is no `unsafe` code but one call for the groups of a local client, and no second SSH
//!   implementation. TLS is spoken only to clients of etcd's API, and to an etcd for an import.

#[macro_use]
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod planted;

#[macro_use]
mod advice;

pub mod client;

#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod api;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod cli;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod config;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod controller;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod disk;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod files;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod gossip;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod node;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod paxos;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod sidecar;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod store;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod telemetry;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod transport;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod wire;

#[doc(hidden)]
pub mod internal;

mod ctrl_c;
mod etcd;
mod names;
mod recipes;
mod released;
mod tenants;
mod top;

#[doc(hidden)]
pub use crate::released::settings;
