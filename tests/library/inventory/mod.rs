//! Tests how `paxos-ctl` parses an inventory, the Ansible-style YAML file that describes a cluster.
//! This file has the functions that the tests share.

mod ansible_variables;
mod errors;
mod examples;
mod file_formats;
mod groups;
mod listings;
mod node_settings;

use paxos_ssh_controller::desired::groups::Sources;
use paxos_ssh_controller::desired::problem::InventoryError;
use paxos_ssh_controller::desired::{Desired, Topology};
use std::path::Path;

/// Parses an inventory. Errors refer to the file as `inventory/i.yaml`.
fn load(text: &str) -> Result<Topology, InventoryError> {
    Ok(load_desired(text)?.topology)
}

/// Like `load`, but returns the whole inventory, including its users.
fn load_desired(text: &str) -> Result<Desired, InventoryError> {
    let sources =
        Sources { file: "inventory/i.yaml".into(), text: text.to_owned(), ..Sources::default() };
    Desired::from_sources(&sources, Path::new("/state"))
}

/// Builds an inventory of three local nodes. `vars` are extra lines of group variables, which start
/// at line 5. `hosts` are extra lines for each host. Without extra lines, the hosts start at lines
/// 6, 9 and 12.
///
/// A host gets a default `paxos_id`, unless its extra lines set one or contain `no id`.
fn three_nodes(vars: &str, hosts: [&str; 3]) -> String {
    let mut text =
        String::from("all:\n  vars:\n    paxos_cluster: c\n    ansible_connection: local\n");
    text.push_str(vars);
    text.push_str("  hosts:\n");
    for (index, extra) in hosts.iter().enumerate() {
        let (id, port) = (index + 1, 7101 + index);
        text.push_str(&format!("    node{id}:\n      paxos_port: {port}\n"));
        if !extra.contains("paxos_id:") && !extra.contains("no id") {
            text.push_str(&format!("      paxos_id: {id}\n"));
        }
        text.push_str(extra);
    }
    text
}
