//! Describes what a request may do to leased keys, and which requests must stay in order.
//!
//! The names of keys play no part: any key with a lease may be a lock, because clients such as
//! etcd's build locks from ordinary transactions.

use bytes::Bytes;
use paxos_ssh_interface::wire::client_request::{
    Attach, Consistency, Item, KeyRange, LeaseId, Op, OpResult, Request, Response, Txn,
};

/// Something that a request may do, in any branch of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    Deletes(KeyRange),
    Revokes(LeaseId),
    Grants(LeaseId),
    /// Writes a key with a lease, as a client does to join the queue of a lock.
    Attaches(Bytes, Attach),
    /// Reads the newest state of one key, as a waiter does before it uses the lock.
    Reads(Bytes),
}

impl Step {
    pub(super) fn of(request: &Request) -> Vec<Step> {
        match request {
            Request::Put { lease: Attach::None, .. } => Vec::new(),
            Request::Put { key, lease, .. } => vec![Step::Attaches(key.clone(), *lease)],
            Request::Delete { key, .. } => vec![Step::Deletes(KeyRange::Key(key.clone()))],
            Request::DeleteRange(keys) => vec![Step::Deletes(keys.clone())],
            Request::RevokeLease(id) => vec![Step::Revokes(*id)],
            Request::GrantLease { id: Some(id), .. } => vec![Step::Grants(*id)],
            Request::Contend { contender, .. } => {
                vec![Step::Attaches(contender.key().clone(), Attach::Lease(contender.lease()))]
            }
            Request::Txn { txn, .. } if txn.is_permission_check() => Vec::new(),
            Request::Txn { txn, consistency } => {
                let mut steps = Vec::new();
                let is_linearizable = *consistency == Consistency::Linearizable;
                add_steps(txn, is_linearizable && !txn.may_write(), &mut steps);
                steps
            }
            _ => Vec::new(),
        }
    }

    pub(super) fn removes(&self) -> bool {
        matches!(self, Step::Deletes(_) | Step::Revokes(_))
    }

    /// Returns whether `later` must not be sent while this step can still be applied.
    pub(super) fn must_precede(&self, later: &Step) -> bool {
        match (self, later) {
            (Step::Deletes(keys), Step::Attaches(key, _)) => keys.contains(key),
            (Step::Revokes(revoked), Step::Grants(id) | Step::Attaches(_, Attach::Lease(id))) => {
                revoked == id
            }
            // A late join would put a key into the queue after its client has seen it leave.
            (Step::Attaches(key, _), Step::Deletes(keys)) => keys.contains(key),
            (Step::Attaches(key, _), Step::Reads(read)) => key == read,
            _ => false,
        }
    }

    /// Returns whether this step could remove the key that `later` reads.
    pub(super) fn may_remove_read(&self, later: &Step) -> bool {
        match (self, later) {
            (Step::Deletes(keys), Step::Reads(key)) => keys.contains(key),
            (Step::Revokes(_), Step::Reads(_)) => true,
            _ => false,
        }
    }

    /// Returns whether this step would remove a leased key that `response` shows.
    pub(super) fn removes_shown(&self, response: &Response) -> bool {
        let Response::Txn(result) = response else { return false };
        let removes = |item: &Item| match self {
            Step::Deletes(keys) => item.lease.is_some() && keys.contains(&item.key),
            Step::Revokes(id) => item.lease == Some(*id),
            _ => false,
        };
        shows(result.results.as_deref().unwrap_or_default(), &removes)
    }

    /// Returns a copy that does not keep the buffer of its request alive.
    pub(super) fn unshared(&self) -> Step {
        let copy = |bytes: &Bytes| Bytes::copy_from_slice(bytes);
        match self {
            Step::Deletes(keys) => Step::Deletes(match keys {
                KeyRange::Key(key) => KeyRange::Key(copy(key)),
                KeyRange::Prefix(prefix) => KeyRange::Prefix(copy(prefix)),
                KeyRange::Between(start, end) => KeyRange::Between(copy(start), copy(end)),
                KeyRange::From(start) => KeyRange::From(copy(start)),
            }),
            Step::Attaches(key, lease) => Step::Attaches(copy(key), *lease),
            other => other.clone(),
        }
    }

    /// Returns the memory that the step uses.
    pub(super) fn bytes(&self) -> usize {
        let keys = match self {
            Step::Deletes(KeyRange::Between(start, end)) => start.len() + end.len(),
            Step::Deletes(keys) => keys.start().len(),
            Step::Attaches(key, _) | Step::Reads(key) => key.len(),
            Step::Revokes(_) | Step::Grants(_) => 0,
        };
        size_of::<Step>() + keys
    }
}

fn add_steps(txn: &Txn, with_reads: bool, steps: &mut Vec<Step>) {
    for operation in txn.then.iter().chain(&txn.otherwise) {
        match operation {
            Op::Put { lease: Attach::None, .. } => {}
            Op::Put { key, lease, .. } => steps.push(Step::Attaches(key.clone(), *lease)),
            Op::Delete { keys, .. } => steps.push(Step::Deletes(keys.clone())),
            Op::Get(read) => {
                if let (KeyRange::Key(key), None, true) = (&read.keys, read.revision, with_reads) {
                    steps.push(Step::Reads(key.clone()));
                }
            }
            Op::Txn(nested) => add_steps(nested, with_reads, steps),
        }
    }
}

fn shows(results: &[OpResult], is_wanted: &impl Fn(&Item) -> bool) -> bool {
    results.iter().any(|result| match result {
        OpResult::Get(found) => found.items.iter().any(is_wanted),
        OpResult::Txn { results, .. } => shows(results, is_wanted),
        OpResult::Put { .. } | OpResult::Delete { .. } => false,
    })
}
