//! The syntax, help text and argument parsing of the subcommand `register`, which keeps a key in
//! the store while a child command runs.

use super::coordination::{LOCK_TTL_SECONDS, command_after};
use super::grammar::{VerbSpec, option, switch};
use super::operands::{Arguments, operand, parse_key, parse_ttl, parse_value};
use super::recipe::{CheckSchedule, Recipe, RegisterPlan, RequestOrRecipe};
use super::usage::usage;
use crate::wire::error::Failure;
use std::time::Duration;

/// The minimum of `--check-every`. More frequent checks would keep a CPU busy.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The default of `--drain-time`. It equals systemd's default timeout for stopping a service.
const DRAIN_TIME: Duration = Duration::from_secs(90);

pub(super) const REGISTER: VerbSpec = VerbSpec {
    name: "register",
    forms: &["KEY VALUE -- COMMAND..."],
    summary: "keep a key for as long as a command runs",
    flags: &[
        option(
            "--ttl",
            "DURATION",
            "the key expires this long after the host fails (default: 15s)",
        ),
        option("--check", "LINE", "keep the key only while this shell command succeeds"),
        option("--check-every", "DURATION", "the interval between checks (default: 2s)"),
        option(
            "--check-failures",
            "N",
            "remove the key after N failed checks in a row (default: 1)",
        ),
        option(
            "--drain-time",
            "DURATION",
            "register again this long after SIGTERM or SIGINT (default: 90s)",
        ),
        switch("--keep-until-exit", "keep the key after SIGTERM or SIGINT, until COMMAND exits"),
    ],
    operands: (2, usize::MAX),
    details: "The local paxos command runs COMMAND, forwards signals, and never stops it.\n\
              It overwrites the key at startup, and recreates the key if it is deleted.\n\
              It removes the key before it forwards SIGTERM or SIGINT, and when COMMAND exits,\n\
              unless another instance has overwritten the key. Exit status: that of COMMAND.",
};

pub(super) fn parse(args: &Arguments<'_>) -> Result<RequestOrRecipe, Failure> {
    let command = command_after(args, 2)?;
    let check_line = args.value("--check");
    let interval = args.duration("--check-every")?;
    let failures = args.number("--check-failures", 1, u64::MAX)?;
    let lacks_check = match check_line {
        Some(line) => line.trim_ascii().is_empty(),
        None => interval.is_some() || failures.is_some(),
    };
    if command.is_empty() {
        let hint = usage(&REGISTER);
        return Err(Failure::usage("missing command after -- for `register`", hint));
    } else if lacks_check {
        return Err(Failure::usage(
            "there is no check to run",
            "specify a command with --check LINE",
        ));
    } else if interval.is_some_and(|interval| interval < CHECK_INTERVAL_MIN) {
        return Err(Failure::usage(
            "--check-every is too short",
            format!("give at least {CHECK_INTERVAL_MIN:?}"),
        ));
    }

    let drain_time = args.duration("--drain-time")?;
    let keeps_until_exit = args.has("--keep-until-exit");
    if keeps_until_exit && drain_time.is_some() {
        let message = "--drain-time has no effect with --keep-until-exit";
        return Err(Failure::usage(message, "use only one of the two flags"));
    } else if drain_time == Some(Duration::ZERO) {
        let hint = "to keep the key while the command shuts down, use --keep-until-exit instead";
        return Err(Failure::usage("--drain-time must be greater than zero", hint));
    }

    let ttl = args.value("--ttl").map(|word| parse_ttl(word, "--ttl")).transpose()?;
    let defaults = CheckSchedule::default();
    let schedule = CheckSchedule {
        interval: interval.unwrap_or(defaults.interval),
        failures: failures.unwrap_or(defaults.failures),
    };
    let plan = RegisterPlan {
        key: parse_key(operand(args, 0))?,
        value: parse_value(operand(args, 1))?,
        ttl_seconds: ttl.unwrap_or(LOCK_TTL_SECONDS),
        check: check_line.map(|line| (line.to_vec(), schedule)),
        keeps_until_exit,
        drain_time: drain_time.unwrap_or(DRAIN_TIME),
        command,
    };
    Ok(Recipe::Register(Box::new(plan)).into())
}
