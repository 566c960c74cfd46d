//! Settings of the autopilot, which replaces a dead acceptor by promoting a learner.

use std::collections::BTreeMap;
use std::time::Duration;

/// Whether a leader replaces dead acceptors.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum AutopilotMode {
    /// The autopilot is off.
    #[default]
    Off,
    /// The leader reports what it would do, and changes nothing.
    DryRun,
    /// The leader replaces dead acceptors.
    On,
}

impl AutopilotMode {
    const ALL: [AutopilotMode; 3] = [AutopilotMode::Off, AutopilotMode::DryRun, AutopilotMode::On];

    /// Returns the mode's name, as written in the settings file.
    pub fn name(self) -> &'static str {
        match self {
            AutopilotMode::Off => "off",
            AutopilotMode::DryRun => "dry_run",
            AutopilotMode::On => "on",
        }
    }

    /// Parses a mode's name.
    pub(super) fn read(text: &str) -> Option<AutopilotMode> {
        match paxos_ssh_interface::files::yaml::parse_bool(text) {
            Some(false) => Some(AutopilotMode::Off),
            Some(true) => Some(AutopilotMode::On),
            None => {
                AutopilotMode::ALL.into_iter().find(|mode| mode.name().eq_ignore_ascii_case(text))
            }
        }
    }
}

/// The `autopilot` section of the settings.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AutopilotSettings {
    /// Whether the autopilot replaces dead acceptors.
    pub mode: AutopilotMode,
    /// How long an acceptor must be unresponsive before it is considered dead.
    pub dead_after: Duration,
    /// Maps node names to zones. Nodes without a zone are absent.
    pub zones: BTreeMap<String, String>,
}
