//! Limits the width of lines and the number of files in a folder.

use crate::project::project_files;
use crate::source::Source;
use crate::{FOLDER_FILES_MAX, LINE_CHARS_MAX, Violation, assert_no_violations, violation_lines};
use std::collections::BTreeMap;

/// Limits line length, including the comments and strings that rustfmt does not wrap.
fn line_length(files: &[Source]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for file in files.iter().filter(|file| file.is_rust() || file.text.starts_with("#!")) {
        for (index, line) in file.text.lines().enumerate() {
            let chars = line.chars().count();
            if chars > LINE_CHARS_MAX {
                let message =
                    format!("{chars} characters, more than {LINE_CHARS_MAX}; break the line");
                violations.push(Violation::new(file, index + 1, message));
            }
        }
    }
    violations
}

#[test]
fn lines_are_short() {
    assert_no_violations(&line_length(project_files()));
}

#[test]
fn a_long_line_is_detected() {
    let long = format!("//! ok\n// {}", "é".repeat(LINE_CHARS_MAX));
    assert_eq!(violation_lines(line_length, "tests/x.rs", &long), [2]);
    let fits = "é".repeat(LINE_CHARS_MAX);
    assert!(violation_lines(line_length, "tests/x.rs", &fits).is_empty());
}

/// Limits the number of files in each folder under `src/`.
fn folder_size(files: &[Source]) -> Vec<Violation> {
    let mut folders: BTreeMap<&str, Vec<&Source>> = BTreeMap::new();
    for file in files.iter().filter(|file| file.is_rust() && file.path.starts_with("src/")) {
        let folder = file.path.rsplit_once('/').map_or("", |(folder, _)| folder);
        folders.entry(folder).or_default().push(file);
    }
    let crowded = folders.into_iter().filter(|(_, files)| files.len() > FOLDER_FILES_MAX);
    let violation = |(folder, files): (&str, Vec<&Source>)| {
        let count = files.len();
        let message =
            format!("{folder} has {count} files; move those of one subject into a folder");
        Violation::new(files[0], 1, message)
    };
    crowded.map(violation).collect()
}

#[test]
fn folders_are_small() {
    assert_no_violations(&folder_size(project_files()));
}

#[test]
fn a_crowded_folder_is_detected() {
    let file = |number| Source::new(&format!("src/server/node/x{number}.rs"), "");
    let files: Vec<Source> = (0..=FOLDER_FILES_MAX).map(file).collect();
    assert_eq!(folder_size(&files).len(), 1);
    assert!(folder_size(&files[1..]).is_empty());
}
