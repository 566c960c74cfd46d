//! Tests `paxos` commands on a sidecar's socket, and the errors with which a sidecar refuses to
//! start.
//!
//! The exit codes are 3 (not found), 64 (wrong usage), 77 (permission denied) and 78 (bad
//! settings).

use super::Sidecar;
use crate::coordination::one_node;
use crate::permit;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::process::Command;
use support::{Cluster, run};

#[test]
fn commands_on_the_socket_agree_with_the_http_api_and_with_a_node() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Sidecar::start(&cluster, &[]);
    check_unusual_keys(&cluster, &sidecar);
    check_output_and_exit_codes(&sidecar);
}

fn check_unusual_keys(cluster: &Cluster, sidecar: &Sidecar) {
    // Each entry has a key as it is written in a URL, and its bytes. The first form is also used as
    // the value.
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
        sidecar.request_with(&format!("PUT /v1/kv/{path}"), "", path.as_bytes()).expect(200);
        // Command-line arguments cannot contain NUL bytes.
        if !key.contains(&0) {
            let output = sidecar.paxos(&[b"get", b"--raw", b"--", key], b"").expect(0);
            assert_eq!(output.stdout, path.as_bytes());
            // Read the same key directly from a node, over SSH.
            let mut command = Command::new(env!("CARGO_BIN_EXE_paxos"));
            command.arg("-F").arg(cluster.ssh_config()).args(["get", "--raw", "--"]);
            let output = run(command.arg(OsStr::from_bytes(key)), b"").expect(0);
            assert_eq!(output.stdout, path.as_bytes());
        }
    }
    let listed = sidecar.request("GET /v1/kv/?prefix=%FF").expect(200).json();
    assert_eq!(listed["items"][0]["key_base64"], "/wB4");
    assert_eq!(
        sidecar.paxos(&[b"list", b"\xFF"], b"").expect(0).stdout(),
        "\\xFF\\x00x\t%FF%00x\n"
    );
    let page = sidecar.request("GET /v1/kv?limit=2&after=..%2Fx%2F..&keys_only").expect(200).json();
    assert_eq!((page["items"].as_array().unwrap().len(), &page["more"]), (2, &true.into()));
    assert!(page["items"][0].get("value").is_none());
}

/// Commands have the same output and exit codes as on a node's own socket.
fn check_output_and_exit_codes(sidecar: &Sidecar) {
    let missing = sidecar.paxos(&[b"get", b"missing"], b"").expect(3);
    assert!(missing.stdout.is_empty() && missing.output().contains("not_found"), "{missing:?}");
    let json = sidecar.paxos(&[b"-o", b"json", b"get", b"missing"], b"").expect(3).json();
    assert_eq!(json["error"]["code"], "not_found");
    let value = vec![b'v'; 100_000];
    sidecar.paxos(&[b"put", b"piped", b"-"], &value).expect(0);
    assert_eq!(sidecar.request("GET /v1/kv/piped").body, value);
    let responses = sidecar.paxos(&[b"batch"], b"put b 1\nget b\n").expect(0).events();
    assert_eq!((responses.len(), &responses[1]["value"]), (2, &"1".into()));
    assert!(sidecar.paxos(&[b"status"], b"").expect(0).stdout().contains("node1"));
    // `config show` needs `--to`, because each node has its own settings.
    let refused = sidecar.paxos(&[b"config", b"show"], b"").expect(64).output();
    assert!(refused.contains("--to NODE config show"), "{refused}");
    // The sidecar's certificate lacks permission to read logs.
    sidecar.paxos(&[b"logs"], b"").expect(77);
}

#[test]
fn a_sidecar_finds_its_ssh_config_like_any_other_command() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sh = |script: &str| crate::coordination::sh(&cluster, script);
    for start in [
        "paxos sidecar",
        "PAXOS_SSH_CONFIG=wrong paxos sidecar -F $config",
        "PAXOS_SSH_CONFIG=wrong paxos -F $config sidecar",
        "PAXOS_SSH_CONFIG=wrong paxos --ssh-config=$config sidecar",
        "PAXOS_SSH_CONFIG=wrong PAXOS_CFG__SSH_CONFIG=$config paxos sidecar",
    ] {
        // The sidecar is asked for one socket, and must not fail on the default of the other.
        sh(&format!(
            "config=$PAXOS_SSH_CONFIG; {start} --socket app.sock & sidecar=$!
            until paxos --socket app.sock put k v; do kill -0 $sidecar || exit 1; sleep 0.1; done
            kill $sidecar; wait $sidecar"
        ))
        .expect(0);
    }
    let get = r#"config=$PAXOS_SSH_CONFIG; PAXOS_SSH_CONFIG= paxos --ssh-config "$config" get k"#;
    assert_eq!(sh(get).expect(0).stdout(), "v\n");
}

#[test]
fn a_sidecar_that_cannot_start_reports_the_reason() {
    let folder = tempfile::tempdir().unwrap();
    let sidecar = |args: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_paxos"));
        run(command.arg("sidecar").args(args).current_dir(folder.path()), b"")
    };
    assert!(sidecar(&["--help"]).expect(0).stdout().contains("--ssh-config <FILE>"));
    assert!(sidecar(&["--ssh-confg", "x"]).expect(64).output().contains("--ssh-confg"));
    let missing = sidecar(&["--ssh-config", "missing"]).expect(78).output();
    assert!(missing.contains("cannot read the ssh_config missing"), "{missing}");
    fs::write(folder.path().join("s.yaml"), "acess: group\n").unwrap();
    assert!(sidecar(&["--config", "s.yaml"]).expect(78).output().contains("did you mean access"));
}
