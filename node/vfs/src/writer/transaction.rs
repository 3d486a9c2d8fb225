//! Transactions, through which every change of a name is made.
//!
//! A transaction either edits paths of a head, or gives a name a whole tree. [`begin`] refuses anything that the commit
//! would refuse, so that no content is read in vain. [`stage`] stores content with the name's key and number of copies.

pub(crate) mod begin;
mod chunks;
mod patch;
mod stage;

use std::{future::pending, time::Duration};

use p2p_node_cluster::copies::replicate::ReplicationReport;
use p2p_node_content::ingest::SentCopies;
use p2p_node_util::boxed;
use p2p_protocol::{
    Cid,
    catalogue::{ContentKind, Publication, WriterKind},
    dag::{ChildLink, FileMetadata},
    seal::ContentKey,
};
use tokio::time::Instant;

pub use self::{
    chunks::ChunkStaging,
    stage::{AddSource, StagedFile},
};
use super::{
    Writer,
    commit::{CommandOrigin, NewRoot, WholeCommit, WholeTree},
    database_edits::keep_databases_whole,
    hooks::FinishedCommit,
    journal::{JournalWrite, WriteStep},
    receipt::Receipt,
};
use crate::{
    Result,
    error::FsError,
    names::{claim::Author, database::DatabaseLogs, login::SpaceClaim, opening::EditableTree, view::View},
    trees::{CopyWait, Placed, TreeEdit, TreePath, TreeRoots, WhenTaken},
};

/// How long an answer about newer versions stays good for a commit. After longer work, another round trip hardly shows.
const MAX_REFRESH_AGE: Duration = Duration::from_secs(2);

/// Minimum number of copies for a restic write to succeed, if there are that many machines. A backup can thus continue
/// while one of three machines is offline, and its data survives the loss of any one machine.
const MIN_REPOSITORY_COPIES: u8 = 2;

/// How durable a write must be before its commit returns.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Durability {
    /// Return when the write is on this machine's disk. It is published within seconds. This applies only to drives and
    /// restic, and only if this machine has space for the content.
    Journal,
    /// Return when the write is published and other machines have its copies.
    Copies,
}

/// What must be at a path for a transaction to succeed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum If {
    /// The path must not exist.
    Absent,
    /// The path must have the entry with this root.
    Is(Cid),
    /// The path must be an empty directory, and must still be empty when the journal is published.
    Empty,
}

#[derive(Debug)]
enum TransactionBase {
    Head(Box<EditableTree>),
    Whole(Box<WholeTree>),
}

/// A set of changes to one name that are committed together. Dropping it changes nothing.
#[derive(Debug)]
pub struct Transaction {
    writer: Writer,
    author: Author,
    base: TransactionBase,
    wait: CopyWait,
    /// Whether files that a command adds to a head are stored without modes and times, regardless of the name's policy.
    omits_attributes: bool,
    /// Whether the edits only put back entries of earlier versions.
    pub(crate) is_restore: bool,
    /// The groups of edits, each of which is atomic. New edits are appended to the last group.
    groups: Vec<Vec<TreeEdit>>,
    /// The staged files that are put. Their space stays reserved until the commit ends.
    files: Vec<StagedFile>,
    /// The content that the author read, before the transaction began, at the paths that it overwrites.
    read: Vec<(TreePath, Option<Cid>)>,
    /// The store's count of discards when the transaction began.
    discards: u64,
}

impl Transaction {
    fn new(writer: &Writer, author: Author, base: TransactionBase) -> Self {
        let (wait, groups) = (CopyWait::default(), vec![Vec::new()]);
        Self {
            writer: writer.clone(),
            author,
            base,
            wait,
            omits_attributes: false,
            is_restore: false,
            groups,
            files: Vec::new(),
            read: Vec::new(),
            discards: writer.deps.store.discards(),
        }
    }

    /// Sets how many copies staging and the commit wait for.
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
                let shared = self.writer.names().writable(&tree.name);
                !self.omits_attributes
                    && shared.timeline_of(&tree.head).is_some_and(|of| self.writer.names().policy_of(of).preserve)
            }
            TransactionBase::Whole(whole) => whole.preserve,
        }
    }

    /// If `omits` is set, stores files that are added to a head without modes and times. The name's policy is
    /// unchanged.
    #[must_use]
    pub fn omitting_attributes(self, omits: bool) -> Self {
        Self { omits_attributes: omits, ..self }
    }

    /// Returns the version that the transaction changes, as of when the transaction began.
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

    /// Begins a new group of edits, which can fail independently of the others. Only a command that edits a head can
    /// have several groups. An empty group has no outcome in the receipt.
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

    /// Records that a drive's program last saw the file `root` at `path`, or no file. In a two-way name, if another
    /// machine has changed that file since, its content is kept as a conflict copy.
    pub fn has_read(&mut self, path: &[String], root: Option<Cid>) {
        self.read.push((path.to_vec(), root));
    }

    /// Links stored content, which has the name's key, at `path`.
    pub fn put(&mut self, path: &[String], link: ChildLink, taken: WhenTaken) {
        self.push(TreeEdit::Put { path: path.to_vec(), link, taken });
    }

    /// Puts `logs` beside the SQLite database that is about to be put at `path`. They are its logs from the source
    /// location.
    pub fn put_logs(&mut self, path: &[String], logs: &DatabaseLogs) {
        for edit in self.writer.puts_of_logs(self.name(), path, logs) {
            self.push(edit);
        }
    }

    /// Removes an entry that was copied elsewhere with these `logs`. The group fails if the entry or a log has changed
    /// since.
    pub fn remove_copied(&mut self, path: &[String], root: Cid, logs: &DatabaseLogs) {
        self.expect(path, If::Is(root));
        for (log, link) in logs.beside(path) {
            self.expect(&log, If::Is(link.cid));
        }
        self.remove(path);
    }

    /// Sets `path` to the stored entry with this `root`, or removes it for `None`, regardless of what is there. Missing
    /// parent directories are created.
    pub fn reset(&mut self, path: &[String], root: Option<Cid>) {
        self.push(TreeEdit::Reset { path: path.to_vec(), cid: root });
    }

    /// Sets the attributes of the entry that was just put at `path`. `link` is a stored subtree of an attribute tree,
    /// encrypted with the name's key.
    pub fn put_attributes(&mut self, path: &[String], link: ChildLink) {
        self.push(TreeEdit::Attributes { path: path.to_vec(), link });
    }

    /// Gives the entry that was just put at `path` the attributes that `from` has in `source`, which has the name's
    /// key. A two-way name has none.
    ///
    /// # Errors
    /// Fails if the attributes of `source` are unavailable.
    pub async fn carry_attributes(&mut self, path: &[String], source: &EditableTree, from: &[String]) -> Result<()> {
        if let Some(link) = self.attributes_to_carry(path, source, from).await? {
            self.put_attributes(path, link);
        }
        Ok(())
    }

    /// Returns the link that [`carry_attributes`](Self::carry_attributes) would put. Also records that the name may
    /// now have a device's files, if `source` may.
    ///
    /// # Errors
    /// Fails if the attributes of `source` are unavailable.
    #[boxed]
    pub async fn attributes_to_carry(
        &self,
        path: &[String],
        source: &EditableTree,
        from: &[String],
    ) -> Result<Option<ChildLink>> {
        if self.previous().is_some_and(|head| head.lineage.has_state) {
            return Ok(None);
        }
        self.writer.carry_device_files(&source.name, self.name()).await?;
        let target = async {
            let tree = match &self.base {
                TransactionBase::Head(tree) if self.author == Author::Command => (**tree).clone(),
                // An unpublished move may have changed the owner of the target directory.
                _ => self.writer.published(self.name()).await.ok()?,
            };
            Some((tree, path.to_vec()))
        };
        self.writer.trees().attributes_for_other_tree(source, from, target).await
    }

    /// Stages the file `from` of `source`, which has the name's key, with the `mode` of the file that it is about to
    /// replace. Returns `None` if there is no mode to keep, or if the entry is not a file or has a mode of its own.
    ///
    /// # Errors
    /// Fails if the entry is unavailable, or if the store fails.
    #[boxed]
    pub async fn with_mode(&self, source: &View, from: &[String], mode: Option<u32>) -> Result<Option<StagedFile>> {
        let Some(mode) = mode else { return Ok(None) };
        let Some(file) = source.lookup(from).await? else { return Ok(None) };
        if file.kind != ContentKind::File || file.annotation.metadata.mode.is_some() {
            return Ok(None);
        }
        let mode = match source.recorded_mode(from).await {
            Ok(Some(_)) => return Ok(None),
            Ok(None) => mode,
            // The unavailable attributes may make the moved file private, so only the owner's permissions are kept.
            Err(_) => mode & 0o700,
        };
        let mut annotation = file.annotation.clone();
        annotation.metadata.mode = Some(mode);
        self.annotate(&file, &annotation).await.map(Some)
    }

    /// Puts a staged file at `path`, in place of any file there.
    pub fn put_file(&mut self, path: &[String], file: StagedFile) {
        self.put(path, ChildLink { cid: file.link.cid, tsize: file.link.tsize }, WhenTaken::Replace);
        self.files.push(file);
    }

    /// Creates a directory. With `parents`, also creates missing parents, and succeeds if the directory exists.
    pub fn mkdir(&mut self, path: &[String], parents: bool) {
        self.push(TreeEdit::MakeDirectory { path: path.to_vec(), parents });
    }

    /// Gives a directory the mode or time that `metadata` has. These edits must be the last of their group.
    pub(crate) fn set_directory(&mut self, path: &[String], metadata: FileMetadata) {
        self.push(TreeEdit::SetDirectory { path: path.to_vec(), metadata });
    }

    /// Moves an entry to another path. With `replace`, a file may replace a file.
    pub fn rename(&mut self, from: &[String], to: &[String], replace: bool) {
        self.push(TreeEdit::Move { from: from.to_vec(), to: to.to_vec(), replace });
    }

    /// Prepares the move of the file `root` at `from` by putting the result of [`with_mode`](Self::with_mode) there.
    /// The put precedes the move, so that its precondition protects a file that another machine saves at `from`.
    pub fn set_mode_before_move(&mut self, from: &[String], root: Cid, with_mode: Option<StagedFile>) {
        if let Some(file) = with_mode {
            self.expect(from, If::Is(root));
            self.put_file(from, file);
        }
    }

    /// Removes an entry with all that is in it.
    pub fn remove(&mut self, path: &[String]) {
        self.push(TreeEdit::Remove { path: path.to_vec() });
    }

    /// Sets the whole tree to a stored folder and its attributes. Only chunks that are not in `old`, which has the same
    /// key, are examined.
    pub fn set_root(&mut self, content: Cid, attributes: Option<Cid>, old: Option<EditableTree>) {
        let root = TreeRoots { content, attributes };
        self.change_whole(|whole| whole.root = NewRoot::Folder { root, old: old.map(Box::new), sent: None });
    }

    /// Like [`set_root`](Self::set_root), for a folder whose chunks were all just `sent`. They are not confirmed again,
    /// and the commit fails with [`FsError::Changed`] if they were sent too long before it.
    pub fn set_sent_root(&mut self, content: Cid, attributes: Option<Cid>, sent: SentCopies) {
        let root = TreeRoots { content, attributes };
        self.change_whole(|whole| whole.root = NewRoot::Folder { root, old: None, sent: Some(sent) });
    }

    /// Sets the time of a whole tree's version, in Unix milliseconds. The default is the time of the commit.
    pub fn set_time(&mut self, time: u64) {
        self.change_whole(|whole| whole.time = Some(time));
    }

    /// Asks the peers for newer versions now, rather than at the commit of a whole tree.
    #[boxed]
    pub async fn refresh(&mut self) {
        let is_fresh = self.writer.deps.catalogue_sync.refresh(self.name()).await;
        self.change_whole(|whole| whole.is_fresh = Some(is_fresh));
    }

    /// Runs `work`, and meanwhile asks the peers for newer versions if the quorum may include another site. The commit
    /// of a whole tree then need not wait for that round trip, unless the answer is late or has grown old.
    async fn refresh_during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let deps = &self.writer.deps;
        let is_named = self.whole().is_some_and(|whole| whole.request.name.is_some());
        let is_useful = is_named && !self.wait.local && deps.locate.has_other_site();
        let began = Instant::now();
        let mut is_fresh = false;
        let ask = async {
            is_fresh = is_useful && deps.catalogue_sync.refresh(self.name()).await;
            pending().await
        };
        let outcome = tokio::select! {
            biased;
            outcome = ask => outcome,
            outcome = work => outcome,
        };
        if is_fresh && began.elapsed() < MAX_REFRESH_AGE {
            self.change_whole(|whole| whole.is_fresh = Some(true));
        }
        outcome
    }

    /// Fails the whole transaction if a limited login may not make one of its edits.
    async fn check_limits(&self) -> Result<()> {
        let edits = self.groups.concat();
        let view = match &self.base {
            TransactionBase::Whole(whole) => return self.writer.check_limited_tree(whole, &edits).await,
            TransactionBase::Head(tree) if self.author == Author::Command => {
                View::of(self.writer.names(), (**tree).clone())
            }
            TransactionBase::Head(tree) => self.writer.view(&tree.name).await?,
        };
        let files = Vec::from_iter(self.files.iter().map(|file| file.link.cid));
        self.writer.check_limited_edits(&view, &edits, &files).await
    }

    /// Commits the changes. With one group, the commit fails if that group fails. With several, the receipt has the
    /// outcome of each.
    ///
    /// # Errors
    /// Fails if the name now has another writer or key or was removed, or if the version cannot be stored or published.
    #[boxed]
    pub async fn commit(self, durability: Durability) -> Result<Receipt> {
        // Staged chunks are synced only by the commit, so a disk that fails before its end may have discarded them.
        let store = self.writer.deps.store.clone();
        let discards = self.discards;
        store.check_discards(discards)?;
        let receipt = self.commit_within_limits(durability).await?;
        store.check_discards(discards)?;
        Ok(receipt)
    }

    /// Makes the staged chunks durable without a commit.
    pub(crate) async fn sync_staged(&self) -> Result<()> {
        self.writer.deps.store.sync_outbox().await?;
        Ok(self.writer.deps.store.check_discards(self.discards)?)
    }

    async fn commit_within_limits(self, durability: Durability) -> Result<Receipt> {
        let Some(login) = self.writer.names().login().cloned() else { return self.commit_with_logs(durability).await };
        if login.is_limited() {
            self.check_limits().await?;
        }
        let linked = self.claim_linked()?;
        let bytes = self.files.iter().map(|file| file.space.bytes()).fold(linked.bytes(), u64::saturating_add);
        let receipt = self.commit_with_logs(durability).await?;
        login.note_write(bytes);
        Ok(receipt)
    }

    /// Reserves space for content that was linked rather than staged. Even a copy uses space in the synced folders.
    fn claim_linked(&self) -> Result<SpaceClaim> {
        let mut space = self.writer.names().claim_space();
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
        let writer = self.writer.clone();
        let name = self.name().to_owned();
        // An empty placeholder does not count as an arrival for pairing databases with logs. The content that follows
        // it does.
        let brought = if self.has_only_empty_files() { Vec::new() } else { self.groups.concat() };
        for group in &mut self.groups {
            *group = writer.with_early_logs(&name, group).await?;
        }
        if self.author == Author::Drive {
            let view = writer.view(&name).await?;
            let mut admitted = vec![Ok(Placed::default()); self.groups.len()];
            self.groups =
                keep_databases_whole(&view, &writer.trees().nodes(view.tree()), &self.groups, &mut admitted).await;
            admitted.into_iter().try_for_each(|admitted| admitted.map(drop))?;
        }
        let receipt = self.commit_groups(durability).await?;
        writer.shared.arrivals.note_edits(&name, &brought);
        Ok(receipt)
    }

    fn has_only_empty_files(&self) -> bool {
        !self.files.is_empty() && self.files.iter().all(|file| file.link.size == 0)
    }

    #[boxed]
    async fn commit_groups(self, durability: Durability) -> Result<Receipt> {
        let is_empty = self.has_only_empty_files();
        // Do not check a first sync for mass rewrites, because its user has just chosen to replace the files.
        let is_watched = self.whole().is_some_and(|whole| whole.request.is_resumed);
        let Self { writer, author, base, wait, mut groups, files, read, is_restore, .. } = self;
        let receipt = match (base, author.kind()) {
            (TransactionBase::Whole(whole), _) => {
                WholeCommit { writer: &writer, whole: &whole, author, wait }.run(groups.concat()).await?
            }
            (TransactionBase::Head(tree), Some(kind)) => {
                let step = match author {
                    Author::Mount => WriteStep::Last,
                    Author::Drive if is_empty => WriteStep::Placeholder,
                    _ => WriteStep::Any,
                };
                let write = JournalWrite { edits: groups.concat(), read, step, login: writer.names().login_mark() };
                return writer.commit_write(*tree, kind, write, &files, durability).await;
            }
            (TransactionBase::Head(tree), None) => {
                writer.check_moves(&View::of(writer.names(), (*tree).clone()), &groups.concat()).await?;
                let is_single = groups.len() == 1;
                groups.retain(|group| !group.is_empty());
                let device = writer.names().login_mark().map(|login| login.label);
                let origin = CommandOrigin { device: device.as_deref(), is_restore };
                let receipt = writer.volume(&tree.name).edit(*tree, groups, wait, origin).await?;
                if let (true, [Err(why)]) = (is_single, &receipt.placed[..]) {
                    return Err(why.clone());
                }
                receipt
            }
        };
        let receipt = writer.confirm(receipt, wait).await;
        if is_watched {
            writer
                .after_commit(FinishedCommit {
                    heads: receipt.before.as_slice(),
                    version: &receipt.publication,
                    drive: None,
                })
                .await;
        }
        Ok(receipt)
    }
}

impl Writer {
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
        // A restic index or snapshot must not refer to a pack file that is lost.
        if let Some(path) =
            self.names().unseen_loss(&tree.name)?.filter(|_| wanted > 0 && durability == Durability::Copies)
        {
            return Err(FsError::AfterLoss(path));
        }
        if write.edits.iter().any(|edit| matches!(edit, TreeEdit::Move { .. })) {
            self.check_moves(&self.view(&tree.name).await?, &write.edits).await?;
        }
        for (path, read) in &write.read {
            // If another program on this machine has saved the file since, publish that save first, or it would be in
            // no version.
            let now = self.view(&tree.name).await?.link(path).await?;
            if now.is_some_and(|now| Some(now.cid) != *read) {
                self.publish_writes(&volume.name).await;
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
        // Check again, because publishing may have detected a loss.
        match self.names().unseen_loss(&volume.name)? {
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
        Err(FsError::NoSecondCopy { are_full, reasons: self.names().describe_failures(&report.failures) })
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
