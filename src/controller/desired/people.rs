//! Reads `paxos_people`, which lists users and applications that log in with a plain public key
//! instead of an expiring certificate:
//!
//! ```yaml
//! all:
//!   vars:
//!     paxos_people:
//!       backup: {rights: read, key: "ssh-ed25519 AAAA… backup@host"}
//! ```
//!
//! Every node gets the same list, which takes effect as soon as it is deployed. A user who is
//! removed from the list loses access at the next deployment. Revoking the user's key takes effect
//! immediately.
//!
//! An invalid entry must cause an error, and must never be silently skipped.

use super::Checker;
use super::groups::{Host, Setting};
use super::problem::Fault;
use super::values::unusable;
use super::yaml::{Entry, Node, Value};
use paxos_ssh_interface::transport::pki::certify::{Algorithm, PublicKey};
use paxos_ssh_interface::transport::pki::identity::ListedKey;
use paxos_ssh_interface::transport::pki::rights::Rights;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A user or application that logs in with a plain public key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlainKey {
    /// The name of the user or application.
    pub name: String,
    /// The permissions, as a comma-separated list.
    pub rights: String,
    /// The public key, in the format of a `.pub` file.
    pub key: String,
}

/// The variable that lists people.
pub(super) const PEOPLE: &str = "paxos_people";

impl Checker {
    /// Reads `paxos_people`, which must be the same on all nodes.
    pub(super) fn people(&mut self, ours: &[&Host]) -> Vec<PlainKey> {
        let first = ours.first().and_then(|host| host.variables.get(PEOPLE));
        for host in ours.iter().skip(1) {
            if !have_same_value(ours[0], host, PEOPLE) {
                let at = host.variables.get(PEOPLE).map(|it| (it.file.clone(), it.line));
                let fault = Fault::Differs {
                    host: host.name.clone(),
                    variable: PEOPLE,
                    other_host: ours[0].name.clone(),
                };
                self.problem(at.unwrap_or((self.file.clone(), host.line)), fault);
                return Vec::new();
            }
        }
        let Some(Setting { file, line, value }) = first.map(|it| (**it).clone()) else {
            return Vec::new();
        };
        let Value::Map(_) = value else {
            self.wrong_type(
                (file, line),
                PEOPLE.to_owned(),
                &value,
                "a mapping from names to keys",
            );
            return Vec::new();
        };
        // `holders` maps each public key to the first name that uses it.
        let mut people = Vec::new();
        let mut holders = BTreeMap::new();
        for entry in self.entries((file.clone(), line), PEOPLE, &value) {
            let Some(person) = self.person(&file, entry) else { continue };
            let key = person.bare_key();
            match holders.get(&key) {
                Some(other) => {
                    let wanted =
                        "a different key for each name, because permissions are looked up by key";
                    let value = format!("the key of {other}");
                    let variable = format!("{PEOPLE}: {}", person.name);
                    self.invalid((file.clone(), entry.line), &variable, value, wanted);
                }
                None => {
                    holders.insert(key, &entry.key);
                    people.push(person);
                }
            }
        }
        people
    }

    fn person(&mut self, file: &Path, Entry { key: name, line, node }: &Entry) -> Option<PlainKey> {
        let at = (file.to_owned(), *line);
        let variable = format!("{PEOPLE}: {name}");
        let Value::Map(parts) = &node.value else {
            self.wrong_type(at, variable, &node.value, "a mapping with rights and key");
            return None;
        };
        let mut rights = None;
        let mut key = None;
        for Entry { key: part, line, node } in parts {
            let field = match part.as_str() {
                "rights" => &mut rights,
                "key" => &mut key,
                _ => {
                    let value = part.clone();
                    let wanted = "rights and key, and nothing else";
                    let at = (file.to_owned(), *line);
                    self.problem(at, Fault::Value { variable: variable.clone(), value, wanted });
                    return None;
                }
            };
            if let Value::Scalar(scalar) = &node.value
                && let Some(fault) = unusable(&format!("{variable}: {part}"), scalar)
            {
                self.problem((file.to_owned(), *line), fault);
                return None;
            }
            if field.is_some() {
                self.problem((file.to_owned(), *line), Fault::Twice(part.clone()));
            }
            *field = scalar(node);
        }
        let (Some(rights), Some(key)) = (rights, key) else {
            let value = "incomplete".to_owned();
            let wanted = "a mapping with rights and key";
            self.problem(at, Fault::Value { variable, value, wanted });
            return None;
        };
        let person = PlainKey { name: name.clone(), rights, key: key.trim().to_owned() };
        match person.listed() {
            Ok(listed) => {
                listed.rights.warnings().iter().for_each(|warning| self.warn(at.clone(), warning));
                if person.has_second_key() {
                    let advice = "only the first can log in, so give each key its own name";
                    self.warn(at, format!("{variable} has several keys, but {advice}"));
                }
                Some(person)
            }
            Err(reason) => {
                self.problem(at, Fault::Person { name: name.clone(), reason });
                None
            }
        }
    }

    fn wrong_type(
        &mut self,
        at: (PathBuf, u64),
        what: String,
        found: &Value,
        wanted: &'static str,
    ) {
        let found = found.kind();
        self.problem(at, Fault::Shape { what, found, wanted });
    }
}

impl PlainKey {
    /// Returns the key's type and data, without its comment.
    fn bare_key(&self) -> Vec<String> {
        self.key.split_whitespace().take(2).map(str::to_owned).collect()
    }

    /// Returns whether the key's comment contains another public key.
    fn has_second_key(&self) -> bool {
        // In base64, every SSH key starts with the zero bytes of a length field.
        self.key.split_whitespace().skip(2).any(|word| word.starts_with("AAAA"))
    }

    /// Formats this entry as a line of the file that lists a node's authorized keys. Validates the
    /// line with the same parser that the node uses.
    ///
    /// # Errors
    /// Returns a message that explains which part is invalid.
    pub(crate) fn line(&self) -> Result<String, String> {
        let PlainKey { name, rights, key } = self;
        if name.contains(char::is_whitespace) {
            return Err(format!("invalid name {name:?}; use letters, digits and . _ @ + -"));
        }
        rights.parse::<Rights>().map_err(|error| error.to_string())?;
        // The file uses spaces to separate fields. In valid permissions, spaces have no meaning.
        let rights: String = rights.split_whitespace().collect();
        let line = format!("{name} {rights} {}", key.trim());
        match ListedKey::parse(&line)? {
            Some(listed) if !line.contains('\n') => {
                listed.check_algorithm().map_err(|error| error.to_string())?;
                if is_ml_dsa(&listed.key) {
                    let reason = "an ML-DSA key needs a certificate; remove the entry, and issue \
                        a certificate for the key instead";
                    return Err(reason.to_owned());
                }
                Ok(line)
            }
            _ => Err("the entry has no name or contains a line break".to_owned()),
        }
    }

    /// Parses this entry as a node would.
    ///
    /// # Errors
    /// The same as for [`PlainKey::line`].
    pub fn listed(&self) -> Result<ListedKey, String> {
        let listed = ListedKey::parse(&self.line()?)?;
        listed.ok_or_else(|| "the entry has no name".to_owned())
    }
}

/// Returns whether `key` is an ML-DSA key. A node of release 0.7.0 cannot parse such a key, and
/// does not start if its list of users or of CAs has one. Listing it would prevent a rollback.
pub(super) fn is_ml_dsa(key: &PublicKey) -> bool {
    matches!(key.algorithm(), Algorithm::MlDsa44Ed25519 | Algorithm::MlDsa87P384)
}

fn scalar(node: &Node) -> Option<String> {
    match &node.value {
        Value::Scalar(scalar) => Some(scalar.text.clone()),
        _ => None,
    }
}

/// Returns whether `variable` has the same value on both hosts, or is unset on both.
pub(super) fn have_same_value(one: &Host, other: &Host, variable: &str) -> bool {
    match [one, other].map(|host| host.variables.get(variable)) {
        [Some(one), Some(other)] => {
            Arc::ptr_eq(one, other) || canonical(&one.value) == canonical(&other.value)
        }
        [one, other] => one.is_none() && other.is_none(),
    }
}

/// Serialises a value for comparison, ignoring line numbers and the order of mapping entries.
fn canonical(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::Scalar(scalar) => format!("{:?}", scalar.text),
        Value::List(items) => items.iter().map(|item| canonical(&item.value)).collect(),
        Value::Map(entries) => {
            let text =
                |entry: &Entry| format!("{:?}:({})", entry.key, canonical(&entry.node.value));
            let mut entries: Vec<String> = entries.iter().map(text).collect();
            entries.sort();
            entries.concat()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mappings_are_equal_in_any_order() {
        let of =
            |text: &str| canonical(&paxos_ssh_interface::files::yaml::parse(text).unwrap().value);
        let people = of("{a: {rights: read, key: k}, b: {rights: admin, key: l}}");
        assert_eq!(people, of("{b: {key: l, rights: admin}, a: {key: k, rights: read}}"));
        assert_ne!(people, of("{b: {rights: read, key: k}, a: {rights: admin, key: l}}"));
    }

    #[test]
    fn spaces_in_permissions_are_read_as_everywhere_else() {
        let key = paxos_ssh_interface::transport::pki::certify::new_key("").unwrap();
        let key = key.public_key().to_openssh().unwrap();
        let plain = "read,write:team/a";
        let mut accepted = 0;
        for at in 0..=plain.len() {
            let rights = format!("{} {}", &plain[..at], &plain[at..]);
            let person = PlainKey { name: "bob".into(), rights: rights.clone(), key: key.clone() };
            let listed = person.listed().ok().map(|listed| listed.rights);
            assert_eq!(listed, rights.parse().ok(), "{rights}");
            accepted += usize::from(listed.is_some());
        }
        // At both ends, and on both sides of the comma and the colon.
        assert_eq!(accepted, 6);
    }

    #[test]
    fn a_second_key_and_a_group_without_its_prefix_cause_warnings() {
        let key = paxos_ssh_interface::transport::pki::certify::new_key("").unwrap();
        let key = key.public_key().to_openssh().unwrap();
        let warnings = |keys: &str, groups: &str| {
            let people = format!("paxos_people: {{bob: {{rights: read, key: {keys}}}}}");
            let all =
                format!("{{vars: {{paxos_cluster: c, {people}}}, hosts: {{a: {{paxos_id: 1}}}}}}");
            crate::desired::Topology::of(&format!("all: {all}\n{groups}"))
                .unwrap()
                .warnings
                .concat()
        };
        assert_eq!(warnings(&format!("{key} bob@desk"), "web: {hosts: a}"), "");
        assert!(warnings(&format!("{key} desk {key}"), "").contains("several keys"));
        for role in ["proposers", "acceptors", "learners"] {
            let warning = warnings(&key, &format!("{role}: {{hosts: a}}"));
            assert!(warning.ends_with(&format!("did you mean paxos_{role}?")), "{warning}");
        }
    }
}
