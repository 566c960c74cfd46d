//! Parses a transaction that is written as JSON. `docs/use/coordination.md` lists the fields.

use super::json::{Object, required, usage_error};
use super::operands::{parse_key, parse_lease, parse_prefix, parse_value};
use crate::command::show::escape::printable;
use crate::wire::error::Failure;
use paxos_ssh_core::store::range::{Detail, KeyRange, LeaseId, RangeRead};
use paxos_ssh_core::store::txn::{Attach, Compare, Op, Relation, Target, Txn};

pub(super) fn parse(text: &[u8]) -> Result<Txn, Failure> {
    let mut object = Object::parse(text)?;
    let txn = txn(&mut object)?;
    object.end().map(|()| txn)
}

pub(super) fn parse_relation(word: &[u8]) -> Result<Relation, Failure> {
    match word {
        b"=" | b"==" => Ok(Relation::Equal),
        b"!=" => Ok(Relation::NotEqual),
        b"<" => Ok(Relation::Less),
        b">" => Ok(Relation::Greater),
        _ => Err(Failure::usage(
            format!("invalid comparison operator \"{}\"", printable(word)),
            "use =, !=, < or >",
        )),
    }
}

/// Parses a transaction, and recursively any transactions nested in it. The recursion is bounded,
/// because the JSON parser rejects input that is nested more than 128 levels deep.
fn txn(object: &mut Object) -> Result<Txn, Failure> {
    Ok(Txn {
        compares: each(object, "if", compare)?,
        then: each(object, "then", operation)?,
        otherwise: each(object, "else", operation)?,
    })
}

/// Parses each object in the array `name` with `read`. An error gets the prefix `name[index]`.
fn each<T>(
    object: &mut Object,
    name: &str,
    read: fn(&mut Object) -> Result<T, Failure>,
) -> Result<Vec<T>, Failure> {
    let parse_element = |(at, mut object): (usize, Object)| {
        let parsed = read(&mut object).and_then(|value| object.end().map(|()| value));
        parsed.map_err(|failure| Failure {
            message: format!("{name}[{at}]: {}", failure.message),
            ..failure
        })
    };
    object.objects(name)?.into_iter().enumerate().map(parse_element).collect()
}

fn keys(object: &mut Object) -> Result<KeyRange, Failure> {
    if let Some(prefix) = object.bytes("prefix")? {
        return Ok(KeyRange::Prefix(parse_prefix(&prefix)?));
    }
    let key = parse_key(&required("key", object.bytes("key")?)?)?;
    Ok(match object.bytes("before")? {
        Some(end) => KeyRange::Between(key, parse_key(&end)?),
        None => KeyRange::Key(key),
    })
}

fn compare(object: &mut Object) -> Result<Compare, Failure> {
    let keys = keys(object)?;
    // A missing key has create revision 0.
    if let Some(absent) = object.flag("absent")? {
        let relation = if absent { Relation::Equal } else { Relation::Greater };
        return Ok(Compare { keys, relation, target: Target::CreateRevision(0) });
    }
    let relation = parse_relation(object.text("is")?.as_deref().unwrap_or("=").as_bytes())?;
    let target = if let Some(revision) = object.number("revision")? {
        Target::Revision(revision)
    } else if let Some(revision) = object.number("create_revision")? {
        Target::CreateRevision(revision)
    } else if let Some(version) = object.number("version")? {
        Target::Version(version)
    } else if let Some(value) = object.bytes("value")? {
        Target::Value(parse_value(&value)?)
    } else if let Some(id) = object.text("lease")? {
        Target::Lease(if id == "0" { LeaseId(0) } else { parse_lease(id.as_bytes())? })
    } else {
        return Err(usage_error(
            "a comparison requires one of absent, revision, create_revision, version, value or \
             lease",
        ));
    };
    Ok(Compare { keys, relation, target })
}

fn operation(object: &mut Object) -> Result<Op, Failure> {
    match required("op", object.text("op")?)?.as_str() {
        "put" => put(object),
        "get" => get(object).map(Op::Get),
        "delete" => {
            let keys = keys(object)?;
            if keys.start().is_empty() && !object.is_on("all")? {
                return Err(Failure::usage("an empty prefix means every key", "add \"all\": true"));
            }
            Ok(Op::Delete { keys, previous: object.is_on("prev")? })
        }
        "txn" => txn(object).map(Op::Txn),
        other => {
            let message = format!("unknown operation \"{}\"", printable(other.as_bytes()));
            Err(Failure::usage(message, "use put, get, delete or txn"))
        }
    }
}

fn put(object: &mut Object) -> Result<Op, Failure> {
    let key = parse_key(&required("key", object.bytes("key")?)?)?;
    let value = parse_value(&required("value", object.bytes("value")?)?)?;
    let lease = match object.text("lease")? {
        Some(id) => Attach::Lease(parse_lease(id.as_bytes())?),
        None if object.is_on("keep_lease")? => Attach::Keep,
        None => object.number("ttl_seconds")?.map_or(Attach::None, Attach::Ttl),
    };
    if lease == Attach::Ttl(0) {
        return Err(Failure::usage(
            "\"ttl_seconds\" is zero",
            "omit it for a key that does not expire",
        ));
    }
    Ok(Op::Put { key, value: Some(value), lease, previous: object.is_on("prev")? })
}

fn get(object: &mut Object) -> Result<RangeRead, Failure> {
    let all = RangeRead::new(keys(object)?);
    let detail = Detail::of(object.is_on("keys_only")?);
    Ok(RangeRead {
        after: object.bytes("after")?.as_deref().map(parse_key).transpose()?,
        revision: object.number("revision")?,
        limit: object.number("limit")?,
        detail: if object.is_on("count")? { Detail::Count } else { detail },
        ..all
    })
}
