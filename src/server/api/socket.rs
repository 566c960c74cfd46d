//! A listening Unix socket with access control.

use super::http::Listener;
use paxos_ssh_interface::advice::Advise;
use paxos_ssh_interface::log::warn;
use paxos_ssh_interface::wire::local::SocketPath;
use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use thiserror::Error;
use tokio::net::{UnixListener, UnixStream};

/// Who may connect to a socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Access {
    /// Only root and the user that runs this process. This is enforced even if the file's mode is
    /// changed.
    #[default]
    Owner,
    /// The owner and the members of the socket file's group.
    Group,
    /// Every user who can reach the file.
    Everyone,
    /// Like `Group` if the socket's directory is setgid, and otherwise like `Owner`. In a setgid
    /// directory, the socket gets a group that was chosen deliberately. Elsewhere it gets the
    /// process's primary group, which may include every user of the host.
    Auto,
}

/// An error from creating a socket.
#[derive(Debug, Error)]
#[error("cannot open the local socket {path} ({doing}): {source}; {}", self.hint())]
pub struct SocketError {
    path: PathBuf,
    doing: &'static str,
    source: io::Error,
}

impl Advise for SocketError {
    fn hint(&self) -> String {
        "check the directory's owner, and that no other process uses it".into()
    }
}

/// A bound socket. Dropping it removes the file, so that clients get an error instead of waiting on
/// a socket that no process serves.
#[derive(Debug)]
pub struct Socket {
    listener: UnixListener,
    path: PathBuf,
    access: Access,
}

impl Socket {
    /// Binds the socket, replacing any existing file at `path`. The caller must ensure that no
    /// running process is listening there.
    ///
    /// # Errors
    /// If the socket cannot be created in the directory.
    pub fn bind(path: &Path, access: Access) -> Result<Socket, SocketError> {
        let access = access.resolved_for(path);
        // A new socket file gets its mode from the umask, which may allow too much. Bind under a
        // temporary name, set the mode, and only then rename the file to `path`.
        let mut fresh = path.as_os_str().to_owned();
        fresh.push(".new");
        let fresh = PathBuf::from(fresh);
        let failed = |doing| {
            let path = path.to_owned();
            move |source| SocketError { path, doing, source }
        };
        match std::fs::remove_file(&fresh) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(failed("removing a stale socket")(error));
            }
            _ => {}
        }
        let address = SocketPath::new(&fresh).map_err(failed("opening its directory"))?;
        let listener = UnixListener::bind(address.path()).map_err(failed("binding"))?;
        std::fs::set_permissions(&fresh, Permissions::from_mode(access.mode()))
            .map_err(failed("setting its mode"))?;
        std::fs::rename(&fresh, path).map_err(failed("moving it into place"))?;
        Ok(Socket { listener, path: path.to_owned(), access })
    }

    /// Returns whether the connected process may use the socket.
    fn admits(&self, stream: &UnixStream) -> bool {
        if self.access != Access::Owner {
            return true;
        }
        let user = stream.peer_cred().map(|peer| peer.uid());
        let is_allowed = user.as_ref().is_ok_and(|user| is_owner(*user));
        if !is_allowed {
            warn!(
                user = user.ok(),
                "refused a local client that is neither root nor the socket's owner"
            );
        }
        is_allowed
    }
}

impl Listener for Socket {
    type Stream = UnixStream;

    async fn accept(&self) -> io::Result<UnixStream> {
        loop {
            let (stream, _) = self.listener.accept().await?;
            if self.admits(&stream) {
                return Ok(stream);
            }
        }
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        let _already_gone = std::fs::remove_file(&self.path);
    }
}

impl Access {
    /// Replaces `Auto` with what it means for a socket at `path`.
    fn resolved_for(self, path: &Path) -> Access {
        const SETGID: u32 = 0o2000;
        if self != Access::Auto {
            return self;
        }
        let directory = std::fs::metadata(path.with_file_name("."));
        let is_setgid = directory.is_ok_and(|it| it.permissions().mode() & SETGID != 0);
        if is_setgid { Access::Group } else { Access::Owner }
    }

    fn mode(self) -> u32 {
        match self {
            Access::Owner | Access::Auto => 0o600,
            Access::Group => 0o660,
            Access::Everyone => 0o666,
        }
    }
}

/// Returns whether the UID is that of root or of this process.
pub(super) fn is_owner(user: u32) -> bool {
    user == 0 || user == rustix::process::geteuid().as_raw()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_root_and_the_owner_are_welcome() {
        let me = rustix::process::geteuid().as_raw();
        assert!(is_owner(0) && is_owner(me));
        assert!(!is_owner(me + 1));
    }

    #[tokio::test]
    async fn the_mode_of_the_file_says_who_may_connect() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("paxos.sock");
        for (access, mode) in
            [(Access::Owner, 0o600), (Access::Group, 0o660), (Access::Everyone, 0o666)]
        {
            let socket = Socket::bind(&path, access).unwrap();
            let found = std::fs::metadata(&path).unwrap().permissions().mode();
            assert_eq!(found & 0o777, mode, "{access:?}");
            drop(socket);
            assert!(!path.exists(), "the file outlives its socket");
        }
    }
}
