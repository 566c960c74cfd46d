//! Checks the versions and the sources of third-party crates.

use crate::project::project_files;
use crate::source::Source;
use crate::{Violation, assert_no_violations, default_registry, violation_lines};
use std::collections::BTreeMap;

/// The package of the fuzz targets, which has a lock file of its own.
const FUZZ_MANIFEST: &str = "fuzz/.package/Cargo.toml";

/// Checks that the fuzz package uses the same dependency versions as the main package. A mismatch
/// breaks the fuzz build, which no other build would reveal.
fn version_mismatches(files: &[Source]) -> Vec<Violation> {
    let manifest = |path: &str| files.iter().find(|file| file.path == path);
    let (Some(product), Some(fuzz)) = (manifest("Cargo.toml"), manifest(FUZZ_MANIFEST)) else {
        return Vec::new();
    };
    // Parses `NAME = "VERSION"` and `NAME = { version = "VERSION", … }`.
    let version = |line: &str| {
        let (name, value) = line.split_once(" = ")?;
        let value = value.split_once("version = ").map_or(value, |(_, version)| version);
        let version = value.strip_prefix('"')?.split('"').next()?;
        Some((name.to_owned(), version.to_owned()))
    };
    let expected: BTreeMap<String, String> = product.text.lines().filter_map(version).collect();
    let mismatch = |(line, text): (usize, &str)| {
        let (name, in_fuzz) = version(text)?;
        let expected = expected.get(&name).filter(|expected| **expected != in_fuzz)?;
        let message = format!("{name} {in_fuzz}, but the product has {expected}; update both");
        Some(Violation::new(fuzz, line, message))
    };
    let lines = (1..).zip(fuzz.text.lines());
    let in_dependencies = lines
        .skip_while(|(_, text)| *text != "[dependencies]")
        .skip(1)
        .take_while(|(_, text)| !text.starts_with('['));
    in_dependencies.filter_map(mismatch).collect()
}

#[test]
fn the_fuzz_package_uses_the_same_versions() {
    assert_no_violations(&version_mismatches(project_files()));
}

#[test]
fn a_version_mismatch_is_detected() {
    let product = "[dependencies]\na = \"1.2\"\nb = { version = \"0.66.1\", features = [\"c\"] }\n";
    let fuzz = "[dependencies]\na = \"1.2\"\nb = { version = \"0.65.1\" }\nd = \"1\"\n";
    let files = [Source::new("Cargo.toml", product), Source::new(FUZZ_MANIFEST, fuzz)];
    let lines: Vec<usize> = version_mismatches(&files).iter().map(|v| v.line).collect();
    assert_eq!(lines, [3]);
}

/// Checks that every dependency in a lock file comes from the default registry.
fn other_registries(files: &[Source]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for file in files.iter().filter(|file| file.path.ends_with("Cargo.lock")) {
        for (index, line) in file.text.lines().enumerate() {
            if let Some(source) = line.strip_prefix("source = ")
                && source.trim_matches('"') != default_registry()
            {
                let message = format!("{source} is not the default registry; regenerate the entry");
                violations.push(Violation::new(file, index + 1, message));
            }
        }
    }
    violations
}

#[test]
fn dependencies_come_from_the_default_registry() {
    assert_no_violations(&other_registries(project_files()));
}

#[test]
fn a_dependency_from_another_source_is_detected() {
    let text = format!("source = \"{}\"\nsource = \"git+https://example.org\"", default_registry());
    assert_eq!(violation_lines(other_registries, "Cargo.lock", &text), [2]);
}
