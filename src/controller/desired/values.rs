//! Reads inventory variables as typed values, and reports invalid values with their line numbers.
//!
//! The controller cannot evaluate Jinja templates or decrypt `ansible-vault` values. It ignores
//! such values in variables that it does not use. In a variable that it does use, such a value is
//! an error. Falling back to the variable's default would be unsafe. For example, ignoring a
//! template in `ansible_host` could make the controller connect to the wrong host.

use super::Checker;
use super::groups::{Host, Setting, VAULT_MARK};
use super::listing::MASK;
use super::problem::Fault;
use super::python_json::NOT_FINITE;
use super::yaml::{Form, Scalar, Value};
use paxos_ssh_interface::files::home_path;
use std::ops::RangeInclusive;
use std::path::{Component, PathBuf};

/// A source location: a file and a line number.
pub(super) type FileLine = (PathBuf, u64);

/// The Unicode replacement character, which marks bytes that could not be decoded.
const REPLACEMENT_CHAR: char = '\u{fffd}';

/// The opening delimiters of Jinja expressions, statements and comments.
const TEMPLATE_MARKS: [&str; 3] = ["{{", "{%", "{#"];

/// The value of an Ansible option, with its source location.
pub(super) struct OptionValue {
    /// The variable that set the option. An option can have several variable names.
    pub(super) name: &'static str,
    pub(super) scalar: Scalar,
    pub(super) at: FileLine,
}

impl Checker {
    /// Returns a scalar `paxos_*` variable exactly as written, with its location.
    pub(super) fn text(&mut self, host: &Host, variable: &str) -> Option<(String, FileLine)> {
        self.single(host, variable).map(|(scalar, at)| (scalar.text, at))
    }

    pub(super) fn number(
        &mut self,
        host: &Host,
        variable: &str,
        range: RangeInclusive<u64>,
        wanted: &'static str,
    ) -> Option<(u64, FileLine)> {
        let (scalar, at) = self.single(host, variable)?;
        match scalar.count() {
            Some(number) if range.contains(&number) => Some((number, at)),
            _ => {
                self.invalid(at, variable, scalar.text, wanted);
                None
            }
        }
    }

    /// Returns the value of an Ansible option that can be set through any of the variables in
    /// `names`.
    ///
    /// If several of these variables are set, the one that comes last in `names` takes precedence.
    /// It does not matter whether a variable is set for the host or for one of its groups. Null and
    /// the empty string count as unset.
    pub(super) fn option(&mut self, host: &Host, names: &[&'static str]) -> Option<OptionValue> {
        let is_set = |name: &&&'static str| {
            host.variables.get(**name).is_some_and(|setting| match &setting.value {
                Value::Null => false,
                Value::Scalar(scalar) => !scalar.text.is_empty(),
                _ => true,
            })
        };
        let name = *names.iter().rev().find(is_set)?;
        let (scalar, at) = self.single(host, name)?;
        Some(OptionValue { name, scalar, at })
    }

    /// Like [`Checker::option`], but converts the value to a string.
    pub(super) fn text_option(
        &mut self,
        host: &Host,
        names: &[&'static str],
    ) -> Option<(String, FileLine)> {
        let OptionValue { name, scalar, at } = self.option(host, names)?;
        match scalar.to_text() {
            Some(text) => Some((text, at)),
            None => {
                let wanted = "text; YAML reads this as true or false, so write it in quotes";
                self.invalid(at, name, scalar.text, wanted);
                None
            }
        }
    }

    /// Reads a path, which must be absolute or start with `~/`. If `is_local` is true, the path is
    /// local and `~` is expanded now. Otherwise the remote host expands it later.
    pub(super) fn path(
        &mut self,
        host: &Host,
        variable: &str,
        is_local: bool,
    ) -> Option<(PathBuf, FileLine)> {
        let (text, at) = self.text(host, variable)?;
        let path = if is_local { home_path::resolved(&text) } else { PathBuf::from(&text) };
        let is_absolute = path.is_absolute() || (!is_local && text.starts_with("~/"));
        let is_plain_text = !text.chars().any(char::is_control) && text.trim() == text;
        let has_parent_dir = path.components().any(|part| part == Component::ParentDir);
        if is_absolute && path.components().count() > 1 && is_plain_text && !has_parent_dir {
            return Some((path, at));
        }
        let wanted = "an absolute path without \"..\", line breaks, or leading or trailing spaces";
        self.invalid(at, variable, text, wanted);
        None
    }

    pub(super) fn invalid(
        &mut self,
        at: FileLine,
        variable: &str,
        value: String,
        wanted: &'static str,
    ) {
        self.problem(at, Fault::Value { variable: variable.to_owned(), value, wanted });
    }

    /// Returns a variable's scalar value. Records a problem if the value is not a scalar, is
    /// encrypted, contains a template, or has bytes that could not be decoded.
    pub(super) fn single(&mut self, host: &Host, variable: &str) -> Option<(Scalar, FileLine)> {
        let Setting { file, line, value } = &**host.variables.get(variable)?;
        let at = (file.clone(), *line);
        let Value::Scalar(scalar) = value else {
            let what = variable.to_owned();
            let found = value.kind();
            self.problem(at, Fault::Shape { what, found, wanted: "a single value" });
            return None;
        };
        match unusable(variable, scalar) {
            None => Some((scalar.clone(), at)),
            Some(fault) => {
                self.problem(at, fault);
                None
            }
        }
    }
}

/// Returns an error if the value is encrypted, contains a template, or has lost its original text.
pub(super) fn unusable(variable: &str, scalar: &Scalar) -> Option<Fault> {
    let variable = variable.to_owned();
    let value = scalar.text.clone();
    if scalar.form == Form::Vault || value.starts_with(VAULT_MARK) {
        return Some(Fault::Encrypted { variable });
    }
    if TEMPLATE_MARKS.iter().any(|mark| value.contains(mark)) {
        return Some(Fault::Template { variable, value });
    }
    if value.contains(MASK) {
        return Some(Fault::Masked(variable));
    }
    if value == NOT_FINITE {
        return Some(Fault::NotFinite { variable });
    }
    value.contains(REPLACEMENT_CHAR).then_some(Fault::LostLetter { variable, value })
}
