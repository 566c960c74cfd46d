//! Lists the resources that the tenants (client identities) of a node or sidecar share, and counts
//! how often each resource is exhausted.

use prometheus_client::metrics::{counter::Counter, family::Family};
use prometheus_client::registry::Registry;
use std::sync::LazyLock;

macro_rules! resources {
    ($($variant:ident $name:literal $of_node:literal $of_sidecar:literal,)*) => {
        /// A resource pool or other limit that a tenant can exhaust. See
        /// `docs/repair/tenants.md` for details.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Resource { $($variant),* }

        /// One entry per `Resource` variant, in order: its name, whether nodes have it, and whether
        /// sidecars have it.
        const ALL: &[(&str, bool, bool)] = &[$(($name, $of_node, $of_sidecar)),*];
    };
}

// Each row has the variant, its name, whether nodes have the resource, and whether sidecars do.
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
    Leases "leases" true false,
    Quota "quota" true false,
    Rate "rate" true false,
    Requests "requests" false true,
    Waits "waits" false true,
    Questions "questions" false true,
}

/// The `pool_full` counters. They can be global because a process runs only one node or sidecar.
static FULL: LazyLock<Family<[(&str, &str); 1], Counter>> = LazyLock::new(Family::default);

impl Resource {
    pub fn name(self) -> &'static str {
        ALL[self as usize].0
    }

    /// Records that a tenant was rejected, delayed or evicted because this resource was exhausted.
    pub fn count_full(self) {
        FULL.get_or_create_owned(&[("pool", self.name())]).inc();
    }
}

/// Registers the counters that apply to a sidecar or to a node, so that each is exported as 0 from
/// the start.
pub fn register(registry: &mut Registry, is_sidecar: bool) {
    for (name, of_node, of_sidecar) in ALL {
        let applies = if is_sidecar { *of_sidecar } else { *of_node };
        if applies {
            FULL.get_or_create_owned(&[("pool", name)]);
        }
    }
    let help = "times that a tenant was refused, had to wait or was evicted, by pool";
    registry.register("pool_full", help, FULL.clone());
}
