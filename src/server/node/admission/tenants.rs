//! Admission control for each [tenant](crate::tenants).
//!
//! This module updates the ledger of each tenant's resource usage, and manages the *lock reserve*:
//! extra memory that lets clients take locks while the store is full. It also checks writes on
//! behalf of nodes that have no store.

use super::id_budget::IdBudget;
use super::leases::{is_certificate_at_limit, new_leases};
use super::ledger::LockRow;
use super::{Admission, EXCESS_DIVISOR, FullestStore, growth, is_nearly_full, record};
use crate::disk::engine::MemoryEngine;
use crate::node::requests::job::Job;
use crate::node::state::events::{RequestError, Write};
use crate::node::state::node::Node;
use crate::node::state::peer_health::PeerTable;
use crate::node::state::world::World;
use paxos_ssh_core::store::Store;
use paxos_ssh_core::store::answer::Purpose;
use paxos_ssh_core::store::leases::scope::Requester;
use paxos_ssh_core::store::locks::lock_of;
use paxos_ssh_core::store::operation::Command;
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_core::store::request::{Part, Request};
use paxos_ssh_core::store::sessions::ClientSequence;

/// The size of the lock reserve is `1 / LOCKS_DIVISOR` of the store's memory limit. The reserve is
/// not part of that limit, so locks can make the store exceed it.
const LOCKS_DIVISOR: u64 = 100;

/// The maximum size of a request that may use the lock reserve. It is enough for a long lock name
/// and a small value, such as the address that a client publishes with `paxos elect`.
const LOCK_BYTES_MAX: u64 = 4096;

/// Returns the lock key that the request puts, if any. A lock key has the form `NAME/<lease id>`
/// and is attached to that lease. Returns `None` if the request also puts another key.
fn contender(request: &Request) -> Option<&[u8]> {
    if let Request::Contend { contender, .. } = request {
        return Some(contender.key());
    }
    let mut added = 0;
    let mut key = None;
    let mut lease = None;
    request.parts(&mut |part| match part {
        Part::Adds(added_key, _) => {
            added += 1;
            key = Some(added_key);
        }
        Part::UsesLease(id) => lease = Some(id),
        _ => {}
    });
    key.filter(|key| added == 1 && lock_of(key).is_some_and(|(_, id)| lease == Some(id)))
}

/// Returns whether the request is part of taking a lock: it grants a lease, puts a lock key, or
/// both.
fn is_for_lock(request: &Request) -> bool {
    (matches!(request, Request::GrantLease { .. }) || contender(request).is_some())
        && request.bytes() as u64 <= LOCK_BYTES_MAX
}

/// Returns whether the request is subject to a per-tenant limit when the store is nearly full.
fn depends_on_tenant(request: &Request) -> bool {
    is_for_lock(request) || new_leases(request, None) > 0
}

impl Admission {
    pub(super) fn tick_tenants(&mut self, node: &Node<impl World>, peers: &PeerTable) {
        self.quotas.expire(node.now());
        let Some(store) = node.applied.store() else {
            self.ledger = Default::default();
            return;
        };
        self.ledger.sweep(store);
        let under_pressure = self.fullest(node, peers).filter(|it| {
            is_nearly_full(it.bytes, it.bytes_max)
                || IdBudget::new(store, it.bytes_max).has_many_outcomes()
        });
        self.pressure_limit = under_pressure.map(|it| it.bytes_max);
    }

    /// Returns whether [`Admission::applied`] must be called for this command. This check is cheap,
    /// and false for most commands.
    pub(crate) fn needs_applied(&self, command: &Command) -> bool {
        self.pressure_limit.is_some()
            || self.quotas.has_reservations()
            || command.requester.as_ref().is_some_and(|it| it.login.is_some())
    }

    /// Updates the quotas and the ledger after the store has applied a command. This includes
    /// commands that other nodes submitted.
    pub(crate) fn applied(
        &mut self,
        command: &Command,
        outcome: Outcome,
        store: &Store<MemoryEngine>,
    ) {
        let Some(request) = command.operation.request() else { return };
        self.quotas.release(request);
        let now = store.time().0;
        let budget = self.pressure_limit.map(|limit| (IdBudget::new(store, limit), limit));

        // Charge the tenant for what the store keeps in order to deduplicate retries. If the
        // request id is a sequence number in the client's own session, that is the write's outcome.
        // Otherwise it is the id itself. Sequence number 0 only opens the session, so it is treated
        // as an ordinary id.
        if let Some(id) = &command.request_id {
            match ClientSequence::of(id, store.cluster_version()).filter(|it| it.sequence > 0) {
                Some(numbers)
                    if budget.as_ref().is_some_and(|(ids, _)| ids.has_many_outcomes())
                        && store.was_used(id) =>
                {
                    self.ledger.record_outcome(command.tenant(), numbers, now);
                }
                None if command.tenant().user.is_some() => {
                    self.ledger.record_id(command.tenant(), now)
                }
                _ => {}
            }
        }

        // Record what a lock request has taken from the lock reserve.
        let Some(client) = &command.requester else { return };
        let uses_reserve = budget.is_some_and(|(ids, limit)| {
            ids.counted() > limit
                || (matches!(request, Request::GrantLease { .. } | Request::Contend { .. })
                    && is_certificate_at_limit(client, store, (ids.counted(), limit)))
        });
        if uses_reserve && is_for_lock(request) {
            let mut bytes = growth(request, client, None);
            if let Request::Contend { contender, ttl_seconds, note } = request {
                let Outcome::Txn(_) = outcome else { return };
                // Record the lease separately, because the lease can outlive the key.
                let grant =
                    Request::GrantLease { id: None, ttl_seconds: *ttl_seconds, note: note.clone() };
                let row = LockRow::Lease(contender.lease());
                let lease_bytes = growth(&grant, client, None);
                self.ledger.record_lock(client.tenant(), row, lease_bytes, now);
                bytes = bytes.saturating_sub(lease_bytes);
            }
            // Charge the key to the reserve if it is new, or has grown since it was last charged.
            // `lock_fits` refuses a put to an existing key, so a key can grow only in a race: two
            // puts are admitted before the key exists, and the second has a larger value.
            let takes_space = |key: &&[u8]| {
                store.size_and_create_revision(key).is_some_and(|(_, created)| {
                    match self.ledger.lock_bytes(key) {
                        Some(charged) => charged < bytes,
                        None => created == store.revision(),
                    }
                })
            };
            let row = match (outcome, contender(request).filter(takes_space)) {
                (Outcome::Granted(id), _) => LockRow::Lease(id),
                (_, Some(key)) => LockRow::Key(key.to_vec()),
                _ => return,
            };
            self.ledger.record_lock(client.tenant(), row, bytes, now);
        }
    }

    /// Returns whether the request may take `bytes` from the lock reserve. Updates to an existing
    /// key may not use the reserve.
    pub(super) fn lock_fits(
        &self,
        request: &Request,
        client: &Requester,
        bytes: u64,
        fullest: FullestStore,
        store: Option<&Store<MemoryEngine>>,
    ) -> bool {
        let (usage, free) = self.ledger.locks(&client.tenant(), fullest.bytes_max / LOCKS_DIVISOR);
        is_for_lock(request)
            && contender(request).and_then(|key| store?.size_and_create_revision(key)).is_none()
            && usage.is_below(1, free.saturating_sub(bytes))
            && fullest.bytes + bytes <= fullest.bytes_max + fullest.bytes_max / EXCESS_DIVISOR
    }

    /// On a node that has no store, returns whether the write must first be sent to a node with a
    /// store, which checks it against the quotas and per-tenant limits.
    pub(crate) fn needs_peer_check(
        &self,
        write: &Write,
        node: &Node<impl World>,
        peers: &PeerTable,
    ) -> bool {
        let Some(request) = write.operation.request() else { return false };
        let is_low = |it: FullestStore| is_nearly_full(it.bytes, it.bytes_max);
        self.quotas.cover(request)
            || (self.fullest(node, peers).is_some_and(is_low) && depends_on_tenant(request))
    }

    /// Checks a write on behalf of a node without a store. Returns `Ok` for any other kind of job.
    pub(crate) fn check_for_peer(
        &mut self,
        job: &Job,
        node: &Node<impl World>,
        peers: &PeerTable,
    ) -> Result<(), RequestError> {
        let (Purpose::Check { request_id }, Some(store)) =
            (&job.query.purpose, node.applied.store())
        else {
            return Ok(());
        };
        let request = &job.query.request;
        let caller = &job.caller;
        let is_retry = request_id.as_ref().is_some_and(|id| store.was_used(id));
        if !is_retry {
            if depends_on_tenant(request) {
                let checked = self.check_data(request, caller.requester(), 0, node, peers);
                checked.map_err(|(cause, error)| record(caller, cause, error))?;
            }
            self.quotas.check(request, caller, store)?;
        }
        self.quotas.reserve(request, job.deadline);
        Ok(())
    }
}
