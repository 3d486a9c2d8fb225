//! Reading real files and trees into a sink of a test.

mod listing;

use std::{
    collections::BTreeMap,
    fs,
    os::unix::{ffi::OsStrExt as _, fs::symlink},
    sync::Mutex,
};

use futures::future::BoxFuture;
use p2p_protocol::dag::{self, Node};

use super::*;
use crate::{
    error::{Error, Kind as ErrorKind},
    service::worker::Layer,
};

/// Keeps chunks in a map, each a moment after it came, in an order that differs from that of their coming.
#[derive(Default)]
struct Kept(Mutex<BTreeMap<Cid, Chunk>>);

impl ChunkSink for Kept {
    async fn submit(&self, chunk: Chunk) -> Result<Put, StoreError> {
        for _ in 0..chunk.cid().hash.digest[0] % 4 {
            tokio::task::yield_now().await;
        }
        let known = self.0.lock().expect("no test panics with it").insert(*chunk.cid(), chunk).is_some();
        Ok(if known { Put::Known } else { Put::New })
    }

    fn copies(&self) -> u64 {
        0
    }
}

struct Tree {
    directory: tempfile::TempDir,
    kept: Kept,
}

impl Tree {
    fn new() -> Self {
        Self { directory: tempfile::tempdir().expect("a directory"), kept: Kept::default() }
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

    fn reader(&self, options: ReadOptions) -> Continued {
        let tree = TreeReader::open(&self.path(), "tree", options, None).expect("it is there");
        Continued::new(tree, Arc::new(FirstVersion))
    }

    async fn add_at(&self, path: &Path, options: ReadOptions) -> Result<Read> {
        self.add_after(path, options, Arc::new(FirstVersion)).await
    }

    async fn add_after(&self, path: &Path, options: ReadOptions, earlier: Arc<dyn Earlier>) -> Result<Read> {
        let reader = TreeReader::open(path, "tree", options, Some(&self.data()))?;
        let reader = Continued::new(reader, earlier.clone());
        let (progress, _) = watch::channel(Progress::default());
        pump(
            reader,
            &self.kept,
            Distinct::new(&self.directory.path().join("tmp")),
            ("tree", &*earlier),
            &progress,
            &Blocking::new(Layer::alone()),
        )
        .await
    }

    async fn add(&self) -> Result<Read> {
        self.add_at(&self.path(), ReadOptions::default()).await
    }

    fn chunk(&self, cid: &Cid) -> Chunk {
        self.kept.0.lock().expect("no test panics with it")[cid].clone()
    }

    /// The names under a directory's root.
    fn names(&self, cid: &Cid) -> BTreeMap<String, Cid> {
        let Ok(Node::Directory { entries, .. }) = dag::decode(&self.chunk(cid)) else {
            panic!("{cid} is no directory")
        };
        entries.into_iter().map(|entry| (entry.name, entry.cid)).collect()
    }
}

#[tokio::test]
async fn a_tree_is_added_whole() {
    let tree = Tree::new();
    tree.write("one", b"first");
    tree.write(".hidden/two", b"second");
    tree.write("big", &vec![7; 5 << 20]);
    fs::create_dir(tree.path().join("empty")).expect("a directory");
    symlink("..", tree.path().join(".hidden/loop")).expect("a link");
    let read = tree.add().await.expect("it can be read");
    assert_eq!((read.outcome.kind, read.outcome.link.size), (Kind::Directory, 11 + (5 << 20)));
    let names = tree.names(&read.outcome.link.cid);
    assert_eq!(names.keys().collect::<Vec<_>>(), [".hidden", "big", "empty", "one"]);
    let hidden = tree.names(&names[".hidden"]);
    let target = dag::decode(&tree.chunk(&hidden["loop"])).expect("it was made here");
    assert!(matches!(target, Node::Symlink { target, .. } if &*target == b".."));
    // Two small leaves, one repeated large one and its root, a link, three directories.
    assert_eq!((read.chunks, read.chunks_new), (8, 8));
    assert_eq!(tree.kept.0.lock().expect("all is quiet").len(), 8);
    let again = tree.add().await.expect("it can be read again");
    assert_eq!((again.outcome.link, again.chunks, again.chunks_new), (read.outcome.link, 8, 0));
    assert_eq!(hash_only(&tree.path(), "tree", ReadOptions::default(), None), Ok(read.outcome.link.cid));
}

#[tokio::test]
async fn two_thousand_small_files_and_a_sharded_directory() {
    let tree = Tree::new();
    for number in 0..6000 {
        tree.write(&format!("a directory with a rather long name/file number {number}"), &number_bytes(number));
    }
    let read = tree.add().await.expect("it can be read");
    assert_eq!(read.outcome.link.size, 6000 * 4);
    // Beside them, the manifest: a root and its leaves of 128 entries.
    let kept = tree.kept.0.lock().expect("all is quiet").len() as u64;
    assert_eq!(kept, read.chunks + 1 + read.chunks.div_ceil(128));
    assert!(read.chunks > 6002, "the directory is over 256 KiB and sharded");
}

fn number_bytes(number: u32) -> [u8; 4] {
    number.to_be_bytes()
}

#[tokio::test]
async fn every_fault_is_told_and_nothing_comes_of_the_rest() {
    let tree = Tree::new();
    tree.write("good", b"good");
    tree.write("below/also good", b"good");
    for name in [b"b\xffd", b"b\xfed"] {
        fs::write(tree.path().join(std::ffi::OsStr::from_bytes(name)), b"bytes").expect("a file");
    }
    let error = tree.add().await.expect_err("two things are wrong");
    assert_eq!(Error::from(error.clone()).kind, ErrorKind::Failed);
    for part in ["2 things in tree", "tree/b\u{fffd}d: its name"] {
        assert!(error.to_string().contains(part), "{part} is not in: {error}");
    }
    assert!(matches!(hash_only(&tree.path(), "tree", ReadOptions::default(), None), Err(AddError::Faults(_))));
    let read = tree.add_at(&tree.path(), keeping_going()).await.expect("the rest can be read");
    assert_eq!(tree.names(&read.outcome.link.cid).into_keys().collect::<Vec<_>>(), ["below", "good"]);
    assert_eq!(read.outcome.skipped.len(), 2);
}

fn keeping_going() -> ReadOptions {
    ReadOptions { selection: Selection { keep_going: true, ..Selection::default() }, ..ReadOptions::default() }
}

#[tokio::test]
async fn what_holds_no_bytes_of_its_own_is_left_out_and_counted() {
    let tree = Tree::new();
    tree.write("below/file", b"good");
    let plain = tree.add().await.expect("it can be read");
    let made = std::process::Command::new("mkfifo").arg(tree.path().join("below/pipe")).status();
    assert!(made.expect("mkfifo runs").success());
    let _socket = std::os::unix::net::UnixListener::bind(tree.path().join("socket")).expect("a socket");
    tree.write("data/identity.key", b"of this node");
    symlink("../../elsewhere", tree.path().join("below/out")).expect("a link");
    symlink("../below/file", tree.path().join("below/in")).expect("a link");
    let read = tree.add().await.expect("they do not keep it out");
    let notes = read.outcome.notes;
    assert_eq!(notes[0], "left out: 1 socket, 1 named pipe, this node's own data directory");
    assert!(notes[1].starts_with("1 symbolic link leads out of the tree"), "{notes:?}");
    for link in ["below/out", "below/in"] {
        fs::remove_file(tree.path().join(link)).expect("it is there");
    }
    assert_eq!(tree.add().await.expect("it can be read").outcome.link, plain.outcome.link);
}

/// What a name has of an earlier version: one file.
struct OneFile(Link);

impl Earlier for OneFile {
    fn entry(&self, path: Vec<String>) -> BoxFuture<'_, Result<Option<(Link, Kind)>, String>> {
        let known = path == ["below", "locked"];
        Box::pin(std::future::ready(Ok(known.then_some((self.0, Kind::File)))))
    }

    fn list(&self, root: Cid, mut distinct: Distinct) -> BoxFuture<'_, Result<Distinct, String>> {
        assert_eq!(root, self.0.cid);
        distinct.push(&root, self.0.size as u32).expect("it is in memory");
        Box::pin(std::future::ready(Ok(distinct)))
    }
}

#[tokio::test]
async fn what_cannot_be_read_stays_as_the_version_before_has_it() {
    let tree = Tree::new();
    tree.write("below/locked", b"of last week");
    tree.write("other", b"other");
    let whole = tree.add().await.expect("it can be read");
    let below = tree.names(&whole.outcome.link.cid)["below"];
    let locked = tree.names(&below)["locked"];
    let link = Link { cid: locked, size: 12, tsize: 12 };
    // A directory of that name cannot be read as a file, whoever asks.
    fs::remove_file(tree.path().join("below/locked")).expect("it is there");
    tree.write("below/locked/.p2pignore", b"[z-a]");
    let read = tree.add_after(&tree.path(), keeping_going(), Arc::new(OneFile(link))).await.expect("the rest is there");
    assert_eq!(tree.names(&tree.names(&read.outcome.link.cid)["below"])["locked"], locked);
    assert_eq!(read.chunks, whole.chunks, "its chunks are listed");
    let [skipped] = read.outcome.skipped.as_slice() else { panic!("{:?}", read.outcome.skipped) };
    assert!(skipped.path == "tree/below/locked" && skipped.reason.ends_with("as the version before has it"));
}

#[tokio::test]
async fn patterns_leave_things_out() {
    let tree = Tree::new();
    for name in ["keep", "a.tmp", "cache/big", "deep/a.tmp", "deep/keep.tmp"] {
        tree.write(name, name.as_bytes());
    }
    tree.write("deep/.p2pignore", b"!keep.tmp\r\n");
    tree.write(".p2pignore", b"\xef\xbb\xbf*.tmp\r\n");
    let selection = Selection { exclude: vec!["cache/".to_owned()], ..Selection::default() };
    let options = ReadOptions { selection, ..ReadOptions::default() };
    let read = tree.add_at(&tree.path(), options.clone()).await.expect("it can be read");
    let names = tree.names(&read.outcome.link.cid);
    assert_eq!(names.keys().collect::<Vec<_>>(), [".p2pignore", "deep", "keep"]);
    assert_eq!(tree.names(&names["deep"]).into_keys().collect::<Vec<_>>(), [".p2pignore", "keep.tmp"]);
    assert_eq!(read.outcome.notes, ["left out: 3 excluded by patterns"]);
    let mut told = Vec::new();
    let found = survey(&tree.path(), "tree", options, None, |name| told.push(name)).expect("it can be read");
    assert_eq!((found.files, found.directories), (4, 2));
    assert_eq!(told, ["tree/.p2pignore", "tree/deep/.p2pignore", "tree/deep/keep.tmp", "tree/keep"]);
}

#[tokio::test]
async fn a_path_that_is_not_there_or_is_this_nodes_own_is_refused() {
    let tree = Tree::new();
    let error = tree.add().await.expect_err("nothing is there");
    assert_eq!(Error::from(error.clone()).kind, ErrorKind::Failed);
    assert!(error.to_string().contains("there is no such file"), "{error}");
    tree.write("data/segments/0", b"chunks");
    let error = tree.add_at(&tree.data().join("segments"), ReadOptions::default()).await.expect_err("it is the store");
    assert!(error.to_string().contains("own data directory"), "{error}");
    let error = tree.add_at(&tree.data(), ReadOptions::default()).await.expect_err("it is the store");
    assert!(error.to_string().contains("own data directory"), "{error}");
}

#[tokio::test]
async fn a_link_that_is_named_leads_to_what_is_added() {
    let tree = Tree::new();
    tree.write("there/file", b"bytes");
    let link = tree.path().join("link");
    symlink("there", &link).expect("a link");
    let itself = Selection { no_dereference: true, ..Selection::default() };
    let read = tree.add_at(&link, ReadOptions { selection: itself, ..ReadOptions::default() }).await;
    assert_eq!(read.expect("a link can be added").outcome.kind, Kind::Symlink);
    let followed = tree.add_at(&link, ReadOptions::default()).await.expect("a directory");
    let direct = tree.add_at(&tree.path().join("there"), ReadOptions::default()).await.expect("a directory");
    assert_eq!((followed.outcome.kind, followed.outcome.link), (Kind::Directory, direct.outcome.link));
    fs::remove_dir_all(tree.path().join("there")).expect("it is ours");
    let error = tree.add_at(&link, ReadOptions::default()).await.expect_err("it leads nowhere");
    assert!(error.to_string().contains("a symbolic link to there, which is not there"), "{error}");
}

/// Reads a file of 12 MiB to its end, `change` being done to it between all batches of the first `readings`.
fn read_while(path: &Path, readings: usize, mut change: impl FnMut(usize)) -> (Result<Outcome>, Vec<Mark>) {
    let mut reader = TreeReader::open(path, "file", ReadOptions::default(), None).expect("it is there");
    let (mut marks, mut step) = (Vec::new(), 0);
    while !reader.done() {
        let mut batch = Batch::default();
        reader.read(&mut batch);
        marks.extend(batch.marks.into_iter().map(|(_, mark)| mark));
        step += 1;
        if marks.iter().filter(|mark| **mark == Mark::Drop).count() < readings {
            change(step);
        }
    }
    (reader.outcome(), marks)
}

#[test]
fn a_file_that_grows_is_taken_as_long_as_it_was() {
    let tree = Tree::new();
    tree.write("log", &vec![1; 12 << 20]);
    let path = tree.path().join("log");
    let before = hash_only(&path, "log", ReadOptions::default(), None).expect("it can be read");
    let (outcome, marks) = read_while(&path, usize::MAX, |step| {
        let file = fs::File::options().write(true).open(&path).expect("it is ours");
        file.set_len((12 << 20) + step as u64).expect("there is room");
    });
    assert_eq!(outcome.expect("it only grows").link.cid, before);
    assert_eq!(marks, [Mark::Begin, Mark::Drop, Mark::Begin, Mark::Keep]);
}

#[test]
fn a_file_that_changes_is_read_again_and_at_last_a_fault() {
    use std::os::unix::fs::FileExt as _;
    let tree = Tree::new();
    tree.write("database", &vec![1; 12 << 20]);
    let path = tree.path().join("database");
    let changes = std::cell::Cell::new(0_usize);
    let change = |_| {
        changes.set(changes.get() + 1);
        let step = changes.get();
        let file = fs::File::options().write(true).open(&path).expect("it is ours");
        file.write_all_at(&step.to_be_bytes(), 0).expect("there is room");
        let time = std::time::SystemTime::UNIX_EPOCH + std::time::Duration::from_secs(step as u64);
        file.set_modified(time).expect("it is ours");
    };
    let (outcome, _) = read_while(&path, 1, change);
    let after = hash_only(&path, "database", ReadOptions::default(), None).expect("it can be read");
    assert_eq!(outcome.expect("it changed once").link.cid, after);
    let (outcome, _) = read_while(&path, usize::MAX, change);
    let error = outcome.expect_err("it never stands");
    assert!(error.to_string().starts_with("file: it changes all the time"), "{error}");
    let (outcome, _) = read_while(&path, 1, |_| {
        let file = fs::File::options().write(true).open(&path).expect("it is ours");
        file.set_len(9 << 20).expect("there is room");
    });
    assert_eq!(outcome.expect("it became shorter once").link.size, 9 << 20);
}

#[test]
fn small_leaves_come_a_few_hundred_at_a_time() {
    let tree = Tree::new();
    tree.write("file", &vec![7; 3000 << 10]);
    let options = ReadOptions { chunker: ChunkerKind::Fixed { bytes: 1024 }, ..ReadOptions::default() };
    let mut reader = TreeReader::open(&tree.path().join("file"), "file", options, None).expect("it is there");
    let mut leaves = 0;
    while !reader.done() {
        let mut batch = Batch::default();
        reader.read(&mut batch);
        leaves += batch.chunks.len();
        // And a few inner nodes.
        assert!(batch.chunks.len() < BATCH_CHUNKS + 10, "{}", batch.chunks.len());
    }
    assert!(leaves >= 3000, "{leaves}");
}

#[test]
fn modes_and_times_are_kept_on_demand() {
    let tree = Tree::new();
    tree.write("file", b"bytes");
    let plain = hash_only(&tree.path(), "tree", ReadOptions::default(), None).expect("it can be read");
    let preserve = ReadOptions { preserve: true, ..ReadOptions::default() };
    let mut reader = TreeReader::open(&tree.path().join("file"), "file", preserve.clone(), None).expect("it is there");
    let mut batch = Batch::default();
    reader.read(&mut batch);
    let root = batch.chunks.last().expect("a root");
    let metadata = dag::decode(root).expect("it was made here").metadata();
    assert!(metadata.mode.is_some() && metadata.mtime.is_some());
    assert_ne!(hash_only(&tree.path(), "tree", preserve, None).expect("it can be read"), plain);
}

#[test]
fn a_deep_tree_is_read_with_few_files_open() {
    let tree = Tree::new();
    let mut path = tree.path();
    fs::create_dir(&path).expect("a directory");
    let depth = 1500;
    for _ in 0..depth {
        path.push("d");
        fs::create_dir(&path).expect("a directory");
    }
    fs::write(path.join("x"), b"deep").expect("a file");
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    assert!(limit.current.is_none_or(|files| files > OPEN as u64));
    // Of this tree: other tests of this process have files open, too.
    let root = tree.path().canonicalize().expect("it is there");
    let opened = || {
        let files = fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
        files.filter(|file| fs::read_link(file.path()).is_ok_and(|target| target.starts_with(&root))).count()
    };
    let mut reader = TreeReader::open(&tree.path(), "tree", ReadOptions::default(), None).expect("it is there");
    let mut chunks = 0;
    let mut most = 0;
    while !reader.done() {
        let mut batch = Batch::default();
        reader.read(&mut batch);
        chunks += batch.chunks.len();
        most = most.max(opened());
    }
    assert_eq!(chunks, depth + 2);
    assert!(most < 400, "{most} of its files are open");
    assert!(most > 0 || cfg!(not(target_os = "linux")), "they were not seen");
    assert!(reader.outcome().is_ok());
}

const OPEN: usize = 64;

#[tokio::test]
async fn a_stream_is_the_file_of_its_bytes() {
    let tree = Tree::new();
    let bytes: Vec<u8> = (0..(20_u32 << 20)).map(|at| (at % 251) as u8).collect();
    for chunker in [ChunkerKind::default(), ChunkerKind::FastCdc, ChunkerKind::Fixed { bytes: 1024 }] {
        let options = ReadOptions { chunker, ..ReadOptions::default() };
        tree.write("file", &bytes);
        let reader =
            StreamReader::new(Box::new(io::Cursor::new(bytes.clone())), options.clone()).expect("a good chunker");
        let (progress, seen) = watch::channel(Progress::default());
        let distinct = Distinct::new(&tree.directory.path().join("tmp"));
        let read = pump(reader, &tree.kept, distinct, ("-", &FirstVersion), &progress, &Blocking::new(Layer::alone()))
            .await
            .expect("it can be read");
        assert_eq!(hash_only(&tree.path().join("file"), "file", options.clone(), None), Ok(read.outcome.link.cid));
        assert_eq!(hash_only_stream(&mut bytes.as_slice(), options), Ok(read.outcome.link.cid));
        assert_eq!((read.outcome.link.size, seen.borrow().bytes), (bytes.len() as u64, bytes.len() as u64));
    }
}
