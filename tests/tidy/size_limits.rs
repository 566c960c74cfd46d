//! Checks the length of lines.

use crate::project::project_files;
use crate::source::Source;
use crate::{LINE_CHARS_MAX, Violation, assert_no_violations, violation_lines};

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
