//! Fuzzes the readers of git's objects and of its configuration.

use std::{fs, io::Write as _, path::Path};

use flate2::{Compression, write::ZlibEncoder};
use p2p_node::content::scanner::fuzzing::read_repository;
use p2p_node_platform::{Dir, GitDisk};

use super::{split, split_once};

const SEPARATOR: &[u8] = b"\n--\n";
const ID_BYTES: usize = 20;
/// Each object's id repeats one hexadecimal digit.
const MAX_OBJECTS: usize = 15;
/// The header of a pack index and its fan-out table, without the last entry, which is the number of objects.
const INDEX_HEAD_BYTES: usize = 8 + 255 * 4;

fn write(repository: &Path, path: &str, bytes: &[u8]) {
    let file = repository.join(path);
    fs::create_dir_all(file.parent().expect("it is in the repository")).expect("a writable directory");
    fs::write(file, bytes).expect("a writable directory");
}

fn deflate(content: &[u8]) -> Vec<u8> {
    let mut encoder = ZlibEncoder::new(Vec::new(), Compression::none());
    encoder.write_all(content).and_then(|()| encoder.finish()).expect("writing to memory succeeds")
}

/// The input has sections: the stash's reflog, a mask that is XORed onto the pack index, and then the objects.
///
/// A fuzzer cannot compute checksums, so this function compresses the objects and builds the index. An object of the
/// form `HEADER|CONTENT` goes into the pack, and any other is stored loose. The first has the id `111…1`.
pub fn git_objects(input: &[u8]) {
    let top = tempfile::tempdir().expect("a temporary directory");
    let mut sections = split(input, SEPARATOR);
    write(top.path(), "logs/refs/stash", sections.next().unwrap_or_default());
    let mask = sections.next().unwrap_or_default();

    let mut ids = Vec::new();
    let mut pack = b"PACK\0\0\0\x02\0\0\0\0".to_vec();
    let mut packed_ids = Vec::new();
    let mut offsets = Vec::new();
    for (number, object) in (1u8..).zip(sections.take(MAX_OBJECTS)) {
        let id = format!("{number:x}").repeat(2 * ID_BYTES);
        match split_once(object, b"|") {
            (header, Some(content)) => {
                packed_ids.extend([number * 0x11; ID_BYTES]);
                offsets.extend((pack.len() as u32).to_be_bytes());
                pack.extend([header, &deflate(content)].concat());
            }
            (loose, None) => write(top.path(), &format!("objects/{}/{}", &id[..2], &id[2..]), &deflate(loose)),
        }
        ids.push(id);
    }

    let count = (packed_ids.len() / ID_BYTES) as u32;
    let checksums = vec![0; offsets.len()];
    let mut tables = [&count.to_be_bytes()[..], &packed_ids, &checksums, &offsets].concat();
    tables.resize(tables.len().max(mask.len()), 0);
    tables.iter_mut().zip(mask).for_each(|(byte, mask)| *byte ^= mask);
    let stem = format!("objects/pack/pack-{}", "0".repeat(2 * ID_BYTES));
    write(top.path(), &format!("{stem}.idx"), &[&[0; INDEX_HEAD_BYTES][..], &tables].concat());
    write(top.path(), &format!("{stem}.pack"), &pack);
    // This file marks a pack of unreachable objects, all of whose ids are listed.
    write(top.path(), &format!("{stem}.mtimes"), &[]);
    read_repository(&Dir::open(top.path()).expect("it exists"), &ids);
}

/// The input has two sections: the configuration of a repository that arrives, and that of the one that it replaces.
pub fn git_config(input: &[u8]) {
    let (arrived, replaced) = split_once(input, SEPARATOR);
    let disk = GitDisk { keeps_modes: false, lacks_links: true, folds_case: true };
    let adapt = |replaced: Option<&[u8]>| {
        let top = tempfile::tempdir().expect("a temporary directory");
        let repository = |name: &str, config: &[u8]| {
            write(&top.path().join(name), "config", config);
            Dir::open(&top.path().join(name)).expect("it exists")
        };
        let replaced = replaced.map(|config| repository("replaced", config));
        disk.adapt_repository(&repository("arrived", arrived), replaced.as_ref()).expect("a writable directory");
        fs::read(top.path().join("arrived/config")).expect("it still exists")
    };
    adapt(replaced);
    assert_eq!(adapt(Some(arrived)), arrived, "a configuration that replaces itself must stay unchanged");
}
