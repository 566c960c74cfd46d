//! Generates a node's systemd unit. All clusters on a host share one template unit. If a node needs
//! more access than the template allows, it also gets a drop-in file that overrides the template.
//!
//! | path | contents |
//! |---|---|
//! | `/etc/systemd/system/paxos@.service` | the template; the instance is the cluster's name |
//! | `….service.d/10-paxos.conf` | the drop-in for a custom data directory or a port below 1024 |
//! | `/etc/paxos/CLUSTER.program` | a symlink to the version that was last started |
//!
//! The unit runs the `CLUSTER.program` symlink, which changes only when the controller starts the
//! node. It does not run `/opt/paxos/current`, because an interrupted deployment can leave
//! `current` pointing to a new version. A crash or a reboot would then upgrade the node at an
//! arbitrary time, possibly on several hosts at once. The built-in supervisor, which is the
//! alternative to systemd, also restarts a crashed node with the same version.
//!
//! The unit does not use `StandardOutput=append:` for the log file, because systemd opens that file
//! as root and follows symlinks. An attacker who controls the node's directory could then append to
//! any file on the host. Instead, the unit runs a hidden subcommand that opens the log file as the
//! node's account and then executes the node (see [`become_service`]). Errors that occur before the
//! log file is open go to the systemd journal.
//!
//! The unit uses only settings that systemd 252 supports, so that `systemd-analyze verify` prints
//! no warnings on that version. In particular, restarts have no backoff, because `RestartSteps=`
//! was added in version 254.
//!
//! [`become_service`]: super::agent::background::become_service

use super::system::{ACCOUNT, SETTINGS, STATE};
use paxos_ssh_interface::wire::error::Code;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub use paxos_ssh_server::daemon::START_TIMEOUT;

/// The template's name.
pub const TEMPLATE: &str = "paxos@.service";

/// The drop-in's file name. It sorts before the `override.conf` that `systemctl edit` creates, so
/// the operator's settings take precedence.
pub const DROP_IN: &str = "10-paxos.conf";

/// The marker at the start of every unit file that `paxos-ctl` writes. Files without the marker are
/// never changed.
pub const MARK: &str = "# Written by paxos-ctl";

/// The hidden subcommand that the unit runs to start the node.
pub const SERVE: &str = "become-service";

/// How long systemd waits for a node to stop before killing it. This is longer than
/// [`STOP_LIMIT`](super::agent::lifecycle::STOP_LIMIT), so that the controller times out first and
/// can report the problem.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// The delay before restarting a crashed node. It keeps a crash loop from overloading the host, and
/// is short compared with the time to replay a log.
const RESTART_WAIT: Duration = Duration::from_secs(1);

/// The limit on open files. Each client and peer needs a descriptor, so the usual limit of 1024 is
/// too low. This value is far above the number of connections that a node serves.
pub const FILES_MAX: u32 = 65_536;

/// Binding a port below this value requires `CAP_NET_BIND_SERVICE`.
const FIRST_FREE_PORT: u16 = 1024;

/// Directories that the template's sandbox hides from a node. A data directory inside one of them
/// needs an exception in the drop-in.
const HOMES: [&str; 3] = ["/home", "/root", "/run/user"];
const TEMPORARY: [&str; 2] = ["/tmp", "/var/tmp"];

/// The systemd unit of a node or a sidecar.
#[derive(Debug)]
pub(crate) struct Unit {
    pub(crate) name: String,
    /// The file that belongs to this unit alone, relative to the unit directory: a node's drop-in,
    /// or a sidecar's unit file.
    pub(crate) file: PathBuf,
    /// For an instance of [`TEMPLATE`], the name of the symlink to the binary that it runs.
    pub(crate) link: Option<String>,
}

impl Unit {
    pub(crate) fn of_node(cluster: &str) -> Unit {
        let file = Path::new(&drop_in_folder(cluster)).join(DROP_IN);
        Unit { name: name(cluster), file, link: Some(program_name(cluster)) }
    }
}

/// Returns the unit name for a cluster's node.
pub fn name(cluster: &str) -> String {
    format!("paxos@{cluster}.service")
}

/// Returns the directory of a cluster's drop-ins, relative to the unit directory.
pub fn drop_in_folder(cluster: &str) -> String {
    format!("{}.d", name(cluster))
}

/// Returns the file name of the symlink to the version that was last started.
pub fn program_name(cluster: &str) -> String {
    format!("{cluster}.program")
}

/// Returns the text of the template unit.
pub fn template() -> String {
    let corrupt = Code::Corrupt.exit();
    let settings = Code::BadSettings.exit();
    let start = start_line(&format!("{STATE}/%i"));
    let starting = START_TIMEOUT.as_secs();
    let stopping = STOP_TIMEOUT.as_secs();
    let wait = RESTART_WAIT.as_secs();
    format!(
        "{MARK}, which writes it anew. What you want otherwise belongs into a drop-in:
# systemctl edit paxos@CLUSTER

[Unit]
Description=Paxos node of cluster %i
Wants=network-online.target
After=network-online.target
# A node that cannot start is tried again for ever: its disk or its address may come later.
StartLimitIntervalSec=0

[Service]
# It is ready when it listens, with or without a quorum.
Type=notify
NotifyAccess=main
User={ACCOUNT}
Group={ACCOUNT}
# Opens paxos.log in the data directory, as the account, and becomes `paxos node --config`. The
# link changes when somebody starts the node, and not when it crashes.
{start}
Restart=on-failure
RestartSec={wait}
# Damaged data, and settings that cannot be used: both want a person.
RestartPreventExitStatus={corrupt} {settings}
TimeoutStartSec={starting}
# More than handing leadership over and writing the log may take.
TimeoutStopSec={stopping}
StateDirectory=paxos/%i
StateDirectoryMode=0700
# For the socket that every account may open. It stays, so that they see that the node is down.
RuntimeDirectory=paxos.accounts/%i
RuntimeDirectoryMode=0755
RuntimeDirectoryPreserve=yes
UMask=0077
LimitNOFILE={FILES_MAX}
{HARDENING}
[Install]
WantedBy=multi-user.target
"
    )
}

/// The sandboxing options for nodes and sidecars.
///
/// `ProcSubset=pid` must not be set. It hides the boot ID, by which a node recognises that its disk
/// may have been restored, and `/proc/meminfo`, from which it derives its memory limits. A system
/// container such as LXC mounts its own versions over these two files. Several options give the
/// service a new `/proc`, in which systemd 252 omits those mounts, so `BindReadOnlyPaths=` restores
/// them.
///
/// The system call filter blocks the group `@resources`, but then allows `setpriority` from that
/// group again, because a node needs it to run large requests at a low priority. Without
/// capabilities, that call cannot raise a priority.
///
/// `SystemCallErrorNumber=ENOSYS` is needed for old versions of systemd, which block newer system
/// calls such as `clone3`. If the blocked call fails with ENOSYS, glibc falls back to an older
/// system call. With any other error, it does not.
pub(crate) const HARDENING: &str = "
NoNewPrivileges=yes
CapabilityBoundingSet=
AmbientCapabilities=
ProtectSystem=strict
ProtectHome=yes
PrivateTmp=yes
PrivateDevices=yes
DevicePolicy=closed
PrivateIPC=yes
PrivateMounts=yes
ProtectClock=yes
ProtectControlGroups=yes
ProtectHostname=yes
ProtectKernelLogs=yes
ProtectKernelModules=yes
ProtectKernelTunables=yes
ProtectProc=invisible
BindReadOnlyPaths=-/proc/sys/kernel/random/boot_id -/proc/meminfo
RestrictAddressFamilies=AF_INET AF_INET6 AF_UNIX
RestrictNamespaces=yes
RestrictRealtime=yes
RestrictSUIDSGID=yes
RemoveIPC=yes
KeyringMode=private
LockPersonality=yes
MemoryDenyWriteExecute=yes
SystemCallArchitectures=native
SystemCallFilter=@system-service
SystemCallFilter=~@privileged @resources
SystemCallFilter=getpriority setpriority
SystemCallErrorNumber=ENOSYS
";

/// Returns the `ExecStart=` line. `directory` must already be quoted as a single argument.
fn start_line(directory: &str) -> String {
    format!("ExecStart={SETTINGS}/%i.program {SERVE} {directory} {SETTINGS}/%i.yaml")
}

/// Returns the text of the drop-in for a node with a custom data directory or a privileged port.
/// Returns `None` if the template is sufficient.
pub fn drop_in(cluster: &str, directory: &Path, listen: &[String]) -> Option<String> {
    let elsewhere = directory != Path::new(STATE).join(cluster);
    let low = listen.iter().any(|address| is_low_port(address));
    if !elsewhere && !low {
        return None;
    }
    let mut text = format!("{MARK}, which writes it anew.\n");
    let mut line = |line: &str| writeln!(text, "{line}").expect("writing to a String cannot fail");
    if elsewhere {
        let path = directory.to_string_lossy();
        let below = |folders: &[&str]| folders.iter().any(|folder| directory.starts_with(folder));
        line("\n[Unit]");
        line(&format!("RequiresMountsFor={}", quoted(&path)));
        line("\n[Service]");
        line("StateDirectory=");
        line(&format!("ReadWritePaths={}", quoted(&path)));
        // The template hides the home and temporary directories from the node. systemd cannot make
        // an exception for just the data directory, so relax the option that hides it.
        if below(&HOMES) {
            line("ProtectHome=read-only");
        }
        if below(&TEMPORARY) {
            line("PrivateTmp=no");
        }
        line("ExecStart=");
        // systemd expands `$VARIABLE` in command lines, so `$` must be escaped in `ExecStart=`. The
        // other settings above take `$` literally.
        line(&start_line(&quoted(&path).replace('$', "$$")));
    }
    if low {
        line("\n[Service]");
        line("CapabilityBoundingSet=CAP_NET_BIND_SERVICE");
        line("AmbientCapabilities=CAP_NET_BIND_SERVICE");
    }
    Some(text)
}

/// Returns whether `address` has a privileged port, which normally only root may bind.
pub(crate) fn is_low_port(address: &str) -> bool {
    let port = address.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
    port.is_some_and(|port: u16| (1..FIRST_FREE_PORT).contains(&port))
}

/// Quotes `text` as a single argument in a unit file. systemd ends a line at either kind of line
/// break, so both are escaped.
pub(crate) fn quoted(text: &str) -> String {
    let escaped = text.replace('\\', r"\\").replace('"', "\\\"").replace('%', "%%");
    let escaped = escaped.replace('\n', r"\n").replace('\r', r"\r");
    format!("\"{escaped}\"")
}

/// Returns the path of the symlink to the version that was last started.
pub fn program_path(cluster: &str) -> PathBuf {
    Path::new(SETTINGS).join(program_name(cluster))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::agent::lifecycle::STOP_LIMIT;

    #[test]
    fn systemd_times_out_later_than_the_controller() {
        assert!(STOP_TIMEOUT > STOP_LIMIT);
    }

    #[test]
    fn the_template_holds_whatever_it_is_filled_in_with() {
        let text = template();
        assert!(text.starts_with(MARK));
        for line in [
            "ExecStart=/etc/paxos/%i.program become-service /var/lib/paxos/%i /etc/paxos/%i.yaml",
            "RestartPreventExitStatus=65 78",
            "TimeoutStopSec=30",
            "User=paxos",
            "SystemCallErrorNumber=ENOSYS",
        ] {
            assert!(text.lines().any(|found| found == line), "{line}:\n{text}");
        }
        assert!(!text.contains("ProcSubset"), "the node could not read the boot ID");
        assert!(
            !text.contains("append:"),
            "systemd would open the file as root and follow symlinks"
        );
    }

    #[test]
    fn only_what_differs_from_the_template_is_in_a_drop_in() {
        let default = Path::new("/var/lib/paxos/c");
        for address in ["0.0.0.0:7022", "[::]:1024", "10.0.0.1:0", "nonsense"] {
            assert_eq!(drop_in("c", default, &[address.into()]), None, "{address}");
        }
        let low = drop_in("c", default, &["[::]:22".into()]).unwrap();
        assert!(low.contains("AmbientCapabilities=CAP_NET_BIND_SERVICE"), "{low}");
        assert!(!low.contains("ExecStart"), "{low}");
        let elsewhere = drop_in("c", Path::new("/data/c"), &["[::]:7022".into()]).unwrap();
        for line in ["StateDirectory=", "ReadWritePaths=\"/data/c\"", "ExecStart="] {
            assert!(elsewhere.lines().any(|found| found == line), "{line}:\n{elsewhere}");
        }
        assert!(!elsewhere.contains("Ambient") && !elsewhere.contains("Protect"), "{elsewhere}");
    }

    #[test]
    fn a_directory_in_a_hidden_place_is_shown() {
        let text = |path: &str| drop_in("c", Path::new(path), &[]).unwrap();
        assert!(text("/run/user/db/c").contains("ProtectHome=read-only"));
        assert!(text("/var/tmp/c").contains("PrivateTmp=no"));
        assert!(!text("/homes/c").contains("ProtectHome"));
    }

    #[test]
    fn no_path_adds_a_line_to_a_drop_in() {
        let line_count =
            |path: String| drop_in("c", Path::new(&path), &[]).unwrap().split(['\n', '\r']).count();
        for character in (1..128).map(char::from) {
            let path = format!("/data/{character}User=root{character}");
            assert_eq!(line_count(path), line_count("/data/c".to_owned()), "{character:?}");
        }
    }

    #[test]
    fn no_path_is_read_as_words_of_the_unit() {
        let text = drop_in("c", Path::new("/data/a b\"%i$HOME\\"), &[]).unwrap();
        assert!(text.contains("ReadWritePaths=\"/data/a b\\\"%%i$HOME\\\\\"\n"), "{text}");
        assert!(text.contains(" \"/data/a b\\\"%%i$$HOME\\\\\" /etc"), "{text}");
    }
}
