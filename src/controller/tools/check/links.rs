//! The `link` check of `paxos-ctl check`: whether every host can log in to every other node's port.
//!
//! Results are listed under the destination host, because that is where a firewall must be opened.
//! Successful logins share one report row. Each failure gets its own row, with the source address.

use super::report::{Grade, Row, span};
use crate::desired::NodeSpec;
use crate::host::error::HostError;
use crate::host::probed::{DIAL_TIMEOUT, Dialled, Outcome};
use std::net::IpAddr;

/// The results of one host's connection attempts.
#[derive(Debug)]
pub enum DialResults {
    /// One result per destination.
    Dialled(Vec<Dialled>),
    /// The host could not attempt any connection.
    Failed(HostError),
    /// The host made no attempts, because the temporary test servers were about to time out. The
    /// check starts such a server in place of each node that is not running.
    TooLate,
}

/// Builds the report rows from each host's connection attempts.
pub fn grade_links(nodes: &[&NodeSpec], tried: &[(&str, DialResults)]) -> Vec<Row> {
    let mut rows = Vec::new();
    for node in nodes {
        let mut logged_in = Vec::new();
        let mut recognised = Vec::new();
        let mut slowest = 0;
        for (from, dialled) in dials_to(node, tried) {
            match dialled.outcome {
                Outcome::LoggedIn => {
                    logged_in.push(from);
                    slowest = slowest.max(dialled.micros);
                }
                Outcome::Recognised => recognised.push(from),
                _ => rows.push(match nodes.iter().find(|peer| peer.name == from) {
                    Some(peer) if is_unreachable(&dialled.outcome) => {
                        grade_pair(node, peer, dialled, tried)
                    }
                    _ => grade_link(node, from, dialled),
                }),
            }
        }
        if !logged_in.is_empty() {
            let all = logged_in.join(", ");
            let slowest = span(slowest);
            let detail = format!("{all} logged in at {} within {slowest}", node.address());
            rows.push(Row::pass(&node.name, "link", detail));
        }
        if !recognised.is_empty() {
            let all = recognised.join(", ");
            let address = node.address();
            let detail =
                format!("{all} saw its certificate at {address} (no keys to log in with yet)");
            rows.push(Row::pass(&node.name, "link", detail));
        }
    }
    for (from, tried) in tried {
        match tried {
            DialResults::Dialled(_) => {}
            DialResults::Failed(error) => rows.push(Row::failed(from, "link", error)),
            DialResults::TooLate => {
                let detail = "not tested from this host: the other hosts had stopped listening";
                let remedy = "fix the failures that delayed the test, and check again";
                rows.push(Row::new(Grade::Warn, from, "link", detail, remedy));
            }
        }
    }
    rows
}

/// Returns the hosts that dialled a node, with the results.
fn dials_to<'a>(
    node: &'a NodeSpec,
    tried: &'a [(&'a str, DialResults)],
) -> impl Iterator<Item = (&'a str, &'a Dialled)> {
    tried.iter().filter_map(|(from, tried)| match tried {
        DialResults::Dialled(all) => {
            all.iter().find(|dialled| dialled.node == node.name).map(|dialled| (*from, dialled))
        }
        DialResults::Failed(_) | DialResults::TooLate => None,
    })
}

/// Returns whether the attempt failed to reach the intended node at all.
fn is_unreachable(outcome: &Outcome) -> bool {
    use Outcome::{Refused, Silent, Stranger, Unreachable, Unresolved};
    matches!(outcome, Refused | Silent | Unresolved(_) | Unreachable(_) | Stranger(_))
}

/// Returns the report row for a failed attempt by `peer` to connect to `node`. The check still
/// passes if `node` is configured as outbound-only (`paxos_dials_out`) and can itself connect to
/// `peer`.
fn grade_pair(
    node: &NodeSpec,
    peer: &NodeSpec,
    dialled: &Dialled,
    tried: &[(&str, DialResults)],
) -> Row {
    let name = &node.name;
    let from = &peer.name;
    // Two nodes without roles never need a connection to each other.
    if node.dials_out() && node.roles().is_empty() && peer.roles().is_empty() {
        return Row::pass(
            name,
            "link",
            format!("{from} cannot connect to it, but does not need to"),
        );
    }
    let back = dials_to(peer, tried).find(|(caller, _)| caller == name);
    // This is `None` if the opposite direction was not tested.
    let node_reaches_peer = back.map(|(_, back)| !is_unreachable(&back.outcome));
    let mut row = grade_link(node, from, dialled);
    match (node_reaches_peer, node.dials_out()) {
        // The opposite direction works: `node` reaches `peer`. That is enough here even if `peer`
        // rejected the login, because the rejection gets its own row.
        (Some(true), true) => {
            return Row::pass(
                name,
                "link",
                format!("{from} cannot connect to it, so it calls back"),
            );
        }
        (None, true) => {
            let detail =
                format!("{from} cannot connect to it, and the other direction was not tested");
            return Row::new(
                Grade::Warn,
                name,
                "link",
                detail,
                "fix the other failures, and check again",
            );
        }
        (Some(true), false) => {
            row.detail = format!("{}, although {name} reaches {from}", row.detail);
            row.remedy = row.remedy.map(|direct| one_way_remedy(node, &direct));
        }
        (Some(false), _) => {
            row.detail =
                format!("neither {from} nor {name} can connect to the other: {}", row.detail);
            row.remedy = row.remedy.map(|direct| unreachable_remedy(node, peer, direct));
        }
        (None, false) => {}
    }
    row
}

/// Returns whether `host` is an IP address that cannot be routed over the internet.
fn is_private(host: &str) -> bool {
    match host.parse() {
        // 100.64.0.0/10 is reserved for carrier-grade NAT (RFC 6598).
        Ok(IpAddr::V4(ip)) => {
            ip.is_private() || ip.is_link_local() || matches!(ip.octets(), [100, 64..=127, ..])
        }
        Ok(IpAddr::V6(ip)) => ip.is_unique_local() || ip.is_unicast_link_local(),
        Err(_) => false,
    }
}

/// Returns the remedy for a node that can dial a peer, but cannot be dialled by that peer. `direct`
/// is the remedy that applies if no NAT is involved.
fn one_way_remedy(node: &NodeSpec, direct: &str) -> String {
    let name = &node.name;
    let setting = "set paxos_dials_out: true for it";
    if is_private(&node.host) {
        format!("if {name} is behind NAT, {setting}; if both hosts share a network, {direct}")
    } else {
        format!("{direct}; or, if {name} cannot accept connections, {setting}")
    }
}

/// Returns the remedy for two nodes that cannot connect in either direction.
///
/// `direct` is the usual remedy, such as opening a port. If `node` has a private address, the two
/// nodes may be at different sites, so the result also suggests a VPN or port forwarding.
fn unreachable_remedy(node: &NodeSpec, peer: &NodeSpec, direct: String) -> String {
    let name = &node.name;
    let host = &node.host;
    let from = &peer.name;
    let is_host_name = host.parse::<IpAddr>().is_err();
    if !(is_private(host) || (is_host_name && node.dials_out())) {
        return direct;
    }
    let across_sites = format!(
        "connect the sites of {from} and {name} with a VPN, or forward TCP {} from the router of \
         {name} and set its paxos_address to the router's public address",
        node.port
    );
    if node.dials_out() {
        format!("{across_sites}; if both are at one site, check the firewall between them")
    } else {
        format!(
            "{host} is a private address: if both hosts share a network, {direct}; otherwise \
             {across_sites}"
        )
    }
}

fn grade_link(node: &NodeSpec, from: &str, dialled: &Dialled) -> Row {
    let name = &node.name;
    let address = node.address();
    let source = dialled.from.map_or_else(|| from.to_owned(), |from| from.to_string());
    let open = format!("open TCP {} on {name} for {source}", node.port);
    let grade = if dialled.outcome == Outcome::Answered { Grade::Warn } else { Grade::Fail };
    let (detail, remedy) = match &dialled.outcome {
        Outcome::LoggedIn | Outcome::Recognised => {
            return Row::pass(name, "link", format!("{from} reaches {name} at {address}"));
        }
        Outcome::Answered => (
            format!("{from} reaches an SSH server at {address}, but its key cannot be verified"),
            "specify the cluster's keys directory with --keys-dir".to_owned(),
        ),
        Outcome::Refused => (
            format!("{from} is refused at {address}"),
            format!(
                "{open}; or {} is not an address of {name} that paxos_listen covers",
                node.host
            ),
        ),
        Outcome::Silent => (
            format!("{from} gets no response from {address} within {} s", DIAL_TIMEOUT.as_secs()),
            open,
        ),
        Outcome::Unresolved(why) => (
            format!("{from} cannot resolve {}: {why}", node.host),
            format!("give {name} a paxos_address that {from} can resolve, or an IP address"),
        ),
        Outcome::Unreachable(why) => (
            format!("{from} cannot connect to {address}: {why}"),
            format!("{open}, and check that {from} has a route to it"),
        ),
        Outcome::Stranger(why) => (
            format!("{from} reaches another server at {address}: {why}"),
            format!(
                "find out which host {from} reaches at {} (two hosts with one address, a proxy) \
                 and correct paxos_address of {name}; or deploy again for a new certificate",
                node.host
            ),
        ),
        Outcome::Denied(presented) => (
            format!("{name} rejects the login of {from} with {presented}"),
            ctl_hint!("see why in its log, {}; deploying renews certificates", "logs {name}"),
        ),
        Outcome::Broken(_) if dialled.loses_large_packets => (
            format!("{from} logs in at {address}, but large packets are lost"),
            format!("correct the MTU of the interfaces and tunnels between {from} and {name}"),
        ),
        Outcome::Broken(why) => (
            format!("{from} reaches {address}, but the connection fails: {why}"),
            ctl_hint!(
                "check whether {name} is overloaded or hangs ({}), and check the MTU and any \
                 proxy or firewall between {from} and {name}",
                "status"
            ),
        ),
    };
    Row::new(grade, name, "link", detail, remedy)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::NodePaths;
    use crate::plan::planner::tests::three_nodes;

    fn dialled(node: &str, outcome: Outcome) -> Dialled {
        let from = Some("10.0.0.1".parse().unwrap());
        Dialled { node: node.to_owned(), from, micros: 4000, outcome, loses_large_packets: false }
    }

    #[test]
    fn successful_logins_share_a_row_and_failed_ones_are_named() {
        let topology = three_nodes();
        let nodes: Vec<&NodeSpec> = topology.nodes.iter().collect();
        let with_n3 = |other| DialResults::Dialled(vec![other, dialled("n3", Outcome::LoggedIn)]);
        let tried = [
            ("n1", with_n3(dialled("n2", Outcome::Silent))),
            ("n2", with_n3(dialled("n1", Outcome::Recognised))),
            ("n3", DialResults::TooLate),
        ];
        let rows = grade_links(&nodes, &tried);
        let seen: Vec<(&str, Grade)> =
            rows.iter().map(|row| (row.node.as_str(), row.verdict)).collect();
        use Grade::{Fail, Pass, Warn};
        assert_eq!(seen, [("n1", Pass), ("n2", Fail), ("n3", Pass), ("n3", Warn)]);
        assert!(rows[0].detail.starts_with("n2 saw its certificate"), "{rows:?}");
        assert!(rows[1].remedy.as_ref().unwrap().starts_with("open TCP 2 on n2 for 10.0.0.1;"));
        assert!(rows[1].detail.contains("no response from 127.0.0.1:2 within 3 s"), "{rows:?}");
        assert!(rows[2].detail.starts_with("n1, n2 logged in"), "{rows:?}");
        assert_eq!(rows[2].remedy, None);
    }

    #[test]
    fn the_remedy_follows_from_the_address_and_the_opposite_direction() {
        let hosts =
            [("192.168.2.9", true), ("100.64.0.9", true), ("fd00::9", true), ("192.0.2.9", false)];
        let outcomes = [Outcome::Silent, Outcome::Refused, Outcome::Unreachable(String::new())];
        for ((host, is_private), outcome) in
            hosts.iter().flat_map(|host| outcomes.iter().map(move |it| (*host, it)))
        {
            for (dials_out, reaches_back) in [(false, false), (false, true), (true, false)] {
                let mut nodes = three_nodes().nodes;
                nodes[1].host = host.to_owned();
                nodes[1].tuning.extend(dials_out.then(|| ("dials_out", "true".to_owned())));
                let back = if reaches_back { Outcome::LoggedIn } else { outcome.clone() };
                let tried = [("n2", DialResults::Dialled(vec![dialled("n1", back)]))];
                let row = grade_pair(&nodes[1], &nodes[0], &dialled("n2", outcome.clone()), &tried);
                let remedy = row.remedy.unwrap();
                assert_eq!(remedy.contains("paxos_dials_out"), reaches_back, "{remedy}");
                assert_eq!(remedy.contains("VPN"), is_private && !reaches_back, "{remedy}");
                assert_eq!(remedy.starts_with("open TCP"), !is_private, "{remedy}");
                assert_eq!(remedy.contains("open TCP"), !(is_private && dials_out), "{remedy}");
            }
        }
    }

    #[test]
    fn each_kind_of_failure_has_a_remedy() {
        let topology = three_nodes();
        let why = || "why".to_owned();
        let cases = [
            (Outcome::Refused, Grade::Fail, "open TCP 2 on n2 for 10.0.0.1; or"),
            (Outcome::Unreachable(why()), Grade::Fail, "open TCP 2 on n2 for 10.0.0.1, and"),
            (Outcome::Unresolved(why()), Grade::Fail, "paxos_address that n1 can resolve"),
            (Outcome::Stranger(why()), Grade::Fail, "paxos_address of n2"),
            (Outcome::Denied(why()), Grade::Fail, "paxos-ctl logs n2"),
            (Outcome::Broken(why()), Grade::Fail, "between n1 and n2"),
            (Outcome::Answered, Grade::Warn, "--keys-dir"),
        ];
        for (outcome, grade, remedy) in cases {
            let row = grade_link(&topology.nodes[1], "n1", &dialled("n2", outcome));
            assert_eq!(row.verdict, grade, "{row:?}");
            assert!(row.remedy.as_deref().is_some_and(|text| text.contains(remedy)), "{row:?}");
        }
    }

    #[test]
    fn a_host_that_cannot_dial_is_reported() {
        let paths = NodePaths::in_test("/n1".as_ref());
        let error = HostError::new(&paths, "dial the others", "no threads", "raise the limit");
        let rows = grade_links(&[], &[("n1", DialResults::Failed(error))]);
        assert_eq!(rows.len(), 1);
        assert_eq!(
            (rows[0].verdict, rows[0].remedy.as_deref()),
            (Grade::Fail, Some("raise the limit"))
        );
    }

    #[test]
    fn lost_large_packets_have_their_own_remedy() {
        let broken = dialled("n2", Outcome::Broken(String::new()));
        let lossy = Dialled { loses_large_packets: true, ..broken };
        let row = grade_link(&three_nodes().nodes[1], "n1", &lossy);
        assert_eq!(row.verdict, Grade::Fail);
        assert!(row.remedy.is_some_and(|it| it.starts_with("correct the MTU")));
    }
}
