//! The syntax and help text of the subcommands `usage` (storage per key prefix) and `users` (load
//! per user).

use super::grammar::VerbSpec;

pub(super) const USAGE: VerbSpec = VerbSpec {
    name: "usage",
    forms: &["[PREFIX]"],
    summary: "count the keys and bytes under each prefix, largest first",
    flags: &[],
    operands: (0, 1),
    details: "Keys are grouped by prefix up to the next slash, and the 200 largest groups are\n\
              listed. Sizes include keys and values. Only keys that you may read are counted.",
};

pub(super) const USERS: VerbSpec = VerbSpec {
    name: "users",
    forms: &[""],
    summary: "show each user's load and resources across all nodes, heaviest first",
    flags: &[],
    operands: (0, 0),
    details: "Rates cover the last five to ten seconds. A user of a sidecar is shown as\n\
              via:CERTIFICATE/NAME. Without the admin permission, you see only your own\n\
              certificate and its users. This command works without a quorum.",
};
