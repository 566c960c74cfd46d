//! Parses sizes and durations, accepting the notations that users know from other tools.

use std::time::Duration;

/// The unit prefixes from kilo to peta, in ascending order.
const PREFIXES: &str = "kmgtp";

/// The maximum number of decimal places in a size. Further digits would be worth less than a byte.
const FRACTION_DIGITS_MAX: usize = 18;

/// Limits on the number of components in a duration (`1h 30m` has two), and on the digits in each
/// component. `humantime` panics if the components add up to exactly 2⁶⁴ seconds, and these limits
/// keep the sum below that value.
const PARTS_MAX: usize = 32;
const PART_DIGITS_MAX: usize = 10;

/// Parses a size into bytes, rounded down: `100`, `1.5GiB`, `8 gb`.
///
/// `KB`, `MB` and so on are powers of 1000. `KiB`, Kubernetes's `Ki` and systemd's `K` are powers
/// of 1024. Letter case is ignored.
pub fn size(text: &str) -> Option<u64> {
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at(end);
    let unit = u128::from(unit_bytes(&unit.trim().to_ascii_lowercase())?);
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    // Reject numbers that the user may have meant differently. `010` could be octal. In a plain
    // byte count such as `2.048`, the point could be a thousands separator.
    let is_ambiguous =
        (whole.len() > 1 && whole.starts_with('0')) || (unit == 1 && !fraction.is_empty());
    if is_ambiguous || fraction.len() > FRACTION_DIGITS_MAX {
        return None;
    }
    let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
    let scale = 10_u128.pow(u32::try_from(fraction.len()).ok()?);
    u64::try_from(digits.checked_mul(unit)? / scale).ok()
}

/// Returns the number of bytes in `unit`, which must be in lower case.
fn unit_bytes(unit: &str) -> Option<u64> {
    if matches!(unit, "" | "b" | "byte" | "bytes") {
        return Some(1);
    }
    let (prefix, rest) = unit.split_at_checked(1)?;
    let base: u64 = match rest {
        "" | "i" | "ib" => 1024,
        "b" => 1000,
        _ => return None,
    };
    Some(base.pow(u32::try_from(PREFIXES.find(prefix)?).ok()? + 1))
}

/// Parses a duration with its unit: `1.5s`, `2 Minutes`, `1H30M`, `PT30S`. Letter case is ignored,
/// but an [ambiguous](ambiguity) `M` is refused.
pub fn duration(text: &str) -> Option<Duration> {
    if has_ambiguous_unit(text) {
        return None;
    }
    let text = text.trim().to_lowercase();
    let text = text.strip_prefix("pt").unwrap_or(&text);
    let long_names = [("millisecond", "ms"), ("microsecond", "us"), ("msec", "ms")];
    let text = long_names.iter().fold(text.to_owned(), |text, (long, short)| {
        text.replace(&format!("{long}s"), short).replace(long, short)
    });
    strict_duration(&text)
}

/// Returns advice if `text` is a duration such as `1M`, which some programs read as minutes and
/// others as months.
pub fn ambiguity(text: &str) -> Option<&'static str> {
    has_ambiguous_unit(text)
        .then_some("the unit M is ambiguous; write m for minutes, or months, as in 5m or 6months")
}

/// Returns whether `text` has the unit `M`. After `PT` or `H`, that can only mean minutes.
fn has_ambiguous_unit(text: &str) -> bool {
    let units = text.split(|c: char| !c.is_alphabetic());
    let is_before_minutes = |unit: &&str| *unit == "H" || unit.eq_ignore_ascii_case("pt");
    units.take_while(|unit| !is_before_minutes(unit)).any(|unit| unit == "M")
}

/// Parses a duration in the syntax of the `humantime` crate, without the extra notations of
/// `duration`.
fn strict_duration(text: &str) -> Option<Duration> {
    // `humantime` ignores spaces between digits, so remove spaces before counting digits.
    let joined: String = text.split_whitespace().collect();
    let numbers = || joined.split(|c: char| !c.is_ascii_digit()).filter(|part| !part.is_empty());
    let is_safe = match numbers().count() {
        0 | 1 => true,
        count => count <= PARTS_MAX && numbers().all(|part| part.len() <= PART_DIGITS_MAX),
    };
    is_safe.then(|| humantime::parse_duration(text).ok())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_as_other_programs_write_them() {
        for (text, bytes) in [
            ("0", 0),
            ("100", 100),
            ("100 B", 100),
            ("4096 bytes", 4096),
            ("64k", 64 << 10),
            ("64kB", 64_000),
            ("512M", 512 << 20),
            ("512m", 512 << 20),
            ("64 mib", 64 << 20),
            ("500MB", 500_000_000),
            ("8G", 8 << 30),
            ("8Gi", 8 << 30),
            ("8GB", 8_000_000_000),
            ("8\u{a0}gb", 8_000_000_000),
            ("1.5GiB", 3 << 29),
            ("0.5G", 1 << 29),
            (".5G", 1 << 29),
            ("0.1KiB", 102),
            ("1TiB", 1 << 40),
            ("1 TB", 1_000_000_000_000),
        ] {
            assert_eq!(size(text), Some(bytes), "{text}");
        }
        let long = format!("0.{}1G", "0".repeat(60));
        for text in ["", ".", "MiB", "-1G", "1,5GiB", "1.2.3G", "2.048", "010M", "50%", "8 Gbit"] {
            assert_eq!(size(text), None, "{text:?}");
        }
        for text in ["1ä", "1 024K", "99999999999999GiB", &"9".repeat(50), &long] {
            assert_eq!(size(text), None, "{text:?}");
        }
    }

    #[test]
    fn durations_are_read_in_any_letter_case() {
        for (text, millis) in [
            ("1.5s", 1500),
            ("5S", 5000),
            ("250 MS", 250),
            ("250 milliseconds", 250),
            ("250msecs", 250),
            ("2 Minutes", 120_000),
            ("10MIN", 600_000),
            ("1H 30M", 5_400_000),
            ("PT1M30S", 90_000),
            ("9000000000000000000ns", 9_000_000_000_000),
        ] {
            assert_eq!(duration(text), Some(Duration::from_millis(millis)), "{text}");
        }
        for text in ["", "5", "1,5s", "-5s", "fast", "PT"] {
            assert_eq!(duration(text), None, "{text:?}");
        }
        assert_eq!(duration("6months"), Some(Duration::from_secs(6 * 2_630_016)));
        assert_eq!(duration("30D"), strict_duration("30d"));
    }

    #[test]
    fn a_capital_m_is_ambiguous() {
        for text in ["1M", "10 M", "1.5M", "1h30M", "1M30S", "1y 6M"] {
            assert_eq!(duration(text), None, "{text}");
            assert!(ambiguity(text).is_some(), "{text}");
        }
    }

    #[test]
    fn a_duration_that_overflows_is_refused() {
        for text in ["18446744073709551615s1000ms", "1844674407 3709551615s 1000ms"] {
            assert_eq!(duration(text), None, "{text}");
        }
    }
}
