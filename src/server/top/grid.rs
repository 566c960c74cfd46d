//! Lays out and draws the tables of `paxos top`.

use super::shorten::{distinct, truncate};
use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::style::{Color, Style, Stylize};
use ratatui::text::Span;
use ratatui::widgets::Widget;

/// The number of spaces between columns.
const GAP: u16 = 2;

/// The maximum width of every column except the last. Longer text is truncated.
const COLUMN_MAX: usize = 60;

/// A table whose columns are sized to their contents. Columns that do not fit on the screen are
/// omitted.
#[derive(Default)]
pub(super) struct Grid<'a> {
    pub(super) head: &'a [&'static str],
    pub(super) rows: Vec<Vec<Span<'static>>>,
    /// The heading of the column by which the rows are sorted, and whether the order is reversed.
    /// That heading is drawn with an arrow.
    pub(super) sorted: Option<(&'static str, bool)>,
    /// The selected row. The table scrolls to keep it visible.
    pub(super) selected: Option<usize>,
    /// Overrides the maximum width of the first column.
    pub(super) first_max: Option<usize>,
}

impl Grid<'_> {
    /// Returns a column's untruncated width, including the gap and the sort arrow.
    pub(super) fn width_of(&self, column: usize) -> usize {
        let cells = self.rows.iter().map(|row| row[column].width());
        cells.fold(self.head[column].len() + 1, usize::max) + usize::from(GAP)
    }

    /// Shortens the names in the first column to `width`, while keeping them distinguishable.
    pub(super) fn with_names_within(mut self, width: usize) -> Self {
        let names: Vec<&str> = self.rows.iter().map(|row| &*row[0].content).collect();
        let short = distinct(&names, width);
        self.rows.iter_mut().zip(short).for_each(|(row, name)| row[0].content = name.into());
        self.first_max = Some(width);
        self
    }

    /// Draws the table starting at row `scroll`. If necessary, starts at another row, to keep the
    /// selected row visible and to avoid scrolling past the end. Returns the index of the first row
    /// drawn.
    pub(super) fn draw(self, scroll: usize, area: Rect, buffer: &mut Buffer) -> usize {
        let heading = |name: &&str| match self.sorted {
            Some((by, is_reversed)) if by == *name => {
                Span::raw(format!("{name}{}", if is_reversed { '↑' } else { '↓' }))
            }
            _ => Span::raw(name.to_string()),
        };
        let head: Vec<Span<'_>> = self.head.iter().map(heading).collect();

        // Choose the widths from left to right.
        let mut widths = Vec::new();
        let mut free_width = usize::from(area.width);
        for column in 0..head.len() {
            let cells = self.rows.iter().chain([&head]).map(|row| row[column].width());
            let widest = cells.max().unwrap_or(0);
            let is_last = column + 1 == head.len();
            let width_max = if is_last { free_width } else { COLUMN_MAX.min(free_width * 2 / 3) };
            let width = match self.first_max {
                Some(first_max) if column == 0 => widest.min(first_max),
                _ => widest.min(width_max),
            };
            // Omit this column and all later ones if too little of it would be visible.
            if column > 0 && width < widest.min(COLUMN_MAX / 4) {
                break;
            }
            widths.push(width);
            free_width = free_width.saturating_sub(width + usize::from(GAP));
        }

        let height = usize::from(area.height.saturating_sub(1));
        // The scroll position closest to `scroll` at which `row` is visible.
        let scroll_to_show = |row: usize| scroll.max((row + 1).saturating_sub(height)).min(row);
        let scroll = self
            .selected
            .map_or(scroll, scroll_to_show)
            .min(self.rows.len().saturating_sub(height));

        let head = head.into_iter().map(Stylize::bold).collect();
        let rows = std::iter::once(head).chain(self.rows.into_iter().skip(scroll));
        for (cells, line) in rows.zip(area.rows()) {
            let mut x = line.x;
            for (text, width) in cells.into_iter().zip(&widths) {
                let cell_area = Rect { x, width: *width as u16, ..line };
                Span::styled(truncate(&text.content, *width), text.style)
                    .render(cell_area.intersection(line), buffer);
                x += cell_area.width + GAP;
            }
        }

        // Highlight the selected row. The first line of `area` is the heading.
        if let Some(line) =
            self.selected.and_then(|row| area.rows().nth(row.checked_sub(scroll)? + 1))
        {
            buffer.set_style(line, Style::new().fg(Color::Reset).reversed());
        }
        scroll
    }
}
