//! Renders the output of `paxos` commands as text and as JSON.
//!
//! * `answer` defines the result of a command, and dispatches to the other modules.
//! * `coordination`, `history`, `usage` and `users` render transactions, leases, watch events, past
//!   changes and usage statistics.
//! * `report`, `members_table`, `last_backup`, `margin`, `placement`, `access` and `probe` render
//!   status and health.
//! * `settings_report` and `snapshot_file` render settings and snapshot metadata.
//! * `event` and `trace` render recorded Paxos events.
//! * `table` aligns columns, `fields` builds JSON objects, `escape` makes bytes safe for a
//!   terminal, and `redact` removes private keys.

pub mod access;
pub mod answer;
#[cfg(test)]
mod completeness_tests;
pub mod coordination;
pub mod escape;
pub mod event;
pub mod fields;
pub mod history;
pub mod last_backup;
pub mod margin;
mod members_table;
pub mod placement;
pub mod probe;
pub mod redact;
pub mod report;
pub mod settings_report;
pub mod snapshot_file;
pub mod table;
pub mod trace;
pub mod usage;
pub mod users;
