//! Splits the text of an ssh_config, and of the files that it includes, into sections and options.

use super::include::{DEPTH_MAX, Includes};
use paxos_ssh_interface::command::show::redact::without_private_keys;
use paxos_ssh_interface::transport::client::config_text::{
    ANY_NODE, arguments, matches_patterns, split_line,
};
use std::path::Path;
use std::sync::Arc;

/// A line of a file.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Location {
    pub(super) path: Arc<Path>,
    /// The line number, starting at 1.
    pub(super) line: usize,
}

/// A line and an error message.
pub(super) type Fault = (Location, String);

/// One option.
pub(super) struct Setting {
    pub(super) at: Location,
    /// The keyword in lower case.
    pub(super) keyword: String,
    /// The keyword as the user typed it.
    pub(super) typed: String,
    arguments: String,
}

impl Setting {
    pub(super) fn value(&self) -> Value<'_> {
        Value::of(&self.arguments)
    }
}

/// The patterns of a `Host` line.
type Patterns = Arc<[String]>;

/// Consecutive options that apply to the same hosts.
pub(super) struct Section {
    pub(super) patterns: Patterns,
    /// The patterns of the sections that include this section's file, starting in the main file.
    outer: Vec<Patterns>,
    pub(super) options: Vec<Setting>,
}

impl Section {
    /// Returns whether the section's file is included for the host `name`.
    pub(super) fn is_read_for(&self, name: &str) -> bool {
        self.outer.iter().all(|patterns| matches_patterns(patterns, name))
    }

    /// Returns an empty section of the same file.
    fn next(&self, patterns: Patterns) -> Section {
        Section { patterns, outer: self.outer.clone(), options: Vec::new() }
    }
}

/// Returns the sections of the file `path` and of its includes, in the order in which `ssh` reads
/// them. `outer` is empty for the main file.
pub(super) fn sections(
    path: &Path,
    text: &str,
    outer: Vec<Patterns>,
    includes: &mut Includes,
) -> Result<Vec<Section>, Fault> {
    let path = Arc::<Path>::from(path);
    let mut sections = Vec::new();
    let mut current = Section { patterns: ["*".to_owned()].into(), outer, options: Vec::new() };
    for (number, line) in (1..).zip(text.lines()) {
        let Some((keyword, rest)) = split_line(line) else { continue };
        let at = Location { path: Arc::clone(&path), line: number };
        // Stop here, because the warnings about unknown keywords would quote the key's lines.
        if without_private_keys(line) != line {
            let reason = "this is a private key, which an ssh_config only names in IdentityFile";
            return Err((at, reason.to_owned()));
        }
        let args = Value::of(rest).all;
        let mut included = Vec::new();
        let patterns = match keyword.as_str() {
            "host" if args.is_empty() || args.iter().any(|word| word.contains(' ')) => {
                return Err((at, format!("Host {rest:?} is not a list of names")));
            }
            "host" => args.into(),
            // This `Match` defines the host alias `any`, with which `ssh` connects to whichever
            // node is available. The options under it must not apply to an individual node, so use
            // an empty list of patterns, which matches no host.
            "match" if is_any_node(&args) => Patterns::default(),
            "match" if is_all(&args) => vec!["*".to_owned()].into(),
            "match" => return Err((at, "match is not supported".to_owned())),
            "include" => {
                included = include(&at, &args, &current, includes)?;
                // The `Host` lines of the included files do not end the current block.
                Arc::clone(&current.patterns)
            }
            _ => {
                let typed = line.trim().trim_start_matches('"').get(..keyword.len());
                let typed = typed.unwrap_or(&keyword).to_owned();
                current.options.push(Setting { at, keyword, typed, arguments: rest.to_owned() });
                continue;
            }
        };
        let next = current.next(patterns);
        sections.push(std::mem::replace(&mut current, next));
        sections.append(&mut included);
    }
    sections.push(current);
    Ok(sections)
}

/// Returns the sections that the `Include` line `at`, which is part of `section`, refers to.
fn include(
    at: &Location,
    args: &[String],
    section: &Section,
    includes: &mut Includes,
) -> Result<Vec<Section>, Fault> {
    let mut outer = section.outer.clone();
    outer.push(Arc::clone(&section.patterns));
    let mut all = Vec::new();
    for argument in args {
        let fault = |reason: String| (at.clone(), format!("Include {argument:?}: {reason}"));
        for path in includes.paths(argument).map_err(fault)? {
            let text = includes.read(&path).map_err(fault)?;
            if outer.len() > DEPTH_MAX && path.exists() {
                let reason = format!("more than {DEPTH_MAX} files are nested, or form a loop");
                return Err(fault(reason));
            }
            all.extend(sections(&path, &text, outer.clone(), includes)?);
        }
    }
    Ok(all)
}

/// Returns whether these are the arguments of `Match all`, which means the same as `Host *`.
fn is_all(args: &[String]) -> bool {
    matches!(args, [word] if word.eq_ignore_ascii_case("all"))
}

/// Returns whether the first condition of a `Match` selects the alias `any`, which stands for any
/// node of the cluster.
fn is_any_node(conditions: &[String]) -> bool {
    matches!(conditions, [which, name, ..]
        if name == ANY_NODE && matches!(which.as_str(), "host" | "originalhost"))
}

/// The arguments of an option.
pub(super) struct Value<'a> {
    /// The unparsed text.
    pub(super) text: &'a str,
    /// The individual arguments, without quotes.
    pub(super) all: Vec<String>,
    /// The value to use if the option takes a single argument.
    pub(super) one: String,
}

impl Value<'_> {
    /// Parses the arguments. Unlike `ssh`, this tolerates paths that the user did not quote:
    ///
    /// * If the quotes are unbalanced, as in `keys/o'brien/key`, the whole text is one argument.
    /// * If there are several arguments, as in `/my keys/id`, the field `one` holds the whole text.
    pub(super) fn of(text: &str) -> Value<'_> {
        let all = arguments(text).unwrap_or_else(|_| vec![text.to_owned()]);
        let one = if let [one] = &all[..] { one.clone() } else { text.to_owned() };
        Value { text, all, one }
    }
}

/// Returns the options that apply to the host `name`, in the order in which `ssh` reads them.
pub(super) fn options_of<'a>(
    name: &'a str,
    sections: &'a [Section],
) -> impl Iterator<Item = &'a Setting> {
    let applies = move |it: &&Section| matches_patterns(&it.patterns, name) && it.is_read_for(name);
    sections.iter().filter(applies).flat_map(|section| &section.options)
}
