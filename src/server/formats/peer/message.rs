//! The encoding of Paxos messages, as bodies of `FrameKind::Message` frames.
//!
//! Each `Wire*` struct holds the fields of one message, in the listed order. The fields themselves
//! are documented on `Pledge` and `Statement` in `paxos::message`. A *pledge* is a promise or a
//! vote, which must be durable before it is sent. A *statement* is any other message.

use crate::formats::log::entry::{WireBallot, WireEntry, WireVote};
use bytes::Bytes;
use paxos_ssh_core::codec::flat::{self, Flat, flat_struct};
use paxos_ssh_core::codec::{DecodeError, decode, encode, split};
use paxos_ssh_core::paxos::ballot::{Ballot, Incarnation, NodeId, Slot, VoterGeneration};
use paxos_ssh_core::paxos::configuration::ConfigurationNumber;
use paxos_ssh_core::paxos::message::{
    DiskHealth, Entry, Message, Payload, Pledge, StateReport, Statement, Vote,
};
use serde::{Deserialize, Serialize, Serializer};
use std::sync::Arc;

const MESSAGE: &str = "message";
const DISK_HEALTH: &str = "disk health";

/// The format version of messages. There is only one so far.
const MESSAGE_VERSION: u8 = 1;

const PROMISE: u8 = 0;
const ACCEPTED: u8 = 1;
const PREPARE: u8 = 2;
const ACCEPT: u8 = 3;
const REFUSED: u8 = 4;
const CHOSEN: u8 = 5;
const HEARTBEAT: u8 = 6;
const HEARTBEAT_ACK: u8 = 7;
const PRE_VOTE_REQUEST: u8 = 8;
const PRE_VOTE_RESPONSE: u8 = 9;
const TRANSFER_LEADERSHIP: u8 = 10;
const FORWARD: u8 = 11;
const READ_INDEX_REQUEST: u8 = 12;
const READ_INDEX: u8 = 13;
const FETCH: u8 = 14;
const FETCHED: u8 = 15;
const REQUEST_TRANSFER: u8 = 16;
const STATE_REQUEST: u8 = 17;
const STATE_REPORT: u8 = 18;

const HEALTHY: u8 = 0;
const STALLED: u8 = 1;
const FULL: u8 = 2;

/// An estimate of the encoded size of the fixed fields in a message or an entry. The encoder
/// reserves this much for the message and for each entry, so that it does not have to reallocate
/// its buffer.
const OVERHEAD_BYTES: usize = 64;

type WireEntries<'a> = Vec<WireEntry<'a>>;

/// Fields: `ballot`, `generation`, `first_unchosen`, `votes`, `part`, `parts`.
#[derive(Deserialize)]
struct WirePromise<'a>(WireBallot, u64, u64, #[serde(borrow)] Vec<WireVote<'a>>, u32, u32);

/// Fields: `ballot`, `configuration`, `first`, `entries`, `chosen`.
#[derive(Deserialize)]
struct WireAccept<'a>(WireBallot, u64, u64, #[serde(borrow)] WireEntries<'a>, u64);
flat_struct!(WireAccept<'a>: 0 1 2 3 4);

/// Fields: `ballot`, `generation`, `first`, `last`.
#[derive(Deserialize)]
struct WireAccepted(WireBallot, u64, u64, u64);
flat_struct!(WireAccepted: 0 1 2 3);

/// Fields: `ballot`, `round`, `chosen`, `configuration`.
#[derive(Deserialize)]
struct WireHeartbeat(WireBallot, u64, u64, u64);
flat_struct!(WireHeartbeat: 0 1 2 3);

/// Fields: `origin`, `token`, `index`.
#[derive(Deserialize)]
struct WireReadIndex(u64, u64, u64);
flat_struct!(WireReadIndex: 0 1 2);

/// Fields: `first`, `entries`, `chosen`, `truncation_point`, `more`.
#[derive(Deserialize)]
struct WireFetched<'a>(u64, #[serde(borrow)] WireEntries<'a>, u64, u64, bool);

/// Fields: `commands`, `hops`.
#[derive(Deserialize)]
struct WireForward<'a>(#[serde(borrow)] Vec<&'a [u8]>, u8);
flat_struct!(WireForward<'a>: 0 1);

/// Fields: `ballot`, `round`, `generation`, `promised`, `hears`, `disk`, `chosen`.
#[derive(Deserialize)]
struct WireHeartbeatAck(WireBallot, u64, Option<u64>, WireBallot, Option<WireBallot>, u8, u64);
flat_struct!(WireHeartbeatAck: 0 1 2 3 4 5 6);

/// A `PreVoteAnswer`. Fields: `round`, `generation`, `promised`, `hears`, `chosen`.
#[derive(Serialize, Deserialize)]
struct WirePreVoteResponse(u64, Option<u64>, WireBallot, Option<WireBallot>, u64);

/// Fields: `incarnation`, `seal`, `first`.
#[derive(Serialize, Deserialize)]
struct WireStateRequest(u64, Option<WireBallot>, u64);

/// Fields: `incarnation`, `seal`, `first`, `generation`, `promised`, `chosen`, `votes`, `last`.
#[derive(Serialize, Deserialize)]
struct WireStateReport<'a>(
    u64,
    Option<WireBallot>,
    u64,
    Option<u64>,
    WireBallot,
    u64,
    #[serde(borrow)] Vec<WireVote<'a>>,
    u64,
);

/// A list that is serialised item by item, without building a list of wire types first.
struct List<'a, T>(&'a [T]);

impl Serialize for List<'_, Arc<Entry<Bytes>>> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.iter().map(|entry| WireEntry::from(&**entry)))
    }
}

impl Serialize for List<'_, Vote<Bytes>> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.iter().map(WireVote::from))
    }
}

/// Encodes a message as the body of a frame.
pub fn encode_message(message: &Message<Bytes>) -> Bytes {
    let mut out = Vec::with_capacity(OVERHEAD_BYTES + payload_bytes(message));
    match message {
        Message::Pledge(pledge) => encode_pledge(pledge, &mut out),
        Message::Statement(statement) => encode_statement(statement, &mut out),
    }
    Bytes::from(out)
}

/// Decodes a message. The commands in the result are slices of `input`, and are not copied.
///
/// # Errors
/// Fails if the input is not a valid message of a known version.
pub fn decode_message(input: &Bytes) -> Result<Message<Bytes>, DecodeError> {
    let (kind, fields) = split(MESSAGE, MESSAGE_VERSION, input)?;
    match kind {
        PROMISE | ACCEPTED => decode_pledge(kind, fields, input).map(Message::Pledge),
        PREPARE..=STATE_REPORT => decode_statement(kind, fields, input).map(Message::Statement),
        found => Err(DecodeError::Kind { what: MESSAGE, found }),
    }
}

fn wire(ballot: &Ballot) -> WireBallot {
    WireBallot::from(*ballot)
}

fn encode_pledge(pledge: &Pledge<Bytes>, out: &mut Vec<u8>) {
    let mut put = Writer(out);
    match pledge {
        Pledge::Promise { ballot, generation, first_unchosen, votes, part, parts } => {
            let fields = (wire(ballot), generation.0, first_unchosen.0, List(votes), part, parts);
            put.fields(PROMISE, &fields);
        }
        Pledge::Accepted { ballot, generation, first, last } => {
            put.flat(ACCEPTED, &WireAccepted(wire(ballot), generation.0, first.0, last.0));
        }
    }
}

fn encode_statement(statement: &Statement<Bytes>, out: &mut Vec<u8>) {
    let mut put = Writer(out);
    match statement {
        Statement::Prepare { ballot, configuration, first } => {
            put.fields(PREPARE, &(wire(ballot), configuration.0, first.0));
        }
        Statement::Accept { ballot, configuration, first, entries, chosen } => {
            let entries = entries.iter().map(|entry| WireEntry::from(&**entry)).collect();
            let fields = WireAccept(wire(ballot), configuration.0, first.0, entries, chosen.0);
            put.flat(ACCEPT, &fields);
        }
        Statement::Refused { ballot, promised, hears } => {
            put.fields(REFUSED, &(wire(ballot), wire(promised), hears.as_ref().map(wire)));
        }
        Statement::Chosen { ballot, chosen } => put.fields(CHOSEN, &(wire(ballot), chosen.0)),
        Statement::Heartbeat { ballot, round, chosen, configuration } => {
            put.flat(HEARTBEAT, &WireHeartbeat(wire(ballot), *round, chosen.0, configuration.0));
        }
        Statement::HeartbeatAck { ballot, round, generation, promised, hears, disk, chosen } => {
            let fields = WireHeartbeatAck(
                wire(ballot),
                *round,
                generation.map(|generation| generation.0),
                wire(promised),
                hears.as_ref().map(wire),
                disk_kind(*disk),
                chosen.0,
            );
            put.flat(HEARTBEAT_ACK, &fields);
        }
        Statement::PreVoteRequest { round } => put.fields(PRE_VOTE_REQUEST, round),
        Statement::PreVoteAnswer { round, generation, promised, hears, chosen } => {
            let generation = generation.map(|generation| generation.0);
            let hears = hears.as_ref().map(wire);
            let fields = WirePreVoteResponse(*round, generation, wire(promised), hears, chosen.0);
            put.fields(PRE_VOTE_RESPONSE, &fields);
        }
        Statement::TransferLeadership { ballot } => put.fields(TRANSFER_LEADERSHIP, &wire(ballot)),
        Statement::RequestTransfer { to } => put.fields(REQUEST_TRANSFER, &to.map(|to| to.0)),
        Statement::Forward { commands, hops } => {
            put.flat(FORWARD, &WireForward(commands.iter().map(|it| &it[..]).collect(), *hops));
        }
        Statement::ReadIndexRequest { origin, token, hops } => {
            put.fields(READ_INDEX_REQUEST, &(origin.0, token, hops));
        }
        Statement::ReadIndex { origin, token, index } => {
            put.flat(READ_INDEX, &WireReadIndex(origin.0, *token, index.0));
        }
        Statement::Fetch { first } => put.fields(FETCH, &first.0),
        Statement::Fetched { first, entries, chosen, truncation_point, more } => {
            put.fields(FETCHED, &(first.0, List(entries), chosen.0, truncation_point.0, more));
        }
        Statement::StateRequest { incarnation, seal, first } => {
            let request = WireStateRequest(incarnation.0, seal.as_ref().map(wire), first.0);
            put.fields(STATE_REQUEST, &request);
        }
        Statement::StateReport(report) => put.fields(STATE_REPORT, &WireStateReport::of(report)),
    }
}

/// Appends a message, either with the fast codec (`flat`) or with serde (`fields`).
struct Writer<'a>(&'a mut Vec<u8>);

impl Writer<'_> {
    fn flat<'a>(&mut self, kind: u8, fields: &impl Flat<'a>) {
        flat::encode(MESSAGE_VERSION, kind, fields, self.0);
    }

    fn fields(&mut self, kind: u8, fields: &impl Serialize) {
        encode(MESSAGE_VERSION, kind, fields, self.0);
    }
}

fn decode_pledge(kind: u8, fields: &[u8], input: &Bytes) -> Result<Pledge<Bytes>, DecodeError> {
    if kind == PROMISE {
        let WirePromise(ballot, generation, first_unchosen, votes, part, parts) = read(fields)?;
        let votes = votes.into_iter().map(|vote| vote.check(input));
        return Ok(Pledge::Promise {
            ballot: ballot.into(),
            generation: VoterGeneration(generation),
            first_unchosen: Slot(first_unchosen),
            votes: votes.collect::<Result<_, _>>()?,
            part,
            parts,
        });
    }
    let WireAccepted(ballot, generation, first, last) = flat::decode(MESSAGE, fields)?;
    Ok(Pledge::Accepted {
        ballot: ballot.into(),
        generation: VoterGeneration(generation),
        first: Slot(first),
        last: Slot(last),
    })
}

fn decode_statement(
    kind: u8,
    fields: &[u8],
    input: &Bytes,
) -> Result<Statement<Bytes>, DecodeError> {
    Ok(match kind {
        PREPARE => {
            let (ballot, configuration, first): (WireBallot, u64, u64) = read(fields)?;
            let configuration = ConfigurationNumber(configuration);
            Statement::Prepare { ballot: ballot.into(), configuration, first: Slot(first) }
        }
        ACCEPT => flat::decode::<WireAccept<'_>>(MESSAGE, fields)?.check(input)?,
        REFUSED => {
            let (ballot, promised, hears): (WireBallot, WireBallot, Option<WireBallot>) =
                read(fields)?;
            let hears = hears.map(Ballot::from);
            Statement::Refused { ballot: ballot.into(), promised: promised.into(), hears }
        }
        CHOSEN => {
            let (ballot, chosen): (WireBallot, u64) = read(fields)?;
            Statement::Chosen { ballot: ballot.into(), chosen: Slot(chosen) }
        }
        HEARTBEAT => flat::decode::<WireHeartbeat>(MESSAGE, fields)?.statement(),
        HEARTBEAT_ACK => flat::decode::<WireHeartbeatAck>(MESSAGE, fields)?.check()?,
        PRE_VOTE_REQUEST => Statement::PreVoteRequest { round: read(fields)? },
        PRE_VOTE_RESPONSE => {
            let WirePreVoteResponse(round, generation, promised, hears, chosen) = read(fields)?;
            Statement::PreVoteAnswer {
                round,
                generation: generation.map(VoterGeneration),
                promised: promised.into(),
                hears: hears.map(Ballot::from),
                chosen: Slot(chosen),
            }
        }
        TRANSFER_LEADERSHIP => {
            Statement::TransferLeadership { ballot: read::<WireBallot>(fields)?.into() }
        }
        REQUEST_TRANSFER => {
            Statement::RequestTransfer { to: read::<Option<u64>>(fields)?.map(NodeId) }
        }
        FORWARD => {
            let WireForward(commands, hops) = flat::decode(MESSAGE, fields)?;
            let commands =
                commands.into_iter().map(|command| paxos_ssh_core::codec::share(input, command));
            Statement::Forward { commands: commands.collect(), hops }
        }
        READ_INDEX_REQUEST => {
            let (origin, token, hops) = read(fields)?;
            Statement::ReadIndexRequest { origin: NodeId(origin), token, hops }
        }
        READ_INDEX => {
            let WireReadIndex(origin, token, index) = flat::decode(MESSAGE, fields)?;
            Statement::ReadIndex { origin: NodeId(origin), token, index: Slot(index) }
        }
        FETCH => Statement::Fetch { first: Slot(read(fields)?) },
        FETCHED => {
            let WireFetched(first, entries, chosen, truncation_point, more) = read(fields)?;
            let entries = checked(entries, input)?;
            let first = Slot(first);
            let chosen = Slot(chosen);
            let truncation_point = Slot(truncation_point);
            Statement::Fetched { first, entries, chosen, truncation_point, more }
        }
        STATE_REQUEST => read::<WireStateRequest>(fields)?.statement(),
        STATE_REPORT => read::<WireStateReport<'_>>(fields)?.check(input)?,
        found => return Err(DecodeError::Kind { what: MESSAGE, found }),
    })
}

fn read<'a, T: Deserialize<'a>>(fields: &'a [u8]) -> Result<T, DecodeError> {
    decode(MESSAGE, fields)
}

fn checked(entries: WireEntries<'_>, input: &Bytes) -> Result<Vec<Arc<Entry<Bytes>>>, DecodeError> {
    entries.into_iter().map(|entry| entry.check(input)).collect()
}

pub(super) fn disk_of(kind: u8) -> Result<DiskHealth, DecodeError> {
    match kind {
        HEALTHY => Ok(DiskHealth::Healthy),
        STALLED => Ok(DiskHealth::Stalled),
        FULL => Ok(DiskHealth::Full),
        found => Err(DecodeError::Kind { what: DISK_HEALTH, found }),
    }
}

pub(super) fn disk_kind(disk: DiskHealth) -> u8 {
    match disk {
        DiskHealth::Healthy => HEALTHY,
        DiskHealth::Stalled => STALLED,
        DiskHealth::Full => FULL,
    }
}

impl WireAccept<'_> {
    fn check(self, input: &Bytes) -> Result<Statement<Bytes>, DecodeError> {
        let WireAccept(ballot, configuration, first, entries, chosen) = self;
        Ok(Statement::Accept {
            ballot: ballot.into(),
            configuration: ConfigurationNumber(configuration),
            first: Slot(first),
            entries: checked(entries, input)?,
            chosen: Slot(chosen),
        })
    }
}

impl WireStateRequest {
    fn statement(self) -> Statement<Bytes> {
        let WireStateRequest(incarnation, seal, first) = self;
        Statement::StateRequest {
            incarnation: Incarnation(incarnation),
            seal: seal.map(Ballot::from),
            first: Slot(first),
        }
    }
}

impl<'a> WireStateReport<'a> {
    fn of(report: &'a StateReport<Bytes>) -> WireStateReport<'a> {
        WireStateReport(
            report.incarnation.0,
            report.seal.as_ref().map(wire),
            report.first.0,
            report.generation.map(|generation| generation.0),
            wire(&report.promised),
            report.chosen.0,
            report.votes.iter().map(WireVote::from).collect(),
            report.last.0,
        )
    }

    fn check(self, input: &Bytes) -> Result<Statement<Bytes>, DecodeError> {
        let WireStateReport(incarnation, seal, first, generation, promised, chosen, votes, last) =
            self;
        let votes = votes.into_iter().map(|vote| vote.check(input));
        Ok(Statement::StateReport(Box::new(StateReport {
            incarnation: Incarnation(incarnation),
            seal: seal.map(Ballot::from),
            first: Slot(first),
            generation: generation.map(VoterGeneration),
            promised: promised.into(),
            chosen: Slot(chosen),
            votes: votes.collect::<Result<_, _>>()?,
            last: Slot(last),
        })))
    }
}

impl WireHeartbeat {
    fn statement(self) -> Statement<Bytes> {
        let WireHeartbeat(ballot, round, chosen, configuration) = self;
        let chosen = Slot(chosen);
        let configuration = ConfigurationNumber(configuration);
        Statement::Heartbeat { ballot: ballot.into(), round, chosen, configuration }
    }
}

impl WireHeartbeatAck {
    fn check(self) -> Result<Statement<Bytes>, DecodeError> {
        let WireHeartbeatAck(ballot, round, generation, promised, hears, disk, chosen) = self;
        let disk = disk_of(disk)?;
        Ok(Statement::HeartbeatAck {
            ballot: ballot.into(),
            round,
            generation: generation.map(VoterGeneration),
            promised: promised.into(),
            hears: hears.map(Ballot::from),
            disk,
            chosen: Slot(chosen),
        })
    }
}

/// Estimates the encoded size of the entries or commands in a message.
fn payload_bytes(message: &Message<Bytes>) -> usize {
    let entry_bytes = |entry: &Arc<Entry<Bytes>>| match &entry.payload {
        Payload::Command(command) => OVERHEAD_BYTES + command.len(),
        Payload::Noop | Payload::Configuration(_) | Payload::TruncationPoint(_) => OVERHEAD_BYTES,
    };
    match message {
        Message::Pledge(Pledge::Promise { votes, .. }) => {
            votes.iter().map(|vote| OVERHEAD_BYTES + entry_bytes(&vote.entry)).sum()
        }
        Message::Statement(
            Statement::Accept { entries, .. } | Statement::Fetched { entries, .. },
        ) => entries.iter().map(entry_bytes).sum(),
        Message::Statement(Statement::Forward { commands, .. }) => {
            commands.iter().map(|command| OVERHEAD_BYTES + command.len()).sum()
        }
        _ => 0,
    }
}
