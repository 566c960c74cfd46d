//! Keeps a command that has already written from reporting that nothing was changed.
//!
//! The error of a request describes only that request. Codes such as `no_space` and `denied` tell a
//! script that nothing was applied, which is false for the whole command if an earlier request has
//! written. [`Tracked`] sees every request of a command, and corrects its error.

use super::txn_results::wrote;
use super::{KvClient, PendingResponse};
use crate::wire::client_request::{Request, Response};
use crate::wire::error::{Code, Failure};
use crate::wire::rpc::ClusterId;
use futures::future::BoxFuture;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

/// A client wrapper that records whether any request may have changed the store.
pub struct Tracked<'a> {
    cluster: &'a dyn KvClient,
    /// The number of writes that were sent, and are not known to have changed nothing.
    writes: AtomicUsize,
}

impl<'a> Tracked<'a> {
    pub fn new(cluster: &'a dyn KvClient) -> Tracked<'a> {
        Tracked { cluster, writes: AtomicUsize::new(0) }
    }

    /// Records a write that does not pass through this client, such as a write to etcd.
    pub fn record_write(&self) {
        self.writes.fetch_add(1, Relaxed);
    }

    fn may_have_written(&self) -> bool {
        self.writes.load(Relaxed) > 0
    }

    /// Returns the error of the command that `failure` has ended. If the command may have written,
    /// that is an unknown outcome, with the hint that `advice` returns.
    pub fn report(&self, failure: Failure, advice: fn(&Failure) -> String) -> Failure {
        if self.may_have_written() { after_write(&failure, &advice(&failure)) } else { failure }
    }

    /// Returns the exit status of a command that the user has interrupted, or an error if it may
    /// have written.
    pub fn interrupted(&self, hint: &str) -> Result<u8, Failure> {
        if !self.may_have_written() {
            return Ok(Code::Interrupted.exit());
        }
        let message = "interrupted after the command had begun to write, so it may be incomplete";
        Err(Failure::new(Code::UnknownOutcome, message, hint))
    }
}

/// The advice for a command that finishes its work if it is repeated.
pub(super) const REPEAT: &str = "some changes may have been applied; repeat the command to finish";

/// Returns [`REPEAT`], and the failure's own hint unless the failure passes by itself.
pub(super) fn repeat_to_finish(failure: &Failure) -> String {
    match super::is_transient(failure) {
        true => REPEAT.to_owned(),
        false => format!("{REPEAT}, but first: {}", failure.hint),
    }
}

/// Converts the error of one request into the error of a command that has already written.
pub(super) fn after_write(failure: &Failure, hint: &str) -> Failure {
    let of_one_request = |text: &str| {
        let claims = ["nothing was written", "nothing was changed", "nothing was applied"];
        let reword = |text: String, claim| text.replace(claim, "that request was refused");
        claims.into_iter().fold(text.to_owned(), reword)
    };
    Failure::new(Code::UnknownOutcome, of_one_request(&failure.message), of_one_request(hint))
}

fn may_write(request: &Request) -> bool {
    let is_check = matches!(request, Request::Txn { txn, .. } if txn.is_permission_check());
    request.properties().writes() && !is_check
}

/// Returns whether the result of a write shows that it has changed nothing.
fn changed_nothing(result: &Result<Response, Failure>) -> bool {
    match result {
        Ok(Response::Txn(result)) => result.results.as_deref().is_some_and(|all| !wrote(all)),
        Ok(_) => false,
        Err(failure) => !matches!(failure.code, Code::UnknownOutcome | Code::Internal),
    }
}

impl KvClient for Tracked<'_> {
    fn send(&self, request: Request, timeout: Duration) -> PendingResponse<'_> {
        if !may_write(&request) {
            return self.cluster.send(request, timeout);
        }
        Box::pin(async move {
            // Count the write first, because it can be applied even if this future is dropped.
            self.record_write();
            let result = self.cluster.send(request, timeout).await;
            if changed_nothing(&result) {
                self.writes.fetch_sub(1, Relaxed);
            }
            result
        })
    }

    fn timeout(&self) -> Duration {
        self.cluster.timeout()
    }

    fn cluster_id(&self) -> Option<ClusterId> {
        self.cluster.cluster_id()
    }

    fn is_one_node(&self) -> bool {
        self.cluster.is_one_node()
    }

    fn on_retry(&self, failure: &Failure) {
        self.cluster.on_retry(failure);
    }

    fn notify<'a>(&'a self, text: &'a str) -> BoxFuture<'a, ()> {
        self.cluster.notify(text)
    }

    fn wait_for_holder(&self) -> BoxFuture<'_, ()> {
        self.cluster.wait_for_holder()
    }
}
