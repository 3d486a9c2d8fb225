//! Chooses substitutes for file names that the destination file system cannot store.
//!
//! exFAT, NTFS, SMB shares and macOS ignore case or Unicode form, drop a trailing dot, or reject characters.
//! Substitutes depend only on the names in the directory, so a resumed `get` chooses the same ones.

use std::{
    collections::{BTreeMap, HashSet},
    io,
    path::Path,
};

use p2p_node_platform::{self as platform, Dir};
use p2p_node_util::plain_text::composed;
use p2p_protocol::{
    dag::DirectoryEntry,
    two_way::copy_name::{MAX_EXTENSION_BYTES, split_extension},
};

/// The longest file name that common file systems accept.
const MAX_NAME_BYTES: usize = 255;
/// The longest file name on any system: 255 characters of up to 4 bytes.
const MAX_NAME_BYTES_ANYWHERE: usize = 4 * 255;
/// Suffix of the text file that substitutes for a symbolic link.
const LINK_SUFFIX: &str = ".symlink";

/// A file system's restrictions on names.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct NameRules {
    /// `a` and `A` are the same name.
    pub folds_case: bool,
    /// Composed and decomposed `é` are the same name.
    folds_unicode: bool,
    /// A final dot or space is dropped or refused.
    trims_end: bool,
    /// Some characters are refused.
    rejects_chars: bool,
    /// Windows device names, such as `aux`, are refused.
    reserves_devices: bool,
    /// Symbolic links are not supported.
    pub lacks_links: bool,
}

impl NameRules {
    /// The rules of a file system that has every restriction.
    const STRICT: Self = Self {
        folds_case: true,
        folds_unicode: true,
        trims_end: true,
        rejects_chars: true,
        reserves_devices: true,
        lacks_links: true,
    };

    /// Detects the rules by creating test files in `directory`, which no other program may use. Blocks.
    pub fn probe(directory: &Dir) -> io::Result<Self> {
        // Whether creating `name` makes `other` appear.
        let is_alias = |name: &str, other: &str| -> io::Result<bool> {
            // An interrupted probe may have left the file.
            let _ = directory.remove_file(name);
            drop(directory.create_file(name, 0o600)?);
            let same = directory.status_of(other).is_ok();
            let _ = directory.remove_file(name);
            if same {
                let _ = directory.remove_file(other);
            }
            Ok(same)
        };
        let is_unfit = |name: &str, other: &str| match is_alias(name, other) {
            // These errors are unrelated to the name, and a wrong guess would change the substitutes of a resumed get.
            Err(why) if platform::is_exhausted(&why) => Err(why),
            found => Ok(found.unwrap_or(true)),
        };
        let linked = directory.create_symlink(".p2p-link", b"target");
        let _ = directory.remove_file(".p2p-link");
        Ok(Self {
            folds_case: is_alias(".p2p-case", ".P2P-CASE")?,
            folds_unicode: is_unfit(".p2p-\u{e9}", ".p2p-e\u{301}")?,
            trims_end: is_unfit(".p2p-end.", ".p2p-end")?,
            // A colon may create an alternate data stream of the file named before it.
            rejects_chars: is_unfit(".p2p-a:b", ".p2p-a")? || is_unfit(".p2p-a\\?", ".p2p-a")?,
            reserves_devices: is_unfit("aux.p2p-device", ".p2p-device")?,
            lacks_links: linked.is_err_and(|why| platform::refuses_links(&why)),
        })
    }

    /// Returns a substitute for `name` if the file system of the user's `directory` rejects it. Blocks.
    pub(super) fn substitute(directory: &Path, name: &str) -> Option<String> {
        if Self::STRICT.accepts(name) {
            return None;
        }
        let probe = tempfile::tempdir_in(directory).ok()?;
        let disk = Self::probe(&Dir::open(probe.path()).ok()?).ok()?;
        Some(disk.sanitise(name)).filter(|clean| clean != name)
    }

    /// Returns the names among `entries` that a link's substitute could collide with.
    pub(super) fn link_conflicts(self, entries: &[DirectoryEntry]) -> HashSet<String> {
        entries.iter().map(|entry| self.key(&entry.name)).filter(|key| key.ends_with(LINK_SUFFIX)).collect()
    }

    /// Returns the name of the text file that substitutes for the symbolic link `name`.
    pub(super) fn link_substitute(self, name: &str, conflicts: &HashSet<String>) -> String {
        let mut substitute = format!("{name}{LINK_SUFFIX}");
        while is_long(&substitute) || conflicts.contains(&self.key(&substitute)) {
            substitute = shorten(&substitute);
        }
        substitute
    }

    /// Returns whether length is the only restriction on names.
    pub fn is_unrestricted(self) -> bool {
        self == Self::default()
    }

    /// Gives each entry of a directory a valid, unique name. Calls `on_rename` with the old and new name for each
    /// change.
    pub(super) fn assign_names(self, entries: &mut [DirectoryEntry], mut on_rename: impl FnMut(&str, &str)) {
        if self.is_unrestricted() {
            for entry in entries.iter_mut().filter(|entry| is_long(&entry.name)) {
                let name = shorten(&entry.name);
                on_rename(&entry.name, &name);
                entry.name = name;
            }
            return;
        }
        entries.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        let mut taken = HashSet::new();
        // Entries that can keep their name claim it first.
        let others: Vec<_> = entries
            .iter_mut()
            .filter(|entry| !self.accepts(&entry.name) || !taken.insert(self.key(&entry.name)))
            .collect();
        for entry in others {
            let name = self.stand_in(&entry.name, |name| !taken.insert(self.key(name)));
            on_rename(&entry.name, &name);
            entry.name = name;
        }
    }

    /// Returns `name`, or the most similar name that the file system can store and for which `is_taken` is false.
    pub fn stand_in(self, name: &str, mut is_taken: impl FnMut(&str) -> bool) -> String {
        let clean = self.sanitise(name);
        let (stem, end) = split_extension(&clean);
        let numbered = (2..).map(|number: u64| self.sanitise(&format!("{stem} ({number}){end}")));
        std::iter::once(clean.clone()).chain(numbered).find(|name| !is_taken(name)).unwrap_or(clean)
    }

    /// Returns the entry of `entries` whose name the file system treats as equal to `name`.
    pub fn find<'a, T>(self, entries: &'a BTreeMap<String, T>, name: &str) -> Option<(&'a String, &'a T)> {
        if self.is_unrestricted() {
            return entries.get_key_value(name);
        }
        let key = self.key(name);
        entries.iter().find(|(other, _)| self.key(other) == key)
    }

    /// Returns a key that is equal for names that the file system treats as the same.
    pub fn key(self, name: &str) -> String {
        let name = if self.folds_unicode { composed(name) } else { name.into() };
        let name = if self.trims_end { name.trim_end_matches(['.', ' ']) } else { &*name };
        if self.folds_case { name.to_lowercase().to_uppercase().to_lowercase() } else { name.to_owned() }
    }

    /// Returns whether the file system can store `name` as it is.
    pub fn accepts(self, name: &str) -> bool {
        name.len() <= MAX_NAME_BYTES && name == self.sanitise(name)
    }

    fn sanitise(self, name: &str) -> String {
        let mut name = name.to_owned();
        if self.rejects_chars {
            name = name.replace(platform::is_reserved_character, "_");
        }
        let stem = name.find('.').unwrap_or(name.len());
        if self.reserves_devices && platform::is_device_name(&name) {
            name.insert(stem, '_');
        }
        if self.trims_end && name.ends_with(['.', ' ']) {
            name.pop();
            name.push('_');
        }
        if is_long(&name) { shorten(&name) } else { name }
    }
}

/// Returns whether a name is too long for common file systems but could be valid on another system.
fn is_long(name: &str) -> bool {
    (MAX_NAME_BYTES + 1..=MAX_NAME_BYTES_ANYWHERE).contains(&name.len())
}

/// Truncates a long name and adds a hash to keep it unique. The extension is preserved.
fn shorten(name: &str) -> String {
    let hash = blake3::hash(name.as_bytes()).to_hex();
    let (stem, end) = split_extension(name);
    // The margin leaves space for the hash and a numeric suffix.
    let max_len = MAX_NAME_BYTES - MAX_EXTENSION_BYTES - 20;
    format!("{}~{}{end}", &stem[..stem.floor_char_boundary(max_len)], &hash[..8])
}

#[cfg(test)]
mod tests {
    use p2p_protocol::{Cid, Codec};
    use proptest::prelude::*;

    use super::*;

    const EXFAT: NameRules = NameRules { folds_unicode: false, ..NameRules::STRICT };
    const MAC: NameRules = NameRules {
        folds_case: true,
        folds_unicode: true,
        trims_end: false,
        rejects_chars: false,
        reserves_devices: false,
        lacks_links: false,
    };

    fn planned(disk: NameRules, names: &[&str]) -> Vec<String> {
        let entry = |name: &&str| DirectoryEntry {
            name: (*name).to_owned(),
            cid: Cid::of(Codec::Raw, name.as_bytes()),
            tsize: 0,
        };
        let mut entries: Vec<DirectoryEntry> = names.iter().map(entry).collect();
        disk.assign_names(&mut entries, |old, new| assert_ne!(old, new));
        entries.into_iter().map(|entry| entry.name).collect()
    }

    #[test]
    fn colliding_names_get_distinct_substitutes() {
        assert_eq!(planned(EXFAT, &["README", "readme", "Readme (2)"]), ["README", "Readme (2)", "readme (3)"]);
        assert_eq!(planned(EXFAT, &["12:30.txt", "12_30.txt"]), ["12_30 (2).txt", "12_30.txt"]);
        assert_eq!(
            planned(EXFAT, &["a", "a.", "con", "com1.txt", "common"]),
            ["a", "a_", "com1_.txt", "common", "con_"]
        );
        assert_eq!(planned(MAC, &["\u{e9}", "e\u{301}", "a:b"]), ["a:b", "e\u{301}", "\u{e9} (2)"]);
        assert_eq!(planned(NameRules::default(), &["a:b", "A", "a", "con"]), ["a:b", "A", "a", "con"]);
    }

    #[test]
    fn long_name_keeps_prefix_and_extension() {
        let long = format!("{}.jpeg", "写真".repeat(100));
        for disk in [NameRules::default(), EXFAT] {
            let short = planned(disk, &[&long]).remove(0);
            assert!(
                short.len() <= MAX_NAME_BYTES && short.starts_with("写真写真") && short.ends_with(".jpeg"),
                "{short}"
            );
        }
    }

    #[test]
    fn substitutes_are_valid_and_used_only_when_needed() {
        assert_eq!(planned(EXFAT, &["aux2", "com", "com.example"]), ["aux2", "com", "com.example"]);
        let longest = planned(EXFAT, &[&"a".repeat(255), &"A".repeat(255), &format!("con.{}", "a".repeat(251))]);
        assert!(longest.iter().all(|name| EXFAT.accepts(name)), "{longest:?}");
        let conflicts = HashSet::from(["a.symlink".to_owned()]);
        assert_eq!(EXFAT.link_substitute("b", &conflicts), "b.symlink");
        assert!(EXFAT.link_substitute("A", &conflicts).starts_with("A~"));
    }

    #[test]
    fn probe_detects_unrestricted_file_system() {
        let directory = tempfile::tempdir().expect("a directory");
        let opened = Dir::open(directory.path()).expect("it is there");
        let found = NameRules::probe(&opened).expect("it is writable");
        if cfg!(target_os = "linux") {
            assert!(found.is_unrestricted(), "{found:?}");
        }
        assert_eq!(std::fs::read_dir(directory.path()).expect("it is there").count(), 0);
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 256, ..ProptestConfig::default() })]

        /// Assigned names are unique and independent of the input order.
        #[test]
        fn no_two_entries_share_a_name(names in prop::collection::hash_set("[aA:.é ]{1,4}", 1..12), disk in 0_usize..2) {
            let disk = [EXFAT, MAC][disk];
            let names: Vec<&str> = names.iter().map(String::as_str).collect();
            let planned_names = planned(disk, &names);
            let keys: HashSet<String> = planned_names.iter().map(|name| disk.key(name)).collect();
            prop_assert_eq!(keys.len(), names.len());
            prop_assert!(planned_names.iter().all(|name| disk.accepts(name)));
            let reversed: Vec<&str> = names.iter().rev().copied().collect();
            prop_assert_eq!(planned(disk, &reversed), planned_names);
        }
    }
}
