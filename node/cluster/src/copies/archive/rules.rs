//! Decides which withdrawn versions an archive retains: all snapshots, the first ten and the last version of each day,
//! and every version that a user's command dropped.
//!
//! Days are measured in the archive's own running time. A flood of versions therefore cannot displace earlier versions,
//! whatever timestamps it claims.

use p2p_protocol::catalogue::Role;

use super::record::ArchiveRecord;

const FIRST_OF_DAY: u64 = 10;
/// Number of an entry's newest records, of which one is always retained. If this were 1, a name that keeps a single
/// version would be unpinned and pinned again on every save.
pub(super) const LATEST: usize = 2;

/// The kind of pin that protects a retained version.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum HeldAs {
    /// One pin shared by the entry's retained versions, which expire from the lowest version number upwards.
    History,
    /// A separate pin, in which the next version replaces this version. Removing the newest version from the shared
    /// `History` pin instead would force that pin to be rebuilt.
    Latest,
}

/// Sets the position of the `new` record within its day. `below` is the entry's next lower record, and `highest` is its
/// highest record.
pub(super) fn place(new: &mut ArchiveRecord, below: Option<&mut ArchiveRecord>, highest: Option<&ArchiveRecord>) {
    if let Some(below) = below.filter(|below| below.day == new.day) {
        // Skipped version numbers count too, because those versions may become completely stored later.
        new.place = below.place.saturating_add(new.publication.version - below.publication.version);
        below.is_followed = true;
    }
    new.is_followed =
        highest.is_some_and(|highest| highest.day == new.day && highest.publication.version > new.publication.version);
}

/// Moves a record into the first ten of its day, so that the version stays retained after a user has dropped it.
/// Returns whether the record changed.
pub(super) fn move_up(record: &mut ArchiveRecord) -> bool {
    let is_late = record.place > FIRST_OF_DAY;
    record.place = record.place.min(FIRST_OF_DAY);
    is_late
}

/// Returns how a version is retained after its withdrawal, or `None` if it is not retained. `above` is the number of
/// the entry's records with a higher version number.
pub(super) fn held_as(record: &ArchiveRecord, above: usize) -> Option<HeldAs> {
    // A machine's own trash tree is rewritten on every deletion, so it does not count as a snapshot.
    let is_snapshot = matches!(record.publication.role(), Role::Snapshot { .. } | Role::TrashTree { number: 1.. });
    let has_ended_its_day = !record.is_followed && above > 0;
    if record.is_released {
        None
    } else if is_snapshot || record.place <= FIRST_OF_DAY || has_ended_its_day {
        Some(HeldAs::History)
    } else if above < LATEST {
        Some(HeldAs::Latest)
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use p2p_protocol::{
        ChunkRef, Cid, Codec,
        catalogue::{ContentKind, Publication},
        manifest::ChunkListing,
    };

    use super::*;
    use crate::fixture::peer;

    fn record(version: u64, day: u64) -> ArchiveRecord {
        let root = Cid::of(Codec::Raw, &version.to_be_bytes());
        let publication = Publication {
            publisher: peer(1),
            name: Some("notes".to_owned()),
            label: "notes".to_owned(),
            root,
            kind: ContentKind::File,
            size: 8,
            replicas: 3,
            chunks: 1,
            listing: ChunkListing::Inline(vec![ChunkRef { cid: root, length: 8 }]),
            version,
            floor: 1,
            time_milliseconds: 1000,
            removed: false,
            wrapped_key: None,
            lineage: Default::default(),
        };
        ArchiveRecord::new(&publication, publication.name.clone(), day * 86_400)
    }

    /// Returns the retained versions after the given `(version, day)` pairs became completely stored, in order.
    fn held(arrivals: impl IntoIterator<Item = (u64, u64)>) -> Vec<u64> {
        let mut records = std::collections::BTreeMap::<u64, ArchiveRecord>::new();
        for (version, day) in arrivals {
            let mut new = record(version, day);
            let highest = records.values().next_back().cloned();
            place(&mut new, records.range_mut(..version).next_back().map(|(_, below)| below), highest.as_ref());
            records.insert(version, new);
        }
        let held = records.iter().rev().enumerate().filter(|(above, (_, record))| held_as(record, *above).is_some());
        held.map(|(_, (version, _))| *version).rev().collect()
    }

    #[test]
    fn flood_displaces_nothing_from_before_it() {
        let two_days = (1..=30).map(|version| (version, 0)).chain((31..=2000).map(|version| (version, 1)));
        assert_eq!(held(two_days), Vec::from_iter((1..=10).chain(30..=40).chain(1999..=2000)));
    }

    #[test]
    fn order_of_arrival_within_a_day_does_not_matter() {
        let current_first = [1, 40, 50].into_iter().chain((2..50).filter(|version| *version != 40));
        assert_eq!(held(current_first.map(|version| (version, 0))), Vec::from_iter((1..=10).chain(49..=50)));
    }

    #[test]
    fn record_matches_the_specification() {
        let record = ArchiveRecord { place: 300, is_followed: true, ..record(2, 5) };
        let publication = record.publication.to_unsigned_bytes().expect("it is valid");
        let value = record.encode();
        assert!(value.ends_with(&[&publication[..], b"\x01\x05notes\x05\xac\x02\x01\x00\x00"].concat()));
        assert_eq!(ArchiveRecord::decode(&value).as_ref(), Some(&record));
        let key = [b"archive/version/", &record.publication.key().0[..], &[0xff; 7], &[0xfd]].concat();
        assert_eq!(record.key(), key);
    }
}
