//! The sidecar's connection to the cluster. The sidecar keeps one client connected, and replaces
//! that client when the credential files change.
//!
//! The files are polled, because change notifications would be unreliable: Kubernetes updates a
//! mounted Secret by swapping a directory symlink, and an operator may copy the files one by one.
//! The old credentials stay in use until the new ones can be read and no node rejects them.
//!
//! If the new certificate has the same permissions, the open connections move to it. Otherwise, the
//! sidecar closes every connection that it opened with any earlier certificate. It then retries
//! the interrupted requests, including those of watches and locks, with the new certificate.
//! Commands that run on a node, such as `logs --follow`, fail as if the node had crashed.

use super::credentials::{self, Credentials};
use super::delegate::Delegate;
use super::floor::Floor;
use super::locks::LockRequests;
use super::locks::pending::{PendingWrites, send_in_order};
use super::metrics::Metrics;
use super::node_query::{HealthResult, query_node};
use crate::tenants::pool::Pool;
use crate::tenants::{Resource, Tenant, activity};
use arc_swap::ArcSwap;
use paxos_ssh_client::Client;
use paxos_ssh_client::command::Command;
use paxos_ssh_client::endpoint::AskError;
use paxos_ssh_client::group::ConnectionGroup;
use paxos_ssh_client::members::Member;
use paxos_ssh_client::ssh_config::Node;
use paxos_ssh_interface::command::show::probe::{Check, Probe, ProbeReport};
use paxos_ssh_interface::command::words::line::ParsedCommand;
use paxos_ssh_interface::command::words::request::{Format, Verb};
use paxos_ssh_interface::log::{info, warn};
use paxos_ssh_interface::recipes::KvClient;
use paxos_ssh_interface::transport::pki::certify::Certificate;
use paxos_ssh_interface::wire::client_request::{ClientRequest, Request, Response};
use paxos_ssh_interface::wire::error::{Code, Failure};
use paxos_ssh_interface::wire::rpc::ClusterId;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant, UNIX_EPOCH};
use tokio::sync::Notify;

pub use super::node_query::JsonResponse;
pub(crate) use super::node_query::{command_failure, query_json};

/// How often the sidecar checks the credential files and the cluster's health. This is frequent
/// enough: new credentials are issued hours before the old ones expire, and readiness probes query
/// the sidecar only every few seconds.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// How often the sidecar repeats a failed query for the cluster's id. The interval is long because
/// the query uses `paxos status`, whose response can be large.
const STATUS_INTERVAL: Duration = Duration::from_secs(30);

/// The interval between queries for the member list, per member. For example, a cluster of 100
/// members is queried every 10 seconds. The interval grows because a longer list costs more to
/// send.
const PAUSE_FOR_EACH_MEMBER: Duration = Duration::from_millis(100);

/// The timeout of a health or status query. Nodes serve these queries from memory.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum backoff before rejected credentials are retried. They are retried even if the files
/// have not changed, because the nodes may not have loaded the signing CA yet.
const REFUSED_WAIT_MAX: Duration = Duration::from_secs(60);

/// The maximum number of cluster queries (such as `status`) that run concurrently for clients. Each
/// query uses one of the 32 SSH sessions that a node allows per connection. If the sessions ran
/// out, every request would have to wait for a new connection.
const QUERIES_MAX: usize = 8;

/// The connection to the cluster, shared by all requests.
pub struct Cluster {
    ssh_config: PathBuf,
    login: ArcSwap<Login>,
    /// The highest revision that the sidecar has served. Later reads must not go below it.
    floor: ArcSwap<Floor>,
    /// See [`Cluster::id`].
    id: Mutex<Option<ClusterId>>,
    /// The member list that a node last reported. It is kept when the credentials change.
    members: ArcSwap<Vec<Member>>,
    state: Mutex<ClusterHealth>,
    /// Whether a node has served a request, or was too busy for it, since the last check began.
    has_response: AtomicBool,
    metrics: Arc<Metrics>,
    /// Signals a forced reload of the credentials, after SIGHUP.
    reload: Notify,
    /// Signals that the nodes reject the credentials in use, and that the files have changed.
    outdated: Notify,
    /// Wakes the requests that wait for new credentials.
    switched: Notify,
    queries: Arc<Pool>,
    pub(super) pending: PendingWrites,
    pub(super) lock_requests: LockRequests,
}

/// A client, together with the state of the files that its credentials were read from.
struct Login {
    client: Client,
    /// Whether a node has reported the cluster's id to this client.
    has_cluster_id: AtomicBool,
    nodes: Arc<[Node]>,
    /// Whether [`Login::learn_name`] has succeeded.
    is_named: AtomicBool,
    credentials: Credentials,
    /// All connections opened since the certificate's permissions last changed. This includes the
    /// connections opened on behalf of users of the etcd API.
    connections: Arc<ConnectionGroup>,
    files: Vec<FileStamp>,
    /// The start and end of the certificate's validity, in Unix seconds.
    dates: Option<(u64, u64)>,
    /// The certificate's serial number, or 0 without a certificate.
    serial: u64,
}

/// A fingerprint for detecting that a file has changed: the path and, if the file exists, its
/// device, inode, size and ctime.
type FileStamp = (PathBuf, Option<(u64, u64, u64, i64, i64)>);

/// The result of the latest health check of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ClusterHealth {
    /// Whether a node was ever reached.
    pub has_connected: bool,
    /// The reason why the cluster is unavailable, or `None` if it is serving requests.
    pub trouble: Option<String>,
}

impl ClusterHealth {
    /// Returns the result of a probe. Liveness does not depend on the cluster, because restarting
    /// the sidecar would not bring a node back.
    pub fn report(self, probe: Probe) -> ProbeReport {
        let check = match probe {
            Probe::Live => Check::new("process", None),
            Probe::Startup if self.has_connected => Check::new("connected", None),
            Probe::Startup => Check::new("connected", self.trouble),
            Probe::Ready => Check::new("cluster", self.trouble),
        };
        ProbeReport { checks: vec![check] }
    }
}

/// The retry state for new credentials that cannot be used yet.
struct ReloadRetry {
    files: Vec<FileStamp>,
    reason: String,
    next_try: Instant,
    wait: Duration,
}

fn stamp(path: &Path) -> FileStamp {
    let found = std::fs::metadata(path).ok();
    let stamp = found.map(|m| (m.dev(), m.ino(), m.size(), m.ctime(), m.ctime_nsec()));
    (path.to_owned(), stamp)
}

impl Login {
    /// Reads the credentials that are to replace those of `previous`.
    fn open(ssh_config: &Path, previous: Option<&Login>) -> Result<Login, Failure> {
        let named = Client::nodes(ssh_config)?;
        let mut paths = vec![ssh_config.to_owned()];
        paths.extend(named.iter().flat_map(Node::files));
        paths.sort_unstable();
        paths.dedup();
        let files = paths.iter().map(|path| stamp(path)).collect();
        // Read the files again, now that their fingerprints are recorded. If a file was replaced
        // just after the first read, its old contents would otherwise be stored with its new
        // fingerprint, and the change would never be detected.
        let nodes = Client::nodes_reporting(ssh_config, |_already_logged| ())?;
        let certificate = nodes.iter().find_map(|node| node.identity.certificate());
        let dates = certificate.map(|it| (it.valid_after(), it.valid_before()));
        let serial = certificate.map_or(0, Certificate::serial);
        // Remove the file paths, so that the client keeps the credentials that were just read. It
        // would otherwise reread the files on reconnecting, and use unvalidated credentials.
        let nodes: Vec<Node> = nodes.into_iter().map(Node::without_files).collect();
        let credentials = Credentials::of(&nodes);
        let renewed = previous.filter(|old| old.credentials.grants == credentials.grants);
        let connections = renewed.map(|old| Arc::clone(&old.connections)).unwrap_or_default();
        let client = Client::in_group(&nodes, &connections, None);
        Ok(Login {
            client,
            has_cluster_id: AtomicBool::new(false),
            nodes: nodes.into(),
            is_named: AtomicBool::new(false),
            credentials,
            connections,
            files,
            dates,
            serial,
        })
    }

    /// Finds out under which user name the cluster knows this sidecar, for use in log messages.
    async fn learn_name(&self, is_connected: bool) {
        if self.is_named.load(Ordering::Relaxed) {
            return;
        }
        let name = match credentials::tenant_name(&self.nodes) {
            None if is_connected => {
                match query_node(&self.client, Verb::Users, QUERY_TIMEOUT).await {
                    Ok(reply) => reply.json["caller"].as_str().map(str::to_owned),
                    Err(failure) if matches!(failure.code, Code::NoQuorum | Code::Busy) => return,
                    Err(_) => None,
                }
            }
            None => return,
            name => name,
        };
        activity::set_sidecar_name(name);
        self.is_named.store(true, Ordering::Relaxed);
    }

    /// Returns whether the certificate, if there is one, is valid by this machine's clock.
    fn is_valid_now(&self) -> bool {
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        self.dates.is_none_or(|(start, end)| (start..end).contains(&now))
    }

    /// Logs in to each node separately. A client configured with all nodes would stop at the first
    /// node that accepts the key, and would miss rejections by the others.
    async fn try_each(&self) -> Vec<Result<(), AskError>> {
        let verb = Verb::Health;
        let line =
            ParsedCommand { verb, timeout: QUERY_TIMEOUT, format: Some(Format::Json) }.to_line();
        let line = line.as_slice();
        let clients = self.nodes.iter().map(|node| Client::of(vec![node.clone()]));
        let trying = clients
            .map(|client| async move { client.command(line, QUERY_TIMEOUT).await.map(drop) });
        futures::future::join_all(trying).await
    }

    /// Returns the current fingerprints of the files, or `None` if no file has changed.
    fn replaced(&self) -> Option<Vec<FileStamp>> {
        let files: Vec<FileStamp> = self.files.iter().map(|(path, _)| stamp(path)).collect();
        (files != self.files).then_some(files)
    }
}

/// Decides from each node's login result whether to switch to new credentials. Returns the reason
/// to wait, or `None` to switch.
///
/// While the old credentials work, the sidecar waits if any node rejects the new ones: that node
/// may not have loaded the new CA yet, and it could become the only reachable node. If the old
/// credentials do not work, one successful login is enough to switch. An unreachable node does not
/// count as a rejection.
fn refusal(results: Vec<Result<(), AskError>>, old_keys_serve: bool) -> Option<String> {
    if !old_keys_serve && results.iter().any(Result::is_ok) {
        return None;
    }
    results.into_iter().find_map(|reply| match reply {
        Err(AskError::Denied(reason)) => Some(format!("a node rejected the credentials: {reason}")),
        _ => None,
    })
}

impl Cluster {
    /// Reads the ssh_config and the credentials that it refers to. Does not connect yet.
    ///
    /// # Errors
    /// `bad_settings` if the files cannot be used.
    pub(crate) fn from_config(
        ssh_config: &Path,
        metrics: Arc<Metrics>,
    ) -> Result<Cluster, Failure> {
        let login = Login::open(ssh_config, None)?;
        metrics.keys_in_use(login.dates);
        metrics.serial_in_use(login.serial);
        let trouble = Some("no node has been contacted yet".to_owned());
        let state = Mutex::new(ClusterHealth { has_connected: false, trouble });
        let ssh_config = ssh_config.to_owned();
        let login = ArcSwap::from_pointee(login);
        let floor = ArcSwap::default();
        let queries = Pool::new(Resource::Questions, QUERIES_MAX);
        Ok(Cluster {
            ssh_config,
            login,
            floor,
            id: Mutex::default(),
            members: ArcSwap::default(),
            state,
            has_response: AtomicBool::new(false),
            metrics,
            reload: Notify::new(),
            outdated: Notify::new(),
            switched: Notify::new(),
            queries,
            pending: PendingWrites::default(),
            lock_requests: LockRequests::default(),
        })
    }

    /// Makes [`Cluster::keep`] read the files at once, even if they look unchanged.
    pub(super) fn reload(&self) {
        self.reload.notify_one();
    }

    /// Returns the client that has the current credentials. The client stops working when the
    /// sidecar's permissions change.
    pub fn client(&self) -> Client {
        self.login.load().client.clone()
    }

    /// Returns the client that acts with `user`'s permissions, or the sidecar's own client if
    /// `user` is `None`.
    pub(super) fn client_for(&self, user: Option<&Delegate>) -> Client {
        self.client_of(&self.login.load(), user)
    }

    fn client_of(&self, login: &Login, user: Option<&Delegate>) -> Client {
        match user {
            Some(user) => user.client(&login.nodes, &login.connections, &self.members.load()),
            None => login.client.clone(),
        }
    }

    /// Sends a request with `user`'s permissions, or with the sidecar's own. If an earlier write
    /// could break a lock by being applied after this request, first waits until that write has
    /// been applied or cancelled (see `locks::pending`).
    pub(super) fn request(
        &self,
        user: Option<&Delegate>,
        call: &mut ClientRequest,
        timeout: Duration,
    ) -> impl Future<Output = Result<Response, Failure>> {
        send_in_order(self, user, call, timeout)
    }

    /// Like `request`, but sends at once. If the request fails because its credentials were
    /// replaced, it is repeated with the new ones.
    pub(super) async fn send(
        &self,
        user: Option<&Delegate>,
        call: &mut ClientRequest,
        timeout: Duration,
    ) -> Result<Response, Failure> {
        let started = Instant::now();
        let mut left = timeout;
        // Holds the `unknown_outcome` error of an earlier attempt, whose write may have been
        // applied.
        let mut unknown = None;
        let sent_after = OnceLock::new();
        loop {
            let login = self.login.load_full();
            let had_id = call.request_id.is_some();
            let client = self.client_of(&login, user);
            let outcome = client.send_dated(call, &sent_after, left).await;

            // Record the ID of the cluster that responded. Only a success or a failed condition
            // proves that there was a response. Skip lease renewals, because the client does not
            // update its cluster ID for them.
            if outcome.as_ref().err().is_none_or(|it| it.code.general() == Code::ConditionFailed)
                && !matches!(call.request, Request::RenewLease(_))
            {
                *self.id.lock().unwrap_or_else(PoisonError::into_inner) = client.cluster_id();
            }
            let node_codes = [Code::Busy, Code::NotFound, Code::ConditionFailed];
            if outcome.as_ref().err().is_none_or(|it| node_codes.contains(&it.code.general())) {
                self.has_response.store(true, Ordering::Relaxed);
            }

            // Retry only after a failure, and only if the credentials have been replaced.
            let failure = match outcome {
                Err(failure) if !matches!(failure.code, Code::ConditionFailed | Code::NotFound) => {
                    unknown.take().unwrap_or(failure)
                }
                outcome => return outcome,
            };
            if client.is_refused() {
                let limit = timeout.saturating_sub(started.elapsed());
                Box::pin(self.wait_for_new_credentials(&login, limit)).await;
            }
            left = timeout.saturating_sub(started.elapsed());
            if left.is_zero() || Arc::ptr_eq(&login, &self.login.load()) {
                return Err(failure);
            }
            let is_same_user = login.credentials.users == self.login.load().credentials.users;
            match failure.code {
                // Nothing was applied. Drop a request id that the old client generated, because the
                // id may be valid only within that client's session.
                Code::Denied => _ = call.request_id.take_if(|_| !had_id),
                // The write may have been applied, so the cluster must deduplicate the retry. That
                // works only if the user is the same, because request ids are scoped to a user.
                Code::UnknownOutcome if is_same_user => unknown = Some(failure),
                _ => return Err(failure),
            }
        }
    }

    /// Called when the nodes reject `login`. If its files have changed, triggers a reload, and
    /// waits briefly for the switch to the new credentials.
    async fn wait_for_new_credentials(&self, login: &Arc<Login>, limit: Duration) {
        let switched = self.switched.notified();
        if Arc::ptr_eq(login, &self.login.load()) && login.replaced().is_some() {
            self.outdated.notify_one();
            let _ = tokio::time::timeout(limit.min(QUERY_TIMEOUT), switched).await;
        }
    }

    /// Starts a command on a node. If the permissions change while the sidecar is connecting, the
    /// error is `Unreachable`, so that the caller may retry.
    pub(super) async fn command(&self, line: &[u8], limit: Duration) -> Result<Command, AskError> {
        let login = self.login.load_full();
        login.client.command(line, limit).await.map_err(|error| match error {
            AskError::Denied(why) if login.connections.is_closed() => AskError::Unreachable(why),
            error => error,
        })
    }

    /// Like [`query_node`], but limits how many queries run concurrently for clients. Waiting for
    /// a permit counts against `timeout`, and fails with `busy` after half of that time.
    pub(super) async fn query(
        &self,
        tenant: &Tenant,
        verb: Verb,
        timeout: Duration,
    ) -> Result<JsonResponse, Failure> {
        let started = Instant::now();
        let _permit = self.queries.wait_for(tenant, timeout / 2).await.ok_or_else(|| {
            let message = "too many cluster queries are waiting at this sidecar";
            Failure::new(Code::Busy, message, "retry in a second, and query less often")
        })?;
        query_node(&self.client(), verb, timeout.saturating_sub(started.elapsed())).await
    }

    /// Returns the ID of the cluster that sent the latest response, if its node has reported one.
    pub(super) fn id(&self) -> Option<ClusterId> {
        *self.id.lock().unwrap_or_else(PoisonError::into_inner)
    }

    #[inline]
    pub(super) fn floor(&self) -> Arc<Floor> {
        self.floor.load_full()
    }

    /// Returns the result of the latest health check.
    pub fn state(&self) -> ClusterHealth {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, ClusterHealth> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps the connection open and reloads changed credentials. Runs until the future is dropped.
    pub async fn keep(&self) {
        let mut reload_retry = None;
        let mut last_id_query = None::<Instant>;
        let mut next_members_query = Instant::now();
        let mut is_forced = false;
        loop {
            if is_forced {
                // A forced reload skips the backoff.
                reload_retry = None;
            }
            reload_retry = self.try_reload(reload_retry, is_forced).await;
            self.check_health().await;
            self.learn_members(&mut next_members_query).await;
            let is_due = last_id_query.is_none_or(|last| last.elapsed() >= STATUS_INTERVAL);
            if is_due && self.state().trouble.is_none() {
                self.fetch_cluster_id().await;
                // Limit the rate of queries only while they have to be repeated.
                if !self.login.load().has_cluster_id.load(Ordering::Relaxed) {
                    last_id_query = Some(Instant::now());
                }
            }
            self.login.load_full().learn_name(self.state().trouble.is_none()).await;
            is_forced = tokio::select! {
                () = self.reload.notified() => true,
                () = self.outdated.notified() => false,
                () = tokio::time::sleep(POLL_INTERVAL) => false,
            };
        }
    }

    /// Refreshes the member list if the time `next` has passed, and sets `next` to the time of the
    /// following refresh.
    async fn learn_members(&self, next: &mut Instant) {
        if Instant::now() < *next || self.metrics.connected.get() == 0 {
            return;
        }
        let client = self.client();
        if let Some(members) = client.query_members().await {
            client.set_members(&members);
            *next = Instant::now() + PAUSE_FOR_EACH_MEMBER * members.len() as u32;
            self.members.store(Arc::new(members));
        }
    }

    /// Queries the cluster's id, once for each set of credentials.
    async fn fetch_cluster_id(&self) {
        let login = self.login.load_full();
        if login.has_cluster_id.load(Ordering::Relaxed) {
            return;
        }
        if let Ok(reply) = query_node(&login.client, Verb::Status, QUERY_TIMEOUT).await
            && let Some(id) = reply.json["cluster_id"].as_str()
        {
            // A different id means a different cluster, whose revisions need a new floor.
            if self.floor().cluster.get_or_init(|| id.to_owned()) != id {
                self.floor.store(Arc::default());
                self.floor().cluster.get_or_init(|| id.to_owned());
            }
            login.has_cluster_id.store(true, Ordering::Relaxed);
        }
    }

    /// Switches to new credentials if the files have changed. Returns the retry state if the new
    /// credentials cannot be used yet.
    async fn try_reload(
        &self,
        refused: Option<ReloadRetry>,
        is_forced: bool,
    ) -> Option<ReloadRetry> {
        let unchanged = || is_forced.then(|| self.login.load().files.clone());
        let Some(files) = self.login.load().replaced().or_else(unchanged) else {
            self.metrics.keys_last_reload_successful.set(1);
            return None;
        };
        // Skip the backoff if the files have changed again since the last attempt.
        let refused = refused.filter(|refused| refused.files == files);
        if refused.as_ref().is_some_and(|refused| refused.next_try > Instant::now()) {
            return refused;
        }
        let reason = self.switch_credentials().await.err()?;
        self.metrics.keys_last_reload_successful.set(0);
        if refused.as_ref().is_none_or(|refused| refused.reason != reason) {
            warn!(reason, "the new credentials cannot be used; the old ones stay in use");
        }
        let wait = refused.map_or(POLL_INTERVAL, |refused| refused.wait * 2).min(REFUSED_WAIT_MAX);
        Some(ReloadRetry { files, reason, next_try: Instant::now() + wait, wait })
    }

    /// Reads the credential files and starts to use them. The error is the reason why the old
    /// credentials stay in use.
    async fn switch_credentials(&self) -> Result<(), String> {
        let old = self.login.load_full();
        let new = Arc::new(Login::open(&self.ssh_config, Some(&old)).map_err(|it| it.message)?);
        let logins = new.try_each().await;
        let has_logged_in = logins.iter().any(Result::is_ok);
        refusal(logins, self.state().trouble.is_none()).map_or(Ok(()), Err)?;
        // If a node accepted the certificate, it is valid, whatever the local clock says. Check its
        // dates against the local clock only if no node was reachable.
        if !has_logged_in && old.is_valid_now() && !new.is_valid_now() {
            return Err("the certificate has expired or is not valid yet".to_owned());
        }
        new.client.set_members(&self.members.load());
        self.login.store(Arc::clone(&new));
        info!(file = %self.ssh_config.display(), "reloaded the credentials");
        self.switched.notify_waiters();
        if !Arc::ptr_eq(&old.connections, &new.connections) {
            old.connections.close();
            info!("the permissions have changed; closed all connections that had the old ones");
        } else if let Some(node) = new.nodes.first() {
            new.connections.renew(&node.identity).await;
        }
        // Update the metrics last: `paxos-ctl` reads them to confirm that the switch is complete.
        self.metrics.connected.set(has_logged_in.into());
        self.metrics.serial_in_use(new.serial);
        self.metrics.keys_reloads.inc();
        self.metrics.keys_in_use(new.dates);
        Ok(())
    }

    /// Queries a node for the cluster's health, connecting first if necessary.
    async fn check_health(&self) {
        let login = self.login.load_full();
        let before = self.state().trouble;
        self.has_response.store(false, Ordering::Relaxed);
        let mut health = HealthResult::of(&login.client, QUERY_TIMEOUT).await;
        // The sidecar was ready. Ask other nodes before one bad result makes it unready.
        if before.is_none() {
            health = Box::pin(health.confirmed(&login.client, &login.nodes)).await;
        }
        // The sidecar's own traffic may delay the query, and must not make the sidecar unready.
        if before.is_none() && !health.is_from_node() && self.has_response.load(Ordering::Relaxed) {
            return;
        }
        let is_connected = health.is_from_node();
        let trouble = health.trouble();
        // Fetch the cluster's id before reporting readiness, because the etcd API may need it.
        if trouble.is_none() && self.floor().cluster.get().is_none() {
            Box::pin(self.fetch_cluster_id()).await;
        }
        self.metrics.connected.set(is_connected.into());
        self.lock().has_connected |= is_connected;
        self.set_trouble(trouble);
    }

    /// Like `set_trouble`, but logs no warning, because the stop was requested.
    pub(super) fn set_stopping(&self, reason: String) {
        self.metrics.cluster_serves.set(false.into());
        self.lock().trouble = Some(reason);
    }

    /// Sets the reason why the sidecar is not ready.
    pub(super) fn set_trouble(&self, trouble: Option<String>) {
        self.metrics.cluster_serves.set(trouble.is_none().into());
        let mut state = self.lock();
        if state.trouble != trouble {
            match &trouble {
                None => info!("the cluster is serving requests"),
                Some(trouble) => warn!("{trouble}"),
            }
        }
        state.trouble = trouble;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_readiness_depends_on_the_cluster_once_it_was_reached() {
        let passed = |has_connected, trouble: Option<&str>| {
            let state = ClusterHealth { has_connected, trouble: trouble.map(str::to_owned) };
            Probe::ALL.map(|probe| state.clone().report(probe).passed())
        };
        // The results are in the order liveness, readiness, startup.
        assert_eq!(passed(false, Some("no node has been contacted yet")), [true, false, false]);
        assert_eq!(passed(true, None), [true, true, true]);
        assert_eq!(passed(true, Some("no node can be reached")), [true, false, true]);
    }

    #[test]
    fn new_keys_wait_for_nodes_that_refuse_them_while_the_old_ones_serve() {
        let accepted = || Ok(());
        let denied = || Err(AskError::Denied("unknown CA".to_owned()));
        let unreachable = || Err(AskError::Unreachable("no route".to_owned()));
        for (results, old_keys_serve, is_taken_up) in [
            (vec![accepted(), unreachable()], true, true),
            (vec![unreachable(), unreachable()], true, true),
            (vec![accepted(), denied()], true, false),
            (vec![accepted(), denied()], false, true),
            (vec![unreachable(), denied()], true, false),
            (vec![unreachable(), denied()], false, false),
        ] {
            let shown = format!("{results:?}, {old_keys_serve}");
            assert_eq!(refusal(results, old_keys_serve).is_none(), is_taken_up, "{shown}");
        }
    }
}
