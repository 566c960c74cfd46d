//! The `link` check of `paxos-ctl check`: whether every host can log in to every other node's port.
//!
//! Results are listed under the destination host, because that is where a firewall must be opened.
//! Successful logins share one report row. Each failure gets its own row, with the source address.

use super::report::{Grade, Row, span};
use crate::controller::desired::NodeSpec;
use crate::controller::host::error::HostError;
use crate::controller::host::probed::{DIAL_LIMIT, Dialled, Outcome};

/// The results of one host's connection attempts.
#[derive(Debug)]
pub enum Tried {
    /// One result per destination.
    Dialled(Vec<Dialled>),
    /// The host could not attempt any connection.
    Failed(HostError),
    /// Skipped, because the temporary test listeners were about to time out.
    TooLate,
}

/// Builds the report rows from each host's connection attempts.
pub fn judge_links(nodes: &[&NodeSpec], tried: &[(&str, Tried)]) -> Vec<Row> {
    let mut rows = Vec::new();
    for node in nodes {
        let (mut logged_in, mut recognised, mut slowest) = (Vec::new(), Vec::new(), 0);
        for (from, dialled) in of(node, tried) {
            match dialled.outcome {
                Outcome::LoggedIn => {
                    logged_in.push(from);
                    slowest = slowest.max(dialled.micros);
                }
                Outcome::Recognised => recognised.push(from),
                _ if node.dials_out() && has_no_way(&dialled.outcome) => {
                    let peer = nodes.iter().find(|peer| peer.name == from);
                    rows.extend(peer.map(|peer| judge_call_back(node, peer, dialled, tried)));
                }
                _ => rows.push(judge_link(node, from, dialled)),
            }
        }
        if !logged_in.is_empty() {
            let (all, slowest) = (logged_in.join(", "), span(slowest));
            let detail = format!("{all} logged in at {} within {slowest}", node.address());
            rows.push(Row::pass(&node.name, "link", detail));
        }
        if !recognised.is_empty() {
            let (all, address) = (recognised.join(", "), node.address());
            let detail = format!("{all} saw its certificate at {address}, and have no keys yet");
            rows.push(Row::pass(&node.name, "link", detail));
        }
    }
    for (from, tried) in tried {
        match tried {
            Tried::Dialled(_) => {}
            Tried::Failed(error) => rows.push(Row::failed(from, "link", error)),
            Tried::TooLate => {
                let detail = "it was not tried from here: the others listened no longer";
                let remedy = "mend what failed, which took the time, and check again";
                rows.push(Row::new(Grade::Warn, from, "link", detail, remedy));
            }
        }
    }
    rows
}

/// Returns the hosts that dialled a node, with the results.
fn of<'a>(
    node: &'a NodeSpec,
    tried: &'a [(&'a str, Tried)],
) -> impl Iterator<Item = (&'a str, &'a Dialled)> {
    tried.iter().filter_map(|(from, tried)| match tried {
        Tried::Dialled(all) => {
            all.iter().find(|dialled| dialled.node == node.name).map(|dialled| (*from, dialled))
        }
        Tried::Failed(_) | Tried::TooLate => None,
    })
}

/// Returns whether the attempt failed to reach the intended node at all.
fn has_no_way(outcome: &Outcome) -> bool {
    use Outcome::{Refused, Silent, Stranger, Unreachable, Unresolved};
    matches!(outcome, Refused | Silent | Unresolved(_) | Unreachable(_) | Stranger(_))
}

/// Grades a failed connection from `peer` to the outbound-only `node`. This is acceptable only if
/// `node` can connect to `peer`, because other nodes do not relay traffic.
fn judge_call_back(
    node: &NodeSpec,
    peer: &NodeSpec,
    dialled: &Dialled,
    tried: &[(&str, Tried)],
) -> Row {
    let (name, from) = (&node.name, &peer.name);
    if node.roles().is_empty() && peer.roles().is_empty() {
        return Row::pass(name, "link", format!("{from} cannot dial it, and needs no link to it"));
    }
    match of(peer, tried).find(|(caller, _)| caller == name) {
        Some((_, back)) if has_no_way(&back.outcome) => {
            let row = judge_link(node, from, dialled);
            let detail = format!("neither {from} nor {name} can dial the other: {}", row.detail);
            Row { detail, ..row }
        }
        // Other failures in the reverse direction are reported in their own row.
        Some(_) => Row::pass(name, "link", format!("{from} cannot dial it, so it calls back")),
        None => {
            let detail = format!("{from} cannot dial it, and the other direction was not tried");
            Row::new(Grade::Warn, name, "link", detail, "mend what failed, and check again")
        }
    }
}

fn judge_link(node: &NodeSpec, from: &str, dialled: &Dialled) -> Row {
    let (name, address) = (&node.name, node.address());
    let whence = dialled.from.map_or_else(|| from.to_owned(), |from| from.to_string());
    let open = format!("open TCP {} on {name} for {whence}", node.port);
    let verdict = if dialled.outcome == Outcome::Answered { Grade::Warn } else { Grade::Fail };
    let (detail, remedy) = match &dialled.outcome {
        Outcome::LoggedIn | Outcome::Recognised => {
            return Row::pass(name, "link", format!("{from} reaches {name} at {address}"));
        }
        Outcome::Answered => (
            format!("{from} reaches an SSH server at {address}, but its key cannot be verified"),
            "add the directory of the cluster's keys: --keys-dir".to_owned(),
        ),
        Outcome::Refused => (
            format!("{from} is refused at {address}"),
            format!(
                "{open}; or {} is not an address of {name} that paxos_listen covers",
                node.host
            ),
        ),
        Outcome::Silent => (
            format!("{from} gets no answer from {address} within {} s", DIAL_LIMIT.as_secs()),
            open,
        ),
        Outcome::Unresolved(why) => (
            format!("{from} cannot resolve {}: {why}", node.host),
            format!("give {name} a paxos_address that {from} knows, such as an IP address"),
        ),
        Outcome::Unreachable(why) => (
            format!("{from} cannot connect to {address}: {why}"),
            format!("{open}, and see that {from} has a route there"),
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
            format!("{name} does not let {from} in with {presented}"),
            ctl_hint!("see why in its log, {}; deploying renews certificates", "logs {name}"),
        ),
        Outcome::Broken(_) if dialled.loses_large_packets => (
            format!("{from} logs in at {address}, but large packets are lost"),
            format!("correct the MTU of the interfaces and tunnels between {from} and {name}"),
        ),
        Outcome::Broken(why) => (
            format!("{from} reaches {address}, but the connection fails: {why}"),
            ctl_hint!(
                "see whether {name} is overloaded or hangs ({}), and check the MTU and any proxy \
                 or firewall between {from} and {name}",
                "status"
            ),
        ),
    };
    Row::new(verdict, name, "link", detail, remedy)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::host::NodePaths;
    use crate::controller::plan::planner::tests::three_nodes;

    fn dialled(node: &str, outcome: Outcome) -> Dialled {
        let from = Some("10.0.0.1".parse().unwrap());
        Dialled { node: node.to_owned(), from, micros: 4000, outcome, loses_large_packets: false }
    }

    #[test]
    fn successful_logins_share_a_row_and_failed_ones_are_named() {
        let topology = three_nodes();
        let nodes: Vec<&NodeSpec> = topology.nodes.iter().collect();
        let beside_n3 = |other| Tried::Dialled(vec![other, dialled("n3", Outcome::LoggedIn)]);
        let tried = [
            ("n1", beside_n3(dialled("n2", Outcome::Silent))),
            ("n2", beside_n3(dialled("n1", Outcome::Recognised))),
            ("n3", Tried::TooLate),
        ];
        let rows = judge_links(&nodes, &tried);
        let seen: Vec<(&str, Grade)> =
            rows.iter().map(|row| (row.node.as_str(), row.verdict)).collect();
        use Grade::{Fail, Pass, Warn};
        assert_eq!(seen, [("n1", Pass), ("n2", Fail), ("n3", Pass), ("n3", Warn)]);
        assert!(rows[0].detail.starts_with("n2 saw its certificate"), "{rows:?}");
        assert_eq!(rows[1].remedy.as_deref(), Some("open TCP 2 on n2 for 10.0.0.1"));
        assert!(rows[1].detail.contains("no answer from 127.0.0.1:2 within 3 s"), "{rows:?}");
        assert!(rows[2].detail.starts_with("n1, n2 logged in"), "{rows:?}");
        assert_eq!(rows[2].remedy, None);
    }

    #[test]
    fn each_kind_of_failure_has_a_remedy() {
        let topology = three_nodes();
        let why = || "why".to_owned();
        let cases = [
            (Outcome::Refused, Grade::Fail, "open TCP 2 on n2 for 10.0.0.1; or"),
            (Outcome::Unreachable(why()), Grade::Fail, "open TCP 2 on n2 for 10.0.0.1, and"),
            (Outcome::Unresolved(why()), Grade::Fail, "paxos_address that n1 knows"),
            (Outcome::Stranger(why()), Grade::Fail, "paxos_address of n2"),
            (Outcome::Denied(why()), Grade::Fail, "paxos-ctl logs n2"),
            (Outcome::Broken(why()), Grade::Fail, "between n1 and n2"),
            (Outcome::Answered, Grade::Warn, "--keys-dir"),
        ];
        for (outcome, verdict, remedy) in cases {
            let row = judge_link(&topology.nodes[1], "n1", &dialled("n2", outcome));
            assert_eq!(row.verdict, verdict, "{row:?}");
            assert!(row.remedy.as_deref().is_some_and(|told| told.contains(remedy)), "{row:?}");
        }
    }

    #[test]
    fn a_host_that_cannot_dial_is_reported() {
        let paths = NodePaths::in_test("/n1".as_ref());
        let error = HostError::new(&paths, "dial the others", "no threads", "raise the limit");
        let rows = judge_links(&[], &[("n1", Tried::Failed(error))]);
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
        let row = judge_link(&three_nodes().nodes[1], "n1", &lossy);
        assert_eq!(row.verdict, Grade::Fail);
        assert!(row.remedy.is_some_and(|it| it.starts_with("correct the MTU")));
    }
}
