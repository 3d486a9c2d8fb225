//! A drill: reads a random sample of files from the other machines alone, as if this one were lost.
//!
//! The sample is drawn from the top down, so its cost does not grow with the number of files.

use std::sync::Arc;

use futures::TryStreamExt as _;
use p2p_node_cluster::copies::fetch::FetchPurpose;
use p2p_node_util::{boxed, progress::JobProgress};
use p2p_protocol::{Codec, dag::DirectoryEntry};
use rand::seq::SliceRandom as _;
use tokio::sync::watch::Sender;

use super::{Inspect, ReadError, ResolvedNode, Result};
use crate::export::{ExportError, ExportService};

/// So many files show a fault in one of a hundred nineteen times out of twenty.
pub const RESTORE_TEST_FILES: usize = 300;
/// The traffic at which a drill ends early.
const MAX_BYTES: u64 = 256 << 20;
/// Of a larger file, a random part of this size is read, so that one film does not use the drill up.
const MAX_FILE_BYTES: u64 = 32 << 20;
/// Each failure waits for every peer, and more of them tell nothing new.
const MAX_FAILURES: usize = 20;
/// Bounds the recursion. Deeper files are not drawn.
const MAX_DEPTH: usize = 64;

/// What a drill found.
#[derive(Clone, Default, Debug)]
pub struct RestoreTestOutcome {
    /// The files that were rebuilt.
    pub files: u64,
    /// The bytes read of them.
    pub bytes: u64,
    /// References to the files and folders that could not be read.
    pub failed: Vec<String>,
}

struct RestoreTestItem {
    reference: String,
    /// Its directory and entry, unless it is found by the reference.
    place: Option<(Arc<ResolvedNode>, DirectoryEntry)>,
}

struct RestoreTest {
    inspect: Inspect,
    sample: Vec<RestoreTestItem>,
    outcome: RestoreTestOutcome,
}

impl Inspect {
    /// Reads the `suspects`, and a sample of the files of `names`, which are sorted by size. Cancel-safe.
    #[boxed]
    pub async fn drill(
        &self,
        export: &ExportService,
        suspects: Vec<String>,
        names: Vec<String>,
        progress: &Sender<JobProgress>,
    ) -> RestoreTestOutcome {
        let inspect = Self { fetch: self.fetch.for_purpose(FetchPurpose::RestoreTest), ..self.clone() };
        let mut drill = RestoreTest { inspect, sample: Vec::new(), outcome: RestoreTestOutcome::default() };
        let items =
            |of: Vec<String>| of.into_iter().map(|reference| RestoreTestItem { reference, place: None }).collect();
        drill.draw(items(suspects), MAX_FAILURES, 0).await;
        let suspected = drill.sample.len();
        drill.draw(items(names), RESTORE_TEST_FILES, 0).await;
        drill.sample[suspected..].shuffle(&mut rand::rng());

        for (number, file) in std::mem::take(&mut drill.sample).into_iter().enumerate() {
            if drill.has_given_up() || number >= suspected && drill.outcome.bytes >= MAX_BYTES {
                break;
            }
            match drill.read(export, &file).await {
                Ok(()) => drill.outcome.files += 1,
                Err(why) => drill.fail(file.reference, &why),
            }
            progress.send_modify(|now| now.bytes = drill.outcome.bytes);
        }
        drill.outcome
    }
}

impl RestoreTest {
    fn has_given_up(&self) -> bool {
        self.outcome.failed.len() >= MAX_FAILURES
    }

    fn fail(&mut self, reference: String, why: &dyn std::error::Error) {
        tracing::debug!(%why, "a drill cannot read a file");
        if !self.outcome.failed.contains(&reference) {
            self.outcome.failed.push(reference);
        }
    }

    /// Fills the sample up to `goal` files, with an equal share for each item. What small ones leave goes to the rest.
    #[boxed]
    async fn draw(&mut self, items: Vec<RestoreTestItem>, goal: usize, depth: usize) {
        for (left, item) in (1..=items.len()).rev().zip(items) {
            let share = goal.saturating_sub(self.sample.len()).div_ceil(left);
            if share == 0 || depth > MAX_DEPTH || self.has_given_up() {
                return;
            }
            match self.children(&item, share).await {
                Ok(Some(children)) => self.draw(children, self.sample.len() + share, depth + 1).await,
                Ok(None) if self.sample.iter().any(|drawn| drawn.reference == item.reference) => {}
                Ok(None) => self.sample.push(item),
                Err(why @ (ReadError::Missing { .. } | ReadError::InvalidDag { .. } | ReadError::WrongKey(_))) => {
                    self.fail(item.reference, &why);
                }
                // It was removed meanwhile, or only its owner has the key.
                Err(why) => tracing::debug!(%why, "a drill leaves a path out"),
            }
        }
    }

    /// Returns up to `count` random entries of a directory, smallest first, or `None` for a file.
    async fn children(&self, item: &RestoreTestItem, count: usize) -> Result<Option<Vec<RestoreTestItem>>> {
        if item.place.as_ref().is_some_and(|(_, entry)| entry.cid.codec == Codec::Raw) {
            return Ok(None);
        }
        let node = Arc::new(self.open(item).await?);
        if !node.node().is_directory() {
            return Ok(node.node().file_size().is_none().then(Vec::new));
        }
        let mut entries = self.inspect.entries(&node, &item.reference).await?;
        entries.shuffle(&mut rand::rng());
        entries.truncate(count);
        entries.sort_by_key(|entry| entry.tsize);
        let child = |entry: DirectoryEntry| RestoreTestItem {
            reference: format!("{}/{}", item.reference, entry.name),
            place: Some((node.clone(), entry)),
        };
        Ok(Some(entries.into_iter().map(child).collect()))
    }

    async fn open(&self, item: &RestoreTestItem) -> Result<ResolvedNode> {
        match &item.place {
            Some((directory, entry)) => self.inspect.resolve_child(directory, entry.clone(), &item.reference).await,
            None => self.inspect.resolve(&item.reference).await,
        }
    }

    async fn read(&mut self, export: &ExportService, file: &RestoreTestItem) -> Result<(), ExportError> {
        let node = self.open(file).await?;
        let size = node.node().file_size().unwrap_or(0);
        let length = size.min(MAX_FILE_BYTES);
        let mut pieces = export.read(node, &file.reference, rand::random_range(0..=size - length), Some(length))?;
        while let Some(piece) = pieces.try_next().await? {
            self.outcome.bytes += piece.len() as u64;
        }
        Ok(())
    }
}
