//! Settings of the autopilot, which replaces a dead acceptor with a learner.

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

    /// The mode's name in settings.
    pub fn name(self) -> &'static str {
        match self {
            AutopilotMode::Off => "off",
            AutopilotMode::DryRun => "dry_run",
            AutopilotMode::On => "on",
        }
    }

    /// Parses a mode's name.
    pub(super) fn read(text: &str) -> Option<AutopilotMode> {
        match crate::files::yaml::truth(text) {
            Some(false) => Some(AutopilotMode::Off),
            Some(true) => Some(AutopilotMode::On),
            None => {
                AutopilotMode::ALL.into_iter().find(|mode| mode.name().eq_ignore_ascii_case(text))
            }
        }
    }
}

/// What the autopilot does, and by which rules.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AutopilotSettings {
    /// Whether it replaces acceptors.
    pub mode: AutopilotMode,
    /// How long an acceptor is silent before it counts as dead.
    pub dead_after: Duration,
    /// The zone of each node that has one, by the node's name.
    pub zones: BTreeMap<String, String>,
}
