//! A local socket that every Unix account on the host can open. It lets `ssh host paxos status`
//! work through the host's own sshd.
//!
//! The kernel reports the client's UID and groups, and the inventory (the cluster's deployment
//! file) maps them to permissions. Nothing that the client sends can add a permission.
//!
//! The connections of root are counted separately, so root can still connect when ordinary accounts
//! have reached their connection limit.

use super::credentials::Credentials;
use super::{ACCEPT_PAUSE, CONNECTIONS_MAX, accept_unreserved, serve_connection};
use crate::api::access::{Access, LocalClient};
use crate::api::fail;
use crate::api::node::Backend;
use crate::api::server::Api;
use crate::api::socket::{self, Socket, SocketError};
use crate::network::server::session::{ExecRequest, ExecSession};
use crate::telemetry::throttle::throttled;
use crate::tenants::buffers::{BufferBudget, ConnectionBudget};
use paxos_ssh_interface::command::words::line;
use paxos_ssh_interface::files::descriptors::Priority;
use paxos_ssh_interface::log::info;
use paxos_ssh_interface::transport::pki::identity::{Principal, Trust};
use paxos_ssh_interface::transport::pki::live::{LiveTrust, Login};
use paxos_ssh_interface::transport::pki::logins::{AccountAccess, account_user};
use paxos_ssh_interface::transport::pki::rights::Rights;
use paxos_ssh_interface::wire::error::{Code, Failure};
use paxos_ssh_interface::wire::local::{SOCKET_NAME, accounts_directory};
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};
use tokio::net::UnixStream;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

/// The connection limit per account. It is enough for a few terminals, locks and watches.
pub(crate) const PER_ACCOUNT_MAX: usize = 16;

/// The total connection limit for all accounts except root and the node's own account. It bounds
/// memory use, because each connection may buffer a command line of up to 1 MiB.
pub(crate) const ALL_ACCOUNTS_MAX: usize = 128;

/// The maximum number of rejected connections that are kept open at once, in order to tell their
/// clients that a connection limit was reached. Further connections are closed without a message.
const REFUSALS_MAX: usize = 16;

/// How long an over-limit client may take to send its command and read the error.
const REFUSAL_WAIT_MAX: Duration = Duration::from_secs(2);

/// How many bytes of a client's standard input are buffered until its command reads them.
const READ_AHEAD_BYTES: usize = 64 << 10;

/// A socket that is bound and not yet served.
pub(crate) struct AccountSocket {
    socket: Socket,
    host: Arc<Host>,
}

/// The node state shared by all connections.
pub(crate) struct Host {
    pub(crate) node: String,
    pub(crate) trust: Arc<LiveTrust>,
    /// The node's memory budget for clients, which local accounts share with SSH clients.
    pub(crate) holdings: Arc<BufferBudget>,
}

/// A connected account, with the permissions that it had when it connected.
struct ConnectedAccount {
    credentials: Credentials,
    allowance: AccountAccess,
}

impl Login for ConnectedAccount {
    // The time of the login is irrelevant, because `verify` ignores it.
    fn at(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH
    }

    fn verify(&self, trust: &Trust, _: SystemTime) -> Result<(), String> {
        let current = trust.accounts().access(self.credentials.user, &self.credentials.groups);
        if current.covers(&self.allowance) {
            Ok(())
        } else {
            Err("the account has lost a permission".to_owned())
        }
    }
}

impl AccountSocket {
    /// Binds the socket. Root must already have created the socket's directory, and made this
    /// process's account its owner. Returns `None` if the directory is missing or has another
    /// owner.
    pub(crate) fn bind(cluster: &str, host: Host) -> Result<Option<AccountSocket>, SocketError> {
        let directory = accounts_directory(cluster);
        let own_uid = rustix::process::geteuid().as_raw();
        if !directory.symlink_metadata().is_ok_and(|it| it.is_dir() && it.uid() == own_uid) {
            return Ok(None);
        }
        let socket = Socket::bind(&directory.join(SOCKET_NAME), socket::Access::Everyone)?;
        Ok(Some(AccountSocket { socket, host: Arc::new(host) }))
    }

    /// Accepts connections until the future is dropped.
    pub(crate) async fn serve<B: Backend>(self, api: Api<B>) {
        let semaphore = |count| Arc::new(Semaphore::new(count));
        let of_owners = semaphore(CONNECTIONS_MAX);
        let of_all = semaphore(ALL_ACCOUNTS_MAX);
        let refusals = semaphore(REFUSALS_MAX);
        // The semaphore of each connected account, by UID. An owner (root or the node's own
        // account) needs a permit from `of_owners`. Any other account needs one from here and one
        // from `of_all`.
        let mut of_accounts: BTreeMap<u32, Weak<Semaphore>> = BTreeMap::new();
        loop {
            let accepted = accept_unreserved(&self.socket, Priority::Client).await;
            let (credentials, stream) = match accepted
                .and_then(|it| Ok((Credentials::of(&it)?, it)))
            {
                Ok(both) => both,
                Err(error) => {
                    throttled!(warn, %error, "cannot accept a connection on the accounts socket");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };

            let take = |permits: &Arc<Semaphore>| Arc::clone(permits).try_acquire_owned().ok();
            let taken = if socket::is_owner(credentials.user) {
                take(&of_owners).map(|permit| (permit, None))
            } else {
                of_accounts.retain(|_, permits| permits.strong_count() > 0);
                let entry = of_accounts.entry(credentials.user).or_default();
                let of_account = entry.upgrade().unwrap_or_else(|| semaphore(PER_ACCOUNT_MAX));
                *entry = Arc::downgrade(&of_account);
                take(&of_account).and_then(|permit| Some((permit, Some(take(&of_all)?))))
            };

            // Each task holds its permits until its connection has closed.
            if let Some(permits) = taken {
                let serving =
                    Arc::clone(&self.host).serve_account(stream, credentials, api.clone());
                tokio::spawn(async move { (serving.await, permits) });
            } else if let Some(permit) = take(&refusals) {
                let refusal = tokio::time::timeout(REFUSAL_WAIT_MAX, refuse(stream));
                tokio::spawn(async move { (refusal.await, permit) });
            }
        }
    }
}

impl Host {
    async fn serve_account<B: Backend>(
        self: Arc<Self>,
        stream: UnixStream,
        peer: Credentials,
        api: Api<B>,
    ) {
        let changes = self.trust.changes();
        // The memory budget cancels `cut` if it has to disconnect this client.
        let cut = CancellationToken::new();
        let name = account_user(peer.user, &self.node);
        let is_owner = socket::is_owner(peer.user);
        let (allowance, client) = if is_owner {
            (AccountAccess::Nothing, (Principal::Local, ConnectionBudget::default()))
        } else {
            let allowance = self.trust.load().accounts().access(peer.user, &peer.groups);
            let principal = person(name.clone(), &allowance);
            (allowance, (principal, self.holdings.register(&name, cut.clone())))
        };
        let account = (!is_owner).then(|| (peer.user, allowance.clone()));
        let start = |session: ExecSession, login| {
            let access = Access::of_local(&session.principal, LocalClient { login, account });
            api.start_as(access, session);
        };
        let connected = ConnectedAccount { credentials: peer, allowance };
        tokio::select! {
            _ended = serve_connection(stream, client, start, READ_AHEAD_BYTES) => {}
            () = cut.cancelled() => {}
            why = self.trust.until_untrusted(changes, &connected) => {
                info!(principal = name, "closing the connection: {why}");
            }
        }
    }
}

/// Represents a Unix account as a user without a certificate.
fn person(name: String, allowance: &AccountAccess) -> Principal {
    let rights =
        if let AccountAccess::Rights(it) = allowance { it.clone() } else { Rights::default() };
    Principal::Person { name, serial: None, rights, force_command: None }
}

/// Tells a client that a connection limit was reached, in its command's output format.
async fn refuse(stream: UnixStream) {
    let message = format!(
        "too many commands in progress: this node allows {PER_ACCOUNT_MAX} per account and \
         {ALL_ACCOUNTS_MAX} for all accounts"
    );
    let failure = Failure::new(Code::Busy, message, "stop some of them, or use sudo");
    let start = |session: ExecSession, _login| {
        let ExecRequest::Exec(args) = &session.request else { return };
        let parsed = line::parse_command_line(&args[..args.len().min(READ_AHEAD_BYTES)]);
        let format = parsed.map_or_else(|(_, format)| format, |it| it.format.unwrap_or_default());
        tokio::spawn(async move { fail(session.output, &failure, format).await });
    };
    let anonymous = (person(String::new(), &AccountAccess::Nothing), ConnectionBudget::default());
    let _gone = serve_connection(stream, anonymous, start, READ_AHEAD_BYTES).await;
}
