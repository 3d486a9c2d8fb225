//! Enforces writer claims, which give one writer exclusive access to a name across all frontends.
//!
//! A version records its sole writer: a synced folder, restic or a drive on the publishing machine. Machines that know
//! of the claim refuse changes from anyone else. If two machines write anyway, their versions become conflicting heads.
//!
//! Two drives that write without knowing of each other merge their changes later, whereas two synced folders leave two
//! heads.

use std::path::PathBuf;

use p2p_node_content::{inspect::ReadError, scanner::is_excluded_path};
use p2p_protocol::{
    Cid,
    catalogue::{Publication, SoleWriter, WriterKind},
};

use super::{Names, opening::EditableTree};
use crate::{Result, error::FsError};

/// The claim of a drive that has locked a file but has not written any.
pub(crate) const LOCK_CLAIM: SoleWriter = SoleWriter { kind: WriterKind::Drive, sequence: 0 };

/// Writes that this machine acknowledged before it lost its claim. They are published without a claim; otherwise a
/// machine that comes back online would take the name from the machine now using it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LateWrites {
    /// The kind of writer, and the sequence number of the last such write.
    pub(crate) last: SoleWriter,
    /// The root of the newest version made from these writes.
    pub(crate) root: Option<Cid>,
}

/// The kind of client that a transaction comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Author {
    /// A command, the dashboard or the library. It claims nothing.
    Command,
    /// A synced folder, with the number of this attempt to publish it.
    Sync(u64),
    /// A restic client.
    Restic,
    /// A program that uses the store as a drive, and may save a file in several requests.
    Drive,
    /// A program that writes through the mount. Each of its writes is a complete save.
    Mount,
}

impl Author {
    pub(crate) fn kind(self) -> Option<WriterKind> {
        match self {
            Self::Command => None,
            Self::Sync(_) => Some(WriterKind::Sync),
            Self::Restic => Some(WriterKind::Restic),
            Self::Drive | Self::Mount => Some(WriterKind::Drive),
        }
    }
}

/// A local folder that is synced to a name.
#[derive(Clone, Debug)]
pub struct SyncedSource {
    /// The name.
    pub name: String,
    /// The absolute path of the folder.
    pub path: PathBuf,
    /// The folder's exclude patterns.
    pub exclude: Vec<String>,
    /// Whether the folder is stored encrypted.
    pub is_encrypted: bool,
    /// Set if file names on the local disk may be substitutes for different stored names.
    pub stand_ins: Option<std::sync::Arc<dyn StandInNames>>,
}

/// Maps the substitute file names that a synced folder uses where its file system rejects the stored names.
pub trait StandInNames: std::fmt::Debug + Send + Sync {
    /// Replaces the components `names` of a path in `folder` with their stored names. Blocks.
    fn to_stored_names(&self, folder: &std::path::Path, names: &mut [String]);
}

pub(crate) type SourceLookup = dyn Fn() -> Vec<SyncedSource> + Send + Sync;

impl Names {
    /// Registers the function that lists this machine's synced folders. Later calls are ignored.
    pub fn find_synced_with(&self, lookup: impl Fn() -> Vec<SyncedSource> + Send + Sync + 'static) {
        let _earlier = self.shared.synced.set(Box::new(lookup));
    }

    /// Returns the folders that this machine syncs.
    pub fn synced_sources(&self) -> Vec<SyncedSource> {
        self.shared.synced.get().map(|lookup| lookup()).unwrap_or_default()
    }

    pub(crate) fn synced_source(&self, head: &Publication) -> Option<SyncedSource> {
        let is_synced_here = self.is_synced_one_way_here(head);
        self.shared.synced.get().filter(|_| is_synced_here)?()
            .into_iter()
            .find(|source| Some(&source.name) == head.name.as_ref())
    }

    pub(crate) fn is_synced_one_way_here(&self, head: &Publication) -> bool {
        !head.lineage.has_state && self.own_claim(head).is_some_and(|own| own.kind == WriterKind::Sync)
    }

    /// Returns this machine's claim on `head`, which its next version repeats.
    pub(crate) fn own_claim(&self, head: &Publication) -> Option<SoleWriter> {
        head.lineage.writer.filter(|_| head.publisher == self.local())
    }

    /// Checks that this machine may change `head` as a writer of this `kind`. `None` stands for a command.
    pub(crate) fn check_claim(&self, head: &Publication, kind: Option<WriterKind>) -> Result<()> {
        let name = || head.name.clone().unwrap_or_default();
        let machine = || self.machine_name(&head.publisher);
        let is_local = head.publisher == self.local();
        if !is_local && !self.shares_names() {
            return Err(ReadError::OtherPublisher { reference: name(), publishers: vec![machine()] }.into());
        }
        // A two-way name has many writers, so its writer field is not a claim.
        if head.lineage.has_state {
            return if matches!(kind, None | Some(WriterKind::Drive)) { Ok(()) } else { Err(FsError::TwoWay(name())) };
        }
        // Only restic may write to a restored repository. The first machine to do so gets the claim.
        let restored =
            (kind != Some(WriterKind::Restic) && self.is_restored_repository(head)).then_some(WriterKind::Restic);
        let claimed = head.writer_kind().or(restored);
        let Some(theirs) = claimed else { return Ok(()) };
        let catalogue = &self.deps.catalogue;
        if catalogue.is_excluded(&head.publisher) || !is_local && catalogue.member_list().is_gone(&head.publisher) {
            return Ok(());
        }
        if is_local && (theirs == WriterKind::Drive || kind == Some(theirs)) {
            return Ok(());
        }
        Err(match self.synced_source(head) {
            Some(source) if !self.is_limited() => FsError::SyncedHere { name: name(), folder: source.path },
            _ => FsError::OtherWriter { name: name(), kind: theirs, machine: machine(), is_local },
        })
    }

    /// Returns the kind and machine name of the writer whose claim prevents this machine's drive from writing to
    /// `name`.
    pub fn claim_against_drive(&self, name: &str) -> Option<(WriterKind, String)> {
        let shared = self.named(name);
        let head = shared.timeline_by(&self.local()).or(shared.active().next())?.current();
        self.check_claim(head, Some(WriterKind::Drive)).err()?;
        Some((head.writer_kind()?, self.machine_name(&head.publisher)))
    }

    /// Returns whether the claim and the encryption key of `tree` allow this machine's drive to write to it.
    pub fn takes_drive_writes(&self, tree: &EditableTree) -> bool {
        self.check_claim(&tree.head, Some(WriterKind::Drive)).is_ok()
            && (tree.head.lineage.has_state || self.check_key(tree).is_ok())
    }

    /// Returns whether `head` restores a version that restic wrote. A restored version has neither a `writer` nor
    /// `terms`.
    pub(crate) fn is_restored_repository(&self, head: &Publication) -> bool {
        let is_restoration = head.lineage.writer.is_none() && head.lineage.terms.is_none();
        let Some(name) = head.name.as_ref().filter(|_| is_restoration) else { return false };
        let shared = self.writable(name);
        let same = shared.versions().filter(|old| old.root == head.root && old.lineage.terms.is_some());
        same.max_by_key(|old| old.version).is_some_and(|old| old.writer_kind() == Some(WriterKind::Restic))
    }

    /// Returns whether writes already acknowledged to a writer of this `kind` may still be applied to `head`. Two
    /// drives or two restic servers that were unaware of each other usually write different files, and both sets should
    /// be kept.
    pub(crate) fn takes_late_writes(&self, head: &Publication, kind: Option<WriterKind>) -> bool {
        let is_alike = kind == head.writer_kind() && kind != Some(WriterKind::Sync);
        is_alike || self.check_claim(head, kind).is_ok()
    }

    /// Returns whether this machine has lost its claim on `head` since it acknowledged the writes up to `writer`.
    pub(crate) fn has_lost_claim(&self, head: &Publication, writer: SoleWriter) -> bool {
        if writer.kind == WriterKind::Sync || head.publisher == self.local() {
            return false;
        }
        if self.check_claim(head, Some(writer.kind)).is_err() {
            return true;
        }
        let shared = self.writable(head.name.as_deref().unwrap_or_default());
        let Some(line) = shared.timeline_of(head) else { return false };
        let last_own = line.by(self.local()).find(|own| head.continues(own));
        let Some(claimed) = last_own.filter(|own| own.lineage.writer.is_some()) else { return false };
        // The first of these later versions released the claim. A write's sequence number is its timestamp.
        let mut later =
            line.versions().iter().filter(|other| other.publisher != self.local() && other.continues(claimed));
        later.all(|other| other.time_milliseconds > writer.sequence)
    }

    /// Checks that a command may remove `path` from `head`. If the name is synced from a local folder, removal is
    /// allowed only for an excluded path, which the next scan would not add again.
    pub(crate) async fn check_removal(&self, head: &Publication, path: &[String]) -> Result<()> {
        let Err(refusal) = self.check_claim(head, None) else { return Ok(()) };
        let Some(SyncedSource { path: folder, exclude, .. }) = self.synced_source(head) else { return Err(refusal) };
        let path = path.to_vec();
        if self.deps.blocking.run(move || is_excluded_path(&folder, &exclude, &path)).await? {
            Ok(())
        } else {
            Err(refusal)
        }
    }
}
