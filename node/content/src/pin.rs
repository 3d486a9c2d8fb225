//! Creates, awaits, removes and lists pins, which are complete local copies that a user has requested.
//!
//! A pin is persisted first ([`p2p_node_cluster::copies::repair::pins`]). The repair loop then fetches it like any
//! assigned content, at the same rate and across restarts. This module waits for the download and reports obstacles to
//! the user.
//!
//! A pin trusts the manifest to list every chunk, which `verify NAME` checks. The reported progress of a pin advances
//! in jumps.

use std::time::Duration;

use p2p_node_cluster::copies::{
    fetch::{FetchJob, FetchService},
    repair::{
        RepairError, RepairService,
        pins::{PinContent, PinTarget},
    },
};
use p2p_node_store::{Store, StoreError, StoreUsage, space_needed};
use p2p_node_util::{
    blocking::{BlockingError, BlockingPool},
    boxed,
    progress::JobProgress,
};
use p2p_protocol::{ChunkRef, Cid, PeerId, catalogue::Publication, replication::repair_loop::FULL_THRESHOLD};
use tokio::{
    sync::watch::Sender,
    time::{Instant, sleep},
};

use super::inspect::{ContentPathForm, Inspect, Pinnable, PublicationChunks, ReadError, WalkedDag, fetch_error};

/// Chunks checked per batch.
const BATCH: usize = 1024;
/// Number of chunks sampled to estimate whether the content fits in the store once it is compressed.
const SAMPLE_CHUNKS: u64 = 16;
/// Interval between checks for newly arrived chunks.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time without progress after which a missing chunk is requested from all peers. Longer than it takes to detect a dead
/// peer.
const STALL_TIMEOUT: Duration = Duration::from_secs(20);

/// Failure to pin or unpin.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)] // The messages document the variants.
pub enum PinError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Repair(#[from] RepairError),
    #[error(transparent)]
    Blocking(#[from] BlockingError),
    #[error("cannot pin {reference}: it needs {missing} more bytes, and this machine has space for {available}")]
    NoSpace { reference: String, missing: u64, available: u64 },
    #[error("{reference} is pinned but incomplete on this machine: the disk is full")]
    Full { reference: String },
    #[error("{reference} is pinned but incomplete on this machine: {why}")]
    Missing { reference: String, why: ReadError },
    #[error("{0} was unpinned or removed before it was fully fetched")]
    Ended(String),
    #[error("{0} is not pinned on this machine")]
    NotPinned(String),
    #[error("{reference} is pinned by its name: {}", names.join(", "))]
    ByName { reference: String, names: Vec<String> },
}

impl From<StoreError> for PinError {
    fn from(why: StoreError) -> Self {
        Self::Repair(why.into())
    }
}

/// A pin and the version that it currently refers to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ResolvedPin {
    /// The pinned publication.
    pub content: Publication,
    /// Whether the pin follows later versions of the name.
    pub by_name: bool,
}

/// A pin whose chunks are all stored locally.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CompletedPin {
    /// The pin.
    pub pinned: ResolvedPin,
    /// Number of chunks, including those of the manifest.
    pub chunks: u64,
    /// Total bytes of those chunks.
    pub bytes: u64,
}

/// Manages this node's pins. Cheap to clone.
#[derive(Clone, Debug)]
pub struct PinService {
    store: Store,
    repair: RepairService,
    fetch: FetchService,
    inspect: Inspect,
    blocking: BlockingPool,
}

impl PinService {
    /// Creates the service.
    pub fn new(
        store: Store,
        repair: RepairService,
        fetch: FetchService,
        inspect: Inspect,
        blocking: BlockingPool,
    ) -> Self {
        Self { store, repair, fetch, inspect, blocking }
    }

    /// Pins `reference` and waits until all of it is local; for a name, all of its newest version. Cancel-safe: a
    /// persisted pin remains and is still fetched.
    ///
    /// # Errors
    /// Before the pin is persisted: an error of [`Inspect::resolve_pinnable`], an unavailable root or manifest, too
    /// little space, or too many pins. Afterwards: the disk is full, a chunk is unavailable, or the content was
    /// unpinned or removed.
    #[boxed]
    pub async fn pin(&self, reference: &str, progress: &Sender<JobProgress>) -> Result<CompletedPin, PinError> {
        let (target, content) = match self.inspect.resolve_pinnable(reference).await? {
            Pinnable::Name(content) => self.target_of_name(*content)?,
            Pinnable::Published(content) => (by_root(&content), *content),
            Pinnable::Walked(walked) => {
                let content = self.build_manifest(*walked).await?;
                (by_root(&content), content)
            }
        };
        self.check(reference, &content).await?;
        self.repair.pin(&target).await?;
        let mut content = content;
        loop {
            let (chunks, bytes, now) = self.wait_for_content(reference, &target, content, progress).await?;
            match now {
                Some(later) => content = later,
                None => {
                    let PinContent::Current(content) = self.repair.resolve_pin(&target) else {
                        return Err(PinError::Ended(reference.to_owned()));
                    };
                    let by_name = target.name().is_some();
                    return Ok(CompletedPin { pinned: ResolvedPin { content: *content, by_name }, chunks, bytes });
                }
            }
        }
    }

    /// Removes a pin. Returns its root, and its name if it was pinned by name.
    ///
    /// # Errors
    /// The reference is malformed, matches no pin or matches several; or the store failed.
    #[boxed]
    pub async fn unpin(&self, reference: &str) -> Result<(Cid, Option<String>), PinError> {
        let pinned = self.repair.pinned()?;
        let not_pinned = || PinError::NotPinned(reference.to_owned());
        let target = match self.inspect.reference_form(reference)? {
            ContentPathForm::Root(root) => self.find_by_root(reference, root, &pinned)?,
            ContentPathForm::Name(peer, text) => {
                let named = |target: &&PinTarget| {
                    let is_of = |peer: PeerId| {
                        peer == target.pinned().publisher
                            || matches!(self.repair.resolve_pin(target), PinContent::Current(now) if now.publisher == peer)
                    };
                    target.name().is_some_and(|(_, name)| name == text) && peer.is_none_or(is_of)
                };
                let named: Vec<&PinTarget> = pinned.iter().filter(named).collect();
                match named[..] {
                    [one] => one.clone(),
                    [] => {
                        // An earlier version is pinned by its root.
                        let Pinnable::Published(content) = self.inspect.resolve_pinnable(reference).await? else {
                            return Err(not_pinned());
                        };
                        self.find_by_root(reference, content.root, &pinned)?
                    }
                    _ => {
                        let choices = named.into_iter().filter_map(|target| target.name());
                        let choices = choices.map(|(publisher, name)| format!("{publisher}/{name}"));
                        return Err(ReadError::Ambiguous { name: text, choices: choices.collect() }.into());
                    }
                }
            }
            ContentPathForm::Inside => {
                let root = *self.inspect.resolve(reference).await?.chunk.cid();
                self.find_by_root(reference, root, &pinned)?
            }
        };
        let root = match self.repair.resolve_pin(&target) {
            PinContent::Current(content) => content.root,
            PinContent::Removed | PinContent::Unknown => target.pinned().root,
        };
        self.repair.unpin(&target).await?;
        Ok((root, target.name().map(|(_, name)| name.to_owned())))
    }

    /// Returns all pins at their current version, sorted by name or label, then root. A name that is missing from a
    /// full catalogue keeps the version it was pinned at. Ended pins are omitted.
    pub fn list_all(&self) -> Result<Vec<ResolvedPin>, StoreError> {
        let pinned = self.repair.pinned()?;
        let mut lines: Vec<ResolvedPin> = pinned
            .iter()
            .filter_map(|target| {
                let content = match self.repair.resolve_pin(target) {
                    PinContent::Current(content) => *content,
                    PinContent::Unknown => target.pinned().clone(),
                    PinContent::Removed => return None,
                };
                Some(ResolvedPin { content, by_name: target.name().is_some() })
            })
            .collect();
        let shown = |content: &Publication| content.name.clone().unwrap_or_else(|| content.label.clone());
        lines.sort_by_key(|line| (shown(&line.content), line.content.root.to_bytes(), line.by_name));
        Ok(lines)
    }

    /// Removes the pins that follow the timeline of `version` by name.
    ///
    /// # Errors
    /// Fails if the store fails.
    #[boxed]
    pub async fn unpin_timeline(&self, version: &Publication) -> Result<(), PinError> {
        for target in self.pins_on(version)? {
            self.repair.unpin(&target).await?;
        }
        Ok(())
    }

    /// Returns, for each pin by name, the version at which it was made.
    pub fn pinned_names(&self) -> Result<Vec<Publication>, StoreError> {
        let pins = self.repair.pinned()?;
        Ok(pins.iter().filter(|pin| pin.name().is_some()).map(|pin| pin.pinned().clone()).collect())
    }

    /// Moves the pin that was created at version `pinned` to the timeline of `renamed`. The repair loop fetches any new
    /// chunks.
    ///
    /// # Errors
    /// Fails if the store fails, or if there are too many pins.
    #[boxed]
    pub async fn follow_rename(&self, pinned: &Publication, renamed: Publication) -> Result<(), PinError> {
        // The old pin is removed last, so that it protects the chunks in the meantime. If the name is unchanged, it
        // must be removed first, because the new pin needs the same record.
        let has_name_back = pinned.name == renamed.name;
        if has_name_back {
            self.repair.unpin(&by_name(pinned)).await?;
        }
        let (target, _) = self.target_of_name(renamed)?;
        self.repair.pin(&target).await?;
        if !has_name_back {
            self.repair.unpin(&by_name(pinned)).await?;
        }
        Ok(())
    }

    fn pins_on(&self, version: &Publication) -> Result<Vec<PinTarget>, StoreError> {
        let name = self.repair.deps().catalogue.shared(&version.subject());
        let mut pins = self.repair.pinned()?;
        pins.retain(|target| {
            target.name().is_some()
                && target.pinned().name == version.name
                && name.follow(target.pinned()).is_some_and(|now| name.timeline_of(now) == name.timeline_of(version))
        });
        Ok(pins)
    }

    /// Returns the pin target for the timeline of `version`, and the version that it currently refers to. An existing
    /// pin is reused, even if it was created under another publisher.
    fn target_of_name(&self, version: Publication) -> Result<(PinTarget, Publication), PinError> {
        let target = match self.pins_on(&version)?.pop() {
            Some(existing) => existing,
            None => {
                let target = by_name(&version);
                // The record for this publisher and name already pins a different timeline, so pin this version by its
                // root instead.
                if self.repair.is_pinned(&target)? {
                    return Ok((by_root(&version), version));
                }
                target
            }
        };
        Ok(match self.repair.resolve_pin(&target) {
            PinContent::Current(content) => (target, *content),
            PinContent::Removed | PinContent::Unknown => (target, version),
        })
    }

    /// Finds the pin of `root`. Fails if it is not pinned, or pinned only by name.
    fn find_by_root(&self, reference: &str, root: Cid, pinned: &[PinTarget]) -> Result<PinTarget, PinError> {
        let of_root = |target: &&PinTarget| matches!(target, PinTarget::Root(content) if content.root == root);
        if let Some(target) = pinned.iter().find(of_root) {
            return Ok(target.clone());
        }
        let names = pinned.iter().filter_map(|target| match (target.name(), self.repair.resolve_pin(target)) {
            (Some((_, name)), PinContent::Current(content)) if content.root == root => Some(name.to_owned()),
            _ => None,
        });
        match names.collect::<Vec<_>>() {
            names if names.is_empty() => Err(PinError::NotPinned(reference.to_owned())),
            names => Err(PinError::ByName { reference: reference.to_owned(), names }),
        }
    }

    /// Builds and stores the flat manifest of a walked DAG.
    async fn build_manifest(&self, walked: WalkedDag) -> Result<Publication, PinError> {
        let put = |chunk| async { Ok(self.repair.put(chunk).await?) };
        // The DAG cannot be pinned if the scratch file is unreadable or a link states an oversized chunk.
        let failed = || PinError::from(RepairError::Unpinnable);
        let (listing, chunks) = walked.sorted.into_listing(&self.blocking, put, |_| failed(), |_| failed()).await?;
        Ok(Publication { listing, chunks, ..walked.content })
    }

    /// Checks that the root and manifest are available and that the missing chunks fit in the store.
    async fn check(&self, reference: &str, content: &Publication) -> Result<(), PinError> {
        let job = self.reader(content);
        job.chunk(content.root).await.map_err(|why| fetch_error(reference, &why))?;
        let mut listed = PublicationChunks::new(content, reference, &job);
        let mut missing = 0;
        let mut sample = Vec::new();
        loop {
            let batch = listed.next(BATCH).await?;
            if batch.is_empty() {
                break;
            }
            let lacking = self.repair.pin_backlog(&batch).await?.missing;
            missing += length_of(&lacking);
            // The listing is in hash order, so the batch with the most missing bytes is an unbiased sample.
            if length_of(&lacking) > length_of(&sample) {
                sample = lacking;
            }
        }
        let usage = self.store.usage();
        let available = available_bytes(&usage);
        if missing > available && !usage.full {
            missing = (missing as f64 * compressed_share(&self.store, &job, sample).await).ceil() as u64;
        }
        if missing > 0 && (usage.full || missing > available) {
            return Err(PinError::NoSpace { reference: reference.to_owned(), missing, available });
        }
        Ok(())
    }

    fn reader(&self, content: &Publication) -> FetchJob {
        self.fetch.begin(content.root, vec![content.publisher], content.replicas)
    }

    /// Waits until all of `content` is local and pinned. Returns its chunk and byte counts, and the new version if the
    /// pin has moved on.
    async fn wait_for_content(
        &self,
        reference: &str,
        target: &PinTarget,
        content: Publication,
        progress: &Sender<JobProgress>,
    ) -> Result<(u64, u64, Option<Publication>), PinError> {
        let job = self.reader(&content);
        let mut listed = PublicationChunks::new(&content, reference, &job);
        let (mut chunks, mut bytes) = (0, 0);
        loop {
            let read = listed.next(BATCH).await;
            let batch = read.map_err(|why| PinError::Missing { reference: reference.to_owned(), why })?;
            if batch.is_empty() {
                return Ok((chunks, bytes, None));
            }
            let waiter = PinWaiter { pin: self, reference, target, content: &content, job: &job };
            let on_progress = |here: u64| {
                let bytes = bytes + here;
                progress.send_modify(|now| {
                    (now.bytes, now.total_bytes) = (now.bytes.max(bytes), Some(content.size.max(bytes)));
                });
            };
            if let Some(later) = waiter.wait_for_batch(&batch, on_progress).await? {
                return Ok((chunks, bytes, Some(later)));
            }
            chunks += batch.len() as u64;
            bytes += length_of(&batch);
            progress.send_modify(|now| now.chunks = now.chunks.max(chunks));
        }
    }
}

/// Context for awaiting the chunks of a pin.
struct PinWaiter<'a> {
    pin: &'a PinService,
    reference: &'a str,
    target: &'a PinTarget,
    content: &'a Publication,
    job: &'a FetchJob,
}

impl PinWaiter<'_> {
    /// Waits for `batch`, reporting its local bytes to `on_progress`. Returns the new version if the pin has moved on.
    async fn wait_for_batch(
        &self,
        batch: &[ChunkRef],
        on_progress: impl Fn(u64),
    ) -> Result<Option<Publication>, PinError> {
        let repair = &self.pin.repair;
        let ended = || PinError::Ended(self.reference.to_owned());
        let (mut fewest, mut since) = (usize::MAX, Instant::now());
        loop {
            let left = repair.pin_backlog(batch).await?;
            on_progress(length_of(batch) - length_of(&left.missing));
            if left.missing.is_empty() && left.unpinned == 0 {
                return Ok(None);
            }
            if !repair.is_pinned(self.target)? {
                return Err(ended());
            }
            match repair.resolve_pin(self.target) {
                PinContent::Current(now) if now.root == self.content.root => {}
                PinContent::Current(now) => return Ok(Some(*now)),
                PinContent::Removed => return Err(ended()),
                PinContent::Unknown => {}
            }
            let usage = self.pin.store.usage();
            if !left.missing.is_empty()
                && (usage.full || left.missing.iter().any(|entry| space_needed(entry.length) > usage.free_bytes))
            {
                return Err(PinError::Full { reference: self.reference.to_owned() });
            }
            if left.missing.len() < fewest {
                (fewest, since) = (left.missing.len(), Instant::now());
            } else if since.elapsed() >= STALL_TIMEOUT
                && let Some(entry) = left.missing.first()
            {
                self.fetch_directly(entry).await?;
                since = Instant::now();
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Fetches a chunk that the repair loop has not delivered, trying all peers.
    async fn fetch_directly(&self, entry: &ChunkRef) -> Result<(), PinError> {
        let found = self.job.sized_chunk(entry.cid, entry.length.into()).await;
        let (chunk, _) = found.map_err(|why| PinError::Missing {
            reference: self.reference.to_owned(),
            why: fetch_error(self.reference, &why),
        })?;
        self.pin.repair.put(chunk).await?;
        Ok(())
    }
}

fn by_name(content: &Publication) -> PinTarget {
    match &content.name {
        Some(_) => PinTarget::Name(Box::new(clear_removed(content))),
        None => by_root(content),
    }
}

fn by_root(content: &Publication) -> PinTarget {
    PinTarget::Root(Box::new(clear_removed(content)))
}

/// Clears the `removed` flag, so that removed content can be pinned.
fn clear_removed(content: &Publication) -> Publication {
    Publication { removed: false, ..content.clone() }
}

/// Estimates the ratio of compressed to uncompressed size of `chunks`, by sampling them at even byte intervals.
async fn compressed_share(store: &Store, job: &FetchJob, mut chunks: Vec<ChunkRef>) -> f64 {
    // Sorting by length gives each file type its share of the sample, because chunks of one file type have similar
    // lengths.
    chunks.sort_by_key(|entry| entry.length);
    let total = length_of(&chunks);
    let mut passed = 0;
    let mut unsampled = 0;
    let mut stored = 0.0;
    for entry in chunks.into_iter().filter(|entry| entry.length > 0) {
        passed += u64::from(entry.length);
        unsampled += u64::from(entry.length);
        if unsampled * SAMPLE_CHUNKS >= total || passed == total {
            let payload = match job.entry_chunk(entry).await {
                // Compress the chunk here, because a cache or a peer may return it uncompressed.
                Ok(chunk) => store.compress(chunk).await.payload().len(),
                Err(_) => entry.length as usize,
            };
            stored += unsampled as f64 * payload as f64 / f64::from(entry.length);
            unsampled = 0;
        }
    }
    stored / total.max(1) as f64
}

fn length_of(entries: &[ChunkRef]) -> u64 {
    entries.iter().map(|entry| u64::from(entry.length)).sum()
}

/// Returns the bytes that can be added before the store counts as full.
fn available_bytes(usage: &StoreUsage) -> u64 {
    let most = usage.disk_bytes.saturating_add(usage.free_bytes) as f64 * FULL_THRESHOLD;
    (most as u64).saturating_sub(usage.disk_bytes)
}
