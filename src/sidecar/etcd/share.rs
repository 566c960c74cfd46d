//! What one user holds on one connection. Most connections have one user; that of a proxy has many.

use super::Etcd;
use super::memory::{ANSWERS, Account, HOLDER_RESERVES, REQUESTS, reserve_bytes};
use super::server::{Connection, Door};
use crate::etcd::status::{Status, UNAVAILABLE};
use crate::sidecar::waits::Waits;
use crate::tenants::Resource;
use crate::tenants::activity::Activity;
use crate::tenants::loans::Loan;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;
use tokio_util::sync::{CancellationToken, DropGuard};

/// While the sidecar has no memory for answers, a client that holds more than its reserve must
/// take a mebibyte in this time, or it is cut off.
const STALL_MAX: Duration = Duration::from_secs(2);

/// Ends a stream so that its client resumes: after `no leader`, etcd's own would give up.
pub(super) const DISPLACED: Status =
    Status::fixed(UNAVAILABLE, "paxos: the sidecar is full, and this user has its share");

pub(super) struct Share {
    pub(super) etcd: Arc<Etcd>,
    pub(super) requests: Arc<Account>,
    /// The part of `requests` for renewals and releases.
    pub(super) of_holders: Arc<Account>,
    pub(super) answers: Arc<Account>,
    /// The one place that all its waits and streams share.
    waiting: Mutex<Weak<Loan>>,
    /// Cancelled once it has renewed a lease or contended for a lock.
    protected: CancellationToken,
    _watched: DropGuard,
}

impl Share {
    pub(super) fn new(etcd: Arc<Etcd>, connection: &Connection) -> Share {
        let Connection { door, closing, cut, .. } = connection;
        let reserve = reserve_bytes(door.waits.connections_max());
        let requests = etcd.requests.part(REQUESTS.connection, reserve);
        let answers = etcd.answers.part(ANSWERS.connection, reserve);
        let (watched, protected) = (CancellationToken::new(), CancellationToken::new());
        if etcd.user.is_some() {
            let keeping = keep_place(Arc::clone(door), Arc::clone(&etcd), protected.clone());
            let (closing, removed) = (closing.clone(), etcd.removed.clone());
            tokio::spawn(watched.clone().run_until_cancelled_owned(async move {
                removed.run_until_cancelled(keeping).await;
                closing.cancel();
            }));
        }
        let (unread, all) = (Arc::clone(&answers), Arc::clone(&door.etcd.answers));
        let (tenant, cut) = (etcd.tenant.clone(), cut.clone());
        tokio::spawn(watched.clone().run_until_cancelled_owned(async move {
            unread.stalled(reserve, STALL_MAX, || !all.has_room()).await;
            Activity::of(&tenant).displaced(Resource::Buffers);
            cut.cancel();
        }));
        Share {
            etcd,
            of_holders: requests.part(REQUESTS.connection, HOLDER_RESERVES * reserve),
            requests,
            answers,
            waiting: Mutex::default(),
            protected,
            _watched: watched.drop_guard(),
        }
    }

    /// Its place among the waits, if it has one or can get one at once.
    pub(super) fn try_wait(&self, waits: &Waits) -> Option<Arc<Loan>> {
        self.own_place_or(|| waits.free_place(&self.etcd.tenant))
    }

    /// The same, but it stands by for a place.
    pub(super) async fn wait(&self, waits: &Waits) -> Result<Arc<Loan>, Status> {
        if let Some(place) = self.try_wait(waits) {
            return Ok(place);
        }
        let entered = waits.enter(&self.etcd.tenant).await.ok();
        // A user may be resuming a stream that has lost its place, and must go on trying.
        let refusal = if self.etcd.user.is_some() { DISPLACED } else { Status::TOO_MANY_REQUESTS };
        self.own_place_or(|| entered).ok_or(refusal)
    }

    fn own_place_or(&self, enter: impl FnOnce() -> Option<Loan>) -> Option<Arc<Loan>> {
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        let kept = waiting.upgrade().filter(|place| !place.lost.is_cancelled());
        let place = kept.or_else(|| enter().map(Arc::new))?;
        *waiting = Arc::downgrade(&place);
        Some(place)
    }

    /// It renews a lease or contends for a lock, so its user's other connections give way first.
    pub(super) fn protect(&self, waiting: Option<&Loan>) {
        self.protected.cancel();
        waiting.into_iter().for_each(Loan::protect);
    }
}

/// Keeps a place among the connections of users. One that is beyond its user's share is served too,
/// until a new client has to wait: then this ends.
async fn keep_place(door: Arc<Door>, user: Arc<Etcd>, protected: CancellationToken) {
    let mut place = door.of_users.try_take(&user.tenant, CancellationToken::new());
    loop {
        match &place {
            Some(place) => {
                place.lost.run_until_cancelled(protected.cancelled()).await;
                place.protect();
                place.lost.cancelled().await;
            }
            None => Resource::Connections.count_full(),
        }
        door.connections.crowded().await;
        place = door.of_users.take(&user.tenant, CancellationToken::new());
        if place.is_none() {
            return;
        }
    }
}
