//! Manages the processes of the compared systems, and kills them when the benchmark finishes.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use support::{ChildGuard, pause, poll_until};

/// The timeout for all nodes of a system to start, generous for a busy machine.
const START_LIMIT: Duration = Duration::from_secs(120);

/// The timeout of a status request.
const ASK_LIMIT: Duration = Duration::from_secs(1);

/// One node.
pub struct Member {
    process: ChildGuard,
    /// The client port.
    port: u16,
    /// The port for status requests.
    pub state_port: u16,
    log: PathBuf,
}

/// Three nodes of one system.
pub struct Peer {
    pub members: Vec<Member>,
    /// The plain-text status request.
    pub request: &'static str,
    /// A substring of the status of a node that is serving clients.
    pub serves: &'static str,
    /// A substring of the leader's status.
    pub leads: &'static str,
}

/// Starts a node that writes to this log.
pub fn member(mut command: Command, log: &Path, port: u16) -> Member {
    let output = File::create(log).expect("the directory is writable");
    let errors = output.try_clone().expect("a file can be opened twice");
    command.stdin(Stdio::null()).stdout(output).stderr(errors);
    let process = command.spawn().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    Member { process: ChildGuard(process), port, state_port: port, log: log.to_owned() }
}

impl Peer {
    /// The ports of all nodes.
    pub fn ports(&self) -> Vec<u16> {
        self.members.iter().map(|member| member.port).collect()
    }

    /// Waits until all nodes serve clients.
    pub fn wait(&self) {
        let deadline = Instant::now() + START_LIMIT;
        for Member { state_port: port, log, .. } in &self.members {
            while !self.state(*port).is_some_and(|state| state.contains(self.serves)) {
                if Instant::now() > deadline {
                    let log = fs::read_to_string(log).unwrap_or_default();
                    panic!("a node does not serve clients after {START_LIMIT:?}; its log:\n{log}");
                }
                pause();
            }
        }
    }

    /// The port of the leader.
    pub fn leader(&self) -> u16 {
        poll_until("a node of another system leads", || {
            let leads = |port| self.state(port).is_some_and(|state| state.contains(self.leads));
            self.members.iter().find(|it| leads(it.state_port)).map(|it| it.port)
        })
    }

    fn state(&self, port: u16) -> Option<String> {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
        stream.set_read_timeout(Some(ASK_LIMIT)).ok()?;
        stream.write_all(self.request.as_bytes()).ok()?;
        let mut state = String::new();
        stream.read_to_string(&mut state).ok()?;
        Some(state)
    }

    pub fn pids(&self) -> Vec<u32> {
        self.members.iter().map(|member| member.process.0.id()).collect()
    }
}
