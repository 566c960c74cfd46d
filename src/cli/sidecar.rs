//! `paxos sidecar`: its flags, and the signals that stop it or make it reload.

use super::daemon::stop::LOG_FLUSH_TIMEOUT;
use super::output;
use crate::sidecar::settings::{AWAIT_IMPORT, SETTINGS, SidecarSettings, TRUST_NETWORK, Values};
use crate::telemetry::log::info;
use crate::telemetry::logging::{self, LogFormat};
use crate::telemetry::{log_file, log_lines};
use crate::wire::error::{Code, Failure};
use crate::wire::words::request::Format;
use clap::{Arg, Command};
use std::ffi::OsString;
use std::future::Future;
use std::path::PathBuf;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

/// How long to wait for the runtime's remaining tasks after all requests have finished.
const RUNTIME_STOP_MAX: Duration = Duration::from_secs(1);

/// The help text below the flags.
const ENVIRONMENT: &str = "Each setting can also be set in the --config file (ssh_config: FILE) \
    or in the environment (PAXOS_CFG__SSH_CONFIG=FILE). Flags override the environment, which \
    overrides the file.";

/// Builds the argument parser of `paxos sidecar`, with one flag per setting.
pub fn grammar() -> Command {
    let about = "Connects local applications to the cluster through the CLI, HTTP or etcd's API";
    let config =
        Arg::new("config").long("config").value_name("FILE").help("Reads settings from this file");
    let setting = |setting: &'static crate::sidecar::settings::Setting| {
        let help = format!("{} [default: {}]", setting.summary, setting.default);
        let flag = Arg::new(setting.flag).long(setting.flag).value_name(setting.value).help(help);
        match setting.flag {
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
        Some(settings) => serve(settings),
        None => Ok(()),
    });
    // Flush pending log messages, because the logging thread dies with the process.
    log_lines::flush(LOG_FLUSH_TIMEOUT);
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
    if let Some(path) = given.get_one::<String>("config") {
        values.read_file(&PathBuf::from(path))?;
    }
    let text = |text: OsString| text.to_string_lossy().into_owned();
    values.read_environment(std::env::vars_os().map(|(name, value)| (text(name), text(value))))?;
    for setting in SETTINGS {
        if let Some(all) = given.get_many::<String>(setting.flag) {
            let value = all.cloned().collect::<Vec<_>>().join(",");
            values.set(&setting.key(), value, format!("--{}", setting.flag))?;
        }
    }
    values.to_settings().map(Some)
}

fn serve(settings: SidecarSettings) -> Result<(), Failure> {
    logging::init(LogFormat::Text, "info")
        .map_err(|error| Failure::of(Code::BadSettings, &error))?;
    log_lines::rotate(log_file::SIDECAR_LOG.as_ref(), log_file::SIDECAR_BYTES_MAX);
    super::daemon::disable_huge_pages();
    let internal = |error: std::io::Error| {
        let hint = "check the limits of threads and open files (ulimit -a)";
        Failure::new(Code::Internal, format!("cannot start: {error}"), hint)
    };
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let runtime = runtime.map_err(internal)?;
    let ended = runtime.block_on(async {
        let stopped = stop_signal().map_err(internal)?;
        let hangups = signal(SignalKind::hangup()).map_err(internal)?;
        crate::sidecar::run_until(settings, Some(hangups), stopped).await
    });
    runtime.shutdown_timeout(RUNTIME_STOP_MAX);
    ended
}

/// Installs handlers for SIGTERM and SIGINT, and returns a future that completes when either signal
/// arrives.
fn stop_signal() -> std::io::Result<impl Future<Output = ()>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => info!("stopping (SIGTERM)"),
            _ = interrupt.recv() => info!("stopping (SIGINT)"),
        }
    })
}
