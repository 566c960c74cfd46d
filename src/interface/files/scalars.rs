//! Converts YAML scalars to strings, numbers and booleans in the same way as Ansible.
//!
//! Ansible uses YAML 1.1, which has surprising rules for unquoted values. For example, `022` is the
//! octal number 18, and `no` is false.

use super::yaml::{Form, Scalar};

/// The type that YAML 1.1 gives an unquoted value.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Plain {
    Bool(bool),
    Integer(i64),
    Float(f64),
    Text,
}

impl Scalar {
    /// Converts the value to an integer as Ansible does. Unquoted `022` is 18, but quoted `'022'`
    /// is 22.
    pub fn whole(&self) -> Option<i64> {
        match (self.form, plain(&self.text)) {
            (Form::Plain, Plain::Integer(number)) => Some(number),
            // Truncate the fraction, like Python's `int()`.
            (Form::Plain, Plain::Float(number)) if number.abs() < 1e15 => Some(number as i64),
            _ => digits(self.text.trim(), 10),
        }
    }

    /// Like [`Scalar::whole`], but also converts true to 1 and false to 0, as Python does.
    pub fn whole_or_truth(&self) -> Option<i64> {
        match (self.form, plain(&self.text)) {
            (Form::Plain, Plain::Bool(truth)) => Some(i64::from(truth)),
            _ => self.whole(),
        }
    }

    /// Converts the value to a string as Ansible does, which normalises unquoted numbers (`007`
    /// becomes `7`).
    ///
    /// Returns `None` for an unquoted boolean, because that is always a mistake where a string is
    /// expected.
    pub fn to_text(&self) -> Option<String> {
        match plain(&self.text) {
            _ if self.form != Form::Plain => Some(self.text.clone()),
            Plain::Bool(_) => None,
            Plain::Integer(number) => Some(number.to_string()),
            Plain::Float(number) => Some(format!("{number:?}")),
            Plain::Text => Some(self.text.clone()),
        }
    }

    /// Converts the value to a boolean, accepting every spelling that Ansible accepts.
    pub fn truth(&self) -> Option<bool> {
        match self.text.trim().to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" | "y" | "t" | "1" => Some(true),
            "false" | "no" | "off" | "n" | "f" | "0" => Some(false),
            _ => None,
        }
    }

    /// Parses the value of a numeric `paxos_*` variable. Unlike in YAML 1.1, a leading zero does
    /// not mean octal. The prefixes `0x`, `0o` and `0b` are accepted, as are forms like `1_000` and
    /// `7022.0`.
    pub fn count(&self) -> Option<u64> {
        let text = self.text.trim();
        let text = text.strip_prefix('+').unwrap_or(text);
        let radix = |prefix: &str, radix: u32| {
            let rest = text.to_ascii_lowercase().strip_prefix(prefix)?.to_owned();
            digits(&rest, radix)
        };
        if let Some(number) = radix("0x", 16).or_else(|| radix("0o", 8)).or_else(|| radix("0b", 2))
        {
            return u64::try_from(number).ok();
        }
        if let Ok(number) = text.replace('_', "").parse() {
            return Some(number);
        }
        let number: f64 = text.parse().ok()?;
        (number.fract() == 0.0 && (0.0..1e15).contains(&number)).then_some(number as u64)
    }
}

/// Parses an integer in base `radix`, which may have a sign and underscores.
fn digits(text: &str, radix: u32) -> Option<i64> {
    let is_digit = |c: char| c == '_' || c.is_digit(radix);
    let (sign, rest) = match text.strip_prefix('-') {
        Some(rest) => (-1, rest),
        None => (1, text.strip_prefix('+').unwrap_or(text)),
    };
    if !rest.chars().all(is_digit) {
        return None;
    }
    i64::from_str_radix(&rest.replace('_', ""), radix).ok().map(|number| sign * number)
}

/// Determines the type and value of an unquoted scalar by the rules of YAML 1.1.
fn plain(text: &str) -> Plain {
    match text {
        "yes" | "Yes" | "YES" | "true" | "True" | "TRUE" | "on" | "On" | "ON" => {
            return Plain::Bool(true);
        }
        "no" | "No" | "NO" | "false" | "False" | "FALSE" | "off" | "Off" | "OFF" => {
            return Plain::Bool(false);
        }
        _ => {}
    }
    let (sign, rest) = match text.strip_prefix('-') {
        Some(rest) => (-1, rest),
        None => (1, text.strip_prefix('+').unwrap_or(text)),
    };
    if !rest.starts_with(|c: char| c.is_ascii_digit()) {
        return Plain::Text;
    }
    let whole = match rest {
        "0" => Some(0),
        _ if rest.starts_with("0x") => digits(&rest[2..], 16),
        _ if rest.starts_with("0b") => digits(&rest[2..], 2),
        _ if rest.starts_with('0') => digits(rest, 8),
        _ if rest.contains(':') => sexagesimal(rest),
        _ => digits(rest, 10),
    };
    if let Some(number) = whole {
        return Plain::Integer(sign * number);
    }
    match parse_float(rest) {
        Some(number) => Plain::Float(f64::from(sign as i32) * number),
        None => Plain::Text,
    }
}

/// Parses a base-60 integer of YAML 1.1. For example, `1:30` is 90.
fn sexagesimal(text: &str) -> Option<i64> {
    let mut parts = text.split(':');
    let mut number = digits(parts.next()?, 10)?;
    for part in parts {
        let is_part = (1..=2).contains(&part.len()) && part.bytes().all(|b| b.is_ascii_digit());
        let part = part.parse::<i64>().ok().filter(|part| is_part && *part < 60)?;
        number = number.checked_mul(60)?.checked_add(part)?;
    }
    Some(number)
}

/// Parses a YAML 1.1 float. The decimal point is required, and an exponent must have a sign.
fn parse_float(text: &str) -> Option<f64> {
    let (mantissa, exponent) = match text.split_once(['e', 'E']) {
        Some((mantissa, exponent)) => (mantissa, Some(exponent)),
        None => (text, None),
    };
    let (whole, part) = mantissa.split_once('.')?;
    let is_number = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'_');
    let is_exponent = |text: &str| {
        text.strip_prefix(['+', '-'])
            .is_some_and(|digits| !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_digit()))
    };
    (is_number(whole) && is_number(part) && exponent.is_none_or(is_exponent))
        .then(|| text.replace('_', "").parse().ok())?
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scalar(text: &str, form: Form) -> Scalar {
        Scalar { text: text.to_owned(), form }
    }

    /// The expected values come from PyYAML 6.
    #[test]
    fn values_without_quotes_are_those_of_yaml_1_1() {
        for (text, expected) in [
            ("22", Plain::Integer(22)),
            ("022", Plain::Integer(18)),
            ("08", Plain::Text),
            ("0x16", Plain::Integer(22)),
            ("0b11", Plain::Integer(3)),
            ("1_000", Plain::Integer(1000)),
            ("+5", Plain::Integer(5)),
            ("-5", Plain::Integer(-5)),
            ("1:30", Plain::Integer(90)),
            ("1:60", Plain::Text),
            ("1.10", Plain::Float(1.1)),
            ("1e3", Plain::Text),
            ("1.0e+3", Plain::Float(1000.0)),
            ("10.0.0.1", Plain::Text),
            ("no", Plain::Bool(false)),
            ("nO", Plain::Text),
            ("y", Plain::Text),
            ("db1", Plain::Text),
            ("", Plain::Text),
        ] {
            assert_eq!(plain(text), expected, "{text}");
        }
    }

    #[test]
    fn a_value_is_converted_to_the_type_that_is_needed() {
        let value = |text: &str| scalar(text, Form::Plain);
        assert_eq!(
            (value("022").whole(), scalar("022", Form::Quoted).whole()),
            (Some(18), Some(22))
        );
        assert_eq!(value("22.0").whole(), Some(22));
        assert_eq!(value("007").to_text().as_deref(), Some("7"));
        assert_eq!(scalar("007", Form::Quoted).to_text().as_deref(), Some("007"));
        assert_eq!(value("1.10").to_text().as_deref(), Some("1.1"));
        assert_eq!(value("no").to_text(), None);
        assert_eq!((value("Yes ").truth(), value("perhaps").truth()), (Some(true), None));
        for (text, count) in [
            ("7022", Some(7022)),
            ("010", Some(10)),
            ("0x1B6E", Some(7022)),
            ("7_022", Some(7022)),
            ("7022.0", Some(7022)),
            ("\u{a0}7022", Some(7022)),
            ("18446744073709551615", Some(u64::MAX)),
            ("-1", None),
            ("7022.5", None),
            ("inf", None),
            ("", None),
        ] {
            assert_eq!(value(text).count(), count, "{text:?}");
        }
    }
}
