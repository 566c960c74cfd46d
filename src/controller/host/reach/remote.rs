//! Implements [`Host`] for an SSH host or a pod, by sending calls to the agent (the controller's
//! helper process on that host).
//!
//! The connection is opened on first use. If it breaks, the current call fails and the next call
//! reconnects. A host without the `paxos` binary has no agent, so the
//! [`bootstrap`](super::bootstrap) shell script handles the few queries that apply to such a host.
//!
//! A host that could not be queried must cause an error. It must never be reported as having no
//! running node.

use super::connect_error::ConnectError;
use super::remote_process::Destination;
use super::session::{Session, log_in};
use crate::host::error::HostError;
use crate::host::examine::{Examined, FailedAt, Unexamined};
use crate::host::interface::{FETCH, Host, unexpected};
use crate::host::lock::LockOwner;
use crate::host::protocol::{Answer, Call, Reply};
use crate::host::service::Service;
use crate::host::sidecar::call::{SidecarCall, SidecarState, Task};
use crate::host::wait::poll_until;
use crate::host::watch::Watched;
use crate::host::{Halted, HostState, Layout, NodePaths, names, release};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// For this long after a failed connection attempt, calls return the same error without trying
/// again. One command inspects a host several times, and the operator should not have to wait for a
/// timeout each time.
const TRY_AGAIN_AFTER: Duration = Duration::from_secs(5);

/// How long `release` waits for the connection to become free. Nodes on the same host share the
/// connection, so it may be busy with a call for another node.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// The polling interval while waiting for the connection to become free.
const RELEASE_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A host that is reached over SSH or through `kubectl`.
pub struct RemoteHost {
    target: Destination,
    watched: Watched,
    /// The local binaries that may serve as a temporary agent.
    binaries: Vec<PathBuf>,
    session: Mutex<Option<Session>>,
    /// A separate session for sidecar calls, and the path of the binary that it runs. A sidecar's
    /// binary may differ from a node's.
    sidecar: Mutex<Option<(PathBuf, Session)>>,
    /// The locks that this process holds on the host, keyed by node data directory. They prevent
    /// two `paxos-ctl` processes from changing a node at once. After a reconnect, they are
    /// reacquired before any other call is sent.
    holders: Mutex<BTreeMap<PathBuf, (NodePaths, LockOwner)>>,
    /// The time and error of the last connection attempt, if it failed.
    failed: Mutex<Option<(Instant, ConnectError)>>,
    /// The executables of all nodes that earlier calls addressed. Any of them can run as the agent.
    executables: Mutex<BTreeSet<PathBuf>>,
}

impl Host for RemoteHost {
    fn call(&self, call: Call) -> Result<Answer, HostError> {
        match &call {
            Call::Acquire(paths, holder) => self.acquire(paths, holder),
            Call::Sidecar(about) => self.sidecar_request(about, &call),
            Call::Renew(_) => self.renew(&call),
            Call::Release(paths) => self.release(paths, &call),
            _ => {
                let (service, what) = call.subject();
                let mut session = self.connected(service, &what)?;
                match Session::request(&mut session, &call)? {
                    Some(response) => Ok(response),
                    None => Self::respond_without_agent(&mut session, &call),
                }
            }
        }
    }

    fn upload(&self, service: Service<'_>, source: &Path) -> Result<(), HostError> {
        let install = |session: &mut Option<Session>, source: &Path| {
            Session::install(session, &self.target, service, source, &self.watched)
                .map_err(|error| error.on_host(service, "install the executable"))
        };
        let Service::Node(paths) = service else {
            return self.with_sidecar(service, |session| install(session, source).map(drop));
        };
        let source = release::for_host(source, || self.architecture(paths));
        let executable = install(&mut self.session(), &source)?;
        self.call(Call::Adopt { paths: paths.clone(), executable }).map(|_done| ())
    }

    fn fetch_executable(
        &self,
        paths: &NodePaths,
        running: Option<u32>,
        to: &Path,
    ) -> Result<(), HostError> {
        let fetch = |login| log_in(login, true, &paths.program_sources(running))?.download(to);
        let fetched = match &self.target {
            Destination::Host(login) => fetch(login),
            Destination::Pod(_) => Err(ConnectError::new("it is a pod", "keep its image")),
        };
        fetched.map_err(|error| error.on_host(paths, FETCH))
    }

    fn architecture(&self, paths: &NodePaths) -> Option<String> {
        // Ignore a connection error, because the next call reports it.
        let session = self.connected(paths.into(), "inspect the host").ok()?;
        session.as_ref()?.architecture().map(str::to_owned)
    }

    fn missing_addresses(&self, paths: &NodePaths) -> Result<Vec<String>, HostError> {
        let mut session = self.connected(paths.into(), "inspect the host")?;
        let reply = Session::exchange(&mut session, &Reply::address_query(paths))?;
        Ok(reply.map_or_else(Vec::new, |reply| reply.missing_addresses))
    }

    fn examine(&self, paths: &NodePaths, source: &Path) -> Result<Examined, Unexamined> {
        self.ensure_agent(paths, source)?;
        // `Examined::by` times its call in order to estimate clock skew. The login has already
        // happened above, so its duration does not distort the estimate.
        Examined::by(|call| self.call(call), paths)
    }
}

impl RemoteHost {
    /// Creates the host. It does not connect until the first call.
    pub(crate) fn new(target: Destination, watched: Watched, binaries: Vec<PathBuf>) -> RemoteHost {
        RemoteHost {
            target,
            watched,
            binaries,
            session: Mutex::default(),
            sidecar: Mutex::default(),
            holders: Mutex::default(),
            failed: Mutex::default(),
            executables: Mutex::default(),
        }
    }

    /// Makes the next call connect, even if the last attempt has just failed.
    pub(super) fn try_again(&self) {
        *self.failed.lock().expect("the lock is not poisoned") = None;
    }

    fn session(&self) -> MutexGuard<'_, Option<Session>> {
        self.session.lock().expect("the lock is not poisoned")
    }

    fn executables(&self) -> MutexGuard<'_, BTreeSet<PathBuf>> {
        self.executables.lock().expect("the lock is not poisoned")
    }

    fn open(&self, service: Service<'_>, agents: &[PathBuf]) -> Result<Session, ConnectError> {
        Session::open(&self.target, service, agents, &self.binaries)
    }

    fn connect(&self, service: Service<'_>) -> Result<Session, ConnectError> {
        let mut failed = self.failed.lock().expect("the lock is not poisoned");
        if let Some((at, error)) = failed.as_ref()
            && at.elapsed() < TRY_AGAIN_AFTER
        {
            return Err(error.clone());
        }
        let mut agents = Vec::from_iter(self.executables().iter().cloned());
        // Try the service's own executable first.
        agents.sort_by_key(|executable| *executable != service.executable());
        let connected = self.open(service, &agents);
        *failed = connected.as_ref().err().map(|error| (Instant::now(), error.clone()));
        connected
    }

    /// Locks and returns the session, connecting first if necessary. `what` describes the operation
    /// for an error message.
    fn connected(
        &self,
        service: Service<'_>,
        what: &str,
    ) -> Result<MutexGuard<'_, Option<Session>>, HostError> {
        let mut session = self.session();
        // Only an agent can see processes. The session may be a mere shell because the earlier
        // calls addressed nodes without a binary. This node may have a binary, so reconnect.
        let is_new = self.executables().insert(service.executable());
        if is_new && matches!(*session, Some(Session::Shell(_))) {
            *session = None;
        }
        if session.is_none() {
            *session = Some(self.connect(service).map_err(|error| error.on_host(service, what))?);
            self.acquire_again(&mut session, service, what)?;
        }
        Ok(session)
    }

    /// Sends a call to the agent. Returns `None` if the host has no agent.
    fn request(&self, call: &Call) -> Result<Option<Answer>, HostError> {
        let (service, what) = call.subject();
        Session::request(&mut *self.connected(service, &what)?, call)
    }

    /// Runs `work` with a session for the given sidecar. Operations on the sidecars of one host run
    /// one at a time.
    fn with_sidecar<T>(
        &self,
        sidecar: Service<'_>,
        work: impl FnOnce(&mut Option<Session>) -> Result<T, HostError>,
    ) -> Result<T, HostError> {
        let executable = sidecar.executable();
        let mut cached = self.sidecar.lock().expect("the lock is not poisoned");
        let reusable = cached.take().filter(|(program, _)| *program == executable);
        let mut session = Some(match reusable {
            Some((_, session)) => session,
            None => self
                .open(sidecar, std::slice::from_ref(&executable))
                .map_err(|error| error.on_host(sidecar, "reach its host"))?,
        });
        let result = work(&mut session)?;
        *cached = session.map(|session| (executable, session));
        Ok(result)
    }

    fn sidecar_request(&self, request: &SidecarCall, call: &Call) -> Result<Answer, HostError> {
        let (sidecar, what) = call.subject();
        self.with_sidecar(sidecar, |session| {
            let architecture = session.as_ref().and_then(Session::architecture).map(str::to_owned);
            let found = match (Session::request(session, call)?, session.as_mut(), &request.action)
            {
                (Some(Answer::Sidecar(found)), ..) => Ok(*found),
                // The agent refused the call.
                (Some(response), ..) => {
                    *session = None;
                    return Ok(response);
                }
                // There is no agent. If the sidecar's directory exists, its binary is missing.
                (None, Some(Session::Shell(shell)), Task::Look(_) | Task::Remove) => {
                    let inspected = shell.look(&request.paths.settings_directory());
                    inspected.and_then(|it| {
                        let installed_clusters = shell.installed_clusters()?;
                        let lacks_program = it.directory;
                        Ok(SidecarState { lacks_program, installed_clusters, ..Default::default() })
                    })
                }
                _ => Err(ConnectError::new("its binary is not installed", "deploy again")),
            };
            // Close this session now, unless another sidecar task follows immediately. OpenSSH may
            // multiplex newer sessions to this host over this session's connection. Closing the
            // session later would therefore break them.
            let has_next_task = matches!(
                request.action,
                Task::Prepare { .. } | Task::Install { reload: false, .. } | Task::Log(_)
            );
            if !has_next_task || found.is_err() {
                *session = None;
            }
            let found = found.map_err(|error| error.on_host(sidecar, what))?;
            Ok(Answer::Sidecar(SidecarState { architecture, ..found }.into()))
        })
    }

    /// Reacquires the host locks after reconnecting. They were released when the old connection
    /// closed, so this fails if another controller has taken one since.
    fn acquire_again(
        &self,
        session: &mut Option<Session>,
        service: Service<'_>,
        what: &str,
    ) -> Result<(), HostError> {
        let held: Vec<(NodePaths, LockOwner)> = self.holders().values().cloned().collect();
        for (paths, holder) in held {
            match Session::request(session, &Call::Acquire(paths.clone(), holder.clone()))? {
                Some(Answer::Held(Some(busy))) => {
                    *session = None;
                    let reason = format!("lost the lock on this host to {}", busy.who);
                    let audit = ctl_hint!("see what the other run did ({})", "audit");
                    let hint = ctl_hint!("{audit}, then continue: {}", "resume");
                    return Err(HostError::new(service, what, reason, hint));
                }
                Some(Answer::Held(None)) => self.record_lock(&paths, &holder, true),
                Some(response) => return Err(unexpected(&service.name(), what, &response)),
                None => {}
            }
        }
        Ok(())
    }

    fn holders(&self) -> MutexGuard<'_, BTreeMap<PathBuf, (NodePaths, LockOwner)>> {
        self.holders.lock().expect("the lock is not poisoned")
    }

    /// Records a lock so that it is reacquired after reconnecting. `was_held` is false if the lock
    /// could not actually be taken yet, because the host has no agent to write the lock file.
    fn record_lock(&self, paths: &NodePaths, holder: &LockOwner, was_held: bool) {
        // Clear `force`, so that reconnecting never takes the lock from another controller. Once
        // this run has held the lock, set `comes_again`. The host then refuses the lock if another
        // controller has held it in the meantime.
        let comes_again = holder.comes_again || was_held;
        let recorded = LockOwner { force: false, comes_again, ..holder.clone() };
        self.holders().insert(paths.directory.clone(), (paths.clone(), recorded));
    }

    fn acquire(&self, paths: &NodePaths, holder: &LockOwner) -> Result<Answer, HostError> {
        let before = self.holders().remove(&paths.directory);
        let comes_again =
            before.is_some_and(|(_, recorded)| recorded.run == holder.run && recorded.comes_again);
        let requester = LockOwner { comes_again, ..holder.clone() };
        let response = self.request(&Call::Acquire(paths.clone(), requester.clone()))?;
        // `Held(None)` means that the lock was acquired. `None` means that there is no agent yet,
        // which also counts as success.
        if matches!(response, None | Some(Answer::Held(None))) {
            self.record_lock(paths, &requester, response.is_some());
        }
        Ok(response.unwrap_or(Answer::Held(None)))
    }

    /// Renews the lock if the connection is open and idle. If the connection is busy with a call,
    /// the agent renews the lock itself. If it is closed, the lock has already been released.
    fn renew(&self, call: &Call) -> Result<Answer, HostError> {
        if let Ok(mut session) = self.session.try_lock() {
            Session::request(&mut session, call)?;
        }
        Ok(Answer::Done)
    }

    fn release(&self, paths: &NodePaths, call: &Call) -> Result<Answer, HostError> {
        self.holders().remove(&paths.directory);
        // Wait only briefly for the connection, because another call may be hanging. It is safe to
        // give up, because the lock is released anyway when the connection closes.
        let free = || Ok::<_, !>(self.session.try_lock().ok());
        if let Ok(Some(mut session)) = poll_until(RELEASE_TIMEOUT, RELEASE_POLL_INTERVAL, free) {
            Session::request(&mut session, call)?;
        }
        Ok(Answer::Done)
    }

    /// Builds the response to a call for a host that has no `paxos` binary, and therefore no agent.
    fn respond_without_agent(
        session: &mut Option<Session>,
        call: &Call,
    ) -> Result<Answer, HostError> {
        let (service, what) = call.subject();
        // The response for a host without a node. It is correct only if the data directory is
        // missing too, which is checked below.
        let no_node_response = match call {
            Call::Find { files, .. } => {
                let mut found = Self::inspect_by_shell(session, service)?;
                found.files = files.iter().map(|name| Self::read_by_shell(session, name)).collect();
                return Ok(Answer::Found(Box::new(found)));
            }
            Call::LogTail(..) => return Ok(Answer::Lines(Vec::new())),
            Call::Halt(..) => Answer::Halted(Halted::WasNotRunning),
            Call::Reload(_) => Answer::Signalled(None),
            Call::Remove(_) => Answer::Left(Vec::new()),
            _ => {
                let reason = "nothing is installed on the host";
                return Err(HostError::new(service, what, reason, "deploy again"));
            }
        };
        if Self::inspect_by_shell(session, service)?.directory {
            let reason = format!(
                "{} is missing, although {} exists",
                service.executable().display(),
                service.directory().display()
            );
            let hint = "deploy again to reinstall the binary, then retry this command";
            return Err(HostError::new(service, what, reason, hint));
        }
        Ok(no_node_response)
    }

    /// Reads a file of a host without an agent. Only the list of installed clusters exists there.
    fn read_by_shell(session: &mut Option<Session>, name: &str) -> Option<Vec<u8>> {
        match session {
            Some(Session::Shell(shell)) if name == names::INSTALLED_CLUSTERS => {
                Some(shell.installed_clusters().ok()?.join("\n").into())
            }
            _ => None,
        }
    }

    /// Inspects a host without an agent, through the shell.
    fn inspect_by_shell(
        session: &mut Option<Session>,
        service: Service<'_>,
    ) -> Result<HostState, HostError> {
        let Some(Session::Shell(bootstrap)) = session.as_mut() else {
            return Ok(HostState::default());
        };
        bootstrap.look(&service.directory()).map_err(|error| {
            *session = None;
            error.on_host(service, "inspect the host")
        })
    }

    /// Ensures that an agent is running on the host.
    ///
    /// If necessary, this uploads the binary to the path that a deployment would use, but installs
    /// nothing else. It does not replace a working binary in the node's data directory.
    fn ensure_agent(&self, paths: &NodePaths, source: &Path) -> Result<(), Unexamined> {
        let mut session = self.session();
        // Nodes of one host share its agent.
        if matches!(*session, Some(Session::Agent(_))) {
            return Ok(());
        }
        // `agents` lists the installed binaries to try before uploading `source`. It is empty for a
        // system-wide installation. There, each version has its own path, so the upload cannot
        // overwrite the binary in use.
        let agents = match paths.layout {
            Layout::Own | Layout::Image => vec![paths.executable()],
            Layout::System { .. } => Vec::new(),
        };
        let failed = |failed_at, what| {
            move |error: ConnectError| Unexamined { failed_at, error: error.on_host(paths, what) }
        };
        let connected = self.open(paths.into(), &agents);
        let connected = connected.map_err(failed(FailedAt::Reach, "log in"))?;
        let source = release::for_architecture(source, connected.architecture());
        if let Session::Shell(_) = session.insert(connected) {
            let installed =
                Session::install(&mut session, &self.target, paths.into(), &source, &self.watched);
            installed.map_err(failed(FailedAt::Program, "run the binary on the host"))?;
        }
        Ok(())
    }
}
