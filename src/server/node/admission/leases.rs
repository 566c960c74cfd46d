//! Keeps the leases of one [tenant](crate::tenants) from filling the store. Quotas do not help
//! here, because they apply to key prefixes, and a lease is not a key.
//!
//! While the store is nearly full, the memory of each tenant's leases is limited to twice the
//! store's free memory. For example, if 10 MiB are free, a tenant whose leases use 20 MiB gets no
//! new lease.
//!
//! The limit applies to every tenant. If only the tenant with the most leases were refused, two
//! tenants that leak leases could keep overtaking each other until the store is full.
//!
//! The holder of a certificate could evade the limit by inventing user names, because nodes do not
//! verify these names. The users of one certificate therefore also have a combined limit. A lease
//! may exceed the combined limit only if it fits in the *lock reserve*: a small amount of memory
//! that is set aside so that locks work in a full store.

use super::{Admission, FullestStore, is_nearly_full};
use crate::disk::engine::MemoryEngine;
use crate::node::state::events::RequestError;
use crate::tenants::Tenant;
use paxos_ssh_core::store::Store;
use paxos_ssh_core::store::leases::scope::Requester;
use paxos_ssh_core::store::leases::{LEASE_MEMORY, holders};
use paxos_ssh_core::store::request::{Part, Request};
use paxos_ssh_core::store::tenant::TableUsage;
use paxos_ssh_interface::command::show::escape::visible;
use paxos_ssh_interface::command::show::usage::size;

/// The limit on the memory of one tenant's leases, as a multiple of the store's free memory.
const TENANT_FACTOR: u64 = 2;

/// The combined limit for all users of one certificate, as a multiple of the store's free memory.
/// It is higher than `TENANT_FACTOR`, so that one user who reaches its own limit does not block the
/// other users.
const CERTIFICATE_FACTOR: u64 = 8;

/// A tenant is exempt from the limit while its leases use less than `store limit / EXEMPT_DIVISOR`
/// bytes. This amount equals one tenant's share of the lock reserve.
const EXEMPT_DIVISOR: u64 = 200;

/// A tenant is also exempt while its leases use less than this many bytes, which is about 30
/// leases. This only matters in very small stores.
const EXEMPT_BYTES_MIN: u64 = 16 << 10;

/// Returns whether leases that use `held` bytes would be over their limit after growing by `added`
/// bytes. `bytes` and `limit` are the size and the memory limit of the store.
fn exceeds(held: u64, added: u64, factor: u64, (bytes, limit): (u64, u64)) -> bool {
    let held = held + added;
    let bytes = bytes + added;
    is_nearly_full(bytes, limit)
        && held > EXEMPT_BYTES_MIN.max(limit / EXEMPT_DIVISOR)
        && held / factor >= limit.saturating_sub(bytes)
}

/// Returns whether the users of the client's certificate are at their combined limit. `memory` is
/// the size and the limit of the store.
pub(super) fn is_certificate_at_limit(
    client: &Requester,
    store: &Store<MemoryEngine>,
    memory: (u64, u64),
) -> bool {
    let held = store.lease_shares.usage_of(&client.tenant()).of_certificate;
    exceeds(held, 0, CERTIFICATE_FACTOR, memory)
}

/// Returns the maximum number of new leases that a request can create. Two cases are not counted:
///
/// * A put with a TTL, if it replaces a lease that only this key uses, and which therefore ends.
///   Clients repeat such a put to keep the key alive.
/// * The leases in an admin's import. The import has checked beforehand that all of its data fits.
pub(super) fn new_leases(request: &Request, store: Option<&Store<MemoryEngine>>) -> u64 {
    if matches!(request, Request::Import(_)) {
        return 0;
    }
    let mut count = 0;
    let mut last_key = None;
    request.parts(&mut |part| match part {
        Part::Adds(key, _) => last_key = Some(key),
        Part::Grants(_) => {
            let renews = store.zip(last_key.take()).is_some_and(|(it, key)| it.has_own_lease(key));
            if !renews {
                count += 1;
            }
        }
        _ => {}
    });
    count
}

fn refusal(tenant: &Tenant, fullest: FullestStore) -> RequestError {
    let name = tenant.to_string();
    let what = format!(
        "{} has too many leases for the {} that are free in the store (store_bytes_max)",
        visible(name.as_bytes()),
        size(fullest.free())
    );
    let needs_quotes =
        name.contains(|it: char| !it.is_ascii_alphanumeric() && !"-_.:/@".contains(it));
    let hint = if needs_quotes {
        "revoke unused leases; `paxos users` shows how many each user holds".to_owned()
    } else {
        format!("revoke unused leases, or ask an admin to use `lease prune --user {name}`")
    };
    RequestError::no_space(&what, &hint)
}

impl Admission {
    /// Checks the new leases of a request against the limits. `growth` is the most memory that this
    /// request can add, and `in_flight` is the most that all pending writes can add. The check
    /// assumes the worst case, in which all of `in_flight` is for leases of the requesting tenant.
    pub(super) fn check_leases(
        &self,
        (request, client): (&Request, &Requester),
        (growth, in_flight): (u64, u64),
        fullest: FullestStore,
        store: Option<&Store<MemoryEngine>>,
    ) -> Result<(), RequestError> {
        let Some(earlier_leases) = new_leases(request, store).checked_sub(1) else { return Ok(()) };
        // A request may create several leases. It is enough to check the last one, with the memory
        // of the others counted as already used.
        let earlier_bytes = earlier_leases * (LEASE_MEMORY + holders::memory_of(client));
        let tenant = client.tenant();
        let memory = (fullest.bytes, fullest.bytes_max);
        let usage =
            store.map_or(TableUsage::alone(0), |store| store.lease_shares.usage_of(&tenant));
        // Returns who would be over the limit, if anyone: the tenant, or its certificate as a
        // whole.
        let over_limit = |pending: u64| {
            if exceeds(usage.own, earlier_bytes + pending, TENANT_FACTOR, memory) {
                return Some(tenant.clone());
            }
            // `pending` counts twice against the lock reserve, because pending locks would both
            // raise the tenant's usage and shrink the free part of the reserve.
            let is_over =
                exceeds(usage.of_certificate, earlier_bytes + pending, CERTIFICATE_FACTOR, memory)
                    && !self.lock_fits(request, client, growth + 2 * pending, fullest, store);
            is_over.then(|| Tenant::named(&tenant.certificate))
        };
        if let Some(holder) = over_limit(0) {
            return Err(refusal(&holder, fullest));
        }
        if over_limit(in_flight).is_some() {
            let why = "pending writes may use up the memory that is left for this user's leases; \
                       nothing was written: try again shortly";
            return Err(RequestError::Busy(why.to_owned()));
        }
        Ok(())
    }
}
