//! The `async` client, with its leases, locks and watches.

use futures::Stream;
use paxos_ssh::client::{
    Attach, Client, Compare, Entry, Error, Event, Item, KeyRange, Lease, LeaseId, LeaseInfo, Lock,
    LockOptions, TIMEOUT_MAX, Txn, TxnResult, Watch, WatchOptions,
};
use std::fmt::Debug;
use std::path::Path;
use std::time::Duration;

implements! { Client: Clone, Debug, Send, Sync, Unpin }
functions! { Client:
    fn open<A: AsRef<Path>>(ssh_config: A) -> Result<Client, Error>;
    fn with_timeout(this: &Client, timeout: Duration) -> Client;
    fn with_request_id<A: Into<String>>(this: &Client, id: A) -> Client;
    fn observe<A: AsRef<[u8]>>(this: &Client, name: A) -> Watch<Item>;
}
async_functions! { Client:
    fn lease(this: &Client, ttl: Duration) -> Result<Lease, Error>;
    fn lease_info(this: &Client, id: LeaseId) -> Result<LeaseInfo, Error>;
    fn revoke(this: &Client, id: LeaseId) -> Result<(), Error>;
    fn lock<A: AsRef<[u8]>>(this: &Client, name: A, options: LockOptions) -> Result<Lock, Error>;
    fn elect<A: AsRef<[u8]>, B: AsRef<[u8]>>(this: &Client, name: A, value: B, options: LockOptions)
        -> Result<Lock, Error>;
    fn txn(this: &Client, txn: Txn) -> Result<TxnResult, Error>;
    fn put_with<A: AsRef<[u8]>, B: AsRef<[u8]>>(this: &Client, key: A, value: B, lease: Attach)
        -> Result<u64, Error>;
    fn get_at<A: AsRef<[u8]>>(this: &Client, key: A, revision: u64) -> Result<Entry, Error>;
    fn count<A: AsRef<[u8]>>(this: &Client, prefix: A) -> Result<u64, Error>;
    fn delete_prefix<A: AsRef<[u8]>>(this: &Client, prefix: A) -> Result<u64, Error>;
    fn compact(this: &Client, revision: u64) -> Result<(), Error>;
    fn export<A: AsRef<[u8]>>(this: &Client, prefix: A) -> Result<Vec<u8>, Error>;
    fn import(this: &Client, lines: &[u8]) -> Result<u64, Error>;
    fn get<A: AsRef<[u8]>>(this: &Client, key: A) -> Result<Entry, Error>;
    fn put<A: AsRef<[u8]>, B: AsRef<[u8]>>(this: &Client, key: A, value: B) -> Result<u64, Error>;
    fn cas<A: AsRef<[u8]>, B: AsRef<[u8]>>(this: &Client, key: A, revision: u64, value: B)
        -> Result<u64, Error>;
    fn delete<A: AsRef<[u8]>>(this: &Client, key: A) -> Result<u64, Error>;
    fn list<A: AsRef<[u8]>>(this: &Client, prefix: A) -> Result<Vec<Entry>, Error>;
    fn watch(this: &Client, keys: KeyRange, options: WatchOptions) -> Result<Watch, Error>;
}

implements! { Lease: Debug, Send, Sync, Unpin }
functions! { Lease:
    fn id(this: &Lease) -> LeaseId;
    fn is_lost(this: &Lease) -> bool;
}
async_functions! { Lease:
    fn lost(this: &Lease) -> Error;
    fn revoke(this: Lease) -> Result<(), Error>;
}

implements! { Lock: Debug, Send, Sync, Unpin }
functions! { Lock:
    fn token(this: &Lock) -> u64;
    fn is_held(this: &Lock) -> Compare;
    fn lease(this: &Lock) -> LeaseId;
    fn is_lost(this: &Lock) -> bool;
}
async_functions! { Lock:
    fn lost(this: &Lock) -> Error;
    fn release(this: Lock) -> Result<(), Error>;
}

implements! { LockOptions: Clone, Debug, Default, Send, Sync, Unpin }
functions! { LockOptions:
    fn ttl(this: LockOptions, ttl: Duration) -> LockOptions;
    fn wait(this: LockOptions, wait: Duration) -> LockOptions;
    fn holders(this: LockOptions, holders: u64) -> LockOptions;
}

const _: () = assert!(Duration::as_secs(&TIMEOUT_MAX) >= 60);

implements! { Watch: Debug, Send, Stream<Item = Result<Event, Error>>, Unpin }
async_functions! { Watch:
    fn next(this: &mut Watch) -> Option<Result<Event, Error>>;
}

async fn watch_of_any<T>(mut watch: Watch<T>) -> impl Stream<Item = Result<T, Error>> + Debug {
    let _: Option<Result<T, Error>> = Watch::next(&mut watch).await;
    watch
}

implements! { WatchOptions: Clone, Debug, Default, Send, Sync, Unpin }
functions! { WatchOptions:
    fn from_revision(this: WatchOptions, revision: u64) -> WatchOptions;
    fn initial(this: WatchOptions) -> WatchOptions;
    fn previous(this: WatchOptions) -> WatchOptions;
}
