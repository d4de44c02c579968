//! Draws the screen of `quorlock top`. From top to bottom: the quorum status, a table of nodes, their longer
//! states, a summary of the locks, a table of locks, the selected lock's waiters, and a footer with key bindings
//! or a prompt.

use std::collections::VecDeque;
use std::fmt::Write as _;
use std::time::Duration;

use quorlock::Inspection;
use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect, Size};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::Line;
use ratatui::widgets::{Cell, Paragraph, Row, Table, TableState};

use super::state::{LATENCY_HISTORY_LEN, Mode, State, break_prompt};
use super::{fit, node_text};
use crate::output::expiry::{relevant_keys, time_until_expiry};
use crate::output::format::{counted, tenths};
use crate::output::holder;
use crate::output::report::escape_control_characters;
use crate::survey::listing::MAX_SHOWN_LOCKS;
use crate::survey::node_states::Verdict;
use crate::survey::surveyor::Survey;

const GOOD: Style = Style::new().fg(Color::Green);
const WARNING: Style = Style::new().fg(Color::Yellow);
const BAD: Style = Style::new().fg(Color::Red);
const HEADING: Style = Style::new().add_modifier(Modifier::BOLD);
const SELECTED: Style = Style::new().add_modifier(Modifier::REVERSED);
/// The number of latency bars for each node on a wide screen.
const MAX_BARS: u16 = LATENCY_HISTORY_LEN as u16;
/// The number of latency bars that a narrow screen keeps, even if a node's state is then summarised.
const MIN_BARS: u16 = 8;
/// The maximum number of lines that explain why some nodes' locks could not be read.
const MAX_UNREAD_NODE_LINES: usize = 3;
/// The characters of the latency chart, from the lowest bar to the highest.
const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

pub(super) fn draw(frame: &mut Frame<'_>, state: &State) {
    let Some(survey) = &state.survey else {
        frame.render_widget(
            Paragraph::new("connecting to the nodes, and reading their locks ...   q quit"),
            frame.area(),
        );
        return;
    };
    let nodes = u16::try_from(survey.nodes.len()).unwrap_or(u16::MAX);
    let area = frame.area();
    let columns = usize::from(area.width);
    let footer_text = footer_text(state);
    let mut footer_lines = fit::wrap(&footer_text, columns);
    let max_rows = max_footer_rows(area.as_size());
    if footer_lines.len() > max_rows {
        // `footer_capacity` counts on full rows, so that a prompt shows the lock's whole name.
        footer_lines = fit::pack(&footer_text, columns);
    }
    let footer_rows = u16::try_from(footer_lines.len().min(max_rows)).unwrap_or(u16::MAX);
    // Allocate the footer's rows first, because its confirmation prompt must be visible even on a very small screen.
    let [body, footer] =
        Layout::vertical([Constraint::Min(0), Constraint::Length(footer_rows)]).areas(frame.area());
    let is_confirming = matches!(state.mode, Mode::Confirm(..));
    let footer_style = if is_confirming { BAD } else { Style::new() };
    frame.render_widget(Paragraph::new(footer_lines).style(footer_style), footer);

    let verdict = Verdict::of(&survey.nodes);
    let count = counted(survey.nodes.len(), "node");
    let needed = verdict.needed();
    let headline = format!("quorlock: {} ({count}, {needed})", verdict.headline());
    let head_lines = fit::wrap(&headline, columns);
    let unread = escape_control_characters(&survey.describe_unread_nodes());
    let mut lock_lines = fit::limit(fit::wrap(&unread, columns), MAX_UNREAD_NODE_LINES);
    let locks = state.locks();
    let lock_summary = lock_summary(survey, state, locks.len());
    lock_lines.extend(fit::wrap(&lock_summary, columns));

    let widths = node_column_widths(survey, area.width);
    let explanations = node_text::explanations(&survey.nodes, widths[3].into());
    let explanations = explanations.iter().flat_map(|text| fit::wrap(text, columns));
    // The locks keep at least half of the free rows.
    let taken = head_lines.len() + survey.nodes.len() + 1 + lock_lines.len();
    let free_rows = usize::from(body.height).saturating_sub(taken);
    let explanations = fit::limit(explanations.collect(), free_rows / 2);

    let [head, node_area, explanation_area, lock_head, lock_area] = Layout::vertical([
        height_of(&head_lines),
        Constraint::Length(nodes.saturating_add(1)),
        height_of(&explanations),
        height_of(&lock_lines),
        Constraint::Min(2),
    ])
    .areas(body);
    let head_style = if verdict.is_at_risk() {
        WARNING
    } else {
        style(verdict.is_quorum())
    };
    frame.render_widget(Paragraph::new(head_lines).style(head_style), head);
    draw_nodes(frame, node_area, survey, state, widths);
    frame.render_widget(Paragraph::new(explanations), explanation_area);
    let selected = state.selected().and_then(|row| locks.get(row));
    let lock_area = selected.map_or(lock_area, |lock| draw_waiters(frame, lock_area, lock));
    let rows = usize::from(lock_area.height.saturating_sub(1));
    if locks.len() > rows
        && let Some(last) = lock_lines.last_mut()
    {
        last.push_span(format!(", {rows} on the screen"));
    }
    frame.render_widget(Paragraph::new(lock_lines), lock_head);
    draw_locks(frame, lock_area, state, &locks, survey.at.elapsed());
}

fn height_of(lines: &[Line<'_>]) -> Constraint {
    Constraint::Length(u16::try_from(lines.len()).unwrap_or(u16::MAX))
}

/// Returns the widths of the columns NODE and WRITE, of the latency chart, and of STATE.
fn node_column_widths(survey: &Survey, width: u16) -> [u16; 4] {
    let names: Vec<&str> = survey.nodes.iter().map(|node| node.node.as_str()).collect();
    let states: Vec<String> = survey.nodes.iter().map(node_text::state).collect();
    let name_width = column_width(&names).min(width / 2);
    // Subtract the name column, the WRITE column (9), and one space between each pair of columns (3).
    let available = width.saturating_sub(name_width + 9 + 3);
    let state_width = column_width(&states).min(available.saturating_sub(MIN_BARS));
    let bar_width = (available - state_width).min(MAX_BARS);
    [name_width, 9, bar_width, available - bar_width]
}

fn draw_nodes(frame: &mut Frame<'_>, area: Rect, survey: &Survey, state: &State, widths: [u16; 4]) {
    let slowest = state.write_latencies.values().flatten().flatten().max();
    let slowest = slowest.copied().unwrap_or_default();
    let [name_width, _, bar_width, state_width] = widths;
    let rows = survey.nodes.iter().map(|node| {
        let write_latencies = state.write_latencies.get(&node.node);
        Row::new([
            Cell::new(fit::shorten(
                &escape_control_characters(&node.node),
                name_width.into(),
            )),
            Cell::new(node.write.map_or_else(String::new, tenths)),
            Cell::new(write_latencies.map_or_else(String::new, |write_latencies| {
                bars(write_latencies, slowest, bar_width.into())
            })),
            Cell::new(node_text::cell(node, state_width.into())).style(style(node.is_good())),
        ])
    });
    let widths = widths.map(Constraint::Length);
    let heading = Row::new(["NODE", "WRITE", "", "STATE"]).style(HEADING);

    frame.render_widget(Table::new(rows, widths).header(heading), area);
}

/// Returns the line above the lock table, with the number of locks, the filter and the sort order. `count` locks match
/// the filter.
fn lock_summary(survey: &Survey, state: &State, count: usize) -> String {
    let mut text = survey.describe_locks();
    let _ = match state.filter.as_str() {
        "" => Ok(()),
        filter if count == 0 => write!(text, ", none with: {filter}"),
        filter => write!(text, ", with: {filter}"),
    };
    let _ = write!(text, ", by {}", state.sort.name());
    if survey.locks.has_more {
        let _ = write!(text, ", the first {MAX_SHOWN_LOCKS} with keys");
    }
    escape_control_characters(&text)
}

/// Draws the lock's oldest waiters in the lowest third of `area`. Returns the area that is left.
fn draw_waiters(frame: &mut Frame<'_>, area: Rect, lock: &Inspection) -> Rect {
    let lines = holder::waiter_lines(lock).take(usize::from(area.height / 3));
    let lines: Vec<Line<'_>> = lines
        .map(|line| escape_control_characters(&line).into())
        .collect();
    let [rest, area] = Layout::vertical([Constraint::Min(0), height_of(&lines)]).areas(area);
    frame.render_widget(Paragraph::new(lines), area);
    rest
}

/// Draws the table of locks. `age` is the time since the locks were read from the nodes.
fn draw_locks(frame: &mut Frame<'_>, area: Rect, state: &State, locks: &[&Inspection], age: Duration) {
    let names: Vec<String> = locks
        .iter()
        .map(|lock| escape_control_characters(&lock.resource))
        .collect();
    let holders: Vec<String> = locks.iter().map(|lock| holder_text(lock)).collect();
    // Subtract the columns HELD FOR (9), EXPIRES (9) and NODES (5), and one space between each pair of columns (4).
    let available = area.width.saturating_sub(9 + 9 + 5 + 4);
    let (name_width, holder_width) = split_width(available, column_width(&names), column_width(&holders));
    let widths = [name_width, 9, 9, 5, holder_width].map(Constraint::Length);
    let rows = locks
        .iter()
        .zip(names.iter().zip(&holders))
        .map(|(lock, (name, holder))| {
            let held_for = holder::oldest(lock).and_then(holder::age);
            Row::new([
                fit::shorten(name, name_width.into()),
                held_for.map_or_else(String::new, whole_seconds),
                expiry(lock, age),
                format!("{}/{}", relevant_keys(lock).len(), lock.nodes.len()),
                fit::shorten(holder, holder_width.into()),
            ])
        });
    let heading = Row::new(["LOCK", "HELD FOR", "EXPIRES", "NODES", "HOLDER"]).style(HEADING);
    let table = Table::new(rows, widths)
        .header(heading)
        .row_highlight_style(SELECTED);
    let mut table_state = TableState::new().with_selected(state.selected());
    frame.render_stateful_widget(table, area, &mut table_state);
}

/// Divides `available` between two columns that need the widths `first` and `second`. If they do not both fit, neither
/// column is cut to less than half of `available`.
fn split_width(available: u16, first: u16, second: u16) -> (u16, u16) {
    let first = first.min(available.saturating_sub(second).max(available / 2));
    (first, available - first)
}

/// Returns how much text the footer can hold: its width in columns times its maximum number of rows.
pub(super) fn footer_capacity(size: Size) -> usize {
    usize::from(size.width) * max_footer_rows(size)
}

fn max_footer_rows(size: Size) -> usize {
    usize::from(size.height / 2).max(1)
}

/// Returns the footer's text. The most important part comes first, because a small screen cuts off the end.
fn footer_text(state: &State) -> String {
    let text = match (&state.message, &state.mode) {
        (Some(message), _) => message.clone(),
        (None, Mode::Browse) => "q quit   ↑↓ select   s sort   / filter   b break".to_owned(),
        (None, Mode::Filter) => format!(
            "with: {}_   a part of a lock's or a holder's name; Enter keeps it, Esc clears it",
            state.filter
        ),
        (None, Mode::Confirm(lock, _)) => {
            let consequence = " Its holder's work ends, or goes on without the lock if it hangs";
            break_prompt(lock) + consequence
        }
    };
    escape_control_characters(&text)
}

fn style(is_good: bool) -> Style {
    if is_good { GOOD } else { BAD }
}

/// Returns the width of the widest text, and at least 5.
fn column_width(texts: &[impl AsRef<str>]) -> u16 {
    let widest = texts.iter().map(|text| fit::width(text.as_ref())).max();
    u16::try_from(widest.unwrap_or_default().max(5)).unwrap_or(u16::MAX)
}

/// Returns a chart of the last `max_bars` write latencies, scaled so that `slowest` has the highest bar. A failed write
/// is shown as `!`.
fn bars(latencies: &VecDeque<Option<Duration>>, slowest: Duration, max_bars: usize) -> String {
    let first = latencies.len().saturating_sub(max_bars);
    latencies
        .iter()
        .skip(first)
        .map(|latency| bar(*latency, slowest))
        .collect()
}

fn bar(latency: Option<Duration>, slowest: Duration) -> char {
    let Some(latency) = latency else {
        return '!';
    };
    let fraction = latency.as_secs_f64() / slowest.as_secs_f64().max(f64::MIN_POSITIVE);
    BARS[((fraction * 8.0) as usize).min(BARS.len() - 1)]
}

/// Formats a duration in whole seconds. More precision would mislead, because the machines' clocks differ and locks
/// change between refreshes.
fn whole_seconds(time: Duration) -> String {
    humantime::format_duration(Duration::from_secs(time.as_secs())).to_string()
}

/// Formats the time until the lock expires. `age` is the time since the lock was read from the nodes.
fn expiry(lock: &Inspection, age: Duration) -> String {
    match time_until_expiry(lock) {
        Some(left) => whole_seconds(left.saturating_sub(age)),
        None => "never".to_owned(),
    }
}

fn holder_text(lock: &Inspection) -> String {
    let holder = match &lock.holder {
        Some(holder) => escape_control_characters(&holder.name().to_string()),
        None if lock.holding_sharers().next().is_some() => holder::sharers(lock),
        None => holder::status_words(lock),
    };
    match lock.waiters.len() {
        0 => holder,
        count => format!("{holder}; {}", counted(count, "waiter")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bars_scale_with_latency() {
        let ms = |ms| Some(Duration::from_millis(ms));
        let write_latencies = VecDeque::from([ms(0), ms(4), None, ms(8)]);
        assert_eq!(bars(&write_latencies, Duration::from_millis(8), 40), "▁▅!█");
        assert_eq!(bars(&write_latencies, Duration::from_millis(8), 2), "!█");
        assert_eq!(bars(&VecDeque::from([ms(0)]), Duration::ZERO, 40), "▁");
    }

    #[test]
    fn times_round_down_to_seconds() {
        assert_eq!(whole_seconds(Duration::from_millis(61_900)), "1m 1s");
        assert_eq!(whole_seconds(Duration::from_millis(900)), "0s");
    }
}
