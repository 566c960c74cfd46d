//! The async `Client` and its basic key-value operations.
//!
//! Every write carries a request id, which the cluster uses to apply it only once. The underlying
//! [`Cluster`] can therefore retry a write safely, even on another node. Every call has a deadline.

use super::cluster::Cluster;
use super::command::Command;
use super::endpoint::{AskError, NodeEndpoint};
use super::error::Error;
use super::group::ConnectionGroup;
use super::login::NodeConnector;
use super::members::{self, Member};
use super::session::{Session, random_id};
use super::ssh_config::{ConfigError, HostBlock, Node, SshConfig};
use bytes::Bytes;
use futures::future::BoxFuture;
use paxos_ssh_interface::command::show::answer::Record;
use paxos_ssh_interface::command::words::request::{TIMEOUT_DEFAULT, parse_id};
use paxos_ssh_interface::files::environment;
use paxos_ssh_interface::log::{info, warn};
use paxos_ssh_interface::recipes::{KvClient, PendingResponse, remainder};
use paxos_ssh_interface::wire::client_request::{
    At, Attach, ClientRequest, Condition, Consistency, Detail, Request, Response, Scan,
};
use paxos_ssh_interface::wire::error::{Code, Failure};
use paxos_ssh_interface::wire::rpc::{self, ClusterId, ClusterTime};
use std::fmt;
use std::path::Path;
use std::str::Utf8Error;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio_util::sync::DropGuard;

/// The maximum timeout of a call.
///
/// The cluster remembers a request id for two minutes. After that, it cannot tell a retry the
/// outcome of the write. This limit keeps all retries within the two minutes: the client retries
/// for at most one minute, and a node may take another minute to propose the last retry.
pub const TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// How long watches and lock waits keep retrying when host key verification fails for every node.
/// This leaves time for new credential files to be installed.
const UNTRUSTED_WAIT_MAX: Duration = Duration::from_secs(30);

/// An async client for a cluster.
///
/// Clones share one SSH connection to the first reachable node, and fail over to the next node when
/// that connection fails. The client refreshes the member list every 30 seconds, so it can also
/// fail over to nodes that are not in the ssh_config.
///
/// Any number of tasks may make calls concurrently. A node processes up to 1024 calls, or 8 MiB of
/// data, per connection. Further calls wait, and the wait counts towards their timeouts. Lease
/// renewals do not wait behind other calls.
///
/// Reads are linearizable: they return the newest value that was acknowledged to any client before
/// the read began, or a newer one.
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use paxos_ssh_client::Client;
///
/// let client = Client::open("keys/local/ssh_config")?;
/// client.put("greeting", "hello").await?;
/// println!("{}", client.get("greeting").await?.text()?);
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Client {
    cluster: Arc<Cluster<NodeConnector>>,
    session: Arc<Session>,
    /// The guard of the background task that refreshes the member list. The task starts with the
    /// client's first request, and stops when the last clone of the client is dropped. `None` if
    /// member discovery is disabled.
    discovery: Option<Arc<OnceLock<DropGuard>>>,
    timeout: Duration,
    request_id: Option<String>,
}

/// A key and its value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The key.
    pub key: Bytes,
    /// The value.
    pub value: Bytes,
    /// The revision of the key's last change. Pass it to [`Client::cas`] for a conditional update.
    pub revision: u64,
}

impl Entry {
    /// Returns the value as text.
    ///
    /// # Errors
    /// If the value is not valid UTF-8.
    pub fn text(&self) -> Result<&str, Utf8Error> {
        std::str::from_utf8(&self.value)
    }
}

impl From<Record> for Entry {
    fn from(record: Record) -> Entry {
        let Record { key, value, revision, .. } = record;
        Entry { key, value: value.unwrap_or_default(), revision }
    }
}

impl Client {
    /// Creates a client from the ssh_config that `paxos-ctl deploy` writes, and loads the SSH keys
    /// that it lists. Keys with a passphrase must be in the ssh-agent. The client connects on its
    /// first call.
    ///
    /// # Errors
    /// [`Error::Settings`] if the file or the keys cannot be used.
    pub fn open(ssh_config: impl AsRef<Path>) -> Result<Client, Error> {
        let nodes = Client::nodes(ssh_config.as_ref()).map_err(|it| Error::Settings(it.into()))?;
        Ok(Client::of(nodes).with_discovery())
    }

    /// Loads the nodes listed in an ssh_config, with their credentials, and logs any warnings.
    #[doc(hidden)]
    pub fn nodes(path: &Path) -> Result<Vec<Node>, Failure> {
        Client::nodes_reporting(path, |warning| warn!("{warning}"))
    }

    /// Like [`Client::nodes`], but passes each warning about the file to `warn`.
    #[doc(hidden)]
    pub fn nodes_reporting(path: &Path, warn: fn(&str)) -> Result<Vec<Node>, Failure> {
        let config = SshConfig::load(path).map_err(settings)?;
        config.warnings.iter().map(String::as_str).for_each(warn);
        let agent = environment::path("SSH_AUTH_SOCK");
        let node = |host: &HostBlock| config.node(&host.name, agent.as_deref());
        let nodes: Vec<Node> =
            config.hosts.iter().map(node).collect::<Result<_, _>>().map_err(settings)?;
        if nodes.is_empty() {
            let message = format!("{} has no Host entry", path.display());
            let hint = ctl_hint!("print a new one with {}", "ssh-config");
            return Err(Failure::new(Code::BadSettings, message, hint));
        }
        Ok(nodes)
    }

    /// Creates a client for `nodes`, which must not be empty.
    #[doc(hidden)]
    pub fn of(nodes: Vec<Node>) -> Client {
        Client::from_endpoints(
            nodes.into_iter().map(|node| NodeEndpoint::Node(Box::new(node))).collect(),
        )
    }

    /// Creates a client for `endpoints`, which can be SSH nodes or local sockets.
    #[doc(hidden)]
    pub fn from_endpoints(endpoints: Vec<NodeEndpoint>) -> Client {
        Client::from_logins(endpoints.into_iter().map(NodeConnector::new).collect())
    }

    /// Creates a client whose connections belong to `group`.
    ///
    /// A sidecar (a proxy for applications) sets `subsystem` to act on behalf of one of its users.
    /// The value is an SSH subsystem name that encodes that user's name and permissions.
    #[doc(hidden)]
    pub fn in_group(
        nodes: &[Node],
        group: &Arc<ConnectionGroup>,
        subsystem: Option<&Arc<str>>,
    ) -> Client {
        let login = |node: &Node| {
            NodeConnector::at(node.clone(), subsystem.cloned(), Some(Arc::clone(group)))
        };
        Client::from_logins(nodes.iter().map(login).collect())
    }

    fn from_logins(logins: Vec<NodeConnector>) -> Client {
        let cluster = Arc::new(Cluster::new(logins));
        let session = Arc::default();
        let timeout = TIMEOUT_DEFAULT;
        Client { cluster, session, discovery: None, timeout, request_id: None }
    }

    /// Enables periodic discovery of cluster members, which become additional failover targets.
    #[doc(hidden)]
    pub fn with_discovery(self) -> Client {
        Client { discovery: Some(Arc::default()), ..self }
    }

    /// Queries the member list once. A caller that does not use periodic discovery can pass the
    /// result to [`Client::set_members`].
    #[doc(hidden)]
    pub async fn query_members(&self) -> Option<Vec<Member>> {
        self.cluster.query_members().await
    }

    /// Uses `members` as additional failover targets.
    #[doc(hidden)]
    pub fn set_members(&self, members: &[Member]) {
        self.cluster.set_members(members);
    }

    /// Returns a clone with a different timeout per call. The default is 5 seconds, and the maximum
    /// is [`TIMEOUT_MAX`]. If a node stops responding, a call may exceed its timeout by half a
    /// second.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Client {
        Client { timeout: timeout.min(TIMEOUT_MAX), ..self.clone() }
    }

    /// Returns a clone that uses `id` instead of a generated request id. Use it to retry a write
    /// after an [unknown outcome](Error::UnknownOutcome) or after the application restarts. The
    /// clone is for that one write only, because the cluster rejects a different write with the
    /// same id.
    #[must_use]
    pub fn with_request_id(&self, id: impl Into<String>) -> Client {
        Client { request_id: Some(id.into()), ..self.clone() }
    }

    /// Reads a key.
    ///
    /// # Errors
    /// [`Error::NotFound`] if it does not exist.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Entry, Error> {
        self.read_key(copy(key), At::Newest).await
    }

    pub(super) async fn read_key(&self, key: Bytes, at: At) -> Result<Entry, Error> {
        let request = Request::Get { key: key.clone(), consistency: Consistency::Linearizable, at };
        match self.read(request, self.timeout).await? {
            Response::Value(stored) => {
                Ok(Entry { key, value: stored.value, revision: stored.mod_revision })
            }
            _ => Err(mismatch()),
        }
    }

    /// Writes a key unconditionally. Returns the key's new revision.
    ///
    /// # Errors
    /// [`Error::UnknownOutcome`] if it is not known whether the write was applied.
    pub async fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<u64, Error> {
        self.put_with(key, value, Attach::None).await
    }

    /// Compare and set: writes a key only if it was last changed at `revision`. With revision 0,
    /// writes the key only if it does not exist. Returns the key's new revision.
    ///
    /// # Errors
    /// [`Error::ConditionFailed`] if another write changed the key first.
    pub async fn cas(
        &self,
        key: impl AsRef<[u8]>,
        revision: u64,
        value: impl AsRef<[u8]>,
    ) -> Result<u64, Error> {
        let condition = Condition::unchanged_since(revision);
        let key = copy(key);
        let value = copy(value);
        self.write(Request::Put { key, value, condition, lease: Attach::None }).await
    }

    /// Removes a key. Returns the revision of this change.
    ///
    /// # Errors
    /// [`Error::NotFound`] if it does not exist.
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<u64, Error> {
        self.write(Request::Delete { key: copy(key), condition: Condition::Always }).await
    }

    /// Reads all keys that start with `prefix`, in order and at one revision.
    ///
    /// # Errors
    /// [`Error::Denied`] without permission to read the whole prefix.
    pub async fn list(&self, prefix: impl AsRef<[u8]>) -> Result<Vec<Entry>, Error> {
        let deadline = Instant::now() + self.timeout;
        let prefix = copy(prefix);
        let mut entries: Vec<Entry> = Vec::new();
        let mut at = At::Newest;
        loop {
            let after = entries.last().map(|entry| entry.key.clone());
            let mut scan = Scan::new(prefix.clone(), after, None, Detail::Values);
            scan.at = at;
            let left = deadline.saturating_duration_since(Instant::now());
            let response = self.read(Request::List(scan), left).await?;
            let Response::Listed(page) = response else { return Err(mismatch()) };
            at = At::Revision(page.revision);
            let is_last = !page.more || page.items.is_empty();
            entries.extend(page.items.into_iter().map(Entry::from));
            if is_last {
                return Ok(entries);
            }
        }
    }

    async fn read(&self, request: Request, timeout: Duration) -> Result<Response, Error> {
        self.send(&mut request.into(), timeout).await.map_err(|failure| Error::new(failure, None))
    }

    pub(super) async fn write(&self, request: Request) -> Result<u64, Error> {
        match self.call(request).await? {
            Response::Written { revision } => Ok(revision),
            _ => Err(mismatch()),
        }
    }

    /// Sends a request, and returns its whole response. A write uses the id from `with_request_id`,
    /// if one was set.
    pub(super) async fn call(&self, request: Request) -> Result<Response, Error> {
        let request_id = match self.request_id.as_deref() {
            Some(id) if request.properties().writes() => {
                Some(parse_id(id.as_bytes(), "--request-id")?)
            }
            _ => None,
        };
        let mut call = ClientRequest { request, request_id, sent_after: None };
        let mut result = self.send(&mut call, self.timeout).await;
        if let Ok(response) = &mut result
            && remainder::is_partial(&call.request, response)
            && let Err(failure) =
                remainder::complete(self, &call.request, response, usize::MAX).await
        {
            result = Err(failure);
        }
        result.map_err(|failure| Error::new(failure, call.request_id))
    }

    /// Runs a command like `ssh node COMMAND`, on the client's existing connection.
    #[doc(hidden)]
    pub async fn command(&self, line: &[u8], limit: Duration) -> Result<Command, AskError> {
        self.cluster.command(line, limit).await
    }

    /// Fails over from the node that ran `command` to the next node.
    #[doc(hidden)]
    pub fn fail_over_from(&self, command: &Command) {
        self.cluster.fail_over_from(command);
    }

    /// Validates a request and sends it to the cluster. A write without a request id is given one,
    /// so that it can be retried after a node failure and is still applied only once.
    ///
    /// Once a client has made many writes, it opens a session in the cluster, and the ids are
    /// sequence numbers within that session. Writes outside a session get random ids.
    #[doc(hidden)]
    pub async fn send(
        &self,
        call: &mut ClientRequest,
        timeout: Duration,
    ) -> Result<Response, Failure> {
        self.send_dated(call, &OnceLock::new(), timeout).await
    }

    /// Like `send`, but stores the cluster time from before the write's first attempt in
    /// `sent_after`. A caller that repeats the write must pass the same `sent_after`, so that the
    /// cluster can recognize a delayed duplicate.
    #[doc(hidden)]
    pub async fn send_dated(
        &self,
        call: &mut ClientRequest,
        sent_after: &OnceLock<ClusterTime>,
        timeout: Duration,
    ) -> Result<Response, Failure> {
        call.check()?;
        if let Some(discovery) = &self.discovery {
            discovery.get_or_init(|| members::start_discovery(Arc::downgrade(&self.cluster)));
        }
        if call.is_retryable() {
            return self.cluster.send_dated(call, sent_after, timeout).await;
        }

        let started = Instant::now();
        if let Some(numbered) = self.session.next(started) {
            call.request_id = Some(numbered.id());
            let result = self.cluster.send_dated(call, sent_after, timeout).await;
            match result.as_ref().map_err(|failure| failure.code) {
                // Nothing was written, so retry below with a random request id.
                Err(Code::SessionExpired) => numbered.end_session(),
                Err(Code::UnknownOutcome) => {
                    numbered.end_session();
                    return result;
                }
                // These two errors come from applying the request to the store, which requires an
                // open session. Like a success, they therefore prove that the session is open.
                Ok(_) | Err(Code::ConditionFailed | Code::NotFound) => {
                    numbered.succeeded();
                    return result;
                }
                Err(_) => return result,
            }
        }
        call.request_id = Some(random_id());
        self.cluster.send_dated(call, sent_after, timeout.saturating_sub(started.elapsed())).await
    }
}

impl Client {
    /// Returns whether the nodes rejected the client's key on the last connection attempt.
    #[doc(hidden)]
    pub fn is_refused(&self) -> bool {
        self.cluster.is_refused()
    }

    /// Returns how long host key verification has been failing for all configured nodes. Returns
    /// `None` if any node is still trusted, including one that the client has discovered.
    #[doc(hidden)]
    pub fn untrusted_for(&self) -> Option<Duration> {
        if self.cluster.any_node(NodeConnector::has_logged_in) {
            return None;
        }
        self.cluster.configured().iter().map(|login| login.untrusted_for()).min().flatten()
    }
}

impl KvClient for Client {
    fn send(&self, request: Request, timeout: Duration) -> PendingResponse<'_> {
        Box::pin(async move {
            // If host key verification keeps failing, the code below turns `no_quorum` into a
            // permanent error. Lease renewals are exempt, so that the caller keeps retrying for as
            // long as the lease may be alive.
            let is_renewal = matches!(request, Request::RenewLease(_));
            Client::send(self, &mut request.into(), timeout).await.map_err(|failure| {
                if is_renewal
                    || failure.code != Code::NoQuorum
                    || self.untrusted_for() < Some(UNTRUSTED_WAIT_MAX)
                {
                    return failure;
                }
                // Watches and locks retry `no_quorum` forever, so the application would never learn
                // that the host keys are untrusted. Return an error that is not retried instead.
                let hint =
                    "if the cluster was restored or deployed again, install its new credentials";
                Failure::new(Code::BadSettings, failure.message, hint)
            })
        })
    }

    fn cluster_id(&self) -> Option<ClusterId> {
        self.cluster.id()
    }

    fn timeout(&self) -> Duration {
        self.timeout
    }

    /// A registration has no caller to return an error to, so it reports through the log.
    fn warn<'a>(&'a self, text: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(async move { warn!("{text}") })
    }

    fn notify<'a>(&'a self, text: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(async move { info!("{text}") })
    }
}

pub(super) fn copy(bytes: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(bytes.as_ref())
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("timeout", &self.timeout).finish_non_exhaustive()
    }
}

fn settings(error: ConfigError) -> Failure {
    Failure::of(Code::BadSettings, &error)
}

pub(super) fn mismatch() -> Error {
    rpc::mismatch().into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use paxos_ssh_interface::transport::client::{ClientIdentity, Endpoint, HostCheck};
    use paxos_ssh_interface::transport::pki::certify;
    use paxos_ssh_interface::wire::client_request::{KeyRange, Kind, Op, Txn};

    /// The match is exhaustive, so a new request kind does not compile until its client method is
    /// tested here or the kind is explicitly skipped.
    #[tokio::test]
    async fn each_request_has_a_method_that_refuses_a_long_key_before_it_dials() {
        let host = String::new();
        let host_principal = String::new();
        let check = HostCheck::by(Vec::new());
        let nowhere = Endpoint { host, port: 0, host_principal, check, by_way_of: None };
        let identity = ClientIdentity::Key(Arc::new(certify::new_key("").unwrap()));
        let client = Client::of(vec![Node::new("node1".to_owned(), nowhere, identity)]);
        let key = [b'k'; 4097];
        for kind in Kind::ALL {
            let error = match kind {
                Kind::Put => client.put(key, "v").await.err(),
                Kind::Get => client.get(key).await.err(),
                Kind::Delete => client.delete(key).await.err(),
                Kind::List => client.list(key).await.err(),
                Kind::Txn => client.txn(Txn::of(vec![Op::get(key)])).await.err(),
                Kind::Watch => client.watch(KeyRange::key(key), Default::default()).await.err(),
                Kind::Lease => client.lease(Duration::MAX).await.err(),
                Kind::Lock => client.lock(key, Default::default()).await.err(),
                Kind::Register => client.register(key, "v", Duration::ZERO).await.err(),
                Kind::Elect => client.elect(key, "v", Default::default()).await.err(),
                Kind::Export => client.export(key).await.err(),
                Kind::Import => client.import(&key).await.err(),
                Kind::History => client.history(KeyRange::key(key), Default::default()).await.err(),
                // `Compact` takes no key. `Undo` is for interactive use and has no client method.
                Kind::Compact | Kind::Undo => continue,
            };
            assert!(matches!(error, Some(Error::Invalid(_))), "{kind:?}: {error:?}");
        }
    }
}
