//! Pins the exact encoding of messages, log records and commands, and tests their decoders with
//! malformed input. The round-trip tests are in `src/server/formats/properties`.
//!
//! An encoding is one byte for the format version (1), one byte for the kind of message, and then
//! the fields in MessagePack.

use bytes::Bytes;
use paxos_ssh_core::codec::command::decode_command;
use paxos_ssh_core::paxos::ballot::*;
use paxos_ssh_core::paxos::configuration::*;
use paxos_ssh_core::paxos::message::*;
use paxos_ssh_core::paxos::quorum::QuorumSystem;
use paxos_ssh_core::paxos::record::Record;
use paxos_ssh_core::store::command::{Condition, SessionId};
use paxos_ssh_core::store::operation::{Command, Operation};
use paxos_ssh_server::formats::log::record::{decode_record, encode_record};
use paxos_ssh_server::formats::peer::message::{decode_message, encode_message};
use paxos_ssh_server::internal::node::encode_command;
use proptest::collection::vec;
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::sync::Arc;

/// MessagePack markers. The last two are followed by a 32-bit length.
const ARRAY_OF_ONE: u8 = 0x91;
const ARRAY_32: u8 = 0xdd;
const BINARY_32: u8 = 0xc6;

fn record_bytes(record: &Record<Bytes>) -> Bytes {
    let mut out = Vec::new();
    encode_record(record, &mut out);
    Bytes::from(out)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn arbitrary_bytes_never_panic(kind in 0u8..20, noise in vec(any::<u8>(), 0..200)) {
        let mut input = vec![1, kind];
        input.extend(noise);
        let input = Bytes::from(input);
        let _ = decode_message(&input);
        let _ = decode_record(&input);
        let _ = decode_command(&input);
    }
}

#[test]
fn decoding_does_not_copy_values() {
    let value = Bytes::from(vec![7u8; 1000]);
    let entry = Arc::new(Entry { stamp: ClusterTime(1), payload: Payload::Command(value.clone()) });
    let fetched = Statement::Fetched {
        first: Slot(1),
        entries: vec![entry],
        chosen: Slot(1),
        truncation_point: Slot(1),
        more: false,
    };
    let input = encode_message(&fetched.into());
    let Message::Statement(Statement::Fetched { entries, .. }) = decode_message(&input).unwrap()
    else {
        panic!("the decoded message is not `Fetched`");
    };
    let Payload::Command(decoded) = &entries[0].payload else {
        panic!("the decoded payload is not a command");
    };
    assert_eq!(*decoded, value);
    assert!(input.as_ptr_range().contains(&decoded.as_ptr()), "the value was copied");
}

#[test]
fn deeply_nested_arrays_are_rejected() {
    for kind in 0..16 {
        let mut input = vec![1, kind];
        input.extend(std::iter::repeat_n(ARRAY_OF_ONE, 1 << 20));
        assert!(decode_message(&Bytes::from(input)).is_err());
    }
}

/// The decoder must not allocate memory for a list just because it claims four billion items.
#[test]
fn a_length_beyond_the_input_is_rejected() {
    // The start of a `Fetched` message (kind 15), up to the length of its list of entries.
    let mut input = vec![1, 15, 0x94, 1, ARRAY_32, 0xff, 0xff, 0xff, 0xff];
    assert!(decode_message(&Bytes::from(input.clone())).is_err());
    input[4] = BINARY_32;
    assert!(decode_message(&Bytes::from(input)).is_err());
}

/// Compares every encoding with its expected bytes. Never edit those bytes: a change of encoding
/// needs a new format version.
#[test]
fn encodings_never_change() {
    for (name, encoded, golden) in golden_cases() {
        assert_eq!(hex(&encoded), golden, "{name}");
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn golden_ballot() -> Ballot {
    Ballot {
        number: ProposalNumber::from_raw(101),
        incarnation: Incarnation(0x0102_0304_0506_0708),
    }
}

fn golden_configuration() -> Configuration {
    let roles = Roles {
        proposer: Some(ProposerId::new(7).unwrap()),
        acceptor: Some(VoterGeneration(8)),
        learner: true,
    };
    let member = |name: &str, roles| Member { name: name.into(), address: "h:1".into(), roles };
    let members = BTreeMap::from([
        (NodeId(1), member("a", roles)),
        (NodeId(2), member("b", Roles::default())),
    ]);
    let quorums = QuorumSystem::flexible(1, 1, 1).unwrap();
    Configuration::new(ConfigurationNumber(3), members, quorums).unwrap()
}

/// Returns the name, the actual encoding and the expected encoding (in hex) of each case.
fn golden_cases() -> Vec<(&'static str, Bytes, &'static str)> {
    let ballot = golden_ballot();
    let generation = VoterGeneration(9);
    let entry = |payload| Arc::new(Entry { stamp: ClusterTime(1000), payload });
    let value = || entry(Payload::Command(Bytes::from_static(b"xyz")));
    let vote = || Vote { slot: Slot(5), ballot, entry: value() };
    let every_payload = || {
        vec![
            entry(Payload::Noop),
            value(),
            entry(Payload::Configuration(golden_configuration())),
            entry(Payload::TruncationPoint(Slot(4))),
        ]
    };
    let genesis =
        Genesis { cluster: ClusterId(0x0f0e), configuration: golden_configuration(), window: 256 };
    let record = |record: Record<Bytes>| record_bytes(&record);
    let statement_bytes = |statement: Statement<Bytes>| encode_message(&statement.into());
    let pledge_bytes = |pledge: Pledge<Bytes>| encode_message(&pledge.into());
    let (configuration, slot) = (ConfigurationNumber(3), Slot);
    let command = |operation, request_id: Option<&str>| {
        encode_command(&Command {
            session: SessionId(1),
            sequence: 2,
            acknowledged_below: 300,
            principal: "ann".into(),
            requester: None,
            request_id: request_id.map(str::to_owned),
            operation,
        })
    };
    let put = |condition| Operation::put("k".into(), "v".into(), condition);
    vec![
        (
            "record genesis",
            record(Record::Genesis { genesis, generation: Some(generation) }),
            "01009293c41000000000000000000000000000000f0e9403929601a161a3683a310708c3\
             9602a162a3683a31c0c0c20101cd010009",
        ),
        ("record promised", record(Record::Promised(ballot)), "01019265cf0102030405060708"),
        (
            "record accepted",
            record(Record::Accepted(vote())),
            "010293059265cf0102030405060708940101cd03e8c40378797a",
        ),
        (
            "record learned",
            record(Record::Learned { slot: slot(5), entry: value() }),
            "01039205940101cd03e8c40378797a",
        ),
        ("record chosen", record(Record::Chosen(slot(5))), "010405"),
        ("record truncation point", record(Record::TruncationPoint(slot(300))), "0105cd012c"),
        ("record fenced", record(Record::Fenced), "0106c0"),
        (
            "promise",
            pledge_bytes(Pledge::Promise {
                ballot,
                generation,
                first_unchosen: slot(2),
                votes: vec![vote()],
                part: 0,
                parts: 1,
            }),
            "0100969265cf010203040506070809029193059265cf0102030405060708940101cd03e8\
             c40378797a0001",
        ),
        (
            "accepted",
            pledge_bytes(Pledge::Accepted { ballot, generation, first: slot(1), last: slot(2) }),
            "0101949265cf0102030405060708090102",
        ),
        (
            "prepare",
            statement_bytes(Statement::Prepare { ballot, configuration, first: slot(2) }),
            "0102939265cf01020304050607080302",
        ),
        (
            "accept",
            statement_bytes(Statement::Accept {
                ballot,
                configuration,
                first: slot(2),
                entries: every_payload(),
                chosen: slot(1),
            }),
            "0103959265cf0102030405060708030294940100cd03e8c400940101cd03e8c40378797a\
             940102cd03e8c41b9403929601a161a3683a310708c39602a162a3683a31c0c0c2010194\
             0103cd03e8c4010401",
        ),
        (
            "refused",
            statement_bytes(Statement::Refused { ballot, promised: ballot, hears: None }),
            "0104939265cf01020304050607089265cf0102030405060708c0",
        ),
        (
            "chosen",
            statement_bytes(Statement::Chosen { ballot, chosen: slot(3) }),
            "0105929265cf010203040506070803",
        ),
        (
            "heartbeat",
            statement_bytes(Statement::Heartbeat {
                ballot,
                round: 4,
                chosen: slot(3),
                configuration,
            }),
            "0106949265cf0102030405060708040303",
        ),
        (
            "heartbeat ack",
            statement_bytes(Statement::HeartbeatAck {
                ballot,
                round: 4,
                generation: Some(generation),
                promised: ballot,
                hears: Some(ballot),
                disk: DiskHealth::Full,
                chosen: slot(3),
            }),
            "0107979265cf010203040506070804099265cf01020304050607089265cf010203040506\
             07080203",
        ),
        ("pre-vote request", statement_bytes(Statement::PreVoteRequest { round: 4 }), "010804"),
        (
            "pre-vote response",
            statement_bytes(Statement::PreVoteAnswer {
                round: 4,
                generation: None,
                promised: ballot,
                hears: None,
                chosen: slot(3),
            }),
            "01099504c09265cf0102030405060708c003",
        ),
        (
            "transfer leadership",
            statement_bytes(Statement::TransferLeadership { ballot }),
            "010a9265cf0102030405060708",
        ),
        (
            "forward",
            statement_bytes(Statement::Forward { commands: vec!["abc".into()], hops: 1 }),
            "010b9291c40361626301",
        ),
        (
            "read index request",
            statement_bytes(Statement::ReadIndexRequest { origin: NodeId(2), token: 77, hops: 0 }),
            "010c93024d00",
        ),
        (
            "read index",
            statement_bytes(Statement::ReadIndex { origin: NodeId(2), token: 77, index: slot(6) }),
            "010d93024d06",
        ),
        ("fetch", statement_bytes(Statement::Fetch { first: slot(2) }), "010e02"),
        (
            "fetched",
            statement_bytes(Statement::Fetched {
                first: slot(2),
                entries: vec![value()],
                chosen: slot(3),
                truncation_point: slot(1),
                more: true,
            }),
            "010f950291940101cd03e8c40378797a0301c3",
        ),
        (
            "open session",
            command(Operation::OpenSession { nonce: 0xabcd }, None),
            "010092950102cd012ca3616e6ec0c4100000000000000000000000000000abcd",
        ),
        ("close session", command(Operation::CloseSession, None), "0101950102cd012ca3616e6ec0"),
        (
            "put",
            command(put(Condition::Always), Some("id")),
            "010294950102cd012ca3616e6ea26964c4016bc401769300c40000",
        ),
        (
            "put if absent",
            command(put(Condition::Absent), None),
            "010294950102cd012ca3616e6ec0c4016bc401769301c40000",
        ),
        (
            "put if value",
            command(put(Condition::Value("w".into())), None),
            "010294950102cd012ca3616e6ec0c4016bc401769302c4017700",
        ),
        (
            "delete if revision",
            command(Operation::delete("k".into(), Condition::Revision(400)), None),
            "010393950102cd012ca3616e6ec0c4016b9303c400cd0190",
        ),
        (
            "raise the cluster version",
            command(Operation::RaiseVersion { to: 400 }, None),
            "010492950102cd012ca3616e6ec0cd0190",
        ),
        (
            "publish a trust bundle",
            command(Operation::PublishBundle { epoch: 400, signed: "b".into() }, None),
            "010593950102cd012ca3616e6ec0cd0190c40162",
        ),
    ]
}
