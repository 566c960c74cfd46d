//! Tests a node that is short of file descriptors.

#![cfg(target_os = "linux")]

use crate::permit;
use paxos_ssh_server::config::Settings;
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};
use std::fs;
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use support::{ALL_ROLES, Cluster, Quorums, poll_until};

const NODE: &str = "node1";

/// Lower than the connection limit of each listener that was in force when the node started.
const FILES_MAX: u64 = 128;

fn set_file_limit(pid: u32, files: u64) {
    let limit = Rlimit { current: Some(files), ..getrlimit(Resource::Nofile) };
    prlimit(Pid::from_raw(pid.cast_signed()), Resource::Nofile, limit).unwrap();
}

fn open_files(pid: u32) -> u64 {
    fs::read_dir(format!("/proc/{pid}/fd")).unwrap().count() as u64
}

#[test]
fn connections_leave_descriptors_for_the_log() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start_with(&[(NODE, ALL_ROLES)], Quorums::Majority);
    let pid = cluster.pid(NODE).unwrap();
    let directory = cluster.directory(NODE);
    let settings = Settings::load(&directory.join("config.yaml")).unwrap();
    let log = || fs::read_to_string(directory.join("paxos.log")).unwrap();
    set_file_limit(pid, FILES_MAX);

    let mut over_tcp = Vec::new();
    let mut local = Vec::new();
    let ssh = settings.listen[0].clone();
    let http = settings.http.expect("HTTP is enabled");
    for _ in 0..FILES_MAX / 2 {
        over_tcp.push(TcpStream::connect(&ssh).unwrap());
        over_tcp.push(TcpStream::connect(http).unwrap());
    }
    poll_until("the node is short of descriptors", || {
        log().contains("Too many open files").then_some(())
    });
    for _ in 0..FILES_MAX / 4 {
        local.push(UnixStream::connect(directory.join("paxos.sock")).unwrap());
    }
    poll_until("the local socket is short of descriptors", || {
        log().contains("cannot accept on the local socket").then_some(())
    });
    let open = open_files(pid);
    assert!(open <= FILES_MAX - 16, "{open} descriptors are in use");

    drop((over_tcp, local));
    cluster.wait_healthy();
    assert_eq!(cluster.pid(NODE), Some(pid));
}
