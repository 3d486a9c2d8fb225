//! Finds the *handovers* of a version: the files in which it replaced another writer's content. The trash keeps that
//! content, because its writer may never notice the loss, as when an editor saves over a change that has just arrived.
//!
//! A two-way state names the writer of each entry. Any other name has only the publishers of its versions. Where the
//! writer is uncertain, the content is kept. That is so if the versions in between are already pruned, and for an add
//! or a sync of a name that a device has written to. Before a device or the drive replaces a file of such a name that
//! it has not [recently written](crate::writer::journal::devices), a snapshot is taken.
//!
//! One busy file can fill a catalogue entry of 1,024 versions within hours. When it is three quarters full, the trash
//! also keeps what a writer or a command has replaced in the other files, which would otherwise be pruned long before
//! it is a day old.

use std::collections::{BTreeSet, HashMap, HashSet};

use p2p_node_util::boxed;
use p2p_protocol::{
    catalogue::{Publication, ShortPublisher, Timeline},
    dag::{ChildLink, attribute_path},
};

use super::{
    History, is_scratch,
    rules::{
        batches::{BatchKind, BatchName, TrashEntry},
        handovers::{HandoverTimes, day_of},
        periods::is_timed,
        trash::deletes_into_trash,
    },
    trash::CROWDED_VERSIONS,
};
use crate::{
    Result,
    names::{database::database_of_log, view::View},
    trees::TreePath,
    writer::two_way::ChangedWriters,
};

/// A file that is replaced more often than this in the versions of one examination is one of those that fill the entry.
/// Its last thousand versions and its snapshots suffice.
const BUSY_REPLACEMENTS: usize = 50;

/// A replaced file.
pub(super) struct Handover {
    path: TreePath,
    kind: BatchKind,
    milliseconds: u64,
    /// The file and its database logs.
    entries: Vec<TrashEntry>,
}

/// What is known about the writers of the files that a version replaced.
enum WriterEvidence {
    /// The versions that would show the writers are pruned or do not record them, so any file may have changed hands.
    Missing,
    Entries(ChangedWriters),
    /// The last version by another machine. A file that it lacks was written afterwards.
    LastOfOther(Box<View>),
}

impl WriterEvidence {
    async fn shows_handover(&self, path: &[String], old: ChildLink, new: Option<ChildLink>) -> Result<bool> {
        Ok(match self {
            // A moved file gets a new writer, so its next replacement would not count as a handover.
            Self::Entries(writers) => writers.differ(old.cid, new.unwrap_or(old).cid),
            Self::Missing => true,
            Self::LastOfOther(view) => new.is_some() && view.link(path).await? == Some(old),
        })
    }
}

impl History {
    /// Returns the evidence about the writers of the files that `next` replaced in `old`, or `None` if there was no
    /// handover.
    async fn writer_evidence(
        &self,
        line: &Timeline,
        old: &Publication,
        next: &Publication,
    ) -> Result<Option<WriterEvidence>> {
        let is_shared = next.publisher != old.publisher || !next.lineage.continues.is_empty();
        let between = old.version + 1..next.version;
        let is_retained = |number| line.versions().iter().any(|version| version.version == number);
        // A concurrent version can have the number of a pruned one, so the continued versions are checked by publisher.
        let is_pruned = |(publisher, number): (&ShortPublisher, &u64)| {
            let is_it = |of: &Publication| of.version == *number && ShortPublisher::from(&of.publisher) == *publisher;
            between.contains(number) && !line.versions().iter().any(is_it)
        };
        let has_gap = !between.clone().all(is_retained) || next.lineage.continues.iter().any(is_pruned);
        if is_shared && has_gap {
            return Ok(Some(WriterEvidence::Missing));
        }
        if old.lineage.has_state && next.lineage.has_state {
            return Ok(self.writer().changed_writers(old, next).await?.map(WriterEvidence::Entries));
        }
        // An edit takes a snapshot before it replaces a device's file, but a whole tree does not.
        let is_own_tree = !next.terms().is_edit && [old, next].iter().all(|of| of.publisher == self.names().local());
        if is_own_tree && self.writer().may_have_device_files(next.name.as_deref().unwrap_or_default()) {
            return Ok(Some(WriterEvidence::Missing));
        }
        if !is_shared {
            return Ok(None);
        }
        let snapshots = self.names().snapshots(line);
        let earlier =
            line.versions().iter().chain(&snapshots).filter(|of| of.is_content() && of.version <= old.version);
        let of_other = earlier.filter(|of| of.publisher != next.publisher).max_by_key(|of| of.version);
        let own = ShortPublisher::from(&next.publisher);
        let mut replaced = old.lineage.continues.iter().filter(|(publisher, _)| **publisher != own);
        if replaced.any(|(_, number)| of_other.is_none_or(|retained| retained.version < *number)) {
            return Ok(Some(WriterEvidence::Missing));
        }
        of_other.map(|version| Ok(WriterEvidence::LastOfOther(self.names().view_of(version)?.into()))).transpose()
    }

    /// Returns the handovers from `old` to `next`, which is its oldest retained successor in `line`.
    #[boxed]
    pub(super) async fn handovers(
        &self,
        line: &Timeline,
        old: &Publication,
        next: &Publication,
    ) -> Result<Vec<Handover>> {
        let evidence = self.writer_evidence(line, old, next).await?;
        let is_crowded = is_timed(next) && line.versions().len() as u64 > CROWDED_VERSIONS;
        if evidence.is_none() && !is_crowded {
            return Ok(Vec::new());
        }
        let before = self.names().view_of(old)?;
        let after = self.names().view_of(next)?;
        let mut paths = BTreeSet::new();
        for change in self.trees().topmost_changes(before.tree(), after.tree()).await? {
            // A transaction may change only a database's log.
            paths.extend(database_of_log(&change.path));
            if change.old.is_some() {
                paths.insert(change.path);
            }
        }
        let mut handovers = Vec::new();
        let mut logs_taken = HashSet::new();
        for path in paths {
            if path.is_empty() || is_scratch(&path, false) || logs_taken.contains(&path) {
                continue;
            }
            let Some(link) = before.link(&path).await? else { continue };
            let new = after.link(&path).await?;
            let kind = match &evidence {
                Some(evidence) if evidence.shows_handover(&path, link, new).await? => BatchKind::Replaced,
                _ if is_crowded && new.is_some() => BatchKind::CrowdedOut,
                _ => continue,
            };
            let entries = self.replaced_entries(&before, &path, next.time_milliseconds, kind).await?;
            logs_taken.extend(entries.iter().map(|entry| entry.path.clone()));
            handovers.push(Handover { path, kind, milliseconds: next.time_milliseconds, entries });
        }
        Ok(handovers)
    }

    /// Returns the trash entries for the file at `path` in `before` and its database logs, which were replaced at the
    /// Unix time `milliseconds`.
    pub(super) async fn replaced_entries(
        &self,
        before: &View,
        path: &[String],
        milliseconds: u64,
        kind: BatchKind,
    ) -> Result<Vec<TrashEntry>> {
        let old = &before.tree().head;
        let Some(link) = before.link(path).await? else { return Ok(Vec::new()) };
        let batch = BatchName {
            version: old.version,
            removed_milliseconds: milliseconds,
            since: self.names().now(),
            depth: path.len(),
            kind,
            ancestry: old.ancestry(),
        };
        let attribute_view =
            if old.lineage.has_state { None } else { View::of_attributes(self.names(), before.tree().clone()) };
        let mut entries = Vec::new();
        for (path, link) in before.logs_of(path).await?.beside(path).chain([(path.to_vec(), link)]) {
            let attributes = match &attribute_view {
                Some(view) => view.link(&attribute_path(&path)).await?,
                None => None,
            };
            entries.push(TrashEntry { batch: batch.clone(), path, link, attributes, wrapped_key: old.wrapped_key });
        }
        Ok(entries)
    }

    /// Returns the handovers from other machines' versions on these `days`, which those machines will link into the
    /// trash. Errors are ignored, because an uncounted handover only causes another one to be kept.
    async fn handovers_of_others(&self, line: &Timeline, days: &HashSet<u64>) -> Vec<Handover> {
        let versions = Vec::from_iter(line.versions().iter().filter(|version| version.is_content()));
        let mut handovers = Vec::new();
        for (at, old) in versions.iter().enumerate().filter(|(_, old)| old.publisher != self.names().local()) {
            if let Some(next) = versions[..at].iter().rfind(|next| next.continues(old))
                && days.contains(&day_of(next.time_milliseconds))
                && deletes_into_trash(next)
            {
                handovers.extend(self.handovers(line, old, next).await.unwrap_or_default());
            }
        }
        handovers.retain(|handover| handover.kind == BatchKind::Replaced);
        handovers
    }

    /// Returns the entries of those `handovers` that the trash of `line` keeps, given the ones that it already has or
    /// will get from other machines.
    #[boxed]
    pub(super) async fn kept_handovers(&self, line: &Timeline, handovers: Vec<Handover>) -> Vec<TrashEntry> {
        if handovers.is_empty() {
            return Vec::new();
        }
        let mut times = HandoverTimes::default();
        let mut own_replacements = HashMap::<_, usize>::new();
        for handover in &handovers {
            match handover.kind {
                BatchKind::CrowdedOut => *own_replacements.entry(handover.path.clone()).or_default() += 1,
                _ => times.add(&handover.path, handover.milliseconds),
            }
        }
        let days: HashSet<_> = handovers.iter().map(|handover| day_of(handover.milliseconds)).collect();
        // A few handovers are all kept, which spares comparing the other machines' versions.
        if times.has_many() {
            for other in self.handovers_of_others(line, &days).await {
                times.add(&other.path, other.milliseconds);
            }
        }
        for batch in self.trash_batches(line.current()).await.unwrap_or_default() {
            let BatchName { kind, removed_milliseconds, .. } = batch.name;
            if kind == BatchKind::Replaced
                && batch.dropped_until.is_none()
                && days.contains(&day_of(removed_milliseconds))
            {
                for (path, _) in batch.entries(&[]).await.unwrap_or_default() {
                    times.add(&path, removed_milliseconds);
                }
            }
        }
        let kept = handovers.into_iter().filter(|handover| match handover.kind {
            BatchKind::CrowdedOut => own_replacements[&handover.path] <= BUSY_REPLACEMENTS,
            _ => times.keeps(&handover.path, handover.milliseconds),
        });
        kept.flat_map(|handover| handover.entries).collect()
    }
}
