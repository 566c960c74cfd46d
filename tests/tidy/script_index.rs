//! Checks that `scripts/README.md` has exactly one table row for each other file directly in
//! `scripts/`, and no row for a file that does not exist.

use crate::project::project_files;
use crate::source::Source;
use crate::{SCRIPT_INDEX, Violation, assert_no_violations};

/// Returns the name with which a table row starts, if the line has the form ``| `NAME` …``.
fn row_name(line: &str) -> Option<&str> {
    let (name, _rest) = line.strip_prefix("| `")?.split_once('`')?;
    Some(name)
}

/// Returns the file's name if it is directly in `scripts/`, and is not the index.
fn script_name(file: &Source) -> Option<&str> {
    let name = file.path.strip_prefix("scripts/")?;
    (!name.contains('/') && file.path != SCRIPT_INDEX).then_some(name)
}

fn index_violations(files: &[Source]) -> Vec<Violation> {
    let index = files.iter().find(|file| file.path == SCRIPT_INDEX).expect("the index exists");
    let rows: Vec<(usize, &str)> = (1..)
        .zip(index.text.lines())
        .filter_map(|(line, text)| Some((line, row_name(text)?)))
        .collect();
    let mut violations = Vec::new();
    for file in files {
        let Some(script) = script_name(file) else { continue };
        let count = rows.iter().filter(|(_, name)| *name == script).count();
        if count != 1 {
            let message = format!("has {count} rows in {SCRIPT_INDEX}, but needs exactly one");
            violations.push(Violation::new(file, 1, message));
        }
    }
    for (line, name) in rows {
        if !files.iter().any(|file| script_name(file) == Some(name)) {
            let message = format!("there is no script {name}; remove its row");
            violations.push(Violation::new(index, line, message));
        }
    }
    violations
}

#[test]
fn the_index_lists_every_script_once() {
    assert_no_violations(&index_violations(project_files()));
}

#[test]
fn a_missing_duplicate_or_stale_row_is_detected() {
    // Returns the locations of the violations, for an index with this text and one script.
    let check = |index: &str| -> Vec<String> {
        let files = [
            Source::new(SCRIPT_INDEX, index),
            Source::new("scripts/soak", ""),
            Source::new("scripts/soak.d/part.sh", ""),
        ];
        index_violations(&files).iter().map(|v| format!("{}:{}", v.path, v.line)).collect()
    };
    assert!(check("| script | purpose |\n|---|---|\n| `soak` | uses `sim` |").is_empty());
    assert_eq!(check("`soak` is mentioned, but has no row."), ["scripts/soak:1"]);
    assert_eq!(check("| `soak` | once |\n| `soak` | twice |"), ["scripts/soak:1"]);
    assert_eq!(check("| `soak` | exists |\n| `sim` | does not |"), ["scripts/README.md:2"]);
}
