//! Checks that log messages do not use Rust's debug format. Operators read the logs, and should not
//! have to decode `Some("/run/paxos.sock")` or `1.000412377s`.

use crate::project::project_files;
use crate::source::Source;
use crate::{Violation, assert_no_violations, violation_lines};

const LOG_MACROS: &[&str] = &["error", "warn", "info", "debug", "trace"];

/// Finds the fields (`?value`) and placeholders (`{value:?}`) that put debug output into a log.
fn debug_output(files: &[Source]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for file in files.iter().filter(|file| file.path.starts_with("src/")) {
        for (start, name) in file.tokens.iter().enumerate() {
            let is_macro = file.is(start + 1, "!") && file.is(start + 2, "(");
            if name.is_test || !is_macro || !LOG_MACROS.contains(&name.text.as_str()) {
                continue;
            }
            for i in start + 3..file.closing_bracket(start + 2) {
                let starts_value = ["(", ",", "="].iter().any(|before| file.is(i - 1, before));
                let token = &file.tokens[i];
                if (file.is(i, "?") && starts_value) || token.literal.contains("?}") {
                    let message = "debug output in a log message; use % and Display".to_owned();
                    violations.push(Violation::new(file, token.line, message));
                }
            }
        }
    }
    violations
}

#[test]
fn logs_have_no_debug_output() {
    assert_no_violations(&debug_output(project_files()));
}

#[test]
fn debug_output_is_found() {
    for (call, count) in [
        (r#"info!(?socket, http = ?settings.http, "ready")"#, 2),
        (r#"warn!(%error, "cannot send {state:?}")"#, 1),
        (r#"info!(%socket, size = file.size()?, "is it ready?")"#, 0),
    ] {
        let text = format!("fn log() {{ {call}; }}");
        assert_eq!(violation_lines(debug_output, "src/server/a.rs", &text).len(), count, "{call}");
    }
}
