//! Runs the commands of both READMEs and both tutorials as they are printed, and compares their
//! output with the page.
//!
//! No step may depend on typing speed, so the English pages are typed slowly and the Portuguese
//! pages are pasted. `tests/library/docs` checks that both languages have the same commands.

mod application_key;
mod departure;
mod shell;
mod transcript;

use crate::permit;
use shell::Shell;
use std::path::Path;
use std::time::Duration;
use support::skip::{has_python_client, skip};

/// The pause before each typed command. It is longer than any lease or sleep on the pages.
const TYPING_TIME: Duration = Duration::from_secs(4);

/// Programs that the pages use, and that the quick start does not require.
const OPTIONAL_PROGRAMS: [&str; 2] = ["etcdctl", "python3"];

/// Commands that contain one of these texts are skipped, because they need other hosts or
/// Kubernetes. `scripts/testbed` and `scripts/kubernetes` test those deployments.
const NOT_LOCAL: [&str; 3] = ["deploy inventory.yaml", "inventory/kubernetes.yaml", "kubectl"];

/// Runs the commands of `page` in one shell, with a `pause` before each, and checks their output.
fn run_page(page: &str, pause: Duration) {
    let _permit = permit::ordinary();
    let text = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(page)).unwrap();
    let steps = transcript::steps(&text);
    assert!(steps.len() > 15, "the commands of {page} were not found");
    let mut shell = Shell::open();
    for (index, step) in steps.iter().enumerate() {
        // The binaries are already built, so the test does not run Cargo.
        let command = step.command.replace("cargo run --release -- ", "target/release/paxos-ctl ");
        let program = command.split(' ').next().unwrap();
        if program == "cargo" || NOT_LOCAL.iter().any(|part| command.contains(part)) {
            continue;
        }
        if OPTIONAL_PROGRAMS.contains(&program) && !shell.has_program(program) {
            skip(&format!("one command needs {program}, which is not installed"));
            continue;
        }
        if program == "python3" && !has_python_client() {
            continue;
        }
        #[expect(clippy::disallowed_methods, reason = "the reader's delay is what is tested")]
        std::thread::sleep(pause);
        let (code, output) = shell.run(&command);
        println!("$ {command}\n{output}");
        // A command may fail only if the page then shows its exit code.
        let is_code_shown = steps.get(index + 1).is_some_and(|next| next.command == "echo $?");
        assert!(code == 0 || is_code_shown, "{page}: `{command}` exited with {code}:\n{output}");
        assert!(
            transcript::matches(&step.output, &output.lines().collect::<Vec<_>>()),
            "`{command}` printed:\n{output}\nbut {page} shows:\n{}",
            step.output.join("\n")
        );
    }
}

#[test]
#[ignore = "long, so .ci/run runs it; see the test of the Portuguese README"]
fn the_readme_works_when_typed() {
    run_page("README.md", TYPING_TIME);
}

#[test]
fn the_portuguese_readme_works_when_pasted() {
    run_page("README.pt-BR.md", Duration::ZERO);
}

#[test]
#[ignore = "long, so .ci/run runs it; see the test of the Portuguese tutorial"]
fn the_tutorial_works_when_typed() {
    run_page("docs/start/tutorial.md", TYPING_TIME);
}

#[test]
fn the_portuguese_tutorial_works_when_pasted() {
    run_page("docs/start/tutorial.pt-BR.md", Duration::ZERO);
}
