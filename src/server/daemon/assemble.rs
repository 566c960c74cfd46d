//! Builds the components of a node from its keys and log: the peer connections, the protocol
//! driver, the client API and the SSH server.

use super::instruments::Instruments;
use super::internal;
use super::log_identity;
use super::open::StartupState;
use super::sd_notify::LogProgress;
use crate::api::server::Api;
use crate::config::{PeerHint, Settings};
use crate::disk::log::DiskLog;
use crate::network::LocalNode;
use crate::network::keyring::Keyring;
use crate::network::keyring::succession::Published;
use crate::network::peers::{PeerAddress, Peers, PeersOptions};
use crate::network::server::{Server, ServerOptions};
use crate::node::driver::{BundleValidator, Driver, Parts};
use crate::node::members::contacts::Contacts;
use crate::node::observe::report::Identity;
use crate::node::runtime::clock::SystemWorld;
use crate::node::runtime::departures::Departures;
use crate::node::runtime::event_loop::Runner;
use crate::node::runtime::gossip::GossipTask;
use crate::node::runtime::handle::NodeHandle;
use crate::node::runtime::linking::keep_links;
use crate::node::runtime::links::Arrivals;
use crate::node::runtime::runner;
use crate::node::snapshots::schedule::SNAPSHOT_AFTER;
use crate::node::state::settings::transport;
use arc_swap::ArcSwap;
use paxos_ssh_core::paxos::ballot::{ClusterId, NodeId};
use paxos_ssh_interface::advice::rounded;
use paxos_ssh_interface::log::{error, info};
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::sync::Arc;
use std::time::Instant;
use tokio::runtime::Handle;
use tokio::sync::watch;

type DiskDriver = Driver<DiskLog, Departures, SystemWorld>;

/// A node that is listening and ready to run.
pub(crate) struct Assembled {
    pub(crate) handle: NodeHandle,
    pub(super) api: Arc<Api<NodeHandle>>,
    pub(super) server: Server,
    /// The outgoing connections to peers.
    pub(super) links: Arc<Peers>,
    /// The node's event loop.
    pub(super) runner: Runner<DiskLog, Departures, SystemWorld>,
    /// The nodes to stay connected to, which change with the membership.
    pub(super) contacts: watch::Receiver<Contacts>,
}

/// Returns the peers listed in the settings. The node uses these addresses only until it has
/// learned the cluster's membership from its log.
pub(crate) fn hints(settings: &Settings) -> Vec<PeerAddress> {
    let address = |hint: &PeerHint| PeerAddress {
        id: NodeId(hint.id),
        name: hint.name.clone(),
        address: hint.address.clone(),
    };
    settings.peers.iter().map(address).collect()
}

/// Spawns two tasks that follow membership changes. The first task maintains connections to the
/// current members, or to the peers in `hints` until the log contains a membership. The second task
/// passes each new list of members to the keyring. Both tasks stop when the node's thread exits.
pub(super) fn follow_members(
    mut contacts: watch::Receiver<Contacts>,
    hints: Vec<PeerAddress>,
    links: Arc<Peers>,
    keyring: Arc<Keyring>,
) {
    tokio::spawn(keep_links(contacts.clone(), hints, links));
    contacts.mark_unchanged();
    tokio::spawn(async move {
        while contacts.changed().await.is_ok() {
            let members = contacts.borrow_and_update().members.clone();
            let keyring = Arc::clone(&keyring);
            // This call blocks while the keyring reads files.
            let known = tokio::task::spawn_blocking(move || keyring.set_members(members));
            if let Err(error) = known.await {
                error!(%error, "cannot add the new members to the keyring");
            }
        }
    });
}

/// Returns a validator for the trust bundles (trusted CAs and revocations) published in the log.
fn bundle_validator(keyring: &Keyring) -> BundleValidator {
    let mut succession = keyring.succession();
    Box::new(move |epoch, signed| succession.judge(epoch, signed))
}

/// Builds the driver and rebuilds its store from the log.
fn rebuild(
    parts: Parts<DiskLog, Departures, SystemWorld>,
    progress: &LogProgress,
) -> Result<DiskDriver, Failure> {
    let begun = Instant::now();
    progress.begin_applying();
    let driver = Driver::new(parts).map_err(|error| Failure::of(error.failure_code(), &error))?;
    progress.end();
    info!(took = %rounded(begun.elapsed()), "applied the log entries after the snapshot");
    Ok(driver)
}

fn local_node(settings: &Settings, cluster_id: Option<ClusterId>) -> LocalNode {
    let cluster_id = cluster_id.map_or_else(String::new, |id| id.to_string());
    LocalNode { id: settings.node_id(), cluster: settings.cluster.clone(), cluster_id }
}

fn identity(settings: &Settings, cluster_id: Option<ClusterId>) -> Identity {
    let cluster = settings.cluster.clone();
    let node = settings.node.clone();
    Identity { cluster, cluster_id, node, id: settings.node_id() }
}

fn start_links(settings: &Settings, options: PeersOptions, arrivals: &Arc<Arrivals>) -> Arc<Peers> {
    let links = Arc::new(Peers::start(options, Arc::clone(arrivals) as _));
    links.set_hints(hints(settings), &settings.keys_dir);
    links.keep_addresses_in(&settings.data_dir);
    arrivals.attach(Arc::clone(&links));
    links
}

/// Binds the SSH server's listening sockets. The binding runs on `runtime`, because a Tokio socket
/// is registered with the runtime that creates it.
async fn bind(
    settings: &Settings,
    options: ServerOptions,
    links: &Peers,
    runtime: &Handle,
) -> Result<Server, Failure> {
    let listen = settings.listen.clone();
    let bound = runtime.spawn(async move { Server::bind(&listen, options).await }).await;
    let bound = bound.map_err(|error| internal("cannot start the SSH server", &error))?;
    let bound = bound.inspect(|server| links.share_call_backs(server));
    bound.inspect(|_| links.keep_own_addresses(&settings.listen)).map_err(|error| {
        // The port or address may become available later. Report a temporary error, so that the
        // supervisor (such as systemd) restarts the node.
        Failure::of(Code::Busy, &error)
    })
}

pub(super) async fn assemble(
    settings: &Settings,
    startup: StartupState,
    instruments: Instruments,
    server_runtime: &Handle,
) -> Result<Assembled, Failure> {
    let StartupState { keyring, log, recovered, snapshots, loaded, inbox, watchdog, .. } = startup;
    let Instruments { metrics, counters, http, .. } = instruments;

    let gossip = GossipTask::new(metrics.gossip.clone());
    let arrivals = Arc::new(Arrivals::new(inbox.clone(), gossip.inbox(), metrics.clone()));
    let cluster_id = recovered.genesis.as_ref().map(|genesis| genesis.cluster);
    let options = PeersOptions {
        local: local_node(settings, cluster_id),
        settings: transport(settings),
        trust: Arc::clone(keyring.trust()),
        keys: Arc::clone(keyring.keys()),
        counters: Arc::clone(&counters),
        watchdog: watchdog.clone(),
    };
    let links = start_links(settings, options, &arrivals);

    let world = SystemWorld::start();
    let parts = Parts {
        id: settings.node_id(),
        cluster: settings.cluster.clone(),
        log,
        recovered,
        peers: Departures { links: Arc::clone(&links), arrivals: Arc::clone(&arrivals) },
        world,
        bounds: settings.election_timeout,
        metrics: metrics.consensus.clone(),
        judge: bundle_validator(&keyring),
        snapshots,
        loaded,
        snapshot_after: SNAPSHOT_AFTER,
    };
    let mut driver = rebuild(parts, &startup.progress)?;
    log_identity::check_and_record(&mut driver, startup.doubts, settings.data_dir.join("log"));
    follow_published(driver.bundles(), &keyring);

    let identity = identity(settings, cluster_id);
    let status = Arc::new(ArcSwap::from_pointee(driver.node_status(&identity)));
    let handle = NodeHandle::for_node(
        Arc::clone(&inbox),
        driver.views(),
        Arc::clone(&status) as _,
        Arc::clone(&metrics),
        watchdog.clone(),
        world.started(),
    )
    .with_keyring(Arc::clone(&keyring))
    .with_counters(Arc::clone(&counters))
    .with_http(http)
    .with_gossip(gossip.view());
    let log_path = settings.data_dir.join("paxos.log");
    let samples = Some(links.sample_links());
    let api = Arc::new(Api::with_peers(handle.clone(), Arc::clone(&metrics), log_path, samples));

    let options = ServerOptions {
        local: local_node(settings, cluster_id),
        settings: transport(settings),
        trust: Arc::clone(keyring.trust()),
        keys: Arc::clone(keyring.keys()),
        peers: arrivals,
        sessions: Arc::clone(&api) as _,
        counters,
        watchdog: watchdog.clone(),
    };
    let server = bind(settings, options, &links, server_runtime).await?;
    tokio::spawn(gossip.run(handle.clone(), links.gossip_links(), server.addresses()));
    let beat = watchdog.watch(runner::watched());
    let runner = Runner { driver, inbox, identity, status, metrics, beat };
    Ok(Assembled { contacts: runner.driver.contacts(), handle, api, server, links, runner })
}

/// Keeps the keyring up to date with the trust bundles in the log.
///
/// The newest bundle is activated before this function returns, so that no connection is
/// authenticated against an outdated bundle. A background task then activates each later bundle,
/// until the node's thread exits.
fn follow_published(mut bundles: watch::Receiver<Option<Published>>, keyring: &Arc<Keyring>) {
    if let Some(newest) = bundles.borrow_and_update().clone() {
        keyring.take_published(newest);
    }
    let keyring = Arc::clone(keyring);
    tokio::spawn(async move {
        while bundles.changed().await.is_ok() {
            let Some(newest) = bundles.borrow_and_update().clone() else { continue };
            let keyring = Arc::clone(&keyring);
            // Activating a bundle writes a file, so keep it off the async runtime's threads.
            let activated = tokio::task::spawn_blocking(move || keyring.take_published(newest));
            if let Err(error) = activated.await {
                error!(%error, "the trust bundle in the log was not activated");
            }
        }
    });
}
