//! A minimal HTTP/1.1 client that gives tests full control over the bytes that they send.

use serde_json::Value;
use std::io::{Read, Write};

/// An HTTP response.
#[derive(Debug)]
pub struct Response {
    pub status: u16,
    /// The status line and the headers, in lower case.
    pub head: String,
    pub body: Vec<u8>,
}

impl Response {
    /// Reads a response until the server closes the connection.
    pub fn read(mut stream: impl Read) -> Response {
        let mut bytes = Vec::new();
        // A server that rejects a large body may reset the connection after its response.
        let _may_be_reset = stream.read_to_end(&mut bytes);
        let end = bytes.windows(4).position(|window| window == b"\r\n\r\n");
        let end = end.unwrap_or_else(|| {
            panic!("the response has no headers: {:?}", String::from_utf8_lossy(&bytes))
        });
        let head = String::from_utf8(bytes[..end].to_vec()).unwrap().to_ascii_lowercase();
        let status = head.split(' ').nth(1).unwrap().parse().unwrap();
        Response { status, head, body: bytes[end + 4..].to_vec() }
    }

    /// Returns the value of a header. Both `name` and the value are in lower case.
    pub fn header(&self, name: &str) -> Option<&str> {
        let start = format!("{name}: ");
        self.head.lines().find_map(|line| line.strip_prefix(start.as_str()))
    }

    #[track_caller]
    pub fn json(&self) -> Value {
        let text = String::from_utf8_lossy(&self.body);
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error}: {text}"))
    }

    /// Panics unless the response has this status.
    #[track_caller]
    pub fn expect(self, status: u16) -> Response {
        assert_eq!(self.status, status, "{}", String::from_utf8_lossy(&self.body));
        self
    }

    /// Returns the error code, and asserts that the error has a message and a hint.
    #[track_caller]
    pub fn error_code(&self) -> String {
        let error = &self.json()["error"];
        assert!(!error["message"].as_str().unwrap().is_empty());
        assert!(!error["hint"].as_str().unwrap().is_empty());
        error["code"].as_str().unwrap().to_owned()
    }
}

/// Encodes a request with `connection: close`. `target` is a method and a path, such as `GET
/// /readyz`. Each line of `headers` must end with CRLF.
pub fn encode_request(target: &str, headers: &str, body: &[u8]) -> Vec<u8> {
    let length = body.len();
    let head = format!(
        "{target} HTTP/1.1\r\nhost: x\r\nconnection: close\r\ncontent-length: {length}\r\n\
         {headers}\r\n"
    );
    [head.as_bytes(), body].concat()
}

/// Sends a request on `stream`, and reads the response.
pub fn exchange(
    mut stream: impl Read + Write,
    target: &str,
    headers: &str,
    body: &[u8],
) -> Response {
    // The server may respond before it has read the whole request.
    let _may_fail = stream.write_all(&encode_request(target, headers, body));
    Response::read(stream)
}
