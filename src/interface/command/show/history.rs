//! Renders the output of `paxos history`, as JSON lines or as a table that is printed page by page.

use super::coordination::{age, item_fields};
use super::escape::{visible, visible_value};
use super::fields::Fields;
use paxos_ssh_core::store::history::lookback::{Change, Changes};

const HEAD: [&str; 6] = ["REVISION", "AGO", "USER", "CHANGE", "KEY", "VALUE\tPREVIOUS"];

/// Returns `put` or `delete`.
pub(crate) fn change_type(change: &Change) -> &'static str {
    if change.item.is_some() { "put" } else { "delete" }
}

/// Formats a user name for the table. If the client also reported a Unix login name, the result is
/// `USER (LOGIN)`.
pub fn user_text(user: &str, login: Option<&str>) -> String {
    let login = login.map(|login| format!(" ({})", visible(login.as_bytes()))).unwrap_or_default();
    if user.is_empty() { "-".to_owned() } else { visible(user.as_bytes()) + &login }
}

pub(crate) fn change_fields(change: &Change, has_values: bool) -> Fields {
    let deleted =
        || Fields::default().with("key", change.key.clone()).with("revision", change.revision);
    Fields::default()
        .with("type", change_type(change))
        .and(change.item.as_ref().map_or_else(deleted, |item| item_fields(item, has_values)))
        .with("age_seconds", change.age_millis / 1000)
        .with("user", change.user.to_string())
        .with_some("login", change.login.clone())
        .with_some("previous", change.previous.as_ref().map(|it| item_fields(it, has_values)))
}

/// Returns the fields of the final JSON line: the history's range of revisions, and whether the
/// output was truncated by a limit.
pub(crate) fn end_fields(page: &Changes, more: bool) -> Fields {
    Fields::default()
        .with("type", "end")
        .with("first_revision", page.first)
        .with("first_age_seconds", page.first_age_millis / 1000)
        .with("revision", page.last)
        .with("more", more)
}

/// Builds the table incrementally. Unless values are shown, consecutive changes with the same
/// revision and type are merged into one row.
#[derive(Default)]
pub(crate) struct HistoryTable {
    has_values: bool,
    /// The last row, into which more changes may still be merged. Holds the row's first change, and
    /// the number of further changes merged so far.
    open: Option<(Change, u64)>,
    rows: Vec<Vec<String>>,
    /// The column widths, which never shrink between pages. Empty until the header is printed.
    widths: Vec<usize>,
}

impl HistoryTable {
    pub(crate) fn new(has_values: bool) -> HistoryTable {
        HistoryTable { has_values, ..HistoryTable::default() }
    }

    pub(crate) fn push(&mut self, change: Change) {
        let row_of = |change: &Change| (change.revision, change_type(change));
        match &mut self.open {
            Some((first, more)) if !self.has_values && row_of(first) == row_of(&change) => {
                *more += 1;
            }
            _ => {
                self.close_row();
                self.open = Some((change, 0));
            }
        }
    }

    fn close_row(&mut self) {
        let Some((change, more)) = self.open.take() else { return };
        let more = if more > 0 { format!(" (and {more} more)") } else { String::new() };
        let mut row = vec![
            change.revision.to_string(),
            age(change.age_millis / 1000),
            user_text(&change.user, change.login.as_deref()),
            change_type(&change).to_owned(),
            visible(&change.key) + &more,
        ];
        if self.has_values {
            // A tab separates the two values, because they may be too long to align.
            let values = [change.item, change.previous];
            let shown =
                values.map(|item| item.map_or(String::new(), |it| visible_value(&it.value)));
            row.push(shown.join("\t"));
        }
        self.rows.push(row);
    }

    /// Formats and removes the finished rows.
    pub(crate) fn take(&mut self) -> String {
        // Put the header before the first row of the first page.
        if self.widths.is_empty()
            && let Some(columns) = self.rows.first().map(Vec::len)
        {
            self.rows.insert(0, HEAD[..columns].iter().map(|&name| name.to_owned()).collect());
            self.widths = vec![0; columns];
        }
        // The last column needs no padding, so its width stays 0.
        for row in &self.rows {
            for (width, cell) in self.widths.iter_mut().zip(&row[..row.len() - 1]) {
                *width = cell.chars().count().max(*width);
            }
        }
        let line = |row: Vec<String>| {
            let cells = row.iter().zip(&self.widths).map(|(cell, &width)| format!("{cell:width$}"));
            cells.collect::<Vec<_>>().join("  ").trim_end().to_owned() + "\n"
        };
        self.rows.drain(..).map(line).collect()
    }

    /// Formats the remaining rows, and a footer with the oldest revision in the history.
    pub(crate) fn finish(mut self, page: &Changes, more: bool) -> String {
        self.close_row();
        let rows = self.take();
        // If no header was ever printed, there were no rows.
        let before = match (self.widths.is_empty(), more) {
            (true, _) => "no changes; ",
            (_, true) => "more changes follow; ",
            _ => "",
        };
        let first = page.first;
        let ago = age(page.first_age_millis / 1000);
        match first > page.last {
            true => format!("{rows}{before}the history is empty, and begins at revision {first}\n"),
            false => format!("{rows}{before}the history begins at revision {first}, {ago} ago\n"),
        }
    }
}
