//! Applies the owner, extended attributes, mode and mtime to an exported file or directory, as far as the destination
//! supports them.

use std::{collections::BTreeSet, io, sync::Mutex};

use p2p_node_platform::{
    self as platform, AccessRules, Dir, FileHandle, FileKind, FileStatus,
    acl::{ACCESS_ACL, mode_without_acl, mode_without_group},
};
use p2p_node_util::lock;
use p2p_protocol::dag::{DagNode, EntryAttributes, FileMetadata};

use super::modes::ModePolicy;

const SET_USER: u32 = 0o4000;
const SET_GROUP: u32 = 0o2000;
const PERMISSIONS: u32 = 0o777;
const OWNER: u32 = 0o700;
const EXECUTE: u32 = 0o111;
const GROUP: u32 = 0o070;
const GROUP_AND_OTHERS: u32 = 0o077;
/// FAT rounds a restored time by up to this many seconds.
pub(super) const TIME_ROUNDING_SECONDS: u64 = 2;
/// Name prefix of the extended attributes that grant privileges or are managed by the system.
const SECURITY: &[u8] = b"security.";

/// A kind of metadata that could not be restored at the destination.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Unrestored {
    Owners,
    Modes,
    Times,
    HardLinks,
    ExtendedAttributes,
    /// A file or folder was kept private, although the version lets other users read it.
    Sharing,
    /// A replaced file's group or access control list could not be kept, so fewer users can read the new one.
    Access,
}

/// Collects what a `get` could not restore.
#[derive(Default, Debug)]
pub(super) struct UnrestoredSet(Mutex<BTreeSet<Unrestored>>);

impl UnrestoredSet {
    pub(super) fn note(&self, what: Unrestored) {
        lock(&self.0).insert(what);
    }

    /// Returns messages that tell the user what could not be restored.
    pub(super) fn notes(&self) -> Vec<String> {
        let all = lock(&self.0);
        let name = |what: &Unrestored| match what {
            Unrestored::Owners if platform::is_superuser() => Some("owners"),
            Unrestored::Owners => Some("owners (requires root)"),
            Unrestored::Modes => Some("modes"),
            Unrestored::Times => Some("times"),
            Unrestored::HardLinks => Some("hard links"),
            Unrestored::ExtendedAttributes => Some("extended attributes or ACLs"),
            Unrestored::Sharing | Unrestored::Access => None,
        };
        let names = all.iter().filter_map(name).collect::<Vec<_>>().join(", ");
        let lost =
            (!names.is_empty()).then(|| format!("some of these could not be restored at the destination: {names}"));
        let private = "private items in the destination were kept private, although this version lets others read them";
        let narrowed =
            "the group or ACL of a replaced file could not be kept, so its group has no access to the new file";
        let others = [(Unrestored::Sharing, private), (Unrestored::Access, narrowed)];
        let others = others.into_iter().filter(|(what, _)| all.contains(what)).map(|(_, note)| note.to_owned());
        lost.into_iter().chain(others).collect()
    }
}

/// The metadata that an exported entry should have. Fields that are `None` keep the system's defaults.
#[derive(Clone, Default, Debug)]
pub(super) struct WantedState {
    pub(super) metadata: FileMetadata,
    attributes: Option<EntryAttributes>,
    /// Whether the attributes were copied from the entry being replaced, rather than taken from the version.
    is_carried_over: bool,
    /// The access control list that the entry being replaced has on Windows.
    rules: AccessRules,
    /// Whether the mode only limits that of an existing entry, because the version was stored without `--preserve`.
    is_limit: bool,
}

impl WantedState {
    /// Creates the state. Without `attributes`, the mode is reduced to its permission bits, so that an untrusted
    /// publisher cannot plant a set-user-id file.
    pub(super) fn new(mut metadata: FileMetadata, attributes: Option<EntryAttributes>) -> Self {
        metadata.mtime = metadata.mtime.map(platform::storable_time);
        if !platform::HAS_MODES {
            return Self { metadata: FileMetadata { mode: None, ..metadata }, ..Self::default() };
        }
        if attributes.is_none() {
            metadata.mode = metadata.mode.map(|mode| mode & PERMISSIONS);
        }
        Self { metadata, attributes, ..Self::default() }
    }

    /// Creates the state of a version's `node`. A mode that only its `attributes` record applies under the umask.
    pub(super) fn of_node(node: &DagNode, attributes: Option<&EntryAttributes>, modes: ModePolicy) -> Self {
        let is_preserved =
            |own: &&EntryAttributes| own.owner.is_some() || own.hard_link.is_some() || !own.extended.is_empty();
        let state = Self::new(node.metadata(), attributes.filter(is_preserved).cloned());
        match attributes.and_then(|own| own.mode) {
            Some(mode) if platform::HAS_MODES && state.metadata.mode.is_none() => {
                state.limited_to(modes.under_umask(mode) | if node.is_directory() { OWNER } else { 0 })
            }
            // An imported version has lost its ACLs and groups, and records what remains of the nodes' modes.
            Some(limit) if !state.has_attributes() => {
                let mode = state.metadata.mode.map(|mode| mode & (limit | OWNER));
                Self { metadata: FileMetadata { mode, ..state.metadata }, ..state }
            }
            _ => state,
        }
    }

    pub(super) fn limited_to(self, mode: u32) -> Self {
        Self { metadata: FileMetadata { mode: Some(mode), ..self.metadata }, is_limit: true, ..self }
    }

    /// Returns whether the version stores this entry's exact mode or its time.
    pub(super) fn is_preserved(&self) -> bool {
        self.metadata.mtime.is_some() || self.metadata.mode.is_some() && !self.is_limit
    }

    /// Returns whether the version stores this entry's owner and extended attributes.
    pub(super) fn has_attributes(&self) -> bool {
        self.attributes.is_some()
    }

    /// Reads the state of an already written directory, including its attributes if `with_attributes` is set.
    pub(super) fn of(directory: &Dir, with_attributes: bool) -> io::Result<Self> {
        let status = directory.status()?;
        let attributes = with_attributes.then(|| attributes_of(directory, &status)).transpose()?;
        Ok(Self::new(FileMetadata { mode: Some(status.mode), mtime: Some(status.modified) }, attributes))
    }

    /// Adapts the state for an entry that replaces `existing`. Metadata that the version does not specify is copied
    /// from `existing`. If `private` is given, an entry that was accessible only to its owner stays so, and this is
    /// noted in `private`.
    pub(super) fn over(mut self, existing: &impl FileHandle, private: Option<&UnrestoredSet>) -> Self {
        let Ok(status) = existing.status() else { return self };
        self.rules = AccessRules::of(existing).unwrap_or_default();
        match (self.metadata.mode, private) {
            (None, _) => self.metadata.mode = Some(status.mode & PERMISSIONS),
            (Some(limit), _) if self.is_limit => {
                let kept = status.mode & limit & PERMISSIONS;
                let executable = if status.kind == FileKind::File { limit & EXECUTE & kept >> 2 } else { 0 };
                self.metadata.mode = Some(kept | executable);
            }
            (Some(mode), Some(unrestored)) if is_private(status.mode) && !is_private(mode) => {
                self.metadata.mode = Some(mode & !GROUP_AND_OTHERS);
                unrestored.note(Unrestored::Sharing);
            }
            _ => {}
        }
        if self.attributes.is_none() {
            self.attributes = attributes_of(existing, &status).ok();
            self.attributes.iter_mut().for_each(|of| of.extended.retain(|name, _| !name.starts_with(SECURITY)));
            self.is_carried_over = true;
        }
        self
    }

    /// Returns whether an existing file already has this state, so that [`apply`](Self::apply) would not change it.
    pub(super) fn is_met(&self, file: &impl FileHandle, status: &FileStatus) -> bool {
        let has_attributes = |wanted: &EntryAttributes| {
            (wanted.owner.is_none_or(|owner| owner == status.owner) || !platform::is_superuser())
                && file.extended_attributes().is_ok_and(|found| found == wanted.extended)
        };
        let significant = if self.is_carried_over { PERMISSIONS } else { u32::MAX };
        self.metadata.mtime.is_none_or(|time| time == status.modified)
            && self.mode_for(status.owner).is_none_or(|mode| mode == status.mode & significant)
            && (self.is_carried_over || self.attributes.as_ref().is_none_or(has_attributes))
    }

    /// Returns the mode to set on an entry that is owned by `user` and `group`. Rights meant for a different owner are
    /// removed, so that they do not pass to another user or group.
    fn mode_for(&self, (user, group): (u32, u32)) -> Option<u32> {
        let wanted = self.attributes.as_ref().and_then(|attributes| attributes.owner);
        let mut mode = self.metadata.mode?;
        if wanted.is_none_or(|wanted| wanted.0 != user) {
            mode &= !SET_USER;
        }
        if wanted.is_none_or(|wanted| wanted.1 != group) {
            mode &= !SET_GROUP;
        }
        if wanted.is_some_and(|wanted| wanted.1 != group) {
            mode = if self.is_carried_over { mode & !GROUP } else { mode_without_group(mode) };
        }
        Some(mode)
    }

    /// Applies the state to `entry`, using `default_mode` if the state has no mode. Returns the entry's new status.
    /// Blocks.
    ///
    /// The order matters: changing the owner clears capabilities and set-id bits, and setting an access control list
    /// changes the mode.
    pub(super) fn apply(
        &self,
        entry: &impl FileHandle,
        default_mode: Option<u32>,
        unrestored: &UnrestoredSet,
    ) -> io::Result<FileStatus> {
        let note = |what| {
            if !self.is_carried_over {
                unrestored.note(what);
            }
        };
        self.rules.apply(entry)?;
        let mut status = entry.status()?;
        let mut allowed = u32::MAX;
        if let Some(EntryAttributes { owner, extended, .. }) = &self.attributes {
            if let Some(owner) = owner.filter(|owner| *owner != status.owner) {
                let is_own = owner.0 == status.owner.0 || self.is_carried_over;
                let possible = if platform::is_superuser() { owner } else { (status.owner.0, owner.1) };
                if (platform::is_superuser() || is_own) && entry.set_owner(possible).is_ok() {
                    status = entry.status()?;
                }
                if status.owner != owner {
                    note(Unrestored::Owners);
                }
                if self.is_carried_over && self.mode_for(status.owner) != self.mode_for(owner) {
                    unrestored.note(Unrestored::Access);
                }
            }
            // Remove extended attributes that the version does not have: a new entry inherits the default access
            // control list of its directory.
            let present = entry.extended_attributes().unwrap_or_default();
            for name in present.keys().filter(|name| !extended.contains_key(*name) && !name.starts_with(SECURITY)) {
                let _kept = entry.set_extended_attribute(name, None);
            }
            // Reverse order sets `user.*` first, before an access control list can make the entry read-only.
            for (name, value) in extended.iter().rev().filter(|(name, value)| present.get(*name) != Some(*value)) {
                if entry.set_extended_attribute(name, Some(value)).is_ok() {
                    continue;
                }
                note(Unrestored::ExtendedAttributes);
                // The list may have been all that kept a user out.
                if self.is_carried_over && name == ACCESS_ACL {
                    allowed = !GROUP_AND_OTHERS;
                    unrestored.note(Unrestored::Access);
                } else if name == ACCESS_ACL {
                    allowed = mode_without_acl(self.metadata.mode.unwrap_or(allowed), value);
                }
            }
            if present != *extended {
                status = entry.status()?;
            }
        }
        // In a folder that a group shares, a directory keeps the set-group-id bit that it inherited.
        let inherited = if status.kind == FileKind::Directory { status.mode & SET_GROUP } else { 0 };
        let mode = self.mode_for(status.owner).map(|mode| mode & allowed);
        // Values that are already correct are not set again, because that would update the entry's ctime, and other
        // backup programs would see it as changed.
        if let Some(mode) = mode.or(default_mode).filter(|mode| mode | inherited != status.mode) {
            unless_unsupported(entry.set_mode(mode | inherited))?;
        }
        if let Some(time) = self.metadata.mtime.filter(|time| *time != status.modified) {
            unless_unsupported(entry.set_time(time))?;
        }

        let status = entry.status()?;
        if mode.is_some_and(|mode| mode | inherited != status.mode) {
            note(Unrestored::Modes);
        }
        if self.metadata.mtime.is_some_and(|time| time.0.abs_diff(status.modified.0) > TIME_ROUNDING_SECONDS) {
            unrestored.note(Unrestored::Times);
        }
        Ok(status)
    }

    /// Sets the owner and mtime of a symbolic link. Blocks.
    pub(super) fn apply_to_link(&self, directory: &Dir, name: &str) -> io::Result<()> {
        if let Some(owner) = self.attributes.as_ref().and_then(|of| of.owner).filter(|_| platform::is_superuser()) {
            unless_unsupported(directory.set_owner_of(name, owner))?;
        }
        self.metadata.mtime.map_or(Ok(()), |time| unless_unsupported(directory.set_time_of(name, time)))
    }

    /// Returns the user that an earlier attempt, running as root, may have made the entry's owner.
    pub(super) fn user(&self) -> Option<u32> {
        self.attributes.as_ref()?.owner.map(|owner| owner.0).filter(|_| platform::is_superuser())
    }
}

pub(super) fn is_private(mode: u32) -> bool {
    mode & GROUP_AND_OTHERS == 0
}

fn attributes_of(entry: &impl FileHandle, status: &FileStatus) -> io::Result<EntryAttributes> {
    Ok(EntryAttributes { owner: Some(status.owner), extended: entry.extended_attributes()?, ..Default::default() })
}

/// Ignores the errors that occur if the file system does not support modes or times, or if a directory belongs to
/// another user.
fn unless_unsupported(done: io::Result<()>) -> io::Result<()> {
    match done {
        Err(why) if why.kind() == io::ErrorKind::PermissionDenied || platform::is_unsupported(&why) => Ok(()),
        done => done,
    }
}
