//! Golden encoding of every record kind. `golden-2.txt` is a format 2 segment, one record per line, and never changes.

use bytes::Bytes;
use p2p_protocol::{Chunk, Codec};

use super::{super::*, all_chunks, directory, open, run};
use crate::{
    record::{DeletionReason, LogRecord, RecordHeader, SegmentSalt},
    segment,
};

const SALT: SegmentSalt = SegmentSalt(*b"0123456789abcdef");

/// Returns the golden segment's records with their names.
fn records() -> Vec<(&'static str, LogRecord)> {
    let one = Chunk::new(Codec::Raw, &b"hello world\n"[..]).expect("it is short");
    let two = Chunk::new(Codec::DagPb, &b"\x0a\x02\x08\x01"[..]).expect("it is short");
    let three = Chunk::new(Codec::Raw, &b""[..]).expect("it is short");
    vec![
        ("chunk", LogRecord::Chunk(one.to_ref(), one.bytes().clone())),
        ("chunk", LogRecord::Chunk(two.to_ref(), two.bytes().clone())),
        ("chunk", LogRecord::Chunk(three.to_ref(), three.bytes().clone())),
        ("deletion removed", LogRecord::Deletion(two.to_ref(), DeletionReason::Removed, None)),
        ("deletion damaged", LogRecord::Deletion(three.to_ref(), DeletionReason::Damaged, None)),
        ("deletion removed, copied", LogRecord::Deletion(two.to_ref(), DeletionReason::Removed, Some(1))),
        ("value", LogRecord::Value(Bytes::from_static(b"key"), Bytes::from_static(b"value"))),
        ("value", LogRecord::Value(Bytes::from_static(b"gone"), Bytes::from_static(b""))),
        ("value removed", LogRecord::Unset(Bytes::from_static(b"gone"), None)),
        ("value removed, copied", LogRecord::Unset(Bytes::from_static(b"gone"), Some(1))),
    ]
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn golden() -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/tests/golden-2.txt");
    std::fs::read_to_string(path).expect("it is in the repository")
}

#[test]
fn record_encoding_matches_the_golden_file() {
    let header = segment::SegmentHeader { salt: SALT, end: 0 };
    let mut lines = vec![format!("header: {}", hex(&header.encode(1)))];
    let mut offset = segment::SEGMENT_HEADER_BYTES;
    for (name, record) in records() {
        let mut bytes = Vec::new();
        record.encode_header(SALT, offset, &mut bytes);
        let head = RecordHeader::decode(&bytes, SALT, offset).expect("it was just built");
        assert_eq!(
            (head.header_bytes(), head.header_bytes() + head.body_bytes()),
            (bytes.len() as u64, record.total_bytes())
        );
        assert_eq!(RecordHeader::decode(&bytes, SALT, offset + 1), None, "a record is only valid where it was written");
        assert_eq!(RecordHeader::decode(&bytes, SegmentSalt([1; 16]), offset), None, "and only in its segment");
        record.body().iter().for_each(|part| bytes.extend_from_slice(part));
        offset += record.total_bytes();
        lines.push(format!("{name}: {}", hex(&bytes)));
    }
    assert_eq!(golden().lines().collect::<Vec<_>>(), lines);
}

#[test]
fn a_store_of_format_2_opens() {
    let bytes: Vec<u8> = golden()
        .lines()
        .flat_map(|line| {
            let hex = line.rsplit(' ').next().expect("there is one");
            let bytes = (0..hex.len()).step_by(2);
            bytes.map(|at| u8::from_str_radix(&hex[at..at + 2], 16).expect("it is hex")).collect::<Vec<_>>()
        })
        .collect();
    run(async {
        let directory = directory();
        std::fs::create_dir(directory.path().join("segments")).expect("it can be made");
        std::fs::write(directory.path().join("segments/00000001.seg"), &bytes).expect("it can be written");
        std::fs::write(directory.path().join("format"), "2\n").expect("it can be written");
        let store = open(directory.path());
        let one = Chunk::new(Codec::Raw, &b"hello world\n"[..]).expect("it is short");
        assert_eq!(all_chunks(&store), [ChunkRef { cid: *one.cid(), length: 12 }]);
        assert_eq!(store.get(&one.cid().hash).await.expect("it reads"), Some(one));
        assert_eq!(store.damaged(None, 9).expect("it reads").len(), 1);
        let record = (Bytes::from_static(b"key"), Bytes::from_static(b"value"));
        assert_eq!(store.records(b"", None, usize::MAX).expect("it reads"), [record]);
        store.close().await.expect("it closes");
    });
}

#[test]
fn newer_or_invalid_format_is_refused() {
    let directory = directory();
    let open_as = |format: &str| {
        std::fs::write(directory.path().join("format"), format).expect("it can be written");
        Store::open(directory.path(), None)
    };
    let opened = open_as("6\n");
    assert!(matches!(opened, Err(StoreError::TooNew { found: 6, known: 5 })), "{opened:?}");
    for invalid in ["", "0\n", "one\n"] {
        let opened = open_as(invalid);
        assert!(matches!(&opened, Err(StoreError::Io { doing, .. }) if doing.contains("format")), "{opened:?}");
    }
}
