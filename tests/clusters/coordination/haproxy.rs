//! Runs the HAProxy recipe of `docs/use/coordination.md` through a rolling restart of the services.

use super::recipes::blocks;
use super::{Running, one_node, sh, until_count};
use crate::permit;
use rustix::process::Signal;
use std::fs;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use support::skip::skip;
use support::{Cluster, WAIT_TIMEOUT, free_port, poll_until};

/// The number of requests that are sent each time the test polls a condition.
const BURST: usize = 10;

/// The `paxos watch` process. Dropping this value stops it and the HAProxy that it started.
struct Balancer<'a>(&'a Cluster, Running);

impl Drop for Balancer<'_> {
    fn drop(&mut self) {
        self.1.signal(Signal::TERM);
        let _status = self.1.process.0.wait();
        sh(self.0, "kill $(cat haproxy.pid)");
    }
}

/// Sends a request, and returns the name of the instance that served it.
fn request(port: u16) -> io::Result<String> {
    let (mut stream, mut response) = (TcpStream::connect(("127.0.0.1", port))?, String::new());
    stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    stream.read_to_string(&mut response)?;
    match response.split_once("\r\n\r\n") {
        Some((head, name)) if head.contains(" 200 ") => Ok(name.to_owned()),
        _ => Err(io::Error::other(response)),
    }
}

/// Sends requests, all of which must succeed, until `is_done` accepts the name in a response.
fn send_until(port: u16, what: &str, is_done: impl Fn(&str) -> bool) {
    poll_until(what, || (0..BURST).find(|_| is_done(&request(port).expect(what))));
}

#[test]
fn no_request_fails_during_a_rolling_restart() {
    let _permit = permit::ordinary();
    let cluster = &one_node();
    if sh(cluster, "haproxy -v && jq -V && curl -V && pgrep -V && python3 -V").code() != 0 {
        return skip("it needs haproxy, jq, curl, pgrep and python3");
    }
    let [register, config, reload, watch] = blocks("Load balancing with HAProxy");
    let (front, ports) = (free_port(), [(); 3].map(|()| free_port()));
    assert!(config.contains("bind :8080") && register.contains("//10.0.0.1:8000"));
    let config = config.replace(":8080", &format!("127.0.0.1:{front}"));
    fs::write(cluster.path("haproxy.cfg"), config).unwrap();
    fs::write(cluster.path("serve.py"), include_str!("draining_server.py")).unwrap();
    sh(cluster, reload).expect(0);
    let start = |port: u16, name: &str| {
        let line = register
            .replace("host1", &format!("host{port}"))
            .replace("10.0.0.1:8000", &format!("127.0.0.1:{port}"))
            .replace(
                "-- ./serve",
                &format!("--check-every 300ms -- python3 serve.py {port} {name}"),
            );
        Running::sh(cluster, &format!("env no_proxy=127.0.0.1 {line}"))
    };

    // A value that is not an address must not break the configuration.
    sh(cluster, "paxos put services/web/typo 'not an address'").expect(0);
    sh(cluster, "paxos put services/web/port 127.0.0.1:80000").expect(0);
    let mut instances = ports.map(|port| start(port, &format!("old{port}")));
    until_count(cluster, "services/web/", ports.len() + 2);
    let _balancer = Balancer(cluster, Running::sh(cluster, watch));
    poll_until("HAProxy serves requests", || request(front).ok());
    for port in ports {
        send_until(front, "the instance is in use", |name| name == format!("old{port}"));
    }
    for (instance, port) in instances.iter_mut().zip(ports) {
        instance.signal(Signal::TERM);
        assert_eq!(instance.line(), "draining");
        send_until(front, "the draining instance is removed", |_| {
            !fs::read_to_string(cluster.path("servers.cfg")).unwrap().contains(&format!(":{port}"))
        });
        drop(instance.process.0.stdin.take());
        assert_eq!(instance.exit(), Some(0));
        *instance = start(port, &format!("new{port}"));
        send_until(front, "the new instance is added", |_| {
            fs::read_to_string(cluster.path("servers.cfg")).unwrap().contains(&format!(":{port}"))
        });
        send_until(front, "the new instance is in use", |name| name == format!("new{port}"));
    }
}
