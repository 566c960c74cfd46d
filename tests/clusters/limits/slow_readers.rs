//! Clients that stop reading a list or a copy of the store, while others write.

use crate::coordination::shell;
use crate::permit;
use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, Stdio};
use support::skip::skip;
use support::{ALL_ROLES, ChildGuard, Cluster, Quorums, poll_until};

/// These values total 40 MiB. Slow readers may pin one old version of such a store, but not two.
const VALUES: usize = 160;
const VALUE_BYTES: usize = 256 << 10;

fn overwrite(cluster: &Cluster) {
    let value = "v".repeat(VALUE_BYTES);
    let lines: Vec<String> = (0..VALUES).map(|key| format!("put key{key} {value}\n")).collect();
    let words = "paxos batch --window 4 --timeout 60s";
    let answers = cluster.ssh_input("node1", words, lines.concat().as_bytes()).expect(0).stdout();
    assert_eq!(answers.matches("\"ok\":true").count(), VALUES, "{answers}");
}

/// Starts a client and reads only the first byte of its output.
fn stalled(cluster: &Cluster, words: &str) -> Child {
    let mut ssh = cluster.ssh_with(&cluster.ssh_config());
    ssh.args(["node1", words]).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut client = ssh.spawn().unwrap();
    client.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    client
}

#[test]
fn the_oldest_slow_readers_end_with_an_error_and_the_newest_gets_everything() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start_with(&[("node1", ALL_ROLES)], Quorums::Majority);
    overwrite(&cluster);
    let clients = ["paxos list", "paxos snapshot save", "paxos list"].map(|words| {
        let client = stalled(&cluster, words);
        overwrite(&cluster);
        client
    });
    let [list, copy, newest] = clients.map(|client| client.wait_with_output().unwrap());
    for (ended, what) in [(list, "the list is incomplete"), (copy, "the backup is incomplete")] {
        let said = String::from_utf8_lossy(&ended.stderr);
        assert!(ended.status.code() == Some(75) && said.contains(what), "{said}");
    }
    assert!(newest.status.success(), "{}", String::from_utf8_lossy(&newest.stderr));
    assert_eq!(newest.stdout.iter().filter(|byte| **byte == b'\n').count(), VALUES);
}

/// Returns how many bytes this process has read from all of its files and sockets.
fn bytes_read(process: &ChildGuard) -> u64 {
    let counts = std::fs::read_to_string(format!("/proc/{}/io", process.0.id())).unwrap();
    counts.lines().find_map(|line| line.strip_prefix("rchar: ")).unwrap().parse().unwrap()
}

/// Waits until the channel window of `ssh` is full and the node has sent `wanted` probes. A probe
/// is a one-byte packet, detected here by the count of bytes that the process has read.
fn wait_for_probes(ssh: &ChildGuard, wanted: usize) {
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
        (probes == wanted).then_some(())
    });
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of slow readers"]
fn ssh_ends_when_its_pager_quits_and_goes_on_when_it_only_pauses() {
    if !std::fs::exists("/proc/self/io").unwrap() {
        return skip("the kernel does not count what a process reads");
    }
    let _permit = permit::ordinary();
    let cluster = Cluster::start_with(&[("node1", ALL_ROLES)], Quorums::Majority);
    overwrite(&cluster);
    let gets: String = (0..VALUES).map(|key| format!("get key{key}\n")).collect();
    std::fs::write(cluster.path("gets"), gets).unwrap();
    let paused = |words: &str, probes: usize| {
        let mut ssh =
            shell(&cluster, &format!("exec ssh -F ssh_config node1 paxos {words} 2>>errors"));
        let ssh = ChildGuard(ssh.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap());
        wait_for_probes(&ssh, probes);
        ssh
    };
    let exit = |mut ssh: ChildGuard| poll_until("ssh exits", || ssh.0.try_wait().unwrap()).code();
    for words in ["list", "snapshot save", "batch < gets"] {
        let mut ssh = paused(words, 3);
        drop(ssh.0.stdout.take());
        assert_eq!(exit(ssh), Some(141), "{words}");
    }
    // The node decides after six probes whether the reader is gone.
    let mut ssh = paused("list", 8);
    let output = ssh.0.stdout.take().unwrap();
    let reader = std::thread::spawn(|| std::io::read_to_string(output).unwrap().lines().count());
    assert_eq!((exit(ssh), reader.join().unwrap()), (Some(0), VALUES));
    assert_eq!(std::fs::read_to_string(cluster.path("errors")).unwrap(), "");
}

/// OpenSSH never returns the window of the output that it held when its reader quit. All further
/// output has to pass through the small part of the window that is left.
#[test]
fn ssh_exits_when_its_pager_quits_before_the_window_is_full() {
    /// With this many values unread, less than two packets of the 2 MiB window are left.
    const UNREAD: u64 = 210;
    const BYTES: u64 = 10_000;
    if !std::fs::exists("/proc/self/io").unwrap() {
        return skip("the kernel does not count what a process reads");
    }
    let _permit = permit::ordinary();
    let cluster = Cluster::start_with(&[("node1", ALL_ROLES)], Quorums::Majority);
    let put = format!("put key {}\n", "v".repeat(BYTES as usize));
    cluster.ssh_input("node1", "paxos batch", put.as_bytes()).expect(0);
    let mut ssh = shell(&cluster, "exec ssh -F ssh_config node1 paxos batch");
    let mut ssh = ChildGuard(ssh.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap());
    let mut input = ssh.0.stdin.take().unwrap();
    let mut get = |count: u64| input.write_all(&b"get key\n".repeat(count as usize)).unwrap();
    get(1);
    BufReader::new(ssh.0.stdout.as_mut().unwrap()).skip_until(b'\n').unwrap();
    let filled = bytes_read(&ssh) + UNREAD * BYTES;
    get(UNREAD);
    poll_until("ssh holds the responses", || (bytes_read(&ssh) >= filled).then_some(()));
    drop(ssh.0.stdout.take());
    get(1000);
    drop(input);
    let exit = poll_until("ssh exits", || ssh.0.try_wait().unwrap());
    assert!(matches!(exit.code(), Some(0 | 141)), "{exit}");
}
