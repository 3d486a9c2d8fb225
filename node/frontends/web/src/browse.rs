//! `/api/v1/browse`: describes a file, or returns one page of a folder's entries, sorted and filtered by a search.

pub(crate) mod calendar;
pub mod listing;
pub(crate) mod live;
pub(crate) mod taken;

use axum::{Router, extract::State, routing::get};
use jiff::Timestamp;
use p2p_node_daemon::{error::Error, node::LocalNode};
use p2p_node_vfs::ViewedEntry;
use p2p_protocol::catalogue::ContentKind;
use serde::{Deserialize, Serialize};

use self::calendar::clock_time;
pub(crate) use self::listing::{FolderPage, FolderRow, OpenFolders, PageRequest, RowOrder};
use crate::answer::{JsonAnswer, SentQuery, lines, query};

const MAX_ROWS: usize = 1000;

/// Returns the number of rows for a request that sets no limit.
pub(crate) fn default_limit() -> usize {
    200
}

#[derive(Deserialize)]
pub(crate) struct BrowseQuery {
    pub(crate) reference: String,
}

#[derive(Serialize)]
struct BrowsedRow {
    name: String,
    kind: &'static str,
    cid: String,
    size: u64,
    modified: Option<String>,
    /// When the photo or video was taken, by the camera's clock, which has no time zone.
    taken: Option<String>,
    picture: bool,
    video: bool,
    /// The length of a video in seconds.
    seconds: Option<u32>,
    /// The name of a Live Photo's video.
    motion: Option<String>,
}

#[derive(Serialize)]
struct BrowsedEntry {
    #[serde(flatten)]
    own: BrowsedRow,
    /// The reason why this machine may not change the entry, if it may not.
    refusal: Option<String>,
    #[serde(flatten)]
    page: FolderPage,
    entries: Vec<BrowsedRow>,
}

impl From<FolderRow> for BrowsedRow {
    fn from(row: FolderRow) -> Self {
        let time = |seconds| Some(Timestamp::from_second(seconds).ok()?.to_string());
        Self {
            picture: row.is_picture(),
            video: row.is_video(),
            seconds: row.facts.seconds,
            motion: row.motion,
            kind: match row.kind {
                ContentKind::Directory => "directory",
                ContentKind::Symlink => "symlink",
                ContentKind::File | ContentKind::Sealed => "file",
            },
            cid: row.link.cid.to_string(),
            size: row.size,
            modified: row.modified.and_then(time),
            taken: row.facts.taken.and_then(clock_time).map(|time| time.to_string()),
            name: row.name,
        }
    }
}

pub(crate) fn routes(node: LocalNode) -> Router {
    Router::new().route("/api/v1/browse", get(browse)).with_state((node, OpenFolders::default()))
}

async fn browse(
    State((node, folders)): State<(LocalNode, OpenFolders)>,
    sent: SentQuery<BrowseQuery>,
    request: SentQuery<PageRequest>,
) -> JsonAnswer {
    let request = query(request)?;
    check_limit(request.limit)?;
    let found = node.fs().view_entry(&query(sent)?.reference).await?;
    let mut page = FolderPage::default();
    if found.entry.kind == ContentKind::Directory && (request.limit > 0 || request.find.is_some()) {
        page = folders.page(&node, &found, &request).await?;
    }
    let refusal = found.refusal().map(|why| why.to_string());
    let entries = std::mem::take(&mut page.rows).into_iter().map(BrowsedRow::from).collect();
    let own = own_row(found).await.into();
    Ok(lines([BrowsedEntry { own, refusal, page, entries }]))
}

pub(crate) fn check_limit(rows: usize) -> Result<(), Error> {
    if rows > MAX_ROWS {
        return Err(Error::usage(format!("A page can have at most {MAX_ROWS} rows")));
    }
    Ok(())
}

/// Returns the row for the entry itself, as it appears in the listing of its parent folder.
pub(crate) async fn own_row(ViewedEntry { view, path, mut entry, .. }: ViewedEntry) -> FolderRow {
    if let Some((_, above)) = path.split_last() {
        view.date(above, std::slice::from_mut(&mut entry), false).await;
    } else if entry.kind == ContentKind::Directory {
        entry.link.tsize = view.tree().head.size;
    }
    FolderRow::of(entry)
}
