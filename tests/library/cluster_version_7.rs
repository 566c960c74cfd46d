//! The formats of cluster version 7: a trust bundle that revokes a name, and certificates that
//! record the epoch of such a revocation.
//!
//! `cluster_version_7/` was written by the first `paxos-ctl` that supported this version, and must
//! never be written again. Bundles 2 and 3 both revoked `alice`. Her certificates were issued
//! before, between and after these revocations, by other copies of the keys directory.

use paxos_ssh::internal::transport::Bundle;
use paxos_ssh::transport::pki::bundle::{self as released, BundleError};
use paxos_ssh::transport::pki::certify::{Certificate, PublicKey};
use paxos_ssh::transport::pki::identity::{Refusal, Trust};
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

fn sample(file: &str) -> String {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/library/cluster_version_7");
    std::fs::read_to_string(folder.join(file)).unwrap()
}

#[test]
fn a_revoked_name_covers_only_its_earlier_certificates() {
    let root = PublicKey::from_openssh(sample("root.pub").trim()).unwrap();
    let bundle = Bundle::verify(&sample("bundle"), &root).unwrap();
    assert!(sample("bundle").starts_with(&bundle.signed_by(&[]).unwrap()), "the text changed");
    let trust = Trust::from_bundle(bundle, Vec::new());
    let cases =
        [("alice-before", true), ("alice-between", true), ("alice-after", false), ("bob", false)];
    for (name, is_revoked) in cases {
        let text = sample(&format!("{name}-cert.pub"));
        let certificate = Certificate::from_openssh(text.trim()).unwrap();
        let now = UNIX_EPOCH + Duration::from_secs(certificate.valid_after() + 1);
        let verdict = trust.accept_certificate(&certificate, Ipv4Addr::LOCALHOST.into(), now);
        let is_expected =
            matches!((&verdict, is_revoked), (Err(Refusal::Revoked(_)), true) | (Ok(_), false));
        assert!(is_expected, "{name}: {verdict:?}");
    }
}

#[test]
fn the_released_types_never_hold_a_revoked_name() {
    let root = PublicKey::from_openssh(sample("root.pub").trim()).unwrap();
    let refused = released::Bundle::verify(&sample("bundle"), &root);
    assert!(matches!(refused, Err(BundleError::Malformed { line: 9, .. })), "{refused:?}");
    let trust = Trust::from_bundle(Bundle::verify(&sample("bundle"), &root).unwrap(), Vec::new());
    let mut bundle = trust.bundle().clone();
    assert_eq!((bundle.epoch, bundle.revocations.len()), (3, 0));
    bundle.revocations.push(released::Revocation::KeyId("alice before-epoch 2".to_owned()));
    assert!(bundle.signed_by(&[]).is_err());
}
