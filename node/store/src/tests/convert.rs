//! Tests the conversion from format 4 with kills, power cuts and a read-only disk.

use std::{
    fs,
    path::Path,
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use p2p_protocol::{Key, replication::ReferenceRow};
use rand::{SeedableRng as _, rngs::StdRng};

use super::{
    SMALL, all_chunks, chunk, directory,
    disk::{DiskBreakage, Survives, TestDisk},
    run, until,
};
use crate::{DiskState, Store};

const SPILLED_ROW: &[u8] = &[0xff; 100];
const PLAIN_ROW: &[u8] = &[0; 100];

fn open(disk: &TestDisk, root: &Path) -> Store {
    Store::open_on(Arc::new(disk.clone()), root, Some(1 << 40), SMALL).expect("it opens")
}

fn set_format(root: &Path, format: &str) {
    fs::write(root.join("format"), format).expect("it can be written");
}

fn format_of(root: &Path) -> String {
    fs::read_to_string(root.join("format")).expect("it is there")
}

/// Returns a disk of format 4, whose key table has one `row`, the clock 2 and this note `whole`.
async fn format_4(root: &Path, row: &'static [u8], whole: &'static str) -> TestDisk {
    let disk = TestDisk::new();
    let store = open(&disk, root);
    store.put(chunk(1, 100)).await.expect("enough space");
    let keys = (0..70).map(|number| format!("abilities/{number}")).chain(["recent/a".into(), "pin/a".into()]);
    store.change_records(keys.map(|key| (key.into(), Some("value".into()))).collect()).await.expect("enough space");
    let mut rebuild = store.key_table().rebuild().expect("it begins");
    assert!(rebuild.push(Key([1; 32]), Bytes::from_static(row)).expect("it fits"));
    assert!(rebuild.finish(&[("clock".into(), "2".into()), ("whole".into(), whole.into())]).expect("it fits"));
    store.close().await.expect("it closes");
    set_format(root, "4\n");
    disk
}

async fn assert_converted(store: Store, root: &Path, keeps_table: bool) {
    assert_eq!(format_of(root), "5\n");
    assert_eq!(all_chunks(&store), [chunk(1, 100).to_ref()]);
    assert_eq!(store.records(b"", None, 100).expect("it reads"), [("pin/a".into(), "value".into())]);
    assert_eq!(store.key_table().generation().expect("it reads").is_some(), keeps_table);
    store.close().await.expect("it closes");
}

#[test]
fn key_table_is_discarded_only_if_it_may_lack_references() {
    assert!(ReferenceRow::spills(SPILLED_ROW) && !ReferenceRow::spills(PLAIN_ROW));
    run(async {
        for (row, whole, keeps_table) in [(SPILLED_ROW, "2", true), (PLAIN_ROW, "1", true), (SPILLED_ROW, "1", false)] {
            let root = directory();
            let disk = format_4(root.path(), row, whole).await;
            assert_converted(open(&disk, root.path()), root.path(), keeps_table).await;
        }
    });
}

#[test]
fn a_kill_or_a_power_cut_before_any_step_loses_nothing() {
    run(async {
        let root = directory();
        let disk = format_4(root.path(), SPILLED_ROW, "1").await;
        let states = Arc::new(Mutex::new(Vec::new()));
        let (seen, path) = (Arc::clone(&states), root.path().to_owned());
        disk.watch(move |state| seen.lock().expect("not poisoned").push((state.clone(), format_of(&path))));
        open(&disk, root.path()).close().await.expect("it closes");
        let states = std::mem::take(&mut *states.lock().expect("not poisoned"));
        assert!(states.iter().filter(|(_, format)| format == "4\n").count() > 5);
        let rng = &mut StdRng::seed_from_u64(1);
        for (state, format) in &states {
            for disk in
                [TestDisk::killed(state), state.power_cut(Survives::Nothing, rng), state.power_cut(Survives::Some, rng)]
            {
                set_format(root.path(), format);
                assert_converted(open(&disk, root.path()), root.path(), false).await;
            }
        }
    });
}

#[test]
fn read_only_disk_is_converted_once_it_is_writable() {
    run(async {
        let root = directory();
        let disk = format_4(root.path(), SPILLED_ROW, "1").await;
        disk.state().broken = Some(DiskBreakage::ReadOnly);
        let store = open(&disk, root.path());
        assert_eq!(store.key_table().generation().expect("it reads"), None);
        assert_eq!((store.disk().state, format_of(root.path())), (DiskState::ReadOnly, "4\n".to_owned()));
        disk.state().broken = None;
        until("the disk is writable", || store.disk().writable).await;
        store.put(chunk(1, 100)).await.expect("enough space");
        assert_converted(store, root.path(), false).await;
    });
}
