//! Property tests of shared names, using seeded runs in which each machine acts on the versions that it has received so
//! far.

use super::{
    tests::{NameReplica, content, from, peer},
    *,
};
use crate::{catalogue::Lineage, rng::SeededRng};

const MACHINES: usize = 4;
const SEEDS: u64 = 300;
const STEPS: u64 = 120;

#[derive(Clone, Default)]
struct ModelMachine {
    node: NameReplica,
    folder: VersionParent,
}

/// Runs one simulation and returns all versions published in it. With `faults`, machines also publish false lineages,
/// lose their disks or are restored from old backups.
fn run(rng: &mut SeededRng, faults: bool) -> Vec<Publication> {
    let mut machines = vec![ModelMachine::default(); MACHINES];
    let (mut backups, mut sides, mut log) = (machines.clone(), [0; MACHINES], Vec::new());
    for step in 0..STEPS {
        let (at, other) = (rng.below(MACHINES), rng.below(MACHINES));
        let heard = if sides[at] == sides[other] { machines[other].node.all() } else { Vec::new() };
        let (machine, id) = (&mut machines[at], at as u8);
        let name = machine.node.name();
        let line = name.timelines().get(rng.below(name.timelines().len().max(1)));
        let published = match (rng.below(if faults { 20 } else { 17 }), line) {
            (0..=3, _) => Some(add(machine, content(id, step), rng)),
            (4, Some(line)) => name.supersede(content(id, line.current().size), |of| of == line, line.is_active()),
            (5, _) => expire(&mut machine.node, id),
            (17, Some(line)) => Some(lie(line, content(id, step), rng)),
            (event, _) => {
                match event {
                    6..=8 => machine.folder = name.active().next().map(|line| from(line.current())).unwrap_or_default(),
                    9 => sides[at] = rng.below(2),
                    // Gossip loses and reorders messages, whereas a catalogue sync delivers all of them.
                    10 => heard.iter().filter(|_| rng.below(2) == 0).for_each(|new| drop(machine.node.merge(new))),
                    18 => backups[at] = machine.clone(),
                    19 => *machine = backups[at].clone(),
                    _ => heard.iter().for_each(|new| drop(machine.node.merge(new))),
                }
                None
            }
        };
        log.extend(published.map(|version| machine.node.merge(&version)));
    }
    log
}

/// Adds new content. Checks that the new version is a head, and that the trash and the other heads are still retained.
fn add(machine: &mut ModelMachine, content: Publication, rng: &mut SeededRng) -> Publication {
    let before = machine.node.name();
    let parent = match rng.below(10) {
        0 => VersionParent::Everything,
        1 => VersionParent::Unknown,
        2 | 3 => {
            before.active().next().map(|line| VersionParent::Edit(line.current().clone().into())).unwrap_or_default()
        }
        _ => machine.folder.clone(),
    };
    let Some(NextVersion::New(added)) = before.add(content, &parent, 1 + rng.below(3) as u64) else {
        panic!("new content makes a version")
    };
    machine.folder = from(&machine.node.merge(&added));
    let after = machine.node.name();
    let line = after.timeline_of(&added).expect("it is retained");
    assert!(line.heads().any(|head| *head == added));
    assert!(added.lineage.yields || *line.current() == added);
    if parent == VersionParent::Everything {
        assert_eq!(after.active().flat_map(Timeline::heads).collect::<Vec<_>>(), [&added]);
    }
    for line in before.timelines() {
        let is_joined = line.includes(&added);
        let trashed = line.versions().iter().filter(|_| line.is_in_trash() && !is_joined);
        for kept in line.heads().filter(|head| !is_joined || !added.continues(head)).chain(trashed) {
            assert!(after.versions().any(|version| version == kept), "{added:?} dropped {kept:?}");
        }
    }
    added
}

/// Empties a machine's trash, and checks that no version outside the trash is dropped.
fn expire(node: &mut NameReplica, machine: u8) -> Option<Publication> {
    let (before, published) = (node.name(), node.expire(machine));
    let left: BTreeSet<_> = node.all().iter().map(Publication::version_key).collect();
    assert!(before.active().flat_map(Timeline::versions).all(|version| left.contains(&version.version_key())));
    published
}

/// Returns a dishonest version: it claims to replace version numbers that may not exist, and its own number may equal
/// that of another version.
fn lie(line: &Timeline, content: Publication, rng: &mut SeededRng) -> Publication {
    let lineage = Lineage {
        origins: line.origins.clone(),
        continues: (0..MACHINES).map(|of| ((&peer(of as u8)).into(), rng.next_u64() >> rng.below(64))).collect(),
        spares: [line.versions[rng.below(line.versions.len())].place()].into(),
        yields: rng.below(2) == 0,
        trash: rng.below(2) == 0,
        ..Lineage::default()
    };
    Publication { version: line.current().version + rng.below(3) as u64, floor: 1, lineage, ..content }
}

fn replay<'a>(log: impl IntoIterator<Item = &'a Publication>) -> NameReplica {
    let mut node = NameReplica::default();
    log.into_iter().for_each(|version| drop(node.merge(version)));
    node
}

#[test]
#[ignore = "run by .ci/run"]
fn every_order_gives_the_same_heads_and_only_a_publisher_frees_its_versions() {
    for seed in 0..SEEDS {
        let mut rng = SeededRng::new(seed);
        let mut log = run(&mut rng, true);
        let expected = replay(&log);
        for _ in 0..3 {
            log.sort_by_cached_key(|_| rng.next_u64());
            let mut retained = replay(&log).all();
            retained.sort_by_cached_key(|_| rng.next_u64());
            assert_eq!(SharedName::new(retained, |_| false), expected.name(), "seed {seed}");
        }
        for (publisher, entry) in &expected.0 {
            assert_eq!(&replay(log.iter().filter(|own| own.publisher == *publisher)).0[publisher], entry);
        }
        for line in expected.name().timelines() {
            let is_head = |old: &&Publication| old.is_content() && !line.versions.iter().any(|new| new.continues(old));
            let by_definition: BTreeSet<_> =
                line.versions.iter().filter(is_head).map(Publication::version_key).collect();
            assert_eq!(line.heads().map(Publication::version_key).collect::<BTreeSet<_>>(), by_definition);
        }
    }
}

#[test]
#[ignore = "run by .ci/run"]
fn a_replaced_or_removed_version_never_comes_back() {
    for seed in 0..SEEDS {
        let log = run(&mut SeededRng::new(seed), false);
        let name = replay(&log).name();
        for (line, head) in name.active().flat_map(|line| line.heads().map(move |head| (line, head))) {
            // A removal that was cancelled by a concurrent change is not required to hide the versions that it
            // replaced.
            let mut binding = log.iter().filter(|new| new.is_content() || line.heads().all(|head| new.continues(head)));
            let replaced_by = binding.find(|new| new.continues(head) && !new.origins().is_disjoint(&head.origins()));
            assert_eq!(replaced_by, None, "seed {seed}: {head:?}");
        }
    }
}
