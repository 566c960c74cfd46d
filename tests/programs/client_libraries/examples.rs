//! Runs the programs in `examples/` against a node.
//!
//! The Rust examples are compiled in as modules, and [`rust_example`] runs one by starting this
//! test binary again. This keeps them in step with the library without running cargo inside a test.

use crate::client_libraries::fixtures::{examples_folder, has_python, start_single_node};
use paxos_ssh_client::blocking::Client;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use support::skip::skip;
use support::{Cluster, CommandOutput, run};

#[path = "../../../examples/counter.rs"]
mod counter;
#[path = "../../../examples/list.rs"]
mod list;
#[path = "../../../examples/put_get.rs"]
mod put_get;

/// The environment variable that selects the example to run in a child process.
const EXAMPLE: &str = "PAXOS_EXAMPLE";

/// What the `list` example prints.
const FRUIT: &str = "fruit/apple is red\nfruit/banana is yellow\nfruit/lime is green\n";

/// The entry point of the child processes that [`rust_example`] starts.
#[test]
#[ignore = "run by other tests, as their child process"]
fn example_child_process() {
    let example = std::env::var(EXAMPLE).unwrap_or_default();
    let result = match example.as_str() {
        "counter" => counter::main(),
        "list" => list::main(),
        "put_get" => put_get::main(),
        _ => return skip("only its parent tests run it"),
    };
    result.unwrap();
}

/// Builds the command that runs a Rust example.
fn rust_example(name: &str) -> Command {
    let mut command = Command::new(std::env::current_exe().unwrap());
    let test = "client_libraries::examples::example_child_process";
    command.args(["--exact", test, "--ignored", "--nocapture"]);
    command.env(EXAMPLE, name);
    command
}

/// Builds the command that runs a Python example.
fn python_example(name: &str) -> Command {
    let mut command = Command::new("python3");
    command
        .arg(examples_folder().join(name).with_extension("py"))
        .env("PYTHONDONTWRITEBYTECODE", "1");
    command
}

/// Creates a directory with the cluster's keys at the path used in the README's quick start.
fn working_directory_for(cluster: &Cluster) -> PathBuf {
    let directory = cluster.path("clone");
    fs::create_dir_all(directory.join("keys")).unwrap();
    std::os::unix::fs::symlink(cluster.path("keys"), directory.join("keys/local")).unwrap();
    directory
}

#[track_caller]
fn run_example(mut command: Command, directory: &Path) -> CommandOutput {
    run(command.current_dir(directory).env_remove("SSH_AUTH_SOCK"), b"").expect(0)
}

#[test]
fn the_examples_work_in_both_languages() {
    let cluster = start_single_node();
    let directory = working_directory_for(&cluster);
    let mut languages: Vec<fn(&str) -> Command> = vec![rust_example];
    if has_python() {
        languages.push(python_example);
    }
    for example in &languages {
        let output = run_example(example("put_get"), &directory).stdout();
        assert!(output.contains("hello\n"), "{output}");
        let output = run_example(example("list"), &directory).stdout();
        assert!(output.contains(FRUIT), "{output}");
    }
    // Increment the counter from concurrent processes in both languages.
    const PROCESSES_PER_LANGUAGE: usize = 4;
    std::thread::scope(|scope| {
        for example in &languages {
            for _process in 0..PROCESSES_PER_LANGUAGE {
                scope.spawn(|| run_example(example("counter"), &directory));
            }
        }
    });
    let count = Client::open(cluster.ssh_config()).unwrap().get("counter").unwrap();
    assert_eq!(count.text().unwrap(), (languages.len() * PROCESSES_PER_LANGUAGE).to_string());
}
