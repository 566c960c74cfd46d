//! Extracts the language-independent structure of a page, so that translations can be compared.

/// A page without its prose.
#[derive(Debug, PartialEq, Eq)]
pub struct Outline {
    /// The level of each heading.
    pub headings: Vec<usize>,
    /// Where links lead, in order.
    pub links: Vec<String>,
    /// The lines of code blocks, without comments, and the words in `code`.
    pub commands: Vec<String>,
    /// The columns and rows of tables.
    pub table_rows: Vec<usize>,
}

/// Returns the outline of a Markdown page.
pub fn outline(page: &str) -> Outline {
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
            links.extend(targets(line));
            commands.extend(line.split('`').skip(1).step_by(2).map(str::to_owned));
            if line.starts_with('|') {
                table_rows.push(line.matches('|').count());
            }
        }
    }
    assert!(!in_code, "a code block is not closed");
    Outline { headings, links, commands, table_rows }
}

/// Returns the link targets in a line.
pub fn targets(line: &str) -> impl Iterator<Item = String> {
    let ends = line.split("](").skip(1);
    ends.filter_map(|rest| rest.split_once(')')).map(|(target, _)| target.to_owned())
}

/// Returns a page's inline code spans, excluding code blocks.
pub fn spans(page: &str) -> impl Iterator<Item = &str> {
    let prose = page.split("```").step_by(2).flat_map(str::lines);
    prose.flat_map(|line| line.split('`').skip(1).step_by(2))
}
