//! The log messages that a node writes during startup. Every release of `paxos-ctl` parses them to
//! follow the node's progress, so they must never change.

/// The first message that a node logs. The log line continues with the node's name, as in
/// `starts node=n1`.
pub const STARTS: &str = "starts";

/// The message that a node logs once it is listening. The log line continues with the node's name,
/// as in `ready node=n1`.
pub const READY: &str = "ready";

/// The stages of loading state from disk, in order. A node logs each stage with its progress, for
/// example `reading the log, 40 %`.
pub const STEPS: [&str; 3] = ["reading the log", "reading the snapshot", "applying the log"];
