//! Finds the pictures and videos in one stored folder, with their dates.
//!
//! The result is cached together with each directory's CID, so only the changed directories of a new version are
//! scanned again.

use std::{cmp::Reverse, collections::HashMap, sync::Arc};

use jiff::tz::TimeZone;
use p2p_node_daemon::{node::LocalNode, settings::MachineRole};
use p2p_node_vfs::{ViewedEntry, trees::TreePath};
use p2p_protocol::{
    catalogue::{ContentKind, Publication},
    dag::ChildLink,
};
use serde::{Deserialize, Serialize};
use tokio::sync::{Semaphore, SemaphorePermit, watch};

use crate::{
    browse::{
        FolderRow,
        listing::{MAX_GROUPED, describe, read_roots, visible_rows},
        live::fold_live_photos,
        taken::FactsReader,
    },
    preview_cache::PreviewSlot,
};

/// Maximum number of capture dates that a light machine reads in one scan, since it fetches 1 MiB for each. The
/// remaining photos use their modification time until the next scan.
const MAX_LIGHT_DATES: usize = 200;

/// As on Android, a file with this name hides its folder and all subfolders.
const HIDING_MARK: &str = ".nomedia";

/// Bounds the number of photos and directories that all scans hold in memory, at about 270 bytes each.
static SPACE: Semaphore = Semaphore::const_new(400_000);
static SCANS: Semaphore = Semaphore::const_new(4);

#[derive(Serialize, Deserialize)]
pub(super) struct AlbumPhoto {
    pub(super) name: String,
    pub(super) cid: String,
    /// A hash that identifies the file's bytes, independent of its time and mode.
    pub(super) content: u128,
    pub(super) size: u64,
    /// The photo's time, as returned by [`FolderRow::time`].
    pub(super) time: Option<i64>,
    pub(super) is_video: bool,
    pub(super) seconds: Option<u32>,
    /// The name of a Live Photo's video.
    pub(super) motion: Option<String>,
}

/// The photos and subfolders of one directory.
#[derive(Serialize, Deserialize)]
pub(super) struct Album {
    pub(super) path: TreePath,
    /// The directory's CID. `None` until all its entries and dates have been read.
    cid: Option<String>,
    /// The name and CID of each subfolder.
    subfolders: Vec<(String, String)>,
    /// The photos, newest first.
    pub(super) photos: Vec<AlbumPhoto>,
}

fn content_id(row: &FolderRow) -> u128 {
    let mut id = [0; 16];
    id.copy_from_slice(&blake3::hash(&row.content.to_bytes()).as_bytes()[..16]);
    u128::from_le_bytes(id)
}

impl Album {
    fn of(path: TreePath, cid: Option<String>, rows: &[FolderRow]) -> Self {
        let zone = TimeZone::system();
        let mut listed = (0..rows.len()).filter(|at| rows[*at].has_thumbnail()).collect();
        let motions = fold_live_photos(rows, &mut listed);
        let photo = |at: usize| AlbumPhoto {
            name: rows[at].name.clone(),
            cid: rows[at].link.cid.to_string(),
            content: content_id(&rows[at]),
            size: rows[at].size,
            time: rows[at].time(&zone),
            is_video: rows[at].is_video(),
            seconds: rows[at].facts.seconds,
            motion: motions.get(&at).map(|video| rows[*video].name.clone()),
        };
        // Reverse the name order before the stable sort, because among photos taken in the same second, the higher file
        // number is the later photo.
        let mut photos: Vec<_> = listed.into_iter().rev().map(photo).collect();
        photos.sort_by_key(|photo| Reverse(photo.time));
        let subfolders = rows.iter().filter(|row| row.kind == ContentKind::Directory);
        let subfolders = subfolders.map(|row| (row.name.clone(), row.link.cid.to_string())).collect();
        Self { path, cid, subfolders, photos }
    }
}

/// What a scan has found so far.
#[derive(Default)]
pub(super) struct FoundAlbums {
    pub(super) albums: Vec<Arc<Album>>,
    /// Whether some directories or files are missing, because they could not be read or exceeded the memory limit.
    pub(super) has_gaps: bool,
    space: Vec<SemaphorePermit<'static>>,
}

/// Scans a version, and reports each step to `found`. Cancel-safe.
pub(super) async fn find_albums(node: LocalNode, version: Publication, found: watch::Sender<FoundAlbums>) {
    let _turn = SCANS.acquire().await;
    let Ok(top) = node.fs().view_entry(&node.fs().names().exact_reference(&version)).await else {
        found.send_modify(|found| found.has_gaps = true);
        return;
    };
    if top.entry.kind == ContentKind::Directory {
        let id = format!("albums 2 {}", node.fs().names().short_reference(&version));
        let slot = PreviewSlot::new(&node, top.view.tree().content_key(), &id);
        let dates_left = if node.role() == MachineRole::Light { MAX_LIGHT_DATES } else { usize::MAX };
        AlbumScan { node, top, found, dates_left }.run(slot).await;
    }
}

struct AlbumScan {
    node: LocalNode,
    top: ViewedEntry,
    found: watch::Sender<FoundAlbums>,
    dates_left: usize,
}

impl AlbumScan {
    async fn run(mut self, slot: PreviewSlot) {
        let saved: Vec<Album> = slot.load().await.unwrap_or_default();
        let mut saved: HashMap<_, _> = saved.into_iter().map(|album| (album.path.clone(), album)).collect();
        let mut has_changed = false;
        // A stack visits the alphabetically last subfolder first, which is the newest if the folders are named by year.
        let mut waiting = vec![(TreePath::new(), self.top.entry.link.cid.to_string())];
        while let Some((path, cid)) = waiting.pop() {
            let album = match saved.remove(&path).filter(|album| album.cid.as_ref() == Some(&cid)) {
                Some(album) => self.add(album),
                None => {
                    has_changed = true;
                    self.read(path, cid).await
                }
            };
            let Some(album) = album else {
                self.found.send_modify(|found| found.has_gaps = true);
                continue;
            };
            for (name, cid) in &album.subfolders {
                waiting.push(([&album.path, std::slice::from_ref(name)].concat(), cid.clone()));
            }
            tokio::task::coop::consume_budget().await;
        }
        if has_changed {
            let albums = self.found.borrow().albums.clone();
            slot.save(&self.node, &albums).await;
        }
    }

    /// Adds an album to the scan's results. Returns `None` if it would exceed the memory limit.
    fn add(&self, album: Album) -> Option<Arc<Album>> {
        let size = album.photos.len() + album.subfolders.len();
        let space = SPACE.try_acquire_many(size.try_into().ok()?).ok()?;
        let album = Arc::new(album);
        self.found.send_modify(|found| {
            found.albums.push(album.clone());
            found.space.push(space);
        });
        Some(album)
    }

    /// Reads a directory and adds it to the results immediately, then updates it as the capture dates are read.
    async fn read(&mut self, path: TreePath, cid: String) -> Option<Arc<Album>> {
        // Open the directory by its CID, because looking up its path would make the view keep every directory in
        // memory.
        let link = ChildLink { cid: cid.parse().ok()?, tsize: 0 };
        let mut folder = self.top.child(path.join("/"), link).await.ok()?;
        folder.path = path;
        let mut rows = photos_and_folders(&folder).await?;
        let is_listed = rows.iter().all(|row| row.modified.is_some());
        if !is_listed {
            self.found.send_modify(|found| found.has_gaps = true);
        }
        let photos = rows.iter().filter(|row| row.has_thumbnail()).cloned().collect();
        let mut reader = FactsReader::open(self.node.clone(), folder.clone(), photos).await;
        let mut with_dates = |reader: &FactsReader| {
            let is_whole = reader.known.fill(&mut rows) == 0 && is_listed;
            Album::of(folder.path.clone(), is_whole.then(|| cid.clone()), &rows)
        };
        let mut album = self.add(with_dates(&reader))?;
        while let count @ 1.. = reader.read_more(self.dates_left).await {
            self.dates_left -= count;
            album = Arc::new(with_dates(&reader));
            self.found.send_modify(|found| {
                found.albums.pop();
                found.albums.push(album.clone());
            });
        }
        Some(album)
    }
}

/// Returns the photos and the directories in a folder, and the entries that could not be read.
async fn photos_and_folders(folder: &ViewedEntry) -> Option<Vec<FolderRow>> {
    let links = folder.links().await.ok()?;
    if links.iter().any(|(name, _)| name.eq_ignore_ascii_case(HIDING_MARK)) {
        return Some(Vec::new());
    }
    let mut rows = visible_rows(links);
    let (photos, others): (Vec<_>, Vec<_>) = (0..rows.len()).partition(|at| rows[*at].has_thumbnail());
    describe(folder, &mut rows, &photos).await;
    // Only the root chunk shows whether any other entry is a directory. `describe` is not used for these, because it
    // would also determine and record dates that are not needed.
    for part in others.chunks(MAX_GROUPED) {
        for (at, entry) in read_roots(folder, &rows, part).await {
            rows[at] = FolderRow::of(entry);
        }
    }
    rows.retain(|row| row.has_thumbnail() || row.kind == ContentKind::Directory || row.modified.is_none());
    // Skip hidden entries and `node_modules`, which contain programs' icons and caches.
    rows.retain(|row| !row.name.starts_with('.') && row.name != "node_modules");
    Some(rows)
}
