//! Limits the size of import cycles among the files of `src/`.
//!
//! A file imports another file if it mentions a path that resolves to that file's module. A
//! re-export counts as an import. Test code is left out.

use crate::project::project_files;
use crate::source::{Mention, Source};
use crate::{CYCLE_FILES_MAX, Violation, assert_no_violations};
use std::collections::{BTreeMap, BTreeSet};

/// For each file, the indexes of the files that it imports.
type Graph = Vec<BTreeSet<usize>>;

/// Checks that no import cycle has more than `CYCLE_FILES_MAX` files.
fn large_cycles(files: &[Source]) -> Vec<Violation> {
    let is_module = |file: &&Source| file.is_rust() && !file.module().is_empty();
    let files: Vec<&Source> = files.iter().filter(is_module).collect();
    let graph = graph(&files);
    let reached: Graph = (0..files.len()).map(|start| reached_from(&graph, start)).collect();
    let mut violations = Vec::new();
    for (index, file) in files.iter().enumerate() {
        let imports_this_file = |other: &usize| reached[*other].contains(&index);
        let cycle: Vec<usize> = reached[index].iter().copied().filter(imports_this_file).collect();
        // Report each cycle only once, at its first file.
        if cycle.len() > CYCLE_FILES_MAX && cycle[0] == index {
            let paths: Vec<&str> = cycle.iter().map(|index| files[*index].path.as_str()).collect();
            let message = format!(
                "{} files import each other, more than {CYCLE_FILES_MAX}; move what they share \
                 into a file that imports none of them: {}",
                paths.len(),
                paths.join(" ")
            );
            violations.push(Violation::new(file, 1, message));
        }
    }
    violations
}

fn graph(files: &[&Source]) -> Graph {
    let modules: BTreeMap<Vec<String>, usize> =
        files.iter().enumerate().map(|(index, file)| (file.module(), index)).collect();
    let imports_of = |file: &&Source| {
        let mentions = file.mentions().into_iter().filter(|mention| !mention.is_test);
        mentions.filter_map(|mention| imported_file(&mention, &modules)).collect()
    };
    files.iter().map(imports_of).collect()
}

/// Returns the file of the longest module path with which the mention starts.
fn imported_file(mention: &Mention, modules: &BTreeMap<Vec<String>, usize>) -> Option<usize> {
    let path = mention.resolved();
    (1..=path.len()).rev().find_map(|length| modules.get(&path[..length]).copied())
}

/// Returns the files that `start` imports, directly or indirectly.
fn reached_from(graph: &Graph, start: usize) -> BTreeSet<usize> {
    let (mut reached, mut pending) = (BTreeSet::new(), vec![start]);
    while let Some(index) = pending.pop() {
        pending.extend(graph[index].iter().filter(|file| reached.insert(**file)));
    }
    reached
}

#[test]
fn import_cycles_are_small() {
    assert_no_violations(&large_cycles(project_files()));
}

#[test]
fn a_large_import_cycle_is_detected() {
    // Checks a chain of `count` files. `a/mod.rs` imports `a/f1.rs`, which imports `a/f2.rs`, and
    // so on. The last file has the text `last`.
    let violations = |count: usize, last: &str| {
        let mut files = vec![Source::new("src/a/mod.rs", "pub use f1::T;")];
        for index in 1..count {
            let next = format!("use super::f{}::{{self, T}};", index + 1);
            let text = if index + 1 < count { &next } else { last };
            files.push(Source::new(&format!("src/a/f{index}.rs"), text));
        }
        large_cycles(&files).len()
    };
    for closes_cycle in ["use super::T;", "use crate::{a::T, b};", "fn f() { crate::a::g() }"] {
        assert_eq!(violations(CYCLE_FILES_MAX + 1, closes_cycle), 1, "{closes_cycle}");
        assert_eq!(violations(CYCLE_FILES_MAX, closes_cycle), 0, "{closes_cycle}");
    }
    for harmless in [
        "#[cfg(test)]\nmod tests { use crate::a::T; }",
        "pub(in crate::a) fn f() {}",
        "mod inner { use super::T; }",
        "/// [`crate::a::T`]\nuse std::fmt;",
    ] {
        assert_eq!(violations(CYCLE_FILES_MAX + 1, harmless), 0, "{harmless}");
    }
}
