//! Tests what `paxos` and `paxos-ctl` print without contacting a node: help, the version, and
//! errors in arguments or settings. Exit code 64 means a usage error, and 78 means invalid
//! settings.

use crate::cli::fixtures::ctl;
use crate::fixtures::commands::{all_output, exit_code, paxos, text};
use std::fs;
use std::path::Path;
use std::process::Command;

#[test]
fn usage_errors_are_reported_with_a_hint() {
    for args in [
        &["gett", "k"][..],
        &["put", "k"],
        &["get", "k", "extra"],
        &["--to"],
        &["--to", "node1", "status"],
        &["status"],
        &[],
        &["node"],
    ] {
        let output = paxos().args(args).output().unwrap();
        assert_eq!((exit_code(&output), text(&output.stdout)), (64, ""), "{args:?}");
        let mut lines = text(&output.stderr).lines();
        assert!(lines.next().unwrap().ends_with("(usage)"), "{output:?}");
        assert!(lines.next().unwrap().starts_with("hint: "), "{output:?}");
    }
    let output = paxos().args(["gett", "--json"]).output().unwrap();
    assert_eq!((exit_code(&output), text(&output.stderr)), (64, ""));
    let json: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(json["ok"], false);
    assert_eq!(json["error"]["code"], "usage");
    assert_eq!(json["error"]["hint"], "did you mean get? \"paxos help\" lists the commands");
}

#[test]
fn help_and_version_need_no_node() {
    let output = paxos().args(["--to", "nobody", "help"]).output().unwrap();
    assert_eq!(exit_code(&output), 0);
    assert!(text(&output.stdout).contains("--socket PATH"));
    let output = paxos().args(["help", "put"]).output().unwrap();
    assert!(text(&output.stdout).starts_with("put: store a value"));
    for args in [&["version"][..], &["--version"], &["-V"]] {
        let output = paxos().args(args).output().unwrap();
        let version = format!("{}\n", env!("CARGO_PKG_VERSION"));
        assert_eq!((exit_code(&output), text(&output.stdout)), (0, version.as_str()));
    }
}

#[test]
fn a_missing_or_incomplete_ssh_config_is_a_settings_error() {
    let directory = tempfile::tempdir().unwrap();
    let config = directory.path().join("F");
    // Returns the exit code and the error message.
    let status = || {
        let output = paxos().arg("-F").arg(&config).args(["--to", "node1", "status"]).output();
        let output = output.unwrap();
        (exit_code(&output), text(&output.stderr).to_owned())
    };
    let (exit, message) = status();
    assert_eq!(exit, 78, "{message}");
    fs::write(&config, "Host node2\n").unwrap();
    let (exit, message) = status();
    assert_eq!(exit, 78);
    assert!(message.contains("has no Host node1; it lists node2 (bad_settings)"), "{message}");
    fs::write(&config, "Host node1\nHostKeyAlias node1.local.paxos\n").unwrap();
    let (_, message) = status();
    assert!(message.contains("Host node1 in "), "{message}");
}

#[test]
fn paxos_ctl_behaves_as_paxos_under_any_other_name() {
    let directory = tempfile::tempdir().unwrap();
    let other_name: &Path = &directory.path().join("renamed");
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_paxos-ctl"), other_name).unwrap();
    let output = Command::new(other_name).arg("version").output().unwrap();
    assert_eq!(text(&output.stdout), format!("{}\n", env!("CARGO_PKG_VERSION")));
}

#[test]
fn the_version_is_printed_whatever_arguments_precede_it() {
    for args in [&["--version"][..], &["-V"], &["--socket", "/none", "--version"], &["version"]] {
        let output = paxos().args(args).output().unwrap();
        let version = format!("{}\n", env!("CARGO_PKG_VERSION"));
        assert_eq!((exit_code(&output), text(&output.stdout)), (0, version.as_str()), "{args:?}");
    }
}

#[test]
fn paxos_ctl_prints_help_for_each_subcommand() {
    let home = tempfile::tempdir().unwrap();
    for (line, expected) in [
        ("help deploy", "--limit"),
        ("help keys issue", "--public-key"),
        ("help start", "Starts all stopped nodes"),
        ("keys rotate --help", "[INVENTORY]"),
        ("keys renew --help", "[INVENTORY|NODE]"),
    ] {
        let output = ctl(home.path(), line);
        let help = all_output(&output);
        assert!(exit_code(&output) == 0 && help.contains(expected), "{line}: {help}");
    }
}

#[test]
fn paxos_ctl_suggests_deploy_instead_of_up() {
    let home = tempfile::tempdir().unwrap();
    let output = ctl(home.path(), "up my.yaml");
    let message = all_output(&output);
    assert!(exit_code(&output) == 64 && message.contains("deploy INVENTORY"), "{message}");
}
