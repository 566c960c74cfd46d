//! A Multi-Paxos coordination service whose only transport is SSH.
//!
//! Applications need only the [`client`] module, which is also available without the rest of the
//! project as the crate `paxos-ssh-client`.
//!
//! The rest of this page is a guide to the source code: its crates and modules in reading order,
//! and the rules that they all follow. The protocol is explained in `docs/internals/protocol.md`,
//! and the design decisions in `docs/decisions/`.
//!
//! # Crates
//!
//! This package holds the two programs, the tests and the benchmarks. The code is in six library
//! crates, each in a folder of `src/`. A crate depends only on those to its left:
//!
//! ```text
//! core ◀── interface ◀── client ◀── server ◀── controller ◀── cli ◀── paxos-ssh (this package)
//! ```
//!
//! The table in `tests/tidy/main.rs` says which module may import which, and that test enforces it.
//!
//! ## `src/core`
//!
//! This crate performs no I/O.
//!
//! 1. `paxos`: the consensus protocol. Start with `ballot`, `quorum` and `message`, then read the
//!    three roles (`acceptor`, `proposer`, `learner`), `election`, and finally `replica`, which
//!    combines them. `effects` defines the I/O that the protocol requests, and its order.
//! 2. `gossip`: spreads the status of non-voting nodes through the cluster, for monitoring only.
//! 3. `store`: client requests and the replicated state machine, which holds keys with revisions
//!    and the sessions that deduplicate retried commands.
//! 4. `codec`: the rules of every binary format, and the encoding of the commands in the log.
//! 5. `planted`: deliberate bugs that the simulator must find. The binaries never contain them.
//!
//! ## `src/interface`
//!
//! This crate has what both clients and servers need in order to talk to each other.
//!
//! 1. `wire`: the frames between clients and nodes, and the errors that they carry.
//! 2. `command`: parses the command lines of `paxos`, and formats their results.
//! 3. `recipes`: operations that take several requests, such as watches and locks. Clients, nodes
//!    and sidecars all run them.
//! 4. `transport`: outgoing SSH connections, keys and certificates.
//!
//! The remaining modules of this crate support the others:
//!
//! * `advice`: the hints in messages, and the commands that the hints suggest.
//! * `files`: reads files that users write.
//! * `log`: the macros that write log lines.
//! * `names`: host name resolution.
//!
//! ## `src/client`
//!
//! The whole crate is the `client` library, which connects to nodes and retries requests.
//!
//! ## `src/server`
//!
//! 1. `formats`: the encodings of the messages between nodes, and of the records on disk.
//! 2. `network`: the SSH server, and the connections between nodes.
//! 3. `disk`: the write-ahead log, crash recovery and snapshots. It also has simulated disks for
//!    tests, which lose or tear unsynced writes.
//! 4. `config`: the settings that an operator can change, and where each value comes from.
//! 5. `node`: the driver, which feeds events to the protocol and performs the I/O that the protocol
//!    requests. One thread owns all state.
//! 6. `api`: the interfaces that a node offers to clients: `ssh node paxos get k`, batches, the
//!    local socket, and health and metrics over HTTP. `top` renders the live view of the cluster.
//! 7. `sidecar`: a process that runs next to an application and connects it to the cluster. `etcd`
//!    has the messages of etcd's API, which the sidecar serves.
//! 8. `daemon`: runs a node or a sidecar as a process. `logging` sets up its log.
//!
//! Two modules support the others. `telemetry` has the metrics and the watchdog, and `tenants`
//! shares the resources of a node or a sidecar among its users.
//!
//! ## `src/controller`
//!
//! The `controller` deploys the nodes of an inventory. It creates keys, makes a plan, and runs the
//! plan's steps. Its own `lib.rs` describes its layers. `ctrl_c` makes an interrupted process exit
//! in the way that a shell expects.
//!
//! ## `src/cli`
//!
//! The crate `cli` has the command-line parsing, output and exit codes of both programs: `paxos` is
//! in the folder of that name, and `paxos-ctl` in `ctl`. It also implements the larger parts of
//! some commands: `from_etcd` migrates data from and to etcd, `lock` supervises the command that
//! runs under a lock, and `backups` reads and writes backup files.
//!
//! The last two crates are optimised for size, and the others for speed. Rust compiles generic and
//! async code in the crate that calls it, so `cli` must start the request path through functions
//! that are neither, such as `daemon::run`. Only the local loops of `paxos batch` and `paxos-ctl
//! bench` run in these crates for each request, and `scripts/instructions` counts them.
//!
//! ## This package
//!
//! * `bin`: the two programs, which only choose the allocator and call `cli`.
//! * `client`: another name for the crate `paxos-ssh-client`.
//!
//! Tests, benchmarks and fuzzers import the crates by name. The modules called `internal` have
//! helpers that only they use.
//!
//! `docs/internals/architecture.md` follows a write through these modules, and explains how to add
//! a client command.
//!
//! # Design rules
//!
//! * The crate `core` never reads a clock, uses unseeded randomness, accesses a file or socket,
//!   starts a thread, blocks, or iterates over a hash map. The same input gives the same output in
//!   production, in the simulator and in the model checker.
//! * The protocol's roles never call each other. They communicate only through messages.
//! * A promise or a vote cannot be sent before its log record is durable. These messages have their
//!   own type, `paxos::message::Pledge`, which cannot be queued for immediate sending.
//! * It is impossible to construct a quorum system whose quorums do not intersect, or a
//!   configuration that lacks a proposer or a learner.
//! * Only the replicated log decides which nodes vote. Files, flags and gossip do not.
//! * Each acceptor's log has a random ID, called its voter generation. A vote counts only if it
//!   carries the ID that the configuration lists. A node that loses its disk also loses that ID, so
//!   it cannot cast votes that contradict the votes it has forgotten.
//! * Assertions stay enabled in release builds, and never check input from a peer. Invalid input is
//!   rejected, counted and reported.
//! * Every message and log record is encoded with a version number, by the rules of `codec`.
//!   `store` defines the layout of its rows, and `disk` defines the files that contain records and
//!   rows.
//! * Only `transport` and `network` know that connections use SSH. Higher layers never inspect
//!   keys, certificates or addresses to identify a client or a peer.
//! * Safety does not depend on the transport, which may drop, duplicate and reorder messages.
//! * A client never gets a "not the leader" error. A node forwards the request, or holds it until
//!   its deadline.
//! * Every queue is bounded, and every retry loop has a limit or a deadline. The exceptions are
//!   watches, waiting for a lock, and lease renewals, which continue until the client cancels them.
//! * A failed disk sync is never retried. The process exits, and reads the log again on restart.
//! * The wall clock never affects data, with one exception: it is used to choose the revision at
//!   which the store continues after a restore or a recovery. For the state machine, the current
//!   time comes from the timestamps of log entries.
//! * The only `unsafe` code is one call that gets the Unix groups of a local client. There is only
//!   one SSH implementation. TLS is used only to serve etcd's API and to copy data from or to etcd.

#[cfg(feature = "programs")]
const _: () = assert!(
    !paxos_ssh_core::planted::ARE_COMPILED,
    "the binaries must not contain planted bugs; build with --no-default-features"
);

#[doc(inline)]
pub use paxos_ssh_client as client;
