//! Tests the messages with which a node that stores no data queries a node that does: their
//! encoding must not change, and no input may cause a panic. The round-trip tests are in
//! `src/server/formats/properties`.
//!
//! An encoding is one byte for the format version (1), one byte for the kind of message, and then
//! the fields in MessagePack.

use bytes::Bytes;
use paxos_ssh_core::codec::DecodeError;
use paxos_ssh_core::internal::outcome_code;
use paxos_ssh_core::paxos::ballot::{Ballot, Incarnation, ProposalNumber, Slot, VoterGeneration};
use paxos_ssh_core::paxos::message::{Message, Statement};
use paxos_ssh_core::paxos::rollback::HighestPledge;
use paxos_ssh_core::store::command::SessionId;
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_server::formats::peer::envelope::{PeerMessage, decode_peer, encode_peer};
use paxos_ssh_server::formats::peer::store_call::{Query, SEQUENCES_MAX, StoreAnswer, StoreCall};
use proptest::collection::vec;
use proptest::prelude::*;
use std::time::Duration;

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn no_input_panics(kind in 30u8..90, noise in vec(any::<u8>(), 0..200)) {
        let mut input = vec![1, kind];
        input.extend(noise);
        decode_peer(&Bytes::from(input)).ok();
    }
}

fn hex(message: &PeerMessage) -> String {
    encode_peer(message).iter().map(|byte| format!("{byte:02x}")).collect()
}

#[test]
fn encodings_never_change() {
    let nonce = 0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10;
    let session = SessionId(7);
    let request = StoreCall::AskOutcomes { nonce, session, sequences: vec![3, 4] };
    assert_eq!(
        hex(&PeerMessage::Call(request)),
        "012094cf0102030405060708cf090a0b0c0d0e0f1007920304"
    );
    let read = StoreCall::Read {
        token: 5,
        page: 2,
        linearizable: true,
        patience: Duration::from_micros(9),
        query: Query::Get { key: Bytes::from_static(b"k") },
    };
    assert_eq!(hex(&PeerMessage::Call(read)), "0121990502c309c4016bc400c000c2");
    assert_eq!(hex(&PeerMessage::Call(StoreCall::Leave { token: 5 })), "012205");
    assert_eq!(hex(&PeerMessage::Call(StoreCall::Keep { token: 5 })), "012605");
    let outcomes = vec![(3, outcome_code(Outcome::Written { revision: 8 }))];
    let response = StoreAnswer::Outcomes { nonce, session, outcomes };
    assert_eq!(
        hex(&PeerMessage::Answer(response)),
        "012394cf0102030405060708cf090a0b0c0d0e0f1007919203920208"
    );
    let unreadable = StoreAnswer::Unreadable { token: 5, page: 2, busy: true, why: "no".into() };
    assert_eq!(hex(&PeerMessage::Answer(unreadable)), "0125940502c3a26e6f");
    let ballot = Ballot { number: ProposalNumber::from_raw(101), incarnation: Incarnation(9) };
    let pledge = HighestPledge { generation: VoterGeneration(8), ballot, last: Slot(300) };
    assert_eq!(hex(&PeerMessage::RollbackCheck(pledge)), "01309308926509cd012c");
}

#[test]
fn an_unknown_version_or_kind_and_a_short_input_are_rejected() {
    let error = |input: &'static [u8]| decode_peer(&Bytes::from_static(input)).unwrap_err();
    assert!(matches!(error(&[2, 32, 0x90]), DecodeError::Version { found: 2, .. }));
    assert!(matches!(error(&[1, 31, 0x90]), DecodeError::Kind { found: 31, .. }));
    assert!(matches!(error(&[1]), DecodeError::Short { .. }));
}

#[test]
fn paxos_messages_round_trip_through_the_same_codec() {
    let request_pre_votes =
        PeerMessage::Paxos(Message::Statement(Statement::PreVoteRequest { round: 4 }));
    assert_eq!(decode_peer(&encode_peer(&request_pre_votes)), Ok(request_pre_votes));
}

#[test]
fn a_request_for_too_many_outcomes_is_rejected() {
    let request = |count: usize| {
        let sequences = vec![7; count];
        PeerMessage::Call(StoreCall::AskOutcomes { nonce: 1, session: SessionId(7), sequences })
    };
    let largest = request(SEQUENCES_MAX);
    assert_eq!(decode_peer(&encode_peer(&largest)), Ok(largest));
    let error = decode_peer(&encode_peer(&request(SEQUENCES_MAX + 1)));
    assert!(matches!(error, Err(DecodeError::Malformed { .. })), "{error:?}");
}
