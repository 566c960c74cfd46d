//! `paxos-ctl keys revoke`: works out what its argument stands for, and reports the result.
//!
//! In this file, `listed` holds the public keys that the inventory lists in `paxos_people`. Their
//! owners log in without a certificate.

use super::{KeysCommand, delivered_reply};
use crate::ctl::reply::Reply;
use crate::output::warn;
use paxos_ssh_controller::apply::runs::operation::Operation;
use paxos_ssh_controller::desired::PlainKey;
use paxos_ssh_controller::facts::cluster::Cluster;
use paxos_ssh_controller::keys::KeysError;
use paxos_ssh_controller::keys::files::read_key;
use paxos_ssh_controller::keys::inherited::is_fingerprint;
use paxos_ssh_controller::keys::issued::{RevocationCause, Revoked, Target, new_request};
use paxos_ssh_controller::keys::nodes::NODE_KEY;
use paxos_ssh_interface::files::encoding;
use paxos_ssh_interface::transport::pki::bundle::fingerprint;
use paxos_ssh_interface::transport::pki::diagnosis::Presented;
use paxos_ssh_interface::transport::pki::identity::is_person_name;
use paxos_ssh_interface::transport::pki::trust_bundle::Revocation;
use paxos_ssh_interface::wire::error::Failure;
use serde_json::json;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// Interprets the argument of `keys revoke` as a serial number, a fingerprint, a key ID, a file
/// path or a name, in that order.
fn target(what: &str, cluster: &str) -> Target {
    if let Ok(serial) = what.parse() {
        return Target::Serial(serial);
    }
    if is_fingerprint(what) {
        return Target::Fingerprint(what.to_owned());
    }
    let is_key_id = what.split_once('/').is_some_and(|(owner, serial)| {
        let is_ours = owner.ends_with(&format!("@{cluster}"))
            || owner.ends_with(&format!(".{cluster}.paxos"))
            || owner.starts_with(&format!("node:{cluster}:"));
        is_ours && serial.parse::<u64>().is_ok()
    });
    if is_key_id && !Path::new(what).is_file() {
        Target::KeyId(what.to_owned())
    } else if what.contains('/') || what.ends_with(".pub") || Path::new(what).is_file() {
        Target::File(PathBuf::from(what))
    } else if let Some(name) = what.strip_prefix("person:") {
        Target::Person(name.to_owned())
    } else {
        Target::Name(what.to_owned())
    }
}

/// Rejects user names with the prefix `ca:` or `unix:`, which an operator may have copied from
/// `paxos history`. The cluster issues no certificates to such users, so it cannot revoke the name.
fn must_be_revocable(what: &str) -> Result<(), Failure> {
    let (kind, hint) = match what.split_once(':') {
        _ if Path::new(what).is_file() => return Ok(()),
        Some(("ca", _)) => (
            "a user of a company's CA",
            ctl_hint!(
                "revoke the user's public key or certificate: {}; or remove the principal from \
                 paxos_user_cas and deploy",
                "keys revoke FILE.pub"
            ),
        ),
        Some(("unix", _)) => {
            ("a Unix account", ctl_hint!("remove it from paxos_accounts, and run {}", "deploy"))
        }
        _ => return Ok(()),
    };
    Err(Failure::usage(format!("{what} is {kind}, and cannot be revoked by name"), hint))
}

/// Resolves an argument that could be a file, or the name of a person or a node. The first rule
/// that applies decides:
///
/// 1. If no such name is known, the argument means the file.
/// 2. If the file holds no key, it means the name.
/// 3. If the file holds the only key of that person or node, the argument means the file.
/// 4. Otherwise the argument is ambiguous, which is an error.
fn name_or_file(cluster: &Cluster, listed: &[PlainKey], word: &str) -> Result<Target, Failure> {
    let (keys, _) = cluster.current_keys()?;
    let now = SystemTime::now();
    let node_key = keys.node_path(word, NODE_KEY);
    let mut issued = keys.issued()?;
    issued.retain(|it| it.person.as_deref() == Some(word));
    let listed_keys =
        listed.iter().filter(|it| it.name == word).filter_map(|it| Some(it.listed().ok()?.key));
    // The fingerprints of the keys of the person or node called `word`.
    let mut in_use: BTreeSet<String> =
        listed_keys.chain(read_key(&node_key)?).map(|it| fingerprint(&it)).collect();
    let valid = issued.iter().filter(|it| it.revoked_by.is_none() && it.valid_before > now);
    // Include the last certificate even if it has expired or is revoked, so that the name still
    // counts as known.
    in_use.extend(valid.chain(issued.last()).map(|it| it.key.clone()));
    if in_use.is_empty() {
        return Ok(Target::File(word.into()));
    }

    let text = encoding::read_to_string(Path::new(word)).unwrap_or_default();
    let in_file = match Presented::parse(&text) {
        Ok(Presented::Key(key)) => key,
        Ok(Presented::Certificate(certificate)) => certificate.public_key().clone().into(),
        Err(_not_a_key) => return Ok(Target::Name(word.to_owned())),
    };
    if in_use.iter().all(|key| *key == fingerprint(&in_file)) {
        return Ok(Target::File(word.into()));
    }

    let by_name = match node_key.exists() {
        true => shell_words::quote(&node_key.to_string_lossy()).into_owned(),
        false => format!("person:{word}"),
    };
    let message =
        format!("{word} is both a known name and a file with another key; nothing was revoked");
    let hint = ctl_hint!(
        "for the name, run {}; for the key in the file, run {}",
        "keys revoke {by_name}",
        "keys revoke ./{word}"
    );
    Err(Failure::usage(message, hint))
}

/// Refuses a key ID that the record lacks. Revoking a mistyped ID would report
/// success, and leave the intended certificate valid.
fn must_be_issued(cluster: &Cluster, key_id: &str) -> Result<(), Failure> {
    if cluster.current_keys()?.0.issued()?.iter().any(|one| one.key_id == key_id) {
        return Ok(());
    }
    let failure = Failure::from(KeysError::NotIssued(key_id.to_owned()));
    let listed = &failure.hint;
    let hint = ctl_hint!(
        "{listed}; if another copy of the keys directory issued it, run {} or {}",
        "keys revoke FILE-cert.pub",
        "keys revoke person:NAME"
    );
    Err(failure.with_hint(hint))
}

/// Returns a warning if nothing is known under the revoked name, which may then be misspelled.
fn target_warning(
    cluster: &Cluster,
    target: &Target,
    revoked: &Revoked,
) -> Result<Option<String>, Failure> {
    let Target::Person(name) = target else { return Ok(None) };
    let issued = cluster.existing_keys()?.issued()?;
    // The name is also known if a certificate or key was found, and revoked along with the name.
    let is_known = issued.iter().any(|one| one.person.as_ref() == Some(name))
        || revoked.revocations.iter().any(|line| line.as_name().is_none());
    Ok((!is_known).then(|| {
        format!(
            "this copy of the keys directory has no record of {name}; check its spelling. Unix \
             accounts and certificates from other CAs are not affected"
        )
    }))
}

/// Formats a revocation for display.
pub(crate) fn revocation_text(revocation: &Revocation) -> String {
    match revocation {
        Revocation::Serial(ca, serial) => format!("certificate {serial} of the {ca} CA"),
        Revocation::KeyId(key_id) => format!("certificate {key_id}"),
        Revocation::Fingerprint(_) => revocation.to_string(),
        Revocation::Name(it) => format!("every certificate issued for {} so far", it.name),
    }
}

impl KeysCommand<'_> {
    /// Runs `keys revoke`. `resumed` identifies the interrupted command to continue, if any.
    /// `take_over` takes the host locks from a hung `paxos-ctl`.
    pub(crate) fn revoke(
        self,
        what: &str,
        reason: &str,
        resumed: Option<String>,
        take_over: bool,
        listed: &[PlainKey],
    ) -> Result<Reply, Failure> {
        must_be_revocable(what)?;
        let target = match target(what, &self.cluster.topology.cluster) {
            Target::File(_) if is_person_name(what) => name_or_file(self.cluster, listed, what)?,
            target => target,
        };
        if let (Target::KeyId(key_id), None) = (&target, &resumed) {
            must_be_issued(self.cluster, key_id)?;
        }
        // A resumed command reuses the interrupted command's request ID, so that it can find the
        // revocation that was already signed.
        let request = resumed.unwrap_or_else(new_request);
        let cause = RevocationCause::of_request(reason, Some(&request));
        let operation = Operation::Revoke {
            target: what.to_owned(),
            reason: reason.to_owned(),
            request: request.clone(),
        };
        let (revoked, delivered) =
            self.run(&operation, |keys, on_step| keys.revoke(&target, cause, take_over, on_step))?;
        let epoch = revoked.epoch;
        let word = if revoked.changed { "revoked" } else { "already revoked:" };
        let lines: Vec<String> = revoked.revocations.iter().map(revocation_text).collect();
        let text = format!("{word} {}; trust bundle {epoch}\n", lines.join(", "));
        let warnings = Vec::from_iter(target_warning(self.cluster, &target, &revoked)?);
        warn(&warnings);
        let json = json!({
            "changed": revoked.changed,
            "revoked": revoked.lines(),
            "epoch": epoch,
            "warnings": warnings,
        });
        Ok(delivered_reply(text, json, &delivered))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_target_of_a_revocation_is_recognised_by_its_form() {
        let file = |path: &str| Target::File(PathBuf::from(path));
        let target = |what| target(what, "c");
        assert_eq!(target("alice@c/17"), Target::KeyId("alice@c/17".to_owned()));
        assert_eq!(target("person:alice"), Target::Person("alice".to_owned()));
        let print = "SHA256:zWbtLxHNT++0Wzrm/1TV6NN7Zwg1vHlbINTZ60+KdNY";
        assert_eq!(target(print), Target::Fingerprint(print.to_owned()));
        assert_eq!(target("17"), Target::Serial(17));
        assert_eq!(target("alice"), Target::Name("alice".to_owned()));
        assert_eq!(target("./alice"), file("./alice"));
        assert_eq!(target("alice.pub"), file("alice.pub"));
        assert_eq!(target("keys/c/people/alice"), file("keys/c/people/alice"));
        assert_eq!(target("-3"), Target::Name("-3".to_owned()));
    }
}
