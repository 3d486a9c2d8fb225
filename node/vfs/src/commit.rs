//! Law 1: the one way in which a version is published and confirmed.
//!
//! A [`whole`] tree, a set of [`edits`] and a two-way state each make their tree, and hand it to the one [`body`].
//! [`NewVersion::publish`] then decides the policy and the retention, and [`Fs::confirm`] tells the peers.

mod body;
mod edits;
mod whole;

use p2p_node_cluster::{
    copies::replicate::{ReplicationOptions, ReplicationReport},
    names::{
        catalogue::{PublicationDraft, now_milliseconds},
        catalogue_sync::Confirmation,
    },
};
use p2p_protocol::{
    PeerId,
    catalogue::{Lineage, NamePolicy, Publication, SharedName, SoleWriter, Timeline, VersionParent, VersionTerms},
    placement::EXTRA_CANDIDATES,
    replicate::QUICK_COPIES,
};

pub(crate) use self::{
    body::{BaseTrust, CommitTarget, VersionCommit},
    edits::{EditSource, QueuedEdits, deleted},
    whole::{NewRoot, WholeCommit, WholeTree},
};
use crate::{Fs, Result, SaveState, past::rules::periods::RetentionRule, tree::Placed};

/// The copies that a commit waits for. The default is all that the name has.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct CopyWait {
    /// Number of copies that suffices.
    pub copies: Option<u8>,
    /// Store only on this node, and ask no other.
    pub local: bool,
    /// As [`ReplicationOptions::leaves_slow`].
    pub leaves_slow: bool,
}

impl CopyWait {
    /// For a save that no command waits for. Its version is trusted like one that has all copies.
    pub const BACKGROUND: Self = Self { copies: None, local: false, leaves_slow: true };

    /// Returns the options for a name with `wanted` copies.
    pub fn replication(self, wanted: u8) -> ReplicationOptions {
        ReplicationOptions { wanted, wait: self.copies, local: self.local, leaves_slow: self.leaves_slow }
    }
}

/// What a commit has achieved.
#[derive(Clone, Debug)]
pub struct Receipt {
    /// The version that was changed, if there was one.
    pub before: Option<Publication>,
    /// The new version, mark or removal. It is the old version if nothing changed, or if the write is in the journal.
    pub publication: Publication,
    /// The copies of the new chunks, if there are any.
    pub report: Option<ReplicationReport>,
    /// The machines that have the publication on disk, and how many should. `None` if none was asked.
    pub confirmation: Option<(Confirmation, u8)>,
    /// Whether another machine has the changes of this commit. `None` if this machine has published none.
    pub saved: Option<SaveState>,
    /// The outcome of each group of edits.
    pub placed: Vec<Result<Placed>>,
    /// What the user should know about the version's place among the others.
    pub remarks: Vec<VersionRemark>,
}

impl Receipt {
    pub(crate) fn of(publication: Publication) -> Self {
        Self {
            before: None,
            publication,
            report: None,
            confirmation: None,
            saved: None,
            placed: Vec::new(),
            remarks: Vec::new(),
        }
    }
}

/// A fact about a new version that its author may not expect.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum VersionRemark {
    /// The tree is outdated, so this other version stays current.
    Yields(Box<Publication>),
    /// The name is in conflict: this head has changes that the version lacks.
    Conflict(Box<Publication>),
    /// This version of unrelated content has the name too.
    Namesake(Box<Publication>),
    /// The name now stands for several folders, as this text explains.
    Ambiguous(String),
    /// The tree replaces this version of the same machine, which its folder never had.
    Replaces(Box<Publication>),
    /// The tree did not come from this version of a two-way name, so its files were added to those.
    MixedIn(Box<Publication>),
    /// A part of the unchanged content is on no reachable machine, for this reason.
    Incomplete(String),
    /// The version is from before the name was encrypted.
    Unsealed,
    /// The name is a backup of a folder, which is unchanged. It has this path if it is on this machine.
    FolderStays(Option<std::path::PathBuf>),
    /// The earlier versions of this name went to the trash with it.
    HistoryStays(String),
}

/// A stored tree that is about to be published.
pub(crate) struct NewVersion {
    /// Its `keep` is not set.
    pub(crate) draft: PublicationDraft,
    pub(crate) writer: Option<SoleWriter>,
    /// Their policy is not set.
    pub(crate) terms: VersionTerms,
    /// How older versions are dropped, if not by the rule for this writer. A count from the user comes first.
    pub(crate) rule: Option<RetentionRule>,
    /// The count of versions that the user asks for.
    pub(crate) keep: Option<u64>,
    /// Whether the user asks for modes and times, or for none.
    pub(crate) preserve: Option<bool>,
    /// The number of copies that the user asks for.
    pub(crate) copies: Option<u8>,
    /// The policy of the name that the tree was copied from.
    pub(crate) copied: Option<NamePolicy>,
    /// Unix milliseconds.
    pub(crate) time: u64,
}

impl NewVersion {
    fn new(draft: PublicationDraft, writer: Option<SoleWriter>, terms: VersionTerms) -> Self {
        Self {
            draft,
            writer,
            terms,
            rule: None,
            keep: None,
            preserve: None,
            copies: None,
            copied: None,
            time: now_milliseconds(),
        }
    }

    /// Publishes a version. The caller holds the name's lock.
    pub(crate) async fn publish(self, fs: &Fs) -> Result<Publication> {
        let Self { mut draft, writer, terms, rule, keep, preserve, copies, copied, time } = self;
        let catalogue = &fs.deps.catalogue;
        let Some(name) = draft.name.clone() else { return Ok(catalogue.publish(draft).await?) };
        // A data directory from a backup gets its later versions and their policy back first.
        catalogue.wait_for_first_catalogue_sync().await;
        let shared = catalogue.writable(&name);
        match fs.continued(&shared, &draft.parent) {
            Some(line) => fs.update_copy_setting(line, copies).await?,
            None => fs.end_copy_settings(&shared).await?,
        }
        let inherited = fs.inherited(&shared, &draft.parent).or(copied).unwrap_or_default();
        let policy = NamePolicy { keep: keep.or(inherited.keep), preserve: preserve.unwrap_or(inherited.preserve) };
        let rule = match keep {
            Some(keep) => RetentionRule::Exactly(keep),
            None => rule.unwrap_or(RetentionRule::of(writer.map(|writer| writer.kind), terms.is_edit)),
        };
        let wait = CopyWait { local: terms.is_uncopied, ..CopyWait::default() };
        draft.keep = fs.past().retain(&name, fs.continued(&shared, &draft.parent), rule, policy, time, wait).await?;
        let lineage = Lineage { writer, terms: Some(VersionTerms { policy, ..terms }), ..Lineage::default() };
        // A user who asks for all versions does not mean to lose the oldest.
        let has_count = keep.is_some_and(|keep| keep > 0);
        let publish = async {
            let publication = catalogue.publish_marked(draft, lineage, time).await?;
            if has_count {
                fs.past().end_retention(&name).await?;
            }
            Ok(publication)
        };
        // A nightly add that repeats its count only thins.
        if has_count && keep != inherited.keep { fs.past().with_way_back(&name, publish).await } else { publish.await }
    }
}

impl Fs {
    /// Returns the timeline that a version with this parent continues.
    pub(crate) fn continued<'a>(&self, shared: &'a SharedName, parent: &VersionParent) -> Option<&'a Timeline> {
        shared.timeline_of(shared.previous(&self.local(), parent)?)
    }

    /// Returns the policy that a version with this parent inherits.
    pub(crate) fn inherited(&self, shared: &SharedName, parent: &VersionParent) -> Option<NamePolicy> {
        match parent {
            VersionParent::Everything => {
                shared.active().map(|line| self.past().policy_of(line)).reduce(NamePolicy::stronger)
            }
            _ => self.continued(shared, parent).map(|line| self.past().policy_of(line)),
        }
    }

    /// Stores a receipt's publication on the storing peers nearest to its entry. A named entry also goes to enough
    /// peers for every fresh read to see it.
    #[p2p_node_util::boxed]
    pub(crate) async fn confirm(&self, mut receipt: Receipt, wait: CopyWait) -> Receipt {
        let is_ephemeral = self.deps.store.is_ephemeral();
        let peer_changes = *self.deps.locate.changes().borrow();
        self.expect_acknowledgement(&receipt.publication).await;
        if !wait.local || is_ephemeral {
            let (publication, locate) = (&receipt.publication, &self.deps.locate);
            let wanted = publication.replicas.min(wait.copies.unwrap_or(u8::MAX));
            let mut candidates =
                locate.ranked(&publication.key().address(), usize::from(wanted) + EXTRA_CANDIDATES).await;
            let mut expected = wanted.min(u8::try_from(locate.seen()).unwrap_or(u8::MAX));
            let is_avoided = |peer: &PeerId| wait.leaves_slow && self.deps.replicate.is_slow(peer);
            if candidates.iter().any(is_avoided) {
                candidates.sort_by_cached_key(is_avoided);
                expected = expected.min(QUICK_COPIES);
            }
            // What only an ephemeral machine has is as good as lost, however few machines it has seen.
            expected = expected.max(is_ephemeral.into());
            receipt.confirmation =
                Some((self.deps.catalogue_sync.confirm(publication, candidates, expected).await, expected));
        }
        receipt.saved = self.note_receipt(&receipt, peer_changes).await;
        receipt
    }
}
