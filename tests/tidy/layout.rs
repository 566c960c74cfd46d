//! Checks how deeply Rust files are nested, how they are named, and that each has a module comment.

use crate::project::project_files;
use crate::source::Source;
use crate::{VAGUE_NAMES, Violation, assert_no_violations, violation_lines};

/// Limits the folders within a crate to two levels, and bans vague names such as `utils`.
fn deep_or_vague_paths(files: &[Source]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for file in files.iter().filter(|file| file.is_rust()) {
        // The deepest allowed path is `src/CRATE/FOLDER/FOLDER/FILE`.
        if file.path.starts_with("src/") && file.path.matches('/').count() > 4 {
            let message = "its folder is nested too deeply; move the file up";
            violations.push(Violation::new(file, 1, message.to_string()));
        }
        let stem = file.path.trim_end_matches(".rs");
        for word in stem.split(['/', '_', '-']) {
            if VAGUE_NAMES.contains(&word) {
                let message = format!("\"{word}\" is too vague; name the file after its subject");
                violations.push(Violation::new(file, 1, message));
            }
        }
    }
    violations
}

#[test]
fn folders_are_shallow_and_named_for_a_subject() {
    assert_no_violations(&deep_or_vague_paths(project_files()));
}

#[test]
fn a_deep_or_vaguely_named_file_is_detected() {
    for path in [
        "src/server/node/state/inner/x.rs",
        "src/controller/host/agent/inner/x.rs",
        "src/util/mod.rs",
        "src/server/node/helpers.rs",
        "src/server/node/lock_manager.rs",
        "tests/common/mod.rs",
    ] {
        assert_eq!(violation_lines(deep_or_vague_paths, path, "").len(), 1, "{path}");
    }
    for path in ["src/server/node/commonplace.rs", "src/controller/host/agent/x.rs"] {
        assert!(violation_lines(deep_or_vague_paths, path, "").is_empty(), "{path}");
    }
}

/// Checks that every file starts with a module comment.
fn missing_module_comments(files: &[Source]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for file in files.iter().filter(|file| file.is_rust()) {
        if !file.text.starts_with("//! ") {
            let message = "starts without //!; describe the file's purpose and its invariants";
            violations.push(Violation::new(file, 1, message.to_string()));
        }
    }
    violations
}

#[test]
fn every_file_starts_with_a_module_comment() {
    assert_no_violations(&missing_module_comments(project_files()));
}

#[test]
fn a_missing_module_comment_is_detected() {
    let rule = missing_module_comments;
    assert_eq!(violation_lines(rule, "src/server/api/x.rs", "use std::fmt;\n//! Late."), [1]);
    assert!(violation_lines(rule, "src/server/api/x.rs", "//! A thing.\n").is_empty());
}
