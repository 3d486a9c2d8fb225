//! Opens versions for reading and editing, and checks their keys.

use std::collections::HashSet;

use p2p_node_content::inspect::ContentPathForm;
use p2p_node_util::boxed;
use p2p_protocol::{
    Cid,
    catalogue::{ContentKind, Publication, Timeline},
    seal::{ContentKey, RootKey, WrappedKey},
};

use super::{NameDeps, Names, queries::leads_to};
use crate::{
    Result,
    error::FsError,
    trees::{OpenTree, StoredTree, TreeOrigin, TreeRoots},
};

/// A head of a name that this node may edit.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EditableTree {
    /// The name.
    pub name: String,
    /// The head at the time of the lookup. Edits apply to whichever version continues it at the time of the commit.
    pub head: Publication,
    /// The key, if the name is encrypted.
    pub key: Option<RootKey>,
}

impl EditableTree {
    /// Returns the key with which new content must be sealed.
    pub fn content_key(&self) -> Option<ContentKey> {
        self.key.as_ref().map(|root| root.key.clone())
    }

    /// Returns whether `other` is the same tree, possibly at an earlier or later version.
    pub fn is_same(&self, other: &Self) -> bool {
        self.name == other.name && (leads_to(&self.head, &other.head) || leads_to(&other.head, &self.head))
    }

    /// Returns the CID of the root's plaintext.
    pub fn root(&self) -> Cid {
        self.key.as_ref().map_or(self.head.root, |key| Cid { codec: key.codec, ..self.head.root })
    }
}

impl OpenTree for EditableTree {
    fn name(&self) -> &str {
        &self.name
    }

    fn roots(&self) -> TreeRoots {
        TreeRoots { content: self.root(), attributes: self.head.lineage.attributes }
    }

    fn attribute_root(&self) -> Option<Cid> {
        attribute_root(&self.head)
    }

    fn content_key(&self) -> Option<ContentKey> {
        Self::content_key(self)
    }

    fn origin(&self) -> TreeOrigin {
        TreeOrigin { root: self.head.root, maker: self.head.publisher, replicas: self.head.replicas }
    }

    fn stored(&self) -> StoredTree {
        StoredTree { listing: self.head.listing.clone(), chunks: self.head.chunks, size: self.head.size }
    }
}

impl Names {
    /// Asks the peers for the newest versions of the names in `references`, once for each name.
    #[boxed]
    pub async fn refresh(&self, references: &[String]) {
        let NameDeps { catalogue, catalogue_sync, inspect, locate, .. } = &*self.deps;
        locate.discovered().await;
        catalogue.wait_for_first_catalogue_sync().await;
        let mut asked = HashSet::new();
        for reference in references {
            let names: Vec<_> = match inspect.find_version(reference) {
                Ok((version, _)) => version.name.into_iter().collect(),
                // An unknown reference may be `MACHINE/NAME`, so try its first two components as names.
                Err(why) if why.may_be_outdated() => reference.split('/').take(2).map(str::to_owned).collect(),
                Err(_) => Vec::new(),
            };
            for name in names {
                if p2p_protocol::catalogue::check_name(&name).is_ok() && asked.insert(name.clone()) {
                    catalogue_sync.refresh(&name).await;
                }
            }
        }
    }

    /// Returns `version` if it is a head, and otherwise the head that continues it.
    pub(crate) fn follow(&self, version: &Publication) -> Result<Publication> {
        let name = version.name.clone().ok_or_else(|| FsError::Unnamed(version.label.clone()))?;
        let shared = self.deps.catalogue.writable(&name);
        let line = shared.timeline_of(version).filter(|line| line.is_active());
        let line = line.ok_or_else(|| FsError::Changed(name.clone()))?;
        let head = line.heads().find(|head| head.version_key() == version.version_key() || head.continues(version));
        Ok(head.unwrap_or(line.current()).clone())
    }

    /// Opens a version, which need not be a head, by finding its key. Fails if this node lacks the key.
    pub fn open_version(&self, head: Publication) -> Result<EditableTree> {
        let name = head.name.clone().ok_or_else(|| FsError::Unnamed(head.label.clone()))?;
        let key = head.wrapped_key.and_then(|wrapped| self.trees().unwrap_key(&wrapped));
        if head.kind == ContentKind::Sealed && key.is_none() {
            return Err(FsError::NoKey(name));
        }
        Ok(EditableTree { name, head, key })
    }

    /// Checks that a command may edit `tree`.
    pub(crate) fn check_editable(&self, tree: &EditableTree) -> Result<()> {
        self.check_claim(&tree.head, None)?;
        self.check_key(tree)?;
        Ok(self.deps.catalogue.check_quota(Some(&tree.name), 1)?)
    }

    /// Checks that new content and file names may be encrypted with the tree's key.
    ///
    /// # Errors
    /// [`FsError::OldKey`] if the key is from before a key rotation, so that a locked-out machine may know it.
    /// [`FsError::Unsealed`] if the tree has no key although its name is encrypted.
    pub fn check_key(&self, tree: &EditableTree) -> Result<()> {
        self.check_key_of(tree, self.needs_sealing(&tree.head))
    }

    /// Returns whether `head` must be encrypted again before it is written to. This scans all versions of its name.
    pub(crate) fn needs_sealing(&self, head: &Publication) -> bool {
        // A claiming writer has already passed this check.
        head.lineage.writer.is_none() && self.is_unsealed(head)
    }

    /// Like [`check_key`](Self::check_key), given the result of [`needs_sealing`](Self::needs_sealing).
    pub(crate) fn check_key_of(&self, tree: &EditableTree, needs_sealing: bool) -> Result<()> {
        if needs_sealing {
            return Err(FsError::Unsealed(tree.name.clone()));
        }
        let wrapped = tree.key.as_ref().and_then(|key| self.trees().wrap_key(key));
        if wrapped == tree.head.wrapped_key { Ok(()) } else { Err(FsError::OldKey(tree.name.clone())) }
    }

    /// Returns whether `head` is not encrypted although its name is, as after a restore of an early version.
    pub(crate) fn is_unsealed(&self, head: &Publication) -> bool {
        let has_key = |name: &String| self.writable(name).timeline_of(head).and_then(last_key).is_some();
        head.wrapped_key.is_none() && head.name.as_ref().is_some_and(has_key)
    }

    /// Like [`open_version`](Self::open_version), but also accepts unnamed content.
    pub(crate) fn open_content(&self, version: Publication) -> Result<EditableTree> {
        match version.name {
            Some(_) => self.open_version(version),
            None => Ok(EditableTree { name: version.label.clone(), head: version, key: None }),
        }
    }

    /// Asks the peers for the newest versions of the name in `reference`, so that a change applies to them.
    pub(crate) async fn refresh_whole(&self, reference: &str) {
        if self.shares_names() {
            self.deps.locate.discovered().await;
            self.deps.catalogue.wait_for_first_catalogue_sync().await;
            if let Ok(ContentPathForm::Name(_, name)) = self.deps.inspect.reference_form(reference) {
                self.deps.catalogue_sync.refresh(&name).await;
            }
        }
    }
}

/// Returns the key of the last encrypted version of a timeline.
pub(crate) fn last_key(line: &Timeline) -> Option<WrappedKey> {
    line.versions().iter().find_map(|version| version.wrapped_key)
}

/// Returns the root of a version's attribute tree. A two-way name has its state in that place.
pub(crate) fn attribute_root(version: &Publication) -> Option<Cid> {
    version.lineage.attributes.filter(|_| !version.lineage.has_state)
}
