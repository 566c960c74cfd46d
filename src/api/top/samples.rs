//! The figures of this node and of its peers. However many views are open, peers are asked at most
//! twice in a second.

use crate::api::node::Backend;
use crate::api::status;
use crate::node::observe::status::{MemberStatus, PeerState};
use crate::telemetry::histogram::Histogram;
use crate::telemetry::metrics::Metrics;
use crate::telemetry::recent::Recent;
use crate::top::report::{Latencies, ROWS_MAX, Sample};
use crate::transport::peers::PeerAddress;
use crate::transport::peers::samples::SampleLinks;
use crate::wire::error::Code;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

/// How long the figures serve further views.
const SHARED_FOR: Duration = Duration::from_millis(500);

/// How long a frame waits for the peers: a login on a local network. A later answer is in the next
/// frame.
const PEERS_LIMIT: Duration = Duration::from_millis(300);

/// Peers that are asked: more than any cluster has voters.
const PEERS_MAX: usize = 16;

const READS: [&str; 2] = ["get", "list"];
const WRITES: [&str; 4] = ["put", "delete", "txn", "lease"];

/// The answers that are the cluster's fault, and not the request's.
const FAILURES: [Code; 5] =
    [Code::NoQuorum, Code::UnknownOutcome, Code::Busy, Code::NoSpace, Code::Internal];

struct Gathered {
    links: Option<SampleLinks>,
    last: Option<(Instant, Sample, Vec<Sample>)>,
}

/// Gathers the figures of the members for all views.
pub(in crate::api) struct Samples {
    metrics: Arc<Metrics>,
    started: Instant,
    gathered: Mutex<Gathered>,
}

impl std::fmt::Debug for Samples {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Samples")
    }
}

impl Samples {
    /// Without links it knows only this node.
    pub(in crate::api) fn new(metrics: Arc<Metrics>, links: Option<SampleLinks>) -> Samples {
        let gathered = Mutex::new(Gathered { links, last: None });
        Samples { metrics, started: Instant::now(), gathered }
    }

    pub(super) fn recent(&self) -> &Recent {
        &self.metrics.recent
    }

    pub(in crate::api) fn own(&self, backend: &impl Backend) -> Sample {
        let Metrics { api, log, coordination, .. } = &*self.metrics;
        let mut status = status::report(&backend.status());
        let member_count = status.members.len();
        status.members.sort_by_key(|member| member.roles.is_empty());
        status.members.truncate(ROWS_MAX);
        let count = |gauge: i64| u64::try_from(gauge).unwrap_or_default();
        let failed = |verb: &&'static str| FAILURES.map(|code| api.answers(verb, code.name()));
        Sample {
            status,
            member_count,
            at_seconds: self.started.elapsed().as_secs_f64(),
            reads: merged(&READS.map(|verb| api.seconds_of(verb))),
            writes: merged(&WRITES.map(|verb| api.seconds_of(verb))),
            failures: READS.iter().chain(&WRITES).flat_map(failed).sum(),
            syncs: merged(std::slice::from_ref(&log.sync_seconds)),
            watchers: count(coordination.watchers.get()),
            watchers_lagging: count(coordination.watchers_lagging.get()),
            last_backup: Some(crate::api::last_backup::report(&api.last_backup)),
        }
    }

    /// This node's sample, and those of the peers that answer.
    pub(super) async fn of_cluster(&self, backend: &impl Backend) -> (Sample, Vec<Sample>) {
        let Gathered { links, last } = &mut *self.gathered.lock().await;
        if let Some((_, own, peers)) = last.as_ref().filter(|last| last.0.elapsed() < SHARED_FOR) {
            return (own.clone(), peers.clone());
        }
        let (own, status) = (self.own(backend), backend.status());
        let is_asked = |member: &&MemberStatus| {
            member.id != status.id && !member.roles.is_empty() && member.state != PeerState::Down
        };
        let address = |member: &MemberStatus| PeerAddress {
            id: member.id,
            name: member.name.clone(),
            address: member.address.clone(),
        };
        let asked: Vec<_> =
            status.members.iter().filter(is_asked).take(PEERS_MAX).map(address).collect();
        let mut peers = Vec::new();
        if let Some(links) = links {
            for (name, bytes) in links.ask(&asked, PEERS_LIMIT).await {
                let sample = serde_json::from_slice::<Sample>(&bytes).ok();
                peers.extend(sample.filter(|sample| sample.status.node == name));
            }
        }
        *last = Some((Instant::now(), own.clone(), peers.clone()));
        (own, peers)
    }
}

fn merged(histograms: &[Histogram]) -> Latencies {
    let mut all = Latencies::default();
    for histogram in histograms {
        let before = std::mem::take(&mut all.buckets).into_iter().map(|(_, count)| count);
        let buckets = histogram.buckets().zip(before.chain(std::iter::repeat(0)));
        all.buckets = buckets.map(|((bound, count), before)| (bound, count + before)).collect();
        all.sum_seconds += histogram.sum().as_secs_f64();
    }
    all
}
