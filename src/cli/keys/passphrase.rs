//! Prompts for a key's passphrase as `ssh-add` does: on the terminal with echo disabled, or through
//! the program in `SSH_ASKPASS`. `SSH_ASKPASS_REQUIRE` is also supported; see ssh-add(1).
//!
//! The prompt uses `/dev/tty`, so it does not interfere with standard input or output. Control keys
//! are read as input instead of generating signals. Ctrl-C, Ctrl-\ and Ctrl-D abort the command,
//! Ctrl-U and Ctrl-W clear the line, and Ctrl-Z is ignored. If another process suspends this
//! process, the shell restores the terminal, and the prompt is repeated after resuming.
//!
//! Invariants: terminal echo is always restored, and a passphrase is never displayed or left in the
//! input buffer for the shell to read. The crate `rpassword` is not used, because it guarantees
//! neither after a signal, and drops tabs from a passphrase.

use crate::ctl::interrupt;
use crate::progress_view;
use paxos_ssh_controller::host::reach::child::{ChildGuard, ignoring_sigint};
use paxos_ssh_controller::keys::signers::{Passphrase, Unasked};
use paxos_ssh_interface::files::environment;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, setrlimit};
use rustix::termios::{
    InputModes, LocalModes, OptionalActions, QueueSelector, SpecialCodeIndex, Termios, tcflush,
    tcgetattr, tcgetpgrp, tcsetattr,
};
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::path::Path;
use std::process::Stdio;
use std::sync::{Mutex, MutexGuard, PoisonError};
use zeroize::Zeroizing;

/// The maximum length of a passphrase, which is the same as in OpenSSH.
const PASSPHRASE_BYTES_MAX: usize = 1024;

/// The backspace character, which erases even if the terminal has another erase key.
const CTRL_H: u8 = 8;

/// How often the prompt checks whether a signal has asked the command to stop.
const POLL_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };

/// The terminal modes that are off while a passphrase is typed: echo, line editing and signals.
const PROMPT_DISABLED_MODES: LocalModes = LocalModes::ECHO
    .union(LocalModes::ECHONL)
    .union(LocalModes::ICANON)
    .union(LocalModes::ISIG)
    .union(LocalModes::IEXTEN);

/// The state of the terminal's echo.
enum Echo {
    /// The terminal is in its normal mode.
    On,
    /// Echo is disabled. Holds the terminal and the settings to restore.
    Off(File, Box<Termios>),
    /// The process is exiting, so the terminal must not be changed again.
    Exiting,
}

static ECHO: Mutex<Echo> = Mutex::new(Echo::On);

fn echo() -> MutexGuard<'static, Echo> {
    // The state is valid even if a thread panicked while holding the lock.
    ECHO.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the error that aborts a prompt when the process is exiting. It is never displayed.
fn exiting_error() -> io::Error {
    io::ErrorKind::Other.into()
}

/// Blocks forever if the signal handling thread is terminating the process. That thread prints the
/// final error message, so this thread must not print a second one.
fn park_if_exiting() {
    while matches!(*echo(), Echo::Exiting) {
        std::thread::park();
    }
}

/// Prompts for the passphrase of the key in `path`. `again` means that the previous attempt was
/// wrong.
///
/// Fails if neither a terminal nor `SSH_ASKPASS` is usable, or if the user aborts.
pub(crate) fn prompt(path: &Path, again: bool) -> Result<Passphrase, Unasked> {
    // Try to disable core dumps, which would contain the passphrase.
    let _ = setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) });
    let wrong = if again { "Wrong passphrase. " } else { "" };
    let message = format!("{wrong}Passphrase of {}: ", path.display());

    let required = environment::variable("SSH_ASKPASS_REQUIRE").unwrap_or_default();
    let requires = |word: &str| required.eq_ignore_ascii_case(word);
    let has_display = environment::variable("DISPLAY").is_some()
        || environment::variable("WAYLAND_DISPLAY").is_some();
    let program = environment::variable("SSH_ASKPASS");
    if let Some(program) = &program
        && (requires("force") || (requires("prefer") && has_display))
    {
        return via_askpass(program, &message);
    }
    match (File::options().read(true).write(true).open("/dev/tty"), program) {
        (Ok(terminal), _) => on_terminal(terminal, &message),
        (Err(_), Some(program)) if has_display && !requires("never") => {
            via_askpass(&program, &message)
        }
        (Err(error), _) => {
            let why = format!("paxos-ctl cannot prompt for it on a terminal ({error})");
            Err(Unasked::Nobody(why))
        }
    }
}

/// Runs the askpass program and returns the first line of its output. Ctrl-C does not reach the
/// askpass program directly. This process handles the signal and terminates the program.
fn via_askpass(program: &OsString, message: &str) -> Result<Passphrase, Unasked> {
    let failed = |what: &dyn std::fmt::Display| {
        Unasked::Nobody(format!("SSH_ASKPASS ({}) {what}", program.display()))
    };
    let mut command = ignoring_sigint(program);
    command.arg(OsStr::new(message.trim_end())).stdin(Stdio::null()).stdout(Stdio::piped());
    let mut child = command.spawn().map_err(|error| failed(&format!("cannot be run: {error}")))?;
    let output = child.stdout.take();
    let mut child = ChildGuard::new(child);
    let mut output = output.ok_or_else(|| failed(&"has no output"))?;
    let typed = read_line(&mut output, |_| Key::Other, || Ok(()));
    if let Ok(TypedLine::Typed(_)) = typed {
        // Discard any further output, then check the program's exit status.
        while let Ok(TypedLine::Typed(_)) = read_line(&mut output, |_| Key::Other, || Ok(())) {}
        if interrupt::stop_requested() {
            return Err(Unasked::Interrupted);
        }
        child.must_have_succeeded().map_err(|error| failed(&error))?;
    }
    match typed {
        Ok(TypedLine::Typed(line)) => Ok(line),
        Ok(TypedLine::Aborted) => Err(Unasked::Interrupted),
        Ok(TypedLine::None) => Err(failed(&"returned no passphrase")),
        Err(error) => Err(failed(&format!("returned no passphrase: {error}"))),
    }
}

fn on_terminal(mut terminal: File, message: &str) -> Result<Passphrase, Unasked> {
    let typed = progress_view::suspend(|| -> io::Result<TypedLine> {
        let prompt_modes = disable_echo(&terminal)?;
        terminal.write_all(message.as_bytes())?;
        let codes = prompt_modes.special_codes.clone();
        let key = |byte| match byte {
            // In `codes`, the value 0 means that a control key is disabled. Ignore a typed NUL byte
            // here, because it would otherwise match such an entry below.
            0 => Key::Nothing,
            _ if byte == codes[SpecialCodeIndex::VINTR] => Key::Abort,
            _ if byte == codes[SpecialCodeIndex::VQUIT] => Key::Abort,
            _ if byte == codes[SpecialCodeIndex::VEOF] => Key::Abort,
            _ if byte == codes[SpecialCodeIndex::VERASE] || byte == CTRL_H => Key::Erase,
            _ if byte == codes[SpecialCodeIndex::VKILL] => Key::ClearLine,
            // Ctrl-W normally erases one word. Here it clears the whole line, because the user
            // could not see how much was erased.
            _ if byte == codes[SpecialCodeIndex::VWERASE] => Key::ClearLine,
            _ if byte == codes[SpecialCodeIndex::VSUSP] => Key::Nothing,
            _ => Key::Other,
        };
        let mut prompt_output = terminal.try_clone()?;
        read_line(&mut terminal, key, || {
            let echo = echo();
            if let Echo::Exiting = *echo {
                return Err(exiting_error());
            }
            // If echo is on again, the process was suspended and the shell reset the terminal. In
            // that case, disable echo and repeat the prompt.
            if !tcgetattr(&prompt_output)?.local_modes.intersects(PROMPT_DISABLED_MODES) {
                return Ok(());
            }
            set_modes(&prompt_output, &prompt_modes)?;
            drop(echo);
            prompt_output.write_all(message.as_bytes())?;
            Err(io::ErrorKind::Interrupted.into())
        })
    });
    restore_terminal();
    park_if_exiting();
    match typed {
        Ok(TypedLine::Typed(line)) => Ok(line),
        Ok(TypedLine::Aborted | TypedLine::None) => Err(Unasked::Interrupted),
        // The terminal has hung up.
        Err(error) if error.raw_os_error() == Some(Errno::IO.raw_os_error()) => {
            Err(Unasked::Interrupted)
        }
        Err(error) => {
            Err(Unasked::Nobody(format!("paxos-ctl cannot read it from the terminal: {error}")))
        }
    }
}

/// Turns the echo off until [`restore_terminal`], and discards pending input.
fn disable_echo(terminal: &File) -> io::Result<Termios> {
    let mut echo = echo();
    if let Echo::Exiting = *echo {
        return Err(exiting_error());
    }
    let before = tcgetattr(terminal)?;
    let mut quiet = before.clone();
    quiet.local_modes.remove(PROMPT_DISABLED_MODES);
    quiet.input_modes.remove(InputModes::IXON);
    quiet.special_codes[SpecialCodeIndex::VMIN] = 1;
    quiet.special_codes[SpecialCodeIndex::VTIME] = 0;
    // Save the old settings before changing them, so that the signal handling thread can restore
    // them whenever a signal arrives.
    *echo = Echo::Off(terminal.try_clone()?, Box::new(before));
    set_modes(terminal, &quiet)?;
    Ok(quiet)
}

/// Sets the modes of a terminal and discards pending input, without waiting for pending output.
fn set_modes(terminal: &File, modes: &Termios) -> io::Result<()> {
    tcflush(terminal, QueueSelector::IFlush)?;
    Ok(tcsetattr(terminal, OptionalActions::Now, modes)?)
}

/// Restores the terminal's echo and discards pending input.
fn restore_terminal() {
    if let Some(mut terminal) = restore_modes(Echo::On) {
        // Print the newline that was not echoed when the user pressed Enter.
        let _gone = terminal.write_all(b"\n");
    }
}

/// Restores the terminal's echo before the process exits, and prevents further prompts. Returns
/// whether a prompt was active. Does not wait for terminal output, which may be paused.
pub(crate) fn restore_terminal_on_exit() -> bool {
    restore_modes(Echo::Exiting).is_some()
}

/// Sets the echo state to `next`, unless the process is exiting. If echo was off, restores the
/// terminal's settings and returns the terminal.
fn restore_modes(next: Echo) -> Option<File> {
    let mut echo = echo();
    if let Echo::Exiting = *echo {
        return None;
    }
    let Echo::Off(terminal, before) = std::mem::replace(&mut *echo, next) else { return None };
    // Restore the settings only if this process is in the foreground. A background process that
    // changed the terminal's settings would be stopped by SIGTTOU.
    if tcgetpgrp(terminal.as_fd())
        .is_ok_and(|group| Some(group) == crate::process_group::own_group())
    {
        let _gone = set_modes(&terminal, &before);
    }
    Some(terminal)
}

/// The meaning of a typed byte.
enum Key {
    Abort,
    Erase,
    ClearLine,
    Nothing,
    Other,
}

enum TypedLine {
    Typed(Passphrase),
    Aborted,
    /// The input ended before a line was complete.
    None,
}

/// Returns the offset of the last UTF-8 character in `line`.
fn before_last(line: &[u8]) -> usize {
    // UTF-8 continuation bytes have the form `10xxxxxx`.
    line.iter().rposition(|byte| byte & 0xc0 != 0x80).unwrap_or(0)
}

/// Reads a line. If the line is too long, reads it to its end and returns an empty line.
///
/// `before_read` is called before each read. If it returns [`io::ErrorKind::Interrupted`], the
/// input so far is discarded, and reading continues.
fn read_line(
    source: &mut (impl Read + AsFd),
    key: impl Fn(u8) -> Key,
    mut before_read: impl FnMut() -> io::Result<()>,
) -> io::Result<TypedLine> {
    // Allocate the full size now, because a reallocation would leave a copy of the passphrase in
    // memory.
    let mut line = Zeroizing::new(vec![0; PASSPHRASE_BYTES_MAX]);
    let mut length: usize = 0;
    loop {
        let ready = poll(&mut [PollFd::new(source, PollFlags::IN)], Some(&POLL_INTERVAL));
        if interrupt::stop_requested() {
            return Ok(TypedLine::Aborted);
        }
        match before_read() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {
                length = 0;
                continue;
            }
            result => result?,
        }
        match ready {
            Ok(0) | Err(Errno::INTR) => continue,
            ready => ready.map_err(io::Error::from)?,
        };
        let mut byte = Zeroizing::new([0]);
        let ended = source.read(&mut *byte)? == 0;
        match (byte[0], key(byte[0])) {
            (_, _) if ended && length == 0 => return Ok(TypedLine::None),
            (b'\n' | b'\r', _) => break,
            (_, _) if ended => break,
            (_, Key::Abort) => return Ok(TypedLine::Aborted),
            (_, Key::Erase) => length = before_last(&line[..length.min(PASSPHRASE_BYTES_MAX)]),
            (_, Key::ClearLine) => length = 0,
            (_, Key::Nothing) => {}
            (byte, Key::Other) => {
                // A line that is too long is discarded, but read to its end.
                if let Some(cell) = line.get_mut(length) {
                    *cell = byte;
                }
                length = length.saturating_add(1);
            }
        }
    }
    line.truncate(if length > PASSPHRASE_BYTES_MAX { 0 } else { length });
    Ok(TypedLine::Typed(line))
}
