//! Rejects partial or compressed HTTP request bodies. The server neither reassembles nor
//! decompresses a body. Without this check, it would silently store the fragment or the compressed
//! bytes as the key's value.

use hyper::header::{CONTENT_ENCODING, CONTENT_RANGE, HeaderName, TRANSFER_ENCODING};
use hyper::{HeaderMap, Method, StatusCode};

/// Returns an error status and message if the headers declare a partial or encoded body.
pub(crate) fn refusal(method: &Method, headers: &HeaderMap) -> Option<(StatusCode, &'static str)> {
    let mut transfer = codings(headers, TRANSFER_ENCODING);
    // hyper has already checked that the last transfer coding is `chunked` (RFC 9112, 6.1), and
    // decodes only that coding. If there is a second one, as in `gzip, chunked`, the body is still
    // encoded.
    if transfer.nth(1).is_some() {
        return Some((StatusCode::NOT_IMPLEMENTED, "only chunked Transfer-Encoding is supported"));
    }
    if ![Method::PUT, Method::POST].contains(method) {
        return None;
    }
    // For the status codes, see RFC 9110, 14.5 (partial PUT) and 15.5.16 (unsupported media type).
    if headers.contains_key(CONTENT_RANGE) {
        return Some((StatusCode::BAD_REQUEST, "Content-Range is not supported"));
    }
    let mut content = codings(headers, CONTENT_ENCODING);
    content.any(|coding| !coding.eq_ignore_ascii_case(b"identity")).then_some((
        StatusCode::UNSUPPORTED_MEDIA_TYPE,
        "Content-Encoding is not supported: request bodies are never decompressed",
    ))
}

/// Returns the comma-separated items of all headers called `name`.
fn codings(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &[u8]> {
    let lines = headers.get_all(name).into_iter();
    let codings = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    codings.map(<[u8]>::trim_ascii).filter(|coding| !coding.is_empty())
}
