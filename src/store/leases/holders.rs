//! Who was granted a lease, and who may use it.
//!
//! A client may renew a lease, attach keys to it and revoke it if it may write all its keys. That
//! is judged by counts, so it costs the same for any lease. From cluster version 5 on a lease also
//! records its holder:
//!
//! * The holder may always renew it and attach keys.
//! * While it has no keys, it is open only to the holder and to clients that may write all that the
//!   holder may.
//!
//! ```text
//! 4 | id    ends when empty u8 | replicated time u64 | user | start | end | start | end | …
//! ```
//! Names and keys follow their length, a u32. An empty end stands for none. From cluster version 6
//! on, [`HAS_LOGIN`] in the first byte says that the user of a sidecar follows the user.

use super::scope::{LoginName, Requester, Scope};
use super::{ATTACHED, HOLDER, NOTE, SECOND, key_count, lease, row_key};
use crate::paxos::ballot::ClusterTime;
use crate::store::cost::LARGE_WORK;
use crate::store::engine::{ReadEngine, Space};
use crate::store::outcome::Refusal;
use crate::store::range::LeaseId;
use crate::store::request::{Part, Request};
use crate::store::tenant::Tenant;
use bytes::{BufMut, Bytes};
use std::collections::BTreeSet;

/// Memory that a holder's row takes beside the name and the ranges in it.
const ROW_MEMORY: u64 = 170;

/// Marks the row of a holder that is a user of a sidecar.
const HAS_LOGIN: u8 = 2;

/// Room for a program's name, a process id and a host's name.
pub(crate) const NOTE_BYTES_MAX: usize = 200;

/// The most memory that a note takes.
pub(crate) const NOTE_MEMORY: u64 = ROW_MEMORY + NOTE_BYTES_MAX as u64;

/// Who was granted a lease.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LeaseHolder {
    /// Since the grant, in the cluster's time, which leaves out outages.
    pub age_seconds: u64,
    /// The user, as the node knew it. None unless the client that asks may read all keys of the
    /// lease; for a lease without keys, unless it is an admin.
    pub user: Option<String>,
    /// What the holder said of itself, which nothing has checked. It takes the same rights.
    pub note: Option<String>,
    /// The user of a sidecar, if `user` is that sidecar's certificate. Frames have no room for it.
    pub(crate) login: Option<String>,
}

impl LeaseHolder {
    pub(crate) fn tenant(&self) -> Option<Tenant> {
        Some(Tenant::from_names(self.user.as_ref()?, self.login.as_deref()))
    }

    /// About its bytes in an answer.
    pub(crate) fn bytes(&self) -> usize {
        let texts = self.user.iter().chain(&self.note).chain(&self.login);
        size_of::<LeaseHolder>() + texts.map(String::len).sum::<usize>()
    }
}

/// What a client is told about the holders of leases.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum Insight {
    /// Its program knows no holders.
    #[default]
    Nothing,
    /// Their names, for leases whose keys it may read; without a scope it may read all keys.
    Reader(Option<Scope>),
    Admin,
}

impl Insight {
    /// The rows that it takes to tell of one holder.
    pub(crate) fn work(&self) -> u64 {
        let Insight::Reader(Some(scope)) = self else { return 1 };
        1 + scope.spans().len() as u64
    }
}

/// A holder's row.
struct HolderRow<'a> {
    /// `put --ttl` made the lease for one key.
    ends_when_empty: bool,
    granted: ClusterTime,
    user: &'a [u8],
    login: Option<&'a str>,
    /// The ranges that the holder may write, still encoded.
    spans: &'a [u8],
}

fn take<'a>(row: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = u32::from_be_bytes(row.split_off(..4)?.try_into().ok()?);
    row.split_off(..usize::try_from(length).ok()?)
}

impl<'a> HolderRow<'a> {
    fn decode(mut row: &'a [u8]) -> Option<HolderRow<'a>> {
        let flags = row.split_off(..1)?[0];
        let granted = ClusterTime(u64::from_be_bytes(row.split_off(..8)?.try_into().ok()?));
        let (ends_when_empty, user) = (flags & !HAS_LOGIN == 1, take(&mut row)?);
        let login =
            if flags & HAS_LOGIN > 0 { Some(str::from_utf8(take(&mut row)?).ok()?) } else { None };
        Some(HolderRow { ends_when_empty, granted, user, login, spans: row })
    }

    /// Whether the scope has all keys that the holder may write.
    fn is_within(&self, scope: &Scope) -> bool {
        let mut rest = self.spans;
        let mut spans = std::iter::from_fn(|| Some((take(&mut rest)?, take(&mut rest)?)));
        spans.all(|(start, end)| scope.covers(start, Some(end).filter(|end| !end.is_empty())))
    }
}

pub(super) fn has_layout(row: &[u8]) -> bool {
    HolderRow::decode(row).is_some()
}

pub(super) fn encode(
    holder: &Requester,
    login: Option<&LoginName>,
    now: ClusterTime,
    ends_when_empty: bool,
) -> Vec<u8> {
    let mut row = vec![u8::from(ends_when_empty) + HAS_LOGIN * u8::from(login.is_some())];
    row.put_u64(now.0);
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

/// Memory that the holder's row of a lease takes.
pub(crate) fn memory_of(holder: &Requester) -> u64 {
    let spans = holder.scope.iter().flat_map(Scope::spans);
    let bytes = spans.map(|(start, end)| 8 + start.len() + end.as_ref().map_or(0, |end| end.len()));
    let login = holder.login.as_ref().map_or(0, |login| 4 + login.as_str().len());
    ROW_MEMORY + (holder.user.len() + login + bytes.sum::<usize>()) as u64
}

/// What `look` makes of a lease's holder; none if it records none.
fn look_at<T>(
    rows: &impl ReadEngine,
    id: LeaseId,
    look: impl FnOnce(HolderRow<'_>) -> T,
) -> Option<T> {
    rows.peek(Space::Meta, &row_key(HOLDER, id, &[]), |row| HolderRow::decode(row).map(look))?
}

/// A lease that a put made has a note only if it has taken over that of another.
pub(crate) fn is_carried_over(rows: &impl ReadEngine, id: LeaseId) -> bool {
    look_at(rows, id, |holder| holder.ends_when_empty) == Some(true)
        && rows.peek(Space::Meta, &row_key(NOTE, id, &[]), |_| ()).is_some()
}

pub(super) fn is_recorded(rows: &impl ReadEngine, id: LeaseId) -> bool {
    look_at(rows, id, |_| ()).is_some()
}

pub(super) fn ends_when_empty(rows: &impl ReadEngine, id: LeaseId) -> bool {
    look_at(rows, id, |holder| holder.ends_when_empty) == Some(true)
}

pub(super) fn note(rows: &impl ReadEngine, id: LeaseId) -> Option<Bytes> {
    rows.peek(Space::Meta, &row_key(NOTE, id, &[]), Bytes::copy_from_slice)
}

pub(super) fn tenant_of(rows: &impl ReadEngine, id: LeaseId) -> Option<Tenant> {
    look_at(rows, id, |it| Tenant::from_names(&String::from_utf8_lossy(it.user), it.login))
}

/// When the lease was granted, if to this user.
pub(super) fn granted_to(rows: &impl ReadEngine, id: LeaseId, user: &str) -> Option<ClusterTime> {
    look_at(rows, id, |holder| (holder.user == user.as_bytes()).then_some(holder.granted))?
}

/// The holder of a lease, as far as this client may know it.
pub(in crate::store) fn shown(
    rows: &impl ReadEngine,
    id: LeaseId,
    now: ClusterTime,
    insight: &Insight,
) -> Option<LeaseHolder> {
    let is_named = match insight {
        Insight::Nothing => return None,
        Insight::Reader(scope) => {
            let keys = key_count(rows, id);
            keys > 0 && scope.as_ref().is_none_or(|scope| has_all(rows, id, keys, scope))
        }
        Insight::Admin => true,
    };
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let (granted, user, login) =
        look_at(rows, id, |it| (it.granted, text(it.user), it.login.map(str::to_owned)))?;
    Some(LeaseHolder {
        age_seconds: now.0.saturating_sub(granted.0) / SECOND,
        user: is_named.then_some(user),
        login: login.filter(|_| is_named),
        note: note(rows, id).filter(|_| is_named).map(|note| text(&note)),
    })
}

/// What a client wants of a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Use {
    /// Or attach a key to it.
    Renew,
    Revoke,
}

/// Whether the client has the right to a lease that exists.
pub(crate) fn may_use(rows: &impl ReadEngine, id: LeaseId, client: &Requester, to: Use) -> bool {
    let Some(scope) = &client.scope else { return true };
    if planted!(LargeLeaseNotRenewed) && to == Use::Renew && key_count(rows, id) > LARGE_WORK {
        return false;
    }
    // The users of a sidecar share its name, and differ in their login names and rights.
    let is_holder = look_at(rows, id, |holder| {
        holder.user == client.user.as_bytes() && (client.login.is_none() || holder.is_within(scope))
    }) == Some(true);
    if is_holder && to == Use::Renew {
        return true;
    }
    let keys = key_count(rows, id);
    if keys == 0 {
        let is_open = look_at(rows, id, |holder| holder.is_within(scope)) != Some(false);
        return is_holder || is_open || planted!(EmptyLeaseIsAnybodys);
    }
    has_all(rows, id, keys, scope)
}

/// Whether all keys of a lease, of which it has so many, are in the scope.
fn has_all(rows: &impl ReadEngine, id: LeaseId, keys: u64, scope: &Scope) -> bool {
    let before = |key: &[u8]| rows.count_before(Space::Meta, &row_key(ATTACHED, id, key));
    let within = scope.spans().iter().map(|(start, end)| {
        end.as_deref().map_or_else(|| before(&[]) + keys, before) - before(start)
    });
    within.sum::<u64>() == keys
}

/// The leases that a request renews, revokes or attaches keys to, in any of its branches.
pub(crate) fn used_by(request: &Request) -> BTreeSet<LeaseId> {
    let mut leases = BTreeSet::new();
    request.parts(&mut |part| {
        if let Part::UsesLease(id) = part {
            leases.insert(id);
        }
    });
    leases
}

/// Refuses a request that uses a lease without the right to it. One that does not exist passes: the
/// branch that names it may not be taken.
pub(in crate::store) fn check_leases(
    rows: &impl ReadEngine,
    request: &Request,
    client: &Requester,
) -> Result<(), Refusal> {
    if client.scope.is_none() {
        return Ok(());
    }
    let to = if matches!(request, Request::RevokeLease(_)) { Use::Revoke } else { Use::Renew };
    let is_foreign = |id: &LeaseId| lease(rows, *id).is_some() && !may_use(rows, *id, client, to);
    used_by(request)
        .into_iter()
        .find(is_foreign)
        .map_or(Ok(()), |id| Err(Refusal::ForeignLease(id)))
}
