//! The settings that influence which node is the leader.

/// The `leader` section of the settings, which controls automatic leadership transfer.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LeaderSettings {
    /// Whether the leader transfers leadership to a node that would serve requests faster, or that
    /// is in the preferred zone.
    pub moves: bool,
    /// The preferred zone for the leader, or an empty string if there is no preference.
    pub zone: String,
}

impl Default for LeaderSettings {
    fn default() -> LeaderSettings {
        LeaderSettings { moves: true, zone: String::new() }
    }
}
