//! Rules on sizes, names and folder layout.

use super::source::{Kind, Source};
use super::{
    FILE_LINES_MAX, FOLDER_FILES_MAX, FUNCTION_LINES_MAX, GRAB_BAGS, LINE_CHARS_MAX, Violation,
};
use std::collections::BTreeMap;

/// Limits the length of each file, excluding its tests.
pub fn file_length(files: &[Source]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for file in files.iter().filter(|file| file.is_rust() && file.path.starts_with("src/")) {
        let tests = (0..file.tokens.len()).find(|i| {
            // A test module follows its attribute, or a visibility such as `pub(crate)`.
            let is_declared = ["]", ")"].iter().any(|end| file.is(i.saturating_sub(1), end));
            file.tokens[*i].test && file.is(*i, "mod") && is_declared
        });
        let whole = file.text.lines().count();
        let lines = match tests {
            // The whole file is test code.
            _ if file.tokens.iter().all(|token| token.test) => 0,
            Some(i) => file.tokens[i].line - 1,
            None => whole,
        };
        if lines > FILE_LINES_MAX {
            let what = format!(
                "{lines} lines before its tests, more than {FILE_LINES_MAX}; \
                 find the second subject in it and move that out"
            );
            violations.push(Violation::new(file, FILE_LINES_MAX + 1, what));
        }
    }
    violations
}

/// Limits the length of each function.
pub fn function_length(files: &[Source]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for file in files.iter().filter(|file| file.is_rust() && file.path.starts_with("src/")) {
        for i in 0..file.tokens.len() {
            let named = file.tokens.get(i + 1).is_some_and(|next| next.kind == Kind::Word);
            if !file.is(i, "fn") || !named || file.tokens[i].test {
                continue;
            }
            let end = file.end_of_item(i);
            let lines = file.tokens[end].line - file.tokens[i].line + 1;
            if lines > FUNCTION_LINES_MAX {
                let name = &file.tokens[i + 1].text;
                let what = format!(
                    "fn {name} has {lines} lines, more than {FUNCTION_LINES_MAX}; \
                     give a name to a part of it"
                );
                violations.push(Violation::new(file, file.tokens[i].line, what));
            }
        }
    }
    violations
}

/// Limits line length, including the comments and strings that rustfmt does not wrap.
pub fn line_length(files: &[Source]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for file in files.iter().filter(|file| file.is_rust() || file.text.starts_with("#!")) {
        for (index, line) in file.text.lines().enumerate() {
            let chars = line.chars().count();
            if chars > LINE_CHARS_MAX {
                let what =
                    format!("{chars} characters, more than {LINE_CHARS_MAX}; break the line");
                violations.push(Violation::new(file, index + 1, what));
            }
        }
    }
    violations
}

/// Limits the number of files in each folder under `src/`.
pub fn folder_size(files: &[Source]) -> Vec<Violation> {
    let mut folders: BTreeMap<&str, Vec<&Source>> = BTreeMap::new();
    for file in files.iter().filter(|file| file.is_rust() && file.path.starts_with("src/")) {
        let folder = file.path.rsplit_once('/').map_or("", |(folder, _)| folder);
        folders.entry(folder).or_default().push(file);
    }
    let crowded = folders.into_iter().filter(|(_, files)| files.len() > FOLDER_FILES_MAX);
    let violation = |(folder, files): (&str, Vec<&Source>)| {
        let count = files.len();
        let what = format!("{folder} has {count} files; move those of one subject into a folder");
        Violation::new(files[0], 1, what)
    };
    crowded.map(violation).collect()
}

/// Limits the folders within a crate to two levels, and bans vague names such as `utils`.
pub fn places(files: &[Source]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for file in files.iter().filter(|file| file.is_rust()) {
        if file.path.starts_with("src/") && file.path.matches('/').count() > 4 {
            let what = "its folder is nested too deeply; move the file up";
            violations.push(Violation::new(file, 1, what.to_string()));
        }
        let stem = file.path.trim_end_matches(".rs");
        for word in stem.split(['/', '_', '-']) {
            if GRAB_BAGS.contains(&word) {
                let what = format!("\"{word}\" says nothing; name the file for its one subject");
                violations.push(Violation::new(file, 1, what));
            }
        }
    }
    violations
}

/// Checks that every file starts with a module comment.
pub fn heads(files: &[Source]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for file in files.iter().filter(|file| file.is_rust()) {
        if !file.text.starts_with("//! ") {
            let what = "starts without //!; say what the file is and what it must never do";
            violations.push(Violation::new(file, 1, what.to_string()));
        }
    }
    violations
}
