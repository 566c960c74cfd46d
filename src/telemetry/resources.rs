//! What the tenants of a node or of a sidecar share, and how often each was used up.

use prometheus_client::metrics::{counter::Counter, family::Family};
use prometheus_client::registry::Registry;
use std::sync::LazyLock;

macro_rules! resources {
    ($($variant:ident $name:literal $of_node:literal $of_sidecar:literal,)*) => {
        /// A pool, or another limit that a tenant can reach. `docs/repair/tenants.md` explains
        /// each.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum Resource { $($variant),* }

        /// In the order of the variants: the name, and whether a node and a sidecar have it.
        const ALL: &[(&str, bool, bool)] = &[$(($name, $of_node, $of_sidecar)),*];
    };
}

resources! {
    Connections "connections" true true,
    Buffers "buffers" true true,
    RequestMemory "request_memory" true true,
    Watches "watches" true true,
    WatchKeys "watch_keys" true false,
    Writes "writes" true false,
    Reads "reads" true false,
    Renewals "renewals" true false,
    LargeReads "large_reads" true false,
    LargeMessages "large_messages" true true,
    Imports "imports" true false,
    Copies "copies" true false,
    Views "views" true false,
    RequestIds "request_ids" true false,
    Sessions "sessions" true false,
    Outcomes "outcomes" true false,
    Store "store" true false,
    Quota "quota" true false,
    Rate "rate" true false,
    Requests "requests" false true,
    Waits "waits" false true,
    Questions "questions" false true,
}

/// Of the whole process, which is one node or one sidecar.
static FULL: LazyLock<Family<[(&str, &str); 1], Counter>> = LazyLock::new(Family::default);

impl Resource {
    pub(crate) fn name(self) -> &'static str {
        ALL[self as usize].0
    }

    /// A tenant was refused, had to wait, or lost a place.
    pub(crate) fn count_full(self) {
        FULL.get_or_create_owned(&[("pool", self.name())]).inc();
    }
}

/// Puts the counters of a sidecar or of a node on its page, as 0.
pub(crate) fn register(registry: &mut Registry, is_sidecar: bool) {
    for (name, of_node, of_sidecar) in ALL {
        if *(if is_sidecar { of_sidecar } else { of_node }) {
            FULL.get_or_create_owned(&[("pool", name)]);
        }
    }
    let help = "times that a tenant was refused, had to wait or lost a place, by pool";
    registry.register("pool_full", help, FULL.clone());
}
