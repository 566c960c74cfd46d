//! Tests the frozen type of a trust bundle with a bundle that it cannot represent.

use crate::cluster_version_7::sample;
use paxos_ssh::internal::transport::Bundle;
use paxos_ssh::transport::pki::bundle::{self as released, BundleError};
use paxos_ssh::transport::pki::certify::PublicKey;
use paxos_ssh::transport::pki::identity::Trust;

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
