//! The `clock` check of `paxos-ctl check`, which measures clock skew between hosts.

use super::report::{Grade, Row, span};
use crate::host::examine::Examined;
use paxos_ssh_interface::transport::pki::certify::BACKDATE;
use std::time::Duration;

/// The clock skew above which the check warns. The logs of several nodes are merged by timestamp,
/// so a larger skew can make an effect appear before its cause.
pub const CLOCK_WARN: Duration = Duration::from_millis(500);

/// The clock skew above which the check fails. Certificates are backdated by this amount. If a
/// host's clock is behind by more than that, the host rejects a new certificate as not yet valid.
pub const CLOCK_FAIL: Duration = BACKDATE;

/// The name under which the report lists the controller's own clock.
pub const CONTROLLER: &str = "paxos-ctl";

/// A host's clock offset from the controller, with its error bound, in microseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Offset {
    /// Positive if the host's clock is ahead.
    pub micros: i64,
    /// The error bound: half the network round-trip time.
    pub uncertain: i64,
}

impl Offset {
    /// Estimates a host's offset, assuming equal network delay in both directions.
    pub fn of(examined: &Examined) -> Offset {
        let Examined { probed, asked, answered } = examined;
        // As in NTP: the controller sent at `asked` and received at `answered`, and the host's
        // clock showed `came` and `left` in between.
        let ahead =
            probed.came.saturating_sub(*asked) / 2 + probed.left.saturating_sub(*answered) / 2;
        let time_on_host = probed.left.saturating_sub(probed.came);
        let transit = answered.saturating_sub(*asked).saturating_sub(time_on_host);
        Offset { micros: ahead, uncertain: (transit / 2).max(0) }
    }
}

/// Returns the offset that is taken to be the correct time: the median of the hosts' offsets.
///
/// With two hosts, the controller's clock (offset 0) is added as a third value. With one host, the
/// controller's clock is taken to be correct.
fn reference_offset(offsets: &[i64]) -> i64 {
    let mut all = offsets.to_vec();
    match all.len() {
        0 | 1 => return 0,
        2 => all.push(0),
        _ => {}
    }
    all.sort_unstable();
    let low = all[(all.len() - 1) / 2];
    let high = all[all.len() / 2];
    low / 2 + high / 2
}

/// Compares each host's clock, and the controller's clock, with the median.
pub fn grade_clocks(offsets: &[(&str, Offset)]) -> Vec<Row> {
    let all: Vec<i64> = offsets.iter().map(|(_, offset)| offset.micros).collect();
    let reference = reference_offset(&all);
    let whom = if all.len() == 1 { "this machine's" } else { "the median" };
    let row_for = |node: &str, micros: i64, uncertain: i64, remedy: String| {
        // Subtract the error bound, so that a slow network does not look like clock skew.
        let skew = micros.unsigned_abs().saturating_sub(uncertain.unsigned_abs());
        let grade = Grade::at_most(Duration::from_micros(skew), CLOCK_WARN, CLOCK_FAIL);
        let direction = if micros < 0 { "behind" } else { "ahead of" };
        let off = span(micros.unsigned_abs());
        let uncertain = span(uncertain.unsigned_abs());
        let detail = format!("{off} {direction} {whom} (within {uncertain})");
        Row::new(grade, node, "clock", detail, remedy)
    };
    let mut rows = Vec::new();
    for (node, offset) in offsets {
        let remedy =
            format!("synchronize the clock on the host of {node} with chrony or systemd-timesyncd");
        rows.push(row_for(node, offset.micros.saturating_sub(reference), offset.uncertain, remedy));
    }
    if offsets.len() > 1 {
        // All offsets are measured relative to the controller's clock, so that clock has no error
        // bound of its own. Use the smallest error bound among the hosts.
        let uncertain = offsets.iter().map(|(_, offset)| offset.uncertain).min().unwrap_or(0);
        let remedy =
            "correct the clock of this machine: it sets the validity dates of certificates";
        rows.push(row_for(CONTROLLER, reference.saturating_neg(), uncertain, remedy.to_owned()));
    }
    rows
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::probed::Probed;
    use crate::tools::check::machine::tests::probed;

    const SECOND: i64 = 1_000_000;

    fn offset(micros: i64) -> Offset {
        Offset { micros, uncertain: 0 }
    }

    #[test]
    fn a_clock_is_read_at_the_midpoint_of_the_round_trip() {
        // The round trip takes 200 µs. The host spends 100 µs on the request, which leaves 50 µs
        // for each direction.
        let quick = Probed { came: 5_150, left: 5_250, ..probed() };
        let examined = Examined { probed: quick, asked: 100, answered: 300 };
        assert_eq!(Offset::of(&examined), Offset { micros: 5_000, uncertain: 50 });
        let behind = Probed { came: i64::MIN, left: i64::MIN, ..probed() };
        let absurd = Examined { probed: behind, asked: i64::MAX, answered: i64::MAX };
        assert!(Offset::of(&absurd).micros < 0, "whatever a host says, nothing overflows");
        assert_eq!(grade_clocks(&[("n1", Offset::of(&absurd))])[0].verdict, Grade::Fail);
    }

    #[test]
    fn the_clock_that_differs_from_most_is_the_wrong_one() {
        let grades = |offsets: &[i64]| -> Vec<Grade> {
            let named: Vec<(&str, Offset)> = offsets.iter().map(|m| ("n", offset(*m))).collect();
            grade_clocks(&named).iter().map(|row| row.verdict).collect()
        };
        use Grade::{Fail, Pass, Warn};
        assert_eq!(grades(&[0, 0, 2 * SECOND]), [Pass, Pass, Warn, Pass]);
        assert_eq!(grades(&[0, -301 * SECOND, 0]), [Pass, Fail, Pass, Pass]);
        let all = [600 * SECOND; 3];
        assert_eq!(grades(&all), [Pass, Pass, Pass, Fail], "the controller's clock is wrong");
        assert_eq!(grades(&[0, 600 * SECOND]), [Pass, Fail, Pass], "the controller breaks the tie");
        assert_eq!(grades(&[600 * SECOND]), [Fail]);
        assert_eq!(grades(&[0, 0, 0, 600 * SECOND]), [Pass, Pass, Pass, Fail, Pass]);
        assert!(grades(&[]).is_empty());
    }

    #[test]
    fn a_slow_connection_does_not_fail_a_clock() {
        let far = Offset { micros: 2 * SECOND, uncertain: 1_600_000 };
        let rows = grade_clocks(&[("n1", offset(0)), ("n2", far), ("n3", offset(0))]);
        assert_eq!(rows[1].verdict, Grade::Pass);
        assert!(rows[1].detail.contains("2.0 s ahead of") && rows[1].detail.contains("1.6 s"));
    }
}
