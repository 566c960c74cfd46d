//! Files that people write: text encodings, YAML with line numbers, `~/` in paths, and file locks.
//! Imports no other folder.
//!
//! `encoding` converts text to UTF-8, `yaml` parses it, and `yaml_slips` explains common editing
//! mistakes. `home_path` resolves `~/`, and `file_lock` wraps flock(2).

pub mod encoding;
pub mod file_lock;
pub mod home_path;
pub mod yaml;
pub mod yaml_slips;
