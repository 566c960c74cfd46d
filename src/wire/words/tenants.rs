//! The words of the verbs that show who uses a cluster, and for what.

use super::grammar::VerbSpec;

pub(super) const USAGE: VerbSpec = VerbSpec {
    name: "usage",
    forms: &["[PREFIX]"],
    summary: "keys and bytes for each next part of the names, the largest first",
    flags: &[],
    operands: (0, 1),
    details: "A part ends with a slash, and the 200 largest are listed. Bytes are those of\n\
              keys and values. Only keys that the client may read are counted.",
};
