//! Reads environment variables. An empty variable counts as unset, because scripts and manifests
//! often pass on a variable that has no value, as in `PAXOS_TO=$NODES`.
//!
//! `tests/tidy/main.rs` checks that the product reads its environment only through this module.

use std::ffi::OsString;
use std::path::PathBuf;

/// Returns the variable's value, unless it is unset or empty.
pub fn variable(name: &str) -> Option<OsString> {
    std::env::var_os(name).filter(|value| !value.is_empty())
}

/// Returns whether the variable is set to the empty string. This is for libraries that read the
/// environment themselves, and must be told to ignore the variable.
pub fn is_empty(name: &str) -> bool {
    std::env::var_os(name).is_some_and(|value| value.is_empty())
}

/// Like [`variable`], but a value that is not valid UTF-8 also counts as unset.
pub fn text(name: &str) -> Option<String> {
    variable(name)?.into_string().ok()
}

/// Returns the variable's value as a path, unless it is unset or empty.
pub fn path(name: &str) -> Option<PathBuf> {
    variable(name).map(PathBuf::from)
}

/// Returns the names and values of all variables that are not empty.
pub fn all() -> impl Iterator<Item = (String, String)> {
    let lossy = |text: OsString| text.to_string_lossy().into_owned();
    let set = std::env::vars_os().filter(|(_, value)| !value.is_empty());
    set.map(move |(name, value)| (lossy(name), lossy(value)))
}
