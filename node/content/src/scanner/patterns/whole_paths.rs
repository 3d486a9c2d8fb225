//! Interprets the lines of a pattern file that start with an absolute or home-relative file system path.

use std::path::Path;

use p2p_node_platform as platform;

const HOME_NAMES: [&str; 4] = ["~", "$HOME", "${HOME}", "%USERPROFILE%"];
/// Top-level directories under which operating systems mount disks.
const DISK_ROOTS: [&str; 4] = ["mnt", "media", "Volumes", "volume1"];

/// Returns the rest of a line that starts with `./` or with the path of the directory `place`. `~` matches any ancestor
/// directory, because the daemon may have a different home directory from the line's author.
pub(super) fn below_place<'a>(line: &'a str, place: &Path) -> Option<&'a str> {
    let is_place = |start: &str| match start.strip_prefix("~/") {
        Some(end) => place.ends_with(end),
        None if start == "~" => std::env::home_dir().is_some_and(|home| home == place),
        None => start == "." || Path::new(start).is_absolute() && Path::new(start) == place,
    };
    let (at, _) = line.trim_end_matches('/').rmatch_indices('/').find(|(at, _)| is_place(&line[..*at]))?;
    Some(&line[at + 1..])
}

/// Guesses which paths in the directory `place` a line means if it starts with a different absolute path, such as the
/// folder's path on another machine or before a move. Blocks if the line starts with a slash.
pub(super) fn guesses_from_elsewhere(line: &str, place: &Path) -> Option<Vec<String>> {
    let line = line.replace('\\', "/");
    let names = Vec::from_iter(line.trim_end_matches('/').split('/'));
    let own_at = (1..names.len().saturating_sub(1)).find(|at| place.file_name().is_some_and(|own| own == names[*at]));
    let exists = |path: &Path| platform::link_status(path).is_ok();
    let is_elsewhere = match names[..] {
        ["", first @ ("home" | "Users"), _, ..] => !exists(&place.join(first)),
        // Patterns such as `/var/log/*.gz` are common, so a leading slash alone does not show that the line is an
        // absolute path.
        ["", first, second, _, _, ..] if own_at.is_none() => {
            exists(&Path::new("/").join(first).join(second)) && !exists(&place.join(first))
        }
        ["", first, ..] if own_at.is_some() => {
            (DISK_ROOTS.contains(&first) || exists(&Path::new("/").join(first))) && !exists(&place.join(first))
        }
        [first, _, ..] => HOME_NAMES.contains(&first) || first.len() == 2 && first.ends_with(':'),
        _ => false,
    };
    if !is_elsewhere || below_place(&line, place).is_some() {
        return None;
    }
    // A path as short as `/home/src` cannot contain both a folder's path and a name inside the folder.
    let first_inside = if line.starts_with('/') { 3 } else { 2 };
    let starts = own_at.map_or(first_inside..names.len(), |at| at + 1..at + 2);
    let ends = starts.map(|start| format!("/{}", names[start..].join("/")));
    // Guesses that consist only of wildcards are dropped, because they would exclude the whole folder.
    Some(ends.filter(|end| end.contains(char::is_alphanumeric)).collect())
}
