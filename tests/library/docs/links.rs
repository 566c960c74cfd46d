//! Checks that the links and file paths in the documentation point to something that exists.

use super::markdown::{code_spans, link_targets};
use super::{all_pages, root};
use std::collections::BTreeSet;
use std::path::Path;

#[test]
fn files_mentioned_in_pages_exist() {
    const FOLDERS: [&str; 5] = ["src/", "tests/", "scripts/", "benches/", "fuzz/"];
    let is_path = |code: &&str| {
        FOLDERS.iter().any(|folder| code.starts_with(folder)) && !code.contains([' ', '…', '*'])
    };
    let mut missing = BTreeSet::new();
    let mut checked = 0;
    for (page, text) in &all_pages() {
        for path in code_spans(text).filter(is_path) {
            checked += 1;
            if !root().join(path).exists() {
                missing.insert(format!("{}: {path}", page.display()));
            }
        }
    }
    assert!(checked > 20, "the paths were not found");
    assert!(missing.is_empty(), "missing files:\n{missing:#?}");
}

/// Returns the anchor that GitHub generates for a heading.
fn anchor(heading: &str) -> String {
    let kept = heading.trim_start_matches('#').trim().to_lowercase();
    let kept = kept.chars().filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
    kept.map(|c| if c == ' ' { '-' } else { c }).collect()
}

/// Returns whether a link in `page` points to an existing file and, if it has an anchor, to an
/// existing heading.
fn link_resolves(page: &Path, target: &str) -> bool {
    let (file, section) = target.split_once('#').unwrap_or((target, ""));
    let folder = page.parent().expect("a page is in a folder");
    let path = if file.is_empty() { page.to_owned() } else { folder.join(file) };
    let text = std::fs::read_to_string(&path).unwrap_or_default();
    let is_the_heading = |line: &str| line.starts_with('#') && anchor(line) == section;
    path.exists() && (section.is_empty() || text.lines().any(is_the_heading))
}

/// Released alerts, charts and messages stay in use, so their documentation links must keep working
/// when a page moves. Each release adds its new links to `released_links.txt`.
#[test]
fn released_links_resolve() {
    // The links are relative to the top of the repository, like those in the README.
    let readme = root().join("README.md");
    for link in include_str!("released_links.txt").lines() {
        assert!(link_resolves(&readme, link), "{link}");
    }
    for link in ["docs/absent.md", "docs/runbooks.md#absent"] {
        assert!(!link_resolves(&readme, link), "{link}");
    }
}

#[test]
fn links_between_pages_resolve() {
    let pages = all_pages();
    let mut broken = BTreeSet::new();
    for (page, text) in &pages {
        for target in text.lines().flat_map(link_targets).filter(|target| !target.contains("://")) {
            if !link_resolves(page, &target) {
                broken.insert(format!("{}: {target}", page.display()));
            }
        }
    }
    assert!(pages.len() > 20, "the pages were not found");
    assert!(broken.is_empty(), "broken links:\n{broken:#?}");
}
