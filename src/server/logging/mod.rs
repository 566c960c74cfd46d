//! Sets up logging to standard error, as text or JSON. The log filter comes from `PAXOS_LOG` if
//! that variable is set, and otherwise from the settings.

pub mod lines;

use lines::LogLines;
use paxos_ssh_interface::advice::Advise;
use paxos_ssh_interface::files::environment;
use std::fmt;
use std::io::IsTerminal;
use std::sync::Arc;
use thiserror::Error;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, reload};

/// The environment variable that sets the log filter. It has the syntax of `RUST_LOG`, for example
/// `info` or `warn,paxos_ssh::transport=debug`.
pub const FILTER_VARIABLE: &str = "PAXOS_LOG";

/// The format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum LogFormat {
    /// Human-readable text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// Why logging could not be set up.
#[derive(Debug, Error)]
pub enum LoggingError {
    /// The filter does not parse.
    #[error("invalid log filter {FILTER_VARIABLE}=\"{filter}\" ({reason}); {}", self.hint())]
    Filter {
        /// The filter as given.
        filter: String,
        /// The parser's error.
        reason: String,
    },
    /// The thread that writes the lines cannot be started.
    #[error("cannot start the logging thread: {0}; {hint}", hint = self.hint())]
    Thread(std::io::Error),
    /// Logging has already been set up.
    #[error("logging is already set up; {}", self.hint())]
    Twice,
}

impl Advise for LoggingError {
    fn hint(&self) -> String {
        match self {
            Self::Filter { .. } => format!("try {FILTER_VARIABLE}=info"),
            Self::Thread(_) => "check the thread limit".into(),
            Self::Twice => "set it up only once, at startup".into(),
        }
    }
}

/// A handle for changing the log filter at run time.
#[derive(Clone)]
pub struct LogFilter(Arc<dyn Fn(EnvFilter) -> Result<(), reload::Error> + Send + Sync>);

impl fmt::Debug for LogFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LogFilter")
    }
}

impl LogFilter {
    /// Replaces the log filter. Does nothing if `PAXOS_LOG` is set, because that variable takes
    /// precedence.
    ///
    /// # Errors
    /// Fails if the filter is invalid.
    pub fn set(&self, filter: &str) -> Result<(), LoggingError> {
        if filter_from_env().is_some() {
            return Ok(());
        }
        let filter = parse_filter(filter)?;
        // The error can be ignored. Reloading fails only if the global `tracing` subscriber has
        // been dropped, which does not happen before the process exits.
        let _ = (self.0)(filter);
        Ok(())
    }
}

/// Returns the value of `PAXOS_LOG`. As with the other settings variables, an empty value counts as
/// unset.
fn filter_from_env() -> Option<String> {
    environment::text(FILTER_VARIABLE).filter(|filter| !filter.trim().is_empty())
}

/// Sets up logging for the whole process. `default_filter` is used if `PAXOS_LOG` is not set.
///
/// # Errors
/// Fails if the filter is invalid, if the writer thread cannot be started, or if logging is already
/// set up.
pub fn init(format: LogFormat, default_filter: &str) -> Result<LogFilter, LoggingError> {
    let filter = parse_filter(filter_from_env().as_deref().unwrap_or(default_filter))?;
    let lines = LogLines::of_process().map_err(LoggingError::Thread)?;
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(move || lines.clone())
        .with_ansi(std::io::stderr().is_terminal());
    let (done, filter) = match format {
        LogFormat::Text => {
            let builder = builder.with_filter_reloading();
            let handle = builder.reload_handle();
            (builder.finish().try_init(), LogFilter(Arc::new(move |new| handle.reload(new))))
        }
        LogFormat::Json => {
            let builder = builder.json().flatten_event(true).with_filter_reloading();
            let handle = builder.reload_handle();
            (builder.finish().try_init(), LogFilter(Arc::new(move |new| handle.reload(new))))
        }
    };
    done.map_err(|_| LoggingError::Twice)?;
    Ok(filter)
}

/// Validates a filter. Each comma-separated part must be a log level or have the form
/// `TARGET=LEVEL`.
///
/// `EnvFilter` itself is more lenient. If `info` were mistyped as `inof`, it would enable logging
/// for a module named `inof` and disable all other logging.
///
/// # Errors
/// Returns a description of the problem.
pub fn check(filter: &str) -> Result<(), String> {
    let is_level = |word: &str| !word.is_empty() && word.parse::<LevelFilter>().is_ok();
    let odd = filter.split(',').map(str::trim).find(|part| !part.contains('=') && !is_level(part));
    if let Some(word) = odd {
        return Err(format!(
            "invalid log level {word:?}; use off, error, warn, info, debug or trace, or \
             TARGET=LEVEL"
        ));
    }
    EnvFilter::try_new(without_spaces(filter)).map(|_| ()).map_err(|error| error.to_string())
}

/// Removes the spaces around the commas in a filter.
fn without_spaces(filter: &str) -> String {
    filter.split(',').map(str::trim).collect::<Vec<_>>().join(",")
}

fn parse_filter(filter: &str) -> Result<EnvFilter, LoggingError> {
    EnvFilter::try_new(without_spaces(filter)).map_err(|error| LoggingError::Filter {
        filter: filter.to_owned(),
        reason: error.to_string(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bad_filter_is_named() {
        assert!(parse_filter("warn,paxos_ssh::node=debug").is_ok());
        let error = parse_filter("paxos=loud").unwrap_err().to_string();
        assert!(error.starts_with("invalid log filter PAXOS_LOG=\"paxos=loud\""), "{error}");
    }

    #[test]
    fn a_misspelt_level_is_not_taken_for_a_target() {
        for filter in ["info", "WARN", "off", "warn,paxos_ssh::node=debug", "info, russh=off"] {
            assert_eq!(check(filter), Ok(()), "{filter}");
        }
        for filter in ["inof", "info,paxos_ssh", "paxos=loud", "false", "info,"] {
            assert!(check(filter).is_err(), "{filter}");
        }
    }
}
