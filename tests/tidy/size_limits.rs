//! Limits the sizes of files, functions, lines and folders.

use crate::project::project_files;
use crate::source::Source;
use crate::tokens::Kind;
use crate::{
    FILE_LINES_MAX, FOLDER_FILES_MAX, FUNCTION_LINES_MAX, LINE_CHARS_MAX, Violation,
    assert_no_violations, violation_lines,
};
use std::collections::BTreeMap;

/// Limits the length of each file, excluding its tests.
fn file_length(files: &[Source]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for file in files.iter().filter(|file| file.is_rust() && file.path.starts_with("src/")) {
        let test_module = (0..file.tokens.len()).find(|i| {
            // A test module follows its attribute, or a visibility such as `pub(crate)`.
            let is_declared = ["]", ")"].iter().any(|end| file.is(i.saturating_sub(1), end));
            file.tokens[*i].is_test && file.is(*i, "mod") && is_declared
        });
        let lines = match test_module {
            // The whole file is test code.
            _ if file.tokens.iter().all(|token| token.is_test) => 0,
            Some(i) => file.tokens[i].line - 1,
            None => file.text.lines().count(),
        };
        if lines > FILE_LINES_MAX {
            let message = format!(
                "{lines} lines before its tests, more than {FILE_LINES_MAX}; \
                 split the file by subject"
            );
            violations.push(Violation::new(file, FILE_LINES_MAX + 1, message));
        }
    }
    violations
}

#[test]
fn files_are_short() {
    assert_no_violations(&file_length(project_files()));
}

#[test]
fn a_long_file_is_detected() {
    let long = "fn f() {}\n".repeat(FILE_LINES_MAX + 1);
    assert_eq!(violation_lines(file_length, "src/server/api/x.rs", &long), [FILE_LINES_MAX + 1]);
    let tests = format!("fn f() {{}}\n#[cfg(test)]\nmod tests {{\n{long}\n}}");
    assert!(violation_lines(file_length, "src/server/api/x.rs", &tests).is_empty());
    let helper = format!("#[cfg(test)]\nfn helper() {{}}\n{long}");
    assert_eq!(violation_lines(file_length, "src/server/api/x.rs", &helper).len(), 1);
}

/// Limits the length of each function.
fn function_length(files: &[Source]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for file in files.iter().filter(|file| file.is_rust() && file.path.starts_with("src/")) {
        for i in 0..file.tokens.len() {
            let has_name = file.tokens.get(i + 1).is_some_and(|next| next.kind == Kind::Word);
            if !file.is(i, "fn") || !has_name || file.tokens[i].is_test {
                continue;
            }
            let end = file.end_of_item(i);
            let lines = file.tokens[end].line - file.tokens[i].line + 1;
            if lines > FUNCTION_LINES_MAX {
                let name = &file.tokens[i + 1].text;
                let message = format!(
                    "fn {name} has {lines} lines, more than {FUNCTION_LINES_MAX}; \
                     extract a part of it into a function"
                );
                violations.push(Violation::new(file, file.tokens[i].line, message));
            }
        }
    }
    violations
}

#[test]
fn functions_are_short() {
    assert_no_violations(&function_length(project_files()));
}

#[test]
fn a_long_function_is_detected() {
    let text = |lines| format!("\nfn f(g: fn(u8), a: [u8; 2]) {{\n{}}}", "g(1);\n".repeat(lines));
    let long = text(FUNCTION_LINES_MAX - 1);
    assert_eq!(violation_lines(function_length, "src/server/api/x.rs", &long), [2]);
    let fits = text(FUNCTION_LINES_MAX - 2);
    assert!(violation_lines(function_length, "src/server/api/x.rs", &fits).is_empty());
    let declared = format!("trait T {{ fn f();\n{} }}", "fn g();\n".repeat(FUNCTION_LINES_MAX));
    assert!(violation_lines(function_length, "src/server/api/x.rs", &declared).is_empty());
}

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
