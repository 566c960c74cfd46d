//! Tests of how much of a node's capacity one tenant can use, and their fixture.
//!
//! A tenant is a client certificate, or one user of a sidecar (a proxy whose users share one
//! certificate). Most tests have a `noisy` tenant that overloads the node, and a `quiet` one.

mod leaked_leases;
mod lock_reserve;
mod quotas;
mod rates;
mod request_ids;

use super::{Node, PendingRequest};
use bytes::Bytes;
use paxos_ssh_core::store::command::Condition;
use paxos_ssh_core::store::locks::Contender;
use paxos_ssh_core::store::range::LeaseId;
use paxos_ssh_core::store::request::{Request, Response};
use paxos_ssh_core::store::txn::Attach;
use paxos_ssh_server::config::{Environment, Loaded};
use paxos_ssh_server::node::state::caller::Caller;
use paxos_ssh_server::node::state::events::{CallResult, Event, RequestError};
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

/// Builds a request that writes a value of length `bytes`.
fn put(key: &str, bytes: usize) -> Request {
    let (key, value) = (key.to_owned().into(), vec![0; bytes].into());
    Request::Put { key, value, condition: Condition::Always, lease: Attach::None }
}

fn delete(key: &str) -> Request {
    Request::Delete { key: key.to_owned().into(), condition: Condition::Always }
}

/// Returns a noisy and a quiet tenant, each with its own certificate.
fn certificate_tenants() -> [Caller; 2] {
    ["noisy", "quiet"].map(|name| Caller::new(name, None))
}

/// Returns a noisy and a quiet tenant that share the certificate of a sidecar.
fn sidecar_tenants() -> [Caller; 2] {
    ["noisy", "quiet"].map(|name| Caller::claiming("sidecar", name))
}

/// Returns a noisy and a quiet tenant of each kind.
fn tenant_pairs() -> [[Caller; 2]; 2] {
    [certificate_tenants(), sidecar_tenants()]
}

impl Node {
    fn with_store_limit(bytes: u64) -> Node {
        let mut node = Node::start();
        node.set_store_limit(bytes);
        node
    }

    /// Applies the tenant limits in `settings`, which are lines of a node's configuration file.
    fn configure(&mut self, settings: &str) {
        let text = format!("cluster: c\nnode: n\nid: 1\nlisten: a:1\ndata_dir: /d\n{settings}");
        let loaded = Loaded::parse(text.as_bytes(), &Environment::default()).unwrap();
        self.handle(Event::TenantLimits(loaded.settings.tenants));
    }

    /// Sends a request with a timeout of one second. The outer error is a refusal by the node's
    /// admission control, and the inner one is a refusal by the store.
    fn try_request(
        &mut self,
        caller: &Caller,
        request: Request,
        id: Option<&str>,
    ) -> Result<CallResult, RequestError> {
        let pending = self.begin_with(caller, request, id, SECOND);
        self.advance_until(|_| pending.is_complete());
        pending.take()
    }

    /// Waits for the requests, and returns how many succeeded.
    fn count_successes(&mut self, requests: &[PendingRequest]) -> usize {
        self.wait_for_all(requests);
        requests.iter().filter(|pending| matches!(pending.take(), Ok(Ok(_)))).count()
    }

    /// Sends `count` puts, of which the n-th has the request ID `id(n)`. Returns how many
    /// succeeded.
    fn put_with_ids(
        &mut self,
        caller: &Caller,
        count: usize,
        id: impl Fn(usize) -> String,
    ) -> usize {
        let send_batch = |first: usize| {
            let begin = |index| self.begin_with(caller, put("k", 1), Some(&id(index)), SECOND);
            let requests: Vec<_> = (first..count.min(first + 64)).map(begin).collect();
            self.count_successes(&requests)
        };
        (0..count).step_by(64).map(send_batch).sum()
    }

    /// Writes ever smaller values until the store is completely full.
    fn fill_store(&mut self, caller: &Caller) {
        for bytes in [50_000, 1_000, 0] {
            while self
                .try_request(caller, put(&format!("d{}", self.key_count()), bytes), None)
                .is_ok()
            {}
        }
    }

    /// Grants a lease and joins the queue of the lock `lock`. Returns `None` if either is refused.
    fn lock(&mut self, caller: &Caller) -> Option<LeaseId> {
        let Ok(Ok(Response::Lease(lease))) = self.try_request(caller, Request::grant(600), None)
        else {
            return None;
        };
        let join = Request::txn(Contender::new(b"lock", lease.id, Bytes::new()).join());
        matches!(self.try_request(caller, join, None), Ok(Ok(_))).then_some(lease.id)
    }
}
