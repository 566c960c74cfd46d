//! Simulated clients that undo recent changes to shared keys while other clients write those keys.
//!
//! They use the product's `Undo`, which reads the change history and plans transactions that
//! restore the earlier values. Such a transaction must never overwrite a write that happened after
//! the planning.

use super::transactions::current_revision;
use super::{ActorContext, unexpected};
use crate::checks::coordination::transactions::SHARED;
use crate::checks::violated;
use bytes::Bytes;
use paxos_ssh_client::KeyRange;
use paxos_ssh_core::store::events::Position;
use paxos_ssh_core::store::history::lookback::{Changes, Lookback};
use paxos_ssh_core::store::history::undo::{Goal, Undo};
use paxos_ssh_core::store::outcome::Refusal;
use paxos_ssh_core::store::request::{Request, Response};
use std::collections::BTreeMap;
use std::rc::Rc;

/// The maximum number of revisions that an undo goes back.
const REVISIONS_BACK_MAX: u64 = 8;

/// The latest revision of each key that was seen while planning the undo, or `None` for a deleted
/// key.
type SeenRevisions = BTreeMap<Bytes, Option<u64>>;

/// Reads one page of the change history. Returns `None` if that part has been compacted.
async fn read_history_page(ctx: &ActorContext, lookback: &Lookback) -> Option<Changes> {
    let request = Request::History(Box::new(lookback.clone()));
    match ctx.retry(&request, None).await {
        Ok(Response::Changes(page)) => Some(page),
        Err(Refusal::Compacted { .. }) => None,
        other => unexpected(&request, &other),
    }
}

/// Reads the history that `goal` needs. Returns `None` if a part of it has been compacted.
async fn plan_undo(ctx: &ActorContext, goal: Goal) -> Option<(Undo, SeenRevisions)> {
    let (mut undo, mut seen) = (Undo::new(goal, SHARED.into()), SeenRevisions::new());
    // `read` returns the next history request, and `take` adds the response to the plan.
    while let Some(lookback) = undo.read() {
        let page = read_history_page(ctx, lookback).await?;
        for change in &page.changes {
            seen.insert(change.key.clone(), change.item.as_ref().map(|item| item.revision));
        }
        undo.take(page);
    }
    Some((undo, seen))
}

/// Checks that the undo at `revision` overwrote only values that were seen during planning.
async fn check_undo(ctx: &ActorContext, revision: u64, seen: &SeenRevisions) {
    let mut lookback = Lookback::new(KeyRange::prefix(SHARED));
    (lookback.from, lookback.last) = (Some(Position::at(revision)), Some(revision));
    for change in read_history_page(ctx, &lookback).await.into_iter().flat_map(|page| page.changes)
    {
        let replaced = change.previous.as_ref().map(|item| item.revision);
        // Only the changes that this client made belong to the undo.
        if *change.user == format!("actor{}", ctx.id) && seen.get(&change.key) != Some(&replaced) {
            violated("undo", &format!("an undo overwrote a newer write: {change:?}"));
        }
    }
}

/// Repeatedly undoes one recent revision, or all changes since a recent revision.
pub(super) async fn undo_recent_changes(ctx: Rc<ActorContext>) {
    ctx.checks().transactions.has_undo_clients = true;
    loop {
        let revision =
            current_revision(&ctx).await.saturating_sub(ctx.below(REVISIONS_BACK_MAX)).max(1);
        let goal = if ctx.per_mille(500) { Goal::Revision(revision) } else { Goal::To(revision) };
        // Skip a revision that no client has seen yet, as happens while the store is empty.
        let is_known = revision <= ctx.min_revision.get();
        let Some((undo, seen)) = (if is_known { plan_undo(&ctx, goal).await } else { None }) else {
            continue;
        };
        // Each part is one transaction. If it fails, retry it without the keys that have changed.
        for mut part in undo.parts() {
            while !part.0.is_empty() {
                let request = Request::txn(part.txn());
                let result = match ctx.write(&request).await {
                    Ok(Response::Txn(result)) => result,
                    other => unexpected(&request, &other),
                };
                let counter = if result.succeeded { "undone" } else { "undo raced" };
                *ctx.checks().counts.entry(counter).or_default() += 1;
                if result.succeeded {
                    check_undo(&ctx, result.revision, &seen).await;
                    break;
                }
                // The results are omitted if the history that they need has been compacted.
                let Some(results) = result.results else { break };
                if part.remove_changed(&results).is_empty() {
                    violated("undo", &format!("{request:?} failed, and no key has changed"));
                }
            }
        }
    }
}
