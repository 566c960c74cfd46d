//! What a starting node writes to its log. A controller of any release reads these words to tell
//! how far the node has come, so they never change.

/// The message of the first line, before the field `node`.
pub(crate) const STARTS: &str = "starts";

/// The message of a node that listens, before the field `node`.
pub(crate) const READY: &str = "ready";

/// The steps in which a node reads its disk, in order. A comma and a percentage follow.
pub(crate) const STEPS: [&str; 3] = ["reading the log", "reading the snapshot", "applying the log"];
