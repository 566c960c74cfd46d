//! Generates `docs/reference/cli.md` from the code. The `paxos` commands come from its grammar, the
//! `paxos-ctl` commands from clap, the exit codes from their table, and the JSON fields from the
//! doc comments of the serialised types.

use super::fields;
use clap::{Arg, ArgAction, Command};
use paxos_ssh::internal::wire::{ClientRequest, check_words, render_leader, render_response};
use paxos_ssh::store::request::{Consistency, Request, Response, Scan};
use paxos_ssh::wire::error::Code;
use paxos_ssh::wire::show::answer::{Page, Record, render_failure};
use paxos_ssh::wire::words::grammar::{COMMON_FLAGS, FlagSpec, VERBS, forms};
use paxos_ssh::wire::words::request::Format;
use std::collections::BTreeMap;
use std::fmt::Write as _;

const INTRODUCTION: &str = "\
# Command reference

This page is generated from the code. It lists the commands of [`paxos`](#paxos) and \
[`paxos-ctl`](#paxos-ctl), their [exit codes](#exit-codes) and their [JSON](#json). With \
`--help`, each command explains itself and its flags.
";

const PAXOS: &str = "
## `paxos`

| call | node that answers |
|---|---|
| `ssh -F SSH_CONFIG NODE paxos COMMAND` | that node |
| `paxos -F SSH_CONFIG --to NODE,NODE COMMAND` | the first of these nodes that has a quorum; \
without `--to`, of all nodes |
| `paxos COMMAND` | the node on this machine, through its local socket; `--socket PATH` names \
another one, and `--cluster NAME` chooses among several |

`PAXOS_SSH_CONFIG`, `PAXOS_TO` and `PAXOS_SOCKET` replace these flags, which come before the \
command. `ssh` removes quotes: quote twice, or pass the value on standard input with `-`. \
`--` ends the flags.

A value from standard input ends where the input ends. If the program that writes to the pipe \
fails, the part that it has written is stored.

The input of `batch` may have a byte-order mark or Windows line endings, and may be in UTF-16. \
In a file without a byte-order mark, characters of another encoding are stored byte for byte.

";

const CONTROLLER: &str = "
## `paxos-ctl`

The inventory is the argument that looks like a path, or `-i FILE`, or `PAXOS_INVENTORY`. \
Names of nodes may follow it where the table says so.

";

const EXIT_CODES: &str = "
## Exit codes

Both programs use them, also over ssh. `ssh` itself exits with 255 when it cannot connect; \
these programs never do.

| exit | `code` in JSON | meaning |
|---|---|---|
";

const LEASE_FIELD: &str = "
If a key has a lease, `get -o json` and `list -o json` add the field `lease`, as `export` does. \
The lines of a `batch` and the sidecar's HTTP API omit this field; read the key in a transaction \
there. If a compaction overtakes a running `list`, keys that have changed since it started can \
lack the field.
";

/// The whole page.
pub fn page(controller: &Command) -> String {
    let mut page = String::from(INTRODUCTION);
    page.push_str(PAXOS);
    paxos(&mut page);
    page.push_str(CONTROLLER);
    paxos_ctl(&mut page, controller);
    page.push_str(EXIT_CODES);
    exit_codes(&mut page);
    json(&mut page);
    page
}

/// Appends a table row, escaping the characters that would break it.
fn row(page: &mut String, cells: &[&str]) {
    for cell in cells {
        let _ = write!(page, "| {} ", cell.trim().replace('|', "\\|").replace('\n', " "));
    }
    page.push_str("|\n");
}

fn head(page: &mut String, names: &[&str]) {
    row(page, names);
    page.push_str(&"|---".repeat(names.len()));
    page.push_str("|\n");
}

fn paxos(page: &mut String) {
    head(page, &["command", "what it does", "flags"]);
    for spec in VERBS {
        let forms: Vec<String> = forms(spec).iter().map(|form| format!("`{form}`")).collect();
        let names: Vec<String> = spec.flags.iter().map(|flag| format!("`{}`", flag.long)).collect();
        row(page, &[&forms.join("<br>"), spec.summary, &names.join(" ")]);
    }
    page.push_str("\n### Flags of every `paxos` command\n\n");
    flags(page, COMMON_FLAGS);
}

fn flags(page: &mut String, specs: &[FlagSpec]) {
    head(page, &["flag", "meaning"]);
    for spec in specs {
        let short = spec.short.map(|short| format!("{short}, ")).unwrap_or_default();
        let value = spec.value.map(|value| format!(" {value}")).unwrap_or_default();
        row(page, &[&format!("`{short}{}{value}`", spec.long), spec.summary]);
    }
}

fn paxos_ctl(page: &mut String, controller: &Command) {
    let mut commands = Vec::new();
    leaves(controller, "paxos-ctl", &mut commands);
    head(page, &["command", "what it does", "flags"]);
    for (name, command) in &commands {
        let operands: String = command.get_positionals().map(operand).collect();
        let longs = shown_flags(command).filter_map(Arg::get_long);
        let names: Vec<String> = longs.map(|long| format!("`--{long}`")).collect();
        row(page, &[&format!("`{name}{operands}`"), &text(command.get_about()), &names.join(" ")]);
    }
    page.push_str("\n### Flags of every `paxos-ctl` command\n\n");
    options(page, controller);
}

/// Collects the commands that have no subcommands, with their full names.
fn leaves<'c>(command: &'c Command, name: &str, found: &mut Vec<(String, &'c Command)>) {
    for inner in command.get_subcommands().filter(|inner| !inner.is_hide_set()) {
        let name = format!("{name} {}", inner.get_name());
        match inner.has_subcommands() {
            true => leaves(inner, &name, found),
            false => found.push((name, inner)),
        }
    }
}

fn text(styled: Option<&clap::builder::StyledStr>) -> String {
    styled.map(ToString::to_string).unwrap_or_default()
}

fn value_names(arg: &Arg) -> String {
    let names = arg.get_value_names().unwrap_or_default();
    names.iter().map(|name| name.as_str()).collect::<Vec<_>>().join(" ")
}

/// Formats a positional argument, with a leading space.
fn operand(arg: &Arg) -> String {
    let names = value_names(arg);
    // `INVENTORY` is declared as repeatable, but stands for a single file.
    let several = matches!(arg.get_action(), ArgAction::Append) && names != "INVENTORY";
    match arg.is_last_set() {
        true => format!(" -- {names} …"),
        false if several => format!(" {names} …"),
        false => format!(" {names}"),
    }
}

fn shown_flags(command: &Command) -> impl Iterator<Item = &Arg> {
    command.get_arguments().filter(|arg| !arg.is_positional() && !arg.is_hide_set())
}

fn options(page: &mut String, command: &Command) {
    head(page, &["flag", "meaning"]);
    for arg in shown_flags(command) {
        let short = arg.get_short().map(|short| format!("-{short}, ")).unwrap_or_default();
        let long = arg.get_long().unwrap_or_default();
        let mut name = format!("{short}--{long}");
        let mut meaning = text(arg.get_help());
        if arg.get_action().takes_values() {
            let values: Vec<String> =
                arg.get_possible_values().iter().map(|v| v.get_name().to_owned()).collect();
            let value = match values.is_empty() {
                true => value_names(arg),
                false => values.join("|"),
            };
            let _ = write!(name, " {value}");
            let defaults: Vec<_> =
                arg.get_default_values().iter().map(|value| value.to_string_lossy()).collect();
            if !defaults.concat().is_empty() {
                let _ = write!(meaning, " (default: {})", defaults.join(" "));
            }
        }
        if let Some(variable) = arg.get_env() {
            let _ = write!(meaning, " (or `{}`)", variable.to_string_lossy());
        }
        row(page, &[&format!("`{name}`"), &meaning]);
    }
}

/// What a code means for a caller. A new code does not compile before it has a line here.
fn meaning(code: Code) -> &'static str {
    match code {
        Code::Internal => "anything else, such as an unreachable host; a failed check (`verify`)",
        Code::NotFound => "no such key, lease, member or file",
        Code::ConditionFailed => {
            "the condition of a write does not hold; nothing was written. Also `compacted` and \
             `future_revision`: the history does not have the revision"
        }
        Code::NotAcquired => "another holds the lock, and `--wait` is over",
        Code::Usage => "the command line is wrong",
        Code::TooLarge => "a key, value or line exceeds its limit",
        Code::Corrupt => "stored or received data is damaged",
        Code::NoQuorum => "no node could serve the request: certainly not applied",
        Code::UnknownOutcome => "the request may have been applied",
        Code::Busy => {
            "too much load, or a host is locked: not applied, try again. Also `lost`: a lock ended \
             while it was held"
        }
        Code::NoSpace => "no memory or disk for more data: not applied; deletions work",
        Code::Denied => "this key has no right to do that",
        Code::SessionExpired => "the session has expired; not applied",
        Code::BadSettings => "the inventory or the settings are wrong; a failed `check`",
        Code::Interrupted => "you stopped it",
        other => panic!("the manual does not explain {other:?}"),
    }
}

fn exit_codes(page: &mut String) {
    let mut rows: BTreeMap<u8, Vec<(String, &str)>> = BTreeMap::new();
    rows.insert(0, vec![(String::new(), "done; healthy")]);
    rows.insert(
        2,
        vec![(String::new(), "changes are pending (`plan`, `config diff`); degraded (`status`)")],
    );
    for code in Code::GENERAL {
        let name = format!("`{}`", code.name());
        rows.entry(code.exit()).or_default().push((name, meaning(code)));
    }
    for (exit, codes) in rows {
        for (name, meaning) in codes {
            row(page, &[&exit.to_string(), &name, meaning]);
        }
    }
    page.push_str(
        "\n`paxos health` exits with 0 while requests are served, also when the cluster is \
         degraded.\nAfter 74 the write may still be applied, so a read cannot tell: repeat the \
         request with the `--request-id` of the \
         first attempt.\n",
    );
}

fn json(page: &mut String) {
    page.push_str(
        "\n## JSON\n\n`-o json` prints one object on a line. `ok` says whether the request \
         succeeded; if not, `error` has the code, a message and a hint. Durations end in \
         `_seconds`, ids are strings. A key or value that is not UTF-8 appears as `key_base64` or \
         `value_base64`. Fields may be added.\n\n```text\n",
    );
    let record = Record {
        key: "k".into(),
        value: Some("v".into()),
        revision: 7,
        create_revision: 3,
        version: 2,
    };
    let json = |request, response| render_response(request, response, Format::Json);
    let put = ClientRequest::put("k".into(), "v".into()).request;
    let get = ClientRequest::get("k".into(), Consistency::Linearizable).request;
    let listed = Response::Listed(Page { revision: 7, items: vec![record.clone()], more: false });
    let answers = [
        ("paxos put k v -o json", json(put, Response::Written { revision: 7 })),
        ("paxos get k -o json", json(get, Response::Value(record.into()))),
        ("paxos list -o json", json(Request::List(Scan::default()), listed)),
        ("paxos leader -o json", render_leader("node1", 1, Format::Json)),
    ];
    for (command, answer) in answers {
        let _ = write!(page, "$ {command}\n{}", utf8(&answer));
    }
    let refused = check_words(&[b"get".to_vec()]).expect_err("get wants a key");
    let refused = render_failure(&refused, Format::Json);
    let _ = write!(page, "$ paxos get -o json\n{}```\n", utf8(&refused));
    page.push_str(LEASE_FIELD);
    for (title, file, name) in [
        ("paxos status", "src/wire/show/report.rs", "StatusReport"),
        ("paxos health", "src/wire/show/report.rs", "HealthReport"),
        ("paxos config show", "src/wire/show/settings_report.rs", "SettingsReport"),
        ("paxos config diff", "src/wire/show/settings_report.rs", "ChangesReport"),
        ("paxos-ctl status", "src/controller/tools/status/overview.rs", "Overview"),
        ("paxos-ctl bench", "src/controller/tools/bench/report.rs", "BenchReport"),
    ] {
        let _ = write!(page, "\n### `{title} -o json`\n\n");
        for field in fields::of(file, name) {
            let _ = writeln!(page, "- `{}` ({}): {}", field.name, field.kind, field.meaning.trim());
        }
    }
    page.push_str("\n`paxos members -o json` has the list `members` of `paxos status`.\n");
}

fn utf8(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).expect("JSON is text")
}
