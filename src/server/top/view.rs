//! The UI state of `paxos top`, and the handling of key presses and new data.

use super::keyboard::{Key, Keyboard};
use super::load::Load;
use super::report::Report;
use paxos_ssh_interface::command::show::event::Moment;
use paxos_ssh_interface::command::words::top::{Tab, TopQuery};
use paxos_ssh_interface::wire::error::Failure;

/// The maximum length of the key prefix that the user can type to filter a list. It is more than
/// fits on a screen line, and less than the maximum size of a key.
const TYPED_BYTES_MAX: usize = 512;

/// The number of rows that Page Up and Page Down scroll.
const PAGE_ROWS: usize = 10;

const CTRL_C: u8 = 0x03;
const CTRL_D: u8 = 0x04;
const CTRL_L: u8 = 0x0c;
const CTRL_U: u8 = 0x15;

// The Backspace key sends one of these two bytes, depending on the terminal.
const CTRL_H: u8 = 0x08;
const DELETE: u8 = 0x7f;

/// The action to take after handling key presses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Next {
    Continue,
    Redraw,
    Quit,
}

/// The item that a selectable row represents.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Subject {
    Key(Vec<u8>),
    Lock { name: String, token: u64 },
    Lease(String),
}

#[derive(Debug)]
pub(super) struct View {
    pub(super) query: TopQuery,
    pub(super) report: Report,
    pub(super) load: Load,
    /// The error, if the last refresh failed and `report` is therefore stale.
    pub(super) failure: Option<Failure>,
    /// The time when the last report arrived. It is updated even while the user has frozen the
    /// view.
    pub(super) refreshed_at: Moment,
    /// The number of times the user has pressed `s`, which cycles through the sort columns.
    sort: usize,
    pub(super) is_reversed: bool,
    pub(super) is_frozen: bool,
    pub(super) shows_help: bool,
    /// The scroll offset in rows. It counts from the bottom on the protocol tab, and from the top
    /// elsewhere.
    pub(super) scroll: usize,
    /// The scroll offset of the lease table or of the detail page.
    pub(super) lower_scroll: usize,
    /// The index of the selected row. An index past the end selects the last row.
    pub(super) cursor: usize,
    /// The item whose detail page is shown instead of the list.
    pub(super) opened: Option<Subject>,
    /// The text in the prefix prompt, or `None` if the prompt is closed.
    pub(super) typed: Option<Vec<u8>>,
    keyboard: Keyboard,
}

impl View {
    pub(super) fn new(report: Report, query: TopQuery) -> View {
        let mut load = Load::default();
        load.add(&report);
        View {
            opened: query.key.clone().map(Subject::Key),
            query,
            refreshed_at: report.at,
            report,
            load,
            failure: None,
            sort: 0,
            is_reversed: false,
            is_frozen: false,
            shows_help: false,
            scroll: 0,
            lower_scroll: 0,
            cursor: 0,
            typed: None,
            keyboard: Keyboard::default(),
        }
    }

    pub(super) fn update(&mut self, report: Result<Report, Failure>) {
        match report {
            Ok(report) => {
                self.refreshed_at = report.at;
                self.failure = None;
                if !self.is_frozen {
                    self.load.add(&report);
                    // Keep the same item selected when other rows are added or removed.
                    let selected = self.selected_subject();
                    self.report = report;
                    let now_at = self.subjects().into_iter().position(|it| Some(it) == selected);
                    self.cursor = now_at.unwrap_or(self.cursor);
                } else if self.report.key.is_none() {
                    // A key that is opened while the view is frozen still needs its details once.
                    self.report.key = report.key;
                }
            }
            Err(failure) => self.failure = Some(failure),
        }
    }

    /// Returns the current sort column, given a table's sortable columns.
    pub(super) fn sorted_by(&self, columns: &[&'static str]) -> &'static str {
        columns[self.sort % columns.len()]
    }

    pub(super) fn press_all(&mut self, bytes: &[u8]) -> Next {
        let keys = self.keyboard.decode(bytes);
        keys.into_iter().map(|key| self.press(key)).max().unwrap_or(Next::Continue)
    }

    fn press(&mut self, key: Key) -> Next {
        let tab_after = |steps: usize| Tab::ALL[(self.query.tab as usize + steps) % Tab::ALL.len()];
        match key {
            Key::Byte(CTRL_C) => return Next::Quit,
            Key::Byte(CTRL_L) => return Next::Redraw,
            _ if self.typed.is_some() => self.edit(key),
            Key::Byte(b'q' | b'Q' | CTRL_D) => return Next::Quit,
            _ if self.shows_help => self.shows_help = false,
            Key::Byte(b'?' | b'h') => self.shows_help = true,
            Key::Escape | Key::Left | Key::Byte(CTRL_H | DELETE) if self.opened.is_some() => {
                self.show(None);
            }
            Key::Byte(b'\r' | b'\n') if self.opened.is_none() => self.show(self.selected_subject()),
            Key::Byte(digit @ b'1'..=b'5') => self.open(Tab::ALL[usize::from(digit - b'1')]),
            Key::Byte(b'\t') | Key::Right => self.open(tab_after(1)),
            Key::Left => self.open(tab_after(Tab::ALL.len() - 1)),
            Key::Byte(b'f' | b' ') => self.is_frozen = !self.is_frozen,
            Key::Byte(b's') => self.sort = self.sort.wrapping_add(1),
            Key::Byte(b'r') => self.is_reversed = !self.is_reversed,
            Key::Byte(b'/') => self.typed = Some(self.query.prefix.clone()),
            Key::Up | Key::Byte(b'k') => self.scroll_by(true, 1),
            Key::Down | Key::Byte(b'j') => self.scroll_by(false, 1),
            Key::PageUp => self.scroll_by(true, PAGE_ROWS),
            Key::PageDown => self.scroll_by(false, PAGE_ROWS),
            Key::Home => self.scroll_by(true, usize::MAX),
            Key::End => self.scroll_by(false, usize::MAX),
            Key::Byte(_) | Key::Escape => {}
        }
        Next::Continue
    }

    /// Switches to a tab, and resets the sort order and the position.
    fn open(&mut self, tab: Tab) {
        self.query.tab = tab;
        self.report.refused = None;
        self.sort = 0;
        self.scroll = 0;
        self.is_reversed = false;
        self.is_frozen = false;
        self.cursor = 0;
        self.show(None);
    }

    /// Opens the detail page of `subject`, or closes the page if `subject` is `None`.
    fn show(&mut self, subject: Option<Subject>) {
        self.query.key =
            if let Some(Subject::Key(key)) = &subject { Some(key.clone()) } else { None };
        self.opened = subject;
        self.lower_scroll = 0;
        self.report.key = None;
    }

    /// Scrolls or moves the selection by `rows`. The position is clamped later, when the frame is
    /// drawn.
    fn scroll_by(&mut self, is_up: bool, rows: usize) {
        let selected = self.selected();
        let (position, from) = match (&self.opened, selected) {
            (Some(_), _) => (&mut self.lower_scroll, None),
            (None, Some(_)) => (&mut self.cursor, selected),
            (None, None) => (&mut self.scroll, None),
        };
        let from = from.unwrap_or(*position);
        // The protocol tab counts rows from the bottom, so its direction is inverted.
        let counts_from_bottom = self.query.tab == Tab::Protocol;
        *position = if is_up == counts_from_bottom {
            from.saturating_add(rows)
        } else {
            from.saturating_sub(rows)
        };
    }

    fn edit(&mut self, key: Key) {
        let Some(typed) = &mut self.typed else { return };
        match key {
            Key::Escape => self.typed = None,
            Key::Byte(b'\r' | b'\n') => {
                self.query.prefix = self.typed.take().unwrap_or_default();
                self.open(if self.query.tab == Tab::Locks { Tab::Locks } else { Tab::Keys });
            }
            Key::Byte(CTRL_U) => typed.clear(),
            // Backspace removes all the bytes of the last UTF-8 character. Its continuation bytes
            // have the form 0b10xx_xxxx.
            Key::Byte(CTRL_H | DELETE) => while typed.pop().is_some_and(|it| it & 0xc0 == 0x80) {},
            Key::Byte(byte @ b' '..) if typed.len() < TYPED_BYTES_MAX => typed.push(byte),
            _ => {}
        }
    }
}
