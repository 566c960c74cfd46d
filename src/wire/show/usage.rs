//! Renders the output of `paxos usage`: the number of keys and bytes under each key prefix.

use super::escape::visible;
use super::fields::Fields;
use super::table::{mebibytes, table};
use crate::store::usage::{Usage, UsagePart};

/// Returns one row that sums up all unlisted prefixes, or `None` if every prefix is listed.
fn rest(Usage { total, parts, .. }: &Usage) -> Option<UsagePart> {
    let left =
        |of: fn(&UsagePart) -> u64| parts.iter().map(of).fold(of(total), u64::saturating_sub);
    let (keys, bytes) = (left(|it| it.keys), left(|it| it.bytes));
    (keys > 0).then(|| UsagePart { name: "(all others)".into(), keys, bytes })
}

pub(super) fn fields(usage: &Usage) -> Fields {
    let of = |part: &UsagePart| {
        Fields::default()
            .with("prefix", part.name.clone())
            .with("keys", part.keys)
            .with("bytes", part.bytes)
    };
    of(&usage.total)
        .with("revision", usage.revision)
        .with("parts", usage.parts.iter().map(of).collect::<Vec<_>>())
        .with("more", rest(usage).is_some())
}

pub(super) fn text(usage: &Usage) -> String {
    let (rest, total) = (rest(usage), UsagePart { name: "(total)".into(), ..usage.total });
    let row = |it: &UsagePart| [size(it.bytes), it.keys.to_string(), visible(&it.name)];
    table(["SIZE", "KEYS", "PREFIX"], usage.parts.iter().chain(&rest).chain([&total]).map(row))
}

/// Formats a size in B, KiB or MiB, depending on its magnitude.
pub(crate) fn size(bytes: u64) -> String {
    match bytes {
        ..1024 => format!("{bytes} B"),
        1024..1_048_576 => format!("{:.1} KiB", bytes as f64 / 1024.0),
        _ => mebibytes(bytes),
    }
}
