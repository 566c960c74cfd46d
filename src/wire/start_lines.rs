//! The log messages that a node writes during startup. Every release of `paxos-ctl` parses them to
//! follow the node's progress, so they must never change.

/// The first message that a node logs. It is followed by the field `node`.
pub(crate) const STARTS: &str = "starts";

/// The message that a node logs once it is listening. It is followed by the field `node`.
pub(crate) const READY: &str = "ready";

/// The stages of loading state from disk, in order. They are logged as in `reading the log, 40 %`.
pub(crate) const STEPS: [&str; 3] = ["reading the log", "reading the snapshot", "applying the log"];
