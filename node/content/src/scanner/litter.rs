//! The files that systems and file managers leave in people's folders.

/// What file managers write into a directory that is only looked at, and can make again.
const VIEW_CACHES: [&str; 4] = [".DS_Store", "._.DS_Store", "Thumbs.db", "ehthumbs.db"];
/// The rest of what describes one disk or desktop. `.Trash` is missing, because it is also a folder of mail.
const OTHER_LITTER: [&str; 9] = [
    "desktop.ini",
    "@eaDir",
    "#recycle",
    "$RECYCLE.BIN",
    "System Volume Information",
    ".Trashes",
    ".TemporaryItems",
    ".Spotlight-V100",
    ".fseventsd",
];

/// Returns whether a file may go with its directory, because a file manager can make it again.
pub fn is_view_cache(name: &str) -> bool {
    VIEW_CACHES.iter().any(|cache| cache.eq_ignore_ascii_case(name))
}

/// Returns whether a name is that of something which describes one disk or desktop.
pub fn is_litter(name: &str) -> bool {
    is_view_cache(name)
        || OTHER_LITTER.iter().any(|litter| litter.eq_ignore_ascii_case(name))
        || name.strip_prefix(".Trash-").is_some_and(|user| user.parse::<u32>().is_ok())
        || file_of_cloud_stub(name).is_some()
}

/// Returns whether pages for people leave a name out. Beside litter, these are files that must still be synced.
pub fn is_unlisted(name: &str) -> bool {
    // macOS keeps the attributes of `a.jpg` in `._a.jpg`. The others are Android's.
    is_litter(name)
        || ["._", ".trashed-", ".pending-"].iter().any(|start| name.starts_with(start))
        || matches!(name, ".thumbnails" | ".nomedia")
}

/// Returns the file that macOS up to 13 has moved to iCloud, if `name` is the stub that it leaves.
pub(super) fn file_of_cloud_stub(name: &str) -> Option<&str> {
    name.strip_prefix('.')?.strip_suffix(".icloud").filter(|file| !matches!(*file, "" | "." | ".."))
}
