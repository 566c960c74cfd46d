//! Checks that the arguments fit one of a subcommand's usage lines, and builds the usage errors.
//!
//! Most of the checks catch an unset shell variable, which leaves an empty or a missing argument.
//! The subcommands `lock`, `elect`, `watch` and `register` can run a *program*. It must follow
//! `--`, as in `lock NAME -- ./job`. The operands before the program are the subcommand's *own*.

use super::coordination::empty_command;
use super::grammar::{self, Sorted, VerbSpec, forms};
use super::other_tools;
use crate::command::show::escape::printable;
use crate::wire::error::Failure;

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
    let verb = spec.name;
    let word = printable(word);
    // An upper-case word in a usage line is a placeholder, and must not match literally.
    let begins_with_word = |form: &&str| {
        form.split(' ').next() == Some(&*word)
            && !word.contains(char::is_uppercase)
            && !word.is_empty()
    };
    let matching = spec.forms.iter().zip(forms(spec)).filter(|(form, _)| begins_with_word(form));
    let matching = Vec::from_iter(matching.map(|(_, line)| line));
    if !matching.is_empty() {
        let message = format!("wrong number of arguments for `{verb} {word}`");
        return Failure::usage(message, listed(&matching));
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
    let specific_hint = lookalike
        .or_else(|| operands.iter().any(is_operator).then(|| no_shell.to_owned()))
        .or_else(|| other_tools::subcommand(spec.name, &printable(&operands[0])));
    Err(Failure { hint: specific_hint.unwrap_or_else(|| failure.hint.clone()), ..failure })
}

pub(super) fn missing_value(flag: &str, placeholder: &str) -> Failure {
    Failure::usage(format!("missing value for {flag}"), format!("usage: {flag} {placeholder}"))
}

/// Refuses an empty *selector*: a flag value or a prefix that selects something, as opposed to the
/// user's data. It probably comes from an unset shell variable. A subcommand that has `--all`
/// checks its prefix itself.
///
/// `is_from_client` means that `--` precedes all operands, which is how client programs format a
/// request. They may pass an empty prefix to `usage` and `top`, and an empty user to `history`.
pub(super) fn check_selectors(sorted: &Sorted, is_from_client: bool) -> Result<(), Failure> {
    let verb = sorted.verb.map_or("", |spec| spec.name);
    for (flag, value) in &sorted.flags {
        let Some(placeholder) = flag.value else { continue };
        let is_library_call = is_from_client && (verb, flag.long) == ("history", "--user");
        let may_be_empty = flag.takes_data() || placeholder == "PREFIX" || is_library_call;
        if value.is_empty() && !may_be_empty {
            return Err(missing_value(flag.long, placeholder));
        }
    }
    let needs_prefix = match verb {
        "usage" | "top" => !is_from_client,
        _ => sorted.has("--from-etcd") || sorted.has("--to-etcd"),
    };
    if needs_prefix && sorted.operands.first().is_some_and(Vec::is_empty) {
        return Err(Failure::usage(EMPTY_PREFIX, "to select every key, leave the prefix out"));
    }
    Ok(())
}

/// The message for an empty prefix that `--all` does not confirm.
pub(super) const EMPTY_PREFIX: &str = "an empty prefix means every key";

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
    let verb = spec.name;
    let name = super::join_for_hint([name]);
    let message = format!("`{verb}` reads standard input, and does not open files");
    Failure::usage(message, paxos_hint!("redirect the file: {}", "{verb} < {name}"))
}

/// The process that parses a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reader {
    LocalCommand,
    /// A node or a sidecar, which never runs a program. It accepts `lock -- NAME`, because clients
    /// put `--` before all operands.
    Server,
}

/// The flags that cannot be used with a program. If one of them is given, `--` cannot introduce a
/// program, so the local command also accepts `--` before the operands. The Python client depends
/// on that when it logs in to a host's sshd.
const WITHOUT_PROGRAM: [&str; 6] =
    ["--lease", "--show", "--observe", "--progress", "--from-revision", "--prev"];

/// Returns the number of operands that precede the program, or `None` if the subcommand runs none.
pub(super) fn own_operands(spec: &VerbSpec) -> Option<usize> {
    match spec.name {
        "lock" | "watch" => Some(1),
        "elect" | "register" => Some(2),
        _ => None,
    }
}

/// Returns the error for an extra operand, `args[at]`, that would be the program if `--` preceded
/// it.
///
/// If `--` were optional, `lock NAME ./job --quiet` would take a flag away from the job, and
/// `lock $UNSET nice ./job` would run the job under the lock `nice`.
pub(super) fn missing_dashes(spec: &VerbSpec, args: &[Vec<u8>], at: usize) -> Failure {
    let (own, program) = args.split_at(at);
    let failure = too_many(spec, &program[..1]);
    // In `lock my name -- ./job`, the program does follow `--`.
    if program.iter().any(|word| word == b"--") {
        return failure;
    }

    // Suggest the same arguments with `--` inserted. The hint adds the verb back at the front.
    let mut words = Vec::from_iter(own.iter().map(Vec::as_slice));
    if let Some(verb_at) = words.iter().position(|word| grammar::verb(word).is_some()) {
        words.remove(verb_at);
    }
    words.push(b"--");
    words.extend(program.iter().map(Vec::as_slice));
    let verb = spec.name;
    let line = super::join_for_hint(words);
    let hint = paxos_hint!(
        "quote an argument that has spaces, or put a program and its flags after --: {}",
        "{verb} {line}"
    );
    Failure { hint, ..failure }
}

/// Checks a command in which `before` operands precede the first `--`. The word after `--` is the
/// program, so `lock $UNSET -- ./job` does not take the lock `./job`.
///
/// An operand that starts with a dash needs a `--` of its own, as in `lock -- -name -- COMMAND`.
pub(super) fn check_dashes(
    reader: Reader,
    args: &[Vec<u8>],
    sorted: &Sorted,
    before: usize,
) -> Result<(), Failure> {
    let Some(spec) = sorted.verb else { return Ok(()) };
    let Some(own_count) = own_operands(spec) else { return Ok(()) };
    let operands = &sorted.operands;
    let Some(word) = operands.get(before) else { return Err(empty_command()) };
    if before == own_count {
        return Ok(());
    }

    // `--` is not in the program's position. That is an error, unless `word` cannot be a program.
    let is_from_client = reader == Reader::Server && before == 0;
    let runs_nothing = operands.len() <= own_count
        && (is_from_client || WITHOUT_PROGRAM.iter().any(|flag| sorted.has(flag)));
    let is_empty_prefix = word.is_empty() && sorted.has("--prefix");
    let may_be_program = !(word.starts_with(b"-") || is_empty_prefix || runs_nothing);
    if may_be_program {
        let word = printable(word);
        return Err(Failure::usage(
            format!("missing argument before -- for `{}`; is a shell variable unset?", spec.name),
            format!("{}\nif \"{word}\" is not a program, put it before the --", usage(spec)),
        ));
    }

    // If a program follows the subcommand's own operands, a second `--` must precede it.
    match operands.get(own_count) {
        Some(word) if word != b"--" => {
            Err(missing_dashes(spec, args, args.len() - (operands.len() - own_count)))
        }
        _ => Ok(()),
    }
}

/// Generates commands from the grammar, and replaces each argument in turn with what an empty shell
/// variable leaves: an empty word if the variable is quoted, and nothing otherwise.
#[cfg(test)]
mod tests {
    use crate::command::words::grammar::{COMMON_FLAGS, FlagSpec, VERBS, VerbSpec};
    use crate::command::words::line::{ParsedCommand, parse_args};
    use crate::command::words::recipe::Recipe;
    use crate::command::words::split;
    use crate::command::words::verb::Verb;
    use crate::wire::error::{Code, Failure};
    use paxos_ssh_core::store::range::KeyRange;
    use std::collections::BTreeSet;

    fn parse(line: &str) -> Result<ParsedCommand, Failure> {
        parse_args(&split(line.as_bytes()).unwrap())
    }

    #[derive(Clone, Copy)]
    struct Word {
        /// A literal word, or the placeholder of an argument in the usage line.
        name: &'static str,
        is_argument: bool,
    }

    impl Word {
        /// Returns whether the argument is the user's data, as opposed to a selector or a setting.
        fn is_data(self) -> bool {
            matches!(self.name, "VALUE" | "TEXT")
        }

        /// Returns valid text for this word.
        fn sample(self) -> &'static str {
            match self.name.trim_matches(['[', ']']) {
                literal if !self.is_argument => literal,
                "N" | "R" | "ID" | "REVISION" | "SLOT" => "7",
                "DURATION" => "30s",
                "HOST:PORT" | "ENDPOINT" => "host:1",
                "ROLE" => "learner",
                "END" => "z",
                "JSON" => r#"'{"then":[{"op":"get","key":"k"}]}'"#,
                "COMMAND..." => "./job",
                "COMMAND" => "get",
                "TAB" => "keys",
                "FORMAT" => "json",
                other => other.split_once('|').map_or("word", |(first, _)| first),
            }
        }
    }

    /// Returns the valid commands that consist of a usage line of `spec`, with or without its
    /// optional argument, and up to two flags before or after the operands.
    fn commands(spec: &VerbSpec) -> Vec<Vec<Word>> {
        let flag = |flag: &FlagSpec| {
            let value = flag.value.map(|name| Word { name, is_argument: true });
            Vec::from_iter([Word { name: flag.long, is_argument: false }].into_iter().chain(value))
        };
        let flags =
            spec.flags.iter().chain(COMMON_FLAGS).filter(|it| it.long != "--help").map(flag);
        let flags = Vec::from_iter(flags.chain([Vec::new()]));
        let mut forms = Vec::new();
        for form in spec.forms.iter().copied().filter_map(|form| form.split(['<', '>']).next()) {
            let word =
                |name: &'static str| Word { name, is_argument: name.contains(char::is_uppercase) };
            let words = form.split_whitespace().map(word);
            forms.push(Vec::from_iter(words.clone()));
            if form.contains('[') {
                forms.push(words.filter(|word| !word.name.starts_with('[')).collect());
            }
        }
        let mut lines = Vec::new();
        for form in forms {
            let end = form.iter().position(|word| word.name == "--").unwrap_or(form.len());
            for (first, second) in flags.iter().flat_map(|it| flags.iter().map(move |to| (it, to)))
            {
                lines.extend([0, end].map(|at| [&form[..at], first, second, &form[at..]].concat()));
            }
        }
        lines.retain(|line| parse(&typed(spec, line, None)).is_ok());
        lines
    }

    /// Returns the command's text. `slip` gives the index of a word, and its replacement.
    fn typed(spec: &VerbSpec, line: &[Word], slip: Option<(usize, &'static str)>) -> String {
        let mut words = Vec::from_iter(line.iter().map(|word| word.sample()));
        if let Some((at, text)) = slip {
            words[at] = text;
        }
        format!("{} {}", spec.name, words.join(" "))
    }

    /// Returns the literal words of a command, and the number of its arguments.
    fn shape(line: &[Word]) -> (BTreeSet<&'static str>, usize) {
        let literals = line.iter().filter(|word| !word.is_argument).map(|word| word.name);
        (literals.collect(), line.iter().filter(|word| word.is_argument).count())
    }

    /// Returns whether the command is a read that may have an empty prefix, and has one.
    fn prints_every_key(verb: &Verb) -> bool {
        let starts_empty = |keys: &KeyRange| match keys {
            KeyRange::Prefix(start) | KeyRange::Between(start, _) => start.is_empty(),
            _ => false,
        };
        match verb {
            Verb::Data(command) => verb.name() == "list" && command.sorted.operands == [b""],
            Verb::Recipe(Recipe::Export { prefix, .. }, _) => prefix.is_empty(),
            Verb::Recipe(Recipe::History(plan), _) => starts_empty(&plan.query.keys),
            Verb::Recipe(Recipe::Watch(plan), _) => starts_empty(&plan.keys),
            _ => false,
        }
    }

    #[test]
    fn only_data_and_the_prefix_of_a_read_may_come_from_an_empty_variable() {
        let mut accepted = Vec::new();
        let mut refused = 0;
        for spec in VERBS {
            let lines = commands(spec);
            let shapes = BTreeSet::from_iter(lines.iter().map(|line| shape(line)));
            for line in &lines {
                for (at, word) in line.iter().enumerate().filter(|(_, word)| word.is_argument) {
                    // Without the argument, another valid command may remain, such as `list` of
                    // `list $PREFIX`. That is detectable only if a flag takes the next flag.
                    let rest = [&line[..at], &line[at + 1..]].concat();
                    let is_flag = |word: &Word| word.name.starts_with('-');
                    let takes_flag = line[..at].last().is_some_and(is_flag)
                        && spec
                            .flags
                            .iter()
                            .any(|it| it.long == line[at - 1].name && it.value.is_some())
                        && line.get(at + 1).is_some_and(is_flag);
                    let is_another_command = shapes.contains(&shape(&rest)) && !takes_flag;
                    // An unset value would shift the program into its place.
                    let precedes_program = line.get(at + 1).is_some_and(|next| next.name == "--");
                    let may_be_unset = is_another_command || (word.is_data() && !precedes_program);
                    for (slip, is_allowed) in [("''", word.is_data()), ("", may_be_unset)] {
                        let text = typed(spec, line, Some((at, slip)));
                        match parse(&text) {
                            Ok(command) if is_allowed || prints_every_key(&command.verb) => {}
                            Ok(_) => accepted.push(format!("{text} ({})", word.name)),
                            Err(failure) => {
                                assert_eq!(failure.code, Code::Usage, "{text}: {failure:?}");
                                refused += 1;
                            }
                        }
                    }
                }
            }
        }
        assert!(accepted.is_empty(), "{accepted:#?}");
        assert!(refused > 5000, "{refused}");
    }

    #[test]
    fn every_key_is_selected_by_omitting_the_prefix_or_with_all() {
        for line in [
            "delete --prefix '' --all",
            "undo 7",
            "undo 7 --prefix '' --all",
            "undo --all --to 7",
            "watch --prefix '' --all -- ./job",
            "usage",
            "list ''",
            "export ''",
            "history --prefix ''",
            "watch --prefix ''",
        ] {
            assert!(parse(line).is_ok(), "{line}");
        }
        assert!(parse("watch --prefix p --all -- ./job").is_err());
    }
}
