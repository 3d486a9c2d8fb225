//! Implements the commands that list, verify and garbage-collect the stored chunks.

use futures::{StreamExt as _, TryStreamExt as _, future::OptionFuture, stream, stream::BoxStream};
use p2p_node_cluster::copies::{
    read_cache::ReadCache,
    repair::{ChunkRole, gc::GcOutcome},
};
use p2p_node_content::inspect::{DagCheck, ListingDiff};
use p2p_node_util::progress::JobProgress;
use p2p_protocol::{ChunkRef, PeerId};
use serde::{Deserialize, Serialize};
use tokio::{sync::watch::Sender, time::Instant};

use super::NodeStatus;
use crate::{
    error::{Error, Result},
    report::{GcReport, LocalChunk, ManifestCheck, VerifyDagReport, VerifyReport, rfc3339_in},
    settings::units::human_size,
};

/// Index entries read per page. A page is at most a few hundred KiB.
const PAGE: usize = 1024;

/// The result of `gc`, with the extra details needed for its human-readable output.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct GcResponse {
    /// The part that `--json` prints.
    #[serde(flatten)]
    pub report: GcReport,
    /// Bytes of unreferenced chunks whose grace period is running.
    #[serde(default)]
    pub bytes_in_grace: u64,
    /// When the earliest running grace period ends, assuming that the node keeps running until then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_expiry: Option<String>,
    /// Bytes whose grace period has expired, but which cannot be freed until a catalogue sync with a peer completes.
    #[serde(default)]
    pub bytes_overdue: u64,
    /// Messages that explain what still uses space on a light machine, or on a machine that is over its capacity.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub held: Vec<String>,
}

impl NodeStatus<'_> {
    /// Streams every chunk of the store, page by page.
    pub fn local_chunks(self) -> BoxStream<'static, Result<LocalChunk>> {
        let (store, repair) = (self.services.store.clone(), self.services.repair.clone());
        let pages = stream::try_unfold((store, repair, None, false), |(store, repair, after, done)| async move {
            if done {
                return Ok::<_, Error>(None);
            }
            let reader = store.clone();
            let page = tokio::task::spawn_blocking(move || reader.scan(after, PAGE))
                .await
                .map_err(|_| Error::failed("reading the index failed"))??;
            let last = page.last().map(|entry| (&entry.cid.hash).into());
            let done = page.len() < PAGE;
            let roles = repair.copy_kinds(page.iter().map(|entry| entry.cid.hash).collect()).await?;
            let line = |(entry, (part, wanted)): (&ChunkRef, (ChunkRole, u8))| {
                let role = match part {
                    ChunkRole::Assigned => "replica",
                    ChunkRole::Cached => "cache",
                    ChunkRole::Unreferenced => "pending",
                };
                LocalChunk { cid: entry.cid.to_string(), size: u64::from(entry.length), role: role.to_owned(), wanted }
            };
            let lines: Vec<_> = page.iter().zip(roles).map(line).collect();
            Ok(Some((stream::iter(lines.into_iter().map(Ok::<_, Error>)), (store, repair, last, done))))
        });
        pages.try_flatten().boxed()
    }

    /// Rehashes all local chunks, and waits for the repairs.
    pub async fn verify(self, progress: &Sender<JobProgress>) -> Result<VerifyReport> {
        let began = Instant::now();
        let found = self.services.scrub.verify(progress).await?;
        Ok(VerifyReport {
            chunks: found.chunks,
            bytes: found.bytes,
            damaged: found.damaged,
            repaired: found.repaired,
            missing: found.missing,
            seconds: began.elapsed().as_secs_f64(),
            dag: None,
        })
    }

    /// Checks the content of one reference, and waits for the repairs.
    pub async fn verify_reference(self, reference: &str, progress: &Sender<JobProgress>) -> Result<VerifyReport> {
        let began = Instant::now();
        let services = self.services;
        let mut found = services.fs.check(reference, progress).await?;
        let named = std::mem::take(&mut found.damaged_hashes);
        let unnamed = found.damaged - named.len() as u64;
        let left = if named.is_empty() { 0 } else { services.scrub.wait_for_repair(named).await? };
        Ok(dag_report(found, left + unnamed, began, |peer| services.fs.names().label(peer)))
    }

    /// Deletes the unreferenced chunks whose grace period has expired, and empties the cache.
    pub async fn collect_garbage(self, progress: &Sender<JobProgress>) -> Result<GcResponse> {
        let began = Instant::now();
        let collected = self.services.repair.collect_garbage(progress).await?;
        let cached = OptionFuture::from(self.services.fetch.read_cache().map(ReadCache::clear)).await.unwrap_or(0);
        Ok(GcResponse {
            held: self.space_holders(&collected),
            report: GcReport {
                chunks_freed: collected.chunks,
                bytes_freed: collected.bytes + cached,
                kept_in_grace: collected.kept,
                seconds: began.elapsed().as_secs_f64(),
            },
            bytes_in_grace: collected.bytes_in_grace,
            next_expiry: collected.next_expiry.map(rfc3339_in),
            // If unreadable versions block garbage collection, `held` gives that reason, so do not blame catalogue
            // sync.
            bytes_overdue: if self.services.repair.unreadable_names().is_empty() { collected.bytes_overdue } else { 0 },
        })
    }

    /// Lets this machine free space although versions of these `names` cannot be read.
    pub async fn give_up_unreadable(self, names: &[String]) -> Result<()> {
        let awaited = self.services.repair.unreadable_names();
        if let Some(name) = names.iter().find(|name| !awaited.contains(*name)) {
            return Err(Error::not_found(format!("This machine is not waiting for an unreadable version of {name}"))
                .hint("nothing was discarded; `p2p-node gc` lists the versions it is waiting for"));
        }
        Ok(self.services.repair.give_up_unreadable(names).await?)
    }

    fn space_holders(self, found: &GcOutcome) -> Vec<String> {
        let unreadable = Vec::from_iter(self.services.repair.unreadable_names());
        if !unreadable.is_empty() {
            let names = crate::messages::listed(unreadable);
            return vec![format!("No space is freed while versions of {names} cannot be read. See `p2p-node status`.")];
        }
        if self.services.store.unreadable().holds_chunks() {
            return vec![
                "No space is freed while a record cannot be read; `p2p-node status` shows which one.".to_owned(),
            ];
        }
        let usage = self.services.store.usage();
        let copies = match self.services.store.takes_copies() {
            true if usage.disk_bytes <= usage.capacity_bytes => return Vec::new(),
            true => {
                "of copies is kept until enough other machines have free space for it. Add a machine, or start this \
                 one with --role light to accept fewer copies."
            }
            false => {
                "of copies is kept until the machines that store copies have received it; they must be online and \
                 have free space."
            }
        };
        let holders =
            [(found.bytes_pinned, "is pinned; `p2p-node ls --pinned` lists it."), (found.bytes_published, copies)];
        holders
            .iter()
            .filter(|(bytes, _)| *bytes > 0)
            .map(|(bytes, why)| format!("{} {why}", human_size(*bytes)))
            .collect()
    }
}

fn dag_report(
    found: DagCheck,
    still_damaged: u64,
    began: Instant,
    label: impl Fn(&PeerId) -> Option<String>,
) -> VerifyReport {
    let DagCheck { root, chunks, bytes, damaged, missing, under_replicated, wanted, holders, listing, .. } = found;
    let ListingDiff { unlisted, surplus, unreadable } = listing.unwrap_or_default();
    let manifest = match listing {
        None => ManifestCheck::None,
        Some(_) if unreadable => ManifestCheck::Unreadable,
        Some(_) if unlisted + surplus > 0 => ManifestCheck::Differs,
        Some(_) => ManifestCheck::Equal,
    };
    let labels = holders.keys().filter_map(|peer| Some((peer.to_base58(), label(peer)?))).collect();
    let dag = VerifyDagReport {
        labels,
        cid: root.to_string(),
        under_replicated,
        wanted,
        holders: holders.into_iter().map(|(peer, chunks)| (peer.to_base58(), chunks)).collect(),
        manifest,
        unlisted,
        surplus,
        lost_files: found.lost.count,
        lost: found.lost.paths.into_iter().map(|path| if path.is_empty() { ".".to_owned() } else { path }).collect(),
    };
    VerifyReport {
        chunks,
        bytes,
        damaged,
        repaired: damaged - still_damaged,
        missing,
        seconds: began.elapsed().as_secs_f64(),
        dag: Some(dag),
    }
}
