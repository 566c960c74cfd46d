//! Sessions: what makes a command that is proposed twice execute once.
//!
//! A session keeps the outcome of each command until the client acknowledges it, so that a
//! duplicate finds the outcome instead of executing. Outcomes it may no longer keep are therefore
//! refused, never executed: below what was acknowledged, or under a session that is not there. A
//! request id does the same for a retry by hand, which comes under another session, for as long as
//! the table of request ids remembers it. A person may give one id to two different requests, which
//! no client does with its sequence numbers; the second is refused, because the first one's outcome
//! would be a lie about it.
//!
//! Everything ends by rules that all nodes share: sessions by replicated time, and by age when
//! there are too many; request ids by replicated time as well.
//!
//! **Sessions of clients.** A client that writes much names a session of its own in its request
//! ids: see [`ClientSequence`]. Such an id takes no room once the client has acknowledged it.
//!
//! **Request ids and the cluster version.** At cluster version 1 the store drops an id as soon as
//! [`REQUEST_IDS_MAX`] newer ones exist. Under load that takes seconds, and a retry that comes
//! later is executed again. From [`TIMED_IDS_VERSION`] on the store keeps every id for
//! [`REQUEST_ID_KEPT_MIN`], and refuses new ids while [`REQUEST_IDS_FULL`] exist. Programs that
//! know only version 1 run beside newer ones until the version is raised, and their stores have to
//! stay equal: so the rule of version 1 stays, row for row.
//!
//! Rows of version 1 do not say when an id was used. Once the version is raised, these ids count as
//! used at the time of the raise. That keeps them longer than necessary, never shorter, and the
//! slot that raises the version writes one row and not 65,536.

use super::command::{SESSION_WINDOW, SessionId};
use super::digest::operation_digest;
use super::engine::{Engine, ReadEngine, Space};
use super::operation::{Command, Operation};
use super::outcome::Outcome;
use super::outcome::Refusal;
use super::outcome::code::OutcomeCode;
use super::rows::{
    IDS_TIMED_KEY, NamedRequest, Session, decode_number, decode_outcome, decode_pair,
    decode_request_time, encode_outcome, nonce_key, number_key, pair, request_key, session_key,
};
use super::rows::{Meta, SessionCounts};
use super::tenant::Stake;
use super::versions::HISTORY_VERSION;
use super::versions::TENANTS_VERSION;
pub use super::versions::TIMED_IDS_VERSION;
use super::writer::Writer;
use crate::paxos::ballot::{ClusterTime, Slot};
use bytes::Bytes;
use std::ops::Bound;

/// A session that was not used for this long ends, in nanoseconds of replicated time. A client that
/// was cut off or stopped for a coffee still finds its outcomes; a client that is gone costs its
/// memory no longer.
pub const SESSION_TTL: u64 = 10 * 60 * 1_000_000_000;

/// How much of its time to live a session may have lost before use renews it: often enough to be
/// exact within an eighth, seldom enough that a busy session's row of the expiry space does not
/// move with each command.
const SESSION_RENEW_STEP: u64 = SESSION_TTL / 8;

/// How many sessions may be open. A few hundred nodes and their applications stay far below; beyond
/// it the one that was idle longest ends, so that a client which opens sessions without end harms
/// idle ones first.
pub const SESSIONS_MAX: u64 = 4096;

/// The youngest request ids, which are kept whatever their age, unless a node needs their memory.
/// With a thousand such requests a minute they reach back an hour, far enough for most retries by
/// hand.
pub const REQUEST_IDS_MAX: u64 = 65_536;

/// How long after its arrival a node may propose a write that has a request id, in nanoseconds,
/// whatever the timeout of the write. Several changes of leader fit into it.
pub const REQUEST_ID_PROPOSED_MAX: u64 = 60 * 1_000_000_000;

/// How long a request id is kept at least, in nanoseconds of replicated time. It must be longer
/// than [`REQUEST_ID_PROPOSED_MAX`]: a copy of the write that is proposed after its id was dropped
/// would be executed again.
pub const REQUEST_ID_KEPT_MIN: u64 = 120 * 1_000_000_000;

const _: () = assert!(REQUEST_ID_KEPT_MIN > REQUEST_ID_PROPOSED_MAX);

/// How many request ids there may be. A write with another id is refused then, and not executed.
/// Only clients that use more than 8,300 new ids a second, for two minutes, get there.
pub const REQUEST_IDS_FULL: u64 = 1_000_000;

/// How many request ids one slot drops. A slot adds one at most, so the table shrinks under load
/// too, and no slot takes much longer than the others.
const IDS_DROPPED_MAX: u64 = 4;

/// How many request ids a slot drops that was proposed for this: about a millisecond of work.
const IDS_DROPPED_ON_REQUEST_MAX: usize = 1024;

/// Clients open no session while so many are open, so that they end none of a node.
const CLIENT_SESSIONS_MAX: u64 = SESSIONS_MAX / 4 * 3;

/// A request id of the form `session-NONCE-SEQUENCE-ACKNOWLEDGED`.
///
/// Sequence 0 is an ordinary id whose write also opens the session. Below cluster version 4 all of
/// them are ordinary ids, so a client need not know the version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ClientSequence {
    pub(crate) nonce: u128,
    pub(crate) sequence: u64,
    /// The client will not ask again for anything below this sequence.
    pub(crate) acknowledged_below: u64,
}

impl ClientSequence {
    pub(crate) fn id(self) -> String {
        format!("session-{:032x}-{}-{}", self.nonce, self.sequence, self.acknowledged_below)
    }

    /// The numbers in an id as a client sent it.
    pub(crate) fn parse(id: &str) -> Option<ClientSequence> {
        let (nonce, numbers) = id.strip_prefix("session-")?.split_at_checked(32)?;
        let (sequence, acknowledged) = numbers.strip_prefix('-')?.split_once('-')?;
        Some(ClientSequence {
            nonce: u128::from_str_radix(nonce, 16).ok()?,
            sequence: sequence.parse().ok()?,
            acknowledged_below: acknowledged.parse().ok()?,
        })
    }

    /// The numbers in an id as a command carries it, if they count at this cluster version.
    pub(crate) fn of(scoped_id: &str, cluster_version: u16) -> Option<ClientSequence> {
        let (_, id) = scoped_id.split_once('\n').filter(|_| cluster_version >= HISTORY_VERSION)?;
        ClientSequence::parse(id)
    }
}

/// Whether a write with this id was applied, as far as the store remembers. From cluster version 4
/// on.
pub(super) fn was_used(rows: &impl ReadEngine, scoped_id: &str) -> bool {
    let in_session = || {
        let ClientSequence { nonce, sequence, .. } =
            ClientSequence::of(scoped_id, HISTORY_VERSION)?;
        let session =
            rows.peek(Space::Nonces, &nonce_key(nonce, client_of(scoped_id)), decode_number)?;
        rows.peek(Space::Outcomes, &pair(session, sequence), |_| ())
    };
    rows.peek(Space::Requests, request_key(scoped_id), |_| ()).or_else(in_session).is_some()
}

/// Whether any certificate may have its share of the sessions.
pub(super) fn is_short_of_sessions(meta: &Meta) -> bool {
    let free = CLIENT_SESSIONS_MAX.saturating_sub(meta.sessions);
    !Stake::alone(meta.sessions).is_below(Stake::USUAL_TIMES, free)
}

/// Whether the client of this id gets another session. Its write is executed in any case.
pub(super) fn has_room_for_session(counts: &SessionCounts, meta: &Meta, scoped_id: &str) -> bool {
    let is_shared = meta.cluster_version >= TENANTS_VERSION;
    let held = if is_shared { counts.held_by(client_of(scoped_id)) } else { 0 };
    let free = CLIENT_SESSIONS_MAX.saturating_sub(meta.sessions);
    Stake::alone(held).is_below(Stake::USUAL_TIMES, free)
}

/// The principal of a client's own session. With the line feed, it is the name of no node.
fn client_of(scoped_id: &str) -> &str {
    &scoped_id[..=scoped_id.find('\n').unwrap_or_default()]
}

/// Whether a request id was kept for as long as promised, by its key in [`Space::RequestAges`].
pub(super) fn is_old_id(engine: &impl ReadEngine, age: &Bytes, now: ClusterTime) -> bool {
    let used = decode_request_time(age).unwrap_or_else(|| {
        let raised = engine.get(Space::Meta, &IDS_TIMED_KEY);
        let raised = raised.expect("the slot that raised the version wrote its time");
        ClusterTime(decode_number(&raised))
    });
    now.0.saturating_sub(used.0) > REQUEST_ID_KEPT_MIN || planted!(RequestIdDroppedYoung)
}

impl<E: Engine> Writer<'_, E> {
    /// Ends the sessions whose time has come.
    pub(super) fn expire_sessions(&mut self) {
        let now = self.meta.time;
        let soonest = self.peek_first(Space::Expiries, decode_pair);
        if soonest.is_none_or(|(expires, _)| expires > now.0) {
            return;
        }
        let due: Vec<SessionId> = self
            .range(Space::Expiries, Bound::Unbounded)
            .map(|(key, _)| decode_pair(&key))
            .take_while(|(expires, _)| *expires <= now.0)
            .map(|(_, id)| SessionId(id))
            .collect();
        for id in due {
            self.end_session(id, &self.sequences(id));
        }
    }

    /// Finds the session of this principal and nonce, or opens it.
    pub(super) fn open_session(&mut self, slot: Slot, principal: &str, nonce: u128) -> Outcome {
        if let Some(id) = self.peek(Space::Nonces, &nonce_key(nonce, principal), decode_number) {
            let id = SessionId(id);
            let mut session = self.session(id, principal).expect("a nonce goes with its session");
            self.use_session(id, principal, &mut session, 0);
            return Outcome::SessionOpened(id);
        }
        if self.meta.sessions >= SESSIONS_MAX {
            self.end_longest_idle();
        }
        let id = SessionId(slot.0);
        let expires = self.expiry();
        let session = Session { expires, acknowledged_below: 0, nonce };
        self.put(Space::Sessions, &session_key(id), &session.encode(principal));
        self.put(Space::Nonces, &nonce_key(nonce, principal), &session_key(id));
        self.put(Space::Expiries, &pair(expires.0, id.0), &[]);
        self.meta.sessions += 1;
        self.sessions.add(principal.as_bytes());
        Outcome::SessionOpened(id)
    }

    /// Runs `execute` unless the command was executed before or may not be; keeps and returns the
    /// outcome.
    pub(super) fn once(
        &mut self,
        slot: Slot,
        command: &Command,
        execute: impl FnOnce(&mut Self) -> Outcome,
    ) -> Outcome {
        let numbers = (command.session, command.sequence, command.acknowledged_below);
        self.once_in_session(&command.principal, numbers, None, &command.operation, |writer| {
            match &command.request_id {
                None => execute(writer),
                Some(id) => match ClientSequence::of(id, writer.meta.cluster_version) {
                    None => writer.once_by_request_id(slot, id, &command.operation, execute),
                    Some(numbers) => writer.once_for_client(slot, id, numbers, command, execute),
                },
            }
        })
    }

    /// `digest` is kept after the outcome, and tells a repetition from another write.
    fn once_in_session(
        &mut self,
        principal: &str,
        (id, sequence, acknowledged_below): (SessionId, u64, u64),
        digest: Option<u64>,
        operation: &Operation,
        execute: impl FnOnce(&mut Self) -> Outcome,
    ) -> Outcome {
        let Some(mut session) = self.session(id, principal) else {
            return Outcome::SessionUnknown;
        };
        self.use_session(id, principal, &mut session, acknowledged_below);
        let Some(ahead) = sequence.checked_sub(session.acknowledged_below) else {
            return Outcome::SequenceAcknowledged;
        };
        let key = pair(id.0, sequence);
        if let Some(row) = self.get(Space::Outcomes, &key) {
            let is_same = digest.is_none_or(|digest| row.ends_with(&digest.to_be_bytes()));
            let first = decode_outcome(&row).read(operation.request());
            return if is_same { first } else { Outcome::RequestIdReused };
        }
        if ahead >= SESSION_WINDOW as u64 {
            return Outcome::WindowFull;
        }
        let outcome = execute(self);
        // A command that closed its session leaves nothing behind.
        if outcome != Outcome::SessionClosed && !planted!(OutcomeNotKept) {
            let outcome = OutcomeCode::of(outcome, self.meta.cluster_version);
            match digest.map(|operation| NamedRequest { operation, outcome }) {
                Some(named) => self.put(Space::Outcomes, &key, &named.encode()),
                None => self.put(Space::Outcomes, &key, &encode_outcome(outcome)),
            }
        }
        outcome
    }

    fn once_for_client(
        &mut self,
        slot: Slot,
        request_id: &str,
        numbers: ClientSequence,
        command: &Command,
        execute: impl FnOnce(&mut Self) -> Outcome,
    ) -> Outcome {
        let ClientSequence { nonce, sequence, acknowledged_below } = numbers;
        let client = client_of(request_id);
        if sequence == 0 {
            return self.once_by_request_id(slot, request_id, &command.operation, |writer| {
                if has_room_for_session(writer.sessions, &writer.meta, request_id) {
                    writer.open_session(slot, client, nonce);
                }
                execute(writer)
            });
        }
        let digest = operation_digest(&command.operation);
        let Some(id) = self.peek(Space::Nonces, &nonce_key(nonce, client), decode_number) else {
            // It may have been executed before the cluster version was raised.
            let first = self.peek(Space::Requests, request_id.as_bytes(), NamedRequest::decode);
            return match first {
                Some(first) if first.operation == digest => {
                    first.outcome.read(command.operation.request())
                }
                Some(_) => Outcome::RequestIdReused,
                None => Refusal::NoSession.into(),
            };
        };
        let numbers = (SessionId(id), sequence, acknowledged_below);
        match self.once_in_session(client, numbers, Some(digest), &command.operation, execute) {
            Outcome::SessionUnknown | Outcome::SequenceAcknowledged | Outcome::WindowFull => {
                Refusal::NoSession.into()
            }
            outcome => outcome,
        }
    }

    fn once_by_request_id(
        &mut self,
        slot: Slot,
        request_id: &str,
        operation: &Operation,
        execute: impl FnOnce(&mut Self) -> Outcome,
    ) -> Outcome {
        let key = request_key(request_id);
        let digest = operation_digest(operation);
        if let Some(row) = self.get(Space::Requests, key) {
            let first = NamedRequest::decode(&row);
            let same = first.operation == digest;
            return if same {
                first.outcome.read(operation.request())
            } else {
                Outcome::RequestIdReused
            };
        }
        // Asked before it executes: the slot that raises the version follows the old rule.
        let is_timed = self.meta.cluster_version >= TIMED_IDS_VERSION;
        if is_timed && self.meta.requests >= REQUEST_IDS_FULL {
            return Outcome::RequestIdsFull;
        }
        let outcome = execute(self);
        if planted!(RequestIdNotKept) {
            return outcome;
        }
        if is_timed {
            self.put(Space::RequestAges, &pair(slot.0, self.meta.time.0), key);
        } else {
            self.drop_oldest_id_if_full();
            self.put(Space::RequestAges, &number_key(slot.0), key);
        }
        let code = OutcomeCode::of(outcome, self.meta.cluster_version);
        let named = NamedRequest { operation: digest, outcome: code };
        self.put(Space::Requests, key, &named.encode());
        self.meta.requests += 1;
        outcome
    }

    /// Makes room for one more id, by the rule of cluster version 1.
    fn drop_oldest_id_if_full(&mut self) {
        if self.meta.requests >= REQUEST_IDS_MAX {
            let oldest = self.range(Space::RequestAges, Bound::Unbounded).next();
            let (age, id) = oldest.expect("as many ages are kept as requests");
            self.drop_request_id(&age, &id);
        }
    }

    fn drop_request_id(&mut self, age: &[u8], id: &[u8]) {
        self.delete(Space::Requests, id);
        self.delete(Space::RequestAges, age);
        self.meta.requests -= 1;
    }

    /// Drops a few of the request ids that are neither among the youngest nor young.
    pub(super) fn expire_request_ids(&mut self) {
        let surplus = self.meta.requests.saturating_sub(REQUEST_IDS_MAX);
        if surplus == 0 || self.meta.cluster_version < TIMED_IDS_VERSION {
            return;
        }
        self.drop_oldest_ids(surplus.min(IDS_DROPPED_MAX) as usize);
    }

    /// Drops request ids that were kept for as long as promised, even among the youngest.
    pub(super) fn drop_old_request_ids(&mut self) {
        if self.meta.cluster_version >= TIMED_IDS_VERSION {
            self.drop_oldest_ids(IDS_DROPPED_ON_REQUEST_MAX);
        }
    }

    fn drop_oldest_ids(&mut self, most: usize) {
        let due: Vec<(Bytes, Bytes)> = self
            .range(Space::RequestAges, Bound::Unbounded)
            .take(most)
            .take_while(|(age, _)| is_old_id(self, age, self.meta.time))
            .collect();
        for (age, id) in due {
            self.drop_request_id(&age, &id);
        }
    }

    /// The cluster version is [`TIMED_IDS_VERSION`] from now on.
    pub(super) fn begin_to_time_ids(&mut self) {
        self.put(Space::Meta, &IDS_TIMED_KEY, &number_key(self.meta.time.0));
    }

    fn session(&self, id: SessionId, principal: &str) -> Option<Session> {
        self.peek(Space::Sessions, &session_key(id), |row| Session::of(principal, row))?
    }

    fn expiry(&self) -> ClusterTime {
        ClusterTime(self.meta.time.0.saturating_add(SESSION_TTL))
    }

    /// Renews the session and forgets the outcomes that the client has seen.
    fn use_session(
        &mut self,
        id: SessionId,
        principal: &str,
        session: &mut Session,
        acknowledged_below: u64,
    ) {
        let before = (session.expires, session.acknowledged_below);
        let expires = self.expiry();
        if expires.0 - session.expires.0 >= SESSION_RENEW_STEP {
            self.delete(Space::Expiries, &pair(session.expires.0, id.0));
            self.put(Space::Expiries, &pair(expires.0, id.0), &[]);
            session.expires = expires;
        }
        if acknowledged_below > session.acknowledged_below {
            session.acknowledged_below = acknowledged_below;
            self.forget_outcomes(id, acknowledged_below);
        }
        if before != (session.expires, session.acknowledged_below) {
            self.put(Space::Sessions, &session_key(id), &session.encode(principal));
        }
    }

    /// Forgets the session's outcomes with sequence numbers below `end`.
    fn forget_outcomes(&mut self, id: SessionId, end: u64) {
        let first = pair(id.0, 0);
        while let Some((session, sequence)) = self.peek_from(Space::Outcomes, &first, decode_pair)
            && (session, sequence) < (id.0, end)
        {
            self.delete(Space::Outcomes, &pair(session, sequence));
        }
    }

    /// The sequence numbers of the session's outcomes, but for the highest possible one.
    pub(super) fn sequences(&self, id: SessionId) -> Vec<u64> {
        let first = pair(id.0, 0);
        let keys = self.keys(Space::Outcomes, Bound::Included(&first)).map(|key| decode_pair(&key));
        keys.take_while(|key| *key < (id.0, u64::MAX)).map(|(_, sequence)| sequence).collect()
    }

    /// Ends a session that is there, and forgets all it knew. `sequences` are those that it had
    /// before the command: as in older programs, the digest counts a deletion for each.
    pub(super) fn end_session(&mut self, id: SessionId, sequences: &[u64]) {
        let row = self.get(Space::Sessions, &session_key(id)).expect("only open sessions end");
        let (session, principal) = Session::decode(&row);
        for sequence in sequences {
            self.delete(Space::Outcomes, &pair(id.0, *sequence));
        }
        self.delete(Space::Outcomes, &pair(id.0, u64::MAX));
        self.delete(Space::Sessions, &session_key(id));
        self.delete(Space::Nonces, &nonce_key(session.nonce, principal));
        self.delete(Space::Expiries, &pair(session.expires.0, id.0));
        self.meta.sessions -= 1;
        self.sessions.remove(principal);
    }

    fn end_longest_idle(&mut self) {
        let idle = self.peek_first(Space::Expiries, decode_pair);
        let id = SessionId(idle.expect("every session has an expiry").1);
        self.end_session(id, &self.sequences(id));
    }
}
