// SPDX-License-Identifier: Apache-2.0
//! Fits text into terminal columns: aligns rows, wraps and truncates.

/// The space between two table columns.
const GAP: &str = "  ";

/// Aligns `rows` in columns. Cuts the widest column until each line fits into `width_max`.
pub(super) fn columns<const N: usize>(rows: &[[String; N]], width_max: usize) -> Vec<String> {
    let mut widths: [usize; N] =
        std::array::from_fn(|at| rows.iter().map(|row| width(&row[at])).max().unwrap_or(0));
    let available = width_max.saturating_sub(GAP.len() * N.saturating_sub(1));
    for _ in available..widths.iter().sum() {
        if let Some(widest) = widths.iter_mut().max() {
            *widest -= 1;
        }
    }
    let cell = |(text, column): (&String, usize)| {
        let text = truncate(text, column);
        let padding = " ".repeat(column.saturating_sub(width(&text)));
        text + &padding
    };
    let line = |row: &[String; N]| row.iter().zip(widths).map(cell).collect::<Vec<_>>().join(GAP);
    rows.iter().map(|row| line(row).trim_end().to_owned()).collect()
}

/// Wraps `text` at spaces into at most `lines_max` lines, and truncates what does not fit.
pub(super) fn wrap(text: &str, width_max: usize, lines_max: usize) -> Vec<String> {
    let mut lines = Vec::new();
    let mut rest = text;
    while width(rest) > width_max && lines.len() + 1 < lines_max {
        let head = prefix(rest, width_max);
        let head = head.rsplit_once(' ').map_or(head, |(words, _)| words);
        lines.push(head.to_owned());
        rest = rest[head.len()..].trim_start();
    }
    lines.push(truncate(rest, width_max));
    lines
}

/// Cuts `text` to `width_max` columns, and marks the cut with an ellipsis.
pub(super) fn truncate(text: &str, width_max: usize) -> String {
    if width(text) <= width_max {
        return text.to_owned();
    }
    format!("{}…", prefix(text, width_max.saturating_sub(1)))
}

/// Returns the longest prefix of `text` that fits into `width_max` columns.
fn prefix(text: &str, width_max: usize) -> &str {
    let mut used = 0;
    let end = text.find(|c| {
        used += char_width(c);
        used > width_max
    });
    &text[..end.unwrap_or(text.len())]
}

fn width(text: &str) -> usize {
    text.chars().map(char_width).sum()
}

/// Returns an upper bound: every character in the ranges of CJK and emoji counts as wide.
fn char_width(c: char) -> usize {
    if c < '\u{1100}' || matches!(c, '…' | '\u{fffd}') { 1 } else { 2 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_fitted_to_the_width() {
        let rows = [["A", "B", "C"], ["one", "a long cell", "x"]].map(|row| row.map(str::to_owned));
        assert_eq!(columns(&rows, 80), ["A    B            C", "one  a long cell  x"]);
        assert_eq!(columns(&rows, 14), ["A    B       C", "one  a lon…  x"]);
        assert_eq!(wrap("one two three four five", 9, 2), ["one two", "three fo…"]);
        assert_eq!(wrap("unbreakable", 6, 3), ["unbrea", "kable"]);
        assert_eq!(truncate("日本語です", 6), "日本…");
    }
}
