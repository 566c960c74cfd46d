//! Places for requests in progress, over all interfaces together.
//!
//! Renewals and releases have places of their own, so that no other request costs a holder its
//! lease or keeps it from passing a lock on.

use super::budget::Budget;
use crate::tenants::pool::{Place, Pool};
use crate::tenants::{Resource, Tenant};
use crate::wire::client_request::Request;
use crate::wire::error::{Code, Failure};
use prometheus_client::metrics::gauge::Gauge;
use std::sync::Arc;
use std::time::Duration;

/// Releases at a time beyond the other requests: one for each connection of a listener.
const RELEASES_MAX: usize = 256;

/// How often a sidecar that stops looks whether its requests have ended.
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// A bounded number of places.
#[derive(Debug)]
pub struct Room {
    places: Arc<Pool>,
    releases: Arc<Pool>,
    taken: Gauge,
    /// The memory for the requests and their answers. etcd's API has its own.
    pub(super) budget: Budget,
}

/// A place; free again when it is dropped.
#[derive(Debug)]
pub struct RoomPermit<'a> {
    /// None for a renewal: each connection bounds its own.
    _place: Option<Place>,
    taken: &'a Gauge,
}

impl Room {
    /// So many places for one tenant; `taken` shows how many are in use.
    pub fn new(count: usize, taken: Gauge) -> Room {
        let [places, releases] =
            [count.min(usize::MAX / 2), RELEASES_MAX].map(|it| Pool::new(Resource::Requests, it));
        Room { places, releases, taken, budget: Budget::default() }
    }

    /// Takes a place for a client with the sidecar's own rights.
    ///
    /// # Errors
    /// `busy` if there is none.
    pub fn enter(&self) -> Result<RoomPermit<'_>, Failure> {
        self.or_busy(self.places.take(&Tenant::default(), 1))
    }

    /// The same for a request that may be a renewal or a release.
    pub(super) fn enter_for(&self, request: &Request) -> Result<RoomPermit<'_>, Failure> {
        self.for_holder(&Tenant::default(), request).map_or_else(|| self.enter(), Ok)
    }

    fn for_holder(&self, tenant: &Tenant, request: &Request) -> Option<RoomPermit<'_>> {
        if matches!(request, Request::RenewLease(_)) {
            return Some(self.permit(None));
        }
        let place = request.is_release().then(|| self.releases.try_take(tenant, 1))?;
        place.map(|place| self.permit(Some(place)))
    }

    /// Waits for a place, but no longer than `limit`.
    pub(super) async fn wait(
        &self,
        tenant: &Tenant,
        request: &Request,
        limit: Duration,
    ) -> Result<RoomPermit<'_>, Failure> {
        match self.for_holder(tenant, request) {
            Some(permit) => Ok(permit),
            None => self.or_busy(self.places.wait_for(tenant, limit).await),
        }
    }

    fn permit(&self, _place: Option<Place>) -> RoomPermit<'_> {
        self.taken.inc();
        RoomPermit { _place, taken: &self.taken }
    }

    fn or_busy(&self, place: Option<Place>) -> Result<RoomPermit<'_>, Failure> {
        place.map(|place| self.permit(Some(place))).ok_or_else(|| {
            let count = self.places.limit();
            Failure::new(
                Code::Busy,
                format!("{count} requests are in progress at this sidecar already"),
                "nothing was changed; send it again in a second, or raise requests_max",
            )
        })
    }

    /// Waits until no request is in progress.
    pub async fn emptied(&self) {
        while self.taken.get() > 0 {
            tokio::time::sleep(LOOK_EVERY).await;
        }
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
