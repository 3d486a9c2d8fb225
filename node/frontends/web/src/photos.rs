//! `/api/v1/photos`: returns one page of the pictures and videos of all stored folders, newest first.
//!
//! Each stored folder has its own [`scan`]. Each request merges the scans of the folders that its login may see, and
//! the merged list is not cached. [`prepare`] does the slow work in advance.

mod prepare;
mod scan;
mod selection;

use std::{
    cmp::Reverse,
    collections::HashMap,
    future::ready,
    sync::{Arc, Mutex},
    time::Duration,
};

use axum::{Extension, Router, extract::State, routing::get};
use futures::TryStreamExt as _;
use p2p_node_daemon::{error::Error, identity::scope::LoginScope, node::LocalNode};
use p2p_node_util::lock;
use p2p_protocol::{
    Cid,
    catalogue::{ContentKind, Publication},
};
use serde::{Deserialize, Serialize};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout_at},
};
use tokio_util::task::AbortOnDropHandle;

pub(crate) use self::prepare::prepare_after_changes;
use self::scan::{Album, AlbumPhoto, FoundAlbums, find_albums};
use crate::{
    answer::{JsonAnswer, SentQuery, lines, query},
    browse::{
        calendar::{MonthRun, clock_time, month_runs},
        check_limit,
        taken::PATIENCE,
    },
    thumbnails::missing_programs,
};

/// Maximum number of stored folders included in a response. The most recently changed folders are included.
const MAX_NAMES: usize = 1000;
/// How long the scans stay in memory after the last request.
const IDLE_TIME: Duration = Duration::from_mins(2);

#[derive(Default, Deserialize)]
#[serde(default)]
struct PhotosQuery {
    offset: usize,
    #[serde(default = "crate::browse::default_limit")]
    limit: usize,
    /// The reference of a photo whose position in the list is requested.
    find: Option<String>,
    search: String,
    month_names: String,
    /// Whether files with identical content are listed only once.
    distinct: bool,
}

#[derive(Serialize)]
struct PhotosPage<'a> {
    total: usize,
    videos: usize,
    /// Whether scans are still running, so that the entries and their order may change.
    reading: bool,
    /// Whether a folder could not be read, or a limit was reached.
    incomplete: bool,
    install: Vec<&'static str>,
    months: Vec<MonthRun>,
    index: Option<usize>,
    entries: Vec<PhotoLine<'a>>,
}

#[derive(Serialize)]
struct PhotoLine<'a> {
    reference: String,
    /// The path components, from the stored folder's name to the file's name.
    path: Vec<&'a str>,
    /// The peer id of the folder's publisher, which distinguishes stored folders with the same name.
    publisher: String,
    cid: &'a str,
    size: u64,
    /// The capture time, or else the modification time, without a time zone.
    date: Option<String>,
    video: bool,
    seconds: Option<u32>,
    /// The name of a Live Photo's video.
    motion: Option<&'a str>,
}

/// The albums that have been found in one stored folder.
struct PhotoSource {
    version: Publication,
    /// A reference to the folder. Where possible it stays the same across versions, so that the browser's cached
    /// thumbnails stay valid.
    reference: String,
    albums: Vec<Arc<Album>>,
}

impl PhotoSource {
    fn name(&self) -> &str {
        self.version.name.as_ref().unwrap_or(&self.version.label)
    }
}

struct PlacedPhoto<'a> {
    source: &'a PhotoSource,
    album: &'a Album,
    photo: &'a AlbumPhoto,
}

impl<'a> PlacedPhoto<'a> {
    fn path_from(&self, top: &'a str) -> Vec<&'a str> {
        let folders = self.album.path.iter().map(String::as_str);
        [top].into_iter().chain(folders).chain([self.photo.name.as_str()]).collect()
    }

    fn reference(&self) -> String {
        self.path_from(&self.source.reference).join("/")
    }

    fn line(&self) -> PhotoLine<'a> {
        let version = &self.source.version;
        PhotoLine {
            reference: self.reference(),
            path: self.path_from(self.source.name()),
            publisher: version.publisher.to_string(),
            cid: &self.photo.cid,
            size: self.photo.size,
            date: self.photo.time.and_then(clock_time).map(|time| time.to_string()),
            video: self.photo.is_video,
            seconds: self.photo.seconds,
            motion: self.photo.motion.as_deref(),
        }
    }
}

fn newest_first(sources: &[PhotoSource]) -> Vec<PlacedPhoto<'_>> {
    let mut all = Vec::new();
    for source in sources {
        for album in &source.albums {
            all.extend(album.photos.iter().map(|photo| PlacedPhoto { source, album, photo }));
        }
    }
    all.sort_by_key(|placed| Reverse(placed.photo.time));
    all
}

/// Returns the current versions that may be folders, newest first. Folders that this machine may not change are
/// excluded, because in an open network they belong to strangers.
async fn stored_folders(node: &LocalNode) -> Result<Vec<Publication>, Error> {
    let fs = node.fs();
    let is_wanted = |version: &Publication| {
        let has_key = version.kind == ContentKind::Sealed && version.wrapped_key.is_some();
        ready((version.kind == ContentKind::Directory || has_key) && fs.names().may_change(version))
    };
    let mut versions: Vec<_> = fs.names().all_names().await.try_filter(is_wanted).try_collect().await?;
    versions.sort_by_key(|version| Reverse(version.time_milliseconds));
    Ok(versions)
}

struct RunningScan {
    root: Cid,
    /// The albums found so far. The channel closes when the scan has finished.
    found: watch::Receiver<FoundAlbums>,
    last_use: Instant,
    _task: AbortOnDropHandle<Option<()>>,
}

#[derive(Default)]
struct OpenScans {
    by_reference: HashMap<String, RunningScan>,
    closing: Option<AbortOnDropHandle<Option<()>>>,
}

#[derive(Clone)]
struct PhotoLibrary {
    node: LocalNode,
    scans: Arc<Mutex<OpenScans>>,
}

impl PhotoLibrary {
    /// Returns the scan of a version, starting it if necessary.
    fn scan(&self, reference: &str, version: &Publication) -> watch::Receiver<FoundAlbums> {
        let open = &mut lock(&self.scans).by_reference;
        if let Some(known) = open.get_mut(reference).filter(|known| known.root == version.root) {
            // A finished scan with gaps is not marked as used, so that it expires and is then retried.
            if !known.found.borrow().has_gaps || known.found.has_changed().is_ok() {
                known.last_use = Instant::now();
            }
            return known.found.clone();
        }
        let (sender, found) = watch::channel(FoundAlbums::default());
        let task = self.node.tasks().task(find_albums(self.node.clone(), version.clone(), sender));
        let _task = AbortOnDropHandle::new(task);
        let scan = RunningScan { root: version.root, found: found.clone(), last_use: Instant::now(), _task };
        open.insert(reference.to_owned(), scan);
        found
    }

    /// Drops the scans that have not been used recently, and restarts the timer that drops all scans if no further
    /// request arrives.
    fn close_idle(&self) {
        let scans = self.scans.clone();
        let closing = self.node.tasks().task(async move {
            sleep(IDLE_TIME).await;
            lock(&scans).by_reference = HashMap::new();
        });
        let mut open = lock(&self.scans);
        open.closing = Some(AbortOnDropHandle::new(closing));
        open.by_reference.retain(|_, scan| scan.last_use.elapsed() < IDLE_TIME);
    }

    /// Builds the requested page from the photos in `versions` only.
    async fn page(&self, versions: Vec<Publication>, asked: PhotosQuery) -> JsonAnswer {
        self.close_idle();
        let mut incomplete = versions.len() > MAX_NAMES;
        let mut sources: Vec<PhotoSource> = Vec::new();
        for version in versions.into_iter().take(MAX_NAMES) {
            let reference = self.node.fs().names().short_reference(&version);
            sources.push(PhotoSource { version, reference, albums: Vec::new() });
        }
        // Deduplicate, because several machines may have added the same content.
        sources.sort_by(|a, b| a.reference.cmp(&b.reference));
        sources.dedup_by(|a, b| a.reference == b.reference);
        let scans: Vec<_> = sources.iter().map(|source| self.scan(&source.reference, &source.version)).collect();
        // Only the first page waits for the scans to finish. Pages requested while scrolling are returned immediately.
        let deadline = Instant::now() + if asked.offset == 0 { PATIENCE } else { Duration::ZERO };
        let mut reading = false;
        for (source, mut scan) in sources.iter_mut().zip(scans) {
            reading |= timeout_at(deadline, scan.wait_for(|_| false)).await.is_err();
            let found = scan.borrow();
            incomplete |= found.has_gaps;
            source.albums.clone_from(&found.albums);
        }
        let mut all = newest_first(&sources);
        // Search before deduplicating, so that a photo in several folders is found by the name of any of them.
        selection::keep_matches(&mut all, &asked.search, &asked.month_names);
        if asked.distinct {
            selection::keep_distinct(&mut all);
        }
        let position = |sought: String| {
            all.iter().position(|placed| sought.ends_with(&placed.photo.name) && placed.reference() == sought)
        };
        Ok(lines([PhotosPage {
            total: all.len(),
            videos: all.iter().filter(|placed| placed.photo.is_video).count(),
            reading,
            incomplete,
            install: missing_programs(all.iter().map(|placed| placed.photo.name.as_str())),
            months: month_runs(all.iter().map(|placed| placed.photo.time)),
            index: asked.find.and_then(position),
            entries: all.iter().skip(asked.offset).take(asked.limit).map(PlacedPhoto::line).collect(),
        }]))
    }
}

pub(crate) fn routes(node: LocalNode) -> Router {
    Router::new().route("/api/v1/photos", get(photos)).with_state(PhotoLibrary { node, scans: Arc::default() })
}

async fn photos(
    State(library): State<PhotoLibrary>,
    Extension(scope): Extension<LoginScope>,
    sent: SentQuery<PhotosQuery>,
) -> JsonAnswer {
    let asked = query(sent)?;
    check_limit(asked.limit)?;
    // This filter is the only access check: the response contains photos from these versions only.
    let mut versions = stored_folders(&library.node).await?;
    versions.retain(|version| scope.shows(version));
    library.page(versions, asked).await
}
