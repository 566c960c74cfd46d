//! The sidecar's HTTP endpoints for health probes and Prometheus. They use cached state, so they
//! respond immediately even when no node is reachable.

use super::cluster::Cluster;
use super::http::allow;
use super::metrics::Metrics;
use super::target::{Observed, Resource, resource};
use crate::api::health_http::{METHODS, NOT_FOUND_BODY, metrics_page, probe_page};
use crate::api::http::{self, Answer, Request, Response, Service, StatusCode};
use std::future::ready;
use std::sync::Arc;

/// The handler of the health and metrics endpoints.
#[derive(Clone)]
pub struct Pages {
    /// Provides the cluster's health for the probes.
    pub cluster: Arc<Cluster>,
    /// The metrics served at `/metrics`.
    pub metrics: Arc<Metrics>,
}

/// Serves a listener that offers only the health and metrics endpoints.
impl Service for Pages {
    fn answer(&self, request: Request) -> Answer<'_> {
        Box::pin(ready(match resource(request.uri().path()) {
            Ok(Resource::Observed(what)) => self.page(what, &request),
            _ => http::text(StatusCode::NOT_FOUND, NOT_FOUND_BODY),
        }))
    }
}

impl Pages {
    /// Serves the probe or metrics endpoint selected by `what`.
    pub(super) fn page(&self, what: Observed, request: &Request) -> Response {
        if let Err(refusal) = allow(request, METHODS) {
            return refusal.into_response();
        }
        match what {
            Observed::Metrics => metrics_page(self.metrics.render(), request),
            Observed::Probe(probe) => probe_page(&self.cluster.state().report(probe), request),
        }
    }
}
