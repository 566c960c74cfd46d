//! Simulated clients that undo recent changes to shared keys while other clients write those keys.

use super::transactions::first_revision;
use super::{Desk, unexpected};
use crate::checks::coordination::transactions::SHARED;
use crate::checks::violated;
use bytes::Bytes;
use paxos_ssh::client::KeyRange;
use paxos_ssh::store::events::Position;
use paxos_ssh::store::history::lookback::{Changes, Lookback};
use paxos_ssh::store::history::undo::{Goal, Undo};
use paxos_ssh::store::outcome::Refusal;
use paxos_ssh::store::request::{Request, Response};
use std::collections::BTreeMap;
use std::rc::Rc;

/// The maximum number of revisions that an undo goes back.
const REVISIONS: u64 = 8;

/// The latest revision of each key that was seen while planning the undo, or `None` for a deleted
/// key.
type Seen = BTreeMap<Bytes, Option<u64>>;

/// Reads one page of the change history. Returns `None` if that part has been compacted.
async fn page(desk: &Desk, asked: &Lookback) -> Option<Changes> {
    let request = Request::History(Box::new(asked.clone()));
    match desk.insist(&request, None).await {
        Ok(Response::Changes(page)) => Some(page),
        Err(Refusal::Compacted { .. }) => None,
        other => unexpected(&request, &other),
    }
}

async fn plan(desk: &Desk, goal: Goal) -> Option<(Undo, Seen)> {
    let (mut undo, mut seen) = (Undo::new(goal, SHARED.into()), Seen::new());
    while let Some(asked) = undo.read() {
        let page = page(desk, asked).await?;
        for change in &page.changes {
            seen.insert(change.key.clone(), change.item.as_ref().map(|item| item.revision));
        }
        undo.take(page);
    }
    Some((undo, seen))
}

/// Checks that the undo at `revision` overwrote only values that were seen during planning.
async fn check(desk: &Desk, revision: u64, seen: &Seen) {
    let mut asked = Lookback::new(KeyRange::prefix(SHARED));
    (asked.from, asked.last) = (Some(Position::at(revision)), Some(revision));
    for change in page(desk, &asked).await.into_iter().flat_map(|page| page.changes) {
        let replaced = change.previous.as_ref().map(|item| item.revision);
        if *change.user == format!("actor{}", desk.id) && seen.get(&change.key) != Some(&replaced) {
            violated("undo", &format!("it has overwritten a write that it never saw: {change:?}"));
        }
    }
}

pub(super) async fn undo(desk: Rc<Desk>) {
    desk.checks().transactions.has_undoers = true;
    loop {
        let revision = first_revision(&desk).await.saturating_sub(desk.below(REVISIONS)).max(1);
        let goal = if desk.per_mille(500) { Goal::Revision(revision) } else { Goal::To(revision) };
        let is_known = revision <= desk.floor.get();
        let Some((undo, seen)) = (if is_known { plan(&desk, goal).await } else { None }) else {
            continue;
        };
        for mut part in undo.parts() {
            while !part.0.is_empty() {
                let request = Request::txn(part.txn());
                let result = match desk.write(&request).await {
                    Ok(Response::Txn(result)) => result,
                    other => unexpected(&request, &other),
                };
                let what = if result.succeeded { "undone" } else { "undo raced" };
                *desk.checks().counts.entry(what).or_default() += 1;
                if result.succeeded {
                    check(&desk, result.revision, &seen).await;
                    break;
                }
                let Some(results) = result.results else { break };
                if part.remove_changed(&results).is_empty() {
                    violated("undo", &format!("{request:?} failed, and no key has changed"));
                }
            }
        }
    }
}
