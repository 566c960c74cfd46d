//! Tests a new user's first steps, without a clone of the repository: installing the programs,
//! writing an inventory, and deploying a local cluster.

use crate::cli::fixtures::{DestroyOnDrop, ctl, home_for_deployment, home_without_nodes};
use crate::fixtures::commands::{all_output, exit_code, paxos, run_with_input, text};
use std::fs;
use std::path::Path;
use std::process::Output;

/// `cargo install --git URL` needs exactly one package with binaries, and it searches every
/// directory that is not hidden.
#[test]
fn cargo_finds_one_package_with_programs_in_the_repository() {
    fn has_programs(package: &Path) -> bool {
        let manifest = fs::read_to_string(package.join("Cargo.toml")).unwrap();
        let folders = ["src/bin", "src/main.rs", "examples"];
        manifest.contains("[[bin]]") || folders.iter().any(|path| package.join(path).exists())
    }
    fn find_manifests_with_programs(folder: &Path, manifests: &mut Vec<String>) {
        for entry in fs::read_dir(folder).unwrap() {
            let (path, name) = entry.map(|entry| (entry.path(), entry.file_name())).unwrap();
            let name = name.to_string_lossy();
            if path.is_dir() && !name.starts_with('.') && name != "target" {
                find_manifests_with_programs(&path, manifests);
            } else if name == "Cargo.toml" && has_programs(folder) {
                manifests.push(path.to_string_lossy().into_owned());
            }
        }
    }
    let mut manifests = Vec::new();
    find_manifests_with_programs(Path::new(env!("CARGO_MANIFEST_DIR")), &mut manifests);
    assert_eq!(manifests, [concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml")]);
}

#[test]
fn a_generated_inventory_can_be_planned() {
    let home = home_without_nodes();
    let planned = ctl(home.path(), "plan my.yaml");
    // `plan` exits with 2 if changes are pending.
    assert_eq!(exit_code(&planned), 2, "{}", all_output(&planned));
    assert!(all_output(&planned).contains("node3: start"), "{}", all_output(&planned));
    // An inventory needs no file extension, and `plan` accepts a redundant `--yes`.
    fs::copy(home.path().join("my.yaml"), home.path().join("hosts")).unwrap();
    assert_eq!(exit_code(&ctl(home.path(), "plan hosts --yes")), 2);
}

#[test]
fn a_missing_inventory_is_reported() {
    let home = home_without_nodes();
    let output = all_output(&ctl(home.path(), "plan host"));
    assert!(output.contains("\"host\" is not a file"), "{output}");
}

/// Follows the README's quick start. The checks share one cluster, because deploying it is slow.
#[test]
fn a_first_cluster_can_be_deployed_used_and_destroyed() {
    let home = home_for_deployment();
    let cluster = DestroyOnDrop(home.path());
    let deployed = ctl(home.path(), "deploy my.yaml --yes");
    assert_eq!(exit_code(&deployed), 0, "{}", all_output(&deployed));
    a_batch_accepts_a_file_from_a_windows_editor(home.path());
    a_read_only_user_can_read_but_not_write(home.path());
    start_starts_only_the_stopped_nodes(home.path());
    drop(cluster);
    assert!(!home.path().join("keys/mine").exists(), "destroy left the keys directory behind");
}

/// Runs `paxos -F CONFIG ARGS…` with this standard input.
fn paxos_with(config: &Path, args: &[&str], stdin: &[u8]) -> Output {
    let mut command = paxos();
    command.arg("-F").arg(config).args(args);
    run_with_input(command, stdin)
}

/// The input has a byte-order mark and CRLF line endings.
fn a_batch_accepts_a_file_from_a_windows_editor(home: &Path) {
    let config = home.join("keys/mine/ssh_config");
    let batch = paxos_with(&config, &["batch"], b"\xEF\xBB\xBFput first 1\r\nput second 2\r\n");
    assert_eq!(text(&batch.stdout).matches("\"ok\":true").count(), 2, "{}", all_output(&batch));
    assert_eq!(text(&paxos_with(&config, &["get", "first"], b"").stdout), "1\n");
}

fn a_read_only_user_can_read_but_not_write(home: &Path) {
    assert_eq!(exit_code(&ctl(home, "keys issue app my.yaml --role read")), 0);
    let config = home.join("keys/mine/people/app.ssh_config");
    assert_eq!(text(&paxos_with(&config, &["get", "first"], b"").stdout), "1\n");
    let denied = paxos_with(&config, &["put", "first", "2"], b"");
    assert_eq!(exit_code(&denied), 77, "{}", all_output(&denied));
}

fn start_starts_only_the_stopped_nodes(home: &Path) {
    assert_eq!(exit_code(&ctl(home, "stop my.yaml node2")), 0);
    let output = all_output(&ctl(home, "start my.yaml"));
    assert!(output.contains("started node2"), "{output}");
    let output = all_output(&ctl(home, "start my.yaml node1"));
    assert!(output.contains("all of them are already running"), "{output}");
}
