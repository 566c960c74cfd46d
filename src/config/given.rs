//! The values that a file and the environment give, each with its location.

use super::definitions::{DEFINITIONS, Definition, VARIABLE_PREFIX, named};
use super::memory;
use crate::files::yaml::{self, Entry, Form, Node, Scalar, Value};
use crate::wire::words::grammar::nearest;
use std::collections::BTreeMap;
use std::path::Path;

/// Where a value comes from. The environment overrides the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// It is not given.
    Default,
    /// The settings file.
    File,
    /// A variable of the process.
    Environment,
}

impl Source {
    /// The source's name.
    pub fn name(self) -> &'static str {
        match self {
            Source::Default => "default",
            Source::File => "file",
            Source::Environment => "environment",
        }
    }
}

/// Where a mistake is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Location {
    /// On this line of the file, from 1.
    Line(u64),
    /// In this variable.
    Variable(String),
    /// In the file, or missing from it.
    File,
}

/// One mistake.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// Where the mistake is.
    pub place: Location,
    /// What is wrong, and what to do about it.
    pub what: String,
}

impl Problem {
    pub(super) fn new(place: Location, what: impl Into<String>) -> Problem {
        Problem { place, what: what.into() }
    }

    /// The message with its location, in the file at that path.
    pub fn within(&self, path: &Path) -> String {
        let (path, what) = (path.display(), &self.what);
        match &self.place {
            Location::Line(line) => format!("{path}:{line}: {what}"),
            Location::Variable(name) => format!("the variable {name}: {what}"),
            Location::File => format!("{path}: {what}"),
        }
    }
}

/// What a process knows beside its settings file.
#[derive(Debug, Clone, Default)]
pub struct Environment {
    /// Its variables whose names begin with `PAXOS_CFG__`.
    pub variables: Vec<(String, String)>,
    /// The host's name; none to check a file without being one of its nodes.
    pub host: Option<String>,
    /// How much memory it may have, in bytes; none if that is not known.
    pub memory: Option<u64>,
}

impl Environment {
    /// The environment of this process.
    pub fn of_process() -> Environment {
        let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let memory = memory::of_process();
        Environment { host: Some(host), memory, ..Environment::of_no_host() }
    }

    /// The variables of this process, without a host name.
    pub fn of_no_host() -> Environment {
        let text = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
        let ours = std::env::vars_os().map(|(name, value)| (text(name), text(value)));
        let variables = ours.filter(|(name, _)| name.starts_with(VARIABLE_PREFIX)).collect();
        Environment { variables, host: None, memory: None }
    }
}

/// A value that was found.
#[derive(Debug)]
pub(super) struct Given {
    pub(super) node: Node,
    pub(super) source: Source,
    pub(super) place: Location,
}

/// All values that were found, by key.
#[derive(Debug, Default)]
pub(super) struct Finder {
    pub(super) given: BTreeMap<&'static str, Given>,
    pub(super) problems: Vec<Problem>,
}

impl Finder {
    /// Adds the settings in the text of a file.
    ///
    /// # Errors
    /// When it holds no settings at all, so that nothing else is worth reporting.
    pub(super) fn file(&mut self, text: &str) -> Result<(), Problem> {
        let root = yaml::parse(text)
            .map_err(|error| Problem::new(Location::Line(error.line), error.fault.to_string()))?;
        let entries = match root.value {
            Value::Map(entries) => entries,
            Value::Null => Vec::new(),
            other => {
                let what = format!(
                    "the file holds {}, but must hold lines of KEY: VALUE, with a blank behind \
                     the colon",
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
        self.entries("", &entries);
        Ok(())
    }

    /// Adds the entries of a section; the outermost has no name.
    pub(super) fn entries(&mut self, section: &str, entries: &[Entry]) {
        for entry in entries {
            let key = format!("{section}{}", entry.key);
            let place = Location::Line(entry.line);
            if let Some(definition) = named(&key) {
                let given = Given { node: entry.node.clone(), source: Source::File, place };
                self.add(definition, given);
                continue;
            }
            let parts = parts(&key);
            let what = match &entry.node.value {
                _ if parts.is_empty() => unknown(&key, |definition| definition.key.to_owned()),
                Value::Map(inner) => {
                    self.entries(&format!("{key}."), inner);
                    continue;
                }
                // A section whose lines are all comments.
                Value::Null => continue,
                _ => {
                    let parts = parts.join(", ");
                    format!("{key} is a section; write its parts on lines of their own: {parts}")
                }
            };
            self.problems.push(Problem::new(place, what));
        }
    }

    fn add(&mut self, definition: &'static Definition, given: Given) {
        let key = definition.key;
        if let Some(Given { place: Location::Line(first), .. }) = self.given.get(key) {
            let what = format!("{key} stands here a second time, after line {first}; remove one");
            self.problems.push(Problem::new(given.place, what));
            return;
        }
        self.given.insert(key, given);
    }

    /// Adds variables, which override the file. An empty variable counts as not set.
    pub(super) fn environment(&mut self, environment: &Environment) {
        for (name, value) in environment.variables.iter().filter(|(_, value)| !value.is_empty()) {
            let place = Location::Variable(name.clone());
            let key = name.strip_prefix(VARIABLE_PREFIX).unwrap_or(name);
            let key = key.replace("__", ".").to_lowercase();
            let Some(definition) = named(&key) else {
                let what = unknown(&key, Definition::variable);
                self.problems.push(Problem::new(place, what));
                continue;
            };
            match value_of(definition, value) {
                Ok(node) => {
                    let given = Given { node, source: Source::Environment, place };
                    self.given.insert(definition.key, given);
                }
                Err(what) => self.problems.push(Problem::new(place, what)),
            }
        }
    }
}

/// The value of a variable: text, or for lists YAML or items between commas.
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

/// The names of what a section holds; none if there is no such section.
fn parts(section: &str) -> Vec<&'static str> {
    let part =
        |definition: &&'static Definition| definition.key.strip_prefix(section)?.strip_prefix('.');
    DEFINITIONS.iter().filter_map(|definition| part(&definition)).collect()
}

/// The message for an unknown key.
fn unknown(key: &str, shown: impl Fn(&Definition) -> String) -> String {
    let name = key.escape_debug();
    match meant(key) {
        Some(definition) => {
            format!("there is no setting \"{name}\"; did you mean {}?", shown(definition))
        }
        None => format!("there is no setting \"{name}\"; docs/reference/settings.md lists them"),
    }
}

/// The setting that an unknown name may mean: the same name in another section, or the most similar
/// name.
pub fn meant(key: &str) -> Option<&'static Definition> {
    let folded = key.to_lowercase().replace('-', "_");
    let last = |key: &str| key.rsplit('.').next().unwrap_or_default().to_owned();
    let part = last(&folded);
    let mut elsewhere = DEFINITIONS.iter().filter(|definition| last(definition.key) == part);
    match (elsewhere.next(), elsewhere.next()) {
        (Some(definition), None) => Some(definition),
        _ => named(nearest(&folded, DEFINITIONS.iter().map(|definition| definition.key))?),
    }
}
