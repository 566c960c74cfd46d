//! Tests a sidecar's responses while the cluster has no quorum, and while the sidecar stops.

use crate::permit;
use crate::sidecar::{Response, Sidecar};
use rustix::process::Signal;
use support::{Cluster, poll_until};

#[test]
fn without_a_quorum_nothing_is_applied_and_a_stop_waits_for_answers() {
    let _permit = permit::timed();
    let cluster = Cluster::start();
    let mut sidecar = Sidecar::start(&cluster, &["--requests-max", "2"]);
    sidecar.ask_with("PUT /v1/kv/k", "", b"1").expect(200);
    cluster.kill("node2");
    cluster.kill("node3");
    let refused = sidecar.ask_with("PUT /v1/kv/k?timeout=1s", "", b"2");
    // A write that waits for a leader is certainly not applied; one that a leader had already
    // proposed may still be.
    assert!([503, 504].contains(&refused.status), "{refused:?}");
    let refused = sidecar.ask_with("PUT /v1/kv/other?timeout=1s", "", b"2").expect(503);
    assert_eq!((refused.code(), refused.header("retry-after")), ("no_quorum".into(), Some("1")));
    poll_until("it says so", || (sidecar.ask("GET /readyz").status == 503).then_some(()));
    sidecar.ask("GET /livez").expect(200);
    sidecar.ask("GET /startupz").expect(200);
    for (flag, exit) in [("--live", 0), ("--startup", 0), ("--ready", 69)] {
        sidecar.paxos(&[b"health", flag.as_bytes()], b"").expect(exit);
    }
    sidecar.paxos(&[b"status"], b"").expect(69);
    sidecar.paxos(&[b"--timeout", b"1s", b"get", b"k"], b"").expect(69);
    assert_eq!(sidecar.ask("GET /v1/kv/k?consistency=local").expect(200).body, b"1");

    cluster.start_node("node2");
    poll_until("it serves again", || (sidecar.ask("GET /readyz").status == 200).then_some(()));
    sidecar.ask_with("PUT /v1/kv/k", "", b"3").expect(200);

    cluster.kill("node2");
    let waiting = [(); 2].map(|()| sidecar.send("GET /v1/kv/k?timeout=3s", "", b""));
    poll_until("the requests are in progress", || {
        (sidecar.metric("paxos_sidecar_requests_in_progress") == "2").then_some(())
    });
    assert_eq!(sidecar.ask("GET /v1/kv/k").expect(503).code(), "busy");
    sidecar.signal(Signal::TERM);
    for stream in waiting {
        assert_eq!(Response::read(stream).expect(503).code(), "no_quorum");
    }
    let status = poll_until("the sidecar ends", || sidecar.process.0.try_wait().unwrap());
    assert_eq!(status.code(), Some(0));
    assert!(
        !sidecar.folder.join("http.sock").exists() && !sidecar.folder.join("paxos.sock").exists()
    );
}
