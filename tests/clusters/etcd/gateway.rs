//! A client for etcd's JSON gateway, which offers the gRPC methods as HTTP POST requests.

use super::with_timeout;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::net::TcpStream;

/// A connection to the JSON gateway.
pub struct Gateway {
    sender: http1::SendRequest<Full<Bytes>>,
    /// A header to send with every request, as a name and a value.
    pub header: Option<(&'static str, String)>,
}

impl Gateway {
    pub async fn connect(address: &str) -> Gateway {
        let stream = TcpStream::connect(address).await.unwrap();
        stream.set_nodelay(true).unwrap();
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.unwrap();
        tokio::spawn(connection);
        Gateway { sender, header: None }
    }

    /// Posts a request, and returns the HTTP status and the response as a stream.
    pub async fn open(&mut self, path: &str, body: impl Into<Bytes>) -> (u16, JsonStream) {
        let mut request = hyper::Request::post(path).header("host", "localhost");
        if let Some((name, value)) = &self.header {
            request = request.header(*name, value);
        }
        self.sender.ready().await.unwrap();
        let response = self.sender.send_request(request.body(Full::new(body.into())).unwrap());
        let response = response.await.unwrap();
        (response.status().as_u16(), JsonStream { body: response.into_body(), buffer: Vec::new() })
    }

    /// Posts a request whose response is a single object. Returns the HTTP status and that object.
    pub async fn post(&mut self, path: &str, body: impl Into<Bytes>) -> (u16, Value) {
        let (status, mut objects) = self.open(path, body).await;
        let object = objects.next().await.expect("the response has a body");
        assert_eq!(objects.next().await, None);
        (status, object)
    }
}

/// A response body that consists of a sequence of JSON objects.
pub struct JsonStream {
    pub body: Incoming,
    /// Bytes that have been received but not yet parsed.
    buffer: Vec<u8>,
}

impl JsonStream {
    /// Returns the next object, or `None` at the end of the response.
    pub async fn next(&mut self) -> Option<Value> {
        loop {
            let mut values = serde_json::Deserializer::from_slice(&self.buffer).into_iter();
            if let Some(Ok(value)) = values.next() {
                self.buffer.drain(..values.byte_offset());
                return Some(value);
            }
            let frame = with_timeout(self.body.frame()).await?.unwrap();
            self.buffer.extend(frame.data_ref().into_iter().flatten());
        }
    }
}
