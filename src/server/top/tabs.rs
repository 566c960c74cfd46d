//! Draws the `paxos top` tabs other than the overview: protocol events, keys, locks (with leases
//! and watchers), and users.

use super::frame::{cell, grouped, stacked};
use super::grid::Grid;
use super::report::{Contender, HolderReport, KeyRow, LeaseRow, Locks};
use super::selection::{KEY_SORTS, LOCK_SORTS};
use super::view::View;
use paxos_ssh_interface::command::show::coordination::age;
use paxos_ssh_interface::command::show::escape::{one_line, visible};
use paxos_ssh_interface::command::show::event::{Columns, ProtocolEvent, What};
use paxos_ssh_interface::command::show::users::{HEAD, UserRow};
use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::style::{Color, Stylize};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Paragraph, Widget};
use std::cmp::Reverse;

const LEGEND: [&str; 2] = [
    "Phase 1 elects a leader: a node sends Prepare, and a quorum returns Promise.",
    "Phase 2 chooses slots: the leader sends Accept, and a quorum returns Accepted.",
];

/// Splits `area` into a header of `lines` rows and a body.
fn split(lines: u16, area: Rect) -> [Rect; 2] {
    let [_, above, rest] = stacked(area, [1, lines, u16::MAX]);
    [above, rest]
}

pub(super) fn protocol(view: &mut View, area: Rect, buffer: &mut Buffer) {
    let [legend, list] = split(LEGEND.len() as u16, area);
    Paragraph::new(LEGEND.map(Line::raw).to_vec()).dim().render(legend, buffer);
    let Some(events) = &view.report.protocol else { return };
    let members = view.report.node.status.members.iter().filter(|it| !it.roles.is_empty());
    let columns = Columns::for_names(members.map(|member| member.name.as_str()));
    let hidden = events.len().saturating_sub(list.height.into());
    view.scroll = view.scroll.min(hidden);
    let line = |event: &ProtocolEvent| {
        let colour = match event.what {
            What::Prepare | What::Promise | What::Campaigns | What::PreVoting => Color::Yellow,
            What::Accept | What::Accepted => Color::Cyan,
            What::Learned | What::Leads | What::Follows => Color::Green,
            What::Refused | What::LeaderLost | What::StepsDown | What::Fenced => Color::Red,
            _ => Color::Reset,
        };
        Line::from(cell(event.to_line(columns).trim_end()).fg(colour))
    };
    let shown = events.iter().skip(hidden - view.scroll).take(list.height.into());
    Paragraph::new(shown.map(line).collect::<Vec<_>>()).render(list, buffer);
}

pub(super) fn keys(view: &mut View, area: Rect, buffer: &mut Buffer) {
    let Some(keys) = &view.report.keys else { return };
    let [above, table] = split(1, area);
    let which = match keys.prefix.as_str() {
        "" => String::new(),
        prefix => format!(" under {}", one_line(prefix)),
    };
    let first = if keys.more { "the first " } else { "" };
    let count = counted(keys.rows.len() as u64, "key");
    let revision = grouped(keys.revision);
    Line::raw(format!("{first}{count}{which} at revision {revision}")).render(above, buffer);

    let cells = |row: &KeyRow| {
        let revision = grouped(row.revision);
        let bytes = grouped(row.bytes as u64);
        // Show the full key if the node sent it. `row.key` may be truncated, so long keys that
        // differ only near the end would look the same.
        let key = row.whole_key_base64.as_ref().map(|_| visible(&row.whole_key()));
        vec![
            cell(key.as_ref().unwrap_or(&row.key)).cyan(),
            cell(revision),
            cell(bytes),
            cell(&row.value),
        ]
    };
    let grid = Grid {
        head: &["KEY", "REVISION", "BYTES", "VALUE"],
        rows: view.key_rows().into_iter().map(cells).collect(),
        sorted: Some((view.sorted_by(&KEY_SORTS), view.is_reversed)),
        selected: view.selected(),
        first_max: None,
    };

    // The keys get the width that the numbers and values leave, but at least a third of the table.
    let numbers = grid.width_of(1) + grid.width_of(2);
    let width = usize::from(table.width);
    let for_values = grid.width_of(3).min(width / 4 + 2);
    let grid = grid.with_names_within(width.saturating_sub(numbers + for_values).max(width / 3));
    view.scroll = grid.draw(view.scroll, table, buffer);
}

pub(super) fn locks(view: &mut View, area: Rect, buffer: &mut Buffer) {
    let Some(locks) = &view.report.locks else { return };
    let [above, rest] = split(2, area);
    Paragraph::new(lock_summary(view, locks)).render(above, buffer);
    let height = (locks.contenders.len() as u16 + 1).min(rest.height / 2);
    let [upper, _, lower] = stacked(rest, [height, 1, u16::MAX]);
    let (contenders, leases) = view.lock_rows();

    let contender = |row: &&Contender| {
        let [user, age, note] = holder_cells(&row.holder);
        let token = cell(row.token.to_string());
        let left = seconds(row.remaining_seconds);
        vec![cell(&row.lock), position_cell(row), user, age, left, token, cell(&row.value), note]
    };
    let lease = |row: &&LeaseRow| {
        let [user, age, _] = holder_cells(&row.holder);
        let [ttl, left] = [row.ttl_seconds, row.remaining_seconds].map(seconds);
        vec![cell(&row.id), ttl, left, user, age, cell(row.keys.join("  "))]
    };

    let sorted = Some((view.sorted_by(&LOCK_SORTS), view.is_reversed));
    // The selection runs through the rows of the locks, and then through those of the leases.
    let selected_lease = view.selected().and_then(|row| row.checked_sub(contenders.len()));
    let lock_table = Grid {
        head: &["LOCK", "PLACE", "USER", "AGE", "LEFT", "TOKEN", "VALUE", "NOTE"],
        rows: contenders.iter().map(contender).collect(),
        sorted,
        selected: if selected_lease.is_none() { view.selected() } else { None },
        first_max: None,
    };
    let lease_table = Grid {
        head: &["LEASE", "TTL", "LEFT", "USER", "AGE", "KEYS"],
        rows: leases.iter().map(lease).collect(),
        sorted,
        selected: selected_lease,
        first_max: None,
    };
    let lock_table = lock_table.with_names_within(usize::from(upper.width / 3));
    view.scroll = lock_table.draw(view.scroll, upper, buffer);
    view.lower_scroll = lease_table.draw(view.lower_scroll, lower, buffer);
}

pub(super) fn users(view: &mut View, area: Rect, buffer: &mut Buffer) {
    let Some(report) = &view.report.users else { return };
    let notes: Vec<_> = report.notes().map(Line::raw).collect();
    let [above, table] = split(notes.len() as u16, area);
    Paragraph::new(notes).yellow().render(above, buffer);
    let column = view.sorted_by(&HEAD);
    let mut rows = Vec::from_iter(&report.users);
    let figure = |row: &UserRow| match column {
        "CONNS" => row.connections,
        "WATCHES" => row.watches,
        "LEASES" => row.leases.unwrap_or(0),
        "REQ/S" => row.requests_per_second,
        "BYTES/S" => row.bytes_per_second,
        "ROWS/S" => row.rows_per_second,
        "REFUSALS" => row.refusals,
        // Keep the report's order, which is by load.
        _ => 0,
    };
    rows.sort_by_key(|row| Reverse(figure(row)));
    let grid = Grid {
        head: &HEAD,
        rows: view.ordered(rows).iter().map(|row| row.cells().map(cell).to_vec()).collect(),
        sorted: (column != HEAD[0]).then_some((column, view.is_reversed)),
        ..Grid::default()
    };
    let grid = grid.with_names_within(usize::from(table.width / 4));
    view.scroll = grid.draw(view.scroll, table, buffer);
}

pub(super) fn position_cell(contender: &Contender) -> Span<'static> {
    match contender.place {
        0 => "holder".green().bold(),
        position => format!("waiter {position}").into(),
    }
}

fn seconds(seconds: u64) -> Span<'static> {
    cell(format!("{seconds}s"))
}

/// Returns the USER, AGE and NOTE cells for a lease holder.
fn holder_cells(holder: &HolderReport) -> [Span<'static>; 3] {
    let texts = [&holder.user, &holder.age_seconds.map(age), &holder.note];
    texts.map(|text| cell(text.as_deref().unwrap_or("-")))
}

fn lock_summary(view: &View, locks: &Locks) -> Vec<Line<'static>> {
    let held = locks.contenders.iter().filter(|contender| contender.place == 0).count();
    let counts = [
        counted(held as u64, "lock"),
        counted((locks.contenders.len() - held) as u64, "waiter"),
        counted(locks.lease_count, "lease"),
    ];
    let more = if locks.more { "; not all are shown" } else { "" };
    let mut watchers = vec![Span::raw("watchers:")];
    for sample in view.report.samples() {
        watchers.push(cell(format!("  {} {}", sample.status.node, grouped(sample.watchers))));
        let lagging = sample.watchers_lagging;
        watchers.extend((lagging > 0).then(|| format!(" ({lagging} lagging)").yellow()));
    }
    vec![Line::raw(counts.join(", ") + more), Line::from(watchers)]
}

fn counted(count: u64, noun: &str) -> String {
    format!("{} {noun}{}", grouped(count), if count == 1 { "" } else { "s" })
}
