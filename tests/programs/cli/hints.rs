//! Tests hints, the commands that error messages suggest. A hint must work when it is pasted into a
//! shell, so it has to repeat flags such as `-i` and `-F`, correctly quoted.

use crate::cli::fixtures::{DestroyOnDrop, ctl, home_for_deployment, home_without_nodes};
use crate::fixtures::commands::{all_output, exit_code};
use std::path::Path;
use std::process::{Command, Output, Stdio};

#[test]
fn hints_repeat_the_flags_that_were_given() {
    let home = home_without_nodes();
    let refused = ctl(home.path(), "start my.yaml --keys-dir 'other keys'");
    let program = env!("CARGO_BIN_EXE_paxos-ctl");
    let hint = format!("{program} deploy -i my.yaml --keys-dir '");
    assert!(all_output(&refused).contains(&hint), "{}", all_output(&refused));
    let status = all_output(&ctl(home.path(), "status my.yaml"));
    assert!(status.contains(&format!("{program} deploy -i my.yaml")), "{status}");
}

/// Runs a shell command line in `home`, with the built binaries on the `PATH`.
fn sh(home: &Path, line: &str) -> Output {
    let programs = Path::new(env!("CARGO_BIN_EXE_paxos")).parent().unwrap().display();
    let path = format!("{programs}:{}", std::env::var("PATH").unwrap());
    let mut command = Command::new("sh");
    command.args(["-c", line]).current_dir(home).env_clear().env("PATH", path).env("HOME", home);
    command.stdin(Stdio::null()).output().unwrap()
}

#[test]
fn hints_work_when_pasted_into_a_shell() {
    let home = home_for_deployment();
    let _cluster = DestroyOnDrop(home.path());
    // Runs a command line that must succeed, and returns its output.
    let run = |line: &str| {
        let output = sh(home.path(), line);
        assert_eq!(exit_code(&output), 0, "{line}: {}", all_output(&output));
        all_output(&output)
    };
    // Runs a command line, and returns the part of its output between `before` and `after`.
    let hint_of = |line: &str, before: &str, after: &str| {
        let output = all_output(&sh(home.path(), line));
        let command = output.split_once(before).and_then(|(_, rest)| rest.split_once(after));
        command.unwrap_or_else(|| panic!("{line}: {output}")).0.to_owned()
    };
    run(&(hint_of("paxos-ctl start my.yaml", "deploy it first: ", "\n") + " --yes"));
    run(&hint_of("paxos-ctl keys revoke nobody my.yaml --yes", "hint: ", " shows"));
    run("cp keys/mine/ssh_config 'my config'; paxos -F 'my config' put k v");

    // The name of this lock looks like a command, but must not get flags in the hint. The inner
    // `lock` fails because the outer one holds the same lock.
    let name = "'`paxos status` paxos-ctl deploy'";
    let nested_lock =
        format!("lock {name} -- env -i \"$(command -v paxos)\" -F 'my config' lock {name}");
    let hint =
        hint_of(&format!("paxos -F 'my config' {nested_lock} --wait 1s -- true"), "queue: ", "\n");
    assert_eq!(hint, format!("paxos -F 'my config' lock --show {name}"));

    for (args, before, after) in [
        ("get none", "hint: \"", "\""),
        ("get none -o json", "\"hint\":\"\\\"", "\\\""),
        ("put k v --lease 7b", "`", "`"),
        ("undo 1 --prefix none", "hint: ", " lists"),
        ("peers", "hint: use ", "\n"),
    ] {
        let command = hint_of(&format!("paxos -F 'my config' {args}"), before, after);
        assert!(command.starts_with("paxos -F 'my config' "), "{args}: {command}");
        run(&command);
    }

    // A stored value that looks like an error with a hint is printed unchanged.
    let value = r#"{"ok":false,"error":{"hint":"`paxos status`"}}"#;
    run(&format!("paxos -F 'my config' put k '{value}'"));
    assert_eq!(run("paxos -F 'my config' get k --raw"), value);

    run("paxos-ctl stop my.yaml node3 --yes");
    run(&hint_of("paxos-ctl status my.yaml", "start the stopped nodes: ", "\n"));
}
