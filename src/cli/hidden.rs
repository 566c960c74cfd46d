//! Internal subcommands that the binary uses to start its own helper processes. They do not appear
//! in the help.

use super::lock::{gate, guard, monitor};
use super::{exit, output, sidecar, supervise, survey};
use paxos_ssh_controller::host::agent;
use paxos_ssh_controller::host::agent::background::{self, DAEMONISE, SUPERVISE};
use paxos_ssh_controller::host::agent::remains::{SURVEY, SURVEY_VERSION};
use paxos_ssh_controller::host::protocol::{AGENT, SIDECAR_AGENT};
use paxos_ssh_controller::host::reach::tunnel::{self, TUNNEL};
use paxos_ssh_controller::host::service::SUPERVISED_SIDECAR;
use paxos_ssh_controller::host::unit::SERVE;
use paxos_ssh_interface::wire::error::Code;
use std::ffi::OsString;
use std::io;
use std::path::Path;

/// Runs an internal subcommand and returns its exit status. Returns `None` if the first argument is
/// not an internal subcommand.
pub(super) fn run(args: &[OsString]) -> Option<u8> {
    let (word, rest) = args.get(1..)?.split_first()?;
    match word.to_str()? {
        DAEMONISE => Some(report("cannot start the node", Err(become_daemon(rest)))),
        SUPERVISE => Some(supervise::run(rest)),
        SERVE => Some(report("cannot start the node", Err(become_service(rest)))),
        AGENT | SIDECAR_AGENT => Some(report("the agent failed", become_agent())),
        SUPERVISED_SIDECAR => Some(become_supervised_sidecar(rest)),
        SURVEY => Some(survey::run(rest, survey::remains)),
        SURVEY_VERSION => Some(survey::run(rest, survey::cluster_version)),
        TUNNEL => Some(report("cannot reach the node", become_tunnel(rest))),
        guard::GUARD => Some(guard::run()),
        gate::GATE => Some(gate::run(rest)),
        monitor::MONITOR => Some(monitor::run()),
        _ => None,
    }
}

/// Prints the error in `result` after `what`, if there is one, and returns the exit status.
fn report(what: &str, result: io::Result<()>) -> u8 {
    let Err(error) = result else { return exit::DONE };
    output::stderr(format!("paxos: {what}: {error}\n").as_bytes());
    Code::Internal.exit()
}

/// Replaces this process with the given command, and returns only on failure.
fn become_daemon(args: &[OsString]) -> io::Error {
    match args {
        [pid_file, dashes, command @ ..] if dashes == "--" => {
            background::become_daemon(Path::new(pid_file), command)
        }
        _ => io::Error::other("expected PIDFILE -- COMMAND"),
    }
}

/// Replaces this process, which systemd has started, with a node. Returns only on failure.
fn become_service(args: &[OsString]) -> io::Error {
    let [directory, settings] = args else {
        return io::Error::other("expected DIRECTORY SETTINGS");
    };
    background::become_service(Path::new(directory), Path::new(settings))
}

/// Runs a sidecar under the built-in supervisor. The first argument is the path of the settings
/// file.
fn become_supervised_sidecar(args: &[OsString]) -> u8 {
    if let Err(error) = supervise::die_with_supervisor() {
        return report("cannot start the sidecar", Err(error));
    }
    sidecar::run(["--config".into()].into_iter().chain(args.first().cloned()).collect())
}

fn become_agent() -> io::Result<()> {
    agent::serve(io::stdin().lock(), io::stdout().lock())
}

fn become_tunnel(args: &[OsString]) -> io::Result<()> {
    let port = args.first().and_then(|port| port.to_str()?.parse().ok());
    tunnel::run(port.ok_or_else(|| io::Error::other("expected PORT"))?, io::stdin(), io::stdout())
}
