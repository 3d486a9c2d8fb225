//! Tests that export in-memory DAGs to real directories.

mod existing;
mod update;

use std::fs;
#[cfg(unix)]
use std::os::unix::fs::{PermissionsExt as _, symlink};

use futures::TryStreamExt as _;
use p2p_node_platform::{self as platform, HAS_MODES};
use p2p_node_util::worker::TaskGroup;
use p2p_protocol::{
    Codec,
    chunker::ChunkerKind,
    dag::{self, DagLink, DirectoryBuilder},
};
use proptest::prelude::*;

use super::*;
use crate::{
    ingest::ReadOptions,
    inspect::{ReadError, resolve_root},
    memory_source::MemorySource,
};

/// Entry limit for trees in these tests.
const MAX_ENTRIES: u64 = 10_000;

struct ExportFixture {
    directory: tempfile::TempDir,
    memory: MemorySource,
}

impl ExportFixture {
    fn new() -> Self {
        let fixture = Self { directory: tempfile::tempdir().expect("a directory"), memory: MemorySource::default() };
        fs::create_dir(fixture.out()).expect("a directory");
        fixture
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Returns the output directory, which holds only results.
    fn out(&self) -> PathBuf {
        self.path("out")
    }

    fn options(&self) -> GetOptions {
        GetOptions { reference: "it".to_owned(), directory: self.out(), ..GetOptions::default() }
    }

    fn add(&self, name: &str, options: ReadOptions) -> Cid {
        self.memory.add(&self.path(name), options).expect("it can be read")
    }

    async fn get_with(&self, root: Cid, label: &str, options: GetOptions) -> Result<ExportOutcome> {
        let found = resolve_root(root, &[], label, self.memory.clone()).await?;
        let (progress, _) = watch::channel(JobProgress::default());
        write(
            found,
            options,
            &self.path("tmp"),
            MAX_ENTRIES,
            &progress,
            &BlockingPool::new(TaskGroup::detached()),
            &ReadBudget::default(),
        )
        .await
    }

    async fn get(&self, root: Cid, label: &str) -> Result<ExportOutcome> {
        self.get_with(root, label, self.options()).await
    }

    /// Returns the sorted names in the output directory.
    fn names(&self) -> Vec<String> {
        let mut names: Vec<_> = fs::read_dir(self.out())
            .expect("it is there")
            .map(|entry| entry.expect("it can be read").file_name().into_string().expect("names here are UTF-8"))
            .collect();
        names.sort();
        names
    }
}

fn noise(bytes: usize, seed: u64) -> Vec<u8> {
    let mut out = vec![0; bytes];
    blake3::Hasher::new_keyed(&[7; 32]).update(&seed.to_be_bytes()).finalize_xof().fill(&mut out);
    out
}

/// Describes a tree with one line per entry, without following links.
fn describe(path: &Path) -> Vec<String> {
    let mut lines = Vec::new();
    let mut stack = vec![path.to_owned()];
    while let Some(at) = stack.pop() {
        let found = fs::symlink_metadata(&at).expect("it is there");
        let name = at.strip_prefix(path).expect("it is below").display().to_string();
        if found.is_dir() {
            lines.push(format!("{name}/"));
            stack.extend(fs::read_dir(&at).expect("it can be read").map(|entry| entry.expect("it can be read").path()));
        } else if found.is_symlink() {
            lines.push(format!("{name} -> {}", fs::read_link(&at).expect("it is a link").display()));
        } else {
            let bytes = fs::read(&at).expect("it can be read");
            lines.push(format!("{name} {} {}", bytes.len(), blake3::hash(&bytes)));
        }
    }
    lines.sort();
    lines
}

#[tokio::test]
async fn file_round_trips_and_reports_its_sources() {
    let fixture = ExportFixture::new();
    let bytes = noise((5 << 20) + 17, 1);
    fs::write(fixture.path("file"), &bytes).expect("a file");
    let root = fixture.add("file", ReadOptions::default());
    let got = fixture.get(root, "film.mkv").await.expect("all of it is there");
    assert_eq!(got.path, fixture.out().join("film.mkv"));
    assert_eq!(fs::read(&got.path).expect("it was written"), bytes);
    assert_eq!((got.size, got.chunks, got.root), (bytes.len() as u64, 7, root));
    let sent: u64 = fixture.memory.cids().iter().map(|cid| fixture.memory.chunk_now(cid).len() as u64).sum();
    assert_eq!(got.from.values().sum::<u64>(), sent);
    assert_eq!(fixture.names(), ["film.mkv"]);
}

#[tokio::test]
async fn existing_target_is_not_overwritten_without_force() {
    let fixture = ExportFixture::new();
    fs::write(fixture.path("file"), b"new").expect("a file");
    let root = fixture.add("file", ReadOptions::default());
    fs::write(fixture.out().join("x"), b"old").expect("a file");
    let error = fixture.get(root, "x").await.expect_err("it is there");
    assert!(matches!(error, ExportError::AlreadyExists(_)), "{error:?}");
    assert_eq!(fs::read(fixture.out().join("x")).expect("it is there"), b"old");
    assert_eq!(fixture.names(), ["x"]);
    let force =
        |output: Option<PathBuf>| GetOptions { existing: OverwritePolicy::Replace, output, ..fixture.options() };
    fixture.get_with(root, "x", force(None)).await.expect("it may be replaced");
    assert_eq!(fs::read(fixture.out().join("x")).expect("it is there"), b"new");
    fs::create_dir_all(fixture.out().join("d/file/below")).expect("a directory");
    fixture.get_with(root, "file", force(Some(fixture.out().join("d")))).await.expect("a file replaces a directory");
    assert_eq!(fs::read(fixture.out().join("d/file")).expect("it is there"), b"new");
    #[cfg(unix)]
    {
        symlink("nowhere", fixture.out().join("dangling")).expect("a link");
        let named = GetOptions { output: Some(fixture.out().join("dangling")), ..fixture.options() };
        let error = fixture.get_with(root, "file", named).await.expect_err("a link is there");
        assert!(matches!(error, ExportError::AlreadyExists(_)), "{error:?}");
    }
    fs::create_dir(fixture.path("tree")).expect("a directory");
    fs::write(fixture.path("tree/a"), b"a").expect("a file");
    let tree = fixture.add("tree", ReadOptions::default());
    fs::create_dir_all(fixture.out().join("d/old/deep")).expect("a directory");
    fixture.get_with(tree, "old", force(Some(fixture.out().join("d")))).await.expect("a tree replaces a tree");
    assert_eq!(
        describe(&fixture.out().join("d/old")),
        ["/", "a 1 17762fddd969a453925d65717ac3eea21320b66b54342fde15128d6caf21215f"]
    );
    assert!(fixture.out().join("d/old.replaced/deep").is_dir(), "an empty directory is kept too");
}

#[tokio::test]
async fn writes_into_output_directory_and_fails_if_it_is_missing() {
    let fixture = ExportFixture::new();
    fs::write(fixture.path("file"), b"bytes").expect("a file");
    let root = fixture.add("file", ReadOptions::default());
    let to = |output: PathBuf| GetOptions { output: Some(output), ..fixture.options() };
    let got = fixture.get_with(root, "label", to(fixture.out())).await.expect("it is there");
    assert_eq!(got.path, fixture.out().join("label").display().to_string());
    fixture.get_with(root, "label", to(fixture.out().join("other"))).await.expect("it is there");
    assert_eq!(fixture.names(), ["label", "other"]);
    let error = fixture.get_with(root, "label", to(fixture.out().join("no/such"))).await.expect_err("no directory");
    assert!(matches!(error, ExportError::NoDirectory(_)), "{error:?}");
    let error = fixture.get_with(root, "label", to(fixture.out().join("no/"))).await.expect_err("no directory");
    assert!(matches!(error, ExportError::NoDirectory(_)), "{error:?}");
    let got = fixture.get(root, "../../escape").await.expect("a bad label is not used");
    assert_eq!(got.path, fixture.out().join(root.to_string()).display().to_string());
}

#[tokio::test]
async fn resume_reuses_intact_data_and_refetches_damaged_data() {
    let fixture = ExportFixture::new();
    let bytes = noise(12 << 20, 2);
    fs::write(fixture.path("file"), &bytes).expect("a file");
    let root = fixture.add("file", ReadOptions::default());
    fixture.memory.fail_after(7);
    let error = fixture.get(root, "file").await.expect_err("not all of it came");
    assert!(matches!(error, ExportError::Incomplete { .. }), "{error:?}");
    let [partial] = &fixture.names()[..] else { panic!("the partial is all there is: {:?}", fixture.names()) };
    assert!(partial.starts_with(".file.") && partial.ends_with(".p2p-partial"), "{partial}");
    let ExportError::Incomplete { partial: named, .. } = &error else { panic!("{error:?}") };
    assert!(named.contains(partial), "the error names it: {error}");
    fixture.memory.clear_faults();
    fixture.memory.take_requested();
    fixture.get(root, "file").await.expect("the rest came");
    let again = fixture.memory.take_requested().len();
    assert!(again < 12, "{again} chunks were fetched again");
    assert_eq!(fs::read(fixture.out().join("file")).expect("it is there"), bytes);
    // Plant a partial that is longer than the file and has wrong content throughout.
    fs::remove_file(fixture.out().join("file")).expect("it is ours");
    fs::write(fixture.out().join(partial), noise(13 << 20, 3)).expect("a file");
    fixture.get(root, "file").await.expect("all of it came");
    assert_eq!(fs::read(fixture.out().join("file")).expect("it is there"), bytes);
    assert_eq!(fixture.names(), ["file"]);
}

/// In a world-writable directory, the partial's name may belong to another user's file or to a hard link.
#[tokio::test]
async fn foreign_partial_is_refused_and_left_untouched() {
    let fixture = ExportFixture::new();
    fs::write(fixture.path("file"), noise(3 << 20, 8)).expect("a file");
    fs::create_dir(fixture.path("tree")).expect("a directory");
    fs::write(fixture.path("tree/a"), b"a").expect("a file");
    for (name, root) in ["file", "tree"].map(|name| (name, fixture.add(name, ReadOptions::default()))) {
        let partial =
            fixture.out().join(format!(".x.{}.p2p-partial", &root.to_string()[root.to_string().len() - 12..]));
        let refused = async |what: &str| {
            let error = fixture.get(root, "x").await.expect_err(what);
            assert!(error.to_string().contains("was not left by an earlier get"), "{what}: {error}");
            assert!(!fixture.out().join("x").exists(), "{what}");
        };
        if name == "file" {
            fs::write(fixture.path("victim"), b"victim").expect("a file");
            fs::hard_link(fixture.path("victim"), &partial).expect("a link");
            refused("it has a second name").await;
            assert_eq!(fs::read(fixture.path("victim")).expect("it is there"), b"victim");
            fs::remove_file(&partial).expect("it is ours");
            fs::write(&partial, b"").expect("a file");
        } else {
            fs::create_dir(&partial).expect("a directory");
        }
        #[cfg(unix)]
        {
            let mode = |bits| fs::set_permissions(&partial, fs::Permissions::from_mode(bits)).expect("it is ours");
            mode(0o777);
            refused("every user may write into it").await;
            mode(0o755);
            // Only the superuser can change a file's owner.
            if platform::is_superuser() {
                std::os::unix::fs::chown(&partial, Some(12345), None).expect("the superuser may");
                refused("it is another user's").await;
                std::os::unix::fs::chown(&partial, Some(0), None).expect("the superuser may");
            }
        }
        let got = fixture.get(root, "x").await.expect("it is this user's alone");
        assert_eq!(describe(&got.path), describe(&fixture.path(name)));
        fs::rename(&got.path, fixture.path(&format!("got {name}"))).expect("out of the way");
    }
}

#[tokio::test]
async fn unavailable_content_leaves_no_partial() {
    let fixture = ExportFixture::new();
    fs::write(fixture.path("file"), noise(3 << 20, 4)).expect("a file");
    let root = fixture.add("file", ReadOptions::default());
    fixture.memory.lose(root);
    let error = fixture.get(root, "x").await.expect_err("no peer has it");
    assert!(matches!(error, ExportError::Read(ReadError::Missing { .. })), "{error:?}");
    assert!(fixture.names().is_empty());
    fixture.memory.clear_faults();
    fixture.memory.cids().into_iter().filter(|cid| *cid != root).for_each(|cid| fixture.memory.lose(cid));
    let error = fixture.get(root, "x").await.expect_err("no leaf is there");
    assert!(matches!(error, ExportError::Incomplete { .. }), "{error:?}");
    assert!(fixture.names().is_empty(), "an empty partial does not stay: {:?}", fixture.names());
    fs::create_dir(fixture.path("tree")).expect("a directory");
    fs::write(fixture.path("tree/a"), b"a").expect("a file");
    let tree = fixture.add("tree", ReadOptions::default());
    fixture.memory.lose(Cid::of(Codec::Raw, b"a"));
    let error = fixture.get(tree, "x").await.expect_err("its file is lost");
    assert!(matches!(error, ExportError::LostEntry { .. }), "{error:?}");
    assert!(fixture.names().is_empty(), "{:?}", fixture.names());
}

/// Without the early check, a full window of oversized leaves could be in memory at once.
#[tokio::test]
async fn oversized_leaf_is_rejected_before_it_is_queued() {
    let fixture = ExportFixture::new();
    fs::write(fixture.path("file"), noise(20_000, 3)).expect("a file");
    let cid = fixture.add("file", ReadOptions::default());
    let job = ExportJob {
        keep_going: false,
        is_trusted: true,
        existing: OverwritePolicy::Refuse,
        extras: None,
        unrestored: Arc::default(),
        first_names: FirstNames::default(),
        source: fixture.memory.clone(),
        reference: "it".to_owned(),
        window: ReadBudget::default().window(WINDOW_BYTES),
        chunks: Semaphore::new(WINDOW_CHUNKS),
        stats: Mutex::new(ExportStats {
            distinct: DistinctChunks::new(&fixture.path("tmp")),
            from: BTreeMap::new(),
            skipped: SkippedList::default(),
            lost: 0,
        }),
        modes: ModePolicy::default(),
        progress: watch::channel(JobProgress::default()).0,
        partial: fixture.path("partial"),
        footprint: Arc::default(),
        blocking: BlockingPool::new(TaskGroup::detached()),
        steps: TaskTracker::new(),
    };
    let file = Arc::new(fs::File::create_new(fixture.path("partial")).expect("a file"));
    let file = file::OutputFile::new(file, None).expect("it is open");
    assert!(file::fetch_leaf(&job, file.clone(), cid, 0, 20_000).await.is_ok_and(|leaf| leaf.is_some()));
    assert!(file::fetch_leaf(&job, file, cid, 0, 19_999).await.is_err());
}

#[tokio::test]
async fn tree_round_trips_and_resumes() {
    let fixture = ExportFixture::new();
    let tree = fixture.path("tree");
    for number in 0..2000 {
        let directory = tree.join(format!("d{}/e{}", number % 17, number % 5));
        fs::create_dir_all(&directory).expect("a directory");
        fs::write(directory.join(format!("file {number}")), noise(number * 3, number as u64)).expect("a file");
    }
    fs::write(tree.join("large"), noise(4 << 20, 9)).expect("a file");
    fs::create_dir(tree.join("empty")).expect("a directory");
    fs::write(tree.join("nothing"), b"").expect("a file");
    #[cfg(unix)]
    symlink("/etc/passwd", tree.join(".link")).expect("a link");
    let root =
        fixture.add("tree", ReadOptions { chunker: ChunkerKind::Fixed { bytes: 4096 }, ..ReadOptions::default() });
    let leaves = |asked: Vec<Cid>| asked.into_iter().filter(|cid| cid.codec == Codec::Raw).count();
    let all = leaves(fixture.memory.cids());
    // Chunks that were prefetched but not yet written are lost on failure, and on a busy machine there are hundreds of
    // them.
    fixture.memory.fail_after(3000);
    let error = fixture.get(root, "copy").await.expect_err("not all of it came");
    assert!(matches!(error, ExportError::LostEntry { .. }), "{error:?}");
    assert_eq!(fixture.names().len(), 1, "nothing but the partial");
    fixture.memory.clear_faults();
    fixture.memory.take_requested();
    let got = fixture.get(root, "copy").await.expect("the rest came");
    assert_eq!(describe(&fixture.out().join("copy")), describe(&tree));
    assert_eq!(fixture.names(), ["copy"]);
    assert_eq!(got.chunks, fixture.memory.cids().len() as u64);
    let content: usize = (0..2000).map(|number| number * 3).sum();
    assert_eq!(got.size, content as u64 + (4 << 20));
    let again = leaves(fixture.memory.take_requested());
    assert!(again + 1400 < all, "{again} of {all} leaves were fetched again");
}

#[cfg(unix)]
#[tokio::test]
async fn modes_and_times_are_restored_without_setuid_bits() {
    let fixture = ExportFixture::new();
    let tree = fixture.path("tree");
    fs::create_dir_all(tree.join("locked")).expect("a directory");
    fs::write(tree.join("locked/file"), b"bytes").expect("a file");
    fs::write(tree.join("suid"), noise(3000, 5)).expect("a file");
    let mode = |path: &str, mode| fs::set_permissions(tree.join(path), fs::Permissions::from_mode(mode)).expect("ours");
    mode("locked/file", 0o400);
    mode("suid", 0o6755);
    let past = std::time::UNIX_EPOCH + std::time::Duration::new(1_000_000_007, 123_456_789);
    for path in ["locked/file", "locked", "suid"] {
        fs::File::open(tree.join(path)).and_then(|file| file.set_modified(past)).expect("ours");
    }
    mode("locked", 0o555);
    let root = fixture.add(
        "tree",
        ReadOptions { chunker: ChunkerKind::Fixed { bytes: 1024 }, preserve: true, ..ReadOptions::default() },
    );
    fixture.get(root, "copy").await.expect("all of it is there");
    mode("locked", 0o755);
    let is = |path: &str| {
        let found = platform::status(&fixture.out().join("copy").join(path)).expect("it is there");
        (found.mode & 0o7777, found.modified.0, found.modified.1)
    };
    assert_eq!(is("locked"), (0o555, 1_000_000_007, 123_456_789));
    assert_eq!(is("locked/file"), (0o400, 1_000_000_007, 123_456_789));
    assert_eq!(is("suid"), (0o755, 1_000_000_007, 123_456_789));
    fs::set_permissions(fixture.out().join("copy/locked"), fs::Permissions::from_mode(0o755)).expect("ours");
}

#[tokio::test]
async fn times_of_files_and_folders_are_restored() {
    let fixture = ExportFixture::new();
    fs::create_dir_all(fixture.path("tree/folder")).expect("a directory");
    fs::write(fixture.path("tree/file"), b"bytes").expect("a file");
    // NTFS counts in units of 100 ns.
    let past = (1_000_000_007, 123_456_700);
    for name in ["file", "folder"] {
        platform::Dir::open(&fixture.path("tree")).and_then(|tree| tree.set_time_of(name, past)).expect("ours");
    }
    let root = fixture.add("tree", ReadOptions { preserve: true, ..ReadOptions::default() });
    let got = fixture.get(root, "copy").await.expect("all of it is there");
    for name in ["file", "folder"] {
        assert_eq!(platform::status(&got.path.join(name)).expect("it is there").modified, past, "{name}");
    }
}

#[tokio::test]
async fn nothing_is_written_outside_of_the_partial() {
    let fixture = ExportFixture::new();
    fs::create_dir(fixture.path("outside")).expect("a directory");
    fs::write(fixture.path("outside/victim"), b"victim").expect("a file");
    fs::create_dir_all(fixture.path("tree/a")).expect("a directory");
    fs::write(fixture.path("tree/a/victim"), b"attack").expect("a file");
    fs::write(fixture.path("tree/b"), b"attack").expect("a file");
    let root = fixture.add("tree", ReadOptions::default());
    // An attacker with write access to the output directory has planted links in an earlier partial.
    let partial = fixture.out().join(format!(".copy.{}.p2p-partial", &root.to_string()[root.to_string().len() - 12..]));
    fs::create_dir(&partial).expect("a directory");
    #[cfg(unix)]
    {
        symlink(fixture.path("outside"), partial.join("a")).expect("a link");
        let error = fixture.get(root, "copy").await.expect_err("a link is where a directory is to be");
        assert!(matches!(error, ExportError::Io { .. }), "{error:?}");
        fs::remove_file(partial.join("a")).expect("it is ours");
        // Entries are fetched concurrently, so `b` may have been written before `a` failed.
        let _ = fs::remove_file(partial.join("b"));
        symlink(fixture.path("outside/victim"), partial.join("b")).expect("a link");
    }
    fs::create_dir(partial.join("a")).expect("a directory");
    fs::hard_link(fixture.path("outside/victim"), partial.join("a/victim")).expect("a link");
    fixture.get(root, "copy").await.expect("links to files are replaced");
    assert_eq!(fs::read(fixture.path("outside/victim")).expect("it is there"), b"victim");
    assert_eq!(describe(&fixture.out().join("copy")), describe(&fixture.path("tree")));
    #[cfg(unix)]
    {
        // The partial itself is a link.
        symlink(fixture.path("outside/victim"), &partial).expect("a link");
        fs::remove_dir_all(fixture.out().join("copy")).expect("it is ours");
        let error = fixture.get(root, "copy").await.expect_err("it is no directory");
        assert!(matches!(error, ExportError::ForeignPartial { .. }), "{error:?}");
    }
}

#[tokio::test]
async fn escaping_and_duplicate_names_are_refused() {
    let fixture = ExportFixture::new();
    let leaf = Chunk::new(Codec::Raw, &b"x"[..]).expect("it is short");
    let link = DagLink::leaf(&leaf);
    fixture.memory.insert(leaf);
    // `forge` builds a valid directory, then overwrites one name with bytes of the same length.
    let forge = |name: &str, evil: &[u8]| {
        let mut made = None;
        let mut builder = DirectoryBuilder::new(dag::FileMetadata::default());
        builder.add_entry(name.to_owned(), link).expect("a good name");
        builder.add_entry("zz".to_owned(), link).expect("a good name");
        builder.finish(&mut |chunk| made = Some(chunk)).expect("two names");
        let mut bytes = made.expect("it has a root").bytes().to_vec();
        let at = bytes.windows(name.len()).position(|part| part == name.as_bytes()).expect("the name is in it");
        bytes[at..at + name.len()].copy_from_slice(evil);
        fixture.memory.insert(Chunk::new(Codec::DagPb, bytes).expect("it is short"))
    };
    for (name, evil) in
        [("qq", &b".."[..]), ("qqqq", b"../x"), ("q", b"."), ("qqqq", b"/etc"), ("qq", b"zz"), ("qq", b"\xff\xfe")]
    {
        let root = forge(name, evil);
        let error = fixture.get(root, "copy").await.expect_err("no such name is written");
        assert!(matches!(error, ExportError::Read(ReadError::InvalidDag { .. })), "{error:?}");
        assert!(fixture.names().is_empty(), "{:?}", fixture.names());
    }
}

#[cfg(unix)]
#[tokio::test]
async fn symlink_round_trips() {
    let fixture = ExportFixture::new();
    symlink("over/there", fixture.path("link")).expect("a link");
    let root = fixture.add("link", ReadOptions { preserve: true, ..ReadOptions::default() });
    let got = fixture.get(root, "link").await.expect("it is there");
    assert_eq!(fs::read_link(got.path).expect("it is a link"), Path::new("over/there"));
    assert_eq!((got.size, got.chunks), (0, 1));
    assert_eq!(fixture.names(), ["link"]);
}

#[tokio::test]
async fn concurrent_get_of_same_target_fails_at_once() {
    let fixture = ExportFixture::new();
    fs::write(fixture.path("file"), noise(100, 6)).expect("a file");
    let root = fixture.add("file", ReadOptions::default());
    let spec = TargetSpec {
        label: "x".to_owned(),
        origin: None,
        root,
        directory: false,
        link: false,
        metadata: dag::FileMetadata::default(),
    };
    let target = ExportTarget::open(&spec, &fixture.options()).expect("nothing is in the way");
    let error = fixture.get(root, "x").await.expect_err("another get has it");
    assert!(error.to_string().contains("another get"), "{error}");
    target.abort();
    fixture.get(root, "x").await.expect("it is free now");
}

#[tokio::test]
async fn a_deep_tree_is_written_with_few_files_open() {
    let fixture = ExportFixture::new();
    let mut link = {
        let leaf = Chunk::new(Codec::Raw, &b"deep"[..]).expect("it is short");
        let link = DagLink::leaf(&leaf);
        fixture.memory.insert(leaf);
        link
    };
    // The tree is shallower on Windows, which has no limit of 1,024 open files to exceed, and where Wine resolves the
    // whole path of every file.
    let depth = if cfg!(windows) { 150 } else { 1200 };
    for _ in 0..depth {
        let mut builder = DirectoryBuilder::new(dag::FileMetadata { mode: Some(0o755), mtime: None });
        builder.add_entry("d".to_owned(), link).expect("a good name");
        link = builder
            .finish(&mut |chunk| {
                fixture.memory.insert(chunk);
            })
            .expect("one name");
    }
    let got = fixture.get(link.cid, "deep").await.expect("it fits");
    assert_eq!((got.size, got.chunks), (4, depth + 1));
    fs::remove_dir_all(fixture.out().join("deep")).expect("it is ours");
}

/// Builds a tree whose directories each link twice to the same child, expanding to `2^levels` small files.
fn doubling_tree(fixture: &ExportFixture, levels: usize) -> Cid {
    let leaf = Chunk::new(Codec::Raw, &b"x"[..]).expect("it is short");
    let mut link = DagLink::leaf(&leaf);
    fixture.memory.insert(leaf);
    for _ in 0..levels {
        let mut builder = DirectoryBuilder::new(dag::FileMetadata::default());
        for name in ["a", "b"] {
            builder.add_entry(name.to_owned(), link).expect("a good name");
        }
        let mut keep = |chunk| {
            fixture.memory.insert(chunk);
        };
        link = builder.finish(&mut keep).expect("two names");
    }
    link.cid
}

#[tokio::test]
async fn dag_bomb_is_refused() {
    let fixture = ExportFixture::new();
    let error = fixture.get(doubling_tree(&fixture, 50), "bomb").await.expect_err("a disk has no room for 2^50 files");
    assert!(matches!(error, ExportError::NoSpace { .. }) && fixture.names().is_empty(), "{error:?}");
    let error = fixture.get(doubling_tree(&fixture, 13), "bomb").await.expect_err("it has too many entries");
    assert!(matches!(error, ExportError::TooManyEntries { .. }), "{error:?}");
    assert!(!fixture.out().join("bomb").exists(), "the target must not exist");
    // 512 files in 510 directories are below the limit.
    let got = fixture.get(doubling_tree(&fixture, 9), "small").await.expect("that many are written");
    assert_eq!((got.size, got.chunks), (512, 10));
}

#[test]
fn five_percent_of_inodes_stay_free() {
    assert!(tree::has_spare_inodes(1_000_000, 50_000) && !tree::has_spare_inodes(1_000_000, 49_999));
    assert!(tree::has_spare_inodes(0, 0) && tree::has_spare_inodes(1_000_000, 0), "they are not counted here");
}

async fn cat(fixture: &ExportFixture, root: Cid, offset: u64, length: Option<u64>) -> Result<Vec<u8>> {
    let found = resolve_root(root, &[], "x", fixture.memory.clone()).await?;
    let pieces: Vec<Bytes> =
        cat::stream(found, "it", offset, length, &ReadBudget::default(), None)?.try_collect().await?;
    Ok(pieces.concat())
}

#[tokio::test]
async fn cat_gives_ranges_in_order() {
    let fixture = ExportFixture::new();
    let bytes = noise(300_000, 8);
    fs::write(fixture.path("file"), &bytes).expect("a file");
    for chunk in [1024, 4096, 1 << 20] {
        let root =
            fixture.add("file", ReadOptions { chunker: ChunkerKind::Fixed { bytes: chunk }, ..ReadOptions::default() });
        for (offset, length) in [
            (0, None),
            (0, Some(0)),
            (1023, Some(2)),
            (5000, Some(123_456)),
            (299_999, None),
            (300_000, None),
            (400_000, Some(5)),
        ] {
            let start = (offset as usize).min(bytes.len());
            let end = length.map_or(bytes.len(), |length: u64| (start + length as usize).min(bytes.len()));
            assert_eq!(cat(&fixture, root, offset, length).await.expect("it is there"), &bytes[start..end]);
        }
        assert_eq!(cat(&fixture, root, 7, Some(u64::MAX)).await.expect("it is there"), &bytes[7..]);
    }
    let root =
        fixture.add("file", ReadOptions { chunker: ChunkerKind::Fixed { bytes: 1024 }, ..ReadOptions::default() });
    fixture.memory.lose(Cid::of(Codec::Raw, &bytes[102_400..103_424]));
    let error = cat(&fixture, root, 0, None).await.expect_err("a chunk is lost");
    assert!(matches!(error, ExportError::Read(ReadError::Missing { .. })), "{error:?}");
    assert_eq!(cat(&fixture, root, 0, Some(102_400)).await.expect("before it all is well").len(), 102_400);
    fs::create_dir(fixture.path("tree")).expect("a directory");
    let tree = fixture.add("tree", ReadOptions::default());
    let error = cat(&fixture, tree, 0, None).await.expect_err("a directory");
    assert!(matches!(error, ExportError::IsDirectory(_)), "{error:?}");
}

#[derive(Clone, Debug)]
enum TestTreeItem {
    File(u32),
    #[cfg(unix)]
    Link(String),
    Directory(Vec<(String, TestTreeItem)>),
}

fn item() -> impl Strategy<Value = TestTreeItem> {
    // On Windows `make` cannot create a name with a final dot or space, or a device's name such as `con`.
    const NAME: &str = if cfg!(windows) { "[a-mé .]{0,5}[a-mé]" } else { "[a-zé .]{1,6}" };
    let leaf = (0_u32..9000).prop_map(TestTreeItem::File);
    #[cfg(unix)]
    let leaf = prop_oneof![leaf, "[a-z./]{1,12}".prop_map(TestTreeItem::Link)];
    leaf.prop_recursive(4, 40, 6, |inner| prop::collection::vec((NAME, inner), 0..6).prop_map(TestTreeItem::Directory))
}

fn make(path: &Path, item: &TestTreeItem) {
    match item {
        TestTreeItem::File(bytes) => fs::write(path, noise(*bytes as usize, u64::from(*bytes))).expect("a file"),
        #[cfg(unix)]
        TestTreeItem::Link(target) => symlink(target, path).expect("a link"),
        TestTreeItem::Directory(entries) => {
            fs::create_dir(path).expect("a directory");
            for (name, item) in entries {
                if !matches!(name.as_str(), "." | "..") && fs::symlink_metadata(path.join(name)).is_err() {
                    make(&path.join(name), item);
                }
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, ..ProptestConfig::default() })]

    #[test]
    fn any_tree_round_trips(item in item(), preserve in any::<bool>(), cut in 0_usize..40) {
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        let fixture = ExportFixture::new();
        make(&fixture.path("tree"), &item);
        let root = fixture.add("tree", ReadOptions { chunker: ChunkerKind::Fixed { bytes: 1024 }, preserve, ..ReadOptions::default() });
        // The first get is interrupted at a random point; the second completes it.
        fixture.memory.fail_after(cut);
        let _ = runtime.block_on(fixture.get(root, "copy"));
        fixture.memory.clear_faults();
        if fixture.names() != ["copy"] {
            runtime.block_on(fixture.get(root, "copy")).expect("all of it is there");
        }
        prop_assert_eq!(describe(&fixture.out().join("copy")), describe(&fixture.path("tree")));
        prop_assert_eq!(fixture.names(), ["copy"]);
    }
}
