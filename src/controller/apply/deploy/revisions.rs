//! Picks the revision at which a cluster continues after a restore or a recovery.
//!
//! The lost nodes may have issued revisions that are in no backup and on no surviving node. Clients
//! may still hold those revisions. If the cluster issued one of them again, a client's
//! `--if-revision` condition could match a write that the client has never seen.
//!
//! The new revision is therefore the number of microseconds since the start of 2026. That number is
//! above every earlier revision, because no cluster sustains one write per microsecond. Adding a
//! fixed offset to the stored revision would not be enough: two restores of the same backup would
//! then issue the same revisions.

use paxos_ssh_interface::wire::error::{Code, Failure};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The start of 2026, as Unix time.
const EPOCH: Duration = Duration::from_secs(1_767_225_600);

/// Upper bound for revisions, because JSON parsers lose precision above it. Clock-based revisions
/// stay below it for 285 years.
const REVISION_END: u64 = 1 << 53;

/// Returns `given`, or by default a revision derived from the clock. Fails unless the result is
/// above `stored` and below `REVISION_END`.
pub fn next_revision(given: Option<u64>, stored: u64, now: SystemTime) -> Result<u64, Failure> {
    let micros = now.duration_since(UNIX_EPOCH + EPOCH).unwrap_or_default().as_micros();
    let next = given.unwrap_or(u64::try_from(micros).unwrap_or(u64::MAX));
    if stored < next && next < REVISION_END {
        return Ok(next);
    }
    let why = if next > stored {
        format!("is not below {REVISION_END}")
    } else {
        format!("is not above the stored revision, {stored}")
    };
    let hint = "set --revision higher than any revision that the cluster has issued";
    Err(match given {
        Some(_) => Failure::usage(format!("revision {next} {why}; nothing was changed"), hint),
        None => {
            let message = format!(
                "based on this machine's clock, revisions would continue at {next}, which {why}; \
                 nothing was changed"
            );
            Failure::new(Code::BadSettings, message, format!("correct the clock, or {hint}"))
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revisions_continue_at_the_microseconds_since_2026_and_only_upwards() {
        let now = humantime::parse_rfc3339("2026-01-01T00:00:02Z").unwrap();
        let code = |given, stored, now| next_revision(given, stored, now).map_err(|e| e.code);
        assert_eq!(code(None, 1_999_999, now), Ok(2_000_000));
        assert_eq!(code(None, 2_000_000, now), Err(Code::BadSettings));
        assert_eq!(code(None, 0, UNIX_EPOCH), Err(Code::BadSettings));
        assert_eq!(code(Some(3_000_000), 2_000_000, now), Ok(3_000_000));
        assert_eq!(code(Some(7), 7, now), Err(Code::Usage));
        assert_eq!(code(Some(REVISION_END), 7, now), Err(Code::Usage));
    }
}
