//! Prints the result or error of a `paxos-ctl` command.

use super::progress::final_result;
use crate::output;
use paxos_ssh_interface::command::show::escape::harmless;
use paxos_ssh_interface::command::show::redact::without_private_keys;
use paxos_ssh_interface::command::words::request::Format;
use paxos_ssh_interface::wire::error::{Code, Failure};
use serde_json::Value;

/// The result of a command: its exit status, and its output both as text and as JSON.
pub(crate) struct Reply {
    pub(crate) exit: u8,
    pub(crate) text: String,
    pub(crate) json: Value,
}

pub(crate) fn print(reply: &Reply, format: Format) -> u8 {
    let text = match format {
        // A null result means that the command has already printed its output while it ran.
        Format::Json if reply.json.is_null() => String::new(),
        Format::Json => format!("{}\n", final_result(reply.json.clone())),
        Format::Table => harmless(&reply.text),
    };
    match output::stdout(text.as_bytes()) {
        output::Written::Failed => Code::Internal.exit(),
        output::Written::Done | output::Written::Unread => reply.exit,
    }
}

pub(crate) fn fail(failure: &Failure, format: Format) -> u8 {
    match format {
        Format::Json => output::print_failure(failure, format),
        Format::Table => {
            let message = &failure.message;
            let code = failure.code.general().name();
            let text = format!("paxos-ctl: {message} ({code})\nhint: {}\n", failure.hint);
            output::stderr(harmless(&text).as_bytes());
            failure.code.exit()
        }
    }
}

/// Removes private keys from a command's output.
pub(crate) fn redacted(mut reply: Reply) -> Reply {
    fn redact(value: &mut Value) {
        match value {
            Value::String(text) => *text = without_private_keys(text).into_owned(),
            Value::Array(items) => items.iter_mut().for_each(redact),
            Value::Object(fields) => fields.values_mut().for_each(redact),
            _ => {}
        }
    }
    redact(&mut reply.json);
    reply.text = without_private_keys(&reply.text).into_owned();
    reply
}
