//! The addresses at which a peer may be found, and whether it is found at one.
//!
//! The log has one address for each member. If that is wrong, or the hosts moved, it can be
//! corrected only by a quorum, which needs links. The certificate identifies the node that answers,
//! so any address may be tried: the one of the last link, those in the settings, those that the
//! controller wrote into [`ADDRESSES`], and the one from which the peer has just logged in.

use super::PeerAddress;
use super::call_back::Ways;
use super::dial::{LinkContext, OpenLink};
use super::last_addresses::LastAddresses;
use crate::paxos::ballot::NodeId;
use crate::transport::Lane;
use crate::transport::client::parse_address;
use crate::transport::pki::keyfiles::read_optional;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::Instant;

/// A file in the keys directory with `ID HOST:PORT` for each node, and `name ID NAME` for those
/// with a role. May be missing.
pub(crate) const ADDRESSES: &str = "addresses";

/// How long a trial login may take: less than a client waits by default, so that it gets the
/// reason.
const TRIAL_LIMIT: Duration = Duration::from_secs(3);

/// How long a trial's result is cached. An operator may be starting the node there.
const TRIAL_COUNTS: Duration = Duration::from_secs(1);

/// How long a dial may go on before the peer's source address is tried beside it.
const SOURCE_AFTER: Duration = Duration::from_millis(250);

/// Trials at a time. More than the acceptors of a cluster; further ones wait.
const TRIALS_MAX: usize = 32;

/// Whether a node answers at an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    /// The node answers with its certificate.
    Reached,
    /// The node does not answer.
    Unreached,
    /// A trial login is in progress; ask again.
    Trying,
}

type Trials = BTreeMap<(NodeId, String), Option<(Instant, bool)>>;

/// The known addresses of a peer.
#[derive(Default)]
pub(crate) struct Routes {
    /// The peers of the settings, and the path of [`ADDRESSES`].
    hints: OnceLock<(Vec<PeerAddress>, PathBuf)>,
    last_addresses: OnceLock<Arc<LastAddresses>>,
    /// The address of each consensus link that is up, unless it is a call-back.
    pub(super) linked: watch::Sender<BTreeMap<NodeId, String>>,
    /// The peers whose last login was on a call-back.
    called_back: Mutex<BTreeSet<NodeId>>,
    /// When each trial ended, and whether it succeeded.
    trials: Mutex<Trials>,
    /// From where each peer logged in last, for each lane that has not tried it yet.
    sources: Mutex<BTreeMap<NodeId, [Option<IpAddr>; Lane::ALL.len()]>>,
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The lines that begin with an id, each as the id and the rest.
fn numbered<'a>(lines: impl Iterator<Item = &'a str>) -> impl Iterator<Item = (NodeId, &'a str)> {
    lines
        .filter_map(|line| line.split_once(' '))
        .filter_map(|(id, rest)| Some((NodeId(id.parse().ok()?), rest)))
}

impl Routes {
    pub(super) fn set_hints(&self, peers: Vec<PeerAddress>, file: PathBuf) {
        let _set_already = self.hints.set((peers, file));
    }

    pub(super) fn keep_addresses_in(&self, data_dir: &Path) {
        self.last_addresses.get_or_init(|| LastAddresses::load(data_dir));
    }

    /// This node listens at each `HOST:PORT`.
    pub(super) fn set_listening(&self, me: NodeId, listen: &[String]) {
        let listen: Vec<&str> = listen.iter().map(String::as_str).collect();
        self.last_addresses.get().inspect(|last| last.found(me, &listen));
    }

    /// The peer is no longer a member.
    pub(super) fn forget(&self, peer: NodeId) {
        self.last_addresses.get().inspect(|last| last.forget(peer));
        self.set_called_back(peer, false);
    }

    pub(super) fn was_called_back(&self, peer: NodeId) -> bool {
        locked(&self.called_back).contains(&peer)
    }

    pub(super) fn set_called_back(&self, peer: NodeId, has_won: bool) {
        let mut peers = locked(&self.called_back);
        if has_won {
            peers.insert(peer);
        } else {
            peers.remove(&peer);
        }
    }

    /// The peer's fallback addresses. The file is read each time, so it needs no reload.
    pub(super) async fn hints(&self, peer: NodeId) -> Vec<String> {
        let text = self.read_addresses().await;
        let written = numbered(text.lines()).filter(|(id, _)| *id == peer).map(|(_, at)| at);
        let set = self.hints.get().into_iter().flat_map(|(peers, _)| peers);
        let set = set.filter(|hint| hint.id == peer).map(|hint| hint.address.as_str());
        written.take(1).chain(set).map(str::to_owned).collect()
    }

    /// The nodes that [`ADDRESSES`] has with their names.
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
            last.found(peer, &[address]);
        }
        self.linked.send_modify(|linked| match address {
            Some(address) => _ = linked.insert(peer, address.to_owned()),
            None => _ = linked.remove(&peer),
        });
    }
}

/// Dials a peer at its own port on the host from which it logged in, once for each login. Returns
/// the link and its address. The peer's name may lead to its old host while DNS caches it.
pub(super) async fn at_source(
    context: &LinkContext,
    peer: &PeerAddress,
    lane: Lane,
    ways: Ways,
) -> Option<(OpenLink, String)> {
    let sources = &context.routes.sources;
    let source = locked(sources).get(&peer.id)?[lane as usize]?;
    let address = SocketAddr::new(source, parse_address(&peer.address).ok()?.1).to_string();
    if address == peer.address {
        return None;
    }
    let there = PeerAddress { address, ..peer.clone() };
    let link = context.open(&there, ways, lane.subsystem(), &context.settings.load_full()).await;
    // Not earlier, because this future may be dropped.
    if let Some(lanes) = locked(sources).get_mut(&peer.id) {
        lanes[lane as usize].take_if(|known| *known == source);
    }
    Some((link.ok()?, there.address))
}

/// Repeats [`at_source`] until it succeeds, beside a dial that takes long.
pub(super) async fn until_at_source(
    context: &LinkContext,
    peer: &PeerAddress,
    lane: Lane,
) -> (OpenLink, String) {
    loop {
        tokio::time::sleep(SOURCE_AFTER).await;
        if let Some(found) = at_source(context, peer, lane, Ways::Direct).await {
            return found;
        }
    }
}

/// Whether a node answers at this address. Begins a trial login where no link shows it.
pub(crate) fn reach(context: &Arc<LinkContext>, runtime: &Handle, peer: &PeerAddress) -> Reach {
    if context.routes.linked.borrow().get(&peer.id) == Some(&peer.address) {
        return Reach::Reached;
    }
    let key = (peer.id, peer.address.clone());
    let mut trials = locked(&context.routes.trials);
    trials.retain(|_, ended| ended.is_none_or(|(when, _)| when.elapsed() < TRIAL_COUNTS));
    match trials.get(&key) {
        Some(Some((_, true))) => return Reach::Reached,
        Some(Some((_, false))) => return Reach::Unreached,
        None if trials.len() < TRIALS_MAX => trials.insert(key.clone(), None),
        Some(None) | None => return Reach::Trying,
    };
    let (context, peer) = (Arc::clone(context), peer.clone());
    runtime.spawn(async move {
        let settings = context.settings.load_full();
        let login = context.log_in(&peer, Ways::Direct, &settings);
        let login = tokio::time::timeout(TRIAL_LIMIT, login).await;
        let is_reached = login.is_ok_and(|login| login.map(|(link, _)| link.cut()).is_ok());
        locked(&context.routes.trials).insert(key, Some((Instant::now(), is_reached)));
    });
    Reach::Trying
}
