//! Summarizes who may log in to a node, so that `paxos-ctl` can tell whether the nodes agree.
//!
//! Nodes of different releases compare these digests, so their input must not change. Unix accounts
//! are left out, because they may differ by host.

use paxos_ssh_interface::command::show::access::AccessReport;
use paxos_ssh_interface::transport::pki::bundle::fingerprint;
use paxos_ssh_interface::transport::pki::identity::Trust;
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;

/// The length to which a SHA-256 sum is cut. It is enough to detect accidental differences.
const DIGEST_BYTES: usize = 8;

fn digest(lines: impl Iterator<Item = String>) -> String {
    let sorted: BTreeSet<String> = lines.map(|line| line + "\n").collect();
    let sum = sorted.iter().fold(Sha256::new(), Sha256::chain_update).finalize();
    hex::encode(&sum[..DIGEST_BYTES])
}

pub(super) fn digests_of(trust: &Trust) -> AccessReport {
    let people = (trust.people.values())
        .map(|it| format!("person {} {} {}", it.name, it.rights, fingerprint(&it.key)));
    let principals = (trust.user_cas.iter())
        .map(|it| format!("ca {} {} {} {}", it.ca, it.principal, it.rights, fingerprint(&it.key)));
    let revocations = trust.trust_bundle().revocations.iter().map(ToString::to_string);
    AccessReport {
        revocations_digest: digest(revocations),
        logins_digest: digest(people.chain(principals)),
        ..AccessReport::default()
    }
}
