//! Parses the arguments of `paxos top`, the live terminal view of the cluster.

use super::grammar::Sorted;
use super::operands::check_key_length;
use crate::command::show::escape::printable;
use crate::wire::error::Failure;

/// A tab of the live view.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Tab {
    #[default]
    Overview,
    Protocol,
    Keys,
    Locks,
    Users,
}

impl Tab {
    pub const ALL: [Tab; 5] = [Tab::Overview, Tab::Protocol, Tab::Keys, Tab::Locks, Tab::Users];

    pub fn name(self) -> &'static str {
        match self {
            Tab::Overview => "overview",
            Tab::Protocol => "protocol",
            Tab::Keys => "keys",
            Tab::Locks => "locks",
            Tab::Users => "users",
        }
    }

    fn parse(word: &[u8]) -> Result<Tab, Failure> {
        let is_it = |tab: &Tab| tab.name().as_bytes().eq_ignore_ascii_case(word);
        Tab::ALL.into_iter().find(is_it).ok_or_else(|| {
            let message = format!("unknown tab \"{}\"", printable(word));
            Failure::usage(message, "use overview, protocol, keys, locks or users")
        })
    }
}

/// The options of `paxos top`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TopQuery {
    pub tab: Tab,
    pub prefix: Vec<u8>,
    pub no_color: bool,
    /// The key whose full value is shown.
    pub key: Option<Vec<u8>>,
}

impl TopQuery {
    /// Creates a query. The default tab is `keys` if there is a prefix, and `overview` otherwise.
    pub fn new(tab: Option<&[u8]>, prefix: &[u8], no_color: bool) -> Result<Self, Failure> {
        check_key_length(prefix.len())?;
        let usual = if prefix.is_empty() { Tab::Overview } else { Tab::Keys };
        let tab = tab.map_or(Ok(usual), Tab::parse)?;
        Ok(TopQuery { tab, prefix: prefix.to_vec(), no_color, key: None })
    }

    /// Selects `key`, if it is given, and switches to the `keys` tab.
    pub fn with_key(self, key: Option<&[u8]>) -> Result<Self, Failure> {
        let Some(key) = key else { return Ok(self) };
        check_key_length(key.len())?;
        if key.is_empty() || matches!(self.tab, Tab::Protocol | Tab::Locks | Tab::Users) {
            let message = "--key requires a key, and applies only to the keys tab";
            let hint = paxos_hint!("use {}, without --tab", "top --key KEY");
            return Err(Failure::usage(message, hint));
        }
        Ok(TopQuery { tab: Tab::Keys, key: Some(key.to_vec()), ..self })
    }

    /// Returns the command line that fetches this view's data from a node as JSON.
    pub fn to_line(&self) -> Vec<u8> {
        let words = ["-o", "json", "top", "--tab", self.tab.name()].map(Vec::from);
        let prefix = [b"--".to_vec(), self.prefix.clone()];
        let key: Vec<_> = self.key.iter().map(|key| [b"--key=", &key[..]].concat()).collect();
        super::spelling::line(&[&words[..], &key, &prefix].concat())
    }
}

pub(super) fn parse(sorted: &Sorted) -> Result<TopQuery, Failure> {
    let prefix = sorted.operands.first().map_or(&[][..], Vec::as_slice);
    TopQuery::new(sorted.value("--tab"), prefix, sorted.has("--no-color"))?
        .with_key(sorted.value("--key"))
}

#[cfg(test)]
mod tests {
    use super::super::line::parse_command_line;
    use super::super::verb::Verb;
    use super::*;

    #[test]
    fn a_node_understands_the_query_of_a_local_view() {
        for prefix in [&b""[..], b"a b/", b"--tab", b"'\"\\\n\xff"] {
            let key = Some(prefix).filter(|key| !key.is_empty());
            let query = TopQuery::new(Some(b"keys"), prefix, false).unwrap().with_key(key).unwrap();
            let verb = parse_command_line(&query.to_line()).unwrap().verb;
            assert!(matches!(&verb, Verb::Top(read, _) if *read == query), "{verb:?}");
        }
        let (failure, _) = parse_command_line(b"paxos top --tab lock").unwrap_err();
        assert_eq!(failure.message, "unknown tab \"lock\"");
    }
}
