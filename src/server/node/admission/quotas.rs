//! Quotas: limits on the total bytes of keys and values under a prefix.
//!
//! The store maintains the total for each prefix. When this node admits a write, it reserves space
//! until the write is applied or its deadline passes. It does the same for writes that it checks on
//! behalf of a node without a store.

use crate::disk::engine::MemoryEngine;
use crate::node::state::caller::Caller;
use crate::node::state::events::RequestError;
use crate::telemetry::coordination_metrics::QuotaRatios;
use crate::tenants::Resource;
use paxos_ssh_core::store::Store;
use paxos_ssh_core::store::prefixes::Prefixes;
use paxos_ssh_core::store::request::{Part, Request};
use paxos_ssh_interface::command::show::escape::visible;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of keys that `counted_twice` looks up in the store.
///
/// A key that is being overwritten counts twice towards its quota: the old value is in the store's
/// total, and the new value is in a reservation. When a quota is nearly used up, the check corrects
/// for this by looking up the current size of each key that has a reservation. Keys beyond this
/// limit are not corrected, so the check may overestimate the usage.
const COMPARED_MAX: usize = 256;

/// The maximum number of keys with a reservation under one quota. It is far above the number of
/// writes that may be pending on a node.
const RESERVATIONS_MAX: usize = 128 * 1024;

/// The space reserved for the pending writes to one key.
#[derive(Default)]
struct KeyReservation {
    /// The size of the key and its value in the largest pending write. The key's current size is
    /// not subtracted, because the key may be deleted before that write is applied.
    bytes: u64,
    /// The number of pending writes.
    writes: usize,
    /// The latest deadline of those writes, at which the reservation expires.
    until: Duration,
}

struct Quota {
    bytes_max: u64,
    /// The total bytes of all reservations under the prefix.
    reserved: u64,
    /// How many keys have a reservation.
    keys: usize,
}

impl Quota {
    fn add(&mut self, reservation: &KeyReservation) {
        self.reserved += reservation.bytes;
        self.keys += 1;
    }

    fn remove(&mut self, reservation: &KeyReservation) {
        self.reserved -= reservation.bytes;
        self.keys -= 1;
    }
}

/// Returns the current size of a key and its value, or 0 if the key does not exist.
fn stored(store: &Store<MemoryEngine>, key: &[u8]) -> u64 {
    store.size_and_create_revision(key).map_or(0, |(size, _)| size)
}

#[derive(Default)]
pub(crate) struct Quotas {
    prefixes: Arc<Prefixes>,
    /// The quota of each prefix, in the order of `prefixes`.
    quotas: Vec<Quota>,
    reservations: BTreeMap<Vec<u8>, KeyReservation>,
    /// Whether metrics may be labelled with the prefixes.
    pub(crate) metrics_by_prefix: bool,
}

impl Quotas {
    pub(crate) fn set(&mut self, quotas: &BTreeMap<String, u64>) {
        self.prefixes = Arc::new(Prefixes::new(quotas.keys().map(String::as_bytes)));
        self.quotas =
            quotas.values().map(|&bytes_max| Quota { bytes_max, reserved: 0, keys: 0 }).collect();
        for (key, reservation) in &self.reservations {
            self.prefixes.covering(key).for_each(|at| self.quotas[at].add(reservation));
        }
    }

    pub(crate) fn prefixes(&self) -> &Arc<Prefixes> {
        &self.prefixes
    }

    /// Updates the metric for the used fraction of each quota. A quota of 0 is omitted. It is meant
    /// to forbid all writes under its prefix, and has no meaningful fraction.
    pub(crate) fn measure(&self, store: Option<&Store<MemoryEngine>>, metric: &QuotaRatios) {
        let ratios = self.quotas.iter().enumerate().filter_map(|(at, quota)| {
            if quota.bytes_max == 0 {
                return None;
            }
            let prefix = self.prefixes.get(at);
            let used = store?.totals().bytes(prefix)?;
            Some((str::from_utf8(prefix).ok()?, used as f64 / quota.bytes_max as f64))
        });
        metric.set(ratios.collect(), self.metrics_by_prefix);
    }

    /// Returns whether the request puts a key that is subject to a quota.
    pub(crate) fn cover(&self, request: &Request) -> bool {
        !self.quotas.is_empty() && !self.sizes(request).is_empty()
    }

    /// Returns the keys that the request puts and that are subject to a quota, each with its new
    /// size. If a transaction has several puts of one key, the largest size is returned.
    fn sizes<'a>(&self, request: &'a Request) -> BTreeMap<&'a [u8], u64> {
        let mut sizes = BTreeMap::new();
        request.parts(&mut |part| {
            if let Part::Adds(key, value) = part
                && self.prefixes.covering(key).next().is_some()
            {
                let size: &mut u64 = sizes.entry(key).or_default();
                *size = (*size).max((key.len() + value.len()) as u64);
            }
        });
        sizes
    }

    /// Checks that the request fits into its quotas, together with the pending writes.
    pub(super) fn check(
        &self,
        request: &Request,
        caller: &Caller,
        store: &Store<MemoryEngine>,
    ) -> Result<(), RequestError> {
        // For each quota, `(all, new)`. `all` is the number of bytes that the request adds. `new`
        // is the part of `all` that pending writes to the same keys have not already reserved.
        let mut added: BTreeMap<usize, (u64, u64)> = BTreeMap::new();
        for (key, size) in self.sizes(request) {
            let stored_size = stored(store, key);
            if size <= stored_size {
                continue;
            }
            let counted = self
                .reservations
                .get(key)
                .map_or(stored_size, |reservation| reservation.bytes.max(stored_size));
            for index in self.prefixes.covering(key) {
                let (all, new) = added.entry(index).or_default();
                *all += size - stored_size;
                *new += size.saturating_sub(counted);
            }
        }
        let checked =
            added.iter().try_for_each(|(index, bytes)| self.check_quota(*index, *bytes, store));
        checked.inspect_err(|_| caller.activity().refused(Resource::Quota))
    }

    /// Reserves space for an admitted write until `deadline`.
    ///
    /// Call this even for a write that is exempt from the check. [`Quotas::release`] runs for every
    /// write, so a write without its own reservation would release that of another pending write to
    /// the same key.
    pub(crate) fn reserve(&mut self, request: &Request, deadline: Duration) {
        if self.quotas.is_empty() {
            return;
        }
        for (key, size) in self.sizes(request) {
            let reservation = self.reservations.entry(key.to_vec()).or_default();
            if reservation.writes > 0 {
                self.prefixes.covering(key).for_each(|at| self.quotas[at].remove(reservation));
            }
            *reservation = KeyReservation {
                bytes: reservation.bytes.max(size),
                writes: reservation.writes + 1,
                until: reservation.until.max(deadline),
            };
            self.prefixes.covering(key).for_each(|at| self.quotas[at].add(reservation));
        }
    }

    /// Returns the bytes under a prefix that count both in a reservation and in the store's total.
    fn counted_twice(&self, prefix: &[u8], store: &Store<MemoryEngine>) -> u64 {
        let under = self
            .reservations
            .range(prefix.to_vec()..)
            .take_while(|(key, _)| key.starts_with(prefix));
        under.take(COMPARED_MAX).map(|(key, it)| it.bytes.min(stored(store, key))).sum()
    }

    /// Checks added bytes against the quota at index `at`. The error does not reveal the current
    /// total, because the client may lack permission for some keys under the prefix.
    ///
    /// `all` is the number of bytes that the request adds, and `new` is the part of it that pending
    /// writes have not already reserved.
    fn check_quota(
        &self,
        at: usize,
        (all, new): (u64, u64),
        store: &Store<MemoryEngine>,
    ) -> Result<(), RequestError> {
        let Quota { bytes_max, reserved, keys } = &self.quotas[at];
        let prefix = self.prefixes.get(at);
        let fits = |bytes: u64| {
            bytes <= *bytes_max || bytes - self.counted_twice(prefix, store) <= *bytes_max
        };
        let why = match store.totals().bytes(prefix) {
            Some(used) if used + all > *bytes_max => {
                let what = format!(
                    "the keys under \"{}\" would exceed their quota of {bytes_max} bytes",
                    visible(prefix)
                );
                let hint = "`paxos usage` shows what uses the space: delete keys under that \
                    prefix, or ask an admin to raise its quota (paxos_quotas)";
                return Err(RequestError::no_space(&what, hint));
            }
            Some(used) if *keys < RESERVATIONS_MAX && fits(used + reserved + new) => {
                return Ok(());
            }
            Some(_) => "pending writes may use up",
            None => "this node is still counting the keys for",
        };
        Err(RequestError::Busy(format!(
            "{why} the quota of \"{}\"; nothing was written: try again shortly",
            visible(prefix)
        )))
    }

    pub(crate) fn has_reservations(&self) -> bool {
        !self.reservations.is_empty()
    }

    /// Releases the reservations of a request that has been applied.
    pub(crate) fn release(&mut self, request: &Request) {
        if !self.has_reservations() {
            return;
        }
        for key in self.sizes(request).into_keys() {
            let Some(reservation) = self.reservations.get_mut(key) else { continue };
            reservation.writes -= 1;
            if reservation.writes == 0 {
                self.prefixes.covering(key).for_each(|at| self.quotas[at].remove(reservation));
                self.reservations.remove(key);
            }
        }
    }

    pub(crate) fn expire(&mut self, now: Duration) {
        for (key, reservation) in
            self.reservations.extract_if(.., |_, reservation| reservation.until <= now)
        {
            self.prefixes.covering(&key).for_each(|at| self.quotas[at].remove(&reservation));
        }
    }
}
