//! Terminal formatting: escapes untrusted text and formats small tables.

use std::{fmt::Write as _, iter, path::Path};

pub(super) use p2p_node_util::wording::counted;
use p2p_protocol::label::classify_chars;
use unicode_width::UnicodeWidthStr as _;

/// Maximum width of a machine's name in a list.
const MACHINE_WIDTH: usize = 20;

/// Escapes control characters, bidirectional overrides and invisible characters.
pub(super) fn escape(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for (c, visible) in classify_chars(text) {
        if !visible {
            out.extend(c.escape_default());
        } else {
            out.push(c);
        }
    }
    out
}

/// Like [`escape`], but keeps the line breaks before the indented items of a list. Used for messages, in which a
/// file name must not begin a line of its own.
pub(super) fn escape_lines(text: &str) -> String {
    text.split("\n  ").map(escape).collect::<Vec<_>>().join("\n  ")
}

/// Formats a peer as its label, if any, and its id.
pub(super) fn peer(id: &str, label: Option<&str>) -> String {
    match label {
        Some(label) => format!("{} ({})", escape(label), escape(id)),
        None => escape(id),
    }
}

/// Formats a machine for a list: its label, or else its id, shortened.
pub(super) fn machine(id: &str, label: Option<&str>) -> String {
    shorten(&escape(label.unwrap_or(id)), MACHINE_WIDTH)
}

/// Replaces the middle of `text` by "…" if it is wider than `width` terminal columns. The end stays, because similar
/// names often differ only in a number or an extension.
pub(super) fn shorten(text: &str, width: usize) -> String {
    if text.width() <= width {
        return text.to_owned();
    }
    // A cut never separates a combining mark from its letter.
    let cuts =
        || text.char_indices().filter(|(_, c)| c.encode_utf8(&mut [0; 4]).width() > 0).map(|(at, _)| text.split_at(at));
    let head = cuts().map(|(head, _)| head).take_while(|head| head.width() <= width / 2).last().unwrap_or_default();
    let tails = cuts().rev().map(|(_, tail)| tail);
    let tail = tails.take_while(|tail| head.width() + tail.width() < width).last().unwrap_or_default();
    format!("{head}…{tail}")
}

/// Formats a count as "1 chunk" or "N chunks".
pub(super) fn chunks(count: u64) -> String {
    counted(count, "chunk")
}

/// Escapes a path for display.
pub(super) fn path(path: &Path) -> String {
    escape(&path.to_string_lossy())
}

/// Applies JSON escapes to the characters that [`escape`] would escape. In valid compact JSON they occur only inside
/// strings.
pub(super) fn escape_json(json: &str) -> String {
    let mut out = String::with_capacity(json.len());
    for (c, visible) in classify_chars(json) {
        if !visible {
            let mut units = [0; 2];
            for unit in c.encode_utf16(&mut units) {
                // Writing to a String does not fail.
                let _written = write!(out, "\\u{unit:04x}");
            }
        } else {
            out.push(c);
        }
    }
    out
}

/// Returns a table row for each value. Only the first row has `key`.
pub(super) fn rows_under(key: &str, values: impl IntoIterator<Item = String>) -> impl Iterator<Item = (&str, String)> {
    iter::once(key).chain(iter::repeat("")).zip(values)
}

/// Formats keys and values as two aligned columns.
pub(super) fn table(rows: &[(&str, String)]) -> String {
    let width = rows.iter().map(|(key, _)| key.len()).max().unwrap_or(0);
    rows.iter().map(|(key, value)| format!("{key:<width$}  {value}\n")).collect()
}

/// Wraps `text` after `prefix` at `width` columns, with a hanging indent. Words and `commands` stay whole, so that they
/// can be copied.
pub(super) fn wrap(prefix: &str, text: &str, width: usize) -> String {
    let (mut out, mut column, mut quoted) = (prefix.to_owned(), prefix.len(), false);
    let words = text.split(|c| {
        quoted ^= c == '`';
        c == ' ' && !quoted
    });
    for (index, word) in words.enumerate() {
        let length = word.chars().count();
        if index > 0 && column + 1 + length > width {
            column = prefix.len();
            out += &format!("\n{:column$}", "");
        } else if index > 0 {
            column += 1;
            out.push(' ');
        }
        column += length;
        out += word;
    }
    out + "\n"
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(escape("\u{1b}[2J\r\n\t"), "\\u{1b}[2J\\r\\n\\t");
        assert_eq!(escape("\u{9b}31m\u{7f}"), "\\u{9b}31m\\u{7f}");
        assert_eq!(escape("a\u{202e}txt.exe"), "a\\u{202e}txt.exe");
        assert_eq!(escape("Grüße 日本 🦀 'x'"), "Grüße 日本 🦀 'x'");
        assert_eq!(escape_lines("a\nb\u{7}\n  c"), "a\\nb\\u{7}\n  c");
    }

    #[test]
    fn shortening_keeps_both_ends_and_whole_letters() {
        assert_eq!(shorten("holiday-2024.jpg", 16), "holiday-2024.jpg");
        assert_eq!(shorten("holiday-2024.jpg", 11), "holid…4.jpg");
        assert_eq!(shorten("日本語の写真", 8), "日本…真");
        assert_eq!(shorten(&"e\u{301}".repeat(9), 3), "e\u{301}…e\u{301}");
    }

    proptest! {
        #[test]
        fn shortened_text_fits(text: String, width in 1..40usize) {
            prop_assert!(shorten(&escape(&text), width).width() <= width);
        }

        #[test]
        fn escaped_json_is_equivalent_and_printable(text: String) {
            let json = serde_json::to_string(&text).expect("a string encodes");
            let safe = escape_json(&json);
            prop_assert!(classify_chars(&safe).all(|(_, shown)| shown));
            prop_assert_eq!(serde_json::from_str::<String>(&safe).expect("it is still JSON"), text);
        }
    }

    #[test]
    fn table_values_line_up() {
        assert_eq!(table(&[("A", "1".into()), ("Long", "2".into())]), "A     1\nLong  2\n");
    }
}
