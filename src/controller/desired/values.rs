//! Values of variables, read for their use and refused with their line where they do not fit.
//!
//! A value that only Ansible can fill in or decrypt is refused where it is used, and does no harm
//! elsewhere: with a default in its place, another host might be reached.

use super::Checker;
use super::groups::{Host, Setting, VAULT_MARK};
use super::problem::Fault;
use super::yaml::{Form, Scalar, Value};
use crate::files::home_path;
use std::ops::RangeInclusive;
use std::path::{Component, PathBuf};

/// A file and a line in it.
pub(super) type At = (PathBuf, u64);

/// The replacement for a character that the file's encoding lacks.
const LOST_LETTER: char = '\u{fffd}';

/// How Jinja's expressions, statements and comments begin.
const TEMPLATE_MARKS: [&str; 3] = ["{{", "{%", "{#"];

/// A value of one of Ansible's variables.
pub(super) struct Given {
    /// The name under which it was given.
    pub(super) name: &'static str,
    pub(super) scalar: Scalar,
    pub(super) at: At,
}

impl Checker {
    /// A single value of one of our variables, as it is written.
    pub(super) fn text(&mut self, host: &Host, variable: &str) -> Option<(String, At)> {
        self.single(host, variable).map(|(scalar, at)| (scalar.text, at))
    }

    pub(super) fn number(
        &mut self,
        host: &Host,
        variable: &str,
        range: RangeInclusive<u64>,
        wanted: &'static str,
    ) -> Option<(u64, At)> {
        let (scalar, at) = self.single(host, variable)?;
        match scalar.count() {
            Some(number) if range.contains(&number) => Some((number, at)),
            _ => {
                self.misfit(at, variable, scalar.text, wanted);
                None
            }
        }
    }

    /// The value of an option of Ansible that has several names: the last of them that is set
    /// counts, wherever the others are set. Nothing and empty text leave the option unset.
    pub(super) fn option(&mut self, host: &Host, names: &[&'static str]) -> Option<Given> {
        let is_set = |name: &&&'static str| {
            host.variables.get(**name).is_some_and(|setting| match &setting.value {
                Value::Null => false,
                Value::Scalar(scalar) => !scalar.text.is_empty(),
                _ => true,
            })
        };
        let name = *names.iter().rev().find(is_set)?;
        let (scalar, at) = self.single(host, name)?;
        Some(Given { name, scalar, at })
    }

    /// Like [`Checker::option`], for text.
    pub(super) fn text_option(
        &mut self,
        host: &Host,
        names: &[&'static str],
    ) -> Option<(String, At)> {
        let Given { name, scalar, at } = self.option(host, names)?;
        match scalar.to_text() {
            Some(text) => Some((text, at)),
            None => {
                let wanted = "text; YAML reads this as true or false, so write it in quotes";
                self.misfit(at, name, scalar.text, wanted);
                None
            }
        }
    }

    /// An absolute path, or one in the home directory, `~/…`. That is resolved for a path on this
    /// machine, and left to the host for a path there.
    pub(super) fn path(
        &mut self,
        host: &Host,
        variable: &str,
        is_here: bool,
    ) -> Option<(PathBuf, At)> {
        let (text, at) = self.text(host, variable)?;
        let path = if is_here { home_path::resolved(&text) } else { PathBuf::from(&text) };
        let is_whole = path.is_absolute() || !is_here && text.starts_with("~/");
        let plain = !text.chars().any(char::is_control) && text.trim() == text;
        let climbs = path.components().any(|part| part == Component::ParentDir);
        if is_whole && path.components().count() > 1 && plain && !climbs {
            return Some((path, at));
        }
        let wanted = "an absolute path, without \"..\", line breaks or blanks at its ends";
        self.misfit(at, variable, text, wanted);
        None
    }

    pub(super) fn misfit(&mut self, at: At, variable: &str, value: String, wanted: &'static str) {
        self.problem(at, Fault::Value { variable: variable.to_owned(), value, wanted });
    }

    /// A single value that can be used as it stands.
    pub(super) fn single(&mut self, host: &Host, variable: &str) -> Option<(Scalar, At)> {
        let Setting { file, line, value } = &**host.variables.get(variable)?;
        let at = (file.clone(), *line);
        let Value::Scalar(scalar) = value else {
            self.misfit(at, variable, value.kind().to_owned(), "a single value");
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

/// Why a value cannot be used by any program but Ansible, or by none.
pub(super) fn unusable(variable: &str, scalar: &Scalar) -> Option<Fault> {
    let (variable, value) = (variable.to_owned(), scalar.text.clone());
    if scalar.form == Form::Vault || value.starts_with(VAULT_MARK) {
        return Some(Fault::Encrypted { variable });
    }
    if TEMPLATE_MARKS.iter().any(|mark| value.contains(mark)) {
        return Some(Fault::Template { variable, value });
    }
    value.contains(LOST_LETTER).then_some(Fault::LostLetter { variable, value })
}
