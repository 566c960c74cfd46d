//! Tests each listener of a sidecar against the HTTP behaviour of real clients and load balancers.

use super::{Response, Sidecar, one_node, request};
use crate::permit;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::os::unix::net::UnixStream;
use support::{Cluster, WAIT_TIMEOUT, free_port, poll_until};

const TOKEN: &str = "authorization: Bearer token\r\n";

/// A sidecar with ports for its API, its health pages and etcd's API.
struct Ports {
    sidecar: Sidecar,
    api: u16,
    health: u16,
    etcd: u16,
}

impl Ports {
    fn open(cluster: &Cluster, connections_max: usize) -> Ports {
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
        poll_until("it is ready", || (sidecar.ask("GET /readyz").status == 200).then_some(()));
        Ports { sidecar, api, health, etcd }
    }
}

fn connect(port: u16) -> TcpStream {
    let stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    stream
}

fn sent(port: u16, bytes: &[u8]) -> TcpStream {
    let mut stream = connect(port);
    stream.write_all(bytes).unwrap();
    stream
}

/// Sends the bytes and then closes the sending side, as `nc -N` does.
fn half_closed(port: u16, bytes: &[u8]) -> TcpStream {
    let stream = sent(port, bytes);
    stream.shutdown(Shutdown::Write).unwrap();
    stream
}

fn skip_head(stream: impl Read) -> impl BufRead {
    let mut reader = BufReader::new(stream);
    let mut head = reader.by_ref().lines().map(Result::unwrap).take_while(|line| !line.is_empty());
    assert!(head.next().unwrap().contains(" 200 "));
    assert_eq!(head.filter(|line| line == "x-accel-buffering: no").count(), 1);
    reader
}

#[test]
fn a_client_that_closes_its_sending_side_gets_its_answer() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let Ports { sidecar, api, health, etcd } = &Ports::open(&cluster, 256);
    let pipelined = format!("PUT /v1/kv/k HTTP/1.1\r\n{TOKEN}content-length: 1\r\n\r\nv").repeat(2);
    for _ in 0..10 {
        let mut answers = String::new();
        half_closed(*api, pipelined.as_bytes()).read_to_string(&mut answers).unwrap();
        assert_eq!(answers.matches("HTTP/1.1 200 OK").count(), 2, "{answers}");
        let put = request("POST /v3/kv/put", "", br#"{"key":"YQ=="}"#);
        Response::read(half_closed(*etcd, &put)).expect(200);
        Response::read(half_closed(*health, b"GET /readyz HTTP/1.0\r\n\r\n")).expect(200);
        let mut local = sidecar.send("GET /v1/kv/k", "", b"");
        local.shutdown(Shutdown::Write).unwrap();
        assert_eq!(Response::read(&mut local).body, b"v");
    }
    // An idle watch receives padding bytes, which must not corrupt the stream.
    let mut watches = ["1.1", "1.0"].map(|version| {
        let watch = format!("GET /v1/watch/w?limit=1 HTTP/{version}\r\n{TOKEN}\r\n");
        skip_head(half_closed(*api, watch.as_bytes()))
    });
    assert_eq!(watches.each_mut().map(|watch| watch.fill_buf().unwrap()[0]), *b"0 ");
    sidecar.ask_with("PUT /v1/kv/w", "", b"new").expect(200);
    let [chunked, plain] = watches.map(|watch| std::io::read_to_string(watch).unwrap());
    let (size, rest) = chunked.split_once("\r\n").unwrap();
    assert_eq!(&rest[..usize::from_str_radix(size, 16).unwrap()], plain.trim_start());
    assert_eq!(serde_json::from_str::<serde_json::Value>(&plain).unwrap()["value"], "new");
}

#[test]
fn a_wait_for_a_lock_outlasts_a_half_close_and_ends_with_its_client() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let Ports { sidecar, api, .. } = &Ports::open(&cluster, 256);
    let [holder, waiter] = [(); 2].map(|()| {
        let lease = sidecar.ask("POST /v1/lease?ttl=1h").expect(200).json()["lease"].clone();
        lease.as_str().unwrap().to_owned()
    });
    let queued = |count: u64| {
        let found = || sidecar.ask("GET /v1/kv?prefix=m/&count").json()["count"] == count;
        poll_until(&format!("{count} are in the queue"), || found().then_some(()));
    };
    sidecar.ask(&format!("POST /v1/lock/m?lease={holder}")).expect(200);
    let target = format!("POST /v1/lock/m?lease={waiter}");
    let waiting = request(&target, TOKEN, b"");
    let clients: [&dyn Fn() -> Box<dyn Read>; 3] = [
        &|| Box::new(sidecar.send(&target, "", b"")),
        &|| Box::new(sent(*api, &[&waiting[..], b"\r\n"].concat())),
        &|| {
            let mut stream = half_closed(*api, &waiting);
            stream.read_exact(&mut [0]).unwrap();
            Box::new(stream)
        },
    ];
    for client in clients {
        let client = client();
        queued(2);
        drop(client);
        queued(1);
    }
    let mut patient = BufReader::new(half_closed(*api, &waiting));
    patient.fill_buf().unwrap();
    sidecar.ask(&format!("DELETE /v1/lease/{holder}")).expect(200);
    let granted = Response::read(patient).expect(200);
    assert!(granted.head.starts_with("http/1.1 200") && granted.json()["token"].is_u64());
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of the HTTP API"]
fn watches_of_clients_that_are_gone_make_room_and_a_burst_is_answered() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let Ports { sidecar, api, etcd, .. } = &Ports::open(&cluster, 2);
    let create = br#"{"create_request":{"key":"dw=="}}"#;
    let value = r#"{"key":"YQ=="}"#;
    for (port, watch, write) in [
        (*api, request("GET /v1/watch/w", TOKEN, b""), "PUT /v1/kv/k"),
        (*etcd, request("POST /v3/watch", "", create), "POST /v3/kv/put"),
    ] {
        for _ in 0..4 {
            skip_head(sent(port, &watch));
        }
        // All clients connect before any sends a request, and all use keep-alive.
        let mut burst: Vec<TcpStream> = (0..20).map(|_| connect(port)).collect();
        let length = value.len();
        let write = format!("{write} HTTP/1.1\r\n{TOKEN}content-length: {length}\r\n\r\n{value}");
        burst.iter_mut().for_each(|stream| stream.write_all(write.as_bytes()).unwrap());
        for stream in &burst {
            let status = BufReader::new(stream).lines().next().unwrap().unwrap();
            assert_eq!(status, "HTTP/1.1 200 OK");
        }
    }
    for _ in 0..4 {
        skip_head(sidecar.send("GET /v1/watch/w", "", b""));
    }
}

#[test]
fn a_body_that_is_not_the_whole_value_is_refused_and_its_client_reads_why() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let Ports { sidecar, api, health, etcd } = &Ports::open(&cluster, 256);
    sidecar.ask_with("PUT /v1/kv/k", "content-encoding: Identity\r\n", b"whole").expect(200);
    for (port, target) in [(*api, "PUT /v1/kv/k"), (*etcd, "POST /v3/kv/put")] {
        for (headers, status) in [
            ("content-range: bytes 6-7/8\r\ntransfer-encoding: chunked", 400),
            ("content-encoding: identity, gzip\r\ntransfer-encoding: chunked", 415),
            ("transfer-encoding: gzip, chunked", 501),
            ("transfer-encoding: gzip\r\ntransfer-encoding: chunked", 501),
            ("transfer-encoding: gzip", 400),
        ] {
            let text =
                format!("{target} HTTP/1.1\r\n{TOKEN}{headers}\r\n\r\n2\r\n{{}}\r\n0\r\n\r\n");
            Response::read(half_closed(port, text.as_bytes())).expect(status);
        }
    }
    let large = vec![b' '; 20 << 20];
    for (port, target, status) in
        [(*api, "PUT /v1/kv/k", 413), (*health, "GET /livez", 413), (*etcd, "POST /v3/kv/put", 429)]
    {
        let whole = request(target, &format!("{TOKEN}expect: 100-continue\r\n"), &large);
        Response::read(sent(port, &whole[..whole.len() - large.len()])).expect(status);
        // These clients send everything before they read.
        Response::read(sent(port, &request(target, TOKEN, &large))).expect(status);
        let head = format!("{target} HTTP/1.1\r\n{TOKEN}transfer-encoding: chunked\r\n\r\n");
        let chunked = [format!("{head}{:x}\r\n", large.len()).as_bytes(), &large].concat();
        Response::read(sent(port, &chunked)).expect(status);
    }
    assert_eq!(sidecar.ask("GET /v1/kv/k").body, b"whole");
}

#[test]
fn conditions_hold_in_all_their_forms() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Sidecar::start(&cluster, &[]);
    // NOW stands for the key's ETag.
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
        let written = sidecar.ask_with("PUT /v1/kv/k", "", b"old").expect(200);
        let headers = headers.replace("NOW", written.header("etag").unwrap()) + "\r\n";
        for (key, status) in [("k", if_present), ("none", if_absent)] {
            let read = || sidecar.ask(&format!("GET /v1/kv/{key}"));
            let before = read().body;
            let answer = sidecar.ask_with(&format!("{method} /v1/kv/{key}"), &headers, b"new");
            assert_eq!(answer.status, status, "{method} {key} {headers}");
            let after = read();
            match (method, status) {
                ("PUT", 200) => assert_eq!(after.header("etag"), answer.header("etag")),
                ("DELETE", 200) => assert_eq!(after.status, 404),
                _ => assert_eq!(after.body, before),
            }
            if (key, status) == ("k", 412) && method != "HEAD" {
                assert_eq!(answer.json()["error"]["revision"], written.json()["revision"]);
            }
        }
        sidecar.ask("DELETE /v1/kv/none");
    }
    let tag = sidecar.ask("GET /v1/kv/k").header("etag").unwrap().to_owned();
    let racing = (0..16).map(|id| format!("if-match: \"999\", {tag}\r\nidempotency-key: {id}\r\n"));
    let racing: Vec<String> = racing.collect();
    let race = || {
        let send = |headers: &String| sidecar.send("PUT /v1/kv/k", headers, b"won");
        let streams: Vec<UnixStream> = racing.iter().map(send).collect();
        streams.into_iter().map(|stream| Response::read(stream).status).collect::<Vec<_>>()
    };
    let statuses = race();
    assert_eq!(statuses.iter().filter(|status| **status != 412).collect::<Vec<_>>(), [&200]);
    assert_eq!(race(), statuses, "a repeated request has its first outcome");
    sidecar.ask_with("DELETE /v1/kv?prefix=k", "if-match: \"1\"\r\n", b"").expect(412);
    assert_eq!(sidecar.ask("GET /v1/kv/k").body, b"won");
}

#[test]
fn values_and_health_pages_are_found_in_the_usual_ways() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let Ports { sidecar, api, health, etcd } = &Ports::open(&cluster, 256);
    sidecar.ask_with("PUT /v1/kv/k", "", b"v").expect(200);
    let axios = "accept: application/json, text/plain, */*\r\n";
    for (query, accept, is_raw) in [
        ("", axios, false),
        ("?raw", axios, true),
        ("?raw=True", axios, true),
        ("?raw=0", axios, false),
        ("", "accept: application/json;q=0\r\n", true),
    ] {
        let read = sidecar.ask_with(&format!("GET /v1/kv/k{query}"), accept, b"").expect(200);
        assert_eq!((read.body == b"v", read.header("vary")), (is_raw, Some("accept")), "{query}");
    }
    for port in [*api, *health, *etcd] {
        for line in [
            "OPTIONS /readyz HTTP/1.0",
            "OPTIONS * HTTP/1.0",
            "HEAD /health HTTP/1.0",
            "GET /health?serializable=true HTTP/1.0",
            "GET /healthz?from=balancer&%zz HTTP/1.0",
            "GET http://example.test:80/livez?verbose=off HTTP/1.1\r\nconnection: close",
        ] {
            let answer = Response::read(sent(port, format!("{line}\r\n\r\n").as_bytes()));
            assert_eq!(answer.status, 200, "{line}");
        }
    }
}
