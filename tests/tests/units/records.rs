//! The golden sample of each local record, and what tables and state files do with one that they cannot read.

use std::{collections::BTreeSet, fs, path::Path};

use bytes::Bytes;
use p2p_node::{
    daemon::records::stored_formats,
    store::{LocalStateFile, RecordKind, RecordPurpose, RecordTable, Store, StoreError, StoredFormat},
};
use serde_json::Value;

const SAMPLES: &str = include_str!("../../fixtures/records.txt");
/// The fields of samples that the conversion drops.
const RETIRED_FIELDS: [(&str, &str); 2] = [("state.json", "has_indexed_all"), ("state.json", "keyless")];
const PINS: RecordTable<u64> = RecordTable::json(RecordKind::Pin);
const FILE: LocalStateFile<u64> = LocalStateFile::json("count", RecordPurpose { what: "a count", loss: "loses it" });

struct GoldenSample {
    format: &'static dyn StoredFormat,
    key: Vec<u8>,
    value: Vec<u8>,
    /// Whether the value is converted to that of the next sample.
    is_earlier: bool,
}

fn from_hex(text: &str) -> Vec<u8> {
    (0..text.len()).step_by(2).map(|at| u8::from_str_radix(&text[at..at + 2], 16).expect("hexadecimal")).collect()
}

fn samples() -> Vec<GoldenSample> {
    let parse = |line: &str| {
        let earlier = line.strip_prefix("earlier ");
        let [name, rest, value] = earlier.unwrap_or(line).splitn(3, ' ').collect::<Vec<_>>()[..] else {
            panic!("{line}")
        };
        let format = stored_formats().into_iter().find(|format| format.name() == name);
        GoldenSample {
            format: format.unwrap_or_else(|| panic!("nothing reads {name}")),
            key: [name.as_bytes(), &from_hex(&rest[2..])].concat(),
            value: value.strip_prefix("0x").map_or_else(|| value.replace('¶', "\n").into_bytes(), from_hex),
            is_earlier: earlier.is_some(),
        }
    };
    SAMPLES.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).map(parse).collect()
}

/// Returns whether `new` is `old`, but for further fields.
fn has_all_of(new: &Value, old: &Value) -> bool {
    match (new, old) {
        (Value::Object(new), Value::Object(old)) => {
            old.iter().all(|(name, old)| new.get(name).is_some_and(|new| has_all_of(new, old)))
        }
        (Value::Array(new), Value::Array(old)) => {
            new.len() == old.len() && new.iter().zip(old).all(|(new, old)| has_all_of(new, old))
        }
        _ => new == old,
    }
}

#[test]
fn every_sample_is_read_and_written_with_the_same_bytes() {
    let mut changed = Vec::new();
    let samples = samples();
    for (index, GoldenSample { format, key, value, is_earlier }) in samples.iter().enumerate() {
        let written = format.rewrite(key, value);
        let value = &samples[index + usize::from(*is_earlier)].value;
        let json = |bytes: &[u8]| serde_json::from_slice::<Value>(bytes).ok();
        let mut old = json(value);
        if let Some(Value::Object(fields)) = &mut old {
            fields.retain(|field, _| !RETIRED_FIELDS.contains(&(format.name(), field)));
        }
        let is_kept = match written.as_deref().and_then(json).zip(old) {
            Some((new, old)) if new != old => has_all_of(&new, &old),
            _ => written.as_ref() == Some(value),
        };
        if !is_kept {
            changed.push((format.name(), written.map(Bytes::from)));
        }
    }
    assert!(changed.is_empty(), "{changed:#?}");
}

#[test]
fn every_kind_has_a_table_and_every_format_a_sample() {
    let formats: BTreeSet<_> = stored_formats().iter().map(|format| format.name()).collect();
    assert_eq!(formats, samples().iter().map(|sample| sample.format.name()).collect());
    for kind in RecordKind::ALL {
        assert!(formats.contains(kind.prefix()), "{kind:?}");
        assert_eq!(RecordKind::ALL.iter().filter(|other| other.prefix().starts_with(kind.prefix())).count(), 1);
    }
}

#[test]
fn only_flags_take_noise_for_a_record() {
    let careless = samples().into_iter().filter(|sample| sample.format.rewrite(&sample.key, b"?").is_some());
    let names: BTreeSet<_> = careless.map(|sample| sample.format.name()).collect();
    assert_eq!(names, ["archive/on", "fresh/joining", "patterns/", "setting/draining", "told/"].into());
}

#[test]
fn later_layout_of_an_archive_record_is_not_taken_for_the_first() {
    let sample = samples().into_iter().find(|sample| sample.format.name() == "archive/version/").expect("a sample");
    for later in [[&[0, 2], &sample.value[..]].concat(), [&sample.value[..], &[1]].concat()] {
        assert_eq!(sample.format.rewrite(&sample.key, &later), None);
    }
}

async fn store_with(records: &[(&'static str, &'static str)]) -> Store {
    let store = Store::in_memory(1 << 20);
    for &(key, value) in records {
        store.put_record(key.into(), value.into()).await.expect("it is stored");
    }
    store
}

fn restarted(store: &Store) -> Store {
    Store::from_image(store.image().expect("it is open"), 1 << 20)
}

#[tokio::test]
async fn unreadable_record_is_listed_by_its_own_store_and_hides_no_other() {
    let store = store_with(&[("pin/a", "?"), ("pin/b", "?"), ("pin/c", "3")]).await;
    assert_eq!(PINS.page(&store, b"pin/", None, 1).expect("it reads"), [("pin/c".into(), 3)]);
    assert!(matches!(PINS.get(&store, b"pin/a"), Err(StoreError::Unreadable(RecordKind::Pin))));
    assert!(matches!(PINS.list(&store, b"pin/"), Err(StoreError::Unreadable(_))));
    assert_eq!(PINS.list(&store, b"pin/c").expect("that part is whole").len(), 1);
    assert_eq!(store_with(&[]).await.unreadable().list(), []);

    // Without its disk a listing fails, and the unreadable records are still known.
    store.close().await.expect("it closes");
    assert!(PINS.list_readable(&store, b"pin/").is_err());
    assert!(PINS.page(&store, b"pin/", None, 1).is_err());
    assert_eq!(store.unreadable().list()[0].count, 2);
}

#[tokio::test]
async fn unreadable_bytes_outlast_writes_removals_and_restarts() {
    let store = store_with(&[("pin/a", "A"), ("pin/b", "B"), ("pin/c", "C")]).await;
    PINS.put(&store, b"pin/a", &1).await.expect("it is stored");
    PINS.list_readable(&store, b"pin/").expect("it reads");
    store.remove_records(b"pin/b").await.expect("it is removed");

    let store = restarted(&store);
    assert!(store.unreadable().holds_chunks());
    PINS.list_readable(&store, b"pin/").expect("it reads");
    let directory = tempfile::tempdir().expect("a directory");
    assert!(store.set_aside_unreadable(&directory.path().join("absent")).await.is_err());
    let moved = store.set_aside_unreadable(directory.path()).await.expect("it is writable");
    assert_eq!(fs::read_to_string(&moved[0].1).expect("a file"), "70696e2f61 41\n70696e2f62 42\n70696e2f63 43\n");
    for store in [restarted(&store), store] {
        assert_eq!(PINS.list(&store, b"pin/").expect("all is readable"), [("pin/a".into(), 1)]);
        assert_eq!(store.unreadable().list(), []);
    }
}

/// Leaves a closed store in which a pin has a wrong byte.
async fn rot_pin(directory: &Path) {
    let store = Store::open(directory, None).expect("it opens");
    PINS.put(&store, b"pin/a", &123_456_789).await.expect("it is stored");
    PINS.put(&store, b"pin/b", &2).await.expect("it is stored");
    store.close().await.expect("it closes");
    let segment = directory.join("segments/00000001.seg");
    let mut bytes = fs::read(&segment).expect("a segment");
    let at = bytes.windows(9).position(|window| window == b"123456789").expect("the value");
    bytes[at] ^= 2;
    fs::write(segment, bytes).expect("it is writable");
}

#[tokio::test]
async fn record_that_fails_its_checksum_stays_listed_until_it_is_set_aside() {
    let directory = tempfile::tempdir().expect("a directory");
    rot_pin(directory.path()).await;
    for is_last_run in [false, true] {
        let store = Store::open(directory.path(), None).expect("it opens");
        assert!(matches!(PINS.get(&store, b"pin/a"), Err(StoreError::Unreadable(_))));
        assert!(store.unreadable().holds_chunks());
        if is_last_run {
            store.set_aside_unreadable(directory.path()).await.expect("it is writable");
            assert_eq!(PINS.list(&store, b"pin/").expect("all is readable"), [("pin/b".into(), 2)]);
        }
        store.close().await.expect("it closes");
    }
}

#[tokio::test]
async fn unreadable_state_file_is_not_replaced_until_it_is_set_aside() {
    let store = store_with(&[]).await;
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join(FILE.name);
    assert_eq!(FILE.load(&path, store.unreadable()).expect("absence is no failure"), None);
    for damage in ["first", "second"] {
        fs::write(&path, damage).expect("it is writable");
        assert_eq!(FILE.load_readable(&path, store.unreadable()), None);
        assert!(FILE.save(&path, &1, store.unreadable()).is_err());
        store.set_aside_unreadable(directory.path()).await.expect("it is writable");
        FILE.save(&path, &2, store.unreadable()).expect("nothing is in the way");
        assert_eq!(FILE.load_readable(&path, store.unreadable()), Some(2));
    }
    let read = |name| fs::read_to_string(directory.path().join(name)).expect("a file");
    assert_eq!(["unreadable-1-count", "unreadable-2-count"].map(read), ["first", "second"]);
}
