//! The sidecar's Prometheus metrics. Every label combination is exported from startup, with
//! counters at 0.

use crate::telemetry::histogram::Histogram;
use paxos_ssh_interface::log::warn;
use paxos_ssh_interface::wire::build::Build;
use paxos_ssh_interface::wire::error::{Code, Failure};
use prometheus_client::encoding::{EncodeLabelSet, text};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::Registry;
use std::time::Duration;

/// The `code` label of a successful request.
const SUCCESS: &str = "ok";

/// The interface on which a request arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Interface {
    /// The local socket that the `paxos` command uses.
    Socket,
    /// The HTTP API.
    Http,
    /// The etcd API.
    Etcd,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RequestLabels {
    interface: &'static str,
    code: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct InterfaceLabels {
    interface: &'static str,
}

/// One gauge for each TLS file in use. The label `file` identifies the file, and the value is its
/// checksum.
pub(super) type FileChecksums = Family<[(&'static str, &'static str); 1], Gauge>;

/// The sidecar's metrics and their registry.
#[derive(Debug)]
pub struct Metrics {
    /// 1 while the sidecar is connected to a node.
    pub connected: Gauge,
    /// 1 while the connected node reports that the cluster is serving requests.
    pub cluster_serves: Gauge,
    /// 1 if the latest credential files are in use.
    pub keys_last_reload_successful: Gauge,
    /// The number of times that the credentials were reloaded.
    pub keys_reloads: Counter,
    /// The start of the current certificate's validity, in Unix seconds. 0 if there is no
    /// certificate.
    pub certificate_start: Gauge,
    /// The expiry time of the current certificate, in Unix seconds.
    pub certificate_expiry: Gauge,
    /// The number of requests in progress.
    pub requests_in_progress: Gauge,
    pub(super) awaits_import: Gauge,
    /// For each file of the etcd API, 1 if its last reload succeeded.
    etcd_reloads: Family<[(&'static str, &'static str); 1], Gauge>,
    /// The serial number of the SSH certificate in use. 0 if there is no certificate.
    certificate_serial: Gauge,
    pub(super) etcd_files: FileChecksums,
    requests: Family<RequestLabels, Counter>,
    seconds: Family<InterfaceLabels, Histogram>,
    registry: Registry,
}

impl Interface {
    const ALL: [Interface; 3] = [Interface::Socket, Interface::Http, Interface::Etcd];

    fn name(self) -> &'static str {
        match self {
            Interface::Socket => "socket",
            Interface::Http => "http",
            Interface::Etcd => "etcd",
        }
    }
}

impl Default for Metrics {
    fn default() -> Metrics {
        let mut metrics = Metrics {
            connected: Gauge::default(),
            cluster_serves: Gauge::default(),
            keys_last_reload_successful: Gauge::default(),
            keys_reloads: Counter::default(),
            certificate_start: Gauge::default(),
            certificate_expiry: Gauge::default(),
            requests_in_progress: Gauge::default(),
            awaits_import: Gauge::default(),
            etcd_reloads: Family::default(),
            certificate_serial: Gauge::default(),
            etcd_files: Family::default(),
            requests: Family::default(),
            seconds: Family::default(),
            registry: Registry::with_prefix("paxos_sidecar"),
        };
        for interface in Interface::ALL.map(Interface::name) {
            let codes = Code::GENERAL.into_iter().map(Code::name).chain([SUCCESS]);
            for code in codes {
                metrics.requests.get_or_create_owned(&RequestLabels { interface, code });
            }
            metrics.seconds.get_or_create_owned(&InterfaceLabels { interface });
        }
        for file in ["certificate", "client_ca", "client_crl", "users", "passwords"] {
            metrics.etcd_reloads.get_or_create_owned(&[("file", file)]).set(1);
        }
        for file in ["certificate", "client_ca", "client_crl"] {
            metrics.etcd_files.get_or_create_owned(&[("file", file)]);
        }
        metrics.register();
        metrics
    }
}

impl Metrics {
    fn register(&mut self) {
        let r = &mut self.registry;
        crate::telemetry::resources::register(r, true);
        let build = Info::new(vec![("version", Build::own().version.clone())]);
        r.register("build", "version of this binary", build);
        r.register("connected", "1 while connected to a node", self.connected.clone());
        r.register(
            "cluster_serves",
            "1 while the cluster serves requests",
            self.cluster_serves.clone(),
        );
        r.register(
            "keys_last_reload_successful",
            "1 if the newest credentials are in use",
            self.keys_last_reload_successful.clone(),
        );
        r.register("keys_reloads", "number of credential reloads", self.keys_reloads.clone());
        r.register(
            "certificate_start_timestamp_seconds",
            "when the certificate in use became valid",
            self.certificate_start.clone(),
        );
        r.register(
            "certificate_expiry_timestamp_seconds",
            "when the certificate in use expires",
            self.certificate_expiry.clone(),
        );
        r.register(
            "requests_in_progress",
            "requests in progress",
            self.requests_in_progress.clone(),
        );
        r.register(
            "awaits_import",
            "1 while etcd's API is waiting for an import",
            self.awaits_import.clone(),
        );
        r.register(
            "etcd_last_reload_successful",
            "0 if the last reload of this file for etcd's API failed",
            self.etcd_reloads.clone(),
        );
        r.register(
            "certificate_serial",
            "serial number of the certificate in use",
            self.certificate_serial.clone(),
        );
        r.register(
            "etcd_file_checksum",
            "checksum of the TLS file in use",
            self.etcd_files.clone(),
        );
        r.register("requests", "completed requests, by interface and code", self.requests.clone());
        r.register("request_seconds", "time from request to response", self.seconds.clone());
    }

    /// Records that the latest credentials are in use. `dates` is the start and end of the
    /// certificate's validity.
    pub fn keys_in_use(&self, dates: Option<(u64, u64)>) {
        let (start, expiry) = dates.unwrap_or_default();
        let seconds = |time: u64| i64::try_from(time).unwrap_or_default();
        self.certificate_start.set(seconds(start));
        self.certificate_expiry.set(seconds(expiry));
        self.keys_last_reload_successful.set(1);
    }

    pub(super) fn serial_in_use(&self, serial: u64) {
        self.certificate_serial.set(i64::try_from(serial).unwrap_or_default());
    }

    /// Returns a callback to call after each attempt to reload `file`, which is one of the etcd
    /// API's files, such as its certificate. The callback's argument is the error, or `None` on
    /// success.
    ///
    /// The callback updates the metric, and logs the error unless it repeats the previous one.
    /// `consequence` is appended to the log message, for example "the old users stay in force".
    pub(super) fn reloads(
        &self,
        file: &'static str,
        consequence: &'static str,
    ) -> impl FnMut(Option<String>) + use<> {
        let gauge = self.etcd_reloads.get_or_create_owned(&[("file", file)]);
        let mut logged = None;
        move |fault| {
            gauge.set(fault.is_none().into());
            if logged != fault
                && let Some(reason) = &fault
            {
                warn!("{reason}; {consequence}");
            }
            logged = fault;
        }
    }

    /// Records the result and duration of a request.
    pub(crate) fn count_response(
        &self,
        interface: Interface,
        failure: Option<&Failure>,
        took: Duration,
    ) {
        let interface = interface.name();
        let code = failure.map_or(SUCCESS, |failure| failure.code.general().name());
        self.requests.get_or_create_owned(&RequestLabels { interface, code }).inc();
        self.seconds.get_or_create_owned(&InterfaceLabels { interface }).observe(took);
    }

    /// Renders the metrics in the OpenMetrics text format.
    pub fn render(&self) -> String {
        let mut page = String::new();
        text::encode(&mut page, &self.registry).expect("writing to a string cannot fail");
        page
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_code_is_there_from_the_start() {
        let metrics = Metrics::default();
        let busy = Failure::new(Code::Busy, "too much", "wait");
        metrics.count_response(Interface::Http, Some(&busy), Duration::from_millis(1));
        metrics.keys_in_use(Some((5, 7)));
        let page = metrics.render();
        for line in [
            "paxos_sidecar_requests_total{interface=\"http\",code=\"busy\"} 1",
            "paxos_sidecar_requests_total{interface=\"socket\",code=\"busy\"} 0",
            "paxos_sidecar_requests_total{interface=\"http\",code=\"ok\"} 0",
            "paxos_sidecar_request_seconds_count{interface=\"http\"} 1",
            "paxos_sidecar_connected 0",
            "paxos_sidecar_certificate_start_timestamp_seconds 5",
            "paxos_sidecar_certificate_expiry_timestamp_seconds 7",
        ] {
            assert!(page.lines().any(|shown| shown == line), "{line} is missing in\n{page}");
        }
    }
}
