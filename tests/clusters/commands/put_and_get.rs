//! Tests what `put` does to the lease of a key, and how `get` shows a value on a terminal.

use crate::coordination::{one_node, sh, shell};
use crate::sidecar::Sidecar;
use crate::{exit, permit};
use support::terminal::TerminalProcess;
use support::{ALL_ROLES, Cluster, Quorums};

#[test]
fn a_put_keeps_the_lease_of_a_key_or_warns_that_it_is_gone() {
    let _permit = permit::ordinary();
    // The node `edge` stores no data.
    let cluster = Cluster::start_with(&[("node1", ALL_ROLES), ("edge", "")], Quorums::Majority);
    let sidecar = Sidecar::start(&cluster, &[]);
    let lease = || sh(&cluster, "paxos get k --json").expect(0).json()["lease"].take();
    let register = || {
        assert_eq!(sh(&cluster, "paxos put k old --ttl 1h").expect(0).stderr, b"");
        lease()
    };
    for (put, flag) in [
        ("paxos --to node1 put k new FLAG", "--keep-lease"),
        ("echo new | ssh -F ssh_config edge paxos put k - --json FLAG", "--keep-lease"),
        ("paxos --socket sidecar/paxos.sock put k new --if-value old FLAG", "--keep-lease"),
        ("echo then put k new FLAG | paxos txn", "--keep-lease"),
        ("echo put k new FLAG | paxos --to node1 batch", "--keep-lease"),
        ("echo put k new FLAG | ssh -F ssh_config edge paxos batch", "--keep-lease"),
        ("echo put k new FLAG | paxos --socket sidecar/paxos.sock batch", "--keep-lease"),
        (
            r#"paxos txn '{"then":[{"op":"txn","then":[{"op":"put","key":"k","value":""FLAG}]}]}'"#,
            r#","keep_lease":true"#,
        ),
    ] {
        let stderr =
            |flag| String::from_utf8(sh(&cluster, &put.replace("FLAG", flag)).expect(0).stderr);
        let registered = register();
        assert_eq!((stderr(flag).unwrap(), lease()), (String::new(), registered), "{put}");
        register();
        let warning = stderr("").unwrap();
        assert!(warning.contains("\"k\" had a lease") && lease().is_null(), "{put}: {warning}");
        assert_eq!(sh(&cluster, "paxos put k old").expect(0).stderr, b"");
        assert_eq!(stderr("").unwrap(), "", "{put}");
    }
    register();
    let import = cluster.ssh_input("node1", "paxos import", br#"{"key":"k","value":"new"}"#);
    assert!(import.expect(0).output().contains("\"k\" had a lease"));
    let registered = register();
    sidecar.request_with("PUT /v1/kv/k?keep_lease=true", "", b"new").expect(200);
    cluster.ssh_input("node1", "paxos batch", b"put k new --keep-lease\n").expect(0);
    assert_eq!(lease(), registered);
    sh(&cluster, "paxos put missing v --keep-lease").expect(exit::NOT_FOUND);
    sh(&cluster, "paxos put k v --keep-lease --ttl 1h").expect(exit::USAGE);
}

/// The puts of a batch are checked in groups, so the leased key takes each position in turn.
#[test]
fn a_long_batch_warns_about_exactly_the_keys_that_it_has_made_permanent() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    for (before, after) in [(0, 300), (127, 0), (128, 1), (300, 300)] {
        let others = |count: usize| String::from_iter((0..count).map(|it| format!("put {it} v\n")));
        let input = format!("{}put k old --ttl 1h\nput k new\n{}", others(before), others(after));
        let output = cluster.ssh_input("node1", "paxos batch --window 100", input.as_bytes());
        let stderr = String::from_utf8(output.expect(0).stderr).unwrap();
        let expected = "paxos: warning: \"k\" had a lease, but is now permanent";
        assert!(stderr.starts_with(expected) && stderr.lines().count() == 1, "{before}: {stderr}");
    }
}

#[test]
fn a_value_cannot_control_the_terminal_that_shows_it() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    // The value arrives in several chunks, some of which end within a character.
    let text = "€".repeat(50_000);
    let value = [b"\x1B]0;title\x07\r\x9B\xC2\x9B\ta\\b\n", text.as_bytes()].concat();
    cluster.ssh_input("node1", "paxos put k -", &value).expect(0);
    assert_eq!(sh(&cluster, "paxos get k").stdout, [&value[..], b"\n"].concat());
    for paxos in ["paxos", "ssh -t -F ssh_config node1 paxos"] {
        let screen = |flag: &str| {
            let command = shell(&cluster, &format!("exec {paxos} get k {flag}"));
            TerminalProcess::start(command).finish().1
        };
        let escaped = format!("\\x1B]0;title\\x07\\r\\x9B\\xC2\\x9B\ta\\b\r\n{text}\r\n");
        let shown = screen("");
        assert!(shown == escaped, "{paxos}: {:.80}", format!("{shown:?}"));
        assert!(screen("--raw").starts_with("\x1B]0;title\x07"), "{paxos}");
    }
}
