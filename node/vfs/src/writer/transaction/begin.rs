//! Begins transactions by determining their parent version, encryption key and number of copies.

use std::time::Duration;

use futures::{FutureExt as _, future::BoxFuture};
use p2p_node_util::{boxed, plain_text::composed};
use p2p_protocol::{
    catalogue::{SharedName, VersionParent, check_name},
    seal::{ContentKey, WrappedKey},
};
use tokio::time::timeout;

use super::{Durability, Transaction, TransactionBase};
use crate::{
    Result,
    error::FsError,
    names::{
        claim::Author,
        folder_base,
        opening::{EditableTree, last_key},
    },
    trees::{LocatedEntry, TreeEdit, TreeRoots},
    writer::{
        Writer,
        commit::{NewRoot, WholeTree},
        receipt::Receipt,
        tree_request::{KeyChoice, TreeParent, TreeRequest},
    },
};

/// How long a call waits for updates from other machines before it continues as if offline.
pub(crate) const PEER_TIMEOUT: Duration = Duration::from_millis(500);

impl Writer {
    /// Begins a command's edits of `tree`. They apply to whichever head continues `tree` at the time of the commit.
    ///
    /// # Errors
    /// Fails if a writer has claimed the name, or if its key may be known to a locked-out machine.
    pub fn begin(&self, tree: EditableTree) -> Result<Transaction> {
        self.names().check_editable(&tree)?;
        Ok(Transaction::new(self, Author::Command, TransactionBase::Head(Box::new(tree))))
    }

    /// Begins a command that only removes, and checks that it may remove `paths`.
    ///
    /// # Errors
    /// Fails if a writer has claimed the name. A folder that is synced on this machine still allows excluded paths to
    /// be removed.
    #[boxed]
    pub async fn begin_removal(&self, tree: EditableTree, paths: &[Vec<String>]) -> Result<Transaction> {
        for path in paths {
            self.names().check_removal(&tree.head, path).await?;
        }
        Ok(Transaction::new(self, Author::Command, TransactionBase::Head(Box::new(tree))))
    }

    /// Begins a write of a drive or of restic to the newest state of a name.
    ///
    /// # Errors
    /// Fails if the name is unknown or has another writer, or if this machine cannot store the write.
    #[boxed]
    pub async fn begin_write(&self, name: &str, author: Author) -> Result<Transaction> {
        let catalogue_sync = async {
            self.refresh_name(name).await;
            let head = self.view(name).await?.tree().head.clone();
            self.prepare_two_way(&head).await;
            Result::<()>::Ok(())
        };
        match author {
            Author::Mount => timeout(PEER_TIMEOUT, catalogue_sync).await.unwrap_or(Ok(()))?,
            _ => catalogue_sync.await?,
        }
        let tree = self.view(name).await?.tree().clone();
        let volume = self.volume(name);
        if composed(&tree.name) != volume.name {
            return Err(FsError::OldVersion { reference: name.to_owned(), newest: tree.name });
        }
        if let Some(kind) = author.kind() {
            volume
                .check_journal(&*volume.state.lock().await, &tree, kind)
                .inspect_err(|why| self.names().note_if_claimed(why))?;
        }
        Ok(Transaction::new(self, author, TransactionBase::Head(Box::new(tree))))
    }

    /// Begins a new name, which is an empty folder until it is edited.
    ///
    /// # Errors
    /// Fails if the name is invalid or in use.
    #[boxed]
    pub async fn begin_new(&self, name: &str) -> Result<Transaction> {
        let request =
            TreeRequest { name: Some(name.to_owned()), parent: TreeParent::Nothing, ..TreeRequest::default() };
        self.begin_tree(request, Author::Command).await
    }

    /// Begins a new name with the content, key, copies and policy of `source`, or of the folder at `path` in it.
    ///
    /// # Errors
    /// Fails if the name is invalid or in use, or if `path` is not a folder.
    #[boxed]
    pub async fn begin_copy(&self, name: &str, source: &EditableTree, path: &[String]) -> Result<Transaction> {
        let mut transaction = self.begin_new(name).await?;
        self.carry_device_files(&source.name, name).await?;
        // A copy of a two-way name is an ordinary name, without the two-way state.
        let root = if path.is_empty() && !source.head.lineage.has_state {
            NewRoot::Copy(Box::new(source.head.clone()))
        } else {
            self.names().check_key(source)?;
            let LocatedEntry { path, link, .. } = self.trees().locate_entry(source, path).await?;
            let attributes =
                self.trees().attributes_for_other_tree(source, &path, async { None::<(EditableTree, _)> }).await?;
            NewRoot::Folder {
                root: TreeRoots { content: link.cid, attributes: attributes.map(|link| link.cid) },
                old: None,
                sent: None,
            }
        };
        let copied =
            self.deps.catalogue.writable(&source.name).timeline_of(&source.head).map(|of| self.names().policy_of(of));
        transaction.change_whole(|whole| {
            whole.root = root;
            whole.copied = copied;
            whole.key = source.content_key();
            whole.replicas = source.head.replicas;
        });
        Ok(transaction)
    }

    /// Publishes a new name whose content is already encrypted with `key`.
    pub(crate) fn create_with_key(
        &self,
        name: String,
        replicas: u8,
        key: Option<ContentKey>,
        edits: Vec<TreeEdit>,
    ) -> BoxFuture<'_, Result<Receipt>> {
        async move {
            let mut transaction = self.begin_new(&name).await?;
            transaction.change_whole(|whole| {
                whole.key = key;
                whole.replicas = replicas;
            });
            transaction.groups = vec![edits];
            transaction.commit(Durability::Copies).await
        }
        .boxed()
    }

    /// Begins a transaction that sets a whole tree.
    ///
    /// # Errors
    /// Fails if the name is invalid or has another writer, or if the catalogue quota allows no further version.
    #[boxed]
    pub async fn begin_tree(&self, mut request: TreeRequest, author: Author) -> Result<Transaction> {
        let catalogue = &self.deps.catalogue;
        request.name = request.name.map(|name| self.valid_name(&name)).transpose()?;
        let (mut shared, mut is_fresh) = (SharedName::default(), None);
        if let Some(name) = &request.name {
            if catalogue.by_name(name).is_empty() {
                self.names().check_joined().await?;
            }
            if !request.wait.local && !matches!(request.parent, TreeParent::Given(_)) {
                self.deps.locate.discovered().await;
                catalogue.wait_for_first_catalogue_sync().await;
                // Ask the peers, because a name that is unknown here may already exist, encrypted, elsewhere.
                if request.parent == TreeParent::Everything || catalogue.by_name(name).is_empty() {
                    is_fresh = Some(self.deps.catalogue_sync.refresh(name).await);
                }
            }
            shared = catalogue.writable(name);
        }
        let recalled =
            request.name.as_ref().zip(request.folder).and_then(|(name, id)| folder_base::recall(catalogue, name, &id));
        let own = recalled.map(VersionParent::Folder).unwrap_or_default();
        let parent = match &request.parent {
            TreeParent::Recalled | TreeParent::Nothing => own.clone(),
            TreeParent::Everything => VersionParent::Everything,
            TreeParent::Given(parent) => parent.clone(),
        };
        let nearest = if matches!(request.parent, TreeParent::Given(_)) { &parent } else { &own };
        let previous =
            shared.previous(&self.names().local(), nearest).or_else(|| shared.previous(&self.names().local(), &parent));
        let policy = self.names().inherited(&shared, &parent).unwrap_or_default();
        catalogue.check_quota(request.name.as_deref(), request.keep.or(policy.keep).unwrap_or(policy.versions()))?;

        let continued = self.names().continued(&shared, &parent).filter(|_| parent != VersionParent::Everything);
        let heads: Vec<_> = match continued {
            Some(line) => line.heads().collect(),
            None if parent == VersionParent::Everything => shared.active().flat_map(|line| line.heads()).collect(),
            None => Vec::new(),
        };
        // A name stays encrypted even if it is added anew, on another machine or after a removal.
        let known =
            shared.timelines().iter().filter(|line| continued.is_none() && (line.is_active() || line.is_in_trash()));
        let wrapped = heads.iter().find_map(|head| head.wrapped_key);
        let wrapped = wrapped.or_else(|| continued.into_iter().chain(known).find_map(last_key));
        let inherited = heads.iter().map(|head| head.replicas).max();
        let line = self.names().continued(&shared, &parent);
        let is_set = line.is_some_and(|line| catalogue.copy_setting(line).is_some());
        // A synced folder inherits a number of copies below the default. An add raises it to the default, unless the
        // number was set explicitly.
        let least = if author == Author::Command && !is_set || inherited.is_none() { self.deps.replicas } else { 0 };
        let whole = WholeTree {
            key: self.key_for(wrapped, request.key != KeyChoice::Inherited),
            is_sealed: wrapped.is_some(),
            replicas: request.replicas.unwrap_or(inherited.unwrap_or(0).max(least)),
            preserve: request.preserve.unwrap_or(policy.preserve),
            previous: previous.cloned(),
            known_roots: shared.active().flat_map(|line| line.heads()).map(|head| head.root).collect(),
            copied: None,
            root: NewRoot::Empty,
            time: None,
            is_fresh,
            parent,
            request,
        };
        whole.claim(self, &shared, author)?;
        let wait = whole.request.wait;
        Ok(Transaction::new(self, author, TransactionBase::Whole(Box::new(whole))).waiting_for(wait))
    }

    /// Returns the key for a new version, if encryption is `requested` or the name is already encrypted. A name keeps
    /// its key until the network key is rotated, so that its versions share chunks.
    fn key_for(&self, wrapped: Option<WrappedKey>, requested: bool) -> Option<ContentKey> {
        let known = wrapped.and_then(|wrapped| self.trees().unwrap_key(&wrapped));
        let current = known.filter(|key| self.trees().wrap_key(key) == wrapped).map(|root| root.key);
        current.or_else(|| (requested || wrapped.is_some()).then(|| ContentKey::new(rand::random())))
    }

    /// Returns `name` in the Unicode form in which it will be published.
    ///
    /// # Errors
    /// [`FsError::BadName`] if it is not a valid name.
    pub fn valid_name(&self, name: &str) -> Result<String> {
        let name = self.names().published_form(name);
        match check_name(&name) {
            Ok(()) => Ok(name),
            Err(why) => Err(FsError::BadName { name, why }),
        }
    }
}
