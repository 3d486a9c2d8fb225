//! Creates, copies and removes the incompressible files that the benchmarks transfer.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
};

use p2p_tests::process::{tree::write_random, utf8};

use crate::commands::{command, output, sync_disk};

/// Sizes of small files in bytes, typical of source code and notes.
const SMALL_BYTES: std::ops::Range<u64> = 200..8_192;
const FILES_PER_FOLDER: u64 = 100;

/// Writes a file that shares no chunk with any other of this run.
pub fn make_file(path: &Path, bytes: u64) {
    static SEED: AtomicU64 = AtomicU64::new(0);
    write_random(path, SEED.fetch_add(1, Ordering::Relaxed), bytes);
}

/// Writes `count` files of `bytes` each into `folder`, as `PREFIX-0`, `PREFIX-1` and so on.
pub fn make_files(folder: &Path, prefix: &str, count: u64, bytes: u64) {
    fs::create_dir_all(folder).expect("a writable directory");
    (0..count).for_each(|number| make_file(&folder.join(format!("{prefix}-{number}")), bytes));
}

/// Writes `files` distinct text files of 1 to 4 KB, twenty to a folder in two levels, and returns their paths.
pub fn make_notes(root: &Path, files: u64) -> Vec<PathBuf> {
    let make = |number: u64| {
        let folder = root.join(format!("part{}/folder{}", number / 400, number / 20 % 20));
        fs::create_dir_all(&folder).expect("a writable directory");
        let path = folder.join(format!("note{number}.txt"));
        // A prime step spreads the sizes evenly.
        make_file(&path, 500 + number * 4_099 % 1500);
        let digits: String = fs::read(&path).expect("it exists").iter().map(|byte| format!("{byte:02x}")).collect();
        fs::write(&path, digits).expect("a writable directory");
        path
    };
    (0..files).map(make).collect()
}

/// Writes `files` small files of mixed sizes.
pub fn make_tree(root: &Path, files: u64) {
    for number in 0..files {
        let folder = root.join(format!("{:04}", number / FILES_PER_FOLDER));
        fs::create_dir_all(&folder).expect("a writable directory");
        // A prime step spreads the sizes evenly.
        let bytes = SMALL_BYTES.start + number * 4_099 % (SMALL_BYTES.end - SMALL_BYTES.start);
        make_file(&folder.join(format!("file-{number:06}")), bytes);
    }
}

/// Returns the path of folder `number` in a two-level tree.
pub fn nested_folder(root: &Path, number: u64) -> PathBuf {
    root.join(format!("{:02}/{:02}", number / 100, number % 100))
}

/// Copies a file or tree with `cp`, and waits until the copy is on the disk.
pub fn copy_to_disk(from: &Path, to: &Path) {
    output(command("cp", ["-r", "--reflink=never", utf8(from), utf8(to)]));
    sync_disk();
}

/// Touches and then frees as much memory as `input` occupies, so that all timed commands start under the same
/// conditions. In a virtual machine, fresh pages from the host are slow: `cp` of 1 GiB takes 2.9 s instead of 0.5 s.
pub fn warm(input: &Path) {
    let copy = input.with_extension("warm");
    output(command("cp", ["-r", "--reflink=never", utf8(input), utf8(&copy)]));
    remove(&copy);
    sync_disk();
}

pub fn remove(path: &Path) {
    let removed = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    removed.unwrap_or_else(|error| panic!("cannot remove {}: {error}", path.display()));
}

/// Checks that `copy` equals `original`, and removes it.
pub fn compare_and_remove(original: &Path, copy: &Path) {
    output(command("diff", ["-rq", utf8(original), utf8(copy)]));
    remove(copy);
}
