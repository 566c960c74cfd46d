//! Detects misspelt names in an inventory and suggests corrections.

/// The keys that a group definition may contain.
pub const SECTIONS: [&str; 3] = ["hosts", "children", "vars"];

/// The prefix of the inventory variables and groups that `paxos-ctl` defines.
pub const PAXOS_PREFIX: &str = "paxos_";

/// The prefix of Ansible's own variables.
const ANSIBLE_PREFIX: &str = "ansible_";

/// Returns whether a name starts with `paxos_` or `ansible_`, ignoring case and similar differences
/// in spelling.
pub fn is_relevant(variable: &str) -> bool {
    let folded = folded(variable);
    folded.starts_with(PAXOS_PREFIX) || folded.starts_with(ANSIBLE_PREFIX)
}

/// Returns whether a key in a group is at most one typo away from `hosts`, `children` or `vars`.
pub fn is_section_typo(key: &str) -> bool {
    let folded = folded(key);
    SECTIONS.iter().any(|section| strsim::damerau_levenshtein(&folded, section) <= 1)
}

/// If `name` is a variant spelling of a known name, returns the known name. For example,
/// `Ansible-Host` gives `ansible_host`.
///
/// A variant differs only in case, dashes, full-width letters, spaces or invisible characters. Such
/// differences often come from text pasted from a word processor or a web page.
pub fn misspelt<'a>(name: &str, known: &[&'a str]) -> Option<&'a str> {
    let folded = folded(name);
    known.iter().find(|known| **known == folded && **known != name).copied()
}

/// Returns the known name closest to `name`, or `None` if no name is similar enough.
pub fn nearest(name: &str, known: &[&str]) -> Option<String> {
    let distance = |known: &&&str| strsim::damerau_levenshtein(name, known);
    let best = known.iter().min_by_key(distance)?;
    // Accept an edit distance of up to half the name's length, not counting the prefix `paxos_`. A
    // name that differs more is unlikely to be a typo.
    (distance(&best) * 2 <= name.len().saturating_sub(PAXOS_PREFIX.len()).max(2))
        .then(|| (*best).to_string())
}

/// Normalises a name to lower-case ASCII, with underscores for dashes and without spaces.
fn folded(name: &str) -> String {
    let plain = |c: char| match c {
        '-' | '\u{2010}'..='\u{2015}' => Some('_'),
        // Full-width characters are at a fixed offset from their ASCII equivalents.
        '\u{ff01}'..='\u{ff5e}' => char::from_u32(u32::from(c) - 0xfee0),
        _ => c.is_ascii_graphic().then_some(c),
    };
    name.chars().filter_map(plain).map(|c| c.to_ascii_lowercase()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_differ_in_what_is_hard_to_see_are_recognised() {
        let known = ["ansible_host", "ansible_user"];
        for name in [
            "Ansible_Host",
            "ansible-host",
            "ansible_host\u{a0}",
            "\u{feff}ansible_host",
            "ａｎｓｉｂｌｅ_host",
        ] {
            assert_eq!(misspelt(name, &known), Some("ansible_host"), "{name:?}");
            assert!(is_relevant(name), "{name:?}");
        }
        assert_eq!(misspelt("ansible_host", &known), None);
        assert_eq!(misspelt("ansible_hosts", &known), None);
        assert!(!is_relevant("http_port"));
        assert!(is_section_typo("Hosts") && is_section_typo("host"));
        assert!(!is_section_typo("x-defaults"));
    }
}
