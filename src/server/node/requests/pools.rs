//! Limits the pending requests on a node. Each request holds permits from these pools until it
//! completes, and is refused with `busy` if it cannot get them.

use crate::node::state::caller::Caller;
use crate::node::state::events::RequestError;
use crate::tenants::Resource;
use crate::tenants::activity::{UsageGuard, UsageKind};
use crate::tenants::pool::{Permit, Pool};
use paxos_ssh_core::store::request::{Effect, Request};
use paxos_ssh_interface::command::show::report::mebibytes;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The maximum number of pending writes of one user. The limit for all users together is 25%
/// higher.
///
/// The node gives each write a sequence number. The store accepts only the numbers within a fixed
/// window, which starts at the node's oldest pending write. The limit for all users is smaller than
/// that window, so that later writes can continue while one write is slow.
pub(crate) const WRITES_MAX: usize = 4096;

/// The number of permits reserved for lock releases. The queued writes of a rate-limited user may
/// hold all of that user's write permits. The reserved permits let the user release a lock even
/// then.
const RELEASES_MAX: usize = 256;

/// The maximum number of pending reads. Each takes a few hundred bytes.
pub(crate) const READS_MAX: usize = 16 * 1024;

/// The maximum number of watches. The pool actually counts *polls*, the requests with which watches
/// wait for events; a watch has at most one pending poll. Each watch uses about half a kilobyte of
/// memory, plus the size of its keys.
pub(crate) const WATCHES_MAX: usize = 100_000;

/// The maximum number of pending lease renewals: several seconds' worth for 10,000 leases.
pub(crate) const RENEWALS_MAX: usize = 64 * 1024;

/// Each connection may have this many lease renewals pending without a pool permit. It can
/// therefore keep its leases alive even if other connections have exhausted the pool.
const OWN_RENEWALS_MAX: usize = 4;

/// The maximum memory of pending requests, in bytes.
pub(crate) const BYTES_MAX: usize = 64 << 20;

/// Requests smaller than this do not count towards `BYTES_MAX`. Only their number is limited.
const COUNTED_FROM_BYTES: usize = 1024;

/// The estimated memory of one decoded comparison or operation of a transaction.
const PART_MEMORY: usize = 200;

/// After a pool has refused a request, the node's status shows a warning for this long.
const REFUSAL_SHOWN_FOR: Duration = Duration::from_secs(3);

/// One of a connection's reserved permits for lease renewals.
struct OwnRenewal(Caller);

impl OwnRenewal {
    fn take(caller: &Caller) -> Option<OwnRenewal> {
        // The guard is created even if the limit is reached, because dropping it undoes the count.
        let taken = caller.renewals().fetch_add(1, Relaxed);
        let guard = OwnRenewal(caller.clone());
        if taken < OWN_RENEWALS_MAX { Some(guard) } else { None }
    }
}

impl Drop for OwnRenewal {
    fn drop(&mut self) {
        self.0.renewals().fetch_sub(1, Relaxed);
    }
}

/// The permits that a request holds until it completes.
#[derive(Default)]
pub(crate) struct Permits {
    _count: Option<Permit>,
    _bytes: Option<Permit>,
    _own: Option<OwnRenewal>,
    _watch: Option<UsageGuard>,
}

/// The pools of a node.
pub(crate) struct Pools {
    writes: Arc<Pool>,
    releases: Arc<Pool>,
    reads: Arc<Pool>,
    polls: Arc<Pool>,
    renewals: Arc<Pool>,
    bytes: Arc<Pool>,
    /// When a request was last refused, and a description of the limit that was reached.
    refused: Mutex<Option<(Instant, String)>>,
}

impl Default for Pools {
    fn default() -> Pools {
        Pools {
            writes: Pool::new(Resource::Writes, WRITES_MAX),
            releases: Pool::new(Resource::Writes, RELEASES_MAX),
            reads: Pool::new(Resource::Reads, READS_MAX),
            polls: Pool::new(Resource::Watches, WATCHES_MAX),
            renewals: Pool::new(Resource::Renewals, RENEWALS_MAX),
            bytes: Pool::new(Resource::RequestMemory, BYTES_MAX),
            refused: Mutex::default(),
        }
    }
}

impl Pools {
    /// Counts the request in the usage statistics of the calling user, and acquires the permits
    /// that the request needs. Returns `busy` if they are not available.
    pub(crate) fn take(&self, caller: &Caller, request: &Request) -> Result<Permits, RequestError> {
        let effect = request.properties().effect;
        let bytes = request.bytes();
        caller.activity().requested(bytes);
        if request.is_release()
            && let Some(permit) = self.releases.try_take(caller.tenant(), 1)
        {
            return Ok(Permits { _count: Some(permit), ..Permits::default() });
        }
        let (pool, what) = match effect {
            Effect::Write { .. } => (&self.writes, "writes"),
            Effect::Read(_) | Effect::Stream(_) | Effect::Query(_) => (&self.reads, "reads"),
            Effect::Watch(_) => (&self.polls, "watches"),
            Effect::Renew(_) => match OwnRenewal::take(caller) {
                Some(own) => return Ok(Permits { _own: Some(own), ..Permits::default() }),
                None => (&self.renewals, "renewals"),
            },
        };
        let memory = bytes + request.part_count() as usize * PART_MEMORY;
        let _watch =
            matches!(effect, Effect::Watch(_)).then(|| caller.activity().hold(UsageKind::Watch));
        Ok(Permits { _watch, ..self.take_of(pool, what, caller, memory)? })
    }

    /// Acquires the permits for reading a single key.
    #[inline]
    pub(crate) fn take_read(&self, caller: &Caller, key: &[u8]) -> Result<Permits, RequestError> {
        self.take_of(&self.reads, "reads", caller, key.len())
    }

    fn refused(&self) -> MutexGuard<'_, Option<(Instant, String)>> {
        self.refused.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Describes the exhausted pool, if a request was refused recently.
    pub(crate) fn problem(&self) -> Option<String> {
        let refused = self.refused();
        let (_, held) = refused.as_ref().filter(|(when, _)| when.elapsed() < REFUSAL_SHOWN_FOR)?;
        Some(format!("this node is refusing a user's requests: {held} are already queued"))
    }

    /// Takes one permit from `pool`, and charges `memory` bytes if the request is large. `what`
    /// names the pool in error messages.
    fn take_of(
        &self,
        pool: &Arc<Pool>,
        what: &str,
        caller: &Caller,
        memory: usize,
    ) -> Result<Permits, RequestError> {
        let busy = |held: String| {
            let why = format!(
                "{held} are already queued on this node; nothing was applied, try again shortly"
            );
            *self.refused() = Some((Instant::now(), held));
            RequestError::Busy(why)
        };
        let count = pool
            .take(caller.tenant(), 1)
            .ok_or_else(|| busy(format!("{} {what}", pool.limit())))?;
        let too_many_bytes = || busy(format!("{} of requests", mebibytes(BYTES_MAX as u64)));
        let bytes = (memory >= COUNTED_FROM_BYTES)
            .then(|| self.bytes.take(caller.tenant(), memory).ok_or_else(too_many_bytes));
        Ok(Permits { _count: Some(count), _bytes: bytes.transpose()?, ..Permits::default() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use paxos_ssh_core::store::range::LeaseId;

    #[test]
    fn a_pool_that_refuses_is_named() {
        let pools = Pools::default();
        let caller = Caller::new("app", None);
        let take = || pools.take_read(&caller, b"key").ok();
        let _held: Vec<Permits> = std::iter::repeat_with(take).take(READS_MAX).flatten().collect();
        assert_eq!(pools.problem(), None);
        assert!(take().is_none());
        assert!(pools.problem().is_some_and(|why| why.contains("16384 reads are already queued")));
    }

    #[test]
    fn a_connection_renews_and_releases_although_its_user_has_filled_every_pool() {
        let pools = Pools::default();
        let [flood, holder] = [(); 2].map(|()| Caller::new("app", None));
        let renewal = Request::RenewLease(LeaseId(1));
        let held = [&renewal, &Request::Begin, &Request::ListLeases].map(|request| {
            std::iter::from_fn(|| pools.take(&flood, request).ok()).collect::<Vec<_>>()
        });
        assert_eq!(
            held.each_ref().map(Vec::len),
            [RENEWALS_MAX + OWN_RENEWALS_MAX, WRITES_MAX, READS_MAX]
        );
        assert!((0..100).all(|_| pools.take(&holder, &renewal).is_ok()));
        assert!(pools.take(&flood, &Request::RevokeLease(LeaseId(1))).is_ok());
    }
}
