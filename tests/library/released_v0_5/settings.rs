//! The shapes of the items in `settings` that `released_v0_4/` does not check.

use super::names::*;
use paxos_ssh::node;

functions! {
    identity(node::settings::Settings) -> PaxosSshSettingsSettings;
}
