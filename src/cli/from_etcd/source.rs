//! Reads keys and leases from etcd for an import, page by page, and reauthenticates when the auth
//! token expires. An import never writes to etcd.
//!
//! `paxos export --to-etcd` also uses this module to connect, and sends its writes through
//! [`Source::request`].

use bytes::Bytes;
use paxos_ssh_interface::command::show::escape::one_line;
use paxos_ssh_interface::command::words::recipe::EtcdSource;
use paxos_ssh_interface::files::encoding;
use paxos_ssh_interface::recipes::KvClient;
use paxos_ssh_interface::wire::client_request::{Item, KeyRange, LeaseId};
use paxos_ssh_interface::wire::error::{Code, Failure};
use paxos_ssh_server::etcd::client::{Client, PORT_CLOSED, TlsFiles};
use paxos_ssh_server::etcd::frames::Message;
use paxos_ssh_server::etcd::messages::{
    AuthenticateRequest, AuthenticateResponse, Empty, KeyValue, LeasesResponse, RangeRequest,
    RangeResponse, TimeToLiveRequest, TimeToLiveResponse,
};
use paxos_ssh_server::etcd::methods::Method;
use paxos_ssh_server::etcd::status::{
    INVALID_ARGUMENT, PERMISSION_DENIED, Status, UNAUTHENTICATED, UNAVAILABLE,
};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

/// The timeout for each call. etcd can take several seconds to return a large page.
const CALL_MAX: Duration = Duration::from_secs(60);
const CONNECT_MAX: Duration = Duration::from_secs(10);

/// How long to wait for etcd to restart. This is twice the time that etcd may take to stop.
const RESTART_MAX: Duration = Duration::from_secs(30);

/// The interval between connection attempts. Applications cannot write during the migration from
/// etcd, so a longer interval would add to their downtime.
const CONNECT_INTERVAL: Duration = Duration::from_millis(100);

/// The maximum number of reauthentications per call. One may not be enough: etcd tracks a token's
/// expiry in whole seconds, so a new token with a short lifetime may expire before it is used.
const LOGINS_MAX: usize = 3;

/// The number of keys per page, the same as Kubernetes uses.
const PAGE_KEYS: i64 = 500;

/// The connection to the source etcd, and the options that select the keys to import.
pub(super) struct Source<'a> {
    pub(super) plan: &'a EtcdSource,
    client: Mutex<Client>,
    login: Option<AuthenticateRequest>,
    /// The TTL in seconds of each lease looked up so far, or `None` for an expired lease.
    leases: BTreeMap<i64, Option<u64>>,
}

/// A cursor over etcd's keys at one revision.
pub(super) struct Reader {
    /// The request for the next page, or `None` after the last page.
    next: Option<RangeRequest>,
    page: VecDeque<KeyValue>,
    /// The revision being read. 0 means the latest, and is replaced once a page has been read.
    pub(super) revision: i64,
}

fn item(KeyValue { key, create_revision, mod_revision, version, value, lease }: KeyValue) -> Item {
    let [create_revision, revision, version] =
        [create_revision, mod_revision, version].map(i64::cast_unsigned);
    let lease = (lease != 0).then_some(LeaseId(lease));
    Item::new(key, value, revision, create_revision, version, lease)
}

pub(super) fn read_error(plan: &EtcdSource, status: &Status) -> Failure {
    let (code, hint) = match status.code {
        _ if [Status::NO_USER, Status::WRONG_PASSWORD].contains(status) => {
            (Code::Denied, "specify an etcd user with --user and --password-file")
        }
        PERMISSION_DENIED | UNAUTHENTICATED => {
            (Code::Denied, "log in as a user who may read these keys")
        }
        _ => {
            (Code::NoQuorum, "check that etcd is running there, and accepts this --cert and --key")
        }
    };
    // Omit everything before an `@`, which may include a password.
    let endpoint = plan.endpoint.rsplit('@').next().unwrap_or_default();
    let message =
        format!("cannot read etcd at {}: {}", one_line(endpoint), one_line(&status.message));
    Failure::new(code, message, hint)
}

/// Converts a connection error into a failure. At this stage, `INVALID_ARGUMENT` means a bad TLS
/// file or certificate.
fn connect_error(plan: &EtcdSource, status: &Status) -> Failure {
    let failure = read_error(plan, status);
    if status.code != INVALID_ARGUMENT {
        return failure;
    }
    let hint = "fix the file, or specify other files with --cacert, --cert and --key";
    Failure::new(Code::BadSettings, failure.message, hint)
}

pub(super) fn files(plan: &EtcdSource) -> TlsFiles {
    TlsFiles { authorities: plan.authorities.clone(), identity: plan.identity.clone() }
}

/// Connects to etcd. Retries if the port is closed, because etcd may be restarting. There is no
/// need to wait for etcd to elect a leader, because etcd holds calls until it has one.
async fn connect(cluster: &dyn KvClient, plan: &EtcdSource) -> Result<Client, Status> {
    let files = files(plan);
    let started = Instant::now();
    let mut has_notified = false;
    loop {
        let client = timeout(CONNECT_MAX, Client::connect(&plan.endpoint, &files)).await;
        let may_wait = !plan.is_dry_run && started.elapsed() < RESTART_MAX;
        match client {
            Ok(Err(status)) if status == PORT_CLOSED && may_wait => {}
            Ok(client) => return client,
            Err(_) if may_wait => {}
            Err(_) => {
                return Err(Status::new(
                    UNAVAILABLE,
                    format!("no response within {CONNECT_MAX:?}"),
                ));
            }
        }
        if !std::mem::replace(&mut has_notified, true) {
            cluster.notify(&format!("waiting up to {RESTART_MAX:?} for etcd's port")).await;
        }
        sleep(CONNECT_INTERVAL).await;
    }
}

impl Source<'_> {
    pub(super) async fn client(&self) -> Client {
        self.client.lock().await.clone()
    }

    pub(super) async fn open<'a>(
        cluster: &dyn KvClient,
        plan: &'a EtcdSource,
    ) -> Result<Source<'a>, Failure> {
        let client = connect(cluster, plan).await.map_err(|status| connect_error(plan, &status))?;
        let mut login = None;
        if let Some((name, file)) = plan.login.clone() {
            let password = encoding::read_to_string(&file).map_err(|error| {
                let message = format!("cannot read the password in {}: {error}", file.display());
                Failure::usage(message, "specify a file that contains the password on one line")
            })?;
            let password = password.trim_end_matches(['\r', '\n']).to_owned();
            login = Some(AuthenticateRequest { name, password });
        }
        let source = Source { plan, client: Mutex::new(client), login, leases: BTreeMap::new() };
        source.log_in().await.map_err(|status| read_error(plan, &status))?;
        Ok(source)
    }

    async fn log_in(&self) -> Result<(), Status> {
        let Some(login) = &self.login else { return Ok(()) };
        self.client.lock().await.token = None;
        match self.once(Method::Authenticate.grpc_path(), login).await {
            Ok(AuthenticateResponse { token, .. }) => self.client.lock().await.token = Some(token),
            // Authentication is disabled. Continue without a token, as etcdctl does.
            Err(status) if status == Status::NO_AUTHENTICATION => {}
            Err(status) => return Err(status),
        }
        Ok(())
    }

    /// Makes a single call with a timeout, without retries.
    async fn once<A: Message>(&self, path: &str, request: &impl Message) -> Result<A, Status> {
        let client = self.client().await;
        timeout(CALL_MAX, client.call_at(path, request)).await.unwrap_or(Err(Status::TIMED_OUT))
    }

    /// Makes a call. Reauthenticates and retries if the token has expired, or was invalidated by a
    /// change to etcd's users.
    pub(super) async fn request<A: Message>(
        &self,
        path: &str,
        request: &impl Message,
    ) -> Result<A, Status> {
        let has_expired = |status: &Status| {
            self.login.is_some() && [Status::INVALID_TOKEN, Status::OLD_LOGIN].contains(status)
        };
        let mut response = self.once(path, request).await;
        for _ in 0..LOGINS_MAX {
            if response.as_ref().is_err_and(has_expired) {
                self.log_in().await?;
                response = self.once(path, request).await;
            }
        }
        response
    }

    async fn call<A: Message>(&self, method: Method, request: &impl Message) -> Result<A, Failure> {
        self.request(method.grpc_path(), request)
            .await
            .map_err(|status| read_error(self.plan, &status))
    }

    /// Creates a cursor that reads at `revision`, where 0 means the latest revision.
    pub(super) fn reader(&self, revision: i64) -> Reader {
        let prefix = self.plan.prefix.clone();
        let zero = Bytes::from_static(&[0]);
        let range_end = KeyRange::Prefix(&prefix).end().map_or(zero.clone(), Bytes::from);
        let key = if prefix.is_empty() { zero } else { prefix };
        let next = RangeRequest { key, range_end, limit: PAGE_KEYS, ..RangeRequest::default() };
        Reader { next: Some(next), page: VecDeque::new(), revision }
    }

    /// Returns the reader's next key, fetching another page if necessary.
    pub(super) async fn next(&self, reader: &mut Reader) -> Result<Option<Item>, Failure> {
        if let Some(request) = reader.next.take_if(|_| reader.page.is_empty()) {
            let request = RangeRequest { revision: reader.revision, ..request };
            let mut page = self.request(Method::Range.grpc_path(), &request).await;
            // If etcd has compacted the revision being read, continue at the latest revision.
            // Applications do not write during an import, so the two revisions differ only in keys
            // whose leases have expired in between.
            if page.as_ref().is_err_and(|status| *status == Status::COMPACTED) {
                reader.revision = 0;
                let newest = RangeRequest { revision: 0, ..request.clone() };
                page = self.request(Method::Range.grpc_path(), &newest).await;
            }
            let page: RangeResponse = page.map_err(|status| read_error(self.plan, &status))?;
            if reader.revision == 0 {
                reader.revision = page.header.map_or(0, |header| header.revision);
            }
            let after = |last: &KeyValue| [&last.key[..], &[0]].concat().into();
            let key = if page.more { page.kvs.last().map(after) } else { None };
            reader.next = key.map(|key| RangeRequest { key, ..request });
            reader.page = page.kvs.into();
        }
        Ok(reader.page.pop_front().map(item))
    }

    /// Returns the lease's granted TTL in seconds, or `None` if the lease has expired.
    pub(super) async fn lease(&mut self, LeaseId(id): LeaseId) -> Result<Option<u64>, Failure> {
        if !self.leases.contains_key(&id) {
            let request = TimeToLiveRequest { id, keys: false };
            let found: TimeToLiveResponse = self.call(Method::TimeToLive, &request).await?;
            self.leases.insert(id, u64::try_from(found.granted_ttl).ok().filter(|ttl| *ttl > 0));
        }
        Ok(self.leases[&id])
    }

    /// Returns the number of live leases looked up so far.
    pub(super) fn lease_count(&self) -> u64 {
        self.leases.values().flatten().count() as u64
    }

    /// Returns the IDs of etcd's leases that have not been looked up yet.
    pub(super) async fn other_leases(&self) -> Result<Vec<LeaseId>, Failure> {
        let all: LeasesResponse = self.call(Method::Leases, &Empty {}).await?;
        let ids = all.leases.into_iter().map(|lease| lease.id);
        Ok(ids.filter(|id| !self.leases.contains_key(id)).map(LeaseId).collect())
    }
}
