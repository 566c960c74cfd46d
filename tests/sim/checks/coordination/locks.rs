//! Checks that a lock never has more holders than allowed, and that its fencing tokens increase. A
//! client counts as a holder for as long as it believes, by its own clock, that it holds the lock.
//!
//! Source: Burrows, "The Chubby Lock Service" (2006), §2.4, sequencers.

use super::ChangeLog;
use crate::checks::violated;
use std::collections::BTreeMap;

/// The past and present holders of the lock.
#[derive(Default)]
pub struct Locks {
    /// For each token, the real time until which its holder believes that it holds the lock.
    holders: BTreeMap<u64, u64>,
}

impl Locks {
    /// Checks that a client's lock key existed at the revision at which the client was granted the
    /// lock. The token must be the revision that created the key.
    pub fn check_grant(change_log: &ChangeLog, key: &[u8], token: u64, revision: u64) {
        if change_log.row_at(key, revision).map(|row| row.created) != Some(token) {
            violated("locks", &format!("token {token} is granted without its key"));
        }
    }

    /// Checks a new holder of a lock that allows up to `holders_max` holders. The holder believes
    /// that it holds the lock from `now` to `until`, in real time.
    pub fn check_new_holder(&mut self, token: u64, holders_max: u64, (now, until): (u64, u64)) {
        let others = self.holders.values().filter(|until| **until > now).count() as u64;
        if others >= holders_max {
            violated("locks", &format!("token {token} joins {others} of {holders_max} holders"));
        }
        if holders_max == 1 && self.holders.last_key_value().is_some_and(|(last, _)| *last >= token)
        {
            violated("locks", &format!("token {token} does not exceed the previous token"));
        }
        self.holders.insert(token, until);
    }

    /// Updates a holder's deadline after a renewal or a release.
    pub fn set_deadline(&mut self, token: u64, until: u64) {
        self.holders.insert(token, until);
    }
}
