//! Formats durations for messages that people read.

use std::time::Duration;

/// Rounds a duration to the precision that a reader needs: `250ms`, `2.5s`, `45s`, `5m 30s`,
/// `2h 53m` or `90 days`.
///
/// Do not use this for values that a program parses, such as the output of `config show`.
pub fn rounded(duration: Duration) -> String {
    let micros = duration.as_micros();
    // The duration in each unit, rounded to the nearest whole number. `tenths` are of a second.
    let [millis, tenths, seconds, minutes, hours, days] =
        [1, 100, 1_000, 60_000, 3_600_000, 86_400_000]
            .map(|unit_millis: u128| (micros + unit_millis * 500) / (unit_millis * 1_000));
    let two_units = |count: u128, large: &str, small: &str| match (count / 60, count % 60) {
        (whole, 0) => format!("{whole}{large}"),
        (whole, remainder) => format!("{whole}{large} {remainder}{small}"),
    };
    if (1..1_000).contains(&micros) {
        format!("{micros}us")
    } else if (1..1_000).contains(&millis) {
        format!("{millis}ms")
    } else if tenths < 100 && tenths % 10 != 0 {
        format!("{}.{}s", tenths / 10, tenths % 10)
    } else if seconds < 120 {
        format!("{seconds}s")
    } else if minutes < 60 {
        two_units(seconds, "m", "s")
    } else if hours < 48 {
        two_units(minutes, "h", "m")
    } else if hours < 240 && hours % 24 != 0 {
        format!("{} days {}h", hours / 24, hours % 24)
    } else {
        format!("{days} days")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn needless_precision_is_dropped() {
        assert_eq!(rounded(Duration::ZERO), "0s");
        assert_eq!(rounded(Duration::from_nanos(2_499_998_839)), "2.5s");
        assert_eq!(rounded(Duration::from_micros(999_900)), "1s");
        assert_eq!(rounded(Duration::from_secs(90 * 86_400)), "90 days");
        assert!(rounded(Duration::MAX).ends_with(" days"));
    }

    #[test]
    fn every_magnitude_is_short_and_within_five_percent() {
        let mut duration = Duration::from_millis(10);
        while duration < Duration::from_secs(1_000_000_000) {
            let text = rounded(duration);
            let parsed = humantime::parse_duration(&text).unwrap();
            assert!(text.len() <= 10, "{text}");
            assert!(parsed.abs_diff(duration) <= duration / 20, "{duration:?} became {text}");
            duration += duration / 97;
        }
    }
}
