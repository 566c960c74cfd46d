//! Writes the ssh_config files in the keys directory without losing what people have added.
//!
//! A marker line divides each file. The lines above it are the user's own, and are kept. They take
//! precedence, because `ssh` uses the first value of an option. The lines below it are generated.
//! The marker has their checksum, which tells an edited file from one that is merely outdated.

use super::KeysError;
use super::files::{read_optional, write_text};
use std::path::Path;

const INVITATION: &str = "# Add your own lines here, at the top. They are kept.\n\n";

const MARKER: &str = "# paxos-ctl overwrites everything below this line. Checksum: ";

/// The suffix of the copy that is kept when an edited file is overwritten.
pub(crate) const COPY_SUFFIX: &str = ".orig";

fn with_marker(generated: &str) -> String {
    format!("{MARKER}{:08x}\n{generated}", crc32c::crc32c(generated.as_bytes()))
}

/// Returns the user's own lines, and whether writing `generated` would overwrite an edit.
fn split<'a>(file: &'a str, generated: &str) -> (&'a str, bool) {
    let Some(at) = file.find(MARKER) else {
        // Earlier releases wrote no marker, so any difference may be an edit.
        return (INVITATION, file != generated);
    };
    let (own, marked) = file.split_at(at);
    let below = marked.split_once('\n').map_or("", |(_, below)| below);
    (own, marked != with_marker(below))
}

/// Returns a note for the user if writing `generated` to `path` would overwrite an edit.
pub(crate) fn note(path: &Path, generated: &str) -> Option<String> {
    let (_, is_edited) = split(&read_optional(path).ok()??, generated);
    let path = path.display();
    is_edited.then(|| {
        format!(
            "{path} may have been edited, so it is saved as {path}{COPY_SUFFIX} before it is \
             replaced; your own lines belong at the top of the new file"
        )
    })
}

/// Returns the text `before` with its generated part replaced, and whether that part was edited.
pub(crate) fn updated(before: Option<&str>, generated: &str) -> (String, bool) {
    let (own, is_edited) = before.map_or((INVITATION, false), |it| split(it, generated));
    (format!("{own}{}", with_marker(generated)), is_edited)
}

/// Replaces the generated part of the file at `path`. If that part was edited, first saves a copy
/// of the file.
pub(super) fn write(path: &Path, generated: &str) -> Result<(), KeysError> {
    let before = read_optional(path)?;
    let (text, is_edited) = updated(before.as_deref(), generated);
    if is_edited && let Some(before) = &before {
        write_text(Path::new(&format!("{}{COPY_SUFFIX}", path.display())), before)?;
    }
    if before.as_ref() == Some(&text) { Ok(()) } else { write_text(path, &text) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn a_line_that_is_added_anywhere_is_either_kept_or_announced_and_saved() {
        const OWN: &str = "RevokedHostKeys revoked";
        let old = "Host a\n  Port 1\n";
        let new = "Host a\n  Port 2\n";
        for (file, kept) in [(format!("{INVITATION}{}", with_marker(old)), 3), (old.into(), 0)] {
            for at in 0..=file.lines().count() {
                let folder = tempfile::tempdir().unwrap();
                let path = folder.path().join("ssh_config");
                let mut lines = Vec::from_iter(file.lines());
                lines.insert(at, OWN);
                fs::write(&path, lines.join("\n") + "\n").unwrap();
                assert_eq!(note(&path, new).is_none(), at < kept, "line {at} of {file}");
                write(&path, new).unwrap();
                let holder = if at < kept { "ssh_config" } else { "ssh_config.orig" };
                assert!(fs::read_to_string(folder.path().join(holder)).unwrap().contains(OWN));
                assert!(fs::read_to_string(&path).unwrap().ends_with(new));
                assert_eq!(note(&path, old), None, "an outdated file is not an edited one");
            }
        }
    }
}
