//! Collects statistics for `paxos top` from this node and its peers. One node's statistics are
//! called a sample. Samples are cached, so peers are queried at most twice per second regardless of
//! how many clients are watching.

use super::census::Census;
use crate::api::node::Backend;
use crate::api::status;
use crate::network::peers::PeerAddress;
use crate::network::peers::samples::SampleLinks;
use crate::node::observe::status::{MemberStatus, PeerState};
use crate::telemetry::histogram::Histogram;
use crate::telemetry::metrics::Metrics;
use crate::telemetry::recent::Recent;
use crate::top::report::{Latencies, ROWS_MAX, Sample};
use bytes::Bytes;
use paxos_ssh_interface::wire::error::Code;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

/// How long collected statistics are cached.
pub(super) const CACHE_TTL: Duration = Duration::from_millis(500);

/// How long one refresh of the statistics waits for the peers' responses. This is enough for an SSH
/// login on a local network. A response that arrives later is shown by the next refresh.
const PEERS_TIMEOUT: Duration = Duration::from_millis(300);

/// The maximum number of peers queried per refresh. It exceeds the number of voters in any cluster.
const PEERS_MAX: usize = 16;

/// The maximum number of peers queried for a *census*, which collects statistics about each user.
/// It is higher than `PEERS_MAX`, because a census also covers the nodes that only forward client
/// requests.
const CENSUS_PEERS_MAX: usize = 64;

/// How many times a census queries a peer that has not responded. Each attempt waits up to
/// `PEERS_TIMEOUT`.
///
/// A regular refresh tries only once, because the next refresh can show a late response. A census
/// may be a one-off request, so it has to retry. It is also typically requested when the cluster is
/// under load and peers are slow.
const CENSUS_TRIES: usize = 4;

const READS: [&str; 2] = ["get", "list"];
const WRITES: [&str; 4] = ["put", "delete", "txn", "lease"];

/// The error codes that indicate a problem with the cluster rather than with the request.
const FAILURES: [Code; 5] =
    [Code::NoQuorum, Code::UnknownOutcome, Code::Busy, Code::NoSpace, Code::Internal];

struct Gathered {
    /// The connections over which peers are queried.
    links: Option<SampleLinks>,
    /// The cache: when it was filled, this node's sample, and the peers' samples.
    last: Option<(Instant, Sample, Vec<Sample>)>,
}

/// Collects and caches the members' statistics for all `top` sessions.
pub(in crate::api) struct Samples {
    metrics: Arc<Metrics>,
    started: Instant,
    gathered: Mutex<Gathered>,
    /// The latest census, and the time at which it completed.
    pub(super) census: Mutex<Option<(Instant, Arc<Census>)>>,
}

impl std::fmt::Debug for Samples {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Samples")
    }
}

impl Samples {
    /// Creates the collector. If `links` is `None`, it reports only this node.
    pub(in crate::api) fn new(metrics: Arc<Metrics>, links: Option<SampleLinks>) -> Samples {
        let gathered = Mutex::new(Gathered { links, last: None });
        Samples { metrics, started: Instant::now(), gathered, census: Mutex::default() }
    }

    pub(super) fn recent(&self) -> &Recent {
        &self.metrics.recent
    }

    pub(in crate::api) fn own(&self, backend: &impl Backend) -> Sample {
        let Metrics { api, log, coordination, .. } = &*self.metrics;
        let node_status = backend.status();
        let mut status = status::report(&node_status);
        let member_count = status.members.len();
        // Put the members that have a role first, so that truncation drops the others.
        status.members.sort_by_key(|member| member.roles.is_empty());
        status.members.truncate(ROWS_MAX);
        let count = |gauge: i64| u64::try_from(gauge).unwrap_or_default();
        let failed = |verb: &&'static str| FAILURES.map(|code| api.responses(verb, code.name()));
        Sample {
            status,
            member_count,
            margin: node_status.margin.as_ref().map(|it| it.nodes),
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

    /// Returns the unparsed sample of every other member, by name. The sample is empty if the
    /// member did not respond.
    pub(super) async fn of_all_peers(&self, backend: &impl Backend) -> BTreeMap<String, Bytes> {
        let status = backend.status();
        let mut peers: Vec<_> = status.members.iter().filter(|it| it.id != status.id).collect();
        let mut samples: BTreeMap<_, _> =
            peers.iter().map(|it| (it.name.clone(), Bytes::new())).collect();
        peers.retain(|it| it.state != PeerState::Down);
        peers.sort_by_key(|it| it.roles.is_empty());
        let mut targets: Vec<_> = peers.into_iter().take(CENSUS_PEERS_MAX).map(address).collect();
        for _ in 0..CENSUS_TRIES {
            if !targets.is_empty()
                && let Some(links) = &mut self.gathered.lock().await.links
            {
                samples.extend(links.fetch(&targets, PEERS_TIMEOUT).await);
                targets.retain(|peer| samples[&peer.name].is_empty());
            }
        }
        samples
    }

    /// Returns this node's sample and the samples of the peers that responded.
    pub(super) async fn of_cluster(&self, backend: &impl Backend) -> (Sample, Vec<Sample>) {
        let Gathered { links, last } = &mut *self.gathered.lock().await;
        if let Some((_, own, peers)) = last.as_ref().filter(|(at, ..)| at.elapsed() < CACHE_TTL) {
            return (own.clone(), peers.clone());
        }
        let own = self.own(backend);
        let status = backend.status();
        let is_target = |member: &&MemberStatus| {
            member.id != status.id && !member.roles.is_empty() && member.state != PeerState::Down
        };

        let targets: Vec<_> =
            status.members.iter().filter(is_target).take(PEERS_MAX).map(address).collect();
        let mut peers = Vec::new();
        if let Some(links) = links {
            for (name, bytes) in links.fetch(&targets, PEERS_TIMEOUT).await {
                let sample = serde_json::from_slice::<Sample>(&bytes).ok();
                peers.extend(sample.filter(|sample| sample.status.node == name));
            }
        }
        *last = Some((Instant::now(), own.clone(), peers.clone()));
        (own, peers)
    }
}

fn address(member: &MemberStatus) -> PeerAddress {
    PeerAddress { id: member.id, name: member.name.clone(), address: member.address.clone() }
}

/// Adds up histograms that have the same bucket bounds.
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
