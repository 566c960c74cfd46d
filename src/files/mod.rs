//! Files that people write: text encodings, YAML with line numbers, `~/` in paths, and file locks.
//! Imports no other folder.

pub mod encoding;
pub mod file_lock;
pub mod home_path;
pub mod yaml;
pub mod yaml_slips;
