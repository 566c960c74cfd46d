//! Tests that lease renewals and lock releases succeed while other clients exhaust a sidecar's
//! limits, and while the sidecar shuts down. Otherwise an overload would make clients lose their
//! locks.
//!
//! With `--connections-max=5`, three connections may carry long-running requests, such as watches
//! and waits for a lock. `--requests-max` is the number of permits for ordinary requests.

use super::{Response, Sidecar};
use crate::coordination::one_node;
use crate::permit;
use paxos_ssh_interface::wire::local::{PieceKind, piece_header};
use rustix::process::Signal;
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::process::Stdio;
use support::{ChildGuard, WAIT_TIMEOUT, poll_until};

/// Sends a request with a timeout, so that the test fails if the connection is never served.
#[track_caller]
fn request_with_timeout(sidecar: &Sidecar, target: &str) -> Response {
    let stream = sidecar.send(target, "", b"");
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    Response::read(stream)
}

/// Sends a command to the socket as text, as the Python client does, and leaves its input open.
fn send_command(sidecar: &Sidecar, line: &str) -> UnixStream {
    let mut stream = UnixStream::connect(sidecar.folder.join("paxos.sock")).unwrap();
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    let header = piece_header(PieceKind::Command, line.len());
    stream.write_all(&[&header, line.as_bytes()].concat()).unwrap();
    stream
}

/// Starts a write that waits for its value, and holds a request permit meanwhile.
fn start_unfinished_write(sidecar: &Sidecar) -> UnixStream {
    let stream = send_command(sidecar, "paxos put k -");
    poll_until("the write is in progress", || {
        (sidecar.metric("paxos_sidecar_requests_in_progress") == "1").then_some(())
    });
    stream
}

/// Starts `paxos ARGS` on the socket, and waits for its first line.
fn start_command(sidecar: &Sidecar, args: &str, input: &[u8]) -> ChildGuard {
    let mut command = sidecar.paxos_command();
    command.args(args.split(' '));
    let mut child =
        ChildGuard(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap());
    child.0.stdin.as_mut().unwrap().write_all(input).unwrap();
    let line = BufReader::new(child.0.stdout.as_mut().unwrap()).lines().next();
    assert!(line.is_some(), "paxos {args} exited without output");
    child
}

#[test]
fn long_running_http_requests_leave_connections_for_renewals_and_releases() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Sidecar::start(&cluster, &["--connections-max=5"]);
    let [holder, first, second, third, late] = [(); 5].map(|()| sidecar.grant_lease());
    sidecar.request(&format!("POST /v1/lock/job?lease={holder}")).expect(200);
    let mut queued = 1;
    let [first, _second, _third] = [first, second, third].map(|lease| {
        let waiter = sidecar.send(&format!("POST /v1/lock/job?lease={lease}"), "", b"");
        queued += 1;
        let has_joined =
            || sidecar.request("GET /v1/kv?prefix=job/&count").json()["count"] == queued;
        poll_until("the waiter is in the queue", || has_joined().then_some(()));
        waiter
    });
    // The three waiters have used up the share for long-running requests. Short ones still work.
    let wait = format!("POST /v1/lock/job?lease={late}");
    for target in ["GET /v1/export", &wait, "GET /v1/watch/k", "GET /v1/election/job"] {
        assert_eq!(
            request_with_timeout(&sidecar, target).expect(503).error_code(),
            "busy",
            "{target}"
        );
    }
    request_with_timeout(&sidecar, &format!("{wait}&wait=0s")).expect(409);
    request_with_timeout(&sidecar, &format!("PUT /v1/lease/{holder}")).expect(200);
    request_with_timeout(&sidecar, &format!("DELETE /v1/lease/{holder}")).expect(200);
    // The first waiter gets the lock, which frees a connection for a long-running request.
    Response::read(first).expect(200);
    request_with_timeout(&sidecar, "GET /v1/export").expect(200);
}

#[test]
fn long_running_commands_leave_connections_for_renewals_and_releases() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Sidecar::start(&cluster, &["--connections-max=5"]);
    let lease = sidecar.grant_lease();
    sidecar.request_with("PUT /v1/kv/k", "", b"v").expect(200);
    let _long_running = [
        start_command(&sidecar, "watch k --initial", b""),
        start_command(&sidecar, "lock job --ttl 1h", b""),
        start_command(&sidecar, "batch", b"get k\n"),
    ];
    let paxos = |args: &str| {
        sidecar.paxos(&args.split(' ').map(str::as_bytes).collect::<Vec<_>>(), b"get k\n")
    };
    // Exit code 75 means busy. `lock` exits with 69 instead, because for that command 75 means that
    // a held lock was lost.
    for (args, exit_code) in [
        ("batch", 75),
        ("--timeout 2s watch k --initial --limit 1", 75),
        ("--timeout 2s lock other --wait 0s", 69),
    ] {
        let output = paxos(args).expect(exit_code).output();
        assert!(output.contains("connections_max"), "{args}: {output}");
    }
    paxos(&format!("lease renew {lease}")).expect(0);
    paxos(&format!("lease revoke {lease}")).expect(0);
    // A renewal needs no permit, so it reaches the node, which reports that the lease is gone.
    let output = paxos(&format!("lease renew {lease} --keep")).output();
    assert!(output.contains("there is no lease"), "{output}");
}

#[test]
fn renewals_and_releases_do_not_count_towards_requests_max() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Sidecar::start(&cluster, &["--requests-max=1"]);
    let [first, second] = [(); 2].map(|()| sidecar.grant_lease());
    let held = sidecar.request(&format!("POST /v1/lock/job?lease={first}")).expect(200).json();
    let _holds_the_permit = start_unfinished_write(&sidecar);
    assert_eq!(sidecar.request("DELETE /v1/kv?prefix=k").expect(503).error_code(), "busy");
    let lines = sidecar.paxos(&[b"batch", b"--timeout=1s"], b"get k\nlist k\nstatus\n");
    let lines = lines.expect(0).events();
    assert_eq!(lines.len(), 3);
    assert!(lines.iter().all(|line| line["error"]["code"] == "busy"), "{lines:?}");
    // Any single key may be a lock, whatever its name is.
    sidecar.request("DELETE /v1/kv/k").expect(404);
    sidecar.request(&format!("PUT /v1/lease/{first}")).expect(200);
    // Deleting a lock's key releases the lock.
    sidecar.request(&format!("DELETE /v1/kv/{}", held["key"].as_str().unwrap())).expect(200);
    sidecar.request(&format!("DELETE /v1/lease/{first}")).expect(200);
    for verb in ["renew", "revoke"] {
        sidecar.paxos(&[b"lease", verb.as_bytes(), second.as_bytes()], b"").expect(0);
    }
}

#[test]
fn a_shutdown_ends_streams_at_once_and_serves_renewals_while_it_waits() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let mut sidecar = Sidecar::start(&cluster, &["--requests-max=1"]);
    let [holder, waiter, other] = [(); 3].map(|()| sidecar.grant_lease());
    sidecar.request(&format!("POST /v1/lock/job?lease={holder}")).expect(200);
    let wait = format!("lock job --lease {waiter}");
    let commands = ["watch k", "elect job --observe", &wait, "batch", "logs --follow"];
    let streams = commands.map(|args| send_command(&sidecar, &format!("paxos {args}")));
    let queued = || cluster.ssh("node1", "paxos list job/ --count").stdout();
    poll_until("the waiter is in the queue", || (queued() == "2\n").then_some(()));
    // None of the streams holds the only request permit.
    let unfinished = start_unfinished_write(&sidecar);
    sidecar.signal(Signal::TERM);
    for mut stream in streams {
        stream.read_to_end(&mut Vec::new()).unwrap();
    }
    // The unfinished write delays the exit. Meanwhile only renewals and releases are served.
    request_with_timeout(&sidecar, "GET /readyz").expect(503);
    assert_eq!(
        request_with_timeout(&sidecar, "GET /v1/kv/k").expect(503).error_code(),
        "no_quorum"
    );
    request_with_timeout(&sidecar, &format!("PUT /v1/lease/{holder}")).expect(200);
    request_with_timeout(&sidecar, &format!("DELETE /v1/lease/{other}")).expect(200);
    drop(unfinished);
    assert!(poll_until("the sidecar exits", || sidecar.process.0.try_wait().unwrap()).success());
    assert_eq!(queued(), "2\n", "the waiter stays in the queue");
}
