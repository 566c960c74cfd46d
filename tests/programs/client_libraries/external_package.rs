//! Builds the manual's Rust program as a user does: in a package of its own, outside this
//! workspace.

use crate::client_libraries::fixtures::start_single_node;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;
use support::run;

const MANUAL: &str = include_str!("../../../docs/use/programs.md");

const PACKAGE: &str = "[package]\nname = \"application\"\nedition = \"2024\"\n";

/// The crates that only a node, a sidecar or the controller needs.
const NOT_FOR_CLIENTS: [&str; 10] = [
    "clap",
    "h2",
    "hyper",
    "indicatif",
    "mimalloc",
    "paxos-ssh-controller",
    "paxos-ssh-server",
    "ratatui",
    "rustls",
    "tracing-subscriber",
];

/// Returns the manual's first code block in this language.
fn code_block(language: &str) -> &'static str {
    let (_, rest) = MANUAL.split_once(&format!("```{language}\n")).unwrap();
    rest.split_once("```").unwrap().0
}

/// Creates the application in `folder`, next to a link to this repository.
fn create_application(folder: &Path) {
    let repository = Path::new(env!("CARGO_MANIFEST_DIR"));
    symlink(repository, folder.join("paxos-ssh")).unwrap();
    let package = folder.join("application");
    fs::create_dir_all(package.join("src")).unwrap();
    fs::write(package.join("Cargo.toml"), [PACKAGE, code_block("toml")].concat()).unwrap();
    fs::write(package.join("src/main.rs"), code_block("rust")).unwrap();
    // With our lock file, the test needs no network, and does not depend on newer releases.
    fs::copy(repository.join("Cargo.lock"), package.join("Cargo.lock")).unwrap();
}

/// Runs Cargo in the application's package, and returns its standard output.
fn cargo(folder: &Path, arguments: &[&str]) -> String {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.current_dir(folder.join("application")).args(arguments).args(["--offline", "--quiet"]);
    let output = cargo.env("CARGO_PROFILE_DEV_DEBUG", "false").output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn an_application_depends_only_on_what_the_client_needs() {
    let folder = tempfile::tempdir().unwrap();
    create_application(folder.path());
    let tree = cargo(folder.path(), &["tree", "--prefix=none"]);
    let crates: Vec<&str> = tree.lines().filter_map(|line| line.split(' ').next()).collect();
    assert!(crates.contains(&"russh"), "the dependencies were not listed:\n{tree}");
    let unwanted: Vec<&str> =
        NOT_FOR_CLIENTS.into_iter().filter(|name| crates.contains(name)).collect();
    assert!(unwanted.is_empty(), "the client brings in {unwanted:?}");
}

#[test]
#[ignore = "slow: it compiles the client and its dependencies again"]
fn the_program_in_the_manual_builds_and_runs_outside_the_workspace() {
    let folder = tempfile::tempdir().unwrap();
    create_application(folder.path());
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).join("application");
    cargo(folder.path(), &["build", "--target-dir", target.to_str().unwrap()]);

    let cluster = start_single_node();
    fs::create_dir(folder.path().join("keys")).unwrap();
    symlink(cluster.path("keys"), folder.path().join("keys/local")).unwrap();
    let mut program = Command::new(target.join("debug/application"));
    program.current_dir(folder.path()).env_remove("SSH_AUTH_SOCK");
    assert_eq!(run(&mut program, b"").expect(0).stdout(), "hello\n");
}
