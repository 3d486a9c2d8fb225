//! External merge sort that counts a DAG's distinct chunks and lists them in manifest order, in bounded memory.
//!
//! Each full buffer of records is sorted and appended as a run to an anonymous file, which disappears with the process.
//! At the end the runs are merged and duplicates dropped (Knuth, The Art of Computer Programming, volume 3, section
//! 5.4). Each record has a number of uses, which may be negative. A chunk is in the set if their sum is positive.

mod saved;

use std::{
    cmp::Reverse,
    collections::BinaryHeap,
    fs::File,
    io,
    ops::Range,
    path::{Path, PathBuf},
};

use futures::future::try_join_all;
use p2p_node_platform::PositionedIo as _;
use p2p_node_util::blocking::{BlockingError, BlockingPool};
use p2p_protocol::{
    Chunk, ChunkRef, Cid, Codec, HashCode, Key, Multihash,
    manifest::{ChunkListing, LEAF_ENTRIES, ManifestForm, ManifestWriteError, ManifestWriter},
};

pub use self::saved::{SavedChunks, SetLabel};
use crate::inspect::ReadError;

/// Record layout: key, codec, hash function, digest, length, uses. Byte order equals manifest order: by key, then by
/// codec. The key is stored because deriving it would cost a hash for each comparison.
const RECORD_BYTES: usize = USES_AT + 8;
const USES_AT: usize = KEY_BYTES + 1 + 1 + 32 + 4;
const KEY_BYTES: usize = 32;
/// Records buffered in memory (4.9 MiB) before a run is written to disk.
const RUN_RECORDS: usize = 64 * 1024;
/// After `park`, a set keeps at most the run length divided by this number in memory. Writing even smaller runs to disk
/// would soon fragment the set.
const PARKED_DIVISOR: usize = 4;
/// Manifest entries per step: 320 KiB of chunks. This bounds memory and the time for which a step holds its thread.
const STEP_ENTRIES: usize = 64 * LEAF_ENTRIES;
/// Total read-ahead of the merge across all runs, in bytes. It does not exceed the size of the sort buffer.
const MERGE_BYTES: usize = 4 << 20;

/// Records per read when a run is read in sequence.
const READ_RECORDS: usize = 1024;
/// The number of records that are read in sequence in the time of one binary search on disk.
const RECORDS_PER_SEARCH: u64 = 256;

type SortRecord = [u8; RECORD_BYTES];

/// Returns whether two records describe the same chunk.
fn is_same_chunk(a: &SortRecord, b: &SortRecord) -> bool {
    a[..KEY_BYTES] == b[..KEY_BYTES]
}

fn uses_of(record: &SortRecord) -> i64 {
    record.last_chunk().copied().map_or(0, i64::from_be_bytes)
}

/// Adds the use count of `other` to `record` if the two are otherwise equal. Returns whether they were merged.
fn absorb(record: &mut SortRecord, other: &SortRecord) -> bool {
    let is_equal = record[..USES_AT] == other[..USES_AT];
    if is_equal {
        let sum = uses_of(record).saturating_add(uses_of(other));
        record[USES_AT..].copy_from_slice(&sum.to_be_bytes());
    }
    is_equal
}

/// Sorts the records, sums the use counts of equal records, and drops those whose sum is zero.
fn sort_and_sum(records: &mut Vec<SortRecord>) {
    records.sort_unstable();
    records.dedup_by(|next, kept| absorb(kept, next));
    records.retain(|record| uses_of(record) != 0);
}

/// Returns those of the sorted `records` that have `key`.
fn with_key<'a>(records: &'a [SortRecord], key: &'a Key) -> impl Iterator<Item = &'a SortRecord> {
    let first = records.partition_point(|record| record[..KEY_BYTES] < key.0[..]);
    records[first..].iter().take_while(|record| record.starts_with(&key.0))
}

/// A set of chunks that spills to disk. Spilling blocks, so keep it off async tasks.
#[derive(Debug)]
pub struct DistinctChunks {
    directory: PathBuf,
    run_records: usize,
    buffer: Vec<SortRecord>,
    spilled: Option<SpillFile>,
}

#[derive(Debug)]
struct SpillFile {
    file: File,
    /// End offset of each run, in records.
    ends: Vec<u64>,
}

impl SpillFile {
    /// Returns the records that have one of the sorted `keys`.
    fn find(&self, keys: &[Key]) -> io::Result<Vec<SortRecord>> {
        let mut found = Vec::new();
        let mut start = 0;
        for &end in &self.ends {
            if (end - start) / RECORDS_PER_SEARCH > keys.len() as u64 {
                keys.iter().try_for_each(|key| self.search(start..end, key, &mut found))?;
            } else {
                let mut run = RunReader::new(start..end, READ_RECORDS);
                while let Some(record) = run.pop(&self.file)? {
                    if keys.binary_search_by(|key| key.0[..].cmp(&record[..KEY_BYTES])).is_ok() {
                        found.push(record);
                    }
                }
            }
            start = end;
        }
        Ok(found)
    }

    /// Appends the records of `run` with `key` to `found`, by a binary search.
    fn search(&self, run: Range<u64>, key: &Key, found: &mut Vec<SortRecord>) -> io::Result<()> {
        let read = |at: u64| {
            let mut record = [0; RECORD_BYTES];
            self.file.read_exact_at(&mut record, at * RECORD_BYTES as u64).map(|()| record)
        };
        let Range { start: mut low, end: mut high } = run;
        while low < high {
            let middle = u64::midpoint(low, high);
            if read(middle)?[..KEY_BYTES] < key.0[..] { low = middle + 1 } else { high = middle }
        }
        for at in low..run.end {
            match read(at)? {
                record if record.starts_with(&key.0) => found.push(record),
                _ => break,
            }
        }
        Ok(())
    }
}

impl DistinctChunks {
    /// Creates an empty set that spills to `directory` (the node's `tmp`), which is created on demand.
    pub fn new(directory: &Path) -> Self {
        Self::with_run(directory, RUN_RECORDS)
    }

    /// Creates an empty set with a custom run length.
    pub fn with_run(directory: &Path, run_records: usize) -> Self {
        Self { directory: directory.to_owned(), run_records, buffer: Vec::new(), spilled: None }
    }

    /// Creates an empty set with the same directory and run length.
    pub fn empty_clone(&self) -> Self {
        Self::with_run(&self.directory, self.run_records)
    }

    /// Adds a chunk and its length. Duplicates are allowed.
    pub fn push(&mut self, cid: &Cid, bytes: u32) -> io::Result<()> {
        self.add_uses(cid, bytes, 1)
    }

    /// Adds a chunk that a DAG walk has visited, whose link can state any length. This writes to disk only once per
    /// 65,536 chunks, so a walk may call it on an async task.
    pub(crate) fn push_visited(&mut self, cid: Cid, bytes: u64) -> Result<(), ReadError> {
        let pushed = self.push(&cid, u32::try_from(bytes).unwrap_or(u32::MAX));
        pushed.map_err(|why| ReadError::scratch(&self.directory, &why))
    }

    /// Adds `uses` to the use count of a chunk. A negative value decreases the count.
    pub fn add_uses(&mut self, cid: &Cid, bytes: u32, uses: i64) -> io::Result<()> {
        let mut record = [0; RECORD_BYTES];
        record[..32].copy_from_slice(&Key::from(&cid.hash).0);
        record[32] = cid.codec.code();
        record[33] = cid.hash.code.code();
        record[34..66].copy_from_slice(&cid.hash.digest);
        record[66..USES_AT].copy_from_slice(&bytes.to_be_bytes());
        record[USES_AT..].copy_from_slice(&uses.to_be_bytes());
        self.push_record(record)
    }

    /// Adds all chunks of `other`.
    pub fn append(&mut self, other: Self) -> io::Result<()> {
        if let Some(SpillFile { file, ends }) = other.spilled {
            let end = ends.last().copied().unwrap_or(0);
            let mut all = RunReader::new(0..end, READ_RECORDS);
            while let Some(record) = all.pop(&file)? {
                self.push_record(record)?;
            }
        }
        other.buffer.into_iter().try_for_each(|record| self.push_record(record))
    }

    fn push_record(&mut self, record: SortRecord) -> io::Result<()> {
        self.buffer.push(record);
        if self.buffer.len() >= self.run_records { self.spill() } else { Ok(()) }
    }

    /// Returns the number of distinct chunks.
    pub fn count(self) -> io::Result<u64> {
        let mut sorted = self.sorted()?;
        let mut count = 0;
        while sorted.next_record()?.is_some() {
            count += 1;
        }
        Ok(count)
    }

    /// Returns each multihash once, in key order, with the lowest codec seen for it.
    pub fn sorted(mut self) -> io::Result<SortedChunks> {
        let Some(_) = &self.spilled else {
            sort_and_sum(&mut self.buffer);
            return Ok(SortedChunks { last: None, source: SortSource::Memory(self.buffer.into_iter()) });
        };
        self.spill()?;
        // The buffer is freed so that the merge can use its memory.
        self.buffer = Vec::new();
        let Some(spilled) = self.spilled.take() else { return Err(io::ErrorKind::Other.into()) };
        Ok(SortedChunks { last: None, source: SortSource::Disk(RunMerger::new(spilled)?) })
    }

    /// Like [`sorted`](Self::sorted), but keeps the set.
    pub fn snapshot(&mut self) -> io::Result<SortedChunks> {
        if self.spilled.is_some() {
            self.spill()?;
        }
        // Written runs never change, so the set and its snapshot can share one file.
        let share = |of: &SpillFile| of.file.try_clone().map(|file| SpillFile { file, ends: of.ends.clone() });
        let spilled = self.spilled.as_ref().map(share).transpose()?;
        Self { buffer: self.buffer.clone(), spilled, ..self.empty_clone() }.sorted()
    }

    /// Returns the keys with a non-zero use count, or `None` if the set has spilled to disk or has more than `limit`
    /// records.
    pub fn few_keys(&mut self, limit: usize) -> Option<Vec<Key>> {
        sort_and_sum(&mut self.buffer);
        let keys = self.buffer.iter().filter_map(|record| record.first_chunk().copied().map(Key));
        (self.spilled.is_none() && self.buffer.len() <= limit).then(|| keys.collect())
    }

    /// Returns what [`sorted`](Self::sorted) would list for each distinct key, in key order.
    pub fn look_up(&mut self, mut keys: Vec<Key>) -> io::Result<Vec<(Key, Option<ChunkRef>)>> {
        keys.sort_unstable_by_key(|key| key.0);
        keys.dedup();
        sort_and_sum(&mut self.buffer);
        let mut found = self.spilled.as_ref().map(|spilled| spilled.find(&keys)).transpose()?.unwrap_or_default();
        found.extend(keys.iter().flat_map(|key| with_key(&self.buffer, key)));
        sort_and_sum(&mut found);
        let listed = |key: &Key| with_key(&found, key).find(|record| uses_of(record) > 0).map(decode_record);
        Ok(keys.iter().map(|key| (*key, listed(key))).collect())
    }

    /// Returns whether updates have left far more runs on disk than a set with `chunks` chunks needs.
    pub fn is_fragmented(&self, chunks: u64) -> bool {
        self.spilled
            .as_ref()
            .is_some_and(|spilled| spilled.ends.len() as u64 > 16 + 4 * chunks / self.run_records as u64)
    }

    /// Frees most of the memory of a set that is kept for later. On a full disk, the records stay in memory.
    pub fn park(&mut self) {
        sort_and_sum(&mut self.buffer);
        if self.buffer.len() > self.run_records / PARKED_DIVISOR
            && let Err(error) = self.write_run()
        {
            tracing::debug!(%error, "cannot move a set of chunks to the disk");
        }
        self.buffer.shrink_to_fit();
    }

    fn spill(&mut self) -> io::Result<()> {
        sort_and_sum(&mut self.buffer);
        if self.buffer.is_empty() || self.buffer.len() < self.run_records / 2 && self.spilled.is_none() {
            // The buffer held mostly duplicates and has space again.
            return Ok(());
        }
        self.write_run()
    }

    /// Appends the buffer, which must be sorted, to the file.
    fn write_run(&mut self) -> io::Result<()> {
        let spilled = match &mut self.spilled {
            Some(spilled) => spilled,
            None => {
                std::fs::create_dir_all(&self.directory)?;
                let file = tempfile::tempfile_in(&self.directory)?;
                self.spilled.insert(SpillFile { file, ends: Vec::new() })
            }
        };
        let start = spilled.ends.last().copied().unwrap_or(0);
        spilled.file.write_all_at(self.buffer.as_flattened(), start * RECORD_BYTES as u64)?;
        spilled.ends.push(start + self.buffer.len() as u64);
        self.buffer.clear();
        Ok(())
    }
}

/// Distinct chunks in the order of a manifest. Reading blocks.
#[derive(Debug)]
pub struct SortedChunks {
    last: Option<SortRecord>,
    source: SortSource,
}

#[derive(Debug)]
enum SortSource {
    Memory(std::vec::IntoIter<SortRecord>),
    Disk(RunMerger),
}

impl SortSource {
    fn next(&mut self) -> io::Result<Option<SortRecord>> {
        match self {
            Self::Memory(records) => Ok(records.next()),
            Self::Disk(merge) => merge.next(),
        }
    }
}

impl SortedChunks {
    /// Returns up to `limit` more entries, or none at the end. Lengths are not validated: those taken from links may
    /// exceed the maximum chunk size.
    pub fn take(&mut self, limit: usize) -> io::Result<Vec<ChunkRef>> {
        let mut taken = Vec::new();
        while taken.len() < limit
            && let Some(record) = self.next_record()?
        {
            taken.push(decode_record(&record));
        }
        Ok(taken)
    }

    /// Builds the listing and passes any chunks of its flat manifest to `put`. Also returns the number of listed
    /// chunks.
    pub(crate) async fn into_listing<T, E: From<BlockingError>, F: Future<Output = Result<T, E>>>(
        self,
        blocking: &BlockingPool,
        put: impl Fn(Chunk) -> F,
        scratch_error: impl Fn(io::Error) -> E,
        manifest_error: impl Fn(ManifestWriteError) -> E,
    ) -> Result<(ChunkListing, u64), E> {
        // Concurrent puts share a commit.
        let put_all = |_, chunks: Vec<Chunk>| try_join_all(chunks.into_iter().map(&put));
        self.list_in_steps(ManifestForm::Flat, blocking, put_all, scratch_error, manifest_error).await
    }

    /// Like [`into_listing`](Self::into_listing), but passes the entries and manifest chunks of each step to `on_step`.
    pub async fn list_in_steps<T, E: From<BlockingError>, F: Future<Output = Result<T, E>>>(
        mut self,
        form: ManifestForm,
        blocking: &BlockingPool,
        on_step: impl Fn(Vec<ChunkRef>, Vec<Chunk>) -> F,
        scratch_error: impl Fn(io::Error) -> E,
        manifest_error: impl Fn(ManifestWriteError) -> E,
    ) -> Result<(ChunkListing, u64), E> {
        let mut writer = ManifestWriter::with_form(form);
        loop {
            let step = blocking.run(move || {
                let pushed = self.take(STEP_ENTRIES).map(|entries| {
                    let mut chunks = Vec::new();
                    entries.iter().try_for_each(|entry| writer.push(*entry, &mut chunks)).map(|()| (entries, chunks))
                });
                (pushed, self, writer)
            });
            let pushed;
            (pushed, self, writer) = step.await?;
            let (entries, mut chunks) = pushed.map_err(&scratch_error)?.map_err(&manifest_error)?;
            if entries.is_empty() {
                let (count, listing) = (writer.entries(), writer.finish_listing(&mut chunks));
                return on_step(entries, chunks).await.map(|_| (listing, count));
            }
            on_step(entries, chunks).await?;
        }
    }

    fn next_record(&mut self) -> io::Result<Option<SortRecord>> {
        loop {
            let Some(record) = self.source.next()? else { return Ok(None) };
            if uses_of(&record) > 0 && !self.last.is_some_and(|last| is_same_chunk(&last, &record)) {
                self.last = Some(record);
                return Ok(Some(record));
            }
        }
    }
}

fn decode_record(record: &SortRecord) -> ChunkRef {
    let mut digest = [0; 32];
    digest.copy_from_slice(&record[34..66]);
    let length = u32::from_be_bytes([record[66], record[67], record[68], record[69]]);
    // `push` wrote both codes from valid enum values, so the fallbacks are never used.
    let codec = Codec::from_code(u64::from(record[32])).unwrap_or(Codec::Raw);
    let code = HashCode::from_code(u64::from(record[33])).unwrap_or(HashCode::Blake3);
    ChunkRef { cid: Cid { codec, hash: Multihash { code, digest } }, length }
}

#[derive(Debug)]
struct RunMerger {
    file: File,
    runs: Vec<RunReader>,
    heads: BinaryHeap<Reverse<(SortRecord, usize)>>,
}

impl RunMerger {
    fn new(SpillFile { file, ends }: SpillFile) -> io::Result<Self> {
        let ahead = (MERGE_BYTES / RECORD_BYTES / ends.len().max(1)).max(16);
        let mut merge = Self { file, runs: Vec::with_capacity(ends.len()), heads: BinaryHeap::new() };
        let mut start = 0;
        for (index, end) in ends.into_iter().enumerate() {
            merge.runs.push(RunReader::new(start..end, ahead));
            start = end;
            merge.advance_run(index)?;
        }
        Ok(merge)
    }

    fn next(&mut self) -> io::Result<Option<SortRecord>> {
        let Some(Reverse((mut record, index))) = self.heads.pop() else { return Ok(None) };
        self.advance_run(index)?;
        while let Some(&Reverse((next, index))) = self.heads.peek()
            && absorb(&mut record, &next)
        {
            self.heads.pop();
            self.advance_run(index)?;
        }
        Ok(Some(record))
    }

    fn advance_run(&mut self, index: usize) -> io::Result<()> {
        let next = self.runs[index].pop(&self.file)?;
        self.heads.extend(next.map(|record| Reverse((record, index))));
        Ok(())
    }
}

/// Buffered reader of one sorted run.
#[derive(Debug)]
struct RunReader {
    next: u64,
    end: u64,
    ahead: usize,
    buffer: Vec<SortRecord>,
    at: usize,
}

impl RunReader {
    fn new(run: Range<u64>, ahead: usize) -> Self {
        Self { next: run.start, end: run.end, ahead, buffer: Vec::new(), at: 0 }
    }

    fn pop(&mut self, file: &File) -> io::Result<Option<SortRecord>> {
        if self.at == self.buffer.len() {
            let records = usize::try_from(self.end - self.next).unwrap_or(usize::MAX).min(self.ahead);
            if records == 0 {
                return Ok(None);
            }
            self.buffer.resize(records, [0; RECORD_BYTES]);
            file.read_exact_at(self.buffer.as_flattened_mut(), self.next * RECORD_BYTES as u64)?;
            self.next += records as u64;
            self.at = 0;
        }
        self.at += 1;
        Ok(Some(self.buffer[self.at - 1]))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn cid(number: u32) -> Cid {
        Cid::of(Codec::Raw, &number.to_be_bytes())
    }

    fn all(mut sorted: SortedChunks) -> Vec<ChunkRef> {
        let mut taken = Vec::new();
        loop {
            let next = sorted.take(7).expect("it can be read");
            if next.is_empty() {
                return taken;
            }
            taken.extend(next);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

        #[test]
        fn deduplicates_and_sorts_in_manifest_order(
            numbers in prop::collection::vec((0_u32..400, any::<bool>()), 0..2000),
            run in 1_usize..300,
        ) {
            let directory = tempfile::tempdir().expect("a directory");
            let mut distinct = DistinctChunks::with_run(&directory.path().join("tmp"), run);
            let mut set = BTreeMap::new();
            for (number, node) in numbers {
                // The same multihash under two codecs counts as one chunk.
                let codec = if node { Codec::DagPb } else { Codec::Raw };
                let cid = Cid { codec, ..cid(number) };
                distinct.push(&cid, number).expect("enough space");
                let entry = ChunkRef { cid, length: number };
                let lower = set.entry(entry.key()).or_insert(entry);
                lower.cid = lower.cid.min(cid);
            }
            let taken = all(distinct.sorted().expect("it can be read"));
            prop_assert!(taken.iter().eq(set.values()));
        }
    }

    #[test]
    fn looks_up_few_keys_and_many_alike() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let mut distinct = DistinctChunks::with_run(directory.path(), 2000);
        (0..5000).try_for_each(|number| distinct.push(&cid(number), number))?;
        (0..5000).step_by(2).try_for_each(|number| distinct.add_uses(&cid(number), number, -1))?;
        for numbers in [0..3, 4998..5001, 0..5001] {
            let entry = |number| ChunkRef { cid: cid(number), length: number };
            let listed = |number| (entry(number).key(), (number % 2 == 1).then(|| entry(number)));
            let expected = BTreeMap::from_iter(numbers.map(listed));
            let found = distinct.look_up(expected.keys().rev().copied().collect())?;
            assert_eq!(found, Vec::from_iter(expected));
        }
        Ok(())
    }

    #[test]
    fn spills_only_when_full_and_leaves_no_file() {
        let directory = tempfile::tempdir().expect("a directory");
        let tmp = directory.path().join("tmp");
        let mut distinct = DistinctChunks::with_run(&tmp, 100);
        (0..99).for_each(|number| distinct.push(&cid(number), 4).expect("no disk is needed"));
        assert!(!tmp.exists());
        (0..1000).for_each(|number| distinct.push(&cid(number), 4).expect("enough space"));
        let names = || std::fs::read_dir(&tmp).expect("it was made").count();
        assert_eq!(names(), usize::from(cfg!(windows)), "the file has a name only on Windows, until it is closed");
        assert_eq!({ distinct }.count().expect("it can be read"), 1000);
        assert_eq!(names(), 0);
    }
}
