//! Tests which trust bundles the store keeps. A trust bundle is a signed list of CAs and
//! revocations, numbered by its epoch. The store keeps up to `BUNDLES_MAX` bundles. Below cluster
//! version `BUNDLES_VERSION`, it keeps the older bundles only in memory. From that version on, it
//! keeps them in rows, so that snapshots include them.

use super::{Fixture, from_alice};
use bytes::Bytes;
use paxos_ssh_protocol::store::bundles::{BUNDLES_MAX, BUNDLES_VERSION};
use paxos_ssh_protocol::store::operation::{Command, Operation};

#[test]
fn the_newest_bundles_are_kept_before_and_after_the_version_is_raised() {
    let mut fixture = Fixture::new();
    let session = fixture.open_session("alice", 1);
    let mut sequence = 0;
    let mut run = |fixture: &mut Fixture, operation| {
        sequence += 1;
        fixture.run(&Command {
            acknowledged_below: sequence,
            ..from_alice(session, sequence, operation)
        })
    };
    let publish = |epoch| Operation::PublishBundle { epoch, signed: Bytes::from_static(b"s") };
    let epochs = |fixture: &Fixture| -> Vec<u64> {
        fixture.store.bundles().into_iter().map(|(epoch, _)| epoch).collect()
    };
    let kept = BUNDLES_MAX as u64;
    (0..kept + 5).for_each(|epoch| _ = run(&mut fixture, publish(epoch)));
    let before: Vec<u64> = (5..kept + 5).collect();
    assert_eq!(epochs(&fixture), before);
    let bytes = fixture.store.bytes();
    for to in 2..=BUNDLES_VERSION {
        run(&mut fixture, Operation::RaiseVersion { to });
    }
    assert_eq!(epochs(&fixture), before);
    assert!(fixture.store.bytes() > bytes + kept * 17, "the bundles have moved into rows");
    run(&mut fixture, publish(3));
    assert_eq!(epochs(&fixture), [&before[1..], &[3]].concat());
    assert_eq!(fixture.store.bundle(), Some((3, Bytes::from_static(b"s"))));
}

#[test]
fn a_bundle_that_rotates_the_root_key_outlasts_other_bundles() {
    for version in [1, BUNDLES_VERSION] {
        let mut fixture = Fixture::new();
        let session = fixture.open_session("alice", 1);
        // The bundle of epoch 3 lists two root keys, which marks it as a rotation.
        let roots = |epoch| if epoch == 3 { 2 } else { 1 };
        let publish = |epoch| {
            let signed = "authority root current ssh-ed25519 AAAA\n".repeat(roots(epoch)).into();
            Operation::PublishBundle { epoch, signed }
        };
        let last = 2 * BUNDLES_MAX as u64;
        let raises = (2..=version).map(|to| Operation::RaiseVersion { to });
        for (sequence, operation) in (1..).zip(raises.chain((1..=last).map(publish))) {
            fixture.run(&Command {
                acknowledged_below: sequence,
                ..from_alice(session, sequence, operation)
            });
        }
        let epochs: Vec<u64> =
            fixture.store.bundles().into_iter().map(|(epoch, _)| epoch).collect();
        let newest = last + 2 - BUNDLES_MAX as u64..=last;
        assert_eq!(epochs, [3].into_iter().chain(newest).collect::<Vec<_>>(), "version {version}");
    }
}
