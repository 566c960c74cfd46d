//! `paxos sidecar`: its flags, and the other sources of its settings.

use super::output;
use clap::{Arg, Command};
use paxos_ssh_interface::command::words::request::Format;
use paxos_ssh_interface::files::environment;
use paxos_ssh_interface::wire::error::Failure;
use paxos_ssh_server::sidecar::settings::{
    AWAIT_IMPORT, SETTINGS, SidecarSettings, TRUST_NETWORK, Values,
};
use std::ffi::OsString;
use std::path::PathBuf;

/// The help text below the flags.
const ENVIRONMENT: &str = "Each setting can also be set in the --config file (ssh_config: FILE) \
    or in the environment (PAXOS_CFG__SSH_CONFIG=FILE). Flags override the environment, which \
    overrides the file. If none of them sets ssh_config, PAXOS_SSH_CONFIG is used.";

/// Builds the argument parser of `paxos sidecar`, with one flag per setting.
pub fn grammar() -> Command {
    let about = "Connects local applications to the cluster through the CLI, HTTP or etcd's API";
    let config =
        Arg::new("config").long("config").value_name("FILE").help("Reads settings from this file");
    let setting = |setting: &'static paxos_ssh_server::sidecar::settings::Setting| {
        let help = format!("{} [default: {}]", setting.summary, setting.default);
        let flag = Arg::new(setting.flag).long(setting.flag).value_name(setting.value).help(help);
        match setting.flag {
            "ssh-config" => flag.short('F'),
            AWAIT_IMPORT => flag.num_args(0..=1).default_missing_value("true"),
            TRUST_NETWORK | "etcd-listen" => flag.action(clap::ArgAction::Append),
            _ => flag,
        }
    };
    let command = Command::new("paxos sidecar").about(about).after_help(ENVIRONMENT);
    command.arg(config).args(SETTINGS.iter().map(setting))
}

/// Runs a sidecar until a signal stops it, and returns the exit status.
pub(super) fn run(args: Vec<OsString>) -> u8 {
    let ended = settings(args).and_then(|settings| match settings {
        Some(settings) => paxos_ssh_server::daemon::sidecar::run(settings),
        None => Ok(()),
    });
    match ended {
        Ok(()) => 0,
        Err(failure) => output::print_failure(&failure, Format::Table),
    }
}

/// Reads the settings from the file, the environment and the flags. For `--help`, prints the help
/// and returns `None`.
fn settings(args: Vec<OsString>) -> Result<Option<SidecarSettings>, Failure> {
    let args = std::iter::once(OsString::from("paxos sidecar")).chain(args);
    let given = match grammar().try_get_matches_from(args) {
        Ok(given) => given,
        Err(error) if !error.use_stderr() => {
            output::stdout(error.to_string().as_bytes());
            return Ok(None);
        }
        Err(error) => {
            let text = error.to_string();
            let what = text.lines().next().unwrap_or_default().trim_start_matches("error: ");
            return Err(Failure::usage(what, "\"paxos sidecar --help\" lists the flags"));
        }
    };
    let mut values = Values::default();
    // This variable is meant for all commands, so any setting of the sidecar itself overrides it.
    if let Some(path) = environment::path("PAXOS_SSH_CONFIG") {
        values.set("ssh_config", path.to_string_lossy().into_owned(), "PAXOS_SSH_CONFIG".into())?;
    }
    if let Some(path) = given.get_one::<String>("config") {
        values.read_file(&PathBuf::from(path))?;
    }
    values.read_environment(environment::all())?;
    values.read_empty_variables(environment::is_empty);
    for setting in SETTINGS {
        if let Some(all) = given.get_many::<String>(setting.flag) {
            let value = all.cloned().collect::<Vec<_>>().join(",");
            values.set(&setting.key(), value, format!("--{}", setting.flag))?;
        }
    }
    values.to_settings().map(Some)
}
