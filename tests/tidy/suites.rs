//! Checks that every Rust file is compiled, and that every test is run.

use super::source::Source;
use super::{EXPLAINS_IGNORING, NAMES_RELEASED, Violation};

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

/// Finds ignored tests that CI does not run, and that do not say why.
///
/// In `.ci/run`, `run_ignored MARK PROGRAM` runs the program's tests whose reason begins with the
/// mark. It finds only a test whose unindented `fn` is on the line after the attribute.
pub fn never_run(files: &[Source]) -> Vec<Violation> {
    let script = files.iter().find(|file| file.path == ".ci/run").map_or("", |file| &file.text);
    let mut violations = Vec::new();
    // The tests of what earlier releases stored are never edited.
    let is_frozen = |file: &Source| NAMES_RELEASED.iter().any(|start| file.path.starts_with(start));
    for file in files.iter().filter(|file| !is_frozen(file)) {
        let program = file.path.strip_prefix("tests/").and_then(|path| path.split('/').next());
        for (at, token) in file.tokens.iter().enumerate().skip(1) {
            if !file.is(at, "ignore") || !(file.is(at - 1, "[") || file.is(at + 1, "=")) {
                continue;
            }
            let reason = file.tokens.get(at + 2).map_or("", |it| it.literal.trim_matches('"'));
            let mark = reason.split([',', ':']).next().unwrap_or_default();
            let is_found =
                file.text.lines().nth(token.line).is_some_and(|it| it.starts_with("fn "));
            let is_run =
                program.is_some_and(|it| script.contains(&format!("run_ignored {mark} {it} ")));
            if !(is_found && is_run || EXPLAINS_IGNORING.iter().any(|it| reason.starts_with(it))) {
                let what = format!(
                    "CI does not run this ignored test; give it a mark that .ci/run selects, or \
                     begin its reason with one of {EXPLAINS_IGNORING:?}"
                );
                violations.push(Violation::new(file, token.line, what));
            }
        }
    }
    violations
}
