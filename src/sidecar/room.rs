//! Places for requests in progress, over all interfaces together.
//!
//! Renewals and releases have places of their own, so that no other request costs a holder its
//! lease or keeps it from passing a lock on.

use super::budget::Budget;
use crate::wire::client_request::Request;
use crate::wire::error::{Code, Failure};
use prometheus_client::metrics::gauge::Gauge;
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};

/// Releases at a time beyond the other requests: one for each connection of a listener.
const RELEASES_MAX: u32 = 256;

/// Renewals at a time. Each connection bounds its own, so this is never reached.
const RENEWALS_MAX: u32 = 1 << 28;

/// A bounded number of places.
#[derive(Debug)]
pub struct Room {
    places: Semaphore,
    count: u32,
    releases: Semaphore,
    renewals: Semaphore,
    taken: Gauge,
    /// The memory for the requests and their answers. etcd's API has its own.
    pub(super) budget: Budget,
}

/// A place; free again when it is dropped.
#[derive(Debug)]
pub struct RoomPermit<'a> {
    _permit: SemaphorePermit<'a>,
    taken: &'a Gauge,
}

impl Room {
    /// So many places; `taken` shows how many are in use.
    pub fn new(count: usize, taken: Gauge) -> Room {
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        let places = usize::try_from(count).unwrap_or(usize::MAX).min(Semaphore::MAX_PERMITS);
        let [releases, renewals] =
            [RELEASES_MAX, RENEWALS_MAX].map(|it| Semaphore::new(it as usize));
        Room {
            places: Semaphore::new(places),
            count,
            releases,
            renewals,
            taken,
            budget: Budget::default(),
        }
    }

    /// Takes a place.
    ///
    /// # Errors
    /// `busy` if there is none.
    pub fn enter(&self) -> Result<RoomPermit<'_>, Failure> {
        self.take(self.places.try_acquire().ok())
    }

    /// The same for a request that may be a renewal or a release.
    pub(super) fn enter_for(&self, request: &Request) -> Result<RoomPermit<'_>, Failure> {
        self.take(self.free_place(request))
    }

    fn free_place(&self, request: &Request) -> Option<SemaphorePermit<'_>> {
        if matches!(request, Request::RenewLease(_)) {
            return self.renewals.try_acquire().ok();
        }
        let of_releases = || request.is_release().then(|| self.releases.try_acquire().ok())?;
        self.places.try_acquire().ok().or_else(of_releases)
    }

    /// Waits for a place, but no longer than `limit`.
    pub(super) async fn wait(
        &self,
        request: &Request,
        limit: Duration,
    ) -> Result<RoomPermit<'_>, Failure> {
        if let Some(permit) = self.free_place(request) {
            return self.take(Some(permit));
        }
        let waited = tokio::time::timeout(limit, self.places.acquire()).await;
        self.take(waited.ok().and_then(Result::ok))
    }

    fn take<'a>(&'a self, permit: Option<SemaphorePermit<'a>>) -> Result<RoomPermit<'a>, Failure> {
        let permit = permit.ok_or_else(|| {
            Failure::new(
                Code::Busy,
                format!("{} requests are in progress at this sidecar already", self.count),
                "nothing was changed; send it again in a second, or raise requests_max",
            )
        })?;
        self.taken.inc();
        Ok(RoomPermit { _permit: permit, taken: &self.taken })
    }

    /// Waits until no request is in progress.
    pub async fn emptied(&self) {
        let _never_closed = tokio::join!(
            self.places.acquire_many(self.count),
            self.releases.acquire_many(RELEASES_MAX),
            self.renewals.acquire_many(RENEWALS_MAX),
        );
    }
}

impl Drop for RoomPermit<'_> {
    fn drop(&mut self) {
        self.taken.dec();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_full_room_takes_no_more_and_is_waited_for() {
        let room = Room::new(2, Gauge::default());
        let (first, second) = (room.enter().unwrap(), room.enter().unwrap());
        assert_eq!(room.enter().unwrap_err().code, Code::Busy);
        assert_eq!(room.taken.get(), 2);
        drop(first);
        assert!(room.enter().is_ok());
        drop(second);
        room.emptied().await;
        assert_eq!(room.taken.get(), 0);
    }
}
