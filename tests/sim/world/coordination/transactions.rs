//! Simulated clients that run random transactions on a few shared keys, and occasionally compact
//! the revision history.

use super::{Desk, unexpected};
use crate::checks::coordination::transactions::SHARED;
use bytes::Bytes;
use paxos_ssh::client::{
    Attach, Compare, Detail, KeyRange, Op, RangeRead, Relation, SortBy, Target, Txn,
};
use paxos_ssh::store::outcome::Refusal;
use paxos_ssh::store::request::{Request, Response};
use std::rc::Rc;
use std::time::Duration;

const KEYS: [&str; 6] = ["a", "a/1", "a/2", "b", "b/1", "c"];

/// The maximum age of a historical read, in revisions.
const PAST_REVISIONS: u64 = 60;

/// The range of timeouts that `read_impatiently` uses.
const PATIENCE_MILLIS: (u64, u64) = (20, 120);

fn shared(name: &str) -> Bytes {
    format!("{SHARED}{name}").into()
}

pub(super) fn draw_range(desk: &Desk) -> KeyRange {
    let key = || shared(KEYS[desk.below(KEYS.len() as u64) as usize]);
    match desk.below(6) {
        0 => KeyRange::Prefix(shared("")),
        1 => KeyRange::Prefix(key()),
        2 => KeyRange::Between(key(), key()),
        _ => KeyRange::Key(key()),
    }
}

/// Generates one random transaction.
struct Drawing<'a> {
    desk: &'a Desk,
    /// The range of revisions that the transaction may read.
    past: (u64, u64),
    /// The oldest revision that the transaction reads.
    oldest: Option<u64>,
}

impl Drawing<'_> {
    fn recent(&self) -> u64 {
        self.past.1.saturating_sub(self.desk.below(PAST_REVISIONS)).max(self.past.0)
    }

    /// Generates a transaction that modifies only keys in `free`, each at most once.
    fn txn(&mut self, free: &mut Vec<Bytes>, depth: u64) -> Txn {
        let compares = (0..self.desk.below(3)).map(|_| self.compare()).collect();
        let mut other = free.clone();
        let (then, otherwise) = (self.branch(free, depth), self.branch(&mut other, depth));
        free.retain(|key| other.contains(key));
        Txn { compares, then, otherwise }
    }

    fn compare(&self) -> Compare {
        let desk = self.desk;
        let target = match desk.below(4) {
            0 => Target::Revision(self.recent()),
            1 => Target::CreateRevision(desk.below(2) * self.recent()),
            2 => Target::Version(desk.below(3)),
            _ => Target::Value(desk.below(10).to_string().into()),
        };
        let relations = [Relation::Equal, Relation::NotEqual, Relation::Less, Relation::Greater];
        Compare { keys: draw_range(desk), relation: relations[desk.below(4) as usize], target }
    }

    fn branch(&mut self, free: &mut Vec<Bytes>, depth: u64) -> Vec<Op> {
        (0..self.desk.below(4)).map(|_| self.operation(free, depth)).collect()
    }

    fn operation(&mut self, free: &mut Vec<Bytes>, depth: u64) -> Op {
        let (desk, keys) = (self.desk, draw_range(self.desk));
        let is_free = KEYS.map(shared).iter().all(|key| !keys.contains(key) || free.contains(key));
        let previous = desk.per_mille(500);
        match desk.below(10) {
            0..5 if !free.is_empty() => {
                let key = free.swap_remove(desk.below(free.len() as u64) as usize);
                let value = Some(desk.unique().to_string().into());
                Op::Put { key, value, lease: Attach::None, previous }
            }
            5 if is_free => {
                free.retain(|key| !keys.contains(key));
                Op::Delete { keys, previous }
            }
            6 if depth > 0 => Op::Txn(self.txn(free, depth - 1)),
            _ => Op::Get(self.read(keys)),
        }
    }

    fn read(&mut self, keys: KeyRange) -> RangeRead {
        let (desk, mut read) = (self.desk, RangeRead::new(keys));
        read.revision = desk.per_mille(200).then(|| self.recent());
        self.oldest = self.oldest.into_iter().chain(read.revision).min();
        read.after = desk.per_mille(200).then(|| shared("a/1"));
        read.limit = desk.per_mille(300).then(|| 1 + desk.below(3));
        read.detail =
            [Detail::Values, Detail::Values, Detail::Keys, Detail::Count][desk.below(4) as usize];
        if desk.per_mille(300) {
            use SortBy::{CreateRevision, Key, Revision, Value, Version};
            read.sort_by = [Key, Version, CreateRevision, Revision, Value][desk.below(5) as usize];
            read.descending = desk.per_mille(500);
            read.changed = (desk.below(2) * self.recent(), u64::MAX);
            read.created = (0, if desk.per_mille(300) { self.recent() } else { u64::MAX });
        }
        read
    }
}

/// Waits until the cluster supports transactions (version 4), and returns the current revision.
pub(super) async fn first_revision(desk: &Desk) -> u64 {
    let request = Request::txn(Txn::default());
    match desk.insist(&request, None).await {
        Ok(Response::Txn(result)) => result.revision,
        other => unexpected(&request, &other),
    }
}

pub(super) async fn transact(desk: Rc<Desk>) {
    let first = first_revision(&desk).await;
    // Half of the clients number their writes within a session, as the Rust client does.
    let (has_session, compacts) = (desk.per_mille(500), desk.per_mille(300));
    let (mut nonce, mut sequence) = (desk.unique(), 0);
    loop {
        desk.sleep(desk.below(30_000)).await;
        let floor = desk.floor.get();
        let mut drawing = Drawing { desk: &desk, past: (first, floor), oldest: None };
        let mut txn = drawing.txn(&mut KEYS.map(shared).to_vec(), 2);
        let id = match has_session {
            true => format!("session-{nonce:032x}-{sequence}-{sequence}"),
            false => format!("t{}", desk.unique()),
        };
        if has_session && sequence == 0 {
            (txn, drawing.oldest) = (Txn::of(vec![Op::delete(shared("c"))]), None);
        }
        let request = Request::txn(txn.clone());
        sequence += 1;
        match (desk.insist(&request, Some(&id)).await, drawing.oldest) {
            (Ok(Response::Txn(result)), _) => {
                let checks = &mut *desk.checks();
                checks.transactions.answered(&checks.truth, &txn, floor, &result);
                checks.count("transactions", 1);
            }
            (Err(Refusal::Compacted { .. }), Some(oldest)) => {
                desk.checks().truth.is_compacted("transactions", oldest);
            }
            (Err(Refusal::NoSession), _) => (nonce, sequence) = (desk.unique(), 0),
            (other, _) => unexpected(&request, &other),
        }
        if compacts && desk.per_mille(50) {
            compact(&desk, drawing.recent()).await;
        }
    }
}

/// Reads with a short timeout, so that new reads start during an election while all other clients
/// are blocked on earlier requests.
pub(super) async fn read_impatiently(desk: Rc<Desk>) {
    first_revision(&desk).await;
    let millis = desk.random.borrow_mut().between(PATIENCE_MILLIS.0, PATIENCE_MILLIS.1);
    desk.timeout.set(Some(Duration::from_millis(millis)));
    loop {
        desk.sleep(desk.below(20_000)).await;
        let txn = Txn::of(vec![Op::Get(RangeRead::new(draw_range(&desk)))]);
        let (request, floor) = (Request::txn(txn.clone()), desk.floor.get());
        match desk.try_once(&request, None).await {
            Some(Ok(Response::Txn(result))) => {
                let checks = &mut *desk.checks();
                checks.transactions.answered(&checks.truth, &txn, floor, &result);
                checks.count("impatient reads", 1);
            }
            None | Some(Err(Refusal::Version(_))) => {}
            Some(other) => unexpected(&request, &other),
        }
    }
}

/// Compacts up to `revision`, and checks that this revision itself can still be read.
pub(super) async fn compact(desk: &Desk, revision: u64) {
    if desk.write(&Request::Compact(revision)).await.is_ok() {
        let mut read = RangeRead::new(KeyRange::Prefix(shared("")));
        read.revision = Some(revision);
        if desk.insist(&Request::txn(Txn::of(vec![Op::Get(read)])), None).await.is_err() {
            desk.checks().truth.is_compacted("transactions", revision);
        }
        desk.checks().count("compactions", 1);
    }
}
