//! Extracts the metrics, labels and ranges from a PromQL query. Syntax checks are left to
//! `promtool`.

use std::collections::BTreeSet;

/// Keywords that are followed by a list of labels.
const GROUPINGS: [&str; 6] = ["by", "without", "on", "ignoring", "group_left", "group_right"];

/// Keywords that could be mistaken for metric names.
const OPERATORS: [&str; 5] = ["and", "or", "unless", "bool", "offset"];

/// One metric in a query.
#[derive(Debug, PartialEq, Eq)]
pub struct Selector {
    pub metric: String,
    /// Labels in its braces.
    pub labels: BTreeSet<String>,
    /// `5m` in `x[5m]`.
    pub range: Option<String>,
}

/// The metrics and labels that a query refers to.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Uses {
    pub selectors: Vec<Selector>,
    /// Labels by which a query groups or matches.
    pub groupings: BTreeSet<String>,
}

/// Returns the metrics and labels that a query uses.
pub fn uses(query: &str) -> Uses {
    let mut uses = Uses::default();
    let mut rest = query;
    while let Some(first) = rest.chars().next() {
        if first == '"' {
            rest = after_text(rest);
        } else if first == '[' {
            let (range, after) = rest[1..].split_once(']').expect("a range ends");
            let selector = uses.selectors.last_mut().expect("a range belongs to a metric");
            selector.range = Some(range.to_owned());
            rest = after;
        } else if first.is_ascii_alphabetic() || first == '_' {
            let end = rest.find(|c: char| !is_of_name(c)).unwrap_or(rest.len());
            let word = &rest[..end];
            rest = rest[end..].trim_start();
            if GROUPINGS.contains(&word) {
                let (labels, after) = rest[1..].split_once(')').expect("a list of labels ends");
                let labels = labels.split(',').map(|label| label.trim().to_owned());
                uses.groupings.extend(labels.filter(|label| !label.is_empty()));
                rest = after;
            } else if !is_function(rest) && !OPERATORS.contains(&word) {
                let (labels, after) = matchers(rest);
                uses.selectors.push(Selector { metric: word.to_owned(), labels, range: None });
                rest = after;
            }
        } else if first.is_ascii_digit() {
            rest = rest.trim_start_matches(|c: char| is_of_name(c) || c == '.');
        } else {
            rest = &rest[first.len_utf8()..];
        }
    }
    uses
}

/// Returns whether `rest` makes the preceding name a function, as in `sum(x)` or `sum by (y) (x)`.
fn is_function(rest: &str) -> bool {
    ["(", "by ", "by(", "without ", "without("].iter().any(|start| rest.starts_with(start))
}

fn is_of_name(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_' || c == ':'
}

/// Skips a quoted string and returns the remaining input.
fn after_text(rest: &str) -> &str {
    let mut escaped = false;
    let end = rest[1..].find(|c| {
        let ends = c == '"' && !escaped;
        escaped = c == '\\' && !escaped;
        ends
    });
    &rest[end.expect("a text ends") + 2..]
}

/// Parses optional label matchers in braces. Returns the label names and the remaining input.
fn matchers(rest: &str) -> (BTreeSet<String>, &str) {
    let mut labels = BTreeSet::new();
    let Some(mut rest) = rest.strip_prefix('{') else { return (labels, rest) };
    loop {
        rest = rest.trim_start_matches([' ', ',']);
        if let Some(after) = rest.strip_prefix('}') {
            return (labels, after);
        }
        let (name, after) = rest.split_once(['=', '!']).expect("a label is compared");
        labels.insert(name.trim().to_owned());
        rest = after_text(&after[after.find('"').expect("with a text")..]);
    }
}

#[test]
fn a_query_is_taken_apart() {
    let query = r#"histogram_quantile(0.99,
                     sum by (le, node) (rate(a_bucket{x="}\"", y=~"b|c"}[5m])))
                   > bool 0 or on (z) up and c:d:e unless 1e3"#;
    let selector = |metric: &str, labels: &[&str], range: Option<&str>| Selector {
        metric: metric.to_owned(),
        labels: labels.iter().map(ToString::to_string).collect(),
        range: range.map(str::to_owned),
    };
    let uses = uses(query);
    let selectors = [
        selector("a_bucket", &["x", "y"], Some("5m")),
        selector("up", &[], None),
        selector("c:d:e", &[], None),
    ];
    assert_eq!(uses.selectors, selectors);
    assert_eq!(Vec::from_iter(uses.groupings), ["le", "node", "z"]);
}
