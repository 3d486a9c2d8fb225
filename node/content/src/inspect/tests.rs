//! Tests of listing and path resolution on in-memory DAGs.

use std::fs;

use p2p_protocol::dag::{self, DagLink, DirectoryBuilder, FileMetadata};

use super::{level_walk::LevelScope, *};
use crate::{ingest::ReadOptions, memory_source::MemorySource};

fn options() -> ReadOptions {
    ReadOptions::default()
}

#[tokio::test]
async fn paths_lead_through_flat_and_sharded_directories() {
    let directory = tempfile::tempdir().expect("a directory");
    let many = directory.path().join("tree/many");
    fs::create_dir_all(&many).expect("a directory");
    for number in 0..5000 {
        fs::write(many.join(format!("a rather long name of a file {number}")), format!("{number}")).expect("a file");
    }
    fs::write(directory.path().join("tree/plain"), b"plain").expect("a file");
    #[cfg(unix)]
    std::os::unix::fs::symlink("plain", directory.path().join("tree/link")).expect("a link");
    let memory = MemorySource::default();
    let root = memory.add(&directory.path().join("tree"), options()).expect("it can be read");
    memory.take_requested();
    let found = resolve_root(root, &["many", "a rather long name of a file 4321"], "x", memory.clone())
        .await
        .expect("it is there");
    assert_eq!(found.chunk.bytes().as_ref(), b"4321");
    assert_eq!(found.label, "a rather long name of a file 4321");
    assert!(memory.take_requested().len() < 8, "only the shards on its path were fetched");
    for path in [&["none"][..], &["many", "none"], &["plain", "below"], &["link", "below"]] {
        let error = resolve_root(root, path, "x", memory.clone()).await.expect_err("there is no such path");
        assert!(
            matches!(error, ReadError::NoEntry { .. } | ReadError::InFile { .. } | ReadError::ThroughLink { .. }),
            "{error:?}"
        );
    }
    let found = resolve_root(root, &["many"], "x", memory.clone()).await.expect("it is there");
    memory.take_requested();
    let lines = list(&found, "it").await.expect("it can be listed");
    assert_eq!(lines.len(), 5000);
    assert!(lines.is_sorted_by(|a, b| a.name < b.name));
    assert!(memory.take_requested().iter().all(|cid| cid.codec == Codec::DagPb), "no leaf is fetched to be listed");
    let found = resolve_root(root, &[], "x", memory.clone()).await.expect("it is there");
    let lines = list(&found, "it").await.expect("it can be listed");
    let shown: Vec<_> = lines.iter().map(|line| (line.name.as_str(), line.kind, line.size)).collect();
    let digits = (0..5000).map(|number: u64| number.to_string().len() as u64).sum();
    let wanted = [
        #[cfg(unix)]
        ("link", ContentKind::Symlink, 0),
        ("many", ContentKind::Directory, digits),
        ("plain", ContentKind::File, 5),
    ];
    assert_eq!(shown, wanted);
    let found = resolve_root(root, &["plain"], "x", memory.clone()).await.expect("it is there");
    assert_eq!(list(&found, "it").await.expect("one line")[0].name, "plain");
}

#[tokio::test]
async fn exponentially_expanding_dag_is_measured_quickly() {
    let memory = MemorySource::default();
    let leaf = p2p_protocol::Chunk::new(Codec::Raw, &b"x"[..]).expect("it is short");
    let mut link = DagLink::leaf(&leaf);
    memory.insert(leaf);
    for _ in 0..60 {
        let mut builder = DirectoryBuilder::new(FileMetadata::default());
        builder.add_entry("a".to_owned(), link).expect("a good name");
        builder.add_entry("b".to_owned(), link).expect("a good name");
        link = builder
            .finish(&mut |chunk| {
                memory.insert(chunk);
            })
            .expect("two names");
    }
    let mut seen = 0;
    let size = level_walk::walk(&memory, &[link.cid], "it", LevelScope::AllChunks, |_, _| {
        seen += 1;
        Ok(())
    })
    .await
    .expect("valid input")
    .size;
    assert_eq!(size, 1 << 60);
    assert!(seen < 200, "each node is read once: {seen}");
}

#[tokio::test]
async fn walk_visits_every_chunk_and_counts_repeated_content() {
    let directory = tempfile::tempdir().expect("a directory");
    let tree = directory.path().join("tree");
    fs::create_dir_all(tree.join("below")).expect("a directory");
    fs::write(tree.join("zeros"), vec![0; 3 << 20]).expect("a file");
    fs::write(tree.join("below/zeros"), vec![0; 3 << 20]).expect("a file");
    fs::write(tree.join("small"), b"small").expect("a file");
    let memory = MemorySource::default();
    let root = memory.add(&tree, options()).expect("it can be read");
    let mut seen = std::collections::BTreeMap::new();
    let size = level_walk::walk(&memory, &[root], "it", LevelScope::AllChunks, |cid, bytes| {
        seen.insert(cid, bytes);
        Ok(())
    })
    .await
    .expect("valid input")
    .size;
    assert_eq!(size, (6 << 20) + 5);
    assert_eq!(seen.keys().copied().collect::<Vec<_>>(), memory.cids());
    assert!(seen.iter().all(|(cid, bytes)| memory.chunk_now(cid).len() as u64 == *bytes));
    assert_eq!(level_walk::content_bytes(&memory, root, "it").await, Ok(size));
}

#[tokio::test]
async fn missing_chunk_and_invalid_dag_give_different_errors() {
    let memory = MemorySource::default();
    let (link, _) = dag::symlink(b"there", FileMetadata::default()).expect("a good target");
    let gone = *link.cid();
    let error = resolve_root(gone, &[], "x", memory.clone()).await.expect_err("the chunk is missing");
    assert!(matches!(error, ReadError::Missing { .. }), "{error:?}");
    let garbage = p2p_protocol::Chunk::new(Codec::DagPb, &b"\xff\xff garbage"[..]).expect("it is short");
    let root = memory.insert(garbage);
    let error = resolve_root(root, &[], "x", memory.clone()).await.expect_err("the DAG is invalid");
    assert!(matches!(error, ReadError::InvalidDag { .. }), "{error:?}");
}
