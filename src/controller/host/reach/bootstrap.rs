//! The POSIX shell script that the controller runs first on an SSH host, and the client for that
//! script.
//!
//! The script describes the machine, uploads or downloads the `paxos` binary, and finally executes
//! the binary as the agent (the controller's helper process on the host). It must work before
//! anything is installed, so it uses only standard tools such as `sh`, `uname`, `id`, `test`, `ls`,
//! `stat`, `head`, `tee`, `cut`, `sha256sum`, `mkdir`, `chmod` and `mv`.
//!
//! A partial upload must never be installed, and the shell must never interpret uploaded bytes as
//! commands. An upload goes to a temporary file, is verified against its checksum, and is then
//! renamed into place. The upload is skipped if the host already has an identical file.

use super::connect_error::{ConnectError, SshExit};
use super::login::Login;
use super::remote_process::RemoteProcess;
use crate::host::error::NEEDS_ROOT;
use crate::host::executable::{ELF_HEADER_BYTES, arch_mismatch, sha256};
use crate::host::protocol::Digest;
use crate::host::{HostState, mount, release};
use std::fs::File;
use std::io::{self, ErrorKind, Read, Seek};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The timeout for logging in and receiving the host's description. It allows for network latency,
/// a bastion and a slow `sudo`.
const GREETING_TIMEOUT: Duration = Duration::from_secs(30);

/// The timeout for a one-line response from the script.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// The timeout for transferring an executable. It allows for 50 MB at 100 kB/s.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(600);

/// The size limit for a downloaded executable. Even a binary with all its symbols is much smaller.
const FETCHED_BYTES_MAX: usize = 1 << 30;

/// The chunk size for uploading an executable.
const CHUNK_BYTES: usize = 256 << 10;

/// The line that marks the start of the script's output. Anything before it comes from the login
/// shell.
const GREETING: &str = "paxos-landing 1";

/// The bootstrap script. `$1` selects whether to use `sudo`, `$2` is the umask, and the remaining
/// arguments are candidate paths of the agent's executable.
///
/// The user's login shell, which may be any shell, passes the script to `/bin/sh` as one
/// single-quoted argument. That argument must not contain:
///
/// * single quotes;
/// * exclamation marks, which some shells expand;
/// * newlines, which end an argument in csh. [`script`] therefore joins the lines.
///
/// After its greeting, the script executes these commands:
///
/// * `look` reports whether a data directory and its write-ahead log exist.
/// * `clusters` lists the system-wide installations.
/// * `put` uploads an executable, and `get` downloads one.
/// * `run` replaces the script with the agent.
///
/// The script prints a newline before `GREETING`, because the login shell may have printed an
/// unterminated line.
///
/// Commands and uploads both arrive on standard input. The script exits after a failed upload,
/// because it would otherwise read the rest of the upload as commands.
///
/// With `log_input` in sudoers, `sudo` reads its standard input even if the program that it runs
/// does not, and leaves it non-blocking. So only the agent, which replaces the script, may share
/// the script's input. The shell function `run`, which is unrelated to the `run` command above,
/// starts the other programs with an empty input.
const SCRIPT: &str = r#"
become=$1; umask "$2"; shift 2;
say() { printf "%s\n" "$*"; };
flat() { printf "%s" "$1" | tr "\r\n" "  "; };
home() { case $path in "~/"*) path="$HOME/${path#"~/"}" ;; esac; };
run() { $sudo "$@" </dev/null; };
sudo=; fault=;
if [ "$become" = yes ] && [ "$(id -u)" -ne 0 ]; then
  sudo="sudo -n";
  if fault=$(run true 2>&1); then fault=; else fault="${fault:-sudo failed}"; fi;
fi;
say ""; say "paxos-landing 1";
say "$(uname -s)"; say "$(uname -m)"; say "$(id -un)";
say "$(flat "$fault")";
found=;
for path in "$@"; do
  home;
  if [ -z "$found" ] && run test -x "$path"; then found=$path; fi;
done;
say "$found";
while read -r word size sum path; do
  home;
  case $word in
  look)
    directory=no; log=no; up=$path/log;
    if run test -d "$path"; then directory=yes; fi;
    if [ -n "$(run ls -A "$path/log" 2>/dev/null)" ]; then log=yes; fi;
    until [ -z "$up" ] || run test -d "$up"; do up=${up%/*}; done;
    kind=$(run stat -f -c %T "${up:-/}" 2>/dev/null);
    if run test -x "${up:-/}"; then say "$directory $log $kind"; else say "closed $up"; fi ;;
  clusters)
    say "$(flat "$(ls -d /etc/paxos/*.started /etc/paxos-sidecar/*/ 2>/dev/null)")" ;;
  put)
    if [ "$(run sha256sum "$path" 2>/dev/null | cut -c1-64)" = "$sum" ]; then
      say have;
    else
      say send;
      new="${path%/*}/.${path##*/}.new"; why=failed;
      if run mkdir -p "${path%/*}" &&
        head -c "$size" | $sudo tee "$new" >/dev/null &&
        [ "$(run sha256sum "$new" | cut -c1-64)" = "$sum" ] &&
        run chmod 755 "$new" && why=noexec &&
        run test -x "$new" && why=failed && run mv "$new" "$path";
      then say ok;
      else run rm -f "$new" 2>/dev/null; say $why; exit 1;
      fi;
    fi ;;
  get)
    say "$(run sha256sum "$path" | cut -c1-64)"; exec $sudo head -c "$size" "$path" </dev/null ;;
  run) exec $sudo "$path" "$size" ;;
  *) exit 0 ;;
  esac;
done
"#;

/// Returns the script joined into one line.
fn script() -> String {
    SCRIPT.lines().map(str::trim).filter(|line| !line.is_empty()).collect::<Vec<_>>().join(" ")
}

/// Returns a command line that runs the script under any login shell.
fn command_line(becomes_root: bool, private: bool, candidates: &[PathBuf]) -> String {
    let become_root = if becomes_root { "yes" } else { "no" };
    let umask = if private { "077" } else { "022" };
    let mut command = format!("/bin/sh -c '{}' paxos-ctl {become_root} {umask}", script());
    for path in candidates {
        command.push(' ');
        command.push_str(&shell_words::quote(&path.to_string_lossy()));
    }
    command
}

/// The description of a host that the script reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Machine {
    /// The operating system, such as `Linux`.
    pub system: String,
    /// The CPU architecture, such as `x86_64` or `aarch64`.
    pub architecture: String,
    /// The account that logged in.
    pub user: String,
}

pub(crate) enum LoginError {
    /// The sshd had too many logins in progress. A retry may succeed.
    Throttled(ConnectError),
    Failed(ConnectError),
}

impl From<ConnectError> for LoginError {
    fn from(error: ConnectError) -> LoginError {
        LoginError::Failed(error)
    }
}

impl From<LoginError> for ConnectError {
    fn from(
        (LoginError::Throttled(error) | LoginError::Failed(error)): LoginError,
    ) -> ConnectError {
        error
    }
}

/// A connection to a host on which the bootstrap script is waiting for a command.
pub struct Bootstrap {
    ssh: RemoteProcess,
    /// The host's description of itself.
    pub machine: Machine,
    /// The first candidate executable that exists on the host.
    pub found: Option<PathBuf>,
}

impl Bootstrap {
    /// Logs in, starts the script and reads the host's description.
    ///
    /// `candidates` lists the possible paths of the agent's executable, in order of preference. If
    /// `private` is true, the script runs with umask 077.
    ///
    /// # Errors
    /// Fails if the host is unreachable, rejects the login, or cannot run nodes.
    pub(crate) fn log_in(
        login: &Login,
        private: bool,
        candidates: &[PathBuf],
    ) -> Result<Bootstrap, LoginError> {
        let command = command_line(login.becomes_root, private, candidates);
        let (mut ssh, deadline) = RemoteProcess::over_ssh(login, &command, GREETING_TIMEOUT)?;
        // The last line that the login shell printed, for use in an error message.
        let mut last_shell_line = String::new();
        let mut greet = || -> io::Result<(Machine, String, String)> {
            let mut line = || ssh.output.read_line(deadline);
            // Skip anything that the login shell printed before the script started.
            loop {
                match line()? {
                    line if line == GREETING => break,
                    line if line.trim().is_empty() => {}
                    line => last_shell_line = line,
                }
            }
            let system = line()?;
            let architecture = line()?;
            let user = line()?;
            let machine = Machine { system, architecture, user };
            Ok((machine, line()?, line()?))
        };
        let greeted = greet();
        // `found` is the first candidate that exists. Both it and `sudo_error` may be empty.
        let (machine, sudo_error, found) = greeted.map_err(|error| {
            let explained = ssh.explain(&error);
            match ssh.exit_reason() {
                SshExit::Throttled => LoginError::Throttled(explained),
                SshExit::Silent
                    if !last_shell_line.is_empty() && error.kind() != ErrorKind::TimedOut =>
                {
                    ConnectError::of_login_shell(&last_shell_line).into()
                }
                _ => explained.into(),
            }
        })?;
        ssh.responded = true;

        let user = &machine.user;
        if !sudo_error.is_empty() {
            let reason = format!("{user} cannot become root: {}", sudo_error.trim());
            let hint = format!(
                "let {user} use sudo without a password on that host, or log in as a user who can"
            );
            return Err(ConnectError::new(reason, hint).into());
        }
        if machine.system != "Linux" {
            let reason = format!("the host runs {}, but nodes require Linux", machine.system);
            return Err(ConnectError::new(reason, "remove the host from the inventory").into());
        }
        let found = (!found.is_empty()).then(|| PathBuf::from(found));
        Ok(Bootstrap { ssh, machine, found })
    }

    /// Sends a command to the script, and returns its one-line response. A command has the form
    /// `WORD SIZE CHECKSUM PATH`, with `-` for an unused field.
    fn request(&mut self, command: &str) -> Result<String, ConnectError> {
        let sent = self.ssh.send(format!("{command}\n").as_bytes());
        let response =
            sent.and_then(|()| self.ssh.output.read_line(Instant::now() + RESPONSE_TIMEOUT));
        response.map_err(|error| self.ssh.explain(&error))
    }

    /// Returns whether `directory` exists, whether it contains a write-ahead log, and whether a new
    /// log would be in memory.
    ///
    /// # Errors
    /// Fails if the connection is lost or the directory is inaccessible.
    pub fn look(&mut self, directory: &Path) -> Result<HostState, ConnectError> {
        let response = self.request(&format!("look - - {}", directory.display()))?;
        // The usual response is `HAS_DIRECTORY HAS_LOG FILE_SYSTEM`, such as `yes no tmpfs`.
        let (directory, log) = response.split_once(' ').unwrap_or_default();
        // In the response `closed PATH`, the second word is the directory that denies access.
        if directory == "closed" {
            let user = &self.machine.user;
            return Err(ConnectError::new(
                format!("{user} has no permission to enter {log}, so its contents are unknown"),
                format!(
                    "set ansible_become: true, or log in as the owner of {log}; a new node can \
                     also use a paxos_data_dir that {user} owns"
                ),
            ));
        }
        let (log, file_system) = log.split_once(' ').unwrap_or((log, ""));
        Ok(HostState {
            directory: directory == "yes",
            log: log == "yes",
            would_log_in_memory: log != "yes" && mount::is_in_memory(file_system),
            ..HostState::default()
        })
    }

    /// Returns the clusters of which root has installed a node or a sidecar on the host.
    pub(super) fn installed_clusters(&mut self) -> Result<Vec<String>, ConnectError> {
        let paths = self.request("clusters - - -")?;
        let names =
            paths.split_whitespace().filter_map(|path| Path::new(path).file_name()?.to_str());
        Ok(names.map(|name| name.strip_suffix(".started").unwrap_or(name).to_owned()).collect())
    }

    /// Uploads the executable `source` to `path`, unless an identical file is already there.
    /// Reports progress by calling `sent` with the bytes sent so far and the total size.
    ///
    /// # Errors
    /// Fails if the file cannot be read locally or cannot be installed on the host.
    pub fn put(
        &mut self,
        source: &Path,
        digest: &Digest,
        path: &Path,
        sent: impl Fn(u64, u64),
    ) -> Result<(), ConnectError> {
        let read_error = |error: io::Error| unreadable(source, &error);
        let mut file = File::open(source).map_err(read_error)?;
        let size = file.metadata().map_err(read_error)?.len();
        let mut header = [0; ELF_HEADER_BYTES];
        file.read_exact(&mut header).and_then(|()| file.rewind()).map_err(read_error)?;
        let architecture = &self.machine.architecture;
        if let Some(mismatch) = arch_mismatch(&header, architecture) {
            let reason = format!("{} {mismatch}", source.display());
            let hint = format!(
                "put {} from the same release in the same directory, or set paxos_binary for this \
                 host",
                release::file_name(architecture)
            );
            return Err(ConnectError::new(reason, hint));
        }

        let command = format!("put {size} {} {}", hex::encode(digest), path.display());
        if self.request(&command)? == "have" {
            return Ok(());
        }

        let deadline = Instant::now() + TRANSFER_TIMEOUT;
        let _watchdog = self.ssh.kill_after(TRANSFER_TIMEOUT);
        let mut buffer = vec![0; CHUNK_BYTES];
        let mut left = size;
        while left > 0 {
            let chunk = CHUNK_BYTES.min(usize::try_from(left).unwrap_or(CHUNK_BYTES));
            file.read_exact(&mut buffer[..chunk]).map_err(read_error)?;
            if self.ssh.send(&buffer[..chunk]).is_err() {
                // The host has stopped reading. Its response, which is read below, gives the
                // reason.
                break;
            }
            left -= chunk as u64;
            sent(size - left, size);
        }

        let response = self.ssh.output.read_line(deadline);
        match response.map_err(|error| self.ssh.explain(&error))?.as_str() {
            "ok" => Ok(()),
            "noexec" => Err(ConnectError::new(
                format!(
                    "cannot run binaries in {}: its file system is mounted noexec",
                    path.parent().unwrap_or(path).display()
                ),
                "mount it without noexec; or, when installing without root, set paxos_data_dir to \
                 a directory on another file system",
            )),
            _failed => {
                let why = self.ssh.last_error_line();
                let hint = match why.contains("Permission denied") {
                    true => NEEDS_ROOT,
                    false => {
                        "check that the host has free disk space, and is not mounted read-only"
                    }
                };
                Err(ConnectError::new(format!("cannot write {}: {why}", path.display()), hint))
            }
        }
    }

    /// Downloads the executable `self.found` to the local file `to`. The script then exits.
    pub(super) fn download(mut self, to: &Path) -> Result<(), ConnectError> {
        let failed = |reason: String| ConnectError::new(reason, "try again");
        let path = self.found.take().ok_or_else(|| failed("no binary is installed".to_owned()))?;
        let sum = self.request(&format!("get {FETCHED_BYTES_MAX} - {}", path.display()))?;
        let _watchdog = self.ssh.kill_after(TRANSFER_TIMEOUT);
        let write_error = |error| failed(format!("cannot write {}: {error}", to.display()));
        let mut file = File::create(to).map_err(write_error)?;
        let deadline = Instant::now() + TRANSFER_TIMEOUT;
        let copied = self.ssh.output.copy_to(&mut file, FETCHED_BYTES_MAX, deadline);
        copied.map_err(|error| {
            failed(format!("the transfer of {} failed: {error}", path.display()))
        })?;
        if hex::encode(sha256(to).map_err(write_error)?) != sum {
            let text = self.ssh.last_error_line();
            return Err(failed(format!(
                "the copy of {} is incomplete or corrupt: {text}",
                path.display()
            )));
        }
        Ok(())
    }

    /// Replaces the script's process with the agent, by running `executable` with the hidden
    /// subcommand `subcommand`.
    pub(super) fn become_agent(
        mut self,
        executable: &Path,
        subcommand: &str,
    ) -> Result<RemoteProcess, ConnectError> {
        // The command `run` carries the subcommand in the field for the size.
        let command = format!("run {subcommand} - {}\n", executable.display());
        self.ssh.architecture = Some(self.machine.architecture);
        match self.ssh.send(command.as_bytes()) {
            Ok(()) => Ok(self.ssh),
            Err(error) => Err(self.ssh.explain(&error)),
        }
    }
}

/// Returns the error for an executable that cannot be read on this machine.
pub(super) fn unreadable(source: &Path, error: &io::Error) -> ConnectError {
    let reason = format!("cannot read {}: {error}", source.display());
    ConnectError::new(reason, "set paxos_binary to the path of the binary")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Stdio;

    #[test]
    fn the_script_has_no_character_that_login_shells_interpret() {
        let script = script();
        assert!(!script.contains(['\'', '!']), "single quotes enclose it, and csh expands !");
        assert!(!script.contains('\n'), "csh ends a word at the end of its line");
        assert!(!script.contains(r"\\"), "fish collapses double backslashes");
        let greeting = format!("say \"{GREETING}\"");
        assert!(SCRIPT.contains(&greeting));
    }

    /// Skips any shell that is not installed, except `sh`.
    #[test]
    fn every_login_shell_hands_the_script_on() {
        let path = PathBuf::from("/bin/sh");
        let command = command_line(false, true, &[PathBuf::from("/no such/paxos"), path]);
        for shell in ["sh", "bash", "tcsh", "fish", "zsh", "ksh"] {
            let mut login = std::process::Command::new(shell);
            let output = match login.args(["-c", &command]).stdin(Stdio::null()).output() {
                Err(error) if error.kind() == ErrorKind::NotFound && shell != "sh" => continue,
                output => output.unwrap(),
            };
            let text = String::from_utf8_lossy(&output.stdout).into_owned();
            let lines: Vec<&str> = text.lines().collect();
            assert_eq!(
                lines.first().zip(lines.get(1)),
                Some((&"", &GREETING)),
                "{shell}: {output:?}"
            );
            assert_eq!(lines.last(), Some(&"/bin/sh"), "{shell}: {text}");
        }
    }
}
