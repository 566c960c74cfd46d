//! `paxos-ctl keys diagnose`: explains why nodes would accept or refuse a key or certificate. The
//! command is needed because a node does not tell an SSH client why its login was refused.

use super::time;
use crate::ctl::reply::Reply;
use crate::exit;
use paxos_ssh_controller::desired::Desired;
use paxos_ssh_controller::facts::cluster::Cluster;
use paxos_ssh_interface::command::show::escape::one_line;
use paxos_ssh_interface::files::encoding;
use paxos_ssh_interface::transport::pki::diagnosis::{
    self, CertificateFacts, Diagnosis, Presented,
};
use paxos_ssh_interface::wire::error::{Code, Failure};
use serde_json::{Value, json};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The exit status if nodes would refuse the key.
const REFUSED: u8 = 3;

pub(super) fn diagnose(
    cluster: &Cluster,
    desired: &Desired,
    file: &Path,
    from: Option<IpAddr>,
) -> Result<Reply, Failure> {
    let trust = cluster.existing_keys()?.trust(&cluster.keys_dir, &desired.people);
    let trust = trust?.with_user_cas(desired.logins.user_cas.clone());
    let read = presented_file(file);
    let text = encoding::read_to_string(&read).map_err(|error| {
        let message = format!("cannot read {}: {error}", read.display());
        Failure::new(Code::NotFound, message, "give the path of a key or of a certificate")
    })?;
    let presented = Presented::parse(&text).map_err(|reason| {
        let message = format!("cannot parse {}: {reason}", read.display());
        let hint = "specify a private key, a .pub file or a -cert.pub file in OpenSSH format";
        Failure::new(Code::Usage, message, hint)
    })?;
    let diagnosis = diagnosis::diagnose(&trust, &presented, from, SystemTime::now());
    let exit = if diagnosis.verdict.is_ok() { exit::DONE } else { REFUSED };
    let text = to_text(&read, &diagnosis);
    Ok(Reply { exit, text, json: to_json(&read, &diagnosis) })
}

/// Returns the file that `ssh` would present: `FILE-cert.pub` if it exists, and otherwise `file`
/// itself.
fn presented_file(file: &Path) -> PathBuf {
    let mut certificate = file.as_os_str().to_owned();
    certificate.push("-cert.pub");
    let certificate = PathBuf::from(certificate);
    if certificate.is_file() { certificate } else { file.to_owned() }
}

fn at(seconds: u64) -> String {
    // The latest time that RFC 3339 can represent.
    const YEAR_9999: u64 = 253_402_300_799;
    time(UNIX_EPOCH + Duration::from_secs(seconds.min(YEAR_9999)))
}

fn to_text(file: &Path, diagnosis: &Diagnosis) -> String {
    let mut rows = vec![("file", file.display().to_string()), ("key", diagnosis.key.clone())];
    if let Some(facts) = &diagnosis.certificate {
        let CertificateFacts { key_id, serial, host, signer, ca, principals, .. } = facts;
        let kind = if *host { "host" } else { "user" };
        rows.push(("certificate", format!("{key_id} (serial {serial}), for a {kind}")));
        let ca = match ca {
            Some(ca) => format!("CA of this cluster: {ca}"),
            None => "not a CA of this cluster".to_owned(),
        };
        rows.push(("signed by", format!("{signer} ({ca})")));
        rows.push(("names", principals.join(" ")));
        let after = at(facts.valid_after);
        let before = at(facts.valid_before);
        rows.push(("valid", format!("from {after} until {before}")));
        for (option, value) in &facts.options {
            rows.push(("only", format!("{option} {value}")));
        }
    }
    if let Some(line) = &diagnosis.revoked_by {
        rows.push(("revoked", format!("by the line: revoked {line}")));
    }
    rows.push(("from", diagnosis.source.to_string()));
    rows.push(match &diagnosis.verdict {
        Ok(who) => ("accepted", format!("as {who}")),
        Err(refusal) => ("refused", refusal.to_string()),
    });
    rows.iter().map(|(name, value)| format!("{name:<12}{}\n", one_line(value))).collect()
}

fn to_json(file: &Path, diagnosis: &Diagnosis) -> Value {
    let certificate = diagnosis.certificate.as_ref().map(|facts| {
        let options = facts.options.iter().map(|(k, v)| (k.clone(), json!(v)));
        json!({
            "key_id": facts.key_id,
            "serial": facts.serial.to_string(),
            "type": if facts.host { "host" } else { "user" },
            "signed_by": facts.signer,
            "authority": facts.ca,
            "principals": facts.principals,
            "valid_after": at(facts.valid_after),
            "valid_before": at(facts.valid_before),
            "options": options.collect::<serde_json::Map<_, _>>(),
        })
    });
    let (accepted_as, kind, reason) = match &diagnosis.verdict {
        Ok(who) => (Some(who), None, None),
        Err(refusal) => (None, Some(refusal.kind()), Some(refusal.to_string())),
    };
    json!({
        "ok": true,
        "file": file,
        "key": diagnosis.key,
        "certificate": certificate,
        "revoked_by": diagnosis.revoked_by,
        "source": diagnosis.source.to_string(),
        "accepted": diagnosis.verdict.is_ok(),
        "accepted_as": accepted_as,
        "refused": kind,
        "reason": reason,
    })
}
