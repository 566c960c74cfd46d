//! Runs a command, such as `ssh`, on a pseudo-terminal.

use crate::{ChildGuard, poll_until};
use rustix::fs::{Mode, OFlags};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{LocalModes, tcgetattr};
use std::fs::File;
use std::io::{Read, Write};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};

/// A process whose standard input and output are a terminal. Its standard error is a pipe.
pub struct TerminalProcess {
    child: ChildGuard,
    keyboard: File,
    screen: Arc<Mutex<Vec<u8>>>,
    reader: std::thread::JoinHandle<()>,
    stderr: std::thread::JoinHandle<Vec<u8>>,
}

impl TerminalProcess {
    /// Starts the program.
    pub fn start(mut command: Command) -> TerminalProcess {
        let master = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).expect("a terminal opens");
        grantpt(&master).expect("access to the terminal is granted");
        unlockpt(&master).expect("the terminal can be unlocked");
        let name = ptsname(&master, Vec::new()).expect("the terminal has a name");
        // Without CLOEXEC, a process that outlives the program would keep the terminal open, even
        // if another test has started it.
        let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
        let slave = rustix::fs::open(&*name, flags, Mode::empty());
        let slave = File::from(slave.expect("the terminal is unlocked"));
        command
            .stdin(slave.try_clone().expect("the descriptor can be cloned"))
            .stdout(slave)
            .stderr(Stdio::piped());
        let mut child = ChildGuard(command.spawn().expect("the program starts"));
        // This closes our copy of the child's side of the terminal, so reads stop when the child
        // exits.
        drop(command);
        let mut pipe = child.0.stderr.take().expect("the stream is piped");
        let stderr = std::thread::spawn(move || {
            let mut bytes = Vec::new();
            pipe.read_to_end(&mut bytes).map(|_| bytes).expect("a pipe can be read")
        });
        let keyboard = File::from(master);
        let mut output = keyboard.try_clone().expect("the descriptor can be cloned");
        let screen = Arc::new(Mutex::new(Vec::new()));
        let shared_screen = Arc::clone(&screen);
        let reader = std::thread::spawn(move || {
            let mut buffer = [0; 4096];
            // The read fails once no process has the terminal open.
            while let Ok(bytes @ 1..) = output.read(&mut buffer) {
                shared_screen.lock().expect("the lock is not poisoned").extend(&buffer[..bytes]);
            }
        });
        TerminalProcess { child, keyboard, screen, reader, stderr }
    }

    /// Waits until the terminal is in raw mode, so that the kernel does not interpret keystrokes.
    #[track_caller]
    pub fn until_raw(&self) {
        self.until_mode(LocalModes::ICANON, false);
    }

    /// Waits until `mode` is set or cleared, according to `wanted`.
    #[track_caller]
    pub fn until_mode(&self, mode: LocalModes, wanted: bool) {
        poll_until(&format!("the terminal's mode {mode:?} is {wanted}"), || {
            let modes = tcgetattr(&self.keyboard).expect("the terminal has attributes").local_modes;
            (modes.contains(mode) == wanted).then_some(())
        });
    }

    /// Sends these bytes as keystrokes.
    pub fn press(&mut self, keys: &[u8]) {
        self.keyboard.write_all(keys).expect("the terminal accepts input");
    }

    /// Waits until the screen contains `text`.
    #[track_caller]
    pub fn until_shown(&self, text: &str) {
        poll_until(&format!("{text:?} is shown"), || self.screen().contains(text).then_some(()));
    }

    /// Returns all output that the terminal has received so far.
    pub fn screen(&self) -> String {
        String::from_utf8_lossy(&self.screen.lock().expect("the lock is not poisoned")).into_owned()
    }

    /// Waits for the process to exit. Returns its exit code, terminal output and standard error.
    #[track_caller]
    pub fn finish(mut self) -> (Option<i32>, String, String) {
        let status = poll_until("the process exits", || {
            self.child.0.try_wait().expect("a child can be waited for")
        });
        poll_until("no process keeps the terminal or standard error open", || {
            (self.reader.is_finished() && self.stderr.is_finished()).then_some(())
        });
        let stderr = self.stderr.join().expect("reading does not panic");
        self.reader.join().expect("reading does not panic");
        let screen = self.screen.lock().expect("the lock is not poisoned");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        (status.code(), text(&screen), text(&stderr))
    }
}
