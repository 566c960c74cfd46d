//! Checks the documentation pages against each other and against the code. This file has the
//! functions that load the pages.

mod cli_page;
mod commands;
mod frame_samples;
mod json_fields;
mod limits;
mod links;
mod markdown;
mod metrics_page;
mod settings_page;
mod translations;

use std::path::{Path, PathBuf};

const CLI_PAGE: &str = "docs/reference/cli.md";

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Reads a page, given its path in the repository.
fn read(page: &str) -> String {
    std::fs::read_to_string(root().join(page))
        .unwrap_or_else(|error| panic!("cannot read {page}: {error}"))
}

/// Compares a generated page with the committed file. With `UPDATE_GOLDEN=1`, rewrites the file.
fn assert_up_to_date(name: &str, page: &str) {
    let path = root().join(name);
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&path, page).expect("the page can be written");
    }
    let stored = std::fs::read_to_string(&path).unwrap_or_default();
    let differing = page.lines().zip(stored.lines()).find(|(page, stored)| page != stored);
    assert!(
        page == stored,
        "{name} is out of date; set UPDATE_GOLDEN=1. The first difference is {differing:?}"
    );
}

/// Returns the path and text of every documentation page.
fn all_pages() -> Vec<(PathBuf, String)> {
    let mut pages = Vec::new();
    let manual = std::fs::read_dir(root().join("docs")).expect("the folder `docs` exists");
    let sections = manual.map(|entry| entry.expect("the folder can be read").path());
    let others = ["", "docs", "keys"].map(|folder| root().join(folder));
    for folder in sections.filter(|path| path.is_dir()).chain(others) {
        let entries = std::fs::read_dir(folder).expect("the folder exists");
        for entry in entries {
            let path = entry.expect("the folder can be read").path();
            if path.extension().is_some_and(|extension| extension == "md") {
                let text = std::fs::read_to_string(&path).expect("a page is text");
                pages.push((path, text));
            }
        }
    }
    pages
}
