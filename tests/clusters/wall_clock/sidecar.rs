//! Tests a sidecar's responses while the cluster has no quorum, and while the sidecar stops.

use crate::permit;
use crate::sidecar::{Response, Sidecar};
use rustix::process::Signal;
use support::{Cluster, poll_until};

const EXIT_NO_QUORUM: i32 = 69;

#[test]
fn a_sidecar_reports_a_lost_quorum_and_finishes_its_requests_before_it_stops() {
    let _permit = permit::timed();
    let cluster = Cluster::start();
    let mut sidecar = Sidecar::start(&cluster, &["--requests-max", "2"]);
    sidecar.request_with("PUT /v1/kv/k", "", b"1").expect(200);
    cluster.kill("node2");
    cluster.kill("node3");
    check_responses_without_a_quorum(&sidecar);

    cluster.start_node("node2");
    poll_until("the sidecar is ready again", || {
        (sidecar.request("GET /readyz").status == 200).then_some(())
    });
    sidecar.request_with("PUT /v1/kv/k", "", b"3").expect(200);

    cluster.kill("node2");
    check_shutdown_waits_for_requests(&mut sidecar);
}

fn check_responses_without_a_quorum(sidecar: &Sidecar) {
    let refused = sidecar.request_with("PUT /v1/kv/k?timeout=1s", "", b"2");
    // A write that waits for a leader is certainly not applied (503). If a leader had already
    // proposed it, its outcome is unknown (504).
    assert!([503, 504].contains(&refused.status), "{refused:?}");
    let refused = sidecar.request_with("PUT /v1/kv/other?timeout=1s", "", b"2").expect(503);
    assert_eq!(
        (refused.error_code(), refused.header("retry-after")),
        ("no_quorum".into(), Some("1"))
    );
    // Only the readiness probe fails, because restarting the sidecar would not help.
    poll_until("the sidecar is not ready", || {
        (sidecar.request("GET /readyz").status == 503).then_some(())
    });
    sidecar.request("GET /livez").expect(200);
    sidecar.request("GET /startupz").expect(200);
    for (flag, exit_code) in [("--live", 0), ("--startup", 0), ("--ready", EXIT_NO_QUORUM)] {
        sidecar.paxos(&[b"health", flag.as_bytes()], b"").expect(exit_code);
    }
    sidecar.paxos(&[b"status"], b"").expect(EXIT_NO_QUORUM);
    sidecar.paxos(&[b"--timeout", b"1s", b"get", b"k"], b"").expect(EXIT_NO_QUORUM);
    assert_eq!(sidecar.request("GET /v1/kv/k?consistency=local").expect(200).body, b"1");
}

/// Requires a cluster without a quorum, so that two reads stay in progress until they time out.
/// They take both permits of `--requests-max`.
fn check_shutdown_waits_for_requests(sidecar: &mut Sidecar) {
    let waiting = [(); 2].map(|()| sidecar.send("GET /v1/kv/k?timeout=3s", "", b""));
    poll_until("the requests are in progress", || {
        (sidecar.metric("paxos_sidecar_requests_in_progress") == "2").then_some(())
    });
    assert_eq!(sidecar.request("GET /v1/kv/k").expect(503).error_code(), "busy");
    sidecar.signal(Signal::TERM);
    for stream in waiting {
        assert_eq!(Response::read(stream).expect(503).error_code(), "no_quorum");
    }
    let status = poll_until("the sidecar exits", || sidecar.process.0.try_wait().unwrap());
    assert_eq!(status.code(), Some(0));
    assert!(
        !sidecar.folder.join("http.sock").exists() && !sidecar.folder.join("paxos.sock").exists()
    );
}
