//! The syntax, help text and argument parsing of the subcommand `register`.

use super::coordination::{LOCK_TTL_SECONDS, command_after};
use super::grammar::{VerbSpec, forms, option};
use super::operands::{Arguments, operand, parse_key, parse_ttl, parse_value};
use super::recipe::{Meaning, Recipe, RegisterPlan};
use crate::wire::error::Failure;
use std::time::Duration;

const CHECK_EVERY: Duration = Duration::from_secs(2);

/// The minimum of `--check-every`. More frequent checks would keep a CPU busy.
const CHECK_EVERY_MIN: Duration = Duration::from_millis(100);

pub(super) const REGISTER: VerbSpec = VerbSpec {
    name: "register",
    forms: &["KEY VALUE -- COMMAND..."],
    summary: "keep a key for as long as a command runs",
    flags: &[
        option("--ttl", "DURATION", "the key outlasts a lost host by this long (default: 15s)"),
        option("--check", "LINE", "keep the key only while this line succeeds in sh"),
        option("--check-every", "DURATION", "the pause between two checks (default: 2s)"),
    ],
    operands: (2, usize::MAX),
    details: "The local program runs COMMAND, passes signals on, and never stops it. It takes\n\
              the key over once, and puts it back whenever it is absent. At the end it\n\
              removes the key, unless another has taken it over. Exit status: that of COMMAND.",
};

pub(super) fn parse(given: &Arguments<'_>) -> Result<Meaning, Failure> {
    let (command, line) = (command_after(given, 2)?, given.value("--check"));
    let every = given.duration("--check-every")?;
    if command.is_empty() {
        let hint = format!("write {}", forms(&REGISTER).concat());
        return Err(Failure::usage("register misses its command", hint));
    } else if line.map_or(every.is_some(), |line| line.trim_ascii().is_empty()) {
        return Err(Failure::usage("there is no check to run", "name one with --check LINE"));
    } else if every.is_some_and(|every| every < CHECK_EVERY_MIN) {
        return Err(Failure::usage(
            "--check-every is too short",
            format!("give at least {CHECK_EVERY_MIN:?}"),
        ));
    }
    let ttl = given.value("--ttl").map(|word| parse_ttl(word, "--ttl")).transpose()?;
    let plan = RegisterPlan {
        key: parse_key(operand(given, 0))?,
        value: parse_value(operand(given, 1))?,
        ttl_seconds: ttl.unwrap_or(LOCK_TTL_SECONDS),
        check: line.map(|line| (line.to_vec(), every.unwrap_or(CHECK_EVERY))),
        command,
    };
    Ok(Recipe::Register(Box::new(plan)).into())
}
