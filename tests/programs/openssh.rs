//! Tests the standard OpenSSH client against a node: slow logins, agents and `ssh_config` tokens.

use crate::transport_fixture::*;
use paxos_ssh::controller::host::reach::login::Login;
use paxos_ssh::controller::keys::SshTarget;
use paxos_ssh::controller::keys::issuer::Issuer;
use paxos_ssh::controller::keys::signers::nobody;
use paxos_ssh::transport::client::credentials::load_identity;
use paxos_ssh::transport::client::{ClientIdentity, DialError};
use paxos_ssh::transport::settings::Settings;
use russh::keys::ssh_key::LineEnding;
use russh::keys::ssh_key::certificate::CertType;
use std::io::Write;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// A program that runs until the test is over.
pub(crate) struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ended_already = self.0.kill();
        let _ended = self.0.wait();
    }
}

/// Starts an `ssh-agent` and loads this key with `ssh-add`.
pub(crate) fn agent_with(key: &Path) -> (Running, PathBuf) {
    let socket = key.with_file_name("agent");
    let mut agent = Command::new("ssh-agent");
    agent.arg("-D").arg("-a").arg(&socket).stdout(Stdio::null());
    let agent = Running(agent.spawn().expect("there is an ssh-agent"));
    let started = Instant::now();
    while !Command::new("ssh-add")
        .arg("-q")
        .arg(key)
        .env("SSH_AUTH_SOCK", &socket)
        .stderr(Stdio::null())
        .status()
        .unwrap()
        .success()
    {
        assert!(started.elapsed() < LONG, "the agent does not take the key");
    }
    (agent, socket)
}

#[tokio::test]
async fn a_passphrase_may_take_longer_than_a_keepalive() {
    // Keepalives are due every 100 ms, while entering the passphrase takes a second.
    let client_keepalive = Duration::from_millis(100);
    let settings = Settings { client_keepalive, ..Settings::default() };
    assert!(settings.login_grace >= Duration::from_secs(120), "sshd gives as much");
    let Some(stock) = Stock::with(settings).await else { return };
    let path = |name: &str| stock.directory.path().join(name);
    let locked = Command::new("ssh-keygen")
        .args(["-q", "-p", "-N", "secret", "-f"])
        .arg(path("key"))
        .stdout(Stdio::null())
        .status();
    assert!(locked.unwrap().success());
    std::fs::write(path("ask"), "#!/bin/sh\nsleep 1\necho secret\n").unwrap();
    std::fs::set_permissions(path("ask"), PermissionsExt::from_mode(0o700)).unwrap();
    let mut ssh = tokio::process::Command::new("ssh");
    ssh.arg("-F").arg(path("config")).args(["-o", "BatchMode=no", "node1", "both", "out", "", "0"]);
    ssh.env("SSH_ASKPASS", path("ask")).env("SSH_ASKPASS_REQUIRE", "force").env("DISPLAY", ":0");
    let output = within("ssh", ssh.stdin(Stdio::null()).output()).await.unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!((output.status.code(), &output.stdout[..]), (Some(0), &b"out"[..]), "{error}");
}

#[tokio::test]
async fn the_sixth_key_is_let_in_and_the_seventh_is_not() {
    let Some(stock) = Stock::new().await else { return };
    let ClientIdentity::Key(key) = stock.cluster.listed_key("bob") else { panic!("a plain key") };
    stock.write_identity(&key, None);
    let mut others = Vec::new();
    for n in 0..6 {
        let path = stock.directory.path().join(format!("other{n}"));
        write_private(&path, &new_key().to_openssh(LineEnding::LF).unwrap());
        others.extend(["-i".to_owned(), path.display().to_string()]);
    }
    let options: Vec<&str> = others.iter().map(String::as_str).collect();
    let command = ["both", "out", "err", "0"];
    let sixth = stock.run_with(&options[..10], &command, b"").await;
    assert_eq!(sixth.2, Some(0), "{}", String::from_utf8_lossy(&sixth.1));
    let seventh = stock.run_with(&options, &command, b"").await;
    assert_eq!(seventh.2, Some(255));
    let error = String::from_utf8_lossy(&seventh.1);
    assert!(error.contains("Too many authentication"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn uploads_over_one_connection_survive_new_keys() {
    // Allow a rekey after every MiB, started by either side.
    let settings = Settings { rekey_bytes: 1 << 20, ..Settings::default() };
    let Some(stock) = Stock::with(settings).await else { return };
    let control = format!("ControlPath={}", stock.directory.path().join("control").display());
    let master = ["-o", "ControlMaster=auto", "-o", &control, "-o", "ControlPersist=20"];
    let input: Vec<u8> = (0..16_000_000_u32).map(|n| (n ^ (n >> 9)) as u8).collect();
    for limit in ["RekeyLimit=default none", "RekeyLimit=1M"] {
        let share = [&master[..], &["-o", limit]].concat();
        let first = stock.run_with(&share, &["both", "out", "err", "0"], b"").await;
        assert_eq!(first.2, Some(0));
        let upload = || stock.run_with(&share, &["cat"], &input);
        let all = tokio::join!(upload(), upload(), upload(), upload(), upload(), upload());
        for (out, error, exit) in [all.0, all.1, all.2, all.3, all.4, all.5] {
            assert_eq!(exit, Some(0), "{limit}: {}", String::from_utf8_lossy(&error));
            assert!(out == input, "{limit}: {} bytes came back", out.len());
        }
        stock.run_with(&["-O", "exit", "-o", &control], &[], b"").await;
    }
    assert_eq!(stock.node.counters.authenticated.value(), 2, "a connection was not shared");
}

/// When a multiplexed client is killed, the SSH control master sends EOF as if the input were
/// complete.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_killed_client_sent_is_no_whole_input() {
    let Some(stock) = Stock::new().await else { return };
    let control = format!("ControlPath={}", stock.directory.path().join("control").display());
    let share = ["-o", "ControlMaster=auto", "-o", &control, "-o", "ControlPersist=20"];
    assert_eq!(stock.run_with(&share, &["take"], b"all").await.2, Some(0));
    stock.node.wait_seen("whole").await;
    for times in 1..=10 {
        let mut client = Command::new("ssh");
        client.arg("-F").arg(stock.directory.path().join("config")).args(share);
        client.args(["node1", "take"]).stdin(Stdio::piped()).stderr(Stdio::null());
        let mut client = Running(client.spawn().unwrap());
        client.0.stdin.as_mut().unwrap().write_all(b"a part").unwrap();
        within("its input", stock.node.wait_seen_times("a piece", times + 1)).await;
        client.0.kill().unwrap();
        // The control master sends nothing until it has other work, so run another command.
        assert_eq!(stock.run_with(&share, &["both", "out", "err", "0"], b"").await.2, Some(0));
        within("its end", stock.node.wait_seen_times("cut off", times)).await;
    }
    stock.run_with(&["-O", "exit", "-o", &control], &[], b"").await;
}

#[tokio::test]
async fn a_client_over_the_connection_limit_is_told_so() {
    let settings = Settings { connections_max: 1, ..Settings::default() };
    let Some(stock) = Stock::with(settings).await else { return };
    let alice = stock.cluster.person("alice");
    let held = stock.node.dial_as(&alice).await.unwrap();
    for _ in 0..3 {
        let (_, error, exit) = stock.run(&["both", "out", "err", "0"], b"").await;
        let error = String::from_utf8_lossy(&error);
        assert_eq!(exit, Some(255));
        assert!(error.contains("this node has reached its limit of 1 connections"), "{error}");
        let error = stock.node.dial_as(&alice).await.err().unwrap();
        assert!(matches!(&error, DialError::TurnedAway { .. }), "{error}");
        assert!(error.to_string().contains("use another node"), "{error}");
    }
    drop(held);
    within("the place", async {
        while stock.run(&["both", "out", "err", "0"], b"").await.2 != Some(0) {}
    })
    .await;
}

#[tokio::test]
async fn a_user_with_all_connections_gives_one_up_for_another_user() {
    let settings = Settings { connections_max: 2, ..Settings::default() };
    let Some(stock) = Stock::with(settings).await else { return };
    let [alice, bob] = ["alice", "bob"].map(|name| stock.cluster.person(name));
    let oldest = stock.node.dial_as(&alice).await.unwrap();
    let newest = stock.node.dial_as(&alice).await.unwrap();
    let reason = match stock.node.dial_as(&alice).await {
        Ok(third) => within("its end", third.closed()).await,
        Err(error) => error.to_string(),
    };
    assert!(reason.contains("this node has reached its limit of 2 connections"), "{reason}");
    let bobs = stock.node.dial_as(&bob).await.unwrap();
    within("its end", newest.closed()).await;
    assert!(bobs.exec("wait").await.is_ok() && oldest.exec("wait").await.is_ok());
}

#[tokio::test]
async fn an_agent_signs_for_a_certificate_that_it_does_not_hold() {
    let Some(stock) = Stock::new().await else { return };
    let key = new_key();
    let path = |name: &str| stock.directory.path().join(name);
    write_private(&path("id.work"), &key.to_openssh(LineEnding::LF).unwrap());
    let (_agent, socket) = agent_with(&path("id.work"));
    std::fs::remove_file(path("id.work")).unwrap();
    let certificate = stock.cluster.person_certificate(&key, "carol", CertType::User);
    std::fs::write(path("carol-cert.pub"), certificate.to_openssh().unwrap()).unwrap();
    std::fs::write(path("id.work.pub"), key.public_key().to_openssh().unwrap()).unwrap();
    let named = path("carol-cert.pub");
    let identity = load_identity(Some(&path("id.work")), Some(&named), Some(&socket)).unwrap();
    stock.node.dial_as(&identity).await.unwrap();
    // Without a certificate only the plain key is left, and it is not listed.
    let identity = load_identity(Some(&path("id.work")), None, Some(&socket)).unwrap();
    let error = stock.node.dial_as(&identity).await.err().unwrap();
    assert!(matches!(error, DialError::Denied { .. }), "{error}");
}

fn target(name: &str, port: u16) -> SshTarget {
    SshTarget { name: name.to_owned(), host: "127.0.0.1".to_owned(), port, proxy_command: None }
}

/// Returns the settings that `ssh -G` resolves for this host name.
async fn settings_for(config: &Path, name: &str) -> String {
    let mut ssh = tokio::process::Command::new("ssh");
    let output = ssh.arg("-F").arg(config).args(["-G", name]).stdin(Stdio::null()).output();
    let output = within("ssh -G", output).await.unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[tokio::test]
async fn the_host_alias_any_picks_a_node_that_answers() {
    let Some(stock) = Stock::new().await else { return };
    let directory = stock.directory.path().join("100% any");
    let issuer = Issuer::open_or_init(&directory, "test", nobody).unwrap();
    let port = stock.node.address.port();
    // Node `a` accepts connections but never responds, like a frozen process. Node `b` is down.
    let stopped = TcpListener::bind("127.0.0.1:0").unwrap();
    let gone = support::free_port();
    let stopped_port = stopped.local_addr().unwrap().port();
    let targets = [target("a", stopped_port), target("b", gone), target("c", port)];
    let config = issuer.write_ssh_config(&targets).unwrap();
    let found = settings_for(&config, "any").await;
    let has = |line: &str| found.lines().any(|l| l == line);
    assert!(has(&format!("port {port}")) && has("hostkeyalias c.test.paxos"), "{found}");
    assert!(has("stricthostkeychecking true") && has("serveraliveinterval 5"), "{found}");
    // If no node responds, the alias selects the first node, so that `ssh` reports its error.
    let config = issuer.write_ssh_config(&targets[1..2]).unwrap();
    assert!(settings_for(&config, "any").await.contains(&format!("port {gone}\n")));
    // A node that is actually named `any` takes precedence over the alias.
    let config = issuer.write_ssh_config(&[target("any", gone), target("c", port)]).unwrap();
    assert!(settings_for(&config, "any").await.contains(&format!("port {gone}\n")));
}

#[tokio::test]
async fn a_stopped_node_does_not_hold_the_stock_client() {
    let directory = tempfile::tempdir().unwrap();
    let issuer = Issuer::open_or_init(directory.path(), "test", nobody).unwrap();
    let stopped = TcpListener::bind("127.0.0.1:0").unwrap();
    let target = target("a", stopped.local_addr().unwrap().port());
    let config = issuer.write_ssh_config(&[target]).unwrap();
    // Shorten the timeout to keep the test fast.
    let text = std::fs::read_to_string(&config).unwrap();
    assert!(text.contains("ConnectTimeout 10\n"), "{text}");
    std::fs::write(&config, text.replace("ConnectTimeout 10\n", "ConnectTimeout 1\n")).unwrap();
    let mut ssh = tokio::process::Command::new("ssh");
    ssh.arg("-F").arg(&config).args(["a", "paxos", "status"]).stdin(Stdio::null());
    let output = within("ssh", ssh.output()).await.unwrap();
    assert_eq!(output.status.code(), Some(255));
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(error.contains("timed out"), "{error}");
}

/// In a bastion's `ansible_ssh_common_args`, `%h` and `%p` refer to the host's sshd, not to the
/// node.
#[tokio::test]
async fn a_bastion_is_sent_to_the_host_of_a_node() {
    let directory = tempfile::tempdir().unwrap();
    let seen = directory.path().join("seen");
    // `ssh` kills a proxy command that closes its output, so use `tee` instead of a redirection.
    let gateway = format!("ProxyCommand=echo %h:%p | tee '{}'", seen.display());
    let login = Login {
        host: "db1.invalid".to_owned(),
        port: Some(2222),
        user: None,
        key: None,
        arguments: vec!["-o".to_owned(), gateway],
        becomes_root: false,
    };
    let issuer = Issuer::open_or_init(directory.path(), "test", nobody).unwrap();
    let target = SshTarget { proxy_command: Some(login.proxy_command()), ..target("a", 7022) };
    let config = issuer.write_ssh_config(&[target]).unwrap();
    let mut ssh = tokio::process::Command::new("ssh");
    ssh.arg("-F").arg(&config).args(["a", "true"]).stdin(Stdio::null());
    let output = within("ssh", ssh.output()).await.unwrap();
    assert_eq!(output.status.code(), Some(255));
    let seen = std::fs::read_to_string(&seen).unwrap_or_default();
    assert_eq!(seen, "db1.invalid:2222\n");
}
