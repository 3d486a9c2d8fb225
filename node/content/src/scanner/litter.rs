//! Recognises *litter*: the clutter files that operating systems and file managers leave in users' folders.

/// Cache files that file managers create when a directory is merely viewed, and can recreate.
const VIEW_CACHES: [&str; 4] = [".DS_Store", "._.DS_Store", "Thumbs.db", "ehthumbs.db"];
/// Names of trash directories. `.Trash` is deliberately not listed, because it is also the name of a mail folder.
const TRASH_FOLDERS: [&str; 3] = ["#recycle", "$RECYCLE.BIN", ".Trashes"];
/// Other files and directories that only describe one particular disk or desktop.
const OTHER_LITTER: [&str; 5] =
    ["desktop.ini", "System Volume Information", ".TemporaryItems", ".Spotlight-V100", ".fseventsd"];

/// Returns whether the entry is a directory into which a system copies or moves other files, where their exclude
/// patterns no longer match them.
pub(super) fn collects_other_files(directory: &[String], name: &str) -> bool {
    TRASH_FOLDERS.iter().any(|trash| trash.eq_ignore_ascii_case(name))
        || name.strip_prefix(".Trash-").is_some_and(|user| user.parse::<u32>().is_ok())
        || name == "Trash" && matches!(directory, [.., local, share] if local == ".local" && share == "share")
        // Synology's thumbnails.
        || name.eq_ignore_ascii_case("@eaDir")
}

/// Returns whether a file is a file manager's cache, which can be recreated and so may be deleted along with its
/// directory.
pub fn is_view_cache(name: &str) -> bool {
    VIEW_CACHES.iter().any(|cache| cache.eq_ignore_ascii_case(name))
}

/// Returns whether `name` is operating system clutter that only describes one particular disk or desktop.
pub fn is_litter(name: &str) -> bool {
    is_view_cache(name)
        || OTHER_LITTER.iter().any(|litter| litter.eq_ignore_ascii_case(name))
        || collects_other_files(&[], name)
        || file_of_cloud_stub(name).is_some()
}

/// Returns whether `name` is hidden from listings shown to users. This covers operating system clutter, and also some
/// files that must still be synced.
pub fn is_unlisted(name: &str) -> bool {
    // macOS keeps the attributes of `a.jpg` in `._a.jpg`. The other names are used by Android.
    is_litter(name)
        || ["._", ".trashed-", ".pending-"].iter().any(|start| name.starts_with(start))
        || matches!(name, ".thumbnails" | ".nomedia")
}

/// If `name` is the stub that macOS 13 or earlier leaves for a file offloaded to iCloud, returns that file's name.
pub(super) fn file_of_cloud_stub(name: &str) -> Option<&str> {
    name.strip_prefix('.')?.strip_suffix(".icloud").filter(|file| !matches!(*file, "" | "." | ".."))
}
