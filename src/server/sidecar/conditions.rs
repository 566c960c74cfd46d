//! Conditional HTTP requests: `If-Match` and `If-None-Match` (RFC 9110, 13.1). The ETag of a key is
//! its revision.
//!
//! The cluster checks the condition atomically with the write. A condition on a single revision
//! becomes an ordinary conditional put or delete. Other conditions, such as `If-Match: *` or a list
//! of ETags, become a transaction.
//!
//! This translation does not depend on the key's current state, so a retried HTTP request produces
//! exactly the same request to the cluster. Otherwise the cluster would reject the retry for
//! reusing an `Idempotency-Key` with a different request.

use super::key_routes::{Headers, revision_of};
use crate::api::refusals::condition_failed;
use bytes::Bytes;
use paxos_ssh_interface::command::show::answer::{CommandResult, not_found};
use paxos_ssh_interface::command::show::escape::printable;
use paxos_ssh_interface::wire::client_request::{
    Compare, Condition, Detail, KeyRange, Op, OpResult, RangeRead, Relation, Request,
    TXN_OPERATIONS_MAX, Target, Txn, TxnResult,
};
use paxos_ssh_interface::wire::error::{Code, Failure};

/// The revision of a key that does not exist.
const ABSENT: u64 = 0;

/// A revision that never occurs, used to build a condition that always fails.
const NEVER: u64 = u64::MAX;

/// A set of revisions, given by either the revisions that it includes or those that it excludes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Revisions {
    Only(Vec<u64>),
    Except(Vec<u64>),
}

/// Parses a header value into a set of revisions. Returns `None` if the value is malformed. An ETag
/// that is not a number, such as `"abc"`, is accepted but matches no revision. Neither does a weak
/// ETag (`W/"7"`), unless `takes_weak` is set.
fn parse_etags(text: &[u8], takes_weak: bool) -> Option<Revisions> {
    if text.trim_ascii() == b"*" {
        return Some(Revisions::Except(vec![ABSENT]));
    }
    let mut is_quoted = false;
    let tags = text.split(|byte| {
        is_quoted ^= *byte == b'"';
        *byte == b',' && !is_quoted
    });
    let tags: Vec<&[u8]> = tags.map(<[u8]>::trim_ascii).filter(|tag| !tag.is_empty()).collect();
    let mut revisions = Vec::new();
    for tag in &tags {
        let quoted = tag.strip_prefix(b"W/").unwrap_or(tag);
        if quoted.strip_prefix(b"\"")?.strip_suffix(b"\"")?.contains(&b'"') {
            return None;
        }
        revisions.extend(revision_of(if takes_weak { quoted } else { tag }));
    }
    (!tags.is_empty()).then_some(Revisions::Only(revisions))
}

fn malformed(name: &str, text: &[u8]) -> Failure {
    Failure::usage(
        format!("{name} is \"{}\", which is neither * nor a list of ETags", printable(text)),
        format!("send the ETag of a response with its quotes, as in {name}: \"7\""),
    )
}

/// Returns the revisions that `If-Match` allows. If the header is absent, every revision is
/// allowed.
fn matching(headers: Headers<'_>) -> Result<Revisions, Failure> {
    let Some(text) = headers.if_match else { return Ok(Revisions::Except(Vec::new())) };
    parse_etags(text, false).ok_or_else(|| malformed("If-Match", text))
}

impl Revisions {
    fn contains(&self, revision: u64) -> bool {
        match self {
            Revisions::Only(listed) => listed.contains(&revision),
            Revisions::Except(listed) => !listed.contains(&revision),
        }
    }

    /// Returns the revisions that are in this set but not in `other`.
    fn without(self, other: Revisions) -> Revisions {
        let kept = |listed: Vec<u64>, keep: &dyn Fn(u64) -> bool| {
            Revisions::Only(listed.into_iter().filter(|revision| keep(*revision)).collect())
        };
        match (self, other) {
            (Revisions::Only(listed), other) => kept(listed, &|it| !other.contains(it)),
            (own, Revisions::Except(listed)) => kept(listed, &|it| own.contains(it)),
            (Revisions::Except(own), Revisions::Only(listed)) => {
                Revisions::Except([own, listed].concat())
            }
        }
    }

    /// Returns the set of revisions that satisfy the conditional headers. The write may proceed
    /// only if the key's current revision is in this set. Returns `None` if the request has no
    /// conditional header.
    pub(super) fn for_write(headers: Headers<'_>) -> Result<Option<Revisions>, Failure> {
        let allowed = matching(headers)?;
        let Some(text) = headers.if_none_match else {
            return Ok(headers.if_match.map(|_| allowed));
        };
        let excluded = parse_etags(text, true).ok_or_else(|| malformed("If-None-Match", text))?;
        Ok(Some(allowed.without(excluded)))
    }

    /// Builds a put or delete that applies only if the key's revision is in this set.
    pub(super) fn guard(
        self,
        key: Bytes,
        write: impl FnOnce(Bytes, Condition) -> Request,
    ) -> Result<Request, Failure> {
        let (Revisions::Only(listed) | Revisions::Except(listed)) = &self;
        let is_only = matches!(self, Revisions::Only(_));
        match (is_only, listed.as_slice()) {
            (false, []) => return Ok(write(key, Condition::Always)),
            (true, []) => return Ok(write(key, Condition::Revision(NEVER))),
            (true, [revision]) => return Ok(write(key, Condition::unchanged_since(*revision))),
            _ if listed.len() > TXN_OPERATIONS_MAX => {
                let hint = format!("list at most {TXN_OPERATIONS_MAX}");
                return Err(Failure::usage("the condition has too many ETags", hint));
            }
            _ => {}
        }

        // Any other set needs a transaction.
        let keys = KeyRange::Key(key.clone());
        let write = match write(key, Condition::Always) {
            Request::Put { key, value, lease, .. } => {
                Op::Put { key, value: Some(value), lease, previous: false }
            }
            _ => Op::Delete { keys: keys.clone(), previous: false },
        };
        let differs = |revision: &u64| Compare {
            keys: keys.clone(),
            relation: Relation::NotEqual,
            target: Target::Revision(*revision),
        };
        let compares = listed.iter().map(differs).collect();
        // If the condition fails, read the key so that the error can report its current revision.
        let read = Op::Get(RangeRead::new(keys).with_detail(Detail::Keys));
        // The comparisons hold if the revision is none of those listed. For `Only`, the write
        // therefore belongs in the `otherwise` branch.
        let (then, otherwise) = if is_only { (read, write) } else { (write, read) };
        Ok(Request::txn(Txn { compares, then: vec![then], otherwise: vec![otherwise] }))
    }
}

/// Converts the result of a transaction built by [`Revisions::guard`] into the response of a put or
/// delete.
pub(super) fn outcome(key: Bytes, txn: &Txn, result: &TxnResult) -> Result<CommandResult, Failure> {
    let first = result.results.as_ref().and_then(|results| results.first());
    match (txn.branch(result.succeeded), first) {
        (_, Some(OpResult::Get(found))) => {
            Err(condition_failed(&key, found.items.first().map(|item| item.revision)))
        }
        // The branch with the read ran, so the condition failed, but the read's result is missing.
        ([Op::Get(_)], _) => Err(Failure::new(
            Code::ConditionFailed,
            format!("the condition on \"{}\" did not hold; nothing was written", printable(&key)),
            "read the key again, and retry based on its current state",
        )),
        (_, Some(OpResult::Delete { count: 0, .. })) => Err(not_found(&key)),
        _ => Ok(CommandResult::Written { key, revision: result.revision }),
    }
}

/// Returns whether `If-None-Match` shows that the client already has `revision`. Fails if
/// `If-Match` does not allow that revision.
pub(super) fn is_cached(headers: Headers<'_>, key: &[u8], revision: u64) -> Result<bool, Failure> {
    if !matching(headers)?.contains(revision) {
        let key = printable(key);
        let message = format!("If-Match does not hold: \"{key}\" is at revision {revision}");
        let failure = Failure::new(Code::ConditionFailed, message, "read it without If-Match");
        return Err(failure.with_revision(Some(revision)));
    }
    // Ignore a malformed header. At worst, the value is sent to a client that already has it.
    let known = headers.if_none_match.and_then(|text| parse_etags(text, true));
    Ok(known.is_some_and(|known| known.contains(revision)))
}

/// Checks the conditional headers for a resource that has no ETag, which is any resource other than
/// a single key.
pub(super) fn check_untagged(headers: Headers<'_>, is_read: bool) -> Result<(), Failure> {
    // A read ignores `If-None-Match`, because there is no cached ETag that it could match.
    let if_none_match = if is_read { None } else { headers.if_none_match };
    let headers = Headers { if_none_match, ..headers };
    match Revisions::for_write(headers)? {
        None | Some(Revisions::Except(_)) => Ok(()),
        Some(Revisions::Only(_)) => Err(Failure::new(
            Code::ConditionFailed,
            "the condition does not hold: only single keys have an ETag; nothing was written",
            "leave out If-Match and If-None-Match, or compare keys in a transaction: POST /v1/txn",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers<'a>(if_match: &'a str, if_none_match: &'a str) -> Headers<'a> {
        let given = |text: &'a str| (text != "-").then_some(text.as_bytes());
        let if_match = given(if_match);
        let if_none_match = given(if_none_match);
        Headers { if_match, if_none_match, idempotency_key: None }
    }

    #[test]
    fn both_headers_give_the_revisions_at_which_a_write_is_made() {
        for (if_match, if_none_match, expected) in [
            ("*", "-", &[7, 8, 9][..]),
            (r#""7" , ,"8""#, "-", &[7, 8]),
            (r#"W/"7", "a,b", "0", "8""#, "-", &[8]),
            ("-", "*", &[ABSENT]),
            ("-", r#"W/"7", "8""#, &[ABSENT, 9]),
            ("-", r#""other""#, &[ABSENT, 7, 8, 9]),
            ("*", r#""7""#, &[8, 9]),
            (r#""7", "8""#, r#""7""#, &[8]),
            (r#""7""#, "*", &[]),
            ("*", "*", &[]),
        ] {
            let allowed = Revisions::for_write(headers(if_match, if_none_match)).unwrap().unwrap();
            let found = [ABSENT, 7, 8, 9].into_iter().filter(|it| allowed.contains(*it));
            assert_eq!(found.collect::<Vec<_>>(), expected, "{if_match} {if_none_match}");
        }
    }

    #[test]
    fn a_malformed_condition_never_lets_a_write_through() {
        for text in ["", ",", "7", "\"", "\"7", r#""7" "8""#, r#"*, "7""#, r#"w/"7""#] {
            for headers in [headers(text, "-"), headers("-", text)] {
                assert_eq!(Revisions::for_write(headers).unwrap_err().code, Code::Usage, "{text}");
            }
        }
    }
}
