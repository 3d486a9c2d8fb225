//! The drive's read operations: lookups, directory listings and file reads. All are cancel-safe.

use std::{ops::Range, time::Duration};

use bytes::Bytes;
use p2p_node_content::inspect::ReadError;
use p2p_node_util::{boxed, plain_text::composed};
use p2p_protocol::{
    catalogue::ContentKind,
    dag::{DagLink, DagNode},
};
use tokio::time::{Instant, timeout};

use super::{Drive, DriveEntry, DriveKind, DriveListing, DrivePath, DriveStatus, tag_of};
use crate::{
    Result,
    error::FsError,
    names::{
        file::FileToken,
        view::{FsEntry, View},
    },
    trees::{TreePath, join_path},
    writer::transaction::begin::PEER_TIMEOUT,
};

/// Timeout for opening a name. Opening may wait for peers after a start, or to apply the journal to a new version.
const OPEN_TIMEOUT: Duration = Duration::from_secs(8);
/// How long a resolved version reference is cached. A reference with today's date can resolve to a newer version later.
const VERSION_LIFETIME: Duration = Duration::from_secs(1);
/// Maximum number of directory entries loaded at once, at 300 bytes each.
const PAGE_ENTRIES: usize = 16_384;

pub(super) fn kind_of(kind: ContentKind) -> DriveKind {
    match kind {
        ContentKind::File => DriveKind::File,
        ContentKind::Symlink => DriveKind::Symlink,
        _ => DriveKind::Directory,
    }
}

fn status_of(entry: &FsEntry) -> DriveStatus {
    let stored = entry.annotation.metadata;
    let plain = DriveStatus::plain(kind_of(entry.kind), stored.mtime.unwrap_or((entry.modified, 0)));
    let size = entry.target.as_ref().map_or(entry.content.size, |target| target.len() as u64);
    DriveStatus { size, mode: stored.mode.unwrap_or(plain.mode), tag: tag_of(entry.link.cid), ..plain }
}

/// Returns whether an error says that there is no such name or version.
fn is_absent(why: &FsError) -> bool {
    why.is_unused_name()
        || matches!(
            why,
            FsError::NotFound(_)
                | FsError::Read(
                    ReadError::NoVersion { .. }
                        | ReadError::Removal { .. }
                        | ReadError::BeforeFirstVersion { .. }
                        | ReadError::EmptyReference(_)
                        | ReadError::BadCid { .. }
                        | ReadError::OnlyPeer(_)
                )
        )
}

impl Drive {
    /// Resolves a reference to a folder. The result follows the name's current version, unless the reference specifies
    /// a version or resolves to something other than the plain name does.
    ///
    /// # Errors
    /// Fails if the reference is unknown or ambiguous, or is not a folder.
    #[boxed]
    pub async fn locate(&self, reference: &str) -> Result<DrivePath> {
        let found = self.features.view_entry(reference).await?;
        if found.entry.kind != ContentKind::Directory {
            return Err(FsError::NotFolder(reference.to_owned()));
        }
        let tree = found.view.tree();
        let has_version = reference.matches('@').count() > join_path(&tree.name, &found.path).matches('@').count();
        let is_by_name = !has_version && self.features.names().find_version(reference).is_ok();
        if is_by_name && self.features.writer().view(&tree.name).await.is_ok_and(|current| current.tree().is_same(tree))
        {
            return Ok(DrivePath { version: None, path: [vec![tree.name.clone()], found.path].concat() });
        }
        Ok(DrivePath { version: Some(self.features.names().exact_reference(&tree.head)), path: found.path })
    }

    /// Enables this machine's read cache, limited to `bytes` or else to the default size.
    #[boxed]
    pub async fn use_cache(&self, bytes: Option<u64>) {
        self.features.deps.fetch.size_read_cache(bytes).await;
    }

    /// Returns the view that `at` is in, and the path in it.
    pub(super) async fn view(&self, at: &DrivePath) -> Result<(View, TreePath)> {
        let opened = timeout(OPEN_TIMEOUT, self.open_view(at)).await;
        let (view, path) = opened.map_err(|_| FsError::Unanswered(at.shown()))??;
        Ok((view.impatient(), path.to_vec()))
    }

    async fn open_view<'a>(&self, at: &'a DrivePath) -> Result<(View, &'a [String])> {
        if let Some(reference) = &at.version {
            let (root, _) = match self.versions.get(reference) {
                Some(known) if known.1.elapsed() < VERSION_LIFETIME => known,
                _ => self
                    .versions
                    .insert(reference.clone(), (self.features.view_entry(reference).await?, Instant::now())),
            };
            return Ok((root.view, &at.path));
        }
        let (name, path) = at.path.split_first().ok_or(FsError::AtTop)?;
        let mut view = self.features.writer().view(name).await?;
        // Merge now: the background merger could miss the two-second target for showing a remote change.
        if view.tree().head.lineage.has_state
            && self.merged.get(name) != Some(self.features.deps.catalogue.fingerprint())
        {
            self.merged.insert(name.clone(), self.features.deps.catalogue.fingerprint());
            let _goes_on = timeout(PEER_TIMEOUT, self.features.writer().prepare_two_way(&view.tree().head)).await;
            view = self.features.writer().view(name).await?;
        }
        // A reference can be spelled in many ways, but a drive path must match the name exactly.
        if composed(&view.tree().name) == composed(name) {
            Ok((view, path))
        } else {
            Err(FsError::NotFound(at.shown()))
        }
    }

    /// Returns the entry at a path, without deriving a modification time if none is stored.
    pub(super) async fn find(&self, at: &DrivePath) -> Result<Option<FsEntry>> {
        match self.view(at).await {
            Ok((view, path)) => view.lookup(&path).await,
            Err(why) if is_absent(&why) => Ok(None),
            Err(why) => Err(why),
        }
    }

    /// Returns what is at a path. No content is fetched.
    ///
    /// # Errors
    /// Fails if its root or a directory above it is unavailable.
    #[boxed]
    pub async fn lookup(&self, at: &DrivePath) -> Result<Option<DriveEntry>> {
        let found = match at {
            _ if at.is_top() => Ok(Some(self.top_status().into())),
            _ if at.is_name() => self.lookup_name(at).await,
            _ => self.describe(at).await,
        };
        found.or_else(|why| if is_absent(&why) { Ok(None) } else { Err(why) })
    }

    pub(super) async fn describe(&self, at: &DrivePath) -> Result<Option<DriveEntry>> {
        let (view, path) = self.view(at).await?;
        let Some(mut entry) = view.lookup(&path).await? else { return Ok(None) };
        if let Some((_, above)) = path.split_last() {
            view.date(above, std::slice::from_mut(&mut entry), false).await;
        }
        view.note_mode(&path, &mut entry).await;
        let link = DagLink { cid: entry.link.cid, size: entry.content.size, tsize: entry.link.tsize };
        let content = (entry.kind == ContentKind::File).then(|| FileToken::new(&view.tree().head, at.shown(), link));
        Ok(Some(DriveEntry { status: status_of(&entry), content, target: entry.target.map(Vec::from) }))
    }

    /// Returns a number that changes whenever anything in the name containing `at` changes. Fails if the name is
    /// unknown.
    #[boxed]
    pub async fn revision(&self, at: &DrivePath) -> Result<u64> {
        let tree = self.view(at).await?.0.tree().clone();
        let mut writes = 0;
        if at.version.is_none() {
            let volume = self.features.writer().volume(&tree.name);
            let state = volume.state.lock().await;
            // The length changes if a write leaves the journal without reaching a version.
            writes = state.last ^ (state.journal.len() as u64).reverse_bits();
        }
        // A version may change only the recorded modes, which leaves its root as it is.
        Ok(tag_of(tree.head.root) ^ tree.head.lineage.attributes.map_or(0, tag_of).rotate_left(1) ^ writes)
    }

    /// Lists a directory. No content is fetched.
    ///
    /// # Errors
    /// Fails if the root chunk of any entry is unavailable, because programs would treat an omitted entry as deleted.
    #[boxed]
    pub async fn list(&self, at: &DrivePath) -> Result<DriveListing> {
        if at.is_top() {
            let names = timeout(OPEN_TIMEOUT, self.list_names()).await;
            return names.map_err(|_| FsError::Unanswered("the list of folders".to_owned()))?;
        }
        // Read the revision first, so that it is never newer than the entries.
        let revision = Some(self.revision(at).await?);
        let (view, path) = self.view(at).await?;
        let links = view.links_in_passing(&path).await?;
        let mut entries = Vec::with_capacity(links.len());
        for page in links.chunks(PAGE_ENTRIES) {
            let mut page = view.describe_all(&path, page.to_vec()).await?;
            view.date(&path, &mut page, links.len() <= PAGE_ENTRIES).await;
            view.note_modes(&path, &mut page).await;
            entries.extend(page.iter().map(|entry| (entry.name.clone(), status_of(entry))));
        }
        Ok(DriveListing { revision, entries })
    }

    /// Returns the times of a name's versions and snapshots, in Unix seconds. Fails if the name is unknown or
    /// ambiguous.
    #[boxed]
    pub async fn version_times(&self, name: &str) -> Result<Vec<i64>> {
        let versions =
            self.features.writer().list_versions(name).await?.into_iter().filter(|version| version.is_content());
        Ok(versions.map(|version| (version.time_milliseconds / 1000).cast_signed()).collect())
    }

    /// Like [`list`](Self::list), but returns `None` for a directory that has more than `max_entries` entries, or
    /// unpublished writes.
    ///
    /// # Errors
    /// As `list`.
    #[boxed]
    pub async fn list_if_short(&self, at: &DrivePath, max_entries: usize) -> Result<Option<DriveListing>> {
        let (view, path) = self.view(at).await?;
        if view.published_cid(&path).await?.flatten().is_none() {
            return Ok(None);
        }
        let Some(directory) = view.lookup(&path).await? else { return Ok(None) };
        match directory.resolve().await?.node() {
            DagNode::Directory { entries, .. } if entries.len() <= max_entries => self.list(at).await.map(Some),
            _ => Ok(None),
        }
    }

    /// Reads the part of `range` that lies within the file, in pieces. Fails if the bytes are unavailable.
    #[boxed]
    pub async fn read(&self, file: &FileToken, range: Range<u64>) -> Result<Vec<Bytes>> {
        self.open(file)?.read_at(range).await
    }

    /// Like [`read`](Self::read), but prefetches for a sequential reader. A file that would flood the cache is not
    /// cached.
    #[boxed]
    pub async fn read_ahead(&self, file: &FileToken, range: Range<u64>) -> Result<Vec<Bytes>> {
        self.open(file)?.streaming().read_at(range).await
    }
}
