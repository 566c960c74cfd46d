//! The syntax, help text and argument parsing of the subcommands `history` and `undo`.

use super::grammar::{VerbSpec, forms, option, switch};
use super::operands::{Arguments, number, operand, parse_key, parse_prefix};
use super::recipe::{HistoryPlan, Recipe, RequestOrRecipe, UndoPlan};
use crate::store::events::Position;
use crate::store::history::lookback::Lookback;
use crate::store::history::undo::Goal;
use crate::store::range::KeyRange;
use crate::wire::error::Failure;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

pub(super) const HISTORY: VerbSpec = VerbSpec {
    name: "history",
    forms: &["KEY", "--prefix PREFIX"],
    summary: "list past changes: revision, age, user and kind",
    flags: &[
        switch("--prefix", "all keys that start with the operand"),
        option("--since", "DURATION", "only changes that are not older"),
        option("--from-revision", "R", "begin with the changes of revision R"),
        option("--user", "USER", "only this user's; one of a sidecar is via:CERTIFICATE/NAME"),
        switch("--values", "with the values, and a row for each key"),
        option("--limit", "N", "end after N changes"),
    ],
    operands: (1, 1),
    details: "The oldest change comes first. The last line says where the history begins; see\n\
              the setting history_keep. An age leaves out outages of the cluster. A name in\n\
              brackets is what the program said its login was. Needs the right to read the keys.",
};

pub(super) const UNDO: VerbSpec = VerbSpec {
    name: "undo",
    forms: &["REVISION", "REVISION --prefix PREFIX", "--prefix PREFIX --to R"],
    summary: "give keys the values that they had before",
    flags: &[
        option("--prefix", "PREFIX", "only keys that start with PREFIX"),
        option("--to", "R", "make the keys what they were at revision R, and delete newer ones"),
        switch("--all", "with --to: every key of the cluster"),
        switch("--skip-changed", "leave out keys that have changed since, and do the rest"),
        option(
            "--save",
            "FILE",
            "first write the old values to a file on this machine, for import",
        ),
        switch("--yes", "write the keys, and do not only count them"),
    ],
    operands: (0, 1),
    details: "It makes new revisions, which can be undone too. Keys with a lease are left\n\
              alone. Exit status 3 if a key has changed since, or the history is too short.\n\
              74 if only a part was written; the same command then does the rest.",
};

pub(super) fn parse_history(args: &Arguments<'_>) -> Result<RequestOrRecipe, Failure> {
    let mut query = Lookback::new(match args.has("--prefix") {
        true => KeyRange::Prefix(parse_prefix(operand(args, 0))?),
        false => KeyRange::Key(parse_key(operand(args, 0))?),
    });
    query.from = args.revision("--from-revision")?.map(Position::at);
    query.since_millis = args.duration("--since")?.map(|since| since.as_millis() as u64);
    query.user = args.value("--user").map(|user| String::from_utf8_lossy(user).into_owned());
    (query.values, query.previous_values) = (args.has("--values"), args.has("--values"));
    let limit = args.number("--limit", 1, u64::MAX)?;
    Ok(Recipe::History(Box::new(HistoryPlan { query, limit })).into())
}

pub(super) fn parse_undo(args: &Arguments<'_>) -> Result<RequestOrRecipe, Failure> {
    let prefix = args.value("--prefix").map(parse_prefix).transpose()?;
    let names_keys = prefix.is_some() || args.has("--all");
    let goal = match (args.operands.first(), args.revision("--to")?, names_keys) {
        (Some(word), None, _) => Goal::Revision(number(word, "a revision", 1, u64::MAX >> 1)?),
        (None, Some(revision), true) => Goal::To(revision),
        _ => {
            let message = "undo takes a revision, or --prefix and --to";
            return Err(Failure::usage(message, format!("write {}", forms(&UNDO).join(" or "))));
        }
    };
    let prefix = prefix.unwrap_or_default();
    match (goal, prefix.is_empty(), args.has("--all")) {
        (Goal::To(revision), true, false) => {
            let hint = paxos_hint!("for every key, write: {}", "undo --all --to {revision}");
            Err(Failure::usage("an empty prefix means every key", hint))
        }
        (_, false, true) => Err(Failure::usage("--all goes with an empty prefix", "leave it out")),
        _ => {
            let (is_confirmed, skips_changed) = (args.has("--yes"), args.has("--skip-changed"));
            let save = args.value("--save").map(|path| OsStr::from_bytes(path).into());
            Ok(Recipe::Undo(UndoPlan { goal, prefix, is_confirmed, skips_changed, save }).into())
        }
    }
}
