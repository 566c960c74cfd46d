//! Internal subcommands that the binary uses to start its own helper processes. They do not appear
//! in the help.

use super::lock::{gate, guard, monitor};
use super::{exit, output, sidecar, supervise, survey};
use paxos_ssh_controller::host::agent;
use paxos_ssh_controller::host::agent::background::{self, DAEMONISE, SUPERVISE};
use paxos_ssh_controller::host::agent::remains::{SURVEY, SURVEY_VERSION};
use paxos_ssh_controller::host::protocol::AGENT;
use paxos_ssh_controller::host::reach::tunnel::{self, TUNNEL};
use paxos_ssh_controller::host::sidecar::call;
use paxos_ssh_controller::host::unit::SERVE;
use paxos_ssh_interface::wire::error::Code;
use std::ffi::OsString;
use std::path::Path;

/// Runs an internal subcommand and returns its exit status. Returns `None` if the first argument is
/// not an internal subcommand.
pub(super) fn run(args: &[OsString]) -> Option<u8> {
    let (word, rest) = args.get(1..)?.split_first()?;
    match word.to_str()? {
        DAEMONISE => Some(become_daemon(rest)),
        SUPERVISE => Some(supervise::run(rest)),
        SERVE => Some(become_service(rest)),
        AGENT | call::AGENT => Some(become_agent()),
        call::SUPERVISED_SIDECAR => Some(become_supervised_sidecar(rest)),
        SURVEY => Some(survey::run(rest, survey::remains)),
        SURVEY_VERSION => Some(survey::run(rest, survey::cluster_version)),
        TUNNEL => Some(become_tunnel(rest)),
        guard::GUARD => Some(guard::run()),
        gate::GATE => Some(gate::run(rest)),
        monitor::MONITOR => Some(monitor::run()),
        _ => None,
    }
}

/// Replaces this process with the given command, and returns only on failure. See
/// [`background::become_daemon`].
fn become_daemon(args: &[OsString]) -> u8 {
    let error = match args {
        [pid_file, dashes, command @ ..] if dashes == "--" => {
            background::become_daemon(Path::new(pid_file), command)
        }
        _ => std::io::Error::new(std::io::ErrorKind::InvalidInput, "expected PIDFILE -- COMMAND"),
    };
    output::stderr(format!("paxos: cannot start the node: {error}\n").as_bytes());
    Code::Internal.exit()
}

/// Starts the node as a service. Like [`become_daemon`], returns only on failure. See
/// [`background::become_service`].
fn become_service(args: &[OsString]) -> u8 {
    let error = match args {
        [directory, settings] => {
            background::become_service(Path::new(directory), Path::new(settings))
        }
        _ => std::io::Error::new(std::io::ErrorKind::InvalidInput, "expected DIRECTORY SETTINGS"),
    };
    output::stderr(format!("paxos: cannot start the node: {error}\n").as_bytes());
    Code::Internal.exit()
}

/// Runs a sidecar under the built-in supervisor. The first argument is the path of the settings
/// file.
fn become_supervised_sidecar(args: &[OsString]) -> u8 {
    if let Err(error) = supervise::die_with_supervisor() {
        output::stderr(format!("paxos: cannot start the sidecar: {error}\n").as_bytes());
        return Code::Internal.exit();
    }
    sidecar::run(["--config".into()].into_iter().chain(args.first().cloned()).collect())
}

fn become_agent() -> u8 {
    match agent::serve(std::io::stdin().lock(), std::io::stdout().lock()) {
        Ok(()) => exit::DONE,
        Err(error) => {
            output::stderr(format!("paxos: the agent failed: {error}\n").as_bytes());
            Code::Internal.exit()
        }
    }
}

fn become_tunnel(args: &[OsString]) -> u8 {
    let port = args.first().and_then(|port| port.to_str()?.parse().ok());
    let result = match port {
        Some(port) => tunnel::run(port, std::io::stdin(), std::io::stdout()),
        None => Err(std::io::Error::new(std::io::ErrorKind::InvalidInput, "expected PORT")),
    };
    match result {
        Ok(()) => exit::DONE,
        Err(error) => {
            output::stderr(format!("paxos: cannot reach the node: {error}\n").as_bytes());
            Code::Internal.exit()
        }
    }
}
