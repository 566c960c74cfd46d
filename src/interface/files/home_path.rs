//! Expands a leading `~/` in a path to the current user's home directory. A path that is meant for
//! another host is sent unexpanded, and is expanded on that host.

use serde::{Deserialize, Deserializer};
use std::path::PathBuf;

/// Returns the path with a leading `~/` replaced by the home directory.
pub fn resolved(path: &str) -> PathBuf {
    match (path.strip_prefix("~/"), super::environment::path("HOME")) {
        (Some(rest), Some(home)) => home.join(rest),
        _ => PathBuf::from(path),
    }
}

/// Deserializes a path and expands `~/`. Use it with `#[serde(deserialize_with)]`.
///
/// # Errors
/// Fails if the value is not a path.
pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<PathBuf, D::Error> {
    let path = PathBuf::deserialize(from)?;
    Ok(path.to_str().map_or_else(|| path.clone(), resolved))
}
