//! Checks that no file mentions a path or a package registry that is specific to one machine.

use crate::project::project_files;
use crate::source::Source;
use crate::{Violation, assert_no_violations, machine_paths, registry_hosts, violation_lines};

fn machine_specific_text(files: &[Source]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for file in files {
        for (index, line) in file.text.lines().enumerate() {
            for path in machine_paths().into_iter().filter(|path| has_path(line, path)) {
                let message = format!("{path}… is specific to one machine; use a relative path");
                violations.push(Violation::new(file, index + 1, message));
            }
            // Lock files contain the registry's URL, which `dependencies.rs` checks.
            if file.path.ends_with("Cargo.lock") {
                continue;
            }
            for host in registry_hosts().into_iter().filter(|host| line.contains(host.as_str())) {
                let message =
                    format!("mentions {host}; users configure their own package registry");
                violations.push(Violation::new(file, index + 1, message));
            }
        }
    }
    violations
}

/// Returns whether `path` starts an absolute path in `line`. `/x` does in `"/x`, but not in
/// `src/x`.
fn has_path(line: &str, path: &str) -> bool {
    let part_of_path = |c: char| c.is_alphanumeric() || "._-~*}$)/>".contains(c);
    line.match_indices(path)
        .any(|(at, _)| !line[..at].chars().next_back().is_some_and(part_of_path))
}

#[test]
fn no_file_is_specific_to_one_machine() {
    assert_no_violations(&machine_specific_text(project_files()));
}

#[test]
fn a_machine_specific_path_or_host_is_detected() {
    let rule = machine_specific_text;
    for path in machine_paths() {
        assert_eq!(violation_lines(rule, "docs/x.md", &format!("see `{path}x`")), [1], "{path}");
        assert!(
            violation_lines(rule, "docs/x.md", &format!("see src{path}x")).is_empty(),
            "{path}"
        );
    }
    for host in registry_hosts() {
        let text = format!("\nfrom https://index.{host}/x");
        assert_eq!(violation_lines(rule, "scripts/x", &text), [2], "{host}");
    }
}
