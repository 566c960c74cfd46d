//! Tests that OpenSSH's `ssh` and `ssh-agent` work with a node's SSH server: commands,
//! multiplexing, unsupported requests and authentication. `fixtures/commands.rs` defines the
//! commands.

use crate::fixtures::keys::SshAgent;
use crate::fixtures::wait::wait_for;
use crate::transport::fixtures::commands::{
    COUNT_INPUT_WITH_PAUSE, ECHO, READ_INPUT, SessionEvent, print_and_exit,
};
use crate::transport::fixtures::pki::new_key;
use crate::transport::fixtures::ssh_client::{SSH_ERROR, SshClient, SshOutput, write_key};
use paxos_ssh_interface::transport::client::credentials::load_identity;
use paxos_ssh_interface::transport::client::{ClientIdentity, DialError};
use paxos_ssh_interface::transport::settings::Settings;
use std::fs;
use std::io::Write;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};
use std::time::Duration;
use support::ChildGuard;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

#[tokio::test]
async fn ssh_runs_commands_and_preserves_every_byte() {
    let Some(ssh) = SshClient::start(Settings::default()).await else { return };
    let SshOutput { stdout, stderr, exit } = ssh.run(&print_and_exit(5), b"").await;
    assert_eq!((&stdout[..], stderr.as_str(), exit), (&b"out"[..], "err", Some(5)));
    let input: Vec<u8> = (0..3_000_000_u32).map(|n| (n ^ (n >> 7)) as u8).collect();
    let SshOutput { stdout, stderr, exit } = ssh.run(ECHO, &input).await;
    assert_eq!((exit, stderr.as_str()), (Some(0), ""));
    assert!(stdout == input, "{} bytes of {} came back", stdout.len(), input.len());
}

#[tokio::test]
async fn ssh_loses_no_input_under_backpressure() {
    let Some(ssh) = SshClient::start(Settings::default()).await else { return };
    let commands = ssh.node.commands.clone();
    let input = vec![9; 32 << 20];
    let resuming = tokio::spawn(async move {
        commands.wait_paused().await;
        // Long enough for a client to send all of it if there were no backpressure.
        tokio::time::sleep(Duration::from_secs(2)).await;
        commands.resume();
    });
    let SshOutput { stdout, stderr, exit } = ssh.run(COUNT_INPUT_WITH_PAUSE, &input).await;
    resuming.await.unwrap();
    assert_eq!((exit, stderr.as_str()), (Some(0), ""));
    assert_eq!(String::from_utf8(stdout).unwrap(), format!("{}", input.len()));
    assert_eq!(ssh.node.counters.stdin_overflows.value(), 0);
}

#[tokio::test]
async fn ssh_without_a_command_gets_a_response_with_and_without_a_terminal() {
    let Some(ssh) = SshClient::start(Settings::default()).await else { return };
    for tty in ["-T", "-tt"] {
        let SshOutput { stdout, exit, .. } = ssh.run_with(&[tty], "", b"").await;
        assert_eq!((&stdout[..], exit), (&b"shell"[..], Some(64)), "{tty}");
    }
    ssh.node.commands.wait_event(SessionEvent::TerminalRequested, 1).await;
}

#[tokio::test]
async fn multiplexed_commands_share_one_connection() {
    let Some(ssh) = SshClient::start(Settings::default()).await else { return };
    let options = ssh.multiplexing_options();
    let multiplexed: Vec<&str> = options.iter().map(String::as_str).collect();
    for code in 0..5 {
        let output = ssh.run_with(&multiplexed, &print_and_exit(code), b"").await;
        assert_eq!((&output.stdout[..], output.exit), (&b"out"[..], code.try_into().ok()));
    }
    let input = vec![4; 1_000_000];
    let (first, second) = tokio::join!(
        ssh.run_with(&multiplexed, ECHO, &input),
        ssh.run_with(&multiplexed, ECHO, &input)
    );
    assert!(first.stdout == input && second.stdout == input);
    assert_eq!(ssh.node.counters.authenticated.value(), 1, "the connection was not shared");
    ssh.stop_control_master().await;
}

#[tokio::test]
async fn unsupported_requests_such_as_sftp_and_forwarding_are_refused() {
    let Some(ssh) = SshClient::start(Settings::default()).await else { return };
    let sftp = ssh.run_with(&["-s"], "sftp", b"").await;
    assert!(sftp.exit != Some(0), "sftp was accepted");
    let local_forward = ssh.run_with(&["-W", "127.0.0.1:22"], "", b"").await;
    assert!(local_forward.exit != Some(0), "-W was accepted");
    let options = ["-o", "ExitOnForwardFailure=yes", "-R", "0:127.0.0.1:22"];
    let remote_forward = ssh.run_with(&options, &print_and_exit(0), b"").await;
    assert!(remote_forward.exit != Some(0) && remote_forward.stdout.is_empty(), "-R was accepted");
    let env = ssh.run_with(&["-o", "SetEnv=SECRET=1"], &print_and_exit(3), b"").await;
    assert_eq!(env.exit, Some(3), "a refused variable must not stop the command");
    let agent = ssh.run_with(&["-A", "-X"], &print_and_exit(4), b"").await;
    assert_eq!(agent.exit, Some(4), "refused agent forwarding must not stop the command");
    assert!(ssh.node.counters.refused_requests.value() >= 4);
}

#[tokio::test]
async fn an_unknown_key_is_refused() {
    let Some(ssh) = SshClient::start(Settings::default()).await else { return };
    ssh.write_identity(&new_key(), None);
    let SshOutput { stdout, stderr, exit } = ssh.run(&print_and_exit(0), b"").await;
    assert_eq!((stdout.len(), exit), (0, Some(SSH_ERROR)));
    assert!(stderr.contains("Permission denied (publickey)"), "{stderr}");
    assert_eq!(ssh.node.counters.refused_keys.value(), 1);
}

#[tokio::test]
async fn entering_a_passphrase_may_take_longer_than_the_keepalive_interval() {
    // Keepalives are due every 100 ms, while entering the passphrase takes a second.
    let client_keepalive = Duration::from_millis(100);
    let settings = Settings { client_keepalive, ..Settings::default() };
    assert!(settings.login_grace >= Duration::from_secs(120), "the grace period is below sshd's");
    let Some(ssh) = SshClient::start(settings).await else { return };
    let path = |name: &str| ssh.path(name);
    let encrypted = Command::new("ssh-keygen")
        .args(["-q", "-p", "-N", "secret", "-f"])
        .arg(path("key"))
        .stdout(Stdio::null())
        .status();
    assert!(encrypted.unwrap().success());
    fs::write(path("askpass"), "#!/bin/sh\nsleep 1\necho secret\n").unwrap();
    fs::set_permissions(path("askpass"), PermissionsExt::from_mode(0o700)).unwrap();
    let mut command = tokio::process::Command::new("ssh");
    command.arg("-F").arg(path("config")).args(["-o", "BatchMode=no", "node1"]);
    // This is `print_and_exit(0)` without any text for standard error.
    command.args(["both", "out", "", "0"]);
    command.env("SSH_ASKPASS", path("askpass")).env("SSH_ASKPASS_REQUIRE", "force");
    command.env("DISPLAY", ":0");
    let output = wait_for("ssh", command.stdin(Stdio::null()).output()).await.unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!((output.status.code(), &output.stdout[..]), (Some(0), &b"out"[..]), "{stderr}");
}

#[tokio::test]
async fn a_client_may_try_six_keys_but_not_seven() {
    let Some(ssh) = SshClient::start(Settings::default()).await else { return };
    let ClientIdentity::Key(key) = ssh.pki.listed_key("bob") else { unreachable!() };
    ssh.write_identity(&key, None);
    let mut unknown_keys = Vec::new();
    for n in 0..6 {
        let path = ssh.path(&format!("other{n}"));
        write_key(&path, &new_key());
        unknown_keys.extend(["-i".to_owned(), path.display().to_string()]);
    }
    let options: Vec<&str> = unknown_keys.iter().map(String::as_str).collect();
    let command = print_and_exit(0);
    // `ssh` tries the keys from `-i` before the valid key in its configuration. Each `-i` takes two
    // arguments.
    let sixth = ssh.run_with(&options[..2 * 5], &command, b"").await;
    assert_eq!(sixth.exit, Some(0), "{}", sixth.stderr);
    let seventh = ssh.run_with(&options, &command, b"").await;
    assert_eq!(seventh.exit, Some(SSH_ERROR));
    assert!(seventh.stderr.contains("Too many authentication"), "{}", seventh.stderr);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_uploads_over_one_connection_survive_rekeying() {
    // The node starts a key exchange after every MiB. In the second round, `ssh` does so too.
    let settings = Settings { rekey_bytes: 1 << 20, ..Settings::default() };
    let Some(ssh) = SshClient::start(settings).await else { return };
    let options = ssh.multiplexing_options();
    let multiplexing: Vec<&str> = options.iter().map(String::as_str).collect();
    let input: Vec<u8> = (0..16_000_000_u32).map(|n| (n ^ (n >> 9)) as u8).collect();
    for limit in ["RekeyLimit=default none", "RekeyLimit=1M"] {
        let options = [&multiplexing[..], &["-o", limit]].concat();
        let first = ssh.run_with(&options, &print_and_exit(0), b"").await;
        assert_eq!(first.exit, Some(0));
        let upload = || ssh.run_with(&options, ECHO, &input);
        let outputs = tokio::join!(upload(), upload(), upload(), upload(), upload(), upload());
        for SshOutput { stdout, stderr, exit } in <[_; 6]>::from(outputs) {
            assert_eq!(exit, Some(0), "{limit}: {stderr}");
            assert!(stdout == input, "{limit}: {} bytes came back", stdout.len());
        }
        ssh.stop_control_master().await;
    }
    assert_eq!(ssh.node.counters.authenticated.value(), 2, "a connection was not shared");
}

/// Relays one connection to `node`, and returns the port to connect to. The client's bytes arrive
/// in small pieces with pauses, so that consecutive SSH messages never arrive together.
async fn slow_relay(node: SocketAddr) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        let (mut from_client, mut to_client) = listener.accept().await.unwrap().0.into_split();
        let node = TcpStream::connect(node).await.unwrap();
        node.set_nodelay(true).unwrap();
        let (mut from_node, mut to_node) = node.into_split();
        tokio::spawn(async move { tokio::io::copy(&mut from_node, &mut to_client).await });
        // An encrypted message is longer than this.
        let mut piece = [0; 24];
        while let Ok(length @ 1..) = from_client.read(&mut piece).await
            && to_node.write_all(&piece[..length]).await.is_ok()
        {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    });
    port
}

/// When a multiplexed client is killed, the SSH control master sends EOF as if the input were
/// complete.
#[tokio::test]
async fn the_input_of_a_killed_client_is_not_mistaken_for_complete_input() {
    let Some(ssh) = SshClient::start(Settings::default()).await else { return };
    let mut options = ssh.multiplexing_options();
    options.push(format!("-oPort={}", slow_relay(ssh.node.address).await));
    let multiplexed: Vec<&str> = options.iter().map(String::as_str).collect();
    assert_eq!(ssh.run_with(&multiplexed, READ_INPUT, b"all").await.exit, Some(0));
    ssh.node.commands.wait_event(SessionEvent::InputComplete, 1).await;
    for round in 1..=10 {
        let mut client = Command::new("ssh");
        client.arg("-F").arg(ssh.path("config")).args(&multiplexed);
        client.args(["node1", READ_INPUT]).stdin(Stdio::piped()).stderr(Stdio::null());
        let mut client = ChildGuard(client.spawn().unwrap());
        // The input stays open, also after the client has been killed.
        let mut input = client.0.stdin.take().unwrap();
        input.write_all(b"a part").unwrap();
        // The count includes the chunk of the complete input above.
        ssh.node.commands.wait_event(SessionEvent::InputChunk, round + 1).await;
        client.0.kill().unwrap();
        client.0.wait().unwrap();
        // The control master sends nothing until it has other work, so run another command.
        assert_eq!(ssh.run_with(&multiplexed, &print_and_exit(0), b"").await.exit, Some(0));
        ssh.node.commands.wait_event(SessionEvent::InputAborted, round).await;
    }
    ssh.stop_control_master().await;
}

#[tokio::test]
async fn our_client_combines_a_key_in_an_agent_with_a_certificate_in_a_file() {
    let Some(ssh) = SshClient::start(Settings::default()).await else { return };
    let key = new_key();
    let path = |name: &str| ssh.path(name);
    write_key(&path("id.work"), &key);
    let agent = SshAgent::with_key(&path("id.work"));
    fs::remove_file(path("id.work")).unwrap();
    let certificate = ssh.pki.user_certificate(&key, "carol");
    fs::write(path("carol-cert.pub"), certificate.to_openssh().unwrap()).unwrap();
    fs::write(path("id.work.pub"), key.public_key().to_openssh().unwrap()).unwrap();
    let certificate_file = path("carol-cert.pub");
    let identity =
        load_identity(Some(&path("id.work")), Some(&certificate_file), Some(&agent.socket))
            .unwrap();
    ssh.node.dial_as(&identity).await.unwrap();
    // Without a certificate the client offers only the key, which the node does not know.
    let identity = load_identity(Some(&path("id.work")), None, Some(&agent.socket)).unwrap();
    let error = ssh.node.dial_as(&identity).await.err().unwrap();
    assert!(matches!(error, DialError::Denied { .. }), "{error}");
}
