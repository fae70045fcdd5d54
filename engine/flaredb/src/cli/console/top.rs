//! The terminal interface of `flaredb top`.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use ratatui::Frame;
use ratatui::Terminal;
use ratatui::backend::TestBackend;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyEventKind, KeyModifiers};
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Modifier, Style, Stylize};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Cell, Paragraph, Row, Sparkline, Table};

use super::ConsoleError;
use super::format::{age, bytes, count, handoff, hot_key, micros, transfer_lines};
use super::poll::Poller;
use super::stats::{GroupStats, Overview};

/// Number of samples in the throughput chart.
const HISTORY: usize = 400;
/// Cells between two columns of a table.
const GAP: u16 = 2;
/// The widest list of slot ranges. A longer one is shown as a count.
const SLOTS_WIDTH_MAX: usize = 35;
/// The widest list of replica faults. A longer one is cut off.
const FAULTS_WIDTH_MAX: usize = 38;
const HOT_KEYS_SHOWN: usize = 3;
const TRANSFERS_SHOWN: usize = 6;

/// Redraws the screen until the user quits.
pub(super) fn run(nodes: &Poller, every: Duration) -> Result<(), ConsoleError> {
    let mut terminal = ratatui::try_init()?;
    let drawn = draw(&mut terminal, nodes, every);
    ratatui::try_restore()?;
    Ok(drawn?)
}

fn draw(
    terminal: &mut ratatui::DefaultTerminal,
    nodes: &Poller,
    every: Duration,
) -> std::io::Result<()> {
    let mut history = VecDeque::new();
    let mut before = nodes.sample();
    loop {
        if wait_for_quit(every)? {
            return Ok(());
        }
        let now = nodes.sample();
        let overview = Overview::between(&before, &now);
        before = now;
        history.push_front(overview.commands());
        history.truncate(HISTORY);
        terminal.draw(|frame| screen(frame, &overview, notices(&overview), &history))?;
    }
}

/// Waits for a key press, and returns whether it is a quit key.
fn wait_for_quit(timeout: Duration) -> std::io::Result<bool> {
    let until = Instant::now() + timeout;
    while event::poll(until.saturating_duration_since(Instant::now()))? {
        if let Event::Key(key) = event::read()? {
            let interrupt =
                key.code == KeyCode::Char('c') && key.modifiers.contains(KeyModifiers::CONTROL);
            let end = matches!(key.code, KeyCode::Char('q') | KeyCode::Esc) || interrupt;
            if end && key.kind == KeyEventKind::Press {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Renders the overview as text that is `columns` wide, for use without a terminal.
pub(super) fn text(overview: &Overview, columns: u16) -> String {
    let cores = overview.cores().count();
    let notices = notices(overview);
    let lines = 8 + notices.len() + overview.nodes_expected() + cores + overview.groups.len();
    let height = u16::try_from(lines).unwrap_or(u16::MAX).min(u16::MAX / columns);
    let Ok(mut terminal) = Terminal::new(TestBackend::new(columns, height));
    let Ok(drawn) = terminal.draw(|frame| screen(frame, overview, notices, &VecDeque::new()));
    let cells = drawn.buffer.content().chunks(usize::from(columns));
    let line = |cells: &[ratatui::buffer::Cell]| {
        let line: String = cells.iter().map(ratatui::buffer::Cell::symbol).collect();
        line.trim_end().to_owned() + "\n"
    };
    cells.map(line).collect()
}

fn screen(
    frame: &mut Frame<'_>,
    overview: &Overview,
    notices: Vec<Line<'_>>,
    history: &VecDeque<u64>,
) {
    let height = |rows: usize| Constraint::Length(u16::try_from(rows).unwrap_or(u16::MAX));
    let chart = if history.is_empty() { 0 } else { 3 };
    let [title, load, _, by_node, _, by_core, _, by_notice, by_group] = Layout::vertical([
        height(1),
        height(chart),
        height(1),
        height(overview.nodes_expected() + 1),
        height(1),
        height(overview.cores().count() + 1),
        height(1),
        height(notices.len()),
        Constraint::Fill(1),
    ])
    .areas(frame.area());
    frame.render_widget(headline(overview, !history.is_empty()), title);
    let recent: Vec<u64> = history.iter().take(usize::from(load.width)).rev().copied().collect();
    let chart = Sparkline::default().data(&recent).style(Style::new().fg(Color::Cyan));
    frame.render_widget(chart, load);
    frame.render_widget(node_table(overview, by_node.width), by_node);
    frame.render_widget(core_table(overview, by_core.width), by_core);
    frame.render_widget(Paragraph::new(notices), by_notice);
    group_table(frame, overview, by_group);
}

/// One line per problem, warning, handoff, transfer and hot key, and a blank line after them.
fn notices(Overview { summary, handoffs, transfers, .. }: &Overview) -> Vec<Line<'static>> {
    let mut lines = Vec::new();
    let mut add = |text: String, colour| lines.push(Line::from(text).fg(colour));
    summary.problems.iter().for_each(|text| add(text.clone(), Color::Red));
    summary.warnings.iter().for_each(|text| add(text.clone(), Color::Yellow));
    handoffs.iter().for_each(|it| add(format!("handoff {}", handoff(it)), Color::Cyan));
    for line in transfer_lines(transfers, TRANSFERS_SHOWN) {
        add(format!("snapshot {line}"), Color::Cyan);
    }
    for hot in summary.hot_keys.iter().take(HOT_KEYS_SHOWN) {
        add(format!("hot key {}", hot_key(hot)), Color::Reset);
    }
    lines.extend((!lines.is_empty()).then(Line::default));
    lines
}

fn headline(overview: &Overview, has_keys: bool) -> Paragraph<'_> {
    let health = format!(
        "{} of {} nodes, {}",
        overview.nodes.len(),
        overview.nodes_expected(),
        overview.group_summary()
    );
    let colour = if overview.is_healthy() { Color::Green } else { Color::Red };
    Paragraph::new(Line::from(vec![
        Span::from("FlareDB  ").bold(),
        Span::from(health).fg(colour),
        Span::from(format!("  {} commands/s", count(overview.commands()))).bold(),
        Span::from(if has_keys { "  (q quits)" } else { "" }).dim(),
    ]))
}

/// Builds a table with left-aligned names and right-aligned numbers. If not all columns fit, the
/// last ones are omitted, because a truncated number would be misread.
fn table<'t, const N: usize>(
    room: u16,
    head: [&'t str; N],
    widths: [u16; N],
    rows: impl Iterator<Item = (Style, [String; N])>,
) -> Table<'t> {
    let end = |column: usize| widths[..=column].iter().map(|width| width + GAP).sum::<u16>() - GAP;
    let shown = (0..N).take_while(|column| end(*column) <= room).count();
    let cell = |column: usize, text: String| {
        let line = Line::from(text);
        let is_name = column == 0 || ["address", "zone", "faults"].contains(&head[column]);
        Cell::from(if is_name { line } else { line.right_aligned() })
    };
    let cells = |texts: [String; N]| {
        let texts = texts.into_iter().enumerate().take(shown);
        Row::new(texts.map(|(column, text)| cell(column, text)).collect::<Vec<_>>())
    };
    let heading = Style::new().add_modifier(Modifier::BOLD | Modifier::UNDERLINED);
    let rows: Vec<Row<'_>> = rows.map(|(style, texts)| cells(texts).style(style)).collect();
    Table::new(rows, widths.into_iter().take(shown).map(Constraint::Length))
        .header(cells(head.map(str::to_owned)).style(heading))
        .column_spacing(GAP)
}

fn node_table(overview: &Overview, room: u16) -> Table<'static> {
    let head = [
        "node",
        "address",
        "uptime",
        "leads",
        "keys",
        "memory",
        "commit p99",
        "WAL p99",
        "fsync",
        "peer RTT",
        "zone",
    ];
    let answering = overview.nodes.iter().map(|node| {
        let style = if node.ok { Style::new() } else { Style::new().fg(Color::Yellow) };
        let texts = [
            node.node.to_string(),
            node.client_addr.clone().unwrap_or_default(),
            age(node.uptime_seconds),
            node.groups_led.to_string(),
            count(node.keys),
            bytes(node.bytes),
            micros(node.commit_p99_micros),
            micros(node.log_p99_micros),
            micros(node.disk_micros),
            micros(node.peer_micros),
            node.zone.clone().unwrap_or_default(),
        ];
        (style, texts)
    });
    // A node that knows the cluster names the missing nodes. Otherwise only the polled addresses
    // are known.
    let missing = overview.missing.iter().map(|(id, addr)| (id.to_string(), addr.clone()));
    let asked = overview.silent.keys().map(|addr| ("?".to_owned(), Some(addr.clone())));
    let absent = missing.chain(asked.skip(overview.missing.len())).map(|(node, addr)| {
        let mut texts = [const { String::new() }; 11];
        (texts[0], texts[1], texts[2]) = (node, addr.unwrap_or_default(), "missing".into());
        (Style::new().fg(Color::Red), texts)
    });
    let rows: Vec<_> = answering.chain(absent).collect();
    let addresses = rows.iter().map(|(_, texts)| texts[1].len()).max().unwrap_or(0);
    let address = u16::try_from(addresses).unwrap_or(u16::MAX).clamp(7, 47);
    let zone = rows.iter().map(|(_, [.., zone])| zone.len() as u16).fold(4, u16::max);
    table(room, head, [4, address, 8, 5, 7, 10, 10, 8, 8, 8, zone], rows.into_iter())
}

fn core_table(overview: &Overview, room: u16) -> Table<'static> {
    let head = [
        "node.core",
        "commands/s",
        "writes/s",
        "reads/s",
        "clients",
        "WAL writes/s",
        "avg batch",
        "WAL bytes/s",
        "leads",
    ];
    let rows = overview.cores().map(|(node, core)| {
        let texts = [
            format!("{}.{}", node.node, core.core),
            count(core.commands_per_second),
            count(core.writes_per_second),
            count(core.reads_per_second),
            core.clients.to_string(),
            count(core.log_writes_per_second),
            format!("{:.1}", core.entries_per_log_write),
            bytes(core.log_bytes_per_second),
            core.groups_led.to_string(),
        ];
        (Style::new(), texts)
    });
    table(room, head, [9, 10, 8, 7, 7, 12, 9, 11, 5], rows)
}

/// Lists the groups that need attention first, and then as many of the busiest as fit.
fn group_table(frame: &mut Frame<'_>, overview: &Overview, area: Rect) {
    let lag = |group: &GroupStats| group.lag.iter().flat_map(|lag| lag.values()).max().copied();
    let mut groups: Vec<&GroupStats> = overview.groups.iter().collect();
    groups.sort_by_key(|group| {
        (
            group.leader.is_some(),
            group.faults.is_empty(),
            std::cmp::Reverse(group.commands_per_second),
        )
    });
    let slots = |group: &GroupStats| match group.slots.to_string() {
        ranges if ranges.len() <= SLOTS_WIDTH_MAX => ranges,
        _ => format!("{} slots", group.slots.slot_count()),
    };
    let width = groups.iter().map(|group| slots(group).len() as u16).fold(13, u16::max);
    let faults = groups.iter().map(|group| group.fault_list().len().min(FAULTS_WIDTH_MAX));
    let faults_width = faults.fold(6, usize::max) as u16;
    let rows = groups.into_iter().map(|group| {
        let style = match group.leader {
            None => Style::new().fg(Color::Red),
            Some(_) if !group.faults.is_empty() => Style::new().fg(Color::Yellow),
            Some(_) => Style::new(),
        };
        let texts = [
            group.group.to_string(),
            slots(group),
            group.leader.map_or("none".into(), |node| format!("{node}.{}", group.core)),
            count(group.keys),
            bytes(group.bytes),
            lag(group).map_or("?".into(), |entries| format!("{} entries", count(entries))),
            group.fault_list(),
            count(group.commands_per_second),
        ];
        (style, texts)
    });
    let head =
        ["group", "slots", "leader", "keys", "memory", "max replica lag", "faults", "commands/s"];
    let widths = [5, width, 6, 7, 10, 15, faults_width, 10];
    frame.render_widget(table(area.width, head, widths, rows), area);
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::cli::console::stats::{CoreStats, NodeStats};

    fn overview() -> Overview {
        let core = CoreStats {
            core: 0,
            groups_led: 2,
            clients: 50,
            commands_per_second: 123_456,
            writes_per_second: 23_456,
            reads_per_second: 100_000,
            log_writes_per_second: 1_234,
            log_bytes_per_second: 123 << 20,
            entries_per_log_write: 19.0,
        };
        let node = NodeStats {
            node: 1,
            version: String::new(),
            client_addr: Some("10.20.30.41:7000".into()),
            uptime_seconds: 1_000_000,
            ok: true,
            fsync_micros: Some(250),
            zone: None,
            disk_micros: 250,
            peer_micros: 120,
            log_p99_micros: 8_192,
            commit_p99_micros: 131_072,
            groups_led: 2,
            keys: 1_234_567,
            bytes: 1_000 << 20,
            peer_port_open: false,
            memory_limit: None,
            memory_used: None,
            process_bytes: None,
            cgroup_limit: None,
            memory_state: Default::default(),
            cross_group: Default::default(),
            local_reads: Default::default(),
            transactions: Default::default(),
            cores: vec![core],
        };
        let missing = BTreeMap::from([(2, Some("10.20.30.42:7000".into()))]);
        let (groups, handoffs, transfers, silent, summary) = Default::default();
        Overview { nodes: vec![node], groups, handoffs, transfers, silent, missing, summary }
    }

    #[test]
    fn a_narrow_terminal_shows_less_but_nothing_in_part() {
        let wide = text(&overview(), 200);
        let words: Vec<&str> =
            wide.lines().flat_map(|line| line.split("  ")).map(str::trim).collect();
        for columns in [20, 40, 60, 80, 100] {
            let text = text(&overview(), columns);
            for word in text.lines().skip(1).flat_map(|line| line.split("  ")).map(str::trim) {
                assert!(words.contains(&word), "{word} at {columns} columns:\n{text}");
            }
        }
        assert!(!overview().is_healthy());
        let usual = text(&overview(), 80);
        for word in ["1 of 2 nodes", "10.20.30.41:7000", "131.1 ms", "10.20.30.42:7000   missing"] {
            assert!(usual.contains(word), "{word}:\n{usual}");
        }
    }
}
