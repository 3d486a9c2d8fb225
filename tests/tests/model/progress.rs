//! Law 20: while faults last, each save is stored and each expired file freed, or a finding says why not.
//!
//! Only a finding about that very work counts. "desk is offline" is always true here, and would excuse everything.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use p2p_node::{
    daemon::health::{Finding, FindingKind},
    folder::sync::flush_watches,
};
use p2p_tests::{nodes::follower::findings, process::two_way::files_in};
use tokio::time::{Instant, sleep};

use super::{
    World, events,
    invariants::{self, Verdict, Violation, require},
    neglect::{BUSY_FILE, DiscardedFile},
    record::DAY,
    steps::Step,
    two_way,
};
use crate::machines::{GRACE, LABELS, Machine, TRASH_PERIOD};

const SAVES_ARE_STORED: &str = "law 20, a save is stored, or a finding says why not";
const EXPIRED_IS_FREED: &str = "law 20, an expired file is freed, or a finding says why not";
const TIME_IS_NO_KNOWLEDGE: &str = "law 22, a time-out is no knowledge";

/// The trash, an archive's own period, two waits for absent machines, and the hour before a wait is reported.
pub const FREEING_TIME: Duration = TRASH_PERIOD.saturating_mul(5);
/// Longer than any worker may hang or fail in silence.
const SAVING_TIME: Duration = Duration::from_secs(2400);
/// Shorter than the quiet for which a folder or a drive waits.
const BUSY_INTERVAL: Duration = Duration::from_millis(500);

const WHY_NOT_STORED: &[FindingKind] = &[
    FindingKind::WritesUnsaved,
    FindingKind::FolderAsks,
    FindingKind::FolderFails,
    FindingKind::FolderLacksSpace,
    FindingKind::FolderOffline,
    FindingKind::FilesLost,
    FindingKind::WorkWaits,
];
const WHY_NOT_FREED: &[FindingKind] = &[FindingKind::WorkWaits, FindingKind::VersionUnreadable, FindingKind::DiskFull];

/// Leaves the machines alone for more than a week.
pub async fn neglect(world: &mut World, _: &Step) -> Verdict {
    world.neglect.has_ended = true;
    let is_on_a_disk = |world: &World, chunk: &_| world.survivors().into_iter().any(|at| world.has_chunk(at, chunk));
    let chunks = world.neglect.single_copies.iter().flat_map(|file| file.chunks);
    let chunks: BTreeSet<_> = chunks.filter(|chunk| is_on_a_disk(world, chunk)).collect();

    world.wait(10 * GRACE).await;
    within(world, SAVING_TIME, saves_are_stored).await?;
    within(world, FREEING_TIME, expired_is_freed_or_explained).await?;
    for busy in 0..world.neglect.busy.len() {
        busy_file_is_stored(world, busy).await?;
    }
    for chunk in chunks {
        require!(TIME_IS_NO_KNOWLEDGE, is_on_a_disk(world, &chunk), "the last copy of {chunk} was freed");
    }
    // A laptop's silence is taken for sleep until then.
    events::skip_date(world, 8 * DAY);
    Ok(())
}

/// Lets time pass until a check holds. Its verdict then does not depend on the order in which threads finish.
pub async fn within(world: &mut World, limit: Duration, check: impl AsyncFn(&World) -> Verdict) -> Verdict {
    let began = Instant::now();
    loop {
        let verdict = check(world).await;
        if verdict.is_ok() || began.elapsed() >= limit {
            return verdict;
        }
        world.wait(GRACE).await;
    }
}

pub fn describe(found: &[Finding]) -> String {
    found.iter().map(|finding| format!("\n    {:?}: {:?}", finding.kind, finding.report)).collect()
}

async fn findings_on(world: &World, machines: &[Machine]) -> Vec<Finding> {
    let mut found = Vec::new();
    for machine in machines {
        found.extend(findings(&world.machines.client(*machine)).await);
    }
    found
}

/// Returns the running machines that this one reaches, itself too.
fn group_of(world: &World, machine: Machine) -> Vec<Machine> {
    world.machines.groups().into_iter().find(|group| group.contains(&machine)).unwrap_or_default()
}

/// Returns another machine that can store the writer's saves. The writer's own readers would publish its journal.
fn witness_of(world: &World, writer: Machine) -> Option<Machine> {
    let can_store = |at: &Machine| !world.machines.is_full(*at) && world.machines.store(*at).takes_copies();
    group_of(world, writer).into_iter().filter(|other| *other != writer).find(can_store)
}

async fn explains_unstored(world: &World, machines: [Machine; 2], name: &str, what: &str) -> Verdict {
    let found = findings_on(world, &machines).await;
    let is_about_it = |finding: &Finding| {
        finding.kind == FindingKind::DiskFull
            || WHY_NOT_STORED.contains(&finding.kind) && finding.report.summary.contains(name)
    };
    let [writer, witness] = machines.map(|machine| LABELS[machine]);
    require!(
        SAVES_ARE_STORED,
        found.iter().any(is_about_it),
        "{witness} lacks {writer}'s {what:.30} in {name}:{}",
        describe(&found)
    );
    Ok(())
}

/// Returns by name the contents that a machine has acknowledged, or has in a two-way folder that it syncs.
pub fn saves_of(world: &World, writer: Machine) -> BTreeMap<&'static str, Vec<String>> {
    let mut saves = BTreeMap::<_, Vec<_>>::new();
    for (name, record) in &world.record.names {
        for file in record.owed.iter().filter(|file| file.writer == writer) {
            saves.entry(*name).or_default().push(file.content.clone());
        }
    }
    let folders = world.machines.client(writer).library.folders().list();
    if let Some(folder) = folders.iter().find(|folder| folder.name == two_way::NAME) {
        let contents = files_in(&folder.path).into_values();
        saves.insert(two_way::NAME, contents.filter(|content| world.two_way.is_live(content)).collect());
    }
    saves
}

async fn saves_are_stored(world: &World) -> Verdict {
    for writer in world.running() {
        let Some(witness) = witness_of(world, writer) else {
            let is_safe = world.machines.client(writer).is_safe().await;
            require!(SAVES_ARE_STORED, !is_safe, "{} reaches no other disk, and says \"Safe\"", LABELS[writer]);
            continue;
        };
        let client = world.machines.client(witness);
        let listed = client.ls().await;
        for (name, mut contents) in saves_of(world, writer) {
            // A disk that was wiped or put back has forgotten its saves.
            contents.retain(|content| !world.record.has_forgotten(writer, name, content));
            for line in listed.iter().filter(|line| line.name.starts_with(name)) {
                for head in invariants::heads(std::slice::from_ref(line), &line.name) {
                    let tree = client.tree(&head).await.unwrap_or_default();
                    contents.retain(|content| tree.values().all(|stored| stored != content));
                }
            }
            if let Some(content) = contents.first() {
                explains_unstored(world, [writer, witness], name, content).await?;
            }
        }
    }
    Ok(())
}

/// Changes a file without a pause, until another machine has one of those changes.
async fn busy_file_is_stored(world: &mut World, index: usize) -> Verdict {
    let busy = &world.neglect.busy[index];
    let writer = busy.writer;
    let name = busy.name.clone();
    // The first change follows a quiet time, and may be saved at once.
    let awaited = busy.saves + 10;
    let Some(witness) = witness_of(world, writer) else { return Ok(()) };
    let began = Instant::now();
    loop {
        for _ in 0..40 {
            world.neglect.busy[index].change(&world.machines.client(writer)).await;
            flush_watches();
            sleep(BUSY_INTERVAL).await;
        }
        let stored = world.machines.client(witness).cat(&format!("{name}/{BUSY_FILE}")).await;
        if stored.is_ok_and(|content| content.len() >= awaited) {
            return Ok(());
        }
        // Asking for the findings takes time, in which the file would come to rest.
        if began.elapsed() >= SAVING_TIME || world.machines.is_full(writer) {
            return explains_unstored(world, [writer, witness], &name, "busy file").await;
        }
    }
}

/// Only its writer withdraws a version, so this leaves out the machines that do not reach it. See [`expect_freeing`].
async fn expired_is_freed_or_explained(world: &World) -> Verdict {
    for file in &world.neglect.discarded {
        for holder in group_of(world, file.writer) {
            freed_or_explained(world, file, holder).await?;
        }
    }
    Ok(())
}

/// Demands the same of a machine whether or not it reaches the writers.
pub async fn expect_freeing(world: &mut World, step: &Step) -> Verdict {
    let check = async |world: &World| {
        for file in &world.neglect.discarded {
            freed_or_explained(world, file, step.machine).await?;
        }
        Ok(())
    };
    within(world, FREEING_TIME, check).await
}

/// Accepts no finding as an excuse.
pub async fn expect_freed(world: &mut World, step: &Step) -> Verdict {
    let check = async |world: &World| {
        for file in &world.neglect.discarded {
            require!(EXPIRED_IS_FREED, !world.has_chunk(step.machine, &file.chunk), "the file of {} stays", file.name);
        }
        Ok(())
    };
    within(world, FREEING_TIME, check).await
}

async fn freed_or_explained(world: &World, file: &DiscardedFile, holder: Machine) -> Verdict {
    if !world.has_chunk(holder, &file.chunk) {
        return Ok(());
    }
    let mut involved = group_of(world, holder);
    // A light writer's new trash has to go to another disk.
    let is_stranded = !world.machines.store(file.writer).takes_copies() && witness_of(world, file.writer).is_none();
    involved.retain(|machine| is_stranded || [holder, file.writer].contains(machine));
    let found = findings_on(world, &involved).await;
    let is_explained = found.iter().any(|finding| WHY_NOT_FREED.contains(&finding.kind));
    require!(EXPIRED_IS_FREED, is_explained, "{} keeps the file of {}:{}", LABELS[holder], file.name, describe(&found));
    Ok(())
}
