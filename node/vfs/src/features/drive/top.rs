//! Implements the drive's root directory, whose entries are the names, and moves between names.

use std::collections::BTreeMap;

use futures::TryStreamExt as _;
use p2p_node_content::inspect::ReadError;
use p2p_protocol::{
    Cid,
    catalogue::{ContentKind, Publication},
    dag::FileMetadata,
};
use tokio::time::timeout;

use super::{Drive, DriveEntry, DriveKind, DriveListing, DrivePath, DriveStatus, read::kind_of, write::make_space};
use crate::{
    Result,
    error::FsError,
    names::{
        claim::Author,
        view::{FsEntry, View},
    },
    trees::{CopyWait, WhenTaken},
    writer::{
        transaction::{Durability, If, begin::PEER_TIMEOUT},
        tree_request::{TreeParent, TreeRequest},
    },
};

/// Returns a name's status from the catalogue alone. An encrypted name is reported as a directory, because only its
/// root chunk reveals its kind.
fn status_in_catalogue(version: &Publication) -> DriveStatus {
    DriveStatus::plain(kind_of(version.kind), ((version.time_milliseconds / 1000).cast_signed(), 0))
}

impl Drive {
    pub(super) fn top_status(&self) -> DriveStatus {
        DriveStatus::plain(DriveKind::Directory, self.started)
    }

    pub(super) async fn list_names(&self) -> Result<DriveListing> {
        let mut names = BTreeMap::new();
        let mut versions = self.features.names().all_names().await;
        while let Some(version) = versions.try_next().await? {
            let Some(name) = version.name.clone() else { continue };
            let mut status = status_in_catalogue(&version);
            if version.kind == ContentKind::Sealed {
                let at = DrivePath { version: None, path: vec![name.clone()] };
                status = self.lookup_name(&at).await.ok().flatten().map_or(status, |root| root.status);
            }
            names.insert(name, status);
        }
        Ok(DriveListing { revision: None, entries: names.into_iter().collect() })
    }

    /// Looks up a name in the root directory. An unreadable folder is still shown, so that it does not block the
    /// listing of names.
    pub(super) async fn lookup_name(&self, at: &DrivePath) -> Result<Option<DriveEntry>> {
        match timeout(PEER_TIMEOUT, self.describe(at)).await {
            Err(_)
            | Ok(Err(FsError::NoKey(_) | FsError::Read(ReadError::Missing { .. } | ReadError::Ambiguous { .. }))) => {}
            Ok(found) => return found,
        }
        let shared = self.features.names().named(&self.features.names().published_form(&at.shown()));
        let status = shared.active().next().map(|line| status_in_catalogue(line.current()));
        match status {
            Some(status) if status.kind == DriveKind::Directory => Ok(Some(status.into())),
            _ => self.describe(at).await,
        }
    }

    /// Creates a name as an empty folder. Does not wait for copies, because the kernel blocks other calls in a
    /// directory during a `mkdir` there.
    pub(super) async fn make_name(&self, at: &DrivePath, metadata: FileMetadata) -> Result<()> {
        let name = exact_name(at)?;
        let _offline = timeout(PEER_TIMEOUT, self.features.names().refresh(std::slice::from_ref(&name))).await;
        if self.lookup(at).await?.is_some() {
            return Err(FsError::Exists(at.shown()));
        }
        let wait = CopyWait { local: true, ..CopyWait::default() };
        let request = TreeRequest { name: Some(name), parent: TreeParent::Nothing, wait, ..TreeRequest::default() };
        let mut transaction = self.features.writer().begin_tree(request, Author::Command).await?;
        transaction.stage_empty_directory(metadata).await?;
        transaction.set_directory(&[], metadata);
        transaction.commit(Durability::Copies).await.map(drop)
    }

    /// Moves a name that is a file or an empty folder to the trash.
    pub(super) async fn remove_name(&self, at: &DrivePath) -> Result<()> {
        let tree = self.features.writer().published(&at.shown()).await?;
        let view = View::of(self.features.names(), tree.clone()).impatient();
        if view.is_directory(&[]).await? && !view.links(&[]).await?.is_empty() {
            return Err(FsError::NotEmpty(tree.name));
        }
        self.features.writer().remove_moved(&tree).await.map(drop)
    }

    /// Returns the trash marker of the name `at`, if the trashed content has this `root`.
    fn trashed_as(&self, at: &DrivePath, root: Cid) -> Option<Publication> {
        let shared = self.features.names().writable(&self.features.names().published_form(&at.shown()));
        let mut marks = shared.timelines().iter().filter(|line| line.is_in_trash()).map(|line| line.current());
        marks.find(|mark| mark.root.hash == root.hash).cloned()
    }

    /// Moves an entry to another name, replacing `old`, without reading its content. The source is removed only after a
    /// version of the target name contains the entry.
    pub(super) async fn move_to_other_name(
        &self,
        from: &DrivePath,
        to: &DrivePath,
        old: Option<&FsEntry>,
    ) -> Result<()> {
        let (mut departure, source) = self.begin(from).await?;
        let tree = self.features.writer().published(&from.path[0]).await?;
        let entry = self.features.trees().locate_entry(&tree, source).await?;
        View::of(self.features.names(), tree.clone()).check_path_lengths(source, &to.path[0], &to.path[1..]).await?;
        if from.is_name() && to.is_name() {
            return self.features.history().rename(&tree, &exact_name(to)?).await.map(drop);
        }
        if from.is_name() {
            self.features.history().check_silent_move(&tree)?;
        }
        if !to.is_name() {
            let (mut arrival, target) = self.begin(to).await?;
            if arrival.key() != tree.content_key() {
                return Err(FsError::OtherKey(from.shown()));
            }
            make_space(&mut arrival, target, old);
            let link = self.features.trees().link_with_modes(&tree, &entry.path, entry.link).await?;
            let (view, _) = self.view(to).await?;
            let mode = view.notable_mode_at(target).await?;
            let with_mode =
                arrival.with_mode(&View::of(self.features.names(), tree.clone()), &entry.path, mode).await?;
            match with_mode {
                Some(file) => arrival.put_file(target, file),
                None => arrival.put(target, link, WhenTaken::Replace),
            }
            arrival.carry_attributes(target, &tree, &entry.path).await?;
            arrival.touch_parent(target);
            arrival.commit(Durability::Copies).await?;
        } else if old.is_some() {
            return Err(FsError::Exists(to.shown()));
        } else if let Some(mark) = self.trashed_as(to, entry.link.cid) {
            // When a move is undone, as from a file manager's trash, restore the name so that it regains its history.
            self.features.history().restore(mark).await?;
        } else if entry.is_directory {
            self.features
                .writer()
                .begin_copy(&exact_name(to)?, &tree, source)
                .await?
                .commit(Durability::Copies)
                .await?;
        } else {
            return Err(FsError::AtTop);
        }
        if from.is_name() {
            return self.features.writer().remove_moved(&tree).await.map(drop);
        }
        departure.expect(source, If::Is(entry.link.cid));
        departure.remove(source);
        departure.touch_parent(source);
        departure.commit(Durability::Journal).await.map(drop)
    }
}

/// Returns the name at `at`, for a new top-level folder.
fn exact_name(at: &DrivePath) -> Result<String> {
    let name = at.shown();
    check_top_name(&name)?;
    if name.trim() == name {
        return Ok(name);
    }
    // A lookup would trim the name.
    Err(FsError::BadPath { path: name, why: "a top-level folder's name cannot begin or end with a space".to_owned() })
}

/// Checks that a drive may create the top-level folder `name`.
///
/// # Errors
/// Fails for the trash of a file manager, whose files would stay current for ever. Without it, the file manager deletes
/// them.
pub fn check_top_name(name: &str) -> Result<()> {
    let is_of_user = name.strip_prefix(".Trash-").is_some_and(|user| user.parse::<u32>().is_ok());
    if is_of_user || name == ".Trash" || name == ".Trashes" { Err(FsError::DesktopTrash) } else { Ok(()) }
}
