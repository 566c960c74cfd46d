//! The output of `paxos users`, which shows the load that each user puts on the cluster. The struct
//! fields have the same names as the JSON fields.

use super::escape::{one_line, visible};
use super::table::table;
use super::usage::size;
use serde::ser::SerializeMap;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub const HEAD: [&str; 8] =
    ["USER", "CONNS", "WATCHES", "LEASES", "REQ/S", "BYTES/S", "ROWS/S", "REFUSALS"];

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct UsersReport {
    /// The users, sorted by descending load.
    pub users: Vec<UserRow>,
    /// Whether the users with the least load were omitted from `users`.
    pub more: bool,
    /// The nodes that did not report their statistics.
    pub silent: Vec<String>,
}

/// One user's statistics, summed over all nodes.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct UserRow {
    /// The user's name. It must be escaped before it is displayed.
    pub user: String,
    pub connections: u64,
    pub watches: u64,
    /// The number of leases that the user holds, or `None` if no learner reported a count.
    pub leases: Option<u64>,
    pub requests_per_second: u64,
    pub bytes_per_second: u64,
    // The rate at which the user's requests process rows of the store.
    pub rows_per_second: u64,
    pub refusals_per_second: u64,
    pub refusals: u64,
    /// The reason for the user's most recent rejected request, as reported by one of the nodes.
    pub refused_by: Option<String>,
    /// The number of rejected requests for each cause.
    #[serde(default)]
    pub refusals_by_cause: BTreeMap<String, u64>,
    /// The user's own rate limit.
    pub limit: Option<RateLimit>,
    /// The rate limit that this user shares with all other users of the same certificate. It is set
    /// only for the users of a sidecar, a proxy that logs in with one certificate on behalf of all
    /// its users.
    pub certificate_limit: Option<RateLimit>,
}

/// A limit on writes, which applies separately at each node. `None` means unlimited.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct RateLimit {
    pub writes_per_second: Option<u64>,
    pub bytes_per_second: Option<u64>,
}

impl RateLimit {
    fn text(self) -> String {
        let writes = self.writes_per_second.map(|writes| format!("{writes} writes/s"));
        let bytes = self.bytes_per_second.map(|bytes| format!("{}/s", size(bytes)));
        writes.into_iter().chain(bytes).collect::<Vec<_>>().join(", ")
    }
}

/// Appends the cell of the column `LIMIT` to a line of the table.
fn with_limit<T: Clone>(cells: &[T; HEAD.len()], limit: &T) -> [T; HEAD.len() + 1] {
    std::array::from_fn(|column| cells.get(column).unwrap_or(limit).clone())
}

impl UserRow {
    fn limits_text(&self) -> Option<String> {
        let shared = self.certificate_limit.map(|limit| format!("{} (shared)", limit.text()));
        let limits = self.limit.map(RateLimit::text).into_iter().chain(shared);
        limits.reduce(|own, shared| format!("{own}; {shared}"))
    }

    pub fn cells(&self) -> [String; HEAD.len()] {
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
    pub fn notes(&self) -> impl Iterator<Item = String> {
        let silent =
            || format!("no statistics received from {}", one_line(&self.silent.join(", ")));
        let more = self.more.then(|| "less active users are omitted".to_owned());
        more.into_iter().chain((!self.silent.is_empty()).then(silent))
    }

    pub(super) fn to_table(&self) -> String {
        let rows = if self.users.iter().any(|row| row.limits_text().is_some()) {
            let cells = |row: &UserRow| {
                with_limit(&row.cells(), &row.limits_text().unwrap_or_else(|| "-".to_owned()))
            };
            table(with_limit(&HEAD, &"LIMIT"), self.users.iter().map(cells))
        } else {
            table(HEAD, self.users.iter().map(UserRow::cells))
        };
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
