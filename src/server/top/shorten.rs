//! Truncates or wraps text to fit a given number of terminal columns.

use ratatui::text::Span;
use std::collections::BTreeMap;
use unicode_truncate::UnicodeTruncateStr;

fn width(text: &str) -> usize {
    Span::raw(text).width()
}

fn head(text: &str, columns: usize) -> &str {
    text.unicode_truncate(columns).0
}

fn tail(text: &str, columns: usize) -> &str {
    text.unicode_truncate_start(columns).0
}

/// Truncates text that is wider than `columns`, and marks the cut with an ellipsis.
pub(super) fn truncate(text: &str, columns: usize) -> String {
    if width(text) <= columns {
        return text.to_owned();
    }
    format!("{}…", head(text, columns.saturating_sub(1)))
}

/// Wraps text into lines, ignoring word boundaries.
pub(super) fn wrapped(mut text: &str, columns: usize) -> Vec<&str> {
    let mut lines = Vec::new();
    loop {
        let end = head(text, columns).len().max(text.ceil_char_boundary(1));
        lines.push(&text[..end]);
        text = &text[end..];
        if text.is_empty() {
            return lines;
        }
    }
}

/// Shortens names to a width of `columns` while keeping them distinguishable.
///
/// Normally the middle of a long name is replaced by an ellipsis, because keys usually differ at
/// the end. If several names then look identical, each of them instead shows the text around the
/// first character at which they differ.
pub(super) fn distinct(names: &[&str], columns: usize) -> Vec<String> {
    // The maximum number of attempts to make identical-looking names differ. One attempt may split
    // a group of such names only into smaller groups. Four are enough unless the keys were crafted
    // to look alike.
    const ROUNDS_MAX: usize = 4;
    let front = columns / 3;
    let available = columns.saturating_sub(1);
    let without_middle = |name: &&str| match width(name) <= columns {
        true => (*name).to_owned(),
        false => format!("{}…{}", head(name, front), tail(name, available - front)),
    };
    let mut short: Vec<String> = names.iter().map(without_middle).collect();
    for _ in 0..ROUNDS_MAX {
        let mut alike: BTreeMap<String, Vec<usize>> = BTreeMap::new();
        short.iter().enumerate().for_each(|(at, it)| alike.entry(it.clone()).or_default().push(at));
        for group in alike.into_values() {
            let first = names[group[0]];
            let others = group.iter().map(|at| names[*at]).filter(|name| *name != first);
            let Some(shared) = others.map(|name| shared_bytes(first, name)).min() else { continue };
            // Start a little before the first difference, to give it some context.
            let from = shared - tail(&first[..shared], front).len();
            let mark = if from > 0 { "…" } else { "" };
            for at in group {
                short[at] = truncate(&format!("{mark}{}", &names[at][from..]), columns);
            }
        }
    }
    short
}

fn shared_bytes(one: &str, other: &str) -> usize {
    one.chars().zip(other.chars()).take_while(|(a, b)| a == b).map(|(a, _)| a.len_utf8()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn keys_of_kubernetes_differ_at_any_width() {
        let long = "x".repeat(300);
        let keys = [
            "/registry/pods/kube-system/coredns-5d78c9869d-4xk2p".to_owned(),
            "/registry/pods/kube-system/coredns-5d78c9869d-9zq7w".to_owned(),
            "/registry/configmaps/team-payments-eu/kube-root-ca.crt".to_owned(),
            "/registry/configmaps/team-payments-us/kube-root-ca.crt".to_owned(),
            "/registry/configmaps/team-invoices-us/kube-root-ca.crt".to_owned(),
            format!("/registry/{long}/漢/{long}"),
            format!("/registry/{long}/字/{long}"),
        ];
        let keys = keys.each_ref().map(String::as_str);
        for columns in 12..200 {
            let short = distinct(&keys, columns);
            assert!(short.iter().all(|name| width(name) <= columns), "{short:?}");
            assert_eq!(short.iter().collect::<BTreeSet<_>>().len(), keys.len(), "{short:?}");
        }
        assert_eq!(distinct(&keys, 30)[0], "/registry/…ns-5d78c9869d-4xk2p");
    }

    #[test]
    fn wrapping_loses_nothing() {
        assert_eq!(wrapped("ab漢字c", 3), ["ab", "漢", "字c"]);
        assert_eq!((wrapped("漢字", 1), wrapped("", 9)), (vec!["漢", "字"], vec![""]));
    }
}
