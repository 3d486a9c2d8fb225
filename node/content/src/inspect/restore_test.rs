//! Runs a restore test, which reads a random sample of files from the other machines only, as if this machine were
//! lost.
//!
//! The sample is drawn from the root downwards, so its cost does not grow with the number of files. Files in a
//! directory with more than 200,000 entries are never sampled, because such a directory cannot be listed.

use std::sync::Arc;

use futures::TryStreamExt as _;
use p2p_node_cluster::copies::fetch::FetchPurpose;
use p2p_node_util::{boxed, progress::JobProgress};
use p2p_protocol::{Codec, dag::DirectoryEntry};
use rand::seq::SliceRandom as _;
use tokio::sync::watch::Sender;

use super::{Inspect, ReadError, ResolvedNode, Result};
use crate::export::{ExportError, ExportService};

/// Number of files to sample. If 1 % of the files are damaged, a sample of this size detects it with 95 % probability.
pub const RESTORE_TEST_FILES: usize = 300;
/// A restore test ends early once it has read this many bytes.
const MAX_BYTES: u64 = 256 << 20;
/// Maximum bytes read per file. A larger file is sampled by a random range of this size, so that it does not use up the
/// whole byte budget.
const MAX_FILE_BYTES: u64 = 32 << 20;
/// A restore test stops after this many failures, because each failure waits for every peer and further failures add no
/// information.
const MAX_FAILURES: usize = 20;
/// Maximum directory depth, which bounds the recursion. Deeper files are not sampled.
const MAX_DEPTH: usize = 64;

/// The result of a restore test.
#[derive(Clone, Default, Debug)]
pub struct RestoreTestOutcome {
    /// Number of files that were read successfully.
    pub files: u64,
    /// Total content bytes read.
    pub bytes: u64,
    /// References to the files and folders that could not be read.
    pub failed: Vec<String>,
}

struct RestoreTestItem {
    reference: String,
    /// The item's parent directory and its entry there, or `None` if the item is resolved from `reference`.
    place: Option<(Arc<ResolvedNode>, DirectoryEntry)>,
}

struct RestoreTest {
    inspect: Inspect,
    sample: Vec<RestoreTestItem>,
    outcome: RestoreTestOutcome,
}

impl Inspect {
    /// Runs a restore test that reads the `suspects` and a random sample of the files in `names`. `names` must be
    /// sorted by size. Cancel-safe.
    #[boxed]
    pub async fn test_restore(
        &self,
        export: &ExportService,
        suspects: Vec<String>,
        names: Vec<String>,
        progress: &Sender<JobProgress>,
    ) -> RestoreTestOutcome {
        let inspect = Self { fetch: self.fetch.for_purpose(FetchPurpose::RestoreTest), ..self.clone() };
        let mut test = RestoreTest { inspect, sample: Vec::new(), outcome: RestoreTestOutcome::default() };
        let items =
            |of: Vec<String>| of.into_iter().map(|reference| RestoreTestItem { reference, place: None }).collect();
        test.draw(items(suspects), MAX_FAILURES, 0).await;
        let suspected = test.sample.len();
        test.draw(items(names), RESTORE_TEST_FILES, 0).await;
        test.sample[suspected..].shuffle(&mut rand::rng());

        for (number, file) in std::mem::take(&mut test.sample).into_iter().enumerate() {
            if test.has_given_up() || number >= suspected && test.outcome.bytes >= MAX_BYTES {
                break;
            }
            match test.read(export, &file).await {
                Ok(()) => test.outcome.files += 1,
                Err(why) => test.fail(file.reference, &why),
            }
            progress.send_modify(|now| now.bytes = test.outcome.bytes);
        }
        test.outcome
    }
}

impl RestoreTest {
    fn has_given_up(&self) -> bool {
        self.outcome.failed.len() >= MAX_FAILURES
    }

    fn fail(&mut self, reference: String, why: &dyn std::error::Error) {
        tracing::debug!(%why, "the restore test cannot read a file");
        if !self.outcome.failed.contains(&reference) {
            self.outcome.failed.push(reference);
        }
    }

    /// Grows the sample to `goal` files, drawing an equal share from each item. If an item has fewer files than its
    /// share, the remainder goes to the later items.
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
                // Other errors are not failures: the item was removed in the meantime, or only its owner has the key.
                Err(why) => tracing::debug!(%why, "the restore test skips a path"),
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
