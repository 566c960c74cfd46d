//! Collects the raw values of settings from the settings file and from environment variables, and
//! records the location of each value for error messages.

use super::definitions::{DEFINITIONS, Definition, VARIABLE_PREFIX, named};
use super::memory;
use paxos_ssh_interface::command::words::grammar::nearest;
use paxos_ssh_interface::files::environment;
use paxos_ssh_interface::files::yaml::{self, Entry, Form, Node, Scalar, Value};
use std::collections::BTreeMap;
use std::path::Path;

/// Where a value comes from. The environment overrides the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// The setting is not set, so its default applies.
    Default,
    /// The settings file.
    File,
    /// An environment variable.
    Environment,
}

impl Source {
    /// Returns the name of the source, as shown to users.
    pub fn name(self) -> &'static str {
        match self {
            Source::Default => "default",
            Source::File => "file",
            Source::Environment => "environment",
        }
    }
}

/// The location of a value or an error in the settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Location {
    /// A line of the settings file, counted from 1.
    Line(u64),
    /// The environment variable with this name.
    Variable(String),
    /// The file as a whole, for example when a required setting is missing.
    File,
}

/// One error in the settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// The location of the error.
    pub place: Location,
    /// What is wrong, and what to do about it.
    pub what: String,
}

impl Problem {
    pub(super) fn new(place: Location, what: impl Into<String>) -> Problem {
        Problem { place, what: what.into() }
    }

    /// Formats the message, prefixed with its location. `path` is the settings file.
    pub fn within(&self, path: &Path) -> String {
        let path = path.display();
        let what = &self.what;
        match &self.place {
            Location::Line(line) => format!("{path}:{line}: {what}"),
            Location::Variable(name) => format!("the variable {name}: {what}"),
            Location::File => format!("{path}: {what}"),
        }
    }
}

/// The inputs, other than the settings file, that determine a node's settings.
#[derive(Debug, Clone, Default)]
pub struct Environment {
    /// The environment variables whose names begin with `PAXOS_CFG__`.
    pub variables: Vec<(String, String)>,
    /// The host name, by which a node finds its own entry in the member list. It is `None` for
    /// `paxos config check`, because that command may run on a machine outside the cluster.
    pub host: Option<String>,
    /// The memory available to the process, in bytes, or `None` if unknown.
    pub memory: Option<u64>,
}

impl Environment {
    /// Returns the variables, host name and available memory of this process.
    pub fn of_process() -> Environment {
        let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let memory = memory::of_process();
        Environment { host: Some(host), memory, ..Environment::of_no_host() }
    }

    /// Returns the variables of this process, and leaves the host name and memory unset.
    pub fn of_no_host() -> Environment {
        let variables =
            environment::all().filter(|(name, _)| name.starts_with(VARIABLE_PREFIX)).collect();
        Environment { variables, host: None, memory: None }
    }
}

/// The raw value of a setting, and where it was found.
#[derive(Debug)]
pub(super) struct RawSetting {
    pub(super) node: Node,
    pub(super) source: Source,
    pub(super) location: Location,
}

/// Accumulates the raw values by setting name, and the errors found while collecting them.
#[derive(Debug, Default)]
pub(super) struct RawSettings {
    pub(super) given: BTreeMap<&'static str, RawSetting>,
    pub(super) problems: Vec<Problem>,
}

impl RawSettings {
    /// Parses the text of a settings file and adds its values.
    ///
    /// # Errors
    /// Fails only if the whole text is unusable: if it is invalid YAML, is not a mapping, or is a
    /// Kubernetes manifest. Errors in individual settings are added to `problems` instead.
    pub(super) fn add_file(&mut self, text: &str) -> Result<(), Problem> {
        let root = yaml::parse(text)
            .map_err(|error| Problem::new(Location::Line(error.line), error.fault.to_string()))?;
        let entries = match root.value {
            Value::Map(entries) => entries,
            Value::Null => Vec::new(),
            other => {
                let what = format!(
                    "the file is {}, but must contain lines of KEY: VALUE, with a space \
                     after the colon",
                    other.kind()
                );
                return Err(Problem::new(Location::Line(root.line), what));
            }
        };
        if let Some(entry) = entries.iter().find(|entry| entry.key == "apiVersion") {
            let what = "this is a Kubernetes manifest; the settings are the text under \
                        \"config.yaml: |\" in it";
            return Err(Problem::new(Location::Line(entry.line), what));
        }
        self.add_entries("", &entries);
        Ok(())
    }

    /// Adds the entries of a section. `section` is the key prefix, and is empty at the top level.
    pub(super) fn add_entries(&mut self, section: &str, entries: &[Entry]) {
        for entry in entries {
            let key = format!("{section}{}", entry.key);
            let location = Location::Line(entry.line);
            if let Some(definition) = named(&key) {
                let given = RawSetting { node: entry.node.clone(), source: Source::File, location };
                self.add(definition, given);
                continue;
            }
            let section_keys = section_keys(&key);
            let what = match &entry.node.value {
                _ if section_keys.is_empty() => {
                    unknown_key_error(&key, |definition| definition.key.to_owned())
                }
                Value::Map(inner) => {
                    self.add_entries(&format!("{key}."), inner);
                    continue;
                }
                // The section is empty, for example because all its lines are commented out.
                Value::Null => continue,
                _ => {
                    let section_keys = section_keys.join(", ");
                    format!(
                        "{key} is a section; put each of its settings on a separate line: \
                         {section_keys}"
                    )
                }
            };
            self.problems.push(Problem::new(location, what));
        }
    }

    fn add(&mut self, definition: &'static Definition, given: RawSetting) {
        let key = definition.key;
        if let Some(RawSetting { location: Location::Line(first), .. }) = self.given.get(key) {
            let what = format!("{key} is already set on line {first}; remove one");
            self.problems.push(Problem::new(given.location, what));
            return;
        }
        self.given.insert(key, given);
    }

    /// Adds the environment variables, which override the file. Empty variables are ignored.
    pub(super) fn add_environment(&mut self, environment: &Environment) {
        for (name, value) in environment.variables.iter().filter(|(_, value)| !value.is_empty()) {
            let location = Location::Variable(name.clone());
            let key = name.strip_prefix(VARIABLE_PREFIX).unwrap_or(name);
            let key = key.replace("__", ".").to_lowercase();
            let Some(definition) = named(&key) else {
                let what = unknown_key_error(&key, Definition::variable);
                self.problems.push(Problem::new(location, what));
                continue;
            };
            match value_of(definition, value) {
                Ok(node) => {
                    let given = RawSetting { node, source: Source::Environment, location };
                    self.given.insert(definition.key, given);
                }
                Err(what) => self.problems.push(Problem::new(location, what)),
            }
        }
    }
}

/// Converts the value of an environment variable to a YAML node. A list setting accepts YAML or
/// comma-separated items. For any other setting, the value is taken as a plain string.
fn value_of(definition: &Definition, text: &str) -> Result<Node, String> {
    let scalar = |text: &str| Node {
        line: 1,
        value: Value::Scalar(Scalar { text: text.to_owned(), form: Form::Quoted }),
    };
    if !definition.kind.is_list() {
        return Ok(scalar(text));
    }
    let node = yaml::parse(text).map_err(|error| error.fault.to_string())?;
    Ok(match node.value {
        Value::Scalar(_) => {
            Node { line: 1, value: Value::List(text.split(',').map(scalar).collect()) }
        }
        _ => node,
    })
}

/// Returns the names of the settings in `section`, or an empty list if there is no such section.
fn section_keys(section: &str) -> Vec<&'static str> {
    let keys = DEFINITIONS.iter().map(|definition| definition.key);
    keys.filter_map(|key| key.strip_prefix(section)?.strip_prefix('.')).collect()
}

/// Returns the error message for an unknown key. `shown` formats the suggested setting's name.
fn unknown_key_error(key: &str, shown: impl Fn(&Definition) -> String) -> String {
    let name = key.escape_debug();
    match suggest_setting(key) {
        Some(definition) => {
            format!("unknown setting \"{name}\"; did you mean {}?", shown(definition))
        }
        None => format!("unknown setting \"{name}\"; see docs/reference/settings.md"),
    }
}

/// Suggests a setting for an unknown key: the setting with the same name in another section, or
/// else the setting with the most similar name.
pub fn suggest_setting(key: &str) -> Option<&'static Definition> {
    let folded = key.to_lowercase().replace('-', "_");
    let without_section = |key: &str| key.rsplit('.').next().unwrap_or_default().to_owned();
    let bare_name = without_section(&folded);
    let mut same_name =
        DEFINITIONS.iter().filter(|definition| without_section(definition.key) == bare_name);
    match (same_name.next(), same_name.next()) {
        (Some(definition), None) => Some(definition),
        _ => named(nearest(&folded, DEFINITIONS.iter().map(|definition| definition.key))?),
    }
}
