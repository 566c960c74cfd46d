//! Checks that the frozen types and the old paths of earlier releases are used only in the
//! `released` folders and in the compatibility tests.
//!
//! The product can reach a frozen type only through a `released` folder. Tests and benchmarks use
//! the paths of the package `paxos-ssh`, and `src/released/` shows where each of those leads.
//!
//! Current types also have compatibility methods. Most take a frozen type, which the caller has to
//! mention. The rest are recognised by the usual name of their receiver, because this check has no
//! type information.

use super::source::{Mention, Source};
use super::{NAMES_RELEASED, RELEASED_CALLS, Violation};
use std::collections::{BTreeMap, BTreeSet};

/// Returns the paths of `paxos_ssh` that lead to a frozen type, or are old names of a module.
fn old_paths(files: &[Source]) -> BTreeSet<Vec<String>> {
    let exports = files.iter().filter(|file| file.path.starts_with("src/released/"));
    let is_old = |it: &Mention| it.path[0] == "crate" || it.path.iter().any(|it| it == "released");
    let exported = |it: Mention| [&it.module[1..], &it.path[it.path.len() - 1..]].concat();
    exports.flat_map(Source::mentions).filter(is_old).map(exported).collect()
}

/// The path within the project, if the mention spells it out.
fn library_path(file: &Source, mention: &Mention) -> Option<Vec<String>> {
    let first = mention.path[0].as_str();
    let is_own = file.path.starts_with("src/") && ["crate", "super"].contains(&first);
    let mut path = (is_own || first.starts_with("paxos_ssh")).then(|| mention.resolved())?;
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
    let old_paths = old_paths(files);
    let is_checked = |file: &&Source| {
        let is_exempt = NAMES_RELEASED.iter().any(|start| file.path.starts_with(start));
        file.is_rust() && file.folder() != Some("released") && !is_exempt
    };
    let mut violations = Vec::new();
    for file in files.iter().filter(is_checked) {
        for (mention, path) in library_paths(file) {
            // A glob counts, because it imports the old names too.
            let is_among = |old: &Vec<String>| match path.split_last() {
                Some((last, module)) if last == "*" => old[..old.len() - 1] == *module,
                _ => path.starts_with(old),
            };
            let is_old = !file.path.starts_with("src/") && old_paths.iter().any(is_among);
            if is_old || path.first().is_some_and(|first| first == "released") {
                let what = format!("names {}, a released item; use today's", path.join("::"));
                violations.push(Violation::new(file, mention.line, what));
            }
        }
        violations.extend(released_calls(file));
    }
    violations
}
