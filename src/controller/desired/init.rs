//! Generates an inventory (the YAML file that describes a cluster's hosts) from the
//! `[USER@]HOST[:PORT]` arguments of `paxos-ctl init`.
//!
//! The generated text is validated by parsing it, so `paxos-ctl` never writes an inventory that it
//! cannot read.

use super::groups::Sources;
use super::yaml::{Form, Scalar};
use super::{Desired, PORT_DEFAULT};
use paxos_ssh_interface::wire::error::Failure;
use std::collections::BTreeSet;
use std::net::Ipv6Addr;
use std::path::Path;

/// The default cluster name.
pub const CLUSTER_DEFAULT: &str = "main";

/// The default port of an sshd.
const SSH_PORT: u16 = 22;

/// A parsed `[USER@]HOST[:PORT]` argument.
#[derive(Debug, Clone, PartialEq, Eq)]
struct HostArgument {
    user: Option<String>,
    host: String,
    port: Option<u16>,
}

/// Returns the text of an inventory for the hosts in `args`, each given as `[USER@]HOST[:PORT]`.
/// Node IDs are assigned in order.
///
/// # Errors
/// Fails if a host is malformed or listed twice, or if the resulting inventory is invalid.
pub fn new_inventory(cluster: &str, args: &[String]) -> Result<String, Failure> {
    let mut targets = Vec::new();
    let mut seen = BTreeSet::new();
    for arg in args {
        let target = parse(arg).ok_or_else(|| {
            let hint = "use [USER@]HOST[:PORT], with brackets around an IPv6 address";
            Failure::usage(format!("{arg:?} is not a valid host"), hint)
        })?;
        let port = target.port.unwrap_or(SSH_PORT);
        if !seen.insert((target.host.to_ascii_lowercase(), port)) {
            let hint = "list each host once; a host runs only one node of a cluster";
            return Err(Failure::usage(format!("{arg:?} is listed twice"), hint));
        }
        targets.push(target);
    }
    let text = write(cluster, &targets);
    let sources = Sources { file: "the new inventory".into(), text, ..Sources::default() };
    match Desired::from_sources(&sources, Path::new("/")) {
        Ok(_) => Ok(sources.text),
        Err(error) => {
            let hint = "give --cluster a name of lower-case letters and digits, and specify the \
                hosts as you would for ssh";
            Err(Failure::usage(error.to_string(), hint))
        }
    }
}

fn write(cluster: &str, targets: &[HostArgument]) -> String {
    let mut text = format!(
        "# Hosts of cluster {cluster}. Next: paxos-ctl plan FILE, then paxos-ctl deploy FILE.\n\
         all:\n  vars:\n    paxos_cluster: {cluster}\n    \
         # Become root with passwordless sudo, unless the user is root.\n    \
         ansible_become: true\n    \
         paxos_settings:\n      \
         # How far back \"paxos history\" and \"paxos undo\" reach.\n      \
         history_keep: 24h\n  hosts:\n"
    );
    let names = names(targets);
    for (index, (HostArgument { user, host, port }, name)) in targets.iter().zip(&names).enumerate()
    {
        let id = index + 1;
        text.push_str(&format!(
            "    {name}:\n      # Never change it, and never reuse it for another host.\n      \
             paxos_id: {id}\n"
        ));
        if host != name {
            text.push_str(&format!("      ansible_host: \"{host}\"\n"));
        }
        if let Some(user) = user {
            // Without quotes, YAML reads some names as numbers or booleans.
            let quote = if is_plain_text(user) { "" } else { "\"" };
            text.push_str(&format!("      ansible_user: {quote}{user}{quote}\n"));
        }
        if let Some(port) = port {
            text.push_str(&format!("      ansible_port: {port}\n"));
        }
        // Each earlier node at the same address moves this node's port up by one.
        let earlier_nodes = targets[..index].iter().filter(|other| is_at(other, host)).count();
        if let Ok(offset @ 1..) = u16::try_from(earlier_nodes) {
            text.push_str(&format!(
                "      # Nodes that share an address need unique ports. If other hosts cannot\n\
                 \x20     # reach it, set paxos_address.\n      paxos_port: {}\n",
                PORT_DEFAULT.saturating_add(offset)
            ));
        }
    }
    text
}

fn is_at(target: &HostArgument, host: &str) -> bool {
    target.host.eq_ignore_ascii_case(host)
}

/// Returns whether YAML reads `arg` as that same string when it is not quoted.
fn is_plain_text(arg: &str) -> bool {
    let scalar = Scalar { text: arg.to_owned(), form: Form::Plain };
    scalar.to_text().as_deref() == Some(arg)
}

/// Chooses the node names. A node is normally named after its host. If several nodes share an
/// address, or the address is IPv6, the name is `node` followed by the node's ID.
fn names(targets: &[HostArgument]) -> Vec<String> {
    let keeps_host_name = |target: &HostArgument| {
        !target.host.contains(':')
            && targets.iter().filter(|other| is_at(other, &target.host)).count() == 1
    };
    let host_name = |target: &HostArgument| target.host.to_ascii_lowercase();
    let mut taken: BTreeSet<String> =
        targets.iter().filter(|t| keeps_host_name(t)).map(host_name).collect();
    let mut names = Vec::new();
    for (target, id) in targets.iter().zip(1..) {
        if keeps_host_name(target) {
            names.push(host_name(target));
            continue;
        }
        let mut name = format!("node{id}");
        while !taken.insert(name.clone()) {
            name.push_str("-b");
        }
        names.push(name);
    }
    names
}

fn parse(arg: &str) -> Option<HostArgument> {
    let (user, rest) = match arg.rsplit_once('@') {
        Some((user, rest)) => (Some(user.to_owned()), rest),
        None => (None, arg),
    };
    let is_word = |text: &str| {
        let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
        text.starts_with(|c: char| c.is_ascii_alphanumeric()) && text.chars().all(plain)
    };
    if user.as_deref().is_some_and(|user| !is_word(user)) {
        return None;
    }
    let (host, port) = match rest.strip_prefix('[') {
        Some(rest) => {
            let (host, behind) = rest.split_once(']')?;
            host.parse::<Ipv6Addr>().ok()?;
            match behind.strip_prefix(':') {
                Some(port) => (host, Some(port)),
                None if behind.is_empty() => (host, None),
                None => return None,
            }
        }
        None if rest.parse::<Ipv6Addr>().is_ok() => (rest, None),
        None => match rest.split_once(':') {
            Some((host, port)) => (host, Some(port)),
            None => (rest, None),
        },
    };
    let port = match port.map(str::parse::<u16>) {
        None => None,
        Some(Ok(port @ 1..)) => Some(port),
        Some(_) => return None,
    };
    let is_host = is_word(host) || host.parse::<Ipv6Addr>().is_ok();
    is_host.then(|| HostArgument { user, host: host.to_owned(), port })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::desired::Topology;

    fn generate(args: &[&str]) -> Result<Topology, String> {
        let args: Vec<String> = args.iter().map(|arg| (*arg).to_owned()).collect();
        let text = new_inventory("main", &args).map_err(|failure| failure.message)?;
        Topology::of(&text)
    }

    #[test]
    fn hosts_become_nodes_in_their_order() {
        let topology = generate(&["DB1.example.org", "ops@db2:2222", "[fd00::3]:22", "10.0.0.4"]);
        let topology = topology.unwrap();
        let names: Vec<&str> = topology.nodes.iter().map(|node| node.name.as_str()).collect();
        assert_eq!(names, ["db1.example.org", "db2", "node3", "10.0.0.4"]);
        let ids: Vec<u64> = topology.nodes.iter().map(|node| node.id.0).collect();
        assert_eq!(ids, [1, 2, 3, 4]);
        let login = |at: usize| topology.nodes[at].connection.login().unwrap().clone();
        assert_eq!(login(0).host, "DB1.example.org");
        assert_eq!((login(1).user.as_deref(), login(1).port), (Some("ops"), Some(2222)));
        assert_eq!((login(2).host.as_str(), login(2).port), ("fd00::3", Some(22)));
        assert!(login(3).becomes_root);
    }

    /// Hosts share an address when they are reached through forwarded ports, as with Vagrant.
    #[test]
    fn hosts_at_one_address_get_names_and_ports_of_their_own() {
        let topology = generate(&["me@127.0.0.1:2222", "me@127.0.0.1:2200", "node1", "127.0.0.1"]);
        let topology = topology.unwrap();
        let nodes = topology.nodes.iter();
        let of = nodes.map(|node| {
            let login = node.connection.login().unwrap();
            (node.name.as_str(), login.host.as_str(), login.port, node.port)
        });
        let expected = [
            ("node1-b", "127.0.0.1", Some(2222), 7022),
            ("node2", "127.0.0.1", Some(2200), 7023),
            ("node1", "node1", None, 7022),
            ("node4", "127.0.0.1", None, 7024),
        ];
        assert_eq!(of.collect::<Vec<_>>(), expected);
        let error = generate(&["db1", "db1:22"]).unwrap_err();
        assert_eq!(error, "\"db1:22\" is listed twice");
    }

    #[test]
    fn a_user_whose_name_looks_like_a_number_keeps_it() {
        let topology = generate(&["007@db1", "no@db2", "ops@db3"]).unwrap();
        let users = topology
            .nodes
            .iter()
            .map(|node| node.connection.login().unwrap().user.clone().unwrap());
        assert_eq!(users.collect::<Vec<_>>(), ["007", "no", "ops"]);
    }

    #[test]
    fn an_invalid_host_is_refused() {
        for arg in
            ["", "-oProxyCommand=x", "a b", "a:ssh", "a:0", "@a", "a@", "[::1", "x'y", "a\nb"]
        {
            let error = generate(&[arg]).unwrap_err();
            assert!(error.ends_with("is not a valid host"), "{arg:?}: {error}");
        }
        let error = generate(&["db1", "ops@DB1"]).unwrap_err();
        assert_eq!(error, "\"ops@DB1\" is listed twice");
        let args = ["db1".to_owned()];
        assert!(new_inventory("No Name", &args).is_err());
    }
}
