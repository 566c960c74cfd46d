//! What people and programs are shown: answers and reports, as tables and as JSON.
//!
//! * `answer` has the answers to requests.
//! * Reports: `report` and `members_table` (status), `probe` (health), `settings_report`,
//!   `snapshot_file`, `event` and `trace`.
//! * Formatting: `table` lays out columns, `escape` makes bytes safe for a terminal, and `redact`
//!   removes private keys.

pub mod answer;
pub mod escape;
pub mod event;
mod members_table;
pub mod probe;
pub(crate) mod redact;
pub mod report;
pub mod settings_report;
pub mod snapshot_file;
mod table;
pub mod trace;
