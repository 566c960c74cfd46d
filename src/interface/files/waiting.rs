//! The `waiting` file, in which a starting node explains why it is not serving requests yet.
//!
//! The file is in the same directory as the node's Unix socket. If a client cannot connect to the
//! socket, it reads the file and shows the reason in its error message.

use std::fs;
use std::path::Path;

/// The name of the file in the node's data directory.
const FILE_NAME: &str = "waiting";

/// Writes the reason to the file. Errors are ignored, because the file only adds detail to a
/// client's error message.
pub fn write(data_dir: &Path, why: &str) {
    let _ = fs::write(data_dir.join(FILE_NAME), why);
}

/// Removes the file if it exists.
pub fn remove(data_dir: &Path) {
    let _ = fs::remove_file(data_dir.join(FILE_NAME));
}

/// Returns the reason recorded by the node that owns `socket`, if there is one.
pub fn read(socket: &Path) -> Option<String> {
    fs::read_to_string(socket.with_file_name(FILE_NAME)).ok().filter(|why| !why.is_empty())
}
