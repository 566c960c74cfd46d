//! The words of `watch`, `lease`, `lock`, `elect`, `export` and `import`.

use super::grammar::{FlagSpec, Sorted, VerbSpec, forms, option, switch};
use super::keys::{REQUEST_ID, REVISION};
use super::operands::{
    alone, not_so, operand, parse_duration, parse_key, parse_lease, parse_number, parse_prefix,
    parse_revision, parse_ttl, parse_value,
};
use super::recipe::{EtcdSource, HoldPlan, LockPlan, Meaning, Recipe, WatchPlan};
use crate::store::locks::HOLDERS_MAX;
use crate::store::range::KeyRange;
use crate::store::request::Request;
use crate::wire::error::Failure;
use bytes::Bytes;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

/// Long enough to outlast an election and a slow disk, short enough for a standby to wait for.
pub(crate) const LOCK_TTL_SECONDS: u64 = 15;

const TTL: FlagSpec =
    option("--ttl", "DURATION", "a holder that is cut off loses it after this long (default: 15s)");
const WAIT: FlagSpec =
    option("--wait", "DURATION", "give up after this long; 0s only tries (default: no limit)");
const AT_LEAST: FlagSpec =
    option("--at-least", "DURATION", "keep it this long, also after a shorter command");
const UNDER_LEASE: FlagSpec =
    option("--lease", "ID", "take it under this lease and return; it ends with the lease");

pub(super) const WATCH: VerbSpec = VerbSpec {
    name: "watch",
    forms: &["KEY", "--prefix PREFIX", "KEY --before END"],
    summary: "follow the changes of keys, one line for each",
    flags: &[
        switch("--prefix", "all keys that start with the operand"),
        option("--before", "END", "all keys from KEY on that come before END"),
        option("--from-revision", "R", "begin with the changes of revision R"),
        switch("--initial", "first show the keys as they are, as puts"),
        switch("--prev", "show what each key held before"),
        switch("--progress", "show the revision reached, at the start and while nothing changes"),
        option("--limit", "N", "end after N events"),
    ],
    operands: (1, 1),
    details: "Rows are put or delete, the revision, the key and the value, with tabs between\n\
              them. Events come in order, without a gap, and once. Exit status 3 if the\n\
              history no longer reaches back far enough.",
};

pub(super) const LEASE: VerbSpec = VerbSpec {
    name: "lease",
    forms: &["grant DURATION", "renew ID", "revoke ID", "show ID", "list", "prune DURATION"],
    summary: "grant, renew or revoke a lease; its keys are deleted when it ends",
    flags: &[
        switch("--keep", "with renew: keep renewing until interrupted"),
        switch("--yes", "with prune: revoke the leases, and do not only count them"),
        REQUEST_ID,
    ],
    operands: (1, 2),
    details: "grant prints the ID. A lease lasts whole seconds, at least two. To renew or\n\
              revoke it takes the right to write its keys. Exit status 3 for an unknown one.\n\
              prune revokes all leases of that DURATION which have no key, and takes the\n\
              right admin. An empty lease may be the idle session of a client.",
};

pub(super) const LOCK: VerbSpec = VerbSpec {
    name: "lock",
    forms: &["NAME -- COMMAND...", "NAME"],
    summary: "run a command under a lock, or hold a lock until standard input ends",
    flags: &[
        TTL,
        WAIT,
        option("--holders", "N", "up to N holders at a time; all must name the same N"),
        AT_LEAST,
        UNDER_LEASE,
    ],
    operands: (1, usize::MAX),
    details: "The local program runs COMMAND with the fencing token in PAXOS_LOCK_TOKEN, and\n\
              stops it with its process group before the lock can pass on. A node runs no\n\
              commands. Without COMMAND the token is printed. Exit status: that of COMMAND;\n\
              3 if the lock was not acquired; 75 if it was lost.",
};

pub(super) const ELECT: VerbSpec = VerbSpec {
    name: "elect",
    forms: &["NAME VALUE -- COMMAND...", "NAME VALUE", "NAME --observe"],
    summary: "become the leader of the election NAME, or observe its leaders",
    flags: &[
        TTL,
        WAIT,
        AT_LEAST,
        UNDER_LEASE,
        switch("--observe", "print the value of each leader"),
        option("--limit", "N", "with --observe: end after N leaders"),
    ],
    operands: (1, usize::MAX),
    details: "An election is a lock whose holder shows a value; see \"paxos help lock\".",
};

pub(super) const EXPORT: VerbSpec = VerbSpec {
    name: "export",
    forms: &["[PREFIX]"],
    summary: "write keys as lines of JSON that import reads, all at one revision",
    flags: &[REVISION, option("--from", "FILE", "read a backup on this machine, not the cluster")],
    operands: (0, 1),
    details: "",
};

pub(super) const IMPORT: VerbSpec = VerbSpec {
    name: "import",
    forms: &["< FILE", "[PREFIX] --from-etcd ENDPOINT"],
    summary: "put the keys that export wrote, or copy those of an etcd",
    flags: &[
        switch("--with-leased", "also keys that had a lease; they get none"),
        option("--from-etcd", "ENDPOINT", "copy an etcd whose writers have stopped"),
        option("--cacert", "FILE", "the CA of that etcd"),
        option("--cert", "FILE", "a client certificate for it"),
        option("--key", "FILE", "the key of that certificate"),
        option("--user", "NAME", "a user of that etcd"),
        option("--password-file", "FILE", "the password of that user"),
    ],
    operands: (0, 1),
    details: "All lines and rights are checked before a key is written. Keys get new\n\
              revisions, up to 128 keys in each; other keys stay as they are.\n\
              With --from-etcd the store must be empty. Keys keep their revisions and\n\
              leases, and are compared at the end. It needs the right admin.",
};

pub(super) fn parse_watch(sorted: &Sorted) -> Result<Meaning, Failure> {
    alone(sorted, "--prefix", &["--before"])?;
    let start = operand(sorted, 0);
    let keys = match sorted.value("--before") {
        Some(end) if end <= start => {
            return Err(Failure::usage("the range is empty", "name an END that sorts after KEY"));
        }
        Some(end) => KeyRange::Between(parse_prefix(start)?, parse_key(end)?),
        None if sorted.has("--prefix") => KeyRange::Prefix(parse_prefix(start)?),
        None => KeyRange::Key(parse_key(start)?),
    };
    let plan = WatchPlan {
        keys,
        from: parse_revision(sorted, "--from-revision")?,
        initial: sorted.has("--initial"),
        previous: sorted.has("--prev"),
        limit: parse_number(sorted, "--limit", 1, u64::MAX)?,
        progress: sorted.has("--progress"),
    };
    Ok(Recipe::Watch(plan).into())
}

pub(super) fn parse_lease_verb(sorted: &Sorted) -> Result<Meaning, Failure> {
    let word = operand(sorted, 0);
    if sorted.has("--keep") && word != b"renew" {
        return Err(Failure::usage(
            "--keep is for lease renew",
            "write paxos lease renew ID --keep",
        ));
    }
    if sorted.has("--yes") && word != b"prune" {
        return Err(Failure::usage("--yes is for lease prune", "leave it out"));
    }
    let request = match (word, sorted.operands.get(1)) {
        (b"prune", Some(ttl)) => {
            let (ttl_seconds, is_confirmed) = (parse_ttl(ttl, "a lease")?, sorted.has("--yes"));
            return Ok(Recipe::Prune { ttl_seconds, is_confirmed }.into());
        }
        (b"grant", Some(ttl)) => {
            Request::GrantLease { id: None, ttl_seconds: parse_ttl(ttl, "a lease")? }
        }
        (b"renew", Some(id)) if sorted.has("--keep") => {
            return Ok(Recipe::Keep(parse_lease(id)?).into());
        }
        (b"renew", Some(id)) => Request::RenewLease(parse_lease(id)?),
        (b"revoke", Some(id)) => Request::RevokeLease(parse_lease(id)?),
        (b"show", Some(id)) => Request::ShowLease { id: parse_lease(id)?, keys: true },
        (b"list", None) => Request::ListLeases,
        _ => return Err(not_so(&LEASE, word)),
    };
    Ok(request.into())
}

pub(super) fn parse_lock(sorted: &Sorted) -> Result<Meaning, Failure> {
    parse_hold(sorted, None, sorted.operands.get(1..).unwrap_or_default())
}

pub(super) fn parse_elect(sorted: &Sorted) -> Result<Meaning, Failure> {
    alone(sorted, "--observe", &["--ttl", "--wait", "--at-least", "--lease"])?;
    match (&sorted.operands[..], sorted.has("--observe")) {
        ([name], true) => {
            let limit = parse_number(sorted, "--limit", 1, u64::MAX)?;
            Ok(Recipe::Observe { name: parse_key(name)?, limit }.into())
        }
        ([_, value, command @ ..], false) if !sorted.has("--limit") => {
            parse_hold(sorted, Some(parse_value(value)?), command)
        }
        _ => Err(Failure::usage(
            "elect takes a value to stand with, or --observe; --limit goes with --observe",
            format!("write {}", forms(&ELECT).join(" or ")),
        )),
    }
}

fn parse_hold(
    sorted: &Sorted,
    value: Option<Bytes>,
    command: &[Vec<u8>],
) -> Result<Meaning, Failure> {
    let duration = |flag| sorted.value(flag).map(|word| parse_duration(word, flag)).transpose();
    let lock = LockPlan {
        name: parse_key(operand(sorted, 0))?,
        value,
        holders: parse_number(sorted, "--holders", 1, HOLDERS_MAX)?.unwrap_or(1),
        wait: duration("--wait")?,
    };
    lock.check()?;
    alone(sorted, "--lease", &["--ttl", "--at-least"])?;
    match sorted.value("--lease") {
        Some(_) if !command.is_empty() => {
            Err(Failure::usage("a command runs under a lease of its own", "leave --lease out"))
        }
        Some(id) => Ok(Recipe::Take(lock, parse_lease(id)?).into()),
        None => {
            let ttl = sorted.value("--ttl").map(|word| parse_ttl(word, "--ttl")).transpose()?;
            let (ttl_seconds, command) = (ttl.unwrap_or(LOCK_TTL_SECONDS), command.to_vec());
            let at_least = duration("--at-least")?.unwrap_or_default();
            Ok(Recipe::Hold(HoldPlan { lock, ttl_seconds, at_least, command }).into())
        }
    }
}

pub(super) fn parse_export(sorted: &Sorted) -> Result<Meaning, Failure> {
    alone(sorted, "--from", &["--revision"])?;
    let prefix = parse_prefix(operand(sorted, 0))?;
    let file = sorted.value("--from").map(Bytes::copy_from_slice);
    Ok(Recipe::Export { prefix, revision: parse_revision(sorted, "--revision")?, file }.into())
}

pub(super) fn parse_import(sorted: &Sorted) -> Result<Meaning, Failure> {
    const OF_ETCD: [&str; 5] = ["--cacert", "--cert", "--key", "--user", "--password-file"];
    alone(sorted, "--from-etcd", &["--with-leased"])?;
    let without = |given: &str, missing: &str| {
        Failure::usage(format!("{given} is given without {missing}"), "give both, or neither")
    };
    let text = |word: &[u8]| String::from_utf8_lossy(word).into_owned();
    let Some(endpoint) = sorted.value("--from-etcd").map(text) else {
        return match OF_ETCD.into_iter().find(|flag| sorted.has(flag)) {
            Some(flag) => Err(without(flag, "--from-etcd")),
            None if !sorted.operands.is_empty() => Err(without("a prefix", "--from-etcd")),
            None => Ok(Recipe::Import { with_leased: sorted.has("--with-leased") }.into()),
        };
    };
    let path = |word: &[u8]| PathBuf::from(OsStr::from_bytes(word));
    let pair = |one, other| match (sorted.value(one), sorted.value(other)) {
        (Some(_), None) => Err(without(one, other)),
        (None, Some(_)) => Err(without(other, one)),
        (one, other) => Ok(one.zip(other)),
    };
    let source = EtcdSource {
        endpoint,
        prefix: parse_prefix(operand(sorted, 0))?,
        authorities: sorted.value("--cacert").map(path),
        identity: pair("--cert", "--key")?.map(|(cert, key)| (path(cert), path(key))),
        login: pair("--user", "--password-file")?.map(|(user, file)| (text(user), path(file))),
    };
    Ok(Recipe::FromEtcd(Box::new(source)).into())
}
