//! Gives each user of the sidecar's etcd API a separate connection to the cluster. On that
//! connection, the node enforces the user's permissions.

use paxos_ssh_client::Client;
use paxos_ssh_client::group::ConnectionGroup;
use paxos_ssh_client::members::Member;
use paxos_ssh_client::ssh_config::Node;
use paxos_ssh_interface::transport::pki::delegation::Delegation;
use std::sync::{Arc, Mutex, PoisonError};

/// One user's connection to the cluster. It is opened on the user's first request.
#[derive(Clone)]
pub(super) struct Delegate {
    /// The name of the SSH subsystem to request. It encodes the user's name and permissions.
    subsystem: Arc<str>,
    cached: Arc<Mutex<Option<CachedClient>>>,
}

/// A cached client. `nodes` and `members` record how it was last configured, so that changes can be
/// detected.
struct CachedClient {
    client: Client,
    nodes: Arc<[Node]>,
    members: Arc<Vec<Member>>,
}

impl Delegate {
    pub(super) fn new(delegation: &Delegation) -> Delegate {
        Delegate { subsystem: delegation.subsystem().into(), cached: Arc::default() }
    }

    /// Returns the subsystem name. It includes the user's name, so it can serve as a per-user key.
    pub(super) fn subsystem(&self) -> Arc<str> {
        Arc::clone(&self.subsystem)
    }

    /// Returns the user's client. The client is cached until the sidecar reloads its node
    /// configuration and credentials.
    pub(super) fn client(
        &self,
        nodes: &Arc<[Node]>,
        group: &Arc<ConnectionGroup>,
        members: &Arc<Vec<Member>>,
    ) -> Client {
        let mut cached = self.cached.lock().unwrap_or_else(PoisonError::into_inner);
        cached.take_if(|cached| !Arc::ptr_eq(&cached.nodes, nodes));
        let cached = cached.get_or_insert_with(|| CachedClient {
            client: Client::in_group(nodes, group, Some(&self.subsystem)),
            nodes: Arc::clone(nodes),
            members: Arc::default(),
        });
        if !Arc::ptr_eq(&cached.members, members) {
            cached.client.set_members(members);
            cached.members = Arc::clone(members);
        }
        cached.client.clone()
    }
}
