//! Settings of the leader's place.

/// Whether and where leadership moves by itself.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LeaderSettings {
    /// Whether a leader hands over to a node that is better placed.
    pub moves: bool,
    /// The preferred zone; empty for none.
    pub zone: String,
}

impl Default for LeaderSettings {
    fn default() -> LeaderSettings {
        LeaderSettings { moves: true, zone: String::new() }
    }
}
