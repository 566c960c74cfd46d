//! Property tests of the record. Each seed draws a history of one user, in which copies of the keys
//! directory issue, renew and revoke certificates, and may not have seen each other's renewals.

use super::*;
use paxos_ssh_core::paxos::ballot::ClusterId;
use paxos_ssh_interface::transport::pki::bundle::{Ca, CaStage};
use paxos_ssh_interface::transport::pki::certify::{
    PersonGrant, PrivateKey, PublicKey, Validity, certificate_line, new_key,
    person_certificate_with,
};
use paxos_ssh_interface::transport::pki::revoked_names::{EPOCH_EXTENSION, RevokedName};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

const SEEDS: u64 = 40;
const HOUR: Duration = Duration::from_secs(3600);
const ROLES: [&str; 3] = ["admin", "write:a/", "read"];

fn now() -> SystemTime {
    UNIX_EPOCH + 500_000 * HOUR
}

fn bob() -> Subject {
    Subject::User("bob".to_owned())
}

struct History {
    ca: PrivateKey,
    /// A CA that has been replaced, and whose private key the attacker has.
    stolen_ca: PrivateKey,
    /// The peer CA, which must not certify users.
    peer_ca: PrivateKey,
    bundle: Bundle,
    certificates: Vec<Certificate>,
    /// The last certificate for which an operator has chosen a key and permissions.
    chosen: Option<Certificate>,
}

impl History {
    fn new() -> History {
        let [ca, stolen_ca, peer_ca] = [(); 3].map(|()| new_key("").unwrap());
        let listed = |role, key: &PrivateKey| Ca {
            role,
            stage: CaStage::Current,
            key: key.public_key().clone(),
        };
        let bundle = Bundle {
            epoch: 1,
            cluster: "c".to_owned(),
            cluster_id: ClusterId(1),
            ca_keys: vec![listed(CaRole::Operator, &ca), listed(CaRole::Peer, &peer_ca)],
            revocations: vec![Revocation::Fingerprint(fingerprint(stolen_ca.public_key()))],
        };
        History { ca, stolen_ca, peer_ca, bundle, certificates: Vec::new(), chosen: None }
    }

    fn sign(
        &self,
        ca: &PrivateKey,
        (key, grant): (&PublicKey, &PersonGrant),
        order: Order,
        signed_at: SystemTime,
    ) -> Certificate {
        let mut extensions = vec![(ORDER_EXTENSION, order.to_string())];
        let stamps = self.bundle.revocation_stamps(&grant.name);
        extensions.extend(stamps.map(|it| (EPOCH_EXTENSION, it)));
        let serial = self.certificates.len() as u64;
        let valid = Validity::starting(signed_at, 12 * HOUR);
        person_certificate_with(extensions, ca, key, grant, "c", serial, valid).unwrap()
    }

    fn draw(random: &mut StdRng) -> History {
        let mut history = History::new();
        let keys = [(); 2].map(|()| new_key("").unwrap().public_key().clone());
        for step in 0..10 {
            // The clocks of the copies differ by up to a day, so some certificates have expired.
            let clock = now() - random.random_range(0..24) * HOUR;
            let mut unrevoked = history.certificates.clone();
            unrevoked.retain(|it| history.bundle.revokes_holder(it).is_none());
            let new = match (random.random_range(0..8), unrevoked.choose(random)) {
                (0, Some(_)) => {
                    let name = Revocation::Name(RevokedName::new("bob", step + 1));
                    history.bundle.revocations.push(name);
                    history.chosen = None;
                    continue;
                }
                (1, Some(old)) => {
                    let serial = Revocation::Serial(CaRole::Operator, old.serial());
                    history.bundle.revocations.push(serial);
                    continue;
                }
                // A job renews any earlier certificate, because it has not seen the later ones.
                (2..5, Some(old)) => {
                    let key = PublicKey::from(old.public_key().clone());
                    let grant = PersonGrant::of(old, "c").unwrap();
                    history.sign(&history.ca, (&key, &grant), Order::renewed(old), clock)
                }
                _ => {
                    let grant = grant("bob", ROLES.choose(random).unwrap());
                    let key = keys.choose(random).unwrap();
                    let order = Order::chosen(clock, history.chosen.as_ref()).unwrap();
                    let new = history.sign(&history.ca, (key, &grant), order, clock);
                    history.chosen.insert(new).clone()
                }
            };
            history.certificates.push(new);
        }
        history
    }

    fn merged<'a>(&self, certificates: impl IntoIterator<Item = &'a Certificate>) -> Record {
        let mut record = Record::default();
        for certificate in certificates {
            record.merge(&self.bundle, &certificate_line(certificate));
        }
        record
    }

    /// Returns everything that commands derive from a record.
    fn derived(&self, record: &Record) -> (Option<Certificate>, Vec<Certificate>) {
        let current = record.current(&self.bundle, now()).into_iter();
        (record.newest(&self.bundle, &bob()).cloned(), current.map(|(_, it)| it.clone()).collect())
    }
}

fn grant(name: &str, role: &str) -> PersonGrant {
    let rights = role.parse().unwrap();
    PersonGrant { name: name.to_owned(), rights, source_addresses: None, force_command: None }
}

#[test]
fn the_last_choice_decides_whatever_the_clocks_say_and_whoever_renews() {
    for seed in 0..SEEDS {
        let history = History::draw(&mut StdRng::seed_from_u64(seed));
        let record = history.merged(&history.certificates);
        let newest = record.newest(&history.bundle, &bob()).unwrap();
        let is_revoked = history.bundle.revokes_holder(newest).is_some();
        assert_eq!(is_revoked, history.chosen.is_none(), "seed {seed}");
        assert!(history.chosen.iter().all(|it| grant_the_same(it, newest)), "seed {seed}");
    }
}

#[test]
fn the_order_of_merges_and_of_pruning_does_not_matter() {
    for seed in 0..SEEDS {
        let random = &mut StdRng::seed_from_u64(seed);
        let history = History::draw(random);
        let bundle = &history.bundle;
        let whole = history.merged(&history.certificates);
        let mut shuffled = history.certificates.clone();
        shuffled.shuffle(random);
        assert_eq!(history.merged(&shuffled), whole, "seed {seed}");

        // Each part passes through another copy and through a host.
        let mut record = Record::default();
        for part in shuffled.chunks(random.random_range(1..6)) {
            record.merge(bundle, &history.merged(part).lines_for_hosts(bundle, now()).join("\n"));
            record.prune(bundle, now());
        }
        let (newest, current) = history.derived(&record);
        let (expected_newest, expected_current) = history.derived(&whole);
        assert_eq!(current, expected_current, "seed {seed}");
        if history.chosen.is_some() {
            assert_eq!(newest, expected_newest, "seed {seed}");
        } else {
            assert!(newest.iter().all(|it| bundle.revokes_holder(it).is_some()), "seed {seed}");
        }
    }
}

#[test]
fn nothing_that_a_host_can_make_up_changes_who_has_access() {
    for seed in 0..SEEDS {
        let random = &mut StdRng::seed_from_u64(seed);
        let history = History::draw(random);
        let mut record = history.merged(&history.certificates);
        record.prune(&history.bundle, now());
        let before = history.derived(&record);

        let own = new_key("").unwrap();
        let latest = Order { chosen_at: u64::MAX, renewals: u64::MAX };
        let mut lines = vec!["not a certificate".to_owned()];
        for name in ["bob", "mallory"] {
            for ca in [&own, &history.stolen_ca, &history.peer_ca] {
                let forged = (own.public_key(), &grant(name, "admin"));
                lines.push(certificate_line(&history.sign(ca, forged, latest, now())));
            }
        }
        for genuine in &history.certificates {
            // Repeat an old certificate with another comment, and with one changed bit.
            lines.push(format!("{} another comment", bare_line(genuine).unwrap()));
            let mut bytes = genuine.to_bytes().unwrap();
            let at = random.random_range(0..bytes.len());
            bytes[at] ^= 1 << random.random_range(0..8);
            lines.extend(Certificate::from_bytes(&bytes).ok().and_then(|it| bare_line(&it)));
        }
        lines.shuffle(random);
        record.merge(&history.bundle, &lines.join("\n"));
        assert_eq!(history.derived(&record), before, "seed {seed}");
    }
}

#[test]
fn a_new_choice_follows_any_planted_certificate_or_is_refused() {
    let history = History::new();
    let key = new_key("").unwrap();
    let terms = (key.public_key(), &grant("bob", "admin"));
    for chosen_at in [0, u64::MAX / 2, u64::MAX - 1, u64::MAX] {
        let order = Order { chosen_at, renewals: u64::MAX };
        let planted = history.sign(&history.stolen_ca, terms, order, now());
        match Order::chosen(now(), Some(&planted)) {
            Some(new) => assert!(new > order, "{new} after {order}"),
            None => assert_eq!(chosen_at, u64::MAX),
        }
    }
}

#[test]
fn a_year_of_daily_renewals_leaves_a_record_that_fits_ten_thousand_times() {
    let history = History::new();
    let key = new_key("").unwrap();
    let grant = grant("application-10000", "write:application-10000/");
    let mut record = Record::default();
    let mut order = Order::chosen(now(), None).unwrap();
    for day in 0..365 {
        let today = now() + day * 24 * HOUR;
        let mut new = Vec::new();
        // The previous certificate has not expired yet when it is renewed.
        for signed_at in [today - HOUR, today] {
            new.push(history.sign(&history.ca, (key.public_key(), &grant), order, signed_at));
            order = Order::renewed(&new[new.len() - 1]);
        }
        new.into_iter().for_each(|it| record.add("c", it));
        let bytes = record.clone().lines_for_hosts(&history.bundle, today).join("\n").len();
        assert!(10_000 * bytes < 16 << 20, "{bytes} bytes on day {day}");
        record.prune(&history.bundle, today);
        assert_eq!(record.all().count(), 2, "day {day}");
    }
}
