//! Keeps a background process alive on a host whose logind ends a user's processes at logout
//! (`KillUserProcesses=yes`; see logind.conf(5)).
//!
//! logind stops the control group of the login session, which `setsid` does not leave. So the
//! process is started in a scope of its user's service manager instead. That manager outlives the
//! user's sessions only if the user *lingers*, which users may enable for themselves by default.

use super::systemd::Systemd;
use crate::host::reach::capture::{CaptureError, capture};
use crate::host::system::user_name;
use paxos_ssh_interface::transport::pki::no_follow::Account;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{fs, io};
use thiserror::Error;

/// The timeout for one request to logind or to a service manager.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);

/// A process cannot be moved out of a session that logind will end.
#[derive(Debug, Error)]
#[error("logind would kill it at logout (KillUserProcesses), and {program} {cause}")]
pub(crate) struct KilledAtLogout {
    user: String,
    program: &'static str,
    cause: CaptureError,
}

impl KilledAtLogout {
    /// Returns the advice for `error`, if it is of this type.
    pub(crate) fn hint_for(error: &io::Error) -> Option<String> {
        let KilledAtLogout { user, .. } = error.get_ref()?.downcast_ref()?;
        Some(format!(
            "have root run `loginctl enable-linger {user}` on that host, or add {user} to \
             KillExcludeUsers in its logind.conf; then repeat the command"
        ))
    }
}

/// The settings by which logind decides whose processes it kills.
#[derive(Debug)]
struct Policy {
    kills: bool,
    only: Vec<String>,
    excluded: Vec<String>,
}

impl Policy {
    /// Queries the running logind, because the defaults are chosen when systemd is built.
    fn of_logind() -> Option<Policy> {
        let mut busctl = Command::new("busctl");
        busctl.args(["get-property", "org.freedesktop.login1", "/org/freedesktop/login1"]);
        busctl.arg("org.freedesktop.login1.Manager");
        busctl.args(["KillUserProcesses", "KillOnlyUsers", "KillExcludeUsers"]);
        Policy::parse(&String::from_utf8_lossy(&capture(&mut busctl, TIMEOUT).ok()?))
    }

    /// Parses the three lines that `busctl` prints, such as `b true`, `as 0` and `as 1 "ann"`.
    fn parse(text: &str) -> Option<Policy> {
        let names = |line: &str| Some(shell_words::split(line).ok()?.get(2..)?.to_vec());
        let mut lines = text.lines();
        let kills = lines.next()? == "b true";
        Some(Policy { kills, only: names(lines.next()?)?, excluded: names(lines.next()?)? })
    }

    fn applies_to(&self, user: &str) -> bool {
        let lists = |names: &[String]| names.iter().any(|name| name == user);
        if lists(&self.excluded) || self.excluded.is_empty() && user == "root" {
            return false;
        }
        if self.only.is_empty() { self.kills } else { lists(&self.only) }
    }
}

/// Returns the UID whose login session contains a process, given its `/proc/PID/cgroup`. Under
/// `sudo`, that is not the UID of the process.
fn session_owner(cgroups: &str) -> Option<u32> {
    cgroups.lines().find_map(|line| {
        let (_, below) = line.split_once("/user.slice/user-")?;
        below.split_once(".slice/session-")?.0.parse().ok()
    })
}

/// Returns whether logind will kill the children of this process when its session ends.
pub(super) fn kills_this_session() -> bool {
    let cgroups = Systemd::running().and_then(|_| fs::read_to_string("/proc/self/cgroup").ok());
    let Some(owner) = cgroups.as_deref().and_then(session_owner) else { return false };
    Policy::of_logind().is_some_and(|policy| policy.applies_to(&user_name(owner)))
}

/// Fails if a process that is started as `account`, or as this user, could not outlive the session.
pub(crate) fn check_can_outlive_session(account: Option<Account>) -> io::Result<()> {
    if kills_this_session() {
        outside_session(Path::new("true"), account)?;
    }
    Ok(())
}

/// Returns a command that runs `program` outside this login session, as `account` or as this user.
/// Enables lingering for that user if necessary.
pub(super) fn outside_session(program: &Path, account: Option<Account>) -> io::Result<Command> {
    let uid = account.map_or_else(|| rustix::process::geteuid().as_raw(), |it| it.user);
    let failed = |program| {
        move |cause| io::Error::other(KilledAtLogout { user: user_name(uid), program, cause })
    };
    let loginctl = |args: &[&str]| {
        let mut command = Command::new("loginctl");
        capture(command.arg("--no-ask-password").args(args).arg(uid.to_string()), TIMEOUT)
    };
    let lingers = loginctl(&["show-user", "--property=Linger", "--value"]);
    if !lingers.is_ok_and(|value| value.trim_ascii() == b"yes") {
        loginctl(&["enable-linger"]).map_err(failed("loginctl enable-linger"))?;
    }
    let in_scope = |program: &Path| {
        let mut command = Command::new("systemd-run");
        command.args(["--user", "--scope", "--quiet", "--collect", "--"]).arg(program);
        // `sudo` removes this variable, through which `systemd-run` finds the user's manager.
        command.env("XDG_RUNTIME_DIR", format!("/run/user/{uid}"));
        if let Some(account) = account {
            command.uid(account.user).gid(account.group);
        }
        command
    };
    // Try it first, because the error of the real command would only appear in the service's log.
    capture(&mut in_scope(Path::new("true")), TIMEOUT).map_err(failed("systemd-run --user"))?;
    Ok(in_scope(program))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lists_of_users_override_the_general_setting() {
        for (properties, killed) in [
            ("b false\nas 0\nas 0\n", &[][..]),
            ("b true\nas 0\nas 0\n", &["ann", "bob"]),
            ("b true\nas 0\nas 1 \"ann\"\n", &["bob", "root"]),
            ("b false\nas 2 \"ann\" \"bob\"\nas 1 \"bob\"\n", &["ann"]),
            ("b true\nas 1 \"bob\"\nas 0\n", &["bob"]),
        ] {
            let policy = Policy::parse(properties).unwrap();
            let users = ["ann", "bob", "root"].into_iter().filter(|user| policy.applies_to(user));
            assert_eq!(Vec::from_iter(users), killed, "{properties}");
        }
    }

    #[test]
    fn only_a_session_scope_has_an_owner() {
        for (cgroups, owner) in [
            ("0::/user.slice/user-1000.slice/session-c2.scope\n", Some(1000)),
            ("2:cpu:/\n1:name=systemd:/user.slice/user-0.slice/session-7.scope\n", Some(0)),
            ("0::/user.slice/user-1000.slice/user@1000.service/session.slice/a.scope\n", None),
            ("0::/system.slice/ssh.service\n", None),
        ] {
            assert_eq!(session_owner(cgroups), owner, "{cgroups}");
        }
    }
}
