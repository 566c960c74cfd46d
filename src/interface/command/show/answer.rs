//! `CommandResult`, the result of a `paxos` command, and its rendering as text or JSON.
//!
//! Rendering does no I/O. `get` returns a value exactly as it was stored: text output has the raw
//! bytes, and JSON output has the field `value` if they are UTF-8, or `value_base64` otherwise.

use super::coordination;
use super::escape::{for_terminal, harmless, printable, visible, visible_value};
use super::event::{Columns, ProtocolEvent};
use super::fields::{Fields, write_bytes};
use super::probe::ProbeReport;
use super::report::{self, HealthReport, JsonId, MemberReport, SnapshotReport, StatusReport};
use super::settings_report::{ChangesReport, SettingHelp, SettingsReport};
use super::trace::TraceReport;
use super::users::UsersReport;
use crate::command::words::request::Format;
use crate::wire::error::{Code, Failure};
use bytes::Bytes;
use paxos_ssh_core::paxos::configuration::ConfigurationNumber;
use paxos_ssh_core::store::range::{Item, LeaseId};
pub use paxos_ssh_core::store::request::{Page, Record};
use paxos_ssh_core::store::request::{Request, Response};
use serde::{Serialize, Serializer, ser::SerializeMap};
use std::collections::BTreeMap;
use std::io::Write;

/// The result of a membership change that has taken effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MembersChanged {
    /// The configuration that contains the change.
    pub configuration: ConfigurationNumber,
    /// The name of a member that has become a learner, but must be restarted before it stores data.
    pub restart: Option<String>,
}

impl MembersChanged {
    /// Formats the result as human-readable text.
    pub fn to_text(&self) -> String {
        let restart = self.restart.as_ref();
        let restart =
            restart.map(|node| format!("restart {node} so that it starts storing data\n"));
        format!("configuration {}\n{}", self.configuration.0, restart.unwrap_or_default())
    }
}

/// The result of a successful command.
#[derive(Debug, Clone, PartialEq)]
pub enum CommandResult {
    /// The result of `status`.
    Status(Box<StatusReport>),
    /// The result of `users`, and the name under which the requesting client appears in the report.
    Users(UsersReport, String),
    /// The result of `health`.
    Health(HealthReport),
    /// The result of `health` with `--live`, `--ready` or `--startup`.
    Probed(ProbeReport),
    /// The result of `members`.
    Members(Vec<MemberReport>),
    /// The result of a membership change.
    MembersChanged(MembersChanged),
    /// The result of `put` and `delete`.
    Written {
        /// The key.
        key: Bytes,
        /// The store's revision after the write.
        revision: u64,
    },
    /// The result of `get`.
    Value {
        /// The key with its value and metadata.
        record: Record,
        /// Whether to print the value without a trailing newline.
        raw: bool,
    },
    /// The result of `get -o json`, which includes the lease.
    Item(Box<Item>),
    /// The result of `list`, and the leases of those keys that have one.
    Listed(Page, BTreeMap<Bytes, LeaseId>),
    /// Any other request about keys or leases, together with its response.
    Response(Box<(Request, Response)>),
    /// The result of a multi-step command such as `lock`, as JSON fields and as one line of text.
    Short(Fields, String),
    /// The result of `leader`, or of a leadership transfer.
    Leader {
        /// The leader's name.
        name: String,
        /// The leader's node id.
        id: u64,
    },
    /// Plain text, which is the result of `metrics`, `help` and `version`.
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
    /// The result of `config show`.
    Settings(Box<SettingsReport>),
    /// The result of `config explain`.
    SettingHelp(Box<SettingHelp>),
    /// The result of `config diff` and `config reload`.
    SettingChanges {
        /// The settings that the file changes.
        report: ChangesReport,
        /// True if the file was reloaded, and false if it was only compared.
        was_reloaded: bool,
    },
}

/// The ID in a response of `paxos batch`. It identifies the input line that the response belongs
/// to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LineId {
    /// The id that the line specified with `@ID`.
    Given(String),
    /// The line number, counted from 1.
    Number(u64),
}

impl LineId {
    /// Returns the start of a response, up to the comma after its ID.
    pub fn json_start(&self) -> String {
        let id = match self {
            LineId::Given(id) => serde_json::Value::from(id.as_str()),
            LineId::Number(number) => serde_json::Value::from(*number),
        };
        format!("{{\"id\":{id},")
    }
}

impl CommandResult {
    /// Converts a response from the store. If `raw` is set, a value is printed without a newline.
    pub fn of(request: Request, response: Response, raw: bool) -> CommandResult {
        let key = request.properties().key.clone();
        match response {
            Response::Written { revision } if !key.is_empty() => {
                CommandResult::Written { key, revision }
            }
            Response::Value(stored) => {
                CommandResult::Value { record: Record::new(key, stored), raw }
            }
            Response::Listed(page) => CommandResult::Listed(page, BTreeMap::new()),
            other => CommandResult::Response(Box::new((request, other))),
        }
    }

    /// Adapts the result for text output on a terminal: the value of a `get` is escaped, unless
    /// `--raw` was given. The text of all other results is always escaped.
    pub fn for_terminal(mut self) -> CommandResult {
        if let CommandResult::Value { record: Record { value: Some(value), .. }, raw: false } =
            &mut self
        {
            *value = for_terminal(value).into();
        }
        self
    }

    /// Returns the exit status. It is nonzero only if the result reports a health problem, a
    /// transaction's comparisons failed, or `config diff` found changes.
    pub fn exit(&self) -> u8 {
        match self {
            CommandResult::Status(report) => report::status_exit(&report.health),
            CommandResult::Response(exchange) => match &**exchange {
                (_, Response::Txn(result)) if !result.succeeded => Code::ConditionFailed.exit(),
                _ => 0,
            },
            CommandResult::Health(report) => report::health_exit(&report.health),
            CommandResult::Probed(report) => report.exit(),
            // `config diff` exits with 2 if there are changes. `paxos-ctl` uses the same status for
            // a deployment plan that has changes.
            CommandResult::SettingChanges { report, was_reloaded: false } => {
                if report.changes.is_empty() { 0 } else { 2 }
            }
            _ => 0,
        }
    }

    /// Renders the result for standard output.
    pub fn render(&self, format: Format) -> Bytes {
        match format {
            Format::Json => {
                let mut out = Vec::new();
                write_line(&mut out, None, Ok(self));
                out.into()
            }
            Format::Table => self.to_table(),
        }
    }

    fn to_table(&self) -> Bytes {
        let text = match self {
            CommandResult::Status(report) => report.to_table(),
            CommandResult::Response(exchange) => {
                let (request, response) = &**exchange;
                return coordination::table(request, response).into();
            }
            CommandResult::Users(report, _) => report.to_table(),
            CommandResult::Short(_, line) => format!("{line}\n"),
            CommandResult::Health(report) => format!("{}\n", report.health),
            CommandResult::Probed(report) => report.lines(),
            CommandResult::Members(members) => report::members_table(members),
            CommandResult::MembersChanged(changed) => changed.to_text(),
            CommandResult::Written { revision, .. } => format!("revision {revision}\n"),
            CommandResult::Value { record, raw } => return value_with_newline(record, *raw),
            CommandResult::Item(item) => return [&item.value[..], b"\n"].concat().into(),
            CommandResult::Listed(page, _) => {
                let mut out = Vec::new();
                for record in &page.items {
                    write_row(&mut out, record);
                }
                return out.into();
            }
            CommandResult::Leader { name, .. } => format!("{name}\n"),
            CommandResult::Text { text, .. } if text.ends_with('\n') => text.clone(),
            CommandResult::Text { text, .. } => format!("{text}\n"),
            CommandResult::Lines(lines) => lines.iter().map(|line| format!("{line}\n")).collect(),
            CommandResult::Trace(report) => report.to_table(),
            CommandResult::Snapshot(report) => format!("{}\n", report.to_text()),
            CommandResult::Settings(report) => report.to_table(),
            CommandResult::SettingHelp(help) => help.to_text(),
            CommandResult::SettingChanges { report, .. } => report.to_table(),
            CommandResult::Events(events) => {
                events.iter().map(|event| event.to_line(Columns::default())).collect()
            }
        };
        text.into()
    }
}

fn value_with_newline(record: &Record, raw: bool) -> Bytes {
    let value = record.value.clone().unwrap_or_default();
    if raw {
        return value;
    }
    let mut line = Vec::with_capacity(value.len() + 1);
    line.extend_from_slice(&value);
    line.push(b'\n');
    line.into()
}

/// Appends a key and its value as a tab-separated line. Both are escaped, so that different keys
/// never look the same.
pub fn write_row(out: &mut Vec<u8>, record: &Record) {
    out.extend_from_slice(visible(&record.key).as_bytes());
    if let Some(value) = &record.value {
        out.push(b'\t');
        out.extend_from_slice(visible_value(value).as_bytes());
    }
    out.push(b'\n');
}

/// Writes a result or a failure as one line of JSON. `id` is set for the responses of a batch.
pub fn write_line(
    out: &mut impl Write,
    id: Option<&LineId>,
    result: Result<&CommandResult, &Failure>,
) {
    let line = ResultLine { id, result };
    serde_json::to_writer(&mut *out, &line).expect("serialising to memory cannot fail");
    out.write_all(b"\n").expect("writing into memory cannot fail");
}

/// Renders a failure, as JSON for standard output or as text for standard error.
pub fn render_failure(failure: &Failure, format: Format) -> Bytes {
    match format {
        Format::Table => harmless(&failure.to_text()).into(),
        Format::Json => {
            let mut out = Vec::new();
            write_line(&mut out, None, Err(failure));
            out.into()
        }
    }
}

/// Appends one record of a `list` result as JSON, without a newline. Adds the field `lease` if the
/// key has a lease.
pub fn write_record_with_lease(out: &mut Vec<u8>, record: &Record, lease: Option<LeaseId>) {
    serde_json::to_writer(out, &Leased(record, lease)).expect("serialising to memory cannot fail");
}

/// A record, and the lease of its key.
struct Leased<'a>(&'a Record, Option<LeaseId>);

impl Serialize for Leased<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        write_record_fields(self.0, &mut map)?;
        if let Some(lease) = self.1 {
            map.serialize_entry("lease", &lease.to_string())?;
        }
        map.end()
    }
}

struct ResultLine<'a> {
    id: Option<&'a LineId>,
    result: Result<&'a CommandResult, &'a Failure>,
}

impl Serialize for ResultLine<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        write_head(self.id, self.result.is_ok(), &mut map)?;
        match self.result {
            Err(failure) => map.serialize_entry("error", failure)?,
            Ok(result) => write_result(result, self.id.is_some(), &mut map)?,
        }
        map.end()
    }
}

/// Writes the leading JSON fields: `id` in a batch, and `ok`.
fn write_head<M: SerializeMap>(
    id: Option<&LineId>,
    is_ok: bool,
    map: &mut M,
) -> Result<(), M::Error> {
    match id {
        Some(LineId::Given(id)) => map.serialize_entry("id", id)?,
        Some(LineId::Number(number)) => map.serialize_entry("id", number)?,
        None => {}
    }
    map.serialize_entry("ok", &is_ok)
}

/// Writes the result's JSON fields. In a batch, `id` identifies the input line, so a node's id is
/// written as `node_id` instead.
fn write_result<M: SerializeMap>(
    result: &CommandResult,
    in_batch: bool,
    map: &mut M,
) -> Result<(), M::Error> {
    let node_id = if in_batch { "node_id" } else { "id" };
    match result {
        CommandResult::Status(report) => write_status(report, node_id, map),
        CommandResult::Response(exchange) => {
            let (request, response) = &**exchange;
            coordination::fields(request, response).write(map)
        }
        CommandResult::Users(report, caller) => report.write_fields(caller, map),
        CommandResult::Short(fields, _) => fields.write(map),
        CommandResult::Health(report) => {
            map.serialize_entry("health", &report.health)?;
            map.serialize_entry("why", &report.why)?;
            map.serialize_entry("stalled", &report.stalled)
        }
        CommandResult::Probed(report) => {
            map.serialize_entry("passed", &report.passed())?;
            map.serialize_entry("checks", &report.checks)
        }
        CommandResult::Members(members) => map.serialize_entry("members", members),
        CommandResult::MembersChanged(MembersChanged { configuration, restart }) => {
            map.serialize_entry("configuration", &configuration.0)?;
            map.serialize_entry("restart", restart)
        }
        CommandResult::Written { key, revision } => {
            write_bytes("key", key, map)?;
            map.serialize_entry("revision", revision)
        }
        CommandResult::Value { record, .. } => write_record_fields(record, map),
        CommandResult::Item(item) => coordination::item_fields(item, true).write(map),
        CommandResult::Listed(page, leases) => {
            let items =
                page.items.iter().map(|record| Leased(record, leases.get(&record.key).copied()));
            map.serialize_entry("revision", &page.revision)?;
            map.serialize_entry("items", &items.collect::<Vec<_>>())?;
            map.serialize_entry("more", &page.more)
        }
        CommandResult::Leader { name, id } => {
            map.serialize_entry("leader", name)?;
            map.serialize_entry(node_id, &JsonId(*id))
        }
        CommandResult::Text { name, text } => map.serialize_entry(name, text),
        CommandResult::Lines(lines) => map.serialize_entry("lines", lines),
        CommandResult::Events(events) => map.serialize_entry("events", events),
        CommandResult::Settings(report) => {
            map.serialize_entry("file", &report.file)?;
            map.serialize_entry("problem", &report.problem)?;
            map.serialize_entry("settings", &report.settings)
        }
        CommandResult::SettingHelp(help) => map.serialize_entry("setting", help),
        CommandResult::SettingChanges { report, .. } => {
            map.serialize_entry("file", &report.file)?;
            map.serialize_entry("changes", &report.changes)
        }
        CommandResult::Snapshot(SnapshotReport { slot, age_seconds, bytes }) => {
            map.serialize_entry("slot", slot)?;
            map.serialize_entry("age_seconds", age_seconds)?;
            map.serialize_entry("bytes", bytes)
        }
        CommandResult::Trace(report) => write_trace(report, map),
    }
}

fn write_trace<M: SerializeMap>(report: &TraceReport, map: &mut M) -> Result<(), M::Error> {
    map.serialize_entry("slot", &report.slot)?;
    map.serialize_entry("events", &report.events)?;
    map.serialize_entry("summary", &report.summary)?;
    map.serialize_entry("silent", &report.silent)?;
    map.serialize_entry("forgotten", &report.forgotten)
}

fn write_status<M: SerializeMap>(
    report: &StatusReport,
    node_id: &str,
    map: &mut M,
) -> Result<(), M::Error> {
    map.serialize_entry("cluster", &report.cluster)?;
    map.serialize_entry("cluster_id", &report.cluster_id)?;
    map.serialize_entry("node", &report.node)?;
    map.serialize_entry(node_id, &report.id)?;
    map.serialize_entry("roles", &report.roles)?;
    map.serialize_entry("state", &report.state)?;
    map.serialize_entry("leader", &report.leader)?;
    map.serialize_entry("ballot", &report.ballot)?;
    map.serialize_entry("chosen_slot", &report.chosen_slot)?;
    map.serialize_entry("applied_slot", &report.applied_slot)?;
    map.serialize_entry("durable_slot", &report.durable_slot)?;
    map.serialize_entry("revision", &report.revision)?;
    map.serialize_entry("quorum", &report.quorum)?;
    map.serialize_entry("voteless", &report.voteless)?;
    map.serialize_entry("members", &report.members)?;
    map.serialize_entry("health", &report.health)?;
    map.serialize_entry("why", &report.why)?;
    map.serialize_entry("next", &report.next)?;
    map.serialize_entry("stalled", &report.stalled)?;
    map.serialize_entry("bundle", &report.bundle)?;
    map.serialize_entry("certificates", &report.certificates)?;
    map.serialize_entry("http", &report.http)?;
    map.serialize_entry("snapshot", &report.snapshot)?;
    map.serialize_entry("snapshot_transfer", &report.snapshot_transfer)?;
    map.serialize_entry("store", &report.store)?;
    map.serialize_entry("log_first_slot", &report.log_first_slot)?;
    map.serialize_entry("stores_differing", &report.stores_differing)?;
    map.serialize_entry("autopilot", &report.autopilot)?;
    map.serialize_entry("age_seconds", &report.age_seconds)?;
    map.serialize_entry("uptime_seconds", &report.uptime_seconds)?;
    map.serialize_entry("version", &report.version)?;
    map.serialize_entry("cluster_version", &report.cluster_version)?;
    map.serialize_entry("cluster_versions", &report.cluster_versions)?;
    write_if_present("access", &report.access, map)?;
    write_if_present("last_backup", &report.last_backup, map)?;
    write_if_present("relay", &report.relay, map)?;
    write_if_present("margin", &report.margin, map)?;
    write_if_present("placement", &report.placement, map)?;
    write_if_present("coordination", &report.coordination, map)?;
    write_if_present("vote_wait", &report.vote_wait, map)?;
    write_if_present("differing_history_slot", &report.differing_history_slot, map)
}

fn write_if_present<M: SerializeMap>(
    name: &str,
    value: &Option<impl Serialize>,
    map: &mut M,
) -> Result<(), M::Error> {
    value.iter().try_for_each(|value| map.serialize_entry(name, value))
}

fn write_record_fields<M: SerializeMap>(record: &Record, map: &mut M) -> Result<(), M::Error> {
    write_bytes("key", &record.key, map)?;
    if let Some(value) = &record.value {
        write_bytes("value", value, map)?;
    }
    map.serialize_entry("revision", &record.revision)?;
    map.serialize_entry("create_revision", &record.create_revision)?;
    map.serialize_entry("version", &record.version)
}

/// Returns the failure for a key that does not exist.
pub fn not_found(key: &[u8]) -> Failure {
    let wildcard = if key.contains(&b'*') { "* is not a wildcard, so use a prefix; " } else { "" };
    let key = printable(key);
    Failure::new(
        Code::NotFound,
        format!("there is no key \"{key}\""),
        paxos_hint!("{wildcard}\"{}\" lists the existing keys", "list --keys-only"),
    )
}
