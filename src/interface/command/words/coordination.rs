//! The syntax, help text and argument parsing of the subcommands `watch`, `lease`, `lock`, `elect`,
//! `export` and `import`.

use super::data_command::STDIN;
use super::grammar::{FlagSpec, VerbSpec, option, switch};
use super::keys::{REQUEST_ID, REVISION};
use super::operands::{
    Arguments, check_conflicts, check_note_length, operand, parse_key, parse_lease, parse_prefix,
    parse_ttl, parse_value,
};
use super::recipe::{
    EtcdSource, ExitBehavior, FollowPlan, HoldPlan, LockPlan, PrunePlan, Recipe, RequestOrRecipe,
    WatchPlan,
};
use super::usage::{EMPTY_PREFIX, not_a_file, unexpected_argument, usage};
use crate::wire::error::Failure;
use bytes::Bytes;
use paxos_ssh_core::store::leases::filter::LeaseFilter;
use paxos_ssh_core::store::locks::HOLDERS_MAX;
use paxos_ssh_core::store::range::KeyRange;
use paxos_ssh_core::store::request::Request;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

/// The default TTL of a lock's lease. It is long enough to survive a leader election or a slow
/// disk, and short enough that a standby takes over soon after the holder dies.
pub const LOCK_TTL_SECONDS: u64 = 15;

const TTL: FlagSpec = option(
    "--ttl",
    "DURATION",
    "a disconnected holder loses the lock after this long (default: 15s)",
);
const WAIT: FlagSpec =
    option("--wait", "DURATION", "give up after this long; 0s tries once (default: no limit)");
const AT_LEAST: FlagSpec = option(
    "--at-least",
    "DURATION",
    "hold the lock at least this long; for cron, less than the job's period",
);
const NOTE: FlagSpec =
    option("--note", "TEXT", "describe the holder to other clients (at most 200 bytes)");
const QUIET: FlagSpec = FlagSpec {
    short: Some("-q"),
    ..switch("--quiet", "print nothing if the lock is not acquired")
};
const CONFLICT_EXIT: FlagSpec = FlagSpec {
    short: Some("-E"),
    ..option("--conflict-exit-code", "N", "exit status if the lock is not acquired (default: 3)")
};
const SIGNAL_GROUP: FlagSpec =
    switch("--signal-group", "forward signals to the whole process group of COMMAND");
const IGNORE_RELOAD: FlagSpec =
    switch("--ignore-reload", "while waiting, ignore SIGHUP, SIGUSR1 and SIGUSR2");
const SHOW: FlagSpec = switch("--show", "list the holders and waiters without acquiring the lock");

/// The flags that apply only when acquiring a lock, and so conflict with `--show` and `--observe`.
const ACQUIRE_FLAGS: [&str; 10] = [
    "--signal-group",
    "--ignore-reload",
    "--ttl",
    "--wait",
    "--holders",
    "--at-least",
    "--lease",
    "--note",
    "--quiet",
    "--conflict-exit-code",
];

/// The largest value of `--conflict-exit-code`. 255 is excluded because `ssh` uses it for errors.
const CONFLICT_EXIT_MAX: u64 = 254;

const UNDER_LEASE: FlagSpec =
    option("--lease", "ID", "acquire the lock and exit; it is held as long as this lease exists");

pub(super) const WATCH: VerbSpec = VerbSpec {
    name: "watch",
    forms: &[
        "KEY",
        "--prefix PREFIX",
        "KEY --before END",
        "KEY -- COMMAND...",
        "--prefix PREFIX -- COMMAND...",
    ],
    summary: "watch keys, and print each change or run a command",
    flags: &[
        switch("--prefix", "watch all keys that start with PREFIX"),
        switch("--all", "with --prefix '': confirm that COMMAND gets every key in the cluster"),
        option("--before", "END", "watch the keys from KEY up to, but not including, END"),
        option("--from-revision", "R", "start at revision R"),
        switch("--initial", "first print the existing keys as put events"),
        switch("--prev", "also print the previous value of each key"),
        switch("--progress", "print the current revision at startup and while idle"),
        option("--limit", "N", "exit after N events, or after N successful runs of COMMAND"),
        switch("--absent", "run COMMAND even if KEY is missing, with PAXOS_WATCH_ABSENT=1"),
        option(
            "--min-interval",
            "DURATION",
            "wait at least this long between runs of COMMAND (default: 0s)",
        ),
    ],
    operands: (1, usize::MAX),
    details: "Each row has four tab-separated fields: put or delete, revision, key and value.\n\
              Events arrive in order, without gaps or duplicates. Exit status 3 if the\n\
              required history has been compacted.\n\
              COMMAND runs on this machine, at startup and after changes. Its standard input\n\
              is the value or, for several keys, the output of export. A failed run is\n\
              retried.",
};

pub(super) const LEASE: VerbSpec = VerbSpec {
    name: "lease",
    forms: &[
        "grant DURATION",
        "renew ID",
        "revoke ID",
        "show ID",
        "list",
        "prune DURATION",
        "prune --user USER",
    ],
    summary: "grant, renew or revoke a lease; its keys expire with it",
    flags: &[
        option("--id", "ID", "with grant: use this new ID (up to 16 hexadecimal digits)"),
        option("--lock", "NAME", "with --id: also join the queue of this lock or election"),
        option("--holders", "N", "with --lock: allow up to N holders at a time"),
        option("--value", "VALUE", "with --lock: the candidate's value in an election"),
        switch("--keep", "with renew: keep renewing until interrupted"),
        switch("--yes", "with prune: revoke the leases instead of only counting them"),
        option(
            "--user",
            "USER",
            "with prune: only leases of this certificate or via:CERTIFICATE/NAME",
        ),
        switch("--with-keys", "with prune --user: also revoke leases with keys, deleting the keys"),
        NOTE,
        REQUEST_ID,
    ],
    operands: (1, 2),
    details: "grant prints the lease ID. The TTL is in whole seconds, and at least 2s. renew\n\
              and revoke require write permission for the lease's keys. Exit status 3 if the\n\
              lease does not exist.\n\
              prune revokes all leases that match DURATION or USER and have no keys. It\n\
              requires the admin permission. Note that a lease without keys may be a client's\n\
              idle session.\n\
              grant --lock does not wait. It prints a fencing token only if the lock was\n\
              free.",
};

pub(super) const LOCK: VerbSpec = VerbSpec {
    name: "lock",
    forms: &["NAME -- COMMAND...", "NAME", "--show NAME"],
    summary: "run a command under a lock, or hold a lock until standard input ends",
    flags: &[
        TTL,
        WAIT,
        option("--holders", "N", "allow up to N holders at a time; all must use the same N"),
        AT_LEAST,
        UNDER_LEASE,
        NOTE,
        QUIET,
        CONFLICT_EXIT,
        SIGNAL_GROUP,
        IGNORE_RELOAD,
        SHOW,
    ],
    operands: (1, usize::MAX),
    details: "COMMAND runs on this machine, never on a node, with the fencing token in\n\
              PAXOS_LOCK_TOKEN. Its processes are stopped before another client can\n\
              acquire the lock. Without COMMAND, the token is printed. To limit the wait for\n\
              the lock, use --wait, not --timeout.\n\
              Exit status: that of COMMAND; 3 if the lock was not acquired; 69 if the cluster\n\
              could not grant it; 75 if it was lost. With --show: 3 if it is free.",
};

pub(super) const ELECT: VerbSpec = VerbSpec {
    name: "elect",
    forms: &["NAME VALUE -- COMMAND...", "NAME VALUE", "NAME --observe", "--show NAME"],
    summary: "become the leader of the election NAME, or observe its leaders",
    flags: &[
        TTL,
        WAIT,
        AT_LEAST,
        UNDER_LEASE,
        NOTE,
        QUIET,
        CONFLICT_EXIT,
        SIGNAL_GROUP,
        IGNORE_RELOAD,
        SHOW,
        switch("--observe", "print the value of each leader"),
        switch("--vacancies", "with --observe: print an empty line when there is no leader"),
        option("--limit", "N", "with --observe: exit after N lines"),
    ],
    operands: (1, usize::MAX),
    details: "An election is a lock whose holder publishes a value; see \"paxos help lock\".",
};

pub(super) const EXPORT: VerbSpec = VerbSpec {
    name: "export",
    forms: &["[PREFIX]", "[PREFIX] --to-etcd ENDPOINT"],
    summary: "print keys at a single revision as JSON lines, for import",
    flags: &[
        REVISION,
        option("--from", "FILE", "read from a local backup file instead of the cluster"),
        option("--to-etcd", "ENDPOINT", "copy the keys into an empty etcd; stop all writers first"),
        option("--cacert", "FILE", "the CA certificate for verifying etcd"),
        option("--cert", "FILE", "the client certificate for etcd"),
        option("--key", "FILE", "the private key of the client certificate"),
        option("--user", "NAME", "log in to etcd as this user"),
        option("--password-file", "FILE", "read the etcd user's password from FILE"),
    ],
    operands: (0, 1),
    details: "With --to-etcd, etcd must have no keys under PREFIX, and its revision must not\n\
              be lower than the cluster's. Keys get new revisions and start at version 1.\n\
              Keys with a lease are skipped and listed. The copy is verified at the end.",
};

pub(super) const IMPORT: VerbSpec = VerbSpec {
    name: "import",
    forms: &["< FILE", "--prune PREFIX < FILE", "[PREFIX] --from-etcd ENDPOINT"],
    summary: "load keys from an export file, or copy them from etcd",
    flags: &[
        switch("--with-leased", "also import keys that had a lease, as permanent keys"),
        switch("--prune", "also delete the keys under PREFIX that the input lacks"),
        switch("--all", "with --prune '': confirm that the input replaces every key"),
        option("--from-etcd", "ENDPOINT", "copy the keys from etcd; stop all writers first"),
        switch("--add", "copy PREFIX into a store that is in use, with new revisions"),
        option("--cacert", "FILE", "the CA certificate for verifying etcd"),
        option("--cert", "FILE", "the client certificate for etcd"),
        option("--key", "FILE", "the private key of the client certificate"),
        option("--user", "NAME", "log in to etcd as this user"),
        option("--password-file", "FILE", "read the etcd user's password from FILE"),
        switch(
            "--dry-run",
            "only show what --prune would change, or check etcd and list its users",
        ),
        option("--client-certs", "FILE", "with --dry-run: check these etcd client certificates"),
    ],
    operands: (0, 1),
    details: "All lines and permissions are checked before any key is written. Keys get new\n\
              revisions, with up to 128 keys per revision. Other keys are not changed.\n\
              --prune skips keys that are unchanged or have a lease. Unless the local command\n\
              reads a file, the input must end with the line {\"export\":\"end\"}.\n\
              --from-etcd requires the admin permission and an empty store. Keys keep their\n\
              revisions and leases, and the copy is verified at the end. With --add, only\n\
              PREFIX must be empty, and keys get new revisions.",
};

pub(super) fn parse_watch(args: &Arguments<'_>) -> Result<RequestOrRecipe, Failure> {
    check_conflicts(args, "--prefix", &["--before"])?;
    let start = operand(args, 0);
    let keys = match args.value("--before") {
        Some(end) if end <= start => {
            return Err(Failure::usage("the range is empty", "END must sort after KEY"));
        }
        Some(end) => KeyRange::Between(parse_prefix(start)?, parse_key(end)?),
        None if args.has("--prefix") => KeyRange::Prefix(parse_prefix(start)?),
        None => KeyRange::Key(parse_key(start)?),
    };

    let command = command_after(args, 1)?;
    let runs_if_absent = args.has("--absent");
    if runs_if_absent && (command.is_empty() || !matches!(keys, KeyRange::Key(_))) {
        let hint = "remove --absent; with a prefix, the command runs even if there are no keys";
        return Err(Failure::usage("--absent requires a single key and a command", hint));
    }
    if args.has("--all") && !start.is_empty() {
        return Err(Failure::usage("--all requires an empty prefix", "leave it out"));
    }
    if !command.is_empty() {
        if start.is_empty() && !args.has("--all") {
            return Err(Failure::usage(
                EMPTY_PREFIX,
                "to give the command all these keys, add --all",
            ));
        }
        if let Some(flag) =
            ["--from-revision", "--prev", "--progress"].iter().find(|it| args.has(it))
        {
            let message =
                format!("{flag} cannot be used with a command, which always gets the latest state");
            return Err(Failure::usage(message, "leave it out"));
        }
        let limit = args.number("--limit", 1, u64::MAX)?;
        let min_interval = args.duration("--min-interval")?.unwrap_or_default();
        let plan = FollowPlan { keys, runs_if_absent, limit, min_interval, command };
        return Ok(Recipe::Follow(plan).into());
    }

    if args.has("--min-interval") {
        let hint = "add a command after --, or remove the flag";
        return Err(Failure::usage("--min-interval applies only to a watch with a command", hint));
    }
    let plan = WatchPlan {
        keys,
        from: args.revision("--from-revision")?,
        initial: args.has("--initial"),
        previous: args.has("--prev"),
        limit: args.number("--limit", 1, u64::MAX)?,
        progress: args.has("--progress"),
    };
    Ok(Recipe::Watch(plan).into())
}

/// Returns the child command, or an empty list if there is none. `operands` is the number of
/// operands that precede the command.
///
/// A command line may contain `--` twice, as in `watch -- KEY -- COMMAND`, which allows `KEY` to
/// start with a dash. The flag parser removes only the first `--`, so this function removes the
/// second.
pub(super) fn command_after(
    args: &Arguments<'_>,
    operands: usize,
) -> Result<Vec<Vec<u8>>, Failure> {
    let rest = args.operands.get(operands..).unwrap_or_default();
    let command = rest.strip_prefix(&[b"--".to_vec()]).unwrap_or(rest);
    if !rest.is_empty() && command.first().is_none_or(Vec::is_empty) {
        return Err(empty_command());
    }
    Ok(command.to_vec())
}

pub(super) fn parse_lease_verb(args: &Arguments<'_>) -> Result<RequestOrRecipe, Failure> {
    let action = operand(args, 0);
    if args.has("--keep") && action != b"renew" {
        return Err(Failure::usage(
            "--keep applies only to lease renew",
            paxos_hint!("usage: {}", "lease renew ID --keep"),
        ));
    }
    let prune_flag = ["--yes", "--user", "--with-keys"].into_iter().find(|flag| args.has(flag));
    if action != b"prune"
        && let Some(flag) = prune_flag
    {
        return Err(Failure::usage(format!("{flag} applies only to lease prune"), "leave it out"));
    }
    let grant_flags = ["--note", "--id", "--lock", "--holders", "--value"];
    if let Some(flag) = grant_flags.into_iter().find(|flag| args.has(flag) && action != b"grant") {
        return Err(Failure::usage(format!("{flag} applies only to lease grant"), "leave it out"));
    }

    let request = match (action, args.operands.get(1)) {
        (b"prune", ttl) if ttl.is_some() || args.has("--user") => return parse_prune(args),
        (b"grant", Some(ttl)) => parse_grant(args, parse_ttl(ttl, "the lease TTL")?)?,
        (b"renew", Some(id)) if args.has("--keep") => {
            return Ok(Recipe::Keep(parse_lease(id)?).into());
        }
        (b"renew", Some(id)) => Request::RenewLease(parse_lease(id)?),
        (b"revoke", Some(id)) => Request::RevokeLease(parse_lease(id)?),
        (b"show", Some(id)) => Request::ShowLease { id: parse_lease(id)?, keys: true },
        (b"list", None) => Request::ListLeases,
        _ => return Err(unexpected_argument(&LEASE, action)),
    };
    Ok(request.into())
}

fn parse_grant(args: &Arguments<'_>, ttl_seconds: u64) -> Result<Request, Failure> {
    for (flag, needed) in [("--lock", "--id"), ("--holders", "--lock"), ("--value", "--lock")] {
        if args.has(flag) && !args.has(needed) {
            let [flag, needed] = [flag, needed].map(args.spelling);
            return Err(Failure::usage(format!("{flag} requires {needed}"), "give both"));
        }
    }
    let note = parse_note(args)?.unwrap_or_default();
    let id = args.value("--id").map(parse_lease).transpose()?;
    let Some((name, lease)) = args.value("--lock").zip(id) else {
        return Ok(Request::GrantLease { id, ttl_seconds, note });
    };
    let value = args.value("--value").map(parse_value).transpose()?;
    let holders = args.number("--holders", 1, HOLDERS_MAX)?.unwrap_or(1);
    let plan = LockPlan { holders, ..LockPlan::new(parse_key(name)?, value) };
    plan.check()?;
    Ok(Request::contend(plan.contender(lease), ttl_seconds, &note))
}

fn parse_prune(args: &Arguments<'_>) -> Result<RequestOrRecipe, Failure> {
    let user = args.value("--user").map(|user| String::from_utf8_lossy(user).into_owned());
    let with_keys = args.has("--with-keys");
    // Reject an empty user name, and `--with-keys` without `--user`.
    if user.as_ref().map_or(with_keys, String::is_empty) {
        return Err(Failure::usage(
            "no user specified",
            "specify the owner of the leases with --user USER",
        ));
    }
    let ttl_seconds =
        args.operands.get(1).map(|ttl| parse_ttl(ttl, "the lease TTL")).transpose()?;
    let filter = LeaseFilter { user, ttl_seconds, with_keys };
    Ok(Recipe::Prune { filter, is_confirmed: args.has("--yes") }.into())
}

fn parse_note(args: &Arguments<'_>) -> Result<Option<String>, Failure> {
    let note = args.value("--note").map(|word| String::from_utf8_lossy(word).into_owned());
    check_note_length(note.as_ref().map_or(0, String::len)).map(|()| note)
}

pub(super) fn parse_lock(args: &Arguments<'_>) -> Result<RequestOrRecipe, Failure> {
    if args.has("--show") {
        return parse_show(args, &LOCK);
    }
    parse_hold(args, None, command_after(args, 1)?)
}

pub(super) fn parse_elect(args: &Arguments<'_>) -> Result<RequestOrRecipe, Failure> {
    let vacancies = args.has("--vacancies");
    if vacancies && !args.has("--observe") {
        return Err(Failure::usage("--vacancies requires --observe", "give both"));
    }
    if args.has("--show") {
        return parse_show(args, &ELECT);
    }
    check_conflicts(args, "--observe", &ACQUIRE_FLAGS)?;
    match (&args.operands[..], args.has("--observe")) {
        ([name], true) => {
            let limit = args.number("--limit", 1, u64::MAX)?;
            Ok(Recipe::Observe { name: parse_key(name)?, limit, vacancies }.into())
        }
        ([_, value, ..], false) if !args.has("--limit") => {
            parse_hold(args, Some(parse_value(value)?), command_after(args, 2)?)
        }
        _ => Err(Failure::usage(
            "`elect` requires either a VALUE or --observe; --limit requires --observe",
            usage(&ELECT),
        )),
    }
}

fn parse_show(args: &Arguments<'_>, verb: &VerbSpec) -> Result<RequestOrRecipe, Failure> {
    check_conflicts(args, "--show", &ACQUIRE_FLAGS)?;
    check_conflicts(args, "--show", &["--observe", "--limit"])?;
    if let Some(more) = args.operands.get(1) {
        return Err(unexpected_argument(verb, more));
    }
    let name = parse_key(operand(args, 0))?;
    let is_election = verb.name == ELECT.name;
    Ok(Recipe::Show { name, is_election }.into())
}

/// Returns the error for a `--` with no command after it. A typical cause is `-- $COMMAND` with an
/// unset shell variable.
pub(super) fn empty_command() -> Failure {
    Failure::usage("the command after -- is empty", "add a command, or omit -- to run none")
}

/// Parses a `lock` or `elect` that acquires the lock. `value` is set only for an election.
fn parse_hold(
    args: &Arguments<'_>,
    value: Option<Bytes>,
    command: Vec<Vec<u8>>,
) -> Result<RequestOrRecipe, Failure> {
    let [signals_group, ignores_reload] = [SIGNAL_GROUP, IGNORE_RELOAD].map(|it| args.has(it.long));
    if command.is_empty() && (signals_group || ignores_reload) {
        let message = "--signal-group and --ignore-reload require a command";
        return Err(Failure::usage(message, "add a command after --, or remove these flags"));
    }
    let defaults = LockPlan::new(parse_key(operand(args, 0))?, value);
    let exit = args.number("--conflict-exit-code", 0, CONFLICT_EXIT_MAX)?;
    let exit = exit.and_then(|exit| u8::try_from(exit).ok()).unwrap_or(defaults.conflict.exit);
    let lock = LockPlan {
        holders: args.number("--holders", 1, HOLDERS_MAX)?.unwrap_or(1),
        wait: args.duration("--wait")?,
        explains_wait: args.has("--timeout") && !args.has("--wait") && !args.has("--lease"),
        conflict: ExitBehavior { exit, is_quiet: args.has("--quiet") },
        ..defaults
    };
    lock.check()?;
    check_conflicts(args, "--lease", &["--ttl", "--at-least", "--note"])?;
    match args.value("--lease") {
        Some(_) if !command.is_empty() => Err(Failure::usage(
            "--lease cannot be used with a command, which gets its own lease",
            "remove --lease",
        )),
        Some(id) => Ok(Recipe::Take(lock, parse_lease(id)?).into()),
        None => {
            let ttl = args.value("--ttl").map(|word| parse_ttl(word, "--ttl")).transpose()?;
            let ttl_seconds = ttl.unwrap_or(LOCK_TTL_SECONDS);
            let at_least = args.duration("--at-least")?.unwrap_or_default();
            let note = parse_note(args)?;
            let plan = HoldPlan {
                lock,
                ttl_seconds,
                at_least,
                note,
                command,
                signals_group,
                ignores_reload,
            };
            Ok(Recipe::Hold(plan).into())
        }
    }
}

/// The flags that describe how to log in to etcd.
const ETCD_LOGIN: [&str; 5] = ["--cacert", "--cert", "--key", "--user", "--password-file"];

fn missing_flag(flag: &str, missing: &str) -> Failure {
    Failure::usage(format!("{flag} requires {missing}"), "give both, or neither")
}

fn path(word: &[u8]) -> PathBuf {
    PathBuf::from(OsStr::from_bytes(word))
}

/// Parses the arguments that `import --from-etcd` and `export --to-etcd` have in common.
fn parse_etcd(args: &Arguments<'_>, endpoint: &[u8]) -> Result<EtcdSource, Failure> {
    let text = |word: &[u8]| String::from_utf8_lossy(word).into_owned();
    let both_or_neither = |first, second| match (args.value(first), args.value(second)) {
        (Some(_), None) => Err(missing_flag(first, second)),
        (None, Some(_)) => Err(missing_flag(second, first)),
        (first, second) => Ok(first.zip(second)),
    };
    Ok(EtcdSource {
        endpoint: text(endpoint),
        prefix: parse_prefix(operand(args, 0))?,
        authorities: args.value("--cacert").map(path),
        identity: both_or_neither("--cert", "--key")?.map(|(cert, key)| (path(cert), path(key))),
        login: both_or_neither("--user", "--password-file")?
            .map(|(user, file)| (text(user), path(file))),
        adds: false,
        is_dry_run: false,
        clients: None,
    })
}

pub(super) fn parse_export(args: &Arguments<'_>) -> Result<RequestOrRecipe, Failure> {
    check_conflicts(args, "--from", &["--revision"])?;
    check_conflicts(args, "--to-etcd", &["--revision", "--from"])?;
    if let Some(endpoint) = args.value("--to-etcd") {
        return Ok(Recipe::ToEtcd(Box::new(parse_etcd(args, endpoint)?)).into());
    }
    if let Some(flag) = ETCD_LOGIN.into_iter().find(|flag| args.has(flag)) {
        return Err(missing_flag(flag, "--to-etcd"));
    }
    let prefix = parse_prefix(operand(args, 0))?;
    let file = args.value("--from").map(Bytes::copy_from_slice);
    Ok(Recipe::Export { prefix, revision: args.revision("--revision")?, file }.into())
}

/// Parses an `import` that reads its standard input.
fn parse_import_of_input(args: &Arguments<'_>) -> Result<RequestOrRecipe, Failure> {
    let mut etcd_flags = ["--add", "--client-certs"].into_iter().chain(ETCD_LOGIN);
    if let Some(flag) = etcd_flags.find(|flag| args.has(flag)) {
        return Err(missing_flag(flag, "--from-etcd"));
    }
    let with_leased = args.has("--with-leased");
    if args.has("--prune") {
        return Ok(Recipe::Import { with_leased, prune: Some(parse_pruned_prefix(args)?) }.into());
    }
    if args.has("--dry-run") {
        return Err(Failure::usage("--dry-run requires --prune or --from-etcd", usage(&IMPORT)));
    }
    if args.has("--all") {
        return Err(missing_flag("--all", "--prune"));
    }
    match args.operands.first().filter(|word| *word != STDIN) {
        Some(file) => Err(not_a_file(&IMPORT, file)),
        None => Ok(Recipe::Import { with_leased, prune: None }.into()),
    }
}

fn parse_pruned_prefix(args: &Arguments<'_>) -> Result<PrunePlan, Failure> {
    let Some(prefix) = args.operands.first() else {
        return Err(Failure::usage("--prune requires a prefix", usage(&IMPORT)));
    };
    match (prefix.is_empty(), args.has("--all")) {
        (true, false) => Err(Failure::usage(EMPTY_PREFIX, "to replace all these keys, add --all")),
        (false, true) => Err(Failure::usage("--all requires an empty prefix", "leave it out")),
        _ => Ok(PrunePlan { prefix: parse_prefix(prefix)?, is_dry: args.has("--dry-run") }),
    }
}

pub(super) fn parse_import(args: &Arguments<'_>) -> Result<RequestOrRecipe, Failure> {
    check_conflicts(args, "--from-etcd", &["--with-leased", "--prune", "--all"])?;
    let Some(endpoint) = args.value("--from-etcd") else { return parse_import_of_input(args) };
    // `--client-certs` requires both of these flags.
    let lacking = ["--dry-run", "--cacert"].into_iter().find(|flag| !args.has(flag));
    if args.has("--client-certs")
        && let Some(flag) = lacking
    {
        return Err(missing_flag("--client-certs", flag));
    }
    if args.has("--add") && operand(args, 0).is_empty() {
        let hint =
            paxos_hint!("specify the keys to add: {}", "import PREFIX --add --from-etcd ENDPOINT");
        return Err(Failure::usage("--add requires a prefix", hint));
    }
    let source = EtcdSource {
        adds: args.has("--add"),
        is_dry_run: args.has("--dry-run"),
        clients: args.value("--client-certs").map(path),
        ..parse_etcd(args, endpoint)?
    };
    Ok(Recipe::FromEtcd(Box::new(source)).into())
}
