//! Renders the output of `paxos usage`: the number of keys and bytes under each key prefix.

use super::escape::visible;
use super::fields::Fields;
use super::table::{mebibytes, table};
use paxos_ssh_core::store::usage::{QuotaUsage, Usage, UsagePart};

/// Returns the row "(all others)", which totals the keys that none of the prefixes in `parts`
/// covers. Returns `None` if there are no such keys.
fn rest(Usage { total, parts, .. }: &Usage) -> Option<UsagePart> {
    let uncovered = |field: fn(&UsagePart) -> u64| {
        parts.iter().map(field).fold(field(total), u64::saturating_sub)
    };
    let keys = uncovered(|part| part.keys);
    let bytes = uncovered(|part| part.bytes);
    (keys > 0).then(|| UsagePart { name: "(all others)".into(), keys, bytes })
}

pub(super) fn fields(usage: &Usage) -> Fields {
    let part_fields = |part: &UsagePart| {
        Fields::default()
            .with("prefix", part.name.clone())
            .with("keys", part.keys)
            .with("bytes", part.bytes)
    };
    let quota = |quota: &QuotaUsage| {
        Fields::default()
            .with("prefix", quota.prefix.clone())
            .with_some("bytes", quota.bytes)
            .with("bytes_max", quota.bytes_max)
    };
    let leases = usage
        .leases
        .map(|leases| Fields::default().with("count", leases.count).with("bytes", leases.bytes));
    part_fields(&usage.total)
        .with("revision", usage.revision)
        .with("parts", usage.parts.iter().map(part_fields).collect::<Vec<_>>())
        .with("more", rest(usage).is_some())
        .with_some("leases", leases)
        .with("quotas", usage.quotas.iter().map(quota).collect::<Vec<_>>())
}

pub(super) fn text(usage: &Usage) -> String {
    let rest = rest(usage);
    let total = UsagePart { name: "(total)".into(), ..usage.total };
    let row = |it: &UsagePart| [size(it.bytes), it.keys.to_string(), visible(&it.name)];
    let leases = usage.leases.filter(|it| it.count > 0);
    let leases =
        leases.map(|it| [size(it.bytes), "-".to_owned(), format!("(leases: {})", it.count)]);
    let rows = usage.parts.iter().chain(&rest).chain([&total]).map(row).chain(leases);
    let keys = table(["SIZE", "KEYS", "PREFIX"], rows);
    if usage.quotas.is_empty() {
        return keys;
    }
    let quotas = table(["USED", "QUOTA", "USE%", "PREFIX"], usage.quotas.iter().map(quota_row));
    format!("{keys}\n{quotas}")
}

fn quota_row(quota: &QuotaUsage) -> [String; 4] {
    let percent = quota.bytes.and_then(|it| it.saturating_mul(100).checked_div(quota.bytes_max));
    [
        quota.bytes.map_or("-".to_owned(), size),
        size(quota.bytes_max),
        percent.map_or("-".to_owned(), |percent| format!("{percent}%")),
        if quota.prefix.is_empty() { "(all keys)".to_owned() } else { visible(&quota.prefix) },
    ]
}

/// Formats a size in B, KiB or MiB, depending on its magnitude.
pub fn size(bytes: u64) -> String {
    match bytes {
        ..1024 => format!("{bytes} B"),
        1024..1_048_576 => format!("{:.1} KiB", bytes as f64 / 1024.0),
        _ => mebibytes(bytes),
    }
}
