//! What `paxos-ctl deploy` takes away from a cluster, or replaces, when it is told to.

use crate::controller::plan::MemberOptions;
use clap::Args;

#[derive(Args, Clone, Default)]
pub(crate) struct MemberArgs {
    /// Ends the membership of nodes that the inventory no longer names, and stops them
    #[arg(long, value_name = "NODE,…", value_delimiter = ',', conflicts_with = "limit")]
    remove: Vec<String>,
    /// Deletes the data of the removed nodes
    #[arg(long, requires = "remove")]
    purge: bool,
    /// Has nodes whose logs were lost begin with empty ones, as new voters
    #[arg(long, value_name = "NODE,…", value_delimiter = ',', conflicts_with = "limit")]
    replace: Vec<String>,
    /// Whether a journal names them, and no operator now.
    #[arg(skip)]
    is_resumed: bool,
}

impl MemberArgs {
    pub(crate) fn options(&self) -> MemberOptions {
        let MemberArgs { remove, purge, replace, is_resumed } = self.clone();
        MemberOptions { remove, purge, replace, is_resumed }
    }

    /// What the journal keeps, for a run that is resumed.
    pub(crate) fn words(&self) -> Vec<String> {
        let list = |flag: &str, names: &[String]| {
            (!names.is_empty()).then(|| format!("{flag} {}", names.join(",")))
        };
        let purge = self.purge.then(|| "--purge".to_owned());
        let lists = [list("--remove", &self.remove), list("--replace", &self.replace), purge];
        lists.into_iter().flatten().collect()
    }

    /// The other direction of [`MemberArgs::words`]; other words are passed over.
    pub(crate) fn of(words: &[String]) -> MemberArgs {
        let list = |flag: &str| -> Vec<String> {
            let names = words.iter().find_map(|word| word.strip_prefix(flag)?.strip_prefix(' '));
            names.into_iter().flat_map(|names| names.split(',')).map(str::to_owned).collect()
        };
        let purge = words.iter().any(|word| word == "--purge");
        let (remove, replace) = (list("--remove"), list("--replace"));
        MemberArgs { remove, purge, replace, is_resumed: true }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_journal_keeps_what_was_asked_for() {
        let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let (remove, replace) = (names(&["n4", "n5"]), names(&["n2"]));
        let given = MemberArgs { remove, purge: true, replace, is_resumed: true };
        let words = [&["--limit n*".to_owned()], &given.words()[..]].concat();
        assert_eq!(MemberArgs::of(&words).options(), given.options());
        let nothing = MemberOptions { is_resumed: true, ..MemberOptions::default() };
        assert_eq!(MemberArgs::of(&[]).options(), nothing);
    }
}
