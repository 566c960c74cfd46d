//! Checks that the crate `core` and the simulator have no dependency that could make them
//! nondeterministic, so that a seed always reproduces the same run. `src/core/.clippy.toml` bans
//! the nondeterministic parts of the standard library.

use crate::project::project_files;
use crate::source::Source;
use crate::{
    ASYNC_CRATES, PURE_CRATES, SIMULATED_FOLDERS, Violation, assert_no_violations, violation_lines,
};

const CORE_MANIFEST: &str = "src/core/Cargo.toml";

/// Checks that the crate `core` depends only on `PURE_CRATES`.
fn impure_dependencies(files: &[Source]) -> Vec<Violation> {
    let manifest = files.iter().find(|file| file.path == CORE_MANIFEST).expect("core has moved");
    (1..)
        .zip(manifest.text.lines())
        .skip_while(|(_, text)| *text != "[dependencies]")
        .take_while(|(_, text)| *text != "[dev-dependencies]")
        .filter_map(|(line, text)| Some((line, text.split_once(['.', ' '])?.0)))
        .filter(|(_, name)| *name != "#" && !PURE_CRATES.contains(name))
        .map(|(line, name)| Violation::new(manifest, line, format!("{name} is not in PURE_CRATES")))
        .collect()
}

#[test]
fn the_core_has_no_dependency_that_performs_io() {
    assert_no_violations(&impure_dependencies(project_files()));
}

#[test]
fn an_impure_dependency_of_the_core_is_detected() {
    let text =
        "[dependencies]\nbytes = \"1\"\ntokio.workspace = true\n[dev-dependencies]\nrand = 1";
    assert_eq!(violation_lines(impure_dependencies, CORE_MANIFEST, text), [3]);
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
    for path in ["tests/sim/x.rs", "tests/sim/checks/x.rs"] {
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
