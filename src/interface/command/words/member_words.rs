//! Parses and formats the arguments of `paxos members`, and builds the error for a rejected
//! membership change.

use super::grammar::{Sorted, VerbSpec};
use super::request::number;
use super::usage::unexpected_argument;
use super::verb::Verb;
use crate::command::show::escape::printable;
use crate::wire::error::{Code, Failure};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::members::change::{ChangeError, MemberChange, RoleSet};

/// All flags of `paxos members`. Each of its subcommands accepts only some of them.
const FLAGS: [&str; 5] = ["--id", "--address", "--to", "--phase1", "--phase2"];

pub(crate) fn parse(spec: &VerbSpec, sorted: &Sorted) -> Result<Verb, Failure> {
    let operands: Vec<&[u8]> = sorted.operands.iter().map(Vec::as_slice).collect();
    let name = |word: &[u8]| String::from_utf8_lossy(word).into_owned();
    let (allowed_flags, change): (&[&str], _) = match operands[..] {
        [] | [b"accept-log", _] => (&[], None),
        [b"add", node] => {
            let id = NodeId(number(required(sorted, "--id", "N")?, "--id", 1, u64::MAX)?);
            let address = name(required(sorted, "--address", "HOST:PORT")?);
            (&["--id", "--address"], Some(MemberChange::Add { name: name(node), id, address }))
        }
        [b"promote", node] => {
            let to = roles(sorted, &[("all", RoleSet::ALL)])?;
            (&["--to"], Some(MemberChange::Promote { name: name(node), to }))
        }
        [b"demote", node] => {
            let to = roles(sorted, &[("client", RoleSet::default())])?;
            (&["--to"], Some(MemberChange::Demote { name: name(node), to }))
        }
        [b"remove", node] => (&[], Some(MemberChange::Remove { name: name(node) })),
        [b"replace", node] => (&[], Some(MemberChange::Replace { name: name(node) })),
        [b"address", node, address] => {
            (&[], Some(MemberChange::Address { name: name(node), address: name(address) }))
        }
        [b"quorums"] => {
            let phase1 = size(sorted, "--phase1")?;
            let phase2 = size(sorted, "--phase2")?;
            (&["--phase1", "--phase2"], Some(MemberChange::Quorums { phase1, phase2 }))
        }
        [word, ..] => return Err(unexpected_argument(spec, word)),
    };

    let stray = FLAGS.iter().find(|flag| sorted.has(flag) && !allowed_flags.contains(flag));
    if let Some(flag) = stray {
        let message = format!("{flag} cannot be used with this subcommand");
        let hint = paxos_hint!("\"{}\" shows the flags of each subcommand", "help members");
        return Err(Failure::usage(message, hint));
    }
    if let [b"accept-log", node] = operands[..] {
        return Ok(Verb::AcceptLog(name(node)));
    }
    let Some(change) = change else { return Ok(Verb::Members) };
    change.check().map_err(|error| refusal(&error))?;
    Ok(Verb::ChangeMembers(change))
}

fn required<'s>(sorted: &'s Sorted, flag: &str, value: &str) -> Result<&'s [u8], Failure> {
    sorted
        .value(flag)
        .ok_or_else(|| Failure::usage(format!("{flag} is missing"), format!("add {flag} {value}")))
}

fn size(sorted: &Sorted, flag: &str) -> Result<u16, Failure> {
    let size = number(required(sorted, flag, "N")?, flag, 1, u64::from(u16::MAX))?;
    Ok(u16::try_from(size).unwrap_or(u16::MAX))
}

/// Parses the comma-separated roles in `--to`. `more` lists extra names, such as `all` or `client`.
fn roles(sorted: &Sorted, more: &[(&str, RoleSet)]) -> Result<RoleSet, Failure> {
    let none = RoleSet::default();
    let plain = [
        ("learner", RoleSet { learner: true, ..none }),
        ("acceptor", RoleSet { acceptor: true, ..none }),
        ("proposer", RoleSet { proposer: true, ..none }),
    ];
    let known = || plain.iter().chain(more);
    let names: Vec<&str> = known().map(|(name, _)| *name).collect();
    let mut roles = none;
    for word in required(sorted, "--to", &names.join("|"))?.split(|byte| *byte == b',') {
        let role = known().find(|(name, _)| name.as_bytes() == word);
        let (_, role) = role.ok_or_else(|| {
            let message = format!("invalid role \"{}\" for this command", printable(word));
            Failure::usage(message, format!("use {}, or a comma-separated list", names.join(", ")))
        })?;
        roles = roles.with(*role);
    }
    Ok(roles)
}

/// Returns the arguments of `paxos members` that request this change.
pub(super) fn to_args(change: &MemberChange) -> Vec<String> {
    let words = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect();
    match change {
        MemberChange::Add { name, id, address } => {
            words(&["add", name, "--id", &id.0.to_string(), "--address", address])
        }
        MemberChange::Promote { name, to } => words(&["promote", name, "--to", &to.to_string()]),
        MemberChange::Demote { name, to } => words(&["demote", name, "--to", &to.to_string()]),
        MemberChange::Remove { name } => words(&["remove", name]),
        MemberChange::Replace { name } => words(&["replace", name]),
        MemberChange::Address { name, address } => words(&["address", name, address]),
        MemberChange::Quorums { phase1, phase2 } => {
            let phase1 = phase1.to_string();
            let phase2 = phase2.to_string();
            words(&["quorums", "--phase1", &phase1, "--phase2", &phase2])
        }
    }
}

/// Converts a rejected membership change to the error that the client receives.
pub fn refusal(error: &ChangeError) -> Failure {
    let code = match error {
        ChangeError::BadName(_) | ChangeError::BadAddress(_) => Code::Usage,
        ChangeError::Unknown(..) => Code::NotFound,
        _ => Code::ConditionFailed,
    };
    let (message, hint) = error.describe();
    Failure::new(code, message, hint)
}
