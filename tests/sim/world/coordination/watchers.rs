//! Simulated clients that watch keys through random nodes, and occasionally fall behind.

use super::transactions::{compact, draw_range, first_revision};
use super::{Desk, unexpected};
use crate::checks::coordination::{ROOT, watches};
use paxos_ssh::client::KeyRange;
use paxos_ssh::store::events::{Poll, Position};
use paxos_ssh::store::outcome::Refusal;
use paxos_ssh::store::request::{Request, Response};
use std::rc::Rc;

pub(super) const WAIT_MILLIS: u64 = 300;

pub(super) async fn watch(desk: Rc<Desk>) {
    let from = Position::at(first_revision(&desk).await + 1);
    let keys = if desk.per_mille(400) { KeyRange::prefix(ROOT) } else { draw_range(&desk) };
    let (watcher, previous) = (desk.unique(), desk.per_mille(500));
    let mut poll = Poll { watcher, keys, from, previous, wait_millis: WAIT_MILLIS };
    while !desk.is_leaving.get() || poll.from.revision <= desk.checks().truth.revision {
        if desk.per_mille(20) {
            desk.sleep(desk.below(2_000_000)).await;
        }
        if !follow(&desk, &mut poll).await {
            desk.checks().count("watches that were too late", 1);
        }
    }
}

/// Compacts the history, and then watches from the compaction revision or just before it. This
/// tests a boundary that an up-to-date watcher rarely reaches.
pub(super) async fn replay(desk: Rc<Desk>) {
    let (first, watcher) = (first_revision(&desk).await + 1, desk.unique());
    loop {
        desk.sleep(desk.below(400_000)).await;
        let revision = desk.floor.get().saturating_sub(desk.below(20));
        if revision < first {
            continue;
        }
        compact(&desk, revision).await;
        let from = Position::at(revision.saturating_sub(desk.below(8)).max(first));
        let (keys, previous) = (KeyRange::prefix(ROOT), desk.per_mille(500));
        let mut poll = Poll { watcher, keys, from, previous, wait_millis: WAIT_MILLIS };
        while !follow(&desk, &mut poll).await {}
        desk.checks().count("replays", 1);
    }
}

/// Polls a watch once and checks the events. If the start revision was compacted, moves the watch
/// to the oldest available revision and returns false.
pub(super) async fn follow(desk: &Desk, poll: &mut Poll) -> bool {
    let request = Request::Watch(poll.clone());
    match desk.insist(&request, None).await {
        Ok(Response::Events(page)) => {
            watches::answered(&desk.checks().truth, poll, &page);
            desk.checks().count("events", page.events.len());
            poll.from = page.next;
            true
        }
        Err(Refusal::Compacted { oldest }) => {
            desk.checks().truth.is_compacted("watches", poll.from.revision);
            poll.from = Position::at(oldest);
            false
        }
        other => unexpected(&request, &other),
    }
}
