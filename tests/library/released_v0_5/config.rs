//! The shapes of the items in `config` that `released_v0_4/` does not check.

use super::names::*;
use paxos_ssh::{config, node, settings};

functions! {
    identity(settings::Environment) -> Environment;
    identity(config::Place) -> Location;
    identity(settings::Place) -> Location;
    identity(node::settings::PeerHint) -> PeerHint;
    identity(settings::PeerHint) -> PeerHint;
    identity(settings::Problem) -> ConfigProblem;
    identity(settings::QuorumSizes) -> QuorumSizes;
    identity(node::settings::SettingsError) -> SettingsError;
    identity(settings::SettingsError) -> SettingsError;
    identity(settings::Source) -> Source;
    identity(node::settings::SshSettings) -> SshSettings;
    identity(settings::SshSettings) -> SshSettings;
    identity(settings::StoreLimit) -> StoreLimit;
    identity(node::settings::TimeoutBounds) -> TimeoutBounds;
    identity(settings::TimeoutBounds) -> TimeoutBounds;
    identity(node::settings::Timeouts) -> Timeouts;
    identity(settings::Timeouts) -> Timeouts;
    identity(settings::autopilot::AutopilotMode) -> AutopilotMode;
    identity(settings::autopilot::AutopilotSettings) -> AutopilotSettings;
    identity(settings::definitions::Otherwise) -> Otherwise;
    [T] identity(settings::kind::Bounds<T>) -> Bounds<T>;
}

traits! {
    ErrorFailure FailureFailure: [From<&'static SettingsError>];
}

implementations! {
    [T: Send] Bounds<T>: [Send];
    [T: Sync] Bounds<T>: [Sync];
    [T: Debug] Bounds<T>: [Debug];
    [T: Clone] Bounds<T>: [Clone];
    [T: Copy] Bounds<T>: [Copy];
}
