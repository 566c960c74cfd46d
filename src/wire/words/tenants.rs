//! The syntax and help text of the subcommands `usage` (storage per key prefix) and `users` (load
//! per user).

use super::grammar::VerbSpec;

pub(super) const USAGE: VerbSpec = VerbSpec {
    name: "usage",
    forms: &["[PREFIX]"],
    summary: "count the keys and bytes under each prefix, largest first",
    flags: &[],
    operands: (0, 1),
    details: "A part ends with a slash, and the 200 largest are listed. Bytes are those of\n\
              keys and values. Only keys that the client may read are counted.",
};

pub(super) const USERS: VerbSpec = VerbSpec {
    name: "users",
    forms: &[""],
    summary: "what each user holds and does at all nodes, the heaviest first",
    flags: &[],
    operands: (0, 0),
    details: "Rates cover the last five to ten seconds. A user of a sidecar is shown as\n\
              via:CERTIFICATE/NAME. Without the right admin a client sees only its own\n\
              certificate and the users of that. It works without a quorum.",
};
