//! Names that a disk does not take, and those that stand in for them.
//!
//! exFAT, NTFS, SMB shares and macOS take names for one that differ only in case or in Unicode form, drop a final dot, or
//! refuse characters. Which names stand in follows from the names of the directory alone, so that a `get` that goes on
//! finds the same ones.

use std::{collections::HashSet, fs::File, os::fd::AsFd, path::Path};

use p2p_protocol::dag::Entry;
use rustix::{
    fs::{AtFlags, Mode, OFlags},
    io::Errno,
};

use super::durable::is_unsupported;
use crate::plain_text::composed;

/// The longest name that common file systems take.
const MAX_NAME_BYTES: usize = 255;
/// The longest name that any system gives a file: 255 characters of up to 4 bytes.
const MAX_NAME_BYTES_ANYWHERE: usize = 4 * 255;
/// The longest extension that a shortened name keeps.
const MAX_EXTENSION_BYTES: usize = 16;
/// Ends the name of the text file that stands in for a symbolic link.
const LINK_SUFFIX: &str = ".symlink";

/// How a disk takes names.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct DiskNames {
    /// `a` and `A` are one.
    folds_case: bool,
    /// `é` is one character or two.
    folds_forms: bool,
    /// A final dot or space is dropped or refused.
    drops_ends: bool,
    /// Some characters are refused.
    refuses: bool,
    /// The names of Windows' devices are refused.
    reserves_devices: bool,
    /// There are no symbolic links.
    pub(super) lacks_links: bool,
}

impl DiskNames {
    /// A disk with every restriction.
    const STRICT: Self = Self {
        folds_case: true,
        folds_forms: true,
        drops_ends: true,
        refuses: true,
        reserves_devices: true,
        lacks_links: true,
    };

    /// Finds out in a directory that is this program's alone. Blocks.
    pub(super) fn of(directory: impl AsFd) -> rustix::io::Result<Self> {
        let flags = OFlags::CREATE | OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let remove = |name: &str| rustix::fs::unlinkat(&directory, name, AtFlags::empty());
        // Whether creating `name` makes `other` appear.
        let is_alias = |name: &str, other: &str| -> rustix::io::Result<bool> {
            drop(rustix::fs::openat(&directory, name, flags, Mode::RUSR | Mode::WUSR)?);
            let same = rustix::fs::statat(&directory, other, AtFlags::SYMLINK_NOFOLLOW).is_ok();
            let _ = remove(name);
            if same {
                let _ = remove(other);
            }
            Ok(same)
        };
        let is_unfit = |name: &str, other: &str| match is_alias(name, other) {
            // These say nothing about the name, and a wrong guess would change the stand-ins of a resumed get.
            Err(why @ (Errno::NOSPC | Errno::DQUOT | Errno::MFILE | Errno::NFILE)) => Err(why),
            found => Ok(found.unwrap_or(true)),
        };
        let linked = rustix::fs::symlinkat("target", &directory, ".p2p-link");
        let _ = remove(".p2p-link");
        Ok(Self {
            folds_case: is_alias(".p2p-case", ".P2P-CASE")?,
            folds_forms: is_unfit(".p2p-\u{e9}", ".p2p-e\u{301}")?,
            drops_ends: is_unfit(".p2p-end.", ".p2p-end")?,
            // What stands behind a colon may become a hidden part of the file before it.
            refuses: is_unfit(".p2p-a:b", ".p2p-a")? || is_unfit(".p2p-a\\?", ".p2p-a")?,
            reserves_devices: is_unfit("aux.p2p-device", ".p2p-device")?,
            lacks_links: linked.is_err_and(refuses_links),
        })
    }

    /// The stand-in for `name` in a directory of the user, if its disk refuses the name. Blocks.
    pub(super) fn stand_in(directory: &Path, name: &str) -> Option<String> {
        if Self::STRICT.takes(name) {
            return None;
        }
        let probe = tempfile::tempdir_in(directory).ok()?;
        let disk = Self::of(File::open(probe.path()).ok()?).ok()?;
        Some(disk.cleaned(name)).filter(|clean| clean != name)
    }

    /// The names among the `entries` of a directory that the stand-in for a link must avoid.
    pub(super) fn link_rivals(self, entries: &[Entry]) -> HashSet<String> {
        entries.iter().map(|entry| self.key(&entry.name)).filter(|key| key.ends_with(LINK_SUFFIX)).collect()
    }

    /// The name of the text file that stands in for the symbolic link `name`.
    pub(super) fn link_stand_in(self, name: &str, rivals: &HashSet<String>) -> String {
        let mut stand_in = format!("{name}{LINK_SUFFIX}");
        while is_long(&stand_in) || rivals.contains(&self.key(&stand_in)) {
            stand_in = shortened(&stand_in);
        }
        stand_in
    }

    /// Whether every name that is not too long is taken as it is.
    pub(super) fn are_plain(self) -> bool {
        self == Self::default()
    }

    /// Gives each entry of one directory a name that the disk takes, and no other entry has there; calls `told` with the old
    /// name and the new one where they differ.
    pub(super) fn plan(self, entries: &mut [Entry], mut told: impl FnMut(&str, &str)) {
        if self.are_plain() {
            for entry in entries.iter_mut().filter(|entry| is_long(&entry.name)) {
                let name = shortened(&entry.name);
                told(&entry.name, &name);
                entry.name = name;
            }
            return;
        }
        entries.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        let mut taken = HashSet::new();
        // Those that can have their own name go first.
        let others: Vec<_> = entries
            .iter_mut()
            .filter(|entry| !self.takes(&entry.name) || !taken.insert(self.key(&entry.name)))
            .collect();
        for entry in others {
            let clean = self.cleaned(&entry.name);
            let (stem, end) = apart(&clean);
            let numbered = (2..).map(|number: u64| self.cleaned(&format!("{stem} ({number}){end}")));
            let name = std::iter::once(clean.clone()).chain(numbered).find(|name| taken.insert(self.key(name)));
            let name = name.unwrap_or(clean);
            told(&entry.name, &name);
            entry.name = name;
        }
    }

    /// What is equal of two names that the disk takes for one.
    fn key(self, name: &str) -> String {
        let name = if self.folds_forms { composed(name) } else { name.into() };
        let name = if self.drops_ends { name.trim_end_matches(['.', ' ']) } else { &*name };
        if self.folds_case { name.to_lowercase().to_uppercase().to_lowercase() } else { name.to_owned() }
    }

    fn takes(self, name: &str) -> bool {
        name.len() <= MAX_NAME_BYTES && name == self.cleaned(name)
    }

    fn cleaned(self, name: &str) -> String {
        let mut name = name.to_owned();
        if self.refuses {
            name = name.replace(|c: char| c < ' ' || "<>:\"\\|?*".contains(c), "_");
        }
        let stem = name.find('.').unwrap_or(name.len());
        if self.reserves_devices && is_device(&name[..stem]) {
            name.insert(stem, '_');
        }
        if self.drops_ends && name.ends_with(['.', ' ']) {
            name.pop();
            name.push('_');
        }
        if is_long(&name) { shortened(&name) } else { name }
    }
}

/// Whether the failure to create a symbolic link in a writable directory means that the disk has none.
pub(super) fn refuses_links(why: Errno) -> bool {
    is_unsupported(why) || matches!(why, Errno::PERM | Errno::ACCESS | Errno::IO)
}

/// Whether Windows reserves names that have `stem` before their first dot.
fn is_device(stem: &str) -> bool {
    matches!(
        stem.to_ascii_lowercase().as_bytes(),
        b"con" | b"prn" | b"aux" | b"nul" | [b'c', b'o', b'm', b'1'..=b'9'] | [b'l', b'p', b't', b'1'..=b'9']
    )
}

/// Whether a name is longer than common file systems take, and one that another system may have given a file.
fn is_long(name: &str) -> bool {
    (MAX_NAME_BYTES + 1..=MAX_NAME_BYTES_ANYWHERE).contains(&name.len())
}

/// A name before its extension, and that.
fn apart(name: &str) -> (&str, &str) {
    match name.rfind('.') {
        Some(at) if at > 0 && name.len() - at <= MAX_EXTENSION_BYTES => name.split_at(at),
        _ => (name, ""),
    }
}

/// The beginning of a name that is too long, with what tells it from others that begin so.
fn shortened(name: &str) -> String {
    let hash = blake3::hash(name.as_bytes()).to_hex();
    let (stem, end) = apart(name);
    // Room for a number, too.
    let mut room = MAX_NAME_BYTES - MAX_EXTENSION_BYTES - 20;
    while !stem.is_char_boundary(room.min(stem.len())) {
        room -= 1;
    }
    format!("{}~{}{end}", &stem[..room.min(stem.len())], &hash[..8])
}

#[cfg(test)]
mod tests {
    use p2p_protocol::{Cid, Codec};
    use proptest::prelude::*;

    use super::*;

    const EXFAT: DiskNames = DiskNames { folds_forms: false, ..DiskNames::STRICT };
    const MAC: DiskNames = DiskNames {
        folds_case: true,
        folds_forms: true,
        drops_ends: false,
        refuses: false,
        reserves_devices: false,
        lacks_links: false,
    };

    fn planned(disk: DiskNames, names: &[&str]) -> Vec<String> {
        let entry =
            |name: &&str| Entry { name: (*name).to_owned(), cid: Cid::of(Codec::Raw, name.as_bytes()), tsize: 0 };
        let mut entries: Vec<Entry> = names.iter().map(entry).collect();
        disk.plan(&mut entries, |old, new| assert_ne!(old, new));
        entries.into_iter().map(|entry| entry.name).collect()
    }

    #[test]
    fn names_that_a_disk_takes_for_one_all_have_a_place() {
        assert_eq!(planned(EXFAT, &["README", "readme", "Readme (2)"]), ["README", "Readme (2)", "readme (3)"]);
        assert_eq!(planned(EXFAT, &["12:30.txt", "12_30.txt"]), ["12_30 (2).txt", "12_30.txt"]);
        assert_eq!(
            planned(EXFAT, &["a", "a.", "con", "com1.txt", "common"]),
            ["a", "a_", "com1_.txt", "common", "con_"]
        );
        assert_eq!(planned(MAC, &["\u{e9}", "e\u{301}", "a:b"]), ["a:b", "e\u{301}", "\u{e9} (2)"]);
        assert_eq!(planned(DiskNames::default(), &["a:b", "A", "a", "con"]), ["a:b", "A", "a", "con"]);
    }

    #[test]
    fn a_name_that_is_too_long_keeps_its_beginning_and_its_extension() {
        let long = format!("{}.jpeg", "写真".repeat(100));
        for disk in [DiskNames::default(), EXFAT] {
            let short = planned(disk, &[&long]).remove(0);
            assert!(
                short.len() <= MAX_NAME_BYTES && short.starts_with("写真写真") && short.ends_with(".jpeg"),
                "{short}"
            );
        }
    }

    #[test]
    fn stand_ins_fit_and_are_given_only_where_needed() {
        assert_eq!(planned(EXFAT, &["aux2", "com", "com.example"]), ["aux2", "com", "com.example"]);
        let longest = planned(EXFAT, &[&"a".repeat(255), &"A".repeat(255), &format!("con.{}", "a".repeat(251))]);
        assert!(longest.iter().all(|name| EXFAT.takes(name)), "{longest:?}");
        let rivals = HashSet::from(["a.symlink".to_owned()]);
        assert_eq!(EXFAT.link_stand_in("b", &rivals), "b.symlink");
        assert!(EXFAT.link_stand_in("A", &rivals).starts_with("A~"));
    }

    #[test]
    fn a_plain_disk_is_found_to_be_one() {
        let directory = tempfile::tempdir().expect("a directory");
        let opened = std::fs::File::open(directory.path()).expect("it is there");
        let found = DiskNames::of(&opened).expect("it is writable");
        if cfg!(target_os = "linux") {
            assert!(found.are_plain(), "{found:?}");
        }
        assert_eq!(std::fs::read_dir(directory.path()).expect("it is there").count(), 0);
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 256, ..ProptestConfig::default() })]

        /// Whatever the names are: each has one of its own, in whatever order they come.
        #[test]
        fn no_two_entries_share_a_name(names in prop::collection::hash_set("[aA:.é ]{1,4}", 1..12), disk in 0_usize..2) {
            let disk = [EXFAT, MAC][disk];
            let names: Vec<&str> = names.iter().map(String::as_str).collect();
            let planned_names = planned(disk, &names);
            let keys: HashSet<String> = planned_names.iter().map(|name| disk.key(name)).collect();
            prop_assert_eq!(keys.len(), names.len());
            prop_assert!(planned_names.iter().all(|name| disk.takes(name)));
            let reversed: Vec<&str> = names.iter().rev().copied().collect();
            prop_assert_eq!(planned(disk, &reversed), planned_names);
        }
    }
}
