//! Rules on imports, and on what pure code may call.

use super::source::Source;
use super::{
    CALLERS_OF, NEVER_WAITS, OPEN_TO_ALL, PURE, TABLE, Violation, WAITING, WORDS_NOT_PURE,
};
use std::collections::BTreeMap;

/// Checks that each module imports only the modules in its row of `TABLE`.
pub fn imports(files: &[Source]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for file in files.iter().filter(|file| file.path.starts_with("src/")) {
        let Some(folder) = file.folder() else { continue };
        // A folder without a row is reported once, by `map`.
        let Some((_, allowed)) = TABLE.iter().find(|(name, _)| *name == folder) else { continue };
        for mention in file.mentions() {
            let path = mention.resolved();
            let Some(target) = path.first().map(String::as_str) else { continue };
            // An exported macro is at the root of its crate, and not in a module.
            let is_macro = file.text.contains(&format!("$crate::{target}!"));
            if is_macro || (mention.test && target == "internal") {
                continue;
            }
            if target == folder || allowed.contains(&target) || OPEN_TO_ALL.contains(&target) {
                continue;
            }
            let advice = if target == "*" {
                "names what it needs, one by one".to_string()
            } else {
                format!(
                    "imports {target}, which is not in the row of {folder}; \
                     move what both need to where both may look, or hand it in"
                )
            };
            violations.push(Violation::new(file, mention.line, format!("{folder} {advice}")));
        }
    }
    violations
}

/// Checks that deterministic folders use no clocks, randomness, files, sockets, threads or hash
/// maps.
pub fn purity(files: &[Source]) -> Vec<Violation> {
    let dependencies = dependencies(files);
    let mut violations = Vec::new();
    for file in files {
        let Some((folder, allowed)) =
            file.folder().and_then(|folder| PURE.iter().find(|(name, _)| *name == folder))
        else {
            continue;
        };
        for mention in file.mentions().iter().filter(|mention| !mention.test) {
            let first = mention.path[0].as_str();
            if dependencies.iter().any(|name| name == first) && !allowed.contains(&first) {
                violations.push(Violation::new(
                    file,
                    mention.line,
                    format!("{folder} uses the crate {first}; pure code gets by without it"),
                ));
            }
            let full = mention.path.join("::");
            if let Some((path, why)) = super::PATHS_NOT_PURE
                .iter()
                .find(|(path, _)| full == *path || full.starts_with(&format!("{path}::")))
            {
                violations.push(Violation::new(
                    file,
                    mention.line,
                    format!("{folder} uses {path}: {why}"),
                ));
            }
        }
        for token in file.tokens.iter().filter(|token| !token.test) {
            if let Some((word, why)) = WORDS_NOT_PURE.iter().find(|(word, _)| token.text == *word) {
                violations.push(Violation::new(
                    file,
                    token.line,
                    format!("{folder} says {word}: {why}"),
                ));
            }
        }
    }
    violations
}

/// Returns the dependencies in `Cargo.toml`, spelled as in Rust paths.
fn dependencies(files: &[Source]) -> Vec<String> {
    let Some(manifest) = files.iter().find(|file| file.path == "Cargo.toml") else {
        return Vec::new();
    };
    let mut names = Vec::new();
    let mut inside = false;
    for line in manifest.text.lines() {
        if let Some(section) = line.trim().strip_prefix('[') {
            let section = section.trim_end_matches(']');
            inside = section.ends_with("dependencies");
            if let Some((_, name)) = section.split_once("dependencies.") {
                names.push(name.replace('-', "_"));
            }
        } else if inside && let Some((name, _)) = line.split_once(['=', '.']) {
            names.push(name.trim().replace('-', "_"));
        }
    }
    names
}

/// The package of the fuzz targets, which has a lock file of its own.
pub const FUZZ: &str = "fuzz/.package/Cargo.toml";

/// Checks that the fuzz package uses the same dependency versions as the main package. A mismatch
/// breaks the fuzz build, which no other build would reveal.
pub fn versions(files: &[Source]) -> Vec<Violation> {
    let manifest = |path: &str| files.iter().find(|file| file.path == path);
    let (Some(product), Some(fuzz)) = (manifest("Cargo.toml"), manifest(FUZZ)) else {
        return Vec::new();
    };
    let version = |line: &str| {
        let (name, value) = line.split_once(" = ")?;
        let value = value.split_once("version = ").map_or(value, |(_, version)| version);
        let version = value.strip_prefix('"')?.split('"').next()?;
        Some((name.to_owned(), version.to_owned()))
    };
    let wanted: BTreeMap<String, String> = product.text.lines().filter_map(version).collect();
    let differs = |(line, text): (usize, &str)| {
        let (name, found) = version(text)?;
        let wanted = wanted.get(&name).filter(|wanted| **wanted != found)?;
        let what = format!("{name} {found}, but the product has {wanted}; update both");
        Some(Violation::new(fuzz, line, what))
    };
    let lines = (1..).zip(fuzz.text.lines());
    let in_dependencies = lines
        .skip_while(|(_, text)| *text != "[dependencies]")
        .skip(1)
        .take_while(|(_, text)| !text.starts_with('['));
    in_dependencies.filter_map(differs).collect()
}

/// Checks that each crate in `CALLERS_OF` is used only by its folder.
pub fn owners(files: &[Source]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for file in files.iter().filter(|file| file.path.starts_with("src/")) {
        for mention in file.mentions() {
            let first = mention.path[0].as_str();
            for (name, owner) in CALLERS_OF {
                if first == *name && file.folder() != Some(*owner) {
                    violations.push(Violation::new(
                        file,
                        mention.line,
                        format!("uses {name}, which only {owner} may; use what {owner} offers"),
                    ));
                }
            }
        }
    }
    violations
}

/// Checks that code run by the simulator uses no async runtime or related crate.
pub fn waiting(files: &[Source]) -> Vec<Violation> {
    let mut violations = Vec::new();
    let is_watched = |file: &&Source| NEVER_WAITS.iter().any(|place| file.path.starts_with(place));
    for file in files.iter().filter(is_watched) {
        for token in &file.tokens {
            let belongs = |name: &&&str| {
                let rest = token.text.strip_prefix(**name);
                rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('_'))
            };
            if let Some(name) = WAITING.iter().find(belongs) {
                let what =
                    format!("says {}; what one seed decides runs without {name}", token.text);
                violations.push(Violation::new(file, token.line, what));
            }
        }
    }
    violations
}

/// Checks that each top-level module has a row in `TABLE`, and a line in the map in `src/lib.rs`.
pub fn map(files: &[Source]) -> Vec<Violation> {
    let library = files.iter().find(|file| file.path == "src/lib.rs");
    let map = library.map_or("", |file| &file.text);
    let first_files: BTreeMap<&str, &Source> =
        files.iter().rev().filter_map(|file| Some((file.folder()?, file))).collect();
    let mut violations = Vec::new();
    for (name, file) in first_files {
        if !TABLE.iter().any(|(row, _)| *row == name) {
            let what = format!("{name} has no row in the import table of tests/tidy/main.rs");
            violations.push(Violation::new(file, 1, what));
        }
        if !map.contains(&format!("`{name}`")) {
            let what = format!("{name} is not in the map in src/lib.rs; say there what it is for");
            violations.push(Violation::new(file, 1, what));
        }
    }
    violations
}
