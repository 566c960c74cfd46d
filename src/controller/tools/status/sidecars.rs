//! Collects and formats the status of the sidecars for `paxos-ctl status`.

use crate::facts::cluster::Cluster;
use crate::facts::found::Facts;
use crate::facts::sidecar_files::certificates_found;
use crate::facts::sidecar_ports::PortSettings;
use crate::facts::sidecars::Sidecar;
use crate::host::sidecar::call::{SidecarState, Task};
use crate::host::wait::in_parallel;
use crate::keys::ClusterKeys;
use paxos_ssh_interface::command::show::report::table;
use paxos_ssh_interface::wire::error::Failure;
use serde::Serialize;
use std::time::{Duration, UNIX_EPOCH};

/// The end of the year 9999, in Unix seconds. Later times cannot be formatted.
const SECONDS_MAX: u64 = 253_402_300_799;

#[derive(Debug, Serialize)]
pub struct SidecarStatus {
    name: String,
    health: &'static str,
    /// Why the sidecar is not ready.
    why: Option<String>,
    pid: Option<u32>,
    version: Option<String>,
    /// When the sidecar's SSH certificate expires.
    certificate_expires: Option<String>,
    /// When the TLS certificate or the client CA expires, whichever is first.
    tls_expires: Option<String>,
    /// Warnings about the TLS and password files, of which the sidecar uses copies. A file gets a
    /// warning if it is unusable, or differs from the sidecar's copy.
    warnings: Vec<String>,
    /// A message that lists the sidecar's ports without TLS, and the networks that may connect to
    /// them.
    unencrypted: Option<String>,
    /// Whether the inventory still lists the sidecar.
    in_inventory: bool,
}

/// Returns the status of every sidecar.
pub fn status(cluster: &Cluster) -> Result<Vec<SidecarStatus>, Failure> {
    let all = Sidecar::all(cluster)?;
    let keys = cluster.open_keys().ok().flatten();
    let found = in_parallel(&all, |it| it.execute(cluster, keys.as_ref(), Task::Look(None)));
    let keys = keys.and_then(|keys| keys.with_certificates(certificates_found(&found)).ok());
    Ok(all.iter().zip(found).map(|(it, found)| describe(it, keys.as_ref(), found)).collect())
}

/// Returns whether any sidecar is waiting for an etcd import. Queries only the sidecars that were
/// reachable according to `facts`.
pub fn any_awaits_import(cluster: &Cluster, facts: &Facts) -> bool {
    let reached = Vec::from_iter(facts.sidecars.iter().flatten().filter(|it| it.found.is_ok()));
    let keys = cluster.open_keys().ok().flatten();
    let found =
        in_parallel(&reached, |it| it.sidecar.execute(cluster, keys.as_ref(), Task::Look(None)));
    found.into_iter().flatten().filter_map(|it| it.report).any(|it| it.awaits_import)
}

fn describe(
    sidecar: &Sidecar,
    keys: Option<&ClusterKeys>,
    found: Result<SidecarState, Failure>,
) -> SidecarStatus {
    let has_lost_access = keys
        .zip(found.as_ref().ok())
        .is_some_and(|(keys, it)| sidecar.has_lost_access(keys, &it.files));
    let name = sidecar.name();
    let copies = found.iter().flat_map(|found| &found.copies);
    let time = |seconds: u64| UNIX_EPOCH + Duration::from_secs(seconds.min(SECONDS_MAX));
    let text = |seconds| humantime::format_rfc3339_seconds(time(seconds)).to_string();

    // The TLS certificate file that expires first, with its expiry time.
    let first_expiry = copies.clone().filter_map(|it| Some((it.expires?, it.source.clone()))).min();
    let expired = first_expiry.as_ref().filter(|(end, _)| time(*end).elapsed().is_ok());
    let expired = expired.map(|(_, file)| {
        format!("its copy of {} has expired, so TLS clients cannot connect", file.display())
    });
    let stale = copies.filter(|copy| copy.differs).map(|copy| {
        let file = copy.source.display();
        ctl_hint!("sidecar {name}: {file} differs from its copy; run {}", "keys renew")
    });
    let warnings =
        stale.chain(found.iter().filter_map(|it| Some(it.fault(name)?.message))).collect();

    let (health, why) = match &found {
        Err(failure) => ("unknown", Some(failure.message.clone())),
        Ok(_) if has_lost_access => ("revoked", None),
        Ok(SidecarState { pid: None, key: None, .. }) => ("not_installed", None),
        Ok(SidecarState { pid: None, .. }) => ("stopped", None),
        Ok(SidecarState { report: None, .. }) => ("silent", None),
        Ok(SidecarState { report: Some(report), .. }) => match report.trouble.clone().or(expired) {
            Some(why) => ("not_ready", Some(format!("sidecar {name}: {why}"))),
            None if report.awaits_import => ("awaits_import", None),
            None => ("ready", None),
        },
    };

    let found = found.unwrap_or_default();
    let report = found.report.unwrap_or_default();
    SidecarStatus {
        name: sidecar.name().to_owned(),
        health,
        why,
        pid: found.pid,
        version: report.version,
        certificate_expires: report.expiry.map(text),
        tls_expires: first_expiry.map(|(end, _)| text(end)),
        warnings,
        unencrypted: found
            .settings
            .as_deref()
            .and_then(|settings| PortSettings::parse(settings).plain_ports())
            .map(|(ports, who)| format!("sidecar {name}: {ports} is {who}")),
        in_inventory: sidecar.wanted.is_some(),
    }
}

/// Formats the statuses as a table, followed by errors and warnings.
pub fn to_table(all: &[SidecarStatus]) -> String {
    let cell = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    let rows = all.iter().map(|status| {
        [
            status.name.clone(),
            cell(status.pid.map(|pid| pid.to_string())),
            status.health.replace('_', " "),
            cell(status.version.clone()),
            cell(status.certificate_expires.iter().chain(&status.tls_expires).min().cloned()),
        ]
    });
    let mut text = table(["SIDECAR", "PID", "HEALTH", "VERSION", "CERTIFICATE EXPIRES"], rows);
    for status in all {
        text.extend(
            status
                .why
                .iter()
                .chain(&status.warnings)
                .chain(&status.unencrypted)
                .map(|why| format!("{why}\n")),
        );
        if !status.in_inventory {
            text.push_str(&format!("sidecar {}: not in the inventory any more\n", status.name));
        }
    }
    text
}
