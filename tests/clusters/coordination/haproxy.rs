//! Runs the HAProxy recipe of `docs/use/coordination.md`. Three instances of a web service announce
//! themselves with `paxos register`, and `paxos watch` reloads HAProxy when they change. No request
//! may fail while the instances are restarted one at a time.

use super::recipes::code_blocks;
use super::{Background, one_node, sh, wait_for_key_count};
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
struct Balancer<'a> {
    cluster: &'a Cluster,
    watch: Background,
}

impl Drop for Balancer<'_> {
    fn drop(&mut self) {
        self.watch.signal(Signal::TERM);
        let _status = self.watch.process.0.wait();
        sh(self.cluster, "kill $(cat haproxy.pid)");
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
        return skip("the test needs haproxy, jq, curl, pgrep and python3");
    }
    // Take the recipe from the page, and replace its addresses with local ones.
    let [register, config, reload, watch] = code_blocks("Load balancing with HAProxy");
    let (frontend_port, ports) = (free_port(), [(); 3].map(|()| free_port()));
    assert!(config.contains("bind :8080") && register.contains("//10.0.0.1:8000"));
    let config = config.replace(":8080", &format!("127.0.0.1:{frontend_port}"));
    fs::write(cluster.path("haproxy.cfg"), config).unwrap();
    fs::write(cluster.path("serve.py"), include_str!("draining_server.py")).unwrap();
    // This block creates the script that reloads HAProxy.
    sh(cluster, reload).expect(0);
    let start_instance = |port: u16, name: &str| {
        let line = register
            .replace("host1", &format!("host{port}"))
            .replace("10.0.0.1:8000", &format!("127.0.0.1:{port}"))
            .replace(
                "-- ./serve",
                &format!("--check-every 300ms -- python3 serve.py {port} {name}"),
            );
        Background::sh(cluster, &format!("env no_proxy=127.0.0.1 {line}"))
    };

    // A value that is not an address must not break the configuration.
    sh(cluster, "paxos put services/web/typo 'not an address'").expect(0);
    sh(cluster, "paxos put services/web/port 127.0.0.1:80000").expect(0);
    let mut instances = ports.map(|port| start_instance(port, &format!("old{port}")));
    wait_for_key_count(cluster, "services/web/", ports.len() + 2);
    let _balancer = Balancer { cluster, watch: Background::sh(cluster, watch) };
    poll_until("HAProxy serves requests", || request(frontend_port).ok());
    for port in ports {
        send_until(frontend_port, "the instance is in use", |name| name == format!("old{port}"));
    }
    for (instance, port) in instances.iter_mut().zip(ports) {
        // The instance closes its port, but keeps running until its standard input is closed.
        instance.signal(Signal::TERM);
        assert_eq!(instance.next_line(), "draining");
        send_until(frontend_port, "the draining instance is removed", |_| {
            !fs::read_to_string(cluster.path("servers.cfg")).unwrap().contains(&format!(":{port}"))
        });
        instance.close_stdin();
        assert_eq!(instance.wait_for_exit(), Some(0));
        *instance = start_instance(port, &format!("new{port}"));
        send_until(frontend_port, "the new instance is added", |_| {
            fs::read_to_string(cluster.path("servers.cfg")).unwrap().contains(&format!(":{port}"))
        });
        send_until(frontend_port, "the new instance is in use", |name| {
            name == format!("new{port}")
        });
    }
}
