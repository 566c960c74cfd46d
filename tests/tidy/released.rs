//! Checks that the frozen compatibility API in `src/released/` is used only there and in the
//! compatibility tests.
//!
//! Modules re-export frozen items under their original paths. A name that such a module neither
//! declares nor imports explicitly must therefore be a frozen item.
//!
//! Current types also have compatibility methods. Most take a frozen type, which the caller has to
//! mention. The rest are recognised by the usual name of their receiver, because this check has no
//! type information.

use super::source::{Mention, Source};
use super::{NAMES_RELEASED, RELEASED_CALLS, Violation};
use std::collections::{BTreeMap, BTreeSet};

const DECLARING: [&str; 8] = ["const", "enum", "fn", "mod", "static", "struct", "trait", "type"];

fn is_reexport(file: &Source, line: usize) -> bool {
    file.text
        .lines()
        .nth(line - 1)
        .is_some_and(|text| text.starts_with("pub use crate::released::"))
}

/// The names that a file declares or re-exports, if it also re-exports released ones.
fn own_names(file: &Source) -> Option<BTreeSet<&str>> {
    if !file.text.contains("pub use crate::released::") {
        return None;
    }
    let mut names = BTreeSet::new();
    for (at, token) in file.tokens.iter().enumerate() {
        if token.text == "use" && !token.test && !is_reexport(file, token.line) {
            let statement = file.tokens[at..].iter().take_while(|token| token.text != ";");
            names.extend(statement.map(|token| token.text.as_str()).filter(|name| *name != "*"));
        } else if DECLARING.contains(&token.text.as_str()) {
            names.extend(file.tokens.get(at + 1).map(|name| name.text.as_str()));
        }
    }
    Some(names)
}

/// The path from the root of the library, if the mention spells it out.
fn library_path(file: &Source, mention: &Mention) -> Option<Vec<String>> {
    let mut path = match mention.path[0].as_str() {
        "paxos_ssh" => mention.path[1..].to_vec(),
        "crate" | "super" if file.path.starts_with("src/") => mention.resolved(),
        _ => return None,
    };
    path.retain(|part| part != "self");
    Some(path)
}

/// All paths into the library, including those that start with an imported module.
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

fn released_calls(file: &Source) -> impl Iterator<Item = Violation> {
    file.tokens.windows(4).filter_map(|tokens| {
        let [receiver, separator, method, bracket] = [0, 1, 2, 3].map(|at| &*tokens[at].text);
        let (_, methods) = RELEASED_CALLS.iter().find(|(name, _)| *name == receiver)?;
        let what = format!("calls {receiver}{separator}{method}, a released method; use today's");
        (bracket == "(" && methods.contains(&method))
            .then(|| Violation::new(file, tokens[2].line, what))
    })
}

pub fn names(files: &[Source]) -> Vec<Violation> {
    let is_checked = |file: &&Source| {
        file.is_rust() && !NAMES_RELEASED.iter().any(|start| file.path.starts_with(start))
    };
    let files: Vec<&Source> = files.iter().filter(is_checked).collect();
    let library = files.iter().filter(|file| file.path.starts_with("src/"));
    let hosts: BTreeMap<Vec<String>, BTreeSet<&str>> =
        library.filter_map(|file| Some((file.module(), own_names(file)?))).collect();
    let mut violations = Vec::new();
    for file in files {
        for (mention, path) in library_paths(file) {
            // A glob counts, because it imports the released names too.
            let is_lacking =
                |at: usize| hosts.get(&path[..at]).is_some_and(|names| !names.contains(&*path[at]));
            let is_released = match path.first() {
                Some(first) if first == "released" => !is_reexport(file, mention.line),
                _ => mention.path != ["super", "*"] && (0..path.len()).any(is_lacking),
            };
            if is_released {
                let what = format!("names {}, a released item; use today's", path.join("::"));
                violations.push(Violation::new(file, mention.line, what));
            }
        }
        violations.extend(released_calls(file));
    }
    violations
}
