//! Tests of reference rows.

use std::collections::BTreeMap;

use libp2p_identity::Keypair;
use proptest::{collection::vec, prelude::*};

use super::*;
use crate::{Cid, Codec};

const GRACE: Duration = Duration::from_secs(100);

fn row() -> ReferenceRow {
    ReferenceRow::new(ChunkRef { cid: Cid::of(Codec::Raw, b"a chunk"), length: 7 }, LocalTime(10))
}

proptest! {
    /// Compares a row with a model map of references, repeating some steps to test idempotence. A generated value of 17
    /// copies represents a pin.
    #[test]
    fn a_row_is_a_set_of_references(
        steps in vec((0..16_u64, 0..=17_u8, any::<bool>()), 0..60),
    ) {
        let (mut row, mut model) = (row(), BTreeMap::new());
        for (at, (publication, copies, twice)) in (11..).zip(steps) {
            let copies = if copies > 16 { PIN } else { copies };
            for _ in 0..=u8::from(twice) {
                if copies == 0 {
                    let before = model.len();
                    model.remove(&publication);
                    row.remove_reference(publication, LocalTime(at));
                    if before == 1 && model.is_empty() {
                        prop_assert_eq!(row.unreferenced_at(), Some(LocalTime(at)));
                    }
                } else {
                    model.insert(publication, copies);
                    row.add_reference(Referrer { publication, copies });
                    if copies == PIN {
                        prop_assert!(row.is_pinned(), "regardless of other references");
                    }
                }
            }
            prop_assert_eq!(row.is_referenced(), !model.is_empty());
            prop_assert_eq!(row.unreferenced_at().is_none(), row.is_referenced());
                let publications = || model.values().copied().filter(|copies| *copies != PIN);
                prop_assert_eq!(row.copies(), publications().max().unwrap_or(0));
                prop_assert_eq!(row.is_published(), publications().count() > 0);
                prop_assert_eq!(row.is_pinned(), model.values().any(|copies| *copies == PIN));
            prop_assert_eq!(ReferenceRow::from_bytes(&row.to_bytes()), Some(row.clone()));
        }
    }
}

#[test]
fn pin_wants_no_copies() {
    let pin = |publication| Referrer { publication, copies: PIN };
    let mut row = row();
    row.add_reference(pin(1));
    assert!(row.is_pinned() && row.is_referenced() && !row.is_published());
    assert_eq!((row.copies(), row.grace_ends(GRACE)), (0, None));
    row.remove_reference(1, LocalTime(20));
    assert_eq!((row.is_pinned(), row.grace_ends(GRACE)), (false, Some(LocalTime(120))), "from the end of the pin on");
}

/// An acknowledgement renews the chunk, which restarts its grace period.
#[test]
fn grace_runs_from_the_later_of_removal_and_renewal() {
    let mut row = row();
    assert_eq!(row.grace_ends(GRACE), Some(LocalTime(110)), "never referenced");
    row.add_reference(Referrer { publication: 1, copies: 3 });
    assert_eq!(row.grace_ends(GRACE), None);
    row.remove_reference(2, LocalTime(20));
    assert_eq!(row.grace_ends(GRACE), None, "a different publication was removed");
    row.remove_reference(1, LocalTime(30));
    row.remove_reference(1, LocalTime(50));
    assert_eq!(row.grace_ends(GRACE), Some(LocalTime(130)), "the first removal counts");
    row.renew(LocalTime(70));
    row.renew(LocalTime(60));
    assert_eq!(row.grace_ends(GRACE), Some(LocalTime(170)));
    assert_eq!(LocalTime(1).plus(Duration::from_millis(1)), LocalTime(2));
}

#[test]
fn changes_merge_into_the_current_row() {
    let (entry, one) = (row().entry, Referrer { publication: 1, copies: 3 });
    let after = |row: Option<&[u8]>, change: RowChange| merge(row, &change.to_bytes());
    let stored = after(None, RowChange::Renew(entry, LocalTime(10)));
    assert_eq!(stored, Some(row().to_bytes()));
    let referenced = after(stored.as_deref(), RowChange::AddReference(entry, one, LocalTime(20))).expect("a row");
    assert_eq!(ReferenceRow::from_bytes(&referenced).map(|row| row.copies()), Some(3));
    assert_eq!(
        after(Some(&referenced), RowChange::DeleteIfEqual(row().to_bytes())),
        Some(referenced.clone()),
        "the row has changed"
    );
    let unreferenced = after(Some(&referenced), RowChange::RemoveReference(1, LocalTime(30))).expect("a row");
    assert_eq!(ReferenceRow::from_bytes(&unreferenced).and_then(|row| row.unreferenced_at()), Some(LocalTime(30)));
    assert_eq!(after(Some(&unreferenced), RowChange::DeleteIfEqual(unreferenced.clone())), None);
    assert_eq!(after(None, RowChange::RemoveReference(1, LocalTime(30))), None, "a removal creates no row");
    assert_eq!(merge(Some(&referenced), &[9, 9]), Some(referenced.clone()), "a malformed change is ignored");
    assert_eq!(after(Some(&[1, 2]), RowChange::RemoveReference(1, LocalTime(1))), None, "a malformed row is dropped");
    const { assert!(MAX_ROW_BYTES < 768) };
}

#[test]
fn last_uploader_or_renewer_is_recorded_until_the_chunk_is_referenced() {
    let (entry, one) = (row().entry, Referrer { publication: 1, copies: 3 });
    let (a, b) = (UploaderId(7), UploaderId(8));
    let after = |row: Option<&[u8]>, change: RowChange| merge(row, &change.to_bytes());
    let read = |bytes: &Option<Vec<u8>>| ReferenceRow::from_bytes(bytes.as_deref().expect("a row")).expect("a row");
    let uploaded = after(None, RowChange::Upload(entry, a, LocalTime(10)));
    assert_eq!((read(&uploaded).uploader(), read(&uploaded).unreferenced_at()), (Some(a), Some(LocalTime(10))));
    let taken = after(uploaded.as_deref(), RowChange::RenewFor(entry, b, LocalTime(50)));
    assert_eq!((read(&taken).uploader(), read(&taken).grace_ends(GRACE)), (Some(b), Some(LocalTime(150))));
    assert!(read(&taken).is_renewable(LocalTime(10_000), GRACE), "an add may take as long as it likes");
    let own = after(taken.as_deref(), RowChange::Renew(entry, LocalTime(60)));
    assert_eq!(read(&own).uploader(), None, "this node renewed it");

    let referenced = after(taken.as_deref(), RowChange::AddReference(entry, one, LocalTime(70)));
    let again = after(referenced.as_deref(), RowChange::RenewFor(entry, a, LocalTime(80)));
    let once_more = after(referenced.as_deref(), RowChange::Upload(entry, a, LocalTime(80)));
    assert_eq!(again, once_more);
    assert_eq!((read(&again).uploader(), read(&again).is_published()), (None, true));
    assert!(read(&again).is_renewable(LocalTime(10_000), GRACE));

    let removed = after(again.as_deref(), RowChange::RemoveReference(1, LocalTime(100)));
    assert!(read(&removed).is_renewable(LocalTime(199), GRACE) && !read(&removed).is_renewable(LocalTime(200), GRACE));
    let renewed = after(removed.as_deref(), RowChange::RenewFor(entry, a, LocalTime(199)));
    assert_eq!((read(&renewed).uploader(), read(&renewed).grace_ends(GRACE)), (None, Some(LocalTime(299))));
    assert!(!read(&renewed).is_renewable(LocalTime(200), GRACE), "a renewal does not count as a removal");
    let back = after(renewed.as_deref(), RowChange::Upload(entry, a, LocalTime(250)));
    assert_eq!(read(&back), read(&after(None, RowChange::Upload(entry, a, LocalTime(250)))), "treated as new");
}

#[test]
fn row_encoding_matches_the_specification() {
    let peer = Keypair::ed25519_from_bytes([1; 32]).expect("32 bytes").public().to_peer_id();
    let mut row = row();
    row.renew_for(UploaderId::from(&peer), LocalTime(11));
    let hex: String = row.to_bytes()[ENTRY_BYTES..].iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(hex, "000000000000000a000000000000000b082ea99e04b7226ebb");
    row.add_reference(Referrer { publication: 0x0102_0304_0506_0708, copies: 3 });
    let hex: String = row.to_bytes()[ENTRY_BYTES..].iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(hex, "000000000000000a000000000000000b02010203040506070803");
}

#[test]
fn malformed_rows_are_rejected() {
    let bytes = row().to_bytes();
    assert!((0..bytes.len()).all(|cut| ReferenceRow::from_bytes(&bytes[..cut]).is_none()));
    let mut uploaded = row();
    uploaded.record_upload(UploaderId(9), LocalTime(10));
    let uploaded_bytes = uploaded.to_bytes();
    assert_eq!(ReferenceRow::from_bytes(&uploaded_bytes), Some(uploaded));
    assert!((0..uploaded_bytes.len()).all(|cut| ReferenceRow::from_bytes(&uploaded_bytes[..cut]).is_none()));
    assert_eq!(ReferenceRow::from_bytes(&[&bytes[..], &[0; 8]].concat()), None);
    assert_eq!(ReferenceRow::from_bytes(&[&bytes[..], &[0; 9 * 17]].concat()), None);
}
