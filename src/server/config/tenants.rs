//! Parses and formats the settings `quotas` (storage quotas per key prefix) and `limits` (write
//! rate limits per [tenant](crate::tenants)).

use super::kind::{number, scalar_text, size, size_text};
use super::tenant_name;
use paxos_ssh_interface::files::yaml::{self, Entry, Node, Value};
use paxos_ssh_interface::wire::client_request::Tenant;
use serde_json::json;
use std::collections::BTreeMap;

const WRITES: &str = "writes_per_second";
const BYTES: &str = "bytes_per_second";

/// A function that builds the error message for a value of the wrong type.
type TypeErrorFn<'a> = &'a dyn Fn(&str) -> String;

/// Storage quotas and rate limits. By default there are none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TenantLimits {
    /// The quota of each key prefix, in bytes.
    pub(crate) quotas: BTreeMap<String, u64>,
    /// Whether the metrics show each quota with its key prefix. This is optional because it reveals
    /// the prefixes to anyone who can reach the metrics endpoint, which needs no authentication.
    pub(crate) metrics_by_prefix: bool,
    /// The rate limit of each tenant, by tenant name.
    pub rates: BTreeMap<String, Rate>,
}

/// A tenant's limits on writes and bytes per second. `None` means unlimited. A limit is never 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rate {
    pub(crate) writes: Option<u64>,
    pub(crate) bytes: Option<u64>,
}

impl Rate {
    /// Resolves the names in the setting `limits` to tenants.
    ///
    /// A name that contains special characters has two valid spellings: the exact name, and the
    /// escaped form that `paxos users` prints. If the setting lists both spellings of one name, the
    /// limit given for the exact name is used.
    pub(crate) fn by_tenant(rates: &BTreeMap<String, Rate>) -> BTreeMap<Tenant, Rate> {
        let mut found = BTreeMap::new();
        for resolve in [tenant_name::resolve_escaped, tenant_name::resolve_literal] {
            for (name, rate) in rates {
                found.extend(resolve(name).into_iter().map(|tenant| (tenant, *rate)));
            }
        }
        found
    }
}

impl TenantLimits {
    pub(super) fn quotas_text(&self) -> String {
        text(&self.quotas, |bytes| json!(size_text(*bytes as usize)))
    }

    pub(super) fn rates_text(&self) -> String {
        text(&self.rates, |rate| {
            let writes = rate.writes.map(|writes| (WRITES, json!(writes)));
            let bytes = rate.bytes.map(|bytes| (BYTES, json!(size_text(bytes as usize))));
            writes.into_iter().chain(bytes).collect()
        })
    }
}

/// Formats a map as JSON, which is also valid YAML.
fn text<T>(map: &BTreeMap<String, T>, show: impl Fn(&T) -> serde_json::Value) -> String {
    map.iter().map(|(key, value)| (key, show(value))).collect::<serde_json::Value>().to_string()
}

/// Parses a YAML mapping, calling `read` for each entry. Also accepts a string that contains a
/// mapping, because environment variables arrive as strings.
fn mapping<T>(
    node: &Node,
    type_error: TypeErrorFn<'_>,
    read: impl Fn(&Entry) -> Result<T, String>,
) -> Result<BTreeMap<String, T>, String> {
    let entries = match &node.value {
        Value::Map(entries) => entries.clone(),
        Value::Null => Vec::new(),
        Value::Scalar(scalar) => match yaml::parse(&scalar.text).map(|node| node.value) {
            Ok(Value::Map(entries)) => entries,
            _ => return Err(type_error(&scalar.text)),
        },
        other => return Err(type_error(other.kind())),
    };
    let mut found = BTreeMap::new();
    for entry in &entries {
        if found.insert(entry.key.clone(), read(entry)?).is_some() {
            return Err(format!("has {:?} twice; remove one", entry.key));
        }
    }
    Ok(found)
}

pub(super) fn quotas(
    node: &Node,
    type_error: TypeErrorFn<'_>,
) -> Result<BTreeMap<String, u64>, String> {
    mapping(node, type_error, |Entry { key, node, .. }| {
        let text = scalar_text(node, type_error)?;
        let bytes = size(text).map(|bytes| bytes as u64);
        bytes.ok_or_else(|| format!("has {text:?} for {key:?}; write a size such as 200MiB"))
    })
}

pub(super) fn rates(
    node: &Node,
    type_error: TypeErrorFn<'_>,
) -> Result<BTreeMap<String, Rate>, String> {
    mapping(node, type_error, |Entry { key: tenant, node, .. }| {
        if !tenant_name::is_valid(tenant) {
            return Err(format!(
                "has the invalid tenant name {tenant:?}; write NAME, ca:CA/KEY_ID, unix:UID@NODE \
                 or via:CERTIFICATE/NAME"
            ));
        }
        let parts = mapping(node, type_error, |Entry { key, node, .. }| {
            let text = scalar_text(node, type_error)?;
            let (amount, wanted) = match key.as_str() {
                WRITES => (number(text), "a whole number"),
                BYTES => (size(text).map(|bytes| bytes as u64), "a size"),
                _ => return Err(format!("has {key:?} for {tenant:?}; write {WRITES} or {BYTES}")),
            };
            let amount = amount.filter(|amount| *amount > 0);
            amount
                .ok_or_else(|| format!("has {key} {text:?} for {tenant:?}; write {wanted} above 0"))
        })?;
        if parts.is_empty() {
            return Err(format!("has no rate for {tenant:?}; give {WRITES} or {BYTES}"));
        }
        Ok(Rate { writes: parts.get(WRITES).copied(), bytes: parts.get(BYTES).copied() })
    })
}
