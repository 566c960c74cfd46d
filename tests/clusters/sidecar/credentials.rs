//! Tests how a running sidecar picks up a new SSH certificate or a new token file.

use super::Sidecar;
use super::http_client::exchange;
use super::secret::mount_newest_certificate;
use super::writers::{wait_for_writes, write_during};
use crate::coordination::one_node;
use crate::keys::fixtures::issue_without_revoking;
use crate::permit;
use rustix::process::Signal;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::os::unix::fs::OpenOptionsExt;
use std::process::Stdio;
use std::time::Duration;
use support::{ChildGuard, free_port, poll_until};

#[test]
fn open_connections_survive_a_renewal_and_lose_permissions_that_are_removed() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Sidecar::start(&cluster, &[]);
    let replace_certificate = |permissions: &str| {
        let reloads = || sidecar.metric("paxos_sidecar_keys_reloads_total");
        let before = reloads();
        issue_without_revoking(&cluster, "app", permissions, Duration::from_secs(3600));
        mount_newest_certificate(&cluster);
        poll_until("the new certificate is in use", || (reloads() != before).then_some(()));
    };
    // One `paxos batch` and two watches stay open throughout the test.
    let mut command = sidecar.paxos_command();
    command.arg("batch");
    let mut batch =
        ChildGuard(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap());
    let mut responses = BufReader::new(batch.0.stdout.take().unwrap()).lines();
    let mut batch_can_write = |key: &str| {
        let _may_have_exited = writeln!(batch.0.stdin.as_mut().unwrap(), "put {key} v");
        responses.next();
        cluster.ssh("node1", &format!("paxos get {key}")).code() == 0
    };
    let [mut permitted_watch, denied_watch] = ["own/k", "pay/k"].map(|key| {
        let mut lines = sidecar.response_lines(&format!("GET /v1/watch/{key}"), "");
        assert!(lines.next().unwrap().contains("200"));
        lines
    });
    assert!(batch_can_write("pay/first"));
    replace_certificate("write");
    assert!(batch_can_write("pay/renewed"));

    // The new certificate excludes `pay/`. The concurrent writes under `w/` must not notice.
    let written = write_during(&sidecar, |count| {
        replace_certificate("write:own/,write:w/");
        wait_for_writes(count, 10);
    });
    for key in ["pay/k", "own/k"] {
        cluster.ssh("node1", &format!("paxos put {key} secret")).expect(0);
    }
    assert!(!batch_can_write("pay/narrowed"));
    let rest: String = denied_watch.collect();
    assert!(rest.contains("denied") && !rest.contains("secret"), "{rest}");
    assert!(permitted_watch.any(|line| line.contains("secret")));
    let listed = sidecar.request("GET /v1/kv/?prefix=w/").expect(200).json();
    assert!(!written.is_empty());
    assert!(listed["items"].as_array().unwrap().iter().all(|item| item["version"] == 1));
}

#[test]
fn sighup_reloads_the_credentials_and_the_token_and_logs_the_result() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let (token, log) = (cluster.path("token"), cluster.path("sidecar.log"));
    fs::write(&token, "one").unwrap();
    let listen = format!("--etcd-listen=127.0.0.1:{}", free_port());
    let flags = [&listen, "--token-file", token.to_str().unwrap()];
    let sidecar = Sidecar::start_with_log(&cluster, &flags, fs::File::create(&log).unwrap().into());
    let wait_for_log = |text: &str| {
        poll_until(text, || fs::read_to_string(&log).unwrap().contains(text).then_some(()));
    };
    let mut watch = sidecar.response_lines("GET /v1/watch/k", "");
    assert!(watch.next().unwrap().contains("200"));
    sidecar.signal(Signal::HUP);
    sidecar.wait_for_first_reload();
    ["(SIGHUP)", "reloaded the credentials", "reloaded the token file"]
        .into_iter()
        .for_each(wait_for_log);

    // If the files are unusable, the sidecar logs that and continues with the old ones.
    fs::remove_file(&token).unwrap();
    fs::write(sidecar.folder.join("secret/app-cert.pub"), "half").unwrap();
    sidecar.signal(Signal::HUP);
    ["cannot use the token file", "the old ones stay in use"].into_iter().for_each(wait_for_log);
    sidecar.request_with("PUT /v1/kv/k", "", b"still").expect(200);
    assert!(watch.any(|line| line.contains("still")));
}

#[test]
fn the_api_port_requires_the_current_token() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let (api, health) = (free_port(), free_port());
    let token = cluster.path("token");
    fs::write(&token, "one\n").unwrap();
    let (listen, http) = (format!("127.0.0.1:{api}"), format!("127.0.0.1:{health}"));
    let flags = ["--api-listen", &listen, "--token-file", token.to_str().unwrap(), "--http", &http];
    let _sidecar = Sidecar::start(&cluster, &flags);
    let request_at = |port: u16, target: &str, headers: &str| {
        let stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
        exchange(stream, target, headers, b"")
    };
    let refused = request_at(api, "GET /v1/kv/", "").expect(401);
    assert_eq!(
        (refused.error_code(), refused.header("www-authenticate")),
        ("denied".into(), Some("bearer"))
    );
    request_at(api, "GET /v1/kv/", "authorization: Bearer one\r\n").expect(200);
    let mut watch = TcpStream::connect(("127.0.0.1", api)).unwrap();
    watch.set_read_timeout(Some(support::COMMAND_TIMEOUT)).unwrap();
    let head = "GET /v1/watch/k HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer one\r\n\r\n";
    watch.write_all(head.as_bytes()).unwrap();
    let mut lines = BufReader::new(watch).lines().map(Result::unwrap);
    assert_eq!(lines.next().unwrap(), "HTTP/1.1 200 OK");
    fs::write(&token, "two\n").unwrap();
    // The new token also ends the stream that was opened with the old one.
    let deadline = std::time::Instant::now() + support::COMMAND_TIMEOUT;
    let mut lines = lines.take_while(|_| std::time::Instant::now() < deadline);
    assert!(lines.any(|line| line.contains("\"denied\"")), "the watch continues");
    request_at(api, "GET /v1/kv/", "authorization: Bearer one\r\n").expect(401);
    request_at(api, "GET /v1/kv/", "authorization: Bearer two\r\n").expect(200);
    // The health port needs no token, and does not serve the API.
    request_at(health, "GET /livez", "").expect(200);
    request_at(health, "GET /v1/kv/", "authorization: Bearer two\r\n").expect(404);
}

#[test]
fn a_change_among_the_included_files_is_noticed() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Sidecar::start(&cluster, &[]);
    let folder = cluster.path("conf.d");
    fs::create_dir(&folder).unwrap();
    let config = cluster.path("sidecar/secret/ssh_config");
    let text = format!("Include {}/*\n{}", folder.display(), fs::read_to_string(&config).unwrap());
    fs::write(cluster.path("new"), text).unwrap();
    fs::rename(cluster.path("new"), config).unwrap();
    sidecar.wait_for_first_reload();
    // First a new file appears in the directory, and then that file is edited in place.
    let mut options = fs::OpenOptions::new();
    options.create(true).append(true).mode(0o600);
    let mut file = options.open(folder.join("own")).unwrap();
    let reloads = || sidecar.metric("paxos_sidecar_keys_reloads_total");
    poll_until("the new file is read", || (reloads() == "2").then_some(()));
    file.write_all(b"Port invalid\n").unwrap();
    sidecar.wait_for_failed_reload();
}
