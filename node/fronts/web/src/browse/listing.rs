//! The rows of the folders that were opened last. An entry's root is read only when a page or an order needs it.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::{StreamExt as _, stream};
use p2p_node_content::scanner::is_litter;
use p2p_node_fs::{
    FsEntry, FsError, ViewedEntry,
    search::{fold, has_words},
};
use p2p_node_local::node::LocalNode;
use p2p_node_util::{
    lock,
    plain_text::{composed, without_accents},
};
use p2p_protocol::{Cid, catalogue::ContentKind, dag::ChildLink};
use serde::Deserialize;
use tokio_util::task::AbortOnDropHandle;

use super::taken::TimesTaken;

/// A folder of 100,000 files takes 15 MB.
const MAX_OPEN: usize = 4;
const IDLE_TIME: Duration = Duration::from_secs(120);
/// Entries up to which all roots are read at once, so that folders can come first.
const MAX_GROUPED: usize = 5000;
/// Roots that are read at once, which hides the latency of a slow link.
const CONCURRENT_READS: usize = 64;

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RowOrder {
    Name,
    Date,
    Size,
    /// When a photo was taken, or else the date.
    Taken,
}

#[derive(Deserialize)]
#[serde(default)]
pub(crate) struct PageRequest {
    pub(crate) sort: RowOrder,
    pub(crate) descending: bool,
    /// Words that a name must contain.
    pub(crate) search: String,
    pub(crate) offset: usize,
    pub(crate) limit: usize,
    /// A name whose position is wanted.
    pub(crate) find: Option<String>,
}

impl Default for PageRequest {
    fn default() -> Self {
        Self { sort: RowOrder::Name, descending: false, search: String::new(), offset: 0, limit: 200, find: None }
    }
}

#[derive(Default)]
pub(crate) struct FolderPage {
    pub(crate) rows: Vec<FolderRow>,
    /// The entries that match the search, and the pictures among them.
    pub(crate) total: usize,
    pub(crate) pictures: usize,
    /// The pictures whose time is still being read.
    pub(crate) undated: usize,
    pub(crate) index: Option<usize>,
}

/// Until its root is read, an entry counts as a file of the size that its link states.
#[derive(Clone)]
pub(crate) struct FolderRow {
    pub(crate) name: String,
    pub(crate) link: ChildLink,
    pub(crate) kind: ContentKind,
    pub(crate) size: u64,
    /// Unix seconds, once its root is read.
    pub(crate) modified: Option<i64>,
    /// The camera's clock, read as UTC.
    pub(crate) taken: Option<i64>,
}

impl FolderRow {
    pub(super) fn of(FsEntry { name, kind, link, content, modified, .. }: FsEntry) -> Self {
        let size = if kind == ContentKind::Directory { link.tsize } else { content.size };
        Self { name, link, kind, size, modified: Some(modified), taken: None }
    }

    fn unread((name, link): (String, ChildLink)) -> Self {
        Self { name, link, kind: ContentKind::File, size: link.tsize, modified: None, taken: None }
    }

    pub(crate) fn is_picture(&self) -> bool {
        self.kind == ContentKind::File && p2p_node_pictures::is_picture(&self.name)
    }
}

#[derive(Default)]
struct FolderRows {
    /// In the order of their names.
    rows: Vec<FolderRow>,
    taken: Option<TimesTaken>,
}

struct ListedFolder {
    /// The name, the path and the root.
    key: (String, Vec<String>, Cid),
    rows: Arc<tokio::sync::Mutex<FolderRows>>,
    _closing: AbortOnDropHandle<Option<()>>,
}

/// The folders that were opened last, the latest first.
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
            *rows = folder.links().await?.into_iter().map(FolderRow::unread).collect();
            // macOS keeps the attributes of `a.jpg` in `._a.jpg`.
            rows.retain(|row| !is_litter(&row.name) && !row.name.starts_with("._"));
            rows.sort_by_cached_key(|row| natural_key(&row.name));
        }
        let mut order: Vec<_> = (0..rows.len()).collect();
        let reads_all = request.sort != RowOrder::Name || rows.len() <= MAX_GROUPED;
        if reads_all {
            describe(folder, rows, &order).await;
        }
        let mut undated = 0;
        if request.sort == RowOrder::Taken {
            undated = taken.get_or_insert_with(|| TimesTaken::start(node, folder, rows)).fill(rows).await;
        }
        let search = fold(&request.search);
        order.retain(|at| search.is_empty() || has_words(&fold(&rows[*at].name), &search));
        match request.sort {
            RowOrder::Name => {}
            RowOrder::Date => order.sort_by_key(|at| rows[*at].modified),
            RowOrder::Size => order.sort_by_key(|at| rows[*at].size),
            RowOrder::Taken => order.sort_by_key(|at| rows[*at].taken.or(rows[*at].modified)),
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
        Ok(FolderPage {
            rows: shown.into_iter().map(|at| rows[at].clone()).collect(),
            total: order.len(),
            pictures: order.iter().filter(|at| rows[**at].is_picture()).count(),
            undated,
            index: sought.and_then(|name| order.iter().position(|at| composed(&rows[*at].name) == name)),
        })
    }

    fn open(&self, node: &LocalNode, folder: &ViewedEntry) -> Arc<tokio::sync::Mutex<FolderRows>> {
        let key = (folder.view.tree().name.clone(), folder.path.clone(), folder.entry.link.cid);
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

/// Reads the roots of the `wanted` rows. One that no reachable machine has stays as it is, and hides no other.
async fn describe(folder: &ViewedEntry, rows: &mut [FolderRow], wanted: &[usize]) {
    for part in wanted.chunks(MAX_GROUPED) {
        let unread = part.iter().filter(|at| rows[**at].modified.is_none());
        let unread: Vec<_> = unread.map(|at| (*at, rows[*at].name.clone(), rows[*at].link)).collect();
        let read = |(at, name, link)| async move { Some((at, folder.child(name, link).await.ok()?.entry)) };
        let read: Vec<_> = stream::iter(unread).map(read).buffer_unordered(CONCURRENT_READS).collect().await;
        let (positions, mut entries): (Vec<usize>, Vec<_>) = read.into_iter().flatten().unzip();
        let is_all = entries.len() == rows.len();
        folder.view.date(&folder.path, &mut entries, is_all).await;
        for (at, entry) in positions.into_iter().zip(entries) {
            rows[at] = FolderRow::of(entry);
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
