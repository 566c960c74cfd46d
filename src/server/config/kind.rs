//! The types of settings: how a value is parsed, validated and shown.

use super::autopilot::AutopilotMode;
use super::tenants;
use super::{PeerHint, Settings};
use crate::logging;
use paxos_ssh_interface::command::words::grammar::nearest;
use paxos_ssh_interface::files::quantity;
use paxos_ssh_interface::files::yaml::{self, Node, Value};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

/// A function that returns the field of `Settings` in which a setting is stored.
pub type Field<T> = fn(&mut Settings) -> &mut T;

/// The minimum and the maximum of a value.
#[derive(Debug, Clone, Copy)]
pub struct Bounds<T> {
    /// The minimum.
    pub least: T,
    /// The maximum.
    pub most: T,
    /// The reason for the bounds.
    pub why: &'static str,
}

/// A setting's type, and the field that holds its value.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub enum Kind {
    /// The name of a node or a cluster, without spaces.
    Name(Field<String>),
    /// A node's id.
    Id(Field<u64>),
    /// A path; `~/` is the home directory.
    Path(Field<PathBuf>),
    /// A duration with a unit.
    Time(Field<Duration>, Bounds<Duration>),
    /// A whole number.
    Count(Field<usize>, Bounds<usize>),
    /// A number of bytes with its unit.
    Size(Field<usize>, Bounds<usize>),
    /// One or more `host:port` addresses.
    Addresses(Field<Vec<String>>),
    /// A list of nodes.
    Nodes(Field<Vec<PeerHint>>),
    /// `IP:PORT` or `off`.
    Http(Field<Option<SocketAddr>>),
    /// A log level or log filter.
    LogLevel(Field<String>),
    /// `true` or `false`.
    Switch(Field<bool>),
    /// `off`, `dry_run` or `on`.
    Autopilot(Field<AutopilotMode>),
    /// The name of a zone.
    Zone(Field<String>),
    /// A list of `NODE=ZONE`.
    Zones(Field<BTreeMap<String, String>>),
    /// A mapping from key prefixes to storage quotas.
    Quotas,
    /// A mapping from tenants to write rate limits.
    Rates,
}

/// The Unicode replacement character, which marks bytes that were invalid in the file's encoding.
const REPLACEMENT_CHAR: char = '\u{fffd}';

/// The quotation marks that word processors insert. A value may not begin or end with them.
const TYPOGRAPHIC_QUOTES: [char; 7] = ['“', '”', '„', '‘', '’', '«', '»'];

/// The opening delimiters of shell substitutions and template expressions.
const TEMPLATE_MARKS: [&str; 4] = ["${", "$(", "{{", "{%"];

impl Kind {
    /// Describes the accepted values.
    pub fn wanted(&self) -> &'static str {
        match self {
            Kind::Name(_) => NAME,
            Kind::Zone(_) => "the name of a zone",
            Kind::Id(_) => "a positive integer",
            Kind::Path(_) => "a path",
            Kind::Time(..) => "a duration with a unit, such as 250ms, 5s or 2m",
            Kind::Count(..) => "a whole number in plain digits",
            Kind::Size(..) => "a size such as 512MiB, 1.5GiB or 8GB",
            Kind::Addresses(_) => "a list of HOST:PORT, such as [\"0.0.0.0:7022\"]",
            Kind::Nodes(_) => "a list of {name: NAME, id: ID, address: \"HOST:PORT\"}",
            Kind::Http(_) => "IP:PORT, such as 127.0.0.1:7023, or off",
            Kind::LogLevel(_) => {
                "off, error, warn, info, debug or trace, or a filter as in RUST_LOG"
            }
            Kind::Switch(_) => "true or false",
            Kind::Autopilot(_) => "off, dry_run or on",
            Kind::Quotas => "a mapping from prefixes to sizes, such as {jobs/: 200MiB}",
            Kind::Rates => {
                "a mapping such as {ci: {writes_per_second: 200, bytes_per_second: 1MiB}}"
            }
            Kind::Zones(_) => "a list of NODE=ZONE, such as [node1=north, node2=east]",
        }
    }

    /// Returns the minimum, the maximum and the reason for them, or `None` for an unbounded type.
    pub fn bounds(&self) -> Option<(String, String, &'static str)> {
        match self {
            Kind::Time(_, b) => Some((time_text(b.least), time_text(b.most), b.why)),
            Kind::Count(_, b) => Some((b.least.to_string(), b.most.to_string(), b.why)),
            Kind::Size(_, b) => Some((size_text(b.least), size_text(b.most), b.why)),
            _ => None,
        }
    }

    /// Returns whether the setting is a list. A list that is set through an environment variable
    /// has to be split into items.
    pub(super) fn is_list(&self) -> bool {
        matches!(self, Kind::Addresses(_) | Kind::Nodes(_) | Kind::Zones(_))
    }

    /// Parses a value and stores it in `settings`.
    ///
    /// # Errors
    /// Returns a message such as `is "x", but must be a path`. The caller prepends the setting's
    /// name.
    pub(super) fn read(&self, node: &Node, settings: &mut Settings) -> Result<(), String> {
        let type_error = |text: &str| format!("is {text:?}, but must be {}", self.wanted());
        match self {
            Kind::Addresses(field) => *field(settings) = addresses(node, &type_error)?,
            Kind::Nodes(field) => *field(settings) = nodes(node, &type_error)?,
            Kind::Zones(field) => *field(settings) = zones(node, &type_error)?,
            Kind::Quotas => settings.tenants.quotas = tenants::quotas(node, &type_error)?,
            Kind::Rates => settings.tenants.rates = tenants::rates(node, &type_error)?,
            _ => {
                let text = scalar_text(node, &type_error)?;
                self.read_text(text, settings)
                    .map_err(|why| why.unwrap_or_else(|| type_error(text)))?;
            }
        }
        Ok(())
    }

    /// Parses a scalar and stores it in `settings`. `Err(Some(_))` holds a specific error message.
    /// `Err(None)` tells the caller to use its generic message for a value of the wrong type.
    fn read_text(&self, text: &str, settings: &mut Settings) -> Result<(), Option<String>> {
        match self {
            Kind::Name(field) => *field(settings) = name(text).ok_or(None)?,
            // A zone name must not contain commas, because it also appears in comma-separated lists
            // of `NODE=ZONE`. Replace them with spaces.
            Kind::Zone(field) => *field(settings) = text.replace(',', " ").trim().to_owned(),
            Kind::Id(field) => *field(settings) = id(text).ok_or(None)?,
            Kind::Path(field) => {
                *field(settings) = paxos_ssh_interface::files::home_path::resolved(text)
            }
            Kind::Time(field, bounds) => {
                let time = time(text)?;
                *field(settings) = check_bounds(time, bounds, time_text)?;
            }
            Kind::Count(field, bounds) => {
                let count = number(text).and_then(|number| usize::try_from(number).ok());
                *field(settings) =
                    check_bounds(count.ok_or(None)?, bounds, |count| count.to_string())?;
            }
            Kind::Size(field, bounds) => {
                *field(settings) = check_bounds(size(text).ok_or(None)?, bounds, size_text)?;
            }
            Kind::Http(field) => {
                *field(settings) = match yaml::parse_bool(text) {
                    Some(false) => None,
                    _ => Some(text.parse().map_err(|_| None)?),
                };
            }
            Kind::LogLevel(field) => {
                let text = if yaml::parse_bool(text) == Some(false) { "off" } else { text };
                logging::check(text).map_err(|why| Some(format!("is {text:?}: {why}")))?;
                *field(settings) = text.to_owned();
            }
            Kind::Switch(field) => *field(settings) = yaml::parse_bool(text).ok_or(None)?,
            Kind::Autopilot(field) => {
                *field(settings) = AutopilotMode::read(text).ok_or(None)?;
            }
            Kind::Addresses(_) | Kind::Nodes(_) | Kind::Zones(_) | Kind::Quotas | Kind::Rates => {
                return Err(None);
            }
        }
        Ok(())
    }

    /// Formats the setting's value in the syntax of the settings file. The exception is a list of
    /// nodes, which is abbreviated as `ID=NAME@ADDRESS`.
    pub fn show(&self, settings: &mut Settings) -> String {
        match self {
            Kind::Name(field) | Kind::Zone(field) | Kind::LogLevel(field) => {
                field(settings).clone()
            }
            Kind::Id(field) => field(settings).to_string(),
            Kind::Path(field) => field(settings).display().to_string(),
            Kind::Time(field, _) => time_text(*field(settings)),
            // 0 is not a valid count for any setting, so it means "not set".
            Kind::Count(field, _) if *field(settings) == 0 => String::new(),
            Kind::Count(field, _) => field(settings).to_string(),
            Kind::Size(field, _) => size_text(*field(settings)),
            Kind::Addresses(field) => field(settings).join(", "),
            Kind::Nodes(field) => {
                let node = |node: &PeerHint| format!("{}={}@{}", node.id, node.name, node.address);
                field(settings).iter().map(node).collect::<Vec<_>>().join(", ")
            }
            Kind::Http(field) => field(settings).map_or("off".to_owned(), |at| at.to_string()),
            Kind::Switch(field) => field(settings).to_string(),
            Kind::Autopilot(field) => field(settings).name().to_owned(),
            Kind::Quotas => settings.tenants.quotas_text(),
            Kind::Rates => settings.tenants.rates_text(),
            Kind::Zones(field) => {
                let zone = |(node, zone): (&String, &String)| format!("{node}={zone}");
                field(settings).iter().map(zone).collect::<Vec<_>>().join(", ")
            }
        }
    }

    /// Returns the text to write to a node's settings file for this setting. `written` is the value
    /// as the user wrote it, and `settings` holds the parsed value.
    pub(super) fn file_text(&self, written: &str, settings: &mut Settings) -> String {
        match self {
            // Reformat these types, so that a count such as `1e+06` becomes `1000000`.
            Kind::Count(..) | Kind::Zone(_) | Kind::Quotas | Kind::Rates => self.show(settings),
            _ => written.to_owned(),
        }
    }

    /// Copies this setting's value from `from` to `to`.
    pub(super) fn copy(&self, from: &mut Settings, to: &mut Settings) {
        match self {
            Kind::Name(field) | Kind::Zone(field) | Kind::LogLevel(field) => {
                field(to).clone_from(field(from))
            }
            Kind::Id(field) => *field(to) = *field(from),
            Kind::Path(field) => field(to).clone_from(field(from)),
            Kind::Time(field, _) => *field(to) = *field(from),
            Kind::Count(field, _) | Kind::Size(field, _) => *field(to) = *field(from),
            Kind::Addresses(field) => field(to).clone_from(field(from)),
            Kind::Nodes(field) => field(to).clone_from(field(from)),
            Kind::Http(field) => *field(to) = *field(from),
            Kind::Switch(field) => *field(to) = *field(from),
            Kind::Autopilot(field) => *field(to) = *field(from),
            Kind::Quotas => to.tenants.quotas.clone_from(&from.tenants.quotas),
            Kind::Rates => to.tenants.rates.clone_from(&from.tenants.rates),
            Kind::Zones(field) => field(to).clone_from(field(from)),
        }
    }
}

/// Returns the trimmed text of a scalar. Rejects text that the user is unlikely to mean literally:
/// an empty value, invalid UTF-8, typographic quotes, or an unexpanded template.
pub(super) fn scalar_text<'n>(
    node: &'n Node,
    type_error: &dyn Fn(&str) -> String,
) -> Result<&'n str, String> {
    let text = match &node.value {
        Value::Scalar(scalar) => scalar.text.trim(),
        Value::Null => "",
        other => return Err(type_error(other.kind())),
    };
    if text.is_empty() {
        return Err("has no value; give one, or remove the line".to_owned());
    }
    if text.contains(REPLACEMENT_CHAR) {
        return Err(format!("is {text:?}, which is not UTF-8; save the file as UTF-8"));
    }
    if text.starts_with(TYPOGRAPHIC_QUOTES) || text.ends_with(TYPOGRAPHIC_QUOTES) {
        return Err(format!("is {text:?}, with typographic quotes; use plain quotes or none"));
    }
    if TEMPLATE_MARKS.iter().any(|mark| text.contains(mark)) {
        return Err(format!(
            "is the template {text:?}, but templates are not expanded here; write the value, or \
             use this setting's environment variable"
        ));
    }
    Ok(text)
}

/// Returns the items of a list. A single value is treated as a list with one item.
fn items(node: &Node) -> Vec<&Node> {
    match &node.value {
        Value::List(items) => items.iter().collect(),
        Value::Null => Vec::new(),
        _ => vec![node],
    }
}

fn addresses(node: &Node, type_error: &dyn Fn(&str) -> String) -> Result<Vec<String>, String> {
    let read = |item: &Node| {
        let text = scalar_text(item, type_error)?;
        host_port(text).ok_or_else(|| type_error(text))
    };
    let addresses: Vec<String> = items(node).into_iter().map(read).collect::<Result<_, _>>()?;
    if addresses.is_empty() {
        Err("is empty; give at least one HOST:PORT".to_owned())
    } else {
        Ok(addresses)
    }
}

fn host_port(text: &str) -> Option<String> {
    let (host, port) = text.rsplit_once(':')?;
    let plain = !host.is_empty() && !host.contains(['/', '@']) && !has_whitespace(host);
    (plain && port.parse::<u16>().is_ok()).then(|| text.to_owned())
}

fn has_whitespace(text: &str) -> bool {
    text.contains(|c: char| c.is_whitespace() || c.is_control())
}

/// The fields of each entry in a list of nodes.
const NODE_FIELDS: [&str; 3] = ["name", "id", "address"];

fn nodes(node: &Node, type_error: &dyn Fn(&str) -> String) -> Result<Vec<PeerHint>, String> {
    let mut peers: Vec<PeerHint> = Vec::new();
    let mut names = BTreeMap::new();
    let mut ids = BTreeMap::new();
    let mut addresses = BTreeMap::new();
    for (index, item) in items(node).iter().enumerate() {
        let peer = peer(item, type_error)?;
        // Each `insert` returns the index of an earlier node that has the same value.
        let earlier = [
            names.insert(peer.name.clone(), index),
            ids.insert(peer.id, index),
            addresses.insert(peer.address.clone(), index),
        ];
        if let Some(other) = earlier.into_iter().flatten().min().map(|index| &peers[index]) {
            return Err(format!(
                "has {} and {} with the same name, id or address; give each node its own",
                other.name, peer.name
            ));
        }
        peers.push(peer);
    }
    Ok(peers)
}

fn peer(item: &Node, type_error: &dyn Fn(&str) -> String) -> Result<PeerHint, String> {
    let Value::Map(entries) = &item.value else { return Err(type_error(item.value.kind())) };
    if let Some(entry) = entries.iter().find(|entry| !NODE_FIELDS.contains(&entry.key.as_str())) {
        let key = entry.key.escape_debug();
        let suggestion = nearest(&entry.key.to_lowercase(), NODE_FIELDS.into_iter());
        let suggestion =
            suggestion.map_or("name, id and address".to_owned(), |part| format!("{part} instead"));
        return Err(format!(
            "has a node with the unknown field \"{key}\" on line {}; use {suggestion}",
            entry.line
        ));
    }
    let part = |name: &str| {
        let mut values = entries.iter().filter(|entry| entry.key == name);
        match (values.next(), values.next()) {
            (Some(entry), None) => scalar_text(&entry.node, type_error),
            (None, _) => Err(format!("has a node without {name} on line {}; add it", item.line)),
            (_, Some(twice)) => Err(format!(
                "has a node with a duplicate {name} on line {}; remove one",
                twice.line
            )),
        }
    };
    let name_text = part("name")?;
    let id_text = part("id")?;
    let address_text = part("address")?;
    let invalid = |name: &str, text: &str, wanted: &str| {
        format!(
            "has a node with the invalid {name} {text:?} on line {}; expected {wanted}",
            item.line
        )
    };
    Ok(PeerHint {
        name: name(name_text).ok_or_else(|| invalid("name", name_text, NAME))?,
        id: id(id_text).ok_or_else(|| invalid("id", id_text, "a positive integer"))?,
        address: host_port(address_text)
            .ok_or_else(|| invalid("address", address_text, "HOST:PORT"))?,
    })
}

/// Parses a list of `NODE=ZONE` pairs. One string may hold several comma-separated pairs.
fn zones(
    node: &Node,
    type_error: &dyn Fn(&str) -> String,
) -> Result<BTreeMap<String, String>, String> {
    let mut found = BTreeMap::new();
    for item in items(node) {
        let Value::Scalar(scalar) = &item.value else { return Err(type_error(item.value.kind())) };
        for text in scalar.text.split(',') {
            let pair = text.split_once('=').map(|(node, zone)| (node.trim(), zone.trim()));
            let pair = pair.and_then(|(node, zone)| Some((name(node)?, zone.to_owned())));
            let Some((node, zone)) = pair.filter(|(_, zone)| !zone.is_empty()) else {
                return Err(type_error(text.trim()));
            };
            if found.contains_key(&node) {
                return Err(format!("has {node} twice; give each node one zone"));
            }
            found.insert(node, zone);
        }
    }
    Ok(found)
}

/// Describes valid names in error messages. Names are restricted because they become part of a
/// certificate's principal.
const NAME: &str = "a name of lower-case letters, digits, \"-\", \"_\" and \".\"";

fn name(text: &str) -> Option<String> {
    let is_part = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "-_.".contains(c);
    let begins = text.starts_with(|c: char| c.is_ascii_lowercase() || c.is_ascii_digit());
    (begins && text.len() <= 63 && text.chars().all(is_part)).then(|| text.to_owned())
}

fn id(text: &str) -> Option<u64> {
    number(text).filter(|id| *id > 0)
}

/// Parses a non-negative integer. Also accepts forms such as `1e+06` and `2048.0`, which Helm and
/// JSON tools generate. Rejects ambiguous forms: `010` may be octal, and the separator in `2.048`
/// or `2,048` may be either a decimal point or a thousands separator.
pub(super) fn number(text: &str) -> Option<u64> {
    if text.len() > 1 && text.starts_with('0') {
        return None;
    }
    let digits = text.strip_suffix(".0").unwrap_or(text);
    if digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return digits.parse().ok();
    }
    let is_exponential =
        text.contains(['e', 'E']) && text.starts_with(|c: char| c.is_ascii_digit());
    if !is_exponential {
        return None;
    }
    let number: f64 = text.parse().ok()?;
    // Above 2⁵³, an `f64` cannot represent every integer exactly.
    (number.fract() == 0.0 && number < 9e15).then_some(number as u64)
}

fn time(text: &str) -> Result<Duration, Option<String>> {
    if text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
        return Err(Some(format!("is {text:?}, without a unit; write {text}s or {text}ms")));
    }
    quantity::duration(text)
        .ok_or_else(|| quantity::ambiguity(text).map(|advice| format!("is {text:?}, but {advice}")))
}

fn time_text(time: Duration) -> String {
    humantime::format_duration(time).to_string()
}

/// The units in which sizes are shown, largest first.
const UNITS: [(&str, usize); 3] = [("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];

pub(super) fn size(text: &str) -> Option<usize> {
    usize::try_from(number(text).or_else(|| quantity::size(text))?).ok()
}

pub(super) fn size_text(bytes: usize) -> String {
    let unit = UNITS.iter().find(|(_, unit)| bytes > 0 && bytes.is_multiple_of(*unit));
    unit.map_or_else(|| bytes.to_string(), |(name, unit)| format!("{}{name}", bytes / unit))
}

fn check_bounds<T: PartialOrd + Copy>(
    value: T,
    bounds: &Bounds<T>,
    text: impl Fn(T) -> String,
) -> Result<T, Option<String>> {
    if (bounds.least..=bounds.most).contains(&value) {
        return Ok(value);
    }
    let value = text(value);
    let least = text(bounds.least);
    let most = text(bounds.most);
    Err(Some(format!("is {value}, but must be from {least} to {most}: {}", bounds.why)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_read_as_meant_or_refused() {
        for (text, value) in [
            ("2048", Some(2048)),
            ("0", Some(0)),
            ("1e+06", Some(1_000_000)),
            ("2048.0", Some(2048)),
            ("18446744073709551615", Some(u64::MAX)),
            ("010", None),
            ("2.048", None),
            ("2,048", None),
            ("1e400", None),
            ("-1", None),
            ("0x10", None),
            ("e3", None),
            ("", None),
        ] {
            assert_eq!(number(text), value, "{text:?}");
        }
        let sizes =
            [("64 Mi", 64 << 20), ("8kB", 8000), ("100", 100), ("1.073741824e+09", 1 << 30)];
        for (text, bytes) in sizes {
            assert_eq!(size(text), Some(bytes), "{text}");
            assert_eq!(size(&size_text(bytes)), Some(bytes), "{text}");
        }
        for text in ["99999999999999GiB", "", "MiB"] {
            assert_eq!(size(text), None, "{text:?}");
        }
    }

    #[test]
    fn a_time_without_a_unit_is_named_as_such() {
        assert_eq!(time("1.5s"), Ok(Duration::from_millis(1500)));
        assert!(time("250").unwrap_err().unwrap().contains("without a unit"));
        for text in ["1,5s", "fast", "-5s", "18446744073709551615s1000ms"] {
            assert_eq!(time(text), Err(None), "{text}");
        }
    }
}
