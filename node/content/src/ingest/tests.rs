//! Tests that ingest real files and trees into an in-memory sink.

mod listing;

#[cfg(unix)]
use std::os::unix::fs::symlink;
use std::{collections::BTreeMap, fs, sync::Mutex};

use futures::future::BoxFuture;
use p2p_node_util::worker::TaskGroup;
use p2p_protocol::dag::{self, DagNode};

use super::{batch::BATCH_CHUNKS, chunk_set::IngestMarker, *};
use p2p_node_store::PutOutcome;

/// Stores chunks in a map after a short delay, so that they complete out of order.
#[derive(Default)]
struct MemorySink(Mutex<BTreeMap<Cid, Chunk>>);

impl MemorySink {
    async fn submit(&self, chunk: Chunk) -> Result<PutOutcome, StoreError> {
        for _ in 0..chunk.cid().hash.digest[0] % 4 {
            tokio::task::yield_now().await;
        }
        let known = self.0.lock().expect("not poisoned").insert(*chunk.cid(), chunk).is_some();
        Ok(if known { PutOutcome::Existing } else { PutOutcome::New })
    }
}

impl ChunkSink for MemorySink {
    async fn submit_all(&self, chunks: Vec<Chunk>) -> Result<u64, StoreError> {
        let outcomes = futures::future::try_join_all(chunks.into_iter().map(|chunk| self.submit(chunk))).await?;
        Ok(outcomes.into_iter().filter(|put| *put == PutOutcome::New).count() as u64)
    }

    fn copies(&self) -> u64 {
        0
    }
}

#[derive(Debug)]
struct SubmittedDag {
    outcome: ReaderOutcome,
    chunks: u64,
    chunks_new: u64,
    listing: ChunkListing,
}

/// Submits the content and its flat manifest.
async fn submit_all(
    reader: impl BatchReader,
    sink: &impl ChunkSink,
    distinct: DistinctChunks,
    (shown, previous): (&str, &dyn PreviousVersion),
    progress: &watch::Sender<JobProgress>,
    blocking: &BlockingPool,
) -> Result<SubmittedDag> {
    let read =
        submit_content(reader, sink, super::IngestChunkSet::new(distinct), (shown, previous), progress, blocking)
            .await?;
    let (listing, chunks) = super::listing::list(read.distinct, ManifestForm::Flat, sink, shown, blocking).await?;
    Ok(SubmittedDag { outcome: read.outcome, chunks, chunks_new: read.chunks_new, listing })
}

struct IngestFixture {
    directory: tempfile::TempDir,
    sink: MemorySink,
    has_placeholder: fn(&p2p_node_platform::Dir, &std::ffi::OsStr) -> bool,
}

impl IngestFixture {
    fn new() -> Self {
        Self {
            directory: tempfile::tempdir().expect("a directory"),
            sink: MemorySink::default(),
            has_placeholder: |_, _| false,
        }
    }

    fn path(&self) -> PathBuf {
        self.directory.path().join("tree")
    }

    fn data(&self) -> PathBuf {
        self.directory.path().join("tree/data")
    }

    fn write(&self, name: &str, bytes: &[u8]) {
        let path = self.path().join(name);
        fs::create_dir_all(path.parent().expect("it is below the tree")).expect("a directory");
        fs::write(path, bytes).expect("a file");
    }

    fn reader(&self, options: ReadOptions) -> FallbackReader {
        let tree = TreeReader::open(&self.path(), "tree", options, None).expect("it is there");
        FallbackReader::new(tree, Arc::new(NoPreviousVersion))
    }

    async fn add_at(&self, path: &Path, options: ReadOptions) -> Result<SubmittedDag> {
        self.add_after(path, options, Arc::new(NoPreviousVersion)).await
    }

    async fn add_after(
        &self,
        path: &Path,
        options: ReadOptions,
        previous: Arc<dyn PreviousVersion>,
    ) -> Result<SubmittedDag> {
        let mut reader = TreeReader::open(path, "tree", options, Some(&self.data()))?;
        reader.has_placeholder = self.has_placeholder;
        let reader = FallbackReader::new(reader, previous.clone());
        let (progress, _) = watch::channel(JobProgress::default());
        submit_all(
            reader,
            &self.sink,
            DistinctChunks::new(&self.directory.path().join("tmp")),
            ("tree", &*previous),
            &progress,
            &BlockingPool::new(TaskGroup::detached()),
        )
        .await
    }

    async fn add(&self) -> Result<SubmittedDag> {
        self.add_at(&self.path(), ReadOptions::default()).await
    }

    fn chunk(&self, cid: &Cid) -> Chunk {
        self.sink.0.lock().expect("not poisoned")[cid].clone()
    }

    /// Returns the entries of the directory at `cid`.
    fn names(&self, cid: &Cid) -> BTreeMap<String, Cid> {
        let Ok(DagNode::Directory { entries, .. }) = dag::decode(&self.chunk(cid)) else {
            panic!("{cid} is no directory")
        };
        entries.into_iter().map(|entry| (entry.name, entry.cid)).collect()
    }
}

#[tokio::test]
async fn a_tree_is_added_whole() {
    let tree = IngestFixture::new();
    tree.write("one", b"first");
    tree.write(".hidden/two", b"second");
    tree.write("big", &vec![7; 5 << 20]);
    fs::create_dir(tree.path().join("empty")).expect("a directory");
    #[cfg(unix)]
    symlink("..", tree.path().join(".hidden/loop")).expect("a link");
    let read = tree.add().await.expect("it can be read");
    assert_eq!((read.outcome.kind, read.outcome.link.size), (ContentKind::Directory, 11 + (5 << 20)));
    let names = tree.names(&read.outcome.link.cid);
    assert_eq!(names.keys().collect::<Vec<_>>(), [".hidden", "big", "empty", "one"]);
    #[cfg(unix)]
    {
        let hidden = tree.names(&names[".hidden"]);
        let target = dag::decode(&tree.chunk(&hidden["loop"])).expect("it was made here");
        assert!(matches!(target, DagNode::Symlink { target, .. } if &*target == b".."));
    }
    // Two small leaves, one repeated large one and its root, three directories, and on Unix a link.
    let chunks = 7 + u64::from(cfg!(unix));
    assert_eq!((read.chunks, read.chunks_new), (chunks, chunks));
    assert_eq!(tree.sink.0.lock().expect("not poisoned").len() as u64, chunks);
    let again = tree.add().await.expect("it can be read again");
    assert_eq!((again.outcome.link, again.chunks, again.chunks_new), (read.outcome.link, chunks, 0));
    assert_eq!(hash_only(&tree.path(), "tree", ReadOptions::default(), None), Ok(read.outcome.link.cid));
}

#[tokio::test]
async fn many_small_files_make_a_sharded_directory() {
    let tree = IngestFixture::new();
    for number in 0..6000 {
        tree.write(&format!("a directory with a rather long name/file number {number}"), &number_bytes(number));
    }
    let read = tree.add().await.expect("it can be read");
    assert_eq!(read.outcome.link.size, 6000 * 4);
    // The sink also has the manifest: a root and leaves of 128 entries.
    let kept = tree.sink.0.lock().expect("not poisoned").len() as u64;
    assert_eq!(kept, read.chunks + 1 + read.chunks.div_ceil(128));
    assert!(read.chunks > 6002, "the directory is over 256 KiB and sharded");
}

fn number_bytes(number: u32) -> [u8; 4] {
    number.to_be_bytes()
}

/// Runs only on Linux, because other systems refuse to create file names that are not UTF-8.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn all_failures_are_reported_and_fail_the_add() {
    let tree = IngestFixture::new();
    tree.write("good", b"good");
    tree.write("below/also good", b"good");
    for name in [b"b\xffd", b"b\xfed"] {
        fs::write(tree.path().join(p2p_node_platform::os_str(name)), b"bytes").expect("a file");
    }
    let error = tree.add().await.expect_err("two things are wrong");
    assert!(matches!(error, AddError::Unreadable(_)), "{error:?}");
    for part in ["2 items in tree", "tree/b\u{fffd}d: its name"] {
        assert!(error.to_string().contains(part), "{part} is not in: {error}");
    }
    assert!(matches!(hash_only(&tree.path(), "tree", ReadOptions::default(), None), Err(AddError::Unreadable(_))));
    let read = tree.add_at(&tree.path(), keeping_going()).await.expect("the rest can be read");
    assert_eq!(tree.names(&read.outcome.link.cid).into_keys().collect::<Vec<_>>(), ["below", "good"]);
    assert_eq!(read.outcome.skipped.len(), 2);
}

fn keeping_going() -> ReadOptions {
    ReadOptions { keep_going: true, ..ReadOptions::default() }
}

#[cfg(unix)]
#[tokio::test]
async fn special_files_and_data_dir_are_left_out_and_counted() {
    let tree = IngestFixture::new();
    tree.write("below/file", b"good");
    let plain = tree.add().await.expect("it can be read");
    let made = std::process::Command::new("mkfifo").arg(tree.path().join("below/pipe")).status();
    assert!(made.expect("mkfifo runs").success());
    let _socket = std::os::unix::net::UnixListener::bind(tree.path().join("socket")).expect("a socket");
    tree.write("data/identity.key", b"of this node");
    symlink("../../elsewhere", tree.path().join("below/out")).expect("a link");
    symlink("../below/file", tree.path().join("below/in")).expect("a link");
    let read = tree.add().await.expect("special files do not fail the add");
    let notes = read.outcome.notes;
    assert_eq!(notes[0], "not included: 1 socket, 1 named pipe, this machine's own data directory");
    assert!(notes[1].starts_with("1 symbolic link leads out of the tree"), "{notes:?}");
    for link in ["below/out", "below/in"] {
        fs::remove_file(tree.path().join(link)).expect("it is there");
    }
    assert_eq!(tree.add().await.expect("it can be read").outcome.link, plain.outcome.link);
}

/// A previous version that contains a single file.
struct SingleFileVersion(DagLink);

impl PreviousVersion for SingleFileVersion {
    fn entry(&self, path: Vec<String>) -> BoxFuture<'_, Result<Option<PreviousEntry>, String>> {
        let known = path == ["below", "locked"];
        Box::pin(std::future::ready(Ok(known.then_some(PreviousEntry {
            link: self.0,
            kind: ContentKind::File,
            attributes: None,
        }))))
    }

    fn list(&self, root: Cid, mut distinct: DistinctChunks) -> BoxFuture<'_, Result<DistinctChunks, String>> {
        assert_eq!(root, self.0.cid);
        distinct.push(&root, self.0.size as u32).expect("it is in memory");
        Box::pin(std::future::ready(Ok(distinct)))
    }
}

#[tokio::test]
async fn unreadable_entry_keeps_its_previous_version() {
    let tree = IngestFixture::new();
    tree.write("below/locked", b"of last week");
    tree.write("other", b"other");
    let whole = tree.add().await.expect("it can be read");
    let below = tree.names(&whole.outcome.link.cid)["below"];
    let locked = tree.names(&below)["locked"];
    let link = DagLink { cid: locked, size: 12, tsize: 12 };
    // An invalid pattern file makes the entry unreadable even for the superuser.
    fs::remove_file(tree.path().join("below/locked")).expect("it is there");
    tree.write("below/locked/.p2pignore", b"\xc3(");
    let read = tree
        .add_after(&tree.path(), keeping_going(), Arc::new(SingleFileVersion(link)))
        .await
        .expect("the rest is there");
    assert_eq!(tree.names(&tree.names(&read.outcome.link.cid)["below"])["locked"], locked);
    assert_eq!(read.chunks, whole.chunks, "its chunks are listed");
    let [skipped] = read.outcome.skipped.as_slice() else { panic!("{:?}", read.outcome.skipped) };
    assert!(skipped.path == "tree/below/locked" && skipped.reason.ends_with("its previous version is kept"));
}

#[tokio::test]
async fn a_placeholder_is_neither_read_nor_deleted() {
    let mut tree = IngestFixture::new();
    tree.write("below/locked", b"of last week");
    let before = tree.add().await.expect("it can be read").outcome.link.cid;
    let link = DagLink { cid: tree.names(&tree.names(&before)["below"])["locked"], size: 12, tsize: 12 };
    for name in ["below/locked", "album/photo", "a.db", "a.db-wal"] {
        tree.write(name, &[1; 512]);
    }
    tree.has_placeholder = |_, name| name == "locked" || name == "album" || name == "a.db";
    let read = tree.add_after(&tree.path(), ReadOptions::default(), Arc::new(SingleFileVersion(link))).await;
    let outcome = read.expect("a placeholder is no failure").outcome;
    assert_eq!(tree.names(&outcome.link.cid).keys().collect::<Vec<_>>(), ["below"]);
    assert_eq!(tree.names(&tree.names(&outcome.link.cid)["below"])["locked"], link.cid);
    assert_eq!(outcome.notes, ["not included: 3 online-only items"]);
}

#[tokio::test]
async fn a_placeholder_in_a_repository_or_as_a_log_is_named() {
    let mut tree = IngestFixture::new();
    for name in [".git/HEAD", ".git/refs/heads/main", ".git/objects/ab/cd", "a.db", "a.db-wal"] {
        tree.write(name, &[1; 512]);
    }
    tree.has_placeholder = |_, name| name == "cd" || name == "a.db-wal";
    let skipped = tree.add_at(&tree.path(), keeping_going()).await.expect("the rest is there").outcome.skipped;
    assert_eq!(skipped.iter().map(|entry| &entry.path).collect::<Vec<_>>(), ["tree/.git/objects/ab/cd", "tree/a.db"]);
}

#[tokio::test]
async fn the_index_of_a_database_is_left_out_and_a_namesake_is_not() {
    let tree = IngestFixture::new();
    tree.write("a.db", &[1; 512]);
    for name in ["a.db-wal", "a.db-shm", "notes", "notes-shm", "posix-shm"] {
        tree.write(name, b"text");
    }
    let names = tree.names(&tree.add().await.expect("it can be read").outcome.link.cid);
    assert_eq!(names.keys().collect::<Vec<_>>(), ["a.db", "a.db-wal", "notes", "notes-shm", "posix-shm"]);
}

#[tokio::test]
async fn a_database_keeps_an_excluded_log_and_a_namesake_does_not() {
    let tree = IngestFixture::new();
    tree.write("a.db", &[1; 512]);
    for name in ["a.db-journal", "travel", "travel-journal"] {
        tree.write(name, b"text");
    }
    let options = ReadOptions { exclude: vec!["*-journal".into()], ..ReadOptions::default() };
    let names = tree.names(&tree.add_at(&tree.path(), options).await.expect("it can be read").outcome.link.cid);
    assert_eq!(names.keys().collect::<Vec<_>>(), ["a.db", "a.db-journal", "travel"]);
}

#[tokio::test]
async fn a_file_that_has_left_a_stub_of_icloud_is_not_deleted() {
    let tree = IngestFixture::new();
    tree.write("below/.locked.icloud", b"stub");
    let link = DagLink { cid: Cid::of(p2p_protocol::Codec::Raw, b"of last week"), size: 12, tsize: 12 };
    let read = tree.add_after(&tree.path(), ReadOptions::default(), Arc::new(SingleFileVersion(link))).await;
    let root = read.expect("a stub is no failure").outcome.link.cid;
    assert_eq!(tree.names(&tree.names(&root)["below"])["locked"], link.cid);
}

#[tokio::test]
async fn patterns_exclude_entries() {
    let tree = IngestFixture::new();
    for name in ["keep", "a.tmp", "cache/big", "deep/a.tmp", "deep/keep.tmp"] {
        tree.write(name, name.as_bytes());
    }
    tree.write("deep/.p2pignore", b"!keep.tmp\r\n");
    tree.write(".p2pignore", b"\xef\xbb\xbf*.tmp\r\n");
    let options = ReadOptions { exclude: vec!["cache/".to_owned()], ..ReadOptions::default() };
    let read = tree.add_at(&tree.path(), options.clone()).await.expect("it can be read");
    let names = tree.names(&read.outcome.link.cid);
    assert_eq!(names.keys().collect::<Vec<_>>(), [".p2pignore", "deep", "keep"]);
    assert_eq!(tree.names(&names["deep"]).into_keys().collect::<Vec<_>>(), [".p2pignore", "keep.tmp"]);
    assert_eq!(read.outcome.notes, ["not included: 3 excluded by patterns"]);
    let mut files = Vec::new();
    let found = dry_run_add(&tree.path(), "tree", options, None, |name| files.push(name)).expect("it can be read");
    assert_eq!((found.files, found.directories), (4, 2));
    assert_eq!(files, ["tree/.p2pignore", "tree/deep/.p2pignore", "tree/deep/keep.tmp", "tree/keep"]);
}

#[tokio::test]
async fn missing_path_and_data_dir_are_refused() {
    let tree = IngestFixture::new();
    let error = tree.add().await.expect_err("nothing is there");
    assert!(matches!(error, AddError::NoSuchPath(_)), "{error:?}");
    assert!(error.to_string().contains("there is no such file"), "{error}");
    tree.write("data/segments/0", b"chunks");
    let error = tree.add_at(&tree.data().join("segments"), ReadOptions::default()).await.expect_err("it is the store");
    assert!(error.to_string().contains("own data directory"), "{error}");
    let error = tree.add_at(&tree.data(), ReadOptions::default()).await.expect_err("it is the store");
    assert!(error.to_string().contains("own data directory"), "{error}");
}

#[cfg(unix)]
#[tokio::test]
async fn top_level_symlink_is_followed() {
    let tree = IngestFixture::new();
    tree.write("there/file", b"bytes");
    let link = tree.path().join("link");
    symlink("there", &link).expect("a link");
    let read = tree.add_at(&link, ReadOptions { no_dereference: true, ..ReadOptions::default() }).await;
    assert_eq!(read.expect("a link can be added").outcome.kind, ContentKind::Symlink);
    let followed = tree.add_at(&link, ReadOptions::default()).await.expect("a directory");
    let direct = tree.add_at(&tree.path().join("there"), ReadOptions::default()).await.expect("a directory");
    assert_eq!((followed.outcome.kind, followed.outcome.link), (ContentKind::Directory, direct.outcome.link));
    fs::remove_dir_all(tree.path().join("there")).expect("it is ours");
    let error = tree.add_at(&link, ReadOptions::default()).await.expect_err("it leads nowhere");
    assert!(error.to_string().contains("a symbolic link to there, which does not exist"), "{error}");
}

/// Reads a file to the end, calling `change` between batches during the first `attempts` attempts.
fn read_while(
    path: &Path,
    attempts: usize,
    mut change: impl FnMut(usize),
) -> (Result<ReaderOutcome>, Vec<IngestMarker>) {
    let mut reader = TreeReader::open(path, "file", ReadOptions::default(), None).expect("it is there");
    let (mut marks, mut step) = (Vec::new(), 0);
    while !reader.done() {
        let mut batch = IngestBatch::default();
        reader.read(&mut batch);
        marks.extend(batch.marks.into_iter().map(|(_, mark)| mark));
        step += 1;
        if marks.iter().filter(|mark| **mark == IngestMarker::Drop).count() < attempts {
            change(step);
        }
    }
    (reader.outcome(), marks)
}

#[test]
fn growing_file_is_added_at_its_initial_length() {
    let tree = IngestFixture::new();
    tree.write("log", &vec![1; 12 << 20]);
    let path = tree.path().join("log");
    let before = hash_only(&path, "log", ReadOptions::default(), None).expect("it can be read");
    let (outcome, marks) = read_while(&path, usize::MAX, |step| {
        let file = fs::File::options().write(true).open(&path).expect("it is ours");
        file.set_len((12 << 20) + step as u64).expect("enough space");
    });
    assert_eq!(outcome.expect("it only grows").link.cid, before);
    assert_eq!(marks, [IngestMarker::Begin, IngestMarker::Drop, IngestMarker::Begin, IngestMarker::Keep]);
}

#[test]
fn changing_file_is_reread_and_eventually_fails() {
    use p2p_node_platform::PositionedIo as _;
    let tree = IngestFixture::new();
    tree.write("database", &vec![1; 12 << 20]);
    let path = tree.path().join("database");
    let changes = std::cell::Cell::new(0_usize);
    let change = |_| {
        changes.set(changes.get() + 1);
        let step = changes.get();
        let file = fs::File::options().write(true).open(&path).expect("it is ours");
        file.write_all_at(&step.to_be_bytes(), 0).expect("enough space");
        let time = std::time::SystemTime::UNIX_EPOCH + std::time::Duration::from_secs(step as u64);
        file.set_modified(time).expect("it is ours");
    };
    let (outcome, _) = read_while(&path, 1, change);
    let after = hash_only(&path, "database", ReadOptions::default(), None).expect("it can be read");
    assert_eq!(outcome.expect("it changed once").link.cid, after);
    let (outcome, _) = read_while(&path, usize::MAX, change);
    let error = outcome.expect_err("the file keeps changing");
    assert!(error.to_string().starts_with("file: it keeps changing"), "{error}");
    let (outcome, _) = read_while(&path, 1, |_| {
        let file = fs::File::options().write(true).open(&path).expect("it is ours");
        file.set_len(9 << 20).expect("enough space");
    });
    assert_eq!(outcome.expect("it became shorter once").link.size, 9 << 20);
}

#[test]
fn batches_of_small_leaves_are_bounded() {
    let tree = IngestFixture::new();
    tree.write("file", &vec![7; 3000 << 10]);
    let options = ReadOptions { chunker: ChunkerKind::Fixed { bytes: 1024 }, ..ReadOptions::default() };
    let mut reader = TreeReader::open(&tree.path().join("file"), "file", options, None).expect("it is there");
    let mut leaves = 0;
    while !reader.done() {
        let mut batch = IngestBatch::default();
        reader.read(&mut batch);
        leaves += batch.chunks.len();
        // The margin allows for a few inner nodes.
        assert!(batch.chunks.len() < BATCH_CHUNKS + 10, "{}", batch.chunks.len());
    }
    assert!(leaves >= 3000, "{leaves}");
}

#[test]
fn modes_and_times_are_kept_on_demand() {
    let tree = IngestFixture::new();
    tree.write("file", b"bytes");
    let plain = hash_only(&tree.path(), "tree", ReadOptions::default(), None).expect("it can be read");
    let preserve = ReadOptions { preserve: true, ..ReadOptions::default() };
    let mut reader = TreeReader::open(&tree.path().join("file"), "file", preserve.clone(), None).expect("it is there");
    let mut batch = IngestBatch::default();
    reader.read(&mut batch);
    let root = batch.chunks.last().expect("a root");
    let metadata = dag::decode(root).expect("it was made here").metadata();
    assert!(metadata.mode.is_some() == p2p_node_platform::HAS_MODES && metadata.mtime.is_some());
    assert_ne!(hash_only(&tree.path(), "tree", preserve, None).expect("it can be read"), plain);
}

#[test]
fn a_deep_tree_is_read_with_few_files_open() {
    let tree = IngestFixture::new();
    let mut path = tree.path();
    fs::create_dir(&path).expect("a directory");
    // The tree is shallower on Windows, which has no limit of 1,024 open files to exceed, and where Wine resolves the
    // whole path of every file.
    let depth = if cfg!(windows) { 150 } else { 1500 };
    for _ in 0..depth {
        path.push("d");
        fs::create_dir(&path).expect("a directory");
    }
    fs::write(path.join("x"), b"deep").expect("a file");
    #[cfg(unix)]
    {
        let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
        assert!(limit.current.is_none_or(|files| files > OPEN as u64));
    }
    // Only files in this tree are counted, because other tests in the process have files open too.
    let root = p2p_node_platform::canonicalize(tree.path()).expect("it is there");
    let opened = || {
        let files = fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
        files.filter(|file| fs::read_link(file.path()).is_ok_and(|target| target.starts_with(&root))).count()
    };
    let mut reader = TreeReader::open(&tree.path(), "tree", ReadOptions::default(), None).expect("it is there");
    let mut chunks = 0;
    let mut max_open = 0;
    while !reader.done() {
        let mut batch = IngestBatch::default();
        reader.read(&mut batch);
        chunks += batch.chunks.len();
        max_open = max_open.max(opened());
    }
    assert_eq!(chunks, depth + 2);
    assert!(max_open < 400, "{max_open} of its files are open");
    assert!(max_open > 0 || cfg!(not(target_os = "linux")), "they were not seen");
    assert!(reader.outcome().is_ok());
}

#[cfg(unix)]
const OPEN: usize = 64;

#[tokio::test]
async fn stream_and_file_have_the_same_root() {
    let tree = IngestFixture::new();
    let bytes: Vec<u8> = (0..(20_u32 << 20)).map(|at| (at % 251) as u8).collect();
    for chunker in [ChunkerKind::default(), ChunkerKind::FastCdc, ChunkerKind::Fixed { bytes: 1024 }] {
        let options = ReadOptions { chunker, ..ReadOptions::default() };
        tree.write("file", &bytes);
        let reader =
            StreamReader::new(Box::new(io::Cursor::new(bytes.clone())), options.clone()).expect("a good chunker");
        let (progress, seen) = watch::channel(JobProgress::default());
        let distinct = DistinctChunks::new(&tree.directory.path().join("tmp"));
        let read = submit_all(
            reader,
            &tree.sink,
            distinct,
            ("-", &NoPreviousVersion),
            &progress,
            &BlockingPool::new(TaskGroup::detached()),
        )
        .await
        .expect("it can be read");
        assert_eq!(hash_only(&tree.path().join("file"), "file", options.clone(), None), Ok(read.outcome.link.cid));
        assert_eq!(hash_only_stream(&mut bytes.as_slice(), options), Ok(read.outcome.link.cid));
        assert_eq!((read.outcome.link.size, seen.borrow().bytes), (bytes.len() as u64, bytes.len() as u64));
    }
}
