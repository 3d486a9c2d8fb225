//! The decisions about versions, snapshots and the trash, as tables.

use p2p_protocol::{Cid, Codec, catalogue::Ancestry, dag::ChildLink};

use crate::{
    history::{
        is_scratch,
        rules::{
            batches::{BatchKind, BatchName, TrashEntry, plan_edits},
            forgetting::ForgetBounds,
            handovers::HandoverTimes,
            periods::{ComingVersion, RetentionRecord},
            trash::{TrashRecord, TrashSource},
        },
    },
    trees::TreeEdit,
    writer::hooks::RetentionRule,
};

const HOUR: u64 = 3600;
const DAY: u64 = 24 * HOUR;
const TRASH: u64 = 30 * DAY;

/// Writes a version at each of these times, with its rule and count. Returns how many are stored in the end.
fn stored_after(writes: impl IntoIterator<Item = (u64, RetentionRule, u64)>) -> usize {
    let mut record = None;
    let mut stored = vec![(1, RetentionRule::Counted)];
    let mut own_count = 0;
    for (now, rule, count) in writes {
        let highest = stored[stored.len() - 1].0;
        let contents = stored.iter().map(|(number, _)| *number).collect();
        let timed = stored.iter().filter(|(_, of)| *of == RetentionRule::Timed).map(|(number, _)| *number).collect();
        let coming = ComingVersion { rule, count, own_count, highest, contents, timed };
        let (next, keep) = RetentionRecord::admit(record.as_ref(), &coming, now, TRASH);
        record = Some(next);
        own_count = count;
        stored.push((highest + 1, rule));
        stored.drain(..stored.len().saturating_sub(keep.try_into().unwrap_or(usize::MAX)));
    }
    stored.len()
}

#[test]
fn versions_stay_for_a_day_or_by_their_count() {
    use RetentionRule::{Counted, Timed};
    let series = |step: u64, rule, count| Vec::from_iter((0..50).map(|at| (DAY + at * step, rule, count)));
    for (scenario, first, then, expected) in [
        ("adds", series(1, Counted, 10), vec![], 10),
        ("adds that keep all", series(DAY, Counted, u64::MAX), vec![], 51),
        ("edits within a day", series(60, Timed, 10), vec![], 51),
        ("an edit each hour", series(HOUR, Timed, 10), vec![], 26),
        ("an edit each week keeps ten, whatever the count", series(7 * DAY, Timed, 2), vec![], 10),
        ("an add spares the young edits", series(1, Timed, 10), vec![(DAY + HOUR, Counted, 10)], 51),
        ("but not the old ones", series(1, Timed, 10), vec![(3 * DAY, Counted, 10)], 10),
        ("a clock that went back ends nothing", series(1, Timed, 10), vec![(0, Timed, 10)], 52),
        ("a lower count waits", series(1, Counted, 30), vec![(2 * DAY, Counted, 2), (32 * DAY, Counted, 2)], 31),
        ("for the trash period", series(1, Counted, 30), vec![(2 * DAY, Counted, 2), (33 * DAY, Counted, 2)], 2),
    ] {
        assert_eq!(stored_after([first, then].concat()), expected, "{scenario}");
    }
}

#[test]
fn snapshots_and_requests_end_after_the_trash_period() {
    let mut record = RetentionRecord::default();
    record.note_deletion(1, HOUR, 7);
    record.note_deletion(DAY, HOUR, 8);
    record.note_deletion(2 * DAY, HOUR, 8);
    assert_eq!([5, 5, 4].map(|below| record.note_request(DAY, below)), [true, false, false]);
    assert_eq!(record.first_end(TRASH), Some(HOUR + TRASH + 1));
    for (late, snapshot, request) in [
        (HOUR, None, None),
        (HOUR + 1, Some(7), None),
        (DAY, None, None),
        (DAY + 1, None, Some(5)),
        (2 * DAY + 1, Some(8), None),
    ] {
        assert_eq!(record.expire(TRASH + late, TRASH), snapshot, "{late}");
        assert_eq!(record.expire_requests(TRASH + late, TRASH), request, "{late}");
    }
    assert_eq!(record.first_end(TRASH), None);
}

#[test]
fn own_versions_wait_until_their_deleted_files_are_in_the_trash() {
    // Newest first: this machine's or a peer's, in capitals if the trash keeps what it deletes.
    for (versions, examined, needed) in
        [("OOOO", 0, 4), ("OOOO", 2, 2), ("OOOO", 3, 0), ("oooo", 0, 0), ("oooO", 0, 0), ("PoPP", 0, 2), ("OPPP", 0, 0)]
    {
        let source = |(letter, number): (char, u64)| TrashSource {
            number,
            is_own: letter.eq_ignore_ascii_case(&'o'),
            deletes_into_trash: letter.is_uppercase(),
        };
        let sources = Vec::from_iter(versions.chars().zip((1..=4).rev()).map(source));
        let record = TrashRecord { examined, ..TrashRecord::default() };
        assert_eq!(record.versions_needed(&sources), needed, "{versions}, examined up to {examined}");
    }
}

#[test]
fn versions_serve_as_the_trash_while_that_fails() {
    let mut record = TrashRecord::default();
    for (now, version, tries, examined) in
        [(0, 5, true, 0), (299, 6, false, 0), (300, 7, true, 0), (TRASH, 8, true, 0), (TRASH + 300, 9, true, 5)]
    {
        assert_eq!((record.begin_try(now, 300, TRASH), record.examined), (tries, examined), "at {now}");
        if tries {
            record.note_failure(now, version);
        }
    }
}

#[test]
fn oldest_batch_is_due_after_its_period_or_when_the_clock_went_back() {
    for (oldest, now, due) in [
        (None, 2 * TRASH, None),
        (Some(9), TRASH + 9, None),
        (Some(9), 2 * TRASH, Some(TRASH + 10)),
        (Some(9), 8, Some(0)),
    ] {
        assert_eq!(TrashRecord { oldest, ..TrashRecord::default() }.due_since(now, TRASH), due, "{oldest:?} at {now}");
    }
}

#[test]
fn a_batch_name_shows_its_kind() {
    let ancestry = "babqaaabaeaqcaibaeaqcaacaeaqcaibaeaqcaycaibaeaqcaibao";
    for (text, kind, ancestry) in [
        ("12-5-86400-2", BatchKind::Deleted, None),
        ("12-5-86400-2-replaced", BatchKind::Replaced, None),
        ("12-5-86400-2-crowded", BatchKind::CrowdedOut, None),
        (&format!("12-5-86400-2-replaced.{ancestry}"), BatchKind::Replaced, Ancestry::parse(ancestry)),
    ] {
        let name = BatchName { version: 12, removed_milliseconds: 5, since: 86_400, depth: 2, kind, ancestry };
        assert_eq!((name.to_string().as_str(), BatchName::parse(text)), (text, Some(name)));
    }
}

#[test]
fn the_first_ten_handovers_of_a_file_and_the_last_are_kept_for_each_day() {
    const HOUR: u64 = 3_600_000;
    let [busy, quiet] = ["busy", "quiet"].map(|name| vec![name.to_owned()]);
    let mut times = HandoverTimes::default();
    (0..26).for_each(|hour| times.add(&busy, hour * HOUR));
    times.add(&quiet, 15 * HOUR);
    let kept = Vec::from_iter((0..26).filter(|hour| times.keeps(&busy, hour * HOUR)));
    assert_eq!(kept, [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 23, 24, 25]);
    assert!(times.keeps(&quiet, 15 * HOUR));
}

#[test]
fn whole_batches_of_one_deletion_both_keep_a_valid_name() {
    let entry = |content: &[u8]| TrashEntry {
        batch: BatchName::parse("7-5-100-1").expect("a batch"),
        path: Vec::new(),
        link: ChildLink { cid: Cid::of(Codec::Raw, content), tsize: 1 },
        attributes: None,
        wrapped_key: None,
    };
    let (edits, _) = plan_edits(&[], vec![&entry(b"a"), &entry(b"b"), &entry(b"a")], &|_| false, 100);
    let puts = edits.iter().filter(|edit| matches!(edit, TreeEdit::Put { .. })).flat_map(TreeEdit::paths);
    assert_eq!(Vec::from_iter(puts.map(|path| path.join("/"))), ["7-5-100-1", "7-6-100-1"]);
}

#[test]
fn batches_enter_once_and_leave_when_they_are_over() {
    let batch = |(version, since)| BatchName {
        version,
        removed_milliseconds: 1,
        since,
        depth: 1,
        kind: BatchKind::Deleted,
        ancestry: None,
    };
    let link = ChildLink { cid: Cid::of(Codec::Raw, b""), tsize: 0 };
    let word = |edit: &TreeEdit| match edit {
        TreeEdit::Remove { .. } => "remove",
        TreeEdit::Move { .. } => "move",
        TreeEdit::Put { .. } => "put",
        _ => "",
    };
    for (scenario, old, new, edit, oldest) in [
        ("a new one", (1, 50), Some((2, 100)), "put", Some(50)),
        ("examined again after a crash", (1, 50), Some((1, 100)), "", Some(50)),
        ("the last one is over", (1, 9), None, "remove", None),
        ("the clock went back", (1, 500), None, "move", Some(100)),
    ] {
        let entry =
            |new| TrashEntry { batch: batch(new), path: vec!["a".into()], link, attributes: None, wrapped_key: None };
        let new = new.map(entry);
        let (edits, start) = plan_edits(&[batch(old)], new.iter().collect(), &|of| of.since < 10, 100);
        assert_eq!((&*String::from_iter(edits.iter().map(word)), start), (edit, oldest), "{scenario}");
    }
}

#[test]
fn trash_leaves_out_what_programs_delete_all_day() {
    for (path, is_directory, expected) in [
        ("a/~$letter.docx", false, true),
        ("a/.notes.swp", false, true),
        ("a/notes.swp", false, false),
        ("a/old.tmp", true, false),
        ("a/.git/index.lock", false, true),
        ("a/.git", true, false),
    ] {
        assert_eq!(is_scratch(&Vec::from_iter(path.split('/').map(str::to_owned)), is_directory), expected, "{path}");
    }
}

#[test]
fn forgetting_spares_heads_and_all_after_the_first_later_version() {
    for (scenario, times, lowest_head, below, deleted_below) in [
        ("all are later", [50, 60, 70, 80], 4, 1, 0),
        ("what version 3 deleted stays", [10, 20, 70, 80], 4, 3, 2),
        ("all are earlier", [10, 20, 30, 40], 4, 4, 4),
        ("a side of a conflict", [10, 20, 30, 40], 2, 2, 2),
        ("a clock was behind", [10, 60, 30, 40], 4, 2, 1),
    ] {
        let bounds = ForgetBounds::before(50, (1..).zip(times), 4, lowest_head);
        assert_eq!(bounds, ForgetBounds { below, deleted_below }, "{scenario}");
    }
}
