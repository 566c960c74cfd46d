//! Splits the text of an ssh_config into sections and options.

use crate::transport::client::config_text::{ANY_NODE, arguments, is_chosen, split_line};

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
        let words = Value::of(rest).all;
        let patterns = match keyword.as_str() {
            "host" if words.is_empty() || words.iter().any(|word| word.contains(' ')) => {
                return Err((number, format!("Host {rest:?} is no list of names")));
            }
            "host" => words,
            // The host alias `any` lets `ssh` users connect to any available node. Its options
            // apply to no individual node, so its section gets no patterns.
            "match" if is_any_node(&words) => Vec::new(),
            "include" | "match" => {
                return Err((number, format!("{keyword} is not understood here")));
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
    /// Parses the arguments, more leniently than `ssh`. If the quotes are unbalanced, or a
    /// single-argument option has several arguments, the whole text is used as the value. Such a
    /// text is most likely an unquoted path that contains an apostrophe or a space.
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
    let chosen = sections.iter().filter(move |section| is_chosen(&section.patterns, name));
    chosen.flat_map(|section| &section.options)
}
