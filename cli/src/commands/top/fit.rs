//! Shortens and wraps text to fit a number of terminal columns.

use std::iter;

use ratatui::text::{Line, Span};

/// Returns the text's display width in terminal columns.
pub(super) fn width(text: &str) -> usize {
    Span::raw(text).width()
}

/// Shortens text that is wider than `columns` by replacing its middle with "…". Both ends are kept, because similar
/// names usually differ at the start or the end.
pub(super) fn shorten(text: &str, columns: usize) -> String {
    if width(text) <= columns {
        return text.to_owned();
    }
    let rest = columns.saturating_sub(1);
    let start = text.split_at(fitting_prefix_len(text, rest.div_ceil(2))).0;
    let end: String = text.chars().rev().collect();
    let end = end.split_at(fitting_prefix_len(&end, rest / 2)).0;
    let end = end.chars().rev();
    start.chars().chain(iter::once('…')).chain(end).collect()
}

/// Splits text at blanks into lines of at most `columns` columns. Only a word that exceeds a line is broken.
pub(super) fn wrap(text: &str, columns: usize) -> Vec<Line<'static>> {
    split(text, columns, |line, rest| {
        if rest.starts_with(' ') {
            return (line.len(), 1);
        }
        let end_of_word = rest.split(' ').next().unwrap_or_default();
        match line.rsplit_once(' ') {
            Some((before, start_of_word)) if width(start_of_word) + width(end_of_word) <= columns => {
                (before.len(), 1)
            }
            _ => (line.len(), 0),
        }
    })
}

/// As [`wrap`], but fills each line, for text that must fit into few rows.
pub(super) fn pack(text: &str, columns: usize) -> Vec<Line<'static>> {
    split(text, columns, |line, _| (line.len(), 0))
}

/// `break_at` gets the text that fits into a line, and the rest. It returns the length of the line, and of the
/// gap behind it, in bytes.
fn split(
    mut text: &str,
    columns: usize,
    break_at: impl Fn(&str, &str) -> (usize, usize),
) -> Vec<Line<'static>> {
    let mut lines = Vec::new();
    loop {
        let (fitting, rest) = text.split_at(fitting_prefix_len(text, columns));
        if rest.is_empty() || fitting.is_empty() {
            lines.push(Line::raw(text.to_owned()));
            return lines;
        }
        let (length, gap) = break_at(fitting, rest);
        lines.push(Line::raw(text[..length].to_owned()));
        text = &text[length + gap..];
    }
}

/// Keeps at most `rows` lines. If there are more, the last row says where to find them.
pub(super) fn limit(mut lines: Vec<Line<'static>>, rows: usize) -> Vec<Line<'static>> {
    if lines.len() > rows {
        lines.truncate(rows);
        if let Some(last) = lines.last_mut() {
            *last = Line::raw("… `quorlock doctor` shows the rest");
        }
    }
    lines
}

/// Returns the length in bytes of the longest prefix of `text` that fits into `columns`.
fn fitting_prefix_len(text: &str, columns: usize) -> usize {
    let mut used = 0;
    for (at, character) in text.char_indices() {
        used += width(character.encode_utf8(&mut [0; 4]));
        if used > columns {
            return at;
        }
    }
    text.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shorten_replaces_middle() {
        assert_eq!(shorten("nightly", 7), "nightly");
        assert_eq!(shorten("invoices:2026:42", 9), "invo…6:42");
        assert_eq!(shorten("錠錠錠錠", 6), "錠…錠");
        assert_eq!(shorten("nightly", 0), "…");
    }

    #[test]
    fn wrap_splits_long_text() {
        let lines =
            |text, columns| -> Vec<String> { wrap(text, columns).iter().map(Line::to_string).collect() };
        assert_eq!(lines("break it?", 4), ["brea", "k", "it?"]);
        assert_eq!(lines("a nightly", 5), ["a nig", "htly"]);
        assert_eq!(lines("break it?", 5), ["break", "it?"]);
        assert_eq!(lines("break it?", 8), ["break", "it?"]);
        assert_eq!(pack("break it?", 4), ["brea", "k it", "?"].map(Line::raw));
        assert_eq!(lines("break it?", 9), ["break it?"]);
        assert_eq!(lines("錠錠錠", 5), ["錠錠", "錠"]);
        assert_eq!(lines("", 5), [""]);
        // With zero columns, the text is returned unsplit, and is clipped when it is drawn.
        assert_eq!(lines("it", 0), ["it"]);
    }
}
