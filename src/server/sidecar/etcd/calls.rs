//! Handles one call to the etcd API: finds the method, authenticates the client, applies resource
//! limits, and dispatches to the handler.
//!
//! Long-lived calls, such as watches and lock requests, need a *wait permit*. All such calls of one
//! user on one connection share a permit. The number of permits is limited. When they run out, the
//! sidecar can take a permit from a user who holds many, and give it to another user.

use super::bodies::{Input, ResponseBody, Sink};
use super::memory::{Account, CALL_BYTES, Charge};
use super::server::{Connection, InUse};
use super::share::{EVICTED, UserResources};
use super::{Etcd, POLL_INTERVAL, TIMEOUT, auth, watch};
use crate::api::http::framing;
use crate::etcd::frames::{Format, Message};
use crate::etcd::messages::{AuthStatusResponse, Done};
use crate::etcd::methods::Method;
use crate::etcd::status::UNAVAILABLE;
use crate::etcd::status::{
    DEADLINE_EXCEEDED, INVALID_ARGUMENT, NOT_FOUND, PERMISSION_DENIED, Status, UNIMPLEMENTED,
};
use crate::tenants::Resource;
use crate::tenants::revocable::RevocablePermit;
use futures::future::{BoxFuture, FutureExt, TryFutureExt};
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderMap, HeaderName, ORIGIN};
use hyper::http::request::Parts;
use hyper::{Request, Response, StatusCode};
use paxos_ssh_interface::transport::when_woken::when_woken;
use std::sync::Arc;
use std::time::Duration;
use std::time::Instant;
use tokio::time::timeout;

/// Hints for unsupported etcd methods. Each entry has a substring of the gRPC or JSON path, and the
/// alternative to suggest.
const UNSUPPORTED_HINTS: [(&str, &str); 3] = [
    ("snapshot", "save a backup with: paxos-ctl backup FILE INVENTORY"),
    ("member", "edit the inventory, and run: paxos-ctl deploy INVENTORY"),
    ("auth", "list users in the --etcd-users file, or see `paxos-ctl keys issue --help`"),
];

/// The status with which a user's streams are closed when that user's entry in the `--etcd-users`
/// file changes. The client reacts by reopening the streams, and the sidecar then checks its login
/// again.
const USER_CHANGED: Status =
    Status::fixed(UNAVAILABLE, "paxos: this user's configuration has changed");

pub(super) async fn handle(
    connection: Arc<Connection>,
    request: Request<Incoming>,
) -> Response<ResponseBody> {
    let _in_progress = connection.listener.etcd.drain.calls.begin();
    let media_type = request.headers().get(CONTENT_TYPE).map(|it| it.as_bytes());
    let is_grpc = media_type.is_some_and(|it| it.starts_with(b"application/grpc"));
    let format = if is_grpc { Format::Grpc } else { Format::Json };
    let refuse = |status: Status| ResponseBody::error(format, &status, false);
    let Some(call) = InUse::of(connection) else { return refuse(Status::STOPPED) };
    let (head, body) = request.into_parts();
    if let Some(response) = early_response(&head, format) {
        return response;
    }

    let listener = &call.0.listener;
    let path = head.uri.path();
    let method = match method_at(format, path) {
        Ok(_) if head.method != hyper::Method::POST => {
            return refuse(Status::fixed(UNIMPLEMENTED, "paxos: use the method POST"));
        }
        Ok(method) => method,
        // The path is not an API method, but may be a page such as `/health` or `/metrics`.
        Err(status) => {
            let Ok(_waiting) = call.0.charge_anonymous() else {
                return refuse(Status::TOO_MANY_REQUESTS);
            };
            return listener.etcd.page(&head.uri).await.unwrap_or_else(|| refuse(status));
        }
    };

    let needs_leader = needs_leader(&head.headers);
    let (share, permit) = match admit(&call.0, method, &head.headers, needs_leader).await {
        Ok(admitted) => admitted,
        Err(status) => {
            let status = make_retryable(status, method, format);
            listener.etcd.series.count_call(method, &status);
            return ResponseBody::error(format, &status, method.is_stream());
        }
    };
    let Some(call) = call.admitted() else { return refuse(Status::STOPPED) };

    let charge = account(&call.0, &share, method).charge(CALL_BYTES);
    let is_small = method.is_stream() || needs_no_login(method);
    let mut input = Input::new(Arc::clone(&share.etcd), body, format, is_small, charge);
    if method.is_stream() {
        let (sink, queued) = Sink::new(format, &share.responses, method == Method::KeepAlive);
        tokio::spawn(stream((call, permit), share, method, needs_leader, input, sink));
        return ResponseBody::stream(format, queued).await;
    }

    let serving = serve_one(&call.0, &share, method, &head.headers, format, &mut input);
    let serving = while_admitted(serving, &call.0, &share, permit.as_deref());
    let served = match time_limit(&head.headers) {
        Some(limit) => timeout(limit, serving).await.unwrap_or_else(|_| Err(late(method, format))),
        None => serving.await,
    };
    share.etcd.series.count_call(method, served.as_ref().err().unwrap_or(&Status::SUCCESS));
    match served {
        Ok(bytes) => ResponseBody::one(format, &share.responses, bytes),
        Err(status) => refuse(make_retryable(status, method, format)),
    }
}

/// Runs a unary call.
///
/// A call that holds a wait permit is aborted if it loses the permit, its login is revoked, or its
/// connection is closing. Other calls are short, and always run to completion. This matters for
/// writes: an aborted write might still be applied, although its client received an error.
async fn while_admitted(
    serving: impl Future<Output = Result<Vec<u8>, Status>>,
    connection: &Connection,
    share: &UserResources,
    permit: Option<&RevocablePermit>,
) -> Result<Vec<u8>, Status> {
    let Some(permit) = permit else { return serving.await };
    tokio::select! {
        biased;
        served = serving => served,
        () = share.etcd.revoked.cancelled() => Err(Status::INVALID_TOKEN),
        () = connection.closing.cancelled() => Err(EVICTED),
        () = permit.lost.cancelled() => Err(EVICTED),
    }
}

/// Returns an immediate response if the request head shows that this is not a valid API call: a
/// request from a web page, an unsupported body encoding, or `OPTIONS *`.
fn early_response(head: &Parts, format: Format) -> Option<Response<ResponseBody>> {
    let refuse = |status: Status| ResponseBody::error(format, &status, false);
    if head.headers.contains_key(ORIGIN) {
        let status = Status::fixed(PERMISSION_DENIED, "paxos: web pages may not use etcd's API");
        return Some(refuse(status));
    }
    if let Some((status, why)) = framing::refusal(&head.method, &head.headers)
        && format == Format::Json
    {
        let mut response = refuse(Status::new(INVALID_ARGUMENT, format!("paxos: {why}")));
        *response.status_mut() = status;
        return Some(response);
    }
    let is_probe = head.method == hyper::Method::OPTIONS && head.uri == "*";
    is_probe.then(|| ResponseBody::page(StatusCode::OK, String::new()))
}

/// Parses the `grpc-timeout` header. The server enforces this timeout too, because a client that
/// hangs or is partitioned cannot cancel its call.
fn time_limit(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get(const { HeaderName::from_static("grpc-timeout") })?.to_str().ok()?;
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let unit = match unit {
        "H" => Duration::from_secs(3600),
        "M" => Duration::from_secs(60),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    unit.checked_mul(number.parse().ok()?)
}

/// Returns the error for a call whose `grpc-timeout` has passed.
///
/// etcd's Go client repeats any call, even a write, that fails with `DEADLINE_EXCEEDED` before the
/// client's own timer has fired. A write that may have been applied therefore gets another error.
fn late(method: Method, format: Format) -> Status {
    use Method::{Compact, Delete, Grant, Proclaim, Put, Resign, Revoke, Txn, Unlock};
    let writes = matches!(
        method,
        Put | Delete | Txn | Compact | Grant | Revoke | Unlock | Proclaim | Resign
    );
    if writes && format == Format::Grpc {
        return Status::TIMED_OUT;
    }
    Status::fixed(DEADLINE_EXCEEDED, "context deadline exceeded")
}

/// Returns whether the client wants the call to fail while there is no leader (`hasleader`).
fn needs_leader(headers: &HeaderMap) -> bool {
    headers.iter().any(|(name, value)| {
        matches!(name.as_str(), "hasleader" | "grpc-metadata-hasleader") && value == "true"
    })
}

fn method_at(format: Format, path: &str) -> Result<Method, Status> {
    let rest = ["/v3/", "/v3beta/", "/v3alpha/"].iter().find_map(|root| path.strip_prefix(root));
    let fits = |method: &Method| match format {
        Format::Grpc => method.grpc_path() == path,
        Format::Json => rest.is_some_and(|rest| method.json_paths().contains(&rest)),
    };
    Method::ALL.iter().copied().find(fits).ok_or_else(|| {
        let lower = path.to_ascii_lowercase();
        match UNSUPPORTED_HINTS.iter().find(|(part, _)| lower.contains(part)) {
            Some((_, hint)) => Status::new(UNIMPLEMENTED, format!("paxos: not supported; {hint}")),
            None if format == Format::Json && rest.is_none() => {
                Status::fixed(NOT_FOUND, "Not Found")
            }
            None => Status::new(UNIMPLEMENTED, format!("unknown method {path}")),
        }
    })
}

/// Returns whether `method` can be called without a login. `MemberList` is included because
/// Patroni, a PostgreSQL failover manager, calls it before logging in.
fn needs_no_login(method: Method) -> bool {
    use Method::{AuthStatus, Authenticate, HealthCheck, MemberList};
    matches!(method, Authenticate | AuthStatus | MemberList | HealthCheck)
}

/// Returns the memory account to which a request for `method` is charged.
fn account<'a>(
    connection: &'a Connection,
    share: &'a UserResources,
    method: Method,
) -> &'a Arc<Account> {
    match method {
        Method::KeepAlive | Method::Revoke | Method::Unlock | Method::Resign => {
            &share.lease_requests
        }
        _ if needs_no_login(method) => &connection.anonymous,
        _ => &share.requests,
    }
}

/// Authenticates a call and checks its user's limits. Returns the user's resources on this
/// connection and, for a long-lived call, the connection's wait permit.
async fn admit(
    connection: &Connection,
    method: Method,
    headers: &HeaderMap,
    needs_leader: bool,
) -> Result<(Arc<UserResources>, Option<Arc<RevocablePermit>>), Status> {
    let etcd = match &connection.listener.auth {
        Some(auth) if !needs_no_login(method) => Box::pin(auth.check(connection, headers)).await?,
        _ => Arc::clone(&connection.listener.etcd),
    };
    let share = connection.share(etcd);
    let waits = &connection.listener.waits;
    let etcd = &share.etcd;
    if !account(connection, &share, method).has_capacity() {
        return Err(etcd.refuse(Resource::RequestMemory));
    }
    let waiting = account(connection, &share, method).charge(CALL_BYTES);
    wait_until_ready(etcd, method, needs_leader).await?;
    drop(waiting);

    let permit = match method {
        Method::Watch | Method::Observe | Method::Lock | Method::Campaign => {
            Some(share.wait(waits).await?)
        }
        Method::KeepAlive | Method::HealthWatch => share.try_wait(waits),
        _ => None,
    };
    if matches!(method, Method::KeepAlive | Method::Lock | Method::Campaign) {
        share.protect(permit.as_deref());
    }
    Ok((share, permit))
}

/// Rejects a call if the sidecar is not ready yet, or if the call requires a leader and there is
/// none.
///
/// A call first waits up to `TIMEOUT` if the sidecar has only just started, so that a restart fails
/// no call. A stream that does not require a leader gets this wait at any time, and not only after
/// a start. If it were rejected at once, its client would retry in a tight loop.
async fn wait_until_ready(etcd: &Etcd, method: Method, needs_leader: bool) -> Result<(), Status> {
    // Serve `Authenticate` even if the sidecar is not ready. etcd's Go client logs in before
    // resuming a stream, and abandons the stream if the login fails.
    let needs_ready =
        !matches!(method, Method::HealthCheck | Method::HealthWatch | Method::Authenticate);
    let mut since = None;
    while needs_ready && etcd.unready_reason().is_some() {
        if etcd.drain.begun.is_cancelled() {
            return Err(Status::STOPPED);
        } else if !etcd.is_starting() && (needs_leader || !method.is_stream()) {
            return Err(Status::NO_LEADER);
        } else if since.get_or_insert_with(Instant::now).elapsed() >= TIMEOUT {
            return Err(Status::NOT_SERVED);
        }
        tokio::time::sleep(POLL_INTERVAL / 5).await;
    }
    if needs_leader && !*etcd.has_leader.borrow() { Err(Status::NO_LEADER) } else { Ok(()) }
}

/// Replaces etcd's "too many requests" error with `Unavailable` for `Watch`, and for the
/// `Authenticate` call that precedes a watch. On "too many requests", etcd's Go client would close
/// its watches permanently, although the overload is temporary. On `Unavailable`, it retries.
fn make_retryable(status: Status, method: Method, format: Format) -> Status {
    const OVERLOADED: Status = Status::fixed(UNAVAILABLE, "paxos: too many requests");
    let ends_watches =
        format == Format::Grpc && matches!(method, Method::Watch | Method::Authenticate);
    if ends_watches && status == Status::TOO_MANY_REQUESTS { OVERLOADED } else { status }
}

/// Resolves when the wait permit is reassigned to another user. Never resolves if `permit` is
/// `None`.
async fn lost(permit: Option<&RevocablePermit>) {
    match permit {
        Some(permit) => permit.lost.cancelled().await,
        None => std::future::pending().await,
    }
}

/// Runs a streaming call until it ends or is interrupted, and then sends its final status.
async fn stream(
    (call, permit): (InUse, Option<Arc<RevocablePermit>>),
    share: Arc<UserResources>,
    method: Method,
    needs_leader: bool,
    mut input: Input,
    sink: Sink,
) {
    let connection = Arc::clone(&call.0);
    let etcd = &share.etcd;
    let evicted = connection.closing.child_token();
    // Unlike a watch, a keep-alive stream continues even if it has no wait permit. Its connection
    // then counts as idle between renewals, and can be evicted to admit a new connection.
    let in_use = permit.is_some().then_some(call);
    let losing = async {
        lost(permit.as_deref()).await;
        drop(in_use);
        if method == Method::KeepAlive {
            std::future::pending::<()>().await;
        }
    };
    let serving = match method {
        Method::Watch => watch::serve(etcd, &mut input, &sink, &evicted).boxed(),
        Method::KeepAlive => etcd.keep_alive(&connection, &mut input, &sink).boxed(),
        Method::HealthWatch => etcd.watch_health(&mut input, &sink).boxed(),
        _ => async { etcd.observe(input.next().await?.unwrap_or_default(), &sink).await }.boxed(),
    };

    let mut has_leader = etcd.has_leader.subscribe();
    // Keep-alive streams outlast the drain, so that leases do not expire early.
    let shutdown = if method == Method::KeepAlive { &etcd.stop } else { &etcd.drain.begun };
    let interrupted = async {
        tokio::select! {
            () = sink.closed() => Status::CANCELLED,
            _ = evicted.run_until_cancelled(losing) => EVICTED,
            () = shutdown.cancelled() => Status::STOPPED,
            () = etcd.revoked.cancelled() => USER_CHANGED,
            _ = has_leader.wait_for(|has| !has), if needs_leader => Status::NO_LEADER,
        }
    };
    let status = tokio::select! {
        ended = serving => ended.err().unwrap_or(Status::SUCCESS),
        status = when_woken(interrupted) => status,
    };

    // Replace two temporary errors with the retryable `NOT_SERVED`. The first is "no leader", which
    // is kept only if the client requires a leader and there really is none. The second is a denial
    // that is caused by the sidecar's own credentials.
    let lacks_leader = needs_leader && !*etcd.has_leader.borrow();
    let is_unexpected = status == Status::NO_LEADER && !lacks_leader;
    let is_transient = is_unexpected || (status == Status::DENIED && etcd.is_key_rejected());
    let status =
        if is_transient { Status::NOT_SERVED } else { make_retryable(status, method, sink.format) };
    if status == Status::NOT_SERVED {
        // Delay the error, because some clients retry without backoff.
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    etcd.series.count_call(method, &status);
    sink.end(status).await;
}

/// Reads the request, passes it to `serve`, and encodes the response.
fn reply<'a, R: Message, A: Message, F: Future<Output = Result<A, Status>> + Send>(
    (format, input): (Format, &'a mut Input),
    serve: impl FnOnce(R) -> F + Send + 'a,
) -> BoxFuture<'a, Result<Vec<u8>, Status>> {
    Box::pin(async move { Ok(format.encode(&serve(input.one().await?).await?)) })
}

/// Like `reply`, but also passes the request's memory charge to `serve`, which decides when to
/// release it.
fn reply_charged<'a, R: Message, A: Message, F: Future<Output = Result<A, Status>> + Send>(
    format: Format,
    input: &'a mut Input,
    serve: impl FnOnce(R, Charge) -> F + Send + 'a,
) -> BoxFuture<'a, Result<Vec<u8>, Status>> {
    Box::pin(async move {
        let request = input.one().await?;
        Ok(format.encode(&serve(request, input.take_charge()).await?))
    })
}

async fn serve_one(
    connection: &Connection,
    share: &UserResources,
    method: Method,
    headers: &HeaderMap,
    format: Format,
    input: &mut Input,
) -> Result<Vec<u8>, Status> {
    let listener = &connection.listener;
    let etcd = &share.etcd;
    let memory = &share.responses;
    let call = (format, input);
    let serving = match method {
        Method::Range => reply(call, |it| etcd.range(it, memory)),
        Method::Put => reply(call, |it| etcd.put(it, memory)),
        Method::Delete => reply(call, |it| etcd.delete(it, memory)),
        Method::Txn => reply(call, |it| etcd.txn(it, &share.requests, memory)),
        Method::Compact => reply(call, |it| etcd.compact(it)),
        Method::Grant => reply(call, |it| etcd.grant(it)),
        Method::Revoke => reply(call, |it| etcd.revoke(it)),
        Method::TimeToLive => {
            reply(call, |it| etcd.wait_for_space(memory).and_then(|()| etcd.time_to_live(it)))
        }
        Method::Leases => {
            reply(call, |it| etcd.wait_for_space(memory).and_then(|()| etcd.leases(it)))
        }
        Method::Lock => reply_charged(format, call.1, |it, charge| etcd.lock(it, charge)),
        Method::Unlock => reply(call, |it| etcd.unlock(it)),
        Method::Campaign => reply_charged(format, call.1, |it, charge| etcd.campaign(it, charge)),
        Method::Proclaim => reply(call, |it| etcd.proclaim(it)),
        Method::Leader => {
            reply(call, |it| etcd.wait_for_space(memory).and_then(|()| etcd.leader(it)))
        }
        Method::Resign => reply(call, |it| etcd.resign(it)),
        Method::Status => reply(call, |it| etcd.status(it, listener)),
        Method::Alarm => reply(call, |it| etcd.alarm(it)),
        Method::Hash | Method::HashKv => reply(call, |it| etcd.hash(it)),
        Method::MoveLeader => reply(call, |it| async { etcd.move_leader(it, listener) }),
        Method::Authenticate => reply(call, |it| auth::authenticate(connection, it)),
        Method::HealthCheck => reply(call, |it| etcd.health(it)),
        Method::MemberList => return Ok(format.encode(&etcd.members(connection, headers))),
        Method::Defragment => return Ok(format.encode(&Done::default())),
        Method::AuthStatus => {
            let status =
                AuthStatusResponse { header: etcd.header(), enabled: listener.auth.is_some() };
            return Ok(format.encode(&status));
        }
        Method::Watch | Method::KeepAlive | Method::Observe | Method::HealthWatch => {
            unreachable!("streaming methods are handled separately")
        }
    };
    serving.await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_go_client_is_not_made_to_repeat_a_write_that_timed_out() {
        for method in [Method::Put, Method::Delete, Method::Txn, Method::Proclaim] {
            assert_eq!(late(method, Format::Grpc), Status::TIMED_OUT, "{method:?}");
        }
        assert_eq!(late(Method::Range, Format::Grpc).code, DEADLINE_EXCEEDED);
    }
}
