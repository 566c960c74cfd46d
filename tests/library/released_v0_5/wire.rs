//! The shapes of the items in `wire` that `released_v0_4/` does not check.

use super::names::*;
use paxos_ssh::wire;

enums! {
    SiteMessage { Survey { are_lines_long: bool }, Probe { 0: u64 }, Echo { 0: u64 }, Distances {
        0: Distances }, Placed { 0: Placed }, Relayed { 0: NodeId, 1: Distances }; _ }
}

functions! {
    identity(wire::genesis::GenesisError) -> GenesisError;
    identity(wire::genesis::GenesisFile) -> GenesisFile;
    identity(wire::genesis::Restored) -> Restored;
    identity(wire::recovery_file::RecoveryFileError) -> RecoveryFileError;
    identity(wire::snapshot_head::FileHead) -> FileHead;
    identity(wire::member_call::KnownMembers) -> MemberCallKnownMembers;
    identity(wire::member_call::MemberAddress) -> MemberAddress;
    identity(wire::member_call::MemberSpace) -> MemberSpace;
    identity(wire::member_call::MembersChanged) -> MembersChanged;
    identity(wire::snapshot_call::SnapshotMessage) -> SnapshotMessage;
    identity(wire::store_call::Found) -> Found;
    identity(wire::store_call::Query) -> StoreCallQuery;
    identity(wire::trace_call::TraceMessage) -> TraceMessage;
    identity(wire::verb::SnapshotVerb) -> SnapshotVerb;
    identity(wire::words::request::SnapshotVerb) -> SnapshotVerb;
    identity(wire::words::verb::SnapshotVerb) -> SnapshotVerb;
    identity(wire::verb::ValueSource) -> ValueSource;
    identity(wire::verb::Verb) -> Verb;
    identity(wire::answer::LineId) -> LineId;
    identity(wire::event::Columns) -> Columns;
    identity(wire::event::Direction) -> Direction;
    identity(wire::event::Moment) -> Moment;
    identity(wire::event::ProtocolEvent) -> ProtocolEvent;
    identity(wire::event::What) -> What;
    identity(wire::probe::Check) -> ProbeCheck;
    identity(wire::probe::Probe) -> Probe;
    identity(wire::probe::ProbeReport) -> ProbeReport;
    identity(wire::report::AutopilotReport) -> AutopilotReport;
    identity(wire::report::BallotReport) -> BallotReport;
    identity(wire::report::BundleReport) -> BundleReport;
    identity(wire::report::CertificateReport) -> CertificateReport;
    identity(wire::report::CertificatesReport) -> CertificatesReport;
    identity(wire::report::GossipReport) -> GossipReport;
    identity(wire::report::HealthReport) -> HealthReport;
    identity(wire::report::HttpReport) -> HttpReport;
    identity(wire::report::JsonId) -> JsonId;
    identity(wire::report::MemberReport) -> MemberReport;
    identity(wire::report::QuorumReport) -> QuorumReport;
    identity(wire::report::SnapshotReport) -> SnapshotReport;
    identity(wire::report::SnapshotTransferReport) -> SnapshotTransferReport;
    identity(wire::report::StallReport) -> StallReport;
    identity(wire::report::StatusReport) -> StatusReport;
    identity(wire::report::StoreReport) -> StoreReport;
    identity(wire::report::UnreachableMember) -> UnreachableMember;
    identity(wire::settings_report::ChangeReport) -> ChangeReport;
    identity(wire::settings_report::ChangesReport) -> ChangesReport;
    identity(wire::settings_report::SettingHelp) -> SettingHelp;
    identity(wire::settings_report::SettingReport) -> SettingReport;
    identity(wire::settings_report::SettingsReport) -> SettingsReport;
    identity(wire::snapshot_file::SnapshotFileReport) -> SnapshotFileReport;
    identity(wire::trace::LearnedReport) -> LearnedReport;
    identity(wire::trace::ProposalReport) -> ProposalReport;
    identity(wire::trace::TraceReport) -> TraceReport;
    identity(wire::trace::TraceSummary) -> TraceSummary;
    identity(wire::grammar::FlagSpec) -> FlagSpec;
    identity(wire::grammar::Sorted) -> Sorted;
    identity(wire::grammar::VerbSpec) -> VerbSpec;
    identity(wire::logs::LogQuery) -> LogQuery;
    identity(wire::request::ConfigVerb) -> ConfigVerb;
    identity(wire::verb::ConfigVerb) -> ConfigVerb;
    identity(wire::words::request::ConfigVerb) -> ConfigVerb;
    identity(wire::request::Format) -> Format;
    identity(wire::verb::Format) -> Format;
    identity(wire::words::request::Format) -> Format;
    identity(wire::request::MetricsFormat) -> MetricsFormat;
    identity(wire::verb::MetricsFormat) -> MetricsFormat;
    identity(wire::words::request::MetricsFormat) -> MetricsFormat;
}
