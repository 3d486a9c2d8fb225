//! Reads or removes all records under a key prefix, a page at a time.

use bytes::Bytes;

use super::{Store, StoreError, index::paged};

/// Records per page: about 200 KiB of publications.
const PAGE: usize = 256;

impl Store {
    /// Returns up to `limit` intact records under `prefix`, in key order, strictly after `after`. A page shorter than
    /// `limit` is the last. Blocks on disk I/O for each value.
    pub fn records(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, StoreError> {
        let mut found = Vec::new();
        let mut after = after.map(Bytes::copy_from_slice);
        // Skipped damaged records must not shorten the page.
        while found.len() < limit {
            let page = self.with_index(|table| table.values(prefix, after.as_deref(), limit - found.len()))?;
            let Some((last, _)) = page.last() else { break };
            after = Some(last.clone());
            for (key, indexed) in page {
                let value = self.read_value(&key, indexed)?;
                found.extend(value.map(|value| (key, value)));
            }
        }
        Ok(found)
    }

    /// Iterates over the records under `prefix` in key order, and stops after an error. Blocks on disk I/O.
    pub fn each_record<'a>(&'a self, prefix: &'a [u8]) -> impl Iterator<Item = Result<(Bytes, Bytes), StoreError>> {
        paged(PAGE, move |after: Option<Bytes>| self.records(prefix, after.as_deref(), PAGE))
    }

    /// Removes the records under `prefix`; durable on return. A failure or a crash may leave any of them.
    pub async fn remove_records(&self, prefix: &[u8]) -> Result<(), StoreError> {
        let mut after = None::<Bytes>;
        loop {
            let page = self.records(prefix, after.as_deref(), PAGE)?;
            let Some((last, _)) = page.last() else { return Ok(()) };
            after = Some(last.clone());
            self.change_records(page.into_iter().map(|(key, _)| (key, None)).collect()).await?;
        }
    }
}
