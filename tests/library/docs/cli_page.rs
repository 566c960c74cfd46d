//! Generates `docs/reference/cli.md` from the code, and checks that the committed page is up to
//! date. Set `UPDATE_GOLDEN=1` to rewrite it.
//!
//! The `paxos` commands come from its grammar, the `paxos-ctl` commands from clap, the exit codes
//! from their table, and the JSON fields from the doc comments of the serialised types.

use super::{CLI_PAGE, assert_up_to_date, json_fields};
use clap::{Arg, ArgAction, Command};
use paxos_ssh_core::store::request::{Consistency, Request, Response, Scan};
use paxos_ssh_interface::command::show::answer::{Page, Record, render_failure};
use paxos_ssh_interface::command::words::grammar::{COMMON_FLAGS, FlagSpec, VERBS, forms};
use paxos_ssh_interface::command::words::request::Format;
use paxos_ssh_interface::internal::wire::{check_words, render_leader, render_response};
use paxos_ssh_interface::wire::client_request::ClientRequest;
use paxos_ssh_interface::wire::error::Code;
use std::collections::BTreeMap;
use std::fmt::Write as _;

const INTRODUCTION: &str = "\
# Command reference

This page is generated from the code. It lists the commands of [`paxos`](#paxos) and \
[`paxos-ctl`](#paxos-ctl), their flags, their [exit codes](#exit-codes) and their \
[JSON output](#json). For more details on a command, run it with `--help`.
";

const PAXOS: &str = "
## `paxos`

| command line | node that responds |
|---|---|
| `ssh -F SSH_CONFIG NODE paxos COMMAND` | that node |
| `paxos -F SSH_CONFIG --to NODE,NODE COMMAND` | the first of these nodes that has a quorum; \
without `--to`, all nodes are tried |
| `paxos COMMAND` | the node or deployed sidecar on this machine, through its socket; \
`--socket PATH` selects another socket, and \
`--cluster NAME` selects one of several local clusters |

These flags select the nodes. You can also set them with the environment variables \
`PAXOS_SSH_CONFIG`, `PAXOS_TO`, `PAXOS_SOCKET` and `PAXOS_CLUSTER`. A flag overrides the \
variables, and two variables that name different targets are an error. If several clusters are \
installed on the machine, you must select one, even while the nodes of the others are stopped.

Over `ssh`, [pass a value on standard input](../use/programs.md#pass-any-value-over-ssh) with \
`-`. `--` ends the flags. In `lock`, `elect`, `register` and `watch`, the program follows `--`.

In `paxos` and `paxos-ctl`, a selector that is given but empty, such as `--prefix ''` or \
`--limit ''`, is an error. To select everything, omit the selector or add `--all`. Only `list`, \
`export`, `history` and a `watch` without a program accept an empty prefix.

A value from standard input ends where the input ends. A node confirms that end with a round \
trip, so an SSH library must keep reading. If the program that writes to the pipe \
fails, the part that it has written is stored.

The input of `batch` may have Windows line endings. With a byte-order mark, it may be in UTF-16. \
In a file without that mark, characters of another encoding are stored byte for byte.

If the input of `batch` or `txn` ends without a line end, the last line may have been cut off. \
Unless the local `paxos` command reads a regular file, that line is refused if it would delete \
keys, revoke a lease, compact the history or change the members. \
So is a comparison on the last line of a transaction that deletes keys. \
A transaction in JSON needs no line end.

A batch ends with 64 at such a line, and at a line that is too long or has invalid quotes, \
encoding or line endings. The lines after it do not run. Only single quotes can span lines.

If the local `paxos` command cannot read its input, it exits with 1. \
`lock` and `elect` then leave the lock to expire.

";

const CONTROLLER: &str = "
## `paxos-ctl`

The inventory is the argument that looks like a path, or `-i FILE`, or `PAXOS_INVENTORY`. \
Names of nodes may follow it where the table says so.

";

const EXIT_CODES: &str = "
## Exit codes

`paxos` and `paxos-ctl` use the same exit codes, both locally and over SSH. \
`ssh` itself exits with 255 when it cannot connect; \
these programs never do.

| exit | `code` in JSON | meaning |
|---|---|---|
";

const LEASE_FIELD: &str = "
If a key has a lease, `get -o json` and `list -o json` add the field `lease`, as `export` does. \
So do the lines of a `batch`, and the sidecar's HTTP API.
";

/// Returns the whole page. `controller` is the grammar of `paxos-ctl`.
fn generate(controller: &Command) -> String {
    let mut page = String::from(INTRODUCTION);
    page.push_str(PAXOS);
    write_paxos(&mut page);
    page.push_str(CONTROLLER);
    write_paxos_ctl(&mut page, controller);
    page.push_str(EXIT_CODES);
    write_exit_codes(&mut page);
    write_json(&mut page);
    page
}

/// Appends a table row, escaping the characters that would break it.
fn write_row(page: &mut String, cells: &[&str]) {
    for cell in cells {
        let _ = write!(page, "| {} ", cell.trim().replace('|', "\\|").replace('\n', " "));
    }
    page.push_str("|\n");
}

fn write_table_header(page: &mut String, names: &[&str]) {
    write_row(page, names);
    page.push_str(&"|---".repeat(names.len()));
    page.push_str("|\n");
}

/// Appends a command's row to the overview. If the command has flags, the row links to them.
fn write_command_row(
    page: &mut String,
    command: &str,
    usage: &str,
    summary: &str,
    has_flags: bool,
) {
    let link = has_flags.then(|| format!("[flags](#flags-of-{})", command.replace(' ', "-")));
    write_row(page, &[usage, summary, &link.unwrap_or_default()]);
}

/// Starts the section that describes the flags of `owner`.
fn write_flags_header(page: &mut String, owner: &str) {
    let _ = write!(page, "\n### Flags of {owner}\n\n");
    write_table_header(page, &["flag", "meaning"]);
}

fn assert_described(flag: &str, owner: &str, description: &str) {
    assert!(!description.trim().is_empty(), "the flag {flag} of {owner} has no description");
}

fn write_paxos(page: &mut String) {
    write_table_header(page, &["command", "what it does", "flags"]);
    for spec in VERBS {
        let forms: Vec<String> = forms(spec).iter().map(|form| format!("`{form}`")).collect();
        let name = format!("paxos {}", spec.name);
        write_command_row(page, &name, &forms.join("<br>"), spec.summary, !spec.flags.is_empty());
    }
    write_paxos_flags(page, "every `paxos` command", COMMON_FLAGS);
    for spec in VERBS.iter().filter(|spec| !spec.flags.is_empty()) {
        write_paxos_flags(page, &format!("`paxos {}`", spec.name), spec.flags);
    }
    write_clap_flags(page, "`paxos sidecar`", &paxos_ssh_cli::sidecar::grammar());
}

fn write_paxos_flags(page: &mut String, owner: &str, specs: &[FlagSpec]) {
    write_flags_header(page, owner);
    for spec in specs {
        assert_described(spec.long, owner, spec.summary);
        let short = spec.short.map(|short| format!("{short}, ")).unwrap_or_default();
        let value = spec.value.map(|value| format!(" {value}")).unwrap_or_default();
        write_row(page, &[&format!("`{short}{}{value}`", spec.long), spec.summary]);
    }
}

/// Appends the commands and flags of `paxos-ctl`. clap must not have built `controller` yet,
/// because building copies the global flags into every subcommand.
fn write_paxos_ctl(page: &mut String, controller: &Command) {
    let has_flags = |command: &Command| visible_flags(command).next().is_some();
    let mut commands = Vec::new();
    subcommands(controller, "paxos-ctl", &mut commands);
    write_table_header(page, &["command", "what it does", "flags"]);
    for (name, command) in commands.iter().filter(|(_, command)| !command.has_subcommands()) {
        let operands: String = command.get_positionals().map(operand).collect();
        let usage = format!("`{name}{operands}`");
        write_command_row(page, name, &usage, &text(command.get_about()), has_flags(command));
    }
    write_clap_flags(page, "every `paxos-ctl` command", controller);
    for (name, command) in commands.iter().filter(|(_, command)| has_flags(command)) {
        write_clap_flags(page, &format!("`{name}`"), command);
    }
}

/// Collects all visible subcommands recursively, with their full names.
fn subcommands<'c>(command: &'c Command, name: &str, commands: &mut Vec<(String, &'c Command)>) {
    for inner in command.get_subcommands().filter(|inner| !inner.is_hide_set()) {
        let name = format!("{name} {}", inner.get_name());
        commands.push((name.clone(), inner));
        subcommands(inner, &name, commands);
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
    let is_repeatable = matches!(arg.get_action(), ArgAction::Append) && names != "INVENTORY";
    match arg.is_last_set() {
        true => format!(" -- {names} …"),
        false if is_repeatable => format!(" {names} …"),
        false => format!(" {names}"),
    }
}

fn visible_flags(command: &Command) -> impl Iterator<Item = &Arg> {
    command.get_arguments().filter(|arg| !arg.is_positional() && !arg.is_hide_set())
}

fn write_clap_flags(page: &mut String, owner: &str, command: &Command) {
    write_flags_header(page, owner);
    for arg in visible_flags(command) {
        let short = arg.get_short().map(|short| format!("-{short}, ")).unwrap_or_default();
        let long = arg.get_long().unwrap_or_default();
        let mut name = format!("{short}--{long}");
        let mut meaning = text(arg.get_long_help().or(arg.get_help()));
        assert_described(&name, owner, &meaning);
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
        write_row(page, &[&format!("`{name}`"), &meaning]);
    }
}

/// Explains an error code to a caller. Panics for a code that has no explanation yet.
fn meaning(code: Code) -> &'static str {
    match code {
        Code::Internal => "anything else, such as an unreachable host; a failed check (`verify`)",
        Code::NotFound => "no such key, lease, member or file",
        Code::ConditionFailed => {
            "the condition of a write does not hold; nothing was written. Also `compacted` and \
             `future_revision`: the history does not have the revision"
        }
        Code::NotAcquired => "another client holds the lock, and `--wait` has timed out",
        Code::Usage => "the command line is wrong",
        Code::TooLarge => "a key, value or line exceeds its limit",
        Code::Corrupt => "stored or received data is damaged",
        Code::NoQuorum => "no node could serve the request: certainly not applied",
        Code::UnknownOutcome => "the request may have been applied",
        Code::Busy => {
            "too much load, or a host is locked: not applied, try again. Also `lost`: a lock \
             was lost while it was held"
        }
        Code::NoSpace => "out of memory or disk space: not applied; deletions work",
        Code::Denied => "permission denied",
        Code::SessionExpired => "the session has expired; not applied",
        Code::BadSettings => "the inventory or the settings are wrong; a failed `check`",
        Code::Interrupted => "interrupted by the user",
        other => panic!("the manual does not explain {other:?}"),
    }
}

fn write_exit_codes(page: &mut String) {
    let mut rows: BTreeMap<u8, Vec<(String, &str)>> = BTreeMap::new();
    rows.insert(0, vec![(String::new(), "done; healthy")]);
    rows.insert(
        2,
        vec![(
            String::new(),
            "changes are pending (`plan`, `config diff`, `keys rotate`); degraded (`status`)",
        )],
    );
    for code in Code::GENERAL {
        let name = format!("`{}`", code.name());
        rows.entry(code.exit()).or_default().push((name, meaning(code)));
    }
    for (exit, codes) in rows {
        for (name, meaning) in codes {
            write_row(page, &[&exit.to_string(), &name, meaning]);
        }
    }
    page.push_str(
        "\n`paxos health` exits with 0 while requests are served, even when the cluster is \
         degraded.\nAfter exit code 74, the write may still be applied later, so reading the \
         key does not tell you the outcome. Retry with the same `--request-id` as in the \
         first attempt. The local `paxos` command generates one if you give none, and shows it in \
         the error.\n",
    );
}

fn write_json(page: &mut String) {
    page.push_str(
        "\n## JSON\n\n`-o json` prints one object on a line. `ok` says whether the request \
         succeeded; if not, `error` has the code, a message and a hint. Some errors also have a \
         `reason`, which names a special case of the code: `replaced`, \
         `rate_limited`, `behind` or `late`. Durations end in `_seconds`, ids are strings. \
         A key or value that is not UTF-8 appears as `key_base64` or `value_base64`. \
         Fields may be added.\n\n```text\n",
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
    let examples = [
        ("paxos put k v -o json", json(put, Response::Written { revision: 7 })),
        ("paxos get k -o json", json(get, Response::Value(record.into()))),
        ("paxos list -o json", json(Request::List(Scan::default()), listed)),
        ("paxos leader -o json", render_leader("node1", 1, Format::Json)),
    ];
    for (command, output) in examples {
        let _ = write!(page, "$ {command}\n{}", utf8(&output));
    }
    let failure = check_words(&[b"get".to_vec()]).expect_err("get requires a key");
    let failure = render_failure(&failure, Format::Json);
    let _ = write!(page, "$ paxos get -o json\n{}```\n", utf8(&failure));
    page.push_str(LEASE_FIELD);
    for (title, file, name) in [
        ("paxos status", "src/interface/command/show/report.rs", "StatusReport"),
        ("paxos health", "src/interface/command/show/report.rs", "HealthReport"),
        ("paxos config show", "src/interface/command/show/settings_report.rs", "SettingsReport"),
        ("paxos config diff", "src/interface/command/show/settings_report.rs", "ChangesReport"),
        ("paxos-ctl status", "src/controller/tools/status/overview.rs", "Overview"),
        ("paxos-ctl bench", "src/controller/tools/bench/report.rs", "BenchReport"),
    ] {
        let _ = write!(page, "\n### `{title} -o json`\n\n");
        for field in json_fields::of_struct(file, name) {
            let _ = writeln!(page, "- `{}` ({}): {}", field.name, field.kind, field.meaning.trim());
        }
    }
    page.push_str("\n`paxos members -o json` has the list `members` of `paxos status`.\n");
}

fn utf8(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).expect("JSON is text")
}

#[test]
fn the_command_reference_matches_the_code() {
    assert_up_to_date(CLI_PAGE, &generate(&paxos_ssh_cli::ctl::grammar()));
}
