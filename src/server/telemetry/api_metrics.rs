//! Metrics for client requests, labelled by verb (the request type, such as `put`) and result code.

use super::histogram::Histogram;
use super::metrics::register;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use std::time::Duration;

/// The metrics of the client API.
#[derive(Debug, Default)]
pub struct ApiMetrics {
    /// The number of open client sessions.
    pub sessions: Gauge,
    /// When a backup was last confirmed to this node, as Unix time, or 0 if never.
    pub last_backup: Gauge,
    requests: Family<RequestLabels, Counter>,
    seconds: Family<VerbLabels, Histogram>,
}

/// The metrics of one verb. Reuse this handle to avoid looking up the labels for every request.
#[derive(Debug, Clone)]
pub struct VerbMetrics {
    verb: &'static str,
    succeeded: Counter,
    seconds: Histogram,
    requests: Family<RequestLabels, Counter>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RequestLabels {
    verb: &'static str,
    code: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct VerbLabels {
    verb: &'static str,
}

impl ApiMetrics {
    pub(super) fn register(&self, r: &mut Registry) {
        register(r, "api_sessions", "sessions being served", &self.sessions);
        register(r, "api_requests", "requests completed, by verb and code", &self.requests);
        register(r, "api_request_seconds", "time from request to response", &self.seconds);
        let help = "when a backup was last confirmed to this node; 0 if never";
        register(r, "last_backup_timestamp_seconds", help, &self.last_backup);
    }

    /// Returns the number of requests of this verb that completed with this code.
    pub fn responses(&self, verb: &'static str, code: &'static str) -> u64 {
        self.requests.get_or_create(&RequestLabels { verb, code }).get()
    }

    /// Returns the latency histogram of this verb.
    pub fn seconds_of(&self, verb: &'static str) -> Histogram {
        self.seconds.get_or_create_owned(&VerbLabels { verb })
    }

    /// Returns the metrics for `verb`. `codes` lists the error codes that the verb can return.
    pub fn verb(
        &self,
        verb: &'static str,
        codes: impl IntoIterator<Item = &'static str>,
    ) -> VerbMetrics {
        for code in codes {
            // Create the series now, so that it is exported as 0 before the first failure.
            self.requests.get_or_create_owned(&RequestLabels { verb, code });
        }
        VerbMetrics {
            verb,
            succeeded: self.requests.get_or_create_owned(&RequestLabels { verb, code: "ok" }),
            seconds: self.seconds.get_or_create_owned(&VerbLabels { verb }),
            requests: self.requests.clone(),
        }
    }
}

impl VerbMetrics {
    /// Records the latency and result code of a completed request.
    #[inline]
    pub fn answered(&self, code: Result<(), &'static str>, took: Duration) {
        self.seconds.observe(took);
        match code {
            Ok(()) => self.succeeded.inc(),
            Err(code) => {
                let labels = RequestLabels { verb: self.verb, code };
                self.requests.get_or_create_owned(&labels).inc()
            }
        };
    }
}
