//! The commit steps shared by all frontends: replicates a new tree and prepares its version for publication.
//!
//! ```text
//! build_on(base) ─▶ store(tree) ─────▶ finish ─────────▶ NewVersion::publish
//! decide what to    replicate the      check that it is
//! trust             other chunks       current, set terms
//! ```

use p2p_node_cluster::{
    copies::{fetch::FetchJob, replicate::ReplicationReport},
    names::catalogue::{PublicationDraft, PublishError},
};
use p2p_node_content::ingest::SentCopies;
use p2p_protocol::{
    Chunk, Cid, Codec,
    catalogue::{ContentKind, Publication, SoleWriter, VersionParent, VersionTerms},
    replicate::QUICK_COPIES,
    seal::{ContentKey, RootKey},
};

use super::NewVersion;
use crate::{
    Result,
    error::FsError,
    names::opening::EditableTree,
    trees::{CopyWait, DraftNodes, OpenTree, StoredTree, TreeRoots, submit_all},
    writer::{Writer, receipt::VersionRemark},
};

/// Describes the version that a commit will create.
pub(crate) struct CommitTarget {
    pub(crate) name: Option<String>,
    /// The variant also determines whether this is an edit, a whole tree or a two-way state.
    pub(crate) parent: VersionParent,
    pub(crate) key: Option<ContentKey>,
    pub(crate) replicas: u8,
    pub(crate) wait: CopyWait,
}

impl CommitTarget {
    /// Returns the target of an edit of `tree`.
    pub(crate) fn editing(tree: &EditableTree, parent: VersionParent, wait: CopyWait) -> Self {
        Self { name: Some(tree.name.clone()), parent, key: tree.content_key(), replicas: tree.head.replicas, wait }
    }

    fn edited_head(&self) -> Option<&Publication> {
        match &self.parent {
            VersionParent::Edit(head) | VersionParent::Rebase { onto: head, .. } => Some(head),
            _ => None,
        }
    }
}

/// How far a commit relies on the chunks of an earlier version.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum BaseTrust {
    /// The version is live and was acknowledged with enough copies, so no machine frees its chunks and repair maintains
    /// them.
    Trusted,
    /// The version appears trustworthy, but neither its publisher nor a quorum is reachable to confirm that it is live.
    Unconfirmed,
    /// The version's chunks must be renewed.
    Untrusted,
}

impl BaseTrust {
    /// Decides how far a new version with `replicas` copies can trust `base`, without asking any peer.
    pub(crate) fn of(writer: &Writer, base: &Publication, replicas: u8) -> Self {
        let live = writer.deps.catalogue.version(&base.publisher, &base.key(), base.version);
        let is_live = live.is_some_and(|live| live.root == base.root);
        if is_live && base.replicas >= replicas && !base.terms().is_uncopied { Self::Trusted } else { Self::Untrusted }
    }
}

/// One attempt to commit a version. Dropping it publishes nothing.
pub(crate) struct VersionCommit<'a> {
    writer: &'a Writer,
    target: CommitTarget,
    /// The base version. Only chunks of the new tree that are not in the base are examined.
    base: Option<(&'a EditableTree, BaseTrust)>,
    sent: Option<SentCopies>,
    /// DAG nodes to store again even though the base contains them.
    resent: Vec<Chunk>,
    /// Why an untrusted base could not be renewed.
    incomplete: Option<FsError>,
}

impl<'a> VersionCommit<'a> {
    pub(crate) fn new(writer: &'a Writer, target: CommitTarget) -> Self {
        Self { writer, target, base: None, sent: None, resent: Vec::new(), incomplete: None }
    }

    /// Skips re-sending the chunks of `base` where that is safe. `base` must have the same content key as the target.
    pub(crate) async fn build_on(&mut self, base: &'a EditableTree) -> Result<BaseTrust> {
        let mut trust = BaseTrust::of(self.writer, &base.head, self.target.replicas);
        // An edit cannot do without its base, and must work offline. A later rebase detects any freed chunks.
        if self.target.edited_head().is_none() {
            if trust == BaseTrust::Untrusted {
                return Ok(trust);
            }
            if self.may_be_freed(base).await {
                if self.writer.deps.locate.reachable() == 0 {
                    // With no peer reachable, publish only if this machine holds every chunk of the base.
                    self.writer.names().renew(&base.head, |_| true).await?;
                } else {
                    trust = BaseTrust::Unconfirmed;
                }
            }
        }
        self.base = Some((base, trust));
        Ok(trust)
    }

    /// Returns whether the publisher of `base` may have dropped it long ago without this machine knowing.
    async fn may_be_freed(&self, base: &EditableTree) -> bool {
        let deps = &self.writer.deps;
        if base.head.publisher == self.writer.names().local() {
            return false;
        }
        if !self.target.wait.local {
            deps.locate.discovered().await;
        }
        deps.catalogue.caught_up().await;
        !deps.locate.connected().contains(&base.head.publisher) && !deps.catalogue_sync.refresh(&base.name).await
    }

    /// Records that the writer has already sent all content that is not in the base. If `sent` is recent and made
    /// enough copies, that content is not confirmed again.
    pub(crate) fn rely_on(&mut self, sent: SentCopies) {
        let awaited = if self.target.wait.leaves_slow { QUICK_COPIES } else { u8::MAX };
        let locate = &self.writer.deps.locate;
        let quorum = self.target.wait.replication(self.target.replicas).quorum(locate);
        let possible = locate.seen().min(quorum.min(awaited).into());
        if sent.is_recent(self.writer.deps.grace_period) && usize::from(sent.copies) >= possible {
            self.sent = Some(sent);
        }
    }

    /// Stores `nodes` with the tree, even if the base already contains them.
    pub(crate) fn resend(&mut self, nodes: impl IntoIterator<Item = Chunk>) {
        self.resent.extend(nodes);
    }

    /// Replicates the tree's manifest, and every chunk that is neither in a trusted base nor already sent.
    pub(crate) async fn store(
        &mut self,
        nodes: &DraftNodes<FetchJob>,
        roots: TreeRoots,
        kind: ContentKind,
    ) -> Result<(PublicationDraft, ReplicationReport)> {
        let CommitTarget { replicas, wait, .. } = self.target;
        let job = self.writer.trees().begin_job(wait.replication(replicas)).await?;
        submit_all(std::mem::take(&mut self.resent), &job).await?;
        if let Some(sent) = self.sent {
            job.assume_copies(sent.copies);
        }
        let base = self.base.map(|(base, _)| base as &dyn OpenTree);
        self.writer.lend_reserve(&nodes.name, &job).await;
        let stored = self.writer.trees().store_tree(nodes, base, roots, (&job, self.sent.is_some())).await?;
        if let Some((base, BaseTrust::Untrusted)) = self.base
            && !wait.local
        {
            // Report a failure without failing the commit: a lost file must not block edits of other files.
            self.incomplete = self.writer.names().renew(&base.head, |_| true).await.err();
        }
        let report = job.finish().await?;
        tracing::debug!(has_base = base.is_some(), is_sent = self.sent.is_some(), "stored the version");
        Ok((self.draft(roots, kind, stored), report))
    }

    /// Builds the publication draft for a stored tree. `kind` is the kind of its plaintext.
    pub(crate) fn draft(&self, roots: TreeRoots, kind: ContentKind, stored: StoredTree) -> PublicationDraft {
        let CommitTarget { name, parent, key, replicas, .. } = &self.target;
        let mut draft = PublicationDraft {
            name: name.clone(),
            label: name.clone().unwrap_or_default(),
            root: roots.content,
            attributes: roots.attributes,
            has_state: matches!(parent, VersionParent::Merge(_)),
            kind,
            size: stored.size,
            replicas: *replicas,
            chunks: stored.chunks,
            listing: stored.listing,
            keep: 0,
            wrapped_key: None,
            parent: parent.clone(),
        };
        if let Some(key) = key.clone() {
            draft.root = Cid { codec: Codec::Raw, ..roots.content };
            draft.kind = ContentKind::Sealed;
            // Named content stores its wrapped key, so that all members can read it. Unnamed content needs the key
            // printed for the user.
            if name.is_some() {
                draft.wrapped_key = self.writer.trees().wrap_key(&RootKey { codec: roots.content.codec, key });
            }
        }
        if let Some(head) = self.target.edited_head() {
            draft.label.clone_from(&head.label);
            // Keep the existing wrapping. Re-wrapping a key from before a key rotation would hide that a locked-out
            // machine may know it.
            draft.wrapped_key = head.wrapped_key;
        }
        draft
    }

    /// Fails with [`PublishError::Outdated`] if the edited head has changed, the trusted base was dropped, or the
    /// content was sent too long ago. The commit can then be retried.
    pub(crate) fn check_current(&self) -> Result<()> {
        let is_overtaken = match self.target.edited_head() {
            Some(head) => self.writer.names().follow(head)?.root != head.root,
            None => false,
        };
        let is_base_dropped = match self.base {
            None | Some((_, BaseTrust::Untrusted)) => false,
            Some((base, _)) => BaseTrust::of(self.writer, &base.head, self.target.replicas) == BaseTrust::Untrusted,
        };
        let has_expired = self.sent.is_some_and(|sent| !sent.is_recent(self.writer.deps.grace_period));
        if is_overtaken || is_base_dropped || has_expired {
            return Err(PublishError::Outdated(self.target.name.clone().unwrap_or_default()).into());
        }
        Ok(())
    }

    /// Returns the version to publish, unless it is [outdated](Self::check_current). The version is marked provisional
    /// unless `is_fresh` says that no newer version can have been missed. The caller holds the name's lock.
    pub(crate) fn finish(
        &self,
        draft: PublicationDraft,
        writer: Option<SoleWriter>,
        is_fresh: bool,
    ) -> Result<NewVersion> {
        self.check_current()?;
        let terms = VersionTerms {
            is_edit: self.target.edited_head().is_some(),
            is_uncopied: self.target.wait.local || self.incomplete.is_some(),
            is_provisional: !is_fresh,
            ..VersionTerms::default()
        };
        Ok(NewVersion { draft, writer, terms, replaced: None })
    }

    /// Returns what the user should know about the version's copies.
    pub(crate) fn remark(&self) -> Option<VersionRemark> {
        self.incomplete.as_ref().map(|why| VersionRemark::Incomplete(why.to_string()))
    }
}
