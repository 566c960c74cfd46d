//! Tests for `paxos top`. Rendered frames are compared with the golden files in `tests/golden/top`.
//! Set `UPDATE_GOLDEN=1` to regenerate those files.

use super::keyboard::{Key, Keyboard};
use super::paint::{Painter, plain};
use super::report::*;
use super::view::{Next, View};
use super::*;
use paxos_ssh_interface::command::show::event::Moment;
use paxos_ssh_interface::command::show::last_backup::LastBackupReport;
use proptest::prelude::*;
use ratatui::layout::Rect;
use serde_json::json;
use std::path::Path;
use tokio_util::sync::CancellationToken;

/// 12:00:00 UTC on an arbitrary day, in microseconds since the Unix epoch.
const NOON: u64 = 1_795_608_000_000_000;

/// Returns a histogram with `count` requests in the 2.5 ms bucket and `count / 10` in the 10 ms
/// bucket.
fn latencies(count: u64) -> Latencies {
    let buckets = vec![(1_000, 0), (2_500, count), (5_000, 0), (10_000, count / 10)];
    Latencies { buckets, sum_seconds: count as f64 * 0.0011 }
}

/// Returns the sample of node `id` after `second` seconds, in a cluster that node 2 leads.
fn sample(id: u64, second: u64) -> Sample {
    let member = |other: u64| {
        json!({
            "name": format!("node{other}"), "id": other.to_string(), "state": "up",
            "roles": ["proposer", "acceptor", "learner"], "address": format!("10.0.0.{other}:7100"),
            "rtt_seconds": (id == 2 && other != 2).then_some(other as f64 / 5e3),
            "chosen_slot": 5_000 - other % 2 * other,
        })
    };
    let certificate = json!({"serial": "1", "remaining_seconds": 80 * 86_400});
    let status = json!({
        "cluster": "prod", "node": format!("node{id}"), "id": id.to_string(), "roles": [],
        "state": if id == 2 { "leader" } else { "follower" }, "leader": "node2",
        "ballot": {"number": "102", "counter": 1, "proposer": 2},
        "chosen_slot": 5_000 - id % 2 * id, "applied_slot": 0, "revision": 4_711,
        "quorum": {"phase1": 2, "phase2": 2, "acceptors": 3, "reachable": 3,
            "unreachable_members": []},
        "members": ([1, 2, 3].map(member)), "health": "healthy", "why": "", "next": "",
        "certificates": {"host": certificate, "peer": certificate},
        "store": {"bytes": 300 << 20, "bytes_max": 1 << 30},
        "uptime_seconds": 4_000.0, "version": "0.2.0",
    });
    Sample {
        status: serde_json::from_value(status).unwrap(),
        member_count: 3,
        at_seconds: second as f64,
        reads: latencies(second * 100 * id),
        writes: latencies(second * second * 10),
        failures: 0,
        syncs: latencies(second * 10),
        watchers: id,
        watchers_lagging: id / 3,
        margin: Some(1),
        last_backup: Some(LastBackupReport { age_seconds: (id > 1).then_some(id * 5_000) }),
    }
}

fn report(second: u64) -> Report {
    let text = "node2 is elected leader, ballot 102".to_owned();
    Report {
        at: Moment(NOON + second * 1_000_000),
        node: sample(1, second),
        peers: vec![sample(2, second), sample(3, second)],
        events: vec![Event { at: Moment(NOON), text }],
        protocol: None,
        keys: None,
        key: None,
        locks: None,
        users: None,
        refused: None,
    }
}

/// Returns a view that has recorded ten seconds of rising load.
fn view() -> View {
    let mut view = View::new(report(0), TopQuery::default());
    (1..=10).for_each(|second| view.update(Ok(report(second))));
    view
}

/// Fills the protocol, keys and locks tabs with rows that contain `text`.
fn with_lists(mut view: View, text: &str) -> View {
    let row = |n: u64| KeyRow {
        key: format!("services/{text}/{n}"),
        value: text.repeat(n as usize * 8),
        bytes: text.len() * n as usize * 8,
        revision: 100 - n,
        whole_key_base64: None,
    };
    let prefix = "services/".to_owned();
    let rows = (1..=3).map(row).collect();
    view.report.keys = Some(Keys { prefix, revision: 4_711, more: false, rows });
    let contender = |place: usize| Contender {
        lock: "nightly".to_owned(),
        place,
        token: 40 + place as u64,
        lease: format!("{:016x}", place + 1),
        remaining_seconds: 9 - place as u64,
        value: text.to_owned(),
        holder: HolderReport {
            age_seconds: Some(185 / (place as u64 + 1)),
            user: Some("alice".to_owned()),
            note: Some(format!("backup, pid 7 on {text}{place}")),
        },
    };
    let lease = |it: &Contender| LeaseRow {
        id: it.lease.clone(),
        ttl_seconds: 10,
        remaining_seconds: it.remaining_seconds,
        keys: vec![format!("nightly/{}", it.place + 1)],
        holder: it.holder.clone(),
    };
    let contenders: Vec<_> = (0..3).map(contender).collect();
    let leases = contenders.iter().map(lease).collect();
    view.report.locks = Some(Locks { contenders, leases, lease_count: 3, more: false });
    let event = |(direction, what): (&str, &str)| {
        let event = json!({
            "at": Moment(NOON), "node": "node1", "event": direction, "what": what,
            "peers": ["node2"], "ballot": "102", "first": 7, "last": 7, "detail": text,
        });
        serde_json::from_value(event).unwrap()
    };
    view.report.protocol = Some([("received", "accept"), ("sent", "accepted")].map(event).into());
    view
}

fn shown(view: &mut View, (columns, rows): (u16, u16)) -> String {
    plain(&frame::draw(view, Rect::new(0, 0, columns, rows), true))
}

#[track_caller]
fn assert_frame(name: &str, view: &mut View, size: (u16, u16)) {
    let file = format!("tests/golden/top/{name}-{}x{}.txt", size.0, size.1);
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(file);
    let frame = shown(view, size);
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&path, &frame).unwrap();
    }
    let recorded = std::fs::read_to_string(&path).unwrap();
    assert!(frame == recorded, "{} differs from:\n{frame}", path.display());
}

#[test]
fn a_healthy_cluster_under_load() {
    assert_frame("healthy", &mut view(), (80, 24));
    assert_frame("healthy", &mut view(), (200, 50));
}

#[test]
fn a_cluster_without_a_quorum_says_why_and_what_to_do() {
    let mut view = view();
    let mut alone = report(11);
    alone.peers.clear();
    alone.node.failures = 341;
    let status = &mut alone.node.status;
    (status.health, status.leader, status.quorum.reachable) = ("no_quorum".into(), None, 1);
    status.why = "1 of 3 acceptors can be reached, and a quorum takes 2; node2 and node3 do not \
                  answer"
        .into();
    status.next = "start node2 and node3".into();
    status.members[1..].iter_mut().for_each(|member| member.state = "down".into());
    status.certificates.as_mut().unwrap().peer.remaining_seconds = 3 * 86_400;
    view.update(Ok(alone));
    assert_frame("no-quorum", &mut view, (80, 24));
}

#[test]
fn the_further_tabs_and_help() {
    for (name, keys) in
        [("protocol", "2"), ("keys", "\t\tsr"), ("locks", "\x1b[D\x1b[D"), ("help", "?")]
    {
        let mut view = with_lists(view(), "web");
        view.press_all(keys.as_bytes());
        assert_frame(name, &mut view, (80, 24));
    }
}

#[test]
fn enter_opens_the_selected_lock_or_lease_and_escape_goes_back() {
    for (name, keys) in [("lock", "4j\r"), ("lease", "4\x1b[Fk\r")] {
        let mut view = with_lists(view(), "web");
        view.press_all(keys.as_bytes());
        assert_frame(name, &mut view, (80, 24));
        view.update(Ok(report(11)));
        assert!(shown(&mut view, (80, 24)).contains("no longer among"), "{name}");
        view.press_all(b"\x1b");
        assert_eq!(view.opened, None);
    }
}

#[test]
fn an_opened_key_is_asked_for_and_shown_whole() {
    let mut view = with_lists(view(), "web");
    view.press_all(b"3j\r");
    assert_eq!(view.query.key.as_deref(), Some(&b"services/web/2"[..]));
    assert!(shown(&mut view, (80, 24)).contains(&"web".repeat(16)), "shown from the cached list");
    view.report.key = Some(KeyDetail {
        changes: vec![PastChange {
            revision: 812,
            age_seconds: 2_460,
            user: "unix:1004@host2 (alice)".to_owned(),
        }],
        key: "services/web/2".to_owned(),
        lines: (1..=40).map(|line| format!("{line}: {}.", "value ".repeat(line))).collect(),
        bytes: 20_000,
        shown_bytes: 16_384,
        revision: 98,
        create_revision: 12,
        version: 3,
        lease: view
            .report
            .locks
            .as_ref()
            .map(|it| LeaseRow { keys: vec![], ..it.leases[0].clone() }),
    });
    assert_frame("key", &mut view, (80, 24));
    view.press_all(b"\x1b[F");
    assert!(shown(&mut view, (80, 24)).contains("the first 16,384 bytes"));
    view.press_all(b"\x1b");
    assert_eq!((view.query.key.as_ref(), view.selected()), (None, Some(1)));
}

#[test]
fn the_selection_stays_with_its_key_and_in_sight() {
    let mut view = with_lists(view(), "web");
    view.press_all(b"3j");
    let mut newer = view.report.clone();
    let rows = &mut newer.keys.as_mut().unwrap().rows;
    let before = (0..50).map(|n| KeyRow { key: format!("services/a{n:02}"), ..rows[0].clone() });
    rows.splice(..0, before.collect::<Vec<_>>());
    view.update(Ok(newer));
    assert_eq!(view.selected(), Some(51));
    assert!(shown(&mut view, (80, 24)).contains("services/web/2"));
}

#[test]
fn a_long_key_leaves_room_for_its_value() {
    let mut view = with_lists(view(), "production-cluster-eu-west-1/members/postgres");
    view.press_all(b"3");
    let frame = shown(&mut view, (80, 24));
    assert!(frame.contains("postgres/3  97") && frame.contains("  production-clus"), "{frame}");
}

#[test]
fn a_problem_that_only_the_leader_knows_is_shown() {
    let mut view = view();
    let leader = &mut view.report.peers[0].status;
    (leader.health, leader.why) = ("degraded".into(), "node3 is lagging".into());
    let frame = shown(&mut view, (80, 24));
    assert!(frame.contains("DEGRADED") && frame.contains("node3 is lagging"), "{frame}");
}

#[test]
fn old_data_is_never_shown_as_healthy() {
    let mut view = view();
    view.update(Err(Failure::new(Code::NoQuorum, "node1: refused", "start it")));
    let frame = shown(&mut view, (80, 24));
    assert!(frame.contains("NO RESPONSE  since 12:00:10: node1: refused"), "{frame}");
    assert!(!frame.contains("HEALTHY"), "{frame}");
}

#[test]
fn a_frozen_view_keeps_its_data_and_shows_that_answers_stop() {
    let mut view = view();
    view.press_all(b"f");
    let before = shown(&mut view, (80, 24));
    view.update(Ok(report(11)));
    assert!(before.contains("FROZEN") && before == shown(&mut view, (80, 24)));
    view.update(Err(Failure::new(Code::NoQuorum, "connection refused", "start it")));
    let frame = shown(&mut view, (80, 24));
    assert!(frame.contains("NO RESPONSE  since 12:00:11"), "{frame}");
    view.update(Ok(report(12)));
    assert_eq!(before, shown(&mut view, (80, 24)));
}

#[test]
fn rates_and_percentiles_come_from_the_last_interval_and_survive_a_restart() {
    let mut view = view();
    let newest = view.load.points[0];
    // In the last second, the nodes served 660 reads in total, and 209 writes each.
    assert_eq!(newest.requests_per_second, 660.0 + 3.0 * 209.0);
    // Of the 660 reads, 600 are fast and 60 are in the bucket from 5 to 10 ms. The p99 is at
    // position 0.99 × 660 = 653.4, which is 53.4 reads into that bucket. Linear interpolation gives
    // 5 ms + 5 ms × 53.4 / 60 = 9.45 ms.
    assert!((newest.read_p99.unwrap() - 0.009_45).abs() < 1e-9, "{newest:?}");
    // The clock of node 2 goes back, as after a restart. Node 3 repeats its last sample.
    view.update(Ok(Report { peers: vec![sample(2, 1), sample(3, 10)], ..report(11) }));
    assert!(view.load.of("node2").is_none());
    assert_eq!(view.load.of("node3").unwrap().requests_per_second, 330.0 + 209.0);
}

#[test]
fn only_lines_that_changed_are_sent_and_no_color_leaves_out_colours() {
    let mut view = view();
    let mut painter = Painter::default();
    assert!(painter.changes(&mut view, (80, 24)).contains(";32m"));
    assert_eq!(painter.changes(&mut view, (80, 24)), "\x1b[24;80H");
    view.query.no_color = true;
    let frame = Painter::default().changes(&mut view, (u32::MAX, 0));
    assert!((31..38).all(|colour| !frame.contains(&format!(";{colour}m"))), "{frame:?}");
}

#[test]
fn keys_may_arrive_in_pieces_and_a_typed_prefix_takes_letters() {
    let mut keyboard = Keyboard::default();
    assert_eq!(keyboard.decode(b"\x1b[5"), []);
    assert_eq!(keyboard.decode(b"~\x1bOA\x1b[15~\x1b"), [Key::PageUp, Key::Up, Key::Escape]);
    let mut view = view();
    assert_eq!(view.press_all("/q1é\x7f/\r".as_bytes()), Next::Continue);
    assert_eq!((view.query.tab, &view.query.prefix[..]), (Tab::Keys, &b"q1/"[..]));
    assert_eq!(view.press_all(b"/\x1b[1\x03"), Next::Quit);
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 128,
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn any_keys_text_and_size_are_drawn_as_text(
        keys in proptest::collection::vec(any::<u8>(), 0..24),
        tab in b'1'..=b'4',
        opens in any::<bool>(),
        text in "(\\PC|\x1b\\]0;x\x07|\u{9b}|\n|漢){0,12}",
        size in (1..130_u32, 1..40_u32),
    ) {
        let mut view = with_lists(view(), &text);
        view.report.node.status.why.clone_from(&text);
        view.report.events[0].text.clone_from(&text);
        view.press_all(&[&[tab][..], &keys, if opens { b"\r" } else { b"" }].concat());
        let bytes = Painter::default().changes(&mut view, size);
        let without_sequences = bytes.replace("\x1b[", "");
        prop_assert!(!without_sequences.contains(char::is_control), "{bytes:?}");
    }
}

/// A fake client that stops reading its output while the second report is being fetched. The tokens
/// serve as flags that can be awaited: cancelling one sets it.
#[derive(Default)]
struct StalledClient {
    was_called: std::cell::Cell<bool>,
    gathers: CancellationToken,
    is_blocked: CancellationToken,
    has_gathered: CancellationToken,
}

impl Source for StalledClient {
    async fn report(&self, _query: &TopQuery) -> Result<Report, Failure> {
        if self.was_called.replace(true) {
            self.gathers.cancel();
            self.is_blocked.cancelled().await;
            self.has_gathered.cancel();
        }
        Ok(report(0))
    }
}

impl Screen for &StalledClient {
    fn size(&self) -> (u32, u32) {
        (80, 24)
    }

    async fn input(&mut self) -> Input {
        self.gathers.cancelled().await;
        Input::Resized
    }

    async fn write(&mut self, _bytes: Bytes) -> bool {
        if self.gathers.is_cancelled() {
            self.is_blocked.cancel();
            std::future::pending::<()>().await;
        }
        true
    }

    async fn draw<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        Some(work())
    }
}

/// On a node, one `top` session fetches the peers' statistics, and the other sessions wait for its
/// result. That session must finish the fetch even if its own client stops reading. Otherwise the
/// other sessions would hang.
#[tokio::test]
async fn a_report_is_finished_while_the_client_does_not_read() {
    let client = StalledClient::default();
    let screen = &mut &client;
    let shown = client.has_gathered.run_until_cancelled(Box::pin(show(
        &client,
        TopQuery::default(),
        screen,
    )));
    assert_eq!(tokio::time::timeout(Duration::from_secs(20), shown).await, Ok(None));
}
