//! Blocking versions of transactions, watches, leases and locks. Each method has the same name,
//! behaviour and errors as in the [async client](asynchronous::Client).

use super::Client;
use crate as asynchronous;
use crate::kv::Entry;
use crate::{
    Attach, Compare, Error, Event, HealthCheck, History, HistoryOptions, Item, KeyRange, LeaseId,
    LeaseInfo, LockOptions, Txn, TxnResult, WatchOptions,
};
use std::time::Duration;

/// A blocking iterator over the items of an [async watch](asynchronous::Watch).
#[derive(Debug)]
pub struct Watch<T = Event>(asynchronous::Watch<T>, Client);

impl<T> Iterator for Watch<T> {
    type Item = Result<T, Error>;

    fn next(&mut self) -> Option<Result<T, Error>> {
        self.1.wait(self.0.next())
    }
}

/// A wrapper around an [async view](asynchronous::View), with a blocking `changed` method.
#[derive(Debug)]
pub struct View(asynchronous::View, Client);

impl View {
    /// See [`asynchronous::View::changed`].
    pub fn changed(&mut self) -> Result<(), Error> {
        self.1.wait(self.0.changed())
    }
}

impl std::ops::Deref for View {
    type Target = asynchronous::View;

    fn deref(&self) -> &asynchronous::View {
        &self.0
    }
}

/// A lease that is renewed in the background. Dropping it revokes the lease, and blocks until that
/// is done.
#[derive(Debug)]
pub struct Lease(Option<asynchronous::Lease>, Client);

/// A lock that is renewed in the background. Dropping it releases the lock, and blocks until that
/// is done.
#[derive(Debug)]
pub struct Lock(Option<asynchronous::Lock>, Client);

/// A key that is attached to a lease, which is renewed in the background. Dropping the registration
/// deletes the key, and blocks until that is done.
#[derive(Debug)]
pub struct Registration(Option<asynchronous::Registration>, Client);

impl Drop for Registration {
    fn drop(&mut self) {
        if let Some(registration) = self.0.take() {
            // If this fails, the key expires with its lease.
            let _ = self.1.wait(registration.withdraw());
        }
    }
}

const PRESENT_UNTIL_DROP: &str = "the value is present until drop";

impl Lease {
    /// See [`asynchronous::Lease::id`].
    pub fn id(&self) -> LeaseId {
        self.0.as_ref().expect(PRESENT_UNTIL_DROP).id()
    }

    /// See [`asynchronous::Lease::is_lost`].
    pub fn is_lost(&self) -> bool {
        self.0.as_ref().expect(PRESENT_UNTIL_DROP).is_lost()
    }

    /// Blocks until the lease is lost, and returns the reason.
    pub fn lost(&self) -> Error {
        self.1.wait(self.0.as_ref().expect(PRESENT_UNTIL_DROP).lost())
    }

    /// See [`asynchronous::Lease::revoke`].
    pub fn revoke(mut self) -> Result<(), Error> {
        self.1.wait(self.0.take().expect(PRESENT_UNTIL_DROP).revoke())
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if let Some(lease) = self.0.take() {
            // If this fails, the lease expires after its TTL.
            let _ = self.1.wait(lease.revoke());
        }
    }
}

impl Lock {
    /// See [`asynchronous::Lock::token`].
    pub fn token(&self) -> u64 {
        self.0.as_ref().expect(PRESENT_UNTIL_DROP).token()
    }

    /// See [`asynchronous::Lock::is_held`].
    pub fn is_held(&self) -> Compare {
        self.0.as_ref().expect(PRESENT_UNTIL_DROP).is_held()
    }

    /// See [`asynchronous::Lock::lease`].
    pub fn lease(&self) -> LeaseId {
        self.0.as_ref().expect(PRESENT_UNTIL_DROP).lease()
    }

    /// See [`asynchronous::Lock::is_lost`].
    pub fn is_lost(&self) -> bool {
        self.0.as_ref().expect(PRESENT_UNTIL_DROP).is_lost()
    }

    /// Blocks until the lock is lost, and returns the reason.
    pub fn lost(&self) -> Error {
        self.1.wait(self.0.as_ref().expect(PRESENT_UNTIL_DROP).lost())
    }

    /// See [`asynchronous::Lock::release`].
    pub fn release(mut self) -> Result<(), Error> {
        self.1.wait(self.0.take().expect(PRESENT_UNTIL_DROP).release())
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        if let Some(lock) = self.0.take() {
            // If this fails, the lock expires with its lease.
            let _ = self.1.wait(lock.release());
        }
    }
}

impl Client {
    /// See [`asynchronous::Client::txn`].
    pub fn txn(&self, txn: Txn) -> Result<TxnResult, Error> {
        self.wait(self.client.txn(txn))
    }

    /// See [`asynchronous::Client::put_with`].
    pub fn put_with(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        lease: Attach,
    ) -> Result<u64, Error> {
        self.wait(self.client.put_with(key, value, lease))
    }

    /// See [`asynchronous::Client::get_at`].
    pub fn get_at(&self, key: impl AsRef<[u8]>, revision: u64) -> Result<Entry, Error> {
        self.wait(self.client.get_at(key, revision))
    }

    /// See [`asynchronous::Client::count`].
    pub fn count(&self, prefix: impl AsRef<[u8]>) -> Result<u64, Error> {
        self.wait(self.client.count(prefix))
    }

    /// See [`asynchronous::Client::delete_prefix`].
    pub fn delete_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<u64, Error> {
        self.wait(self.client.delete_prefix(prefix))
    }

    /// See [`asynchronous::Client::compact`].
    pub fn compact(&self, revision: u64) -> Result<(), Error> {
        self.wait(self.client.compact(revision))
    }

    /// See [`asynchronous::Client::export`].
    pub fn export(&self, prefix: impl AsRef<[u8]>) -> Result<Vec<u8>, Error> {
        self.wait(self.client.export(prefix))
    }

    /// See [`asynchronous::Client::history`].
    pub fn history(&self, keys: KeyRange, options: HistoryOptions) -> Result<History, Error> {
        self.wait(self.client.history(keys, options))
    }

    /// See [`asynchronous::Client::import`].
    pub fn import(&self, lines: &[u8]) -> Result<u64, Error> {
        self.wait(self.client.import(lines))
    }

    /// See [`asynchronous::Client::watch`].
    pub fn watch(&self, keys: KeyRange, options: WatchOptions) -> Result<Watch, Error> {
        Ok(Watch(self.wait(self.client.watch(keys, options))?, self.clone()))
    }

    /// See [`asynchronous::Client::observe`].
    pub fn observe(&self, name: impl AsRef<[u8]>) -> Watch<Item> {
        Watch(self.client.observe(name), self.clone())
    }

    /// See [`asynchronous::Client::observe_with_vacancies`].
    pub fn observe_with_vacancies(&self, name: impl AsRef<[u8]>) -> Watch<Option<Item>> {
        Watch(self.client.observe_with_vacancies(name), self.clone())
    }

    /// See [`asynchronous::Client::view`].
    pub fn view(&self, prefix: impl AsRef<[u8]>) -> View {
        View(self.client.view(prefix), self.clone())
    }

    /// See [`asynchronous::Client::lease`].
    pub fn lease(&self, ttl: Duration) -> Result<Lease, Error> {
        Ok(Lease(Some(self.wait(self.client.lease(ttl))?), self.clone()))
    }

    /// See [`asynchronous::Client::register`].
    pub fn register(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<Registration, Error> {
        Ok(Registration(Some(self.wait(self.client.register(key, value, ttl))?), self.clone()))
    }

    /// See [`asynchronous::Client::register_with`].
    pub fn register_with(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
        check: HealthCheck,
    ) -> Result<Registration, Error> {
        let registration = self.wait(self.client.register_with(key, value, ttl, check))?;
        Ok(Registration(Some(registration), self.clone()))
    }

    /// See [`asynchronous::Client::lease_info`].
    pub fn lease_info(&self, id: LeaseId) -> Result<LeaseInfo, Error> {
        self.wait(self.client.lease_info(id))
    }

    /// See [`asynchronous::Client::revoke`].
    pub fn revoke(&self, id: LeaseId) -> Result<(), Error> {
        self.wait(self.client.revoke(id))
    }

    /// See [`asynchronous::Client::lock`].
    pub fn lock(&self, name: impl AsRef<[u8]>, options: LockOptions) -> Result<Lock, Error> {
        Ok(Lock(Some(self.wait(self.client.lock(name, options))?), self.clone()))
    }

    /// See [`asynchronous::Client::elect`].
    pub fn elect(
        &self,
        name: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        options: LockOptions,
    ) -> Result<Lock, Error> {
        Ok(Lock(Some(self.wait(self.client.elect(name, value, options))?), self.clone()))
    }
}
