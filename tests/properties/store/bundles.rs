//! Tests which trust bundles the store keeps. A trust bundle is a signed list of CAs and
//! revocations, numbered by its epoch. The store keeps up to `BUNDLES_MAX` bundles. Below cluster
//! version `BUNDLES_VERSION`, it keeps the older bundles only in memory. From that version on, it
//! keeps them in rows, so that snapshots include them. From `FEW_BUNDLES_VERSION` on, it deletes
//! the bundles that no node needs.

use super::{Fixture, from_alice};
use bytes::Bytes;
use paxos_ssh_core::store::bundles::{
    BUNDLES_MAX, BUNDLES_VERSION, FEW_BUNDLES_VERSION, RECENT_BUNDLES,
};
use paxos_ssh_core::store::operation::{Command, Operation};
use proptest::prelude::*;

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

/// Returns the text of a bundle that lists the root keys with these numbers.
fn listing(roots: &[u64], epoch: u64) -> Bytes {
    // The stages of the two keys change during a rotation.
    let stage = if epoch.is_multiple_of(2) { "current" } else { "retiring" };
    let line = |root| format!("authority root {stage} ssh-ed25519 KEY{root}\n");
    format!("epoch {epoch}\n{}revoked key-id k\n", String::from_iter(roots.iter().map(line))).into()
}

proptest! {
    /// Each phase publishes some bundles. In every second phase, a root key is being rotated.
    #[test]
    fn only_recent_bundles_and_the_ends_of_root_rotations_are_kept(
        phases in prop::collection::vec(1u64..7, 1..8),
        raised_after in 0usize..40,
    ) {
        let (mut operations, mut links) = (Vec::new(), Vec::new());
        let mut last = 0;
        for (phase, count) in (0u64..).zip(phases) {
            let roots = Vec::from_iter(phase / 2..=phase.div_ceil(2));
            let epochs = last + 1..=last + count;
            last += count;
            if roots.len() == 2 {
                links.extend([*epochs.start(), last]);
            }
            for epoch in epochs {
                let signed = listing(&roots, epoch);
                operations.push(Operation::PublishBundle { epoch, signed });
            }
        }
        let raised_after = raised_after.min(operations.len());
        operations.insert(raised_after, Operation::RaiseVersion { to: FEW_BUNDLES_VERSION });

        let mut fixture = Fixture::new();
        let session = fixture.open_session("alice", 1);
        let earlier = (2..FEW_BUNDLES_VERSION).map(|to| Operation::RaiseVersion { to });
        for (sequence, operation) in (1..).zip(earlier.chain(operations)) {
            if operation == (Operation::RaiseVersion { to: FEW_BUNDLES_VERSION }) {
                // Older versions keep all bundles.
                prop_assert_eq!(fixture.store.bundles().len(), raised_after);
            }
            let command = from_alice(session, sequence, operation);
            fixture.run(&Command { acknowledged_below: sequence, ..command });
        }
        let is_needed = |epoch: &u64| links.contains(epoch) || epoch + RECENT_BUNDLES as u64 > last;
        let kept = Vec::from_iter(fixture.store.bundles().into_iter().map(|(epoch, _)| epoch));
        prop_assert_eq!(kept, Vec::from_iter((1..=last).filter(is_needed)));
    }
}
