//! The client side of a lease: granting, renewing, and detecting its loss.
//!
//! The cluster cannot notify a partitioned holder that its lease has expired. The holder therefore
//! measures the TTL on its own clock, from the time at which it *sent* the last successful renewal,
//! and stops its work before the TTL runs out.

use super::clock::Moment;
use super::{KvClient, is_transient, pause};
use crate::wire::client_request::{
    Contender, LeaseId, LeaseInfo, NOTE_BYTES_MAX, RANDOM_LEASE_IDS, Request, Response, TxnResult,
    trusted_millis,
};
use crate::wire::error::{Code, Failure};
use crate::wire::rpc::mismatch;
use std::ffi::OsStr;
use std::path::Path;
use std::time::Duration;
use tokio::sync::watch;

/// The number of renewals per TTL, chosen so that the lease survives one failed renewal.
const RENEWALS_PER_TTL: u32 = 3;

/// The time of each renewal is rounded down to a multiple of a fixed step. The renewals of
/// different leases on one machine then coincide, and can share a log entry and a disk sync. The
/// step is the renewal interval divided by `EARLY_PART`, but at most `EARLY_MAX`.
const EARLY_PART: u32 = 8;
const EARLY_MAX: Duration = Duration::from_millis(500);

/// A holder starts to shut down its work a fifth of the TTL before the lease could expire. This
/// constant is the upper limit of that margin.
const STOP_TIME_MAX: Duration = Duration::from_secs(5);

/// Chooses a random ID for a new lease. IDs assigned by the cluster would be unsafe, because a
/// redeployed cluster assigns the same IDs again. A client that outlived the old cluster could then
/// renew or revoke another client's lease.
pub(super) fn random_id() -> LeaseId {
    LeaseId(rand::random_range(RANDOM_LEASE_IDS))
}

/// A held lease and the time of its last renewal.
#[derive(Debug)]
pub struct HeldLease {
    pub id: LeaseId,
    pub(crate) ttl_seconds: u64,
    /// When the grant or the last successful renewal was sent.
    sent: watch::Sender<Moment>,
}

impl HeldLease {
    pub async fn grant(
        cluster: &dyn KvClient,
        ttl_seconds: u64,
        note: &str,
    ) -> Result<HeldLease, Failure> {
        let id = Some(random_id());
        let note = note.to_owned();
        HeldLease::begin(cluster, Request::GrantLease { id, ttl_seconds, note }).await
    }

    /// Creates a lease and joins a lock's queue in a single request.
    pub(super) async fn contend(
        cluster: &dyn KvClient,
        contender: Contender,
        ttl_seconds: u64,
        note: &str,
    ) -> Result<(HeldLease, TxnResult), Failure> {
        let LeaseInfo { id, ttl_seconds, .. } = LeaseInfo::fresh(contender.lease(), ttl_seconds);
        let sent = watch::Sender::new(Moment::now());
        match cluster
            .send(Request::contend(contender, ttl_seconds, note), cluster.timeout())
            .await?
        {
            Response::Txn(joined) => Ok((HeldLease { id, ttl_seconds, sent }, joined)),
            _ => Err(mismatch()),
        }
    }

    /// Starts holding an existing lease by renewing it.
    pub(crate) async fn adopt(cluster: &dyn KvClient, id: LeaseId) -> Result<HeldLease, Failure> {
        HeldLease::begin(cluster, Request::RenewLease(id)).await
    }

    /// Sends a grant or a renewal, and counts the TTL from the moment before it was sent.
    async fn begin(cluster: &dyn KvClient, request: Request) -> Result<HeldLease, Failure> {
        let sent = watch::Sender::new(Moment::now());
        match cluster.send(request, cluster.timeout()).await? {
            Response::Lease(lease) => {
                Ok(HeldLease { id: lease.id, ttl_seconds: lease.ttl_seconds, sent })
            }
            _ => Err(mismatch()),
        }
    }

    fn ttl(&self) -> Duration {
        Duration::from_secs(self.ttl_seconds)
    }

    /// The time between [`HeldLease::stop_at`] and [`HeldLease::expires_at`].
    pub fn stop_time(&self) -> Duration {
        STOP_TIME_MAX.min(self.ttl() / 5)
    }

    /// Returns the earliest time at which the lease could expire.
    pub fn expires_at(&self) -> Moment {
        self.sent.borrow().plus(Duration::from_millis(trusted_millis(self.ttl_seconds)))
    }

    /// Returns the time at which the holder must start to shut down its work.
    pub fn stop_at(&self) -> Moment {
        let trusted = Duration::from_millis(trusted_millis(self.ttl_seconds));
        self.sent.borrow().plus(trusted.saturating_sub(self.stop_time()))
    }

    /// Returns a receiver that is notified after each successful renewal.
    pub fn renewals(&self) -> watch::Receiver<Moment> {
        self.sent.subscribe()
    }

    /// Waits until the last renewal is less than half a TTL old, so that it is safe to start work.
    pub(crate) async fn fresh(&self) {
        let is_fresh = |sent: &Moment| sent.elapsed() < self.ttl() / 2;
        // This cannot fail, because `self` holds the sender.
        let _ = self.renewals().wait_for(is_fresh).await.is_ok();
    }

    fn next_renewal(&self) -> Moment {
        let every = self.ttl() / RENEWALS_PER_TTL;
        self.sent.borrow().plus(every).rounded_down(EARLY_MAX.min(every / EARLY_PART))
    }

    /// Keeps renewing the lease, retrying through outages. Returns only when the cluster rejects a
    /// renewal.
    pub async fn renew(&self, cluster: &dyn KvClient) -> Failure {
        let every = self.ttl() / RENEWALS_PER_TTL;
        loop {
            Moment::sleep_until(|| self.next_renewal()).await;
            // If this process renews on behalf of a remote client, `wait_for_holder` pings that
            // client. The TTL is counted from `sent`, so read the clock before the ping. A delayed
            // response to the ping then cannot postpone the local expiry time.
            let sent = Moment::now();
            cluster.wait_for_holder().await;
            // A slow renewal is still useful, so let it run until `stop_at`, unless the client's
            // request timeout expires first.
            let timeout = cluster.timeout().min(every.max(self.stop_at().left()));
            match cluster.send(Request::RenewLease(self.id), timeout).await {
                Ok(_) => _ = self.sent.send_replace(sent),
                Err(failure) if is_transient(&failure) => pause().await,
                Err(failure) => return failure,
            }
        }
    }

    /// Keeps renewing the lease until a renewal is rejected or the time `stop_at` is reached.
    /// Returns the reason why the lease is lost.
    pub async fn keep(&self, cluster: &dyn KvClient) -> Failure {
        let why = tokio::select! {
            biased;
            () = Moment::sleep_until(|| self.stop_at()) => {
                format!("no renewal succeeded within its TTL of {} s", self.ttl_seconds)
            }
            failure = self.renew(cluster) => match failure.code {
                Code::NoLease => "it has expired or was revoked".to_owned(),
                _ => failure.message,
            },
        };
        lost(&format!("lease {}: {why}", self.id))
    }

    /// Revokes the lease. If the request fails, the lease still expires after its TTL.
    pub async fn revoke(&self, cluster: &dyn KvClient) -> Result<(), Failure> {
        match cluster.send(Request::RevokeLease(self.id), cluster.timeout().min(self.ttl())).await {
            Err(failure) if failure.code != Code::NoLease => Err(failure),
            _ => Ok(()),
        }
    }
}

/// Returns the note that identifies a lease's holder: the name of `program`, this process's PID and
/// the host name. The program's arguments are omitted, because they may contain secrets.
pub fn own_note(program: &OsStr) -> String {
    let name = Path::new(program).file_name().unwrap_or(program).to_string_lossy();
    let machine = rustix::system::uname();
    let location =
        format!(", pid {} on {}", std::process::id(), machine.nodename().to_string_lossy());
    let mut note = format!("{}{location}", &name[..name.floor_char_boundary(NOTE_BYTES_MAX / 2)]);
    note.truncate(note.floor_char_boundary(NOTE_BYTES_MAX));
    note
}

/// Like `own_note`, but uses the name of the current executable.
pub fn note_of_this_program() -> String {
    own_note(&std::env::args_os().next().unwrap_or_default())
}

pub fn lost(why: &str) -> Failure {
    let hint =
        paxos_hint!("another client may hold it now; \"{}\" shows the cluster's health", "status");
    Failure::new(Code::Lost, format!("the lease or lock is lost: {why}"), hint)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recipes::PendingResponse;
    use std::sync::Mutex;

    /// A fake cluster that records a renewal's deadline and rejects the renewal.
    struct Deadline(Mutex<Option<Moment>>);

    impl KvClient for Deadline {
        fn send(&self, _: Request, timeout: Duration) -> PendingResponse<'_> {
            Box::pin(async move {
                *self.0.lock().unwrap() = Some(Moment::now().plus(timeout));
                Err(Failure::new(Code::NoLease, "no such lease", "grant another"))
            })
        }

        fn timeout(&self) -> Duration {
            Duration::from_secs(5)
        }
    }

    #[test]
    fn renewals_fall_together_and_none_is_late() {
        let next = |millis| {
            let sent = watch::Sender::new(Moment([Duration::from_millis(millis); 2]));
            let next = HeldLease { id: LeaseId(1), ttl_seconds: 6, sent }.next_renewal();
            next.0[1].as_millis()
        };
        assert_eq!([1000, 1001, 1249, 1250].map(next), [3000, 3000, 3000, 3250]);
    }

    #[tokio::test]
    async fn a_renewal_may_take_all_the_time_that_its_holder_has() {
        let sent = watch::Sender::new(Moment::now());
        let lease = HeldLease { id: LeaseId(1), ttl_seconds: 2, sent };
        let cluster = Deadline(Mutex::default());
        lease.renew(&cluster).await;
        // A `Moment` holds the readings of two system clocks. Allow for a small drift between them.
        let deadline = cluster.0.into_inner().unwrap().unwrap().plus(Duration::from_millis(50));
        assert!(lease.stop_at().left() <= deadline.left());
    }
}
