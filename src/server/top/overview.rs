//! Draws the overview tab of `paxos top`: health problems, members, load graphs, store usage and
//! recent events.

use super::frame::{cell, grouped, headline_status, health_colour, stacked, time_of_day};
use super::grid::Grid;
use super::load::Point;
use super::report::{Report, Sample};
use super::view::View;
use paxos_ssh_interface::command::show::escape::one_line;
use paxos_ssh_interface::command::show::last_backup::LastBackupReport;
use paxos_ssh_interface::command::show::report::{
    MemberReport, StatusReport, StoreReport, mebibytes,
};
use paxos_ssh_interface::command::show::table::short_duration;
use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::style::{Color, Style, Stylize};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Block, Borders, Paragraph, RenderDirection, Sparkline, Widget};

/// The columns of the member table, most important first. A narrow window omits the last columns.
const HEAD: [&str; 13] = [
    "NAME", "ROLES", "STATE", "LAG", "RTT", "SYNC", "REQ/S", "STORE", "CERT", "HEALTH", "UPTIME",
    "VERSION", "ADDRESS",
];

const SORTS: [&str; 5] = ["NAME", "LAG", "RTT", "SYNC", "REQ/S"];

/// A warning is shown for certificates that expire within this time. The Prometheus alert in
/// `k8s/monitoring` uses the same threshold.
const CERTIFICATE_WARNING_SECONDS: i64 = 25 * 86_400;

/// The fraction of the memory limit at which a store is shown as nearly full.
const STORE_WARNING: f64 = 0.8;

/// The width of the store usage bar.
const BAR_COLUMNS: usize = 20;

pub(super) fn draw(view: &mut View, area: Rect, buffer: &mut Buffer) {
    let mut problems = problems(&view.report, area.width);
    problems.truncate(usize::from(area.height) / 3);
    let members = members(view);

    let free_height = area.height.saturating_sub(problems.len() as u16);
    let table_height = (members.rows.len() as u16 + 1).min(free_height / 2);
    let graphs_height = (free_height / 4 + 1).min(12);
    // The events get all remaining rows.
    let heights = [problems.len() as u16 + 1, table_height, 1, graphs_height, 1, u16::MAX];
    let [warnings, table, scroll_hint, graphs, store, events] = stacked(area, heights);

    let count = view.report.leader_or_self().member_count;
    if count >= table.height.into() {
        format!("{} members; ↑↓ scroll", grouped(count as u64)).dim().render(scroll_hint, buffer);
    }
    Paragraph::new(problems).render(warnings, buffer);
    view.scroll = members.draw(view.scroll, table, buffer);
    draw_graphs(view, graphs, buffer);
    store_line(&view.report).render(store, buffer);

    let event_lines =
        view.report.events.iter().rev().map(|event| {
            Line::from(vec![time_of_day(event.at).dim(), "  ".into(), cell(&event.text)])
        });
    let title = format!(" events at {} ", one_line(&view.report.node.status.node));
    let backup = LastBackupReport::newest(view.report.samples().filter_map(|it| it.last_backup));
    let backup = Line::raw(backup.map(|it| format!(" {it} ")).unwrap_or_default()).right_aligned();
    let block = Block::new().borders(Borders::TOP).border_style(Style::new().dim());
    let block = block.title(title).title(backup);
    Paragraph::new(event_lines.collect::<Vec<_>>()).block(block).render(events, buffer);
}

/// Returns the warning lines: the cluster's health problem, its suggested fix, and any certificate
/// that expires soon.
fn problems(report: &Report, width: u16) -> Vec<Line<'static>> {
    let status = headline_status(report);
    let mut all = std::iter::once(status).chain(report.samples().map(|sample| &sample.status));
    let mut rows = Vec::new();
    if let Some(StatusReport { node, why, next, .. }) = all.find(|it| !it.why.is_empty()) {
        let from =
            if *node == report.node.status.node { String::new() } else { format!("{node}: ") };
        rows.extend([("why", from + why), ("next", paxos_ssh_interface::advice::decode(next))]);
    }
    let expiries = report.samples().filter_map(|it| Some((certificate(it)?, &it.status.node)));
    if let Some((seconds, node)) = expiries.min().filter(|it| it.0 < CERTIFICATE_WARNING_SECONDS) {
        let when = if seconds > 0 {
            format!("expires in {}", expiry_text(seconds))
        } else {
            "has expired".into()
        };
        rows.push(("cert", format!("a certificate of {node} {when}: paxos-ctl keys renew")));
    }
    rows.iter().flat_map(|(label, text)| wrapped(label, &one_line(text), width.into())).collect()
}

fn wrapped(label: &str, text: &str, width: usize) -> Vec<Line<'static>> {
    const LABEL_COLUMNS: usize = 6;
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if LABEL_COLUMNS + line.len() + word.len() < width => {
                line.extend([" ", word]);
            }
            _ => lines.push(word.to_owned()),
        }
    }
    let labels = std::iter::once(label).chain(std::iter::repeat(""));
    let line = |(label, text): (&str, String)| {
        Line::from(vec![format!("{label:LABEL_COLUMNS$}").yellow().bold(), text.into()])
    };
    labels.zip(lines).map(line).collect()
}

/// Returns the seconds until the first of the node's certificates expires.
fn certificate(sample: &Sample) -> Option<i64> {
    let certificates = sample.status.certificates?;
    Some(certificates.host.remaining_seconds.min(certificates.peer.remaining_seconds))
}

fn expiry_text(seconds: i64) -> String {
    if seconds > 0 { short_duration(seconds as f64) } else { "ended".to_owned() }
}

fn used_fraction(store: StoreReport) -> f64 {
    store.bytes as f64 / store.bytes_max.max(1) as f64
}

fn store_colour(store: StoreReport) -> Color {
    match used_fraction(store) {
        1.0.. => Color::Red,
        STORE_WARNING.. => Color::Yellow,
        _ => Color::Reset,
    }
}

/// The data for one row of the member table.
struct Member<'a> {
    listed: &'a MemberReport,
    sample: Option<&'a Sample>,
    lag: Option<u64>,
    sync: Option<f64>,
    rate: Option<f64>,
}

fn members(view: &View) -> Grid<'static> {
    let report = &view.report;
    let sort_column = view.sorted_by(&SORTS);
    let status = &report.leader_or_self().status;
    let newest_slot = match status.leader {
        Some(_) => status.chosen_slot,
        None => report.samples().map(|it| it.status.chosen_slot).max().unwrap_or(0),
    };
    let mut members: Vec<Member<'_>> = Vec::new();
    for listed in &status.members {
        let sample = report.sample_of(&listed.name);
        let interval = view.load.of(&listed.name);
        let chosen = listed.chosen_slot.max(sample.map(|it| it.status.chosen_slot));
        let lag = if listed.roles.is_empty() {
            None
        } else {
            chosen.map(|slot| newest_slot.saturating_sub(slot))
        };
        members.push(Member {
            listed,
            sample,
            lag,
            sync: interval.and_then(|it| it.sync_seconds).or_else(|| sample?.syncs.mean()),
            rate: interval.map(|it| it.requests_per_second),
        });
    }

    let sort_value = |member: &Member<'_>| match sort_column {
        "LAG" => member.lag.map(|lag| lag as f64),
        "RTT" => member.listed.rtt_seconds,
        "SYNC" => member.sync,
        "REQ/S" => member.rate,
        // When sorting by name, list the members that have a role first.
        _ => Some(f64::from(!member.listed.roles.is_empty())),
    };
    members.sort_by(|a, b| {
        let highest_first = sort_value(b).unwrap_or(-1.0).total_cmp(&sort_value(a).unwrap_or(-1.0));
        highest_first.then_with(|| a.listed.name.cmp(&b.listed.name))
    });
    if view.is_reversed {
        members.reverse();
    }
    let rows = members.iter().map(row).collect();
    Grid { head: &HEAD, rows, sorted: Some((sort_column, view.is_reversed)), ..Grid::default() }
}

fn row(Member { listed, sample, lag, sync, rate }: &Member<'_>) -> Vec<Span<'static>> {
    let cell_or_dash = |text: Option<String>| text.map_or_else(|| "-".dim(), cell);
    let status = sample.map(|sample| &sample.status);
    let state = match (status, listed.state.as_str()) {
        (_, "down") => "down".red().bold(),
        (_, "suspect") => "suspect".yellow().bold(),
        (Some(status), _) if status.state == "leader" => "leader".cyan().bold(),
        (Some(status), _) => cell(&status.state),
        (None, state) => cell(state),
    };
    let roles = match listed.roles.len() {
        0 => "client".to_owned(),
        3 => "all".to_owned(),
        _ => listed.roles.join("+"),
    };
    let store = status.and_then(|status| status.store);
    let expires_in = sample.and_then(certificate);
    let expires_soon = expires_in.is_some_and(|seconds| seconds < CERTIFICATE_WARNING_SECONDS);
    let expiry_colour = if expires_soon { Color::Yellow } else { Color::Reset };
    let gossip = listed.gossip.as_ref();
    let health = status.map(|it| &it.health).or(gossip.map(|it| &it.health));
    let rtt = if listed.state == "down" { None } else { listed.rtt_seconds };
    vec![
        cell(&listed.name),
        cell(roles),
        state,
        cell_or_dash(lag.map(grouped)),
        cell_or_dash(rtt.map(short_duration)),
        cell_or_dash(sync.map(short_duration)),
        cell_or_dash(rate.map(|rate| grouped(rate.round() as u64))),
        cell_or_dash(store.map(|store| format!("{:.0}%", 100.0 * used_fraction(store))))
            .fg(store.map_or(Color::Reset, store_colour)),
        cell_or_dash(expires_in.map(expiry_text)).fg(expiry_colour),
        cell_or_dash(health.cloned())
            .fg(health.map_or(Color::Reset, |health| health_colour(health))),
        cell_or_dash(status.map(|status| short_duration(status.uptime_seconds))),
        cell_or_dash(status.map(|it| &it.version).or(gossip.map(|it| &it.version)).cloned()),
        cell(&listed.address),
    ]
}

fn draw_graphs(view: &View, area: Rect, buffer: &mut Buffer) {
    type Graph = (&'static str, fn(&Point) -> Option<f64>, fn(f64) -> String, Color);
    let rate_text = |rate: f64| grouped(rate.round() as u64);
    let graphs: [Graph; 3] = [
        ("requests/s", |point| Some(point.requests_per_second), rate_text, Color::Green),
        ("write p99", |point| point.write_p99, short_duration, Color::Cyan),
        ("read p99", |point| point.read_p99, short_duration, Color::Magenta),
    ];
    // The failure rate is shown only below the first graph.
    let mut failing =
        view.load.points.front().map(|it| it.failures_per_second).filter(|it| *it > 0.0);
    // The graphs are side by side, and each gets a third of the width.
    let edge = |nth: u16| area.x + (area.width * nth + 1) / 3;
    let areas = (0..3).map(|nth| Rect { x: edge(nth), width: edge(nth + 1) - edge(nth), ..area });
    for ((name, value_of, format_value, colour), area) in graphs.into_iter().zip(areas) {
        let shown = view.load.points.iter().take(area.width.saturating_sub(2).into());
        let values: Vec<Option<f64>> = shown.map(value_of).collect();
        let now = values.first().copied().flatten().map_or_else(|| "-".to_owned(), format_value);
        let peak = values.iter().flatten().copied().reduce(f64::max).filter(|peak| *peak > 0.0);
        let title = format!(" {name} {now} ").not_dim().bold();
        if area.height < 3 {
            title.render(area, buffer);
            continue;
        }

        let below = match failing.take() {
            Some(rate) => format!(" {} failed ", rate_text(rate.ceil())).not_dim().red().bold(),
            None => {
                peak.map_or_else(String::new, |peak| format!(" max {} ", format_value(peak))).into()
            }
        };
        let block = Block::bordered().border_style(Style::new().dim());
        let block = block.title(title).title_bottom(below);
        let inner = block.inner(area);
        block.render(area, buffer);
        // A sparkline takes integers, so scale the values to thousandths of the peak.
        let scaled =
            |value: &Option<f64>| (value.unwrap_or(0.0) / peak.unwrap_or(1.0) * 1e3) as u64;
        let graph = Sparkline::default().data(values.iter().map(scaled)).max(1000).fg(colour);
        graph.direction(RenderDirection::RightToLeft).render(inner, buffer);
    }
}

/// Returns the memory usage bar for the node whose store is closest to its limit. That node matters
/// most: once any store is full, the whole cluster rejects writes that add data.
fn store_line(report: &Report) -> Line<'static> {
    let stores = report.samples().filter_map(|it| Some((it.status.store?, &it.status)));
    let Some((store, status)) =
        stores.max_by(|a, b| used_fraction(a.0).total_cmp(&used_fraction(b.0)))
    else {
        return Line::raw("store: no learner is responding");
    };
    let filled = ((used_fraction(store) * BAR_COLUMNS as f64).ceil() as usize).min(BAR_COLUMNS);
    let revision = status.revision.map(|revision| format!("  revision {}", grouped(revision)));
    Line::from(vec![
        "store ".bold(),
        "█".repeat(filled).fg(store_colour(store)),
        "░".repeat(BAR_COLUMNS - filled).dim(),
        format!(" {} of {}", mebibytes(store.bytes), mebibytes(store.bytes_max)).into(),
        revision.unwrap_or_default().into(),
    ])
}
