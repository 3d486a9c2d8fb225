//! Interprets the file attributes, flags and tags of Windows and macOS. The logic is compiled on every system, so that
//! it is tested on all of them.

use std::ffi::OsStr;

use crate::{Dir, FileKind};

/// The `FILE_ATTRIBUTE_*` bits of an entry (MS-FSCC, "File Attributes").
#[derive(Clone, Copy)]
#[cfg_attr(not(windows), allow(dead_code))]
pub(crate) struct WindowsAttributes(pub(crate) u32);

#[cfg_attr(not(windows), allow(dead_code))]
impl WindowsAttributes {
    const HIDDEN: u32 = 0x2;
    const SYSTEM: u32 = 0x4;
    const DIRECTORY: u32 = 0x10;
    const REPARSE_POINT: u32 = 0x400;
    const RECALL_ON_DATA_ACCESS: u32 = 0x40_0000;

    fn has(self, bits: u32) -> bool {
        self.0 & bits == bits
    }

    pub(crate) fn kind(self, reparse_tag: u32) -> FileKind {
        /// The reparse tag bit that marks a link. The tags of compressed, deduplicated and cloud files do not have it.
        const NAME_SURROGATE: u32 = 0x2000_0000;
        // A reparse point whose tag is not reported may lead anywhere.
        if self.has(Self::REPARSE_POINT) && (reparse_tag & NAME_SURROGATE != 0 || reparse_tag == 0) {
            FileKind::Junction
        } else if self.has(Self::DIRECTORY) {
            FileKind::Directory
        } else {
            FileKind::File
        }
    }

    /// Returns whether the entry is a junction that Windows keeps for compatibility with old programs, such as
    /// `Documents\My Music`. These cannot be recognised by name, because their names depend on the system's language.
    pub(crate) fn is_system_junction(self, reparse_tag: u32) -> bool {
        self.kind(reparse_tag) == FileKind::Junction && self.has(Self::DIRECTORY | Self::HIDDEN | Self::SYSTEM)
    }

    /// Returns whether the entry is a cloud placeholder. Only one bit is tested, because Windows hides a placeholder's
    /// other bits from some programs. A directory never counts: it may still contain local files, and listing it
    /// fetches only names.
    pub(crate) fn is_placeholder(self) -> bool {
        self.has(Self::RECALL_ON_DATA_ACCESS) && !self.has(Self::DIRECTORY)
    }

    /// Returns the attributes with the hidden bit set, or `None` if it is already set.
    pub(crate) fn hidden(self) -> Option<u32> {
        (!self.has(Self::HIDDEN)).then_some(self.0 | Self::HIDDEN)
    }
}

/// Whether the `st_flags` of macOS say that a file's content, or a directory's listing, is in the cloud.
#[cfg(any(target_os = "macos", test))]
pub(crate) fn is_dataless(flags: u32) -> bool {
    const SF_DATALESS: u32 = 0x4000_0000;
    flags & SF_DATALESS != 0
}

impl Dir {
    /// Returns whether an entry is a [placeholder](crate::FileStatus::is_placeholder). Makes no system call on Linux.
    pub fn has_placeholder(&self, name: &OsStr) -> bool {
        !cfg!(target_os = "linux") && self.status_of(name).is_ok_and(|status| status.is_placeholder)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const JUNCTION_TAG: u32 = 0xa000_0003;
    const CLOUD_TAG: u32 = 0x9000_601a;

    #[test]
    fn only_the_junctions_of_windows_itself_are_litter() {
        for (what, bits, tag, kind, is_litter) in [
            ("My Music", 0x2416, JUNCTION_TAG, FileKind::Junction, true),
            ("a user's junction", 0x410, JUNCTION_TAG, FileKind::Junction, false),
            ("one that the user has hidden", 0x412, JUNCTION_TAG, FileKind::Junction, false),
            ("a hidden system folder", 0x16, 0, FileKind::Directory, false),
            ("the same in OneDrive", 0x416, CLOUD_TAG, FileKind::Directory, false),
        ] {
            assert_eq!(WindowsAttributes(bits).kind(tag), kind, "{what}");
            assert_eq!(WindowsAttributes(bits).is_system_junction(tag), is_litter, "{what}");
        }
    }

    #[test]
    fn a_cloud_file_is_a_placeholder_until_it_is_downloaded() {
        for (what, bits, expected) in [
            ("online only", 0x50_1620, true),
            ("the same, disguised", 0x40_0020, true),
            ("downloaded", 0x420, false),
            ("always on this device", 0x8_0420, false),
            ("a folder", 0x40_0410, false),
        ] {
            assert_eq!(WindowsAttributes(bits).is_placeholder(), expected, "{what}");
        }
        const COMPRESSED: u32 = 0x20;
        assert!(is_dataless(0x4000_0000 | COMPRESSED));
        assert!(!is_dataless(COMPRESSED));
    }

    #[test]
    fn hiding_leaves_the_other_attributes() {
        assert_eq!(WindowsAttributes(0x2010).hidden(), Some(0x2012));
        assert_eq!(WindowsAttributes(0x2012).hidden(), None);
    }
}
