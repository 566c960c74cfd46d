//! Compares the members of the running cluster with the inventory.

use super::membership::{MemberRoles, Membership};
use serde::Serialize;

/// A node whose membership, roles or address differ between the cluster and the inventory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Difference {
    name: String,
    /// The node's roles and address in the running cluster, or `None` if it is not a member.
    in_cluster: Option<String>,
    in_inventory: Option<String>,
}

/// Compares the members of the running cluster with those of the inventory, `wanted`.
pub(crate) fn between(running: &Membership, wanted: &Membership) -> Vec<Difference> {
    let text = |member: &MemberRoles| format!("{} at {}", member.roles_text(","), member.address);
    let difference = |(wanted, running): (Option<&MemberRoles>, Option<&MemberRoles>)| {
        let name = wanted.or(running)?.name.clone();
        Some(Difference { name, in_cluster: running.map(text), in_inventory: wanted.map(text) })
    };
    running.differences(wanted).into_iter().filter_map(difference).collect()
}

/// Formats the differences as a table. Returns an empty string if there are no differences.
pub fn to_table(differences: &[Difference]) -> String {
    if differences.is_empty() {
        return String::new();
    }
    let rows = differences.iter().map(|Difference { name, in_cluster, in_inventory }| {
        let or = |text: &Option<String>, none: &str| text.as_deref().unwrap_or(none).to_owned();
        [name.clone(), or(in_cluster, "not a member"), or(in_inventory, "not listed")]
    });
    let table = paxos_ssh_interface::command::show::report::table(
        ["NAME", "IN THE CLUSTER", "IN THE INVENTORY"],
        rows,
    );
    ctl_hint!("\nthe members differ from the inventory; see the steps: {}\n{table}", "plan")
}
