//! Checks the imports in `src/` against the tables `ALLOWED_IMPORTS` and `CRATE_OWNERS`.

use crate::project::project_files;
use crate::source::Source;
use crate::{
    ALLOWED_IMPORTS, ALLOWED_IN_TESTS, CRATE_OWNERS, OPEN_TO_ALL, Violation, assert_no_violations,
    violation_lines,
};
use std::collections::BTreeMap;

/// Checks that each module imports only the modules in its row of `ALLOWED_IMPORTS`.
fn forbidden_imports(files: &[Source]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for file in files.iter().filter(|file| file.path.starts_with("src/")) {
        let Some(module) = file.top_module() else { continue };
        // A module without a row is reported once, by `unlisted_modules`.
        let Some((_, allowed)) = ALLOWED_IMPORTS.iter().find(|(name, _)| *name == module) else {
            continue;
        };
        for mention in file.mentions() {
            let path = mention.resolved();
            let Some(target) = path.first().map(String::as_str) else { continue };
            // An exported macro is at the root of its crate, and not in a module.
            let is_macro = file.text.contains(&format!("$crate::{target}!"));
            let is_for_tests = target == "internal" || ALLOWED_IN_TESTS.contains(&(module, target));
            if is_macro || (mention.is_test && is_for_tests) {
                continue;
            }
            if target == module || allowed.contains(&target) || OPEN_TO_ALL.contains(&target) {
                continue;
            }
            let advice = if target == "*" {
                "has a glob import; import each item by name".to_string()
            } else {
                format!(
                    "imports {target}, which ALLOWED_IMPORTS does not allow; move the code that \
                     both need to a module that both may import, or pass it in"
                )
            };
            violations.push(Violation::new(file, mention.line, format!("{module} {advice}")));
        }
    }
    violations
}

#[test]
fn modules_import_only_what_the_table_allows() {
    assert_no_violations(&forbidden_imports(project_files()));
}

#[test]
fn a_forbidden_import_is_detected() {
    let group = "use crate::{paxos::ballot::Slot,\n store::{A, B as C},\n api::x};";
    for (path, text, line) in [
        ("src/core/paxos/x.rs", "use crate::wire::frame::Frame;", 1),
        ("src/core/paxos/x.rs", "\nfn f() { crate::node::g(); }", 2),
        ("src/core/paxos/x.rs", "use super::super::disk;", 1),
        ("src/core/paxos/mod.rs", "use super::disk::log;", 1),
        ("src/core/paxos/x.rs", "mod m { use super::super::super::disk; }", 1),
        ("src/interface/wire/x.rs", group, 3),
        ("src/interface/wire/x.rs", "use crate::*;", 1),
        ("src/server/node/x.rs", "use paxos_ssh::cli::main;", 1),
        ("src/server/top/x.rs", "use paxos_ssh_client::Client;", 1),
        ("src/controller/plan/x.rs", "use paxos_ssh_cli::output;", 1),
        ("src/bin/paxos.rs", "fn main() { paxos_ssh::node::run() }", 1),
        ("src/server/api/x.rs", "#[cfg(test)]\nmod t { use crate::cli; }", 2),
    ] {
        assert_eq!(violation_lines(forbidden_imports, path, text), [line], "{path}: {text}");
    }
}

#[test]
fn an_allowed_import_passes() {
    let not_code = "// crate::cli\n/* crate::cli /* */ */ const A: &str = r#\"crate::cli\"#;";
    for (path, text) in [
        ("src/core/paxos/x.rs", "use super::ballot::Slot; use std::fmt;"),
        ("src/core/paxos/x.rs", "mod m { use super::super::quorum; }"),
        ("src/server/disk/x.rs", "use crate::{paxos, store::Engine};"),
        ("src/core/paxos/x.rs", not_code),
    ] {
        assert!(violation_lines(forbidden_imports, path, text).is_empty(), "{path}: {text}");
    }
}

/// Checks that each crate in `CRATE_OWNERS` is used only by the modules that own it.
fn foreign_uses_of_owned_crates(files: &[Source]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for file in files.iter().filter(|file| file.path.starts_with("src/")) {
        for mention in file.mentions() {
            let first = mention.path[0].as_str();
            for (name, owners) in CRATE_OWNERS {
                let is_owner = file.top_module().is_some_and(|module| owners.contains(&module));
                if first == *name && !is_owner {
                    violations.push(Violation::new(
                        file,
                        mention.line,
                        format!("uses {name}, which only {owners:?} may; use their API"),
                    ));
                }
            }
        }
    }
    violations
}

#[test]
fn owned_crates_are_used_only_by_their_owners() {
    assert_no_violations(&foreign_uses_of_owned_crates(project_files()));
}

#[test]
fn another_user_of_an_owned_crate_is_detected() {
    let rule = foreign_uses_of_owned_crates;
    let text = "use russh::keys::{Certificate,\n ssh_key::Fingerprint};";
    assert_eq!(violation_lines(rule, "src/controller/keys/mod.rs", text), [1, 2]);
    assert_eq!(violation_lines(rule, "src/cli/mod.rs", "fn f() { russh::x() }"), [1]);
    assert!(violation_lines(rule, "src/server/network/server.rs", text).is_empty());
}

/// Checks that each top-level module has a row in `ALLOWED_IMPORTS`, and is listed in the comment
/// at the top of `src/lib.rs`.
fn unlisted_modules(files: &[Source]) -> Vec<Violation> {
    let library = files.iter().find(|file| file.path == "src/lib.rs");
    let overview = library.map_or("", |file| &file.text);
    let first_files: BTreeMap<&str, &Source> =
        files.iter().rev().filter_map(|file| Some((file.top_module()?, file))).collect();
    let mut violations = Vec::new();
    for (name, file) in first_files {
        if !ALLOWED_IMPORTS.iter().any(|(row, _)| *row == name) {
            let message = format!("{name} has no row in the import table of tests/tidy/main.rs");
            violations.push(Violation::new(file, 1, message));
        }
        if !overview.contains(&format!("`{name}`")) {
            let message = format!("{name} is not listed in src/lib.rs; describe its purpose there");
            violations.push(Violation::new(file, 1, message));
        }
    }
    violations
}

#[test]
fn every_top_level_module_is_listed() {
    assert_no_violations(&unlisted_modules(project_files()));
}

#[test]
fn an_unlisted_module_is_detected() {
    let files = [
        Source::new("src/lib.rs", "//! `paxos` is the protocol, and `controller` deploys it."),
        Source::new("src/core/paxos/mod.rs", ""),
        Source::new("src/controller/plan/mod.rs", ""),
        Source::new("src/server/attic/mod.rs", ""),
    ];
    let messages: Vec<String> = unlisted_modules(&files).into_iter().map(|v| v.message).collect();
    for expected in ["attic has no row", "attic is not listed"] {
        assert!(
            messages.iter().any(|message| message.contains(expected)),
            "{expected}: {messages:?}"
        );
    }
    assert_eq!(messages.len(), 2, "{messages:?}");
}
