//! Executes the controller's calls on this machine.
//!
//! The controller uses this module directly for local nodes. On a remote host it is used by the
//! agent, a helper process that the controller starts over SSH.
//!
//! [`inspect`] inspects a node, [`install`] writes its files, and [`service`] starts and stops
//! it. They touch only the node's own files and processes. See
//! [`process`](crate::host::process) for how those processes are identified.

use super::logind::KilledAtLogout;
use super::ownership::{self, restore_owner};
use super::remains::{SURVEY, survey};
use super::{inspect, install, lifecycle, probe, service, test_listener, trial_login};
use crate::host::error::HostError;
use crate::host::interface::{FETCH, Host};
use crate::host::lock::{Busy, LockOwner, Locks};
use crate::host::protocol::{Answer, Call};
use crate::host::service::Service;
use crate::host::sidecar::actions;
use crate::host::watch::Watched;
use crate::host::{Layout, NodePaths, names, system};
use paxos_ssh_interface::files::is_out_of_space;
use std::error::Error;
use std::io;
use std::path::Path;

/// The host on which this process runs.
#[derive(Debug, Default)]
pub struct LocalHost {
    /// The host locks that this process holds to exclude other controllers.
    pub locks: Locks,
    /// Receives progress reports while an executable is copied.
    pub watched: Watched,
}

impl Host for LocalHost {
    fn call(&self, call: Call) -> Result<Answer, HostError> {
        Ok(match call {
            Call::Find { paths, executable, files } => {
                Answer::Found(Box::new(inspect::find(&paths, &files, executable.as_ref())?))
            }
            Call::LogTail(paths, lines) => {
                Answer::Lines(inspect::log_tail(Service::Node(&paths), lines)?)
            }
            Call::Status(paths) => Answer::Line(inspect::status(&paths)?),
            Call::Survey(paths) => Answer::Surveyed(Box::new(survey(&paths, SURVEY)?)),
            Call::EnsureNodeKey { paths, comment } => {
                Answer::Line(install::ensure_node_key(&paths, &comment)?)
            }
            Call::NextNodeKey { paths, comment } => {
                Answer::Line(install::next_node_key(&paths, &comment)?)
            }
            Call::SettleNodeKey(paths) => done(install::settle_node_key(&paths)?),
            Call::Receive { paths, name, mode, bytes } => {
                done(install::receive(&paths, &name, mode, &bytes)?)
            }
            Call::ReceivePart { paths, name, offset, bytes } => {
                done(install::receive_part(&paths, &name, offset, &bytes)?)
            }
            Call::Adopt { paths, executable } => done(install::adopt(&paths, &executable)?),
            Call::Start(paths) => {
                Answer::Pid(lifecycle::start(&paths).inspect(|_| install::keep_reserve(&paths))?)
            }
            Call::Halt(paths, how) => Answer::Halted(service::halt(Service::Node(&paths), how)?),
            Call::Reload(paths) => Answer::Signalled(lifecycle::reload(&paths)?),
            Call::Remove(paths) => {
                self.release(&paths);
                Answer::Left(lifecycle::remove(&paths)?)
            }
            Call::Acquire(paths, holder) => Answer::Held(self.acquire(&paths, &holder)?),
            Call::Renew(paths) => done(self.renew(&paths)?),
            Call::Release(paths) => {
                self.release(&paths);
                Answer::Done
            }
            Call::Probe(paths) => Answer::Probed(Box::new(probe::probe(&paths)?)),
            Call::Listen { paths, cluster, callers } => {
                Answer::Line(test_listener::listen(&paths, &cluster, &callers)?)
            }
            Call::Unlisten(paths) => {
                test_listener::stop_listening(&paths);
                Answer::Done
            }
            Call::Sidecar(call) => actions::execute(&call)
                .map_or_else(Answer::Refused, |it| Answer::Sidecar(it.into())),
            Call::Dial { paths, to } => Answer::Dialled(trial_login::dial_all(&paths, &to)?),
        })
    }

    fn fetch_executable(
        &self,
        paths: &NodePaths,
        running: Option<u32>,
        to: &Path,
    ) -> Result<(), HostError> {
        let mut sources = paths.program_sources(running).into_iter();
        let source = sources.find(|file| file.is_file()).unwrap_or_else(|| paths.executable());
        context(paths, FETCH, std::fs::copy(source, to)).map(drop)
    }

    fn upload(&self, service: Service<'_>, source: &Path) -> Result<(), HostError> {
        install::receive_executable(service, source, &self.watched)
    }

    fn missing_addresses(&self, paths: &NodePaths) -> Result<Vec<String>, HostError> {
        Ok(inspect::missing_addresses(paths))
    }
}

/// Returns the response for a call that has no return value.
fn done((): ()) -> Answer {
    Answer::Done
}

impl LocalHost {
    fn acquire(&self, paths: &NodePaths, holder: &LockOwner) -> Result<Option<Busy>, HostError> {
        let path = paths.path(names::LOCK);
        let made = match paths.layout {
            Layout::Own | Layout::Image => install::private_directory(&paths.directory),
            Layout::System { .. } => system::make_public(Path::new(system::SETTINGS)),
        };
        let taken = made.and_then(|()| self.locks.acquire(&path, holder));
        context(paths, format!("take the lock {}", path.display()), taken)
    }

    /// Renews the lock on a node's host.
    ///
    /// # Errors
    /// Fails if another controller has taken over the lock.
    pub(crate) fn renew(&self, paths: &NodePaths) -> Result<(), HostError> {
        let path = paths.path(names::LOCK);
        let renewed = self.locks.renew(&path);
        if context(paths, format!("renew the lock {}", path.display()), renewed)? {
            return Ok(());
        }
        let reason = "another controller took over the host's lock, either by force or because \
            the lock expired";
        let hint = ctl_hint!(
            "check what the other controller is doing with `{}`, then try again",
            "status"
        );
        Err(HostError::new(paths, "continue", reason, hint))
    }

    fn release(&self, paths: &NodePaths) {
        self.locks.release(&paths.path(names::LOCK));
        if paths.layout == Layout::Own {
            restore_owner(&paths.directory, &names::ALL);
        }
    }
}

/// Converts the error of a local file or process operation into a `HostError` with a hint for the
/// operator. `what` describes the operation.
pub(crate) fn context<'a, T, E: Error + 'static>(
    service: impl Into<Service<'a>>,
    what: impl Into<String>,
    result: Result<T, E>,
) -> Result<T, HostError> {
    let service = service.into();
    result.map_err(|error| {
        let first: &dyn Error = &error;
        let causes = std::iter::successors(Some(first), |error| (*error).source());
        let causes: Vec<&io::Error> = causes.filter_map(|cause| cause.downcast_ref()).collect();
        let is_denied = causes.iter().any(|cause| cause.kind() == io::ErrorKind::PermissionDenied);
        let is_disk_full = causes.iter().any(|cause| is_out_of_space(cause));
        let specific = if is_denied {
            ownership::hint(service)
        } else {
            causes.into_iter().find_map(KilledAtLogout::hint_for)
        };
        let hint = specific.unwrap_or_else(|| match service {
            Service::Node(_) => {
                "check the directories' ownership and the free disk space, then try again".into()
            }
            Service::Sidecar(paths) => paths.correction_hint(),
        });
        HostError { is_disk_full, ..HostError::new(service, what, error.to_string(), hint) }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::executable::CHUNK_BYTES;
    use crate::host::found::FileState;
    use crate::host::{HostState, Wanted};
    use std::fs;
    use std::os::unix::fs::PermissionsExt;
    use std::time::Duration;

    fn host() -> Box<dyn Host> {
        Box::new(LocalHost::default())
    }

    fn node() -> (tempfile::TempDir, NodePaths) {
        let folder = tempfile::tempdir().unwrap();
        let paths = NodePaths::in_test(&folder.path().join("a/b/n1"));
        (folder, NodePaths { listen: vec!["127.0.0.1:1".to_owned()], ..paths })
    }

    #[test]
    fn received_files_are_private_and_can_be_read_back() {
        let (folder, paths) = node();
        let source = folder.path().join("program");
        fs::write(&source, vec![7; CHUNK_BYTES + 3]).unwrap();
        let files = ["config.yaml".to_owned(), "keys/bundle".to_owned()];
        let wanted = Wanted { executable: Some(&source), files: &files };
        assert_eq!(
            host().find(&paths, &wanted).unwrap(),
            HostState { files: vec![None, None], ..HostState::default() }
        );
        host().receive(&paths, "keys/bundle", 0o600, b"x").unwrap();
        host().receive_executable(&paths, &source).unwrap();
        let public = host().ensure_node_key(&paths, "n1").unwrap();
        assert_eq!(host().ensure_node_key(&paths, "n1").unwrap(), public);
        let found = host().find(&paths, &wanted).unwrap();
        assert!(found.directory && !found.log && !found.genesis);
        assert_eq!(found.executable, FileState::Same);
        assert_eq!(found.files, [None, Some(b"x".to_vec())]);
        assert_eq!(found.node_key.as_deref().map(str::trim), Some(public.trim()));
        let mode =
            |name: &str| fs::metadata(paths.path(name)).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(""), mode("keys"), mode("paxos")), (0o700, 0o700, 0o755));
        assert_eq!((mode("keys/bundle"), mode("keys/node_key")), (0o600, 0o600));
        fs::remove_file(paths.path("keys/node_key")).unwrap();
        let lost = host().find(&paths, &wanted).unwrap();
        assert_eq!(lost.node_key, None, "the private key is missing");
        assert_ne!(host().ensure_node_key(&paths, "n1").unwrap(), public);
        let other = folder.path().join("other");
        fs::write(&other, vec![8; CHUNK_BYTES + 3]).unwrap();
        let wanted = Wanted { executable: Some(&other), files: &[] };
        assert_eq!(host().find(&paths, &wanted).unwrap().executable, FileState::Differs);
    }

    #[test]
    fn only_files_of_the_node_are_removed() {
        let (_folder, paths) = node();
        host().receive(&paths, "keys/bundle", 0o600, b"x").unwrap();
        host().receive(&paths, "config.yaml", 0o600, b"x").unwrap();
        fs::create_dir(paths.path("log")).unwrap();
        fs::write(paths.path("log/1"), b"x").unwrap();
        fs::write(paths.path(".paxos.new"), b"x").unwrap();
        fs::write(paths.path("thesis.tex"), b"x").unwrap();
        assert_eq!(host().remove(&paths).unwrap(), [paths.path("thesis.tex")]);
        assert_eq!(fs::read_dir(&paths.directory).unwrap().count(), 1);
        fs::remove_file(paths.path("thesis.tex")).unwrap();
        assert!(host().remove(&paths).unwrap().is_empty());
        assert!(!paths.directory.exists());
        assert!(host().remove(&paths).unwrap().is_empty(), "removal is idempotent");
    }

    /// Runs `act` and returns its result. Panics if `act` hangs.
    fn with_timeout<T: Send + 'static>(act: impl FnOnce() -> T + Send + 'static) -> T {
        let (sender, outcome) = std::sync::mpsc::sync_channel(1);
        std::thread::spawn(move || sender.send(act()));
        outcome.recv_timeout(Duration::from_secs(10)).expect("the operation timed out")
    }

    /// Runs the host operations that need no node process, and returns the name and result of each.
    fn run_operations(paths: &NodePaths) -> Vec<(&'static str, Result<String, HostError>)> {
        let host = host();
        let files = ["keys/bundle".to_owned()];
        let wanted = Wanted { executable: None, files: &files };
        let lines = host.log_tail(paths, 9);
        let key = host.ensure_node_key(paths, "n1");
        // The tests must not spawn a real node. Call `start` only if the test has replaced the log
        // file with a FIFO or a symlink, because `start` then fails before it spawns a process.
        let log = fs::symlink_metadata(paths.path(names::OUTPUT));
        let start = if log.is_ok_and(|log| !log.is_file()) {
            host.start(paths).map(|pid| pid.to_string())
        } else {
            Ok(String::new())
        };
        vec![
            ("look", host.find(paths, &wanted).map(|found| format!("{found:?}"))),
            ("logs", lines.map(|lines| lines.concat())),
            ("key", key),
            ("next key", host.next_node_key(paths, "n1")),
            ("settle", host.settle_node_key(paths).map(|()| String::new())),
            ("dial", Ok(format!("{:?}", host.dial(paths, &[])))),
            ("start", start),
        ]
    }

    const PLANTED: [&str; 7] = [
        "paxos.pid",
        "paxos.log",
        "keys/bundle",
        "keys/node_key",
        "keys/node_key.pub",
        "keys/node_key.new.pub",
        "keys/host-cert.pub",
    ];

    #[test]
    fn a_fifo_in_a_nodes_directory_does_not_block() {
        for name in PLANTED {
            let (_folder, paths) = node();
            fs::create_dir_all(paths.path("keys")).unwrap();
            let mode = rustix::fs::Mode::RUSR | rustix::fs::Mode::WUSR;
            let fifo = rustix::fs::FileType::Fifo;
            rustix::fs::mknodat(rustix::fs::CWD, paths.path(name), fifo, mode, 0).unwrap();
            with_timeout(move || run_operations(&paths));
        }
    }

    #[test]
    fn a_link_in_a_nodes_directory_is_not_followed() {
        for name in PLANTED {
            let (folder, paths) = node();
            fs::create_dir_all(paths.path("keys")).unwrap();
            let secret = folder.path().join("secret");
            fs::write(&secret, "root:x:0:0\n").unwrap();
            fs::set_permissions(&secret, fs::Permissions::from_mode(0o640)).unwrap();
            std::os::unix::fs::symlink(&secret, paths.path(name)).unwrap();
            for (what, outcome) in run_operations(&paths) {
                let text = outcome.unwrap_or_else(|error| error.to_string());
                // The secret could appear as text or as the `Debug` output of its bytes.
                for form in ["root:x", "114, 111, 111, 116"] {
                    assert!(!text.contains(form), "{what} reads {name}: {text}");
                }
            }
            assert_eq!(fs::read_to_string(&secret).unwrap(), "root:x:0:0\n", "{name}");
            let mode = fs::metadata(&secret).unwrap().permissions().mode() & 0o777;
            assert_eq!(mode, 0o640, "{name}");
        }
    }

    #[test]
    fn a_directory_of_keys_that_is_a_link_is_refused() {
        let (folder, paths) = node();
        let elsewhere = folder.path().join("elsewhere");
        fs::create_dir_all(&elsewhere).unwrap();
        fs::create_dir_all(&paths.directory).unwrap();
        std::os::unix::fs::symlink(&elsewhere, paths.path("keys")).unwrap();
        let host = host();
        let received = host.receive(&paths, "keys/bundle", 0o600, b"x");
        let error = received.unwrap_err().to_string();
        assert!(error.contains("is a link"), "{error}");
        run_operations(&paths);
        assert_eq!(fs::read_dir(&elsewhere).unwrap().count(), 0);
    }
}
