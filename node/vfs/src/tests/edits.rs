//! The file system's patches, journal records and messages.

use bytes::Bytes;
use p2p_protocol::{PeerId, catalogue::WriterKind};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use crate::{
    names::{
        file::{FilePatch, within},
        queries::format_failures,
    },
    trees::TreeEdit,
    writer::journal::JournalEntry,
};

#[test]
fn patch_reads_like_a_vector_with_the_same_writes() {
    let base = Bytes::from_iter(1..=60);
    for seed in 0..300 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut patch = FilePatch::new(60);
        let mut model = base.to_vec();
        for step in 100..120 {
            let offset = random.random_range(0..90);
            let end = offset + random.random_range(1..30);
            if random.random_ratio(1, 6) {
                patch.truncate(offset as u64);
                model.resize(offset, 0);
            } else {
                patch.write_at(offset as u64, vec![step; end - offset].into());
                model.resize(model.len().max(end), 0);
                model[offset..end].fill(step);
            }
            let start = random.random_range(0..100);
            let range = start..start + random.random_range(0..70);
            let part = patch.only(range.clone());
            let needed = within(&part.base_range(&range), 0, 60);
            let read = part.read(range.clone(), &[base.slice(needed.start as usize..needed.end as usize)]);
            let expected = within(&range, 0, model.len() as u64);
            assert_eq!(read, model[expected.start as usize..expected.end as usize], "seed {seed}");
        }
    }
}

#[test]
fn the_record_of_a_write_is_stable() {
    let record = r#"{"name":"docs","sequence":7,"kind":3,"key":null,"replicas":3,"time":60,"edits":[{"directory":[["a"],true]},{"put":[["a","b"],"bafkr4ig4ljhnxasawambeqcsymycobuw7ftxdjr3iusquxax2maa5artku",4]},{"move":[["a"],["c"]]},{"remove":["d"]}]}"#;
    let entry = JournalEntry::decode(serde_json::from_str(record).expect("JSON")).expect("a valid record");
    assert_eq!((entry.kind, entry.edits.iter().flat_map(TreeEdit::paths).count()), (WriterKind::Drive, 5));
    assert_eq!(entry.encode(), record);
}

#[test]
fn failed_machines_are_named_once() {
    let (peer, away) = (PeerId::random(), PeerId::random());
    let name = |of: &PeerId| if *of == peer { "nas" } else { "laptop" }.to_owned();
    assert_eq!(format_failures(&[(peer, format!("{peer} has no room"))], &[], name), " (nas has no room)");
    let failures = [(peer, "no room".to_owned())];
    let away = [away, peer].map(|machine| (machine, "is offline".to_owned()));
    assert_eq!(format_failures(&failures, &away, name), " (nas: no room; laptop is offline)");
}
