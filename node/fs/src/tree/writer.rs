//! Names that one machine alone writes: synced folders, restic repositories and drives.
//!
//! Their versions name that machine and its way of writing. The mark is advice that members follow. If two machines
//! write all the same, their versions are heads like any that were changed apart.

use p2p_node_cluster::names::{catalogue::PublicationDraft, catch_up::Confirmation};
use p2p_protocol::{
    Cid,
    catalogue::{Lineage, Publication, SoleWriter, VersionParent, WriterKind},
    manifest::ManifestForm,
    placement::EXTRA_CANDIDATES,
    seal::ContentKey,
};

use super::{
    EditableTree, EditedVersion, Result, TreeDeps, TreeEdit, TreeError, TreeService, retention::versions_of_a_day,
};

/// Versions of a restic repository. It has its own history, and older versions would keep what `prune` removes.
const RESTIC_KEEP: u64 = 2;

/// A stored folder that becomes the next version of a name.
#[derive(Debug)]
pub struct WholeFolder {
    /// The name.
    pub name: String,
    /// The folder's root.
    pub root: Cid,
    /// The key with which it is sealed, if any.
    pub key: Option<ContentKey>,
    /// Edits to make before it is published.
    pub edits: Vec<TreeEdit>,
    /// A live version with the same key. Only what differs from it is examined.
    pub previous: Option<EditableTree>,
    /// What the new version continues.
    pub parent: VersionParent,
    /// Number of copies.
    pub replicas: u8,
    /// The mark of the new version.
    pub writer: SoleWriter,
    /// The time of the new version, in Unix milliseconds.
    pub time_milliseconds: u64,
}

impl TreeService {
    /// Checks that this node may change `head` as a writer of this `kind`, or with `None` by an edit in place.
    ///
    /// # Errors
    /// [`TreeError::OtherWriter`] if another machine writes it, or this machine in another way.
    pub fn check_writer(&self, head: &Publication, kind: Option<WriterKind>) -> Result<()> {
        let TreeDeps { catalogue, locate, .. } = &*self.deps;
        let Some(theirs) = head.writer_kind().filter(|_| !catalogue.is_excluded(&head.publisher)) else {
            return Ok(());
        };
        let is_local = head.publisher == locate.local();
        if is_local && kind.is_none_or(|kind| kind == theirs) {
            return Ok(());
        }
        let (name, machine) = (head.name.clone().unwrap_or_default(), locate.display_name(&head.publisher));
        Err(TreeError::OtherWriter { name, kind: theirs, machine, is_local })
    }

    /// Publishes a folder whose chunks were stored before.
    ///
    /// # Errors
    /// Fails if an edit does, if a chunk is nowhere, or if the version cannot be stored or published.
    pub async fn publish_folder(&self, folder: WholeFolder) -> Result<EditedVersion> {
        let WholeFolder { name, root, key, edits, previous, parent, replicas, writer, time_milliseconds } = folder;
        let nodes = previous.as_ref().map_or_else(|| self.new_nodes(&name, replicas, key.clone()), |of| self.nodes(of));
        // The chunks of a version with fewer copies must be confirmed too.
        let old = previous.as_ref().filter(|old| old.head.replicas >= replicas);
        let (draft, report) = self.store_folder(&nodes, (old, root), edits, (replicas, key)).await?;
        let publication =
            self.publish_as_writer(PublicationDraft { parent, ..draft }, writer, time_milliseconds).await?;
        Ok(EditedVersion { before: previous.map(|previous| previous.head), publication, report })
    }

    /// Publishes a version with a writer's mark, and keeps the earlier versions that its kind calls for.
    pub(super) async fn publish_as_writer(
        &self,
        mut draft: PublicationDraft,
        writer: SoleWriter,
        time_milliseconds: u64,
    ) -> Result<Publication> {
        let TreeDeps { catalogue, locate, references, rollout, .. } = &*self.deps;
        let name = draft.name.clone().unwrap_or_default();
        draft.keep = RESTIC_KEEP;
        if writer.kind != WriterKind::Restic {
            let (shared, local) = (catalogue.writable(&name), locate.local());
            let line = shared.timeline_by(&local);
            draft.keep = versions_of_a_day(catalogue, &name, line, references.local_time()).await?;
            // An older program would list the snapshots as names.
            if let Some(last) = line.and_then(|line| line.newest_by(&local))
                && rollout.form().await == ManifestForm::PrefixTree
            {
                catalogue.take_snapshots(last, time_milliseconds).await?;
            }
        }
        let lineage = Lineage { writer: Some(writer), ..Lineage::default() };
        Ok(catalogue.publish_marked(draft, lineage, time_milliseconds).await?)
    }

    /// Stores a publication on the `wanted` storing peers nearest to its entry, or on all if there are fewer. A named
    /// entry also goes to enough peers for every fresh read to see it. Also returns the number of copies to expect.
    pub async fn confirm(&self, publication: &Publication, wanted: u8) -> (Confirmation, u8) {
        let TreeDeps { catch_up, locate, .. } = &*self.deps;
        let candidates = locate.ranked(&publication.key().address(), usize::from(wanted) + EXTRA_CANDIDATES).await;
        let expected = wanted.min(u8::try_from(locate.seen()).unwrap_or(u8::MAX));
        (catch_up.confirm(publication, candidates, expected).await, expected)
    }
}
