//! The part of a node's status that shows the *margin*, which is the number of further node
//! failures that the cluster can tolerate. It also lists the faults that have reduced the margin.

use paxos_ssh_core::paxos::members::margin::Impairment;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The cluster's margin as one node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MarginReport {
    /// How many more nodes can fail. A value of -N means that N nodes must be repaired before the
    /// cluster can reliably elect a new leader.
    pub nodes: i64,
    /// The margin without any faults.
    pub configured: i64,
    /// Whether this node can reach a quorum of voting acceptors. An acceptor that is lagging or has
    /// a damaged log can still vote, so it counts here. The margin in the field `nodes` is
    /// stricter, and treats such an acceptor as failed.
    pub has_quorum: bool,
    /// The faults from which the margin was computed.
    pub faults: Vec<MemberFault>,
}

impl MarginReport {
    /// Returns whether faults have reduced the margin.
    pub fn is_low(&self) -> bool {
        self.nodes < self.configured
    }

    /// Returns a row for the status table if the margin is low.
    pub fn row(&self) -> Option<(&'static str, String)> {
        let MarginReport { nodes, configured, .. } = self;
        let text = format!("{nodes} (nodes that can still fail; normally {configured})");
        self.is_low().then_some(("margin", text))
    }
}

/// A fault that can reduce the margin.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MemberFault {
    pub node: String,
    #[serde(flatten)]
    pub cause: Cause,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(tag = "cause", rename_all = "snake_case")]
pub enum Cause {
    Unreachable,
    DiskStalled,
    DiskFull,
    LogDamaged,
    Lagging,
    NoVote,
    NoStore,
    LinkDown {
        peer: String,
    },
    LinkStalled {
        peer: String,
    },
    /// The node's state is not known, or the report comes from a newer release and has a kind of
    /// fault that this release does not know.
    #[serde(other)]
    Unknown,
}

impl MemberFault {
    pub fn new(node: &str, cause: Cause) -> MemberFault {
        MemberFault { node: node.to_owned(), cause }
    }

    /// Returns the affected member and the fault's effect on it.
    pub fn impairment(&self) -> (&str, Impairment<'_>) {
        let impairment = match &self.cause {
            Cause::Unreachable | Cause::DiskStalled | Cause::DiskFull => Impairment::Unavailable,
            Cause::LogDamaged | Cause::Lagging => Impairment::Unreliable,
            Cause::NoVote => Impairment::NoVote,
            Cause::NoStore => Impairment::NoStore,
            Cause::LinkDown { peer } | Cause::LinkStalled { peer } => Impairment::NoLinkTo(peer),
            Cause::Unknown => Impairment::Unconfirmed,
        };
        (&self.node, impairment)
    }

    /// Returns what the operator should do.
    pub fn remedy(&self) -> String {
        let node = &self.node;
        match &self.cause {
            Cause::Unreachable => format!("start {node}, or find out why it cannot be reached"),
            Cause::DiskStalled => format!("check the disk of {node}"),
            Cause::DiskFull => format!("free space in the data directory of {node}"),
            Cause::LogDamaged => {
                format!("do not restart {node}, and see PaxosLogDamaged in docs/runbooks.md")
            }
            Cause::Lagging | Cause::NoStore => format!("wait until {node} has caught up"),
            Cause::NoVote | Cause::Unknown => format!("look at the status of {node}"),
            Cause::LinkDown { peer } => format!("check the network between {node} and {peer}"),
            Cause::LinkStalled { peer } => {
                format!("check the MTU and the firewalls between {node} and {peer}")
            }
        }
    }
}

impl fmt::Display for MemberFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let node = &self.node;
        match &self.cause {
            Cause::Unreachable => write!(f, "{node} does not respond"),
            Cause::DiskStalled => write!(f, "the disk of {node} is stalled on a write"),
            Cause::DiskFull => write!(f, "the disk of {node} is full"),
            Cause::LogDamaged => write!(f, "the log of {node} is damaged or was deleted"),
            Cause::Lagging => write!(f, "{node} is lagging"),
            Cause::NoVote => write!(f, "{node} cannot vote"),
            Cause::NoStore => write!(f, "{node} has not built its store yet"),
            Cause::LinkDown { peer } => write!(f, "{node} cannot reach {peer}"),
            Cause::LinkStalled { peer } => {
                write!(f, "large messages from {node} do not reach {peer}")
            }
            Cause::Unknown => write!(f, "{node} has not confirmed that it works"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_keep_their_json_form_and_newer_causes_are_accepted() {
        let read = |text| serde_json::from_str::<MemberFault>(text).unwrap().cause;
        let link = read(r#"{"node": "a", "cause": "link_down", "peer": "b"}"#);
        assert_eq!(link, Cause::LinkDown { peer: "b".to_owned() });
        assert_eq!(read(r#"{"node": "a", "cause": "newer", "detail": 1}"#), Cause::Unknown);
    }
}
