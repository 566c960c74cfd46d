//! A lock has no more holders than it may, each by its own clock, and its tokens rise.
//!
//! Source: Burrows, "The Chubby Lock Service" (2006), §2.4, sequencers.

use super::Truth;
use crate::checks::violated;
use std::collections::BTreeMap;

/// See the module's documentation.
#[derive(Default)]
pub struct Locks {
    /// Until when the holder of each token believes that it holds the lock, in real time.
    holders: BTreeMap<u64, u64>,
}

impl Locks {
    /// A read at this revision has told a contender that the lock is its own.
    pub fn granted(truth: &Truth, key: &[u8], token: u64, revision: u64) {
        if truth.row_at(key, revision).map(|row| row.created) != Some(token) {
            violated("locks", &format!("token {token} is granted without its key"));
        }
    }

    /// A holder begins to work, as one of `most`.
    pub fn acquired(&mut self, token: u64, most: u64, (now, until): (u64, u64)) {
        let others = self.holders.values().filter(|until| **until > now).count() as u64;
        if others >= most {
            violated("locks", &format!("token {token} joins {others} of {most} holders"));
        }
        if most == 1 && self.holders.last_key_value().is_some_and(|(last, _)| *last >= token) {
            violated("locks", &format!("token {token} follows a higher one"));
        }
        self.holders.insert(token, until);
    }

    /// It has renewed, or it stops now.
    pub fn holds_until(&mut self, token: u64, until: u64) {
        self.holders.insert(token, until);
    }
}
