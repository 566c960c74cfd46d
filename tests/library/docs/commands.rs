//! Checks the commands in the documentation and in the hints of error messages against the parsers
//! of `paxos` and `paxos-ctl`.

use super::markdown::code_spans;
use super::{CLI_PAGE, all_pages, root};
use clap::error::ErrorKind;
use paxos_ssh_interface::internal::wire::check_words;
use std::path::Path;

/// The shell operators that end a command's arguments.
const SHELL_OPERATORS: [&str; 8] = ["|", "&", "&&", ";", ">", "2>", "<", "||"];

/// External tools. In their arguments, `paxos` is a command only after `--`. Elsewhere it is the
/// name of a resource.
const EXTERNAL_TOOLS: [&str; 4] = ["docker", "helm", "kind", "kubectl"];

/// The flags of `paxos` that select a node. They come before the subcommand, and take a value.
const CONNECTION_FLAGS: [&str; 4] = ["-F", "--to", "--socket", "--cluster"];

/// Whether a command must have all its arguments. Prose often mentions a command without them.
#[derive(Clone, Copy, PartialEq)]
enum Arguments {
    Complete,
    MayBeMissing,
}

/// Returns the lines of `sh` blocks, and the lines of `console` blocks that start with `$`.
fn commands_in_blocks(page: &str) -> Vec<&str> {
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
fn inline_commands(page: &str) -> Vec<&str> {
    code_spans(page).filter(|code| code.contains(' ') && !code.contains('…')).collect()
}

/// Returns the parse error for a shell command line, or `None` if the line is valid or runs another
/// program.
fn parse_error(line: &str, arguments: Arguments) -> Option<String> {
    let args = match shell_words::split(line) {
        Ok(args) => args,
        Err(error) => return Some(error.to_string()),
    };
    args.split(|arg| SHELL_OPERATORS.contains(&arg.as_str())).find_map(|args| {
        let is_external = args.first().is_some_and(|arg| EXTERNAL_TOOLS.contains(&arg.as_str()));
        let args = match is_external {
            true => args.split(|arg| arg == "--").nth(1)?,
            false => args,
        };
        let position_of = |name: &str| args.iter().position(|arg| arg == name);
        if let Some(index) = position_of("paxos-ctl") {
            return paxos_ctl_error(&args[index + 1..], arguments);
        }
        paxos_error(&args[position_of("paxos")? + 1..], arguments)
    })
}

/// Returns the parse error for the arguments of `paxos-ctl`.
fn paxos_ctl_error(args: &[String], arguments: Arguments) -> Option<String> {
    // Skip the `--` in `cargo run --bin paxos-ctl -- …`.
    let args = args.strip_prefix(&["--".to_owned()]).unwrap_or(args);
    let line = std::iter::once("paxos-ctl").chain(args.iter().map(String::as_str));
    let error = paxos_ssh_cli::ctl::grammar().try_get_matches_from(line).err()?;
    let is_incomplete = matches!(
        error.kind(),
        ErrorKind::MissingRequiredArgument
            | ErrorKind::MissingSubcommand
            | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
    );
    (error.use_stderr() && (arguments == Arguments::Complete || !is_incomplete))
        .then(|| error.to_string())
}

/// Returns the parse error for the arguments of `paxos`. Does not check `paxos node`.
fn paxos_error(args: &[String], arguments: Arguments) -> Option<String> {
    let mut args = args;
    while args.first().is_some_and(|flag| CONNECTION_FLAGS.contains(&flag.as_str())) {
        args = args.get(2..).unwrap_or_default();
    }
    if args.first().is_none_or(|arg| arg == "node") {
        return None;
    }
    if args[0] == "sidecar" {
        let parsed = paxos_ssh_cli::sidecar::grammar().try_get_matches_from(args);
        return parsed.err().filter(clap::Error::use_stderr).map(|error| error.to_string());
    }
    // Replace shell variables and uppercase placeholders with a number.
    let is_placeholder = |arg: &str| arg.starts_with('$') || matches!(arg, "R" | "ID");
    let args = args.iter().take_while(|arg| !arg.starts_with("<<"));
    let args: Vec<Vec<u8>> =
        args.map(|arg| if is_placeholder(arg) { "1" } else { arg }.into()).collect();
    let failure = check_words(&args).err()?;
    let is_bare_subcommand = args.len() == 2 && failure.message.starts_with("wrong number ");
    let is_incomplete = is_bare_subcommand || failure.message.starts_with("missing ");
    (arguments == Arguments::Complete || !is_incomplete).then_some(failure.message)
}

/// Returns the commands that the hints in a source file suggest. A call of `ctl_hint!` or
/// `paxos_hint!` has a message, followed by one string literal for each command. `+ value` after a
/// literal appends an operand.
fn commands_in_hints(source: &str) -> Vec<String> {
    let (source, mut lines) = (source.replace("\\\"", ""), Vec::new());
    for (call, program) in [("ctl_hint!(", "paxos-ctl"), ("paxos_hint!(", "paxos")] {
        for arguments in source.split(call).skip(1) {
            // Splitting at quotes alternates between code and literals. The first literal is the
            // message.
            let mut parts = arguments.split('"').skip(2).map(str::trim).peekable();
            while let (Some(","), Some(args)) = (parts.next(), parts.next()) {
                let has_operand = parts.peek().is_some_and(|code| code.starts_with('+'));
                let args = args.split(' ').chain(has_operand.then_some("1")).map(example_value);
                lines.push(args.fold(program.to_owned(), |line, arg| line + " " + arg));
            }
        }
    }
    lines
}

/// Replaces a placeholder in a hint with an example value.
fn example_value(arg: &str) -> &str {
    match arg {
        // The command is not known here. `#` turns the rest of the line into a comment.
        "{verb}" | "{form}" => "--help #",
        "{role}" | "ROLE" => "host",
        "{kept_roles}" => "learner",
        "ENDPOINT" => "http://etcd:2379",
        "REVISION" | "DURATION" => "1",
        _ if arg.starts_with("{name}=") => "app=app",
        _ if arg.starts_with('{') => "1",
        _ => arg.split('{').next().unwrap_or(arg),
    }
}

#[test]
fn commands_in_pages_exist() {
    let mut errors = Vec::new();
    let mut checked = 0;
    // Skip the command reference, which has placeholders instead of values.
    let reference = root().join(CLI_PAGE);
    for (page, text) in all_pages().iter().filter(|(page, _)| *page != reference) {
        let in_blocks =
            commands_in_blocks(text).into_iter().map(|line| (line, Arguments::Complete));
        let inline = inline_commands(text).into_iter().map(|line| (line, Arguments::MayBeMissing));
        for (line, arguments) in in_blocks.chain(inline) {
            checked += 1;
            let error = parse_error(line, arguments);
            errors.extend(error.map(|error| format!("{}: {line}: {error}", page.display())));
        }
    }
    assert!(checked > 100, "the commands were not found");
    assert!(errors.is_empty(), "commands that do not exist:\n{}", errors.join("\n"));
}

#[test]
fn commands_in_hints_exist() {
    fn commands_under(path: &Path) -> Vec<String> {
        match std::fs::read_dir(path) {
            Ok(entries) => {
                entries.flat_map(|entry| commands_under(&entry.unwrap().path())).collect()
            }
            Err(_) => commands_in_hints(&String::from_utf8_lossy(&std::fs::read(path).unwrap())),
        }
    }
    let mut lines = commands_under(&root().join("src"));
    assert!(lines.len() > 100, "the commands were not found");
    // Hints only mention these two commands, without their required arguments.
    lines.retain(|line| !["paxos undo", "paxos members add"].contains(&line.as_str()));
    let describe_error =
        |line: &String| Some(format!("{line}: {}", parse_error(line, Arguments::Complete)?));
    let errors: Vec<String> = lines.iter().filter_map(describe_error).collect();
    assert!(errors.is_empty(), "commands that do not exist:\n{}", errors.join("\n"));
}

#[test]
fn invalid_commands_are_detected() {
    for line in [
        "paxos-ctl deply i.yaml",
        "ssh n1 paxos put k",
        "ls | paxos get k --now",
        "kubectl exec p -- paxos gt",
    ] {
        assert!(parse_error(line, Arguments::Complete).is_some(), "{line}");
    }
    for line in [
        "paxos -F F --to a,b get k",
        "cargo run --bin paxos-ctl -- plan i.yaml",
        "kubectl -n paxos get x",
    ] {
        assert_eq!(parse_error(line, Arguments::Complete), None, "{line}");
    }
}
