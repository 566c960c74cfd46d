//! Serves etcd's HTTP endpoints for version, health and metrics, and the gRPC health service.

use super::bodies::{Input, ResponseBody, Sink};
use super::member::VERSION;
use super::{Etcd, POLL_INTERVAL};
use crate::api::http::preferences::parse_bool;
use crate::etcd::messages::{HealthRequest, HealthResponse};
use crate::etcd::status::{NOT_FOUND, Status};
use crate::telemetry::metrics::to_prometheus;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Response, StatusCode, Uri};
use paxos_ssh_core::store::request::Consistency;
use paxos_ssh_interface::wire::error::{Code, Failure};
use serde_json::json;
use std::sync::Arc;

/// The etcd cluster version that `/version` reports. It is unrelated to this cluster's version.
const CLUSTER_VERSION: &str = "3.5.0";

const METRICS: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The status values of `HealthResponse`.
const SERVING: i32 = 1;
const NOT_SERVING: i32 = 2;
const SERVICE_UNKNOWN: i32 = 3;

impl Etcd {
    /// Checks readiness by running an empty transaction. A local check ignores the cluster's
    /// health.
    async fn is_ready(&self, consistency: Consistency) -> Result<(), Failure> {
        self.run(Arc::default(), consistency).await?;
        let trouble =
            if consistency == Consistency::Local { None } else { self.cluster.state().trouble };
        if let Some(message) = self.unready_reason().or(trouble.as_deref()) {
            return Err(Failure::new(Code::NoQuorum, message, "try again"));
        }
        Ok(())
    }

    /// Returns whether the sidecar is ready, based on cached state and without querying the
    /// cluster.
    fn serves(&self) -> bool {
        *self.has_leader.borrow()
            && self.cluster.state().trouble.is_none()
            && self.unready_reason().is_none()
    }

    /// Serves the endpoint at `target`, or returns `None` if the path is unknown. These endpoints
    /// need no authentication.
    pub(super) async fn page(&self, target: &Uri) -> Option<Response<ResponseBody>> {
        // As in etcd, `serializable=true` only checks that the member responds, and needs no
        // quorum.
        let mut parameters = target.query().unwrap_or_default().split('&');
        let is_local = parameters.any(|part| {
            let (name, value) = part.split_once('=').unwrap_or((part, ""));
            name == "serializable" && parse_bool(value.as_bytes()) == Some(true)
        });
        let consistency = if is_local { Consistency::Local } else { Consistency::Linearizable };
        let is_ready = || self.is_ready(consistency);
        let (is_healthy, text) = match target.path() {
            "/version" => {
                (true, json!({"etcdserver": VERSION, "etcdcluster": CLUSTER_VERSION}).to_string())
            }
            "/livez" => (true, "ok\n".to_owned()),
            "/readyz" | "/healthz" => match Box::pin(is_ready()).await {
                Ok(_) => (true, "ok\n".to_owned()),
                Err(failure) => (false, failure.message + "\n"),
            },
            "/health" => {
                let reason = Box::pin(is_ready()).await.err().map(|failure| failure.message);
                let is_healthy = reason.is_none();
                let health = is_healthy.to_string();
                let reason = reason.unwrap_or_default();
                (is_healthy, json!({"health": health, "reason": reason}).to_string())
            }
            "/metrics" => {
                let of_etcd = Box::pin(self.series.render(&self.cluster, self.serves())).await;
                let mut page = ResponseBody::page(
                    StatusCode::OK,
                    to_prometheus(&self.metrics.render()) + &of_etcd,
                );
                page.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(METRICS));
                return Some(page);
            }
            _ => return None,
        };
        let status = if is_healthy { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        Some(ResponseBody::page(status, text))
    }

    /// Serves a gRPC health check. As in etcd, the request must have an empty service name, which
    /// asks about the server as a whole.
    pub(super) async fn health(&self, request: HealthRequest) -> Result<HealthResponse, Status> {
        if !request.service.is_empty() {
            return Err(Status::fixed(NOT_FOUND, "unknown service"));
        }
        let is_ready = Box::pin(self.is_ready(Consistency::Linearizable)).await.is_ok();
        Ok(HealthResponse { status: if is_ready { SERVING } else { NOT_SERVING } })
    }

    /// Streams changes of the health status. It uses cached state, so the stream puts no load on
    /// the cluster.
    pub(super) async fn watch_health(&self, input: &mut Input, sink: &Sink) -> Result<(), Status> {
        let request: HealthRequest = input.next().await?.unwrap_or_default();
        let mut sent = None;
        loop {
            let status = match self.serves() {
                _ if !request.service.is_empty() => SERVICE_UNKNOWN,
                true => SERVING,
                false => NOT_SERVING,
            };
            if sent.replace(status) != Some(status) {
                sink.send(&HealthResponse { status })?;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
