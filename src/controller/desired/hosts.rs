//! Expands Ansible host patterns such as `node[1:5]`, `db-[a:c].example.org` and `gateway:2222`.

use super::problem::Fault;

/// The maximum number of hosts in an inventory. A larger number is most likely caused by a typo in
/// a range.
pub const HOSTS_MAX: usize = 10_000;

/// The maximum length of a pattern that contains a range. A DNS name has the same limit.
///
/// The limit bounds the padding width in a range such as `[001:100]`. It also bounds the stack
/// depth, because `ranges` recurses once for each range in the pattern.
pub const PATTERN_BYTES_MAX: usize = 253;

/// The order of letters in a range. It matches Python's `string.ascii_letters`, which Ansible uses.
const LETTERS: &str = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";

#[derive(Debug, PartialEq, Eq)]
pub struct Hosts {
    /// The expanded host names. There are at most [`HOSTS_MAX`].
    pub names: Vec<String>,
    /// The port of the hosts' sshd, if the pattern ends with `:PORT`.
    pub port: Option<u64>,
}

/// Expands a pattern into host names and an optional port.
///
/// # Errors
/// Fails if a range is malformed or the pattern exceeds a limit.
pub fn expand(pattern: &str) -> Result<Hosts, Fault> {
    let (names, port) = split_port(pattern).unwrap_or((pattern, None));
    Ok(Hosts { names: ranges(names)?, port })
}

/// Splits `HOST:PORT` into its parts. Returns `None` if `pattern` does not have that form.
fn split_port(pattern: &str) -> Option<(&str, Option<u64>)> {
    let (host, port) = pattern.rsplit_once(':')?;
    if port.is_empty() || !port.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let port = port.parse().ok()?;
    let host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(inner) if inner.parse::<std::net::Ipv6Addr>().is_ok() => {
            return Some((inner, Some(port)));
        }
        _ => host,
    };
    // Ansible treats port 0 as unset.
    is_host_name(host).then_some((host, Some(port).filter(|port| *port != 0)))
}

/// Returns whether `text` is a valid host name, apart from any ranges in it. For this check each
/// range is replaced with a digit, so `db[1:3]` is checked as `db0`.
fn is_host_name(text: &str) -> bool {
    let mut plain = String::new();
    let mut rest = text;
    while let Some((head, tail)) = rest.split_once('[') {
        let Some((range, tail)) = tail.split_once(']') else { return false };
        let parts: Vec<&str> = range.split(':').collect();
        let is_number =
            |part: &&str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
        let is_letter = |part: &&str| letter(part).is_some();
        let bounds = parts.len() >= 2
            && (parts[..2].iter().all(is_number) || parts[..2].iter().all(is_letter));
        if !bounds || parts.len() > 3 || !parts[2..].iter().all(is_number) {
            return false;
        }
        plain.push_str(head);
        plain.push('0');
        rest = tail;
    }
    plain.push_str(rest);
    let inner = |c: char| c.is_alphanumeric() || matches!(c, '_' | '-');
    plain.split('.').all(|label| {
        !label.is_empty()
            && label.chars().all(inner)
            && !label.starts_with('-')
            && !label.ends_with(['-', '_'])
    })
}

/// Expands all ranges in a pattern. For example, `node[1:3]` becomes `node1`, `node2` and `node3`.
///
/// Other supported forms are `[:3]` (starts at 0), `[01:10]` (zero-padded), `[a:c]` (letters) and
/// `[0:8:2]` (with a step).
fn ranges(pattern: &str) -> Result<Vec<String>, Fault> {
    let malformed = || Fault::Range(pattern.to_owned());
    let Some((head, rest)) = pattern.split_once('[') else {
        let is_name = !pattern.is_empty() && !pattern.contains(']');
        return is_name.then(|| vec![pattern.to_owned()]).ok_or_else(malformed);
    };
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(Fault::Limit {
            what: "characters in a range of hosts",
            max: PATTERN_BYTES_MAX,
        });
    }
    let (range, tail) = rest.split_once(']').ok_or_else(malformed)?;
    let range_values = range_values(range).ok_or_else(malformed)??;
    let tails = if tail.is_empty() { vec![String::new()] } else { ranges(tail)? };
    if range_values.len() * tails.len() > HOSTS_MAX {
        return Err(Fault::TooManyHosts(HOSTS_MAX));
    }
    let join = |middle: &String| {
        let names = tails.iter().map(|tail| format!("{head}{middle}{tail}"));
        names.collect::<Vec<_>>()
    };
    Ok(range_values.iter().flat_map(join).collect())
}

/// Expands the text between one pair of brackets. Returns `None` if it is malformed.
fn range_values(range: &str) -> Option<Result<Vec<String>, Fault>> {
    let mut parts = range.split(':');
    let first = parts.next()?;
    let last = parts.next()?;
    let first = if first.is_empty() { "0" } else { first };
    let step: usize = parts.next().map_or(Some(1), |step| step.parse().ok())?;
    if parts.next().is_some() || step == 0 {
        return None;
    }
    match (first.parse::<usize>(), last.parse::<usize>()) {
        (Ok(from), Ok(to)) if from <= to && (to - from) / step >= HOSTS_MAX => {
            Some(Err(Fault::TooManyHosts(HOSTS_MAX)))
        }
        (Ok(from), Ok(to)) if from <= to => {
            let width = if first.starts_with('0') { first.len() } else { 0 };
            Some(Ok((from..=to).step_by(step).map(|n| format!("{n:0width$}")).collect()))
        }
        (Err(_), Err(_)) => {
            let letters = LETTERS.get(letter(first)?..=letter(last)?)?;
            (!letters.is_empty())
                .then(|| Ok(letters.chars().step_by(step).map(String::from).collect()))
        }
        _ => None,
    }
}

/// Returns the index of `text` in `LETTERS`, if it is a single letter.
fn letter(text: &str) -> Option<usize> {
    (text.len() == 1).then(|| LETTERS.find(text)).flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_expand_as_in_ansible() {
        let table: [(&str, Option<&[&str]>); 18] = [
            ("node1", Some(&["node1"])),
            ("node[1:3]", Some(&["node1", "node2", "node3"])),
            ("node[:2]", Some(&["node0", "node1", "node2"])),
            ("n[08:10].x", Some(&["n08.x", "n09.x", "n10.x"])),
            ("n[0:4:2]", Some(&["n0", "n2", "n4"])),
            ("db-[a:c]", Some(&["db-a", "db-b", "db-c"])),
            ("db-[y:B]", Some(&["db-y", "db-z", "db-A", "db-B"])),
            ("r[1:2]n[1:2]", Some(&["r1n1", "r1n2", "r2n1", "r2n2"])),
            ("a b", Some(&["a b"])),
            ("n[3:1]", None),
            ("n[1:]", None),
            ("n[1:3", None),
            ("n1:3]", None),
            ("n[1:3:0]", None),
            ("n[A:c]", None),
            ("n[a:5]", None),
            ("n[a]", None),
            ("", None),
        ];
        for (pattern, expected) in table {
            let expected = expected.map(|names| names.iter().map(|n| (*n).to_owned()).collect());
            assert_eq!(ranges(pattern).ok(), expected, "{pattern}");
        }
    }

    #[test]
    fn a_port_behind_a_host_is_its_port() {
        for (pattern, names, port) in [
            ("db1:2222", vec!["db1"], Some(2222)),
            ("db[1:2]:2222", vec!["db1", "db2"], Some(2222)),
            ("10.0.0.1:22", vec!["10.0.0.1"], Some(22)),
            ("[fd00::1]:22", vec!["fd00::1"], Some(22)),
            ("fd00::1", vec!["fd00::1"], None),
            ("db1:0", vec!["db1"], None),
            ("my host:22", vec!["my host:22"], None),
            ("db1:ssh", vec!["db1:ssh"], None),
        ] {
            let names = names.into_iter().map(str::to_owned).collect();
            assert_eq!(expand(pattern), Ok(Hosts { names, port }), "{pattern}");
        }
    }

    /// Without the length limit, the third pattern would exceed the maximum padding width of
    /// `format!`, and the fourth would overflow the stack.
    #[test]
    fn limits_are_named() {
        let error = |pattern: &str| expand(pattern).unwrap_err().to_string();
        assert!(error("n[1:99999999]").contains("more than 10000 hosts"));
        assert!(error("n[1:200]x[1:200]").contains("more than 10000 hosts"));
        assert!(error(&format!("n[{}1:2]", "0".repeat(70_000))).contains("253 characters"));
        assert!(error(&"[1:1]".repeat(200_000)).contains("253 characters"));
    }
}
