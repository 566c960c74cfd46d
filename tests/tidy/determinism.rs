//! Checks that the protocol's core and the simulator are deterministic, so that a seed always
//! reproduces the same run.

use crate::project::project_files;
use crate::source::Source;
use crate::{
    ASYNC_CRATES, DETERMINISTIC, NONDETERMINISTIC_NAMES, NONDETERMINISTIC_PATHS, SIMULATED_FOLDERS,
    Violation, assert_no_violations, violation_lines,
};

/// Checks that the `DETERMINISTIC` modules use no clocks, randomness, files, sockets, threads or
/// hash maps.
fn nondeterministic_code(files: &[Source]) -> Vec<Violation> {
    let dependencies = dependencies(files);
    let mut violations = Vec::new();
    for file in files {
        let Some((module, allowed)) = file
            .top_module()
            .and_then(|module| DETERMINISTIC.iter().find(|(name, _)| *name == module))
        else {
            continue;
        };
        for mention in file.mentions().iter().filter(|mention| !mention.is_test) {
            let first = mention.path[0].as_str();
            if dependencies.iter().any(|name| name == first) && !allowed.contains(&first) {
                violations.push(Violation::new(
                    file,
                    mention.line,
                    format!("{module} uses the crate {first}, but must be deterministic"),
                ));
            }
            let full = mention.path.join("::");
            if let Some((path, reason)) = NONDETERMINISTIC_PATHS
                .iter()
                .find(|(path, _)| full == *path || full.starts_with(&format!("{path}::")))
            {
                violations.push(Violation::new(
                    file,
                    mention.line,
                    format!("{module} uses {path}: {reason}"),
                ));
            }
        }
        for token in file.tokens.iter().filter(|token| !token.is_test) {
            if let Some((word, reason)) =
                NONDETERMINISTIC_NAMES.iter().find(|(word, _)| token.text == *word)
            {
                violations.push(Violation::new(
                    file,
                    token.line,
                    format!("{module} uses {word}: {reason}"),
                ));
            }
        }
    }
    violations
}

/// Returns the dependencies in `Cargo.toml`, spelled as in Rust paths.
fn dependencies(files: &[Source]) -> Vec<String> {
    let Some(manifest) = files.iter().find(|file| file.path == "Cargo.toml") else {
        return Vec::new();
    };
    let mut names = Vec::new();
    let mut in_dependencies = false;
    for line in manifest.text.lines() {
        if let Some(section) = line.trim().strip_prefix('[') {
            let section = section.trim_end_matches(']');
            in_dependencies = section.ends_with("dependencies");
            if let Some((_, name)) = section.split_once("dependencies.") {
                names.push(name.replace('-', "_"));
            }
        } else if in_dependencies && let Some((name, _)) = line.split_once(['=', '.']) {
            names.push(name.trim().replace('-', "_"));
        }
    }
    names
}

#[test]
fn deterministic_modules_use_no_clock_io_or_randomness() {
    assert_no_violations(&nondeterministic_code(project_files()));
}

#[test]
fn nondeterministic_code_is_detected_only_in_deterministic_modules() {
    let manifest = "[dependencies]\nbytes = \"1\"\ntracing = \"1\"\n[dependencies.tokio-util]\n";
    let violations = |path: &str, text: &str| {
        let files = [Source::new("Cargo.toml", manifest), Source::new(path, text)];
        nondeterministic_code(&files).len()
    };
    for text in [
        "use tokio::sync::mpsc;",
        "use tokio;",
        "fn f() { tokio::spawn(g()); }",
        "use tokio_util::codec;",
        "use bytes::Bytes;",
        "use std::{fmt, fs::File};",
        "use std::time::Instant;",
        "fn f() { let now = std::time::SystemTime::now(); }",
        "use std::collections::{BTreeMap, HashMap as Map};",
        "use std::thread;",
        "fn f(seed: u64) { rand::random() }",
        "use tracing::info;",
        "async fn f() {}",
    ] {
        assert!(violations("src/protocol/paxos/x.rs", text) > 0, "paxos: {text}");
        let allowed = text.contains("bytes::");
        assert_eq!(violations("src/protocol/store/x.rs", text) == 0, allowed, "store: {text}");
        assert_eq!(violations("src/server/node/x.rs", text), 0, "node: {text}");
    }
    assert_eq!(violations("src/protocol/paxos/x.rs", "// tokio\n/// an Instant\nfn f() {}"), 0);
    assert_eq!(
        violations("src/protocol/paxos/x.rs", "#[cfg(test)]\nmod t { use tracing::info; }"),
        0
    );
    assert_eq!(
        violations("src/protocol/paxos/x.rs", "#[cfg(not(test))]\nmod t { use tracing::info; }"),
        1
    );
}

/// Checks that code run by the simulator uses no async runtime or related crate.
fn async_runtime_uses(files: &[Source]) -> Vec<Violation> {
    let mut violations = Vec::new();
    let is_simulated =
        |file: &&Source| SIMULATED_FOLDERS.iter().any(|folder| file.path.starts_with(folder));
    for file in files.iter().filter(is_simulated) {
        for token in &file.tokens {
            // This matches related crates too, such as `tokio_util`.
            let matches = |name: &&&str| {
                let rest = token.text.strip_prefix(**name);
                rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('_'))
            };
            if let Some(name) = ASYNC_CRATES.iter().find(matches) {
                let message =
                    format!("uses {}, but simulated code must not use {name}", token.text);
                violations.push(Violation::new(file, token.line, message));
            }
        }
    }
    violations
}

#[test]
fn simulated_code_uses_no_async_runtime() {
    assert_no_violations(&async_runtime_uses(project_files()));
    for folder in SIMULATED_FOLDERS {
        let files = project_files().iter().filter(|file| file.path.starts_with(folder));
        assert!(files.count() > 1, "{folder} has moved; update SIMULATED_FOLDERS");
    }
}

#[test]
fn an_async_runtime_in_simulated_code_is_detected() {
    let rule = async_runtime_uses;
    for path in [
        "tests/sim/x.rs",
        "tests/sim/checks/x.rs",
        "src/protocol/paxos/x.rs",
        "src/protocol/store/x.rs",
    ] {
        let text = "//! No tokio.\nuse tokio::time;\nfn f() { russh::x(); tokio_util::y() }";
        assert_eq!(violation_lines(rule, path, text), [2, 3, 3], "{path}");
        let tests = "#[cfg(test)]\nmod t { #[tokio::test]\nasync fn f() {} }";
        assert_eq!(violation_lines(rule, path, tests), [2], "{path}");
    }
    assert!(violation_lines(rule, "src/server/node/x.rs", "use tokio::time;").is_empty());
    // An identifier counts, but a comment or a string does not.
    assert!(
        violation_lines(rule, "tests/sim/x.rs", "let tokio = 1; // russh\nf(\"tokio\")").len() == 1
    );
}
