//! Sorts, filters and pages folder listings, and caches the rows of recently opened folders. An entry's root chunk is
//! read only when the requested page or sort order needs it.

use std::{
    collections::{HashMap, VecDeque},
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::{StreamExt as _, stream};
use jiff::{Timestamp, tz::TimeZone};
use p2p_node_content::scanner::is_unlisted;
use p2p_node_daemon::node::LocalNode;
use p2p_node_util::{
    lock,
    plain_text::{composed, without_accents},
};
use p2p_node_vfs::{
    FsEntry, FsError, ViewedEntry,
    search::{fold, is_match},
    trees::join_path,
};
use p2p_protocol::{Cid, catalogue::ContentKind, dag::ChildLink};
use serde::{Deserialize, Serialize};
use tokio_util::task::AbortOnDropHandle;

use super::{
    calendar::{MonthRun, clock_seconds, month_runs},
    live::fold_live_photos,
    taken::{RowFacts, TimesTaken},
};
use crate::thumbnails::missing_programs;

/// Maximum number of cached folders. A folder of 100,000 files takes 15 MB.
const MAX_OPEN: usize = 4;
const IDLE_TIME: Duration = Duration::from_mins(2);
/// In a folder with at most this many entries, all root chunks are read up front, so that subfolders can be sorted
/// before files.
pub(crate) const MAX_GROUPED: usize = 5000;
/// Number of root chunks that are read concurrently, to hide the latency of a slow link.
const CONCURRENT_READS: usize = 64;

#[derive(Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RowOrder {
    #[default]
    Name,
    Date,
    Size,
    /// By the time a photo was taken, or else by modification time.
    Taken,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct PageRequest {
    pub(crate) sort: RowOrder,
    pub(crate) descending: bool,
    /// Words that the path must contain.
    pub(crate) search: String,
    pub(crate) offset: usize,
    #[serde(default = "super::default_limit")]
    pub(crate) limit: usize,
    /// The name of an entry whose position in the sorted list is requested.
    pub(crate) find: Option<String>,
    /// Whether the picture and the video of a Live Photo are combined into one row.
    pub(crate) live: bool,
}

#[derive(Default, Serialize)]
pub(crate) struct FolderPage {
    #[serde(skip)]
    pub(crate) rows: Vec<FolderRow>,
    /// The number of entries that match the search. The next two fields count the pictures and videos among them.
    pub(crate) total: usize,
    pub(crate) pictures: usize,
    pub(crate) videos: usize,
    /// The number of pictures whose capture time is still being read.
    pub(crate) undated: usize,
    /// The external programs that must be installed to make thumbnails of these entries.
    pub(crate) install: Vec<&'static str>,
    /// The months of all matching entries. Empty unless they are sorted by capture time.
    pub(crate) months: Vec<MonthRun>,
    pub(crate) index: Option<usize>,
}

/// One entry of a folder. Until its root chunk is read, it is treated as a file with the size that its link states.
#[derive(Clone)]
pub(crate) struct FolderRow {
    pub(crate) name: String,
    pub(crate) link: ChildLink,
    /// The CID of the entry's bytes, without its time and mode.
    pub(crate) content: Cid,
    pub(crate) kind: ContentKind,
    pub(crate) size: u64,
    /// The modification time in Unix seconds. `None` until the root chunk is read.
    pub(crate) modified: Option<i64>,
    pub(crate) facts: RowFacts,
    /// The name of a Live Photo's video, if the video's own row is omitted from the page.
    pub(crate) motion: Option<String>,
}

impl FolderRow {
    pub(crate) fn of(FsEntry { name, kind, link, content, modified, .. }: FsEntry) -> Self {
        let size = if kind == ContentKind::Directory { link.tsize } else { content.size };
        Self { content: content.cid, kind, size, modified: Some(modified), ..Self::unread((name, link)) }
    }

    fn unread((name, link): (String, ChildLink)) -> Self {
        Self {
            name,
            link,
            content: link.cid,
            kind: ContentKind::File,
            size: link.tsize,
            modified: None,
            facts: RowFacts::default(),
            motion: None,
        }
    }

    pub(crate) fn is_picture(&self) -> bool {
        self.kind == ContentKind::File && p2p_node_pictures::is_picture(&self.name)
    }

    pub(crate) fn is_video(&self) -> bool {
        self.kind == ContentKind::File && p2p_node_pictures::is_video(&self.name)
    }

    pub(crate) fn has_thumbnail(&self) -> bool {
        self.is_picture() || self.is_video()
    }

    /// Returns the capture time, or else the modification time as a clock in `zone` would have shown it.
    pub(crate) fn time(&self, zone: &TimeZone) -> Option<i64> {
        match self.facts.taken {
            Some(taken) => Some(taken),
            None => clock_seconds(zone.to_datetime(Timestamp::from_second(self.modified?).ok()?)),
        }
    }
}

#[derive(Default)]
struct FolderRows {
    /// The folder's entries, sorted by name.
    rows: Vec<FolderRow>,
    taken: Option<TimesTaken>,
}

struct ListedFolder {
    /// The stored name, the path inside it, and the folder's listing id.
    key: (String, Vec<String>, Cid),
    rows: Arc<tokio::sync::Mutex<FolderRows>>,
    _closing: AbortOnDropHandle<Option<()>>,
}

/// A cache of recently opened folders, most recent first.
#[derive(Clone, Default)]
pub(crate) struct OpenFolders(Arc<Mutex<VecDeque<ListedFolder>>>);

impl OpenFolders {
    pub(crate) async fn page(
        &self,
        node: &LocalNode,
        folder: &ViewedEntry,
        request: &PageRequest,
    ) -> Result<FolderPage, FsError> {
        let open = self.open(node, folder);
        let FolderRows { rows, taken } = &mut *open.lock().await;
        if rows.is_empty() {
            *rows = visible_rows(folder.links().await?);
        }
        let mut order: Vec<_> = (0..rows.len()).collect();
        let reads_all = request.sort != RowOrder::Name || rows.len() <= MAX_GROUPED;
        if reads_all {
            describe(folder, rows, &order).await;
        }
        let mut undated = 0;
        if request.sort == RowOrder::Taken || request.live {
            undated = taken.get_or_insert_with(|| TimesTaken::start(node, folder, rows)).fill(rows).await;
        }
        let search = fold(&request.search).replace('/', " ");
        let above = fold(&join_path(&folder.view.tree().name, &folder.path));
        order.retain(|at| search.is_empty() || is_match(&above, &fold(&rows[*at].name), &search));
        let motions = if request.live { fold_live_photos(rows, &mut order) } else { HashMap::new() };
        let zone = TimeZone::system();
        match request.sort {
            RowOrder::Name => {}
            RowOrder::Date => order.sort_by_key(|at| rows[*at].modified),
            RowOrder::Size => order.sort_by_key(|at| rows[*at].size),
            RowOrder::Taken => order.sort_by_cached_key(|at| rows[*at].time(&zone)),
        }
        if request.descending {
            order.reverse();
        }
        if reads_all {
            order.sort_by_key(|at| rows[*at].kind != ContentKind::Directory);
        }
        let shown: Vec<_> = order.iter().copied().skip(request.offset).take(request.limit).collect();
        if !reads_all {
            describe(folder, rows, &shown).await;
        }
        let sought = request.find.as_deref().map(composed);
        let mut months = Vec::new();
        if request.sort == RowOrder::Taken {
            let time = |row: &FolderRow| if row.kind == ContentKind::Directory { None } else { row.time(&zone) };
            months = month_runs(order.iter().map(|at| time(&rows[*at])));
        }
        let motion = |at: usize| motions.get(&at).map(|video| rows[*video].name.clone());
        Ok(FolderPage {
            rows: shown.into_iter().map(|at| FolderRow { motion: motion(at), ..rows[at].clone() }).collect(),
            total: order.len(),
            pictures: order.iter().filter(|at| rows[**at].is_picture()).count(),
            videos: order.iter().filter(|at| rows[**at].is_video()).count(),
            undated,
            install: missing_programs(order.iter().map(|at| rows[*at].name.as_str())),
            months,
            index: sought.and_then(|name| order.iter().position(|at| composed(&rows[*at].name) == name)),
        })
    }

    fn open(&self, node: &LocalNode, folder: &ViewedEntry) -> Arc<tokio::sync::Mutex<FolderRows>> {
        let key = (folder.view.tree().name.clone(), folder.path.clone(), folder.listing_id());
        let mut open = lock(&self.0);
        let known = open.iter().position(|open| open.key == key).and_then(|at| open.remove(at));
        let rows = known.map(|known| known.rows).unwrap_or_default();
        let folders = self.clone();
        let idle = key.clone();
        let closing = node.tasks().task(async move {
            tokio::time::sleep(IDLE_TIME).await;
            lock(&folders.0).retain(|open| open.key != idle);
        });
        open.push_front(ListedFolder { key, rows: rows.clone(), _closing: AbortOnDropHandle::new(closing) });
        open.truncate(MAX_OPEN);
        rows
    }
}

/// Returns the rows of a folder's visible entries, sorted by name, without reading their root chunks.
pub(crate) fn visible_rows(links: impl IntoIterator<Item = (String, ChildLink)>) -> Vec<FolderRow> {
    let mut rows: Vec<_> = links.into_iter().map(FolderRow::unread).collect();
    rows.retain(|row| !is_unlisted(&row.name));
    rows.sort_by_cached_key(|row| natural_key(&row.name));
    rows
}

/// Reads the root chunks of the `wanted` rows that have not been read yet. A chunk that no reachable machine has is
/// skipped, without failing the others.
pub(crate) async fn read_roots(folder: &ViewedEntry, rows: &[FolderRow], wanted: &[usize]) -> Vec<(usize, FsEntry)> {
    let unread = wanted.iter().filter(|at| rows[**at].modified.is_none());
    let unread: Vec<_> = unread.map(|at| (*at, rows[*at].name.clone(), rows[*at].link)).collect();
    let read = |(at, name, link)| async move { Some((at, folder.child(name, link).await.ok()?.entry)) };
    let read: Vec<_> = stream::iter(unread).map(read).buffer_unordered(CONCURRENT_READS).collect().await;
    read.into_iter().flatten().collect()
}

/// Fills in the kind, size and modification time of the `wanted` rows.
pub(crate) async fn describe(folder: &ViewedEntry, rows: &mut [FolderRow], wanted: &[usize]) {
    for part in wanted.chunks(MAX_GROUPED) {
        let (positions, mut entries): (Vec<_>, Vec<_>) = read_roots(folder, rows, part).await.into_iter().unzip();
        let is_all = entries.len() == rows.len();
        folder.view.date(&folder.path, &mut entries, is_all).await;
        for (at, entry) in positions.into_iter().zip(entries) {
            rows[at] = FolderRow { facts: rows[at].facts, ..FolderRow::of(entry) };
        }
    }
}

/// Returns a key that ignores case and accents, and puts `2` before `10`.
pub fn natural_key(name: &str) -> Vec<u8> {
    let name = without_accents(name).to_lowercase();
    let mut key = Vec::with_capacity(name.len() + 4);
    for mut run in name.as_bytes().chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit()) {
        if run[0].is_ascii_digit() {
            run = &run[run.iter().take_while(|digit| **digit == b'0').count()..];
            key.extend([b'0', run.len().try_into().unwrap_or(u8::MAX)]);
        }
        key.extend(run);
    }
    key
}
