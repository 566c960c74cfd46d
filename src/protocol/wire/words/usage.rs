//! The errors for arguments that fit none of a subcommand's usage lines.

use super::grammar::{VerbSpec, forms};
use super::other_tools;
use crate::wire::error::Failure;
use crate::wire::show::escape::printable;

/// Returns the hint that lists the subcommand's usage lines.
pub(super) fn usage(spec: &VerbSpec) -> String {
    listed(&forms(spec))
}

fn listed(forms: &[String]) -> String {
    match forms {
        [form] => format!("usage: {form}"),
        _ => format!("usage:\n  {}", forms.join("\n  ")),
    }
}

/// Returns the error for an argument that the subcommand does not accept in this position. If
/// `word` begins some of the usage lines, the fault is in the arguments after it.
pub(super) fn unexpected_argument(spec: &VerbSpec, word: &[u8]) -> Failure {
    let (verb, word) = (spec.name, printable(word));
    // An upper-case word in a usage line is a placeholder, and must not match literally.
    let begins = |form: &&str| {
        form.split(' ').next() == Some(&*word)
            && !word.contains(char::is_uppercase)
            && !word.is_empty()
    };
    let own = spec.forms.iter().zip(forms(spec)).filter(|(form, _)| begins(form));
    let own = Vec::from_iter(own.map(|(_, line)| line));
    if !own.is_empty() {
        let message = format!("wrong number of arguments for `{verb} {word}`");
        return Failure::usage(message, listed(&own));
    }
    let hint = other_tools::subcommand(verb, &word).unwrap_or_else(|| usage(spec));
    Failure::usage(format!("unexpected argument \"{word}\" for `{verb}`"), hint)
}

pub(super) fn check_operands(spec: &VerbSpec, operands: &[Vec<u8>]) -> Result<(), Failure> {
    let (fewest, most) = spec.operands;
    if (fewest..=most).contains(&operands.len()) {
        return Ok(());
    }
    // A character that only looks like a space or a quote can change the number of operands.
    let lookalike = other_tools::lookalike_hint(operands.iter().map(Vec::as_slice));
    if operands.len() < fewest {
        return Err(Failure::usage(
            format!(
                "missing {} for `{}`",
                if fewest == 1 { "argument" } else { "arguments" },
                spec.name
            ),
            lookalike.unwrap_or_else(|| usage(spec)),
        ));
    }
    if let (["< FILE"], [file]) = (spec.forms, operands) {
        return Err(not_a_file(spec, file));
    }
    let failure = too_many(spec, &operands[most..]);
    let is_operator = |word: &Vec<u8>| matches!(&word[..], b"|" | b">" | b">>" | b"<" | b"&&");
    let no_shell = "a node has no shell, so put pipes and redirections outside the quotes of ssh";
    let lookalike = lookalike
        .or_else(|| operands.iter().any(is_operator).then(|| no_shell.to_owned()))
        .or_else(|| other_tools::subcommand(spec.name, &printable(&operands[0])));
    Err(Failure { hint: lookalike.unwrap_or_else(|| failure.hint.clone()), ..failure })
}

/// Returns the error for the `extra` operands, of which there is at least one.
pub(super) fn too_many(spec: &VerbSpec, extra: &[Vec<u8>]) -> Failure {
    let message = match extra {
        [extra] => format!("unexpected argument \"{}\" for `{}`", printable(extra), spec.name),
        extra => format!(
            "{} unexpected arguments for `{}`, starting with \"{}\"",
            extra.len(),
            spec.name,
            printable(&extra[0])
        ),
    };
    Failure::usage(message, format!("{}\n{}", usage(spec), quotes_hint(spec)))
}

/// Returns a hint for a user whose quoted argument was split into several words. The local shell
/// removes the quotes, ssh joins the arguments with spaces, and the node splits the line at the
/// spaces. An argument that contains spaces must therefore be quoted twice.
fn quotes_hint(spec: &VerbSpec) -> String {
    let plain = "quote an argument that has spaces, and quote it twice for ssh";
    match spec.name {
        "put" => format!("{plain}, as in \"'two words'\", or pipe the value into: put KEY -"),
        "get" => paxos_hint!("to read several keys, use {}; {plain}", "list PREFIX"),
        "delete" | "watch" => format!("give one key, or use --prefix; {plain}"),
        _ => format!("{plain}, as in \"'two words'\""),
    }
}

/// Returns the error for a file name in place of standard input. The subcommand never opens a file,
/// because over ssh that would be the node's file.
pub(super) fn not_a_file(spec: &VerbSpec, name: &[u8]) -> Failure {
    let (verb, name) = (spec.name, printable(&super::join([name])));
    let message = format!("`{verb}` reads standard input, and does not open files");
    Failure::usage(message, paxos_hint!("redirect the file: {}", "{verb} < {name}"))
}
