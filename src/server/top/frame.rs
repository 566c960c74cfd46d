//! Draws the parts of the `paxos top` screen that all tabs share: the title, the cluster's health,
//! the shortcut bar and the help window.

use super::report::Report;
use super::view::View;
use super::{detail, overview, tabs};
use paxos_ssh_interface::command::show::escape::{one_line, visible_value};
use paxos_ssh_interface::command::show::event::Moment;
use paxos_ssh_interface::command::show::report::StatusReport;
use paxos_ssh_interface::command::words::top::Tab;
use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::style::{Color, Stylize};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Block, Clear, Padding, Paragraph, Widget, Wrap};

const SHORTCUTS: [(&str, &str); 7] = [
    ("q", "quit"),
    ("?", "help"),
    ("1-5", "tab"),
    ("f", "freeze"),
    ("s", "sort"),
    ("/", "prefix"),
    ("↑↓", "scroll"),
];

/// The shortcuts that replace the last entry of `SHORTCUTS` on tabs with selectable rows.
const LIST_SHORTCUTS: [(&str, &str); 2] = [("↑↓", "select"), ("Enter", "open")];

const DETAIL_SHORTCUTS: [(&str, &str); 5] =
    [("q", "quit"), ("?", "help"), ("Esc", "back"), ("f", "freeze"), ("↑↓", "scroll")];

const HELP: &str = "\
1 to 5, Tab, ← →   choose a tab
↑ ↓ PgUp PgDn      select a row, or scroll; also Home and End
Enter, Esc         open the selected key, lock or lease; go back
s, r               sort by the next column; reverse the order
f, Space           freeze or unfreeze the view
/                  filter keys and locks by prefix
Ctrl-L             redraw the screen
q, Ctrl-C          quit

margin   how many more nodes can fail without losing the quorum
LAG      how many log slots the member is behind
RTT      round-trip time from the leader
SYNC     mean time to sync the member's log to disk
CERT     time until the member's next certificate expiry
p99      99th percentile of request latency, measured on the nodes
The first N contenders of a semaphore all hold it.";

/// Draws the whole frame, and clamps the view's scroll positions to the content. `is_live` is false
/// for a frame that is printed once, which has no shortcut bar.
pub(super) fn draw(view: &mut View, area: Rect, is_live: bool) -> Buffer {
    let mut buffer = Buffer::empty(area);
    let bar_height: u16 = if is_live { 1 } else { 0 };
    let body_height = area.height.saturating_sub(2 + bar_height);
    let [title, summary, body, bar] = stacked(area, [1, 1, body_height, bar_height]);
    draw_title(view, title, &mut buffer);
    health_line(view).render(summary, &mut buffer);
    match (&view.report.refused, view.query.tab) {
        (_, Tab::Overview) => overview::draw(view, body, &mut buffer),
        (Some(refused), _) => {
            let lines = ["", &refused.message, &refused.hint].map(|it| Line::raw(one_line(it)));
            Paragraph::new(lines.to_vec()).wrap(Wrap { trim: true }).render(body, &mut buffer);
        }
        (None, _) if view.opened.is_some() => detail::draw(view, body, &mut buffer),
        (None, Tab::Protocol) => tabs::protocol(view, body, &mut buffer),
        (None, Tab::Keys) => tabs::keys(view, body, &mut buffer),
        (None, Tab::Locks) => tabs::locks(view, body, &mut buffer),
        (None, Tab::Users) => tabs::users(view, body, &mut buffer),
    }

    // The bar at the bottom shows the shortcuts, or the prompt while the user types a prefix.
    let shortcut_spans =
        |(key, what)| [Span::raw(key).bold(), Span::raw(format!(" {what}  ")).dim()];
    let offered = match view.query.tab {
        _ if view.opened.is_some() => DETAIL_SHORTCUTS.to_vec(),
        Tab::Keys | Tab::Locks => [&SHORTCUTS[..SHORTCUTS.len() - 1], &LIST_SHORTCUTS].concat(),
        Tab::Overview | Tab::Protocol | Tab::Users => SHORTCUTS.to_vec(),
    };
    let shortcuts = || offered.into_iter().flat_map(shortcut_spans).collect();
    view.typed.as_deref().map_or_else(shortcuts, prompt).render(bar, &mut buffer);

    if view.shows_help {
        let help = Paragraph::new(HELP)
            .block(Block::bordered().title(" help ").padding(Padding::horizontal(1)));
        let lines = HELP.lines().count() as u16;
        let width = area.width.min(72);
        let height = area.height.min(lines + 2);
        let area = Rect::new((area.width - width) / 2, (area.height - height) / 2, width, height);
        Clear.render(area, &mut buffer);
        help.render(area, &mut buffer);
    }
    buffer
}

/// Splits `area` from top to bottom into parts with the given heights, clipping the parts that do
/// not fit. ratatui's `Layout` could do this too, but its constraint solver takes longer than
/// drawing the whole frame.
pub(super) fn stacked<const N: usize>(mut area: Rect, heights: [u16; N]) -> [Rect; N] {
    heights.map(|height| {
        let part = Rect { height: height.min(area.height), ..area };
        area.y += part.height;
        area.height -= part.height;
        part
    })
}

/// Returns a frame height that is large enough to show every list in full.
pub(super) fn rows_to_print(view: &View, columns: u16) -> u16 {
    const OTHER_ROWS: usize = 24;
    let Report { protocol, keys, locks, users, .. } = &view.report;
    // The locks tab gives its upper table at most half of the height, hence the factor 2.
    let rows = view.report.leader_or_self().status.members.len()
        + detail::lines(view, columns).len()
        + protocol.as_ref().map_or(0, Vec::len)
        + keys.as_ref().map_or(0, |keys| keys.rows.len())
        + users.as_ref().map_or(0, |it| it.users.len())
        + locks.as_ref().map_or(0, |locks| 2 * locks.contenders.len().max(locks.leases.len()));
    u16::try_from(rows + OTHER_ROWS).unwrap_or(u16::MAX)
}

pub(super) fn prompt(typed: &[u8]) -> Line<'static> {
    Line::from(vec!["prefix: ".bold(), visible_value(typed).into()])
}

fn draw_title(view: &View, area: Rect, buffer: &mut Buffer) {
    let status = &view.report.node.status;
    let mut spans = vec![one_line(&status.cluster).bold()];
    spans.push(format!(" at {}  ", one_line(&status.node)).into());
    for (number, tab) in (1..).zip(Tab::ALL) {
        let name = Span::raw(format!(" {number} {} ", tab.name()));
        spans.push(if tab == view.query.tab { name.reversed() } else { name });
    }
    let title = Line::from(spans);
    let time = format!("{} UTC", time_of_day(view.report.at));
    if title.width() + time.len() < area.width.into() {
        Line::raw(time).right_aligned().render(area, buffer);
    }
    title.render(area, buffer);
}

/// Returns the status to show in the health line. If the connected node reports that it is healthy,
/// the leader's status is used instead, because the leader may know of other problems.
pub(super) fn headline_status(report: &Report) -> &StatusReport {
    let own = &report.node.status;
    if own.health == "healthy" { &report.leader_or_self().status } else { own }
}

fn health_line(view: &View) -> Line<'static> {
    let label = |text: &str, colour| Span::raw(format!(" {text} ")).fg(colour).bold().reversed();
    if let Some(failure) = &view.failure {
        let since = time_of_day(view.refreshed_at);
        let why = one_line(&failure.message);
        return Line::from(vec![
            label("NO RESPONSE", Color::Red),
            format!(" since {since}: {why}").into(),
        ]);
    }
    let status = headline_status(&view.report);
    let health = one_line(&status.health).to_uppercase().replace('_', " ");
    let mut spans = vec![label(&health, health_colour(&status.health))];
    spans.extend(view.is_frozen.then(|| label("FROZEN", Color::Cyan)));
    spans.push(match &status.leader {
        Some(leader) => format!("  leader {}", one_line(leader)).bold(),
        None => "  no leader".red().bold(),
    });
    let quorum = &status.quorum;
    let votes = quorum.reachable;
    let needed = quorum.phase1.max(quorum.phase2);
    spans.push(format!("  {votes} of {} acceptors, ", quorum.acceptors).into());
    let sample = view.report.samples().find(|sample| sample.status.node == status.node);
    spans.push(match sample.and_then(|it| it.margin) {
        _ if votes < needed => format!("{needed} needed").red(),
        None => "margin unknown".into(),
        Some(margin @ ..0) => format!("margin {margin}").red(),
        Some(0) => "margin 0".yellow(),
        Some(margin) => format!("margin {margin}").into(),
    });
    spans.push(format!("  slot {}", grouped(status.chosen_slot)).into());
    Line::from(spans)
}

pub(super) fn health_colour(health: &str) -> Color {
    match health {
        "healthy" => Color::Green,
        "degraded" => Color::Yellow,
        _ => Color::Red,
    }
}

/// Formats a time as `HH:MM:SS`.
pub(super) fn time_of_day(moment: Moment) -> String {
    moment.time_of_day().chars().take("00:00:00".len()).collect()
}

/// Formats a number with commas as thousands separators.
pub(super) fn grouped(number: u64) -> String {
    match number {
        ..1000 => number.to_string(),
        _ => format!("{},{:03}", grouped(number / 1000), number % 1000),
    }
}

/// Creates a table cell, and escapes any control characters in `text`. The node that sent the text
/// should already have escaped them, but this function does not rely on that.
pub(super) fn cell(text: impl AsRef<str>) -> Span<'static> {
    Span::raw(one_line(text.as_ref()))
}
