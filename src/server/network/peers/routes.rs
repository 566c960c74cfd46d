//! Tracks the candidate addresses of each peer, and tests whether a peer is reachable at an
//! address.
//!
//! The replicated log has one address per member. If that address is wrong or the hosts have moved,
//! correcting it requires a quorum, which in turn requires working connections. A node therefore
//! also tries:
//!
//! * the address of the last connection;
//! * the addresses in its settings;
//! * the addresses that the controller wrote to [`ADDRESSES`];
//! * the address from which the peer has just logged in.
//!
//! Any address is safe to try, because the host certificate identifies the node that responds.

use super::PeerAddress;
use super::call_back::DialMode;
use super::dial::{LinkContext, OpenLink};
use super::last_addresses::LastAddresses;
use crate::network::Lane;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_interface::transport::client::parse_address;
use paxos_ssh_interface::transport::pki::keyfiles::read_optional;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::Instant;

/// The name of an optional file in the keys directory. It has a line `ID HOST:PORT` for each node,
/// and a line `name ID NAME` for each node that has a Paxos role.
pub const ADDRESSES: &str = "addresses";

/// The timeout for a *trial login*, which tests whether a node is reachable.
///
/// A client's request may be waiting for the result. This timeout is shorter than the default
/// request timeout, so that the client is told that the node is unreachable instead of just timing
/// out.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(3);

/// How long the result of a trial login is cached. The time is short so that a cached failure does
/// not hide a node that an operator has just started.
const TRIAL_CACHE_TTL: Duration = Duration::from_secs(1);

/// If a dial has not succeeded after this long, a second dial starts in parallel. It goes to the IP
/// address from which the peer last logged in to this node.
const SOURCE_AFTER: Duration = Duration::from_millis(250);

/// The limit on concurrent trial logins. It exceeds the number of acceptors in a cluster. Further
/// trials have to wait.
const TRIALS_MAX: usize = 32;

/// Whether a node is reachable at an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    /// The node responded and presented its certificate.
    Reached,
    /// The node could not be reached.
    Unreached,
    /// A trial login is in progress. Check again later.
    Trying,
}

type Trials = BTreeMap<(NodeId, String), Option<(Instant, bool)>>;

/// The known addresses of all peers.
#[derive(Default)]
pub(crate) struct Routes {
    /// The peer addresses from the settings, and the path of [`ADDRESSES`].
    hints: OnceLock<(Vec<PeerAddress>, PathBuf)>,
    last_addresses: OnceLock<Arc<LastAddresses>>,
    /// For each peer, the address of the open connection that carries consensus messages. Only
    /// connections that this node dialled directly are included.
    pub(super) linked: watch::Sender<BTreeMap<NodeId, String>>,
    /// The peers that were last reached by a call-back, in which the peer opens the TCP connection
    /// at this node's request.
    called_back: Mutex<BTreeSet<NodeId>>,
    /// When each trial login finished and whether it succeeded, or `None` while it is running.
    trials: Mutex<Trials>,
    /// The IP address from which each peer last logged in, with one copy per lane. A lane is a
    /// class of traffic with its own connection. Each lane dials the address once, and then clears
    /// its copy.
    sources: Mutex<BTreeMap<NodeId, [Option<IpAddr>; Lane::ALL.len()]>>,
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Splits each line into a leading node ID and the remainder. Lines without an ID are skipped.
fn numbered<'a>(lines: impl Iterator<Item = &'a str>) -> impl Iterator<Item = (NodeId, &'a str)> {
    lines
        .filter_map(|line| line.split_once(' '))
        .filter_map(|(id, rest)| Some((NodeId(id.parse().ok()?), rest)))
}

impl Routes {
    pub(super) fn set_hints(&self, peers: Vec<PeerAddress>, file: PathBuf) {
        let _ = self.hints.set((peers, file));
    }

    pub(super) fn keep_addresses_in(&self, data_dir: &Path) {
        self.last_addresses.get_or_init(|| LastAddresses::load(data_dir));
    }

    /// Adds this node's listen addresses (`HOST:PORT`) to the on-disk address cache.
    pub(super) fn set_listening(&self, me: NodeId, listen: &[String]) {
        let listen: Vec<&str> = listen.iter().map(String::as_str).collect();
        self.last_addresses.get().inspect(|last| last.record(me, &listen));
    }

    /// Forgets a peer that has left the cluster.
    pub(super) fn forget(&self, peer: NodeId) {
        self.last_addresses.get().inspect(|last| last.forget(peer));
        self.set_called_back(peer, false);
    }

    pub(super) fn was_called_back(&self, peer: NodeId) -> bool {
        locked(&self.called_back).contains(&peer)
    }

    /// Records whether the last connection to `peer` was a call-back or a direct dial.
    pub(super) fn set_called_back(&self, peer: NodeId, is_call_back: bool) {
        let mut peers = locked(&self.called_back);
        if is_call_back {
            peers.insert(peer);
        } else {
            peers.remove(&peer);
        }
    }

    /// Returns the peer's fallback addresses. The address file is read on every call, so changes
    /// take effect without a reload.
    pub(super) async fn hints(&self, peer: NodeId) -> Vec<String> {
        let text = self.read_addresses().await;
        let from_file = numbered(text.lines()).filter(|(id, _)| *id == peer).map(|(_, at)| at);
        let hints = self.hints.get().into_iter().flat_map(|(peers, _)| peers);
        let from_settings = hints.filter(|hint| hint.id == peer).map(|hint| hint.address.as_str());
        from_file.take(1).chain(from_settings).map(str::to_owned).collect()
    }

    /// Returns the nodes for which [`ADDRESSES`] lists both a name and an address.
    pub(super) async fn named(&self) -> Vec<PeerAddress> {
        let text = self.read_addresses().await;
        let addresses: BTreeMap<NodeId, &str> = numbered(text.lines()).collect();
        let peer = |(id, name): (NodeId, &str)| {
            Some(PeerAddress {
                id,
                name: name.to_owned(),
                address: (*addresses.get(&id)?).to_owned(),
            })
        };
        numbered(text.lines().filter_map(|line| line.strip_prefix("name ")))
            .filter_map(peer)
            .collect()
    }

    async fn read_addresses(&self) -> String {
        let Some(file) = self.hints.get().map(|(_, file)| file.clone()) else {
            return String::new();
        };
        let text = tokio::task::spawn_blocking(move || read_optional(&file)).await;
        text.ok().and_then(Result::ok).unwrap_or_default()
    }

    pub(super) fn set_source(&self, peer: NodeId, source: IpAddr) {
        locked(&self.sources).insert(peer, Lane::ALL.map(|_| Some(source.to_canonical())));
    }

    /// Records the address of the consensus link to a peer, or that it is down.
    pub(super) fn set_linked(&self, peer: NodeId, address: Option<&str>) {
        if let Some((last, address)) = self.last_addresses.get().zip(address) {
            last.record(peer, &[address]);
        }
        self.linked.send_modify(|linked| match address {
            Some(address) => _ = linked.insert(peer, address.to_owned()),
            None => _ = linked.remove(&peer),
        });
    }
}

/// Dials the IP address from which the peer last logged in, using the peer's configured port.
/// Returns the link and its address. The address is tried only once after each login by the peer.
///
/// This finds a peer that has moved while DNS caches still return its old address.
pub(super) async fn at_source(
    context: &LinkContext,
    peer: &PeerAddress,
    lane: Lane,
    mode: DialMode,
) -> Option<(OpenLink, String)> {
    let sources = &context.routes.sources;
    let source = locked(sources).get(&peer.id)?[lane as usize]?;
    let address = SocketAddr::new(source, parse_address(&peer.address).ok()?.1).to_string();
    if address == peer.address {
        return None;
    }
    let there = PeerAddress { address, ..peer.clone() };
    let link = context.open(&there, mode, lane.subsystem(), &context.settings.load_full()).await;
    // Clear the address only after the dial has finished. If this future is cancelled during the
    // dial, the address is then still available for the next attempt.
    if let Some(lanes) = locked(sources).get_mut(&peer.id) {
        lanes[lane as usize].take_if(|known| *known == source);
    }
    Some((link.ok()?, there.address))
}

/// Polls [`at_source`] until it succeeds, so that a new login by the peer is noticed. The caller
/// runs this in parallel with the regular dial, in case that dial is slow.
pub(super) async fn until_at_source(
    context: &LinkContext,
    peer: &PeerAddress,
    lane: Lane,
) -> (OpenLink, String) {
    loop {
        tokio::time::sleep(SOURCE_AFTER).await;
        if let Some(found) = at_source(context, peer, lane, DialMode::Direct).await {
            return found;
        }
    }
}

/// Returns whether a node is reachable at the given address. Starts a trial login unless an open
/// link or a recent trial already provides the result.
pub(crate) fn reach(context: &Arc<LinkContext>, runtime: &Handle, peer: &PeerAddress) -> Reach {
    if context.routes.linked.borrow().get(&peer.id) == Some(&peer.address) {
        return Reach::Reached;
    }
    let key = (peer.id, peer.address.clone());
    let mut trials = locked(&context.routes.trials);
    trials.retain(|_, ended| ended.is_none_or(|(when, _)| when.elapsed() < TRIAL_CACHE_TTL));
    match trials.get(&key) {
        Some(Some((_, true))) => return Reach::Reached,
        Some(Some((_, false))) => return Reach::Unreached,
        None if trials.len() < TRIALS_MAX => trials.insert(key.clone(), None),
        // The trial is still running, or has to wait because of `TRIALS_MAX`.
        Some(None) | None => return Reach::Trying,
    };
    let context = Arc::clone(context);
    let peer = peer.clone();
    runtime.spawn(async move {
        let settings = context.settings.load_full();
        let login = context.log_in(&peer, DialMode::Direct, &settings);
        let login = tokio::time::timeout(TRIAL_TIMEOUT, login).await;
        let is_reached = login.is_ok_and(|login| login.map(|(link, _)| link.cut()).is_ok());
        locked(&context.routes.trials).insert(key, Some((Instant::now(), is_reached)));
    });
    Reach::Trying
}
