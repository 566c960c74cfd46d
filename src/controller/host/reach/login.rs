//! Builds the `ssh` command lines for logging in to a host's sshd.
//!
//! Some options are mandatory. For example, host keys must always be checked, although many Ansible
//! inventories disable that check. OpenSSH uses the first value given for an option, so the
//! mandatory options come first on the command line. All other options come from the operator's own
//! configuration.

use super::child::{ChildGuard, ignoring_sigint};
use paxos_ssh_interface::files::environment;
use paxos_ssh_interface::transport::client::config_text::{escape_tokens, matches_patterns};
use paxos_ssh_interface::transport::client::unused_login::LoginAttempt;
use rand::RngExt;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::ffi::OsString;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::{Arc, LazyLock, Mutex, OnceLock, mpsc};
use std::time::Duration;

/// The name of the `ssh` binary, which is looked up in `PATH`.
pub const SSH: &str = "ssh";

/// The mandatory options for every login.
const MANDATORY_OPTIONS: [&str; 10] = [
    // Connect only to known hosts, and never prompt.
    "StrictHostKeyChecking=yes",
    "BatchMode=yes",
    // Detect a dead connection after 15 s.
    "ServerAliveInterval=5",
    "ServerAliveCountMax=3",
    // Do not expose the operator's agent, display or ports to the host.
    "ForwardAgent=no",
    "ForwardX11=no",
    "ClearAllForwardings=yes",
    "PermitLocalCommand=no",
    // The connection must close when this process exits, and must run only the command that we
    // pass.
    "ControlPersist=no",
    "RemoteCommand=none",
];

/// The default connection timeout. It is placed after the inventory's options, so that the
/// inventory can raise it for a slow link or a busy bastion.
const CONNECT_TIMEOUT: &str = "ConnectTimeout=5";

/// The timeout for testing whether a host's sshd allows port forwarding, including the login. The
/// test forwards a connection to the node's port and waits for it to close. Without a timeout, the
/// test would hang if the node's process is suspended.
const FORWARDING_TEST_TIMEOUT: Duration = Duration::from_secs(5);

/// How to reach a host's own sshd.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Login {
    /// The host name, the IP address, or an alias from the operator's `~/.ssh/config`.
    pub host: String,
    /// The port of the sshd, if the inventory sets it.
    pub port: Option<u16>,
    /// The login user, if the inventory sets it.
    pub user: Option<String>,
    /// The path of the private key, if the inventory sets it.
    pub key: Option<PathBuf>,
    /// Additional `ssh` arguments from the inventory.
    pub arguments: Vec<String>,
    /// Whether to become root on the host with passwordless `sudo`.
    pub becomes_root: bool,
}

impl Login {
    /// Returns the `ssh` arguments, up to and including the host name.
    pub fn words(&self) -> Vec<OsString> {
        self.words_with(&[])
    }

    /// Like [`Login::words`], but enables connection sharing (`ControlMaster`). Without sharing,
    /// the many parallel logins could overload a bastion: by default, sshd starts to drop
    /// connections when ten logins are in progress.
    pub fn words_of_master(&self) -> Vec<OsString> {
        match control_path() {
            Some(path) => self.words_with(&["-o", "ControlMaster=auto", "-o", &path]),
            None => self.words(),
        }
    }

    /// Like [`Login::words`], but inserts the arguments `ours` after the mandatory options.
    pub fn words_with(&self, ours: &[&str]) -> Vec<OsString> {
        let always = MANDATORY_OPTIONS.into_iter().flat_map(|option| ["-o", option]);
        let mut args: Vec<OsString> = always.map(OsString::from).collect();
        args.extend(ours.iter().map(OsString::from));
        args.extend(self.arguments.iter().map(OsString::from));
        args.extend(["-o".into(), CONNECT_TIMEOUT.into()]);
        if let Some(port) = self.port {
            args.extend(["-p".into(), port.to_string().into()]);
        }
        if let Some(user) = &self.user {
            args.extend(["-l".into(), user.into()]);
        }
        if let Some(key) = &self.key {
            args.extend(["-i".into(), key.into()]);
        }
        args.extend(["--".into(), self.host.clone().into()]);
        args
    }

    /// Returns a command that the operator can run to test the login. The command prompts for an
    /// unknown host key, regardless of the inventory's options.
    pub fn to_command(&self) -> String {
        let mut args = [SSH, "-o", "StrictHostKeyChecking=ask"].map(str::to_owned).to_vec();
        args.extend(self.arguments.iter().cloned());
        args.extend(self.port.iter().flat_map(|port| ["-p".to_owned(), port.to_string()]));
        let user = self.user.as_ref().map_or(String::new(), |user| format!("{user}@"));
        let key = self.key.iter().map(|key| key.display().to_string());
        args.extend(key.flat_map(|key| ["-i".to_owned(), key]));
        args.push(format!("{user}{}", self.host));
        shell_words::join(args)
    }

    /// Returns a `ProxyCommand` that uses this host as a jump host. The command is `ssh -W %h:%p`,
    /// followed by the arguments for logging in to this host.
    ///
    /// Each `%` in those arguments is escaped as `%%`. Otherwise, the SSH client that runs the
    /// `ProxyCommand` would expand a `%h` in them to its own destination, although the inventory
    /// means this host.
    pub fn proxy_command(&self) -> Vec<String> {
        self.forwarding(&[])
    }

    /// Like [`Login::proxy_command`], but reuses this process's connection to the host if one is
    /// open.
    pub fn shared_proxy_command(&self) -> Vec<String> {
        match control_path() {
            Some(path) => self.forwarding(&["-o", "ControlMaster=no", "-o", &path]),
            None => self.proxy_command(),
        }
    }

    /// Like [`Login::shared_proxy_command`], but forwards to the host's loopback address if the
    /// node on that host listens on `0.0.0.0`. The node's advertised address may belong to a NAT
    /// router and be unreachable from the host itself.
    pub(crate) fn loopback_proxy_command(&self, listen: &[String]) -> Vec<String> {
        let mut args = self.shared_proxy_command();
        if listen.iter().any(|address| address.starts_with("0.0.0.0:"))
            && let Some(target) = args.iter_mut().find(|arg| *arg == "%h:%p")
        {
            "127.0.0.1:%p".clone_into(target);
        }
        args
    }

    /// Returns whether the host's sshd refuses to forward connections to its local `port`. The
    /// result is cached for the life of the process.
    ///
    /// The test opens a new SSH connection. Over a shared (`ControlMaster`) connection, `ssh` would
    /// not print why the forwarding failed.
    pub(crate) fn forbids_forwarding(&self, port: u16) -> bool {
        // The user's ssh configuration sends this login to a node instead of the host's sshd, and a
        // node never forwards connections.
        if self.node_alias().is_some() {
            return true;
        }
        type Results = HashMap<(Login, u16), Arc<OnceLock<bool>>>;
        static KNOWN: LazyLock<Mutex<Results>> = LazyLock::new(Mutex::default);
        let mut known = KNOWN.lock().expect("the lock is not poisoned");
        let result = Arc::clone(known.entry((self.clone(), port)).or_default());
        drop(known);
        let is_refusal = |errors: String| errors.contains("administratively prohibited");
        *result.get_or_init(|| self.try_forwarding(port).is_some_and(is_refusal))
    }

    /// Tries to forward a connection to `port`. Returns the error output of `ssh`, or `None` on a
    /// timeout.
    fn try_forwarding(&self, port: u16) -> Option<String> {
        let mut ssh = ignoring_sigint(SSH);
        ssh.args(["-W", &format!("127.0.0.1:{port}"), "-S", "none", "-o", "LogLevel=INFO"]);
        ssh.args(self.words()).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        // This process may outlive `paxos-ctl`, so keep it from prompting on the terminal.
        ssh.process_group(0);
        let login = LoginAttempt::begin(&self.host, port);
        let mut child = ssh.spawn().ok()?;
        let stderr = child.stderr.take();
        let (sender, errors) = mpsc::sync_channel(1);
        std::thread::spawn(move || sender.send(stderr.map(std::io::read_to_string)));
        let errors = errors.recv_timeout(FORWARDING_TEST_TIMEOUT);
        let output = child.stdout.take();
        let child = ChildGuard::new(child);
        // After a timeout, let `ssh` finish its login in the background, because sshd penalises a
        // client that disconnects before logging in.
        if let (Err(_), Some(output)) = (&errors, output) {
            login.finish_unused(child.id(), output.into(), child);
        }
        errors.ok()??.ok()
    }

    /// Builds an `ssh -W` command. `ours` holds additional arguments, as in `words_with`.
    fn forwarding(&self, ours: &[&str]) -> Vec<String> {
        let args = self.words_with(ours);
        let args = args.iter().map(|arg| escape_tokens(&arg.to_string_lossy()));
        let no_forwardings = |arg: &String| arg == "ClearAllForwardings=yes";
        let forward = [SSH, "-W", "%h:%p"].map(str::to_owned);
        let mut all: Vec<String> = forward.into_iter().chain(args).collect();
        // Remove `ClearAllForwardings`, which would also cancel the forwarding requested by `-W`.
        if let Some(index) = all.iter().position(no_forwardings) {
            all.drain(index - 1..=index);
        }
        all
    }

    /// Returns whether the host is reached through a `ProxyJump` or `ProxyCommand`. If so,
    /// connections to its nodes must take the same route. The result comes from `ssh -G` and is
    /// cached for the life of the process.
    ///
    /// # Errors
    /// Returns an error message if `ssh` is missing or rejects its arguments.
    pub fn is_behind_another(&self) -> Result<bool, String> {
        // A node's proxy logs in to this host. If that login went to the node, it would start the
        // same proxy again, without end.
        let route = self.route()?;
        Ok(route.has_proxy && route.node_alias.is_none())
    }

    /// Returns the `HostKeyAlias` of a node, if the user's ssh configuration applies that node's
    /// options to this host. `ssh` would then connect to the node instead of the host's sshd.
    pub(crate) fn node_alias(&self) -> Option<String> {
        self.route().ok()?.node_alias
    }

    fn route(&self) -> Result<Route, String> {
        type Routes = HashMap<Login, Arc<OnceLock<Result<Route, String>>>>;
        static KNOWN: LazyLock<Mutex<Routes>> = LazyLock::new(Mutex::default);
        let mut known = KNOWN.lock().expect("the lock is not poisoned");
        let route = Arc::clone(known.entry(self.clone()).or_default());
        drop(known);
        route.get_or_init(|| self.query_route()).clone()
    }

    fn query_route(&self) -> Result<Route, String> {
        let effective_config = ignoring_sigint(SSH).arg("-G").args(self.words()).output();
        let output = effective_config.map_err(|error| format!("cannot run {SSH}: {error}"))?;
        if !output.status.success() {
            return Err(String::from_utf8_lossy(&output.stderr).trim().to_owned());
        }
        let mut route = Route::default();
        let text = String::from_utf8_lossy(&output.stdout);
        for (name, value) in text.lines().filter_map(|line| line.split_once(' ')) {
            match name {
                "proxyjump" | "proxycommand" if value != "none" => route.has_proxy = true,
                "hostkeyalias" if matches_patterns(&["*.*.paxos"], value) => {
                    route.node_alias = Some(value.to_owned());
                }
                _ => {}
            }
        }
        Ok(route)
    }
}

/// Where the user's ssh configuration sends a login, according to `ssh -G`.
#[derive(Clone, Default)]
struct Route {
    has_proxy: bool,
    /// The `HostKeyAlias`, if it has the form `NODE.CLUSTER.paxos`.
    node_alias: Option<String>,
}

/// This process's private directory for the control sockets of shared SSH connections.
static CONTROL: LazyLock<Option<PathBuf>> = LazyLock::new(|| {
    let runtime = environment::path("XDG_RUNTIME_DIR");
    let bases = runtime.into_iter().chain([std::env::temp_dir(), "/tmp".into()]);
    let name = format!("paxos-ctl-{:016x}", rand::rng().random::<u64>());
    // Use the first directory whose path is short enough. The full path of a socket is limited to
    // about 100 characters, which rules out the usual `TMPDIR` of macOS. If no directory is
    // suitable, connections are not shared.
    bases.filter(|base| base.is_absolute()).map(|base| base.join(&name)).find(|directory| {
        let fits = directory.as_os_str().len() + CONTROL_NAME_CHARS <= CONTROL_PATH_CHARS_MAX;
        fits && DirBuilder::new().mode(0o700).create(directory).is_ok()
    })
});

/// The length of a control socket's name: a `/`, a hexadecimal hash, and the temporary suffix that
/// `ssh` adds while creating the socket.
const CONTROL_NAME_CHARS: usize = 1 + 40 + 17;

/// The maximum length of a Unix socket path, excluding the terminating NUL.
const CONTROL_PATH_CHARS_MAX: usize = if cfg!(target_os = "macos") { 103 } else { 107 };

fn control_path() -> Option<String> {
    let directory = CONTROL.as_ref()?.to_str()?;
    Some(format!("ControlPath={directory}/%C"))
}

/// Removes the directory with the sockets of shared connections.
pub fn forget_shared() {
    if let Some(Some(directory)) = LazyLock::get(&CONTROL) {
        let _gone_already = std::fs::remove_dir_all(directory);
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn login() -> Login {
        Login {
            host: "db1".to_owned(),
            port: Some(2222),
            user: Some("ops".to_owned()),
            key: None,
            arguments: ["-o", "StrictHostKeyChecking=no"].map(str::to_owned).into(),
            becomes_root: true,
        }
    }

    fn effective_config(login: &Login) -> String {
        let output = std::process::Command::new(SSH).arg("-G").args(login.words()).output();
        let output = output.expect("ssh is installed");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("ssh -G prints text")
    }

    #[test]
    fn an_inventory_cannot_switch_the_check_of_host_keys_off() {
        let text = effective_config(&login());
        let strict = text.lines().any(|line| line == "stricthostkeychecking true");
        assert!(strict, "{text}");
        assert!(text.contains("port 2222") && text.contains("user ops"), "{text}");
    }

    #[test]
    fn a_host_whose_name_looks_like_an_option_is_a_host() {
        let login = Login { host: "-oProxyCommand=touch x".to_owned(), ..login() };
        assert_eq!(login.words().iter().rev().nth(1).map(|arg| arg == "--"), Some(true));
        assert_eq!(login.is_behind_another().ok(), None, "ssh rejects this host name");
    }

    #[test]
    fn a_host_behind_a_bastion_is_recognised_from_the_ssh_configuration() {
        assert_eq!(login().is_behind_another(), Ok(false));
        let arguments = ["-J", "bastion"].map(str::to_owned).into();
        assert_eq!(Login { arguments, ..login() }.is_behind_another(), Ok(true));
        let words = login().proxy_command().join(" ");
        assert!(words.contains("-W %h:%p") && !words.contains("ClearAllForwardings"), "{words}");
    }

    #[test]
    fn ssh_options_of_the_inventory_apply_to_the_host_and_not_to_the_node() {
        let bastion = "ProxyCommand=ssh -W %h:%p gateway";
        let arguments = ["-o", bastion, "-o", "ControlPath=/x/%C"].map(str::to_owned).into();
        let words = Login { arguments, ..login() }.proxy_command();
        let has = |arg: &str| words.iter().any(|w| w == arg);
        assert!(has("ProxyCommand=ssh -W %%h:%%p gateway") && has("ControlPath=/x/%%C"));
        assert_eq!(words[..3], ["ssh", "-W", "%h:%p"]);
    }
}
