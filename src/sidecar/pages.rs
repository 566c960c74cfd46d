//! Health and metrics over HTTP, for probes and Prometheus. They are made from what is known
//! already, so they come at once, also while no node answers.

use super::cluster::Cluster;
use super::http::allow;
use super::metrics::Metrics;
use super::target::{Observed, Resource, resource};
use crate::api::health_http::{METHODS, NO_PAGE, metrics_page, probe_page};
use crate::api::http::{self, Answer, Request, Response, Service, StatusCode};
use std::future::ready;
use std::sync::Arc;

/// The pages of one sidecar.
#[derive(Clone)]
pub struct Pages {
    /// Says how the cluster is.
    pub cluster: Arc<Cluster>,
    /// Shown as one of the pages.
    pub metrics: Arc<Metrics>,
}

/// An address where these pages are served, and nothing else.
impl Service for Pages {
    fn answer(&self, request: Request) -> Answer<'_> {
        Box::pin(ready(match resource(request.uri().path()) {
            Ok(Resource::Observed(what)) => self.page(what, &request),
            _ => http::text(StatusCode::NOT_FOUND, NO_PAGE),
        }))
    }
}

impl Pages {
    /// One of the pages.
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
