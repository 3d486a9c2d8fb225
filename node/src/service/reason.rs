//! What the system says of a failure, in words, and what it kept from being read or written.

/// Something that an add or a get could not do.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Skipped {
    /// Its path, as the user would write it.
    pub path: String,
    /// Why, and what was done in its place.
    pub reason: String,
}

/// The first skipped entries of an add or a get: as many as fit into one line of the local API.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(super) struct SkippedList {
    pub(super) entries: Vec<Skipped>,
    bytes: usize,
}

impl SkippedList {
    const MAX_ENTRIES: usize = 10_000;
    /// A line has 4 MiB, and JSON's escapes make text longer.
    const MAX_BYTES: usize = 1536 * 1024;

    /// Adds an entry unless the list is full.
    pub(super) fn push(&mut self, path: String, reason: String) {
        if self.entries.len() < Self::MAX_ENTRIES && self.bytes < Self::MAX_BYTES {
            self.bytes += path.len() + reason.len();
            self.entries.push(Skipped { path, reason });
        }
    }
}

/// What the system says of a failure, without its number: "permission denied".
pub fn reason(error: &std::io::Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error").next().unwrap_or(&text);
    let mut letters = text.chars();
    letters.next().map(|first| first.to_lowercase().chain(letters).collect()).unwrap_or_default()
}
