//! Tracks the chunks that an add has sent and when they were last acknowledged. The list is on disk, so memory grows by
//! only a few bytes per thousand chunks.

use std::{
    collections::VecDeque,
    fs::File,
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

use p2p_node_platform::PositionedIo as _;
use p2p_node_util::lock;
use p2p_protocol::{ChunkRef, manifest::ENTRY_BYTES};
use tokio::time::Instant;

/// Chunks per page, and thus per renewal request. The 40 KiB are buffered until the page is full or due.
const PAGE_ENTRIES: usize = 1024;

/// A run of consecutively sent chunks that are renewed together.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct RenewalPage {
    /// Lower bound on when the page's chunks were last acknowledged.
    pub(super) since: Instant,
    /// Byte offset of the page in the file.
    offset: u64,
    count: usize,
}

/// Disk-backed queue of an add's chunks, in the order in which they need renewal.
#[derive(Debug)]
pub(super) struct RenewalQueue {
    directory: PathBuf,
    /// Anonymous file, created with the first page, that disappears with the process. Locked while a page is written.
    file: tokio::sync::Mutex<Option<Arc<File>>>,
    state: Mutex<RenewalQueueState>,
}

#[derive(Debug, Default)]
struct RenewalQueueState {
    /// Entries that are not in a page yet. `since` is the time of the oldest.
    buffered: Vec<ChunkRef>,
    since: Option<Instant>,
    /// Bytes of the file that belong to pages.
    end: u64,
    /// The pages in the file, oldest acknowledgement first.
    pages: VecDeque<RenewalPage>,
}

impl RenewalQueue {
    /// Creates an empty queue that writes to `directory`, which is created on demand.
    pub(super) fn new(directory: &Path) -> Self {
        Self { directory: directory.to_owned(), file: tokio::sync::Mutex::default(), state: Mutex::default() }
    }

    /// Adds a stored chunk that was acknowledged at `since` or later.
    pub(super) async fn push(&self, entry: ChunkRef, since: Instant) -> io::Result<()> {
        let full = {
            let mut state = lock(&self.state);
            state.since = Some(state.since.map_or(since, |first| first.min(since)));
            state.buffered.push(entry);
            state.buffered.len() >= PAGE_ENTRIES
        };
        if full { self.flush_page().await } else { Ok(()) }
    }

    /// Writes the buffered entries as a page.
    async fn flush_page(&self) -> io::Result<()> {
        let mut file = self.file.lock().await;
        let (buffered, since, offset) = {
            let mut state = lock(&self.state);
            // The previous holder of the lock may have flushed the buffer already.
            let Some(since) = state.since.take() else { return Ok(()) };
            (std::mem::take(&mut state.buffered), since, state.end)
        };
        let (count, existing, directory) = (buffered.len(), file.clone(), self.directory.clone());
        let write = move || {
            let file = match existing {
                Some(file) => file,
                None => {
                    std::fs::create_dir_all(&directory)?;
                    Arc::new(tempfile::tempfile_in(&directory)?)
                }
            };
            let bytes: Vec<u8> = buffered.iter().flat_map(ChunkRef::to_bytes).collect();
            file.write_all_at(&bytes, offset)?;
            Ok::<_, io::Error>(file)
        };
        *file = Some(blocking(write).await?);
        let mut state = lock(&self.state);
        state.end += (count * ENTRY_BYTES) as u64;
        state.pages.push_back(RenewalPage { since, offset, count });
        Ok(())
    }

    /// Returns the oldest acknowledgement time, or `None` if the queue is empty.
    pub(super) fn oldest(&self) -> Option<Instant> {
        let state = lock(&self.state);
        state.pages.front().map(|page| page.since).into_iter().chain(state.since).min()
    }

    /// Returns the number of pages, including the one that is still being filled.
    pub(super) fn pages(&self) -> usize {
        let state = lock(&self.state);
        state.pages.len() + usize::from(state.since.is_some())
    }

    /// Removes and returns the oldest page with its chunks, if it is at least `age` old.
    pub(super) async fn take_due(&self, age: Duration) -> io::Result<Option<(RenewalPage, Vec<ChunkRef>)>> {
        let due = |since: Instant| since.elapsed() >= age;
        let buffered = lock(&self.state).since.is_some_and(due);
        if buffered {
            self.flush_page().await?;
        }
        let taken = {
            let mut state = lock(&self.state);
            let first = state.pages.front().is_some_and(|page| due(page.since));
            first.then(|| state.pages.pop_front()).flatten()
        };
        let Some(page) = taken else { return Ok(None) };
        // The file exists whenever a page does.
        let file = self.file.lock().await.clone().ok_or(io::ErrorKind::NotFound)?;
        let read = move || {
            let mut bytes = vec![0; page.count * ENTRY_BYTES];
            file.read_exact_at(&mut bytes, page.offset)?;
            let (entries, _) = bytes.as_chunks::<ENTRY_BYTES>();
            let entries: Option<Vec<ChunkRef>> = entries.iter().map(ChunkRef::from_bytes).collect();
            entries.ok_or_else(|| io::Error::from(io::ErrorKind::InvalidData))
        };
        Ok(Some((page, blocking(read).await?)))
    }

    /// Requeues a page whose renewal started at `began`.
    pub(super) fn requeue(&self, page: RenewalPage, began: Instant) {
        lock(&self.state).pages.push_back(RenewalPage { since: began, ..page });
    }
}

/// Runs `work` on a blocking thread. Spawning fails only during runtime shutdown.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}

#[cfg(test)]
mod tests {
    use p2p_protocol::{Cid, Codec};

    use super::*;

    fn entry(number: u32) -> ChunkRef {
        ChunkRef { cid: Cid::of(Codec::Raw, &number.to_be_bytes()), length: 4 }
    }

    #[tokio::test(start_paused = true)]
    async fn pages_become_due_oldest_first_and_again_after_requeue() {
        let directory = tempfile::tempdir().expect("a directory");
        let (queue, minute) = (RenewalQueue::new(&directory.path().join("tmp")), Duration::from_secs(60));
        assert_eq!((queue.oldest(), queue.take_due(minute).await.expect("it reads")), (None, None));
        for number in 0..2500 {
            queue.push(entry(number), Instant::now()).await.expect("it writes");
            tokio::time::advance(Duration::from_millis(1)).await;
        }
        assert_eq!(queue.take_due(minute).await.expect("it reads"), None, "nothing is so old");
        tokio::time::advance(minute).await;
        let mut seen = Vec::new();
        while let Some((page, entries)) = queue.take_due(minute).await.expect("it reads") {
            seen.extend(entries);
            queue.requeue(page, Instant::now());
        }
        assert_eq!(seen, (0..2500).map(entry).collect::<Vec<_>>());
        // Another entry is added after the renewal.
        tokio::time::advance(minute / 2).await;
        queue.push(entry(9999), Instant::now()).await.expect("it writes");
        tokio::time::advance(minute / 2).await;
        let (mut pages, mut count) = (0, 0);
        while let Some((_, entries)) = queue.take_due(minute).await.expect("it reads") {
            (pages, count) = (pages + 1, count + entries.len());
        }
        assert_eq!((pages, count), (3, 2500), "the newest is half a minute old");
        assert!(queue.oldest().is_some_and(|oldest| oldest.elapsed() == minute / 2));
    }
}
