//! The output of `paxos users`, which shows the load that each user puts on the cluster. The struct
//! fields have the same names as the JSON fields.

use super::escape::{one_line, visible};
use super::table::table;
use super::usage::size;
use serde::ser::SerializeMap;
use serde::{Deserialize, Serialize};

pub(crate) const HEAD: [&str; 8] =
    ["USER", "CONNS", "WATCHES", "LEASES", "REQ/S", "BYTES/S", "ROWS/S", "REFUSALS"];

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct UsersReport {
    /// The users, sorted by descending load.
    pub(crate) users: Vec<UserRow>,
    /// Whether users with less load were omitted.
    pub(crate) more: bool,
    /// The nodes that did not report their statistics.
    pub(crate) silent: Vec<String>,
}

/// One user's statistics, summed over all nodes.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct UserRow {
    /// The user's name. It must be escaped before it is displayed.
    pub(crate) user: String,
    pub(crate) connections: u64,
    pub(crate) watches: u64,
    /// The number of leases that the user holds, or `None` if no learner reported a count.
    pub(crate) leases: Option<u64>,
    pub(crate) requests_per_second: u64,
    pub(crate) bytes_per_second: u64,
    pub(crate) rows_per_second: u64,
    pub(crate) refusals_per_second: u64,
    pub(crate) refusals: u64,
    /// The reason for the user's most recent rejected request, as reported by one of the nodes.
    pub(crate) refused_by: Option<String>,
}

impl UserRow {
    pub(crate) fn cells(&self) -> [String; HEAD.len()] {
        let cause = self.refused_by.as_ref().map(|it| format!(" ({it})")).unwrap_or_default();
        [
            visible(self.user.as_bytes()),
            self.connections.to_string(),
            self.watches.to_string(),
            self.leases.map_or("-".to_owned(), |count| count.to_string()),
            self.requests_per_second.to_string(),
            size(self.bytes_per_second),
            self.rows_per_second.to_string(),
            format!("{}{cause}", self.refusals),
        ]
    }
}

impl UsersReport {
    /// Returns footnotes for the table about omitted users and about nodes that did not report.
    pub(crate) fn notes(&self) -> impl Iterator<Item = String> {
        let silent = || format!("no figures came from {}", one_line(&self.silent.join(", ")));
        let more = self.more.then(|| "lighter users are left out".to_owned());
        more.into_iter().chain((!self.silent.is_empty()).then(silent))
    }

    pub(super) fn to_table(&self) -> String {
        let rows = table(HEAD, self.users.iter().map(UserRow::cells));
        self.notes().fold(rows, |text, note| text + &note + "\n")
    }

    pub(super) fn write_fields<M: SerializeMap>(
        &self,
        caller: &str,
        map: &mut M,
    ) -> Result<(), M::Error> {
        map.serialize_entry("users", &self.users)?;
        map.serialize_entry("more", &self.more)?;
        map.serialize_entry("silent", &self.silent)?;
        map.serialize_entry("caller", caller)
    }
}
