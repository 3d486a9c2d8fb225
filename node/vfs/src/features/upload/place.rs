//! Chooses the names of finished uploads and publishes them.
//!
//! Identical content is not added twice, and different content is replaced only on request.

use std::{collections::HashMap, sync::Arc};

use p2p_node_content::inspect::ReadError;
use p2p_node_util::{boxed, plain_text::composed};
use p2p_protocol::{
    catalogue::{ContentKind, Publication, check_name, label_from},
    dag::ChildLink,
};

use super::{StagedUpload, UploadTarget};
use crate::{
    Result,
    error::FsError,
    features::Features,
    names::{claim::Author, database::database_of_log, opening::EditableTree, view::View},
    trees::{TreePath, WhenTaken, composed_path, join_path, numbered_name},
    writer::{
        receipt::Receipt,
        transaction::Durability,
        tree_request::{TreeParent, TreeRequest},
        two_way::{DescribedLink, describe_root, is_same_content},
    },
};

/// What to do if an upload's name is taken by content that it could replace.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UploadClash {
    /// Change nothing, and report [`UploadOutcome::Taken`].
    Ask,
    /// Give the upload a numbered name. Within a folder, folders are merged.
    KeepBoth,
    /// Replace the existing content with the upload.
    Replace,
}

/// What became of an upload.
#[derive(Clone, Debug)]
pub enum UploadOutcome {
    /// The upload was published in this version.
    Added(Arc<Receipt>),
    /// The same content was already there.
    Unchanged,
    /// The upload's name is taken by different content.
    Taken,
}

/// Where an upload was placed, and with what outcome.
#[derive(Clone, Debug)]
pub struct UploadPlace {
    /// The upload's reference, if the target is the top level or a folder.
    pub reference: Option<String>,
    /// Whether it was added.
    pub outcome: UploadOutcome,
}

/// How the existing content under a name relates to an upload.
#[derive(Clone, Copy, PartialEq, Eq)]
enum NameOccupant {
    Nothing,
    /// The same content, whatever its time and mode.
    Same,
    /// Different content, which the upload could replace as its next version.
    Earlier,
    /// Content that the upload must not replace: several unrelated folders with this name, which a new version would
    /// merge, or a folder where a file is uploaded, or the reverse.
    Unrelated,
}

/// Where [`Features::first_free`] looks.
enum NameScope<'a> {
    Top,
    /// A directory in a view, and the paths (in composed Unicode form) that earlier uploads of the batch have taken.
    Folder(&'a View, &'a [String], &'a HashMap<TreePath, ChildLink>),
}

pub(super) fn name_for(file_name: &str) -> String {
    label_from(&composed(file_name), "upload")
}

impl Features {
    /// Publishes uploads that were begun for `target`, and returns the outcome of each. Uploads into a folder are
    /// published as one version, together with the `empty` directories.
    ///
    /// # Errors
    /// Fails if the folder cannot be changed.
    #[boxed]
    pub async fn place_uploads(
        &self,
        target: &UploadTarget,
        uploads: &[StagedUpload],
        empty: &[TreePath],
        clash: UploadClash,
    ) -> Result<Vec<Result<UploadPlace>>> {
        let name = match target {
            UploadTarget::Folder(folder) => return self.place_in_folder(folder, uploads, empty, clash).await,
            UploadTarget::Name(name) => Some(name),
            UploadTarget::Unnamed | UploadTarget::Top => None,
        };
        let mut places = Vec::new();
        for upload in uploads {
            places.push(if *target == UploadTarget::Top {
                self.place_at_top(upload, clash).await
            } else {
                let outcome = self.publish_upload(upload, name.cloned(), TreeParent::Recalled).await;
                outcome.map(|outcome| UploadPlace { reference: None, outcome })
            });
        }
        Ok(places)
    }

    /// Returns the current version of the name that contains `folder`, and the folder's path in it. The reference may
    /// be to any version, because others can publish during a long upload.
    pub(super) async fn upload_folder(&self, folder: &str) -> Result<(EditableTree, TreePath)> {
        if self.names().find_version(folder).is_err() {
            self.names().refresh(&[folder.to_owned()]).await;
        }
        let (tree, path) = match self.writer().resolve_tree(folder).await {
            Err(FsError::OldVersion { .. }) => {
                let (version, path) = self.names().find_version(folder)?;
                (self.names().open_version(self.names().follow(&version)?)?, path)
            }
            found => found?,
        };
        match self.trees().locate_entry(&tree, &path).await {
            Ok(entry) if !entry.is_directory => Err(FsError::NotFolder(join_path(&tree.name, &path))),
            Ok(_) | Err(FsError::NotFound(_)) => Ok((tree, path)),
            Err(why) => Err(why),
        }
    }

    async fn place_at_top(&self, upload: &StagedUpload, clash: UploadClash) -> Result<UploadPlace> {
        let wanted = name_for(&upload.path.concat());
        let volume = self.writer().volume(&wanted);
        let _turn = volume.placing.lock().await;
        let (name, occupant) = self.first_free(&NameScope::Top, &wanted, upload, clash).await?;
        let outcome = match occupant {
            NameOccupant::Same => UploadOutcome::Unchanged,
            NameOccupant::Earlier if clash == UploadClash::Ask => UploadOutcome::Taken,
            NameOccupant::Earlier => self.publish_upload(upload, Some(name.clone()), TreeParent::Everything).await?,
            _ => self.publish_upload(upload, Some(name.clone()), TreeParent::Nothing).await?,
        };
        Ok(UploadPlace { reference: Some(name), outcome })
    }

    async fn publish_upload(
        &self,
        upload: &StagedUpload,
        name: Option<String>,
        parent: TreeParent,
    ) -> Result<UploadOutcome> {
        let request = TreeRequest { name, parent, ..TreeRequest::default() };
        let mut transaction = self.writer().begin_tree(request, Author::Command).await?;
        transaction.take_key(upload.key.clone())?;
        let attributes = match upload.kind {
            ContentKind::File => transaction.stage_previous_mode().await?,
            _ => transaction.previous_attributes(),
        };
        transaction.set_staged(upload.link.cid, attributes, upload.kind, upload.path.concat());
        Ok(UploadOutcome::Added(Arc::new(transaction.commit(Durability::Copies).await?)))
    }

    async fn place_in_folder(
        &self,
        folder: &str,
        uploads: &[StagedUpload],
        empty: &[TreePath],
        clash: UploadClash,
    ) -> Result<Vec<Result<UploadPlace>>> {
        let volume = self.writer().volume(&self.upload_folder(folder).await?.0.name);
        let _turn = volume.placing.lock().await;
        let (tree, folder) = self.upload_folder(folder).await?;
        let mut transaction = self.writer().begin(tree.clone())?;
        let top = self.names().short_reference(&tree.head);
        let view = View::of(self.names(), tree);
        let mut batch = HashMap::new();
        // Each upload's result, or `None` if it has a group of edits and its result depends on the commit.
        let mut decided = Vec::new();
        for upload in uploads {
            transaction.take_key(upload.key.clone())?;
            let mut above = [&folder[..], &upload.path].concat();
            let wanted = above.pop().unwrap_or_default();
            let scope = NameScope::Folder(&view, &above, &batch);
            let (name, occupant) = self.first_free(&scope, &wanted, upload, clash).await?;
            let path = [&above[..], &[name]].concat();
            // A database log that arrives next belongs to this upload, not to other content under the same name.
            self.writer().database_arrivals().forget(&view.tree().name, &[&above[..], &[wanted]].concat());
            if occupant == NameOccupant::Same {
                self.writer().database_arrivals().note(&view.tree().name, &path, None);
            }
            let outcome = match occupant {
                NameOccupant::Same => Some(UploadOutcome::Unchanged),
                NameOccupant::Earlier if clash == UploadClash::Ask => Some(UploadOutcome::Taken),
                _ => None,
            };
            if outcome.is_none() {
                // If another edit takes the name meanwhile, the commit picks the next free number.
                let replaces = occupant == NameOccupant::Earlier && clash == UploadClash::Replace;
                transaction.mkdir(&above, true);
                transaction.put(&path, upload.link, if replaces { WhenTaken::Merge } else { WhenTaken::KeepBoth });
                transaction.next_group();
                batch.insert(composed_path(&path), upload.link);
            }
            decided.push(outcome.map(|outcome| UploadPlace { reference: Some(join_path(&top, &path)), outcome }));
        }
        if batch.is_empty() && empty.is_empty() {
            return Ok(decided.into_iter().flatten().map(Ok).collect());
        }
        empty.iter().for_each(|path| transaction.mkdir(&[&folder[..], path].concat(), true));
        let receipt = Arc::new(transaction.commit(Durability::Copies).await?);
        let top = self.names().short_reference(&receipt.publication);
        let mut placed = receipt.placed.iter().cloned().map(|placed| {
            let outcome = UploadOutcome::Added(receipt.clone());
            Ok(UploadPlace { reference: Some(join_path(&top, &placed?.path)), outcome })
        });
        let places = decided.into_iter().filter_map(|decided| decided.map(Ok).or_else(|| placed.next())).collect();
        placed.next().transpose()?;
        Ok(places)
    }

    /// Chooses the name for an upload, and returns it with what occupies it. It is `wanted`, or the first numbered
    /// variant that is free or has the same content.
    async fn first_free(
        &self,
        scope: &NameScope<'_>,
        wanted: &str,
        upload: &StagedUpload,
        clash: UploadClash,
    ) -> Result<(String, NameOccupant)> {
        let first = self.occupant(scope, wanted, upload).await?;
        let merges = upload.kind == ContentKind::Directory && matches!(scope, NameScope::Folder(..));
        let mut found = (wanted.to_owned(), first);
        if first == NameOccupant::Earlier && (merges || clash == UploadClash::Replace) {
            return Ok(found);
        }
        let mut number = 1;
        while matches!(found.1, NameOccupant::Earlier | NameOccupant::Unrelated) {
            number += 1;
            let name = numbered_name(wanted, number);
            found = (name.clone(), self.occupant(scope, &name, upload).await?);
        }
        let asks = first == NameOccupant::Earlier && clash == UploadClash::Ask && found.1 != NameOccupant::Same;
        Ok(if asks { (wanted.to_owned(), first) } else { found })
    }

    async fn occupant(&self, scope: &NameScope<'_>, name: &str, upload: &StagedUpload) -> Result<NameOccupant> {
        let NameScope::Folder(view, above, batch) = scope else { return self.occupant_of_name(name, upload).await };
        let path = [above, &[name.to_owned()][..]].concat();
        if let Some(link) = batch.get(&composed_path(&path)) {
            // Two files of one batch never replace each other.
            return Ok(match self.compare_upload(view.tree(), *link, upload).await? {
                NameOccupant::Earlier if upload.kind == ContentKind::File => NameOccupant::Unrelated,
                occupant => occupant,
            });
        }
        if let Some(link) = view.link(&path).await? {
            return self.compare_upload(view.tree(), link, upload).await;
        }
        // An uploaded log would modify the existing database, so treat it as a clash unless that database was uploaded
        // with it.
        let is_other = |database: &TreePath| {
            !batch.contains_key(&composed_path(database))
                && !self.writer().database_arrivals().awaits_log(&view.tree().name, database)
        };
        if let Some(database) = database_of_log(&path).filter(is_other)
            && upload.kind == ContentKind::File
            && view.link(&database).await?.is_some()
        {
            let nodes = self.trees().new_nodes(&view.tree().name, upload.replicas, upload.key.clone());
            if self.trees().are_database(&nodes, &[upload.link.cid]).await? {
                return Ok(NameOccupant::Earlier);
            }
        }
        Ok(NameOccupant::Nothing)
    }

    async fn occupant_of_name(&self, name: &str, upload: &StagedUpload) -> Result<NameOccupant> {
        if check_name(name).is_err() {
            return Ok(NameOccupant::Unrelated);
        }
        let mut occupants = Vec::new();
        for version in self.writer().currents(name).await {
            occupants.push(self.compare_with_version(version, upload).await?);
        }
        if occupants.contains(&NameOccupant::Same) || self.names().has_unnamed(&upload.link.cid, name) {
            return Ok(NameOccupant::Same);
        }
        // An encrypted name stays encrypted while it is in the trash, so an unencrypted upload cannot take it.
        let needs_key =
            || upload.key.is_none() && self.names().writable(name).versions().any(|old| old.wrapped_key.is_some());
        Ok(match occupants[..] {
            [] if !needs_key() => NameOccupant::Nothing,
            [only] => only,
            _ => NameOccupant::Unrelated,
        })
    }

    async fn compare_with_version(&self, version: Publication, upload: &StagedUpload) -> Result<NameOccupant> {
        let Ok(tree) = self.names().open_version(version) else { return Ok(NameOccupant::Unrelated) };
        self.compare_upload(&tree, ChildLink { cid: tree.root(), tsize: tree.head.size }, upload).await
    }

    async fn compare_upload(
        &self,
        tree: &EditableTree,
        link: ChildLink,
        upload: &StagedUpload,
    ) -> Result<NameOccupant> {
        if link.cid == upload.link.cid {
            return Ok(NameOccupant::Same);
        }
        let old_nodes = self.trees().nodes(tree);
        let old = match describe_root(&old_nodes, link).await {
            Err(FsError::Read(ReadError::Missing { .. })) => return Ok(NameOccupant::Earlier),
            old => old?,
        };
        let new_nodes = self.trees().new_nodes(&tree.name, upload.replicas, upload.key.clone());
        let new = describe_root(&new_nodes, upload.link).await?;
        Ok(match (old, new) {
            (DescribedLink::Entry(old), DescribedLink::Entry(new))
                if is_same_content((&old_nodes, &old), (&new_nodes, &new)).await =>
            {
                NameOccupant::Same
            }
            (DescribedLink::Entry(_), DescribedLink::Entry(_))
            | (DescribedLink::Directory(_), DescribedLink::Directory(_)) => NameOccupant::Earlier,
            _ => NameOccupant::Unrelated,
        })
    }
}
