//! The controller's connection to an SSH host or a Kubernetes pod.
//!
//! The remote end of a session is normally the *agent*: a `paxos` process on the host that executes
//! the controller's calls. If an SSH host does not have the `paxos` binary yet, the remote end is a
//! bootstrap shell script that can install it. In a pod, the image always provides the binary.
//!
//! The controller never calls an agent of a release that it does not support. It uploads a
//! current binary as a *temporary agent* instead, which deletes its file as soon as it runs. The
//! installed binary stays until a deployment or a recovery replaces it.

use super::bootstrap::{Bootstrap, LoginError, unreadable};
use super::connect_error::ConnectError;
use super::login::Login;
use super::remote_process::{Destination, RemoteProcess};
use crate::host::agent::remains::READ_TIMEOUT;
use crate::host::error::HostError;
use crate::host::executable::binary_info;
use crate::host::protocol::{AGENT, Answer, Call, Hello, PROTOCOL, Reply, SIDECAR_AGENT};
use crate::host::service::Service;
use crate::host::sidecar::call::Task;
use crate::host::wait::poll_until;
use crate::host::watch::Watched;
use crate::host::{names, release, system};
use paxos_ssh_interface::wire::agent_frame::read_frame;
use paxos_ssh_interface::wire::build::{OLDEST_RELEASE, is_too_old};
use rand::RngExt;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The default timeout for a call. When a call stops a node, the agent waits for the node to exit,
/// so this timeout must be longer than that wait.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The timeout for quick calls, which only read the host's state, signal a process, or manage a
/// lock. The slowest such call computes an executable's checksum. The timeout is short because a
/// key revocation makes these calls on every host, and one hung host must not delay the revocation
/// for long.
const QUICK_CALL_TIMEOUT: Duration = Duration::from_secs(15);

/// The timeout for calls that read a node's whole write-ahead log. It is longer than the agent's
/// own timeout for the read (`READ_TIMEOUT`), so that the agent's error can still reach the
/// controller.
const SURVEY_TIMEOUT: Duration = READ_TIMEOUT.saturating_add(CALL_TIMEOUT);

/// How long to retry a login that the sshd rejected because too many logins were in progress.
const LOGIN_RETRY_TIMEOUT: Duration = Duration::from_secs(5);

/// The delay between login retries. A jitter of ±50% prevents logins that were rejected together
/// from retrying together.
const LOGIN_RETRY_DELAY: Duration = Duration::from_millis(500);

/// An open connection to a host.
pub(crate) enum Session {
    /// The host has no usable `paxos` binary, so only the bootstrap script is running.
    Shell(Box<Bootstrap>),
    /// The agent is running.
    Agent(Box<RemoteProcess>),
}

impl Session {
    /// Connects to the service's host and starts the agent. On an SSH host, the agent runs from the
    /// first path in `agents` that exists there. `binaries` are the local files from which a
    /// temporary agent is chosen.
    pub(crate) fn open(
        target: &Destination,
        service: Service<'_>,
        agents: &[PathBuf],
        binaries: &[PathBuf],
    ) -> Result<Session, ConnectError> {
        let login = match target {
            Destination::Host(login) => login,
            // A pod has no bootstrap shell to fall back on, so fail if the agent does not start.
            Destination::Pod(pod) => {
                return greet(RemoteProcess::at_pod(pod, &pod.agent())?)?.into_session();
            }
        };
        let private = !service.is_system_wide();
        let mut bootstrap = log_in(login, private, agents)?;
        if let Some(executable) = bootstrap.found.take() {
            match greet(bootstrap.become_agent(&executable, agent_subcommand(service))?)? {
                Greeting::Ready(agent) => return Ok(Session::Agent(agent)),
                Greeting::TooOld(_) => {
                    let bootstrap = log_in(login, private, &[])?;
                    return Session::with_temporary_agent(
                        bootstrap,
                        service,
                        &executable,
                        binaries,
                    );
                }
                // Treat a binary that cannot run (because it is truncated or built for another
                // architecture) as missing. The next deployment replaces it.
                Greeting::Unusable(_) => bootstrap = log_in(login, private, &[])?,
            }
        }
        Ok(Session::Shell(Box::new(bootstrap)))
    }

    /// Uploads the first of `binaries` that suits the host next to the `installed` binary, and
    /// starts it as the agent.
    fn with_temporary_agent(
        mut bootstrap: Bootstrap,
        service: Service<'_>,
        installed: &Path,
        binaries: &[PathBuf],
    ) -> Result<Session, ConnectError> {
        let architecture = &bootstrap.machine.architecture;
        let suitable = binaries.iter().find_map(|binary| {
            let binary = release::for_architecture(binary, Some(architecture));
            let info = binary_info(&binary).ok()?;
            let fits = release::incompatibility(&binary, architecture).is_none();
            (fits && !is_too_old(&info.build?.version)).then_some((binary, info.digest))
        });
        let Some((source, digest)) = suitable else {
            let reason = format!("its binary is older than release {OLDEST_RELEASE}");
            let hint = format!("set paxos_binary to a current binary for {architecture}");
            return Err(ConnectError::new(reason, hint));
        };
        // The name is unique, because another controller may be doing the same.
        let name = format!("{}{:x}", names::TEMPORARY_AGENT_PREFIX, rand::random::<u64>());
        let executable = installed.with_file_name(name);
        bootstrap.put(&source, &digest, &executable, |_, _| ())?;
        greet(bootstrap.become_agent(&executable, agent_subcommand(service))?)?.into_session()
    }

    /// Returns the output of `uname -m` on the host, or `None` for a pod.
    pub(crate) fn architecture(&self) -> Option<&str> {
        match self {
            Session::Shell(bootstrap) => Some(&bootstrap.machine.architecture),
            Session::Agent(agent) => agent.architecture.as_deref(),
        }
    }

    /// Uploads `source` to the service's installation path and starts it as the agent. Returns the
    /// path on the host.
    pub(crate) fn install(
        session: &mut Option<Session>,
        target: &Destination,
        service: Service<'_>,
        source: &Path,
        watched: &Watched,
    ) -> Result<PathBuf, ConnectError> {
        let Destination::Host(login) = target else {
            let reason = "a pod's binary is part of its image";
            return Err(ConnectError::new(reason, "change the image of the pod"));
        };
        let info = binary_info(source).map_err(|error| unreadable(source, &error))?;
        let digest = info.digest;
        let build = info.build.ok_or_else(|| {
            let reason = format!("{} is not a paxos binary", source.display());
            let hint = "set paxos_binary to the path of a paxos binary for the host";
            ConnectError::new(reason, hint)
        })?;
        let executable = if service.has_versions() {
            system::version_path(&build.version, &digest)
        } else {
            service.executable()
        };
        let mut bootstrap = match session.take() {
            Some(Session::Shell(bootstrap)) => *bootstrap,
            older => {
                // Close the old session first. Otherwise OpenSSH's `ControlMaster` would run the
                // new session over the old session's connection, and closing the old session would
                // close both.
                drop(older);
                log_in(login, !service.is_system_wide(), &[])?
            }
        };
        let name = service.name();
        bootstrap
            .put(source, &digest, &executable, |sent, total| watched.sent(&name, sent, total))?;
        let agent = bootstrap.become_agent(&executable, agent_subcommand(service))?;
        *session = Some(greet(agent)?.into_session()?);
        Ok(executable)
    }

    /// Sends a call to the agent. Returns `None` if no agent is running. Closes the session if the
    /// connection fails.
    pub(crate) fn request(
        session: &mut Option<Session>,
        call: &Call,
    ) -> Result<Option<Answer>, HostError> {
        Ok(Session::exchange(session, call)?.map(|reply| reply.response))
    }

    /// Like [`Session::request`], but returns the full `Reply`.
    pub(super) fn exchange(
        session: &mut Option<Session>,
        call: &Call,
    ) -> Result<Option<Reply>, HostError> {
        let Some(Session::Agent(agent)) = session else { return Ok(None) };
        let limit = timeout_for(call);
        let response: io::Result<Answer> = agent.exchange(call, limit);
        let (service, what) = call.subject();
        match response {
            Ok(response) => Ok(Some(Reply::decode(response.into_result(service)?))),
            Err(error) => {
                let error = agent.explain(&error).on_host(service, what);
                *session = None;
                Err(error)
            }
        }
    }
}

fn agent_subcommand(service: Service<'_>) -> &'static str {
    match service {
        Service::Node(_) => AGENT,
        Service::Sidecar(_) => SIDECAR_AGENT,
    }
}

/// Returns how long to wait for the agent's response to `call`.
fn timeout_for(call: &Call) -> Duration {
    match call {
        Call::Survey(_) => SURVEY_TIMEOUT,
        // The cluster version is not a real file. The agent reads the node's log to find it.
        Call::Find { files, .. } if files.iter().any(|name| name == names::CLUSTER_VERSION) => {
            SURVEY_TIMEOUT
        }
        Call::Find { .. }
        | Call::Acquire(..)
        | Call::Renew(_)
        | Call::Release(_)
        | Call::Reload(_)
        | Call::Status(_) => QUICK_CALL_TIMEOUT,
        Call::Sidecar(call) if matches!(call.action, Task::Look(_)) => QUICK_CALL_TIMEOUT,
        // Restarting a sidecar takes longer: it must stop, be started by systemd, and connect
        // to a node.
        Call::Sidecar(_) => 2 * CALL_TIMEOUT,
        _ => CALL_TIMEOUT,
    }
}

/// Logs in to a host. Retries if the sshd rejects the connection because too many logins are in
/// progress. If `private` is true, files are created with umask 077.
pub(super) fn log_in(
    login: &Login,
    private: bool,
    agents: &[PathBuf],
) -> Result<Bootstrap, ConnectError> {
    let mut rejected = None;
    let pause = LOGIN_RETRY_DELAY.mul_f64(rand::rng().random_range(0.5..1.5));
    let logged_in = poll_until(LOGIN_RETRY_TIMEOUT, pause, || {
        match Bootstrap::log_in(login, private, agents) {
            Err(LoginError::Throttled(error)) => {
                rejected = Some(error);
                Ok(None)
            }
            opened => opened.map(Some).map_err(ConnectError::from),
        }
    })?;
    logged_in.ok_or_else(|| rejected.expect("at least one login was attempted"))
}

/// The result of starting an executable as the agent.
enum Greeting {
    Ready(Box<RemoteProcess>),
    /// The agent is of this release, which is no longer supported.
    TooOld(String),
    /// The executable did not start as an agent.
    Unusable(ConnectError),
}

impl Greeting {
    fn into_session(self) -> Result<Session, ConnectError> {
        match self {
            Greeting::Ready(agent) => Ok(Session::Agent(agent)),
            Greeting::TooOld(version) => Err(ConnectError::new(
                format!("its binary is release {version}, but {OLDEST_RELEASE} or later is needed"),
                format!("upgrade to {OLDEST_RELEASE} first, with the paxos-ctl of that release"),
            )),
            Greeting::Unusable(error) => Err(error),
        }
    }
}

/// Reads the agent's `Hello`. Fails after a timeout, or if the agent uses a different protocol
/// version.
fn greet(mut agent: RemoteProcess) -> Result<Greeting, ConnectError> {
    let deadline = Instant::now() + QUICK_CALL_TIMEOUT;
    match read_frame(|into| agent.output.read_exact(into, deadline)) {
        Ok(Hello { version, .. }) if is_too_old(&version) => Ok(Greeting::TooOld(version)),
        Ok(Hello { protocol: PROTOCOL, .. }) => Ok(Greeting::Ready(Box::new(agent))),
        Ok(Hello { protocol, version }) => {
            let reason = format!(
                "the host has paxos {version}, which uses agent protocol {protocol}, but this \
                 paxos-ctl uses protocol {PROTOCOL}"
            );
            Err(ConnectError::new(reason, format!("use paxos-ctl version {version}")))
        }
        // The agent may just be slow, so a timeout must not be treated as a missing binary.
        Err(error) if error.kind() == io::ErrorKind::TimedOut => Err(agent.explain(&error)),
        Err(error) => Ok(Greeting::Unusable(agent.explain(&error))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::NodePaths;

    #[test]
    fn calls_that_read_the_log_wait_longer_than_the_agent() {
        let paths = NodePaths::in_test(Path::new("/d"));
        let find = |name: &str| Call::Find {
            paths: paths.clone(),
            executable: None,
            files: vec![name.to_owned()],
        };
        assert!(timeout_for(&Call::Survey(paths.clone())) > READ_TIMEOUT);
        assert!(timeout_for(&find(names::CLUSTER_VERSION)) > READ_TIMEOUT);
        assert_eq!(timeout_for(&find(names::SETTINGS)), QUICK_CALL_TIMEOUT);
    }
}
