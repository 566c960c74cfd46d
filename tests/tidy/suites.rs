//! Checks that every Rust file is compiled.

use super::Violation;
use super::source::Source;

/// Finds files without a `mod` declaration. They are never compiled, so their tests never run.
pub fn strays(files: &[Source]) -> Vec<Violation> {
    let mut violations = Vec::new();
    let is_watched = |file: &&Source| {
        file.is_rust() && ["src/", "tests/"].iter().any(|at| file.path.starts_with(at))
    };
    for file in files.iter().filter(is_watched) {
        let Some(module) =
            file.path.trim_end_matches(".rs").trim_end_matches("/mod").rsplit_once('/')
        else {
            continue;
        };
        let (folder, name) = module;
        let is_root = ["main", "lib"].contains(&name) || ["tests", "src/bin"].contains(&folder);
        let parents = ["mod", "main", "lib"].map(|parent| format!("{folder}/{parent}.rs"));
        let is_parent = |path: &String| parents.contains(path) || *path == format!("{folder}.rs");
        let names = |parent: &Source| {
            (0..parent.tokens.len())
                .any(|i| parent.is(i, "mod") && parent.is(i + 1, name) && parent.is(i + 2, ";"))
        };
        if !is_root && !files.iter().any(|parent| is_parent(&parent.path) && names(parent)) {
            let what = format!("no file has `mod {name};`, so this is never compiled; add it");
            violations.push(Violation::new(file, 1, what));
        }
    }
    violations
}
