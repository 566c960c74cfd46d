//! Look-ups that are under way, and the last answer for each name.
//!
//! A name server that is down makes each look-up take seconds. So one runs at a time for each name,
//! it goes on when its callers give up, and its answer is kept for the next caller.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::watch;

/// How long a look-up may take before the last answer is used. A name server that works is faster.
const LAST_ANSWER_AFTER: Duration = Duration::from_millis(500);

/// Names whose answers are kept: more than a cluster has members. Beyond that, one is dropped.
const NAMES_MAX: usize = 4096;

/// The addresses of a name. Their ports mean nothing.
pub(super) type Addresses = Vec<SocketAddr>;

type Resolve = dyn Fn(&str) -> io::Result<Addresses> + Send + Sync;

type Outcome = Result<Addresses, Arc<io::Error>>;

#[derive(Default)]
struct Name {
    running: Option<watch::Receiver<Option<Outcome>>>,
    last: Addresses,
}

/// The look-ups of a process.
#[derive(Clone)]
pub(super) struct Answers {
    resolve: Arc<Resolve>,
    names: Arc<Mutex<BTreeMap<String, Name>>>,
}

impl Answers {
    pub(super) fn new(
        resolve: impl Fn(&str) -> io::Result<Addresses> + Send + Sync + 'static,
    ) -> Answers {
        Answers { resolve: Arc::new(resolve), names: Arc::default() }
    }

    fn names(&self) -> MutexGuard<'_, BTreeMap<String, Name>> {
        self.names.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The last answer for a name; empty if there is none.
    pub(super) fn last(&self, host: &str) -> Addresses {
        self.names().get(host).map(|name| name.last.clone()).unwrap_or_default()
    }

    pub(super) fn set_last(&self, host: &str, addresses: Addresses) {
        self.names().entry(host.to_owned()).or_default().last = addresses;
    }

    /// The answer of the look-up that runs for this name, or of a new one.
    pub(super) async fn current(&self, host: &str) -> io::Result<Addresses> {
        let mut running = self.join(host)?;
        let outcome = running.wait_for(Option::is_some).await.ok().and_then(|it| it.clone());
        let outcome = outcome.ok_or_else(|| io::Error::other("the look-up ended early"))?;
        outcome.map_err(|error| io::Error::new(error.kind(), error))
    }

    /// The same, but the last answer if the look-up is slow or fails.
    pub(super) async fn current_or_last(&self, host: &str) -> io::Result<Addresses> {
        let last = self.last(host);
        if last.is_empty() {
            return self.current(host).await;
        }
        let current = tokio::time::timeout(LAST_ANSWER_AFTER, self.current(host)).await;
        Ok(current.ok().and_then(Result::ok).unwrap_or(last))
    }

    fn join(&self, host: &str) -> io::Result<watch::Receiver<Option<Outcome>>> {
        let mut names = self.names();
        if let Some(running) = names.get(host).and_then(|name| name.running.clone()) {
            return Ok(running);
        }
        if names.len() >= NAMES_MAX && !names.contains_key(host) {
            names.extract_if(.., |_, name| name.running.is_none()).next();
        }
        let (done, running) = watch::channel(None);
        let (answers, name) = (self.clone(), host.to_owned());
        // Not a thread of the runtime, whose end would wait for it.
        std::thread::Builder::new().name("look-up".into()).spawn(move || {
            let outcome = (answers.resolve)(&name).map_err(Arc::new);
            if let Some(name) = answers.names().get_mut(&name) {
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

    /// Each look-up waits for one outcome from the sender.
    fn scripted() -> (Answers, SyncSender<io::Result<Addresses>>) {
        let (sender, outcomes) = sync_channel(1);
        let outcomes = Mutex::new(outcomes);
        let resolve = move |_: &str| outcomes.lock().unwrap().recv().map_err(io::Error::other)?;
        (Answers::new(resolve), sender)
    }

    fn address(last: u8) -> Addresses {
        vec![SocketAddr::from(([192, 0, 2, last], 0))]
    }

    #[tokio::test]
    async fn a_look_up_outlasts_its_caller_and_serves_the_next_ones() {
        let (answers, server) = scripted();
        assert!(answers.current("node").now_or_never().is_none(), "the first caller gives up");
        let one_answer = async move { server.send(Ok(address(1))).unwrap() };
        let (second, third, ()) =
            tokio::join!(biased; answers.current("node"), answers.current("node"), one_answer);
        assert_eq!([second.unwrap(), third.unwrap()], [address(1), address(1)]);
    }

    #[tokio::test]
    async fn the_last_answer_serves_while_a_name_has_none() {
        let (answers, server) = scripted();
        answers.set_last("node", address(1));
        server.send(Err(io::Error::other("no such name"))).unwrap();
        assert_eq!(answers.current_or_last("node").await.unwrap(), address(1));
        assert_eq!(answers.current_or_last("node").await.unwrap(), address(1), "it is silent");
        server.send(Ok(address(2))).unwrap();
        while answers.last("node") != address(2) {
            answers.current_or_last("node").await.unwrap();
        }
        drop(server);
        assert_eq!(answers.current_or_last("node").await.unwrap(), address(2));
        assert!(answers.current_or_last("other").await.is_err());
    }
}
