//! Sessions and request IDs, which ensure that a command executes once even if it is proposed
//! twice.
//!
//! **Sessions.** Each command in a session has a sequence number. The store keeps the command's
//! outcome until the session's owner acknowledges that number. A duplicate gets the stored outcome
//! instead of being executed. A command is rejected if its number has been acknowledged or its
//! session is gone, because the store then cannot tell whether it is a duplicate.
//!
//! **Request IDs.** A retry may arrive in a different session, for example if a user repeats a
//! command by hand. A request ID deduplicates such retries for as long as the ID is stored. If a
//! user reuses an ID for a different request by mistake, that request is rejected, because the
//! stored outcome does not apply to it.
//!
//! **Expiry.** Sessions and request IDs expire by *replicated time*, which comes from the
//! timestamps in the log, so all nodes expire them at the same slot. If there are too many
//! sessions, the one that has been idle longest is closed.
//!
//! **Late writes.** A client may send a write several times. One attempt can be delayed until
//! another has been applied and its request ID has been dropped. The delayed attempt would then
//! look new. From [`LATE_WRITES_VERSION`] on, a write with a request ID therefore carries
//! `sent_after`, a replicated time before which no attempt was sent. The store records when the
//! newest of the dropped IDs was used. If that time is at or after `sent_after`, and the write's ID
//! is not stored, the store cannot tell whether the write is new, and refuses it. The check runs
//! when the write is applied, so it does not matter where the attempt was delayed.
//!
//! **Client sessions.** Sessions normally belong to nodes. A client that writes often can have its
//! own session. It then encodes the session and a sequence number in each request ID; see
//! [`ClientSequence`]. This saves space, because the store can delete each outcome as soon as the
//! client acknowledges it.
//!
//! **Cluster versions.** At cluster version 1, the store drops a request ID as soon as
//! [`REQUEST_IDS_MAX`] newer IDs exist. Under load, an ID can be gone within seconds, and a later
//! retry is then executed again. At [`TIMED_IDS_VERSION`] and later, the store keeps every ID for
//! at least [`REQUEST_ID_KEPT_MIN`], and rejects new IDs while it holds [`REQUEST_IDS_FULL`] of
//! them. The rule of version 1 must be preserved exactly, because until the version is raised, the
//! store must stay identical to the stores of older releases.
//!
//! IDs stored at version 1 have no timestamp. Adding timestamps when the version is raised would
//! rewrite up to 65,536 rows. Instead, one row records when the version was raised, and that time
//! applies to all of these IDs. They may therefore be kept longer than necessary.

use super::command::{SESSION_WINDOW, SessionId};
use super::digest::operation_digest;
use super::engine::{Engine, ReadEngine, Space};
use super::operation::{Command, Operation};
use super::outcome::Outcome;
use super::outcome::Refusal;
use super::outcome::code::OutcomeCode;
use super::rows::{
    IDS_DROPPED_KEY, IDS_TIMED_KEY, Session, StoredRequest, decode_number, decode_outcome,
    decode_pair, decode_request_time, encode_outcome, nonce_key, number_key, pair, request_key,
    session_key,
};
use super::rows::{Meta, SessionCounts};
use super::tenant::TableUsage;
use super::versions::HISTORY_VERSION;
use super::versions::LATE_WRITES_VERSION;
use super::versions::TENANTS_VERSION;
pub use super::versions::TIMED_IDS_VERSION;
use super::writer::Writer;
use crate::paxos::ballot::{ClusterTime, Slot};
use bytes::Bytes;
use std::ops::Bound;

/// The idle time after which a session expires, in nanoseconds of replicated time. It is long
/// enough for a client to find its outcomes after a brief disconnection or pause, and limits how
/// long a dead client uses memory.
pub const SESSION_TTL: u64 = 10 * 60 * 1_000_000_000;

/// A session's expiry is updated only when it would move by at least this much, so that a busy
/// session does not rewrite its expiry row for every command. A session may therefore expire up to
/// an eighth of the TTL early.
const SESSION_RENEW_STEP: u64 = SESSION_TTL / 8;

/// The maximum number of open sessions, far more than a few hundred nodes and their applications
/// need. At the limit, the session that has been idle longest is closed, so a client that leaks
/// sessions affects idle sessions first.
pub const SESSIONS_MAX: u64 = 4096;

/// The number of most recent request IDs that are kept even after `REQUEST_ID_KEPT_MIN` has passed,
/// unless a node needs the memory. At a thousand new IDs per minute, each ID is thus kept for an
/// hour, which is enough for most manual retries. Only at cluster version 1 is this also the
/// maximum number of IDs.
pub const REQUEST_IDS_MAX: u64 = 65_536;

/// How long a node may keep proposing a write that has a request ID, in nanoseconds since the write
/// arrived. This applies regardless of the write's timeout, and allows for several leader changes.
pub const REQUEST_ID_PROPOSED_MAX: u64 = 60 * 1_000_000_000;

/// The minimum retention period of a request ID, in nanoseconds of replicated time. It must exceed
/// [`REQUEST_ID_PROPOSED_MAX`], because the store cannot recognize a duplicate that is proposed
/// after its ID was dropped.
pub const REQUEST_ID_KEPT_MIN: u64 = 120 * 1_000_000_000;

const _: () = assert!(REQUEST_ID_KEPT_MIN > REQUEST_ID_PROPOSED_MAX);

/// The maximum number of stored request IDs from `TIMED_IDS_VERSION` on. At the limit, writes with
/// new IDs are rejected. Reaching it takes more than 8,300 new IDs per second for two minutes.
pub const REQUEST_IDS_FULL: u64 = 1_000_000;

/// The maximum number of expired request IDs that are deleted while an ordinary slot is applied.
/// The number is small so that applying stays fast. A slot adds at most one ID, so the table can
/// still shrink under load.
const IDS_DROPPED_MAX: u64 = 4;

/// The maximum number of request IDs that a dedicated cleanup entry drops: about 1 ms of work.
const IDS_DROPPED_ON_REQUEST_MAX: usize = 1024;

/// Clients cannot open sessions once this many are open. This keeps clients from reaching
/// `SESSIONS_MAX`, at which a new session could evict a node's session.
const CLIENT_SESSIONS_MAX: u64 = SESSIONS_MAX / 4 * 3;

/// A request ID of the form `session-NONCE-SEQUENCE-ACKNOWLEDGED`, which refers to a client
/// session.
///
/// The write with sequence 0 opens the session, and is itself deduplicated like any ordinary
/// request ID. Before cluster version 4, every ID of this form is treated as an ordinary ID. A
/// client can therefore use the form without knowing the cluster version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClientSequence {
    pub nonce: u128,
    pub sequence: u64,
    /// The client will not retry any request with a lower sequence number.
    pub acknowledged_below: u64,
}

impl ClientSequence {
    pub fn id(self) -> String {
        format!("session-{:032x}-{}-{}", self.nonce, self.sequence, self.acknowledged_below)
    }

    /// Parses a request ID in the form that the client sent.
    pub fn parse(id: &str) -> Option<ClientSequence> {
        let (nonce, numbers) = id.strip_prefix("session-")?.split_at_checked(32)?;
        let (sequence, acknowledged) = numbers.strip_prefix('-')?.split_once('-')?;
        Some(ClientSequence {
            nonce: u128::from_str_radix(nonce, 16).ok()?,
            sequence: sequence.parse().ok()?,
            acknowledged_below: acknowledged.parse().ok()?,
        })
    }

    /// Parses a request ID that is prefixed with the user's name, as it is in a command. Returns
    /// `None` if `cluster_version` does not support client sessions.
    #[inline]
    pub fn of(scoped_id: &str, cluster_version: u16) -> Option<ClientSequence> {
        if cluster_version < HISTORY_VERSION {
            return None;
        }
        let (_, id) = scoped_id.split_once('\n')?;
        ClientSequence::parse(id)
    }
}

/// Returns whether the store has a record of applying a write with this request ID. Requires
/// cluster version 4.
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

/// Returns whether `may_open_session` could return false for some user. The test assumes the worst
/// case, in which that user holds all open sessions.
pub(super) fn is_short_of_sessions(meta: &Meta) -> bool {
    let free = CLIENT_SESSIONS_MAX.saturating_sub(meta.sessions);
    !TableUsage::alone(meta.sessions).is_below(TableUsage::USUAL_FACTOR, free)
}

/// Returns whether the client that owns this request ID may open another session. If it may not,
/// its write is still executed, but opens no session.
pub(super) fn may_open_session(counts: &SessionCounts, meta: &Meta, scoped_id: &str) -> bool {
    // Before `TENANTS_VERSION`, only the total is limited, and not each client's share.
    let is_shared = meta.cluster_version >= TENANTS_VERSION;
    let held = if is_shared { counts.held_by(client_of(scoped_id)) } else { 0 };
    let free = CLIENT_SESSIONS_MAX.saturating_sub(meta.sessions);
    TableUsage::alone(held).is_below(TableUsage::USUAL_FACTOR, free)
}

/// Returns the *principal* (the owner's name) of a client session: the user's name followed by a
/// newline. The newline keeps it distinct from every node name.
#[inline]
fn client_of(scoped_id: &str) -> &str {
    &scoped_id[..=scoped_id.find('\n').unwrap_or_default()]
}

/// Returns whether a request ID is past its minimum retention period. `age` is the ID's key in
/// [`Space::RequestAges`], which encodes when the ID was used.
pub(super) fn is_old_id(engine: &impl ReadEngine, age: &Bytes, now: ClusterTime) -> bool {
    let used = time_of_use(engine, age);
    now.0.saturating_sub(used.0) > REQUEST_ID_KEPT_MIN || planted!(RequestIdDroppedYoung)
}

/// Returns when the request ID with the key `age` in [`Space::RequestAges`] was used.
fn time_of_use(engine: &impl ReadEngine, age: &Bytes) -> ClusterTime {
    decode_request_time(age).unwrap_or_else(|| {
        let raised = engine.get(Space::Meta, &IDS_TIMED_KEY);
        let raised = raised.expect("the time of the version upgrade was recorded");
        ClusterTime(decode_number(&raised))
    })
}

impl<E: Engine> Writer<'_, E> {
    /// Closes the sessions that have expired.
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
            self.close_session(id, &self.sequences(id));
        }
    }

    /// Finds the session of this principal and nonce, or opens it.
    pub(super) fn open_session(&mut self, slot: Slot, principal: &str, nonce: u128) -> Outcome {
        if let Some(id) = self.peek(Space::Nonces, &nonce_key(nonce, principal), decode_number) {
            let id = SessionId(id);
            let mut session = self.session(id, principal).expect("every nonce has a session");
            self.use_session(id, principal, &mut session, 0);
            return Outcome::SessionOpened(id);
        }
        if self.meta.sessions >= SESSIONS_MAX {
            self.close_longest_idle();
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

    /// Runs `execute`, and stores and returns its outcome. A duplicate command gets the stored
    /// outcome instead. If the store cannot guarantee a single execution, for example because the
    /// session has expired, the command is rejected.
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

    /// Deduplicates a command by its sequence number. `digest` is an optional hash of the
    /// operation. It is stored with the outcome, to distinguish a retry from a different write that
    /// reuses the number.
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
            let original = decode_outcome(&row).read(operation.request());
            return if is_same { original } else { Outcome::RequestIdReused };
        }
        if ahead >= SESSION_WINDOW as u64 {
            return Outcome::WindowFull;
        }
        let outcome = execute(self);
        // A command that closed its session stores no outcome.
        if outcome != Outcome::SessionClosed && !planted!(OutcomeNotKept) {
            let outcome = OutcomeCode::of(outcome, self.meta.cluster_version);
            match digest.map(|operation| StoredRequest { operation, outcome }) {
                Some(stored) => self.put(Space::Outcomes, &key, &stored.encode()),
                None => self.put(Space::Outcomes, &key, &encode_outcome(outcome)),
            }
        }
        outcome
    }

    /// Deduplicates a command whose request ID refers to a client session.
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
                if may_open_session(writer.sessions, &writer.meta, request_id) {
                    writer.open_session(slot, client, nonce);
                }
                execute(writer)
            });
        }
        let digest = operation_digest(&command.operation);
        let Some(id) = self.peek(Space::Nonces, &nonce_key(nonce, client), decode_number) else {
            // There is no session, but this may be a retry of a write from before cluster version
            // 4. Its ID would have been stored as an ordinary request ID.
            let original = self.peek(Space::Requests, request_id.as_bytes(), StoredRequest::decode);
            return match original {
                Some(original) if original.operation == digest => {
                    original.outcome.read(command.operation.request())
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

    /// Deduplicates a command by an ordinary request ID, which is stored with the outcome.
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
            let original = StoredRequest::decode(&row);
            let same = original.operation == digest;
            return if same {
                original.outcome.read(operation.request())
            } else {
                Outcome::RequestIdReused
            };
        }
        if self.may_have_dropped_id() && !planted!(LateWriteApplied) {
            return Refusal::TooLate.into();
        }
        // Read the cluster version before executing, because this command may raise it. The
        // command's own ID must still be stored by the rule of the previous version.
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
        let stored = StoredRequest { operation: digest, outcome: code };
        self.put(Space::Requests, key, &stored.encode());
        self.meta.requests += 1;
        outcome
    }

    /// Returns whether the store may have applied an earlier attempt of the slot's write, and since
    /// dropped its request ID.
    fn may_have_dropped_id(&self) -> bool {
        let Some(sent_after) = self.sent_after else { return false };
        let dropped = self.peek(Space::Meta, &IDS_DROPPED_KEY, decode_number);
        dropped.is_some_and(|used| used >= sent_after.0)
    }

    /// Drops the oldest request ID if the table is full. This is the rule of cluster version 1.
    fn drop_oldest_id_if_full(&mut self) {
        if self.meta.requests >= REQUEST_IDS_MAX {
            let oldest = self.range(Space::RequestAges, Bound::Unbounded).next();
            let (age, id) = oldest.expect("every request id has an age row");
            self.drop_request_id(&age, &id);
        }
    }

    fn drop_request_id(&mut self, age: &[u8], id: &[u8]) {
        self.delete(Space::Requests, id);
        self.delete(Space::RequestAges, age);
        self.meta.requests -= 1;
    }

    /// Drops a few request IDs that are past their retention period, keeping the newest
    /// `REQUEST_IDS_MAX`.
    pub(super) fn expire_request_ids(&mut self) {
        let surplus = self.meta.requests.saturating_sub(REQUEST_IDS_MAX);
        if surplus == 0 || self.meta.cluster_version < TIMED_IDS_VERSION {
            return;
        }
        self.drop_oldest_ids(surplus.min(IDS_DROPPED_MAX) as usize);
    }

    /// Drops request IDs that are past their retention period, even among the newest
    /// `REQUEST_IDS_MAX`.
    pub(super) fn drop_old_request_ids(&mut self) {
        if self.meta.cluster_version >= TIMED_IDS_VERSION {
            self.drop_oldest_ids(IDS_DROPPED_ON_REQUEST_MAX);
        }
    }

    fn drop_oldest_ids(&mut self, count_max: usize) {
        let due: Vec<(Bytes, Bytes)> = self
            .range(Space::RequestAges, Bound::Unbounded)
            .take(count_max)
            .take_while(|(age, _)| is_old_id(self, age, self.meta.time))
            .collect();
        if let Some((newest, _)) = due.last()
            && self.meta.cluster_version >= LATE_WRITES_VERSION
        {
            let used = time_of_use(self, newest);
            self.put(Space::Meta, &IDS_DROPPED_KEY, &used.0.to_be_bytes());
        }
        for (age, id) in due {
            self.drop_request_id(&age, &id);
        }
    }

    /// Records the time at which the cluster version reached [`TIMED_IDS_VERSION`].
    pub(super) fn start_timing_ids(&mut self) {
        self.put(Space::Meta, &IDS_TIMED_KEY, &number_key(self.meta.time.0));
    }

    fn session(&self, id: SessionId, principal: &str) -> Option<Session> {
        self.peek(Space::Sessions, &session_key(id), |row| Session::of(principal, row))?
    }

    fn expiry(&self) -> ClusterTime {
        ClusterTime(self.meta.time.0.saturating_add(SESSION_TTL))
    }

    /// Extends the session's expiry, and deletes the acknowledged outcomes.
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

    /// Deletes the session's outcomes with sequence numbers below `end`.
    fn forget_outcomes(&mut self, id: SessionId, end: u64) {
        let first = pair(id.0, 0);
        while let Some((session, sequence)) = self.peek_from(Space::Outcomes, &first, decode_pair)
            && (session, sequence) < (id.0, end)
        {
            self.delete(Space::Outcomes, &pair(session, sequence));
        }
    }

    /// Returns the sequence numbers of the session's stored outcomes. `u64::MAX` is omitted,
    /// because `close_session` always deletes that number separately.
    pub(super) fn sequences(&self, id: SessionId) -> Vec<u64> {
        let first = pair(id.0, 0);
        let keys = self.keys(Space::Outcomes, Bound::Included(&first)).map(|key| decode_pair(&key));
        keys.take_while(|key| *key < (id.0, u64::MAX)).map(|(_, sequence)| sequence).collect()
    }

    /// Closes an open session and deletes its rows.
    ///
    /// `sequences` must list the outcomes that the session had before the current command,
    /// including any that the command has already deleted. Older releases delete those a second
    /// time, and this code must do the same. Every deletion, even of a missing row, changes the
    /// digest by which nodes compare their stores.
    pub(super) fn close_session(&mut self, id: SessionId, sequences: &[u64]) {
        let row = self.get(Space::Sessions, &session_key(id)).expect("the session is open");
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

    fn close_longest_idle(&mut self) {
        let idle = self.peek_first(Space::Expiries, decode_pair);
        let id = SessionId(idle.expect("every session has an expiry").1);
        self.close_session(id, &self.sequences(id));
    }
}
