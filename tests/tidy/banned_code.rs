//! Bans markers of unfinished work everywhere, and some calls in the product's code.

use crate::project::project_files;
use crate::source::Source;
use crate::tokens::Kind;
use crate::{UNFINISHED_MACROS, Violation, assert_no_violations, violation_lines};

/// Finds markers of unfinished work.
fn unfinished_work(files: &[Source]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for file in files {
        for i in 0..file.tokens.len() {
            let token = &file.tokens[i];
            if UNFINISHED_MACROS.contains(&token.text.as_str()) && file.is(i + 1, "!") {
                let message = format!("{}! is for work in progress; finish it", token.text);
                violations.push(Violation::new(file, token.line, message));
            }
        }
        for (index, line) in file.text.lines().enumerate() {
            // The markers are assembled so that this file passes the rule.
            let markers = [concat!("TO", "DO"), concat!("FIX", "ME"), concat!("XX", "X:")];
            for marker in markers.into_iter().filter(|marker| has_word(line, marker)) {
                let message =
                    format!("{marker}: do the work, or open an issue and remove the marker");
                violations.push(Violation::new(file, index + 1, message));
            }
        }
    }
    violations
}

/// Whether `line` contains `word` as a whole word.
fn has_word(line: &str, word: &str) -> bool {
    let part_of_word = |c: char| c.is_alphanumeric() || c == '_';
    line.match_indices(word).any(|(at, _)| {
        let before = line[..at].chars().next_back();
        let after = line[at + word.len()..].chars().next();
        !before.is_some_and(part_of_word) && !after.is_some_and(part_of_word)
    })
}

#[test]
fn no_work_is_marked_as_unfinished() {
    assert_no_violations(&unfinished_work(project_files()));
}

#[test]
fn a_marker_of_unfinished_work_is_detected() {
    let rule = unfinished_work;
    let text = format!("fn f() {{ {}!() }}\n// {}: later", "todo", ["FIX", "ME"].concat());
    assert_eq!(violation_lines(rule, "src/server/api/x.rs", &text), [1, 2]);
    assert_eq!(violation_lines(rule, "docs/x.md", &["- TO", "DO write"].concat()), [1]);
    assert!(violation_lines(rule, "src/server/api/x.rs", "fn f(todo: u8) { todo + 1 }").is_empty());
}

/// Calls `check` with the index of each identifier or keyword in `src/`, except in test code.
/// `check` returns a message if there is a violation.
fn check_product_words(
    files: &[Source],
    check: impl Fn(&Source, usize) -> Option<String>,
) -> Vec<Violation> {
    let mut violations = Vec::new();
    for file in files.iter().filter(|file| file.path.starts_with("src/")) {
        for (i, token) in file.tokens.iter().enumerate() {
            if token.is_test || token.kind != Kind::Word {
                continue;
            }
            if let Some(message) = check(file, i) {
                violations.push(Violation::new(file, token.line, message));
            }
        }
    }
    violations
}

/// Bans debug assertions, so that invariants are also checked in release builds.
fn debug_assertions(files: &[Source]) -> Vec<Violation> {
    check_product_words(files, |file, i| {
        let word = &file.tokens[i].text;
        (word.starts_with("debug_assert") && file.is(i + 1, "!"))
            .then(|| format!("{word}! is disabled in release builds; use an ordinary assertion"))
    })
}

#[test]
fn the_product_has_no_debug_assertions() {
    assert_no_violations(&debug_assertions(project_files()));
}

#[test]
fn a_debug_assertion_is_detected() {
    let text = "fn f() {\n debug_assert_eq!(1, 1); assert_eq!(1, 1) }";
    assert_eq!(violation_lines(debug_assertions, "src/core/paxos/x.rs", text), [2]);
}

/// Bans `unwrap`. Invalid input must produce an error, and a panic must name the broken invariant.
fn unwraps(files: &[Source]) -> Vec<Violation> {
    check_product_words(files, |file, i| {
        let called = i > 0 && file.is(i - 1, ".") && file.is(i + 1, "(");
        (called && file.is(i, "unwrap")).then(|| {
            "unwrap() gives no explanation; return an error, or use expect() with the invariant"
                .to_string()
        })
    })
}

#[test]
fn the_product_does_not_call_unwrap() {
    assert_no_violations(&unwraps(project_files()));
}

#[test]
fn an_unwrap_is_detected() {
    let text = "fn f() { x()\n.unwrap(); y().unwrap_or(1) }\n#[cfg(test)]\nmod t { x.unwrap() }";
    assert_eq!(violation_lines(unwraps, "src/interface/wire/x.rs", text), [2]);
    assert!(violation_lines(unwraps, "tests/x.rs", text).is_empty());
}

/// Allows printing only in the command-line code, because scripts parse standard output.
fn prints(files: &[Source]) -> Vec<Violation> {
    let may_print = |file: &Source| matches!(file.top_module(), Some("cli" | "bin"));
    check_product_words(files, |file, i| {
        let prints = (file.is(i, "println") || file.is(i, "print")) && file.is(i + 1, "!");
        (prints && !may_print(file)).then(|| {
            "only src/cli may write to standard output; return or log the text".to_string()
        })
    })
}

#[test]
fn only_the_command_line_code_prints() {
    assert_no_violations(&prints(project_files()));
}

#[test]
fn a_print_outside_the_command_line_code_is_detected() {
    let text = "fn f() {\n println!(\"x\"); eprintln!(\"y\") }";
    assert_eq!(violation_lines(prints, "src/server/node/x.rs", text), [2]);
    assert!(violation_lines(prints, "src/cli/x.rs", text).is_empty());
}

/// Allows reading environment variables only in `files::environment`, which treats an empty
/// variable as unset.
fn environment_reads(files: &[Source]) -> Vec<Violation> {
    check_product_words(files, |file, i| {
        let reads = ["var", "var_os", "vars", "vars_os"].iter().any(|name| file.is(i, name));
        let follows_env = (i.saturating_sub(3)..i).any(|before| file.is(before, "env"));
        (reads && follows_env && !file.path.ends_with("files/environment.rs"))
            .then(|| "read the variable through files::environment".to_string())
    })
}

#[test]
fn the_environment_is_read_in_one_module() {
    assert_no_violations(&environment_reads(project_files()));
}

#[test]
fn a_direct_read_of_the_environment_is_detected() {
    let text = "fn f() {\n std::env::var_os(\"HOME\"); }";
    assert_eq!(violation_lines(environment_reads, "src/client/x.rs", text), [2]);
}

/// Bans unbounded channels. Note that `mpsc::channel` is unbounded in `std`, but bounded in Tokio.
fn unbounded_queues(files: &[Source]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for file in files.iter().filter(|file| file.path.starts_with("src/")) {
        let mentions = file.mentions();
        let imports_std_mpsc =
            mentions.iter().any(|mention| mention.path.join("::") == "std::sync::mpsc");
        for mention in mentions.iter().filter(|mention| !mention.is_test) {
            let path = mention.path.join("::");
            let unbounded = path == "std::sync::mpsc::channel"
                || (imports_std_mpsc && path == "mpsc::channel")
                || mention.path.iter().any(|part| {
                    ["unbounded_channel", "UnboundedSender", "UnboundedReceiver"]
                        .contains(&part.as_str())
                });
            if unbounded {
                let message =
                    format!("{path} is unbounded; use a bounded queue, and handle a full one");
                violations.push(Violation::new(file, mention.line, message));
            }
        }
    }
    violations
}

#[test]
fn every_queue_has_a_bound() {
    assert_no_violations(&unbounded_queues(project_files()));
}

#[test]
fn an_unbounded_queue_is_detected() {
    let rule = unbounded_queues;
    assert_eq!(
        violation_lines(rule, "src/server/node/x.rs", "use std::sync::mpsc::{channel, Sender};"),
        [1]
    );
    let via_module = "use std::sync::mpsc;\nfn f() { let (a, b) = mpsc::channel(); }";
    assert_eq!(violation_lines(rule, "src/server/node/x.rs", via_module), [2]);
    let with_tokio =
        "use tokio::sync::mpsc;\nfn f() { mpsc::channel(1); mpsc::unbounded_channel(); }";
    assert_eq!(violation_lines(rule, "src/server/node/x.rs", with_tokio), [2]);
}
