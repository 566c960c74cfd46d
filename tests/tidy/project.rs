//! Reads all text files of the project, for the rules to check.

use crate::source::Source;
use std::fs;
use std::path::Path;
use std::sync::OnceLock;

/// Folders with third-party or uncommitted files.
const SKIPPED: [&str; 5] = [".git", "target", "corpus", "artifacts", "node_modules"];

/// The keys of local clusters. Source folders of the same name are read.
const KEYS_FOLDER: &str = "keys";

/// Larger files are data.
const TEXT_BYTES_MAX: u64 = 1 << 20;

/// Returns every text file of the project. The files are read only once.
pub fn project_files() -> &'static [Source] {
    static TREE: OnceLock<Vec<Source>> = OnceLock::new();
    TREE.get_or_init(|| load(Path::new(env!("CARGO_MANIFEST_DIR"))))
}

/// Reads every text file under `root`, in order of path.
fn load(root: &Path) -> Vec<Source> {
    let mut files = Vec::new();
    visit(root, "", &mut files);
    files.sort_by(|a, b| a.path.cmp(&b.path));
    // A file that is declared as `#[cfg(test)] mod NAME;` is test code as a whole.
    let only_for_tests: Vec<String> = files
        .iter()
        .flat_map(|file| {
            let folder = file.path.rsplit_once('/').map_or("", |(folder, _)| folder).to_string();
            let modules = file.test_modules().into_iter();
            modules.map(move |module| format!("{folder}/{module}.rs"))
        })
        .collect();
    for file in &mut files {
        if only_for_tests.contains(&file.path) {
            file.mark_all_test();
        }
    }
    files
}

/// Adds the text files below `folder` to `files`. `path` is the folder's path from the project
/// root.
fn visit(folder: &Path, path: &str, files: &mut Vec<Source>) {
    let entries = fs::read_dir(folder)
        .unwrap_or_else(|error| panic!("cannot list {}: {error}", folder.display()));
    for entry in entries.map(|entry| entry.expect("the folder is readable")) {
        let name = entry.file_name().to_string_lossy().into_owned();
        let path = if path.is_empty() { name.clone() } else { format!("{path}/{name}") };
        // Symbolic links are skipped, because their targets are outside the tree or visited anyway.
        let Ok(kind) = entry.file_type() else { continue };
        if SKIPPED.contains(&name.as_str()) || path == KEYS_FOLDER {
            continue;
        }
        if kind.is_dir() {
            visit(&entry.path(), &path, files);
        } else if kind.is_file()
            && entry.metadata().is_ok_and(|data| data.len() <= TEXT_BYTES_MAX)
            && let Ok(text) = fs::read_to_string(entry.path())
        {
            files.push(Source::new(&path, &text));
        }
    }
}

/// If no files were found, every rule would pass.
#[test]
fn the_project_was_read() {
    let has = |path: &str| project_files().iter().any(|file| file.path == path);
    for path in [
        "Cargo.toml",
        "src/lib.rs",
        "src/controller/keys/mod.rs",
        "src/core/paxos/ballot.rs",
        "tests/tidy/main.rs",
        ".ci/run",
    ] {
        assert!(has(path), "{path} was not read");
    }
    let ballot = project_files().iter().find(|file| file.path == "src/core/paxos/ballot.rs");
    let tokens = ballot.map_or(&[][..], |file| &file.tokens);
    assert!(tokens.iter().any(|token| token.is_test) && tokens.iter().any(|token| !token.is_test));
}
