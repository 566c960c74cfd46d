//! The shapes of the items in `gossip` that `released_v0_4/` does not check.

use super::names::*;
use paxos_ssh::node;

functions! {
    identity(node::status::Health) -> RecordHealth;
    identity(node::observe::status::Health) -> RecordHealth;
}

opaque_results! {
    Gossip::seen(&Gossip) -> [Iterator<Item = Seen>];
}
