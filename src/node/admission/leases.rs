//! Keeps one tenant's leases from filling the store. Quotas cannot do that, because a lease has no
//! prefix.
//!
//! While the store is nearly full, a tenant gets no new lease if its leases use at least twice the
//! memory that is still free. The tenant with the most lease memory reaches that point first.
//! Refusing only the largest tenant would not be enough, because two tenants that leak leases would
//! overtake each other until the store is full.
//!
//! A certificate can invent user names, so its users also have a combined limit. Beyond that limit
//! they share the lock reserve, as they would in a full store.

use super::{Admission, Tightest, is_nearly_full};
use crate::disk::engine::MemoryEngine;
use crate::node::state::events::RequestError;
use crate::store::Store;
use crate::store::leases::scope::Requester;
use crate::store::leases::{LEASE_MEMORY, holders};
use crate::store::request::{Part, Request};
use crate::store::tenant::Stake;
use crate::tenants::Tenant;
use crate::wire::show::escape::visible;
use crate::wire::show::usage::size;

/// A tenant's leases may use this many times the free memory.
const TENANT_TIMES: u64 = 2;

/// The same for all users of a certificate together. It is higher, so that a user who is refused
/// leaves memory for the other users of its sidecar.
const CERTIFICATE_TIMES: u64 = 8;

/// Leases that use less than `store limit / FEW_PART` are never too many. That is one tenant's
/// share of the lock reserve.
const FEW_PART: u64 = 200;

/// The same as an absolute size, for very small stores. It holds about 30 leases.
const FEW_BYTES: u64 = 16 << 10;

/// Returns whether leases that use `held` bytes are too many, once `added` bytes of further leases
/// are in the store.
fn exceeds(held: u64, added: u64, times: u64, (bytes, limit): (u64, u64)) -> bool {
    let (held, bytes) = (held + added, bytes + added);
    is_nearly_full(bytes, limit)
        && held > FEW_BYTES.max(limit / FEW_PART)
        && held / times >= limit.saturating_sub(bytes)
}

/// Returns whether the users of the client's certificate are at their combined limit. `memory` is
/// the size and the limit of the store.
pub(super) fn is_certificate_at_limit(
    client: &Requester,
    store: &Store<MemoryEngine>,
    memory: (u64, u64),
) -> bool {
    let held = store.lease_shares.stake(&client.tenant()).of_certificate;
    exceeds(held, 0, CERTIFICATE_TIMES, memory)
}

/// Returns how many leases a request may add. A put with a TTL does not count if its key already
/// has a lease, because clients repeat such a put to renew the key. The leases of an admin's import
/// do not count either, because the import has checked beforehand that all of its data fits.
pub(super) fn new_leases(request: &Request, store: Option<&Store<MemoryEngine>>) -> u64 {
    if matches!(request, Request::Import(_)) {
        return 0;
    }
    let (mut count, mut last_key) = (0, None);
    request.parts(&mut |part| match part {
        Part::Adds(key, _) => last_key = Some(key),
        Part::Grants(_) => {
            let renews = store.zip(last_key.take()).is_some_and(|(it, key)| it.has_lease(key));
            count += u64::from(!renews);
        }
        _ => {}
    });
    count
}

fn refusal(tenant: &Tenant, tightest: Tightest) -> RequestError {
    let name = tenant.to_string();
    let what = format!(
        "{} has too many leases for the {} that are free in the store (store_bytes_max)",
        visible(name.as_bytes()),
        size(tightest.free())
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
    /// Checks the new leases of a request. `growth` is the most memory that the request adds, and
    /// `under_way` that of the pending writes, all of which may be grants of the same tenant.
    pub(super) fn check_leases(
        &self,
        (request, client): (&Request, &Requester),
        (growth, under_way): (u64, u64),
        tightest: Tightest,
        store: Option<&Store<MemoryEngine>>,
    ) -> Result<(), RequestError> {
        let Some(earlier) = new_leases(request, store).checked_sub(1) else { return Ok(()) };
        // Check the request's last lease as if its earlier ones had been granted.
        let earlier = earlier * (LEASE_MEMORY + holders::memory_of(client));
        let (tenant, memory) = (client.tenant(), (tightest.bytes, tightest.bytes_max));
        let stake = store.map_or(Stake::alone(0), |store| store.lease_shares.stake(&tenant));
        let over_limit = |pending: u64| {
            if exceeds(stake.own, earlier + pending, TENANT_TIMES, memory) {
                return Some(tenant.clone());
            }
            let is_over =
                exceeds(stake.of_certificate, earlier + pending, CERTIFICATE_TIMES, memory)
                    && !self.lock_fits(request, client, growth + 2 * pending, tightest, store);
            is_over.then(|| Tenant::named(&tenant.certificate))
        };
        if let Some(holder) = over_limit(0) {
            return Err(refusal(&holder, tightest));
        }
        if over_limit(under_way).is_some() {
            let why = "pending writes may use up the memory that is left for this user's leases; \
                       nothing was written: try again shortly";
            return Err(RequestError::Busy(why.to_owned()));
        }
        Ok(())
    }
}
