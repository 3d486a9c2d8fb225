//! Adapts the settings of a received git repository to the local file system: `core.filemode`, `core.symlinks` and
//! `core.ignorecase`.
//!
//! git probes the file system only when it creates a repository (git-config(1)). With the settings from Linux, git on
//! Windows shows every script as modified; with those from Windows, git on Linux checks out symbolic links as text
//! files.

use std::io::{self, ErrorKind, Write as _};

use crate::{Dir, FileKind, sync_file};

const CONFIG: &str = "config";
/// Limits on the size of a configuration and the nesting of submodules. They are needed because the repository comes
/// from another machine.
const MAX_CONFIG_BYTES: u64 = 1 << 20;
const MAX_DEPTH: usize = 32;

/// The file system properties that `git init` would detect.
#[derive(Clone, Copy, Debug)]
pub struct GitDisk {
    /// Whether the file system stores the executable bit.
    pub keeps_modes: bool,
    /// Whether the file system lacks symbolic links.
    pub lacks_links: bool,
    /// Whether `a` and `A` are the same name.
    pub folds_case: bool,
}

impl GitDisk {
    /// Gives the `arrived` repository and its submodules the settings of the repository that it replaces, or else the
    /// settings for this file system. The files are modified in place, so git must not have access to the repository
    /// yet. Blocks.
    pub fn adapt_repository(self, arrived: &Dir, replaced: Option<&Dir>) -> io::Result<()> {
        self.adapt_directory(arrived, replaced, 0)
    }

    fn adapt_directory(self, arrived: &Dir, replaced: Option<&Dir>, depth: usize) -> io::Result<()> {
        let is_repository = depth == 0 || arrived.status_of("HEAD").is_ok();
        if is_repository {
            self.adapt_file(arrived, replaced)?;
        }
        if depth == MAX_DEPTH {
            return Ok(());
        }
        // The submodule `lib/art` is in `modules/lib/art`.
        let names = if is_repository { vec!["modules".into()] } else { arrived.names()? };
        for name in names {
            if let Ok(below) = arrived.open_directory(&name) {
                let replaced = replaced.and_then(|above| above.open_directory(&name).ok());
                self.adapt_directory(&below, replaced.as_ref(), depth + 1)?;
            }
        }
        Ok(())
    }

    fn adapt_file(self, arrived: &Dir, replaced: Option<&Dir>) -> io::Result<()> {
        let Some(config) = read_config(arrived) else { return Ok(()) };
        let adapted = self.adapt(&config, replaced.and_then(read_config).as_deref());
        if adapted == config {
            return Ok(());
        }
        let mut file = match arrived.open_writable(CONFIG) {
            // A configuration that the user has made read-only must not prevent the repository's commits from syncing.
            Err(why) if why.kind() == ErrorKind::PermissionDenied => return Ok(()),
            file => file?,
        };
        file.write_all(adapted.as_bytes())?;
        file.set_len(adapted.len() as u64)?;
        sync_file(&file)
    }

    /// Returns the `arrived` configuration with the three settings adapted. All other bytes are preserved, so that file
    /// systems of the same kind get identical files.
    fn adapt(self, arrived: &str, replaced: Option<&str>) -> String {
        let mut config = ConfigLines::of(arrived);
        let replaced = replaced.map(ConfigLines::of);
        // Of the three settings, `filemode` is the only one that `git init` writes even when it has its default value.
        let filemode = match self.keeps_modes {
            true => config.get("filemode").and(Some("\tfilemode = true\n")),
            false => Some("\tfilemode = false\n"),
        };
        for (key, probed) in [
            ("filemode", filemode),
            ("symlinks", self.lacks_links.then_some("\tsymlinks = false\n")),
            ("ignorecase", self.folds_case.then_some("\tignorecase = true\n")),
        ] {
            match &replaced {
                Some(replaced) => config.set(key, replaced.get(key)),
                None => config.set(key, probed),
            }
        }
        config.text()
    }
}

fn read_config(repository: &Dir) -> Option<String> {
    let status = repository.status_of(CONFIG).ok()?;
    if status.kind != FileKind::File || status.size > MAX_CONFIG_BYTES {
        return None;
    }
    io::read_to_string(repository.open_file(CONFIG).ok()?).ok()
}

/// The lines of a git configuration, including their line endings. Lines joined by a backslash count as one.
struct ConfigLines<'a>(Vec<&'a str>);

impl<'a> ConfigLines<'a> {
    fn of(text: &'a str) -> Self {
        let mut lines = Vec::new();
        let mut start = 0;
        let mut end = 0;
        for line in text.split_inclusive('\n') {
            end += line.len();
            let backslashes = line.trim_end_matches(['\r', '\n']).bytes().rev().take_while(|byte| *byte == b'\\');
            let goes_on = backslashes.count() % 2 == 1 && !line.trim_start().starts_with(['#', ';']);
            if !goes_on || end == text.len() {
                lines.push(&text[start..end]);
                start = end;
            }
        }
        Self(lines)
    }

    /// Returns the indexes of the lines of `[core]`, headings included.
    fn core(&self) -> Vec<usize> {
        let mut indexes = Vec::new();
        let mut is_core = false;
        for (index, line) in self.0.iter().enumerate() {
            if let Some(heading) = line.trim_start().strip_prefix('[') {
                is_core = heading.split_once(']').is_some_and(|(name, _)| name.eq_ignore_ascii_case("core"));
            }
            if is_core {
                indexes.push(index);
            }
        }
        indexes
    }

    fn find(&self, key: &str) -> Vec<usize> {
        let key_of = |line: &'a str| line.split(['=', '#', ';']).next().unwrap_or_default().trim();
        self.core().into_iter().filter(|index| key_of(self.0[*index]).eq_ignore_ascii_case(key)).collect()
    }

    /// Returns the last line that sets `key`, which is the one that git obeys.
    fn get(&self, key: &str) -> Option<&'a str> {
        self.find(key).last().map(|index| self.0[*index])
    }

    fn set(&mut self, key: &str, line: Option<&'a str>) {
        let found = self.find(key);
        match (line, found.last()) {
            (Some(line), Some(last)) => self.0[*last] = line,
            (Some(line), None) => {
                // A file without `[core]` was not written by git, and is left unchanged.
                if let Some(last) = self.core().last() {
                    self.0.insert(last + 1, line);
                }
            }
            (None, _) => {
                for index in found {
                    self.0[index] = "";
                }
            }
        }
    }

    fn text(&self) -> String {
        let mut text = String::new();
        for line in &self.0 {
            // The original last line may lack a newline.
            if !text.is_empty() && !text.ends_with('\n') {
                text.push('\n');
            }
            text.push_str(line);
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const EXT4: GitDisk = GitDisk { keeps_modes: true, lacks_links: false, folds_case: false };
    const NTFS: GitDisk = GitDisk { keeps_modes: false, lacks_links: true, folds_case: true };
    const OF_LINUX: &str = "[core]\n\tfilemode = true\n\tbare = false\n[user]\n\tname = Ada\n";
    const OF_WINDOWS: &str =
        "[core]\n\tfilemode = false\n\tbare = false\n\tsymlinks = false\n\tignorecase = true\n[user]\n\tname = Ada\n";

    #[test]
    fn a_new_repository_gets_the_settings_of_its_disk() {
        for arrived in [OF_LINUX, OF_WINDOWS] {
            assert_eq!(EXT4.adapt(arrived, None), OF_LINUX);
            assert_eq!(NTFS.adapt(arrived, None), OF_WINDOWS);
        }
    }

    #[test]
    fn a_replaced_repository_passes_on_these_settings_and_no_others() {
        let own = "[Core]\n\tbare = true\n\tsymlinks = false\n[core]\n  SymLinks ; by hand";
        let expected = "[core]\n\tbare = false\n  SymLinks ; by hand\n[user]\n\tname = Ada\n";
        assert_eq!(NTFS.adapt(OF_WINDOWS, Some(own)), expected);
    }

    #[test]
    fn what_only_looks_like_a_setting_stays() {
        for config in [
            "",
            "symlinks = false",
            "[core \"other\"]\n\tsymlinks = false\n",
            "[core]\r\n#symlinks = false\r\n[alias]\r\n\tsymlinks = ls-files",
            "[core]\n\tpager = show \\\n\tsymlinks = false\n",
        ] {
            assert_eq!(EXT4.adapt(config, None), config);
        }
    }

    #[test]
    fn submodules_are_adapted_and_a_branch_named_config_is_not() -> io::Result<()> {
        let top = tempfile::tempdir()?;
        let places = [("", OF_LINUX), ("modules/lib/art", OF_LINUX), ("modules/lib/art/refs/heads", OF_WINDOWS)];
        for (place, _) in places {
            let directory = top.path().join(place);
            fs::create_dir_all(&directory)?;
            fs::write(directory.join("HEAD"), "")?;
            fs::write(directory.join(CONFIG), OF_WINDOWS)?;
        }
        EXT4.adapt_repository(&Dir::open(top.path())?, None)?;
        for (place, expected) in places {
            assert_eq!(fs::read_to_string(top.path().join(place).join(CONFIG))?, expected, "{place}");
        }
        Ok(())
    }
}
