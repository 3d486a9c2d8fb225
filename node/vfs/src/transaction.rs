//! Law 1: every change of a name is a transaction.
//!
//! A transaction changes paths of a head, or gives a name a whole tree. It refuses at its [`begin`] what its commit
//! would refuse, so that no content is read in vain. Content is [`stage`]d with the name's key and copies.

mod begin;
mod chunks;
mod patch;
mod stage;

use p2p_node_cluster::copies::replicate::ReplicationReport;
use p2p_node_content::{ingest::SentCopies, inspect::MAX_PATH_BYTES};
use p2p_node_util::boxed;
use p2p_protocol::{
    Cid,
    catalogue::{ContentKind, Publication, WriterKind},
    dag::{ChildLink, FileMetadata},
    seal::ContentKey,
};

pub use self::{
    begin::{KeyChoice, TreeParent, TreeRequest},
    chunks::ChunkStaging,
    stage::{AddSource, StagedFile},
};
use crate::{
    Author, CopyWait, DatabaseLogs, Fs, FsError, Receipt, Result, SpaceClaim, View,
    commit::{NewRoot, WholeCommit, WholeTree},
    database::keep_databases_whole,
    journal::{JournalWrite, WriteStep},
    rewrites::RewriteWatch,
    tree::{EditableTree, Placed, TreeEdit, TreePath, TreeRoots, WhenTaken, join_path},
};

/// Entries below a directory that are examined when it gets a longer path. Longer paths that this misses do no harm to
/// the name, but only `get` of a folder above them reaches them.
const MAX_EXAMINED: usize = 2048;
/// Copies without which a write of restic fails, if there are as many machines. A backup thus goes on while one of three
/// is away, and what it stored outlasts the loss of any machine.
const MIN_REPOSITORY_COPIES: u8 = 2;

/// When a commit returns.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Durability {
    /// When the write is on this machine's disk. It is published within seconds. Only a drive and restic have a
    /// journal, and only for content that this machine has room for.
    Journal,
    /// When the write is published, and other machines have its copies.
    Copies,
}

/// What must be at a path for a transaction to succeed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum If {
    /// Nothing.
    Absent,
    /// The entry with this root.
    Is(Cid),
    /// A directory without entries. That must still hold when the journal is published.
    Empty,
}

#[derive(Debug)]
enum TransactionBase {
    Head(Box<EditableTree>),
    Whole(Box<WholeTree>),
}

/// Changes of one name that are made together. Dropping it changes nothing.
#[derive(Debug)]
pub struct Transaction {
    fs: Fs,
    author: Author,
    base: TransactionBase,
    wait: CopyWait,
    /// Whether the files that a command adds to a head get no modes and times, whatever the name's policy.
    omits_attributes: bool,
    /// Each group succeeds wholly or not at all. Edits go into the last.
    groups: Vec<Vec<TreeEdit>>,
    /// The files that are put. They count as arriving until the commit has ended.
    files: Vec<StagedFile>,
    /// What the author read at paths that it overwrites, if that was before the transaction.
    read: Vec<(TreePath, Option<Cid>)>,
}

impl Transaction {
    fn new(fs: &Fs, author: Author, base: TransactionBase) -> Self {
        let (wait, groups) = (CopyWait::default(), vec![Vec::new()]);
        Self {
            fs: fs.clone(),
            author,
            base,
            wait,
            omits_attributes: false,
            groups,
            files: Vec::new(),
            read: Vec::new(),
        }
    }

    /// Sets the copies that staging and the commit wait for.
    #[must_use]
    pub fn waiting_for(self, wait: CopyWait) -> Self {
        Self { wait, ..self }
    }

    /// Returns the key with which new content is sealed.
    pub fn key(&self) -> Option<ContentKey> {
        match &self.base {
            TransactionBase::Head(tree) => tree.content_key(),
            TransactionBase::Whole(whole) => whole.key.clone(),
        }
    }

    /// Returns the number of copies that new content gets.
    pub fn replicas(&self) -> u8 {
        match &self.base {
            TransactionBase::Head(tree) => tree.head.replicas,
            TransactionBase::Whole(whole) => whole.replicas,
        }
    }

    /// Returns whether added files are stored with modes and times.
    pub fn preserves(&self) -> bool {
        match &self.base {
            TransactionBase::Head(tree) => {
                let shared = self.fs.writable(&tree.name);
                !self.omits_attributes
                    && shared.timeline_of(&tree.head).is_some_and(|of| self.fs.past().policy_of(of).preserve)
            }
            TransactionBase::Whole(whole) => whole.preserve,
        }
    }

    /// With `omits`, stores the files that are added to a head without modes and times. The name's policy stays.
    #[must_use]
    pub fn omitting_attributes(self, omits: bool) -> Self {
        Self { omits_attributes: omits, ..self }
    }

    /// Returns the version that the transaction changes, as of its begin.
    pub fn previous(&self) -> Option<&Publication> {
        match &self.base {
            TransactionBase::Head(tree) => Some(&tree.head),
            TransactionBase::Whole(whole) => whole.previous.as_ref(),
        }
    }

    fn name(&self) -> &str {
        match &self.base {
            TransactionBase::Head(tree) => &tree.name,
            TransactionBase::Whole(whole) => whole.request.name.as_deref().unwrap_or_default(),
        }
    }

    fn whole(&self) -> Option<&WholeTree> {
        if let TransactionBase::Whole(whole) = &self.base { Some(whole) } else { None }
    }

    fn change_whole(&mut self, change: impl FnOnce(&mut WholeTree)) {
        if let TransactionBase::Whole(whole) = &mut self.base {
            change(whole);
        }
    }

    fn push(&mut self, edit: TreeEdit) {
        self.groups.last_mut().into_iter().for_each(|group| group.push(edit.clone()));
    }

    /// Begins a group of edits that may fail without the others. Only a command on a head has several, and an empty one
    /// has no outcome.
    pub fn next_group(&mut self) {
        self.groups.push(Vec::new());
    }

    /// Makes the group fail with [`FsError::Changed`] or [`FsError::NotEmpty`] unless `path` is as expected.
    pub fn expect(&mut self, path: &[String], condition: If) {
        let path = path.to_vec();
        self.push(match condition {
            If::Absent => TreeEdit::Expect { path, cid: None },
            If::Is(cid) => TreeEdit::Expect { path, cid: Some(cid) },
            If::Empty => TreeEdit::ExpectEmpty { path },
        });
    }

    /// Says that a drive's program last found the file `root` at `path`, or none. If another machine has changed that
    /// file of a two-way name since, its content stays as a conflict copy.
    pub fn has_read(&mut self, path: &[String], root: Option<Cid>) {
        self.read.push((path.to_vec(), root));
    }

    /// Links stored content, which has the name's key, at `path`.
    pub fn put(&mut self, path: &[String], link: ChildLink, taken: WhenTaken) {
        self.push(TreeEdit::Put { path: path.to_vec(), link, taken });
    }

    /// Gives the database that is about to be put at `path` the `logs` that it has where it comes from.
    pub fn put_logs(&mut self, path: &[String], logs: &DatabaseLogs) {
        for edit in self.fs.puts_of_logs(self.name(), path, logs) {
            self.push(edit);
        }
    }

    /// Removes an entry that has arrived elsewhere with these `logs`, unless it has changed since.
    pub fn remove_copied(&mut self, path: &[String], root: Cid, logs: &DatabaseLogs) {
        self.expect(path, If::Is(root));
        for (log, link) in logs.beside(path) {
            self.expect(&log, If::Is(link.cid));
        }
        self.remove(path);
    }

    /// Gives `path` the stored entry with this root, or none, whatever is there. Directories above it are made.
    pub fn reset(&mut self, path: &[String], root: Option<Cid>) {
        self.push(TreeEdit::Reset { path: path.to_vec(), cid: root });
    }

    /// Gives the entry that was just put at `path` a stored part of an attribute tree, which has the name's key.
    pub fn put_attributes(&mut self, path: &[String], link: ChildLink) {
        self.push(TreeEdit::Attributes { path: path.to_vec(), link });
    }

    /// Puts a staged file at `path`, in place of any file there.
    pub fn put_file(&mut self, path: &[String], file: StagedFile) {
        self.put(path, ChildLink { cid: file.link.cid, tsize: file.link.tsize }, WhenTaken::Replace);
        self.files.push(file);
    }

    /// Makes a directory. With `parents`, also those above it, and it may exist.
    pub fn mkdir(&mut self, path: &[String], parents: bool) {
        self.push(TreeEdit::MakeDirectory { path: path.to_vec(), parents });
    }

    /// Gives a directory the mode or time that `metadata` has. These edits must be the last of their group.
    pub(crate) fn set_directory(&mut self, path: &[String], metadata: FileMetadata) {
        self.push(TreeEdit::SetDirectory { path: path.to_vec(), metadata });
    }

    /// Gives an entry another path. With `replace`, a file may replace a file.
    pub fn rename(&mut self, from: &[String], to: &[String], replace: bool) {
        self.push(TreeEdit::Move { from: from.to_vec(), to: to.to_vec(), replace });
    }

    /// Removes an entry with all that is in it.
    pub fn remove(&mut self, path: &[String]) {
        self.push(TreeEdit::Remove { path: path.to_vec() });
    }

    /// Makes a stored folder and its attributes the whole tree.
    /// Only what it has beyond `old`, which has the same key, is examined.
    pub fn set_root(&mut self, content: Cid, attributes: Option<Cid>, old: Option<EditableTree>) {
        let root = TreeRoots { content, attributes };
        self.change_whole(|whole| whole.root = NewRoot::Folder { root, old: old.map(Box::new), sent: None });
    }

    /// As [`set_root`](Self::set_root), for a folder all of whose chunks were just `sent`. They are not confirmed again,
    /// and the commit fails with [`FsError::Changed`] if it takes too long for that.
    pub fn set_sent_root(&mut self, content: Cid, attributes: Option<Cid>, sent: SentCopies) {
        let root = TreeRoots { content, attributes };
        self.change_whole(|whole| whole.root = NewRoot::Folder { root, old: None, sent: Some(sent) });
    }

    /// Makes a stored file or folder with the file name `label` the whole tree.
    pub(crate) fn set_upload(&mut self, root: Cid, kind: ContentKind, label: String) {
        self.set_staged(root, None, kind, label);
    }

    /// Gives a whole tree a time in Unix milliseconds, in place of that of its commit.
    pub fn set_time(&mut self, time: u64) {
        self.change_whole(|whole| whole.time = Some(time));
    }

    /// Asks the peers for newer versions now, rather than at the commit of a whole tree.
    #[boxed]
    pub async fn refresh(&mut self) {
        let is_fresh = self.fs.deps.catalogue_sync.refresh(self.name()).await;
        self.change_whole(|whole| whole.is_fresh = Some(is_fresh));
    }

    /// Refuses all groups if a limited login may not make one of them.
    async fn check_limits(&self) -> Result<()> {
        let edits = self.groups.concat();
        let view = match &self.base {
            TransactionBase::Whole(whole) => return self.fs.check_limited_tree(whole, &edits).await,
            TransactionBase::Head(tree) if self.author == Author::Command => View::of(&self.fs, (**tree).clone()),
            TransactionBase::Head(tree) => self.fs.view(&tree.name).await?,
        };
        let files = Vec::from_iter(self.files.iter().map(|file| file.link.cid));
        self.fs.check_limited_edits(&view, &edits, &files).await
    }

    /// Makes the changes. A transaction of one group fails if that does. The receipt has the outcomes of several.
    ///
    /// # Errors
    /// Fails if the name has got another writer or key, was removed, or if the version cannot be stored or published.
    #[boxed]
    pub async fn commit(self, durability: Durability) -> Result<Receipt> {
        let Some(login) = self.fs.login.clone() else { return self.commit_with_logs(durability).await };
        if login.is_limited() {
            self.check_limits().await?;
        }
        let linked = self.claim_linked()?;
        let bytes = self.files.iter().map(|file| file.space.bytes()).fold(linked.bytes(), u64::saturating_add);
        let receipt = self.commit_with_logs(durability).await?;
        login.note_write(bytes);
        Ok(receipt)
    }

    /// Claims room for the content that was not staged here. Even a copy takes room in the synced folders.
    fn claim_linked(&self) -> Result<SpaceClaim> {
        let mut space = self.fs.claim_space();
        for edit in self.groups.iter().flatten() {
            match edit {
                TreeEdit::Put { link, .. } if self.files.iter().all(|file| file.link.cid != link.cid) => {
                    space.grow(link.tsize)?;
                }
                TreeEdit::MakeDirectory { .. } => space.grow(0)?,
                _ => {}
            }
        }
        Ok(space)
    }

    #[boxed]
    async fn commit_with_logs(mut self, durability: Durability) -> Result<Receipt> {
        if self.whole().is_some() || !matches!(self.author, Author::Command | Author::Drive) {
            return self.commit_groups(durability).await;
        }
        let fs = self.fs.clone();
        let name = self.name().to_owned();
        // The content that follows a placeholder is what arrives.
        let brought = if self.has_only_empty_files() { Vec::new() } else { self.groups.concat() };
        for group in &mut self.groups {
            *group = fs.with_early_logs(&name, group).await?;
        }
        if self.author == Author::Drive {
            let view = fs.view(&name).await?;
            let mut admitted = vec![Ok(Placed::default()); self.groups.len()];
            self.groups = keep_databases_whole(&view, &fs.nodes(view.tree()), &self.groups, &mut admitted).await;
            admitted.into_iter().try_for_each(|admitted| admitted.map(drop))?;
        }
        let receipt = self.commit_groups(durability).await?;
        fs.shared.arrivals.note_edits(&name, &brought);
        Ok(receipt)
    }

    fn has_only_empty_files(&self) -> bool {
        !self.files.is_empty() && self.files.iter().all(|file| file.link.size == 0)
    }

    #[boxed]
    async fn commit_groups(self, durability: Durability) -> Result<Receipt> {
        let is_empty = self.has_only_empty_files();
        // A first sync replaces what its user has just chosen to replace.
        let is_watched = self.whole().is_some_and(|whole| whole.request.is_resumed);
        let Self { fs, author, base, wait, mut groups, files, read, .. } = self;
        let receipt = match (base, author.kind()) {
            (TransactionBase::Whole(whole), _) => {
                WholeCommit { fs: &fs, whole: &whole, author, wait }.run(groups.concat()).await?
            }
            (TransactionBase::Head(tree), Some(kind)) => {
                let step = match author {
                    Author::Mount => WriteStep::Last,
                    Author::Drive if is_empty => WriteStep::Placeholder,
                    _ => WriteStep::Any,
                };
                let write = JournalWrite { edits: groups.concat(), read, step, login: fs.login_mark() };
                return fs.commit_write(*tree, kind, write, &files, durability).await;
            }
            (TransactionBase::Head(tree), None) => {
                fs.check_moves(&View::of(&fs, (*tree).clone()), &groups.concat()).await?;
                let is_single = groups.len() == 1;
                groups.retain(|group| !group.is_empty());
                let device = fs.login_mark().map(|login| login.label);
                let receipt = fs.volume(&tree.name).edit(*tree, groups, wait, device).await?;
                if let (true, [Err(why)]) = (is_single, &receipt.placed[..]) {
                    return Err(why.clone());
                }
                receipt
            }
        };
        let receipt = fs.confirm(receipt, wait).await;
        if is_watched && let Some(name) = &receipt.publication.name {
            RewriteWatch { fs: &fs, name }.examine(receipt.before.as_slice(), &receipt.publication, None).await;
        }
        Ok(receipt)
    }
}

impl Fs {
    /// Commits a write of a drive or of restic through the journal.
    async fn commit_write(
        &self,
        tree: EditableTree,
        kind: WriterKind,
        write: JournalWrite,
        files: &[StagedFile],
        durability: Durability,
    ) -> Result<Receipt> {
        let (volume, is_repository) = (self.volume(&tree.name), kind == WriterKind::Restic);
        let wanted = if is_repository && !files.is_empty() { tree.head.replicas } else { 0 };
        files.iter().try_for_each(|file| self.check_copies(file.report.min, wanted, &file.report))?;
        // An index or a snapshot must not refer to a pack that is lost.
        if let Some(path) =
            self.notice_board().unseen_loss(&tree.name)?.filter(|_| wanted > 0 && durability == Durability::Copies)
        {
            return Err(FsError::AfterLoss(path));
        }
        if write.edits.iter().any(|edit| matches!(edit, TreeEdit::Move { .. })) {
            self.check_moves(&self.view(&tree.name).await?, &write.edits).await?;
        }
        for (path, read) in &write.read {
            // What another program of this machine has saved since would be in no version otherwise.
            let now = self.view(&tree.name).await?.link(path).await?;
            if now.is_some_and(|now| Some(now.cid) != *read) {
                self.publish_for_reader(&volume).await;
            }
        }
        let written = volume.write(tree, kind, write).await?;
        let is_ephemeral = self.deps.store.is_ephemeral();
        if durability == Durability::Journal && !is_ephemeral && files.iter().all(|file| file.report.is_here) {
            return Ok(written);
        }
        let Some(published) = volume.publish().await? else { return Ok(written) };
        let receipt = self.confirm(Receipt { placed: written.placed, ..published }, CopyWait::default()).await;
        if is_ephemeral && receipt.confirmation.as_ref().is_some_and(|(confirmed, _)| confirmed.copies == 0) {
            return Err(FsError::Unanswered(volume.name.clone()));
        }
        if let (Some(mut report), Some((confirmed, _))) = (receipt.report.clone(), &receipt.confirmation) {
            report.failures.extend(confirmed.failures.iter().cloned());
            self.check_copies(report.min.min(confirmed.copies), wanted, &report)?;
        }
        // The publication may have found the loss.
        match self.notice_board().unseen_loss(&volume.name)? {
            Some(path) if wanted > 0 && durability == Durability::Copies => Err(FsError::AfterLoss(path)),
            _ => Ok(receipt),
        }
    }

    fn check_copies(&self, copies: u8, wanted: u8, report: &ReplicationReport) -> Result<()> {
        let locate = &self.deps.locate;
        if usize::from(copies) >= locate.seen().min(wanted.min(MIN_REPOSITORY_COPIES).into()) {
            return Ok(());
        }
        let has_full_peer = locate.storing().iter().any(|(_, _, flags)| flags.full && !flags.failing);
        let are_full = locate.missing().is_empty() && (has_full_peer || report.met_full_peer);
        Err(FsError::NoSecondCopy { are_full, reasons: self.describe_failures(&report.failures) })
    }

    async fn check_moves(&self, view: &View, edits: &[TreeEdit]) -> Result<()> {
        for edit in edits {
            if let TreeEdit::Move { from, to, .. } = edit {
                view.check_path_lengths(from, &view.tree().name, to).await?;
            }
        }
        Ok(())
    }
}

impl View {
    /// Checks that no path below `from` gets too long if that entry goes to `to` in the name `name`.
    ///
    /// # Errors
    /// [`FsError::BadPath`] if one would.
    #[boxed]
    pub async fn check_path_lengths(&self, from: &[String], name: &str, to: &[String]) -> Result<()> {
        let growth = join_path(name, to).len().saturating_sub(join_path(&self.tree().name, from).len());
        if growth == 0 || self.lookup(from).await?.is_none_or(|entry| entry.kind != ContentKind::Directory) {
            return Ok(());
        }
        let is_too_long = |path: &[String], _: &_| join_path(&self.tree().name, path).len() + growth > MAX_PATH_BYTES;
        // What cannot be read now does not keep its folder from moving.
        let found: Option<TreePath> = self.search(from, MAX_EXAMINED, is_too_long).await.unwrap_or_default();
        let why = format!("a path in it would be over {MAX_PATH_BYTES} bytes long");
        found.map_or(Ok(()), |_| Err(FsError::BadPath { path: join_path(name, to), why }))
    }
}
