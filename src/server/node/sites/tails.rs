//! Measures the 95th percentile of the round-trip time to each proposer, which is used to choose
//! the best leader.
//!
//! Packet loss raises this percentile, because it delays a probe until TCP has retransmitted the
//! packet. The minimum round-trip time would not show the loss.

use paxos_ssh_core::paxos::ballot::NodeId;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// How long a probe is included in the percentile. One probe is sent per second. A much shorter
/// period would give so few samples that the 95th percentile equals the maximum. A single delayed
/// probe could then decide which node becomes the leader.
const PROBE_TTL: Duration = Duration::from_secs(60);

/// The maximum number of probes that are kept for each peer.
const PROBES_MAX: usize = 64;

/// A probe is considered lost if it has no response after this time. The percentile then uses this
/// value as the probe's round-trip time.
const LOST_AFTER: Duration = Duration::from_secs(2);

const PERCENTILE: usize = 95;

struct Probe {
    sent: Duration,
    took: Option<Duration>,
}

#[derive(Default)]
pub(super) struct Tails(BTreeMap<NodeId, VecDeque<Probe>>);

impl Tails {
    /// Records a probe to each of `peers`, and forgets all other peers.
    pub(super) fn sent(&mut self, peers: &[NodeId], now: Duration) {
        self.0.retain(|id, _| peers.contains(id));
        for peer in peers {
            let probes = self.0.entry(*peer).or_default();
            probes.truncate(PROBES_MAX - 1);
            probes.push_front(Probe { sent: now, took: None });
        }
    }

    /// Records the response to the probe that was sent at time `sent`.
    pub(super) fn echoed(&mut self, from: NodeId, sent: Duration, now: Duration) {
        let probes = self.0.get_mut(&from).into_iter().flatten();
        for probe in probes.filter(|it| it.sent.as_micros() == sent.as_micros()) {
            probe.took.get_or_insert(now.saturating_sub(sent));
        }
    }

    /// Returns the percentile, or `None` if no recent probe has completed or been lost.
    pub(super) fn get(&self, peer: NodeId, now: Duration) -> Option<Duration> {
        let recent = self.0.get(&peer)?.iter().filter(|it| now < it.sent + PROBE_TTL);
        let time = |it: &Probe| it.took.or((now >= it.sent + LOST_AFTER).then_some(LOST_AFTER));
        let mut times: Vec<Duration> = recent.filter_map(time).collect();
        times.sort_unstable();
        let rank = (times.len() * PERCENTILE).div_ceil(100);
        // Round down to microseconds, the precision with which the result is sent to peers.
        Some(Duration::from_micros(times.get(rank.checked_sub(1)?)?.as_micros() as u64))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_probes_count_once_they_exceed_one_in_twenty() {
        let peer = NodeId(2);
        let quick = Duration::from_millis(20);
        for lost in 0..10 {
            let mut tails = Tails::default();
            for second in 0..60 {
                let sent = Duration::from_secs(second);
                tails.sent(&[peer], sent);
                if second >= lost {
                    tails.echoed(peer, sent, sent + quick);
                }
            }
            let expected = if lost <= 3 { quick } else { LOST_AFTER };
            assert_eq!(tails.get(peer, Duration::from_millis(59_500)), Some(expected));
        }
    }
}
