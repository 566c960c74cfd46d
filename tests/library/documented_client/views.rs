//! Views, registrations and observers.

use bytes::Bytes;
use paxos_ssh::client::{Client, Error, HealthCheck, Item, Registration, View, Watch, blocking};
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::ops::Deref;
use std::time::Duration;

functions! { Client:
    fn observe_with_vacancies<N: AsRef<[u8]>>(this: &Client, name: N) -> Watch<Option<Item>>;
    fn view<P: AsRef<[u8]>>(this: &Client, prefix: P) -> View;
}
async_functions! { Client:
    fn register<K: AsRef<[u8]>, V: AsRef<[u8]>>(this: &Client, key: K, value: V, ttl: Duration)
        -> Result<Registration, Error>;
    fn register_with<K: AsRef<[u8]>, V: AsRef<[u8]>>(
        this: &Client, key: K, value: V, ttl: Duration, check: HealthCheck
    ) -> Result<Registration, Error>;
}

functions! { HealthCheck:
    fn interval(this: HealthCheck, interval: Duration) -> HealthCheck;
    fn failures(this: HealthCheck, failures: u64) -> HealthCheck;
}
implements! { HealthCheck: Debug, Send, Sync }

async_functions! { Registration: fn withdraw(this: Registration) -> Result<(), Error>; }
implements! { Registration: Debug, Send, Sync, Unpin }

functions! { View:
    fn items(this: &View) -> &BTreeMap<Bytes, Item>;
    fn revision(this: &View) -> Option<u64>;
    fn is_loaded(this: &View) -> bool;
    fn is_cut_off(this: &View) -> bool;
}
async_functions! { View: fn changed(this: &mut View) -> Result<(), Error>; }
implements! { View: Debug, Send, Sync, Unpin }

functions! { blocking::Client:
    fn observe_with_vacancies<N: AsRef<[u8]>>(this: &blocking::Client, name: N)
        -> blocking::Watch<Option<Item>>;
    fn view<P: AsRef<[u8]>>(this: &blocking::Client, prefix: P) -> blocking::View;
    fn register<K: AsRef<[u8]>, V: AsRef<[u8]>>(
        this: &blocking::Client, key: K, value: V, ttl: Duration
    ) -> Result<blocking::Registration, Error>;
}

implements! { blocking::Registration: Debug, Send, Sync, Unpin }

functions! { blocking::View: fn changed(this: &mut blocking::View) -> Result<(), Error>; }
implements! { blocking::View: Debug, Deref<Target = View>, Send, Sync, Unpin }
