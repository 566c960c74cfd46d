//! Queries the state of a running sidecar over its local HTTP socket.

use super::copies::{CERT, CLIENT_CA, CLIENT_CRL};
use super::paths::{HTTP_SOCKET, SidecarPaths};
use paxos_ssh_interface::transport::pki::certify::Certificate;
use paxos_ssh_interface::transport::pki::no_follow::Confined;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

/// The timeout for HTTP requests. It is short because the sidecar serves these endpoints from
/// memory.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// The size limit for a response. The metrics page is much smaller.
const PAGE_BYTES_MAX: u64 = 1 << 20;

/// A sidecar's state, taken from its metrics and readiness endpoints.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Report {
    pub(crate) version: Option<String>,
    /// Whether the sidecar is connected to a node.
    pub(crate) is_connected: bool,
    /// The reason why the sidecar is not ready, or `None` if it is ready.
    pub(crate) trouble: Option<String>,
    pub(crate) awaits_import: bool,
    /// When the certificate in use expires, as Unix time.
    pub(crate) expiry: Option<u64>,
    /// The number of times that the sidecar has reloaded its keys.
    pub(crate) reloads: u64,
    /// Whether the sidecar failed to load its newest key files.
    pub(crate) refuses_keys: bool,
    /// The serial number of the certificate in use.
    pub(crate) serial: Option<u64>,
    /// The checksum of each TLS file that the sidecar has loaded, by file name.
    pub(crate) tls_checksums: BTreeMap<String, i64>,
}

impl Report {
    /// Queries the sidecar. Returns `None` if it does not respond.
    pub(crate) fn of(paths: &SidecarPaths) -> Option<Report> {
        let metrics = page(paths, "/metrics").ok()?;
        let readiness = page(paths, "/readyz?verbose").ok()?;
        // Returns the rest of a metric's line. A name that ends in a space matches exactly.
        let after = |name: &str| {
            let name = format!("paxos_sidecar_{name}");
            metrics.lines().find_map(|line| line.strip_prefix(&name))
        };
        let number = |name: &str| after(name)?.trim().parse::<f64>().ok().map(|n| n as u64);
        // The readiness page lists a failed check as `[-]CHECK: REASON`.
        let failed = readiness.lines().find_map(|line| line.strip_prefix("[-]"));
        let why = |line: &str| line.split_once(": ").map_or(line, |(_, why)| why).to_owned();
        let version = after("build_info{version=\"").and_then(|rest| rest.split('"').next());
        let labels = [(CERT, "certificate"), (CLIENT_CA, "client_ca"), (CLIENT_CRL, "client_crl")];
        // A checksum of 0 is the metric's initial value, and means that no such file is loaded.
        let tls_checksums = labels.into_iter().filter_map(|(name, label)| {
            let value = after(&format!("etcd_file_checksum{{file=\"{label}\"}} "))?;
            Some((name.to_owned(), value.trim().parse().ok().filter(|checksum| *checksum != 0)?))
        });
        Some(Report {
            version: version.map(str::to_owned),
            is_connected: number("connected ")? == 1,
            trouble: failed.map(why),
            awaits_import: number("awaits_import ") == Some(1),
            expiry: number("certificate_expiry_timestamp_seconds ").filter(|time| *time > 0),
            reloads: number("keys_reloads_total ")?,
            refuses_keys: number("keys_last_reload_successful ")? == 0,
            serial: number("certificate_serial "),
            tls_checksums: tls_checksums.collect(),
        })
    }

    /// Returns whether the sidecar has switched to `certificate`.
    pub(crate) fn uses(&self, certificate: &Certificate) -> bool {
        match self.serial {
            Some(serial) => serial == certificate.serial(),
            None => self.expiry == Some(certificate.valid_before()),
        }
    }
}

/// Fetches `path` and returns the raw HTTP response. The headers need not be removed, because the
/// caller searches for line prefixes that occur only in the body.
fn page(paths: &SidecarPaths, path: &str) -> io::Result<String> {
    // Do not follow symbolic links. The sidecar's account can write to this directory, and could
    // use a link to redirect this request to another socket.
    let (socket, _held) = Confined::open_own(&paths.run_directory())?.socket(HTTP_SOCKET)?;
    let mut stream = UnixStream::connect(socket)?;
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    stream.set_write_timeout(Some(RESPONSE_TIMEOUT))?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n").as_bytes())?;
    let mut text = String::new();
    stream.take(PAGE_BYTES_MAX).read_to_string(&mut text)?;
    Ok(text)
}
