//! Generates the file names of conflict copies. Every machine computes the same name, because all inputs are part of
//! the replicated state.

use super::{DatabaseLog, StateFile, WriteTime};

/// Maximum length of a file name on common file systems, in bytes.
const MAX_BYTES: usize = 255;
/// Maximum length of a file extension in bytes. A longer suffix is treated as part of the file's stem.
pub const MAX_EXTENSION_BYTES: usize = 16;
const MAX_LABEL_BYTES: usize = 64;

/// Returns the name of a conflict copy of `file`, such as `notes (conflict, desk, 2026-05-03 14.07).txt`. If `number`
/// is 2 or more, it is appended after the time.
pub(super) fn copy_name(file: &StateFile, label: &str, number: u64) -> String {
    let note = format!("conflict, {}, {}", label_in_name(label), local_minute(file.time));
    name_with_note(split_extension(&file.name), &note, number, !file.content.logs.is_empty())
}

/// Returns the name of the file that `name` is a conflict copy of, if it has the form of one.
pub fn name_without_conflict(name: &str) -> Option<String> {
    parse_copy_name(name).map(|(original, _)| original)
}

/// Splits the name of a conflict copy into the name of its file and the label of its machine.
pub fn parse_copy_name(name: &str) -> Option<(String, &str)> {
    let (stem, rest) = name.rsplit_once(" (conflict, ")?;
    let (label, rest) = rest.rsplit_once(", ")?;
    let (time, extension) = rest.split_once(')')?;
    let shape = time.replace(|letter: char| letter.is_ascii_digit(), "0");
    shape.starts_with("0000-00-00 00.00").then(|| ([stem, extension].concat(), label))
}

/// Returns whether the conflict `copy`, whose name says that it is a copy of `original`, may be one of `file` whose stem
/// was [shortened](name_with_note).
pub fn may_be_shortened_from(copy: &str, original: &str, file: &str) -> bool {
    let (stem, extension) = split_extension(file);
    let is_full = copy.len() + DatabaseLog::Journal.ending().len() + char::MAX_LEN_UTF8 > MAX_BYTES;
    is_full && original.strip_suffix(extension).is_some_and(|start| stem.starts_with(start))
}

/// Splits a file name into its stem and its extension, which includes the dot and may be empty.
pub fn split_extension(name: &str) -> (&str, &str) {
    let dot = name.rfind('.').filter(|at| *at > 0 && name.len() - at <= MAX_EXTENSION_BYTES);
    name.split_at(dot.unwrap_or(name.len()))
}

/// Shortens a machine's label, and replaces the characters that some file systems refuse in a name.
pub fn label_in_name(label: &str) -> String {
    let label = &label[..label.floor_char_boundary(MAX_LABEL_BYTES)];
    label.replace(|letter: char| letter.is_control() || "/\\<>:\"|?*".contains(letter), "_")
}

/// Inserts `note` in parentheses before the extension, followed by `number` if that is 2 or more. The stem is shortened
/// so that the name fits on common file systems, with `has_logs` even after the ending of a database log is appended.
pub fn name_with_note((stem, extension): (&str, &str), note: &str, number: u64, has_logs: bool) -> String {
    let number = if number > 1 { format!(" {number}") } else { String::new() };
    let ending = format!(" ({note}{number}){extension}");
    let log_bytes = if has_logs { DatabaseLog::Journal.ending().len() } else { 0 };
    format!("{}{ending}", &stem[..stem.floor_char_boundary(MAX_BYTES - log_bytes - ending.len())])
}

fn local_minute(time: WriteTime) -> String {
    /// The Gregorian calendar repeats after 400 years.
    const CYCLE_DAYS: u64 = 146_097;
    let minutes = (time.seconds / 60).saturating_add_signed(time.offset_minutes.into());
    let mut year = 1970 + minutes / 1440 / CYCLE_DAYS * 400;
    let mut month = 1;
    let mut day = minutes / 1440 % CYCLE_DAYS;
    while let Some(rest) = day.checked_sub(days_in(year, month)) {
        day = rest;
        year += month / 12;
        month = month % 12 + 1;
    }
    format!("{year}-{month:02}-{:02} {:02}.{:02}", day + 1, minutes / 60 % 24, minutes % 60)
}

fn days_in(year: u64, month: u64) -> u64 {
    match month {
        2 => 28 + u64::from(year.is_multiple_of(4) && !year.is_multiple_of(100) || year.is_multiple_of(400)),
        4 | 6 | 9 | 11 => 30,
        _ => 31,
    }
}
