//! Checks that the frozen types and the old paths of earlier releases are used only in the
//! `released` folders and in the compatibility tests. A frozen type is an unchanged copy of a
//! released type, which is kept so that users' code still compiles.
//!
//! The product can reach a frozen type only through a `released` folder. Tests and benchmarks use
//! the paths of the package `paxos-ssh`, and `src/released/` shows where each of those leads.
//!
//! Current types also have compatibility methods. Most take a frozen type, which the caller has to
//! mention. The rest are recognised by the usual name of their receiver, because this check has no
//! type information.

use crate::project::project_files;
use crate::source::{Mention, Source};
use crate::{MAY_USE_RELEASED, RELEASED_CALLS, Violation, assert_no_violations, violation_lines};
use std::collections::{BTreeMap, BTreeSet};

/// Returns the paths of `paxos_ssh` that lead to a frozen type, or are old names of a module.
fn old_paths(files: &[Source]) -> BTreeSet<Vec<String>> {
    let exports = files.iter().filter(|file| file.path.starts_with("src/released/"));
    let is_old = |mention: &Mention| {
        mention.path[0] == "crate" || mention.path.iter().any(|part| part == "released")
    };
    // `src/released/a.rs` with `pub use …::B` exports the path `a::B`.
    let exported =
        |mention: Mention| [&mention.module[1..], &mention.path[mention.path.len() - 1..]].concat();
    exports.flat_map(Source::mentions).filter(is_old).map(exported).collect()
}

/// Returns the mentioned path from the library's root, if it starts with `paxos_ssh`, `crate` or
/// `super`.
fn library_path(file: &Source, mention: &Mention) -> Option<Vec<String>> {
    let first = mention.path[0].as_str();
    let is_relative = file.path.starts_with("src/") && ["crate", "super"].contains(&first);
    let mut path = (is_relative || first.starts_with("paxos_ssh")).then(|| mention.resolved())?;
    path.retain(|part| part != "self");
    Some(path)
}

/// Returns all of a file's paths into the library, including those that start with an imported
/// name.
fn library_paths(file: &Source) -> Vec<(Mention, Vec<String>)> {
    let mut imported: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let mut paths = Vec::new();
    for mention in file.mentions() {
        if let Some(path) = library_path(file, &mention) {
            imported.extend(path.last().map(|name| (name.clone(), path.clone())));
            paths.push((mention, path));
        } else if let Some(module) = imported.get(&mention.path[0]) {
            let path = [module, &mention.path[1..]].concat();
            paths.push((mention, path));
        }
    }
    paths
}

/// Finds calls of the methods in `RELEASED_CALLS`.
fn released_calls(file: &Source) -> impl Iterator<Item = Violation> {
    file.tokens.windows(4).filter_map(|tokens| {
        let [receiver, separator, method, bracket] = [0, 1, 2, 3].map(|index| &*tokens[index].text);
        let (_, methods) = RELEASED_CALLS.iter().find(|(name, _)| *name == receiver)?;
        let message =
            format!("calls {receiver}{separator}{method}, a released method; use the current API");
        (bracket == "(" && methods.contains(&method))
            .then(|| Violation::new(file, tokens[2].line, message))
    })
}

/// Finds the uses of frozen types, old paths and compatibility methods.
fn uses_of_released_items(files: &[Source]) -> Vec<Violation> {
    let old_paths = old_paths(files);
    let is_checked = |file: &&Source| {
        let is_exempt = MAY_USE_RELEASED.iter().any(|start| file.path.starts_with(start));
        file.is_rust() && file.top_module() != Some("released") && !is_exempt
    };
    let mut violations = Vec::new();
    for file in files.iter().filter(is_checked) {
        for (mention, path) in library_paths(file) {
            // A glob counts, because it imports the old names too.
            let matches = |old: &Vec<String>| match path.split_last() {
                Some((last, module)) if last == "*" => old[..old.len() - 1] == *module,
                _ => path.starts_with(old),
            };
            let is_old = !file.path.starts_with("src/") && old_paths.iter().any(matches);
            if is_old || path.first().is_some_and(|first| first == "released") {
                let message =
                    format!("uses {}, a released item; use the current API", path.join("::"));
                violations.push(Violation::new(file, mention.line, message));
            }
        }
        violations.extend(released_calls(file));
    }
    violations
}

#[test]
fn only_compatibility_code_uses_released_items() {
    assert_no_violations(&uses_of_released_items(project_files()));
}

#[test]
fn a_released_item_in_the_product_is_detected() {
    let lines = |text: &str| violation_lines(uses_of_released_items, "src/server/api/x.rs", text);
    assert_eq!(lines("use paxos_ssh_protocol::released::wire_failure::Failure;"), [1]);
    assert_eq!(lines("fn f() { crate::released::api::g() }"), [1]);
    assert!(lines("use crate::wire::{Code, error::Failure};").is_empty());
}

#[test]
fn a_released_item_in_a_test_is_detected() {
    let exports = "pub use crate::wire::log::entry;
        pub mod error { pub use paxos_ssh_protocol::wire::error::Code; }
        pub mod failure { pub use paxos_ssh_protocol::released::failure::{Code, Failure}; }";
    let violations = |path: &str, text: &str| {
        let files = [Source::new("src/released/wire.rs", exports), Source::new(path, text)];
        uses_of_released_items(&files).len()
    };
    for text in [
        "use paxos_ssh::wire::entry::encode;",
        "use paxos_ssh::wire::{error::Code, failure::Failure};",
        "use paxos_ssh::wire::*;",
        "use paxos_ssh::wire::{self, error};\nfn f(_: wire::failure::Code) {}",
        "fn f() { node.driver.status(&identity); }",
    ] {
        for path in ["tests/sim/x.rs", "benches/x.rs", "fuzz/checks/x.rs", "examples/x.rs"] {
            assert_eq!(violations(path, text), 1, "{path}: {text}");
        }
        assert_eq!(violations("tests/library/released_x.rs", text), 0, "{text}");
    }
    assert_eq!(violations("tests/sim/x.rs", "use crate::wire::failure;"), 0);
}
