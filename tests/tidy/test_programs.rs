//! Checks that every Rust file is compiled, that no test program compiles another's files again,
//! and that every test is run.

use crate::project::project_files;
use crate::source::Source;
use crate::{
    IGNORE_REASONS, MAY_USE_PATH_ATTRIBUTE, Violation, assert_no_violations, violation_lines,
};

/// Finds files without a `mod` declaration. They are never compiled, so their tests never run.
fn undeclared_files(files: &[Source]) -> Vec<Violation> {
    let mut violations = Vec::new();
    let is_checked = |file: &&Source| {
        file.is_rust() && ["src/", "tests/"].iter().any(|prefix| file.path.starts_with(prefix))
    };
    for file in files.iter().filter(is_checked) {
        let Some(module) =
            file.path.trim_end_matches(".rs").trim_end_matches("/mod").rsplit_once('/')
        else {
            continue;
        };
        let (folder, name) = module;
        let is_root = ["main", "lib"].contains(&name) || ["tests", "src/bin"].contains(&folder);
        let parents = ["mod", "main", "lib"].map(|parent| format!("{folder}/{parent}.rs"));
        let is_parent = |path: &String| parents.contains(path) || *path == format!("{folder}.rs");
        let declares_module = |parent: &Source| {
            (0..parent.tokens.len())
                .any(|i| parent.is(i, "mod") && parent.is(i + 1, name) && parent.is(i + 2, ";"))
        };
        if !is_root
            && !files.iter().any(|parent| is_parent(&parent.path) && declares_module(parent))
        {
            let message = format!("no file has `mod {name};`, so this is never compiled; add it");
            violations.push(Violation::new(file, 1, message));
        }
    }
    violations
}

#[test]
fn every_file_is_compiled() {
    assert_no_violations(&undeclared_files(project_files()));
}

#[test]
fn a_file_without_a_mod_declaration_is_detected() {
    let violations = |path: &str| {
        let main = Source::new("tests/a/main.rs", "//! A.\nmod one;\nmod two { mod three {} }");
        undeclared_files(&[main, Source::new(path, "")]).len()
    };
    for path in ["tests/a/two.rs", "tests/a/three.rs", "tests/a/one/x.rs", "src/one.rs"] {
        assert_eq!(violations(path), 1, "{path}");
    }
    for path in ["tests/a/one.rs", "tests/a/one/mod.rs", "tests/b.rs", "src/bin/b.rs"] {
        assert_eq!(violations(path), 0, "{path}");
    }
}

/// Finds `path` attributes in `tests/` and `benches/`. Such an attribute compiles a file once more,
/// and hides where a module is. Fixtures for several programs belong in the crate `tests/support`.
fn path_attributes(files: &[Source]) -> Vec<Violation> {
    let is_checked = |file: &&Source| {
        ["tests/", "benches/"].iter().any(|prefix| file.path.starts_with(prefix))
            && !MAY_USE_PATH_ATTRIBUTE.iter().any(|(path, _reason)| *path == file.path)
    };
    let mut violations = Vec::new();
    for file in files.iter().filter(is_checked) {
        for line in lines_with_path_attribute(file) {
            let message = "a path attribute; use tests/support, or an ordinary `mod`".to_owned();
            violations.push(Violation::new(file, line, message));
        }
    }
    violations
}

fn lines_with_path_attribute(file: &Source) -> Vec<usize> {
    let is_start = |i: &usize| file.is(*i, "#") && file.is(i + 1, "[") && file.is(i + 2, "path");
    (0..file.tokens.len()).filter(is_start).map(|i| file.tokens[i].line).collect()
}

#[test]
fn tests_and_benchmarks_use_no_path_attributes() {
    assert_no_violations(&path_attributes(project_files()));
}

#[test]
fn every_exception_for_a_path_attribute_is_needed() {
    for (path, _reason) in MAY_USE_PATH_ATTRIBUTE {
        let file = project_files().iter().find(|file| file.path == *path);
        let is_needed = file.is_some_and(|file| !lines_with_path_attribute(file).is_empty());
        assert!(is_needed, "{path} has moved or has no path attribute; see MAY_USE_PATH_ATTRIBUTE");
    }
}

#[test]
fn a_path_attribute_is_detected() {
    let text = "mod a;\n#[path = \"../b.rs\"]\nmod b;";
    for path in ["tests/clusters/x.rs", "benches/x.rs"] {
        assert_eq!(violation_lines(path_attributes, path, text), [2], "{path}");
    }
    let (exception, _reason) = MAY_USE_PATH_ATTRIBUTE[0];
    assert!(violation_lines(path_attributes, exception, text).is_empty());
    let not_an_attribute = "// #[path]\nconst A: &str = \"#[path]\";\nfn f() { g([path]) }";
    assert!(violation_lines(path_attributes, "tests/x.rs", not_an_attribute).is_empty());
}

/// Finds ignored tests that CI does not run, and that do not say why.
///
/// In `.ci/run`, `run_ignored MARK PROGRAM` runs the program's tests whose reason begins with the
/// mark. It finds only a test whose unindented `fn` is on the line after the attribute.
fn ignored_tests_not_in_ci(files: &[Source]) -> Vec<Violation> {
    let script = files.iter().find(|file| file.path == ".ci/run").map_or("", |file| &file.text);
    let mut violations = Vec::new();
    for file in files {
        let program = file.path.strip_prefix("tests/").and_then(|path| path.split('/').next());
        for (index, token) in file.tokens.iter().enumerate().skip(1) {
            if !file.is(index, "ignore") || !(file.is(index - 1, "[") || file.is(index + 1, "=")) {
                continue;
            }
            let reason =
                file.tokens.get(index + 2).map_or("", |next| next.literal.trim_matches('"'));
            let mark = reason.split([',', ':']).next().unwrap_or_default();
            let is_selectable = file
                .text
                .lines()
                .nth(token.line)
                .is_some_and(|next_line| next_line.starts_with("fn "));
            let is_run =
                program.is_some_and(|name| script.contains(&format!("run_ignored {mark} {name} ")));
            let is_explained = IGNORE_REASONS.iter().any(|prefix| reason.starts_with(prefix));
            if !((is_selectable && is_run) || is_explained) {
                let message = format!(
                    "CI does not run this ignored test; give it a mark that .ci/run selects, or \
                     begin its reason with one of {IGNORE_REASONS:?}"
                );
                violations.push(Violation::new(file, token.line, message));
            }
        }
    }
    violations
}

#[test]
fn ci_runs_every_ignored_test() {
    assert_no_violations(&ignored_tests_not_in_ci(project_files()));
}

#[test]
fn an_ignored_test_that_nothing_runs_is_detected() {
    let violations = |path: &str, attribute: &str| {
        let script = Source::new(".ci/run", "run_ignored long clusters 16");
        let test = Source::new(path, &format!("#[test]\n{attribute}\nfn f() {{}}"));
        ignored_tests_not_in_ci(&[script, test]).len()
    };
    for (path, attribute, expected) in [
        ("tests/clusters/x.rs", r#"#[ignore = "long, so CI runs it"]"#, 0),
        ("tests/clusters/x.rs", r#"#[ignore = "not in CI: it takes a day"]"#, 0),
        ("tests/clusters/x.rs", "#[ignore]", 1),
        ("tests/clusters/x.rs", r#"#[ignore = "it takes a day"]"#, 1),
        ("tests/clusters/x.rs", r#"#[cfg_attr(unix, ignore = "it takes a day")]"#, 1),
        ("tests/clusters/x.rs", "#[ignore = \"long\"]\n#[should_panic]", 1),
        ("tests/library/x.rs", r#"#[ignore = "long, so CI runs it"]"#, 1),
        ("src/client/x.rs", r#"#[ignore = "long, so CI runs it"]"#, 1),
    ] {
        assert_eq!(violations(path, attribute), expected, "{path}: {attribute}");
    }
}
