//! The section `access` in the JSON output of `paxos status`, which `paxos-ctl` compares between
//! nodes.

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A summary of who may use a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessReport {
    /// A digest of the revocations in the active trust bundle.
    pub revocations_digest: String,
    /// A digest of the users' authorized keys (which log in without a certificate) and of the
    /// trusted external CAs, with their permissions.
    pub logins_digest: String,
    /// A signed trust bundle that was published in the replicated log, and that the node has
    /// refused. It is reported only while it has a revocation that the node's active bundle lacks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unmerged_bundle: Option<String>,
    /// The certificate names of the connected sidecars. Only an administrator sees them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub sidecars: BTreeSet<String>,
}

/// How the name in a sidecar's certificate begins. The name of its host follows.
pub const SIDECAR_PREFIX: &str = "sidecar@";
