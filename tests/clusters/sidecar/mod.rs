//! A sidecar with a Secret as Kubernetes mounts it, in front of a cluster of real processes.

mod deployed;
mod http;
mod memory;
mod page;
mod permissions;
mod renewals;

use crate::permit;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::ffi::OsStr;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::symlink;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use support::{ALL_ROLES, ChildGuard, Cluster, CommandOutput, Quorums, free_port, poll_until, run};

/// An HTTP response.
#[derive(Debug)]
pub struct Response {
    pub status: u16,
    head: String,
    pub body: Vec<u8>,
}

impl Response {
    pub fn read(mut stream: impl Read) -> Response {
        let mut bytes = Vec::new();
        // A server that rejects a large body may reset the connection after its response.
        let _cut = stream.read_to_end(&mut bytes);
        let end = bytes.windows(4).position(|four| four == b"\r\n\r\n");
        let end = end.unwrap_or_else(|| panic!("no head: {:?}", String::from_utf8_lossy(&bytes)));
        let head = String::from_utf8(bytes[..end].to_vec()).unwrap().to_ascii_lowercase();
        let status = head.split(' ').nth(1).unwrap().parse().unwrap();
        Response { status, head, body: bytes[end + 4..].to_vec() }
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        let start = format!("{name}: ");
        self.head.lines().find_map(|line| line.strip_prefix(start.as_str()))
    }

    #[track_caller]
    pub fn json(&self) -> Value {
        let text = String::from_utf8_lossy(&self.body);
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error}: {text}"))
    }

    #[track_caller]
    pub fn expect(self, status: u16) -> Response {
        assert_eq!(self.status, status, "{}", String::from_utf8_lossy(&self.body));
        self
    }

    /// Returns the error code, and asserts that the error has a message and a hint.
    #[track_caller]
    pub fn code(&self) -> String {
        let error = &self.json()["error"];
        assert!(!error["message"].as_str().unwrap().is_empty());
        assert!(!error["hint"].as_str().unwrap().is_empty());
        error["code"].as_str().unwrap().to_owned()
    }
}

fn request(target: &str, headers: &str, body: &[u8]) -> Vec<u8> {
    let length = body.len();
    let head = format!(
        "{target} HTTP/1.1\r\nhost: x\r\nconnection: close\r\ncontent-length: {length}\r\n\
         {headers}\r\n"
    );
    [head.as_bytes(), body].concat()
}

/// A sidecar that runs, and the folder of its Secret.
pub struct Sidecar {
    pub process: ChildGuard,
    pub folder: PathBuf,
    /// The serial number of the sidecar's first certificate.
    serial: String,
}

impl Sidecar {
    pub fn start(cluster: &Cluster, flags: &[&str]) -> Sidecar {
        Sidecar::start_logging(cluster, flags, Stdio::inherit())
    }

    pub fn start_logging(cluster: &Cluster, flags: &[&str], log: Stdio) -> Sidecar {
        let folder = cluster.path("sidecar");
        fs::create_dir_all(folder.join("secret")).unwrap();
        let serial = replace_secret(cluster);
        let mut command = Command::new(env!("CARGO_BIN_EXE_paxos"));
        command.args(["sidecar", "--api-socket"]).arg(folder.join("http.sock"));
        command.arg("--socket").arg(folder.join("paxos.sock")).args(flags);
        // Pass one setting through the environment, as a pod would.
        command.env("PAXOS_CFG__SSH_CONFIG", folder.join("secret/ssh_config"));
        command.env_remove("SSH_AUTH_SOCK").stdin(Stdio::null()).stderr(log);
        let process = ChildGuard(command.spawn().unwrap());
        let sidecar = Sidecar { process, folder, serial };
        poll_until("the sidecar reached the cluster", || {
            let stream = UnixStream::connect(sidecar.folder.join("http.sock")).ok()?;
            (sidecar.ask_on(stream, "GET /startupz", "", b"").status == 200).then_some(())
        });
        sidecar
    }

    pub fn ask_on(
        &self,
        mut stream: impl Read + Write,
        target: &str,
        headers: &str,
        body: &[u8],
    ) -> Response {
        // The server may respond before it has read the whole request.
        let _refused = stream.write_all(&request(target, headers, body));
        Response::read(stream)
    }

    #[track_caller]
    pub fn ask_with(&self, target: &str, headers: &str, body: &[u8]) -> Response {
        let stream = UnixStream::connect(self.folder.join("http.sock")).unwrap();
        self.ask_on(stream, target, headers, body)
    }

    #[track_caller]
    pub fn ask(&self, target: &str) -> Response {
        self.ask_with(target, "", b"")
    }

    /// Runs `paxos` against the sidecar's socket, as an application's container would.
    pub fn paxos(&self, words: &[&[u8]], input: &[u8]) -> CommandOutput {
        let mut command = Command::new(env!("CARGO_BIN_EXE_paxos"));
        command.env("PAXOS_SOCKET", self.folder.join("paxos.sock"));
        command.args(words.iter().map(|word| OsStr::from_bytes(word)));
        run(&mut command, input)
    }

    pub fn metric(&self, name: &str) -> String {
        let page = String::from_utf8(self.ask("GET /metrics").expect(200).body).unwrap();
        let value = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        value.unwrap_or_else(|| panic!("no {name} in\n{page}")).to_owned()
    }

    pub fn wait_for_refused_keys(&self) {
        poll_until("new keys are reported as refused", || {
            let name = "paxos_sidecar_keys_last_reload_successful";
            (self.metric(name) == "0").then_some(())
        });
    }

    /// Sends a request without reading the response.
    pub fn send(&self, target: &str, headers: &str, body: &[u8]) -> UnixStream {
        let mut stream = UnixStream::connect(self.folder.join("http.sock")).unwrap();
        stream.set_read_timeout(Some(support::COMMAND_TIMEOUT)).unwrap();
        stream.write_all(&request(target, headers, body)).unwrap();
        stream
    }

    pub fn signal(&self, signal: Signal) {
        let pid = i32::try_from(self.process.0.id()).unwrap();
        kill_process(Pid::from_raw(pid).unwrap(), signal).unwrap();
    }
}

/// Issues a certificate, replaces the Secret, and returns the certificate's serial number.
fn replace_secret(cluster: &Cluster) -> String {
    let serial = issue(cluster);
    swap_secret(cluster);
    serial
}

fn issue(cluster: &Cluster) -> String {
    let issued = cluster.keys(&["issue", "app", "--role", "write", "-o", "json"]).expect(0).json();
    issued["serial"].as_str().unwrap().to_owned()
}

/// Updates the Secret to the newest certificate by swapping its directory, as the kubelet does.
fn swap_secret(cluster: &Cluster) {
    static SWAPS: AtomicU64 = AtomicU64::new(0);
    let secret = cluster.path("sidecar").join("secret");
    let folder = secret.to_str().unwrap();
    let config = cluster.ctl(&["ssh-config", "--person", "app", "--files-in", folder]).expect(0);
    let data = secret.join(format!("..{}", SWAPS.fetch_add(1, Ordering::Relaxed)));
    fs::create_dir(&data).unwrap();
    let keys = cluster.path("keys");
    fs::write(data.join("ssh_config"), &config.stdout).unwrap();
    for file in ["people/app", "people/app-cert.pub", "known_hosts"] {
        let from = keys.join(file);
        fs::copy(&from, data.join(from.file_name().unwrap())).unwrap();
    }
    symlink(data.file_name().unwrap(), secret.join("..data_tmp")).unwrap();
    fs::rename(secret.join("..data_tmp"), secret.join("..data")).unwrap();
    for file in ["ssh_config", "app", "app-cert.pub", "known_hosts"] {
        let _there_already = symlink(format!("..data/{file}"), secret.join(file));
    }
}

fn one_node() -> Cluster {
    Cluster::start_with(&[("node1", ALL_ROLES)], Quorums::Majority)
}

#[test]
fn each_method_has_its_statuses() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Sidecar::start(&cluster, &[]);
    let put = |target: &str, headers: &str, body: &[u8]| sidecar.ask_with(target, headers, body);

    assert_eq!(sidecar.ask("GET /v1/kv/k").expect(404).code(), "not_found");
    let written = put("PUT /v1/kv/k", "if-none-match: *\r\n", b"one\n").expect(200);
    let first = written.json()["revision"].as_u64().unwrap();
    assert_eq!(written.header("etag"), Some(format!("\"{first}\"").as_str()));
    let read = sidecar.ask("GET /v1/kv/k").expect(200);
    assert_eq!((&read.body[..], read.header("etag")), (&b"one\n"[..], written.header("etag")));
    let known = format!("if-none-match: \"{first}\"\r\n");
    assert!(sidecar.ask_with("GET /v1/kv/k", &known, b"").expect(304).body.is_empty());
    let head = sidecar.ask("HEAD /v1/kv/k").expect(200);
    assert_eq!((head.body.len(), head.header("content-length")), (0, Some("4")));
    let json = sidecar.ask_with("GET /v1/kv/k", "accept: application/json\r\n", b"").json();
    assert_eq!((&json["value"], &json["version"]), (&"one\n".into(), &1.into()));

    // Compare-and-swap, by a header and by the query.
    let matching = format!("if-match: \"{first}\"\r\n");
    let second = put("PUT /v1/kv/k", &matching, b"two").expect(200).json()["revision"].clone();
    let failed = put("PUT /v1/kv/k", &matching, b"three").expect(412);
    assert_eq!(
        (failed.code(), &failed.json()["error"]["revision"]),
        ("condition_failed".into(), &second)
    );
    assert_eq!(
        put("PUT /v1/kv/k", "if-none-match: *\r\n", b"3").expect(412).code(),
        "condition_failed"
    );
    put(&format!("PUT /v1/kv/k?revision={first}"), "", b"three").expect(409);
    put("PUT /v1/kv/k?revision=0", "", b"three").expect(409);
    put(&format!("DELETE /v1/kv/k?revision={first}"), "", b"").expect(409);
    put(&format!("PUT /v1/kv/k?revision={second}"), "", b"three").expect(200);

    // The same write with the same id is applied once; another with that id is refused.
    let once = "idempotency-key: \"job-7\"\r\n";
    let applied = put("PUT /v1/kv/once", once, b"1").expect(200).json();
    put("PUT /v1/kv/once", "", b"2").expect(200);
    assert_eq!(put("PUT /v1/kv/once", once, b"1").expect(200).json(), applied);
    assert_eq!(sidecar.ask("GET /v1/kv/once").body, b"2");
    put("PUT /v1/kv/once", once, b"3").expect(400);
    sidecar.ask("DELETE /v1/kv/once").expect(200);
    sidecar.ask("DELETE /v1/kv/once").expect(404);

    // Size limits and invalid requests.
    let most = vec![b'v'; 3 << 19];
    put("PUT /v1/kv/long", "", &most).expect(200);
    assert_eq!(sidecar.ask("GET /v1/kv/long").body, most);
    let long = [&most[..], b"v"].concat();
    assert_eq!(put("PUT /v1/kv/long", "", &long).expect(413).code(), "too_large");
    let long_key = format!("GET /v1/kv/{}", "k".repeat(4097));
    assert_eq!(sidecar.ask(&long_key).expect(413).code(), "too_large");
    for target in [
        "GET /v1/kv/%zz",
        "GET /v1/kv/k?timeout=1h",
        "GET /v1/kv/k?colour=red",
        "PUT /v1/kv/k?revision=x",
        "GET /v1/kv/?limit=0",
    ] {
        assert_eq!(sidecar.ask(target).expect(400).code(), "usage", "{target}");
    }
    assert_eq!(
        sidecar.ask("POST /v1/kv/k").expect(405).header("allow"),
        Some("get, head, put, delete")
    );
    let reading = sidecar.ask("DELETE /v1/cluster/leader").expect(405);
    assert_eq!(reading.header("allow"), Some("get, head"));
    sidecar.ask("GET /v2/kv/k").expect(404);

    let leader = sidecar.ask("GET /v1/cluster/leader").expect(200).json();
    assert_eq!((&leader["leader"], &leader["id"]), (&"node1".into(), &"1".into()));
    let members = sidecar.ask("GET /v1/cluster/members?timeout=3s").expect(200).json();
    assert_eq!(members["members"][0]["name"], "node1");
    let ready = || sidecar.ask("GET /readyz?verbose");
    poll_until("it is ready", || (ready().status == 200).then_some(()));
    assert_eq!(ready().body, b"[+]cluster ok\nok\n");
    assert_eq!(sidecar.ask("GET /livez").expect(200).body, b"ok\n");
    let refused = "paxos_sidecar_requests_total{interface=\"http\",code=\"too_large\"}";
    assert!(sidecar.metric(refused).parse::<u64>().unwrap() >= 1);
}

#[test]
fn a_key_is_the_same_over_http_and_by_the_program() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Sidecar::start(&cluster, &[]);
    let keys: [(&str, &[u8]); 7] = [
        ("/a/b", b"/a/b"),
        ("a%2Fb%252F", b"a/b%2F"),
        ("../x/..", b"../x/.."),
        ("two%0Alines%0d", b"two\nlines\r"),
        ("%FF%00x", b"\xFF\x00x"),
        ("it's%20+%22", b"it's +\""),
        ("-o", b"-o"),
    ];
    for (path, key) in keys {
        sidecar.ask_with(&format!("PUT /v1/kv/{path}"), "", path.as_bytes()).expect(200);
        // Command-line arguments cannot contain NUL bytes.
        if !key.contains(&0) {
            let got = sidecar.paxos(&[b"get", b"--raw", b"--", key], b"").expect(0);
            assert_eq!(got.stdout, path.as_bytes());
            // Read the same key directly from a node, over SSH.
            let mut command = Command::new(env!("CARGO_BIN_EXE_paxos"));
            command.arg("-F").arg(cluster.ssh_config()).args(["get", "--raw", "--"]);
            let got = run(command.arg(OsStr::from_bytes(key)), b"").expect(0);
            assert_eq!(got.stdout, path.as_bytes());
        }
    }
    let listed = sidecar.ask("GET /v1/kv/?prefix=%FF").expect(200).json();
    assert_eq!(listed["items"][0]["key_base64"], "/wB4");
    assert_eq!(
        sidecar.paxos(&[b"list", b"\xFF"], b"").expect(0).stdout(),
        "\\xFF\\x00x\t%FF%00x\n"
    );
    let page = sidecar.ask("GET /v1/kv?limit=2&after=..%2Fx%2F..&keys_only").expect(200).json();
    assert_eq!((page["items"].as_array().unwrap().len(), &page["more"]), (2, &true.into()));
    assert!(page["items"][0].get("value").is_none());

    // Commands have the same output and exit codes as on a node's own socket.
    let missing = sidecar.paxos(&[b"get", b"missing"], b"").expect(3);
    assert!(missing.stdout.is_empty() && missing.output().contains("not_found"), "{missing:?}");
    let json = sidecar.paxos(&[b"-o", b"json", b"get", b"missing"], b"").expect(3).json();
    assert_eq!(json["error"]["code"], "not_found");
    let value = vec![b'v'; 100_000];
    sidecar.paxos(&[b"put", b"piped", b"-"], &value).expect(0);
    assert_eq!(sidecar.ask("GET /v1/kv/piped").body, value);
    let answers = sidecar.paxos(&[b"batch"], b"put b 1\nget b\n").expect(0).events();
    assert_eq!((answers.len(), &answers[1]["value"]), (2, &"1".into()));
    assert!(sidecar.paxos(&[b"status"], b"").expect(0).stdout().contains("node1"));
    // `config show` needs `--to`, because each node has its own settings.
    let refused = sidecar.paxos(&[b"config", b"show"], b"").expect(64).output();
    assert!(refused.contains("--to NODE config show"), "{refused}");
    // The sidecar's certificate lacks permission to read logs.
    sidecar.paxos(&[b"logs"], b"").expect(77);
}

#[test]
fn tcp_requires_the_current_token() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let (api, health) = (free_port(), free_port());
    let token = cluster.path("token");
    fs::write(&token, "one\n").unwrap();
    let (listen, http) = (format!("127.0.0.1:{api}"), format!("127.0.0.1:{health}"));
    let flags = ["--api-listen", &listen, "--token-file", token.to_str().unwrap(), "--http", &http];
    let sidecar = Sidecar::start(&cluster, &flags);
    let ask = |port: u16, target: &str, headers: &str| {
        let stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
        sidecar.ask_on(stream, target, headers, b"")
    };
    let refused = ask(api, "GET /v1/kv/", "").expect(401);
    assert_eq!(
        (refused.code(), refused.header("www-authenticate")),
        ("denied".into(), Some("bearer"))
    );
    ask(api, "GET /v1/kv/", "authorization: Bearer one\r\n").expect(200);
    fs::write(&token, "two\n").unwrap();
    ask(api, "GET /v1/kv/", "authorization: Bearer one\r\n").expect(401);
    ask(api, "GET /v1/kv/", "authorization: Bearer two\r\n").expect(200);
    ask(health, "GET /livez", "").expect(200);
    ask(health, "GET /v1/kv/", "authorization: Bearer two\r\n").expect(404);
}

/// Writes unique keys through the sidecar from several threads until `faults` returns. Returns the
/// acknowledged keys with their revisions.
fn write_during(sidecar: &Sidecar, faults: impl FnOnce(&AtomicU64)) -> Vec<(String, u64)> {
    const WRITERS: usize = 4;
    let (stop, count) = (AtomicBool::new(false), AtomicU64::new(0));
    std::thread::scope(|scope| {
        let writers = (0..WRITERS).map(|writer| {
            let (stop, count) = (&stop, &count);
            scope.spawn(move || {
                let mut acknowledged = Vec::new();
                for number in 0.. {
                    if stop.load(Ordering::Relaxed) {
                        return acknowledged;
                    }
                    let key = format!("w/{writer}/{number}");
                    let target = format!("PUT /v1/kv/{key}?timeout=20s");
                    let id = format!("idempotency-key: {key}\r\n");
                    let written = sidecar.ask_with(&target, &id, b"v").expect(200);
                    acknowledged.push((key, written.json()["revision"].as_u64().unwrap()));
                    count.fetch_add(1, Ordering::Relaxed);
                }
                unreachable!("numbers do not end")
            })
        });
        let writers: Vec<_> = writers.collect();
        faults(&count);
        stop.store(true, Ordering::Relaxed);
        writers.into_iter().flat_map(|writer| writer.join().unwrap()).collect()
    })
}

/// Waits until `more` additional writes have been acknowledged.
fn wait_for_writes(count: &AtomicU64, more: u64) {
    let goal = count.load(Ordering::Relaxed) + more;
    poll_until("writes go on", || (count.load(Ordering::Relaxed) >= goal).then_some(()));
}

#[test]
fn no_write_is_lost_or_doubled_when_leader_or_keys_go() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let sidecar = Sidecar::start(&cluster, &[]);
    let acknowledged = write_during(&sidecar, |count| {
        wait_for_writes(count, 50);
        let leader = cluster.leader();
        cluster.kill(leader);
        wait_for_writes(count, 50);
        cluster.start_node(leader);
        // If the new certificate is corrupt, the sidecar keeps using the old keys.
        fs::write(sidecar.folder.join("secret/app-cert.pub"), "half").unwrap();
        sidecar.wait_for_refused_keys();
        wait_for_writes(count, 50);
        // New keys are in use before the old ones are refused.
        replace_secret(&cluster);
        poll_until("the new certificate is in use", || {
            (sidecar.metric("paxos_sidecar_keys_reloads_total") == "1").then_some(())
        });
        cluster.wait_healthy();
        cluster.keys(&["revoke", &sidecar.serial]).expect(0);
        wait_for_writes(count, 50);
        // If nodes reject the new keys, the sidecar keeps the old ones, even for new connections.
        let refused = issue(&cluster);
        cluster.keys(&["revoke", &refused]).expect(0);
        swap_secret(&cluster);
        sidecar.wait_for_refused_keys();
        let status = sidecar.paxos(&[b"status", b"-o", b"json"], b"").json();
        let connected = cluster.nodes.iter().find(|node| status["node"] == **node);
        cluster.kill(connected.unwrap());
        wait_for_writes(count, 50);
    });
    assert!(acknowledged.len() >= 150);
    let listed = sidecar.ask("GET /v1/kv/?prefix=w/").expect(200).json();
    let stored: std::collections::BTreeMap<&str, (u64, u64)> = listed["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(|item| {
            let number = |name: &str| item[name].as_u64().unwrap();
            (item["key"].as_str().unwrap(), (number("revision"), number("version")))
        })
        .collect();
    for (key, revision) in &acknowledged {
        assert_eq!(stored.get(key.as_str()), Some(&(*revision, 1)), "{key}");
    }
    let (key, revision) = &acknowledged[0];
    let id = format!("idempotency-key: {key}\r\n");
    let again = sidecar.ask_with(&format!("PUT /v1/kv/{key}"), &id, b"v").expect(200).json();
    assert_eq!(again["revision"].as_u64(), Some(*revision));
}

#[test]
fn no_local_read_goes_back_at_a_node_that_lags_also_after_new_keys() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let sidecar = Sidecar::start(&cluster, &[]);
    sidecar.paxos(&[b"put", b"k", b"old"], b"").expect(0);
    cluster.ssh("node2", "paxos get k").expect(0);
    cluster.kill("node2");
    cluster.ssh("node1", "paxos put k new").expect(0);
    // Only a list has shown the new value.
    assert!(sidecar.paxos(&[b"list", b"k"], b"").expect(0).stdout().contains("new"));
    replace_secret(&cluster);
    poll_until("the new keys are in use", || {
        (sidecar.metric("paxos_sidecar_keys_reloads_total") == "1").then_some(())
    });
    ["node1", "node3"].into_iter().for_each(|node| cluster.kill(node));
    cluster.start_node("node2");
    poll_until("node2 answers", || cluster.status("node2"));
    for verb in [&b"get"[..], b"list"] {
        let read = sidecar.paxos(&[verb, b"k", b"--consistency=local", b"--timeout=2s"], b"");
        assert!(read.expect(69).output().contains("no_quorum"));
    }
}

#[test]
fn a_sidecar_that_cannot_start_says_why() {
    let folder = tempfile::tempdir().unwrap();
    let sidecar = |words: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_paxos"));
        run(command.arg("sidecar").args(words).current_dir(folder.path()), b"")
    };
    assert!(sidecar(&["--help"]).expect(0).stdout().contains("--ssh-config <FILE>"));
    assert!(sidecar(&["--ssh-confg", "x"]).expect(64).output().contains("--ssh-confg"));
    let missing = sidecar(&["--ssh-config", "missing"]).expect(78).output();
    assert!(missing.contains("cannot read the ssh_config missing"), "{missing}");
    fs::write(folder.path().join("s.yaml"), "acess: group\n").unwrap();
    assert!(sidecar(&["--config", "s.yaml"]).expect(78).output().contains("did you mean access"));
}

impl Sidecar {
    /// Streams the raw lines of a response, including the headers and chunk sizes.
    pub fn stream(&self, target: &str, headers: &str) -> impl Iterator<Item = String> + use<> {
        let stream = self.send(target, headers, b"");
        std::io::BufRead::lines(std::io::BufReader::new(stream)).map(Result::unwrap)
    }
}

#[test]
fn the_history_of_a_key_is_a_stream_that_ends() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Sidecar::start(&cluster, &[]);
    sidecar.ask_with("PUT /v1/kv//app/past", "", b"v");
    let past: Vec<String> = sidecar.stream("GET /v1/history//app/past?values=true", "").collect();
    let has = |text: &str| past.iter().any(|line| line.contains(text));
    assert!(has(r#""value":"v""#) && has(r#"{"type":"end","first_revision":1,"#), "{past:?}");
}

#[test]
fn transactions_leases_locks_and_watches_work_through_a_sidecar() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let sidecar = Sidecar::start(&cluster, &[]);
    let post =
        |target: &str, body: &str| sidecar.ask_with(&format!("POST {target}"), "", body.as_bytes());
    let mut lines = sidecar.stream("GET /v1/watch?prefix=/app/a", "");
    assert!(lines.next().unwrap().contains("200"));
    let done = post("/v1/txn", "if absent /app/a\nthen put /app/a 1\nthen put /app/ab 2")
        .expect(200)
        .json();
    assert_eq!(done["succeeded"], true);
    cluster.kill("node1");
    assert_eq!(sidecar.ask("DELETE /v1/kv?prefix=/app/a").expect(200).json()["deleted"], 2);
    let kinds = lines
        .filter_map(|line| Some(serde_json::from_str::<Value>(&line).ok()?.get("type")?.clone()));
    assert_eq!(kinds.take(4).collect::<Vec<_>>(), ["put", "put", "delete", "delete"]);
    let resumed = format!("accept: text/event-stream\r\nlast-event-id: {}\r\n", done["revision"]);
    let events = sidecar.stream("GET /v1/watch?prefix=/app/a", &resumed);
    let fields: Vec<String> =
        events.filter(|it| it.starts_with("id:") || it.starts_with("event:")).take(3).collect();
    assert_eq!(fields, ["event: delete", "id: 2", "event: delete"]);
    assert_eq!(sidecar.ask(&format!("GET /v1/kv//app/a?revision={}", done["revision"])).body, b"1");

    let grant =
        || post("/v1/lease?ttl=1h", "").expect(200).json()["lease"].as_str().unwrap().to_owned();
    let (first, second) = (grant(), grant());
    let token =
        post(&format!("/v1/election//app/m?lease={first}"), "me").expect(200).json()["token"]
            .clone();
    assert!(
        sidecar.stream("GET /v1/election//app/m", "").any(|line| line.contains(r#""value":"me""#))
    );
    assert_eq!(
        post(&format!("/v1/lock//app/m?lease={second}&wait=0s"), "").expect(409).code(),
        "not_acquired"
    );
    sidecar.ask(&format!("PUT /v1/lease/{first}")).expect(200);
    sidecar.ask(&format!("DELETE /v1/lease/{first}")).expect(200);
    sidecar.ask(&format!("GET /v1/lease/{first}")).expect(404);
    let words: [&[u8]; 5] = [b"lock", b"/app/m", b"--", b"printenv", b"PAXOS_LOCK_TOKEN"];
    assert!(
        sidecar.paxos(&words, b"").expect(0).stdout().trim().parse::<u64>().ok() > token.as_u64()
    );

    assert_eq!(
        post("/v1/import", r#"{"key":"/app/i","value":"v"}"#).expect(200).json()["imported"],
        1
    );
    assert!(sidecar.stream("GET /v1/export?prefix=/app/", "").any(|line| line.contains("/app/i")));
    assert_eq!(sidecar.ask("GET /v1/kv?prefix=/app/&count").json()["count"], 1);
    for (target, status) in [
        ("GET /v1/watch//app/a?from_revision=99", 409),
        ("GET /v1/watch//app/a?limit=0", 400),
        ("POST /v1/compact?revision=1", 403),
        ("POST /v1/lock//app/m", 400),
        ("POST /v1/txn", 400),
        ("DELETE /v1/kv", 400),
        ("DELETE /v1/kv?prefix=", 400),
    ] {
        sidecar.ask(target).expect(status).code();
    }
    cluster.ssh("node2", "paxos compact 3").expect(0);
    assert_eq!(sidecar.ask("GET /v1/watch//app/a?from_revision=1").expect(410).code(), "compacted");
}
