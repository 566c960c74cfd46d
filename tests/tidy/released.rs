//! Nothing outside `src/released/` names what lies there.
//!
//! Modules re-export their part of it under its released path. So a name that such a module
//! neither declares nor imports itself is a released one.

use super::source::Source;
use super::{NAMES_RELEASED, Violation};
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
    for (at, token) in file.tokens.iter().enumerate().filter(|(_, token)| !token.test) {
        if token.text == "use" && !is_reexport(file, token.line) {
            let statement = file.tokens[at..].iter().take_while(|token| token.text != ";");
            names.extend(statement.map(|token| token.text.as_str()));
        } else if DECLARING.contains(&token.text.as_str()) {
            names.extend(file.tokens.get(at + 1).map(|name| name.text.as_str()));
        }
    }
    Some(names)
}

pub fn names(files: &[Source]) -> Vec<Violation> {
    let is_product =
        |file: &&Source| file.is_rust() && file.folder().is_some_and(|folder| folder != "released");
    let files: Vec<&Source> = files.iter().filter(is_product).collect();
    let hosts: BTreeMap<Vec<String>, BTreeSet<&str>> =
        files.iter().filter_map(|file| Some((file.module(), own_names(file)?))).collect();
    let mut violations = Vec::new();
    for file in files.iter().filter(|file| !NAMES_RELEASED.contains(&file.path.as_str())) {
        // Tests of the product may go through the released wrappers.
        for mention in file.mentions().iter().filter(|mention| !mention.test) {
            let path = mention.resolved();
            let is_own = ["crate", "super"].contains(&mention.path[0].as_str());
            let is_lacking = |at: usize| {
                let (names, name) = (hosts.get(&path[..at]), path[at].as_str());
                name != "*" && names.is_some_and(|names| !names.contains(name))
            };
            let is_released = match path.first() {
                Some(first) if first == "released" => !is_reexport(file, mention.line),
                _ => is_own && (1..path.len()).any(is_lacking),
            };
            if is_released {
                let what = format!("names {}, a released item; use today's", path.join("::"));
                violations.push(Violation::new(file, mention.line, what));
            }
        }
    }
    violations
}
