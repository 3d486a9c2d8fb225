//! Builds the JSON output of a finished `get`.

use std::{collections::BTreeMap, time::Duration};

use p2p_node_content::export::ExportOutcome;

use super::{Got, SkippedFile};

impl Got {
    /// Builds the report of a finished `get`.
    pub fn of(written: ExportOutcome, took: Duration, labels: BTreeMap<String, String>) -> Self {
        Self {
            cid: written.root.to_string(),
            path: written.path.display().to_string(),
            size: written.size,
            seconds: took.as_secs_f64(),
            chunks: written.chunks,
            from: written.from.into_iter().map(|(peer, bytes)| (peer.to_base58(), bytes)).collect(),
            labels,
            others: Vec::new(),
            skipped: written.skipped.into_iter().map(SkippedFile::of).collect(),
            notes: written.notes,
            aside: written.aside.map(|path| path.display().to_string()),
        }
    }
}
