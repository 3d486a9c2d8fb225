//! Readable reasons for I/O errors, and the entries that were skipped because of them.

/// An entry that an add or get could not process unchanged.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SkippedEntry {
    /// The entry's path, as the user would write it.
    pub path: String,
    /// The reason, and any fallback that was used.
    pub reason: String,
    /// The kind of reason, which determines the advice given to the user.
    pub cause: SkipCause,
}

/// The kinds of reason for skipping an entry that have different remedies.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub enum SkipCause {
    /// No machine has enough free space for the entry.
    NoSpace,
    /// A program has the entry open.
    InUse,
    /// Any other reason, such as missing permissions.
    #[default]
    Other,
}

/// The first skipped entries of an add or a get: as many as fit into one line of the local API.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct SkippedList {
    /// The skipped entries, in the order of the walk.
    pub entries: Vec<SkippedEntry>,
    bytes: usize,
}

impl SkippedList {
    const MAX_ENTRIES: usize = 10_000;
    /// Maximum total size of the paths and reasons. An API line is limited to 4 MiB, and JSON escaping makes text
    /// longer.
    const MAX_BYTES: usize = 1536 * 1024;

    /// Adds an entry unless the list is full.
    pub fn push(&mut self, path: String, reason: String, cause: SkipCause) {
        if self.entries.len() < Self::MAX_ENTRIES && self.bytes < Self::MAX_BYTES {
            self.bytes += path.len() + reason.len();
            self.entries.push(SkippedEntry { path, reason, cause });
        }
    }
}

/// Returns the OS error text without its error number, such as "permission denied".
pub fn reason(error: &std::io::Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error").next().unwrap_or(&text);
    // Windows ends its texts with a full stop.
    let text = if error.raw_os_error().is_some() { text.trim_end_matches('.') } else { text };
    let mut letters = text.chars();
    letters.next().map(|first| first.to_lowercase().chain(letters).collect()).unwrap_or_default()
}
