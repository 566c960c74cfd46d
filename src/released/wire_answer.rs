//! `wire::answer` as it was released.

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

/// A request that was granted.
#[derive(Debug, Clone, PartialEq)]
pub enum Answer {
    /// To `status`.
    Status(Box<StatusReport>),
    /// To `health`.
    Health(HealthReport),
    /// To `health` with a flag.
    Probed(ProbeReport),
    /// To `members`.
    Members(Vec<MemberReport>),
    /// To a change of them.
    MembersChanged(MembersChanged),
    /// To `put` and `delete`.
    Written {
        /// The key.
        key: Bytes,
        /// The store's revision with the change in it.
        revision: u64,
    },
    /// To `get`.
    Value {
        /// What is stored.
        record: Record,
        /// Without the newline.
        raw: bool,
    },
    /// To `list`.
    Listed(Page),
    /// To `leader`, and to a transfer.
    Leader {
        /// Its name.
        name: String,
        /// Its id.
        id: u64,
    },
    /// Text under a name: `metrics`, `help`, `version`.
    Text {
        /// The field's name in JSON.
        name: &'static str,
        /// The text.
        text: String,
    },
    /// To `logs`.
    Lines(Vec<String>),
    /// To `logs --protocol` in a batch.
    Events(Vec<ProtocolEvent>),
    /// To `trace`.
    Trace(Box<TraceReport>),
    /// To `snapshot info`.
    Snapshot(SnapshotReport),
    /// To `snapshot info FILE`.
    SnapshotFile(Box<SnapshotFileReport>),
    /// To `config show`.
    Settings(Box<SettingsReport>),
    /// To `config explain`.
    SettingHelp(Box<SettingHelp>),
    /// To `config diff` and `config reload`.
    SettingChanges {
        /// What the file changes.
        report: ChangesReport,
        /// Whether it was taken up.
        taken_up: bool,
    },
}

impl Answer {
    /// The exit status: 0, unless the answer is about health, or about changes to come.
    pub fn exit(&self) -> u8 {
        self.current().exit()
    }

    /// The bytes for standard output.
    pub fn render(&self, format: Format) -> Bytes {
        self.current().render(format)
    }

    pub(super) fn current(&self) -> answer::Answer {
        use answer::Answer as Current;
        match self.clone() {
            Answer::Status(report) => Current::Status(report, None, None, None),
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
                Current::SettingChanges { report, taken_up }
            }
        }
    }
}

/// One JSON object and a newline: an answer or a failure, with its id if it is one of a batch.
pub fn write_line(out: &mut Vec<u8>, id: Option<&LineId>, result: Result<&Answer, &Failure>) {
    answer::write_line(out, id, result.map(Answer::current).map_err(Failure::current).as_ref());
}

/// The failure for a key that does not exist.
pub fn not_found(key: &[u8]) -> Failure {
    answer::not_found(key).into()
}

/// A failure for standard output (JSON) or standard error (text).
pub fn render_failure(failure: &Failure, format: Format) -> Bytes {
    answer::render_failure(&failure.current(), format)
}
