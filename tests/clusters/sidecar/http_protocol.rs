//! Tests each listener of a sidecar against the HTTP behaviour of real clients and load balancers:
//! half-closed connections, unusual bodies, conditional requests and health probes.

use super::http_client::encode_request;
use super::{Response, Sidecar};
use crate::coordination::one_node;
use crate::permit;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::os::unix::net::UnixStream;
use support::{Cluster, WAIT_TIMEOUT, despite_signals, free_port, poll_until};

const AUTH_HEADER: &str = "authorization: Bearer token\r\n";

/// A connection limit that the tests do not reach.
const MANY_CONNECTIONS: usize = 256;

/// A sidecar with TCP ports for its own API, its health probes and etcd's API.
struct SidecarPorts {
    sidecar: Sidecar,
    api: u16,
    health: u16,
    etcd: u16,
}

impl SidecarPorts {
    fn start(cluster: &Cluster, connections_max: usize) -> SidecarPorts {
        let [api, health, etcd] = [(); 3].map(|()| free_port());
        std::fs::write(cluster.path("token"), "token").unwrap();
        let flags = [
            format!("--api-listen=127.0.0.1:{api}"),
            format!("--http=127.0.0.1:{health}"),
            format!("--etcd-listen=127.0.0.1:{etcd}"),
            format!("--token-file={}", cluster.path("token").display()),
            format!("--connections-max={connections_max}"),
            "--etcd-auth=none".to_owned(),
        ];
        let sidecar = Sidecar::start(cluster, &flags.each_ref().map(String::as_str));
        poll_until("the sidecar is ready", || {
            (sidecar.request("GET /readyz").status == 200).then_some(())
        });
        SidecarPorts { sidecar, api, health, etcd }
    }
}

fn connect(port: u16) -> TcpStream {
    let stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    stream
}

fn connect_and_send(port: u16, bytes: &[u8]) -> TcpStream {
    let mut stream = connect(port);
    stream.write_all(bytes).unwrap();
    stream
}

/// Sends the bytes and then closes the sending side, as `nc -N` does.
fn send_and_half_close(port: u16, bytes: &[u8]) -> TcpStream {
    let stream = connect_and_send(port, bytes);
    stream.shutdown(Shutdown::Write).unwrap();
    stream
}

/// Reads the headers of a streaming response, and returns a reader for its body. The response must
/// be successful, and must tell nginx not to buffer it.
fn read_stream_headers(stream: impl Read) -> impl BufRead {
    let mut reader = BufReader::new(stream);
    let mut head = reader.by_ref().lines().map(Result::unwrap).take_while(|line| !line.is_empty());
    assert!(head.next().unwrap().contains(" 200 "));
    assert_eq!(head.filter(|line| line == "x-accel-buffering: no").count(), 1);
    reader
}

#[test]
fn a_client_that_closes_its_sending_side_gets_its_response() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let SidecarPorts { sidecar, api, health, etcd } =
        &SidecarPorts::start(&cluster, MANY_CONNECTIONS);
    let pipelined =
        format!("PUT /v1/kv/k HTTP/1.1\r\n{AUTH_HEADER}content-length: 1\r\n\r\nv").repeat(2);
    for _ in 0..10 {
        let mut responses = String::new();
        send_and_half_close(*api, pipelined.as_bytes()).read_to_string(&mut responses).unwrap();
        assert_eq!(responses.matches("HTTP/1.1 200 OK").count(), 2, "{responses}");
        let put = encode_request("POST /v3/kv/put", "", br#"{"key":"YQ=="}"#);
        Response::read(send_and_half_close(*etcd, &put)).expect(200);
        Response::read(send_and_half_close(*health, b"GET /readyz HTTP/1.0\r\n\r\n")).expect(200);
        let mut local = sidecar.send("GET /v1/kv/k", "", b"");
        local.shutdown(Shutdown::Write).unwrap();
        assert_eq!(Response::read(&mut local).body, b"v");
    }
    // An idle watch receives filler bytes, with which the sidecar checks whether the client is
    // still there. They must not corrupt the stream: HTTP/1.1 gets leading zeros of the next chunk
    // size, and HTTP/1.0 gets spaces before the JSON.
    let mut watches = ["1.1", "1.0"].map(|version| {
        let watch = format!("GET /v1/watch/w?limit=1 HTTP/{version}\r\n{AUTH_HEADER}\r\n");
        read_stream_headers(send_and_half_close(*api, watch.as_bytes()))
    });
    let first_bytes = watches.each_mut().map(|it| despite_signals(|| Ok(it.fill_buf()?[0])));
    assert_eq!(first_bytes.map(Result::unwrap), *b"0 ");
    sidecar.request_with("PUT /v1/kv/w", "", b"new").expect(200);
    let [chunked, plain] = watches.map(|watch| std::io::read_to_string(watch).unwrap());
    let (size, rest) = chunked.split_once("\r\n").unwrap();
    assert_eq!(&rest[..usize::from_str_radix(size, 16).unwrap()], plain.trim_start());
    assert_eq!(serde_json::from_str::<serde_json::Value>(&plain).unwrap()["value"], "new");
}

#[test]
fn a_lock_waiter_survives_a_half_close_and_leaves_the_queue_when_it_disconnects() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let SidecarPorts { sidecar, api, .. } = &SidecarPorts::start(&cluster, MANY_CONNECTIONS);
    let [holder, waiter] = [(); 2].map(|()| sidecar.grant_lease());
    let wait_for_queue_length = |count: u64| {
        let has_length = || sidecar.request("GET /v1/kv?prefix=m/&count").json()["count"] == count;
        poll_until(&format!("the lock's queue has {count} entries"), || has_length().then_some(()));
    };
    sidecar.request(&format!("POST /v1/lock/m?lease={holder}")).expect(200);
    let target = format!("POST /v1/lock/m?lease={waiter}");
    let waiting = encode_request(&target, AUTH_HEADER, b"");
    // Three waiters disconnect in turn: one on the Unix socket, one that sent a stray line after
    // its request, and one that had half-closed and read a byte of the response.
    let clients: [&dyn Fn() -> Box<dyn Read>; 3] = [
        &|| Box::new(sidecar.send(&target, "", b"")),
        &|| Box::new(connect_and_send(*api, &[&waiting[..], b"\r\n"].concat())),
        &|| {
            let mut stream = send_and_half_close(*api, &waiting);
            stream.read_exact(&mut [0]).unwrap();
            Box::new(stream)
        },
    ];
    for client in clients {
        let client = client();
        wait_for_queue_length(2);
        drop(client);
        wait_for_queue_length(1);
    }
    // A waiter that only half-closes stays in the queue, and gets the lock.
    let mut waiting_client = BufReader::new(send_and_half_close(*api, &waiting));
    despite_signals(|| waiting_client.fill_buf().map(drop)).unwrap();
    sidecar.request(&format!("DELETE /v1/lease/{holder}")).expect(200);
    let granted = Response::read(waiting_client).expect(200);
    assert!(granted.head.starts_with("http/1.1 200") && granted.json()["token"].is_u64());
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of the HTTP API"]
fn abandoned_watches_free_their_connections_and_a_burst_of_clients_is_served() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let SidecarPorts { sidecar, api, etcd, .. } = &SidecarPorts::start(&cluster, 2);
    let watch_body = br#"{"create_request":{"key":"dw=="}}"#;
    let value = r#"{"key":"YQ=="}"#;
    for (port, watch, write) in [
        (*api, encode_request("GET /v1/watch/w", AUTH_HEADER, b""), "PUT /v1/kv/k"),
        (*etcd, encode_request("POST /v3/watch", "", watch_body), "POST /v3/kv/put"),
    ] {
        // Open and drop more watches than the limit of two connections.
        for _ in 0..4 {
            read_stream_headers(connect_and_send(port, &watch));
        }
        // All clients connect before any sends a request, and all use keep-alive.
        let mut burst: Vec<TcpStream> = (0..20).map(|_| connect(port)).collect();
        let length = value.len();
        let write =
            format!("{write} HTTP/1.1\r\n{AUTH_HEADER}content-length: {length}\r\n\r\n{value}");
        burst.iter_mut().for_each(|stream| stream.write_all(write.as_bytes()).unwrap());
        for stream in &burst {
            let status = BufReader::new(stream).lines().next().unwrap().unwrap();
            assert_eq!(status, "HTTP/1.1 200 OK");
        }
    }
    for _ in 0..4 {
        read_stream_headers(sidecar.send("GET /v1/watch/w", "", b""));
    }
}

#[test]
fn partial_encoded_and_oversized_bodies_are_refused_with_a_readable_response() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let SidecarPorts { sidecar, api, health, etcd } =
        &SidecarPorts::start(&cluster, MANY_CONNECTIONS);
    sidecar.request_with("PUT /v1/kv/k", "content-encoding: Identity\r\n", b"whole").expect(200);
    // The sidecar would store these bodies incorrectly, because they are partial or compressed.
    for (port, target) in [(*api, "PUT /v1/kv/k"), (*etcd, "POST /v3/kv/put")] {
        for (headers, status) in [
            ("content-range: bytes 6-7/8\r\ntransfer-encoding: chunked", 400),
            ("content-encoding: identity, gzip\r\ntransfer-encoding: chunked", 415),
            ("transfer-encoding: gzip, chunked", 501),
            ("transfer-encoding: gzip\r\ntransfer-encoding: chunked", 501),
            ("transfer-encoding: gzip", 400),
        ] {
            let text = format!(
                "{target} HTTP/1.1\r\n{AUTH_HEADER}{headers}\r\n\r\n2\r\n{{}}\r\n0\r\n\r\n"
            );
            Response::read(send_and_half_close(port, text.as_bytes())).expect(status);
        }
    }
    let large = vec![b' '; 20 << 20];
    for (port, target, status) in
        [(*api, "PUT /v1/kv/k", 413), (*health, "GET /livez", 413), (*etcd, "POST /v3/kv/put", 429)]
    {
        // With `expect: 100-continue`, the error arrives before the body is sent.
        let full_request =
            encode_request(target, &format!("{AUTH_HEADER}expect: 100-continue\r\n"), &large);
        Response::read(connect_and_send(port, &full_request[..full_request.len() - large.len()]))
            .expect(status);
        // These clients send everything before they read.
        Response::read(connect_and_send(port, &encode_request(target, AUTH_HEADER, &large)))
            .expect(status);
        let head = format!("{target} HTTP/1.1\r\n{AUTH_HEADER}transfer-encoding: chunked\r\n\r\n");
        let chunked = [format!("{head}{:x}\r\n", large.len()).as_bytes(), &large].concat();
        Response::read(connect_and_send(port, &chunked)).expect(status);
    }
    assert_eq!(sidecar.request("GET /v1/kv/k").body, b"whole");
}

#[test]
fn every_form_of_if_match_and_if_none_match_is_honoured() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Sidecar::start(&cluster, &[]);
    check_conditional_requests(&sidecar);
    check_one_of_concurrent_updates_wins(&sidecar);
}

fn check_conditional_requests(sidecar: &Sidecar) {
    // Each case has the expected status if the key exists, and if it does not. NOW stands for the
    // key's current ETag.
    for (method, headers, if_present, if_absent) in [
        ("PUT", "if-match: *", 200, 412),
        ("PUT", "if-match: \"999\", NOW", 200, 412),
        ("PUT", "if-match: \"998\"\r\nif-match: NOW", 200, 412),
        ("PUT", "if-match: \"998\", \"999\"", 412, 412),
        ("PUT", "if-match: W/NOW", 412, 412),
        ("PUT", "if-match: \"other\"", 412, 412),
        ("PUT", "if-match: 7", 400, 400),
        ("PUT", "if-none-match: *", 412, 200),
        ("PUT", "if-none-match: \"999\", W/NOW", 412, 200),
        ("PUT", "if-none-match: \"999\"", 200, 200),
        ("PUT", "if-match: *\r\nif-none-match: NOW", 412, 412),
        ("DELETE", "if-match: *", 200, 412),
        ("DELETE", "if-match: \"998\", \"999\"", 412, 412),
        ("DELETE", "if-none-match: \"999\"", 200, 404),
        ("GET", "if-match: *", 200, 404),
        ("GET", "if-match: \"999\", NOW", 200, 404),
        ("GET", "if-match: W/NOW", 412, 404),
        ("HEAD", "if-match: \"999\"\r\nif-none-match: NOW", 412, 404),
        ("GET", "if-none-match: \"999\"\r\nif-none-match: W/NOW", 304, 404),
        ("HEAD", "if-none-match: *", 304, 404),
        ("GET", "if-none-match: \"999\"", 200, 404),
    ] {
        let written = sidecar.request_with("PUT /v1/kv/k", "", b"old").expect(200);
        let headers = headers.replace("NOW", written.header("etag").unwrap()) + "\r\n";
        for (key, status) in [("k", if_present), ("none", if_absent)] {
            let read = || sidecar.request(&format!("GET /v1/kv/{key}"));
            let before = read().body;
            let response =
                sidecar.request_with(&format!("{method} /v1/kv/{key}"), &headers, b"new");
            assert_eq!(response.status, status, "{method} {key} {headers}");
            let after = read();
            match (method, status) {
                ("PUT", 200) => assert_eq!(after.header("etag"), response.header("etag")),
                ("DELETE", 200) => assert_eq!(after.status, 404),
                _ => assert_eq!(after.body, before),
            }
            if (key, status) == ("k", 412) && method != "HEAD" {
                assert_eq!(response.json()["error"]["revision"], written.json()["revision"]);
            }
        }
        sidecar.request("DELETE /v1/kv/none");
    }
}

fn check_one_of_concurrent_updates_wins(sidecar: &Sidecar) {
    let tag = sidecar.request("GET /v1/kv/k").header("etag").unwrap().to_owned();
    let racing = (0..16).map(|id| format!("if-match: \"999\", {tag}\r\nidempotency-key: {id}\r\n"));
    let racing: Vec<String> = racing.collect();
    let race = || {
        let send = |headers: &String| sidecar.send("PUT /v1/kv/k", headers, b"won");
        let streams: Vec<UnixStream> = racing.iter().map(send).collect();
        streams.into_iter().map(|stream| Response::read(stream).status).collect::<Vec<_>>()
    };
    let statuses = race();
    assert_eq!(statuses.iter().filter(|status| **status != 412).collect::<Vec<_>>(), [&200]);
    assert_eq!(race(), statuses, "a repeated request gets its original result");
    // A condition also guards the deletion of a prefix.
    sidecar.request_with("DELETE /v1/kv?prefix=k", "if-match: \"1\"\r\n", b"").expect(412);
    assert_eq!(sidecar.request("GET /v1/kv/k").body, b"won");
}

#[test]
fn content_negotiation_and_health_probes_work_for_common_clients() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let SidecarPorts { sidecar, api, health, etcd } =
        &SidecarPorts::start(&cluster, MANY_CONNECTIONS);
    sidecar.request_with("PUT /v1/kv/k", "", b"v").expect(200);
    check_raw_or_json_response(sidecar);
    for port in [*api, *health, *etcd] {
        check_health_probes(port);
    }
}

fn check_raw_or_json_response(sidecar: &Sidecar) {
    // This is the default header of the JavaScript library axios.
    let axios = "accept: application/json, text/plain, */*\r\n";
    for (query, accept, is_raw) in [
        ("", axios, false),
        ("?raw", axios, true),
        ("?raw=True", axios, true),
        ("?raw=0", axios, false),
        ("", "accept: application/json;q=0\r\n", true),
    ] {
        let read = sidecar.request_with(&format!("GET /v1/kv/k{query}"), accept, b"").expect(200);
        assert_eq!((read.body == b"v", read.header("vary")), (is_raw, Some("accept")), "{query}");
    }
}

/// Sends the request lines with which load balancers probe a server.
fn check_health_probes(port: u16) {
    for line in [
        "OPTIONS /readyz HTTP/1.0",
        "OPTIONS * HTTP/1.0",
        "HEAD /health HTTP/1.0",
        "GET /health?serializable=true HTTP/1.0",
        "GET /healthz?from=balancer&%zz HTTP/1.0",
        "GET http://example.test:80/livez?verbose=off HTTP/1.1\r\nconnection: close",
    ] {
        let response = Response::read(connect_and_send(port, format!("{line}\r\n\r\n").as_bytes()));
        assert_eq!(response.status, 200, "{line}");
    }
}
