//! The answer of `paxos users`, with the field names of its JSON.

use super::escape::{one_line, visible};
use super::table::table;
use super::usage::size;
use serde::ser::SerializeMap;
use serde::{Deserialize, Serialize};

pub(crate) const HEAD: [&str; 8] =
    ["USER", "CONNS", "WATCHES", "LEASES", "REQ/S", "BYTES/S", "ROWS/S", "REFUSALS"];

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct UsersReport {
    /// The heaviest first.
    pub(crate) users: Vec<UserRow>,
    /// Whether lighter ones are left out.
    pub(crate) more: bool,
    /// The nodes whose figures are missing.
    pub(crate) silent: Vec<String>,
}

/// The sums of one tenant over the nodes.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct UserRow {
    /// Not escaped.
    pub(crate) user: String,
    pub(crate) connections: u64,
    pub(crate) watches: u64,
    /// None if no store has counted them.
    pub(crate) leases: Option<u64>,
    pub(crate) requests_per_second: u64,
    pub(crate) bytes_per_second: u64,
    pub(crate) rows_per_second: u64,
    pub(crate) refusals_per_second: u64,
    pub(crate) refusals: u64,
    /// The cause of the last one at some node.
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
    /// What the rows lack, a line for each.
    pub(crate) fn notes(&self) -> impl Iterator<Item = String> {
        let silent = || format!("no figures came from {}", one_line(&self.silent.join(", ")));
        let more = self.more.then(|| "lighter users are left out".to_owned());
        more.into_iter().chain((!self.silent.is_empty()).then(silent))
    }

    pub(super) fn to_table(&self) -> String {
        let rows = table(HEAD, self.users.iter().map(UserRow::cells));
        self.notes().fold(rows, |text, note| text + &note + "\n")
    }

    pub(super) fn write_fields<M: SerializeMap>(&self, map: &mut M) -> Result<(), M::Error> {
        map.serialize_entry("users", &self.users)?;
        map.serialize_entry("more", &self.more)?;
        map.serialize_entry("silent", &self.silent)
    }
}
