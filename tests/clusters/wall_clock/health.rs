//! Builds a table of a node's HTTP health responses in each state, and compares it with the table
//! in `docs/reference/health.md`.

use super::three_nodes::flood::Flood;
use crate::{permit, stable_leader};
use paxos_ssh::cli::daemon;
use paxos_ssh::config::Settings;
use paxos_ssh::disk::files::Handle;
use paxos_ssh::internal::controller::ClusterState;
use rustix::process::Signal;
use std::fmt::Write as _;
use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use support::disk::{Faults, faulty};
use support::failover::Pauses;
use support::skip::skip;
use support::time_limits;
use support::{
    ALL_ROLES, CLUSTER, ChildGuard, Cluster, NODES, Quorums, WAIT_TIMEOUT, pause, poll_until, run,
};

/// How much slower than the baseline a node may respond, in any state. The baseline is a listener
/// in the test process, which suffers the same CPU contention.
pub(super) const ANSWER_MAX: Duration = Duration::from_millis(100);

/// The percentage of responses that must be on time. The rest may hit a scheduling delay that the
/// baseline listener missed.
const IN_TIME_PERCENT: usize = 95;

/// More connections than a node keeps for health and metrics.
const IDLE_CLIENTS: usize = 300;

/// Enough writes to make a stopped node count as lagging, which starts at 8192 slots.
const WRITES: usize = 30_000;

const LAGGING_STARTS_MAX: usize = 5;

const PAGES: [&str; 4] = ["/livez", "/readyz", "/startupz", "/metrics"];

/// Sends a request, reads the whole response, and records the latency.
fn exchange(address: SocketAddr, request: &str, took: &mut Pauses) -> io::Result<String> {
    let begun = Instant::now();
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
    stream.write_all(request.as_bytes())?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    took.add(begun.elapsed());
    Ok(answer)
}

/// Returns the address of the baseline listener, a thread that responds `ok` to every request.
fn own_listener() -> SocketAddr {
    static ADDRESS: OnceLock<SocketAddr> = OnceLock::new();
    *ADDRESS.get_or_init(|| {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let address = listener.local_addr().expect("it is bound");
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                let _head = lines.take_while(|line| !line.is_empty()).count();
                // The client notices a failed write.
                let _written = (&stream).write_all(b"ok");
            }
        });
        address
    })
}

/// A client for a node's HTTP endpoints that records their latencies.
pub(super) struct Probed {
    address: SocketAddr,
    took: Pauses,
    /// How long the test's own listener took at the same times.
    own_took: Pauses,
}

impl Probed {
    pub(super) fn new(cluster: &Cluster, node: &str) -> Probed {
        let settings = Settings::load(&cluster.directory(node).join("config.yaml"));
        let address = settings.expect("deploy wrote it").http;
        let address = address.expect("it serves HTTP");
        Probed { address, took: Pauses::default(), own_took: Pauses::default() }
    }

    /// Status and body of a page.
    pub(super) fn get(&mut self, path: &str) -> io::Result<(u16, String)> {
        let request = format!("GET {path} HTTP/1.1\r\nHost: probe\r\nConnection: close\r\n\r\n");
        let text = exchange(self.address, &request, &mut self.took)?;
        exchange(own_listener(), &request, &mut self.own_took)?;
        let (head, body) = text.split_once("\r\n\r\n").expect("a head and a body");
        let status = head.split(' ').nth(1).and_then(|word| word.parse().ok());
        Ok((status.unwrap_or_else(|| panic!("no status: {head}")), body.to_owned()))
    }

    /// Checks that nearly all responses were on time.
    #[track_caller]
    fn expect_prompt(&self, what: &str) {
        time_limits::check(what, self.delay(what), ANSWER_MAX);
    }

    /// Returns the node's latency minus the baseline's, at the percentile `IN_TIME_PERCENT`.
    pub(super) fn delay(&self, what: &str) -> Duration {
        println!("{}", self.took.line(what));
        println!("{}", self.own_took.line("answers of the test itself"));
        let [took, own] = [&self.took, &self.own_took].map(|all| all.percentile(IN_TIME_PERCENT));
        took.saturating_sub(own)
    }

    /// Waits until the page contains `text`, and returns its HTTP status.
    #[track_caller]
    fn wait(&mut self, page: &str, text: &str) -> u16 {
        let path = format!("{page}?verbose");
        poll_until(&format!("{path} says {text}"), || {
            let (status, body) = self.get(&path).ok()?;
            body.contains(text).then_some(status)
        })
    }

    /// A row of the table: the status of each page, with the checks that failed.
    #[track_caller]
    fn row(&mut self, state: &str) -> String {
        let mut row = format!("| {state} |");
        for page in PAGES {
            let (status, body) = self.get(&format!("{page}?verbose")).expect("it answers");
            let failed =
                body.lines().filter_map(|line| line.strip_prefix("[-]")?.split(':').next());
            let failed: Vec<String> = failed.map(|name| format!(" `{name}`")).collect();
            let _infallible = write!(row, " {status}{} |", failed.join(","));
        }
        row
    }
}

/// The environment variable that passes the settings path to `node_on_a_faulty_disk`.
const CHILD: &str = "PAXOS_TEST_FAULTY_DISK";

/// A disk whose faults are switched on by marker files next to the settings file.
struct Disk(PathBuf);

impl Disk {
    fn has(&self, fault: &str) -> bool {
        self.0.join(fault).exists()
    }

    fn room(&self) -> io::Result<()> {
        if self.has("full") { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }
}

impl Faults for Disk {
    fn allocate(&self, file: &dyn Handle, bytes: u64) -> io::Result<()> {
        self.room().and_then(|()| file.allocate(bytes))
    }

    fn read(&self, file: &dyn Handle, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        while self.has("unread") {
            pause();
        }
        file.read(buffer, offset)
    }

    fn write(&self, file: &dyn Handle, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.room().and_then(|()| file.write(bytes, offset))
    }

    fn sync(&self, file: &dyn Handle) -> io::Result<()> {
        while self.has("hangs") {
            pause();
        }
        file.sync()
    }
}

#[test]
#[ignore = "run by the next test, as its child process"]
fn node_on_a_faulty_disk() {
    let Some(config) = std::env::var_os(CHILD).map(PathBuf::from) else {
        return skip("only its parent test runs it");
    };
    let disk = Disk(config.parent().expect("it is in a directory").to_owned());
    assert_eq!(daemon::run_on(&config, false, faulty(Arc::new(disk))), 0);
}

/// A node of a cluster, stopped and started again on a disk with faults.
struct Faulty<'a> {
    directory: PathBuf,
    process: ChildGuard,
    probed: Probed,
    cluster: &'a Cluster,
}

impl<'a> Faulty<'a> {
    fn start(cluster: &'a Cluster, node: &str, faults: &[&str]) -> Faulty<'a> {
        let directory = cluster.directory(node);
        for fault in faults {
            fs::write(directory.join(fault), "").expect("the directory is writable");
        }
        let mut command = Command::new(std::env::current_exe().expect("this very program"));
        command.args(["--exact", "wall_clock::health::node_on_a_faulty_disk"]);
        command.args(["--ignored", "--nocapture"]);
        command.env(CHILD, directory.join("config.yaml"));
        let log = fs::OpenOptions::new().append(true).open(directory.join("paxos.log"));
        let log = log.expect("it has a log");
        command.stdin(Stdio::null()).stdout(log.try_clone().expect("a file")).stderr(log);
        let process = ChildGuard(command.spawn().expect("it can be started"));
        Faulty { directory, process, probed: Probed::new(cluster, node), cluster }
    }

    fn begin(&self, fault: &str) {
        fs::write(self.directory.join(fault), "").expect("the directory is writable");
        // The node notices a disk fault only when it writes.
        self.cluster.ssh(NODES[0], "paxos put fault x").expect(0);
    }

    fn end(&self, fault: &str) {
        fs::remove_file(self.directory.join(fault)).expect("it was there");
    }

    /// Waits for the process to exit, and asserts that it succeeded.
    #[track_caller]
    fn ended(&mut self) {
        let ended = poll_until("it ends", || self.process.0.try_wait().expect("a child"));
        assert!(ended.success(), "{ended}");
    }

    fn signal(&self, signal: Signal) {
        let pid = i32::try_from(self.process.0.id()).ok().and_then(rustix::process::Pid::from_raw);
        rustix::process::kill_process(pid.expect("a pid"), signal).expect("it runs");
    }
}

/// Many small writes at once.
fn write_many(cluster: &Cluster, node: &str) {
    let mut lines = String::new();
    for number in 0..WRITES {
        let _infallible = writeln!(lines, "put lag/{} {number}", number % 100);
    }
    let written = cluster.ssh_input(node, "paxos batch --window 1024", lines.as_bytes()).expect(0);
    assert!(!written.stdout().contains("\"ok\":false"), "a write failed");
}

/// Starts a stopped node far behind the others, and returns its table row while it catches up.
/// Retries if the node has already caught up when its link to the leader is established.
fn start_lagging<'a>(cluster: &'a Cluster, node: &str) -> (Faulty<'a>, String) {
    for _ in 0..LAGGING_STARTS_MAX {
        write_many(cluster, NODES[0]);
        let mut faulty = Faulty::start(cluster, node, &[]);
        faulty.probed.wait("/readyz", "[+]leader ok");
        let row = faulty.probed.row("lags: catches up");
        if row.contains("caught_up") {
            return (faulty, row);
        }
        faulty.signal(Signal::TERM);
        faulty.ended();
    }
    panic!("{node} never said that it lags while it knew the leader");
}

#[test]
fn every_state_has_its_answers() {
    let _permit = permit::timed();
    let cluster = stable_leader::three_nodes();
    // The node that gets the faults must not lead, and the test writes through the first.
    cluster.ssh(NODES[1], &format!("paxos leader transfer {}", NODES[0])).expect(0);
    let (mut leader, mut follower) =
        (Probed::new(&cluster, NODES[0]), Probed::new(&cluster, NODES[1]));
    leader.wait("/readyz", "[+]leader ok: node1");
    let mut rows = vec![leader.row("leads"), follower.row("follows")];

    // Idle clients occupy all of the node's HTTP connections.
    let idle = (0..IDLE_CLIENTS).map(|_| TcpStream::connect(leader.address).expect("it listens"));
    let idle: Vec<TcpStream> = idle.collect();
    let flood = Flood::start(&cluster, NODES[0]);
    let until = Instant::now() + Duration::from_secs(3);
    let flooded = leader.row("flooded with requests");
    while Instant::now() < until {
        assert_eq!(leader.row("flooded with requests"), flooded);
    }
    flood.stop();
    drop(idle);
    leader.expect_prompt("answers of the flooded leader");

    let node = NODES[2];
    cluster.signal(node, Signal::TERM);
    cluster.wait_for_exit(node);
    let mut faulty = Faulty::start(&cluster, node, &["unread"]);
    faulty.probed.wait("/startupz", "[-]log: reading the log, 0 %");
    rows.insert(0, faulty.probed.row("starts: reads its log"));
    // The node must exit now: it has no leadership to hand over, and the disk may never respond.
    faulty.signal(Signal::TERM);
    faulty.ended();
    faulty.end("unread");
    let (mut faulty, lagging) = start_lagging(&cluster, node);
    rows.push(lagging);
    faulty.probed.wait("/readyz", "\nok\n");

    faulty.begin("full");
    faulty.probed.wait("/readyz", "[-]vote");
    rows.push(faulty.probed.row("disk full"));
    cluster.ssh(node, "paxos put served yes").expect(0);
    assert_eq!(cluster.ssh(node, "paxos get served").expect(0).stdout(), "yes\n");
    faulty.end("full");
    faulty.probed.wait("/readyz", "[+]vote ok\n");

    faulty.begin("hangs");
    faulty.probed.wait("/readyz", "[-]disk");
    rows.push(faulty.probed.row("disk hangs"));
    rows.push(flooded);
    faulty.signal(Signal::TERM);
    let told = Instant::now();
    faulty.probed.wait("/readyz", "[-]running");
    time_limits::check("reporting the stop", told.elapsed(), Duration::from_secs(1));
    // The disk still hangs, so the node has not waited for it.
    rows.push(faulty.probed.row("stops"));
    faulty.probed.expect_prompt("answers of the node with the faulty disk");
    faulty.end("hangs");
    faulty.ended();

    cluster.kill(NODES[0]);
    follower.wait("/readyz", "[-]leader");
    rows.insert(3, follower.row("no quorum"));
    follower.expect_prompt("answers without a leader");
    compare(&rows);
}

/// Asserts that the table in the manual has exactly these rows.
#[track_caller]
fn compare(rows: &[String]) {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/reference/health.md");
    let page = fs::read_to_string(page).expect("the page is there");
    let rows = rows.join("\n");
    assert!(
        page.contains(&format!("|---|---|---|---|---|\n{rows}\n\n")),
        "docs/reference/health.md:\n{rows}"
    );
}

/// Also checks that health probes give the same output and exit codes over SSH and the local
/// socket.
#[test]
fn a_node_waits_for_its_keys_and_goes_on_by_itself() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start_with(&[("node1", ALL_ROLES)], Quorums::Majority);
    for (flag, line) in [("--live", "loops"), ("--ready", "caught_up"), ("--startup", "log")] {
        let answer = cluster.ssh("node1", &format!("paxos health {flag}")).expect(0).stdout();
        assert!(answer.contains(&format!("[+]{line} ok\n")), "{answer}");
    }
    let directory = cluster.directory("node1");
    let paxos = || Command::new(directory.join("paxos"));
    let socket = directory.join("paxos.sock");
    let here = run(paxos().arg("--socket").arg(&socket).args(["health", "--ready"]), b"").expect(0);
    assert!(here.stdout().ends_with("ok\n"), "{}", here.output());
    cluster.signal("node1", Signal::TERM);
    cluster.wait_for_exit("node1");

    // Simulate a pod with a new, empty volume.
    let (keys, later) = (directory.join("keys"), directory.join("keys.later"));
    fs::rename(&keys, &later).expect("it had keys");
    fs::remove_dir_all(directory.join("log")).expect("it had a log");
    let mut command = paxos();
    command.args(["node", "--wait-for-keys", "--config"]).arg(directory.join("config.yaml"));
    let mut process = ChildGuard(command.stderr(Stdio::null()).spawn().expect("it ran from here"));
    let mut probed = Probed::new(&cluster, "node1");
    assert_eq!(probed.wait("/startupz", "[+]keys ok: waiting for paxos-ctl deploy"), 200);
    assert_eq!(probed.wait("/readyz", "[-]keys: waiting for paxos-ctl deploy"), 503);
    assert_eq!(probed.get("/livez").expect("it answers"), (200, "ok\n".to_owned()));
    assert_eq!(probed.get("/readyz").expect("it answers"), (503, "failed\n".to_owned()));
    fs::rename(&later, &keys).expect("they were there");
    let path = directory.join("genesis.yaml");
    probed.wait(
        "/startupz",
        &format!("[+]keys ok: waiting for paxos-ctl deploy: there is no {}", path.display()),
    );
    let state = ClusterState::load(&cluster.path("keys"), CLUSTER);
    let state = state.expect("it can be read").expect("the cluster was formed");
    fs::write(&path, state.genesis_file("node1").expect("it is a member")).expect("writable");
    assert_eq!(probed.wait("/readyz", "[+]leader ok: node1"), 200);
    process.0.kill().expect("it runs");
}
