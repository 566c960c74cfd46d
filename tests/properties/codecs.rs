//! Property tests of the encodings that the unit tests in `src/interface/wire` do not cover: the
//! genesis (the initial membership of a cluster), the `Hello` handshake, error messages,
//! permissions, address lists and timeouts.

use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::*;
use paxos_ssh_core::paxos::configuration::*;
use paxos_ssh_core::paxos::quorum::QuorumSystem;
use paxos_ssh_core::paxos::record::Record;
use paxos_ssh_interface::command::words::request::parse_timeout;
use paxos_ssh_interface::transport::pki::rights::Rights;
use paxos_ssh_interface::transport::pki::source::AddressList;
use paxos_ssh_interface::wire::error::{Code, Failure};
use paxos_ssh_interface::wire::frame::{Hello, decode_hello, encode_hello};
use paxos_ssh_server::formats::log::genesis::{
    GenesisFile, Restored, decode_genesis, encode_genesis,
};
use paxos_ssh_server::formats::log::record::{decode_record, encode_record};
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

/// Generates strings, including some that have a special meaning in YAML, JSON or shells.
fn text() -> impl Strategy<Value = String> {
    let special =
        ["", "~", "null", "no", "1e3", "0x10", " a", "a: b", "#a", "'", "\"", "\\", "é\u{85}"];
    prop_oneof![
        3 => "\\PC{0,12}",
        1 => prop::sample::select(special.to_vec()).prop_map(str::to_owned),
        1 => "[\\n\\r\\t\\x00-\\x1fa]{0,6}",
    ]
}

prop_compose! {
    /// Generates a valid genesis file with up to six members.
    fn genesis()(
        cluster in any::<u128>(),
        window in 1u32..=1 << 20,
        members in vec((any::<u64>(), text(), any::<u64>(), any::<(bool, bool, bool)>()), 1..7),
        first_generation in any::<u64>(),
        generation in option::of(any::<u64>()),
        (phase1, phase2) in any::<(u16, u16)>(),
        restored in option::of((any::<u64>(), any::<u64>(), any::<u16>(), text())),
    ) -> GenesisFile {
        let mut nodes = BTreeMap::new();
        for (index, (id, address, voter, roles)) in members.into_iter().enumerate() {
            let (proposes, votes, learns) = roles;
            let roles = Roles {
                proposer: proposes.then(|| ProposerId::new(index as u64).unwrap()),
                acceptor: votes.then_some(VoterGeneration(voter)),
                learner: learns,
            };
            nodes.insert(NodeId(id), Member { name: format!("{address}{index}"), address, roles });
        }
        // The first node has all roles, so that the cluster is valid.
        let proposer = ProposerId::new(99).ok();
        let acceptor = Some(VoterGeneration(first_generation));
        nodes.values_mut().next().unwrap().roles = Roles { proposer, acceptor, learner: true };
        let acceptors = nodes.values().filter(|m| m.roles.acceptor.is_some()).count() as u16;
        // Reduce the random sizes to quorums that intersect.
        let phase1 = 1 + phase1 % acceptors;
        let phase2_min = acceptors - phase1 + 1;
        let phase2 = phase2_min + phase2 % (acceptors - phase2_min + 1);
        let quorums = QuorumSystem::flexible(acceptors, phase1, phase2);
        let configuration = Configuration::new(ConfigurationNumber(1), nodes, quorums.unwrap());
        let configuration = configuration.unwrap();
        let genesis = Genesis { cluster: ClusterId(cluster), configuration, window };
        let restored = restored.map(|(slot, time, cluster_version, digest)| {
            Restored { slot: slot.min(u64::MAX - 1), time, cluster_version, digest }
        });
        GenesisFile { genesis, generation: generation.map(VoterGeneration), restored }
    }
}

fn encode_with(write: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    let mut out = Vec::new();
    write(&mut out);
    Bytes::from(out)
}

/// Returns whether `decode` rejects every proper prefix of `encoded`.
fn rejects_every_prefix<T, E>(encoded: &Bytes, decode: impl Fn(&Bytes) -> Result<T, E>) -> bool {
    (0..encoded.len()).all(|end| decode(&encoded.slice(..end)).is_err())
}

/// Returns whether two addresses of the same family share their first `prefix_bits` bits.
fn share_prefix(a: &[u8], b: &[u8], prefix_bits: usize) -> bool {
    (0..prefix_bits).all(|bit| (a[bit / 8] ^ b[bit / 8]) >> (7 - bit % 8) & 1 == 0)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1000))]

    #[test]
    fn a_genesis_file_round_trips(file in genesis()) {
        let text = encode_genesis(&file, None).unwrap();
        prop_assert_eq!(decode_genesis(&text), Ok((file, None)), "{}", text);
    }

    #[test]
    fn a_genesis_record_round_trips_and_is_rejected_if_truncated(file in genesis()) {
        let GenesisFile { genesis, generation, .. } = file;
        let record = Record::Genesis { genesis, generation };
        let encoded = encode_with(|out| encode_record(&record, out));
        prop_assert_eq!(decode_record(&encoded), Ok(record));
        prop_assert!(rejects_every_prefix(&encoded, decode_record));
    }

    #[test]
    fn a_hello_round_trips_and_is_rejected_if_truncated(
        protocol in any::<(u16, u16)>(), cluster in text(), node: u64, software in text(),
    ) {
        let hello = Hello { protocol, cluster, node, software };
        let encoded = encode_hello(&hello);
        prop_assert!(rejects_every_prefix(&encoded, |part| decode_hello(part)));
        prop_assert_eq!(decode_hello(&encoded), Ok(hello));
    }

    #[test]
    fn a_failure_is_parsed_after_any_earlier_output(
        before in text(), code in prop::sample::select(Code::GENERAL.to_vec()),
        message in "\\PC{0,20}", hint in "[!-~]{1,20}",
    ) {
        let failure = Failure::new(code, message, hint);
        let stderr = format!("{before}\n{}", failure.to_text());
        prop_assert_eq!(Failure::from_text(&stderr), Some(failure));
    }

    #[test]
    fn permissions_round_trip_and_cover_exactly_their_prefixes(
        grants in vec(("(admin|read|write)", option::of("[a-z/:]{1,6}")), 1..4),
        key in "[a-z/:]{1,8}",
    ) {
        let permissions: Vec<String> = grants.iter().map(|(level, prefix)| match prefix {
            Some(prefix) if level != "admin" => format!("{level}:{prefix}"),
            _ => level.clone(),
        }).collect();
        let rights: Rights = permissions.join(",").parse().unwrap();
        prop_assert_eq!(&rights.to_string().parse::<Rights>().unwrap(), &rights);
        // The model: whether a permission of one of these levels covers the key. `read:/a` covers
        // `/a` and `/a/b`, but not `/ab`. `read:/a/` does not cover `/a`.
        let covers = |levels: &[&str]| permissions.iter().any(|permission| {
            let (level, prefix) = permission.split_once(':').unwrap_or((permission, ""));
            let prefix = prefix.strip_suffix('/').unwrap_or(prefix);
            let is_under_prefix = key.strip_prefix(prefix).is_some_and(|rest| {
                rest.starts_with('/') || (rest.is_empty() && !permission.ends_with('/'))
            });
            levels.contains(&level) && (!permission.contains(':') || is_under_prefix)
        });
        prop_assert_eq!(rights.admin(), permissions.contains(&"admin".to_owned()));
        prop_assert_eq!(rights.may_write(key.as_bytes()), covers(&["admin", "write"]));
        prop_assert_eq!(rights.may_read(key.as_bytes()), covers(&["admin", "write", "read"]));
    }

    #[test]
    fn a_cidr_block_contains_exactly_the_addresses_with_its_prefix(
        network in any::<[u8; 16]>(), flipped_bit in 0..128usize, prefix_bits in 0..=128usize,
        is_ipv4: bool,
    ) {
        let (bytes, width) = if is_ipv4 { (&network[..4], 32) } else { (&network[..], 128) };
        let (flipped_bit, prefix_bits) = (flipped_bit % width, prefix_bits % (width + 1));
        let mut other = bytes.to_vec();
        other[flipped_bit / 8] ^= 1 << (7 - flipped_bit % 8);
        let address = |bytes: &[u8]| match is_ipv4 {
            true => IpAddr::V4(Ipv4Addr::from(<[u8; 4]>::try_from(bytes).unwrap())),
            false => IpAddr::V6(Ipv6Addr::from(<[u8; 16]>::try_from(bytes).unwrap())),
        };
        let (network, neighbour) = (address(bytes), address(&other));
        // Skip IPv4-mapped IPv6 addresses, because they are matched as IPv4 addresses.
        prop_assume!(network.to_canonical() == network && neighbour.to_canonical() == neighbour);
        let list: AddressList = format!("{network}/{prefix_bits}").parse().unwrap();
        prop_assert!(list.contains(network));
        prop_assert_eq!(list.contains(neighbour), share_prefix(bytes, &other, prefix_bits));
    }

    #[test]
    fn timeouts_round_trip(nanos in 1..=3_600_000_000_000u64) {
        let timeout = Duration::from_nanos(nanos);
        let text_form = humantime::format_duration(timeout).to_string();
        prop_assert_eq!(parse_timeout(text_form.as_bytes()), Ok(timeout));
        let text_form = format!("{nanos}ns");
        prop_assert_eq!(parse_timeout(text_form.as_bytes()), Ok(timeout));
    }
}
