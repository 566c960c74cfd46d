//! Runs a program on this machine and captures its output, with limits on time and size.

use super::child::ChildGuard;
use super::pipe::{StderrCollector, TimedReader};
use std::io::{self, ErrorKind};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use thiserror::Error;

/// The size limit for the output. It is high because the output of `ansible-inventory` repeats
/// every variable for each host.
pub(crate) const OUTPUT_BYTES_MAX: usize = 128 << 20;

/// Why a program delivered no output. Each message completes a sentence that starts with the
/// program's name.
#[derive(Debug, Error)]
pub(crate) enum CaptureError {
    #[error("is not installed")]
    Missing,
    #[error("cannot be run: {0}")]
    Io(io::Error),
    #[error("did not finish within {} s", .0.as_secs())]
    TimedOut(Duration),
    #[error("printed more than {OUTPUT_BYTES_MAX} bytes")]
    TooLong,
    #[error("{status}: {stderr}")]
    Failed { status: String, stderr: String },
}

/// Runs `command` without input, and returns its standard output. Kills it after `limit`.
pub(crate) fn capture(command: &mut Command, limit: Duration) -> Result<Vec<u8>, CaptureError> {
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(|error| match error.kind() {
        ErrorKind::NotFound => CaptureError::Missing,
        _ => CaptureError::Io(error),
    })?;
    let stdout = child.stdout.take().expect("standard output is a pipe");
    let stderr = StderrCollector::new(child.stderr.take().expect("standard error is a pipe"));
    let mut child = ChildGuard::new(child);
    let mut output = Vec::new();
    let read =
        TimedReader::new(stdout).copy_to(&mut output, OUTPUT_BYTES_MAX, Instant::now() + limit);
    read.map_err(|error| match error.kind() {
        ErrorKind::TimedOut => CaptureError::TimedOut(limit),
        ErrorKind::FileTooLarge => CaptureError::TooLong,
        _ => CaptureError::Io(error),
    })?;
    child.must_have_succeeded().map_err(|status| {
        stderr.finish();
        CaptureError::Failed { status, stderr: stderr.text() }
    })?;
    Ok(output)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str, limit: Duration) -> Result<Vec<u8>, CaptureError> {
        capture(Command::new("sh").args(["-c", script]), limit)
    }

    #[test]
    fn only_a_program_that_succeeds_in_time_delivers_output() {
        let long = Duration::from_secs(60);
        assert_eq!(shell("echo out; echo err >&2", long).unwrap(), b"out\n");
        let failed = shell("echo out; echo err >&2; exit 3", long).unwrap_err();
        assert!(matches!(failed, CaptureError::Failed { .. }), "{failed}");
        let hung = shell("exec sleep 600", Duration::from_millis(20)).unwrap_err();
        assert!(matches!(hung, CaptureError::TimedOut(_)), "{hung}");
        let missing = capture(&mut Command::new("/no/such/program"), long).unwrap_err();
        assert!(matches!(missing, CaptureError::Missing), "{missing}");
    }
}
