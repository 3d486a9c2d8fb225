//! Recognises editors' backup, swap and lock files and unfinished downloads, and finds the file that each belongs to.

/// The prefixes and suffixes that programs add to a file's name to form the name of a backup, swap or lock file.
const WRAPPINGS: [(&str, &str); 13] = [
    // Backups of vim, emacs, nano, Kate and gedit.
    ("", "~"),
    // vim's undo history, and its swap files on systems where they have no leading dot.
    (".", ".un~"),
    ("", ".swp"),
    ("", ".swo"),
    // emacs.
    ("#", "#"),
    (".#", ""),
    // nano's emergency save when it is killed.
    ("", ".save"),
    (".", ".kate-swp"),
    // The lock files of LibreOffice, and of Word and Excel.
    (".~lock.", "#"),
    ("~$", ""),
    // Temporary files written during a save by JetBrains editors and by Chromium.
    ("", "___jb_tmp___"),
    ("", "___jb_old___"),
    ("", ".crswap"),
];

/// Returns the names of the files that `name` may be a backup, swap, lock or temporary file of.
pub fn edited_files(name: &str) -> impl Iterator<Item = &str> {
    let name = without_number(name);
    let wrapped = WRAPPINGS.iter().filter_map(move |(start, end)| name.strip_prefix(start)?.strip_suffix(end));
    // vim names further swap files `.swo`, `.swn` and so on, and adds no leading dot to a name that already has one.
    let swapped = name.strip_suffix(|last| matches!(last, 'g'..='p' | 'x')).and_then(|rest| rest.strip_suffix(".sw"));
    let dotted = swapped.or_else(|| name.strip_suffix(".un~")).filter(|file| file.starts_with('.'));
    // emacs numbers its backups as `NAME.~7~`.
    let numbered = name.strip_suffix('~').and_then(|rest| rest.rsplit_once(".~"));
    let numbered = numbered.filter(|(_, number)| is_number(number)).map(|(file, _)| file);
    let dotted = dotted.or_else(|| target_of_rsync(name));
    let others = [dotted, dotted.map(|file| &file[1..]), numbered, target_of_download(name)];
    wrapped.chain(others.into_iter().flatten()).filter(|file| !file.is_empty())
}

/// Parses rsync's temporary name `.NAME.Xa3Zq9` and returns `.NAME`, with the leading dot. A name such as `.env.sample`
/// does not match.
fn target_of_rsync(name: &str) -> Option<&str> {
    let (file, random) = name.rsplit_once('.')?;
    let fits = file.starts_with('.') && random.len() == 6 && random.bytes().all(|byte| byte.is_ascii_alphanumeric());
    let is_word = random.bytes().all(|byte| byte.is_ascii_lowercase());
    // One random suffix in 184 is all lower case and looks like a word. If it follows the file's own extension, it is
    // more likely to be random.
    let has_own_ending = file.matches('.').count() > 1 && random != "sample";
    (fits && (!is_word || has_own_ending)).then_some(file)
}

/// Returns the final name of a file that a browser, rclone, WinSCP or qBittorrent is writing under the temporary
/// `name`.
fn target_of_download(name: &str) -> Option<&str> {
    let (file, ending) = name.rsplit_once('.')?;
    match ending {
        "crdownload" | "filepart" | "!qB" => Some(file),
        // A name with no other extension, such as `wheel.part`, is a document rather than a download.
        "part" => file.contains('.').then_some(file),
        "partial" => file.rsplit_once('.').map(|(rest, hash)| if hash.len() == 8 { rest } else { file }),
        _ => None,
    }
}

/// Strips the trailing number from nano's `NAME.save.2`.
fn without_number(name: &str) -> &str {
    match name.rsplit_once('.') {
        Some((rest, number)) if rest.ends_with(".save") && is_number(number) => rest,
        _ => name,
    }
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// An editor's file whose name does not identify the file in the same directory that it belongs to.
#[derive(Clone, Copy, Debug)]
pub(super) enum UnnamedCompanion<'a> {
    /// A Word lock file, whose name has `~$` in place of the first one or two letters of a long name. Holds the rest of
    /// the name.
    Lock(&'a str),
    /// A temporary file that holds a document while it is being saved.
    Temporary,
}

impl<'a> UnnamedCompanion<'a> {
    pub(super) fn of(name: &'a str) -> Option<Self> {
        if let Some(rest) = name.strip_prefix("~$") {
            return Some(Self::Lock(rest));
        }
        let is_temporary = match name.strip_suffix(".tmp") {
            Some(stem) => {
                let is_word = stem.starts_with("~WR");
                let is_excel =
                    (7..=8).contains(&stem.len()) && stem.bytes().all(|b| matches!(b, b'0'..=b'9' | b'A'..=b'F'));
                let is_libre_office =
                    stem.starts_with("lu") && stem.len() >= 8 && stem.bytes().any(|b| b.is_ascii_digit());
                is_word || is_excel || is_libre_office
            }
            None => name.starts_with(".goutputstream-"),
        };
        is_temporary.then_some(Self::Temporary)
    }

    pub(super) fn may_belong_to(self, file: &str) -> bool {
        match self {
            Self::Lock(rest) => file.strip_suffix(rest).is_some_and(|start| start.chars().count() <= 2),
            Self::Temporary => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn companions_lead_to_their_file() {
        for name in [".a.txt.swp", ".a.txt.swn", "a.txt~", "#a.txt#", ".#a.txt", ".~lock.a.txt#", "a.txt.~12~"] {
            assert!(edited_files(name).any(|file| file == "a.txt"), "{name}");
        }
        for name in [".a.txt.Xa3Zq9", ".a.txt.qzkwpv", "a.txt.part", "a.txt.crdownload", "a.txt.0badcafe.partial"] {
            assert!(edited_files(name).any(|file| file == "a.txt"), "{name}");
        }
        for name in [".env.Xa3Zq9", ".env.swp", ".env.un~", "..env.kate-swp", ".env.save.1"] {
            assert!(edited_files(name).any(|file| file == ".env"), "{name}");
        }
        for name in
            ["a.txt", "#", "~", ".a.swf", "a.txt.1", ".swp", "é", ".env.sample", ".env.test.sample", "wheel.part"]
        {
            assert_eq!(edited_files(name).next(), None, "{name}");
        }
        let belongs = |name| UnnamedCompanion::of(name).is_some_and(|it| it.may_belong_to("salaries.docx"));
        assert!(["~$laries.docx", "~WRL0003.tmp", "lu4711x2k9.tmp", "3FA2B1C0.tmp"].into_iter().all(belongs));
        assert!(!["~$her.docx", "lunch.tmp", "notes.tmp"].into_iter().any(belongs));
    }
}
