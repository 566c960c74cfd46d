//! Generates command lines in which one argument comes from an unset or empty shell variable, and
//! checks that the parser refuses them.

use super::parse;
use crate::wire::error::Code;
use crate::wire::words::grammar;

/// Returns a valid argument for a placeholder of the usage lines.
fn sample(placeholder: &str) -> &str {
    match placeholder.trim_matches(['[', ']']) {
        "N" | "R" | "ID" | "REVISION" | "SLOT" => "7",
        "DURATION" => "30s",
        "HOST:PORT" | "ENDPOINT" => "host:1",
        "ROLE" => "learner",
        "END" => "z",
        "JSON" => r#"'{"then":[{"get":{"key":"k"}}]}'"#,
        "COMMAND..." => "nice ./job",
        "COMMAND" => "get",
        "TAB" => "keys",
        "FORMAT" => "json",
        other => other.split_once('|').map_or("word", |(first, _)| first),
    }
}

/// Returns each usage line of `spec` with up to two flags, before or after the operands. Each word
/// comes with the name of the argument that it stands for, unless it is a literal.
fn command_lines(spec: &grammar::VerbSpec) -> Vec<Vec<(String, Option<String>)>> {
    let flag = |flag: &grammar::FlagSpec| {
        let value = flag.value.map(|it| (sample(it).to_owned(), Some(flag.long.to_owned())));
        Vec::from_iter([(flag.long.to_owned(), None)].into_iter().chain(value))
    };
    // `..3` leaves out `--help`.
    let flags = spec.flags.iter().chain(&grammar::COMMON_FLAGS[..3]).map(flag);
    let flags = Vec::from_iter(flags.chain([Vec::new()]));
    let mut lines = Vec::new();
    for form in spec.forms.iter().filter_map(|form| form.split(['<', '>']).next()) {
        let word = |word: &str| match word.contains(char::is_uppercase) {
            true => (sample(word).to_owned(), Some(word.to_owned())),
            false => (word.to_owned(), None),
        };
        let form = Vec::from_iter(form.split_whitespace().map(word));
        let end = form.iter().position(|(word, _)| word == "--").unwrap_or(form.len());
        for (first, second) in flags.iter().flat_map(|it| flags.iter().map(move |to| (it, to))) {
            lines.extend([0, end].map(|at| [&form[..at], first, second, &form[at..]].concat()));
        }
    }
    lines
}

/// A *slip* is an argument that comes from an unset or empty shell variable. This lists the slips
/// that still parse, by reason. Each has the form `SUBCOMMAND ARGUMENT unset|empty`.
const INTENDED_SLIPS: &[(&str, &str)] = &[
    (
        "a value may be empty",
        "put VALUE empty, elect VALUE empty, register VALUE empty, put --if-value empty, \
         delete --if-value empty, lock --note empty, elect --note empty, lease --note empty",
    ),
    (
        "the user's data may look like the next flag",
        "put --if-value unset, delete --if-value unset, lock --note unset, elect --note unset, \
         lease --note unset, logs --grep unset",
    ),
    (
        "reading under the empty prefix is harmless, and ssh drops an empty argument",
        "history KEY empty, history KEY unset, history PREFIX empty, history PREFIX unset, \
         watch KEY empty, watch KEY unset, watch PREFIX empty, watch PREFIX unset, \
         history --user unset",
    ),
    ("expired leases have the empty user in the history", "history --user empty"),
    ("the empty prefix selects the whole revision", "undo PREFIX empty, undo --prefix empty"),
    (
        "what remains is another form of the command",
        "lease DURATION unset, snapshot FILE unset, list --after unset, top --key unset",
    ),
    (
        "the flag takes the optional prefix, which then fails as a file, an endpoint or a user",
        "export --from unset, export --to-etcd unset, export --cacert unset, export --cert unset, \
         export --key unset, export --user unset, export --password-file unset, \
         import --cacert unset, import --cert unset, import --key unset, import --user unset, \
         import --password-file unset",
    ),
];

#[test]
fn an_unset_or_empty_argument_is_refused_unless_that_is_intended() {
    let mut accepted = std::collections::BTreeMap::new();
    for spec in grammar::VERBS {
        for line in command_lines(spec) {
            // Returns the line with the word at index `at` replaced by `slip`.
            let typed = |at: usize, slip: &str| {
                let words = line.iter().enumerate();
                let words = words.map(|(index, (word, _))| if index == at { slip } else { word });
                format!("{} {}", spec.name, Vec::from_iter(words).join(" "))
            };
            let names = line.iter().enumerate().filter_map(|(at, it)| Some((at, it.1.as_ref()?)));
            // An argument in brackets is optional.
            let required = names.filter(|(_, name)| !name.starts_with('['));
            // Skip lines that are invalid even without a slip. `usize::MAX` replaces no word.
            for (at, name) in required.filter(|_| parse(&typed(usize::MAX, "")).is_ok()) {
                for (slip, kind) in [("", "unset"), ("''", "empty")] {
                    match parse(&typed(at, slip)) {
                        Ok(_) => {
                            _ = accepted
                                .insert(format!("{} {name} {kind}", spec.name), typed(at, slip))
                        }
                        Err(failure) => assert_eq!(failure.code, Code::Usage, "{failure:?}"),
                    }
                }
            }
        }
    }
    for slip in INTENDED_SLIPS.iter().flat_map(|(_reason, slips)| slips.split(", ")) {
        assert!(accepted.remove(slip).is_some(), "{slip} is refused, so it need not be listed");
    }
    assert!(accepted.is_empty(), "{accepted:#?}");
}
