//! Tests the prompt with which `paxos-ctl keys` reads the passphrase of a CA key from a terminal.
//! The passphrase must never be echoed, and the terminal's echo must be restored however the
//! command exits.

use crate::pki::fixtures::keys_directory::{BAD_SETTINGS, KeysDirectory, PASSPHRASE};
use rustix::termios::LocalModes;
use std::fs;
use std::process::Command;
use support::terminal::TerminalProcess;
use support::{poll_until, run};

/// The exit code after Ctrl-C or a signal.
const INTERRUPTED: i32 = 130;

/// Starts `paxos-ctl keys issue` on a terminal, and waits until it prompts for the passphrase of
/// the operator CA. Returns the terminal and the PID of the command.
fn start_until_prompt(keys: &KeysDirectory) -> (TerminalProcess, String) {
    let args = ["issue", "alice", "--role", "read"];
    let terminal = TerminalProcess::start(keys.command(&["--ctty"], &args, &[]));
    terminal.until_shown("Passphrase of ");
    terminal.until_mode(LocalModes::ECHO, false);
    let is_our_command = |pid: &String| {
        let args = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let args = String::from_utf8_lossy(&args);
        args.contains("\0issue\0") && args.contains(keys.directory.to_str().unwrap())
    };
    let entries = fs::read_dir("/proc").unwrap().map(|entry| entry.unwrap().file_name());
    let pid = entries.filter_map(|name| name.into_string().ok()).find(is_our_command).unwrap();
    (terminal, pid)
}

fn send_signal_by_name(signal: &str, pid: &str) {
    run(Command::new("sh").args(["-c", "kill -s $0 $1", signal, pid]), b"").expect(0);
}

#[test]
fn a_typed_passphrase_is_not_echoed() {
    let keys = KeysDirectory::initialised();
    keys.add_passphrase("operator-authority");
    // Runs a command, and types `input` at its prompt.
    let run_and_type = |args: &[&str], input: &[u8]| {
        let mut terminal = TerminalProcess::start(keys.command(&["--ctty"], args, &[]));
        terminal.until_shown("Passphrase of ");
        terminal.until_mode(LocalModes::ECHO, false);
        terminal.press(input);
        terminal.until_mode(LocalModes::ECHO, true);
        terminal.finish()
    };
    let line = format!("{PASSPHRASE}\n");
    let issue = ["issue", "alice", "--role", "read"];
    let (code, screen, stderr) = run_and_type(&issue, line.as_bytes());
    assert_eq!(code, Some(0), "{screen}{stderr}");
    assert!(screen.contains("issued alice@c/") && !screen.contains(PASSPHRASE), "{screen:?}");
    // Ctrl-C exits the command and restores the terminal's echo.
    let (code, screen, stderr) = run_and_type(&issue, b"half\x03");
    assert_eq!(code, Some(INTERRUPTED), "{screen}{stderr}");
    keys.add_passphrase("root");
    let (code, screen, stderr) = run_and_type(&["revoke", "alice"], b"\x03");
    assert_eq!(code, Some(INTERRUPTED), "{screen}{stderr}");
    assert_eq!(keys.epoch(), 1);
}

#[test]
fn echo_is_restored_after_any_terminating_signal() {
    let keys = KeysDirectory::initialised();
    keys.add_passphrase("operator-authority");
    for signal in ["TERM", "INT", "QUIT", "HUP"] {
        let (mut terminal, pid) = start_until_prompt(&keys);
        // Ctrl-S must not block the terminal.
        terminal.press(b"half\x13");
        send_signal_by_name(signal, &pid);
        terminal.until_mode(LocalModes::ECHO, true);
        let (code, screen, stderr) = terminal.finish();
        assert_eq!(code, Some(INTERRUPTED), "{signal}: {screen}{stderr}");
        assert!(!screen.contains("half"), "{signal}: {screen:?}");
    }
}

#[test]
fn a_suspended_command_disables_echo_and_prompts_again_when_it_is_resumed() {
    let keys = KeysDirectory::initialised();
    keys.add_passphrase("operator-authority");
    let (mut terminal, pid) = start_until_prompt(&keys);
    // Ctrl-Z is ignored, and the partly typed line is discarded later.
    terminal.press(b"half\x1a");
    send_signal_by_name("STOP", &pid);
    // A shell would restore the terminal's modes while the command is suspended.
    let device = fs::read_link(format!("/proc/{pid}/fd/0")).unwrap();
    run(Command::new("stty").arg("-F").arg(&device).arg("sane"), b"").expect(0);
    terminal.until_mode(LocalModes::ECHO, true);
    send_signal_by_name("CONT", &pid);
    terminal.until_mode(LocalModes::ECHO, false);
    // Ctrl-U erases `wrong`, and backspace erases both bytes of `é`.
    terminal.press(format!("wrong\x15{PASSPHRASE}é\x7f\n").as_bytes());
    let (code, screen, stderr) = terminal.finish();
    assert_eq!(code, Some(0), "{screen}{stderr}");
    assert!(!screen.contains(PASSPHRASE) && !screen.contains("wrong"), "{screen:?}");
    assert_eq!(screen.matches("Passphrase of ").count(), 2, "{screen:?}");
}

#[test]
fn an_overlong_passphrase_is_refused_and_discarded() {
    let keys = KeysDirectory::initialised();
    keys.add_passphrase("operator-authority");
    let (mut terminal, _pid) = start_until_prompt(&keys);
    for attempt in 1..=3 {
        // Input that is typed before the prompt is dropped.
        poll_until("the next prompt appears", || {
            (terminal.screen().matches("Passphrase of ").count() == attempt).then_some(())
        });
        terminal.press(format!("{PASSPHRASE}{}\n", "a".repeat(1200)).as_bytes());
    }
    let (code, screen, stderr) = terminal.finish();
    assert_eq!(code, Some(BAD_SETTINGS), "{screen}{stderr}");
    assert!(
        stderr.contains("3 incorrect passphrase attempts") && !screen.contains("aaa"),
        "{stderr}{screen:?}"
    );
}
