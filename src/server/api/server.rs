//! The entry point of the client API. It receives sessions from the node's SSH server and local
//! sockets.

use super::access::Access;
use super::executor::Executor;
use super::node::Backend;
use super::{exec, top};
use crate::network::peers::samples::SampleLinks;
use crate::network::server::Sessions;
use crate::network::server::session::ExecSession;
use crate::telemetry::metrics::Metrics;
use std::path::PathBuf;
use std::sync::Arc;

/// Serves client sessions.
#[derive(Debug)]
pub struct Api<B> {
    executor: Arc<Executor<B>>,
    metrics: Arc<Metrics>,
}

impl<B> Clone for Api<B> {
    fn clone(&self) -> Api<B> {
        Api { executor: Arc::clone(&self.executor), metrics: Arc::clone(&self.metrics) }
    }
}

impl<B: Backend> Api<B> {
    /// Creates the API for `backend`. `log_path` is the node's log file, which `paxos logs` reads.
    pub fn new(backend: B, metrics: Arc<Metrics>, log_path: PathBuf) -> Api<B> {
        Api::with_peers(backend, metrics, log_path, None)
    }

    /// Like `new`, but also takes the connections over which `paxos top` queries the other members.
    pub(crate) fn with_peers(
        backend: B,
        metrics: Arc<Metrics>,
        log_path: PathBuf,
        peers: Option<SampleLinks>,
    ) -> Api<B> {
        let samples = top::samples::Samples::new(Arc::clone(&metrics), peers);
        let executor = Executor::new(backend, &metrics, log_path, samples);
        Api { executor: Arc::new(executor), metrics }
    }

    /// Closes all `paxos top` sessions, so that they restore their terminals before the node stops.
    pub(crate) async fn close_views(&self) {
        self.executor.views.close().await;
    }

    /// Serves one session until it ends.
    pub async fn serve(&self, session: ExecSession) {
        let access = Access::of(&session.principal);
        if let Some(period) = session.output.login_period() {
            access.caller().set_login_period(period);
        }
        self.serve_as(access, session).await;
    }

    /// Spawns a task that serves a local client's session with the permissions in `access`.
    pub(crate) fn start_as(&self, access: Access, session: ExecSession) {
        let api = self.clone();
        tokio::spawn(async move { api.serve_as(access, session).await });
    }

    async fn serve_as(&self, access: Access, session: ExecSession) {
        self.metrics.api.sessions.inc();
        let _served = SessionGaugeGuard(&self.metrics);
        exec::serve(&self.executor, access, session).await;
    }
}

/// Decrements the session gauge on drop, so that it stays correct even after a panic.
struct SessionGaugeGuard<'a>(&'a Metrics);

impl Drop for SessionGaugeGuard<'_> {
    fn drop(&mut self) {
        self.0.api.sessions.dec();
    }
}

impl<B: Backend> Sessions for Api<B> {
    fn start(&self, session: ExecSession) {
        let api = self.clone();
        tokio::spawn(async move { api.serve(session).await });
    }
}
