//! Checks that a request takes effect at most once, even if a node proposes it repeatedly or a
//! client retries it at other nodes with the same request id.
//!
//! Each checked write uses a unique key. A second execution would therefore give the key a second
//! version, and return a different revision.
//!
//! Source: Ongaro, "Consensus: Bridging Theory and Practice" (2014), §6.3: servers keep the
//! outcomes of a session's requests, and return the saved outcome for a retry.

use super::violated;
use bytes::Bytes;
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_server::node::driver::StoreView;

/// Counts the retries that were checked.
#[derive(Default)]
pub struct Sessions {
    /// The number of repeated responses that matched the first response.
    pub confirmed: u64,
    /// The number of retries.
    pub repeated: u64,
}

impl Sessions {
    /// Counts a retry, which may go to a different node.
    pub fn count_retry(&mut self) {
        self.repeated += 1;
    }

    /// Checks that a second response to a request equals the first response.
    pub fn check_repeated_response(&mut self, key: &Bytes, first: &Outcome, outcome: &Outcome) {
        self.confirmed += 1;
        if first != outcome {
            let message = format!("a retry for {key:?} returned {outcome:?} instead of {first:?}");
            violated("sessions", &message);
        }
    }

    /// Checks that each unique key was written only once.
    pub fn check_final_store(&self, view: &StoreView) {
        // The clients' unique keys start with "c".
        for (key, stored) in view.list(b"c", None, usize::MAX) {
            if stored.version != 1 {
                let key = String::from_utf8_lossy(&key);
                violated("sessions", &format!("{key} was written {} times", stored.version));
            }
        }
    }
}
