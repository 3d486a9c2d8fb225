//! Publishes a snapshot as a new version, without first extracting it to disk.

use std::collections::BTreeSet;

use p2p_node_vfs::{Author, Durability, KeyChoice, TreeParent, TreeRequest};
use p2p_protocol::{
    catalogue::{ContentKind, Publication, VersionParent},
    chunker::ChunkerKind,
};

use super::{
    choice::ChosenSnapshot,
    chunks::ChunkBatches,
    context::BackupRestore,
    outcome::{NameRestoral, RestoralKind},
    resume::ResumeFile,
    tree::SnapshotReader,
};
use crate::{
    error::{BackupError, Result},
    repository::snapshot::shown,
    storage::files::RepositoryPart,
};

impl BackupRestore<'_> {
    /// Publishes a snapshot at `path`, restricted to the paths in `only` if given. Entries that the snapshot lacks are
    /// taken from the last complete snapshot.
    pub(super) fn publish(
        &self,
        chosen: &ChosenSnapshot<'_>,
        path: &str,
        only: Option<&BTreeSet<String>>,
    ) -> Result<NameRestoral> {
        let snapshot = chosen.snapshot;
        let traits = &snapshot.tags.traits;
        let label = traits.label.clone().unwrap_or_else(|| shown(path).to_owned());
        let id = match only {
            Some(only) => RepositoryPart::Snapshots.file_for(format!("{:?}{only:?}", snapshot.id).as_bytes()).id,
            None => snapshot.id,
        };
        let mut resume = ResumeFile::open(&self.deps.data_dir, id)?;
        let parent = match self.current_at(path)? {
            None => TreeParent::default(),
            Some(existing) if resume.has_made(existing.root) => {
                if resume.is_complete() && self.is_whole(&existing)? {
                    let is_complete = snapshot.tags.is_complete;
                    return Ok(NameRestoral { kind: RestoralKind::Found, is_complete, ..NameRestoral::of(&existing) });
                }
                // Restore again: data that was unreadable last time may have been repaired since.
                TreeParent::default()
            }
            // Restore into an empty folder only if it is not the snapshot's own folder. That one was emptied by the
            // user, and is newer than the snapshot.
            Some(existing) if chosen.heir.is_none() && self.is_empty(existing.clone())? => {
                match existing.lineage.writer {
                    Some(_) => TreeParent::default(),
                    None => TreeParent::Given(VersionParent::Merge(vec![existing])),
                }
            }
            Some(_) => return Err(BackupError::NameInUse(path.to_owned())),
        };
        let request = TreeRequest {
            name: (!path.contains('/')).then(|| path.to_owned()),
            parent,
            // An existing name keeps its own `keep` setting.
            keep: if self.current_at(path)?.is_none() { snapshot.tags.keep } else { None },
            replicas: Some(traits.copies.max(1)),
            key: if traits.is_encrypted { KeyChoice::Random } else { KeyChoice::Inherited },
            preserve: Some(!snapshot.tags.is_plain),
            ..TreeRequest::default()
        };
        let key = resume.key();
        let (mut transaction, staging) = self.ask(|fs| async move {
            let is_two_way = request.name.as_ref().is_some_and(|name| fs.writer().two_way_versions(name).is_some());
            let mut transaction = fs.writer().begin_tree(request, Author::Command).await?;
            if transaction.key().is_some() && !is_two_way {
                transaction.take_key(Some(key))?;
            }
            let staging = transaction.stage_chunks().await?;
            Ok((transaction, staging))
        })?;
        let chunker = match snapshot.tags.is_plain {
            // Use the default chunker, because unnamed content is identified by the CID that `add` gave it.
            true => ChunkerKind::default(),
            false => ChunkerKind::for_versions(transaction.key().is_some()),
        };
        let top = self.blobs.find(snapshot.tree, &snapshot.path)?;
        let is_top_lost = top.is_none();
        let top = if is_top_lost { self.earlier_node(chosen, "")? } else { top };
        let top = top.ok_or_else(|| BackupError::Damaged(format!("{} cannot be read", shown(&snapshot.path))))?;
        let earlier = match chosen.last_complete() {
            Some(complete) if !snapshot.tags.is_complete => self.blobs.find(complete.tree, &complete.path)?,
            _ => None,
        };
        let mut reader =
            SnapshotReader::new(self, chosen, ChunkBatches::new(self.bridge, staging), &mut resume, chunker)?;
        if is_top_lost {
            reader.note_lacking("");
        }
        let read = reader.read(&top, earlier.and_then(|top| top.subtree), only)?;
        if only.is_some() && read.content.size == 0 {
            resume.finish();
            return Err(BackupError::NoSnapshot(" with these files".to_owned()));
        }
        let kind = match (top.is_dir(), top.is_file()) {
            (true, _) => ContentKind::Directory,
            (_, true) => ContentKind::File,
            _ => ContentKind::Symlink,
        };
        transaction.set_staged(read.content.cid, read.attributes.map(|link| link.cid), kind, label);
        resume.note_root(read.content.cid, read.lacking.is_empty());
        let receipt = self.ask(|_| async move {
            read.staging.finish().await?;
            transaction.commit(Durability::Copies).await
        })?;
        // A two-way name builds its own directory nodes, so the published root may differ from the staged one.
        resume.note_root(receipt.publication.root, read.lacking.is_empty());
        resume.finish();
        let lacking = [read.lacking, snapshot.lacking.clone()].concat();
        let is_complete = snapshot.tags.is_complete && lacking.is_empty();
        Ok(NameRestoral { is_complete, lacking, ..NameRestoral::of(&receipt.publication) })
    }

    fn is_empty(&self, version: Publication) -> Result<bool> {
        self.ask(|fs| async move {
            let top = fs.names().walk(version).await?;
            Ok(top.entry().kind == ContentKind::Directory && top.viewed().links().await?.is_empty())
        })
    }
}
