//! Manages the `.gitignore` in a keys directory.
//!
//! The keys directory may be next to an inventory that is kept in a git repository. The
//! `.gitignore` prevents `git add .` from adding the keys to that repository.

use super::KeysError;
use super::supplied::has_private_key;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

const NAME: &str = ".gitignore";

/// Ignores all files, including the `.gitignore` itself.
const TEXT: &str = "*\n";

/// Creates the `.gitignore`. An existing file is never overwritten.
pub(crate) fn hide(directory: &Path) -> Result<(), KeysError> {
    let path = directory.join(NAME);
    match File::create_new(&path) {
        Ok(mut file) => file.write_all(TEXT.as_bytes()).map_err(KeysError::file("write", &path)),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        Err(error) => Err(KeysError::file("write", &path)(error)),
    }
}

/// Deletes the `.gitignore` after a cluster has been destroyed, unless the user has edited the file
/// or a private key remains. If the directory is then empty, it is deleted too.
///
/// `left` lists the files that remain in `directory`. An unedited `.gitignore` is removed from that
/// list, even if the file is kept.
pub(crate) fn forget(directory: &Path, left: &mut Vec<PathBuf>) -> io::Result<()> {
    let path = directory.join(NAME);
    if !fs::read(&path).is_ok_and(|text| text == TEXT.as_bytes()) {
        return Ok(());
    }
    left.retain(|one| *one != path);
    if left.iter().any(|file| has_private_key(file)) {
        return Ok(());
    }
    fs::remove_file(&path)?;
    match fs::remove_dir(directory) {
        Err(error) if error.kind() != io::ErrorKind::DirectoryNotEmpty => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn our_gitignore_is_removed_with_the_keys_and_a_foreign_one_stays() {
        let root = tempfile::tempdir().unwrap();
        let directory = root.path().join("keys");
        fs::create_dir(&directory).unwrap();
        hide(&directory).unwrap();
        assert_eq!(fs::read_to_string(directory.join(NAME)).unwrap(), "*\n");
        let mut left = vec![directory.join(NAME)];
        forget(&directory, &mut left).unwrap();
        assert!(left.is_empty() && !directory.exists());

        fs::create_dir(&directory).unwrap();
        fs::write(directory.join(NAME), "*.swp\n").unwrap();
        hide(&directory).unwrap();
        let mut left = vec![directory.join(NAME)];
        forget(&directory, &mut left).unwrap();
        assert_eq!(fs::read_to_string(directory.join(NAME)).unwrap(), "*.swp\n");
        assert_eq!(left.len(), 1);
    }
}
