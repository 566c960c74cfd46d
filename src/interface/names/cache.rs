//! Deduplicates concurrent host name lookups, and caches the last successful result for each name.
//!
//! When a name server is down, each lookup takes seconds. To keep lookups from piling up, all
//! callers share one lookup per name. A lookup keeps running even if its callers time out, so that
//! its result can be cached for the next caller.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::watch;

/// How long to wait for a lookup before falling back to the cached result. A healthy name server
/// responds sooner.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);

/// The maximum number of cached names. No cluster has this many hosts. When the cache is full, each
/// new name evicts an entry.
const NAMES_MAX: usize = 4096;

/// The addresses that a name resolves to. Their port numbers are unused.
pub(super) type Addresses = Vec<SocketAddr>;

type Resolve = dyn Fn(&str) -> io::Result<Addresses> + Send + Sync;

type Outcome = Result<Addresses, Arc<io::Error>>;

#[derive(Default)]
struct CachedName {
    /// Receives the result of the lookup in progress, if there is one.
    running: Option<watch::Receiver<Option<Outcome>>>,
    /// The result of the last successful lookup. Empty if there has been none.
    last: Addresses,
}

/// The running lookups and cached results of this process.
#[derive(Clone)]
pub(super) struct LookupCache {
    resolve: Arc<Resolve>,
    names: Arc<Mutex<BTreeMap<String, CachedName>>>,
}

impl LookupCache {
    pub(super) fn new(
        resolve: impl Fn(&str) -> io::Result<Addresses> + Send + Sync + 'static,
    ) -> LookupCache {
        LookupCache { resolve: Arc::new(resolve), names: Arc::default() }
    }

    fn names(&self) -> MutexGuard<'_, BTreeMap<String, CachedName>> {
        self.names.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the cached addresses of `host`, or an empty list if there are none.
    pub(super) fn last(&self, host: &str) -> Addresses {
        self.names().get(host).map(|name| name.last.clone()).unwrap_or_default()
    }

    pub(super) fn set_last(&self, host: &str, addresses: Addresses) {
        self.names().entry(host.to_owned()).or_default().last = addresses;
    }

    /// Resolves `host`, sharing the lookup that is already running for it, if any.
    pub(super) async fn current(&self, host: &str) -> io::Result<Addresses> {
        let mut running = self.join(host)?;
        let outcome = running.wait_for(Option::is_some).await.ok().and_then(|it| it.clone());
        let outcome = outcome.ok_or_else(|| io::Error::other("the name lookup was interrupted"))?;
        outcome.map_err(|error| io::Error::new(error.kind(), error))
    }

    /// Resolves `host`, but returns the cached addresses if the lookup is slow or fails.
    pub(super) async fn current_or_last(&self, host: &str) -> io::Result<Addresses> {
        let last = self.last(host);
        if last.is_empty() {
            return self.current(host).await;
        }
        let current = tokio::time::timeout(LOOKUP_TIMEOUT, self.current(host)).await;
        Ok(current.ok().and_then(Result::ok).unwrap_or(last))
    }

    /// Returns a receiver for the result of the running lookup of `host`, starting one if needed.
    fn join(&self, host: &str) -> io::Result<watch::Receiver<Option<Outcome>>> {
        let mut names = self.names();
        if let Some(running) = names.get(host).and_then(|name| name.running.clone()) {
            return Ok(running);
        }
        if names.len() >= NAMES_MAX && !names.contains_key(host) {
            // Evict one name that has no lookup in progress.
            names.extract_if(.., |_, name| name.running.is_none()).next();
        }

        let (done, running) = watch::channel(None);
        let cache = self.clone();
        let name = host.to_owned();
        // Do not use `spawn_blocking`: a slow lookup would then delay the shutdown of the runtime.
        std::thread::Builder::new().name("look-up".into()).spawn(move || {
            let outcome = (cache.resolve)(&name).map_err(Arc::new);
            if let Some(name) = cache.names().get_mut(&name) {
                name.running = None;
                if let Ok(addresses) = &outcome {
                    name.last.clone_from(addresses);
                }
            }
            done.send_replace(Some(outcome));
        })?;
        names.entry(host.to_owned()).or_default().running = Some(running.clone());
        Ok(running)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use std::sync::mpsc::{SyncSender, sync_channel};

    /// Creates a resolver in which each lookup blocks until the test sends it a result.
    fn scripted() -> (LookupCache, SyncSender<io::Result<Addresses>>) {
        let (sender, outcomes) = sync_channel(1);
        let outcomes = Mutex::new(outcomes);
        let resolve = move |_: &str| outcomes.lock().unwrap().recv().map_err(io::Error::other)?;
        (LookupCache::new(resolve), sender)
    }

    fn address(last: u8) -> Addresses {
        vec![SocketAddr::from(([192, 0, 2, last], 0))]
    }

    #[tokio::test]
    async fn a_look_up_outlasts_its_caller_and_serves_the_next_ones() {
        let (cache, server) = scripted();
        assert!(cache.current("node").now_or_never().is_none(), "the first caller gives up");
        let respond_once = async move { server.send(Ok(address(1))).unwrap() };
        let (second, third, ()) =
            tokio::join!(biased; cache.current("node"), cache.current("node"), respond_once);
        assert_eq!([second.unwrap(), third.unwrap()], [address(1), address(1)]);
    }

    #[tokio::test]
    async fn cached_addresses_are_used_while_lookups_fail() {
        let (cache, server) = scripted();
        cache.set_last("node", address(1));
        server.send(Err(io::Error::other("no such name"))).unwrap();
        assert_eq!(cache.current_or_last("node").await.unwrap(), address(1));
        assert_eq!(cache.current_or_last("node").await.unwrap(), address(1), "it is silent");
        server.send(Ok(address(2))).unwrap();
        while cache.last("node") != address(2) {
            cache.current_or_last("node").await.unwrap();
        }
        drop(server);
        assert_eq!(cache.current_or_last("node").await.unwrap(), address(2));
        assert!(cache.current_or_last("other").await.is_err());
    }
}
