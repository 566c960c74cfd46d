//! Simulated clients that run random transactions on a few shared keys, and occasionally compact
//! the revision history.

use super::{ActorContext, unexpected};
use crate::checks::coordination::transactions::SHARED;
use bytes::Bytes;
use paxos_ssh_client::{
    Attach, Compare, Detail, KeyRange, Op, RangeRead, Relation, SortBy, Target, Txn,
};
use paxos_ssh_core::store::outcome::Refusal;
use paxos_ssh_core::store::request::{Request, Response};
use std::rc::Rc;
use std::time::Duration;

/// The names of the shared keys. Some are prefixes of others, so that ranges overlap.
const KEYS: [&str; 6] = ["a", "a/1", "a/2", "b", "b/1", "c"];

/// The maximum age of a historical read, in revisions.
const PAST_REVISIONS: u64 = 60;

/// The range of timeouts that `read_impatiently` uses.
const SHORT_TIMEOUT_MILLIS: (u64, u64) = (20, 120);

fn shared_key(name: &str) -> Bytes {
    format!("{SHARED}{name}").into()
}

/// Generates a random key, prefix or range among the shared keys.
pub(super) fn draw_range(ctx: &ActorContext) -> KeyRange {
    let key = || shared_key(KEYS[ctx.below(KEYS.len() as u64) as usize]);
    match ctx.below(6) {
        0 => KeyRange::Prefix(shared_key("")),
        1 => KeyRange::Prefix(key()),
        2 => KeyRange::Between(key(), key()),
        _ => KeyRange::Key(key()),
    }
}

/// Generates one random transaction.
struct TxnGenerator<'a> {
    ctx: &'a ActorContext,
    /// The lowest and the highest revision that the transaction may read.
    readable: (u64, u64),
    /// The oldest revision that the transaction reads.
    oldest_read: Option<u64>,
}

impl TxnGenerator<'_> {
    /// Returns a random recent revision that the transaction may read.
    fn recent_revision(&self) -> u64 {
        self.readable.1.saturating_sub(self.ctx.below(PAST_REVISIONS)).max(self.readable.0)
    }

    /// Generates a transaction that modifies only keys in `unmodified`, each at most once, and
    /// removes those keys from the list. `depth` limits the nesting.
    fn txn(&mut self, unmodified: &mut Vec<Bytes>, depth: u64) -> Txn {
        let compares = (0..self.ctx.below(3)).map(|_| self.compare()).collect();
        // Only one branch runs, so both may modify the same keys.
        let mut unmodified_otherwise = unmodified.clone();
        let (then, otherwise) =
            (self.branch(unmodified, depth), self.branch(&mut unmodified_otherwise, depth));
        unmodified.retain(|key| unmodified_otherwise.contains(key));
        Txn { compares, then, otherwise }
    }

    fn compare(&self) -> Compare {
        let ctx = self.ctx;
        let target = match ctx.below(4) {
            0 => Target::Revision(self.recent_revision()),
            // Half of these compare with 0, which tests whether the key exists.
            1 => Target::CreateRevision(ctx.below(2) * self.recent_revision()),
            2 => Target::Version(ctx.below(3)),
            _ => Target::Value(ctx.below(10).to_string().into()),
        };
        let relations = [Relation::Equal, Relation::NotEqual, Relation::Less, Relation::Greater];
        Compare { keys: draw_range(ctx), relation: relations[ctx.below(4) as usize], target }
    }

    fn branch(&mut self, unmodified: &mut Vec<Bytes>, depth: u64) -> Vec<Op> {
        (0..self.ctx.below(4)).map(|_| self.operation(unmodified, depth)).collect()
    }

    fn operation(&mut self, unmodified: &mut Vec<Bytes>, depth: u64) -> Op {
        let (ctx, keys) = (self.ctx, draw_range(self.ctx));
        let is_unmodified =
            KEYS.map(shared_key).iter().all(|key| !keys.contains(key) || unmodified.contains(key));
        // Whether a put or a delete returns the previous values.
        let previous = ctx.per_mille(500);
        match ctx.below(10) {
            0..5 if !unmodified.is_empty() => {
                let key = unmodified.swap_remove(ctx.below(unmodified.len() as u64) as usize);
                let value = Some(ctx.unique_number().to_string().into());
                Op::Put { key, value, lease: Attach::None, previous }
            }
            5 if is_unmodified => {
                unmodified.retain(|key| !keys.contains(key));
                Op::Delete { keys, previous }
            }
            6 if depth > 0 => Op::Txn(self.txn(unmodified, depth - 1)),
            _ => Op::Get(self.read(keys)),
        }
    }

    fn read(&mut self, keys: KeyRange) -> RangeRead {
        let (ctx, mut read) = (self.ctx, RangeRead::new(keys));
        read.revision = ctx.per_mille(200).then(|| self.recent_revision());
        self.oldest_read = self.oldest_read.into_iter().chain(read.revision).min();
        read.after = ctx.per_mille(200).then(|| shared_key("a/1"));
        read.limit = ctx.per_mille(300).then(|| 1 + ctx.below(3));
        read.detail =
            [Detail::Values, Detail::Values, Detail::Keys, Detail::Count][ctx.below(4) as usize];
        if ctx.per_mille(300) {
            use SortBy::{CreateRevision, Key, Revision, Value, Version};
            read.sort_by = [Key, Version, CreateRevision, Revision, Value][ctx.below(5) as usize];
            read.descending = ctx.per_mille(500);
            // Filter by ranges of modification revisions and creation revisions.
            read.changed = (ctx.below(2) * self.recent_revision(), u64::MAX);
            read.created = (0, if ctx.per_mille(300) { self.recent_revision() } else { u64::MAX });
        }
        read
    }
}

/// Waits until the cluster supports transactions (version 4), and returns the current revision.
pub(super) async fn current_revision(ctx: &ActorContext) -> u64 {
    let request = Request::txn(Txn::default());
    match ctx.retry(&request, None).await {
        Ok(Response::Txn(result)) => result.revision,
        other => unexpected(&request, &other),
    }
}

/// Runs random transactions, and checks each result against the model of the store.
pub(super) async fn run_transactions(ctx: Rc<ActorContext>) {
    // Reads of past revisions go back no further than this revision.
    let first = current_revision(&ctx).await;
    // Half of the clients number their writes within a session, as the Rust client does.
    let (has_session, compacts) = (ctx.per_mille(500), ctx.per_mille(300));
    let (mut nonce, mut sequence) = (ctx.unique_number(), 0);
    loop {
        ctx.sleep(ctx.below(30_000)).await;
        let min_revision = ctx.min_revision.get();
        let mut generator =
            TxnGenerator { ctx: &ctx, readable: (first, min_revision), oldest_read: None };
        let mut txn = generator.txn(&mut KEYS.map(shared_key).to_vec(), 2);
        // In a session, the id has the form `session-NONCE-SEQUENCE-ACKNOWLEDGED`.
        let id = match has_session {
            true => format!("session-{nonce:032x}-{sequence}-{sequence}"),
            false => format!("t{}", ctx.unique_number()),
        };
        // Only a write can open a session, so replace the first transaction with a write.
        if has_session && sequence == 0 {
            (txn, generator.oldest_read) = (Txn::of(vec![Op::delete(shared_key("c"))]), None);
        }
        let request = Request::txn(txn.clone());
        sequence += 1;
        match (ctx.retry(&request, Some(&id)).await, generator.oldest_read) {
            (Ok(Response::Txn(result)), _) => {
                let checks = &mut *ctx.checks();
                checks.transactions.check_response(&checks.change_log, &txn, min_revision, &result);
                checks.count("transactions", 1);
            }
            (Err(Refusal::Compacted { .. }), Some(oldest_read)) => {
                ctx.checks().change_log.check_compacted("transactions", oldest_read);
            }
            // The session has expired, so start a new one.
            (Err(Refusal::NoSession), _) => (nonce, sequence) = (ctx.unique_number(), 0),
            (other, _) => unexpected(&request, &other),
        }
        if compacts && ctx.per_mille(50) {
            compact(&ctx, generator.recent_revision()).await;
        }
    }
}

/// Reads with a short timeout, so that new reads start during an election while all other clients
/// are blocked on earlier requests.
pub(super) async fn read_impatiently(ctx: Rc<ActorContext>) {
    // Wait until the cluster supports transactions.
    current_revision(&ctx).await;
    let millis = ctx.random.borrow_mut().between(SHORT_TIMEOUT_MILLIS.0, SHORT_TIMEOUT_MILLIS.1);
    ctx.timeout.set(Some(Duration::from_millis(millis)));
    loop {
        ctx.sleep(ctx.below(20_000)).await;
        let txn = Txn::of(vec![Op::Get(RangeRead::new(draw_range(&ctx)))]);
        let (request, min_revision) = (Request::txn(txn.clone()), ctx.min_revision.get());
        match ctx.try_once(&request, None).await {
            Some(Ok(Response::Txn(result))) => {
                let checks = &mut *ctx.checks();
                checks.transactions.check_response(&checks.change_log, &txn, min_revision, &result);
                checks.count("impatient reads", 1);
            }
            None => {}
            Some(other) => unexpected(&request, &other),
        }
    }
}

/// Compacts up to `revision`, and checks that this revision itself can still be read.
pub(super) async fn compact(ctx: &ActorContext, revision: u64) {
    if ctx.write(&Request::Compact(revision)).await.is_ok() {
        let mut read = RangeRead::new(KeyRange::Prefix(shared_key("")));
        read.revision = Some(revision);
        // The read may fail only if the history has since been compacted further.
        if ctx.retry(&Request::txn(Txn::of(vec![Op::Get(read)])), None).await.is_err() {
            ctx.checks().change_log.check_compacted("transactions", revision);
        }
        ctx.checks().count("compactions", 1);
    }
}
