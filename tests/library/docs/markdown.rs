//! Extracts links and inline code from Markdown.

/// Returns the link targets in a line.
pub fn link_targets(line: &str) -> impl Iterator<Item = String> {
    let after_brackets = line.split("](").skip(1);
    after_brackets.filter_map(|rest| rest.split_once(')')).map(|(target, _)| target.to_owned())
}

/// Returns a page's inline code spans, excluding code blocks.
pub fn code_spans(page: &str) -> impl Iterator<Item = &str> {
    let prose = page.split("```").step_by(2).flat_map(str::lines);
    prose.flat_map(|line| line.split('`').skip(1).step_by(2))
}
