//! The backward-compatible version of `wire::answer`, which formats the results of `paxos`
//! commands.

use crate::released::wire_failure::Failure;
use crate::wire::peer::member_call::MembersChanged;
use crate::wire::show::answer;
pub use crate::wire::show::answer::{LineId, Page, Record, write_record, write_row};
use crate::wire::show::event::ProtocolEvent;
use crate::wire::show::probe::ProbeReport;
use crate::wire::show::report::{HealthReport, MemberReport, SnapshotReport, StatusReport};
use crate::wire::show::settings_report::{ChangesReport, SettingHelp, SettingsReport};
use crate::wire::show::snapshot_file::SnapshotFileReport;
use crate::wire::show::trace::TraceReport;
use crate::wire::words::verb::Format;
use bytes::Bytes;

/// The result of a successful command.
#[derive(Debug, Clone, PartialEq)]
pub enum Answer {
    /// The result of `status`.
    Status(Box<StatusReport>),
    /// The result of `health`.
    Health(HealthReport),
    /// The result of `health` with a flag that selects a probe, such as readiness.
    Probed(ProbeReport),
    /// The result of `members`.
    Members(Vec<MemberReport>),
    /// The result of a membership change.
    MembersChanged(MembersChanged),
    /// The result of `put` or `delete`.
    Written {
        /// The key.
        key: Bytes,
        /// The store's revision after the write.
        revision: u64,
    },
    /// The result of `get`.
    Value {
        /// The key, its value and its metadata.
        record: Record,
        /// Whether to print the value without a trailing newline.
        raw: bool,
    },
    /// The result of `list`.
    Listed(Page),
    /// The result of `leader` or of a leadership transfer.
    Leader {
        /// The leader's name.
        name: String,
        /// The leader's id.
        id: u64,
    },
    /// The plain-text result of `metrics`, `help` or `version`.
    Text {
        /// The name of the field that holds the text in JSON output.
        name: &'static str,
        /// The text.
        text: String,
    },
    /// The result of `logs`.
    Lines(Vec<String>),
    /// The result of `logs --protocol` in a batch.
    Events(Vec<ProtocolEvent>),
    /// The result of `trace`.
    Trace(Box<TraceReport>),
    /// The result of `snapshot info`.
    Snapshot(SnapshotReport),
    /// The result of `snapshot info FILE`.
    SnapshotFile(Box<SnapshotFileReport>),
    /// The result of `config show`.
    Settings(Box<SettingsReport>),
    /// The result of `config explain`.
    SettingHelp(Box<SettingHelp>),
    /// The result of `config diff` or `config reload`.
    SettingChanges {
        /// The changes found in the settings file.
        report: ChangesReport,
        /// Whether the changes were applied.
        taken_up: bool,
    },
}

impl Answer {
    /// Returns the command's exit status. It is 0 unless the result reports a health problem, or
    /// changes in the settings file that have not been applied.
    pub fn exit(&self) -> u8 {
        self.current().exit()
    }

    /// Formats the result for standard output.
    pub fn render(&self, format: Format) -> Bytes {
        self.current().render(format)
    }

    #[doc(hidden)] // Internal.
    pub fn current(&self) -> answer::CommandResult {
        use answer::CommandResult as Current;
        match self.clone() {
            Answer::Status(report) => Current::Status(report, None, None, None, None, None, None),
            Answer::Health(report) => Current::Health(report),
            Answer::Probed(report) => Current::Probed(report),
            Answer::Members(members) => Current::Members(members),
            Answer::MembersChanged(changed) => Current::MembersChanged(changed),
            Answer::Written { key, revision } => Current::Written { key, revision },
            Answer::Value { record, raw } => Current::Value { record, raw },
            Answer::Listed(page) => Current::Listed(page),
            Answer::Leader { name, id } => Current::Leader { name, id },
            Answer::Text { name, text } => Current::Text { name, text },
            Answer::Lines(lines) => Current::Lines(lines),
            Answer::Events(events) => Current::Events(events),
            Answer::Trace(report) => Current::Trace(report),
            Answer::Snapshot(report) => Current::Snapshot(report),
            Answer::SnapshotFile(report) => Current::SnapshotFile(report),
            Answer::Settings(report) => Current::Settings(report),
            Answer::SettingHelp(help) => Current::SettingHelp(help),
            Answer::SettingChanges { report, taken_up } => {
                Current::SettingChanges { report, was_reloaded: taken_up }
            }
        }
    }
}

/// Appends a result or a failure to `out` as one line of JSON. `id` identifies the request within a
/// batch.
pub fn write_line(out: &mut Vec<u8>, id: Option<&LineId>, result: Result<&Answer, &Failure>) {
    answer::write_line(out, id, result.map(Answer::current).map_err(Failure::current).as_ref());
}

/// Returns the error for a key that does not exist.
pub fn not_found(key: &[u8]) -> Failure {
    answer::not_found(key).into()
}

/// Formats a failure for standard output (JSON) or standard error (text).
pub fn render_failure(failure: &Failure, format: Format) -> Bytes {
    answer::render_failure(&failure.current(), format)
}
