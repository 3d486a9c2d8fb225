//! Publishes and confirms new versions. All frontends commit through this module.
//!
//! A [`whole`] tree, a set of [`edits`] and a two-way state each build their tree, and pass it to the shared commit
//! [`body`]. [`NewVersion::publish`] then applies the name's policy and retention, and [`Writer::confirm`] stores the
//! publication on peers.

mod body;
mod edits;
mod whole;

use p2p_node_cluster::names::catalogue::{PublicationDraft, now_milliseconds};
use p2p_protocol::{
    PeerId,
    catalogue::{EntryKey, Lineage, MAX_VERSIONS, NamePolicy, Publication, SharedName, SoleWriter, VersionTerms},
    placement::EXTRA_CANDIDATES,
    replicate::QUICK_COPIES,
};

pub(crate) use self::{
    body::{BaseTrust, CommitTarget, VersionCommit},
    edits::{CommandOrigin, EditSource, QueuedEdits},
    whole::{NewRoot, WholeCommit, WholeTree},
};
use super::{
    Writer,
    hooks::{ComingCommit, FinishedCommit, PublishStep, ReplacedFiles, RetentionRule},
    receipt::Receipt,
};
use crate::{Result, error::FsError, trees::CopyWait};

/// A stored tree that is about to be published.
pub(crate) struct NewVersion {
    /// The draft to publish. Its `keep` field is filled in on publication.
    pub(crate) draft: PublicationDraft,
    pub(crate) writer: Option<SoleWriter>,
    /// The version's terms. Their `policy` field is filled in on publication.
    pub(crate) terms: VersionTerms,
    pub(crate) replaced: Option<ReplacedFiles>,
}

/// The choices that override what a new version would otherwise inherit.
#[derive(Default)]
pub(crate) struct VersionChoices {
    /// Overrides the writer's default rule for dropping older versions. `keep` takes precedence over both.
    pub(crate) rule: Option<RetentionRule>,
    /// The number of versions that the user asked to keep.
    pub(crate) keep: Option<u64>,
    /// Whether to store modes and times, if the user specified it.
    pub(crate) preserve: Option<bool>,
    /// The number of copies that the user asks for.
    pub(crate) copies: Option<u8>,
    /// The policy of the name that the tree was copied from.
    pub(crate) copied: Option<NamePolicy>,
    /// The time of the version in Unix milliseconds, if it differs from the time of the commit.
    pub(crate) time: Option<u64>,
}

impl NewVersion {
    /// Publishes a version. The caller holds the name's lock.
    pub(crate) async fn publish(self, writer: &Writer, choices: VersionChoices) -> Result<Publication> {
        let Self { draft, writer: claim, terms, replaced } = self;
        let VersionChoices { rule, keep, preserve, copies, copied, time } = choices;
        let time = time.unwrap_or_else(now_milliseconds);
        let catalogue = &writer.deps.catalogue;
        let Some(name) = draft.name.clone() else { return Ok(catalogue.publish(draft).await?) };
        // A data directory restored from a backup must first receive its later versions and their policy from peers.
        catalogue.wait_for_first_catalogue_sync().await;
        let shared = catalogue.writable(&name);
        match writer.names().continued(&shared, &draft.parent) {
            Some(line) => writer.update_copy_setting(line, copies).await?,
            None => writer.end_copy_settings(&shared).await?,
        }
        let inherited = writer.names().inherited(&shared, &draft.parent).or(copied).unwrap_or_default();
        let policy = NamePolicy { keep: keep.or(inherited.keep), preserve: preserve.unwrap_or(inherited.preserve) };
        // Only a command is refused. A synced folder or a drive must keep saving, and has snapshots of older versions.
        if claim.is_none() && writer.would_overflow(&shared, policy) {
            return Err(FsError::TooManyVersions(name));
        }
        let rule = match keep {
            Some(keep) => RetentionRule::Exactly(keep),
            None => rule.unwrap_or(RetentionRule::of(claim.map(|claim| claim.kind), terms.is_edit)),
        };
        let wait = CopyWait { local: terms.is_uncopied, ..CopyWait::default() };
        let line = writer.names().continued(&shared, &draft.parent);
        let lineage = Lineage { writer: claim, terms: Some(VersionTerms { policy, ..terms }), ..Lineage::default() };
        let entry = EntryKey::named(&writer.names().local(), &name);
        let publish: PublishStep<'_> = Box::new(move |keep| {
            Box::pin(async move {
                writer.expect_acknowledgement(entry).await;
                Ok(catalogue.publish_marked(PublicationDraft { keep, ..draft }, lineage, time).await?)
            })
        });
        let commit = ComingCommit { name: &name, line, rule, policy, keep, inherited, replaced, time, wait };
        writer.deps.hooks.before_commit(writer, commit, publish).await
    }
}

impl Writer {
    /// Returns whether another version would push a version that `policy` keeps out of this machine's catalogue entry.
    fn would_overflow(&self, shared: &SharedName, policy: NamePolicy) -> bool {
        policy.versions() > MAX_VERSIONS as u64
            && shared.versions().filter(|version| version.publisher == self.names().local()).count() >= MAX_VERSIONS
    }

    /// Shows a version that a synced folder or a drive has made to the floor above. The name's lock must not be held.
    pub(crate) async fn after_commit(&self, commit: FinishedCommit<'_>) {
        self.deps.hooks.after_commit(self, commit).await;
    }

    /// Stores a receipt's publication on the storing peers nearest to its catalogue entry. A named entry is also sent
    /// to enough peers for every quorum read to see it.
    #[p2p_node_util::boxed]
    pub(crate) async fn confirm(&self, mut receipt: Receipt, wait: CopyWait) -> Receipt {
        let is_ephemeral = self.deps.store.is_ephemeral();
        let peer_changes = *self.deps.locate.changes().borrow();
        let unconfirmed = self.begin_confirmation(&receipt.publication).await;
        if !wait.local || is_ephemeral {
            let (publication, locate) = (&receipt.publication, &self.deps.locate);
            let wanted = wait.replication(publication.replicas).quorum(locate).min(wait.copies.unwrap_or(u8::MAX));
            let address = publication.key().address();
            let mut candidates = match wait.copies {
                Some(_) => locate.candidates(&address, publication.replicas).await,
                None => locate.write_candidates(&address, publication.replicas, wanted).await,
            };
            candidates.truncate(usize::from(wanted) + EXTRA_CANDIDATES);
            let mut expected = wanted.min(u8::try_from(locate.seen()).unwrap_or(u8::MAX));
            let is_avoided = |peer: &PeerId| wait.leaves_slow && self.deps.replicate.is_slow(peer);
            if candidates.iter().any(is_avoided) {
                candidates.sort_by_cached_key(is_avoided);
                expected = expected.min(QUICK_COPIES);
            }
            // Data held only by an ephemeral machine is as good as lost, so expect one copy even if it has seen no
            // peer.
            expected = expected.max(is_ephemeral.into());
            receipt.confirmation =
                Some((self.deps.catalogue_sync.confirm(publication, candidates, expected).await, expected));
        }
        receipt.saved = self.note_receipt(&receipt, peer_changes).await;
        unconfirmed.end();
        receipt
    }
}
