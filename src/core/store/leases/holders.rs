//! Lease holders and lease permissions.
//!
//! A client that may write all keys of a lease may also renew the lease, attach keys to it and
//! revoke it. To check this, the store counts the lease's keys within each key range that the
//! client may write, and compares the sum with the lease's total. The storage engine can count a
//! range without visiting its keys, so the check is cheap even for a large lease.
//!
//! At cluster version 5 and later, a lease also records its *holder*, the client to which it was
//! granted:
//!
//! * The holder may always renew the lease and attach keys to it.
//! * A lease without keys may be used only by its holder, and by clients that have at least the
//!   holder's write permissions.
//!
//! The holder is stored in a row with the following layout. Each `start` and `end` pair is a key
//! range that the holder may write.
//!
//! ```text
//! key:   HOLDER (4) | lease id
//! value: flags u8 | replicated time of the grant u64 | user | start | end | start | end | …
//! ```
//!
//! The lowest bit of `flags` is `ends_when_empty`. Names and keys are prefixed with their length as
//! a `u32`. An empty `end` means that the range is unbounded.
//!
//! At cluster version 6 and later, `flags` may also include [`HAS_LOGIN`]. In that case `user`
//! names a sidecar (a proxy), and an extra field after `user` names the user on whose behalf the
//! sidecar acted.

use super::scope::{LoginName, Requester, Scope};
use super::shares::{Charge, LeaseShares};
use super::{ATTACHED, BASE_MEMORY, HOLDER, NOTE, SECOND, key_count, lease, row_key, row_memory};
use crate::paxos::ballot::ClusterTime;
use crate::store::cost::LARGE_WORK;
use crate::store::engine::{ReadEngine, Space};
use crate::store::outcome::Refusal;
use crate::store::range::LeaseId;
use crate::store::request::{Part, Request};
use crate::store::tenant::Tenant;
use bytes::{BufMut, Bytes};
use std::collections::BTreeSet;
use std::ops::Bound;

/// The memory that a holder's row uses in addition to its names and key ranges.
const ROW_MEMORY: u64 = 170;

/// The flag for a holder that connected through a sidecar, a proxy that serves several users under
/// one certificate.
const HAS_LOGIN: u8 = 2;

/// The maximum length of a holder's *note*, in which the client describes itself. This is enough
/// for a program name, a process ID and a host name.
pub const NOTE_BYTES_MAX: usize = 200;

/// The maximum memory that a holder's note uses.
pub const NOTE_MEMORY: u64 = ROW_MEMORY + NOTE_BYTES_MAX as u64;

/// The client to which a lease was granted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseHolder {
    /// The time since the lease was granted, excluding cluster outages.
    pub age_seconds: u64,
    /// The holder's user name, as authenticated by the node. Admins always see it. Another client
    /// sees it only if the lease has keys and the client may read all of them.
    pub user: Option<String>,
    /// The holder's unverified description of itself. It is shown to the same clients as `user`.
    pub note: Option<String>,
    /// If `user` names a sidecar, the user on whose behalf the sidecar acted. Responses in the
    /// clients' RPC protocol omit this field.
    pub login: Option<String>,
}

impl LeaseHolder {
    #[doc(hidden)]
    pub fn tenant(&self) -> Option<Tenant> {
        Some(Tenant::from_names(self.user.as_ref()?, self.login.as_deref()))
    }

    /// Returns the approximate size of this holder in a response.
    pub fn bytes(&self) -> usize {
        let texts = self.user.iter().chain(&self.note).chain(&self.login);
        size_of::<LeaseHolder>() + texts.map(String::len).sum::<usize>()
    }
}

/// How much a client may see about lease holders.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Visibility {
    /// The client sees nothing, because it has no permissions or its request needs no holders.
    #[default]
    Nothing,
    /// The client sees a holder's name if it may read all keys of the lease. The scope is the set
    /// of readable keys, and `None` means all keys.
    Reader(Option<Scope>),
    /// The client sees every holder's name.
    Admin,
}

impl Visibility {
    /// Returns the work, in rows read, of reporting one holder.
    pub(crate) fn work(&self) -> u64 {
        let Visibility::Reader(Some(scope)) = self else { return 1 };
        1 + scope.spans().len() as u64
    }
}

/// A decoded holder row.
struct HolderRow<'a> {
    /// Whether `put --ttl` created the lease for one key. Such a lease is removed once it has no
    /// keys.
    ends_when_empty: bool,
    granted: ClusterTime,
    user: &'a [u8],
    login: Option<&'a str>,
    /// The ranges that the holder may write, still encoded.
    spans: &'a [u8],
}

/// Removes a length-prefixed field from the front of `row`, and returns it.
fn take<'a>(row: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = u32::from_be_bytes(row.split_off(..4)?.try_into().ok()?);
    row.split_off(..usize::try_from(length).ok()?)
}

impl<'a> HolderRow<'a> {
    fn decode(mut row: &'a [u8]) -> Option<HolderRow<'a>> {
        let flags = row.split_off(..1)?[0];
        let granted = ClusterTime(u64::from_be_bytes(row.split_off(..8)?.try_into().ok()?));
        let ends_when_empty = (flags & !HAS_LOGIN) == 1;
        let user = take(&mut row)?;
        let login =
            if flags & HAS_LOGIN > 0 { Some(str::from_utf8(take(&mut row)?).ok()?) } else { None };
        Some(HolderRow { ends_when_empty, granted, user, login, spans: row })
    }

    /// Returns whether `scope` includes all keys that the holder may write.
    fn is_within(&self, scope: &Scope) -> bool {
        let mut rest = self.spans;
        let mut spans = std::iter::from_fn(|| Some((take(&mut rest)?, take(&mut rest)?)));
        spans.all(|(start, end)| scope.covers(start, Some(end).filter(|end| !end.is_empty())))
    }
}

pub(super) fn has_layout(row: &[u8]) -> bool {
    HolderRow::decode(row).is_some()
}

/// Returns the memory to charge to a lease's holder, given the holder's row and note. Returns
/// `None` if the row is malformed.
pub(super) fn charge(row: &[u8], note: &[u8]) -> Option<Charge> {
    let holder = HolderRow::decode(row)?;
    let of_note = if note.is_empty() { 0 } else { row_memory(note.len()) };
    Some(Charge::new(holder.user, holder.login, BASE_MEMORY + row_memory(row.len()) + of_note))
}

/// Computes each tenant's lease memory from the rows of a store.
pub(in crate::store) fn shares(rows: &impl ReadEngine) -> LeaseShares {
    let mut shares = LeaseShares::default();
    rows.scan(Space::Meta, Bound::Included(&[HOLDER][..]), |key, row| {
        let Some(id) = key.strip_prefix(&[HOLDER]) else { return false };
        let note = rows.get(Space::Meta, &[&[NOTE][..], id].concat());
        if let Some(charge) = charge(row, &note.unwrap_or_default()) {
            shares.add(charge);
        }
        true
    });
    shares
}

pub(super) fn encode(
    holder: &Requester,
    login: Option<&LoginName>,
    now: ClusterTime,
    ends_when_empty: bool,
) -> Vec<u8> {
    let mut row = vec![u8::from(ends_when_empty) + HAS_LOGIN * u8::from(login.is_some())];
    row.put_u64(now.0);
    // The default span starts at the empty key and has no end.
    let everything = [Default::default()];
    let spans = holder.scope.as_ref().map_or(&everything[..], Scope::spans).iter();
    let bounds = spans.flat_map(|(start, end)| [&**start, end.as_deref().unwrap_or_default()]);
    let login = login.map(|login| login.as_str().as_bytes());
    for bytes in [holder.user.as_bytes()].into_iter().chain(login).chain(bounds) {
        row.put_u32(u32::try_from(bytes.len()).expect("an entry is far shorter than 4 GiB"));
        row.put_slice(bytes);
    }
    row
}

/// Returns the memory that a holder row for this client uses.
pub fn memory_of(holder: &Requester) -> u64 {
    let spans = holder.scope.iter().flat_map(Scope::spans);
    let bytes = spans.map(|(start, end)| 8 + start.len() + end.as_ref().map_or(0, |end| end.len()));
    let login = holder.login.as_ref().map_or(0, |login| 4 + login.as_str().len());
    ROW_MEMORY + (holder.user.len() + login + bytes.sum::<usize>()) as u64
}

/// Calls `read` with the lease's holder row. Returns `None` if no holder is recorded.
fn with_holder<T>(
    rows: &impl ReadEngine,
    id: LeaseId,
    read: impl FnOnce(HolderRow<'_>) -> T,
) -> Option<T> {
    rows.peek(Space::Meta, &row_key(HOLDER, id, &[]), |row| HolderRow::decode(row).map(read))?
}

/// Returns whether this lease was created to keep a lock held after its holder exits.
///
/// Before it exits, the holder writes the lock's key again with `put --ttl`. That creates a new
/// lease, which inherits the old lease's note. This is the only way for a lease created by
/// `put --ttl` to have a note, so the function tests for that combination.
pub(crate) fn is_carried_over(rows: &impl ReadEngine, id: LeaseId) -> bool {
    with_holder(rows, id, |holder| holder.ends_when_empty) == Some(true)
        && rows.peek(Space::Meta, &row_key(NOTE, id, &[]), |_| ()).is_some()
}

pub(super) fn ends_when_empty(rows: &impl ReadEngine, id: LeaseId) -> bool {
    with_holder(rows, id, |holder| holder.ends_when_empty) == Some(true)
}

pub(super) fn note(rows: &impl ReadEngine, id: LeaseId) -> Option<Bytes> {
    rows.peek(Space::Meta, &row_key(NOTE, id, &[]), Bytes::copy_from_slice)
}

pub(super) fn tenant_of(rows: &impl ReadEngine, id: LeaseId) -> Option<Tenant> {
    with_holder(rows, id, |it| Tenant::from_names(&String::from_utf8_lossy(it.user), it.login))
}

/// Returns when the lease was granted, provided that `user` is its holder.
pub(super) fn granted_to(rows: &impl ReadEngine, id: LeaseId, user: &str) -> Option<ClusterTime> {
    with_holder(rows, id, |holder| (holder.user == user.as_bytes()).then_some(holder.granted))?
}

/// Returns the lease's holder, with only the details that `visibility` allows the client to see.
pub(in crate::store) fn visible_holder(
    rows: &impl ReadEngine,
    id: LeaseId,
    now: ClusterTime,
    visibility: &Visibility,
) -> Option<LeaseHolder> {
    let may_see_names = match visibility {
        Visibility::Nothing => return None,
        Visibility::Reader(scope) => {
            let keys = key_count(rows, id);
            keys > 0 && scope.as_ref().is_none_or(|scope| has_all(rows, id, keys, scope))
        }
        Visibility::Admin => true,
    };
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let (granted, user, login) =
        with_holder(rows, id, |it| (it.granted, text(it.user), it.login.map(str::to_owned)))?;
    Some(LeaseHolder {
        age_seconds: now.0.saturating_sub(granted.0) / SECOND,
        user: may_see_names.then_some(user),
        login: if may_see_names { login } else { None },
        note: if may_see_names { note(rows, id).map(|note| text(&note)) } else { None },
    })
}

/// The action that a client wants to perform on a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LeaseAction {
    /// Renew the lease, or attach a key to it.
    Renew,
    Revoke,
}

/// Returns whether the client has permission for `action`. The lease must exist.
pub(crate) fn may_use(
    rows: &impl ReadEngine,
    id: LeaseId,
    client: &Requester,
    action: LeaseAction,
) -> bool {
    let Some(scope) = &client.scope else { return true };
    if planted!(LargeLeaseNotRenewed)
        && action == LeaseAction::Renew
        && key_count(rows, id) > LARGE_WORK
    {
        return false;
    }
    // All clients behind a sidecar have the sidecar's name in `user`, so that name alone does not
    // identify the holder. Such a client counts as the holder only if it also has all of the
    // holder's write permissions.
    let is_holder = with_holder(rows, id, |holder| {
        holder.user == client.user.as_bytes() && (client.login.is_none() || holder.is_within(scope))
    }) == Some(true);
    if is_holder && action == LeaseAction::Renew {
        return true;
    }
    let keys = key_count(rows, id);
    if keys == 0 {
        // True if the client has all of the holder's permissions, or if no holder is recorded.
        let is_open = with_holder(rows, id, |holder| holder.is_within(scope)) != Some(false);
        return is_holder || is_open || planted!(EmptyLeaseIsAnybodys);
    }
    has_all(rows, id, keys, scope)
}

/// Returns whether `scope` contains all keys of the lease. `keys` is the lease's number of keys.
fn has_all(rows: &impl ReadEngine, id: LeaseId, keys: u64, scope: &Scope) -> bool {
    // Counts the rows before the row that would attach `key` to the lease. The difference of two
    // such counts is the number of the lease's keys in a range.
    let before = |key: &[u8]| rows.count_before(Space::Meta, &row_key(ATTACHED, id, key));
    let within = scope.spans().iter().map(|(start, end)| {
        end.as_deref().map_or_else(|| before(&[]) + keys, before) - before(start)
    });
    within.sum::<u64>() == keys
}

/// Returns the leases that a request renews, revokes or attaches keys to, in any of its branches.
fn used_by(request: &Request) -> BTreeSet<LeaseId> {
    let mut leases = BTreeSet::new();
    request.parts(&mut |part| {
        if let Part::UsesLease(id) = part {
            leases.insert(id);
        }
    });
    leases
}

/// Rejects a request that uses a lease without permission. A lease that does not exist passes the
/// check, because the transaction branch that uses it may not be executed.
pub(in crate::store) fn check_leases(
    rows: &impl ReadEngine,
    request: &Request,
    client: &Requester,
) -> Result<(), Refusal> {
    if client.scope.is_none() {
        return Ok(());
    }
    let action = if matches!(request, Request::RevokeLease(_)) {
        LeaseAction::Revoke
    } else {
        LeaseAction::Renew
    };
    let is_foreign =
        |id: &LeaseId| lease(rows, *id).is_some() && !may_use(rows, *id, client, action);
    used_by(request)
        .into_iter()
        .find(is_foreign)
        .map_or(Ok(()), |id| Err(Refusal::ForeignLease(id)))
}
