//! Generates files and directory trees from a seed, and compares trees byte for byte.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{Read, Write},
    os::unix::{
        ffi::OsStrExt,
        fs::{MetadataExt, symlink},
    },
    path::{Path, PathBuf},
};

use blake3::{Hasher, OutputReader};
use rand::{RngExt, SeedableRng, rngs::StdRng};

/// Returns incompressible pseudo-random bytes, determined by `seed`.
pub fn seeded_bytes(seed: u64, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    stream(seed).fill(&mut bytes);
    bytes
}

/// Returns `length` bytes of UTF-8 that do not compress, for tests that fill a store through helpers that take text.
pub fn incompressible_text(seed: &str, length: usize) -> String {
    let mut random = StdRng::from_seed(blake3::hash(seed.as_bytes()).into());
    let mut text = String::with_capacity(length);
    while text.len() < length {
        // The ranges are weighted so that all 174 lead bytes, and all continuation bytes, are equally frequent.
        let character = match random.random_range(0..174) {
            ..128 => random.random_range('\0'..='\x7f'),
            128..158 => random.random_range('\u{80}'..='\u{7ff}'),
            _ => random.random_range('\u{800}'..='\u{ffff}'),
        };
        if text.len() + character.len_utf8() <= length {
            text.push(character);
        }
    }
    text
}

/// Returns lines of an SQL dump, generated from `seed`. They compress to about a quarter of their size.
pub fn seeded_text(seed: u64, length: usize) -> Vec<u8> {
    const WORDS: [&str; 8] = ["paid", "open", "sent by post", "returned", "gift", "in stock", "reminded", "collected"];
    let mut random = StdRng::seed_from_u64(seed);
    let mut text = Vec::with_capacity(length);
    while text.len() < length {
        let [customer, cents]: [u32; 2] = random.random();
        let [state, note] = [customer, cents].map(|number| WORDS[number as usize % WORDS.len()]);
        let line =
            format!("INSERT INTO orders VALUES ({}, {customer}, {}, '{state}', '{note}');\n", text.len(), cents >> 14);
        text.extend_from_slice(line.as_bytes());
    }
    text.truncate(length);
    text
}

/// Writes a file of pseudo-random bytes, using constant memory.
///
/// # Panics
/// If the file cannot be written.
pub fn write_random(path: &Path, seed: u64, length: u64) {
    let mut stream = stream(seed);
    let mut file = File::create(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let mut left = length;
    while left > 0 {
        let mut piece = vec![0; left.min(1 << 20) as usize];
        stream.fill(&mut piece);
        file.write_all(&piece).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        left -= piece.len() as u64;
    }
}

/// Returns a BLAKE3 output stream. That crate is optimised in test builds, whereas a generator compiled into the tests
/// would dominate their run time.
fn stream(seed: u64) -> OutputReader {
    Hasher::new().update(&seed.to_le_bytes()).finalize_xof()
}

/// Generates a tree of `files` files of about 40 KiB, plus edge cases: deep and empty directories, dotfiles, empty
/// files, files around the chunk size, valid, escaping and dangling links, and non-ASCII names. The larger files are
/// [`seeded_bytes`] of `seed + 1` (`exact`), `seed + 2` (`over`) and `seed + 3`, so use other seeds for distinct
/// chunks.
///
/// # Panics
/// If the tree cannot be written.
pub fn generate(root: &Path, seed: u64, files: usize) {
    let mut rng = StdRng::seed_from_u64(seed);
    let write = |path: PathBuf, seed: u64, length: usize| {
        let parent = path.parent().expect("parent dir");
        fs::create_dir_all(parent).unwrap_or_else(|error| panic!("{}: {error}", parent.display()));
        fs::write(&path, seeded_bytes(seed, length)).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    };
    fs::create_dir_all(root.join("empty/inside")).expect("create dir");
    write(root.join("nothing"), 0, 0);
    write(root.join(".hidden/.dotfile"), seed, 10);
    write(root.join("one byte"), seed, 1);
    write(root.join("exact"), seed + 1, 1 << 20);
    write(root.join("over"), seed + 2, (1 << 20) + 1);
    write(root.join("больше/日本語 ünïcode"), seed + 3, 3_500_000);
    for index in 0..files {
        let depth = rng.random_range(0..4);
        let mut path = root.join("src");
        for _ in 0..depth {
            path.push(format!("d{}", rng.random_range(0..6)));
        }
        path.push(format!("file-{index:04}.bin"));
        let length = rng.random_range(0..80_000);
        write(path, seed ^ (index as u64 + 100), length);
    }
    symlink("exact", root.join("link")).expect("symlink");
    symlink("../../outside", root.join("empty/away")).expect("symlink");
    symlink("nowhere/at/all", root.join("dangling")).expect("symlink");
}

/// An entry of a directory tree.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TreeEntry {
    /// A directory.
    Directory,
    /// A file: its length and the BLAKE3 of its bytes.
    File(u64, [u8; 32]),
    /// A symbolic link: its target.
    Link(PathBuf),
}

/// Returns all entries of a tree by relative path. `root` itself has the empty path.
///
/// # Panics
/// If an entry is unreadable, or is not a file, directory or link.
pub fn snapshot(root: &Path) -> BTreeMap<PathBuf, TreeEntry> {
    let mut found = BTreeMap::new();
    let mut pending = vec![PathBuf::new()];
    while let Some(relative) = pending.pop() {
        let path = if relative.as_os_str().is_empty() { root.to_owned() } else { root.join(&relative) };
        let metadata = fs::symlink_metadata(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        let leaf = if metadata.is_symlink() {
            TreeEntry::Link(fs::read_link(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display())))
        } else if metadata.is_dir() {
            for entry in fs::read_dir(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display())) {
                pending.push(relative.join(entry.expect("dir entry").file_name()));
            }
            TreeEntry::Directory
        } else {
            assert!(metadata.is_file(), "{} is neither file, directory nor link", path.display());
            TreeEntry::File(metadata.len(), digest(&path))
        };
        found.insert(relative, leaf);
    }
    found
}

/// Returns the BLAKE3 hash of a file.
fn digest(path: &Path) -> [u8; 32] {
    let mut file = File::open(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let mut hasher = blake3::Hasher::new();
    let mut buffer = vec![0; 1 << 18];
    loop {
        match file.read(&mut buffer) {
            Ok(0) => return *hasher.finalize().as_bytes(),
            Ok(read) => hasher.update(&buffer[..read]),
            Err(error) => panic!("{}: {error}", path.display()),
        };
    }
}

/// Asserts that two trees or files are equal, ignoring modes and times.
///
/// # Panics
/// If they differ.
#[track_caller]
pub fn assert_same(left: &Path, right: &Path) {
    let (a, b) = (snapshot(left), snapshot(right));
    let differing: Vec<_> =
        a.keys().chain(b.keys()).filter(|path| a.get(*path) != b.get(*path)).take(10).collect::<Vec<_>>();
    assert!(differing.is_empty(), "{} and {} differ at {differing:?}", left.display(), right.display());
}

/// Returns the mode and modification time of every entry of a tree, except links.
pub fn modes(root: &Path) -> BTreeMap<PathBuf, (u32, i64, i64)> {
    let paths = snapshot(root).into_iter().filter(|(_, leaf)| !matches!(leaf, TreeEntry::Link(_)));
    paths
        .map(|(path, _)| {
            let metadata = fs::symlink_metadata(root.join(&path)).expect("metadata");
            (path, (metadata.mode() & 0o7777, metadata.mtime(), metadata.mtime_nsec()))
        })
        .collect()
}

/// Returns the names in `directory` that are not in `expected`, such as leftovers of an unfinished `get`.
///
/// # Panics
/// If the directory cannot be read.
pub fn unexpected_names(directory: &Path, expected: &[&str]) -> Vec<String> {
    fs::read_dir(directory)
        .unwrap_or_else(|error| panic!("{}: {error}", directory.display()))
        .map(|entry| entry.expect("dir entry").file_name())
        .filter(|name| !expected.iter().any(|allowed| allowed.as_bytes() == name.as_bytes()))
        .map(|name| name.to_string_lossy().into_owned())
        .collect()
}
