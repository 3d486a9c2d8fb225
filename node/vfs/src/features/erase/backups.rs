//! Describes an erasure to this machine's backups, and tells the user of the copies that only a backup has.

use std::{collections::BTreeSet, future::ready};

use futures::{StreamExt as _, stream};
use p2p_node_util::{boxed, plain_text::composed, wording::first_few};
use p2p_protocol::{PeerId, catalogue::Publication};

use super::{Erasing, scope::ErasureScope};
use crate::{
    Result,
    history::{
        CONCURRENT_VERSIONS,
        erased_paths::{EntryMark, ErasedPaths, SaltedHash},
    },
    names::notices::FsNotice,
    trees::{TreePath, join_path},
};

/// Maximum number of paths that a notice names.
const MAX_NAMED: usize = 10;

/// An erasure that this machine has agreed to, as its backups need it.
#[derive(Debug)]
pub struct BackupErasure {
    /// Identifies the erasure.
    pub id: String,
    /// Changes once no version has the path any more. The backup may have saved such a version until then, and so
    /// must be searched again.
    pub pass: u64,
    /// The paths to remove.
    pub paths: ErasedPaths,
    /// When the user asked, in Unix milliseconds.
    pub time_milliseconds: u64,
    pub(super) contents: BTreeSet<SaltedHash>,
    pub(super) scope: ErasureScope,
    /// The origins of the unrelated folders that are stored under the same name.
    pub(super) namesakes: BTreeSet<String>,
}

impl BackupErasure {
    /// Returns whether an erased file has this `mark`.
    pub fn has_content(&self, mark: EntryMark) -> bool {
        self.contents.contains(&self.paths.of_mark(mark))
    }

    /// Returns the highest covered version number of `publisher`, if the folder with this name and origin is covered.
    pub fn last_in(&self, name: &str, origin: &str, publisher: Option<&PeerId>) -> Option<u64> {
        let mut folders = self.scope.0.iter().filter(|folder| composed(&folder.name) == name);
        Some(folders.find(|folder| folder.origins.iter().any(|own| own == origin))?.last_of(publisher))
    }

    /// Returns whether a folder that is not covered was the erased folder's predecessor, for example in an earlier
    /// network.
    pub fn is_predecessor(&self, name: &str, origin: Option<&str>) -> bool {
        composed(&self.scope.0[0].name) == name && origin.is_none_or(|origin| !self.namesakes.contains(origin))
    }
}

impl Erasing<'_> {
    /// Tells the user that `backup` has the erased content at these other `paths`. Such a path may be a former name
    /// that no version has any more, but also a deliberate copy, so it is not erased. Those that a version has are
    /// omitted, because the command has named them.
    ///
    /// # Errors
    /// Fails if the store fails.
    #[boxed]
    pub async fn tell_of_copies(&self, erasure: &BackupErasure, backup: &str, paths: BTreeSet<TreePath>) -> Result<()> {
        let name = erasure.scope.0[0].name.clone();
        let versions = self.keepers_of(&name);
        let mut unknown = Vec::new();
        for path in paths {
            let searches = Vec::from_iter(versions.iter().map(|of| self.has_erased_content(erasure, of, &path)));
            let outcomes = stream::iter(searches).buffer_unordered(CONCURRENT_VERSIONS);
            if !outcomes.any(|has_it| ready(has_it.unwrap_or(false))).await {
                unknown.push(join_path(&name, &path));
            }
        }
        if !unknown.is_empty() {
            let listed = first_few(&unknown, MAX_NAMED);
            let places = format!("in the backup {backup} under another name, until you erase that too: {listed}");
            self.names().give_notice(FsNotice::NotErased { name, places }).await?;
        }
        Ok(())
    }

    async fn has_erased_content(
        &self,
        erasure: &BackupErasure,
        version: &Publication,
        path: &[String],
    ) -> Result<bool> {
        let view = self.names().view_of(version)?;
        let Some(file) = view.lookup(path).await? else { return Ok(false) };
        if !erasure.has_content(EntryMark::Size(file.content.size)) {
            return Ok(false);
        }
        let marks = self.trees().nodes(view.tree()).marks_of(file.link.cid, file.content.size).await?;
        Ok(marks.into_iter().all(|mark| erasure.has_content(mark)))
    }
}
