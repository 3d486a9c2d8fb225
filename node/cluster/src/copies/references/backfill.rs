//! Adds rows for stored chunks that have none, page by page.
//!
//! Needed after a rebuild, which misses concurrent puts, and after failures.

use p2p_node_store::StoreError;
use p2p_protocol::{ChunkRef, Key, replication::references::RowChange};

use super::{PAGE, ReferenceTable};

impl ReferenceTable {
    /// Adds the missing rows for a page of stored chunks strictly after `after`, as if each had just arrived. Returns
    /// the number added and the next cursor, or `None` at the end. Blocks.
    ///
    /// # Errors
    /// Fails if the index cannot be read or written.
    pub fn backfill(&self, after: Option<Key>) -> Result<(u64, Option<Key>), StoreError> {
        let page = self.inner.store.scan(after, PAGE)?;
        let now = self.local_time();
        let mut made = Vec::new();
        for held in &page {
            let key = held.key();
            // An undecodable row counts as missing.
            if self.row(&key)?.is_none() {
                made.push((key, RowChange::Renew(*held, now)));
            }
        }
        let count = made.len() as u64;
        self.apply_all(made.into_iter())?;
        let last = page.last().filter(|_| page.len() == PAGE);
        Ok((count, last.map(ChunkRef::key)))
    }
}
