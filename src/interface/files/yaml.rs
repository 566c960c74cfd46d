//! Parses YAML into a tree that records the line number of every key and value, for error messages.
//!
//! This parser is used for the files that users edit: inventories and settings. Scalars are kept as
//! written, and the caller decides whether `010` or `no` is a number, a boolean or a string.
//! Anchors, aliases and merge keys (`<<`) are resolved as in PyYAML, which Ansible uses.

use super::encoding::TextError;
use super::yaml_slips;
use serde::de::DeserializeOwned;
use serde_saphyr::granit_parser::{self, Event, Parser, ScalarStyle, Tag};
use std::collections::{BTreeMap, BTreeSet};
use thiserror::Error;

/// The maximum file size. It is enough for an inventory of ten thousand hosts with their variables.
pub const FILE_BYTES_MAX: u64 = 8 << 20;

/// The maximum number of keys and values in a file, after expanding aliases. It is sized for ten
/// thousand hosts with fifty variables each. Without a limit, a few lines of nested aliases could
/// exhaust memory.
pub const NODES_MAX: usize = 1_000_000;

/// The maximum total size of the keys and values in a file, after expanding aliases.
const TEXT_BYTES_MAX: usize = 4 * FILE_BYTES_MAX as usize;

/// The maximum nesting depth, which bounds the stack use of code that walks the tree. Each nested
/// inventory group takes two levels, so groups can be nested thirty deep.
pub const DEPTH_MAX: usize = 64;

/// Deserialises a document whose errors need no line numbers. A quoted number or boolean is
/// accepted where one is expected, because tools that rewrite YAML often add quotes.
pub fn deserialize<T: DeserializeOwned>(text: &str) -> Result<T, serde_saphyr::Error> {
    let options = serde_saphyr::options! { coerce_quoted_scalars: true };
    serde_saphyr::from_str_with_options(text, options)
}

/// A YAML value and the line on which it starts.
#[derive(Debug, Clone, PartialEq)]
pub struct Node {
    /// The line number, counted from 1.
    pub line: u64,
    /// The value.
    pub value: Value,
}

/// One entry of a mapping.
#[derive(Debug, Clone, PartialEq)]
pub struct Entry {
    /// The key as it is written; empty if the key is a list or a mapping.
    pub key: String,
    /// The key's line number, counted from 1.
    pub line: u64,
    /// The value.
    pub node: Node,
}

/// The content of a YAML node.
#[derive(Debug, Clone, PartialEq)]
pub enum Value {
    /// An empty value, or `null`.
    Null,
    /// Text, a number or a boolean.
    Scalar(Scalar),
    /// A list.
    List(Vec<Node>),
    /// A mapping, in the order of the file. Duplicate keys are kept.
    Map(Vec<Entry>),
}

/// A scalar whose type has not been decided yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scalar {
    /// The text as it is written, without quotes.
    pub text: String,
    /// Whether the scalar is plain, quoted or encrypted.
    pub form: Form,
}

/// The style of a scalar, which determines how it may be interpreted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// An unquoted scalar, which may be a number or a boolean.
    Plain,
    /// A scalar that is always a string, because it is quoted, is a block, or has the tag `!!str`.
    Quoted,
    /// A value encrypted with Ansible Vault, which has the tag `!vault`.
    Vault,
}

impl Value {
    /// Describes the type of the value, for error messages.
    pub fn kind(&self) -> &'static str {
        match self {
            Value::Null => "empty",
            Value::Scalar(_) => "a single value",
            Value::List(_) => "a list",
            Value::Map(_) => "a mapping",
        }
    }
}

/// A YAML parse error and its location.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ParseError {
    /// The line number, counted from 1, or 0 if unknown.
    pub line: u64,
    /// The reason.
    pub fault: YamlFault,
}

/// Why a text cannot be read as YAML.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum YamlFault {
    /// The text is not valid YAML.
    #[error("invalid YAML: {0}")]
    Syntax(String),
    /// The document exceeds a limit on size or nesting.
    #[error("more than {max} {what}, which is the limit; split the file, or check it for mistakes")]
    Limit {
        /// A plural noun for the limited quantity, such as "levels of nesting".
        what: &'static str,
        /// The limit.
        max: usize,
    },
    /// The value of a merge key (`<<`) is not a mapping or a list of mappings.
    #[error("the value of << is {found}, but must be a mapping or a list of mappings")]
    Merge {
        /// The kind of value found instead.
        found: &'static str,
    },
}

/// Parses a single YAML document. An empty document yields [`Value::Null`] on line 1.
///
/// # Errors
/// Fails if the text is not YAML, has a second document, or exceeds a limit.
pub fn parse(text: &str) -> Result<Node, ParseError> {
    // The parser would take a NUL for the end of the text, and ignore the rest.
    if let Some((before, _)) = text.split_once('\0') {
        let line = before.split('\n').count() as u64;
        let reason = format!("{}; save the file as UTF-8", TextError::Nul);
        return Err(ParseError { line, fault: YamlFault::Syntax(reason) });
    }
    // Tell the parser not to emit comments. It can buffer only a limited number of them, so it
    // would otherwise fail on a long block of comments.
    let options = granit_parser::options! { emit_comments: false };
    let mut composer = Composer::default();
    for next in Parser::new_from_str_with_options(text, options) {
        let (event, span) = next.map_err(|error| {
            let line = error.marker().line() as u64;
            let (line, reason) =
                yaml_slips::find(text, line).unwrap_or_else(|| (line, error.info()));
            ParseError { line, fault: YamlFault::Syntax(reason) }
        })?;
        let line = span.start.line() as u64;
        composer.handle_event(event, line).map_err(|fault| ParseError { line, fault })?;
    }
    Ok(composer.root.unwrap_or(Node { line: 1, value: Value::Null }))
}

/// A list or a mapping that is not yet closed.
struct OpenContainer {
    line: u64,
    /// The parser's ID for the container's anchor (`&name`), or 0 if it has none.
    anchor: usize,
    content: Content,
}

/// What an open container holds so far. In a mapping, `merged` is the value of the merge key, and
/// `key` is a key that still awaits its value, with its line number.
enum Content {
    List(Vec<Node>),
    Map { entries: Vec<Entry>, merged: Option<Node>, key: Option<(Key, u64)> },
}

enum Key {
    Name(String),
    /// The merge key `<<`. The entries of its value are added to the enclosing mapping.
    Merge,
}

/// The size of a value. Each alias (`*name`) makes a copy of a value, and adds the value's size to
/// the totals that are checked against the limits.
#[derive(Clone, Copy)]
struct Extent {
    nodes: usize,
    bytes: usize,
    /// The nesting depth of lists and mappings.
    depth: usize,
}

impl Extent {
    /// Measures a value recursively. No value is nested deeper than [`DEPTH_MAX`], so the recursion
    /// cannot overflow the stack.
    fn of(value: &Value) -> Extent {
        let empty = Extent { nodes: 1, bytes: 0, depth: 1 };
        match value {
            Value::Null => Extent { depth: 0, ..empty },
            Value::Scalar(scalar) => Extent { nodes: 1, bytes: scalar.text.len(), depth: 0 },
            Value::List(items) => items.iter().fold(empty, |sum, item| sum.with(&item.value)),
            Value::Map(entries) => entries.iter().fold(empty, |sum, entry| {
                let bytes = sum.bytes + entry.key.len();
                Extent { nodes: sum.nodes + 1, bytes, ..sum }.with(&entry.node.value)
            }),
        }
    }

    /// Returns the size of this container after adding `inner` to it.
    fn with(self, inner: &Value) -> Extent {
        let inner = Extent::of(inner);
        Extent {
            nodes: self.nodes + inner.nodes,
            bytes: self.bytes + inner.bytes,
            depth: self.depth.max(inner.depth + 1),
        }
    }
}

/// Builds the tree from the parser's events, without recursion.
#[derive(Default)]
struct Composer {
    open: Vec<OpenContainer>,
    root: Option<Node>,
    anchors: BTreeMap<usize, (Node, Extent)>,
    /// The number of keys and values so far, including the copies in `anchors`.
    nodes: usize,
    /// The total size of the text of all keys and values so far.
    bytes: usize,
}

impl Composer {
    fn handle_event(&mut self, event: Event<'_>, line: u64) -> Result<(), YamlFault> {
        match event {
            Event::DocumentStart { .. } if self.root.is_some() => {
                let reason = "a second document begins here (---); only one is allowed per file";
                Err(YamlFault::Syntax(reason.to_owned()))
            }
            Event::Scalar { value: text, style, anchor_id: anchor, tag, .. } => {
                self.count(1, text.len())?;
                let is_merge = text == "<<" && matches!(style, ScalarStyle::Plain { .. });
                let value = scalar(text.into_owned(), style, tag.as_deref());
                self.add(Node { line, value }, is_merge, anchor)
            }
            Event::SequenceStart { anchor_id: anchor, .. } => {
                self.begin(line, anchor, Content::List(Vec::new()))
            }
            Event::MappingStart { anchor_id: anchor, .. } => {
                let content = Content::Map { entries: Vec::new(), merged: None, key: None };
                self.begin(line, anchor, content)
            }
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => self.end(),
            Event::Alias { anchor_id: anchor, .. } => {
                let Some(&(_, extent)) = self.anchors.get(&anchor) else {
                    let reason = "an alias refers to the value that contains it";
                    return Err(YamlFault::Syntax(reason.to_owned()));
                };
                self.count(extent.nodes, extent.bytes)?;
                check_depth(self.open.len() + extent.depth)?;
                let value = self.anchors[&anchor].0.value.clone();
                self.add(Node { line, value }, false, 0)
            }
            _ => Ok(()),
        }
    }

    fn count(&mut self, nodes: usize, bytes: usize) -> Result<(), YamlFault> {
        self.nodes += nodes;
        self.bytes += bytes;
        if self.nodes > NODES_MAX {
            Err(YamlFault::Limit { what: "keys and values in one file", max: NODES_MAX })
        } else if self.bytes > TEXT_BYTES_MAX {
            let what = "bytes in one file with its aliases expanded";
            Err(YamlFault::Limit { what, max: TEXT_BYTES_MAX })
        } else {
            Ok(())
        }
    }

    fn begin(&mut self, line: u64, anchor: usize, content: Content) -> Result<(), YamlFault> {
        self.count(1, 0)?;
        self.open.push(OpenContainer { line, anchor, content });
        check_depth(self.open.len())
    }

    fn end(&mut self) -> Result<(), YamlFault> {
        let Some(OpenContainer { line, anchor, content }) = self.open.pop() else {
            return Ok(());
        };
        let value = match content {
            Content::List(items) => Value::List(items),
            Content::Map { entries, merged: None, .. } => Value::Map(entries),
            Content::Map { entries, merged: Some(node), .. } => Value::Map(merge(entries, node)?),
        };
        self.add(Node { line, value }, false, anchor)
    }

    /// Adds a complete value to its parent. `is_merge` is true for the scalar `<<`, and `anchor` is
    /// 0 if the value has no anchor.
    fn add(&mut self, node: Node, is_merge: bool, anchor: usize) -> Result<(), YamlFault> {
        if anchor != 0 {
            let extent = Extent::of(&node.value);
            self.count(extent.nodes, extent.bytes)?;
            self.anchors.insert(anchor, (node.clone(), extent));
        }
        let Some(open) = self.open.last_mut() else {
            self.root = Some(node);
            return Ok(());
        };
        match &mut open.content {
            Content::List(items) => items.push(node),
            Content::Map { entries, merged, key } => match key.take() {
                None if is_merge => *key = Some((Key::Merge, node.line)),
                None => *key = Some((Key::Name(name(node.value)), node.line)),
                Some((Key::Merge, _)) => *merged = Some(node),
                Some((Key::Name(key), line)) => entries.push(Entry { key, line, node }),
            },
        }
        Ok(())
    }
}

/// Parses a YAML 1.1 boolean, such as `true`, `yes` or `off`. All spellings must be accepted,
/// because tools convert between them. For example, Helm rewrites `off` as `false` when it
/// generates a settings file.
pub fn parse_bool(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "on" | "yes" | "y" => Some(true),
        "false" | "off" | "no" | "n" => Some(false),
        _ => None,
    }
}

fn check_depth(depth: usize) -> Result<(), YamlFault> {
    if depth > DEPTH_MAX {
        return Err(YamlFault::Limit { what: "levels of nesting", max: DEPTH_MAX });
    }
    Ok(())
}

fn scalar(text: String, style: ScalarStyle, tag: Option<&Tag>) -> Value {
    let is = |name: &str| tag.is_some_and(|tag| tag.original() == name);
    let is_text = !matches!(style, ScalarStyle::Plain { .. }) || is("!!str") || is("!");
    let form = match is_text {
        _ if is("!vault") || is("!vault-encrypted") => Form::Vault,
        true => Form::Quoted,
        false => Form::Plain,
    };
    match text.as_str() {
        "" | "~" | "null" | "Null" | "NULL" if form == Form::Plain => Value::Null,
        _ => Value::Scalar(Scalar { text, form }),
    }
}

fn name(key: Value) -> String {
    match key {
        Value::Scalar(scalar) => scalar.text,
        _ => String::new(),
    }
}

/// Combines the entries written in a mapping (`own`) with the mappings that its merge key `<<`
/// refers to. For duplicate keys, `own` takes precedence over the merged mappings, and an earlier
/// merged mapping over a later one.
fn merge(own: Vec<Entry>, merged: Node) -> Result<Vec<Entry>, YamlFault> {
    let mappings = match merged.value {
        Value::List(items) => items.into_iter().map(|item| item.value).collect(),
        value => vec![value],
    };
    let mut names: BTreeSet<String> = own.iter().map(|entry| entry.key.clone()).collect();
    let mut entries = Vec::new();
    for mapping in mappings {
        let found = mapping.kind();
        let Value::Map(weaker) = mapping else {
            return Err(YamlFault::Merge { found });
        };
        entries.extend(weaker.into_iter().filter(|entry| names.insert(entry.key.clone())));
    }
    entries.extend(own);
    Ok(entries)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(node: &Node) -> &[Entry] {
        match &node.value {
            Value::Map(entries) => entries,
            other => panic!("{} where a mapping was meant", other.kind()),
        }
    }

    fn text(value: &Value) -> (&str, Form) {
        match value {
            Value::Scalar(scalar) => (&scalar.text, scalar.form),
            other => panic!("{} where a single value was meant", other.kind()),
        }
    }

    #[test]
    fn lines_of_keys_and_values_are_known() {
        let source =
            "# head\nall:\n  hosts:\n    a:\n      x: 1\n      y: [2,\n        '3']\n    b:\n";
        let root = parse(source).unwrap();
        let all = &map(&root)[0];
        assert_eq!((all.key.as_str(), all.line), ("all", 2));
        let hosts = map(&map(&all.node)[0].node);
        assert_eq!((hosts[0].key.as_str(), hosts[0].line), ("a", 4));
        assert_eq!((hosts[1].line, &hosts[1].node.value), (8, &Value::Null));
        let variables = map(&hosts[0].node);
        assert_eq!(variables[0].node.line, 5);
        assert_eq!(text(&variables[0].node.value), ("1", Form::Plain));
        let Value::List(items) = &variables[1].node.value else { panic!("a list was written") };
        assert_eq!((items[1].line, text(&items[1].value)), (7, ("3", Form::Quoted)));
    }

    #[test]
    fn scalars_keep_their_spelling_and_their_form() {
        let source = "a: !vault |\n  abc\nb: !unsafe '{{ x }}'\nc: &x {d: 1}\ne: *x\n1: yes\n\
                      f: 1.50\ng: 0777\nh: ~\ni: !!str 010\nno: '~'\n";
        let root = parse(source).unwrap();
        let entries = map(&root);
        let scalar = |i: usize| text(&entries[i].node.value);
        assert_eq!(scalar(0), ("abc\n", Form::Vault));
        assert_eq!(scalar(1), ("{{ x }}", Form::Quoted));
        assert_eq!(map(&entries[3].node)[0].key, "d");
        assert_eq!((entries[4].key.as_str(), scalar(4)), ("1", ("yes", Form::Plain)));
        assert_eq!((scalar(5).0, scalar(6).0), ("1.50", "0777"));
        assert_eq!(entries[7].node.value, Value::Null);
        assert_eq!(scalar(8), ("010", Form::Quoted));
        assert_eq!((entries[9].key.as_str(), scalar(9)), ("no", ("~", Form::Quoted)));
    }

    #[test]
    fn merge_keys_are_weaker_than_the_mapping_and_the_first_is_the_strongest() {
        let source = "- &a {x: 1, y: 1}\n- &b {y: 2, z: 2}\n- {<<: [*a, *b], x: 3}\n- {<<: *b}\n\
                      - {'<<': 1}\n";
        let Value::List(items) = parse(source).unwrap().value else { panic!("a list") };
        let of = |i: usize| {
            let entries = map(&items[i]).iter();
            entries.map(|e| format!("{}{}", e.key, text(&e.node.value).0)).collect::<String>()
        };
        assert_eq!((of(2).as_str(), of(3).as_str(), of(4).as_str()), ("y1z2x3", "y2z2", "<<1"));
        assert!(parse("a: {<<: 1}\n").is_err());
    }

    #[test]
    fn errors_name_the_line_and_the_cause() {
        for (text, line, part) in [
            ("a: 1\nb: [1,\n", 2, ""),
            ("a: 1\n  b: 2\n", 2, ""),
            ("a: *b\n", 1, ""),
            ("a: &a [*a]\n", 1, "refers to the value"),
            ("a: 1\n---\nb: 2\n", 2, "second document"),
            ("```yaml\na: 1\n```\n", 1, "unexpected character"),
            ("a:\n\tb: 1\n", 2, "tab"),
            ("a\0:\0 \0", 1, "UTF-16 without a byte-order mark"),
            ("a:\n  b: 1\n  c:\u{a0}1\n  d: 1\n", 3, "special whitespace character (U+00A0)"),
        ] {
            let error = parse(text).expect_err(text);
            assert!(error.line.abs_diff(line) <= 1, "{text:?}: {error:?}");
            assert!(error.fault.to_string().contains(part), "{text:?}: {error:?}");
        }
        assert_eq!(parse("# only this\n").unwrap().value, Value::Null);
        assert_eq!(parse("").unwrap().value, Value::Null);
    }

    #[test]
    fn limits_are_named() {
        let limit = |text: &str| parse(text).unwrap_err().fault.to_string();
        let nested = |levels| format!("{}{}", "[".repeat(levels), "]".repeat(levels));
        assert!(parse(&nested(DEPTH_MAX)).is_ok());
        assert!(limit(&nested(DEPTH_MAX + 1)).contains("64 levels of nesting"));
        let mut laughs = String::from("a0: &a0 [x, x, x, x, x, x, x, x, x, x]\n");
        for i in 1..9 {
            let last = format!("*a{}", i - 1);
            laughs.push_str(&format!("a{i}: &a{i} [{}]\n", vec![last; 10].join(", ")));
        }
        assert!(limit(&laughs).contains("1000000 keys and values in one file"));
        let comments = "# a\n".repeat(5000);
        assert!(parse(&format!("a:\n{comments}  b: 1\n")).is_ok());
    }

    #[test]
    fn aliases_count_with_their_text() {
        let long = "x".repeat(1 << 20);
        let copies = |count: usize, each: &str| vec![each; count].join(", ");
        assert!(parse(&format!("a: &a {long}\nb: [{}]\n", copies(20, "*a"))).is_ok());
        for text in [
            format!("a: &a {long}\nb: [{}]\n", copies(40, "*a")),
            format!("a: &a {long}\nb: [{}]\n", copies(40, "{*a : 1}")),
            format!("a: &a\n  ? {long}\n  : 1\nb: [{}]\n", copies(40, "{<<: *a}")),
            format!("{}{long}{}", "&a [".repeat(40), "]".repeat(40)),
        ] {
            let fault = parse(&text).unwrap_err().fault.to_string();
            assert!(fault.contains("with its aliases expanded"), "{fault}");
        }
    }

    #[test]
    fn aliases_count_with_their_depth() {
        let chain = |links: usize, open: &str, close: &str| {
            let link = |i: usize| format!("- &a{} {open}*a{i}{close}\n", i + 1);
            format!("- &a0 {{x: 1}}\n{}", (0..links).map(link).collect::<String>())
        };
        assert!(parse(&chain(DEPTH_MAX - 2, "[", "]")).is_ok());
        for text in [chain(DEPTH_MAX - 1, "[", "]"), chain(500, "{k: ", "}")] {
            assert!(parse(&text).unwrap_err().fault.to_string().contains("levels of nesting"));
        }
        assert!(parse(&chain(500, "{<<: ", "}")).is_ok(), "a merge adds no level");
    }
}
