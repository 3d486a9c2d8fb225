//! Checks that the remedies work: a user who does only what the findings advise must reach the status "Safe", without
//! losing any file that was still on some disk.

use std::collections::{BTreeMap, BTreeSet};

use p2p_node::{
    api::commands::{ls::LsInsideRequest, verify::VerifyReferenceRequest},
    daemon::health::{Act, Finding, FindingKind, Remedy},
    report::{EntryKind, MachineState, SafetyLevel},
};
use p2p_tests::{
    nodes::follower::{Follower, findings},
    process::two_way::files_in,
};
use serde_json::json;

use super::{
    SETTLE, World,
    invariants::{self, Verdict, Violation, require},
    neglect::BUSY_FILE,
    progress,
    steps::{self, Step},
    truth, two_way,
};
use crate::{
    client::{Answer, Client, Failure},
    machines::{GRACE, LABELS, Machine},
};

const ADVICE_LEADS_TO_SAFE: &str = "the advice leads to \"Safe\"";
const ADVICE_LOSES_NOTHING: &str = "the advice loses no file";
const ADVICE_FREES_SPACE: &str = "expired files are freed after the advice";

/// How many times the simulated user tries the same remedy on the same machine.
const MAX_TRIES: usize = 3;
/// The total number of grace periods that the user waits while there is no remedy to follow. They cover two trash
/// periods.
const MAX_WAITS: usize = 36;

/// A remedy, and the machine that shows it.
struct ShownRemedy {
    at: Machine,
    remedy: Remedy,
}

impl ShownRemedy {
    fn text(&self) -> String {
        format!("{}: {}", LABELS[self.at], self.remedy)
    }
}

pub async fn follow(world: &mut World, _: &Step) -> Verdict {
    world.neglect.has_ended = true;
    let expected = files_on_disks(world);
    reach_safety(world).await?;
    // No finding reports an offline light machine that has no synced folders, but its outbox may still hold files, so
    // start every surviving machine.
    for machine in world.survivors() {
        world.machines.start(machine).await;
    }
    reach_safety(world).await?;
    for machine in world.running() {
        truth::safe_has_evidence(world, machine).await?;
    }
    progress::within(world, 3 * GRACE, async |world| nothing_is_lost(world, &expected).await).await?;
    progress::within(world, progress::FREEING_TIME, async |world| expired_is_freed(world)).await
}

async fn reach_safety(world: &mut World) -> Verdict {
    let mut tries = BTreeMap::<String, usize>::new();
    let mut diary = String::new();
    let mut waits = 0;
    loop {
        world.wait(SETTLE).await;
        let mut troubles: Vec<Finding> = Vec::new();
        let mut shown = Vec::new();
        for at in world.running() {
            for finding in findings(&world.machines.client(at)).await {
                let is_trouble = !matches!(finding.report.level, SafetyLevel::Safe | SafetyLevel::Empty);
                // A user who has chosen two copies does not follow the advice to raise the number again.
                if is_trouble || finding.kind != FindingKind::FewCopiesWanted {
                    shown.extend(finding.remedies.iter().map(|remedy| ShownRemedy { at, remedy: remedy.clone() }));
                }
                if is_trouble {
                    troubles.push(finding);
                }
            }
        }
        shown.retain(|shown| applies(world, &shown.remedy) && tries.get(&shown.text()) < Some(&MAX_TRIES));
        let caution = |shown: &ShownRemedy| {
            let text = shown.text();
            // Giving up a whole version also loses its readable files, so that remedy is tried last.
            (shown.remedy.loss.is_some(), text.contains("--give-up"), tries.get(&text).copied())
        };
        if let Some(next) = shown.into_iter().min_by_key(caution) {
            let answer = perform(world, &next).await;
            tracing::info!("{} {answer:?}", next.text());
            diary += &format!("\n    {} {answer:?}", next.text());
            *tries.entry(next.text()).or_default() += 1;
        } else if troubles.is_empty() {
            return Ok(());
        } else {
            waits += 1;
            require!(
                ADVICE_LEADS_TO_SAFE,
                waits <= MAX_WAITS,
                "after{diary}\n  there is still{}",
                progress::describe(&troubles)
            );
            world.wait(GRACE).await;
        }
    }
}

/// Returns whether a remedy applies to the current situation, and the simulated user is able to perform it.
fn applies(world: &World, remedy: &Remedy) -> bool {
    let gone = &world.neglect.gone;
    let is_left = |peer: &str| world.machines.with_peer_id(peer).is_some_and(|machine| !gone.contains(&machine));
    let is_possible = |act: &Act| match act {
        Act::SwitchOn(machines) => machines.iter().any(|machine| is_left(&machine.peer_id)),
        Act::AddMachine { .. } => !gone.is_empty(),
        Act::Run(command) => match &Vec::from_iter(command.arguments.iter().map(String::as_str))[..] {
            ["network", "forget", machine] | ["network", "rotate", "--without", machine] => {
                match LABELS.iter().position(|label| label == machine) {
                    Some(machine) => gone.contains(&machine),
                    None => !is_left(machine),
                }
            }
            // The user has no original files, but can fill in the `FILE` placeholder, because `verify` lists the lost
            // files.
            _ => command.blanks.iter().all(|blank| *blank == "FILE"),
        },
        _ => true,
    };
    let only_waits = remedy.acts.iter().all(|act| matches!(act, Act::Wait(_) | Act::Inspect(..)));
    !only_waits && remedy.acts.iter().all(is_possible)
}

async fn perform(world: &mut World, ShownRemedy { at, remedy }: &ShownRemedy) -> Answer {
    match &remedy.acts[..] {
        [Act::AddMachine { .. }] => add_machine(world, *at).await,
        [Act::Inspect(verify, _), Act::Run(command)] if command.blanks == ["FILE"] => {
            let name = &verify.arguments[1];
            let report = world
                .machines
                .client(*at)
                .command::<VerifyReferenceRequest>(json!({ "reference": name }))
                .await?
                .remove(0);
            let removal = Remedy { acts: vec![Act::Run(command.clone())], ..remedy.clone() };
            for path in report.dag.into_iter().flat_map(|dag| dag.lost) {
                let file = if path == "." { name.clone() } else { format!("{name}/{path}") };
                follower(world, *at).filling("FILE", file).follow(&removal).await?;
            }
            Ok(())
        }
        [Act::Run(command)] if matches!(&command.arguments[..], [verb, _] if verb == "rm") => {
            let request = json!({ "reference": command.arguments[1] });
            if world.machines.client(*at).command::<LsInsideRequest>(request).await.is_ok() {
                return Err(Failure::undecided("its list of files can be read"));
            }
            follower(world, *at).follow(remedy).await
        }
        _ => follower(world, *at).follow(remedy).await,
    }
}

fn follower(world: &mut World, at: Machine) -> Follower<'_> {
    // No step damages a user's folder, so a `FixFolder` step needs no action.
    let follower = Follower::new(&mut world.machines, at).by_hand(|act| matches!(act, Act::FixFolder(..)));
    world.neglect.gone.iter().copied().fold(follower, Follower::without)
}

/// Adds a new machine, which takes the label of a machine that is gone and has been locked out.
async fn add_machine(world: &mut World, inviter: Machine) -> Answer {
    let known = world.machines.client(inviter).status().await.machines;
    let awaited = known.iter().filter(|machine| machine.state == MachineState::Away);
    let awaited: BTreeSet<_> = awaited.filter_map(|machine| world.machines.with_peer_id(&machine.peer_id)).collect();
    let place =
        *world.neglect.gone.difference(&awaited).next().ok_or_else(|| Failure::undecided("no label is free"))?;
    world.neglect.gone.remove(&place);
    world.machines.replace_machine(place, inviter).await;
    Ok(())
}

/// Returns the contents of the current files that are still on some surviving disk.
fn files_on_disks(world: &World) -> BTreeSet<String> {
    let survivors = world.survivors();
    let owed = world.record.names.values().flat_map(|name| &name.owed);
    let mut contents: BTreeSet<_> = owed.map(|file| file.content.clone()).collect();
    contents.extend(world.record.unnamed.values().cloned());
    contents.extend(world.two_way.live().cloned());
    for file in &world.neglect.single_copies {
        if file.chunks.iter().all(|chunk| survivors.iter().any(|machine| world.has_chunk(*machine, chunk))) {
            contents.insert(file.content.clone());
        }
    }
    contents
}

/// Checks that all `expected` contents can still be read. All versions are searched, because the losing side of a
/// conflict is only in the history.
async fn nothing_is_lost(world: &World, expected: &BTreeSet<String>) -> Verdict {
    let client = world.machines.client(world.running()[0]);
    let mut lost = expected.clone();
    let mut read = BTreeSet::new();
    for line in client.ls().await.into_iter().filter(|line| steps::is_name(&line.name)) {
        // A machine can have versions in two unrelated folders with the same name, and `history` shows only one of
        // those folders.
        for head in invariants::heads(std::slice::from_ref(&line), &line.name) {
            tick_off(&client, head, &mut read, &mut lost).await;
        }
        let history = client.history(&format!("{}/{}", line.publisher, line.name)).await.unwrap_or_default();
        for version in history.iter().filter(|version| !version.removed) {
            tick_off(&client, invariants::version_reference(version), &mut read, &mut lost).await;
        }
    }
    for cid in world.record.unnamed.keys() {
        lost.remove(&client.cat(cid).await.unwrap_or_default());
    }
    // A wiped machine no longer syncs its folder, so it is enough that the files are still in that folder.
    for machine in world.running().into_iter().filter(|at| !progress::saves_of(world, *at).contains_key(two_way::NAME))
    {
        for content in files_in(&world.machines.home(machine, two_way::NAME)).values() {
            lost.remove(content);
        }
    }
    let lost = Vec::from_iter(lost.iter().map(|content| format!("{content:.20}")));
    require!(ADVICE_LOSES_NOTHING, lost.is_empty(), "no version has {lost:?}, of {:?}", client.ls().await);
    for busy in world.neglect.busy.iter().filter(|busy| busy.saves > 0) {
        let saves = client.cat(&format!("{}/{BUSY_FILE}", busy.name)).await.map(|content| content.len());
        require!(
            ADVICE_LOSES_NOTHING,
            saves.as_ref().ok() == Some(&busy.saves),
            "{} has {saves:?} of {} saves",
            busy.name,
            busy.saves
        );
    }
    Ok(())
}

/// Removes the contents of the readable files below `root` from `lost`. `read` holds the CIDs that have already been
/// visited.
async fn tick_off(client: &Client, root: String, read: &mut BTreeSet<String>, lost: &mut BTreeSet<String>) {
    let mut folders = vec![root];
    while !lost.is_empty()
        && let Some(folder) = folders.pop()
    {
        let lines = client.command::<LsInsideRequest>(json!({ "reference": folder })).await.unwrap_or_default();
        for line in lines.into_iter().filter(|line| read.insert(line.cid.clone())) {
            let path = format!("{folder}/{}", line.name);
            if line.kind == EntryKind::Directory {
                folders.push(path);
            } else if let Ok(content) = client.cat(&path).await {
                lost.remove(&content);
            }
        }
    }
}

fn expired_is_freed(world: &World) -> Verdict {
    // Files removed by an `unmissed` machine are skipped, because the advice about such a machine appears only when its
    // trash expires. A fixed scenario covers that case.
    for file in world.neglect.discarded.iter().filter(|file| !world.neglect.unmissed.contains(&file.writer)) {
        for holder in world.running() {
            require!(
                ADVICE_FREES_SPACE,
                !world.has_chunk(holder, &file.chunk),
                "{} keeps the file of {}",
                LABELS[holder],
                file.name
            );
        }
    }
    Ok(())
}
