//! gRPC status codes and etcd's error messages. The messages must match etcd's exactly, because
//! clients identify errors by comparing the full text.

use hyper::StatusCode;
use hyper::header::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode, utf8_percent_encode};
use std::borrow::Cow;

pub(crate) const OK: u8 = 0;
pub(crate) const UNKNOWN: u8 = 2;
pub const INVALID_ARGUMENT: u8 = 3;
pub(crate) const DEADLINE_EXCEEDED: u8 = 4;
pub const NOT_FOUND: u8 = 5;
pub const PERMISSION_DENIED: u8 = 7;
pub const RESOURCE_EXHAUSTED: u8 = 8;
pub(crate) const FAILED_PRECONDITION: u8 = 9;
pub(crate) const OUT_OF_RANGE: u8 = 11;
pub const UNIMPLEMENTED: u8 = 12;
pub const INTERNAL: u8 = 13;
pub const UNAVAILABLE: u8 = 14;
pub const UNAUTHENTICATED: u8 = 16;

/// The ASCII characters that are percent-encoded in `grpc-message`. Non-ASCII characters are always
/// encoded.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

/// The final status of a gRPC call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    pub code: u8,
    pub message: Cow<'static, str>,
}

macro_rules! errors {
    ($($name:ident $code:ident $text:literal,)*) => {
        impl Status {
            $(pub const $name: Status =
                Status::fixed($code, concat!("etcdserver: ", $text));)*
        }
    };
}

errors! {
    EMPTY_KEY INVALID_ARGUMENT "key is not provided",
    NO_KEY INVALID_ARGUMENT "key not found",
    VALUE_PROVIDED INVALID_ARGUMENT "value is provided",
    LEASE_PROVIDED INVALID_ARGUMENT "lease is provided",
    DUPLICATE_KEY INVALID_ARGUMENT "duplicate key given in txn request",
    TOO_MANY_OPERATIONS INVALID_ARGUMENT "too many operations in txn request",
    TOO_LARGE INVALID_ARGUMENT "request is too large",
    INVALID_SORT INVALID_ARGUMENT "invalid sort option",
    NO_USER INVALID_ARGUMENT "user name is empty",
    WRONG_PASSWORD INVALID_ARGUMENT "authentication failed, invalid user ID or password",
    OLD_LOGIN INVALID_ARGUMENT "revision of auth store is old",
    NO_LEASE NOT_FOUND "requested lease not found",
    DENIED PERMISSION_DENIED "permission denied",
    NO_SPACE RESOURCE_EXHAUSTED "mvcc: database space exceeded",
    TOO_MANY_REQUESTS RESOURCE_EXHAUSTED "too many requests",
    LEASE_EXISTS FAILED_PRECONDITION "lease already exists",
    NO_AUTHENTICATION FAILED_PRECONDITION "authentication is not enabled",
    BAD_TRANSFEREE FAILED_PRECONDITION "bad leader transferee",
    COMPACTED OUT_OF_RANGE "mvcc: required revision has been compacted",
    FUTURE_REVISION OUT_OF_RANGE "mvcc: required revision is a future revision",
    TTL_TOO_LARGE OUT_OF_RANGE "too large lease TTL",
    NO_LEADER UNAVAILABLE "no leader",
    TIMED_OUT UNAVAILABLE "request timed out",
    INVALID_TOKEN UNAUTHENTICATED "invalid auth token",
}

impl Status {
    pub(crate) const SUCCESS: Status = Status::fixed(OK, "");

    pub(crate) const CANCELLED: Status = Status::fixed(1, "context canceled");

    /// The status for closing a stream that the client should reopen.
    ///
    /// etcd's Go client reopens a stream that ends with the code `INTERNAL` or `UNAVAILABLE`,
    /// unless the message is that of `NO_LEADER`. On that message, the client closes all its
    /// watches. This status therefore has the same code as `NO_LEADER`, but a different message.
    pub const NOT_SERVED: Status =
        Status::fixed(UNAVAILABLE, "paxos: the cluster is not serving requests");

    /// The status for a call that is cut off because the sidecar closes its connection.
    ///
    /// This must not be etcd's "server stopped". The Go client turns the messages that it knows
    /// into errors without a gRPC code. If a login or a single lease renewal fails with such an
    /// error, the client gives up the watch or the renewal.
    pub const STOPPED: Status =
        Status::fixed(UNAVAILABLE, "paxos: the sidecar is closing this connection");

    pub(crate) const fn fixed(code: u8, message: &'static str) -> Status {
        Status { code, message: Cow::Borrowed(message) }
    }

    pub fn new(code: u8, message: String) -> Status {
        Status { code, message: message.into() }
    }

    /// Returns the corresponding HTTP status for the JSON gateway.
    pub fn http(&self) -> StatusCode {
        match self.code {
            OK => StatusCode::OK,
            INVALID_ARGUMENT | FAILED_PRECONDITION | OUT_OF_RANGE => StatusCode::BAD_REQUEST,
            DEADLINE_EXCEEDED => StatusCode::REQUEST_TIMEOUT,
            NOT_FOUND => StatusCode::NOT_FOUND,
            PERMISSION_DENIED => StatusCode::FORBIDDEN,
            RESOURCE_EXHAUSTED => StatusCode::TOO_MANY_REQUESTS,
            UNIMPLEMENTED => StatusCode::NOT_IMPLEMENTED,
            UNAVAILABLE => StatusCode::SERVICE_UNAVAILABLE,
            UNAUTHENTICATED => StatusCode::UNAUTHORIZED,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        }
    }

    /// Encodes the status as gRPC trailers.
    pub(crate) fn to_headers(&self) -> HeaderMap {
        let mut headers = HeaderMap::with_capacity(2);
        let code = match self.code {
            OK => const { HeaderValue::from_static("0") },
            code => u16::from(code).into(),
        };
        headers.insert(const { HeaderName::from_static("grpc-status") }, code);
        if !self.message.is_empty() {
            let escaped = utf8_percent_encode(&self.message, ESCAPED).to_string();
            let value = HeaderValue::try_from(escaped).expect("invalid bytes are escaped");
            headers.insert("grpc-message", value);
        }
        headers
    }

    /// Decodes the status from gRPC headers or trailers. Returns `None` if they contain no status.
    pub(crate) fn of_headers(headers: &HeaderMap) -> Option<Status> {
        let code = headers.get("grpc-status")?.to_str().ok()?.parse().unwrap_or(UNKNOWN);
        let message = headers.get("grpc-message").map(HeaderValue::as_bytes).unwrap_or_default();
        Some(Status::new(code, percent_decode(message).decode_utf8_lossy().into_owned()))
    }
}
