//! Installs, starts, stops and removes the systemd units of nodes and sidecars.
//!
//! This module uses ordinary `systemctl` commands that an operator can repeat. It passes
//! `--no-block` and polls the unit's state, because a node may take minutes to start listening and
//! the controller has its own timeouts. A unit file is changed only if it begins with the marker
//! comment that `paxos-ctl` writes.
//!
//! The node's process is found by its executable and arguments, just as without systemd (see
//! [`Identity`]). So inspecting a host does not need `systemctl`, and a node that an older version
//! started without a unit can still be stopped.

use crate::host::process::Identity;
use crate::host::reach::capture::capture;
use crate::host::system::{self, SETTINGS};
use crate::host::unit::{self, Unit};
use crate::host::unless_missing;
use crate::host::wait::poll_until;
use paxos_ssh_interface::transport::pki::certify::{write_file, write_if_space};
use paxos_ssh_server::daemon::STOP_LIMIT;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{fs, io};

/// This directory exists if the host was booted with systemd. See sd_booted(3).
const BOOTED: &str = "/run/systemd/system";

/// The directory in which the unit files are installed.
const UNITS: &str = "/etc/systemd/system";

const SYSTEMCTL: &str = "systemctl";

/// The timeout for one `systemctl` command. It is long enough for `daemon-reload`, which takes
/// seconds on a large host. Without a timeout, a hung systemd would block the controller for
/// minutes.
const SYSTEMCTL_TIMEOUT: Duration = Duration::from_secs(30);

/// How long systemd may take to spawn a process. This excludes the process's own initialisation.
const SPAWN_TIMEOUT: Duration = Duration::from_secs(15);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// An exit status of this value or higher means that systemd could not execute the binary. See
/// systemd.exec(5).
const STATUS_OF_SYSTEMD: u32 = 200;

/// The properties that are read from a unit.
const PROPERTIES: &str = "ActiveState,SubState,UnitFileState,NeedDaemonReload,InvocationID,\
                          MainPID,ExecMainPID,ExecMainCode,ExecMainStatus";

/// The `ExecMainCode` of a process that exited without being killed (`CLD_EXITED`).
const EXITED: u32 = 1;

/// A handle for managing the host's systemd units.
#[derive(Debug, Clone)]
pub struct Systemd {
    systemctl: PathBuf,
    units: PathBuf,
    links: PathBuf,
}

/// The state of a unit, as reported by `systemctl show`.
#[derive(Debug, Default, PartialEq, Eq)]
struct UnitState {
    active: String,
    sub: String,
    enabled: bool,
    /// Whether the unit files have changed since systemd loaded them.
    stale: bool,
    /// The invocation ID, which changes each time the unit starts.
    invocation: String,
    pid: u32,
    /// The pid of the most recent main process, even if it has exited (`ExecMainPID`).
    last_pid: u32,
    /// Whether that process exited or was killed, as a `CLD_*` code (`ExecMainCode`).
    last_code: u32,
    /// That process's exit status or signal number (`ExecMainStatus`).
    last_status: u32,
}

impl Systemd {
    /// Returns the host's systemd, or `None` if the host was not booted with systemd.
    pub fn running() -> Option<Systemd> {
        let booted = fs::symlink_metadata(BOOTED).is_ok_and(|found| found.is_dir());
        booted.then(|| Systemd::new(SYSTEMCTL, UNITS, SETTINGS))
    }

    /// Creates a handle that uses the given `systemctl` binary. Unit files go in the directory
    /// `units`. The directory `links` holds one symlink per cluster, which points to the binary
    /// that the cluster's node runs.
    pub fn new(
        systemctl: impl Into<PathBuf>,
        units: impl Into<PathBuf>,
        links: impl Into<PathBuf>,
    ) -> Systemd {
        Systemd { systemctl: systemctl.into(), units: units.into(), links: links.into() }
    }

    /// Returns the contents of the unit's *own file*, if it exists. That is a node's drop-in or a
    /// sidecar's unit file, as opposed to the shared template. Fails if `paxos-ctl` did not write
    /// it.
    pub(crate) fn unit_text(&self, unit: &Unit) -> io::Result<Option<String>> {
        read_ours(&self.units.join(&unit.file))
    }

    /// Returns whether `paxos-ctl` manages the unit. The name of a sidecar's unit may instead refer
    /// to a template that the operator wrote.
    pub(crate) fn is_ours(&self, unit: &Unit) -> io::Result<bool> {
        Ok(unit.link.is_some() || self.unit_text(unit)?.is_some())
    }

    /// Stops the unit, and fails if that takes too long.
    pub(crate) fn stop(&self, unit: &Unit) -> io::Result<()> {
        self.stop_and_wait(&unit.name).map(drop)
    }

    /// Keeps the unit from starting at boot, until it is started again.
    pub(crate) fn disable(&self, unit: &Unit) -> io::Result<()> {
        self.run(&["disable", "--quiet", &unit.name]).map(drop)
    }

    /// Installs, enables and starts the unit, and returns the pid once the process matches
    /// `identity`. See [`Systemd::install`] for `text` and `executable`.
    ///
    /// A process that starts and then exits is not an error here, and its pid is still returned.
    /// The caller can find the reason for the exit in the service's log.
    pub(crate) fn start(
        &self,
        unit: &Unit,
        text: Option<&str>,
        executable: &Path,
        identity: &Identity,
    ) -> io::Result<u32> {
        let name = &unit.name;
        let changed = self.install(unit, text, executable)?;
        let before = self.show(name)?;
        if changed || before.stale {
            self.run(&["daemon-reload"])?;
        }
        if !before.enabled {
            self.run(&["enable", "--quiet", name])?;
        }
        self.run(&["start", "--no-block", name])?;
        let poll = || -> io::Result<Option<u32>> {
            let state = self.show(name)?;
            if state.pid != 0 && identity.is_process(state.pid) {
                return Ok(Some(state.pid));
            }
            // Until the invocation ID changes, the state describes the unit's previous run.
            let ended = state.invocation != before.invocation && state.has_exited();
            ended.then(|| state.last_pid()).transpose()
        };
        poll_until(SPAWN_TIMEOUT, POLL_INTERVAL, poll)?.ok_or_else(|| {
            let message = format!("systemd did not start {name} within {SPAWN_TIMEOUT:?}");
            io::Error::other(message)
        })
    }

    /// Requests that the unit stop, without waiting. Returns whether the unit was running or
    /// waiting to restart.
    pub(crate) fn begin_stop(&self, name: &str) -> io::Result<bool> {
        if self.show(name)?.is_stopped() {
            return Ok(false);
        }
        self.run(&["stop", "--no-block", name]).map(|_nothing| true)
    }

    fn stop_and_wait(&self, name: &str) -> io::Result<UnitState> {
        self.begin_stop(name)?;
        let over = || Ok::<_, io::Error>(Some(self.show(name)?).filter(UnitState::is_stopped));
        poll_until(STOP_LIMIT, POLL_INTERVAL, over)?.ok_or_else(|| {
            let message = format!("{name} did not stop within {STOP_LIMIT:?}");
            io::Error::new(io::ErrorKind::TimedOut, message)
        })
    }

    /// Stops and disables the unit, and removes its own file and the symlink to its binary. Keeps
    /// the unit template, which all clusters share.
    pub(crate) fn remove(&self, unit: &Unit) -> io::Result<()> {
        let name = &unit.name;
        if !self.is_ours(unit)? {
            return Ok(());
        }
        let state = self.stop_and_wait(name)?;
        if state.enabled {
            self.disable(unit)?;
        }
        if state.active == "failed" {
            self.run(&["reset-failed", name])?;
        }
        if remove_ours(&self.units.join(&unit.file))? {
            // The directory may still contain the operator's own drop-ins.
            let _not_empty = fs::remove_dir(self.units.join(format!("{name}.d")));
            self.run(&["daemon-reload"])?;
        }
        if let Some(link) = &unit.link {
            unless_missing(fs::remove_file(self.links.join(link)))?;
        }
        Ok(())
    }

    /// Removes the unit template. Call this only when no cluster has a node on this host.
    ///
    /// # Errors
    /// Fails if the file cannot be removed, or a `systemctl` command fails.
    pub fn remove_template(&self) -> io::Result<()> {
        if remove_ours(&self.units.join(unit::TEMPLATE))? {
            self.run(&["daemon-reload"])?;
        }
        Ok(())
    }

    /// Writes `text` to the unit's own file, or removes that file if there is no text. For an
    /// instance of the template, also writes the template and points the symlink at `executable`.
    /// Returns whether a unit file changed.
    fn install(&self, unit: &Unit, text: Option<&str>, executable: &Path) -> io::Result<bool> {
        let mut changed = false;
        if unit.link.is_some() {
            changed = write_ours(&self.units.join(unit::TEMPLATE), &unit::template())?;
        }
        let path = self.units.join(&unit.file);
        match text {
            Some(text) => {
                fs::create_dir_all(path.parent().unwrap_or(&self.units))?;
                changed |= write_ours(&path, text)?;
            }
            None => changed |= remove_ours(&path)?,
        }
        if let Some(link) = unit.link.as_ref().map(|name| self.links.join(name))
            && fs::read_link(&link).ok().as_deref() != Some(executable)
        {
            system::replace_link(executable, &link)?;
        }
        Ok(changed)
    }

    fn show(&self, name: &str) -> io::Result<UnitState> {
        let text = self.run(&["show", "--property", PROPERTIES, name])?;
        Ok(UnitState::parse(&text))
    }

    /// Runs `systemctl` and returns its standard output. Kills the command on a timeout. If the
    /// command fails, the error includes its standard error.
    fn run(&self, args: &[&str]) -> io::Result<String> {
        let mut command = Command::new(&self.systemctl);
        // Force English, because our error messages quote the output of `systemctl`.
        command.args(args).arg("--no-ask-password").env("LC_ALL", "C");
        let output = capture(&mut command, SYSTEMCTL_TIMEOUT)
            .map_err(|error| io::Error::other(format!("systemctl {} {error}", args.join(" "))))?;
        Ok(String::from_utf8_lossy(&output).into_owned())
    }
}

impl UnitState {
    /// Parses the output of `systemctl show`. Missing properties get the values of a unit that was
    /// never started.
    fn parse(text: &str) -> UnitState {
        let mut state = UnitState::default();
        for (key, value) in text.lines().filter_map(|line| line.split_once('=')) {
            let number = || value.parse().unwrap_or_default();
            match key {
                "ActiveState" => value.clone_into(&mut state.active),
                "SubState" => value.clone_into(&mut state.sub),
                "UnitFileState" => state.enabled = value == "enabled",
                "NeedDaemonReload" => state.stale = value == "yes",
                "InvocationID" => value.clone_into(&mut state.invocation),
                "MainPID" => state.pid = number(),
                "ExecMainPID" => state.last_pid = number(),
                "ExecMainCode" => state.last_code = number(),
                "ExecMainStatus" => state.last_status = number(),
                _ => {}
            }
        }
        state
    }

    /// Returns whether the unit has stopped and will not be restarted.
    fn is_stopped(&self) -> bool {
        matches!(self.active.as_str(), "" | "inactive" | "failed")
    }

    /// Returns whether the unit's process has exited, even if systemd will restart it.
    fn has_exited(&self) -> bool {
        self.is_stopped() || self.sub.starts_with("auto-restart")
    }

    /// Returns the pid of the process that exited. Fails if systemd could not execute the binary.
    fn last_pid(&self) -> io::Result<u32> {
        let by_systemd = self.last_code == EXITED && self.last_status >= STATUS_OF_SYSTEMD;
        if by_systemd || self.last_pid == 0 {
            let message = format!(
                "systemd could not run the binary (unit state {}, status {})",
                self.active, self.last_status
            );
            return Err(io::Error::other(message));
        }
        Ok(self.last_pid)
    }
}

/// Writes a unit file unless it already contains `text`, and returns whether it was written.
/// Refuses to overwrite a file that `paxos-ctl` did not write.
fn write_ours(path: &Path, text: &str) -> io::Result<bool> {
    match read_ours(path)? {
        Some(old) if old == text => Ok(false),
        // A full disk is not an error when updating the unit template, because the node can still
        // start with the old template.
        Some(_) if path.ends_with(unit::TEMPLATE) => write_if_space(path, text.as_bytes(), 0o644),
        _ => write_file(path, text.as_bytes(), 0o644).map(|()| true).map_err(io::Error::other),
    }
}

/// Removes a unit file that `paxos-ctl` wrote, and returns whether it existed.
fn remove_ours(path: &Path) -> io::Result<bool> {
    let is_there = read_ours(path)?.is_some();
    if is_there {
        fs::remove_file(path)?;
    }
    Ok(is_there)
}

/// Reads a unit file, if it exists. Fails if `paxos-ctl` did not write it.
fn read_ours(path: &Path) -> io::Result<Option<String>> {
    let text = unless_missing(fs::read_to_string(path))?;
    if text.as_ref().is_some_and(|text| !text.starts_with(unit::MARK)) {
        let message = format!("{} was not written by paxos-ctl; move it away", path.display());
        return Err(io::Error::other(message));
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::process::{Pid, Signal, kill_process};
    use std::cell::Cell;

    /// A fake `systemctl` that records its arguments. `show` prints the `.state` file, and `start`
    /// runs the `.start` script.
    const FAKE: &str = r#"#!/bin/sh
echo "$*" | sed "s/ --no-ask-password//" >> "$0.calls"
case "$1" in
show) cat "$0.state" ;;
start) . "$0.start" ;;
refuse) echo "no such thing" >&2; exit 1 ;;
esac
"#;

    struct FakeSystemd {
        folder: tempfile::TempDir,
        systemd: Systemd,
        identity: Identity,
        started: Cell<Option<u32>>,
    }

    impl Drop for FakeSystemd {
        fn drop(&mut self) {
            let pid = self.started.get().and_then(|pid| i32::try_from(pid).ok());
            if let Some(pid) = pid.and_then(Pid::from_raw) {
                let _ended_already = kill_process(pid, Signal::KILL);
            }
        }
    }

    impl FakeSystemd {
        fn new() -> FakeSystemd {
            let folder = tempfile::tempdir().unwrap();
            let path = |name: &str| folder.path().join(name);
            // Copy executables with the `install` command. If this process wrote the file itself, a
            // child forked by another test could inherit the open descriptor. Executing the file
            // would then fail with "Text file busy".
            let paths = |source: &Path, name: &str| {
                let mut install = Command::new("install");
                let placed = install.args(["-m", "755"]).arg(source).arg(path(name)).status();
                assert!(placed.unwrap().success());
            };
            fs::write(path("fake"), FAKE).unwrap();
            paths(&path("fake"), "systemctl");
            paths(Path::new("/bin/sleep"), "paxos");
            for name in ["units", "links"] {
                fs::create_dir(path(name)).unwrap();
            }
            let systemd = Systemd::new(path("systemctl"), path("units"), path("links"));
            let identity = Identity {
                executable: path("paxos"),
                any_version: false,
                settings: PathBuf::from("600"),
                pid_file: path("paxos.pid"),
            };
            let host = FakeSystemd { folder, systemd, identity, started: Cell::new(None) };
            host.set_state(&["ActiveState=inactive", "InvocationID="]);
            host
        }

        fn path(&self, name: &str) -> PathBuf {
            self.folder.path().join(name)
        }

        /// Sets the output of `show`.
        fn set_state(&self, lines: &[&str]) {
            fs::write(self.path("systemctl.state"), format!("{}\n", lines.join("\n"))).unwrap();
        }

        fn on_start(&self, script: &str) {
            fs::write(self.path("systemctl.start"), script).unwrap();
        }

        /// Returns the `systemctl` commands that ran since the last call, except `show`.
        fn calls(&self) -> Vec<String> {
            let path = self.path("systemctl.calls");
            let text = fs::read_to_string(&path).unwrap_or_default();
            let _none_yet = fs::remove_file(path);
            text.lines().filter(|line| !line.starts_with("show")).map(str::to_owned).collect()
        }

        fn start(&self, directory: &str) -> io::Result<u32> {
            let executable = self.path("paxos");
            let listen = ["0.0.0.0:7022".to_owned()];
            let drop_in = unit::drop_in("c", Path::new(directory), &listen);
            self.systemd.start(&Unit::of_node("c"), drop_in.as_deref(), &executable, &self.identity)
        }
    }

    /// A start script that launches a fake node and writes its pid to the unit's state.
    const RUNS: &str = "\"${0%/*}/paxos\" 600 >/dev/null 2>&1 &
printf 'ActiveState=activating\nInvocationID=2\nUnitFileState=enabled\nMainPID=%s\n' $! \
    > \"$0.state\"";

    #[test]
    fn a_node_is_installed_enabled_and_started() {
        let host = FakeSystemd::new();
        host.on_start(RUNS);
        let pid = host.start("/var/lib/paxos/c").unwrap();
        host.started.set(Some(pid));
        assert!(host.identity.is_process(pid));
        let calls =
            ["daemon-reload", "enable --quiet paxos@c.service", "start --no-block paxos@c.service"];
        assert_eq!(host.calls(), calls);
        let template = fs::read_to_string(host.path("units/paxos@.service")).unwrap();
        assert_eq!(template, unit::template());
        assert_eq!(fs::read_link(host.path("links/c.program")).unwrap(), host.path("paxos"));
        assert!(!host.path("units/paxos@c.service.d").exists());
    }

    #[test]
    fn an_unchanged_unit_is_reloaded_only_if_systemd_has_not_read_it() {
        for (stale, calls) in [
            ("no", &["start --no-block paxos@c.service"][..]),
            ("yes", &["daemon-reload", "start --no-block paxos@c.service"][..]),
        ] {
            let host = FakeSystemd::new();
            fs::write(host.path("units/paxos@.service"), unit::template()).unwrap();
            host.on_start(RUNS);
            let stale = format!("NeedDaemonReload={stale}");
            host.set_state(&[
                "ActiveState=failed",
                "InvocationID=1",
                "UnitFileState=enabled",
                &stale,
            ]);
            host.started.set(Some(host.start("/var/lib/paxos/c").unwrap()));
            assert_eq!(host.calls(), calls);
        }
    }

    #[test]
    fn only_a_custom_directory_has_a_drop_in() {
        let host = FakeSystemd::new();
        let path = host.path("units/paxos@c.service.d/10-paxos.conf");
        let ended = "printf 'ActiveState=failed\\nInvocationID=%s\\nExecMainPID=7\\n' $$ > \
                     \"$0.state\"";
        host.on_start(ended);
        assert_eq!(host.start("/data/c").unwrap(), 7);
        assert!(fs::read_to_string(&path).unwrap().contains("ReadWritePaths=\"/data/c\""));
        host.calls();
        assert_eq!(host.start("/var/lib/paxos/c").unwrap(), 7);
        assert!(!path.exists());
        assert_eq!(host.calls()[0], "daemon-reload");
    }

    #[test]
    fn a_failed_exec_is_not_reported_as_an_exited_node() {
        let host = FakeSystemd::new();
        let state = "ActiveState=activating\\nSubState=auto-restart\\nInvocationID=2\\n\
                     ExecMainPID=7\\nExecMainCode=1\\nExecMainStatus=";
        for (status, runs) in [("203", false), ("226", false), ("78", true), ("1", true)] {
            host.on_start(&format!("printf '{state}{status}\\n' > \"$0.state\""));
            host.set_state(&["ActiveState=inactive", "InvocationID=1"]);
            let started = host.start("/var/lib/paxos/c");
            assert_eq!(started.is_ok(), runs, "{status}: {started:?}");
        }
    }

    #[test]
    fn a_unit_is_stopped_if_there_is_anything_to_stop() {
        let host = FakeSystemd::new();
        for state in ["inactive", "failed"] {
            host.set_state(&[&format!("ActiveState={state}")]);
            assert!(!host.systemd.begin_stop(&unit::name("c")).unwrap());
        }
        assert!(host.calls().is_empty());
        for state in ["active", "activating"] {
            host.set_state(&[&format!("ActiveState={state}")]);
            assert!(host.systemd.begin_stop(&unit::name("c")).unwrap());
            assert_eq!(host.calls(), ["stop --no-block paxos@c.service"]);
        }
    }

    #[test]
    fn destroying_a_cluster_removes_only_its_own_units() {
        let host = FakeSystemd::new();
        let drop_ins = host.path("units/paxos@c.service.d");
        fs::create_dir(&drop_ins).unwrap();
        fs::write(drop_ins.join(unit::DROP_IN), format!("{}.\n", unit::MARK)).unwrap();
        fs::write(drop_ins.join("override.conf"), "[Service]\n").unwrap();
        fs::write(host.path("units/paxos@.service"), unit::template()).unwrap();
        host.set_state(&["ActiveState=inactive", "UnitFileState=enabled"]);
        host.systemd.remove(&Unit::of_node("c")).unwrap();
        assert_eq!(host.calls(), ["disable --quiet paxos@c.service", "daemon-reload"]);
        assert!(drop_ins.join("override.conf").exists() && !drop_ins.join(unit::DROP_IN).exists());
        host.set_state(&["ActiveState=inactive"]);
        host.systemd.remove(&Unit::of_node("c")).unwrap();
        assert!(host.calls().is_empty(), "removal is idempotent");
        host.systemd.remove_template().unwrap();
        host.systemd.remove_template().unwrap();
        assert_eq!(host.calls(), ["daemon-reload"]);
        assert!(!host.path("units/paxos@.service").exists());
    }

    #[test]
    fn a_foreign_unit_is_not_touched() {
        let host = FakeSystemd::new();
        let theirs = "[Service]\nExecStart=/bin/true\n";
        fs::write(host.path("units/paxos@.service"), theirs).unwrap();
        let error = host.start("/var/lib/paxos/c").unwrap_err().to_string();
        assert!(error.contains("paxos@.service was not written by paxos-ctl"), "{error}");
        assert!(host.systemd.remove_template().is_err());
        assert_eq!(fs::read_to_string(host.path("units/paxos@.service")).unwrap(), theirs);
        assert!(host.calls().is_empty());
    }

    #[test]
    fn errors_of_systemctl_are_quoted() {
        let host = FakeSystemd::new();
        let error = host.systemd.run(&["refuse"]).unwrap_err().to_string();
        assert_eq!(error, "systemctl refuse failed with exit status: 1: no such thing");
        let nowhere = Systemd::new("/nowhere/systemctl", "/", "/");
        let error = nowhere.begin_stop(&unit::name("c")).unwrap_err().to_string();
        assert!(
            error.starts_with("systemctl show") && error.ends_with("is not installed"),
            "{error}"
        );
    }
}
