//! Reads the messages of an etcd API call from the HTTP request body, and writes its response
//! messages to the HTTP response body. Both gRPC and JSON are supported. Buffered bytes are charged
//! to an `Account`, which is a byte counter with a limit.

use super::Etcd;
use super::memory::{Account, CALL_BYTES, CHUNK_OVERHEAD_BYTES, Charge, STREAM_BYTES};
use crate::etcd::frames::{Format, Message, Raw, Splitter};
use crate::etcd::status::{DEADLINE_EXCEEDED, INTERNAL, OK, Status};
use crate::tenants::Resource;
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Response, StatusCode};
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::mpsc;

/// The maximum size of a request, as in etcd. The JSON limit is higher because base64 adds a third.
const GRPC_BYTES_MAX: usize = 2 << 20;
const JSON_BYTES_MAX: usize = 3 << 20;

/// A lower maximum size, for unauthenticated requests and for requests on a stream. A request on a
/// stream contains at most two keys, so it fits within this size.
const SMALL_BYTES_MAX: usize = 64 << 10;

/// How long a client may take to send the body of a unary request.
const BODY_WAIT_MAX: Duration = Duration::from_secs(30);

/// The chunk size for large responses. Chunks allow memory to be freed as the client reads.
const CHUNK_BYTES_MAX: usize = 1 << 20;

/// The maximum number of messages in a stream's response queue. The queue should never fill up.
/// Each queued message counts towards the stream's memory limit, and that limit blocks the sender
/// before the queue is half full.
const QUEUED_MAX: usize = 2 * STREAM_BYTES / CHUNK_OVERHEAD_BYTES;

/// The memory guaranteed to a lease keep-alive stream, regardless of what other streams use. It is
/// enough for a few responses.
const URGENT_BYTES: usize = 4 << 10;

/// Reads the request messages of a call.
pub(super) struct Input {
    /// The API handle of the calling user.
    user: Arc<Etcd>,
    body: Incoming,
    format: Format,
    splitter: Splitter,
    charge: Charge,
}

impl Input {
    pub(super) fn new(
        user: Arc<Etcd>,
        body: Incoming,
        format: Format,
        is_small: bool,
        charge: Charge,
    ) -> Input {
        let bytes_max = match format {
            _ if is_small => SMALL_BYTES_MAX,
            Format::Grpc => GRPC_BYTES_MAX,
            Format::Json => JSON_BYTES_MAX,
        };
        Input { user, body, format, splitter: Splitter::new(format, bytes_max), charge }
    }

    /// Returns the account to which the call's memory is charged.
    pub(super) fn account(&self) -> &Arc<Account> {
        self.charge.account()
    }

    /// Transfers the `Charge` for the request's memory to the caller. The memory stays charged
    /// until the caller drops the `Charge`. Use this for work that continues after the call has
    /// ended.
    pub(super) fn take_charge(&mut self) -> Charge {
        let nothing = self.account().charge(0);
        std::mem::replace(&mut self.charge, nothing)
    }

    /// Reads the next chunk of the body. Returns false at the end of the body.
    async fn fill(&mut self) -> Result<bool, Status> {
        let Some(frame) = self.body.frame().await else { return Ok(false) };
        let frame = frame.map_err(|_client_is_gone| Status::CANCELLED)?;
        if let Some(bytes) = frame.data_ref() {
            self.splitter.push(bytes);
        }
        self.charge.set(self.charge.bytes().max(CALL_BYTES + self.splitter.pending()));
        Ok(true)
    }

    /// Reads the next request of a stream. Returns `None` once the client has closed its side. This
    /// method is cancel safe.
    pub(super) async fn next<M: Message>(&mut self) -> Result<Option<M>, Status> {
        loop {
            if let Some(raw) = self.splitter.next()? {
                return raw.decode().map(Some);
            }
            if !self.fill().await? {
                return self.splitter.end().map(|()| None);
            }
        }
    }

    /// Reads the request of a unary call.
    pub(super) async fn one<M: Message>(&mut self) -> Result<M, Status> {
        const LATE: Status = Status::fixed(DEADLINE_EXCEEDED, "the request did not arrive in time");
        tokio::time::timeout(BODY_WAIT_MAX, self.whole()).await.unwrap_or(Err(LATE))?.decode()
    }

    /// Reads the body to its end, and returns its message. An empty JSON body counts as `{}`.
    async fn whole(&mut self) -> Result<Raw, Status> {
        if self.format == Format::Json {
            // Check the declared length before reading the body. The first read makes hyper send
            // "100 Continue", which would invite the client to upload a body that is too large.
            let announced = usize::try_from(self.body.size_hint().lower());
            self.splitter.check_length(announced.unwrap_or(usize::MAX))?;
        }
        while self.fill().await? {
            self.splitter.check()?;
            if !self.account().has_capacity() {
                return Err(self.user.refuse(Resource::RequestMemory));
            }
        }
        let raw = self.splitter.next()?;
        if let Some(raw) = raw {
            return Ok(raw);
        }
        self.splitter.end()?;
        match self.format {
            Format::Json => Ok(Raw::Json(json!({}))),
            Format::Grpc => Err(Status::fixed(INTERNAL, "grpc: the call has no message")),
        }
    }
}

fn in_chunks(account: &Arc<Account>, bytes: Vec<u8>) -> VecDeque<Bytes> {
    if bytes.len() <= 2 * CHUNK_BYTES_MAX {
        return [account.hold(bytes)].into();
    }
    bytes.chunks(CHUNK_BYTES_MAX).map(|chunk| account.hold(chunk.to_vec())).collect()
}

/// An entry in a stream's response queue: the chunks of one message, or the stream's final status.
pub(super) type Queued = Result<VecDeque<Bytes>, Status>;

/// Queues the responses of a stream without blocking. For backpressure, the caller must wait until
/// [`Sink::account`] has free capacity.
pub(super) struct Sink {
    pub(super) format: Format,
    pub(super) account: Arc<Account>,
    queue: mpsc::Sender<Queued>,
}

impl Sink {
    /// Creates a sink and the receiver of its queue. The stream shares the parent memory account,
    /// `within`, with other streams. If `is_urgent` is set, the stream can always use
    /// `URGENT_BYTES`, even if unread responses on the other streams have exhausted the parent
    /// account.
    pub(super) fn new(
        format: Format,
        within: &Arc<Account>,
        is_urgent: bool,
    ) -> (Sink, mpsc::Receiver<Queued>) {
        let (queue, queued) = mpsc::channel(QUEUED_MAX);
        let account = within.child(STREAM_BYTES, if is_urgent { URGENT_BYTES } else { 0 });
        (Sink { format, account, queue }, queued)
    }

    /// Queues a message. Fails if the client has disconnected or the queue is full, so a message is
    /// never silently skipped.
    pub(super) fn send(&self, message: &impl Message) -> Result<(), Status> {
        let bytes = match self.format {
            Format::Grpc => self.format.encode(message),
            Format::Json => [b"{\"result\":", &self.format.encode(message)[..], b"}\n"].concat(),
        };
        let sent = self.queue.try_send(Ok(in_chunks(&self.account, bytes)));
        sent.map_err(|_| Status::TOO_MANY_REQUESTS)
    }

    /// Resolves when the client is gone.
    pub(super) async fn closed(&self) {
        self.queue.closed().await;
    }

    pub(super) async fn end(self, status: Status) {
        let _client_is_gone = self.queue.send(Err(status)).await;
    }
}

/// The body of a response.
pub(super) struct ResponseBody {
    format: Format,
    /// The chunks to send next.
    ready: VecDeque<Bytes>,
    /// The queue of further messages, as long as a streaming call has not ended.
    stream: Option<mpsc::Receiver<Queued>>,
    /// The final status of the call, if it has not been sent yet.
    end: Option<Status>,
}

fn error_in_stream(status: &Status) -> Value {
    // `grpc_code` and `http_code` are the field names that older versions of etcd use. Patroni, a
    // PostgreSQL failover manager, still reads them.
    let code = status.code;
    let http_code = status.http().as_u16();
    json!({"error": {
        "code": code, "grpc_code": code, "http_code": http_code, "message": status.message,
    }})
}

impl ResponseBody {
    fn respond(self, status: StatusCode) -> Response<ResponseBody> {
        let media_type = match self.format {
            Format::Grpc => "application/grpc",
            Format::Json => "application/json",
        };
        let mut response = Response::new(self);
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
        *response.status_mut() = status;
        response
    }

    /// Builds a plain HTTP response whose body is `text` instead of an etcd API message.
    pub(super) fn page(status: StatusCode, text: String) -> Response<ResponseBody> {
        let format = Format::Json;
        let ready = [text.into()].into();
        ResponseBody { format, ready, stream: None, end: None }.respond(status)
    }

    pub(super) fn one(
        format: Format,
        account: &Arc<Account>,
        bytes: Vec<u8>,
    ) -> Response<ResponseBody> {
        let end = (format == Format::Grpc).then_some(Status::SUCCESS);
        let ready = in_chunks(account, bytes);
        ResponseBody { format, ready, stream: None, end }.respond(StatusCode::OK)
    }

    pub(super) fn error(
        format: Format,
        status: &Status,
        is_stream: bool,
    ) -> Response<ResponseBody> {
        let Status { code, message } = status;
        let body = match format {
            Format::Json if is_stream => error_in_stream(status),
            Format::Json => json!({"error": message, "code": code, "message": message}),
            // gRPC reports an error in headers, with the HTTP status 200.
            Format::Grpc => {
                let empty =
                    ResponseBody { format, ready: VecDeque::new(), stream: None, end: None };
                let mut response = empty.respond(StatusCode::OK);
                response.headers_mut().extend(status.to_headers());
                return response;
            }
        };
        ResponseBody::page(status.http(), body.to_string())
    }

    /// Builds a streaming response. For JSON, this first waits for the stream's first message or
    /// error, because an immediate error must be reported in the HTTP status.
    pub(super) async fn stream(
        format: Format,
        mut queued: mpsc::Receiver<Queued>,
    ) -> Response<ResponseBody> {
        let first = if format == Format::Json { queued.recv().await } else { None };
        let ready = match first.transpose() {
            Ok(ready) => ready.unwrap_or_default(),
            Err(status) if status.code == OK => VecDeque::new(),
            Err(status) => return ResponseBody::error(format, &status, true),
        };
        let stream = (format == Format::Grpc || !ready.is_empty()).then_some(queued);
        ResponseBody { format, ready, stream, end: None }.respond(StatusCode::OK)
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(
        mut self: Pin<&mut ResponseBody>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, !>>> {
        if self.ready.is_empty()
            && let Some(stream) = &mut self.stream
        {
            match ready!(stream.poll_recv(context)).unwrap_or(Err(Status::STOPPED)) {
                Ok(chunks) => self.ready = chunks,
                Err(status) => {
                    self.stream = None;
                    self.end = Some(status);
                }
            }
        }
        if let Some(chunk) = self.ready.pop_front() {
            return Poll::Ready(Some(Ok(Frame::data(chunk))));
        }
        Poll::Ready(self.end.take().and_then(|status| match self.format {
            Format::Grpc => Some(Ok(Frame::trailers(status.to_headers()))),
            Format::Json if status.code == OK => None,
            Format::Json => Some(Ok(Frame::data(format!("{}\n", error_in_stream(&status)).into()))),
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.ready.is_empty() && self.stream.is_none() && self.end.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        if self.format == Format::Grpc || self.stream.is_some() {
            return SizeHint::default();
        }
        SizeHint::with_exact(self.ready.iter().map(|chunk| chunk.len() as u64).sum())
    }
}
