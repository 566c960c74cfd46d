//! Paths that begin with `~/`, for the home directory of the user who runs the program. A path that
//! is meant for another host is sent as it is written, and resolved there.

use serde::{Deserialize, Deserializer};
use std::path::{Path, PathBuf};

/// The path with `~/` replaced by the home directory.
pub fn resolved(path: &str) -> PathBuf {
    match (path.strip_prefix("~/"), std::env::var_os("HOME")) {
        (Some(rest), Some(home)) => Path::new(&home).join(rest),
        _ => PathBuf::from(path),
    }
}

/// Reads a path and resolves it, for `#[serde(deserialize_with)]`.
///
/// # Errors
/// When it is not a path.
pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<PathBuf, D::Error> {
    let path = PathBuf::deserialize(from)?;
    Ok(path.to_str().map_or_else(|| path.clone(), resolved))
}
