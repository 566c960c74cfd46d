//! Replays the fuzzer's seeds and past crashes on stable Rust, without cargo-fuzz.
//!
//! Each target's check runs on its seeds (`fuzz/seeds/TARGET/`) and on every input that ever
//! crashed it (`fuzz/crashes/TARGET/`). A target without seeds, or a folder without a target, is an
//! error, so that a wrong path cannot make the tests pass.
//!
//! `UPDATE_SEEDS=1 cargo test --release --test library fuzz_inputs` writes the handwritten seeds of
//! `seeds.rs`. Seeds named `generated-*` come from `src/server/formats/properties/fuzz_seeds.rs`,
//! and `released-*` were encoded by 0.4.0. Seeds named by a digest were kept by the fuzzer because
//! they add coverage.

// The fuzzers are a separate package that only `scripts/fuzz` builds, so their checks are included
// here.
#[path = "../../../fuzz/checks/mod.rs"]
mod checks;
mod seeds;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The limit on the total size of the seeds, which people review and every clone includes.
const SEED_BYTES_MAX: usize = 200 * 1000;

fn fuzz_path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz").join(name)
}

/// Lists a folder in sorted order. A missing folder counts as empty.
fn entries(folder: &Path) -> Vec<PathBuf> {
    let Ok(entries) = std::fs::read_dir(folder) else { return Vec::new() };
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths
}

fn run(target: &str, check: checks::Check, inputs: &[PathBuf]) {
    for path in inputs {
        // Print the path first, so that the last line identifies the input if the process crashes.
        println!("{target}: {}", path.display());
        check(&std::fs::read(path).unwrap());
    }
}

/// Runs a fuzz target's check on its seeds, on its past crashes, and on the empty input.
fn check_target(target: &str) {
    let (_, check) = checks::ALL.into_iter().find(|(name, _)| *name == target).unwrap();
    let inputs = entries(&fuzz_path("seeds").join(target));
    assert!(!inputs.is_empty(), "{target} has no seeds in fuzz/seeds");
    run(target, check, &inputs);
    run(target, check, &entries(&fuzz_path("crashes").join(target)));
    check(&[]);
}

#[test]
fn certificate() {
    check_target("certificate");
}

#[test]
fn etcd() {
    check_target("etcd");
    // These seeds must be valid transactions, or they would exercise only the error paths.
    for name in ["grpc", "json"] {
        let seed = std::fs::read(fuzz_path("seeds/etcd").join(name)).unwrap();
        assert_eq!(paxos_ssh_server::sidecar::translates(&seed), 1, "{name} is not a transaction");
    }
}

#[test]
fn frame() {
    check_target("frame");
}

#[test]
fn call_back() {
    check_target("call_back");
}

#[test]
fn gossip() {
    check_target("gossip");
}

#[test]
fn grammar() {
    check_target("grammar");
}

#[test]
fn http() {
    check_target("http");
}

#[test]
fn inventory() {
    check_target("inventory");
}

#[test]
fn log_recovery() {
    check_target("log_recovery");
}

#[test]
fn message() {
    check_target("message");
    for path in entries(&fuzz_path("seeds/message")) {
        let name = path.file_name().unwrap().to_string_lossy();
        if name.starts_with("generated-") || name.starts_with("released-") {
            assert!(
                checks::message::decodes(&std::fs::read(&path).unwrap()),
                "{name} does not decode"
            );
        }
    }
}

#[test]
fn settings() {
    check_target("settings");
}

#[test]
fn snapshot() {
    check_target("snapshot");
}

/// Applies the fuzzer's simplest mutations to the seeds of the targets whose checks are quick.
#[test]
fn seeds_with_one_byte_changed_or_removed_pass_the_checks() {
    let quick = ["call_back", "gossip", "grammar", "http", "message"];
    for (target, check) in checks::ALL.into_iter().filter(|(name, _)| quick.contains(name)) {
        for path in entries(&fuzz_path("seeds").join(target)) {
            let seed = std::fs::read(&path).unwrap();
            for (at, byte) in seed.iter().enumerate() {
                for replacement in [&[][..], &[byte ^ 1], &[0], &[0xff]] {
                    let input = [&seed[..at], replacement, &seed[at + 1..]].concat();
                    let passed = std::panic::catch_unwind(|| check(&input)).is_ok();
                    assert!(passed, "{target} fails for {}", input.escape_ascii());
                }
            }
        }
    }
}

#[test]
fn each_target_has_a_test_a_fuzzer_binary_and_seeds() {
    let names: BTreeSet<String> = checks::ALL.iter().map(|(name, _)| name.to_string()).collect();
    let this_file = include_str!("mod.rs");
    let manifest = std::fs::read_to_string(fuzz_path(".package/Cargo.toml")).unwrap();
    for name in &names {
        assert!(this_file.contains(&format!("check_target(\"{name}\")")), "{name} is not run here");
        let program = format!("path = \"../fuzz_targets/{name}.rs\"");
        assert!(manifest.contains(&program), "{name} has no fuzzer binary");
        let program = std::fs::read_to_string(fuzz_path("fuzz_targets").join(format!("{name}.rs")));
        assert!(program.unwrap().contains(&format!("checks::{name}::check(data)")), "{name}");
    }
    let stems = |subfolder: &str| -> BTreeSet<String> {
        let paths = entries(&fuzz_path(subfolder)).into_iter();
        paths.map(|path| path.file_stem().unwrap().to_string_lossy().into_owned()).collect()
    };
    assert_eq!(stems("fuzz_targets"), names);
    assert_eq!(stems("seeds"), names);
    for subfolder in ["crashes", "dictionaries"] {
        assert!(
            stems(subfolder).is_subset(&names),
            "{subfolder} has an entry for an unknown target"
        );
    }
    for path in entries(&fuzz_path("crashes")) {
        assert!(!entries(&path).is_empty(), "{} is empty", path.display());
    }
}

#[test]
fn the_seeds_stay_within_their_size_limit() {
    let files = entries(&fuzz_path("seeds")).into_iter().flat_map(|target| entries(&target));
    let bytes: usize = files.map(|path| std::fs::read(path).unwrap().len()).sum();
    assert!(bytes <= SEED_BYTES_MAX, "{bytes} bytes of seeds; minimise them (scripts/fuzz)");
}

/// The committed seeds must match the output of `seeds.rs`, so this also detects format changes.
#[test]
fn the_committed_handwritten_seeds_are_up_to_date() {
    let update = std::env::var_os("UPDATE_SEEDS").is_some();
    for (target, name, bytes) in seeds::all() {
        let path = fuzz_path("seeds").join(target).join(name);
        if update {
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(&path, &bytes).unwrap();
        }
        let committed = std::fs::read(&path).unwrap_or_default();
        assert!(committed == bytes, "{} is out of date; set UPDATE_SEEDS=1", path.display());
    }
}
