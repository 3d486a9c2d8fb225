//! Checks that background work continues while faults last. Each save must be stored and each expired file freed,
//! unless a finding explains why not.
//!
//! Only a finding about that particular work is accepted. A finding such as "desk is offline" is always present in
//! these traces, and would excuse everything.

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

const SAVES_ARE_STORED: &str = "a save is stored, or a finding says why not";
const EXPIRED_IS_FREED: &str = "an expired file is freed, or a finding says why not";
const TIME_IS_NO_KNOWLEDGE: &str = "a time-out is no knowledge";

/// The time limit for freeing a removed file. It covers the trash period, an archive's own trash period, two waits for
/// offline machines, and the hour before a wait is reported.
pub const FREEING_TIME: Duration = TRASH_PERIOD.saturating_mul(5);
/// The time limit for storing a save. It is longer than any worker may hang or fail without being reported.
const SAVING_TIME: Duration = Duration::from_secs(2400);
/// The interval between changes of a busy file. It is shorter than the idle time that a synced folder or a drive waits
/// for before publishing.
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

/// Lets more than a week pass without healing any fault, and checks that work continues meanwhile.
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
    // An offline laptop is assumed to be asleep for a week, so advance the date beyond that.
    events::skip_date(world, 8 * DAY);
    Ok(())
}

/// Advances the time until `check` passes or `limit` is reached. Retrying makes the result independent of the order in
/// which threads finish.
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

/// Returns the running machines that `machine` can reach, including itself.
fn group_of(world: &World, machine: Machine) -> Vec<Machine> {
    world.machines.groups().into_iter().find(|group| group.contains(&machine)).unwrap_or_default()
}

/// Returns another machine that can store the writer's saves. Saves are checked there, because a read on the writer
/// would publish its journal.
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

/// Returns, for each name, the contents that `writer` has acknowledged or has in a two-way folder that it syncs.
pub fn saves_of(world: &World, writer: Machine) -> BTreeMap<&'static str, Vec<String>> {
    let mut saves = BTreeMap::<_, Vec<_>>::new();
    for (name, record) in &world.record.names {
        for file in record.owed.iter().filter(|file| file.writer == writer) {
            saves.entry(*name).or_default().push(file.content.clone());
        }
    }
    let folders = world.machines.client(writer).node.folders().list();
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
            // A machine whose disk was wiped or restored from an image no longer has its unpublished saves.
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

/// Changes a file continuously until one of those changes has reached another machine.
async fn busy_file_is_stored(world: &mut World, index: usize) -> Verdict {
    let busy = &world.neglect.busy[index];
    let writer = busy.writer;
    let name = busy.name.clone();
    // The first change follows an idle period and may be saved immediately, so the check waits for a later change.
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
        // The findings are queried only at the end, because the file would stop changing during the query.
        if began.elapsed() >= SAVING_TIME || world.machines.is_full(writer) {
            return explains_unstored(world, [writer, witness], &name, "busy file").await;
        }
    }
}

/// Checks that each expired file is freed, or that a finding explains why not. Only its writer withdraws a version, so
/// machines that cannot reach the writer are not checked. See [`expect_freeing`].
async fn expired_is_freed_or_explained(world: &World) -> Verdict {
    for file in &world.neglect.discarded {
        for holder in group_of(world, file.writer) {
            freed_or_explained(world, file, holder).await?;
        }
    }
    Ok(())
}

/// Checks that the step's machine frees each expired file or explains why not, even if it cannot reach the file's
/// writer.
pub async fn expect_freeing(world: &mut World, step: &Step) -> Verdict {
    let check = async |world: &World| {
        for file in &world.neglect.discarded {
            freed_or_explained(world, file, step.machine).await?;
        }
        Ok(())
    };
    within(world, FREEING_TIME, check).await
}

/// Checks that the step's machine frees each expired file. No finding is accepted as an excuse.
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
    // A light writer must store its updated trash on another machine. If none is reachable, a finding on any machine of
    // the group counts.
    let is_stranded = !world.machines.store(file.writer).takes_copies() && witness_of(world, file.writer).is_none();
    involved.retain(|machine| is_stranded || [holder, file.writer].contains(machine));
    let found = findings_on(world, &involved).await;
    let is_explained = found.iter().any(|finding| WHY_NOT_FREED.contains(&finding.kind));
    require!(EXPIRED_IS_FREED, is_explained, "{} keeps the file of {}:{}", LABELS[holder], file.name, describe(&found));
    Ok(())
}
