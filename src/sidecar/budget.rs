//! The memory of the HTTP interface and of the local socket, in bytes.
//!
//! The size of an answer is unknown until it arrives. So a large answer to a read is dropped if
//! there is no room for it, and read again once there is. A write cannot be made again, so room for
//! its largest possible results is reserved first.

use super::cluster::Cluster;
use super::keys;
use crate::api::http::Accounts;
use crate::store::answer::ANSWER_BYTES_MAX;
use crate::store::command::{KEY_BYTES_MAX, LARGE_VALUE_BYTES_MAX};
use crate::tenants::memory::{Account, Charge, Outflow, SMALL_BYTES};
use crate::wire::client_request::{ClientRequest, Detail, KeyRange, Op, Request, Response, Txn};
use crate::wire::error::Failure;
use crate::wire::show::answer::{Answer, write_line};
use crate::wire::words::request::Format;
use bytes::Bytes;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Bodies and answers together. With one answer beyond it, the copies that parsers make and the
/// program itself, a sidecar stays within the 128 MiB of `k8s/examples/application.yaml`.
const MEMORY_BYTES_MAX: usize = 40 << 20;

/// The parts of that. Bodies get the smallest, because they are copied while they are parsed.
const REQUESTS_BYTES_MAX: usize = 8 << 20;
const ANSWERS_BYTES_MAX: usize = 16 << 20;
const RESULTS_BYTES_MAX: usize = 24 << 20;
const RELAYED_BYTES_MAX: usize = 32 << 20;

/// What each part may hold although the others use all memory, so that none stops another.
const RESERVE_BYTES: usize = 2 << 20;

/// How long a stream, or a write that was applied, waits for memory: long enough to outlast
/// several stalled clients.
const LONG_WAIT_MAX: Duration = Duration::from_secs(60);

/// How much larger than its data an answer can become: JSON writes a zero byte as `\u0000`.
pub(super) const AS_TEXT: usize = 6;

/// The same for data that is passed on as it is.
pub(super) const AS_BYTES: usize = 1;

/// The accounts of one sidecar.
#[derive(Debug)]
pub(super) struct Budget {
    pub(super) requests: Arc<Account>,
    /// Answers that clients have not read yet.
    pub(super) answers: Arc<Account>,
    /// Reserved for the results of writes in progress.
    results: Arc<Account>,
    /// Output of commands that run at a node, which cannot be held back.
    pub(super) relayed: Arc<Account>,
}

/// How a request is made.
#[derive(Debug, Clone, Copy)]
pub(super) struct Terms {
    timeout: Duration,
    /// How long it may wait for memory.
    patience: Duration,
    /// [`AS_TEXT`] or [`AS_BYTES`].
    growth: usize,
}

impl Terms {
    /// The wait for memory is part of the timeout, and leaves a quarter of it to the cluster.
    pub(super) fn of_call(timeout: Duration, growth: usize) -> Terms {
        Terms { timeout, patience: timeout - timeout / 4, growth }
    }

    pub(super) fn of_stream(timeout: Duration) -> Terms {
        Terms { timeout, patience: LONG_WAIT_MAX, growth: AS_TEXT }
    }
}

impl Default for Budget {
    fn default() -> Budget {
        let whole = Account::new(MEMORY_BYTES_MAX);
        Budget {
            requests: whole.part(REQUESTS_BYTES_MAX, RESERVE_BYTES),
            answers: whole.part(ANSWERS_BYTES_MAX, RESERVE_BYTES),
            results: whole.part(RESULTS_BYTES_MAX, RESERVE_BYTES),
            relayed: whole.part(RELAYED_BYTES_MAX, RESERVE_BYTES),
        }
    }
}

impl Budget {
    pub(super) fn for_http(&self) -> Accounts {
        Accounts { requests: Arc::clone(&self.requests), answers: Arc::clone(&self.answers) }
    }

    /// Runs a request like [`keys::ask`]. A large response comes with the memory to show it; the
    /// caller keeps that until the output counts by itself.
    pub(super) async fn ask(
        &self,
        cluster: &Cluster,
        asked: &mut ClientRequest,
        Terms { timeout, patience, growth }: Terms,
    ) -> Result<(Response, Option<Charge>), Failure> {
        let started = Instant::now();
        let after_wait = || timeout.saturating_sub(started.elapsed()).max(timeout / 4);
        let most = match &asked.request {
            Request::Txn { txn, .. } if txn.may_write() => results_bytes_max(txn),
            Request::Contend { contender, .. } => results_bytes_max(&contender.join()),
            _ => 0,
        };
        let (_results, left) = if most > SMALL_BYTES {
            (Some(self.results.reserve(most, patience).await?), after_wait())
        } else {
            (None, timeout)
        };
        let mut response = keys::ask(cluster, asked, left).await?;
        let bytes = response.bytes();
        if bytes <= SMALL_BYTES {
            return Ok((response, None));
        }
        if let Some(charge) = self.answers.try_reserve(bytes * growth) {
            return Ok((response, Some(charge)));
        }
        if asked.writes() {
            let charge = self.answers.reserve(bytes * growth, LONG_WAIT_MAX).await.ok();
            if let (Response::Txn(result), None) = (&mut response, &charge) {
                // It was applied, so the client must learn that, if without the results.
                result.results = None;
            }
            return Ok((response, charge));
        }
        drop(response);
        let patience = patience.saturating_sub(started.elapsed());
        let _reserved = self.answers.reserve(bytes * growth, patience).await?;
        let response = Box::pin(keys::ask(cluster, asked, after_wait())).await?;
        let charge = self.answers.charge(response.bytes() * growth);
        Ok((response, Some(charge)))
    }
}

/// The most bytes that the results of a transaction can have.
fn results_bytes_max(txn: &Txn) -> usize {
    const ITEM_BYTES_MAX: usize = KEY_BYTES_MAX + LARGE_VALUE_BYTES_MAX;
    const PAGE_BYTES_MAX: usize = ANSWER_BYTES_MAX + ITEM_BYTES_MAX;
    let of_keys = |keys: &KeyRange, limit: Option<u64>, each: usize| {
        let limit = if matches!(keys, KeyRange::Key(_)) { Some(1) } else { limit };
        let count = limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
        count.saturating_mul(each).min(PAGE_BYTES_MAX)
    };
    let of_operation = |operation: &Op| match operation {
        Op::Put { previous: false, .. } | Op::Delete { previous: false, .. } => 0,
        Op::Put { .. } => ITEM_BYTES_MAX,
        Op::Delete { keys, .. } => of_keys(keys, None, ITEM_BYTES_MAX),
        Op::Get(read) => match read.detail {
            Detail::Count => 0,
            Detail::Keys => of_keys(&read.keys, read.limit, KEY_BYTES_MAX),
            Detail::Values => of_keys(&read.keys, read.limit, ITEM_BYTES_MAX),
        },
        Op::Txn(nested) => results_bytes_max(nested),
    };
    let of_branch = |branch: &[Op]| branch.iter().map(of_operation).sum::<usize>();
    of_branch(&txn.then).max(of_branch(&txn.otherwise)).min(PAGE_BYTES_MAX)
}

/// An answer in pieces that count in its client's account.
pub(super) fn render(answer: &Answer, format: Format, client: &Arc<Account>) -> Vec<Bytes> {
    match format {
        Format::Table => client.hold_in_pieces(&answer.render(format)),
        Format::Json => {
            let mut out = Outflow::new(client);
            write_line(&mut out, None, Ok(answer));
            out.finish()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::client_request::RangeRead;

    #[test]
    fn only_a_transaction_that_can_return_values_needs_memory_first() {
        let one = RangeRead::new(KeyRange::Key("k".into()));
        let most = |read: RangeRead| results_bytes_max(&Txn::of(vec![Op::Get(read)]));
        assert!(most(RangeRead { detail: Detail::Keys, ..one.clone() }) <= SMALL_BYTES);
        assert!((LARGE_VALUE_BYTES_MAX..ANSWER_BYTES_MAX).contains(&most(one)));
        let all = RangeRead { limit: Some(u64::MAX), ..RangeRead::new(KeyRange::prefix("")) };
        assert!((ANSWER_BYTES_MAX..2 * ANSWER_BYTES_MAX).contains(&most(all)));
    }
}
