//! Released messages, commands and arguments keep their bytes and their meaning.

use bytes::Bytes;
use paxos_ssh::internal::wire as today;
use paxos_ssh::node::state::event::RequestError;
use paxos_ssh::store::command::{Command, Condition, Operation, Outcome, SessionId};
use paxos_ssh::wire::command::{decode_command, encode_command};
use paxos_ssh::wire::failure::{Code, Failure};
use paxos_ssh::wire::member_call::MemberMessage;
use paxos_ssh::wire::peer::condition::{Report, decode_report, encode_report};
use paxos_ssh::wire::peer::sites::SiteMessage;
use paxos_ssh::wire::peer::{PeerMessage, body, decode_peer, encode_peer};
use paxos_ssh::wire::store_call::{StoreAnswer, StoreCall};
use paxos_ssh::wire::{DecodeError, request, rpc};
use std::time::Duration;

#[test]
fn reports_keep_their_own_codec() {
    let layouts: [(Report, &[u8]); 3] = [
        (
            Report::Condition(Default::default()),
            b"\x01\x52\x9b\0\xc0\xc0\xc0\xc2\xc0\x90\xc2\xc2\xc2\xc0",
        ),
        (Report::Padding(3), b"\x01\x53\x03\0\0\0"),
        (Report::Sites(SiteMessage::Probe(7)), b"\x01\x55\x07"),
    ];
    for (report, layout) in layouts {
        let bytes = encode_report(&report);
        assert_eq!(bytes, layout);
        assert_eq!(decode_report(&bytes), Ok(report));
        let unknown = DecodeError::Kind { what: "message", found: layout[1] };
        assert_eq!(body::decode_peer(&bytes), Err(unknown));
    }
}

#[test]
fn messages_between_nodes_are_read_back() {
    let (nonce, session) = (5, SessionId(2));
    let outcomes = vec![(1, Outcome::Put { revision: 7 }), (2, Outcome::NotFound)];
    for message in [
        PeerMessage::Call(StoreCall::AskOutcomes { nonce, session, sequences: vec![1, 2] }),
        PeerMessage::Answer(StoreAnswer::Outcomes { nonce, session, outcomes }),
        PeerMessage::Members(MemberMessage::BecomeVoter),
    ] {
        let bytes = encode_peer(&message);
        assert_eq!(decode_peer(&bytes), Ok(message));
        assert!(decode_report(&bytes).is_err());
    }
}

#[test]
fn no_space_is_one_string() {
    let released = RequestError::NoSpace("full; nothing was written; delete keys".to_owned());
    let (message, hint) = ("full; nothing was written".to_owned(), Some("delete keys".to_owned()));
    let today = paxos_ssh::internal::node::RequestError::NoSpace { message, hint };
    assert_eq!(today, released.clone().into());
    assert_eq!(released, today.into());
}

#[test]
fn a_command_is_read_back() {
    let command = Command {
        session: SessionId(1),
        sequence: 3,
        acknowledged_below: 2,
        principal: "alice".to_owned(),
        request_id: Some("id".to_owned()),
        operation: Operation::Delete { key: "k".into(), condition: Condition::Revision(4) },
    };
    let bytes = encode_command(&command);
    assert_eq!(today::decode_command(&bytes), Ok(command.clone().into()));
    assert_eq!(decode_command(&bytes), Ok(command));
}

#[test]
fn calls_and_answers_are_read_back() {
    let call = rpc::Call::put("k".into(), "v".into());
    let (request, mut out) =
        (rpc::Request { id: 7, timeout: Duration::from_secs(1), call }, vec![]);
    rpc::encode_request(&request, &mut out);
    assert_eq!(rpc::decode_request(&Bytes::from(out)), Ok(request));
    for answer in [Ok(rpc::Reply::Written { revision: 3 }), Err(Failure::usage("what", "hint"))] {
        let mut out = Vec::new();
        rpc::encode_answer(7, answer.as_ref(), &mut out);
        assert_eq!(rpc::decode_answer(&Bytes::from(out)), Ok((7, answer)));
    }
}

#[test]
fn arguments_are_parsed_and_spelled() {
    let parse = |line: &str| request::parse_command(format!("paxos {line}").as_bytes());
    for line in [
        "put k - --if-absent --request-id a",
        "get k --raw --consistency local",
        "delete k --if-value '-o json'",
        "list /a --after /a/b --limit 3 --keys-only",
        "members remove node4 --timeout 1m30s -o json",
        "snapshot save",
        "trace 8",
    ] {
        let request = parse(line).unwrap();
        assert!(line.starts_with(request.verb.name()), "{line}");
        assert_eq!(request::parse(&request.to_words()), Ok(request), "{line}");
    }
    let large = format!("put k {}", "v".repeat((1 << 20) + 1));
    assert_eq!(parse(&large).unwrap_err().0.code, Code::TooLarge);
    assert_eq!(parse("lease list").unwrap_err().0.code, Code::Usage, "it is newer than the type");
    let line = request::parse_batch_line(b"@a get k", request::TIMEOUT_DEFAULT).unwrap();
    assert_eq!((line.id.as_deref(), line.request.ok()), (Some("a"), parse("get k").ok()));
}
