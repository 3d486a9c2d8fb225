//! Reads the files of two-way folders, and waits until they have an expected state.

use std::{collections::BTreeMap, fs, path::Path};

use super::{TIMEOUT, UserHome, wait::check, wait_until};

/// Returns the text of each file and link below `folder`, by path, excluding the `.p2p-sync` metadata. An empty
/// directory has a trailing `/`. Entries that are deleted during the walk are skipped.
pub fn files_in(folder: &Path) -> BTreeMap<String, String> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(folder).into_iter().flatten().flatten().filter(|entry| entry.file_name() != ".p2p-sync") {
        let name = entry.file_name().to_string_lossy().into_owned();
        if let Ok(target) = fs::read_link(entry.path()) {
            files.insert(name, format!("-> {}", target.display()));
        } else if entry.path().is_dir() {
            let inside = files_in(&entry.path());
            files.extend(inside.is_empty().then(|| (format!("{name}/"), String::new())));
            files.extend(inside.into_iter().map(|(path, text)| (format!("{name}/{path}"), text)));
        } else if let Ok(bytes) = fs::read(entry.path()) {
            files.insert(name, String::from_utf8_lossy(&bytes).into_owned());
        }
    }
    files
}

/// Formats files as in `d/f=1 e/= f(desk)=2`, where `f(desk)` is a conflict copy of `f` from the machine `desk`.
pub fn summary(files: &BTreeMap<String, String>) -> String {
    let short = |path: &str| {
        let (stem, rest) = path.split_once(" (conflict, ")?;
        Some(format!("{stem}({}){}", rest.split_once(',')?.0, rest.split_once(')')?.1))
    };
    let words =
        files.iter().map(|(path, text)| format!("{}={}", short(path).as_ref().unwrap_or(path), text.trim_end()));
    words.collect::<Vec<_>>().join(" ")
}

impl UserHome {
    /// Waits until the folder `docs` has this [`summary`].
    #[track_caller]
    pub fn wait_for_docs(&self, expected: &str) {
        wait_until(&format!("docs has {expected}"), TIMEOUT, || {
            let found = summary(&files_in(&self.path("docs")));
            check(found == expected, found)
        });
    }

    /// Waits until the shell command `condition` succeeds.
    #[track_caller]
    pub fn wait_for(&self, condition: &str) {
        wait_until(condition, TIMEOUT, || {
            let printed = self.shell(&format!("if {{ {condition}; }} 2>&1; then echo holds; fi"));
            check(printed.ends_with("holds"), printed)
        });
    }
}
