//! Draws the detail page that `paxos top` shows when the user opens a key, lock or lease.

use super::frame::grouped;
use super::report::{Contender, HolderReport, KeyDetail, LeaseRow, PastChange};
use super::shorten::wrapped;
use super::tabs::position_cell;
use super::view::{Subject, View};
use paxos_ssh_interface::command::show::coordination::age;
use paxos_ssh_interface::command::show::escape::{one_line, visible};
use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::style::Stylize;
use ratatui::text::{Line, Span};
use ratatui::widgets::{Paragraph, Widget};

/// The width of a field's label, in columns.
const LABEL: usize = 12;

pub(super) fn draw(view: &mut View, area: Rect, buffer: &mut Buffer) {
    let mut lines = lines(view, area.width);
    let height = usize::from(area.height);
    view.lower_scroll = view.lower_scroll.min(lines.len().saturating_sub(height));
    let shown: Vec<_> = lines.drain(view.lower_scroll..).take(height).collect();
    Paragraph::new(shown).render(area, buffer);
}

/// Returns the lines of the detail page, or an empty list if no item is open.
pub(super) fn lines(view: &View, columns: u16) -> Vec<Line<'static>> {
    let Some(subject) = &view.opened else { return Vec::new() };
    let mut page = Page { lines: vec![Line::default()], columns: columns.into() };
    let (contenders, leases) = view.lock_rows();
    match subject {
        Subject::Key(key) => page.key(view, key),
        Subject::Lock { name, .. } => {
            page.field("lock", name);
            let mut queue: Vec<_> = contenders.into_iter().filter(|it| it.lock == *name).collect();
            queue.sort_by_key(|contender| contender.place);
            queue.iter().for_each(|contender| page.contender(contender));
            if queue.is_empty() {
                page.remark("This lock is free, or no longer among the listed locks.");
            }
        }
        Subject::Lease(id) => match leases.iter().find(|lease| lease.id == *id) {
            Some(lease) => page.lease(lease),
            None => {
                page.field("lease", id);
                page.remark("This lease is gone, or no longer among the listed leases.");
            }
        },
    }
    page.lines
}

/// A builder for the detail page. It wraps long text instead of truncating it.
struct Page {
    lines: Vec<Line<'static>>,
    columns: usize,
}

impl Page {
    /// Adds a labelled value. If the value wraps, only its first line has the label.
    fn field(&mut self, mut label: &str, text: &str) {
        for part in wrapped(&one_line(text), self.columns.saturating_sub(LABEL)) {
            let label = format!("{:LABEL$}", std::mem::take(&mut label));
            self.lines.push(Line::from(vec![label.bold(), Span::raw(part.to_owned())]));
        }
    }

    fn text(&mut self, text: &str) {
        let text = one_line(text);
        self.lines.extend(wrapped(&text, self.columns).into_iter().map(|it| it.to_owned().into()));
    }

    fn remark(&mut self, text: &str) {
        self.text("");
        self.text(text);
    }

    fn key(&mut self, view: &View, key: &[u8]) {
        let name = visible(key);
        self.field("key", &name);
        if let Some(detail) = view.report.key.as_ref().filter(|detail| detail.key == name) {
            return self.key_detail(detail);
        }
        // There are no details for this key, so show the summary from the list of keys. Details
        // arrive with the next refresh.
        let Some(row) = view.key_rows().into_iter().find(|row| row.whole_key() == key) else {
            return self.remark("There is no such key.");
        };
        self.field("revision", &grouped(row.revision));
        self.field("bytes", &grouped(row.bytes as u64));
        self.remark(&row.value);
    }

    fn key_detail(&mut self, key: &KeyDetail) {
        let [revision, created, version] =
            [key.revision, key.create_revision, key.version].map(grouped);
        self.field("revision", &format!("{revision}; created at {created}; version {version}"));
        self.field("bytes", &grouped(key.bytes as u64));
        let labels = std::iter::once("changed").chain(std::iter::repeat(""));
        for (PastChange { revision, age_seconds, user }, label) in key.changes.iter().zip(labels) {
            let ago = age(*age_seconds);
            let revision = grouped(*revision);
            self.field(label, &format!("{ago} ago by {user}, revision {revision}"));
        }
        key.lease.iter().for_each(|lease| self.lease(lease));
        self.text("");
        key.lines.iter().for_each(|line| self.text(line));
        if key.shown_bytes < key.bytes {
            let shown = grouped(key.shown_bytes as u64);
            self.remark(&format!("Showing the first {shown} bytes; paxos get prints them all."));
        }
    }

    fn contender(&mut self, contender: &Contender) {
        self.lines.extend([Line::default(), position_cell(contender).into()]);
        self.field("token", &contender.token.to_string());
        self.field("lease", &format!("{}; {}s left", contender.lease, contender.remaining_seconds));
        self.holder(&contender.holder);
        if !contender.value.is_empty() {
            self.field("value", &contender.value);
        }
    }

    fn lease(&mut self, lease: &LeaseRow) {
        let LeaseRow { id, remaining_seconds, ttl_seconds, .. } = lease;
        self.field("lease", &format!("{id}; {remaining_seconds}s of {ttl_seconds}s left"));
        self.holder(&lease.holder);
        let labels = std::iter::once("first keys").chain(std::iter::repeat(""));
        lease.keys.iter().zip(labels).for_each(|(key, label)| self.field(label, key));
    }

    fn holder(&mut self, holder: &HolderReport) {
        if let Some(seconds) = holder.age_seconds {
            let user = holder.user.as_ref().map(|user| format!(" to {user}")).unwrap_or_default();
            self.field("granted", &format!("{} ago{user}", age(seconds)));
        }
        holder.note.iter().for_each(|note| self.field("note", note));
    }
}
