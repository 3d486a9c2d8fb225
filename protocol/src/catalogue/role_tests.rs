//! Tests that each role is decoded from the bytes with which releases have published it.

use super::{signed::tests::publication, *};

const TAG: &str = "0123456789abcdef";

fn marked(name: &str, value: u64, removed: bool) -> Publication {
    let lineage = RoleMark::snapshot(value).into();
    Publication { name: Some(name.to_owned()), removed, floor: 7, lineage, ..publication(1) }
}

#[test]
fn role_follows_from_the_entry_name_and_the_snapshot_number() {
    let table = [
        ("days", 3, false, Role::Snapshot { of: 3 }),
        ("months", 3, false, Role::Snapshot { of: 3 }),
        ("deleted", 3, false, Role::Snapshot { of: 3 }),
        ("trash", 0, false, Role::TrashTree { number: 0 }),
        ("trash", 2, false, Role::TrashTree { number: 2 }),
        ("days", 3, true, Role::HiddenRemoval),
        ("future", 3, true, Role::HiddenRemoval),
        ("forget", 3, true, Role::Note(Note::Forget { below: 3 })),
        ("copies", 0, true, Role::Note(Note::Copies { count: None })),
        ("copies", 3, true, Role::Note(Note::Copies { count: Some(3) })),
        ("renamed", 3, true, Role::Note(Note::Renamed { last_version: 3 })),
        ("dropped", 3, true, Role::Note(Note::Dropped { newest: 3 })),
        ("erasure", 3, true, Role::Note(Note::ErasureListing { parts: 3 })),
        ("erase", 0, true, Role::Note(Note::ErasurePart)),
        ("erased", 0, true, Role::Note(Note::ErasureReport)),
    ];
    for (word, value, removed, role) in table {
        let written = marked(&format!("me@copies-x@{word}-{TAG}"), value, removed);
        let read = Publication::from_unsigned_bytes(&written.to_unsigned_bytes().expect("valid")).expect("valid");
        assert_eq!(read.role(), role, "{word}");
        if let Role::Note(note) = role {
            assert_eq!(RoleMark::note(note), read.lineage.mark, "{word}");
            assert_eq!(read.shown_name(), Some("me@copies-x"));
        }
    }
    let excessive = marked(&format!("docs@copies-{TAG}"), 256, true);
    assert_eq!(excessive.note(), Some(Note::Copies { count: Some(MAX_REPLICAS) }));
}

#[test]
fn users_data_under_a_hidden_name_is_ordinary() {
    let name = SnapshotSeries::Trash.name("docs");
    let version = Publication { name: Some(name.clone()), ..publication(1) };
    assert_eq!((version.role(), version.shown_name()), (Role::Version, Some(name.as_str())));
    let lineage = Lineage { trash: true, ..Lineage::default() };
    assert_eq!(Publication { lineage, ..version.clone() }.role(), Role::TrashMarker);
    assert_eq!(Publication { removed: true, ..version }.role(), Role::Removal);
}

#[test]
fn hidden_name_tells_long_names_with_one_beginning_apart() {
    let [name, other] = ["1", "2"].map(|ending| format!("a{}{ending}", "é".repeat(120)));
    let entry = SnapshotSeries::Days.name(&name);
    let hidden = HiddenName::parse(&entry).expect("a hidden name");
    assert_eq!((hidden.stem.len(), hidden.to_string()), (199, entry.clone()));
    assert!(hidden.belongs_to(&name) && !hidden.belongs_to(&other));
}
