//! Checks the commands in the documentation against the parsers of `paxos` and `paxos-ctl`.

use super::readme::spans;
use clap::error::ErrorKind;
use paxos_ssh::internal::wire::check_words;

/// The shell operators that end a command's arguments.
const BETWEEN: [&str; 8] = ["|", "&", "&&", ";", ">", "2>", "<", "||"];

/// External tools. In their arguments, `paxos` is a command only after `--`. Elsewhere it is the
/// name of a resource.
const FOREIGN: [&str; 4] = ["docker", "helm", "kind", "kubectl"];

/// Flags of the local program `paxos`, which come before the verb and take a value.
const LOCAL: [&str; 4] = ["-F", "--to", "--socket", "--cluster"];

/// Returns the lines of `sh` blocks, and the lines of `console` blocks that start with `$`.
pub fn typed(page: &str) -> Vec<&str> {
    let (mut block, mut lines) = ("", Vec::new());
    for line in page.lines() {
        match line.strip_prefix("```") {
            Some(kind) => block = kind,
            None if block == "sh" => lines.push(line),
            None if block == "console" => lines.extend(line.strip_prefix("$ ")),
            None => {}
        }
    }
    lines
}

/// Returns the commands in a page's inline code spans.
pub fn named(page: &str) -> Vec<&str> {
    spans(page).filter(|code| code.contains(' ') && !code.contains('…')).collect()
}

/// Returns the parse error for a line, or `None` if it is valid or runs another program. If `whole`
/// is false, missing arguments are allowed.
pub fn refusal(line: &str, whole: bool) -> Option<String> {
    let words = match shell_words::split(line) {
        Ok(words) => words,
        Err(error) => return Some(error.to_string()),
    };
    words.split(|word| BETWEEN.contains(&word.as_str())).find_map(|words| {
        let is_foreign = words.first().is_some_and(|word| FOREIGN.contains(&word.as_str()));
        let words = match is_foreign {
            true => words.split(|word| word == "--").nth(1)?,
            false => words,
        };
        let place = |name: &str| words.iter().position(|word| word == name);
        if let Some(place) = place("paxos-ctl") {
            return controller(&words[place + 1..], whole);
        }
        node(&words[place("paxos")? + 1..], whole)
    })
}

fn controller(words: &[String], whole: bool) -> Option<String> {
    // `cargo run --bin paxos-ctl -- …`
    let words = words.strip_prefix(&["--".to_owned()]).unwrap_or(words);
    let line = std::iter::once("paxos-ctl").chain(words.iter().map(String::as_str));
    let error = paxos_ssh::cli::ctl::grammar().try_get_matches_from(line).err()?;
    let is_short = matches!(
        error.kind(),
        ErrorKind::MissingRequiredArgument
            | ErrorKind::MissingSubcommand
            | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
    );
    (error.use_stderr() && (whole || !is_short)).then(|| error.to_string())
}

fn node(words: &[String], whole: bool) -> Option<String> {
    let mut words = words;
    while words.first().is_some_and(|flag| LOCAL.contains(&flag.as_str())) {
        words = words.get(2..).unwrap_or_default();
    }
    if words.first().is_none_or(|word| word == "node") {
        return None;
    }
    if words[0] == "sidecar" {
        let read = paxos_ssh::cli::sidecar::grammar().try_get_matches_from(words);
        return read.err().filter(clap::Error::use_stderr).map(|error| error.to_string());
    }
    // Replace shell variables and uppercase placeholders with a number.
    let is_open = |word: &str| word.starts_with('$') || matches!(word, "R" | "ID");
    let words = words.iter().take_while(|word| !word.starts_with("<<"));
    let words: Vec<Vec<u8>> =
        words.map(|word| if is_open(word) { "1" } else { word }.into()).collect();
    let failure = check_words(&words).err()?;
    let names_only_a_form = words.len() == 2 && failure.message.starts_with("wrong number ");
    let is_incomplete = names_only_a_form || failure.message.starts_with("missing ");
    (whole || !is_incomplete).then_some(failure.message)
}

/// The commands that a source file gives to `ctl_hint!` and `paxos_hint!`.
pub fn hinted(source: &str) -> Vec<String> {
    let (source, mut lines) = (source.replace("\\\"", ""), Vec::new());
    for (call, program) in [("ctl_hint!(", "paxos-ctl"), ("paxos_hint!(", "paxos")] {
        for arguments in source.split(call).skip(1) {
            // Splitting at quotes alternates between code and literals. The first literal is the
            // message.
            let mut pieces = arguments.split('"').skip(2).map(str::trim).peekable();
            while let (Some(","), Some(words)) = (pieces.next(), pieces.next()) {
                let has_operand = pieces.peek().is_some_and(|code| code.starts_with('+'));
                let words = words.split(' ').chain(has_operand.then_some("1")).map(example);
                lines.push(words.fold(program.to_owned(), |line, word| line + " " + word));
            }
        }
    }
    lines
}

/// Replaces a placeholder in a hint with an example value.
fn example(word: &str) -> &str {
    match word {
        "{verb}" | "{form}" => "--help #",
        "{role}" | "ROLE" => "host",
        "{kept_roles}" => "learner",
        "ENDPOINT" => "http://etcd:2379",
        "REVISION" | "DURATION" => "1",
        _ if word.starts_with('{') => "1",
        _ => word.split('{').next().unwrap_or(word),
    }
}
