//! What people and programs are shown: answers and reports, as tables and as JSON.
//!
//! * `answer` has the answers to requests; `coordination` shows
//!   transactions, leases and events.
//! * Reports: `report` and `members_table` (status), `probe` (health), `settings_report`,
//!   `snapshot_file`, `event` and `trace`.
//! * Formatting: `table` lays out columns, `fields` builds JSON, `escape` makes bytes safe for a
//!   terminal, and `redact` removes private keys.

pub mod answer;
pub(crate) mod coordination;
pub mod escape;
pub mod event;
pub(crate) mod fields;
pub(crate) mod history;
pub(crate) mod last_backup;
mod members_table;
pub(crate) mod placement;
pub mod probe;
pub(crate) mod redact;
pub mod report;
pub mod settings_report;
pub mod snapshot_file;
pub(crate) mod table;
pub mod trace;
pub(crate) mod usage;
pub(crate) mod users;
