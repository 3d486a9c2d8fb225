//! Checks the invariants in `docs/dev/file-system.md` against the model. Each violation names the invariant that it
//! breaks.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::Duration,
};

use p2p_node::{
    api::commands::{
        names::LsRemovedRequest,
        removed::LsRemovedInsideRequest,
        rm::RmRequest,
        stat::{StatLocalRequest, StatPart, StatRequest},
        sync::{SyncStopRequest, SyncVerifyRequest},
    },
    report::{CatalogueLine, EntryKind, SyncState, VersionLine},
};
use p2p_tests::nodes::clock;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::{
    World, events, handovers,
    record::{Claim, Intent, NameRecord},
    steps::{self, Pace, Step},
    two_way,
};
use crate::{
    client::{Answer, Client, Failure, Tree},
    machines::{GRACE, LABELS, Machine, TRASH_PERIOD},
};

/// A violated invariant, and the evidence for it.
pub struct Violation {
    pub invariant: &'static str,
    pub detail: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.invariant, self.detail)
    }
}

pub type Verdict<T = ()> = Result<T, Violation>;

const ONE_WAY_IN: &str = "one way in";
const ONE_WAY_OUT: &str = "one way out";
pub const ACKNOWLEDGED_IS_KEPT: &str = "an acknowledgement is backed by a disk";
const A_WRITE_IS_A_CHANGE: &str = "a write to a path is a change";
pub const VERSIONS_ARE_WHOLE: &str = "a published version is whole";
pub const POLICY_BELONGS_TO_THE_NAME: &str = "policy belongs to the name";
const CAN_BE_HAD_BACK: &str = "what leaves the current version can be had back";
const A_CLAIM_BINDS: &str = "a claim binds every way in";
const A_PASSWORD_OPENS_ONE_FRONTEND: &str = "a password opens one front";
const NO_COUNT_IS_SPECIAL: &str = "no count is special";
const DISK_EQUALS_STORE: &str = "a synced folder differs from the store only for a reason that it gives";
const SAFE_IS_TRUE: &str = "\"safe\" is true";

macro_rules! require {
    ($invariant:expr, $holds:expr, $($detail:tt)*) => {
        if !$holds {
            return Err(Violation { invariant: $invariant, detail: format!($($detail)*) });
        }
    };
}
pub(super) use require;

/// Turns a failed read into a violation.
pub fn readable<T>(invariant: &'static str, what: &str, answer: Answer<T>) -> Verdict<T> {
    answer.map_err(|failure| Violation { invariant, detail: format!("{what} cannot be read: {failure:?}") })
}

pub fn version_reference(version: &VersionLine) -> String {
    format!("{}/{}@{}", version.publisher, version.name, version.version)
}

/// Like [`version_reference`], but returns the CID if the version number is ambiguous in `history`, as when a restored
/// machine has reused it.
pub fn reference_in(history: &[VersionLine], version: &VersionLine) -> String {
    let numbered = version_reference(version);
    let is_ambiguous = history.iter().any(|other| version_reference(other) == numbered && other.cid != version.cid);
    if is_ambiguous { version.cid.clone() } else { numbered }
}

/// Returns whether the machine is known to have all of the name's changes, and can reach all of its content.
fn is_calm(world: &World, machine: Machine, name: &str) -> bool {
    world.record.is_certain(machine, name) && world.machines.quorum().contains(&machine)
}

/// Checks an operation's result. A claimed name must refuse other writers, and in a healthy network nothing else may
/// refuse a valid change.
pub fn on_answer(world: &mut World, step: &Step, intent: &Intent, answer: &Answer) -> Verdict {
    if !world.record.is_certain(step.machine, step.name) {
        return Ok(());
    }
    let is_calm = is_calm(world, step.machine, step.name) && !matches!(step.pace, Pace::Killed(_));
    let record = world.record.name(step.name);
    match record.admits(step.machine, intent.way) {
        Some(false) => require!(A_CLAIM_BINDS, answer.is_err(), "`{step}` passes the claim {:?}", record.claim),
        Some(true) if is_calm && intent.is_valid && record.undecided.is_empty() => {
            // After a `restore` of a version from before encryption was enabled, an edit may be refused, because it
            // would store plain text in an encrypted name.
            let is_unsealed = answer.as_ref().is_err_and(|why| why.message.contains("before encryption was enabled"));
            require!(ONE_WAY_IN, answer.is_ok() || is_unsealed && !record.has_policy, "`{step}` fails: {answer:?}");
        }
        _ => {}
    }
    Ok(())
}

pub async fn on_acknowledgement(world: &World, step: &Step, intent: &Intent) -> Verdict {
    let record = &world.record.names[step.name];
    if record.is_disputed {
        return Ok(());
    }
    let mut decided = intent.writes.iter().filter(|(path, _)| !record.undecided.contains(*path));
    let Some((path, content)) = decided.clone().find(|(path, _)| *path == step.path).or(decided.next_back()) else {
        return Ok(());
    };
    let file = format!("{}/{path}", step.name);
    // This check comes first, because the reads of the next check may cause the write to be published.
    safe_is_true(world, step.machine, &file, content.as_deref()).await?;
    one_way_out(world, step, &file, content.as_deref()).await
}

/// Checks that if a machine reports "safe", another machine has its last write.
async fn safe_is_true(world: &World, machine: Machine, file: &str, content: Option<&str>) -> Verdict {
    if !world.machines.client(machine).is_safe().await {
        return Ok(());
    }
    // This is long enough for gossip to arrive, but too short for the journal's timer to publish the write.
    sleep(Duration::from_millis(100)).await;
    let mut is_elsewhere = false;
    for other in (0..LABELS.len()).filter(|other| *other != machine && world.machines.is_running(*other)) {
        is_elsewhere = is_elsewhere || world.machines.client(other).cat(file).await.ok().as_deref() == content;
    }
    require!(SAFE_IS_TRUE, is_elsewhere, "{} says \"safe\", and alone has the change of {file}", LABELS[machine]);
    Ok(())
}

/// Checks that every frontend of a machine sees a write that the machine has acknowledged. A read may fail if the
/// machine is cut off, but it must not report "not found".
async fn one_way_out(world: &World, step: &Step, file: &str, content: Option<&str>) -> Verdict {
    let may_fail = !is_calm(world, step.machine, step.name);
    for (reader, answer) in world.machines.client(step.machine).read_everywhere(file).await {
        let holds = match &answer {
            Ok(read) => Some(&**read) == content,
            Err(Failure { status: Some(404), .. }) if matches!(reader, "the drive" | "the mount") => content.is_none(),
            Err(_) => content.is_none() || may_fail,
        };
        // A reader that needs a CID gets the last version if the journal cannot be published, and `status` says so.
        if !holds && may_fail && !matches!(reader, "the drive" | "the mount") {
            let stuck = world.machines.client(step.machine).status().await.unpublished.stuck;
            if stuck.contains_key(step.name) {
                continue;
            }
        }
        require!(ONE_WAY_OUT, holds, "after `{step}`, {reader} gives {answer:?} for {file}, not {content:?}");
    }
    Ok(())
}

/// Checks that a synced folder that reports "up to date" can be read from the store, and that a confirmed sync brings
/// it up to date.
pub async fn on_sync(world: &World, step: &Step, folder: &Tree, state: SyncState, is_confirmed: bool) -> Verdict {
    if world.machines.quorum().len() < LABELS.len() {
        return Ok(());
    }
    require!(A_CLAIM_BINDS, !is_confirmed || state == SyncState::InStep, "`{step}` leaves the folder {state:?}");
    if state == SyncState::InStep {
        let client = world.machines.client(step.machine);
        let mut trees = Vec::new();
        for reference in heads(&client.ls().await, step.name) {
            trees.push(client.tree(&reference).await);
        }
        let is_stored = trees.iter().flatten().any(|tree| tree == folder);
        require!(VERSIONS_ARE_WHOLE, is_stored, "`{step}` says that {folder:?} is saved, and the store has {trees:?}");
    }
    Ok(())
}

/// Checks that neither reads nor restic's lock files create a version.
pub async fn reading_makes_no_version(world: &mut World, step: &Step, before: &[VersionLine]) -> Verdict {
    if step.pace == Pace::Settled && world.record.is_quiet(step.name) {
        let after = world.machines.client(step.machine).history(step.name).await.unwrap_or_default();
        let newest = |versions: &[VersionLine]| versions.iter().map(|line| line.version).max();
        require!(A_WRITE_IS_A_CHANGE, newest(&after) <= newest(before), "`{step}` makes version {:?}", newest(&after));
    }
    Ok(())
}

/// Checks that a request was refused, because its password belongs to another frontend or its login does not cover that
/// resource.
pub fn a_password_opens_one_frontend(request: &str, answer: &Answer<String>) -> Verdict {
    require!(A_PASSWORD_OPENS_ONE_FRONTEND, answer.is_err(), "another front's password opens {request}");
    Ok(())
}

/// Checks the step's name by reading it on the machine after the step's machine.
pub async fn after_step(world: &World, step: &Step) -> Verdict {
    let machine = (step.machine + 1) % LABELS.len();
    match world.record.names.get(step.name) {
        Some(record) if step.row.is_operation() && is_calm(world, machine, step.name) => {
            a_write_is_a_change(&world.machines.client(machine), step.name, record).await
        }
        _ => Ok(()),
    }
}

/// Checks that a name that is not disputed contains exactly the acknowledged changes.
async fn a_write_is_a_change(client: &Client, name: &str, record: &NameRecord) -> Verdict {
    let is_listed = client.ls().await.iter().any(|line| line.name == name);
    require!(A_WRITE_IS_A_CHANGE, is_listed == record.files.is_some(), "{name} is listed: {is_listed}");
    if is_listed {
        let tree = readable(VERSIONS_ARE_WHOLE, name, client.tree(name).await)?;
        require!(A_WRITE_IS_A_CHANGE, record.matches(&tree), "{name} has {tree:?}, not {:?}", record.files);
    }
    Ok(())
}

/// Returns references to all heads of a name.
pub fn heads(listed: &[CatalogueLine], name: &str) -> Vec<String> {
    let lines = listed.iter().filter(|line| line.name == name);
    let of_line = |line: &CatalogueLine| {
        let others = line.others.iter().map(|other| (&other.publisher, other.version));
        let all = [(&line.publisher, line.version)].into_iter().chain(others);
        all.map(|(publisher, version)| format!("{publisher}/{name}@{version}")).collect::<Vec<_>>()
    };
    lines.flat_map(of_line).collect()
}

/// Checks all invariants through one machine. All machines must have been connected and healthy for a while.
pub async fn after_healing(world: &mut World, machine: Machine) -> Verdict {
    if world.record.has_lost_copies {
        return Ok(());
    }
    let client = world.machines.client(machine);
    let listed = client.ls().await;
    machines_agree(world, &listed).await?;
    for (cid, content) in &world.record.unnamed {
        let read = readable(ACKNOWLEDGED_IS_KEPT, cid, client.cat(cid).await)?;
        require!(ACKNOWLEDGED_IS_KEPT, read == *content, "{cid} has other bytes");
    }
    for (name, record) in &mut world.record.names {
        let mut read = BTreeMap::new();
        acknowledged_is_kept(&client, &listed, name, record, &mut read).await?;
        can_be_had_back(&client, &listed, name, record, &mut read).await?;
        if !record.is_disputed {
            a_write_is_a_change(&client, name, record).await?;
        }
        if record.has_policy {
            policy_belongs_to_the_name(&client, &listed, name).await?;
        }
        match &heads(&listed, name)[..] {
            _ if !record.syncing.is_empty() => {}
            [] => record.settle(None),
            [head] => record.settle(client.tree_with(head, &mut read).await.ok()),
            _ if record.is_disputed => record.claim = Claim::Open,
            several => require!(A_WRITE_IS_A_CHANGE, false, "changes that combine have left the heads {several:?}"),
        }
    }
    Ok(())
}

/// Checks that all machines list the same versions, report their conflicts, report no loss, and have no copies left to
/// make.
async fn machines_agree(world: &World, listed: &[CatalogueLine]) -> Verdict {
    let roots = |lines: &[CatalogueLine]| -> BTreeSet<_> {
        lines.iter().map(|line| (line.name.clone(), line.version, line.cid.clone())).collect()
    };
    let mut notices = Vec::new();
    for (machine, label) in LABELS.into_iter().enumerate() {
        let client = world.machines.client(machine);
        let (own, first) = (roots(&client.ls().await), roots(listed));
        require!(ONE_WAY_OUT, own == first, "{label} lists {own:?}, and another machine {first:?}");
        notices.extend(client.status().await.notices.into_iter().map(|notice| (notice.kind, notice.name)));
        let chunks = readable(NO_COUNT_IS_SPECIAL, label, client.command::<StatLocalRequest>(json!({})).await)?;
        let wanted = chunks.iter().map(|chunk| chunk.wanted).max();
        require!(NO_COUNT_IS_SPECIAL, wanted <= Some(4), "{label} wants {wanted:?} copies of a chunk");
    }
    require!(ACKNOWLEDGED_IS_KEPT, notices.iter().all(|(kind, _)| kind != "lost"), "status reports {notices:?}");
    for line in listed.iter().filter(|line| !line.others.is_empty()) {
        let is_reported = notices.iter().any(|(kind, name)| kind == "conflict" && *name == line.name);
        let is_due = world.record.names.get(&*line.name).is_some_and(|record| record.has_edits_apart);
        require!(A_WRITE_IS_A_CHANGE, is_reported || !is_due, "no status reports the conflict in {}", line.name);
    }
    Ok(())
}

/// Checks that every acknowledged file that no writer knowingly replaced is in a head of the name, or in "NAME
/// unsaved".
async fn acknowledged_is_kept(
    client: &Client,
    listed: &[CatalogueLine],
    name: &str,
    record: &NameRecord,
    read: &mut BTreeMap<String, Tree>,
) -> Verdict {
    let names: BTreeSet<_> = listed.iter().map(|line| &line.name).filter(|other| other.starts_with(name)).collect();
    let mut trees = BTreeMap::new();
    for head in names.into_iter().flat_map(|name| heads(listed, name)) {
        let tree = readable(VERSIONS_ARE_WHOLE, &head, client.tree_with(&head, read).await)?;
        trees.insert(head, tree);
    }
    for file in &record.owed {
        let is_kept = trees.values().flat_map(Tree::values).any(|content| *content == file.content);
        require!(ACKNOWLEDGED_IS_KEPT, is_kept, "{name}/{} ({}) is in no head: {trees:?}", file.path, file.content);
    }
    Ok(())
}

/// Checks that every version in the history and the trash can be read, and that together they contain all files that
/// must be retained.
async fn can_be_had_back(
    client: &Client,
    listed: &[CatalogueLine],
    name: &str,
    record: &NameRecord,
    read: &mut BTreeMap<String, Tree>,
) -> Verdict {
    let trash = readable(CAN_BE_HAD_BACK, "the trash", client.command::<LsRemovedRequest>(json!({})).await)?;
    let trashed =
        Vec::from_iter(trash.into_iter().filter(|line| line.name.starts_with(name)).map(|line| (line.cid, true)));
    let current = listed.iter().filter(|line| line.name.starts_with(name));
    let mut contents = BTreeSet::new();
    // If two removed folders have one CID, `history` returns only one of them.
    let mut is_all_read = BTreeSet::from_iter(&trashed).len() == trashed.len();
    for (history, is_trashed) in current.map(|line| (format!("{}/{}", line.publisher, line.name), false)).chain(trashed)
    {
        let versions = readable(CAN_BE_HAD_BACK, &format!("the history of {history}"), client.history(&history).await)?;
        // If another name has the same CID, `history` may have returned that name's history instead of the history in
        // the trash.
        is_all_read &= !is_trashed || versions.iter().any(|version| version.removed && version.name.starts_with(name));
        for version in versions.iter().filter(|version| !version.removed) {
            let reference = match version.kind {
                EntryKind::Encrypted if is_trashed => {
                    // An encrypted version in the trash has neither a name nor a key by which it could be read.
                    is_all_read = false;
                    continue;
                }
                EntryKind::Encrypted => version_reference(version),
                _ => version.cid.clone(),
            };
            let tree = client.tree_with(&reference, read).await;
            contents.extend(readable(VERSIONS_ARE_WHOLE, &version_reference(version), tree)?.into_values());
        }
    }
    // A deleted file stays in the trash for the trash period, even if all versions that contained it have been pruned.
    for line in listed.iter().filter(|line| line.name.starts_with(name)) {
        let request = json!({ "reference": format!("{}/{}", line.publisher, line.name) });
        for deleted in readable(CAN_BE_HAD_BACK, "the trash", client.command::<LsRemovedInsideRequest>(request).await)?
        {
            let reference = &deleted.reference;
            if deleted.kind == EntryKind::Directory {
                contents.extend(
                    readable(CAN_BE_HAD_BACK, reference, client.tree_with(reference, read).await)?.into_values(),
                );
            } else {
                contents.insert(readable(CAN_BE_HAD_BACK, reference, client.cat(reference).await)?);
            }
        }
    }
    for file in record.former.iter().filter(|file| is_all_read && file.is_retained()) {
        let invariant = if file.is_kept_for_ever { POLICY_BELONGS_TO_THE_NAME } else { CAN_BE_HAD_BACK };
        require!(invariant, contents.contains(&file.content), "no version of {name} has {}", file.content);
    }
    Ok(())
}

/// Checks that a name stays encrypted and keeps its number of copies, whichever machine wrote it last.
async fn policy_belongs_to_the_name(client: &Client, listed: &[CatalogueLine], name: &str) -> Verdict {
    let is_encrypted = listed.iter().any(|line| line.name == name && line.kind == EntryKind::Encrypted);
    require!(POLICY_BELONGS_TO_THE_NAME, is_encrypted, "{name} is no longer encrypted");
    let stat = readable(VERSIONS_ARE_WHOLE, name, client.command::<StatRequest>(json!({ "reference": name })).await)?;
    let StatPart::Stat(summary) = &stat[0] else { panic!("the summary comes first") };
    let wanted = summary.replicas.wanted;
    require!(POLICY_BELONGS_TO_THE_NAME, wanted == 4, "{name} has {wanted} copies instead of 4");
    Ok(())
}

/// How the names are removed at the end of a trace.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum FinalRemoval {
    ThroughTrash,
    /// Removes them with `rm --now`. For a short trace, waiting for the trash to expire would take as long as all its
    /// steps.
    Immediate,
}

/// Waits until no machine has any chunks, or until emptying the trash and garbage collection should have finished.
async fn wait_for_empty_disks(world: &World) {
    let deadline = Instant::now() + TRASH_PERIOD + GRACE * 6;
    let has_chunks = |machine| world.machines.store(machine).usage().chunks > 0;
    sleep(super::SETTLE).await;
    while Instant::now() < deadline && (0..LABELS.len()).any(has_chunks) {
        clock::jump().await;
    }
}

/// Checks that `sync --verify` finds no unexplained difference in any synced folder, whatever the folder's state.
async fn folders_verify(world: &World) -> Verdict {
    for machine in world.machines.all().filter(|machine| world.machines.is_running(*machine)) {
        let client = world.machines.client(machine);
        for folder in client.node.folders().list() {
            // A folder that is missing, or whose version is unreachable, cannot be compared.
            if let Ok(reports) = client.command::<SyncVerifyRequest>(json!({ "path": folder.path })).await {
                require!(DISK_EQUALS_STORE, reports[0].unexplained.is_empty(), "{reports:#?}");
            }
        }
    }
    Ok(())
}

/// Checks all invariants after the grace period has freed every unreferenced chunk. It then removes all names, and
/// checks that this frees every chunk on every disk.
pub async fn at_the_end(world: &mut World, seed: u64, removal: FinalRemoval) -> Verdict {
    if world.neglect.has_ended || !world.neglect.gone.is_empty() {
        return Ok(());
    }
    folders_verify(world).await?;
    two_way::at_the_end(world).await?;
    folders_verify(world).await?;
    if world.record.has_lost_copies {
        return Ok(());
    }
    if world.two_way.is_used() && world.record.names.is_empty() && !two_way::has_long_waits(seed) {
        return handovers::outlast_their_versions(world, seed).await;
    }
    events::reunite(world).await;
    world.wait(GRACE * 2).await;
    after_healing(world, 1).await?;
    for (name, record) in &world.record.names {
        for machine in &record.syncing {
            let request = json!({ "path": world.machines.home(*machine, name) });
            let _never_began = world.machines.client(*machine).command::<SyncStopRequest>(request).await;
        }
    }
    world.wait(super::SETTLE).await;
    let client = world.machines.client(0);
    for line in client.ls().await {
        let is_named = steps::is_name(&line.name);
        let reference = if is_named { format!("{}/{}", line.publisher, line.name) } else { line.cid };
        // Errors are ignored here, because the check below reports any data that remains.
        match removal {
            FinalRemoval::ThroughTrash => {
                let removed = client.command::<RmRequest>(json!({ "references": [reference] })).await;
                tracing::info!("rm {reference}: {removed:?}");
            }
            // `--now` skips the trash only for the versions of the machine that runs it.
            FinalRemoval::Immediate => {
                for machine in 0..LABELS.len() {
                    let request = json!({ "references": [reference], "now": true });
                    let _removed = world.machines.client(machine).command::<RmRequest>(request).await;
                }
            }
        }
    }
    // If several machines have trashed folders with the same name, the first machine to free its folder merges the
    // removals, which restarts the other machines' trash periods.
    for _ in 0..LABELS.len() {
        wait_for_empty_disks(world).await;
        if client.command::<LsRemovedRequest>(json!({})).await.is_ok_and(|trash| trash.is_empty()) {
            break;
        }
    }
    if !client.status().await.archives.is_empty() {
        wait_for_empty_disks(world).await;
    }
    for (machine, label) in LABELS.into_iter().enumerate() {
        let client = world.machines.client(machine);
        let status = client.status().await;
        let chunks = client.command::<StatLocalRequest>(json!({})).await;
        let (listed, trash) = (client.ls().await, client.command::<LsRemovedRequest>(json!({})).await);
        require!(NO_COUNT_IS_SPECIAL, status.chunks == 0, "{label} keeps {chunks:?} for {listed:?} and {trash:?}");
        assert!(status.work.iter().all(|task| task.state != "failed"), "a task of {label} panicked");
    }
    Ok(())
}
