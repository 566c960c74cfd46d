//! What people and programs are shown: answers and reports, as tables and as JSON.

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
