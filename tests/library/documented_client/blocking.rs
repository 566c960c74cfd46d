//! The client without `async`.

use paxos_ssh::client::blocking::{Client, Lease, Lock, Watch};
use paxos_ssh::client::{
    Attach, Compare, Entry, Error, Event, Item, KeyRange, LeaseId, LeaseInfo, LockOptions, Txn,
    TxnResult, WatchOptions,
};
use std::fmt::Debug;
use std::path::Path;
use std::time::Duration;

implements! { Client: Clone, Debug, Send, Sync, Unpin }
functions! { Client:
    fn txn(this: &Client, txn: Txn) -> Result<TxnResult, Error>;
    fn put_with<A: AsRef<[u8]>, B: AsRef<[u8]>>(this: &Client, key: A, value: B, lease: Attach)
        -> Result<u64, Error>;
    fn get_at<A: AsRef<[u8]>>(this: &Client, key: A, revision: u64) -> Result<Entry, Error>;
    fn count<A: AsRef<[u8]>>(this: &Client, prefix: A) -> Result<u64, Error>;
    fn delete_prefix<A: AsRef<[u8]>>(this: &Client, prefix: A) -> Result<u64, Error>;
    fn compact(this: &Client, revision: u64) -> Result<(), Error>;
    fn export<A: AsRef<[u8]>>(this: &Client, prefix: A) -> Result<Vec<u8>, Error>;
    fn import(this: &Client, lines: &[u8]) -> Result<u64, Error>;
    fn watch(this: &Client, keys: KeyRange, options: WatchOptions) -> Result<Watch, Error>;
    fn observe<A: AsRef<[u8]>>(this: &Client, name: A) -> Watch<Item>;
    fn lease(this: &Client, ttl: Duration) -> Result<Lease, Error>;
    fn lease_info(this: &Client, id: LeaseId) -> Result<LeaseInfo, Error>;
    fn revoke(this: &Client, id: LeaseId) -> Result<(), Error>;
    fn lock<A: AsRef<[u8]>>(this: &Client, name: A, options: LockOptions) -> Result<Lock, Error>;
    fn elect<A: AsRef<[u8]>, B: AsRef<[u8]>>(this: &Client, name: A, value: B, options: LockOptions)
        -> Result<Lock, Error>;
    fn open<A: AsRef<Path>>(ssh_config: A) -> Result<Client, Error>;
    fn with_timeout(this: &Client, timeout: Duration) -> Client;
    fn with_request_id<A: Into<String>>(this: &Client, id: A) -> Client;
    fn get<A: AsRef<[u8]>>(this: &Client, key: A) -> Result<Entry, Error>;
    fn put<A: AsRef<[u8]>, B: AsRef<[u8]>>(this: &Client, key: A, value: B) -> Result<u64, Error>;
    fn cas<A: AsRef<[u8]>, B: AsRef<[u8]>>(this: &Client, key: A, revision: u64, value: B)
        -> Result<u64, Error>;
    fn delete<A: AsRef<[u8]>>(this: &Client, key: A) -> Result<u64, Error>;
    fn list<A: AsRef<[u8]>>(this: &Client, prefix: A) -> Result<Vec<Entry>, Error>;
}

implements! { Lease: Debug, Send, Sync, Unpin }
functions! { Lease:
    fn id(this: &Lease) -> LeaseId;
    fn is_lost(this: &Lease) -> bool;
    fn lost(this: &Lease) -> Error;
    fn revoke(this: Lease) -> Result<(), Error>;
}

implements! { Lock: Debug, Send, Sync, Unpin }
functions! { Lock:
    fn token(this: &Lock) -> u64;
    fn is_held(this: &Lock) -> Compare;
    fn lease(this: &Lock) -> LeaseId;
    fn is_lost(this: &Lock) -> bool;
    fn lost(this: &Lock) -> Error;
    fn release(this: Lock) -> Result<(), Error>;
}

implements! { Watch: Debug, Iterator<Item = Result<Event, Error>>, Send, Unpin }

fn watch_of_any<T>(watch: Watch<T>) -> impl Iterator<Item = Result<T, Error>> {
    watch
}
