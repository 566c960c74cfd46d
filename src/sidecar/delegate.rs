//! Gives each user of the sidecar's etcd API a separate connection to the cluster. On that
//! connection, the node enforces the user's permissions.

use crate::client::Client;
use crate::client::group::ConnectionGroup;
use crate::client::members::Member;
use crate::client::ssh_config::Node;
use crate::transport::pki::delegation::Delegation;
use std::sync::{Arc, Mutex, PoisonError};

/// One user's connection to the cluster. It is opened on the user's first request.
pub(super) struct Delegate {
    subsystem: Arc<str>,
    kept: Mutex<Option<Kept>>,
}

/// A cached client. `nodes` and `members` are the values that the client was last given, and are
/// kept to detect when either changes.
struct Kept {
    client: Client,
    nodes: Arc<[Node]>,
    members: Arc<Vec<Member>>,
}

impl Delegate {
    pub(super) fn new(delegation: &Delegation) -> Delegate {
        Delegate { subsystem: delegation.subsystem().into(), kept: Mutex::default() }
    }

    /// Returns the user's client. The client is cached until the sidecar reloads its node
    /// configuration and credentials.
    pub(super) fn client(
        &self,
        nodes: &Arc<[Node]>,
        group: &Arc<ConnectionGroup>,
        members: &Arc<Vec<Member>>,
    ) -> Client {
        let mut kept = self.kept.lock().unwrap_or_else(PoisonError::into_inner);
        kept.take_if(|kept| !Arc::ptr_eq(&kept.nodes, nodes));
        let kept = kept.get_or_insert_with(|| Kept {
            client: Client::in_group(nodes, group, Some(&self.subsystem)),
            nodes: Arc::clone(nodes),
            members: Arc::default(),
        });
        if !Arc::ptr_eq(&kept.members, members) {
            kept.client.set_members(members);
            kept.members = Arc::clone(members);
        }
        kept.client.clone()
    }
}
