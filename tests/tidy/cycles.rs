//! Import cycles among the files of `src/`.
//!
//! A file imports another if a path in it leads there. Test code is left out, and so are the
//! `released` folders. A re-export is an import like any other.

use super::source::{Mention, Source};
use super::{CYCLE_FILES_MAX, Violation};
use std::collections::{BTreeMap, BTreeSet};

/// For each file, the files that it imports.
type Graph = Vec<BTreeSet<usize>>;

/// Checks that no import cycle has more than `CYCLE_FILES_MAX` files.
pub fn cycles(files: &[Source]) -> Vec<Violation> {
    let is_module = |file: &&Source| {
        file.is_rust() && !file.module().is_empty() && file.folder() != Some("released")
    };
    let files: Vec<&Source> = files.iter().filter(is_module).collect();
    let graph = graph(&files);
    let reached: Graph = (0..files.len()).map(|start| reached_from(&graph, start)).collect();
    let mut violations = Vec::new();
    for (at, file) in files.iter().enumerate() {
        let leads_back = |other: &usize| reached[*other].contains(&at);
        let cycle: Vec<usize> = reached[at].iter().copied().filter(leads_back).collect();
        // Reported once, at its first file.
        if cycle.len() > CYCLE_FILES_MAX && cycle[0] == at {
            let paths: Vec<&str> = cycle.iter().map(|at| files[*at].path.as_str()).collect();
            let what = format!(
                "{} files import each other, more than {CYCLE_FILES_MAX}; move what they share \
                 into a file that imports none of them: {}",
                paths.len(),
                paths.join(" ")
            );
            violations.push(Violation::new(file, 1, what));
        }
    }
    violations
}

fn graph(files: &[&Source]) -> Graph {
    let modules: BTreeMap<Vec<String>, usize> =
        files.iter().enumerate().map(|(at, file)| (file.module(), at)).collect();
    let imports = |file: &&Source| {
        let mentions = file.mentions().into_iter().filter(|mention| !mention.test);
        mentions.filter_map(|mention| imported(&mention, &modules)).collect()
    };
    files.iter().map(imports).collect()
}

/// The file to which a path leads.
fn imported(mention: &Mention, modules: &BTreeMap<Vec<String>, usize>) -> Option<usize> {
    let path = mention.resolved();
    (1..=path.len()).rev().find_map(|length| modules.get(&path[..length]).copied())
}

fn reached_from(graph: &Graph, start: usize) -> BTreeSet<usize> {
    let (mut reached, mut next) = (BTreeSet::new(), vec![start]);
    while let Some(at) = next.pop() {
        next.extend(graph[at].iter().filter(|file| reached.insert(**file)));
    }
    reached
}
