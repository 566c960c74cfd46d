//! Tests clients that stop reading a large output, such as a list or a backup, while others write.
//!
//! Such a reader pins an old version of the store in the node's memory. If its output goes to a
//! pager that quits, the node must notice that, so that `ssh` exits.

use crate::coordination::{one_node, shell};
use crate::permit;
use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, Stdio};
use support::skip::skip;
use support::{ChildGuard, Cluster, poll_until};

/// These values total 40 MiB. Slow readers may pin one old version of such a store, but not two.
const VALUES: usize = 160;
const VALUE_BYTES: usize = 256 << 10;

const EXIT_BUSY: i32 = 75;
const EXIT_BROKEN_PIPE: i32 = 141;

fn write_all_values(cluster: &Cluster) {
    let value = "v".repeat(VALUE_BYTES);
    let lines: Vec<String> = (0..VALUES).map(|key| format!("put key{key} {value}\n")).collect();
    let args = "paxos batch --window 4 --timeout 60s";
    let responses = cluster.ssh_input("node1", args, lines.concat().as_bytes()).expect(0).stdout();
    assert_eq!(responses.matches("\"ok\":true").count(), VALUES, "{responses}");
}

/// Starts a client and reads only the first byte of its output.
fn start_stalled_reader(cluster: &Cluster, args: &str) -> Child {
    let mut ssh = cluster.ssh_with(&cluster.ssh_config());
    ssh.args(["node1", args]).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut client = ssh.spawn().unwrap();
    client.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    client
}

#[test]
fn the_oldest_slow_readers_fail_and_the_newest_gets_the_whole_list() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    write_all_values(&cluster);
    let clients = ["paxos list", "paxos snapshot save", "paxos list"].map(|args| {
        let client = start_stalled_reader(&cluster, args);
        write_all_values(&cluster);
        client
    });
    let [list, backup, newest] = clients.map(|client| client.wait_with_output().unwrap());
    for (output, message) in
        [(list, "the list is incomplete"), (backup, "the backup is incomplete")]
    {
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(EXIT_BUSY) && stderr.contains(message), "{stderr}");
    }
    assert!(newest.status.success(), "{}", String::from_utf8_lossy(&newest.stderr));
    assert_eq!(newest.stdout.iter().filter(|byte| **byte == b'\n').count(), VALUES);
}

/// Returns how many bytes this process has read from all of its files and sockets.
fn bytes_read(process: &ChildGuard) -> u64 {
    let counts = std::fs::read_to_string(format!("/proc/{}/io", process.0.id())).unwrap();
    counts.lines().find_map(|line| line.strip_prefix("rchar: ")).unwrap().parse().unwrap()
}

/// Waits until the channel window of `ssh` is full and the node has sent `count` probes. A probe is
/// a one-byte packet with which the node checks whether the reader is still there. This function
/// detects a probe by the number of bytes that the process has read.
fn wait_for_probes(ssh: &ChildGuard, count: usize) {
    /// Less than OpenSSH's window, and more than it reads while it starts.
    const FILLED_BYTES: u64 = 1 << 20;
    /// More than several probes, and less than a packet of output.
    const PROBE_BYTES_MAX: u64 = 500;
    let (mut before, mut probes) = (0, 0);
    poll_until("the node probes the client", || {
        let read = bytes_read(ssh);
        match read - std::mem::replace(&mut before, read) {
            0 => {}
            1..=PROBE_BYTES_MAX if read > FILLED_BYTES => probes += 1,
            _ => probes = 0,
        }
        (probes == count).then_some(())
    });
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of slow readers"]
fn ssh_exits_when_its_pager_quits_and_continues_when_it_only_pauses() {
    if !std::fs::exists("/proc/self/io").unwrap() {
        return skip("the kernel does not count what a process reads");
    }
    let _permit = permit::ordinary();
    let cluster = one_node();
    write_all_values(&cluster);
    let gets: String = (0..VALUES).map(|key| format!("get key{key}\n")).collect();
    std::fs::write(cluster.path("gets"), gets).unwrap();
    let start_paused = |args: &str, probes: usize| {
        let mut ssh =
            shell(&cluster, &format!("exec ssh -F ssh_config node1 paxos {args} 2>>errors"));
        let ssh = ChildGuard(ssh.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap());
        wait_for_probes(&ssh, probes);
        ssh
    };
    let exit_code =
        |mut ssh: ChildGuard| poll_until("ssh exits", || ssh.0.try_wait().unwrap()).code();
    for args in ["list", "snapshot save", "batch < gets"] {
        let mut ssh = start_paused(args, 3);
        // Closing the pipe has the same effect as a pager that quits.
        drop(ssh.0.stdout.take());
        assert_eq!(exit_code(ssh), Some(EXIT_BROKEN_PIPE), "{args}");
    }
    // The node decides after six probes whether the reader is gone.
    let mut ssh = start_paused("list", 8);
    let stdout = ssh.0.stdout.take().unwrap();
    let reader = std::thread::spawn(|| std::io::read_to_string(stdout).unwrap().lines().count());
    assert_eq!((exit_code(ssh), reader.join().unwrap()), (Some(0), VALUES));
    assert_eq!(std::fs::read_to_string(cluster.path("errors")).unwrap(), "");
}

/// When its reader quits, OpenSSH never returns the flow-control window for the output that it
/// still holds. All further output has to pass through the small part of the window that is left.
#[test]
fn ssh_exits_when_its_pager_quits_before_the_window_is_full() {
    /// With this many values unread, less than two packets of the 2 MiB window are left.
    const UNREAD: u64 = 210;
    const BYTES: u64 = 10_000;
    if !std::fs::exists("/proc/self/io").unwrap() {
        return skip("the kernel does not count what a process reads");
    }
    let _permit = permit::ordinary();
    let cluster = one_node();
    let put = format!("put key {}\n", "v".repeat(BYTES as usize));
    cluster.ssh_input("node1", "paxos batch", put.as_bytes()).expect(0);
    let mut ssh = shell(&cluster, "exec ssh -F ssh_config node1 paxos batch");
    let mut ssh = ChildGuard(ssh.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap());
    let mut input = ssh.0.stdin.take().unwrap();
    let mut get = |count: u64| input.write_all(&b"get key\n".repeat(count as usize)).unwrap();
    // Wait for one response, so that the bytes of the login are not counted below.
    get(1);
    BufReader::new(ssh.0.stdout.as_mut().unwrap()).skip_until(b'\n').unwrap();
    let filled = bytes_read(&ssh) + UNREAD * BYTES;
    get(UNREAD);
    poll_until("ssh holds the responses", || (bytes_read(&ssh) >= filled).then_some(()));
    drop(ssh.0.stdout.take());
    get(1000);
    drop(input);
    let status = poll_until("ssh exits", || ssh.0.try_wait().unwrap());
    assert!(matches!(status.code(), Some(0 | EXIT_BROKEN_PIPE)), "{status}");
}
