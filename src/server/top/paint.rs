//! Converts a drawn frame to terminal escape sequences or to plain text.
//!
//! ratatui's own backends are not used because they read the terminal size and environment of the
//! local process, whereas the terminal here may belong to a remote SSH client.

use super::frame;
use super::view::View;
use ratatui::buffer::{Buffer, Cell};
use ratatui::layout::Rect;
use ratatui::style::{Color, Modifier};
use ratatui::text::Span;
use std::fmt::Write;

/// The default size for a terminal that does not report its size.
const DEFAULT_SIZE: (u16, u16) = (80, 24);

/// The maximum size of a frame. It bounds memory usage, because a client can claim any terminal
/// size.
const SIZE_MAX: (u16, u16) = (400, 120);

/// The width of a frame that is printed as plain text.
const PRINTED_COLUMNS: u16 = 120;

/// Remembers the lines on the screen, so that only changed lines are sent.
#[derive(Debug, Default)]
pub(super) struct Painter {
    lines: Vec<String>,
}

impl Painter {
    /// Draws the view, and returns the terminal output that updates the changed lines.
    pub(super) fn changes(&mut self, view: &mut View, (columns, rows): (u32, u32)) -> String {
        let bounded = |given: u32, default: u16, max: u16| match given {
            0 => default,
            _ => u16::try_from(given).unwrap_or(max).min(max),
        };
        let columns = bounded(columns, DEFAULT_SIZE.0, SIZE_MAX.0);
        let rows = bounded(rows, DEFAULT_SIZE.1, SIZE_MAX.1);
        let buffer = frame::draw(view, Rect::new(0, 0, columns, rows), true);
        let styled = |cells| styled_line(cells, !view.query.no_color);
        let lines: Vec<String> = buffer.content.chunks(columns.into()).map(styled).collect();

        // Clear the screen before the first frame, and then rewrite only the changed lines.
        let mut out = String::from(if self.lines.is_empty() { "\x1b[0m\x1b[2J" } else { "" });
        for (row, line) in lines.iter().enumerate() {
            if self.lines.get(row) != Some(line) {
                let _ = write!(out, "\x1b[{};1H{line}", row + 1);
            }
        }
        // Put the cursor at the end of the prompt if it is open, and otherwise in the last corner.
        let typed = view.typed.as_ref().map(|typed| frame::prompt(typed).width() + 1);
        let _ = write!(out, "\x1b[{rows};{}H", typed.unwrap_or(columns.into()));
        self.lines = lines;
        out
    }
}

/// Renders the view as plain text, with all lists in full and without the shortcut bar.
pub(super) fn printed(view: &mut View) -> String {
    let area = Rect::new(0, 0, PRINTED_COLUMNS, frame::rows_to_print(view, PRINTED_COLUMNS));
    plain(&frame::draw(view, area, false)).trim_end().to_owned() + "\n"
}

pub(super) fn plain(buffer: &Buffer) -> String {
    let line = |cells| shown(cells).map(Cell::symbol).collect::<String>().trim_end().to_owned();
    buffer.content.chunks(buffer.area.width.into()).map(|cells| line(cells) + "\n").collect()
}

/// Iterates over the cells of a line, skipping cells that are covered by a preceding wide
/// character.
fn shown(cells: &[Cell]) -> impl Iterator<Item = &Cell> {
    let mut covered = 0;
    cells.iter().filter(move |cell| {
        if covered > 0 {
            covered -= 1;
            return false;
        }
        if !cell.symbol().is_ascii() {
            covered = Span::raw(cell.symbol()).width().saturating_sub(1);
        }
        true
    })
}

fn styled_line(cells: &[Cell], has_colours: bool) -> String {
    const PLAIN: (Color, Modifier) = (Color::Reset, Modifier::empty());
    let is_used = |cell: &Cell| cell.symbol() != " " || cell.modifier.contains(Modifier::REVERSED);
    let used = cells.iter().rposition(is_used).map_or(0, |last| last + 1);
    let mut line = String::new();
    let mut current = PLAIN;
    for cell in shown(&cells[..used]) {
        let style = (if has_colours { cell.fg } else { Color::Reset }, cell.modifier);
        if style != current {
            line.push_str(&sgr_sequence(style));
            current = style;
        }
        line.extend(cell.symbol().chars().filter(|character| !character.is_control()));
    }
    line.push_str(if current == PLAIN { "" } else { "\x1b[0m" });
    // `ESC [K` erases the rest of the line. Omit it if the line is full: the cursor is then still
    // on the last character, which would be erased too.
    line.push_str(if used < cells.len() { "\x1b[K" } else { "" });
    line
}

/// Returns the Select Graphic Rendition sequence for a style (ECMA-48, 8.3.117).
fn sgr_sequence((colour, modifier): (Color, Modifier)) -> String {
    let codes = [
        (modifier.contains(Modifier::BOLD), ";1"),
        (modifier.contains(Modifier::DIM), ";2"),
        (modifier.contains(Modifier::REVERSED), ";7"),
        (colour == Color::Red, ";31"),
        (colour == Color::Green, ";32"),
        (colour == Color::Yellow, ";33"),
        (colour == Color::Magenta, ";35"),
        (colour == Color::Cyan, ";36"),
    ];
    let codes: String = codes.iter().filter(|(is_set, _)| *is_set).map(|(_, code)| *code).collect();
    format!("\x1b[0{codes}m")
}
