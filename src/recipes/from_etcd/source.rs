//! Reads an etcd page by page, and logs in again when its login ends. It never writes there.

use crate::etcd::client::{Client, PORT_CLOSED, TlsFiles};
use crate::etcd::frames::Message;
use crate::etcd::messages::{
    AuthenticateRequest, AuthenticateResponse, Empty, KeyValue, LeasesResponse, RangeRequest,
    RangeResponse, TimeToLiveRequest, TimeToLiveResponse,
};
use crate::etcd::methods::Method;
use crate::etcd::status::{
    INVALID_ARGUMENT, PERMISSION_DENIED, Status, UNAUTHENTICATED, UNAVAILABLE,
};
use crate::files::encoding;
use crate::recipes::Ask;
use crate::wire::client_request::{Item, KeyRange, LeaseId};
use crate::wire::error::{Code, Failure};
use crate::wire::show::escape::one_line;
use crate::wire::words::recipe::EtcdSource;
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

/// The time for each page: a large one takes etcd seconds.
const CALL_MAX: Duration = Duration::from_secs(60);
const CONNECT_MAX: Duration = Duration::from_secs(10);

/// Twice the time that etcd may take to stop.
const RESTART_MAX: Duration = Duration::from_secs(30);

/// It adds to the time without writes.
const CONNECT_EVERY: Duration = Duration::from_millis(100);

/// New logins for one call. A token that ends with a whole second may be over when it arrives.
const LOGINS_MAX: usize = 3;

/// Keys in a page, as Kubernetes lists them.
const PAGE_KEYS: i64 = 500;

/// The etcd, and which of its keys.
pub(super) struct Source<'a> {
    pub(super) plan: &'a EtcdSource,
    client: Mutex<Client>,
    login: Option<AuthenticateRequest>,
    /// The seconds of the leases so far; none for one that has ended.
    leases: BTreeMap<i64, Option<u64>>,
}

/// Its keys at one revision.
pub(super) struct Reader {
    /// None after the last page.
    next: Option<RangeRequest>,
    page: VecDeque<KeyValue>,
    pub(super) revision: i64,
}

fn item(KeyValue { key, create_revision, mod_revision, version, value, lease }: KeyValue) -> Item {
    let [create_revision, revision, version] =
        [create_revision, mod_revision, version].map(i64::cast_unsigned);
    let lease = (lease != 0).then_some(LeaseId(lease));
    Item { key, value, revision, create_revision, version, lease }
}

pub(super) fn unread(plan: &EtcdSource, status: &Status) -> Failure {
    let (code, hint) = match status.code {
        _ if [Status::NO_USER, Status::WRONG_PASSWORD].contains(status) => {
            (Code::Denied, "give a user of etcd with --user and --password-file")
        }
        PERMISSION_DENIED | UNAUTHENTICATED => (Code::Denied, "use one who may read these keys"),
        _ => (Code::NoQuorum, "check that etcd runs there, and takes these --cert and --key"),
    };
    // What stands before an @ may be a password.
    let endpoint = plan.endpoint.rsplit('@').next().unwrap_or_default();
    let message =
        format!("cannot read etcd at {}: {}", one_line(endpoint), one_line(&status.message));
    Failure::new(code, message, hint)
}

/// No call was made yet, so an invalid argument is a file or a certificate.
fn unconnected(plan: &EtcdSource, status: &Status) -> Failure {
    let failure = unread(plan, status);
    if status.code != INVALID_ARGUMENT {
        return failure;
    }
    let hint = "correct that, or name other files in --cacert, --cert and --key";
    Failure::new(Code::BadSettings, failure.message, hint)
}

pub(super) fn files(plan: &EtcdSource) -> TlsFiles {
    TlsFiles { authorities: plan.authorities.clone(), identity: plan.identity.clone() }
}

/// Waits for the port of an etcd that restarts. Once that is open, etcd itself holds the calls
/// until it has a leader.
async fn connect(cluster: &impl Ask, plan: &EtcdSource) -> Result<Client, Status> {
    let (files, started, mut has_told) = (files(plan), Instant::now(), false);
    loop {
        let client = timeout(CONNECT_MAX, Client::connect(&plan.endpoint, &files)).await;
        let may_wait = !plan.is_dry_run && started.elapsed() < RESTART_MAX;
        match client {
            Ok(Err(status)) if status == PORT_CLOSED && may_wait => {}
            Ok(client) => return client,
            Err(_) if may_wait => {}
            Err(_) => {
                return Err(Status::new(UNAVAILABLE, format!("no answer in {CONNECT_MAX:?}")));
            }
        }
        if !std::mem::replace(&mut has_told, true) {
            cluster.tell(&format!("waiting up to {RESTART_MAX:?} for etcd's port")).await;
        }
        sleep(CONNECT_EVERY).await;
    }
}

impl Source<'_> {
    pub(super) async fn client(&self) -> Client {
        self.client.lock().await.clone()
    }

    pub(super) async fn open<'a>(
        cluster: &impl Ask,
        plan: &'a EtcdSource,
    ) -> Result<Source<'a>, Failure> {
        let client = connect(cluster, plan).await.map_err(|status| unconnected(plan, &status))?;
        let mut login = None;
        if let Some((name, file)) = plan.login.clone() {
            let password = encoding::read_to_string(&file).map_err(|error| {
                let message = format!("cannot read the password in {}: {error}", file.display());
                Failure::usage(message, "name a file that holds it on one line")
            })?;
            let password = password.trim_end_matches(['\r', '\n']).to_owned();
            login = Some(AuthenticateRequest { name, password });
        }
        let source = Source { plan, client: Mutex::new(client), login, leases: BTreeMap::new() };
        source.log_in().await.map_err(|status| unread(plan, &status))?;
        Ok(source)
    }

    async fn log_in(&self) -> Result<(), Status> {
        let Some(login) = &self.login else { return Ok(()) };
        self.client.lock().await.token = None;
        match self.once(Method::Authenticate.grpc_path(), login).await {
            Ok(AuthenticateResponse { token, .. }) => self.client.lock().await.token = Some(token),
            // etcdctl goes on without, too.
            Err(status) if status == Status::NO_AUTHENTICATION => {}
            Err(status) => return Err(status),
        }
        Ok(())
    }

    async fn once<A: Message>(&self, path: &str, request: &impl Message) -> Result<A, Status> {
        let client = self.client().await;
        timeout(CALL_MAX, client.call_at(path, request)).await.unwrap_or(Err(Status::TIMED_OUT))
    }

    /// Logs in again when the login has ended: with its time, or with a change of etcd's users.
    pub(super) async fn ask<A: Message>(
        &self,
        path: &str,
        request: &impl Message,
    ) -> Result<A, Status> {
        let has_ended = |status: &Status| {
            self.login.is_some() && [Status::INVALID_TOKEN, Status::OLD_LOGIN].contains(status)
        };
        let mut answer = self.once(path, request).await;
        for _ in 0..LOGINS_MAX {
            if answer.as_ref().is_err_and(has_ended) {
                self.log_in().await?;
                answer = self.once(path, request).await;
            }
        }
        answer
    }

    async fn call<A: Message>(&self, method: Method, request: &impl Message) -> Result<A, Failure> {
        self.ask(method.grpc_path(), request).await.map_err(|status| unread(self.plan, &status))
    }

    /// At this revision; 0 is the newest.
    pub(super) fn reader(&self, revision: i64) -> Reader {
        let (prefix, zero) = (self.plan.prefix.clone(), Bytes::from_static(&[0]));
        let range_end = KeyRange::Prefix(&prefix).end().map_or(zero.clone(), Bytes::from);
        let key = if prefix.is_empty() { zero } else { prefix };
        let next = RangeRequest { key, range_end, limit: PAGE_KEYS, ..RangeRequest::default() };
        Reader { next: Some(next), page: VecDeque::new(), revision }
    }

    pub(super) async fn next(&self, reader: &mut Reader) -> Result<Option<Item>, Failure> {
        if let Some(request) = reader.next.take_if(|_| reader.page.is_empty()) {
            let request = RangeRequest { revision: reader.revision, ..request };
            let mut page = self.ask(Method::Range.grpc_path(), &request).await;
            // Without writers the newest revision differs only in keys whose lease has ended.
            if page.as_ref().is_err_and(|status| *status == Status::COMPACTED) {
                reader.revision = 0;
                let newest = RangeRequest { revision: 0, ..request.clone() };
                page = self.ask(Method::Range.grpc_path(), &newest).await;
            }
            let page: RangeResponse = page.map_err(|status| unread(self.plan, &status))?;
            if reader.revision == 0 {
                reader.revision = page.header.map_or(0, |header| header.revision);
            }
            let after = |last: &KeyValue| [&last.key[..], &[0]].concat().into();
            let key = page.kvs.last().filter(|_| page.more).map(after);
            reader.next = key.map(|key| RangeRequest { key, ..request });
            reader.page = page.kvs.into();
        }
        Ok(reader.page.pop_front().map(item))
    }

    /// The lease's seconds; none if it has ended.
    pub(super) async fn lease(&mut self, LeaseId(id): LeaseId) -> Result<Option<u64>, Failure> {
        if !self.leases.contains_key(&id) {
            let asked = TimeToLiveRequest { id, keys: false };
            let found: TimeToLiveResponse = self.call(Method::TimeToLive, &asked).await?;
            self.leases.insert(id, u64::try_from(found.granted_ttl).ok().filter(|ttl| *ttl > 0));
        }
        Ok(self.leases[&id])
    }

    /// How many of the leases that were asked for had not ended.
    pub(super) fn lease_count(&self) -> u64 {
        self.leases.values().flatten().count() as u64
    }

    /// The leases that were not asked for yet.
    pub(super) async fn other_leases(&self) -> Result<Vec<LeaseId>, Failure> {
        let all: LeasesResponse = self.call(Method::Leases, &Empty {}).await?;
        let ids = all.leases.into_iter().map(|lease| lease.id);
        Ok(ids.filter(|id| !self.leases.contains_key(id)).map(LeaseId).collect())
    }
}
