//! Simulated clients that watch keys through random nodes, and occasionally fall behind.
//!
//! A watch is a series of *polls*. Each returns the events from a given revision onwards, and the
//! position at which the next poll continues. `change_log` is the checks' record of all changes.

use super::transactions::{compact, current_revision, draw_range};
use super::{ActorContext, unexpected};
use crate::checks::coordination::{ROOT, watches};
use paxos_ssh_client::KeyRange;
use paxos_ssh_core::store::events::{Poll, Position};
use paxos_ssh_core::store::outcome::Refusal;
use paxos_ssh_core::store::request::{Request, Response};
use std::rc::Rc;

/// How long a node may hold a poll while there are no events.
pub(super) const WAIT_MILLIS: u64 = 300;

/// Watches a range of keys. At the end of the simulation, it continues until it has all events.
pub(super) async fn watch(ctx: Rc<ActorContext>) {
    let from = Position::at(current_revision(&ctx).await + 1);
    let keys = if ctx.per_mille(400) { KeyRange::prefix(ROOT) } else { draw_range(&ctx) };
    let (watcher, previous) = (ctx.unique_number(), ctx.per_mille(500));
    let mut poll = Poll { watcher, keys, from, previous, wait_millis: WAIT_MILLIS };
    while !ctx.is_stopping.get() || poll.from.revision <= ctx.checks().change_log.revision {
        // Occasionally pause for up to two seconds, and so fall behind.
        if ctx.per_mille(20) {
            ctx.sleep(ctx.below(2_000_000)).await;
        }
        if !poll_watch(&ctx, &mut poll).await {
            ctx.checks().count("watches that were too late", 1);
        }
    }
}

/// Compacts the history, and then watches from the compaction revision or just before it. This
/// tests a boundary that an up-to-date watcher rarely reaches.
pub(super) async fn compact_and_watch(ctx: Rc<ActorContext>) {
    let (first, watcher) = (current_revision(&ctx).await + 1, ctx.unique_number());
    loop {
        ctx.sleep(ctx.below(400_000)).await;
        // Compact up to one of the last twenty revisions that clients have seen.
        let revision = ctx.min_revision.get().saturating_sub(ctx.below(20));
        if revision < first {
            continue;
        }
        compact(&ctx, revision).await;
        let from = Position::at(revision.saturating_sub(ctx.below(8)).max(first));
        let (keys, previous) = (KeyRange::prefix(ROOT), ctx.per_mille(500));
        let mut poll = Poll { watcher, keys, from, previous, wait_millis: WAIT_MILLIS };
        // Repeat until a poll starts at a revision that is not compacted.
        while !poll_watch(&ctx, &mut poll).await {}
        ctx.checks().count("replays", 1);
    }
}

/// Polls a watch once and checks the events. If the start revision was compacted, moves the watch
/// to the oldest available revision and returns false.
pub(super) async fn poll_watch(ctx: &ActorContext, poll: &mut Poll) -> bool {
    let request = Request::Watch(poll.clone());
    match ctx.retry(&request, None).await {
        Ok(Response::Events(page)) => {
            watches::check_page(&ctx.checks().change_log, poll, &page);
            ctx.checks().count("events", page.events.len());
            poll.from = page.next;
            true
        }
        Err(Refusal::Compacted { oldest }) => {
            ctx.checks().change_log.check_compacted("watches", poll.from.revision);
            poll.from = Position::at(oldest);
            false
        }
        other => unexpected(&request, &other),
    }
}
