//! Limits how many bytes of responses a node sends to its peers in one iteration of its event loop.
//! These are the responses to reads that were forwarded by nodes that store no data.
//!
//! The limit is needed because a small request can have a large response, and encoding the response
//! occupies the event loop. Once the budget is spent, large responses are dropped. The requesting
//! node then retries, just as if the network had lost the response.

use crate::formats::peer::store_call::StoreAnswer;
use bytes::Bytes;
use paxos_ssh_core::store::answer::Answer;

/// The budget per iteration. Copying this much takes several milliseconds.
const ITERATION_BYTES_MAX: usize = 32 << 20;

/// Responses up to this size are sent even if the budget is spent. This covers all responses to
/// lease renewals.
const SMALL_BYTES_MAX: usize = 4 << 10;

#[derive(Debug, Default)]
pub(crate) struct ResponseBudget {
    spent: usize,
}

impl ResponseBudget {
    /// Returns whether the response may be sent in this iteration, and if so charges it to the
    /// budget.
    pub(crate) fn admits(&mut self, message: &StoreAnswer) -> bool {
        let bytes = match message {
            StoreAnswer::Found { found, .. } => {
                let records = found.records.iter();
                records.map(|it| it.key.len() + it.value.as_ref().map_or(0, Bytes::len)).sum()
            }
            StoreAnswer::Answered { answer: Answer::Response(response), .. } => response.bytes(),
            _ => 0,
        };
        let is_admitted = bytes <= SMALL_BYTES_MAX || self.spent < ITERATION_BYTES_MAX;
        if is_admitted {
            self.spent += bytes;
        }
        is_admitted
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::formats::peer::store_call::Found;
    use paxos_ssh_core::store::request::Record;

    fn found(bytes: usize) -> StoreAnswer {
        let key = Bytes::new();
        let value = Some(vec![0; bytes].into());
        let record = Record { key, value, revision: 1, create_revision: 1, version: 1 };
        let found = Found { records: vec![record], ..Found::default() };
        StoreAnswer::Found { token: 0, page: 0, found }
    }

    #[test]
    fn only_large_responses_are_limited_per_iteration() {
        let mut budget = ResponseBudget::default();
        let large = found(1 << 20);
        assert_eq!((0..1024).filter(|_| budget.admits(&large)).count(), 32);
        assert!(budget.admits(&found(100)));
    }
}
