//! Names and recognises "conflicted copy" files. A Nextcloud client uploads one when its edit loses a conflict, the
//! mount saves one outside two-way folders, and WebDAV keeps one of a file that a device replaces unseen.
//!
//! They are stored as ordinary files.

use p2p_node_cluster::names::catalogue::local_date_time;
use p2p_protocol::two_way::copy_name::{label_in_name, name_with_note, parse_copy_name, split_extension};

pub(crate) const MARK: &str = " (conflicted copy ";
/// The format of the timestamp in the file name. Each `0` stands for a digit.
const TIME_PATTERN: &str = "0000-00-00 000000";

/// The parts of a file name such as `essay (conflicted copy Ben 2026-05-03 101500).odt`.
pub(crate) struct ConflictedCopy<'a> {
    pub(crate) original: String,
    pub(crate) device: &'a str,
}

impl<'a> ConflictedCopy<'a> {
    pub(crate) fn parse(name: &'a str) -> Option<Self> {
        let (stem, rest) = name.rsplit_once(MARK)?;
        // The client replaces parentheses in a device's name, so the first `)` ends the marker.
        let (inside, extension) = rest.split_once(')')?;
        let (device, time) = inside.split_at_checked(inside.len().checked_sub(TIME_PATTERN.len())?)?;
        let device = if device.is_empty() { "a device" } else { device.trim() };
        let is_copy = !stem.is_empty() && time.replace(|c: char| c.is_ascii_digit(), "0") == TIME_PATTERN;
        is_copy.then(|| Self { original: [stem, extension].concat(), device })
    }
}

/// Returns the name for the conflicted copy of `name` that `machine` saves at a Unix time.
pub(crate) fn copy_name(name: &str, machine: &str, seconds: u64) -> String {
    let time = local_date_time(seconds.saturating_mul(1000));
    let machine = label_in_name(machine).replace(['(', ')'], "_");
    let note =
        format!("conflicted copy {machine} {} {:02}{:02}{:02}", time.date(), time.hour(), time.minute(), time.second());
    name_with_note(split_extension(name), &note, 1, false)
}

/// Returns the original file name if `name` is a conflicted copy, and otherwise `name` itself.
pub fn original_name(name: &str) -> String {
    ConflictedCopy::parse(name).map_or_else(|| name.to_owned(), |copy| copy.original)
}

/// Returns the name that a file of a two-way folder competes for, and the machine that its own name gives, if any. A
/// conflict copy that was restored or edited is stored under the name that it was shown with. It stays in conflict as
/// long as the other side `exists`.
pub(crate) fn contested_name(stored: &str, exists: impl Fn(&str) -> bool) -> (String, Option<&str>) {
    match parse_copy_name(stored) {
        Some((original, machine)) if exists(&original) => (original, Some(machine)),
        _ => (original_name(stored), None),
    }
}
