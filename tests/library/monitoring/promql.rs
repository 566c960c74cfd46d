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
    /// The labels in its matchers, such as `a` in `x{a="b"}`.
    pub labels: BTreeSet<String>,
    /// The range, such as `5m` in `x[5m]`.
    pub range: Option<String>,
}

/// The metrics and labels that a query refers to.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct References {
    pub selectors: Vec<Selector>,
    /// Labels by which a query groups or matches.
    pub groupings: BTreeSet<String>,
}

/// Returns the metrics and labels that a query uses.
pub fn references(query: &str) -> References {
    let mut references = References::default();
    let mut rest = query;
    while let Some(first) = rest.chars().next() {
        if first == '"' {
            rest = skip_string(rest);
        } else if first == '[' {
            let (range, after) = rest[1..].split_once(']').expect("a range has a closing bracket");
            let selector = references.selectors.last_mut().expect("a range belongs to a metric");
            selector.range = Some(range.to_owned());
            rest = after;
        } else if first.is_ascii_alphabetic() || first == '_' {
            let end = rest.find(|c: char| !is_name_char(c)).unwrap_or(rest.len());
            let word = &rest[..end];
            rest = rest[end..].trim_start();
            if GROUPINGS.contains(&word) {
                let (labels, after) =
                    rest[1..].split_once(')').expect("a label list has a closing parenthesis");
                let labels = labels.split(',').map(|label| label.trim().to_owned());
                references.groupings.extend(labels.filter(|label| !label.is_empty()));
                rest = after;
            } else if !is_function(rest) && !OPERATORS.contains(&word) {
                let (labels, after) = matchers(rest);
                references.selectors.push(Selector {
                    metric: word.to_owned(),
                    labels,
                    range: None,
                });
                rest = after;
            }
        } else if first.is_ascii_digit() {
            rest = rest.trim_start_matches(|c: char| is_name_char(c) || c == '.');
        } else {
            rest = &rest[first.len_utf8()..];
        }
    }
    references
}

/// Returns whether `rest` makes the preceding name a function, as in `sum(x)` or `sum by (y) (x)`.
fn is_function(rest: &str) -> bool {
    ["(", "by ", "by(", "without ", "without("].iter().any(|start| rest.starts_with(start))
}

fn is_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_' || c == ':'
}

/// Skips a quoted string and returns the remaining input.
fn skip_string(rest: &str) -> &str {
    let mut escaped = false;
    let end = rest[1..].find(|c| {
        let ends = c == '"' && !escaped;
        escaped = c == '\\' && !escaped;
        ends
    });
    &rest[end.expect("a string has a closing quote") + 2..]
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
        let (name, after) = rest.split_once(['=', '!']).expect("a matcher has an operator");
        labels.insert(name.trim().to_owned());
        rest = skip_string(&after[after.find('"').expect("a matcher has a quoted value")..]);
    }
}

#[test]
fn metrics_labels_and_ranges_are_extracted() {
    let query = r#"histogram_quantile(0.99,
                     sum by (le, node) (rate(a_bucket{x="}\"", y=~"b|c"}[5m])))
                   > bool 0 or on (z) up and c:d:e unless 1e3"#;
    let selector = |metric: &str, labels: &[&str], range: Option<&str>| Selector {
        metric: metric.to_owned(),
        labels: labels.iter().map(ToString::to_string).collect(),
        range: range.map(str::to_owned),
    };
    let references = references(query);
    let selectors = [
        selector("a_bucket", &["x", "y"], Some("5m")),
        selector("up", &[], None),
        selector("c:d:e", &[], None),
    ];
    assert_eq!(references.selectors, selectors);
    assert_eq!(Vec::from_iter(references.groupings), ["le", "node", "z"]);
}
