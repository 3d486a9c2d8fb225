//! Tests saving and loading a two-way folder's inventory.

use std::{fs, io, path::PathBuf, sync::Arc};

use p2p_node_platform::Dir;

use super::{
    file::InventoryFile,
    old_log::{MAGIC, header},
    *,
};

/// Returns a log in the format of release 0.2. It has the name `n`, a directory `d:` that is called `d_` on disk, and
/// the file `f` in that directory.
fn old_log() -> Vec<u8> {
    let directory =
        b"\x04\x01\x01\x00\x02d_\x02d:\x01\x09\x00\x01\x02\x07\x01\x02\x07\x01\x00\x00\x00\x02d:\x00\x00\x00";
    let file = [
        &b"\x05\x01\x01f\x01\x00\x01\x02\x07\x01\x03\x07\x01\x00"[..],
        &[8; 32],
        b"\x05\x01\xa4\x03\x00\x00\x01\x06\x00",
    ];
    let frames = [b"\x00\x01n".to_vec(), Vec::new(), directory.to_vec(), file.concat()];
    [MAGIC.to_vec(), frames.map(|frame| [header(&frame), frame].concat()).concat()].concat()
}

struct PrivateDirectory(tempfile::TempDir);

impl PrivateDirectory {
    fn with(bytes: &[u8]) -> Self {
        let private = Self(tempfile::tempdir().expect("a directory"));
        fs::write(private.path(), bytes).expect("a writable directory");
        private
    }

    fn path(&self) -> PathBuf {
        self.0.path().join("record")
    }

    fn bytes(&self) -> Vec<u8> {
        fs::read(self.path()).expect("a record")
    }

    fn file(&self) -> Arc<InventoryFile> {
        Dir::open(self.0.path()).and_then(|private| InventoryFile::in_directory(&private)).expect("a directory").into()
    }

    fn load(&self) -> io::Result<Inventory> {
        Inventory::load(self.file())
    }
}

fn put_large(inventory: &mut Inventory, name: &str) {
    let note = FileNote { size: MIN_REUSED_BYTES, ..inventory.file(1, "f").expect("it is recorded").clone() };
    inventory.change(InventoryChange::File(1, name.to_owned(), Some(note)));
}

#[test]
fn an_old_log_is_converted_with_its_stamps_also_after_a_kill() -> io::Result<()> {
    let private = PrivateDirectory::with(&old_log());
    fs::write(private.path().with_extension("new"), "the start of an earlier conversion")?;
    for _ in 0..2 {
        let inventory = private.load()?;
        let file = inventory.file(1, "f").expect("it is recorded");
        assert_eq!(
            (&*inventory.directory(1).note.name, file.size, file.mode, file.stamp),
            ("d:", 5, Some(0o644), Some(6))
        );
        assert!(private.bytes().starts_with(b"redb") && inventory.name == "n");
    }
    Ok(())
}

#[test]
fn an_old_log_may_lack_only_its_last_frame() -> io::Result<()> {
    let mut bytes = old_log();
    for cut in [1, 30, 60] {
        let torn = PrivateDirectory::with(&bytes[..bytes.len() - cut]).load()?;
        assert!(torn.path(1) == ["d_"] && torn.file_count() == 0);
    }
    bytes[72] ^= 1;
    assert_eq!(PrivateDirectory::with(&bytes).load().expect_err("it is damaged").kind(), io::ErrorKind::InvalidData);
    Ok(())
}

#[test]
fn rows_have_their_specified_bytes() -> io::Result<()> {
    let private = PrivateDirectory::with(&old_log());
    private.load()?;
    let rows = private.file().rows(b"")?;
    let keys: Vec<_> = rows.iter().map(|(key, _)| &key[..]).collect();
    assert_eq!(keys, [&b"d\0\0\0\0\0\0\0\x01"[..], b"f\0\0\0\0\0\0\0\x01f", b"h"]);
    assert!(rows[0].1.starts_with(b"\0\x02d_\x02d:") && rows[0].1.ends_with(&[1, 1, 0]));
    let note = rows[1].1.strip_suffix(&[0, 0, 0]).expect("it has no date, no base and no local bits");
    assert!(old_log().ends_with(note) && rows[2].1.ends_with(b"\x01n\0\0"));
    Ok(())
}

#[test]
fn a_date_is_saved_after_the_note() -> io::Result<()> {
    let private = PrivateDirectory::with(&old_log());
    let mut inventory = private.load()?;
    let undated = inventory.file(1, "f").expect("it is recorded").clone();
    let dated = FileNote { date: Some(-5), ..undated.clone() };
    inventory.change(InventoryChange::File(1, "f".to_owned(), Some(dated.clone())));
    inventory.close()?;
    let (key, row) = private.file().rows(b"")?.remove(1);
    assert_eq!(postcard::from_bytes::<FileNote>(&row).expect("it starts with a note"), undated);

    let mut inventory = private.load()?;
    assert_eq!(inventory.file(1, "f"), Some(&dated));
    inventory.storage.set_row(key, Some(&undated));
    inventory.storage.has_changes = true;
    inventory.close()?;
    assert_eq!(private.load()?.file(1, "f"), Some(&undated));
    Ok(())
}

#[test]
fn a_kill_keeps_what_was_flushed_and_reading_writes_nothing() -> io::Result<()> {
    let private = PrivateDirectory::with(&old_log());
    let mut inventory = private.load()?;
    put_large(&mut inventory, "flushed");
    inventory.flush()?;
    put_large(&mut inventory, "later");
    inventory.unload(1);
    assert_eq!(inventory.files(1).len(), 3);
    let killed = PrivateDirectory::with(&private.bytes());
    assert!(killed.load()?.files(1).keys().eq(["f", "flushed"]));

    inventory.close()?;
    let before = fs::metadata(private.path())?.modified()?;
    let mut inventory = inventory.reopen(private.file()).expect("nothing has changed");
    assert_eq!(inventory.find_content(&[8; 32]).expect("it is large").1, "flushed");
    inventory.close()?;
    assert_eq!(fs::metadata(private.path())?.modified()?, before);
    assert!(inventory.reopen(killed.file()).is_none());
    Ok(())
}

#[test]
fn a_removed_directory_leaves_no_rows() -> io::Result<()> {
    let private = PrivateDirectory::with(&old_log());
    let mut inventory = private.load()?;
    put_large(&mut inventory, "large");
    inventory.close()?;
    let mut inventory = private.load()?;
    inventory.change(InventoryChange::Directory(1, None));
    inventory.close()?;
    assert_eq!(private.file().rows(b"")?.len(), 1);
    Ok(())
}

#[test]
fn damage_is_reported_and_never_taken_for_an_empty_directory() -> io::Result<()> {
    let private = PrivateDirectory::with(&old_log());
    private.load()?;
    let whole = private.bytes();
    let mut flipped = whole.clone();
    flipped[whole.windows(32).position(|id| id == [8; 32]).expect("it has the id")] ^= 1;
    for bytes in [&flipped[..], &whole[..whole.len() / 2], &vec![0; whole.len()], b""] {
        assert_eq!(PrivateDirectory::with(bytes).load().expect_err("it is damaged").kind(), io::ErrorKind::InvalidData);
    }

    let file = private.file();
    let mut inventory = Inventory::load(file.clone())?;
    file.close()?;
    fs::write(private.path(), "damaged under a round")?;
    assert!(inventory.files(1).is_empty());
    fs::write(private.path(), whole)?;
    assert!(inventory.flush().is_err());
    Ok(())
}
