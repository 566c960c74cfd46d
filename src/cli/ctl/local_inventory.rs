//! Generates the inventory that `paxos-ctl init` prints.
//!
//! With `--local`, the inventory describes a cluster on this machine. This lets users try out a
//! cluster without the example inventories from the source repository.

use super::reply::Reply;
use crate::exit;
use paxos_ssh_controller::desired::Desired;
use paxos_ssh_controller::desired::groups::Sources;
use paxos_ssh_controller::desired::init::new_inventory;
use paxos_ssh_interface::wire::error::{Code, Failure};
use serde_json::json;
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;

/// The smallest number of nodes that tolerates one failure.
const NODES: usize = 3;

/// The port at which the search for free ports starts.
const FIRST_PORT: u16 = 7101;

/// Returns an inventory for `hosts`, or for this machine if `local` is set.
pub(crate) fn init(cluster: &str, hosts: &[String], local: bool) -> Result<Reply, Failure> {
    let text = if local { text(cluster)? } else { new_inventory(cluster, hosts)? };
    let json = json!({"ok": true, "inventory": text});
    Ok(Reply { exit: exit::DONE, text, json })
}

/// Returns the text of an inventory for a cluster on this machine.
///
/// # Errors
/// Fails if too few ports are free or the cluster name is invalid.
fn text(cluster: &str) -> Result<String, Failure> {
    let is_free = |port: &u16| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok();
    let ports: Vec<u16> = (FIRST_PORT..=u16::MAX).filter(is_free).take(NODES).collect();
    if ports.len() < NODES {
        let message = format!("fewer than {NODES} ports above {FIRST_PORT} are free here");
        return Err(Failure::new(Code::Busy, message, "free some ports, and try again"));
    }
    let text = write(cluster, &ports);
    let sources = Sources { file: "the new inventory".into(), text, ..Sources::default() };
    match Desired::from_sources(&sources, Path::new("/")) {
        Ok(_) => Ok(sources.text),
        Err(error) => {
            let hint = "name the cluster with --cluster, in lower-case letters and digits";
            Err(Failure::usage(error.to_string(), hint))
        }
    }
}

fn write(cluster: &str, ports: &[u16]) -> String {
    let mut text = format!(
        "# Cluster {cluster}: {} nodes on this machine. Next: paxos-ctl deploy FILE.\n\
         all:\n  vars:\n    paxos_cluster: {cluster}\n    \
         # The nodes are background processes of this machine, without sshd. After a reboot:\n    \
         # paxos-ctl start FILE.\n    \
         ansible_connection: local\n    paxos_address: 127.0.0.1\n    \
         paxos_settings:\n      \
         # How far back \"paxos history\" and \"paxos undo\" reach.\n      \
         history_keep: 24h\n  hosts:\n",
        ports.len()
    );
    for (index, port) in ports.iter().enumerate() {
        let id = index + 1;
        text.push_str(&format!("    node{id}:\n      paxos_id: {id}\n      paxos_port: {port}\n"));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use paxos_ssh_controller::desired::Connection;
    use paxos_ssh_controller::desired::Topology;

    #[test]
    fn the_output_is_a_valid_local_inventory() {
        let text = text("mine").unwrap();
        let inventory = Topology::of(&text).unwrap();
        assert_eq!((inventory.cluster.as_str(), inventory.nodes.len()), ("mine", NODES));
        assert!(inventory.nodes.iter().all(|node| node.connection == Connection::Local));
    }

    #[test]
    fn a_taken_port_is_passed_over() {
        // Occupy the first port. Other tests bind it briefly, so this may take several attempts. If
        // all attempts fail, another process holds the port. The test is then still valid, because
        // it only needs the port to be in use.
        let bind = |_| TcpListener::bind((Ipv4Addr::LOCALHOST, FIRST_PORT)).ok();
        let _taken = (0..100_000).find_map(bind);
        assert!(!text("mine").unwrap().contains(&format!("paxos_port: {FIRST_PORT}\n")));
    }

    #[test]
    fn an_invalid_cluster_name_is_refused() {
        assert_eq!(text("No Name").unwrap_err().code, Code::Usage);
    }
}
