//! The HTTP interface: keys and the cluster. `docs/sidecar.md` is its manual.
//!
//! A value is the body as it is. All other answers are JSON, as the verbs write it with `-o json`.

use super::ask::{Headers, HttpCall, Parts, revision_of, timeout_alone};
use super::cluster::ask;
use super::metrics::Way;
use super::pages::Pages;
use super::room::Room;
use super::routes::{Route, Routed, routes};
use super::target::{Observed, Resource, place};
use super::{keys, streams, token};
use crate::api::http::{
    self, Answer as Answering, HeaderMap, Method, Request, Response, StatusCode,
};
use crate::api::http::{Service, header};
use crate::recipes::command::Style;
use crate::wire::failure::{Code, Failure, NewCode};
use crate::wire::show::answer::{Answer, render_failure};
use crate::wire::show::shown::Shown;
use crate::wire::words::recipe::Recipe;
use crate::wire::words::request::{Format, Verb, number};
use crate::wire::words::txn::TXN_TEXT_BYTES_MAX;
use bytes::Bytes;
use header::{HeaderName, HeaderValue};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

const JSON: &str = "application/json";

/// Seconds after which a request that was certainly not applied is worth another try: an election
/// takes less.
const RETRY_AFTER: &str = "1";

/// The methods of places that only tell.
pub(super) const READING: &str = "GET, HEAD";

/// The order in which the header `Allow` names methods.
const METHODS: [&str; 5] = ["GET", "HEAD", "PUT", "POST", "DELETE"];

/// The header that makes a repeated write apply once.
const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// The header with which server-sent events are resumed.
const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");

/// Answers HTTP requests.
pub struct Http {
    /// Reaches the cluster, counts requests, and answers probes.
    pub pages: Pages,
    /// Each takes a place in it.
    pub room: Arc<Room>,
    /// Of a request that names none.
    pub timeout: Duration,
    /// Holds the token that requests carry; without it the mode of the socket decides who may ask.
    pub token_file: Option<PathBuf>,
}

/// A request that was not granted, the status that says so, and a header that says what to do.
pub(super) struct Refusal {
    status: StatusCode,
    failure: Failure,
    header: Option<(HeaderName, HeaderValue)>,
}

impl From<Failure> for Refusal {
    fn from(failure: Failure) -> Refusal {
        let status = match failure.new_code() {
            Some(NewCode::Compacted) => StatusCode::GONE,
            Some(NewCode::Lost) => StatusCode::CONFLICT,
            Some(NewCode::FutureRevision) | None => status(failure.code),
        };
        Refusal::new(status, failure)
    }
}

/// What a path leads to.
enum Target {
    Keys(Vec<Route>, Bytes),
    Told(Verb),
    Page(Observed),
}

fn target(path: &str) -> Result<Target, Failure> {
    let (routes, key) = routes(path)?;
    if !routes.is_empty() {
        return Ok(Target::Keys(routes, key));
    }
    Ok(match place(path)? {
        Resource::Leader => Target::Told(Verb::Leader),
        Resource::Members => Target::Told(Verb::Members),
        Resource::Observed(what) => Target::Page(what),
        Resource::Key(_) | Resource::Keys => unreachable!("these have routes"),
    })
}

impl Service for Http {
    fn answer(&self, request: Request) -> Answering<'_> {
        Box::pin(async move {
            let started = Instant::now();
            let answered = match target(request.uri().path()) {
                Ok(Target::Page(what)) => return self.pages.page(what, &request),
                Ok(Target::Keys(routes, key)) => {
                    self.admit(&request, self.keys(&routes, key, &request)).await
                }
                Ok(Target::Told(verb)) => self.admit(&request, self.told(verb, &request)).await,
                Err(failure) => Err(failure.into()),
            };
            let failure = answered.as_ref().err().map(|refusal| &refusal.failure);
            self.pages.metrics.answered(Way::Http, failure, started.elapsed());
            answered.unwrap_or_else(Refusal::into_response)
        })
    }

    fn refuse(&self, status: StatusCode, why: String) -> Response {
        let failure = match status {
            StatusCode::PAYLOAD_TOO_LARGE => {
                let message = format!("the body has more than {TXN_TEXT_BYTES_MAX} bytes");
                Failure::new(Code::TooLarge, message, "split it; a value holds at most 1.5 MiB")
            }
            _ => Failure::usage(why, "nothing was written; send the whole request again"),
        };
        Refusal::new(status, failure).into_response()
    }
}

impl Http {
    /// Lets a request in and answers it.
    async fn admit(
        &self,
        request: &Request,
        answering: impl Future<Output = Result<Response, Refusal>>,
    ) -> Result<Response, Refusal> {
        if let Some(file) = &self.token_file {
            let given = text_of(request.headers(), &header::AUTHORIZATION);
            token::check(file, given).await.map_err(|failure| match failure.code {
                Code::Denied => Refusal {
                    header: Some((header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"))),
                    ..Refusal::new(StatusCode::UNAUTHORIZED, failure)
                },
                _ => failure.into(),
            })?;
        }
        answering.await
    }

    async fn keys(
        &self,
        routes: &[Route],
        key: Bytes,
        request: &Request,
    ) -> Result<Response, Refusal> {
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
        let conditions = Headers {
            if_match: text_of(headers, &header::IF_MATCH),
            if_none_match: text_of(headers, &header::IF_NONE_MATCH),
            idempotency_key: text_of(headers, &IDEMPOTENCY_KEY),
        };
        let (body, query, timeout) = (request.body().clone(), query_of(request), self.timeout);
        match (route.read)(Parts { key, body, query, headers: conditions, timeout })? {
            Routed::Call(call) => self.call(call, conditions, request).await,
            Routed::Recipe(recipe, timeout) => self.recipe(recipe, timeout, request).await,
        }
    }

    /// It may wait for long, so it takes no place among the requests in progress.
    async fn recipe(
        &self,
        mut recipe: Recipe,
        timeout: Duration,
        request: &Request,
    ) -> Result<Response, Refusal> {
        let has_events = matches!(recipe, Recipe::Watch(_) | Recipe::Observe { .. });
        let is_events = has_events && accepts(request.headers(), "text/event-stream");
        if let (Recipe::Watch(plan), true) = (&mut recipe, is_events) {
            // A browser that connects again names the last revision that it has whole.
            plan.progress = true;
            if let Some(id) = text_of(request.headers(), &LAST_EVENT_ID) {
                let last = number(id, "Last-Event-ID", 0, u64::MAX >> 1)?;
                (plan.from, plan.initial) = (Some(last + 1), false);
            }
        }
        let style = if is_events { Style::Events } else { Style::Lines(Format::Json) };
        let cluster = keys::Through(Arc::clone(&self.pages.cluster), timeout);
        Ok(streams::answer(cluster, recipe, style, request.body().clone()).await?)
    }

    async fn call(
        &self,
        HttpCall { asked, timeout, has_precondition }: HttpCall,
        conditions: Headers<'_>,
        request: &Request,
    ) -> Result<Response, Refusal> {
        let (_place, headers) = (self.room.enter()?, request.headers());
        let answer =
            keys::run(&self.pages.cluster, asked, true, timeout).await.map_err(|failure| {
                match failure.code {
                    Code::ConditionFailed if has_precondition => {
                        Refusal::new(StatusCode::PRECONDITION_FAILED, failure)
                    }
                    _ => failure.into(),
                }
            })?;
        Ok(match &answer {
            Shown::Answer(Answer::Value { record, .. }) => {
                let known = conditions.if_none_match;
                let is_known = known.is_some_and(|tags| names(tags, record.revision));
                let body = record.value.clone().unwrap_or_default();
                let response = match (is_known, accepts(headers, JSON)) {
                    (true, _) => http::text(StatusCode::NOT_MODIFIED, Bytes::new()),
                    (false, true) => json(&answer),
                    (false, false) => {
                        http::with_type(StatusCode::OK, "application/octet-stream", body)
                    }
                };
                tagged(response, record.revision)
            }
            Shown::Answer(Answer::Written { revision, .. }) if *request.method() == Method::PUT => {
                tagged(json(&answer), *revision)
            }
            _ => json(&answer),
        })
    }

    /// What a node says of the cluster.
    async fn told(&self, verb: Verb, request: &Request) -> Result<Response, Refusal> {
        let _place = self.room.enter()?;
        allow(request, READING)?;
        let timeout = timeout_alone(query_of(request), self.timeout)?;
        let told = ask(&self.pages.cluster.client(), verb, timeout).await.map_err(|failure| {
            match failure.code {
                // The place exists, and will have a leader again.
                Code::NotFound => Refusal::new(StatusCode::SERVICE_UNAVAILABLE, failure),
                _ => failure.into(),
            }
        })?;
        Ok(http::with_type(StatusCode::OK, JSON, told.text))
    }
}

impl Refusal {
    fn new(status: StatusCode, failure: Failure) -> Refusal {
        let is_for_now = status == StatusCode::SERVICE_UNAVAILABLE;
        let header =
            is_for_now.then_some((header::RETRY_AFTER, HeaderValue::from_static(RETRY_AFTER)));
        Refusal { status, failure, header }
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

fn status(code: Code) -> StatusCode {
    match code {
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::ConditionFailed | Code::NotAcquired => StatusCode::CONFLICT,
        Code::Usage => StatusCode::BAD_REQUEST,
        Code::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
        Code::Denied => StatusCode::FORBIDDEN,
        // Certainly not applied.
        Code::NoQuorum | Code::Busy | Code::SessionExpired | Code::Interrupted => {
            StatusCode::SERVICE_UNAVAILABLE
        }
        // Certainly not applied; a retry does not help before keys are deleted.
        Code::NoSpace => StatusCode::INSUFFICIENT_STORAGE,
        // Perhaps applied.
        Code::UnknownOutcome => StatusCode::GATEWAY_TIMEOUT,
        Code::Internal | Code::Corrupt | Code::BadSettings => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

/// Refuses a method that is not among these, as the header `Allow` names them.
pub(super) fn allow(request: &Request, methods: &str) -> Result<(), Refusal> {
    if methods.split(", ").any(|method| method == request.method().as_str()) {
        return Ok(());
    }
    Err(not_allowed(request, methods))
}

fn not_allowed(request: &Request, methods: &str) -> Refusal {
    let message = format!("{} is no method of this place", request.method());
    let failure = Failure::usage(message, format!("use one of {methods}"));
    let header = HeaderValue::try_from(methods).ok().map(|methods| (header::ALLOW, methods));
    Refusal { header, ..Refusal::new(StatusCode::METHOD_NOT_ALLOWED, failure) }
}

fn query_of(request: &Request) -> &str {
    request.uri().query().unwrap_or_default()
}

fn text_of<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<&'a [u8]> {
    headers.get(name).map(HeaderValue::as_bytes)
}

/// Whether this media type is asked for by name.
fn accepts(headers: &HeaderMap, media_type: &str) -> bool {
    text_of(headers, &header::ACCEPT).is_some_and(|accept| {
        String::from_utf8_lossy(accept).to_ascii_lowercase().contains(media_type)
    })
}

/// Whether `If-None-Match` names the revision, or any.
fn names(tags: &[u8], revision: u64) -> bool {
    let mut tags = tags.split(|byte| *byte == b',').map(<[u8]>::trim_ascii);
    tags.any(|tag| tag == b"*" || revision_of(tag) == Some(revision))
}

fn json(answer: &Shown) -> Response {
    http::with_type(StatusCode::OK, JSON, answer.render(Format::Json))
}

fn tagged(mut response: Response, revision: u64) -> Response {
    let tag = HeaderValue::try_from(format!("\"{revision}\"")).expect("digits are visible");
    response.headers_mut().insert(header::ETAG, tag);
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A program repeats what was certainly not applied, and looks before it repeats the rest.
    #[test]
    fn what_may_have_been_applied_has_a_status_of_its_own() {
        let answer = |code| Refusal::from(Failure::new(code, "message", "hint")).into_response();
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
