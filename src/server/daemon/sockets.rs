//! The node's two Unix sockets: a private socket for root, and a socket for the host's other user
//! accounts.

use super::threads::Threads;
use crate::api::access::{Access, LocalClient};
use crate::api::local::LocalSocket;
use crate::api::local::accounts::{AccountSocket, Host};
use crate::api::server::Api;
use crate::config::Settings;
use crate::network::keyring::Keyring;
use crate::network::server::Server;
use crate::network::server::session::ExecSession;
use crate::node::runtime::handle::NodeHandle;
use crate::telemetry::watchdog::Beat;
use futures::future::OptionFuture;
use paxos_ssh_interface::log::warn;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::sync::Arc;

/// Binds the private socket. Entering the workers' runtime registers the socket with that runtime,
/// so that it keeps working while the node's thread is blocked.
pub(super) fn bind_own(settings: &Settings, threads: &Threads) -> Result<LocalSocket, Failure> {
    let _runtime_guard = threads.workers().enter();
    LocalSocket::bind(&settings.data_dir).map_err(|error| Failure::of(Code::Busy, &error))
}

/// Binds the socket for user accounts. A failure only logs a warning, because the cluster works
/// without this socket.
pub(super) fn bind_for_accounts(
    settings: &Settings,
    keyring: &Keyring,
    server: &Server,
    threads: &Threads,
) -> Option<AccountSocket> {
    let _runtime_guard = threads.workers().enter();
    let node = settings.node.clone();
    let trust = Arc::clone(keyring.trust());
    let bound =
        AccountSocket::bind(&settings.cluster, Host { node, trust, holdings: server.holdings() });
    bound
        .inspect_err(|error| warn!(%error, "cannot open the socket for the host's Unix accounts"))
        .ok()?
}

/// Serves both sockets until the future is dropped.
pub(super) async fn serve(
    own: LocalSocket,
    accounts: Option<AccountSocket>,
    api: Api<NodeHandle>,
    beat: Beat,
) {
    let accounts = OptionFuture::from(accounts.map(|socket| socket.serve(api.clone())));
    let start = move |session: ExecSession, login| {
        let access = Access::of_local(&session.principal, LocalClient { login, account: None });
        api.start_as(access, session);
    };
    tokio::join!(own.serve_with(start, beat), accounts);
}
