//! The rules for retrying a write under its request id.

use paxos_ssh_client::TIMEOUT_MAX;
use paxos_ssh_client::endpoint::NodeEndpoint;
use paxos_ssh_interface::wire::error::Code;
use std::time::{Duration, Instant, SystemTime};

pub(super) fn random_id() -> String {
    format!("{:032x}", rand::random::<u128>())
}

/// Returns whether a failed attempt with this exit status leaves the write's outcome unknown.
/// `may_be_applied` is true if an earlier attempt may have applied the write. A refusal is then
/// inconclusive too, because it only shows that the latest attempt was not applied.
pub(super) fn is_inconclusive(exit: u8, may_be_applied: bool) -> bool {
    let is_refusal = [Code::Busy, Code::NoSpace, Code::Denied].iter().any(|it| it.exit() == exit);
    exit == Code::UnknownOutcome.exit() || (may_be_applied && is_refusal)
}

/// Returns the advice for a write whose outcome is unknown.
pub(super) fn retry_hint(id: &str, endpoints: &[NodeEndpoint]) -> String {
    // The request ids of a Unix account, and those of a sidecar, are not shared between hosts.
    let place =
        if matches!(endpoints, [NodeEndpoint::Socket(_), ..]) { " on this host" } else { "" };
    format!(
        "the write may have been applied, or may still be; to retry safely, repeat the \
         command{place} within a minute with --request-id {}",
        shell_words::quote(id)
    )
}

/// The time after a write's first attempt during which the cluster is sure to recognize a retry.
#[derive(Default)]
pub(super) struct RetryPeriod {
    /// When the period started, on the monotonic clock and on the wall clock. The wall clock is
    /// needed because the monotonic clock stops while the machine is suspended.
    start: Option<(Instant, SystemTime)>,
}

impl RetryPeriod {
    /// Starts the period, unless an earlier attempt has started it.
    pub(super) fn begin(&mut self) {
        self.start.get_or_insert_with(|| (Instant::now(), SystemTime::now()));
    }

    pub(super) fn left(&self) -> Duration {
        let Some((monotonic, wall)) = self.start else { return TIMEOUT_MAX };
        TIMEOUT_MAX.saturating_sub(monotonic.elapsed().max(wall.elapsed().unwrap_or_default()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_end_after_a_minute_even_if_the_machine_was_suspended() {
        let suspended_for = |seconds| {
            let wall = SystemTime::now() - Duration::from_secs(seconds);
            let mut period = RetryPeriod { start: Some((Instant::now(), wall)) };
            period.begin();
            period.left()
        };
        assert!(!suspended_for(0).is_zero());
        assert!(suspended_for(45) <= Duration::from_secs(15));
        assert_eq!(suspended_for(60), Duration::ZERO);
    }
}
