//! Splits the text of an ssh_config into sections and options.

use crate::transport::client::config_text::{ANY_NODE, arguments, matches_patterns, split_line};
use crate::wire::show::redact::without_private_keys;

/// A line number and an error message.
pub(super) type Fault = (usize, String);

/// The options under one `Host` or `Match` line, or those at the top of the file.
pub(super) struct Section<'a> {
    pub(super) patterns: Vec<String>,
    /// The line number, keyword and arguments of each option.
    pub(super) options: Vec<(usize, String, &'a str)>,
}

pub(super) fn sections(text: &str) -> Result<Vec<Section<'_>>, Fault> {
    let mut sections = Vec::new();
    let mut current = Section { patterns: vec!["*".to_owned()], options: Vec::new() };
    for (number, line) in (1..).zip(text.lines()) {
        let Some((keyword, rest)) = split_line(line) else { continue };
        // Stop here, because the warnings about unknown keywords would quote the key's lines.
        if without_private_keys(line) != line {
            let reason = "this is a private key, which an ssh_config only names in IdentityFile";
            return Err((number, reason.to_owned()));
        }
        let args = Value::of(rest).all;
        let patterns = match keyword.as_str() {
            "host" if args.is_empty() || args.iter().any(|word| word.contains(' ')) => {
                return Err((number, format!("Host {rest:?} is not a list of names")));
            }
            "host" => args,
            // This `Match` defines the host alias `any`, with which `ssh` connects to whichever
            // node is available. The options under it must not apply to an individual node, so use
            // an empty list of patterns, which matches no host.
            "match" if is_any_node(&args) => Vec::new(),
            "include" | "match" => {
                return Err((number, format!("{keyword} is not supported")));
            }
            _ => {
                current.options.push((number, keyword, rest));
                continue;
            }
        };
        sections.push(std::mem::replace(&mut current, Section { patterns, options: Vec::new() }));
    }
    sections.push(current);
    Ok(sections)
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

/// Returns the options that apply to the host `name`, in the order of the file.
pub(super) fn options_of<'a>(
    name: &'a str,
    sections: &'a [Section<'a>],
) -> impl Iterator<Item = &'a (usize, String, &'a str)> {
    let chosen = sections.iter().filter(move |section| matches_patterns(&section.patterns, name));
    chosen.flat_map(|section| &section.options)
}
