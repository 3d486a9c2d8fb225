//! Determines how a one-way folder relates to the existing versions of its name.
//!
//! A folder never replaces a version that did not come from it, whether that version was made by another machine, by
//! `restore`, or by this machine before it was restored from a backup. The folder is then saved as a concurrent
//! version, and the other version stays current.

use p2p_node_vfs::Fs;
use p2p_protocol::catalogue::{BaseVersion, Publication, VersionParent, WriterKind};

use crate::sync::record::SyncRecord;

/// Why a folder's name does not resolve to the folder's content.
#[derive(Debug)]
pub(in crate::sync) enum NameDispute {
    /// The name was removed at this time, in Unix milliseconds.
    Removed(u64),
    /// The name resolves to this other version.
    Apart(Box<Publication>),
}

#[derive(Debug)]
pub(in crate::sync) struct FolderStanding {
    /// The parent of the next version.
    pub(super) parent: VersionParent,
    /// The live version that is nearest to the folder's last state.
    pub(super) previous: Option<Publication>,
    /// Whether `previous` is exactly the folder's last state, apart from in-place edits.
    pub(super) is_exact: bool,
    /// The heads of the folder's timeline, the current one first.
    pub(super) heads: Vec<Publication>,
    pub(in crate::sync) dispute: Option<NameDispute>,
    /// The highest sequence number of this node's versions.
    pub(super) sequence: u64,
}

/// Returns whether a version was made by an upload or an in-place edit, and not from a folder on disk.
pub(super) fn is_edited(version: &Publication) -> bool {
    version.writer_kind().map_or(version.terms().is_edit, |kind| kind == WriterKind::Drive)
}

impl FolderStanding {
    /// Prevents the next version from replacing versions that this machine has added since the folder's base. Only a
    /// user's command may replace them, and a first round that resumes after a restart runs without a command.
    pub(super) fn spare_own_adds(&mut self, fs: &Fs) {
        let (mut base, own_root) = match (&self.parent, self.heads.first()) {
            (VersionParent::Folder(base), _) => (base.clone(), Some(base.root)),
            (_, Some(current)) => (BaseVersion::beside(current), None),
            (_, None) => return,
        };
        for head in self.heads.iter().filter(|head| head.publisher == fs.names().local()) {
            if Some(head.root) != own_root && head.writer_kind() != Some(WriterKind::Sync) {
                base.spare(head);
                self.parent = VersionParent::Folder(base.clone());
            }
        }
    }

    /// Determines the standing of the folder with this `record`. `recalled` is the version that the folder matched
    /// after the last `add`, `get` or sync round.
    pub(in crate::sync) fn of(fs: &Fs, record: &SyncRecord, recalled: Option<BaseVersion>) -> Self {
        let local = fs.names().local();
        let (shared, saved) =
            (fs.names().writable(&record.name), record.base.as_deref().and_then(BaseVersion::from_bytes));
        let (is_started, base) = (saved.is_some(), recalled.or(saved));
        let root = base.as_ref().map(|base| base.root);
        let sequence_of = |version: &Publication| {
            let mark =
                version.lineage.writer.filter(|mark| mark.kind == WriterKind::Sync && version.publisher == local);
            mark.map(|mark| mark.sequence)
        };
        let is_from_round = |version: &Publication| {
            sequence_of(version).is_some_and(|of| [record.sequence, record.one_way().base_sequence].contains(&of))
        };
        let is_known = |version: &Publication| is_from_round(version) || Some(version.root) == root;

        let mut parent = base.map(VersionParent::Folder).unwrap_or_default();
        let nearest = shared.previous(&local, &parent);
        let line = nearest.and_then(|version| shared.timeline_of(version));
        let heads: Vec<_> = line.iter().flat_map(|line| line.heads()).cloned().collect();
        if let VersionParent::Folder(base) = &mut parent
            && is_started
        {
            heads.iter().filter(|head| head.publisher == local && !is_known(head)).for_each(|head| base.spare(head));
        }
        // A first round also replaces this machine's uploads and edits, even if an `add` left the folder at an earlier
        // version.
        let edited = heads.iter().find(|head| !is_started && head.publisher == local && is_edited(head));
        let previous = heads.iter().find(|head| is_from_round(head)).or(edited).or(nearest).cloned();
        let dispute = match heads.first().filter(|_| is_started) {
            Some(current) if !is_known(current) => Some(NameDispute::Apart(Box::new(current.clone()))),
            None if is_started => {
                let removed = shared.timelines().iter().filter(|line| line.by(local).next().is_some());
                removed.map(|line| line.current().time_milliseconds).max().map(NameDispute::Removed)
            }
            _ => None,
        };
        let sequence = shared.versions().filter_map(sequence_of).fold(record.sequence, u64::max);
        Self { parent, is_exact: previous.as_ref().is_some_and(is_known), previous, heads, dispute, sequence }
    }
}
