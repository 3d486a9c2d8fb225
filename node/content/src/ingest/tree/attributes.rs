//! Builds the attribute tree alongside the content tree. It contains only the entries whose attributes differ from what
//! a reader would assume.

use std::io;

use p2p_node_platform::{FileHandle, FileKind, FileStatus, HAS_MODES, acl::portable_mode};
use p2p_protocol::dag::{
    ChildLink, DagLink, DirectoryBuilder, EntryAttributes, FileMetadata, OWN_ATTRIBUTES, notable_mode,
};

use super::{IngestBatch, TreeReader};
use crate::scanner::PatternList;

const SET_ID_BITS: u32 = 0o6000;
/// The mode that is recorded for a root directory without a notable one, if the disk has no modes. Any mode at the root
/// tells the next version that the attribute tree has all modes, so that it need not read every node.
const ORDINARY_ROOT_MODE: u32 = 0o755;
/// The bits that let the group and others read.
const SHARED: u32 = 0o044;

/// Returns the name under which the scan cache stores an entry's attributes. It cannot collide with a file name,
/// which never contains a slash.
pub(super) fn recorded_name(name: &str) -> String {
    format!("{name}/attributes")
}

impl TreeReader {
    /// Returns whether owners, hard links and extended attributes are stored.
    pub(super) fn has_attributes(&self) -> bool {
        self.options.preserve && self.options.attributes
    }

    /// Returns whether the disk's modes are recorded without the ACLs and groups that they refer to.
    pub(super) fn records_portable_modes(&self) -> bool {
        HAS_MODES && self.options.attributes && !self.options.preserve && self.options.inherited.modes.is_none()
    }

    /// Returns the notable mode that the entry `name` has in the previous version, if the disk has no modes.
    pub(super) fn inherited_mode(&self, name: &str, status: &FileStatus) -> Option<u32> {
        self.options.inherited.modes.as_ref()?;
        notable_mode(self.options.inherited.mode_of(&self.path(name))?, status.kind == FileKind::Directory)
    }

    /// Returns the mode to record for the entry `name`. With `--preserve`, its node has the mode, but an inherited one
    /// is recorded too for the next version, unless it is not private and the disk reports it anyway.
    fn recorded_mode(&self, name: &str, status: &FileStatus, handle: Option<&impl FileHandle>) -> Option<u32> {
        if !self.options.attributes || status.kind == FileKind::Symlink {
            return None;
        }
        let is_directory = status.kind == FileKind::Directory;
        let own = notable_mode(status.mode, is_directory);
        let inherited = self.inherited_mode(name, status);
        match &self.options.inherited.modes {
            None if self.records_portable_modes() => {
                let top_group = self.frames.first().map_or(status.owner.1, |top| top.owner.1);
                notable_mode(portable_mode(handle, status, top_group), is_directory)
            }
            None => None,
            Some(_) if !self.options.preserve => inherited,
            Some(_) if is_directory && self.frames.is_empty() => inherited.or(Some(ORDINARY_ROOT_MODE)),
            Some(_) => inherited.filter(|mode| Some(*mode) != own || mode & SHARED != SHARED),
        }
    }

    /// Returns the exclude patterns to store with the root, in a form that stays valid at another path.
    fn recorded_patterns(&self, status: &FileStatus) -> Vec<String> {
        let is_root = self.frames.is_empty() && status.kind == FileKind::Directory;
        if !is_root || !self.options.attributes || self.options.inherited.patterns.is_none() {
            return Vec::new();
        }
        let patterns = self.options.exclude.iter().filter(|pattern| !pattern.is_empty());
        patterns.map(|pattern| PatternList::without_top(pattern, &self.place)).collect()
    }

    /// Returns the attributes of the entry `name` of the current directory. Its extended attributes are read from
    /// `handle`.
    pub(super) fn attributes_of(
        &self,
        name: &str,
        status: &FileStatus,
        handle: Option<&impl FileHandle>,
    ) -> io::Result<EntryAttributes> {
        let plain = EntryAttributes {
            mode: self.recorded_mode(name, status, handle),
            patterns: self.recorded_patterns(status),
            ..EntryAttributes::default()
        };
        if !self.has_attributes() {
            return Ok(plain);
        }
        let is_linked = status.links > 1 && status.kind != FileKind::Directory && !self.frames.is_empty();
        let has_own_owner = self.frames.last().is_none_or(|above| above.owner != status.owner);
        // The owner is stored explicitly for hard links, whose attribute leaves must be identical, and for set-id
        // programs, which must not run as another user after being moved.
        let names_owner = is_linked || status.kind == FileKind::File && status.mode & SET_ID_BITS != 0;
        Ok(EntryAttributes {
            owner: (HAS_MODES && (has_own_owner || names_owner)).then_some(status.owner),
            // Hard links are identified by inode number, so adding a copy of a folder that has any creates a new
            // version.
            hard_link: is_linked.then_some(status.id.inode),
            extended: handle.map(FileHandle::extended_attributes).transpose()?.unwrap_or_default(),
            ..plain
        })
    }

    /// Builds the attribute subtree of the entry `name`. For a directory, `entries` holds the subtrees of its children.
    /// The root of the attribute tree is always a directory node.
    pub(super) fn emit_attributes(
        &mut self,
        name: &str,
        mut own: EntryAttributes,
        entries: Option<Vec<(String, ChildLink)>>,
        batch: &mut IngestBatch,
    ) -> Option<ChildLink> {
        if own.is_empty() && entries.as_ref().is_none_or(Vec::is_empty) {
            return None;
        }
        let encoded = own.encode().or_else(|| {
            self.stats.large_attributes += 1;
            own.extended.clear();
            own.encode()
        });
        let leaf = encoded.filter(|_| !own.is_empty()).and_then(|bytes| self.profile.leaf(bytes.into()));
        let entries = entries.or_else(|| self.frames.is_empty().then(Vec::new));
        let mut builder = DirectoryBuilder::with_profile(FileMetadata::default(), self.profile.clone());
        let make = |batch: &mut IngestBatch| {
            let leaf = leaf.map(|(link, chunk)| {
                batch.push_node(chunk);
                link
            });
            let Some(entries) = entries else { return leaf.ok_or(()) };
            let entries =
                entries.into_iter().map(|(name, ChildLink { cid, tsize })| (name, DagLink { cid, size: 0, tsize }));
            for (name, link) in entries.chain(leaf.map(|leaf| (OWN_ATTRIBUTES.to_owned(), leaf))) {
                // This fails only for a name of the maximum length, which is longer than any file system allows.
                let _too_long = builder.add_entry(name, link);
            }
            builder.finish(&mut |chunk| batch.push_node(chunk)).map_err(drop)
        };
        let link = self.emit((&recorded_name(name), FileKind::Directory), batch, make).ok()?;
        Some(ChildLink { cid: link.cid, tsize: link.tsize })
    }
}
