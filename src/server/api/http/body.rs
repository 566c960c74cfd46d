//! Reads HTTP request bodies and writes response bodies, enforcing limits on size, time and memory.

use super::framing;
use crate::api::connections::HttpPermit;
use crate::tenants::memory::{Account, RequestBuffer, STALL_MAX};
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::StatusCode;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::http::request::Parts;
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

/// How long a client may take to send a request body.
const BODY_WAIT_MAX: Duration = Duration::from_secs(30);

/// A multi-chunk or streaming response body. It is carried in the response's extensions, because
/// the `Response` type holds only a single buffer.
#[derive(Clone)]
pub(super) enum DeferredBody {
    Chunks(Vec<Bytes>),
    Stream(Arc<Mutex<Option<mpsc::Receiver<Vec<Bytes>>>>>),
}

/// Reads a request body, or returns the status and reason for rejecting it.
///
/// `grace` is how long the client may send nothing before its connection is marked as idle. The
/// server may close an idle connection in order to admit a new one.
pub(super) async fn read(
    head: &Parts,
    mut body: Incoming,
    (bytes_max, memory): (usize, &Arc<Account>),
    permit: &HttpPermit,
    grace: Duration,
) -> Result<Bytes, (StatusCode, String)> {
    let too_large =
        || (StatusCode::PAYLOAD_TOO_LARGE, format!("the body is larger than {bytes_max} bytes"));
    // Check the headers before reading the body. The first read makes hyper send "100 Continue",
    // which would invite the client to upload a body that is then rejected.
    if let Some((status, why)) = framing::refusal(&head.method, &head.headers) {
        return Err((status, why.to_owned()));
    }
    let announced = body.size_hint().exact().unwrap_or(bytes_max as u64);
    let length = usize::try_from(announced).ok().filter(|length| *length <= bytes_max);
    let mut intake = RequestBuffer::new(Some(memory), length.ok_or_else(too_large)?);

    let mut deadline = Instant::now() + BODY_WAIT_MAX;
    while !body.is_end_stream() {
        permit.set_idle_after(grace);
        let Ok(Some(frame)) = timeout_at(deadline, intake.unless_stalled(body.frame())).await
        else {
            return Err((StatusCode::REQUEST_TIMEOUT, "the body did not arrive in time".into()));
        };
        let broke = |error| (StatusCode::BAD_REQUEST, format!("cannot read the body: {error}"));
        let Some(frame) = frame.transpose().map_err(broke)? else { break };
        let Some(chunk) = frame.data_ref() else { continue };

        // `push` may have to wait for free memory. The client is not at fault for that delay, so
        // the connection is not idle meanwhile, and the delay is added to the deadline.
        permit.set_used();
        let since = Instant::now();
        let pushed = intake.push(chunk).await;
        pushed.map_err(|busy| (StatusCode::SERVICE_UNAVAILABLE, busy.message))?;
        deadline += since.elapsed();
        if intake.is_too_large() {
            return Err(too_large());
        }
    }
    Ok(match intake.finish() {
        // Replace the reservation with a charge that lasts until the bytes are dropped.
        (bytes, Some(_replaced)) => memory.hold(bytes),
        (bytes, None) => bytes.into(),
    })
}

/// A response body.
#[derive(Default)]
pub(super) struct Outgoing {
    /// The chunks to send next.
    ready: VecDeque<Bytes>,
    stream: Option<mpsc::Receiver<Vec<Bytes>>>,
    /// This connection's permit under the server's connection limit, and how long after the last
    /// chunk the connection is marked as idle.
    permit: Option<(Arc<HttpPermit>, Duration)>,
}

impl Outgoing {
    /// Creates a body of known length. The connection does not count as idle while the client keeps
    /// reading chunks.
    pub(super) fn whole(chunks: Vec<Bytes>, permit: &Arc<HttpPermit>, grace: Duration) -> Outgoing {
        let mut ready = VecDeque::from(chunks);
        ready.retain(|chunk| !chunk.is_empty());
        permit.set_idle_after(grace);
        let permit = (ready.len() > 1).then(|| (Arc::clone(permit), grace));
        Outgoing { ready, stream: None, permit }
    }

    pub(super) fn stream(messages: mpsc::Receiver<Vec<Bytes>>) -> Outgoing {
        Outgoing { stream: Some(messages), ..Outgoing::default() }
    }
}

impl Body for Outgoing {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(
        mut self: Pin<&mut Outgoing>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, !>>> {
        while self.ready.is_empty()
            && let Some(stream) = &mut self.stream
        {
            match ready!(stream.poll_recv(context)) {
                Some(chunks) => self.ready = chunks.into(),
                None => self.stream = None,
            }
        }
        let chunk = self.ready.pop_front();
        if let Some((permit, grace)) = &self.permit {
            permit.set_idle_after(if self.ready.is_empty() { *grace } else { STALL_MAX });
        }
        Poll::Ready(chunk.map(|chunk| Ok(Frame::data(chunk))))
    }

    fn is_end_stream(&self) -> bool {
        self.ready.is_empty() && self.stream.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        match self.stream {
            Some(_) => SizeHint::default(),
            None => SizeHint::with_exact(self.ready.iter().map(|chunk| chunk.len() as u64).sum()),
        }
    }
}
