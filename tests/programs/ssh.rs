//! Tests the `paxos` command and the Rust client over SSH: key files, failover between nodes, and
//! values of every kind. The SSH server is real, but the node behind it is fake. The standard `ssh`
//! client is tested in `tests/programs/transport.rs` and in the cluster tests.

use crate::openssh::agent_with;
use crate::program::{code, feed, paxos, text};
use arc_swap::ArcSwap;
use bytes::Bytes;
use paxos_ssh::client::cluster::{Cluster, Opens};
use paxos_ssh::client::ssh_config::SshConfig;
use paxos_ssh::internal::client::Submit;
use paxos_ssh::internal::transport::Bundle;
use paxos_ssh::internal::wire::ClientRequest;
use paxos_ssh::paxos::ballot::{ClusterId, NodeId};
use paxos_ssh::store::command::Condition;
use paxos_ssh::store::request::Response;
use paxos_ssh::telemetry::watchdog::Watchdog;
use paxos_ssh::transport::counters::Counters;
use paxos_ssh::transport::pki::bundle::{Ca, CaRole, CaStage};
use paxos_ssh::transport::pki::certify::{
    PersonGrant, Validity, certificate_line, host_certificate, new_key, peer_certificate,
    person_certificate, public_line, write_private_key,
};
use paxos_ssh::transport::pki::identity::{NodeKeys, Trust};
use paxos_ssh::transport::pki::live::LiveTrust;
use paxos_ssh::transport::pki::rights::Rights;
use paxos_ssh::transport::server::{LinkDown, PeerEvents, Server, ServerOptions};
use paxos_ssh::transport::settings::Settings;
use paxos_ssh::transport::{Lane, LocalNode};
use paxos_ssh::wire::error::Code;
use russh::keys::{Certificate, PrivateKey, PublicKey};
use std::fmt::Write as _;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::{Command, Output};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use support::fake_node::{Behaviour, FakeNode};
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio_util::sync::CancellationToken;

const CLUSTER: &str = "test";

/// Ignores peer events, which these tests do not use.
struct NoPeers;

impl PeerEvents for NoPeers {
    fn frame(&self, _from: NodeId, _lane: Lane, _body: Bytes) {}
    fn link_up(&self, _peer: NodeId, _lane: Lane) {}
    fn link_down(&self, _peer: NodeId, _lane: Lane, _why: LinkDown) {}
}

/// Two nodes with a server each and one store behind both, and a directory with an ssh_config.
struct World {
    fake: FakeNode,
    directory: TempDir,
    operator: PrivateKey,
    host_certificates: Vec<Certificate>,
    addresses: Vec<SocketAddr>,
    runtime: Runtime,
}

impl World {
    fn start() -> World {
        let (host, peer, operator) =
            (new_key("host").unwrap(), new_key("peer").unwrap(), new_key("operator").unwrap());
        let ca = |role, key: &PrivateKey| Ca {
            role,
            stage: CaStage::Current,
            key: key.public_key().clone(),
        };
        let bundle = Bundle {
            epoch: 1,
            cluster: CLUSTER.to_owned(),
            cluster_id: ClusterId(1),
            ca_keys: vec![
                ca(CaRole::Host, &host),
                ca(CaRole::Peer, &peer),
                ca(CaRole::Operator, &operator),
            ],
            revocations: Vec::new(),
        };
        let trust = Arc::new(LiveTrust::new(Trust::from_bundle(bundle, Vec::new())));
        let runtime = Runtime::new().unwrap();
        let fake = FakeNode::new();
        let (mut addresses, mut host_certificates) = (Vec::new(), Vec::new());
        for id in 1..=2 {
            let keys = node_keys(id, &host, &peer);
            host_certificates.push(keys.host_certificate.clone());
            let options = ServerOptions {
                local: LocalNode {
                    id: NodeId(id),
                    cluster: CLUSTER.into(),
                    cluster_id: "1".into(),
                },
                settings: Settings::default(),
                trust: Arc::clone(&trust),
                keys: Arc::new(ArcSwap::from_pointee(keys)),
                peers: Arc::new(NoPeers),
                sessions: Arc::new(fake.api()),
                counters: Arc::new(Counters::default()),
                watchdog: Watchdog::default(),
            };
            let server = runtime.block_on(Server::bind(&["127.0.0.1:0".to_owned()], options));
            let server = server.unwrap();
            addresses.push(server.addresses()[0]);
            runtime.spawn(server.run(CancellationToken::new()));
        }
        let directory = tempfile::tempdir().unwrap();
        let line = format!("@cert-authority *.{CLUSTER}.paxos {}", public_line(host.public_key()));
        std::fs::write(directory.path().join("known_hosts"), line).unwrap();
        let world = World { fake, directory, operator, host_certificates, addresses, runtime };
        world.write_person("alice", &["admin"]);
        world.write_config(world.addresses[0].port(), world.addresses[1].port());
        world
    }

    /// Writes a key and its certificate, as `paxos-ctl keys issue` does.
    fn write_person(&self, name: &str, rights: &[&str]) {
        let key = new_key(name).unwrap();
        let grant = PersonGrant {
            name: name.to_owned(),
            rights: Rights::from_words(rights.iter().copied()).unwrap(),
            source_addresses: None,
            force_command: None,
        };
        let (subject, now) = (key.public_key(), validity());
        let signed = person_certificate(&self.operator, subject, &grant, CLUSTER, 7, now);
        let path = self.directory.path().join("id");
        write_private_key(&path, &key).unwrap();
        let line = certificate_line(&signed.unwrap());
        std::fs::write(self.directory.path().join("id-cert.pub"), line).unwrap();
    }

    fn write_config(&self, port1: u16, port2: u16) {
        let here = self.directory.path().display();
        let mut text = String::new();
        for (name, port) in [("node1", port1), ("node2", port2)] {
            write!(
                text,
                "Host {name}\n  HostName 127.0.0.1\n  Port {port}\n  \
                 HostKeyAlias {name}.{CLUSTER}.paxos\n  \
                 UserKnownHostsFile {here}/known_hosts\n  GlobalKnownHostsFile none\n  \
                 StrictHostKeyChecking yes\n  IdentitiesOnly yes\n  \
                 IdentityFile {here}/id\n  CertificateFile {here}/id-cert.pub\n\n"
            )
            .unwrap();
        }
        std::fs::write(self.config(), text).unwrap();
    }

    fn config(&self) -> std::path::PathBuf {
        self.directory.path().join("ssh_config")
    }

    fn run(&self, words: &[&str], stdin: &[u8]) -> Output {
        run(&self.config(), words, stdin)
    }
}

fn validity() -> Validity {
    Validity::starting(SystemTime::now(), Duration::from_secs(3600))
}

fn node_keys(id: u64, host: &PrivateKey, peer: &PrivateKey) -> NodeKeys {
    let key = new_key("node").unwrap();
    let (subject, name) = (key.public_key(), format!("node{id}"));
    let host_certificate =
        host_certificate(host, subject, &name, CLUSTER, 1000 + id, validity()).unwrap();
    let peer_certificate =
        peer_certificate(peer, subject, NodeId(id), CLUSTER, 2, validity()).unwrap();
    let key = Arc::new(key);
    NodeKeys { host_key: Arc::clone(&key), host_certificate, peer_key: key, peer_certificate }
}

fn run(config: &Path, words: &[&str], stdin: &[u8]) -> Output {
    let mut command = paxos();
    command.env("PAXOS_SSH_CONFIG", config).args(words);
    feed(command, stdin)
}

/// A port without a listener.
fn dead_port() -> u16 {
    support::free_port()
}

#[test]
fn verbs_go_over_ssh() {
    let world = World::start();
    let put = world.run(&["--to", "node1", "put", "a key", "it's \"two\" $words"], b"");
    assert_eq!((code(&put), text(&put.stdout), text(&put.stderr)), (0, "revision 1\n", ""));
    let get = world.run(&["--to=node2", "get", "a key"], b"");
    assert_eq!((code(&get), text(&get.stdout)), (0, "it's \"two\" $words\n"));
    let get = world.run(&["get", "missing", "-o", "json"], b"");
    assert_eq!(code(&get), 3);
    assert!(text(&get.stdout).starts_with("{\"ok\":false,\"error\":{\"code\":\"not_found\""));
    world.fake.set_behaviour(Behaviour::NoQuorum);
    assert_eq!(code(&world.run(&["put", "k", "v"], b"")), 69);
    world.fake.set_behaviour(Behaviour::Unknown);
    assert_eq!(code(&world.run(&["put", "k", "v"], b"")), 74);
}

#[test]
fn values_keep_every_byte() {
    let world = World::start();
    let long: Vec<u8> = (0..=255).cycle().take(1 << 20).collect();
    for value in [&long[..], b"", b"-", b"\xff\xfe", b"a\r\n"] {
        assert_eq!(code(&world.run(&["put", "k", "-"], value)), 0);
        assert_eq!(world.fake.value(b"k").unwrap(), value);
        assert_eq!(world.run(&["get", "--raw", "k"], b"").stdout, value);
    }
    // This argument may not fit in one SSH packet, so `paxos` sends it through standard input.
    let word = "w".repeat(100_000);
    assert_eq!(code(&world.run(&["put", "k", &word], b"")), 0);
    assert_eq!(world.fake.value(b"k").unwrap(), word);
}

#[test]
fn a_batch_goes_over_ssh() {
    let world = World::start();
    let input: String = (0..20_000).map(|n| format!("put k{n} {n}\n")).collect();
    let output = world.run(&["batch", "--window", "64"], input.as_bytes());
    assert_eq!((code(&output), text(&output.stderr)), (0, ""));
    assert_eq!(text(&output.stdout).lines().count(), 20_000);
    assert_eq!(world.fake.proposed(), 20_000);
}

#[test]
fn the_next_node_is_asked_when_one_cannot_be_reached() {
    let world = World::start();
    world.write_config(dead_port(), world.addresses[1].port());
    let put = world.run(&["--to", "node1,node2", "put", "k", "v"], b"");
    assert_eq!((code(&put), text(&put.stdout), text(&put.stderr)), (0, "revision 1\n", ""));
    assert_eq!(code(&world.run(&["put", "k", "-"], b"again")), 0);
    assert_eq!(world.fake.value(b"k").unwrap(), "again");
    // A node that accepts the connection but never responds must not use up the whole timeout.
    let mute = TcpListener::bind("127.0.0.1:0").unwrap();
    world.write_config(mute.local_addr().unwrap().port(), world.addresses[1].port());
    assert_eq!(code(&world.run(&["put", "k", "v", "--timeout", "4s"], b"")), 0);
    world.write_config(dead_port(), dead_port());
    let put = world.run(&["put", "k", "v", "-o", "json"], b"");
    assert_eq!(code(&put), 69);
    assert!(text(&put.stdout).contains("node1: ") && text(&put.stdout).contains("node2: "));
    assert_eq!(world.fake.proposed(), 3);
}

#[test]
fn unknown_clients_and_untrusted_hosts_are_refused() {
    let world = World::start();
    world.write_person("bob", &["read:/app/"]);
    let put = world.run(&["put", "k", "v"], b"");
    assert_eq!(code(&put), 77);
    assert!(text(&put.stderr).starts_with("paxos: bob may not write \"k\" (denied)"), "{put:?}");

    let stranger = World::start();
    stranger.write_config(world.addresses[0].port(), world.addresses[1].port());
    let untrusted = stranger.run(&["status"], b"");
    assert_eq!(code(&untrusted), 69);
    assert!(text(&untrusted.stderr).contains("is not trusted"), "{untrusted:?}");

    let known_hosts = world.directory.path().join("known_hosts");
    std::fs::copy(known_hosts, stranger.directory.path().join("known_hosts")).unwrap();
    let refused = stranger.run(&["status"], b"");
    assert_eq!(code(&refused), 77);
    assert!(text(&refused.stderr).contains("no node accepts this key"), "{refused:?}");
}

#[test]
fn programs_call_over_ssh() {
    let world = World::start();
    let config = SshConfig::load(&world.config()).unwrap();
    let nodes = ["node1", "node2"].map(|name| config.node(name, None).unwrap());
    world.runtime.block_on(async {
        let cluster = Arc::new(Cluster::new(nodes.to_vec()));
        let put = |n: u32| ClientRequest::put(format!("k{n}").into(), vec![b'v'; 256].into());
        let calls = (0..500).map(|n| {
            let cluster = Arc::clone(&cluster);
            tokio::spawn(async move { cluster.submit(put(n), Duration::from_secs(20)).await })
        });
        for call in calls.collect::<Vec<_>>() {
            assert!(matches!(call.await.unwrap(), Ok(Response::Written { .. })));
        }
        let again = ClientRequest::put_if("k1".into(), Bytes::new(), Condition::Absent);
        let failure = cluster.submit(again, Duration::from_secs(20)).await.unwrap_err();
        assert_eq!(failure.code, Code::ConditionFailed);
    });
}

#[test]
fn a_program_that_runs_on_finds_the_keys_that_were_renewed() {
    let (world, stranger) = (World::start(), World::start());
    for file in ["id", "id-cert.pub"] {
        let (from, to) = (stranger.directory.path(), world.directory.path());
        std::fs::copy(from.join(file), to.join(file)).unwrap();
    }
    let config = SshConfig::load(&world.config()).unwrap();
    let nodes = ["node1", "node2"].map(|name| config.node(name, None).unwrap());
    world.runtime.block_on(async {
        let cluster = Cluster::new(nodes.to_vec());
        let put = || ClientRequest::put("k".into(), "v".into());
        let failure = cluster.submit(put(), Duration::from_secs(1)).await.unwrap_err();
        assert_eq!((failure.code, world.fake.proposed()), (Code::NoQuorum, 0), "{failure:?}");
        world.write_person("alice", &["admin"]);
        let written = cluster.submit(put(), Duration::from_secs(20)).await;
        assert!(matches!(written, Ok(Response::Written { .. })), "{written:?}");
    });
}

#[test]
fn keys_in_files_count_beside_an_agent_and_useless_ones_are_no_outage() {
    let world = World::start();
    let home = world.directory.path();
    let printed = std::fs::read_to_string(world.config()).unwrap();
    let lines = printed.lines().filter(|it| !it.contains("Identit") && !it.contains("Certific"));
    let own = lines.collect::<Vec<_>>().join("\n");
    write_private_key(&home.join("other"), &new_key("other").unwrap()).unwrap();
    let mut keygen = Command::new("ssh-keygen");
    keygen.args(["-q", "-N", "", "-t", "rsa", "-b", "2048", "-f"]).arg(home.join("rsa"));
    assert!(keygen.status().unwrap().success());
    let (_agent, agent) = agent_with(&home.join("other"));
    let gone = home.join("gone");
    let expect = |exit, agent: &Path, top: &str| {
        std::fs::write(world.config(), format!("{top}\n{own}")).unwrap();
        let mut command = paxos();
        command.env("HOME", home).env("SSH_AUTH_SOCK", agent);
        command.env("PAXOS_SSH_CONFIG", world.config()).args(["put", "k", "v"]);
        let output = feed(command, b"");
        assert_eq!(code(&output), exit, "{top}: {output:?}");
    };
    expect(77, &agent, "");
    expect(77, &gone, "");
    expect(78, &gone, "IdentityFile ~/rsa");
    expect(0, &gone, "IdentityFile ~/rsa\nIdentityFile ~/other\nIdentityFile ~/id");
    std::fs::create_dir(home.join(".ssh")).unwrap();
    std::fs::copy(home.join("id-cert.pub"), home.join(".ssh/id_ed25519-cert.pub")).unwrap();
    expect(77, &agent, "");
    let key = home.join(".ssh/id_ed25519");
    std::fs::copy(home.join("id"), &key).unwrap();
    expect(0, &agent, "");
    expect(0, &gone, "");
    let (_holder, holder) = agent_with(&key);
    std::fs::remove_file(key).unwrap();
    expect(0, &holder, "");
    expect(0, &gone, "IdentityAgent ~/.ssh/agent");
}

#[test]
fn a_login_that_a_bastion_refused_is_shown_and_not_repeated() {
    let world = World::start();
    let printed = std::fs::read_to_string(world.config()).unwrap();
    let log = world.directory.path().join("logins");
    let refusal = "me@gate: Permission denied (publickey).";
    for (words, said, exit, logins) in [
        (&["get", "k"][..], refusal, 77, 1),
        (&["lock", "k", "--", "true"][..], refusal, 77, 1),
        (&["get", "k"][..], "Host key verification failed.", 77, 1),
        (&["status"][..], "channel 0: open failed: connect failed", 69, 2),
    ] {
        let way = format!("ProxyCommand sh -c 'echo >>{}; echo \"{said}\" >&2'", log.display());
        std::fs::write(world.config(), format!("{way}\n{printed}")).unwrap();
        std::fs::write(&log, "").unwrap();
        let output = world.run(words, b"");
        assert_eq!(code(&output), exit, "{output:?}");
        assert!(text(&output.stderr).contains(said), "{output:?}");
        assert_eq!(std::fs::read(&log).unwrap().len(), logins, "{words:?}");
    }
}

/// The first node's proxy command stands for a slow login, which ends only when the test allows it.
#[test]
fn an_unused_login_finishes_after_the_command_has_exited() {
    let world = World::start();
    let printed = std::fs::read_to_string(world.config()).unwrap();
    for (words, exit) in [
        (&["put", "k", "v", "--timeout", "60s"][..], 0),
        (&["--to", "node1", "get", "k", "--timeout", "1s"][..], 69),
    ] {
        let folder = tempfile::tempdir().unwrap();
        let login = "until [ -e go ]; do sleep 0.1; done; touch finished";
        let way = format!("ProxyCommand sh -c 'cd {}; {login}'", folder.path().display());
        std::fs::write(world.config(), format!("Host node1\n{way}\n{printed}")).unwrap();
        let output = world.run(words, b"");
        assert_eq!(code(&output), exit, "{output:?}");
        std::fs::write(folder.path().join("go"), "").unwrap();
        let finished = || folder.path().join("finished").exists().then_some(());
        support::poll_until("the login finishes", finished);
    }
}

#[test]
fn revoked_host_keys_are_refused_in_every_format() {
    let world = World::start();
    let (folder, certificate) = (world.directory.path(), &world.host_certificates[0]);
    let (list, printed) =
        (folder.join("revoked"), std::fs::read_to_string(world.config()).unwrap());
    std::fs::write(world.config(), format!("RevokedHostKeys {}\n{printed}", list.display()))
        .unwrap();
    let [key, ca] = [certificate.public_key(), certificate.signature_key()]
        .map(|key| public_line(&PublicKey::from(key.clone())));
    std::fs::write(folder.join("ca"), &ca).unwrap();
    std::fs::write(folder.join("other"), public_line(world.operator.public_key())).unwrap();
    let expect = |exits: [_; 2], case: &str| {
        for (node, exit) in ["node1", "node2"].into_iter().zip(exits) {
            let output = world.run(&["--to", node, "status", "--timeout", "60s"], b"");
            assert_eq!(code(&output), exit, "{case}: {output:?}");
            assert_eq!(text(&output.stderr).contains("RevokedHostKeys"), exit != 0, "{output:?}");
        }
    };
    expect([78, 78], "a missing file");
    // `ssh-keygen` stores these serial numbers as a bitmap.
    let every_other = |from: u64| {
        (from..1030).step_by(2).map(|it| format!("serial: {it}")).collect::<Vec<_>>().join("\n")
    };
    // A case with a CA is converted to a KRL.
    for (lines, krl_ca, exits) in [
        (String::new(), None, [0, 0]),
        (format!("# stolen\r\n\r\n  {key}"), None, [69, 0]),
        (certificate_line(certificate), None, [69, 0]),
        (ca.clone(), None, [69, 69]),
        (format!("node1 {key}"), None, [78, 78]),
        (format!("key: {key}"), Some("ca"), [69, 0]),
        (format!("sha1: {key}"), Some("ca"), [69, 0]),
        (format!("sha256: {ca}"), Some("ca"), [69, 69]),
        (format!("id: {}", certificate.key_id()), Some("none"), [69, 0]),
        ("serial: 1001".to_owned(), Some("ca"), [69, 0]),
        ("serial: 1001".to_owned(), Some("other"), [0, 0]),
        ("serial: 1-1001".to_owned(), Some("ca"), [69, 0]),
        (every_other(991), Some("ca"), [69, 0]),
        (every_other(1002), Some("ca"), [0, 69]),
    ] {
        std::fs::write(&list, &lines).unwrap();
        if let Some(ca) = krl_ca {
            std::fs::rename(&list, folder.join("lines")).unwrap();
            let mut keygen = Command::new("ssh-keygen");
            keygen.current_dir(folder).args(["-q", "-k", "-f", "revoked", "-s", ca, "lines"]);
            assert!(keygen.status().unwrap().success(), "{lines}");
        }
        expect(exits, &lines);
    }
    let krl = std::fs::read(&list).unwrap();
    std::fs::write(&list, &krl[..krl.len() - 1]).unwrap();
    expect([78, 78], "a truncated KRL");

    std::fs::write(&list, "").unwrap();
    let node = SshConfig::load(&world.config()).unwrap().node("node1", None).unwrap();
    std::fs::write(&list, key).unwrap();
    let refusal = world.runtime.block_on(node.open(Duration::from_secs(60))).err().unwrap();
    assert!(refusal.contains("RevokedHostKeys"), "a running client missed the change: {refusal}");
    assert_eq!(code(&world.run(&["put", "k", "v"], b"")), 0, "the other node serves");
    std::fs::remove_file(&list).unwrap();
    let refusal = world.runtime.block_on(node.open(Duration::from_secs(60))).err().unwrap();
    assert!(refusal.contains("RevokedHostKeys"), "a running client forgot the change: {refusal}");
}

#[test]
fn additions_to_an_ssh_config_are_ignored_or_reported_by_name() {
    let world = World::start();
    let printed = std::fs::read_to_string(world.config()).unwrap();
    let folder = world.directory.path().display();
    let incomplete = format!("Host node3\nUserKnownHostsFile {folder}/known_hosts");
    for (added, exit, message) in [
        ("", 0, ""),
        ("Host git.invalid\nUser git\nPort ssh\nBindAddress ::1\nProxyUseFdpass yes", 0, ""),
        ("Host web.invalid\nHostKeyAlias web\nRevokedHostKeys /missing", 0, ""),
        ("Host *\nCompression yes\nUseKeychain yes\nAddressFamily any", 0, ""),
        ("Host *\nRevokedHostKeys none\nProxyUseFdpass yes", 0, ""),
        ("Host *\nIgnoreUnknown Other,Corp*\nCorpToken 1", 0, ""),
        ("Host *\nProxyJmup gate", 0, "ProxyJmup is ignored; did you mean ProxyJump?"),
        ("Host *\nBindAddress ::1", 0, "BindAddress is ignored"),
        ("Host node2\nknownhostscommand=true", 0, "KnownHostsCommand is ignored"),
        (incomplete.as_str(), 0, "Host node3 is ignored"),
        ("Host *\nProxyCommand false\nProxyUseFdpass yes", 78, "has ProxyUseFdpass"),
    ] {
        for file in [format!("{added}\n{printed}"), format!("{printed}\n{added}")] {
            std::fs::write(world.config(), file).unwrap();
            let output = world.run(&["put", "k", "v"], b"");
            let said = text(&output.stderr);
            assert_eq!(code(&output), exit, "{added}: {said}");
            assert!(said.contains(message), "{added}: {said}");
            let warnings = usize::from(exit == 0 && !message.is_empty());
            assert_eq!(said.matches("warning: ").count(), warnings, "{added}: {said}");
        }
    }
}
