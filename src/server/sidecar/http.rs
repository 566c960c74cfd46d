//! The sidecar's HTTP API for keys and cluster information. See `docs/reference/http-api.md` for
//! the user documentation.
//!
//! A key's value is transferred as the raw body. All other responses have the same JSON format as
//! the `paxos` command with `-o json`.

use super::budget::{self, AS_BYTES, AS_TEXT, Budgeted, Prepaid, RequestLimits};
use super::key_routes::{Headers, HttpCall, Parts, timeout_alone};
use super::limiter::RequestLimiter;
use super::metrics::Interface;
use super::pages::Pages;
use super::routes::{Route, Routed, routes};
use super::target::{Observed, Resource, resource};
use super::waits::WaitPermits;
use super::{conditions, streams, token};
use crate::api::http::preferences::prefers;
use crate::api::http::{
    self, Answer as Answering, HeaderMap, Method, Request, Response, StatusCode,
};
use crate::api::http::{EVENT_STREAM, Service, framing, header, with_header};
use crate::tenants::Tenant;
use crate::tenants::memory::{Account, Charge};
use bytes::Bytes;
use futures::future::BoxFuture;
use header::{HeaderName, HeaderValue};
use paxos_ssh_interface::command::show::answer::{CommandResult, render_failure};
use paxos_ssh_interface::command::show::escape::printable;
use paxos_ssh_interface::command::words::recipe::Recipe;
use paxos_ssh_interface::command::words::request::{Format, Verb, number};
use paxos_ssh_interface::command::words::txn::TXN_TEXT_BYTES_MAX;
use paxos_ssh_interface::recipes::command::Style;
use paxos_ssh_interface::recipes::key_leases;
use paxos_ssh_interface::wire::client_request as data;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

const JSON: &str = "application/json";
const RAW: &str = "application/octet-stream";

/// The `Retry-After` value, in seconds, for a request that was definitely not applied. A leader
/// election takes less than this.
const RETRY_AFTER: &str = "1";

/// The methods allowed on read-only endpoints.
const READ_METHODS: &str = "GET, HEAD";

/// The order in which the `Allow` header lists methods.
const METHODS: [&str; 5] = ["GET", "HEAD", "PUT", "POST", "DELETE"];

/// The header that ensures that a retried write is applied only once.
const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// The header in which a reconnecting client reports the last server-sent event that it received.
const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");

/// The handler of the HTTP API.
pub struct Http {
    /// Serves the health and metrics endpoints. It also holds the cluster connection and the
    /// metrics, which the other endpoints use.
    pub pages: Pages,
    /// Limits the number of concurrent requests and their memory.
    pub room: Arc<RequestLimiter>,
    /// The timeout for requests that do not specify one.
    pub timeout: Duration,
    /// The file with the bearer token that requests must carry. If `None`, access is controlled by
    /// the socket's file mode.
    pub token_file: Option<PathBuf>,
}

/// The [`Http`] handler for one listener. Each listener has its own limit (`waits`) on long-lived
/// requests such as watches. This wrapper passes the limit to the handler by storing it in each
/// request's `extensions`.
pub(super) struct ListenerService {
    pub(super) http: Http,
    pub(super) waits: Arc<WaitPermits>,
}

impl Service for ListenerService {
    fn answer(&self, mut request: Request) -> Answering<'_> {
        request.extensions_mut().insert(Arc::clone(&self.waits));
        self.http.answer(request)
    }

    fn refuse(&self, status: StatusCode, why: String) -> Response {
        self.http.refuse(status, why)
    }
}

/// An error response: the HTTP status, the error for the body, and an optional header such as
/// `Retry-After`.
pub(super) struct ErrorResponse {
    status: StatusCode,
    failure: Failure,
    header: Option<(HeaderName, HeaderValue)>,
}

impl From<Failure> for ErrorResponse {
    fn from(failure: Failure) -> ErrorResponse {
        ErrorResponse::new(status(failure.code), failure)
    }
}

/// The kind of endpoint that a path refers to.
enum Target {
    Keys(Vec<Route>, Bytes),
    NodeQuery(Verb),
    Page(Observed),
}

fn target(path: &str) -> Result<Target, Failure> {
    let (routes, key) = routes(path)?;
    if !routes.is_empty() {
        return Ok(Target::Keys(routes, key));
    }
    Ok(match resource(path)? {
        Resource::Leader => Target::NodeQuery(Verb::Leader),
        Resource::Members => Target::NodeQuery(Verb::Members),
        Resource::Observed(what) => Target::Page(what),
        Resource::Key(_) | Resource::Keys => unreachable!("key requests are routed earlier"),
    })
}

impl Service for Http {
    fn answer(&self, request: Request) -> Answering<'_> {
        Box::pin(async move {
            let started = Instant::now();
            let served = match target(request.uri().path()) {
                Ok(Target::Page(what)) => return self.pages.page(what, &request),
                Ok(Target::Keys(routes, key)) => {
                    self.admit(&request, self.keys(&routes, key, &request)).await
                }
                Ok(Target::NodeQuery(verb)) => {
                    self.admit(&request, self.query_node(verb, &request)).await
                }
                Err(failure) => Err(failure.into()),
            };
            let failure = served.as_ref().err().map(|refusal| &refusal.failure);
            self.pages.metrics.count_response(Interface::Http, failure, started.elapsed());
            served.unwrap_or_else(ErrorResponse::into_response)
        })
    }

    fn refuse(&self, status: StatusCode, why: String) -> Response {
        let failure = match status {
            StatusCode::PAYLOAD_TOO_LARGE => {
                let message = format!("the body has more than {TXN_TEXT_BYTES_MAX} bytes");
                Failure::new(Code::TooLarge, message, "split it; a value holds at most 1.5 MiB")
            }
            StatusCode::SERVICE_UNAVAILABLE => {
                Failure::new(Code::Busy, why, "nothing was written; retry in a second")
            }
            StatusCode::UNSUPPORTED_MEDIA_TYPE | StatusCode::NOT_IMPLEMENTED => {
                Failure::usage(why, "nothing was written; send the body without that header")
            }
            _ => Failure::usage(why, "nothing was written; send the whole request again"),
        };
        ErrorResponse::new(status, failure).into_response()
    }
}

impl Http {
    /// Checks the bearer token if one is required, and then runs `handler`.
    async fn admit(
        &self,
        request: &Request,
        handler: impl Future<Output = Result<Response, ErrorResponse>>,
    ) -> Result<Response, ErrorResponse> {
        if let Some(file) = &self.token_file {
            let given = text_of(request.headers(), &header::AUTHORIZATION);
            token::check(file, given).await.map_err(|failure| match failure.code {
                Code::Denied => ErrorResponse {
                    header: Some((header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"))),
                    ..ErrorResponse::new(StatusCode::UNAUTHORIZED, failure)
                },
                _ => failure.into(),
            })?;
        }
        handler.await
    }

    /// Returns a future that completes when the request's token stops being valid.
    fn token_replaced(&self, request: &Request) -> BoxFuture<'static, Failure> {
        let given = text_of(request.headers(), &header::AUTHORIZATION).unwrap_or_default();
        match &self.token_file {
            Some(file) => Box::pin(token::replaced(file.clone(), given.to_vec())),
            None => Box::pin(std::future::pending()),
        }
    }

    async fn keys(
        &self,
        routes: &[Route],
        key: Bytes,
        request: &Request,
    ) -> Result<Response, ErrorResponse> {
        let route_of = |method: &str| {
            let method = if method == "HEAD" { "GET" } else { method };
            routes.iter().find(|route| route.method == method)
        };
        let Some(route) = route_of(request.method().as_str()) else {
            let methods: Vec<&str> =
                METHODS.into_iter().filter(|method| route_of(method).is_some()).collect();
            return Err(not_allowed(request, &methods.join(", ")));
        };

        let headers = request.headers();
        let [if_match, if_none_match] =
            [header::IF_MATCH, header::IF_NONE_MATCH].map(|name| list_of(headers, &name));
        let conditions = Headers {
            if_match: if_match.as_deref(),
            if_none_match: if_none_match.as_deref(),
            idempotency_key: text_of(headers, &IDEMPOTENCY_KEY),
        };
        if !route.is_of_one_key() {
            conditions::check_untagged(conditions, route.method == "GET")
                .map_err(ErrorResponse::of_precondition)?;
        }

        let body = request.body().clone();
        let query = query_of(request);
        let timeout = self.timeout;
        let parts = Parts { key: key.clone(), body, query, headers: conditions, timeout };
        let served = match (route.read)(parts)? {
            Routed::Call(call) => self.call((call, &key), conditions, request).await,
            Routed::Recipe(recipe, timeout) => self.recipe(recipe, timeout, request).await,
        };
        served.map_err(|refusal| refusal.with_slash_hint(&key))
    }

    /// Returns the account that tracks how much memory is held by responses that the client has not
    /// read yet.
    fn unread(&self, request: &Request) -> Arc<Account> {
        request.extensions().get().cloned().unwrap_or_else(|| self.room.budget.responses.client())
    }

    /// Runs a *recipe*: an operation that takes several requests to the cluster, such as a watch or
    /// a lock. A recipe can run for a long time, so it counts against the listener's limit on
    /// long-lived requests. It does not count against the setting `requests_max`, which limits
    /// ordinary requests.
    async fn recipe(
        &self,
        mut recipe: Recipe,
        timeout: Duration,
        request: &Request,
    ) -> Result<Response, ErrorResponse> {
        let has_events = matches!(recipe, Recipe::Watch(_) | Recipe::Observe { .. });
        let is_events =
            has_events && prefers(request.headers(), EVENT_STREAM, "application/x-ndjson");
        if let (Recipe::Watch(plan), true) = (&mut recipe, is_events) {
            // When a browser reconnects, its `Last-Event-ID` header has the last revision for which
            // it received all events. Resume after that revision.
            plan.progress = true;
            if let Some(id) = text_of(request.headers(), &LAST_EVENT_ID) {
                let last = number(id, "Last-Event-ID", 0, u64::MAX >> 1)?;
                plan.from = Some(last + 1);
                plan.initial = false;
            }
        }
        let style = if is_events { Style::Events } else { Style::Lines(Format::Json) };

        // A recipe that does not wait or stream needs no permit for long-lived requests.
        let is_short = match &recipe {
            Recipe::Take(plan, _) => plan.wait == Some(Duration::ZERO),
            other => matches!(other, Recipe::Import { .. } | Recipe::Show { .. }),
        };
        let _permit = match request.extensions().get::<Arc<WaitPermits>>() {
            Some(waits) if !is_short => Some(waits.enter(&Tenant::default()).await?),
            _ => None,
        };

        let cluster = Arc::clone(&self.pages.cluster);
        let limiter = Arc::clone(&self.room);
        let context =
            streams::Context { cluster, limiter, unread: self.unread(request), timeout, _permit };
        let body = request.body().clone();
        let revoked = self.token_replaced(request);
        let response = streams::respond(context, recipe, style, body, revoked).await?;
        Ok(if has_events { with_header(response, header::VARY, "Accept") } else { response })
    }

    /// Runs an operation that takes a single request to the cluster.
    async fn call(
        &self,
        (HttpCall { request: mut call, timeout, has_precondition, is_raw }, key): (
            HttpCall,
            &Bytes,
        ),
        conditions: Headers<'_>,
        request: &Request,
    ) -> Result<Response, ErrorResponse> {
        let _permit = self.room.enter_for(&call.request)?;
        let unread = self.unread(request);
        let is_raw = matches!(call.request, data::Request::Get { .. })
            && (is_raw || !prefers(request.headers(), JSON, RAW));
        let limits = RequestLimits::of_call(timeout, if is_raw { AS_BYTES } else { AS_TEXT });
        let cluster = &*self.pages.cluster;
        let budgeted = Budgeted::new(&self.room.budget, cluster, limits);
        // The JSON of a key includes its lease, which a plain read does not return.
        let (answer, _reserved) = if matches!(call.request, data::Request::Get { .. }) && !is_raw {
            cluster.floor().apply_to(&mut call.request);
            (Box::pin(key_leases::get(&budgeted, &call.request)).await?, None)
        } else {
            self.execute(call, has_precondition.then_some(key), limits).await?
        };

        // A response about a single key carries the key's revision as its ETag.
        let json = || http::in_chunks(JSON, budget::render(&answer, Format::Json, &unread));
        let (revision, value) = match &answer {
            CommandResult::Value { record, .. } => {
                (record.revision, record.value.clone().unwrap_or_default())
            }
            CommandResult::Item(item) => (item.revision, item.value.clone()),
            CommandResult::Written { revision, .. } if *request.method() == Method::PUT => {
                return Ok(tagged(json(), *revision));
            }
            _ => return Ok(json()),
        };
        let is_cached = conditions::is_cached(conditions, key, revision);
        let response = match is_cached.map_err(ErrorResponse::of_precondition)? {
            true => not_modified(),
            false if is_raw => http::in_chunks(RAW, unread.hold_in_chunks(&value)),
            false => json(),
        };
        Ok(with_header(tagged(response, revision), header::VARY, "Accept"))
    }

    /// Sends a request, and returns its whole result, together with any memory that was reserved
    /// for rendering the result. `guarded` is the key of a write that has an `If-Match` or
    /// `If-None-Match` header.
    async fn execute(
        &self,
        mut call: data::ClientRequest,
        guarded: Option<&Bytes>,
        limits: RequestLimits,
    ) -> Result<(CommandResult, Option<Charge>), ErrorResponse> {
        let cluster = &*self.pages.cluster;
        let (mut response, reserved) = match self.room.budget.send(cluster, &mut call, limits).await
        {
            // A failed `If-Match` or `If-None-Match` gets status 412. Transactions are excluded
            // here, because they report a failed precondition in their result instead of as an
            // error. The next `match` handles them.
            Err(failure)
                if guarded.is_some() && !matches!(call.request, data::Request::Txn { .. }) =>
            {
                return Err(ErrorResponse::of_precondition(failure));
            }
            served => served?,
        };
        if guarded.is_none() {
            budget::complete(cluster, &call.request, &mut response, limits.timeout).await?;
        }
        let answer = match (call.request, response, guarded) {
            (data::Request::Txn { txn, .. }, data::Response::Txn(result), Some(key)) => {
                let outcome = conditions::outcome(key.clone(), &txn, &result);
                outcome.map_err(ErrorResponse::of_precondition)?
            }
            (data::Request::List(scan), data::Response::Listed(page), _) => {
                let cluster = Prepaid(cluster, limits.timeout);
                let start = (&scan.prefix, scan.after.clone());
                let finding = key_leases::of_page(&cluster, start, page.revision, &page.items);
                let leases = Box::pin(finding).await?;
                CommandResult::Listed(page, leases)
            }
            (call, response, _) => CommandResult::of(call, response, true),
        };
        Ok((answer, reserved))
    }

    /// Forwards a query about the leader or the members to a node.
    async fn query_node(&self, verb: Verb, request: &Request) -> Result<Response, ErrorResponse> {
        let _permit = self.room.enter()?;
        allow(request, READ_METHODS)?;
        let timeout = timeout_alone(query_of(request), self.timeout)?;
        let reply = self.pages.cluster.query(&Tenant::default(), verb, timeout).await;
        let reply = reply.map_err(|failure| {
            match failure.code {
                // There is no leader at the moment. Return 503 instead of 404, because the
                // condition is temporary.
                Code::NotFound => ErrorResponse::new(StatusCode::SERVICE_UNAVAILABLE, failure),
                _ => failure.into(),
            }
        })?;
        Ok(http::with_type(StatusCode::OK, JSON, reply.text))
    }
}

impl ErrorResponse {
    fn new(status: StatusCode, failure: Failure) -> ErrorResponse {
        let is_transient = status == StatusCode::SERVICE_UNAVAILABLE;
        let header =
            is_transient.then_some((header::RETRY_AFTER, HeaderValue::from_static(RETRY_AFTER)));
        ErrorResponse { status, failure, header }
    }

    /// Converts the failure of a request with `If-Match` or `If-None-Match`. A failed condition
    /// gets status 412 instead of 409.
    fn of_precondition(failure: Failure) -> ErrorResponse {
        match failure.code.general() {
            Code::ConditionFailed => ErrorResponse::new(StatusCode::PRECONDITION_FAILED, failure),
            _ => failure.into(),
        }
    }

    /// Adds a hint to a `denied` error if the user may have forgotten the key's leading slash. For
    /// example, the path `/v1/kv/app/x` refers to the key `app/x`, and not to `/app/x`. A user who
    /// has permission only for the prefix `/app/` is therefore denied.
    fn with_slash_hint(mut self, key: &[u8]) -> ErrorResponse {
        if self.failure.code == Code::Denied && key.contains(&b'/') && !key.starts_with(b"/") {
            let key = printable(key);
            self.failure.hint += &format!("; if you meant \"/{key}\", write //{key} in the path");
        }
        self
    }

    pub(super) fn into_response(self) -> Response {
        let text = render_failure(&self.failure, Format::Json);
        let mut response = http::with_type(self.status, JSON, text);
        if let Some((name, value)) = self.header {
            response.headers_mut().insert(name, value);
        }
        response
    }
}

#[deny(clippy::wildcard_enum_match_arm, reason = "a new variant needs its own arm")]
fn status(code: Code) -> StatusCode {
    match code {
        Code::NotFound | Code::NoLease => StatusCode::NOT_FOUND,
        Code::ConditionFailed | Code::FutureRevision | Code::NotAcquired | Code::Lost => {
            StatusCode::CONFLICT
        }
        Code::Compacted => StatusCode::GONE,
        Code::Usage => StatusCode::BAD_REQUEST,
        Code::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
        Code::Denied => StatusCode::FORBIDDEN,
        // The request was definitely not applied.
        Code::NoQuorum | Code::Busy | Code::SessionExpired | Code::Interrupted => {
            StatusCode::SERVICE_UNAVAILABLE
        }
        // The request was definitely not applied, and a retry will fail until keys are deleted.
        Code::NoSpace => StatusCode::INSUFFICIENT_STORAGE,
        // The request may have been applied.
        Code::UnknownOutcome => StatusCode::GATEWAY_TIMEOUT,
        Code::Internal | Code::Corrupt | Code::BadSettings => StatusCode::INTERNAL_SERVER_ERROR,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

/// Rejects the request unless its method is in `methods`, a list in the format of the `Allow`
/// header.
pub(super) fn allow(request: &Request, methods: &str) -> Result<(), ErrorResponse> {
    if methods.split(", ").any(|method| method == request.method().as_str()) {
        return Ok(());
    }
    Err(not_allowed(request, methods))
}

fn not_allowed(request: &Request, methods: &str) -> ErrorResponse {
    let message = format!("{} is not allowed for this path", request.method());
    let failure = Failure::usage(message, format!("use one of {methods}"));
    let header = HeaderValue::try_from(methods).ok().map(|methods| (header::ALLOW, methods));
    ErrorResponse { header, ..ErrorResponse::new(StatusCode::METHOD_NOT_ALLOWED, failure) }
}

fn query_of(request: &Request) -> &str {
    request.uri().query().unwrap_or_default()
}

fn text_of<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<&'a [u8]> {
    headers.get(name).map(HeaderValue::as_bytes)
}

/// Returns all values of a repeatable header, joined with commas.
fn list_of(headers: &HeaderMap, name: &HeaderName) -> Option<Vec<u8>> {
    let lines: Vec<&[u8]> = headers.get_all(name).iter().map(HeaderValue::as_bytes).collect();
    (!lines.is_empty()).then(|| lines.join(&b','))
}

/// An entry point for fuzzing. Parses `lines` as HTTP headers, one per line. Validates the headers
/// as if they belonged to a read and then to a write, and returns the errors. No request is run.
pub fn header_refusals(lines: &[u8]) -> Vec<Failure> {
    let header = |line: &[u8]| {
        let (name, value) = line.split_at(line.iter().position(|byte| *byte == b':')?);
        let value = HeaderValue::from_bytes(value[1..].trim_ascii()).ok()?;
        Some((HeaderName::from_bytes(name).ok()?, value))
    };
    // hyper accepts at most 100 headers.
    let headers: HeaderMap =
        lines.split(|byte| *byte == b'\n').filter_map(header).take(100).collect();
    let _ = prefers(&headers, JSON, RAW);
    let [if_match, if_none_match] =
        [header::IF_MATCH, header::IF_NONE_MATCH].map(|name| list_of(&headers, &name));
    let if_match = if_match.as_deref();
    let if_none_match = if_none_match.as_deref();
    let given = Headers { if_match, if_none_match, idempotency_key: None };
    let body = framing::refusal(&Method::PUT, &headers).map(|(_, why)| Failure::usage(why, "none"));
    let read = conditions::is_cached(given, b"k", 7).err();
    [body, read, conditions::check_untagged(given, false).err()].into_iter().flatten().collect()
}

/// Builds a 304 (Not Modified) response. It omits `Content-Type`, because an HTTP cache would use
/// that header to overwrite the type of its cached response.
fn not_modified() -> Response {
    let mut response = Response::default();
    *response.status_mut() = StatusCode::NOT_MODIFIED;
    response
}

/// Adds the revision to the response as its ETag.
fn tagged(mut response: Response, revision: u64) -> Response {
    let tag =
        HeaderValue::try_from(format!("\"{revision}\"")).expect("digits are valid in a header");
    response.headers_mut().insert(header::ETAG, tag);
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A client can safely retry a request that was definitely not applied. If the outcome is
    /// unknown, the client must first check whether the write happened. The two cases therefore
    /// need different HTTP statuses.
    #[test]
    fn what_may_have_been_applied_has_a_status_of_its_own() {
        let answer =
            |code| ErrorResponse::from(Failure::new(code, "message", "hint")).into_response();
        let unknown = answer(Code::UnknownOutcome);
        assert_eq!(unknown.status(), StatusCode::GATEWAY_TIMEOUT);
        assert!(!unknown.headers().contains_key(header::RETRY_AFTER));
        for code in [Code::NoQuorum, Code::Busy, Code::SessionExpired, Code::Interrupted] {
            let refused = answer(code);
            assert_eq!(refused.status(), StatusCode::SERVICE_UNAVAILABLE, "{code:?}");
            assert_eq!(refused.headers()[header::RETRY_AFTER], RETRY_AFTER, "{code:?}");
        }
    }
}
