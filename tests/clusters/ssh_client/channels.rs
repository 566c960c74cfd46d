//! Checks which SSH features a node supports. Many sessions can share a connection, but port
//! forwarding, agent forwarding and unknown subsystems are refused.

use super::authentication::start_agent;
use crate::exit::{SSH_FAILED, USAGE};
use std::io::Read;
use std::net::{TcpListener, TcpStream};
use std::process::Stdio;
use support::{ChildGuard, Cluster, free_port, poll_until, run};

pub fn many_sessions_share_one_connection(cluster: &Cluster) {
    let socket = cluster.path("mux");
    let control_path = format!("ControlPath={}", socket.display());
    let multiplexed = |args: &[&str]| {
        let mut ssh = cluster.ssh_with(&cluster.ssh_config());
        ssh.args(["-o", &control_path, "-o", "ControlMaster=no"]).args(args);
        ssh
    };
    let mut master = multiplexed(&["-M", "-N", "node1"]);
    master.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let _master = ChildGuard(master.spawn().expect("ssh can be started"));
    poll_until("the master connection is open", || {
        (run(&mut multiplexed(&["-O", "check", "node1"]), b"").code() == 0).then_some(())
    });
    std::thread::scope(|threads| {
        for number in 0..8 {
            let put = format!("paxos put mux{number} -");
            let multiplexed = &multiplexed;
            threads.spawn(move || run(&mut multiplexed(&["node1", &put]), b"v").expect(0));
        }
    });
    let got = run(&mut multiplexed(&["node1", "paxos get mux7"]), b"").expect(0);
    assert_eq!(got.stdout(), "v\n");
    // A failed command and a refused shell do not close the shared connection.
    run(&mut multiplexed(&["node1", "paxos nonsense"]), b"").expect(USAGE);
    run(&mut multiplexed(&["node1"]), b"").expect(USAGE);
    run(&mut multiplexed(&["node1", "paxos get mux0"]), b"").expect(0);
    run(&mut multiplexed(&["-O", "exit", "node1"]), b"").expect(0);
}

pub fn local_port_forwarding_is_refused(cluster: &Cluster) {
    let target = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    target.set_nonblocking(true).expect("the listener can be made nonblocking");
    let port = target.local_addr().expect("the socket is bound").port();
    let local_port = free_port();
    let forward = format!("127.0.0.1:{local_port}:127.0.0.1:{port}");
    let mut ssh = cluster.ssh_with(&cluster.ssh_config());
    ssh.args(["-N", "-L", &forward, "node1"]);
    ssh.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let _ssh = ChildGuard(ssh.spawn().expect("ssh can be started"));
    let mut stream =
        poll_until("ssh listens", || TcpStream::connect(("127.0.0.1", local_port)).ok());
    let mut bytes = Vec::new();
    // `ssh` closes the connection when the node refuses to forward it.
    let _end_or_reset = stream.read_to_end(&mut bytes);
    assert!(bytes.is_empty());
    assert!(target.accept().is_err(), "the node opened a connection");
    // `-W` makes the same forwarding request as `ProxyJump`.
    let destination = format!("127.0.0.1:{port}");
    let result =
        run(cluster.ssh_with(&cluster.ssh_config()).args(["-W", &destination, "node1"]), b"x");
    assert_eq!(result.code(), SSH_FAILED, "{}", result.output());
    assert!(result.output().contains("prohibited"), "{}", result.output());
    assert!(target.accept().is_err(), "the node opened a connection");
    cluster.ssh("node1", "paxos health").expect(0);
}

pub fn remote_port_forwarding_is_refused(cluster: &Cluster) {
    let mut ssh = cluster.ssh_with(&cluster.ssh_config());
    ssh.args(["-o", "ExitOnForwardFailure=yes", "-R", "0:127.0.0.1:1", "node1"]);
    let result = run(ssh.arg("paxos version"), b"");
    assert_eq!(result.code(), SSH_FAILED, "{}", result.output());
    assert!(result.output().contains("remote port forwarding failed"), "{}", result.output());
}

pub fn a_forwarded_agent_is_never_used(cluster: &Cluster) {
    let (_agent, socket) = start_agent(cluster, "forwarded_agent", &[]);
    let mut ssh = cluster.ssh_with(&cluster.ssh_config());
    ssh.env("SSH_AUTH_SOCK", &socket).args(["-A", "-X", "-v", "node1", "paxos version"]);
    let result = run(&mut ssh, b"").expect(0);
    let log = result.output();
    assert!(log.contains("Requesting authentication agent forwarding"), "{log}");
    // A server would open this channel type to use the forwarded agent.
    assert!(!log.contains("auth-agent@openssh.com"), "{log}");
}

pub fn an_unknown_subsystem_is_refused(cluster: &Cluster) {
    let mut ssh = cluster.ssh_with(&cluster.ssh_config());
    let result = run(ssh.args(["-s", "node1", "sftp"]), b"");
    assert_ne!(result.code(), 0, "{}", result.output());
    assert!(result.output().contains("subsystem request failed"), "{}", result.output());
}
