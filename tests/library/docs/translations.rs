//! Checks that the Portuguese pages match the English originals in everything except their prose.

use super::markdown::link_targets;
use super::read;

const ENGLISH_README: &str = "README.md";
const PORTUGUESE_README: &str = "README.pt-BR.md";
const ENGLISH_TUTORIAL: &str = "docs/start/tutorial.md";
const PORTUGUESE_TUTORIAL: &str = "docs/start/tutorial.pt-BR.md";

/// A page without its prose.
#[derive(Debug, PartialEq, Eq)]
struct Outline {
    /// The level of each heading.
    headings: Vec<usize>,
    /// The link targets, in order.
    links: Vec<String>,
    /// The lines of code blocks, without comments, and the inline code.
    commands: Vec<String>,
    /// The number of column separators in each table row.
    table_rows: Vec<usize>,
}

/// Returns the outline of a Markdown page.
fn outline(page: &str) -> Outline {
    let (mut headings, mut links, mut commands) = (Vec::new(), Vec::new(), Vec::new());
    let mut table_rows = Vec::new();
    let (mut in_code, mut in_diagram) = (false, false);
    for line in page.lines() {
        if line.starts_with("```") {
            in_code = !in_code;
            in_diagram = line == "```text";
            commands.push(line.to_owned());
        } else if in_diagram {
            // The labels are translated, so only the number of lines must agree.
            commands.push(String::new());
        } else if in_code {
            commands.push(line.split("  #").next().unwrap_or_default().trim_end().to_owned());
        } else {
            let level = line.chars().take_while(|c| *c == '#').count();
            headings.extend((level > 0).then_some(level));
            links.extend(link_targets(line));
            commands.extend(line.split('`').skip(1).step_by(2).map(str::to_owned));
            if line.starts_with('|') {
                table_rows.push(line.matches('|').count());
            }
        }
    }
    assert!(!in_code, "a code block is not closed");
    Outline { headings, links, commands, table_rows }
}

#[test]
fn translated_pages_have_the_same_headings_links_and_commands() {
    for (original, translated) in
        [(ENGLISH_README, PORTUGUESE_README), (ENGLISH_TUTORIAL, PORTUGUESE_TUTORIAL)]
    {
        let (mut english, mut portuguese) = (outline(&read(original)), outline(&read(translated)));
        // Each page begins with a link to the other page.
        assert!(translated.ends_with(&english.links.remove(0)));
        assert!(original.ends_with(&portuguese.links.remove(0)));
        english
            .links
            .iter_mut()
            .for_each(|link| *link = link.replace(ENGLISH_TUTORIAL, PORTUGUESE_TUTORIAL));
        assert_eq!(english, portuguese);
    }
    assert!(read(ENGLISH_README).contains("\ncargo test --release\n"));
}

#[test]
fn an_outline_ignores_prose_but_not_structure() {
    let page = "# A\n\n[a](b.md) `c`\n\n```sh\nls x  # all\n```\n\n| a | b |\n";
    let translated =
        page.replace("# A", "# Outro").replace("# all", "# tudo").replace("[a]", "[o]");
    assert_eq!(outline(page), outline(&translated));
    for (from, to) in [("# A", "## A"), ("b.md", "d.md"), ("ls x", "ls y"), ("`c`", "`d`")] {
        assert_ne!(outline(page), outline(&page.replace(from, to)), "{from}");
    }
}
