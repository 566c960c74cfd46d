//! The syntax, help text and argument parsing of the subcommands `history` and `undo`.

use super::grammar::{VerbSpec, option, switch};
use super::operands::{Arguments, number, operand, parse_key, parse_prefix};
use super::recipe::{HistoryPlan, Recipe, RequestOrRecipe, UndoPlan};
use super::usage::{EMPTY_PREFIX, usage};
use crate::wire::error::Failure;
use paxos_ssh_core::store::events::Position;
use paxos_ssh_core::store::history::lookback::Lookback;
use paxos_ssh_core::store::history::undo::Goal;
use paxos_ssh_core::store::range::KeyRange;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

pub(super) const HISTORY: VerbSpec = VerbSpec {
    name: "history",
    forms: &["KEY", "--prefix PREFIX"],
    summary: "list past changes: revision, age, user and kind",
    flags: &[
        switch("--prefix", "show changes to all keys that start with PREFIX"),
        option("--since", "DURATION", "show only changes made within the last DURATION"),
        option("--from-revision", "R", "start at revision R"),
        option(
            "--user",
            "USER",
            "show only changes by USER (via:CERTIFICATE/NAME for a sidecar user)",
        ),
        switch("--values", "show the new and the previous value, with one row per key"),
        option("--limit", "N", "show at most N changes"),
    ],
    operands: (1, 1),
    details: "Changes are listed oldest first. The last line shows where the history begins;\n\
              see the setting history_keep. Ages do not include cluster outages. A name in\n\
              brackets is the login name that the client reported. Requires read permission\n\
              for the keys.",
};

pub(super) const UNDO: VerbSpec = VerbSpec {
    name: "undo",
    forms: &["REVISION", "REVISION --prefix PREFIX", "--prefix PREFIX --to R"],
    summary: "restore keys to their previous values",
    flags: &[
        option("--prefix", "PREFIX", "restore only keys that start with PREFIX"),
        option("--to", "R", "restore the keys as of revision R, and delete keys created since"),
        switch("--all", "instead of a prefix: restore keys in the whole cluster"),
        switch("--skip-changed", "skip keys that have changed again, and restore the rest"),
        option(
            "--save",
            "FILE",
            "first write the old values to a file on this machine, for import",
        ),
        switch("--yes", "restore the keys instead of only counting them"),
    ],
    operands: (0, 1),
    details: "undo creates new revisions, which can be undone too. Keys with a lease are\n\
              skipped. Exit status: 3 if a key has changed again or the history is too short;\n\
              74 if only some keys were restored (run the command again to finish).",
};

pub(super) fn parse_history(args: &Arguments<'_>) -> Result<RequestOrRecipe, Failure> {
    let mut query = Lookback::new(match args.has("--prefix") {
        true => KeyRange::Prefix(parse_prefix(operand(args, 0))?),
        false => KeyRange::Key(parse_key(operand(args, 0))?),
    });
    query.from = args.revision("--from-revision")?.map(Position::at);
    query.since_millis = args.duration("--since")?.map(|since| since.as_millis() as u64);
    query.user = args.value("--user").map(|user| String::from_utf8_lossy(user).into_owned());
    query.values = args.has("--values");
    query.previous_values = query.values;
    let limit = args.number("--limit", 1, u64::MAX)?;
    Ok(Recipe::History(Box::new(HistoryPlan { query, limit })).into())
}

pub(super) fn parse_undo(args: &Arguments<'_>) -> Result<RequestOrRecipe, Failure> {
    let prefix = args.value("--prefix").map(parse_prefix).transpose()?;
    let selects_keys = prefix.is_some() || args.has("--all");
    let goal = match (args.operands.first(), args.revision("--to")?, selects_keys) {
        (Some(word), None, _) => Goal::Revision(number(word, "a revision", 1, u64::MAX >> 1)?),
        (None, Some(revision), true) => Goal::To(revision),
        _ => {
            let message = "`undo` requires either a revision, or --prefix and --to";
            return Err(Failure::usage(message, usage(&UNDO)));
        }
    };

    // An empty `--prefix` may come from an unset shell variable, so it requires `--all`.
    let prefix_is_empty = prefix.as_ref().map(|prefix| prefix.is_empty());
    let prefix = prefix.unwrap_or_default();
    match (goal, prefix_is_empty, args.has("--all")) {
        (Goal::To(revision), Some(true), false) => {
            let hint = paxos_hint!("to restore every key, run: {}", "undo --all --to {revision}");
            Err(Failure::usage(EMPTY_PREFIX, hint))
        }
        (Goal::Revision(revision), Some(true), false) => {
            let hint = paxos_hint!("to undo the whole revision, run: {}", "undo {revision}");
            Err(Failure::usage(EMPTY_PREFIX, hint))
        }
        (_, Some(false), true) => {
            Err(Failure::usage("--all requires an empty prefix", "leave it out"))
        }
        _ => {
            let is_confirmed = args.has("--yes");
            let skips_changed = args.has("--skip-changed");
            let save = args.value("--save").map(|path| OsStr::from_bytes(path).into());
            Ok(Recipe::Undo(UndoPlan { goal, prefix, is_confirmed, skips_changed, save }).into())
        }
    }
}
