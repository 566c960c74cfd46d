//! Combines the errors from several nodes into one message.

/// Joins errors of the form `NODE: CAUSE` or `NODE: CAUSE; ADVICE` without repetition. Nodes with
/// identical errors are listed together. Shared advice appears once, after the last error that it
/// applies to.
pub fn combine(errors: &[String]) -> String {
    let mut groups: Vec<(Vec<&str>, &str)> = Vec::new();
    for error in errors {
        let (node, text) = error.split_once(": ").unwrap_or(("a node", error.as_str()));
        match groups.iter_mut().find(|(_, known)| *known == text) {
            Some((nodes, _)) => nodes.push(node),
            None => groups.push((vec![node], text)),
        }
    }
    let mut parts = Vec::new();
    for (index, (nodes, text)) in groups.iter().enumerate() {
        let mut clauses = text.split("; ");
        parts.push(format!("{}: {}", nodes.join(", "), clauses.next().unwrap_or_default()));
        let later: Vec<&str> =
            groups[index + 1..].iter().flat_map(|(_, text)| text.split("; ").skip(1)).collect();
        parts.extend(clauses.filter(|advice| !later.contains(advice)).map(str::to_owned));
    }
    parts.join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_with_the_same_error_are_listed_together() {
        let errors = ["n1: no quorum", "n2: refused", "n3: no quorum"].map(str::to_owned);
        assert_eq!(combine(&errors), "n1, n3: no quorum; n2: refused");
        assert_eq!(combine(&[]), "");
    }

    #[test]
    fn shared_advice_appears_once_and_other_advice_is_kept() {
        let errors = ["n1: a; wait", "n2: b; wait", "n3: c: d; renew"].map(str::to_owned);
        assert_eq!(combine(&errors), "n1: a; n2: b; wait; n3: c: d; renew");
        assert_eq!(combine(&errors[..1]), errors[0]);
    }
}
