//! Applies the owner, extended attributes, mode and mtime to an exported file or directory, as far as the destination
//! supports them.

use std::{collections::BTreeSet, io, sync::Mutex};

use p2p_node_platform::{self as platform, Dir, FileHandle, FileKind, FileStatus};
use p2p_node_util::lock;
use p2p_protocol::dag::{EntryAttributes, FileMetadata};

const SET_USER: u32 = 0o4000;
const SET_GROUP: u32 = 0o2000;
const PERMISSIONS: u32 = 0o777;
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
            Unrestored::Sharing => None,
        };
        let names = all.iter().filter_map(name).collect::<Vec<_>>().join(", ");
        let lost =
            (!names.is_empty()).then(|| format!("some of these could not be restored at the destination: {names}"));
        let private = "private items in the destination were kept private, although this version lets others read them";
        lost.into_iter().chain(all.contains(&Unrestored::Sharing).then(|| private.to_owned())).collect()
    }
}

/// The metadata that an exported entry should have. Fields that are `None` keep the system's defaults.
#[derive(Clone, Default, Debug)]
pub(super) struct WantedState {
    pub(super) metadata: FileMetadata,
    attributes: Option<EntryAttributes>,
    /// Whether the mode and attributes were copied from the entry being replaced, rather than taken from the version.
    is_carried_over: bool,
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
        Self { metadata, attributes, is_carried_over: false }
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
        match (self.metadata.mode, private) {
            (None, _) => {
                self.metadata.mode = Some(status.mode & PERMISSIONS);
                self.attributes = attributes_of(existing, &status).ok();
                self.attributes.iter_mut().for_each(|of| of.extended.retain(|name, _| !name.starts_with(SECURITY)));
                self.is_carried_over = true;
            }
            (Some(mode), Some(unrestored)) if is_private(status.mode) && !is_private(mode) => {
                self.metadata.mode = Some(mode & !GROUP_AND_OTHERS);
                unrestored.note(Unrestored::Sharing);
            }
            _ => {}
        }
        self
    }

    /// Returns whether an existing file already has this state, so that [`apply`](Self::apply) would not change it.
    pub(super) fn is_met(&self, file: &impl FileHandle, status: &FileStatus) -> bool {
        let has_attributes = |wanted: &EntryAttributes| {
            (wanted.owner.is_none_or(|owner| owner == status.owner) || !platform::is_superuser())
                && file.extended_attributes().is_ok_and(|found| found == wanted.extended)
        };
        self.metadata.mtime.is_none_or(|time| time == status.modified)
            && (self.is_carried_over
                || self.mode_for(status.owner).is_none_or(|mode| mode == status.mode)
                    && self.attributes.as_ref().is_none_or(has_attributes))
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
            mode &= !SET_GROUP & if self.is_carried_over { !GROUP | (mode << 3 & GROUP) } else { u32::MAX };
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
        let note =
            |what| Some(what).filter(|_| !self.is_carried_over).into_iter().for_each(|what| unrestored.note(what));
        let mut status = entry.status()?;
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
            }
            // Remove extended attributes that the version does not have: a new entry inherits the default access
            // control list of its directory.
            let present = entry.extended_attributes().unwrap_or_default();
            for name in present.keys().filter(|name| !extended.contains_key(*name) && !name.starts_with(SECURITY)) {
                let _kept = entry.set_extended_attribute(name, None);
            }
            // Reverse order sets `user.*` first, before an access control list can make the entry read-only.
            for (name, value) in extended.iter().rev().filter(|(name, value)| present.get(*name) != Some(*value)) {
                if entry.set_extended_attribute(name, Some(value)).is_err() {
                    note(Unrestored::ExtendedAttributes);
                }
            }
            if present != *extended {
                status = entry.status()?;
            }
        }
        // In a folder that a group shares, a directory keeps the set-group-id bit that it inherited.
        let inherited = if status.kind == FileKind::Directory { status.mode & SET_GROUP } else { 0 };
        let mode = self.mode_for(status.owner);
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
    Ok(EntryAttributes { owner: Some(status.owner), hard_link: None, extended: entry.extended_attributes()? })
}

/// Ignores the errors that occur if the file system does not support modes or times, or if a directory belongs to
/// another user.
fn unless_unsupported(done: io::Result<()>) -> io::Result<()> {
    match done {
        Err(why) if why.kind() == io::ErrorKind::PermissionDenied || platform::is_unsupported(&why) => Ok(()),
        done => done,
    }
}
