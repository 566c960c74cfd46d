//! Rate-limits failed logins per source address.
//!
//! Each source has a *debt*, which is a duration. Every failed attempt increases the debt, and the
//! debt decreases by one second per second. While the debt is too high, the responses to all
//! attempts from that source are delayed.
//!
//! This includes attempts with correct credentials. If only wrong guesses were delayed, an attacker
//! would know that a guess was wrong as soon as the response was late. The attacker could then try
//! the next password without waiting.

use crate::etcd::status::Status;
use sha2::{Digest, Sha256};
use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The debt that each failed attempt adds.
const COST: Duration = Duration::from_millis(100);

/// The debt above which a source is delayed. It allows a burst of 60 failed attempts.
const DEBT_MAX: Duration = Duration::from_secs(6);

/// An attempt that would have to wait longer than this is rejected, even if its credentials are
/// correct.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// The maximum number of sources that are tracked individually. Additional sources share one debt.
const SOURCES_MAX: usize = 4096;

/// The maximum number of remembered invalid login tokens. The set is cleared when it is full.
const KNOWN_MAX: usize = 1024;

#[derive(Default)]
pub(super) struct LoginRateLimiter {
    /// For each source, the time at which its debt reaches zero.
    debts: Mutex<HashMap<Option<IpAddr>, Instant>>,
    /// The digests of the invalid login tokens seen so far. An attempt that repeats such a token is
    /// not a new guess, so it is exempt from the rate limit. Typically a client is retrying with an
    /// outdated token.
    known: Mutex<HashSet<[u8; 32]>>,
}

impl LoginRateLimiter {
    /// Waits until `source` may be told the result of its attempt. `wrong` is the invalid token, or
    /// `None` if the attempt was correct.
    pub(super) async fn admit(
        &self,
        source: Option<IpAddr>,
        wrong: Option<&[u8]>,
    ) -> Result<(), Status> {
        let known = || self.known.lock().unwrap_or_else(PoisonError::into_inner);
        let digest = wrong.map(|login| <[u8; 32]>::from(Sha256::digest(login)));
        if digest.is_some_and(|it| known().contains(&it)) {
            return Ok(());
        }
        self.wait(source, wrong.is_none()).await?;
        let mut known = known();
        if known.len() >= KNOWN_MAX {
            known.clear();
        }
        known.extend(digest);
        Ok(())
    }

    async fn wait(&self, source: Option<IpAddr>, is_valid: bool) -> Result<(), Status> {
        let deadline = Instant::now() + WAIT_MAX;
        while let Err(retry_at) = self.try_admit(source, is_valid, Instant::now()) {
            if retry_at > deadline {
                return Err(Status::TOO_MANY_REQUESTS);
            }
            sleep_until(retry_at).await;
        }
        Ok(())
    }

    /// Admits and records an attempt, or fails with the earliest time at which `source` may try
    /// again.
    fn try_admit(
        &self,
        source: Option<IpAddr>,
        is_valid: bool,
        now: Instant,
    ) -> Result<(), Instant> {
        let mut debts = self.debts.lock().unwrap_or_else(PoisonError::into_inner);
        if debts.len() >= SOURCES_MAX {
            debts.retain(|_, paid| *paid > now);
        }
        // If the table is full, a new source shares the entry `None`.
        let has_own_entry = debts.len() < SOURCES_MAX || debts.contains_key(&source);
        let source = if has_own_entry { source } else { None };
        let paid = debts.get(&source).map_or(now, |paid| now.max(*paid));
        if paid > now + DEBT_MAX {
            return Err(paid - DEBT_MAX);
        }
        if !is_valid {
            debts.insert(source, paid + COST);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_that_guesses_gets_ten_answers_a_second_and_slows_no_other() {
        let delays = LoginRateLimiter::default();
        let now = Instant::now();
        let [guesser, other] = [1, 2].map(|last| Some(IpAddr::from([10, 0, 0, last])));
        let admitted =
            |at| (0..1000).filter(|_| delays.try_admit(guesser, false, at).is_ok()).count();
        assert_eq!(admitted(now), 61);
        assert_eq!(delays.try_admit(guesser, true, now), Err(now + COST));
        assert_eq!(delays.try_admit(other, true, now), Ok(()));
        assert_eq!(admitted(now + Duration::from_secs(1)), 10);
    }

    #[tokio::test]
    async fn an_old_login_that_is_repeated_counts_once() {
        let delays = LoginRateLimiter::default();
        for _ in 0..100 {
            delays.admit(None, Some(b"old")).await.unwrap();
        }
        assert!(delays.debts.lock().unwrap()[&None] <= Instant::now() + COST);
    }

    #[test]
    fn many_sources_take_bounded_memory() {
        let delays = LoginRateLimiter::default();
        let now = Instant::now();
        let wrong = |number: u32| delays.try_admit(Some(number.to_be_bytes().into()), false, now);
        assert_eq!((0..4200).filter(|number| wrong(*number).is_ok()).count(), SOURCES_MAX + 61);
        assert_eq!(delays.debts.lock().unwrap().len(), SOURCES_MAX + 1);
    }
}
