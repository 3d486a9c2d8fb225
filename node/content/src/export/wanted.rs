//! Gives a written file or directory its owner, extended attributes, mode and time, as far as the destination can.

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
/// The start of the names of extended attributes that grant rights or serve the system.
const SECURITY: &[u8] = b"security.";

/// A way in which the destination differs from the version.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Unrestored {
    Owners,
    Modes,
    Times,
    HardLinks,
    ExtendedAttributes,
    /// A file or folder stays private.
    Sharing,
}

/// Collects what a `get` could not restore.
#[derive(Default, Debug)]
pub(super) struct UnrestoredSet(Mutex<BTreeSet<Unrestored>>);

impl UnrestoredSet {
    pub(super) fn note(&self, what: Unrestored) {
        lock(&self.0).insert(what);
    }

    /// Returns the lines for the user.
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

/// What an entry is to be like apart from its content. What is `None` is left as the system makes it.
#[derive(Clone, Default, Debug)]
pub(super) struct WantedState {
    pub(super) metadata: FileMetadata,
    attributes: Option<EntryAttributes>,
    /// Whether the mode and attributes are those of the entry that it replaces.
    is_carried_over: bool,
}

impl WantedState {
    /// Without `attributes` only the permission bits count, so that a stranger cannot plant a set-user-id file.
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

    /// Returns the state of a directory that was written, with or without its attributes.
    pub(super) fn of(directory: &Dir, with_attributes: bool) -> io::Result<Self> {
        let status = directory.status()?;
        let attributes = with_attributes.then(|| attributes_of(directory, &status)).transpose()?;
        Ok(Self::new(FileMetadata { mode: Some(status.mode), mtime: Some(status.modified) }, attributes))
    }

    /// Returns the state for an entry that takes the place of `existing`. What the version says nothing about stays as
    /// it was. With `private`, what only its owner could use also stays so, which is noted there.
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

    /// Returns whether [`apply`](Self::apply) would change nothing of an existing file.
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

    /// Returns the mode for an entry that has got this owner. Rights must not pass to another user or group.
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

    /// Gives the state to an entry, with `default_mode` if it has no mode. Returns the entry's status. Blocks.
    ///
    /// The order matters: a new owner clears capabilities and set-id bits, and an access control list sets the mode.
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
            // A new entry inherits the default access control list of its directory.
            let present = entry.extended_attributes().unwrap_or_default();
            for name in present.keys().filter(|name| !extended.contains_key(*name) && !name.starts_with(SECURITY)) {
                let _kept = entry.set_extended_attribute(name, None);
            }
            // `user.*` comes first, while the entry is still writable.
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
        // Setting what is there already would change the entry's stamp for every other backup program.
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

    /// Gives a symbolic link its owner and time. Blocks.
    pub(super) fn apply_to_link(&self, directory: &Dir, name: &str) -> io::Result<()> {
        if let Some(owner) = self.attributes.as_ref().and_then(|of| of.owner).filter(|_| platform::is_superuser()) {
            unless_unsupported(directory.set_owner_of(name, owner))?;
        }
        self.metadata.mtime.map_or(Ok(()), |time| unless_unsupported(directory.set_time_of(name, time)))
    }

    /// Returns the user that an earlier attempt may have given the entry to.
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

/// Ignores the errors of file systems without modes or times, and for a directory of another user.
fn unless_unsupported(done: io::Result<()>) -> io::Result<()> {
    match done {
        Err(why) if why.kind() == io::ErrorKind::PermissionDenied || platform::is_unsupported(&why) => Ok(()),
        done => done,
    }
}
