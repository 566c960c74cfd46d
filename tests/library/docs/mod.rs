//! Checks the documentation pages against each other and against the code.

mod cli_page;
mod commands;
mod fields;
mod limits;
mod metrics_page;
mod readme;
mod settings_page;

use paxos_ssh::sidecar::metrics::Metrics;
use paxos_ssh::telemetry::metrics::to_prometheus;
use readme::{outline, spans, targets};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

const ENGLISH: &str = "README.md";
const PORTUGUESE: &str = "README.pt-BR.md";
const TUTORIALS: (&str, &str) = ("docs/start/tutorial.md", "docs/start/tutorial.pt-BR.md");
const CLI_PAGE: &str = "docs/reference/cli.md";
const METRICS_PAGE: &str = "docs/reference/metrics.md";
const SETTINGS_PAGE: &str = "docs/reference/settings.md";
const SIDECAR_PAGE: &str = "docs/reference/sidecar-metrics.md";

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn read(page: &str) -> String {
    std::fs::read_to_string(root().join(page))
        .unwrap_or_else(|error| panic!("cannot read {page}: {error}"))
}

#[test]
fn translated_pages_have_the_same_headings_links_and_commands() {
    for (original, translated) in [(ENGLISH, PORTUGUESE), TUTORIALS] {
        let (mut english, mut portuguese) = (outline(&read(original)), outline(&read(translated)));
        // Each begins with a link to the other.
        assert!(translated.ends_with(&english.links.remove(0)));
        assert!(original.ends_with(&portuguese.links.remove(0)));
        english.links.iter_mut().for_each(|link| *link = link.replace(TUTORIALS.0, TUTORIALS.1));
        assert_eq!(english, portuguese);
    }
    assert!(read(ENGLISH).contains("\ncargo test --release\n"));
}

#[test]
fn an_outline_sees_what_differs() {
    let page = "# A\n\n[a](b.md) `c`\n\n```sh\nls x  # all\n```\n\n| a | b |\n";
    let same = page.replace("# A", "# Outro").replace("# all", "# tudo").replace("[a]", "[o]");
    assert_eq!(outline(page), outline(&same));
    for (from, to) in [("# A", "## A"), ("b.md", "d.md"), ("ls x", "ls y"), ("`c`", "`d`")] {
        assert_ne!(outline(page), outline(&page.replace(from, to)), "{from}");
    }
}

#[test]
fn the_command_reference_is_that_of_the_code() {
    compare(CLI_PAGE, &cli_page::page(&paxos_ssh::cli::ctl::grammar()));
}

#[test]
fn the_page_of_settings_is_that_of_the_code() {
    compare(SETTINGS_PAGE, &settings_page::page());
}

/// Compares a generated page with the committed one, which `UPDATE_GOLDEN` rewrites.
fn compare(name: &str, page: &str) {
    let path = root().join(name);
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&path, page).expect("the page can be written");
    }
    let stored = std::fs::read_to_string(&path).unwrap_or_default();
    let differing = page.lines().zip(stored.lines()).find(|(page, stored)| page != stored);
    assert!(
        page == stored,
        "{name}: set UPDATE_GOLDEN=1 and read the difference; it begins: {differing:?}"
    );
}

#[test]
fn every_metric_is_described_with_its_type_and_labels() {
    let (code, page) =
        (metrics_page::of_the_code(), metrics_page::of_the_page(&read(METRICS_PAGE)));
    let differs = |name: &&String| code.get(*name) != page.get(*name);
    let names: BTreeSet<&String> = code.keys().chain(page.keys()).filter(differs).collect();
    let lines = names.iter().map(|name| {
        format!("{name}: a node has {:?}, the page {:?}", code.get(*name), page.get(*name))
    });
    let lines: Vec<String> = lines.collect();
    assert!(lines.is_empty(), "{METRICS_PAGE} differs from the code:\n{}", lines.join("\n"));
    assert!(code.len() > 80, "the metrics were not found");
}

#[test]
fn every_metric_of_a_sidecar_is_described() {
    let code = to_prometheus(&Metrics::default().render());
    let typed = code.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next());
    let page = read(SIDECAR_PAGE);
    let section = page.lines().skip_while(|line| *line != "## Metrics");
    let rows = section.filter_map(|line| line.strip_prefix("| `")?.split('`').next());
    let rows = rows.filter(|name| name.starts_with("paxos_sidecar_"));
    assert_eq!(rows.collect::<BTreeSet<_>>(), typed.collect::<BTreeSet<_>>());
}

/// Returns the path and text of every documentation page.
fn pages() -> Vec<(PathBuf, String)> {
    let mut pages = Vec::new();
    let manual = std::fs::read_dir(root().join("docs")).expect("the manual is there");
    let parts = manual.map(|entry| entry.expect("the folder can be read").path());
    let others = ["", "docs", "keys"].map(|folder| root().join(folder));
    for folder in parts.filter(|path| path.is_dir()).chain(others) {
        let entries = std::fs::read_dir(folder).expect("the folder is there");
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

#[test]
fn commands_in_pages_exist() {
    let mut refused = Vec::new();
    let mut tried = 0;
    // Skip the command reference, which has placeholders instead of values.
    let reference = root().join(CLI_PAGE);
    for (page, text) in pages().iter().filter(|(page, _)| *page != reference) {
        let typed = commands::typed(text).into_iter().map(|line| (line, true));
        for (line, whole) in typed.chain(commands::named(text).into_iter().map(|c| (c, false))) {
            tried += 1;
            let why = commands::refusal(line, whole);
            refused.extend(why.map(|why| format!("{}: {line}: {why}", page.display())));
        }
    }
    assert!(tried > 100, "the commands were not found");
    assert!(refused.is_empty(), "commands that do not exist:\n{}", refused.join("\n"));
}

#[test]
fn commands_in_hints_exist() {
    fn hinted(path: &Path) -> Vec<String> {
        match std::fs::read_dir(path) {
            Ok(entries) => entries.flat_map(|entry| hinted(&entry.unwrap().path())).collect(),
            Err(_) => commands::hinted(&String::from_utf8_lossy(&std::fs::read(path).unwrap())),
        }
    }
    let mut lines = hinted(&root().join("src"));
    assert!(lines.len() > 100, "the commands were not found");
    // Hints only mention these two commands, without their required arguments.
    lines.retain(|line| !["paxos undo", "paxos members add"].contains(&line.as_str()));
    let refusal = |line: &String| Some(format!("{line}: {}", commands::refusal(line, true)?));
    let refused: Vec<String> = lines.iter().filter_map(refusal).collect();
    assert!(refused.is_empty(), "commands that do not exist:\n{}", refused.join("\n"));
}

#[test]
fn a_command_that_does_not_exist_is_seen() {
    for line in [
        "paxos-ctl deply i.yaml",
        "ssh n1 paxos put k",
        "ls | paxos get k --now",
        "kubectl exec p -- paxos gt",
    ] {
        assert!(commands::refusal(line, true).is_some(), "{line}");
    }
    for line in [
        "paxos -F F --to a,b get k",
        "cargo run --bin paxos-ctl -- plan i.yaml",
        "kubectl -n paxos get x",
    ] {
        assert_eq!(commands::refusal(line, true), None, "{line}");
    }
}

#[test]
fn files_named_in_pages_exist() {
    const FOLDERS: [&str; 5] = ["src/", "tests/", "scripts/", "benches/", "fuzz/"];
    let is_path = |code: &&str| {
        FOLDERS.iter().any(|folder| code.starts_with(folder)) && !code.contains([' ', '…', '*'])
    };
    let mut missing = BTreeSet::new();
    let mut seen = 0;
    for (page, text) in &pages() {
        for path in spans(text).filter(is_path) {
            seen += 1;
            if !root().join(path).exists() {
                missing.insert(format!("{}: {path}", page.display()));
            }
        }
    }
    assert!(seen > 20, "the paths were not found");
    assert!(missing.is_empty(), "files that are not there:\n{missing:#?}");
}

/// Returns the anchor that GitHub generates for a heading.
fn anchor(heading: &str) -> String {
    let kept = heading.trim_start_matches('#').trim().to_lowercase();
    let kept = kept.chars().filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
    kept.map(|c| if c == ' ' { '-' } else { c }).collect()
}

/// Whether the file of a link in `page` exists, and has the heading that the link names.
fn leads_somewhere(page: &Path, target: &str) -> bool {
    let (file, section) = target.split_once('#').unwrap_or((target, ""));
    let folder = page.parent().expect("a page lies in a folder");
    let path = if file.is_empty() { page.to_owned() } else { folder.join(file) };
    let text = std::fs::read_to_string(&path).unwrap_or_default();
    let is_named = |line: &str| line.starts_with('#') && anchor(line) == section;
    path.exists() && (section.is_empty() || text.lines().any(is_named))
}

/// Released alerts, charts and messages stay in use, so their documentation links must keep working
/// when a page moves. Each release adds its new links to `released_links.txt`.
#[test]
fn released_links_lead_somewhere() {
    let top = root().join(ENGLISH);
    for link in include_str!("released_links.txt").lines() {
        assert!(leads_somewhere(&top, link), "{link}");
    }
    for link in ["docs/absent.md", "docs/runbooks.md#absent"] {
        assert!(!leads_somewhere(&top, link), "{link}");
    }
}

#[test]
fn links_between_pages_lead_somewhere() {
    let pages = pages();
    let mut broken = BTreeSet::new();
    for (page, text) in &pages {
        for target in text.lines().flat_map(targets).filter(|target| !target.contains("://")) {
            if !leads_somewhere(page, &target) {
                broken.insert(format!("{}: {target}", page.display()));
            }
        }
    }
    assert!(pages.len() > 20, "the pages were not found");
    assert!(broken.is_empty(), "links that lead nowhere:\n{broken:#?}");
}
