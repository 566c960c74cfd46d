//! A connection to a host over ssh, which goes as far as what is installed there allows, or to a
//! pod, where the image has the program.

use super::bootstrap::{Bootstrap, LoginError, unreadable};
use super::connect_error::ConnectError;
use super::login::Login;
use super::remote_process::{Destination, RemoteProcess};
use crate::controller::host::error::HostError;
use crate::controller::host::executable::checked;
use crate::controller::host::protocol::{AGENT, Answer, Call, Hello, PROTOCOL, Reply};
use crate::controller::host::sidecar::call::Task;
use crate::controller::host::wait::poll_until;
use crate::controller::host::watch::Watched;
use crate::controller::host::{Layout, NodePaths, system};
use crate::wire::agent_frame::read_frame;
use rand::RngExt;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// How long most calls may take. The longest waits until a node has ended, which has limits of its
/// own.
const CALL_LIMIT: Duration = Duration::from_secs(60);

/// How long a call may take that only looks, signals or locks: the longest reads an executable for
/// its checksum. A host that hangs must not hold up a revocation for longer.
const LOOK_LIMIT: Duration = Duration::from_secs(15);

/// How long to repeat a login that the sshd rejected because too many came at once.
const CROWD_LIMIT: Duration = Duration::from_secs(5);

/// Between two such logins, give or take a half, so that those rejected together do not come again
/// together.
const CROWD_PAUSE: Duration = Duration::from_millis(500);

/// How far the connection has come.
pub(crate) enum Session {
    /// Nothing of ours was found there.
    Bare(Box<Bootstrap>),
    /// The agent answers.
    Agent(Box<RemoteProcess>),
}

impl Session {
    /// Connects to the host of a node. `agents` are executables that may be the agent on a host
    /// over ssh, the best first.
    pub(crate) fn open(
        target: &Destination,
        paths: &NodePaths,
        agents: &[PathBuf],
    ) -> Result<Session, ConnectError> {
        match target {
            Destination::Host(login) => {
                Session::over_ssh(login, paths.layout == Layout::Own, agents, AGENT)
            }
            // A pod has no bootstrap shell, so a session needs the agent.
            Destination::Pod(pod) => {
                Ok(Session::Agent(greet(RemoteProcess::at_pod(pod, &pod.agent())?)??))
            }
        }
    }

    /// The host's `uname -m`; none for a pod.
    pub(crate) fn architecture(&self) -> Option<&str> {
        match self {
            Session::Bare(bootstrap) => Some(&bootstrap.machine.architecture),
            Session::Agent(agent) => agent.architecture.as_deref(),
        }
    }

    /// Logs in, and starts the first of `agents` that is there with the hidden `word`.
    pub(crate) fn over_ssh(
        login: &Login,
        private: bool,
        agents: &[PathBuf],
        word: &str,
    ) -> Result<Session, ConnectError> {
        let mut bootstrap = log_in(login, private, agents)?;
        if let Some(executable) = bootstrap.found.take() {
            match greet(bootstrap.become_agent(&executable, word)?)? {
                Ok(agent) => return Ok(Session::Agent(agent)),
                // A file that cannot run, because it is truncated or for another machine, counts as
                // missing. The next deployment replaces it.
                Err(_) => bootstrap = log_in(login, private, &[])?,
            }
        }
        Ok(Session::Bare(Box::new(bootstrap)))
    }

    /// Sends an executable to where a deployment puts it, makes it the agent and gives its path.
    pub(crate) fn install(
        session: &mut Option<Session>,
        target: &Destination,
        paths: &NodePaths,
        source: &Path,
        watched: &Watched,
    ) -> Result<PathBuf, ConnectError> {
        let Destination::Host(login) = target else {
            let reason = "the program there comes with the image";
            return Err(ConnectError::new(reason, "change the image of the pod"));
        };
        let (digest, version) = checked(source).map_err(|error| unreadable(source, &error))?;
        let version = version.ok_or_else(|| {
            let reason = format!("{} is not a paxos program", source.display());
            let hint = "give the path of a paxos program for the host with paxos_binary";
            ConnectError::new(reason, hint)
        })?;
        let executable = match paths.layout {
            Layout::Own | Layout::Image => paths.executable(),
            Layout::System { .. } => system::version_path(&version, &digest),
        };
        let sent = |sent, total| watched.sent(&paths.node, sent, total);
        let private = paths.layout == Layout::Own;
        Session::put(session, login, private, source, &executable, AGENT, sent)?;
        Ok(executable)
    }

    /// Sends the file `source` to the path `executable`, and starts it with the hidden `word`.
    pub(crate) fn put(
        session: &mut Option<Session>,
        login: &Login,
        private: bool,
        source: &Path,
        executable: &Path,
        word: &str,
        sent: impl Fn(u64, u64),
    ) -> Result<(), ConnectError> {
        let (digest, _version) = checked(source).map_err(|error| unreadable(source, &error))?;
        let mut bootstrap = match session.take() {
            Some(Session::Bare(bootstrap)) => *bootstrap,
            older => {
                // The old connection first: the new one would share it, and end with it.
                drop(older);
                log_in(login, private, &[])?
            }
        };
        bootstrap.put(source, &digest, executable, sent)?;
        *session = Some(Session::Agent(greet(bootstrap.become_agent(executable, word)?)??));
        Ok(())
    }

    /// Sends a call to the agent; none if there is no agent. A failed connection is closed.
    pub(crate) fn ask(
        session: &mut Option<Session>,
        call: &Call,
    ) -> Result<Option<Answer>, HostError> {
        Ok(Session::exchange(session, call)?.map(|reply| reply.answer))
    }

    /// Like [`Session::ask`], with all that the agent replied.
    pub(super) fn exchange(
        session: &mut Option<Session>,
        call: &Call,
    ) -> Result<Option<Reply>, HostError> {
        let Some(Session::Agent(agent)) = session else { return Ok(None) };
        let limit = match call {
            Call::Find { .. }
            | Call::Acquire(..)
            | Call::Renew(_)
            | Call::Release(_)
            | Call::Reload(_)
            | Call::Status(_) => LOOK_LIMIT,
            Call::Sidecar(call) if matches!(call.action, Task::Look(_)) => LOOK_LIMIT,
            // A restart waits for the stop, for systemd and for a node.
            Call::Sidecar(_) => 2 * CALL_LIMIT,
            _ => CALL_LIMIT,
        };
        let resolved = agent.home.as_deref().and_then(|home| call.resolved(home));
        let answer: io::Result<Answer> = agent.exchange(resolved.as_ref().unwrap_or(call), limit);
        let (ref paths, what) = call.subject();
        match answer {
            Ok(answer) => Ok(Some(Reply::decode(answer.into_result(paths)?))),
            Err(error) => {
                let error = agent.explain(&error).on_host(paths, what);
                *session = None;
                Err(error)
            }
        }
    }
}

/// When many logins come at once an sshd rejects some, and these are repeated.
pub(super) fn log_in(
    login: &Login,
    private: bool,
    agents: &[PathBuf],
) -> Result<Bootstrap, ConnectError> {
    let mut rejected = None;
    let pause = CROWD_PAUSE.mul_f64(rand::rng().random_range(0.5..1.5));
    let logged_in =
        poll_until(CROWD_LIMIT, pause, || match Bootstrap::log_in(login, private, agents) {
            Err(LoginError::Crowded(error)) => {
                rejected = Some(error);
                Ok(None)
            }
            opened => opened.map(Some).map_err(ConnectError::from),
        })?;
    logged_in.ok_or_else(|| rejected.expect("it tried at least once"))
}

/// Reads the agent's first message. The inner error is that of an executable that does not answer
/// as an agent.
fn greet(
    mut agent: RemoteProcess,
) -> Result<Result<Box<RemoteProcess>, ConnectError>, ConnectError> {
    let deadline = Instant::now() + LOOK_LIMIT;
    match read_frame(|into| agent.output.read_exact(into, deadline)) {
        Ok(Hello { protocol: PROTOCOL, .. }) => Ok(Ok(Box::new(agent))),
        Ok(Hello { protocol, version }) => {
            let reason = format!(
                "paxos {version} is installed there and speaks protocol {protocol} to \
                 controllers; this paxos-ctl speaks {PROTOCOL}"
            );
            Err(ConnectError::new(reason, format!("use the paxos-ctl of version {version}")))
        }
        // It may only be slow, and then the host must not count as empty.
        Err(error) if error.kind() == io::ErrorKind::TimedOut => Err(agent.explain(&error)),
        Err(error) => Ok(Err(agent.explain(&error))),
    }
}
