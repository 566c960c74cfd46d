//! Worker threads that parse large requests and encode large responses.

use crate::node::runtime::low_priority::spawn_low_priority;
use crate::tenants::pool::Pool;
use crate::tenants::{Resource, Tenant};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use tokio::sync::oneshot;

/// The maximum number of concurrent workers per tenant (a user of the cluster). The limit is low
/// because parsing a request can use many times the request's size in memory.
///
/// `Pool` adds one spare permit, so that one tenant cannot block all others. A node therefore runs
/// at most two workers in total.
const WORKERS_MAX: usize = 1;

#[derive(Debug)]
pub(in crate::api) struct Workers(Arc<Pool>);

impl Default for Workers {
    fn default() -> Workers {
        Workers(Pool::new(Resource::LargeMessages, WORKERS_MAX))
    }
}

impl Workers {
    /// Runs `work` on another thread once `tenant` gets a permit. The work starts even if the
    /// returned future is never polled. Dropping the future before the permit is granted cancels
    /// the work.
    pub(in crate::api) fn run<T: Send + 'static, W: FnOnce() -> T + Send + 'static>(
        &self,
        tenant: &Tenant,
        work: W,
    ) -> impl Future<Output = T> + use<T, W> {
        let pool = Arc::clone(&self.0);
        let tenant = tenant.clone();
        let (mut done, result) = oneshot::channel();
        tokio::spawn(async move {
            let permit = tokio::select! {
                biased;
                () = done.closed() => return,
                permit = pool.wait(&tenant) => permit,
            };
            spawn_low_priority("large-request", move || {
                // If the caller has dropped its future, `send` fails and returns the result, which
                // is then freed on this worker thread.
                drop(done.send(catch_unwind(AssertUnwindSafe(work))));
                drop(permit);
            });
        });
        async move {
            match result.await {
                Ok(result) => result.unwrap_or_else(|panic| resume_unwind(panic)),
                // The runtime is stopping, or no thread could be started. Let the client time out.
                Err(_) => std::future::pending().await,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[tokio::test]
    async fn a_busy_tenant_does_not_block_other_tenants() {
        let workers = Workers::default();
        let [greedy, other] = ["greedy", "other"].map(Tenant::named);
        let first = workers.0.wait(&greedy).await;
        let mut second = Box::pin(workers.run(&greedy, || ()));
        let thread = workers.run(&other, || std::thread::current().id()).await;
        assert_ne!(thread, std::thread::current().id());
        assert!((&mut second).now_or_never().is_none());
        drop(first);
        second.await;
    }
}
